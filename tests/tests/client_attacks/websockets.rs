//! WebSocket compression, fragmentation and ping floods.

use super::*;

/// Builds a client WebSocket frame with an all-zero mask.
fn frame(first: u8, payload: &[u8]) -> Vec<u8> {
    let mut out = vec![first];
    match payload.len() {
        small @ 0..=125 => out.push(0x80 | small as u8),
        middle => {
            out.push(0x80 | 126);
            out.extend(u16::try_from(middle).unwrap().to_be_bytes());
        }
    }
    out.extend([0; 4]);
    out.extend_from_slice(payload);
    out
}

/// Reads a server frame of at most 125 bytes, and returns its first byte and its payload.
fn short_frame(stream: &mut impl Read) -> (u8, Vec<u8>) {
    let mut head = [0; 2];
    stream.read_exact(&mut head).expect("the connection should stay open");
    let mut payload = vec![0; usize::from(head[1])];
    stream.read_exact(&mut payload).unwrap();
    (head[0], payload)
}

fn websocket(address: SocketAddr, extra: &str) -> (TcpStream, String) {
    let mut stream = TcpStream::connect(address).unwrap();
    stream
        .set_read_timeout(Some(std::time::Duration::from_secs(30)))
        .unwrap();
    let request = format!(
        "GET /mqtt HTTP/1.1\r\nHost: x\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
         Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Protocol: mqtt\r\n\
         {extra}\r\n"
    );
    stream.write_all(request.as_bytes()).unwrap();
    let (mut head, mut byte) = (Vec::new(), [0]);
    while !head.ends_with(b"\r\n\r\n") {
        stream.read_exact(&mut byte).unwrap();
        head.push(byte[0]);
    }
    (stream, String::from_utf8(head).unwrap())
}

/// Item 29: compression is not negotiated, which rules out compression bombs. Ping floods and one-byte frames cost no
/// more than their size.
#[test]
fn websocket_compression_is_not_offered_and_floods_are_bounded() {
    let fixture = BadInputFixture::new("wsflood");
    let address = fixture.cluster.node(1).ws;
    let (mut stream, head) = websocket(address, "Sec-WebSocket-Extensions: permessage-deflate\r\n");
    assert!(head.starts_with("HTTP/1.1 101 "), "{head}");
    assert!(!head.to_ascii_lowercase().contains("permessage-deflate"), "{head}");
    // Send a frame with the compression bit set anyway.
    stream.write_all(&frame(0xc2, &connect(5, "wsflood", 60))).unwrap();
    let mut reply = Vec::new();
    let _ = stream.read_to_end(&mut reply);
    // Closed with 1002, protocol error.
    assert_eq!(reply[..4], [0x88, reply[1], 0x03, 0xea], "{reply:?}");

    // One packet fragmented into one-byte frames of one message, with pings in between.
    let (mut stream, _) = websocket(address, "");
    let bytes = connect(5, "wsflood", 60);
    for (at, byte) in bytes.iter().enumerate() {
        let first = if at == 0 { 0x02 } else { 0x00 };
        let last = if at + 1 == bytes.len() { 0x80 } else { 0 };
        stream.write_all(&frame(first | last, &[*byte])).unwrap();
        stream.write_all(&frame(0x89, b"")).unwrap();
    }
    while short_frame(&mut stream).0 != 0x82 {}

    // The client reads nothing, so the pongs fill the socket's buffers and then the node's.
    let flood = frame(0x89, &[b'p'; 125]).repeat(100);
    for _ in 0..1000 {
        stream.write_all(&flood).unwrap();
    }
    stream.write_all(&frame(0x82, &packet(0xc0, &[]).repeat(62))).unwrap();
    // More than the socket's buffers hold, so the node has read the PINGREQs when this returns.
    for _ in 0..1000 {
        stream.write_all(&flood).unwrap();
    }
    let (mut reader, mut responses, mut pongs) = (std::io::BufReader::new(stream), Vec::new(), 0);
    while responses != [0xd0, 0].repeat(62) {
        match short_frame(&mut reader) {
            (0x8a, _) => pongs += 1,
            (_, payload) => responses.extend(payload),
        }
    }
    // For a burst of pings, only the last one must be answered.
    assert!(pongs > 0);
    fixture.assert_still_serving();
}
