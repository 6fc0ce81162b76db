//! Transport framing for MQTT: plain TCP or WebSocket frames.
//!
//! This module only transforms bytes and performs no I/O.

use std::io::Cursor;

use base64::engine::general_purpose::STANDARD;
use base64::Engine as _;
use bytes::{Buf, BytesMut};
use rand::RngCore;
use tungstenite::handshake::derive_accept_key;
use tungstenite::protocol::frame::coding::{Control, Data, OpCode};
use tungstenite::protocol::frame::FrameHeader;

use super::errors::SimConnectionError;
use crate::payloads::SeededRng;
use crate::protocol::SimProtocolError;

/// Maximum size of the WebSocket upgrade response, in bytes.
const HEAD_BYTES_MAX: usize = 16 * 1024;
/// Maximum size of an incoming frame, in bytes.
const FRAME_BYTES_MAX: u64 = 4 << 20;

pub enum MqttFraming {
    Plain,
    WebSocket(Box<WebSocketFramer>),
}

pub struct WebSocketFramer {
    key: String,
    is_open: bool,
    rng: SeededRng,
}

impl MqttFraming {
    pub fn ws(mut rng: SeededRng) -> Self {
        let mut key = [0u8; 16];
        rng.fill_bytes(&mut key);
        Self::WebSocket(Box::new(WebSocketFramer {
            key: STANDARD.encode(key),
            is_open: false,
            rng,
        }))
    }

    /// The WebSocket upgrade request, which must be written first.
    pub fn upgrade_request(&self, host: &str) -> Option<String> {
        let Self::WebSocket(ws) = self else { return None };
        Some(format!(
            "GET /mqtt HTTP/1.1\r\nHost: {host}\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
             Sec-WebSocket-Key: {}\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Protocol: mqtt\r\n\r\n",
            ws.key
        ))
    }

    #[cfg(test)]
    fn is_open(&self) -> bool {
        match self {
            Self::Plain => true,
            Self::WebSocket(ws) => ws.is_open,
        }
    }

    /// Frames the bytes in `mqtt` and appends them to `wire`.
    pub fn wrap(&mut self, mqtt: &mut Vec<u8>, wire: &mut Vec<u8>) {
        match self {
            Self::Plain if wire.is_empty() => std::mem::swap(mqtt, wire),
            Self::Plain => wire.append(mqtt),
            Self::WebSocket(ws) => {
                if ws.is_open && !mqtt.is_empty() {
                    ws.frame(OpCode::Data(Data::Binary), mqtt, wire);
                    mqtt.clear();
                }
            }
        }
    }

    /// Extracts MQTT bytes from `raw`. Control frame replies are appended to `wire`.
    pub fn unwrap(
        &mut self,
        raw: &mut BytesMut,
        mqtt: &mut BytesMut,
        wire: &mut Vec<u8>,
    ) -> Result<(), SimConnectionError> {
        match self {
            Self::Plain => {
                if mqtt.is_empty() {
                    std::mem::swap(raw, mqtt)
                } else {
                    mqtt.extend_from_slice(raw)
                }
                raw.clear();
                Ok(())
            }
            Self::WebSocket(ws) => ws.unwrap(raw, mqtt, wire),
        }
    }
}

fn protocol_error(text: impl Into<String>) -> SimConnectionError {
    SimConnectionError::Protocol(SimProtocolError::Decode(text.into()))
}

impl WebSocketFramer {
    fn unwrap(
        &mut self,
        raw: &mut BytesMut,
        mqtt: &mut BytesMut,
        wire: &mut Vec<u8>,
    ) -> Result<(), SimConnectionError> {
        if !self.is_open && !self.handshake(raw)? {
            return Ok(());
        }
        loop {
            let mut cursor = Cursor::new(&raw[..]);
            let parsed = FrameHeader::parse(&mut cursor).map_err(|error| protocol_error(error.to_string()))?;
            let Some((header, length)) = parsed else { return Ok(()) };
            if length > FRAME_BYTES_MAX {
                return Err(protocol_error(format!("WebSocket frame too large: {length} bytes")));
            }
            let (head, length) = (cursor.position() as usize, length as usize);
            if raw.len() < head + length {
                return Ok(());
            }
            raw.advance(head);
            let payload = raw.split_to(length);
            match header.opcode {
                OpCode::Data(Data::Binary | Data::Continue) => mqtt.extend_from_slice(&payload),
                OpCode::Control(Control::Ping) => self.frame(OpCode::Control(Control::Pong), &payload, wire),
                OpCode::Control(Control::Pong) => {}
                OpCode::Control(Control::Close) => return Err(SimConnectionError::Closed),
                other => return Err(protocol_error(format!("unexpected WebSocket frame type {other}"))),
            }
        }
    }

    /// Returns `false` if the response is incomplete.
    fn handshake(&mut self, raw: &mut BytesMut) -> Result<bool, SimConnectionError> {
        let mut headers = [httparse::EMPTY_HEADER; 64];
        let mut response = httparse::Response::new(&mut headers);
        let parsed = response.parse(raw).map_err(|error| protocol_error(error.to_string()))?;
        let httparse::Status::Complete(head) = parsed else {
            return if raw.len() > HEAD_BYTES_MAX {
                Err(protocol_error("WebSocket upgrade response too large"))
            } else {
                Ok(false)
            };
        };
        let status = response.code.unwrap_or(0);
        if status != 101 {
            return Err(SimConnectionError::Status(status));
        }
        let accept = response
            .headers
            .iter()
            .find(|header| header.name.eq_ignore_ascii_case("sec-websocket-accept"));
        let expected = derive_accept_key(self.key.as_bytes());
        if accept.is_none_or(|header| header.value != expected.as_bytes()) {
            return Err(protocol_error("missing or wrong Sec-WebSocket-Accept header"));
        }
        raw.advance(head);
        self.is_open = true;
        Ok(true)
    }

    fn frame(&mut self, opcode: OpCode, payload: &[u8], wire: &mut Vec<u8>) {
        let mask = self.rng.next_u32().to_be_bytes();
        let header = FrameHeader {
            opcode,
            mask: Some(mask),
            ..FrameHeader::default()
        };
        header
            .format(payload.len() as u64, wire)
            .expect("writing to memory cannot fail");
        wire.extend(payload.iter().zip(mask.iter().cycle()).map(|(byte, mask)| byte ^ mask));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server_frame(payload: &[u8], opcode: u8) -> Vec<u8> {
        let mut out = vec![0x80 | opcode, payload.len() as u8];
        out.extend_from_slice(payload);
        out
    }

    fn opened() -> (MqttFraming, BytesMut) {
        let mut framing = MqttFraming::ws(SeededRng::new(1));
        let upgrade_request = framing.upgrade_request("h:1").unwrap();
        let key = upgrade_request
            .split("Key: ")
            .nth(1)
            .unwrap()
            .split("\r\n")
            .next()
            .unwrap();
        let response = format!(
            "HTTP/1.1 101 x\r\nUpgrade: websocket\r\nSec-WebSocket-Accept: {}\r\n\r\n",
            derive_accept_key(key.as_bytes())
        );
        let (mut raw, mut mqtt, mut wire) = (BytesMut::new(), BytesMut::new(), Vec::new());
        // The response may arrive in fragments.
        raw.extend_from_slice(&response.as_bytes()[..10]);
        framing.unwrap(&mut raw, &mut mqtt, &mut wire).unwrap();
        assert!(!framing.is_open());
        raw.extend_from_slice(&response.as_bytes()[10..]);
        framing.unwrap(&mut raw, &mut mqtt, &mut wire).unwrap();
        assert!(framing.is_open());
        (framing, raw)
    }

    #[test]
    fn decodes_frames_and_answers_pings() {
        let (mut framing, mut raw) = opened();
        let (mut mqtt, mut wire) = (BytesMut::new(), Vec::new());
        raw.extend_from_slice(&server_frame(b"abc", 2));
        raw.extend_from_slice(&server_frame(b"p", 9));
        raw.extend_from_slice(&server_frame(b"def", 2)[..3]);
        framing.unwrap(&mut raw, &mut mqtt, &mut wire).unwrap();
        raw.extend_from_slice(&server_frame(b"def", 2)[3..]);
        framing.unwrap(&mut raw, &mut mqtt, &mut wire).unwrap();
        assert_eq!(&mqtt[..], b"abcdef");
        assert_eq!((wire[0], wire[1]), (0x8a, 0x81));
        raw.extend_from_slice(&server_frame(b"", 8));
        assert!(matches!(
            framing.unwrap(&mut raw, &mut mqtt, &mut wire),
            Err(SimConnectionError::Closed)
        ));
    }

    #[test]
    fn outgoing_frames_are_masked() {
        let (mut framing, _) = opened();
        let (mut mqtt, mut wire) = (b"hello".to_vec(), Vec::new());
        framing.wrap(&mut mqtt, &mut wire);
        assert!(mqtt.is_empty());
        assert_eq!((wire[0], wire[1]), (0x82, 0x85));
        let plain: Vec<u8> = wire[6..]
            .iter()
            .zip(wire[2..6].iter().cycle())
            .map(|(b, m)| b ^ m)
            .collect();
        assert_eq!(plain, b"hello");
    }

    #[test]
    fn invalid_upgrade_responses_fail() {
        for (response, status) in [
            ("HTTP/1.1 426 x\r\n\r\n", Some(426)),
            ("HTTP/1.1 101 x\r\n\r\n", None),
            ("nonsense\r\n\r\n", None),
        ] {
            let mut framing = MqttFraming::ws(SeededRng::new(1));
            let mut raw = BytesMut::from(response);
            match framing.unwrap(&mut raw, &mut BytesMut::new(), &mut Vec::new()) {
                Err(SimConnectionError::Status(found)) => assert_eq!(Some(found), status),
                Err(_) => assert_eq!(status, None),
                Ok(()) => panic!("{response}"),
            }
        }
    }
}
