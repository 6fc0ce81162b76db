#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // tests run in real time
//! Tests MQTT over WebSocket: framing, invalid upgrade requests and close codes.

use std::time::Duration;

use crate::mqtt_support::{eventually, with_gateway, Client5, GatewayFixture, WAIT_TIMEOUT};
use futures::{SinkExt, StreamExt};
use node_mqtt::MqttLimits;
use rmqtt_codec::v5::PublishAckReason;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::{client_async, WebSocketStream};

const CONNECT: &[u8] = b"\x10\x10\0\x04MQTT\x04\x02\0\x3c\0\x04lamp";
const CONNACK: &[u8] = b"\x20\x02\0\0";

async fn tcp(bench: &GatewayFixture) -> TcpStream {
    TcpStream::connect(bench.gateway.ws_address().unwrap()).await.unwrap()
}

async fn open(bench: &GatewayFixture) -> WebSocketStream<TcpStream> {
    let mut request = "ws://127.0.0.1/mqtt".into_client_request().unwrap();
    let headers = request.headers_mut();
    headers.insert("Sec-WebSocket-Protocol", "mqtt".parse().unwrap());
    let (socket, response) = client_async(request, tcp(bench).await).await.unwrap();
    assert_eq!(response.headers()["sec-websocket-protocol"], "mqtt");
    socket
}

async fn connected(bench: &GatewayFixture) -> WebSocketStream<TcpStream> {
    let mut socket = open(bench).await;
    socket.send(binary(CONNECT)).await.unwrap();
    assert_eq!(next(&mut socket).await, binary(CONNACK));
    socket
}

fn binary(bytes: &[u8]) -> Message {
    Message::Binary(bytes.to_vec().into())
}

async fn next(socket: &mut WebSocketStream<TcpStream>) -> Message {
    let next = tokio::time::timeout(Duration::from_secs(10), socket.next());
    next.await
        .expect("a message arrives")
        .expect("the stream is still open")
        .unwrap()
}

/// Returns the server's close code.
async fn closed_with(socket: &mut WebSocketStream<TcpStream>) -> CloseCode {
    loop {
        if let Message::Close(frame) = next(socket).await {
            return frame.expect("the server gives a code").code;
        }
    }
}

#[test]
fn packets_may_span_frames_and_share_them() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let mut socket = open(&bench).await;
        for byte in CONNECT {
            socket.send(binary(&[*byte])).await.unwrap();
        }
        assert_eq!(next(&mut socket).await, binary(CONNACK));
        socket.send(binary(b"\xc0\0\xc0\0\xc0")).await.unwrap();
        socket.send(binary(b"")).await.unwrap();
        socket.send(binary(b"\0")).await.unwrap();
        let mut pongs = Vec::new();
        while pongs.len() < 6 {
            pongs.extend(next(&mut socket).await.into_data());
        }
        assert_eq!(pongs, b"\xd0\0\xd0\0\xd0\0");
        socket.send(Message::Ping(b"are you there"[..].into())).await.unwrap();
        assert_eq!(next(&mut socket).await, Message::Pong(b"are you there"[..].into()));
        // An MQTT DISCONNECT is answered with a WebSocket close frame.
        socket.send(binary(b"\xe0\0")).await.unwrap();
        assert_eq!(closed_with(&mut socket).await, CloseCode::Normal);
        eventually("the session has ended", || bench.gateway.connections() == 0).await;
    });
}

#[test]
fn invalid_frames_close_with_matching_code() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let mut socket = connected(&bench).await;
        socket.send(Message::Text("hello".into())).await.unwrap();
        assert_eq!(closed_with(&mut socket).await, CloseCode::Unsupported);

        let mut socket = connected(&bench).await;
        let _ = socket.send(binary(&vec![0xc0; 1 << 20])).await;
        assert_eq!(closed_with(&mut socket).await, CloseCode::Size);

        // Clients must mask what they send.
        let mut socket = connected(&bench).await;
        socket.get_mut().write_all(b"\x82\x02\xc0\0").await.unwrap();
        assert_eq!(closed_with(&mut socket).await, CloseCode::Protocol);

        let mut socket = connected(&bench).await;
        socket.close(None).await.unwrap();
        eventually("all connections are closed", || bench.gateway.connections() == 0).await;
    });
}

/// A TCP reset could discard the close frame, and some clients never reconnect after one.
#[test]
fn client_that_keeps_sending_is_closed_gracefully() {
    let limits = MqttLimits {
        packet_bytes_max: 16 << 20,
        buffer_bytes_max: 64 << 10,
        linger: WAIT_TIMEOUT,
        ..MqttLimits::default()
    };
    let rows: [(&str, &[u8], CloseCode); 3] = [
        ("a text", b"\x81\x80\0\0\0\0", CloseCode::Unsupported),
        ("1 GiB", b"\x82\xff\0\0\0\0\x40\0\0\0\0\0\0\0", CloseCode::Size),
        (
            "16 MiB, above the buffer limit",
            b"\x82\xff\0\0\0\0\x01\0\0\0\0\0\0\0",
            CloseCode::Again,
        ),
    ];
    // More than the socket buffers hold, so the write succeeds only if the server reads it.
    let more = vec![0; 8 << 20];
    with_gateway(limits, |bench| async move {
        for (case, head, code) in rows {
            let mut socket = connected(&bench).await;
            let sent = socket.get_mut().write_all(&[head, &more[..]].concat()).await;
            assert!(sent.is_ok(), "{case}: {sent:?}");
            assert_eq!(closed_with(&mut socket).await, code, "{case}");
        }
    });
}

/// The first 200 KiB of a 256 KiB frame.
fn half_a_message() -> Vec<u8> {
    let head = b"\x82\xff\0\0\0\0\0\x04\0\0\0\0\0\0";
    [&head[..], &[0x10; 200 << 10]].concat()
}

/// The buffer limit is lower before a client has authenticated.
#[test]
fn message_size_is_limited_before_connect() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let mut socket = open(&bench).await;
        let _ = socket.get_mut().write_all(&half_a_message()).await;
        assert_eq!(closed_with(&mut socket).await, CloseCode::Size);
    });
}

/// Requests the device's twin and returns the PUBACK reason.
async fn read_twin(other: &mut Client5) -> PublishAckReason {
    other.publish(1, "devices/other/twin/get/1", "").await;
    other.puback().await.reason_code
}

/// A partial message uses the buffer capacity that responses also need.
#[test]
fn half_a_message_counts_as_buffered() {
    let limits = MqttLimits {
        buffer_bytes_max: 256 << 10,
        admission_wait: Duration::from_millis(50),
        ..MqttLimits::default()
    };
    with_gateway(limits, |bench| async move {
        let mut other = Client5::connected(&bench, "other").await;
        let mut socket = connected(&bench).await;
        assert_eq!(read_twin(&mut other).await, PublishAckReason::Success);
        socket.get_mut().write_all(&half_a_message()).await.unwrap();
        let refused = async { while read_twin(&mut other).await != PublishAckReason::QuotaExceeded {} };
        let refused = tokio::time::timeout(WAIT_TIMEOUT, refused).await;
        refused.expect("there is no capacity for a response");
        drop(socket);
        eventually("its session has ended", || bench.gateway.connections() == 1).await;
        assert_eq!(read_twin(&mut other).await, PublishAckReason::Success);
    });
}

#[test]
fn invalid_requests_get_http_errors() {
    with_gateway(MqttLimits::default(), |bench| async move {
        for (request, status) in [
            ("GET / HTTP/1.1\r\nHost: x\r\n\r\n", "426 Upgrade Required"),
            ("GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n", "404 Not Found"),
            (
                "POST /mqtt HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\n\r\nabc",
                "405 Method Not Allowed",
            ),
            ("\x10\x10\0\x04MQTT\x04\x02\0\x3c\0\x04lamp\r\n\r\n", "400 Bad Request"),
        ] {
            let mut stream = tcp(&bench).await;
            stream.write_all(request.as_bytes()).await.unwrap();
            let mut response = String::new();
            stream.read_to_string(&mut response).await.unwrap();
            assert!(
                response.starts_with(&format!("HTTP/1.1 {status}\r\n")),
                "{request}: {response}"
            );
            assert!(response.contains("\r\nConnection: close\r\n"), "{response}");
        }
        let mut stream = tcp(&bench).await;
        let _ = stream.write_all(&[b'x'; 9000]).await;
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        assert!(response.starts_with("HTTP/1.1 431 "), "{response}");
    });
}

/// Both the upgrade request and the CONNECT time out.
#[test]
fn the_handshake_has_a_deadline() {
    let limits = MqttLimits {
        connect_timeout: Duration::from_secs(1),
        ..MqttLimits::default()
    };
    with_gateway(limits, |bench| async move {
        let mut silent = tcp(&bench).await;
        let mut slow = tcp(&bench).await;
        slow.write_all(b"GET /mqtt HTTP/1.1\r\n").await.unwrap();
        let mut response = String::new();
        slow.read_to_string(&mut response).await.unwrap();
        assert!(response.starts_with("HTTP/1.1 408 "), "{response}");
        assert_eq!(silent.read(&mut [0]).await.unwrap(), 0);
        let mut upgraded = open(&bench).await;
        assert_eq!(closed_with(&mut upgraded).await, CloseCode::Normal);
    });
}
