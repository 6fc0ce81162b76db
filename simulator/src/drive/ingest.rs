//! HTTP telemetry ingest for one device: one request per message over a keep-alive connection.

use bytes::{Buf, BytesMut};

use super::errors::SimConnectionError;
use crate::history::ReceiptPosition;
use crate::protocol::SimProtocolError;

const HEAD_BYTES_MAX: usize = 32 * 1024;
const BODY_BYTES_MAX: usize = 1 << 20;

/// The request metadata of one message.
pub struct SimIngestRequest<'a> {
    pub host: &'a str,
    pub device: &'a str,
    pub stream: &'a str,
    pub token: Option<&'a str>,
    pub tenant: Option<&'a str>,
    pub message_id: Option<&'a str>,
    /// Default: JSON or bytes, by the first byte of the payload.
    pub content_type: Option<&'a str>,
}

/// Appends a POST request to `out`.
pub fn request(request: &SimIngestRequest<'_>, payload: &[u8], out: &mut Vec<u8>) {
    use std::io::Write;
    let is_json = matches!(payload.first(), Some(b'{' | b'['));
    let content_type = request.content_type.unwrap_or(if is_json {
        "application/json"
    } else {
        "application/octet-stream"
    });
    let _ = write!(
        out,
        "POST /api/v1/devices/{}/telemetry HTTP/1.1\r\nHost: {}\r\nContent-Type: {content_type}\r\n\
         Content-Length: {}\r\n",
        escape(request.device),
        request.host,
        payload.len()
    );
    for (name, value) in [
        ("Authorization: Bearer", request.token),
        ("Holdfast-Tenant:", request.tenant),
        ("Idempotency-Key:", request.message_id),
        (
            "X-Holdfast-Stream:",
            Some(request.stream).filter(|stream| !stream.is_empty()),
        ),
    ] {
        if let Some(value) = value {
            let _ = write!(out, "{name} {value}\r\n");
        }
    }
    out.extend_from_slice(b"\r\n");
    out.extend_from_slice(payload);
}

/// Percent-encodes a device ID for use in a URL path.
pub fn escape(device: &str) -> String {
    use std::fmt::Write;
    let mut out = String::with_capacity(device.len());
    for byte in device.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._".contains(&byte) {
            out.push(char::from(byte));
        } else {
            let _ = write!(out, "%{byte:02X}");
        }
    }
    out
}

/// The server's response to an ingest request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SimIngestResponse {
    pub status: u16,
    pub seq: u64,
    pub position: Option<ReceiptPosition>,
    /// The server closes the connection after this response.
    pub closes: bool,
}

/// Consumes one complete response from `raw`. Returns `None` if more bytes are needed.
pub fn parse_response(raw: &mut BytesMut) -> Result<Option<SimIngestResponse>, SimConnectionError> {
    let bad = |text: String| SimConnectionError::Protocol(SimProtocolError::Decode(text));
    let mut headers = [httparse::EMPTY_HEADER; 64];
    let mut response = httparse::Response::new(&mut headers);
    let parsed = response.parse(raw).map_err(|error| bad(error.to_string()))?;
    let httparse::Status::Complete(head) = parsed else {
        return if raw.len() > HEAD_BYTES_MAX {
            Err(bad("HTTP response headers too large".into()))
        } else {
            Ok(None)
        };
    };
    let header = |name: &str| {
        let found = response
            .headers
            .iter()
            .find(|header| header.name.eq_ignore_ascii_case(name));
        found.and_then(|header| std::str::from_utf8(header.value).ok())
    };
    let length = match (header("content-length"), response.code) {
        (Some(text), _) => text
            .trim()
            .parse::<usize>()
            .ok()
            .filter(|length| *length <= BODY_BYTES_MAX),
        (None, Some(204 | 304)) => Some(0),
        (None, _) => None,
    };
    let length = length.ok_or_else(|| bad("HTTP response without a valid Content-Length".into()))?;
    if raw.len() < head + length {
        return Ok(None);
    }
    let receipt =
        header("x-holdfast-receipt").and_then(|text| text.parse::<actor_types::wire::receipt::Receipt>().ok());
    let ingest_response = SimIngestResponse {
        status: response.code.unwrap_or(0),
        seq: receipt.map_or(0, |receipt| receipt.seq),
        position: receipt.map(|receipt| ReceiptPosition {
            shard: receipt.shard.0,
            term: receipt.term,
            index: receipt.index,
        }),
        closes: header("connection").is_some_and(|text| text.eq_ignore_ascii_case("close")),
    };
    raw.advance(head + length);
    Ok(Some(ingest_response))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_complete_responses_with_receipts() {
        let text = "HTTP/1.1 201 Created\r\nX-Holdfast-Receipt: 3-1-11-9\r\ncontent-length: 2\r\n\r\n\
             {}HTTP/1.1 429 x\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";
        let mut raw = BytesMut::from(&text[..40]);
        assert_eq!(parse_response(&mut raw).unwrap(), None);
        raw.extend_from_slice(&text.as_bytes()[40..]);
        let first = parse_response(&mut raw).unwrap().unwrap();
        assert_eq!((first.status, first.seq, first.position.unwrap().index), (201, 9, 11));
        let second = parse_response(&mut raw).unwrap().unwrap();
        assert_eq!((second.status, second.seq, second.closes), (429, 0, true));
        assert!(parse_response(&mut BytesMut::from("HTTP/1.1 200 x\r\n\r\n")).is_err());
        assert!(parse_response(&mut BytesMut::from("MQTT\r\n\r\n")).is_err());
    }

    #[test]
    fn request_has_identity_and_metadata_headers() {
        let mut out = Vec::new();
        let head = SimIngestRequest {
            host: "h:1",
            device: "a/b",
            stream: "s",
            token: Some("t"),
            tenant: Some("acme"),
            message_id: Some("1-2"),
            content_type: Some("application/senml+json"),
        };
        request(&head, b"{}", &mut out);
        let text = String::from_utf8(out).unwrap();
        assert!(text.starts_with("POST /api/v1/devices/a%2Fb/telemetry HTTP/1.1\r\n"));
        for part in [
            "Content-Type: application/senml+json\r\n",
            "Content-Length: 2\r\n",
            "Authorization: Bearer t\r\n",
            "Holdfast-Tenant: acme\r\n",
            "Idempotency-Key: 1-2\r\n",
            "X-Holdfast-Stream: s\r\n",
            "\r\n\r\n{}",
        ] {
            assert!(text.contains(part), "{part}");
        }
    }
}
