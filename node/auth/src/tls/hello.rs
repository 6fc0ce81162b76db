//! Reads the record size limit from a ClientHello. rustls supports neither the `max_fragment_length` nor the
//! `record_size_limit` extension.

use std::io;
use std::time::Duration;

use tokio::net::TcpStream;

/// Maximum bytes of a ClientHello to inspect. Constrained devices send smaller ones.
const PEEK_BYTES_MAX: usize = 2048;
/// Delay before peeking again at an incomplete message.
const PEEK_INTERVAL: Duration = Duration::from_millis(20);

/// The client's maximum record payload, if announced. Only peeks, so the handshake still reads the whole message.
pub(super) async fn record_max(stream: &TcpStream) -> io::Result<Option<usize>> {
    let mut hello = vec![0; PEEK_BYTES_MAX];
    loop {
        let peeked = stream.peek(&mut hello).await?;
        match parse_record_limit(&hello[..peeked]) {
            Some(limit) => return Ok(limit),
            None if peeked == 0 || peeked == PEEK_BYTES_MAX => return Ok(None),
            None => tokio::time::sleep(PEEK_INTERVAL).await,
        }
    }
}

/// Returns `None` if the message is incomplete.
fn parse_record_limit(bytes: &[u8]) -> Option<Option<usize>> {
    const HANDSHAKE: u8 = 0x16;
    match bytes {
        [HANDSHAKE, _, _, high, low, message @ ..] => {
            let length = usize::from(u16::from_be_bytes([*high, *low]));
            Some(parse_client_hello(message.get(..length)?))
        }
        [HANDSHAKE, ..] | [] => None,
        _ => Some(None),
    }
}

fn parse_client_hello(message: &[u8]) -> Option<usize> {
    const MAX_FRAGMENT_LENGTH: u16 = 1;
    const RECORD_SIZE_LIMIT: u16 = 28;
    // Skip type, length, version and random; then session ID, cipher suites and compression methods.
    let rest = message.get(1 + 3 + 2 + 32..)?;
    let (_, rest) = split_field(rest, 1)?;
    let (_, rest) = split_field(rest, 2)?;
    let (_, rest) = split_field(rest, 1)?;
    let (mut extensions, _) = split_field(rest, 2)?;
    let mut found: Option<usize> = None;
    while let [high, low, rest @ ..] = extensions {
        let (body, rest) = split_field(rest, 2)?;
        let max = match (u16::from_be_bytes([*high, *low]), body) {
            (MAX_FRAGMENT_LENGTH, [power @ 1..=4]) => Some(256 << power),
            // The limit includes one byte for the content type.
            (RECORD_SIZE_LIMIT, [high, low]) => Some(usize::from(u16::from_be_bytes([*high, *low])).max(64) - 1),
            _ => None,
        };
        found = [found, max].into_iter().flatten().min();
        extensions = rest;
    }
    found
}

/// Splits off a length-prefixed field and returns it with the remainder.
fn split_field(bytes: &[u8], length_bytes: usize) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_at_checked(length_bytes)?;
    let length = length.iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte));
    rest.split_at_checked(length)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hello(extensions: &[u8]) -> Vec<u8> {
        let mut body = vec![3, 3];
        body.extend([7; 32]);
        body.extend([1, 9, 0, 2, 0x13, 1, 1, 0]);
        body.extend((extensions.len() as u16).to_be_bytes());
        body.extend(extensions);
        let mut message = vec![1, 0];
        message.extend((body.len() as u16).to_be_bytes());
        message.extend(body);
        let mut record = vec![0x16, 3, 1];
        record.extend((message.len() as u16).to_be_bytes());
        record.extend(message);
        record
    }

    #[test]
    fn smallest_announced_limit_wins() {
        let other = [0, 23, 0, 0];
        for (extensions, max) in [
            (vec![], None),
            (vec![0, 1, 0, 1, 1], Some(512)),
            ([&other[..], &[0, 1, 0, 1, 4]].concat(), Some(4096)),
            (vec![0, 28, 0, 2, 4, 1], Some(1024)),
            (vec![0, 28, 0, 2, 4, 1, 0, 1, 0, 1, 1], Some(512)),
            (vec![0, 1, 0, 1, 9], None),
            (vec![0, 1, 0, 200, 1], None),
        ] {
            assert_eq!(parse_record_limit(&hello(&extensions)), Some(max), "{extensions:?}");
        }
    }

    #[test]
    fn partial_hello_waits_and_non_tls_does_not() {
        let complete = hello(&[0, 1, 0, 1, 2]);
        for cut in 0..complete.len() {
            assert_eq!(parse_record_limit(&complete[..cut]), None, "{cut}");
        }
        assert_eq!(parse_record_limit(b"GET / HTTP/1.1"), Some(None));
    }
}
