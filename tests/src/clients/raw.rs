//! Raw MQTT sockets for sending valid or malformed packets and inspecting responses as bytes.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};

use super::WAIT_TIMEOUT;

/// Encodes a packet: type and flags, remaining length, body.
pub fn packet(first: u8, body: &[u8]) -> Vec<u8> {
    let mut out = vec![first];
    let mut rest = body.len();
    loop {
        let low = (rest % 128) as u8;
        rest /= 128;
        out.push(if rest > 0 { low | 0x80 } else { low });
        if rest == 0 {
            break;
        }
    }
    out.extend_from_slice(body);
    out
}

/// Encodes length-prefixed bytes.
pub fn text(bytes: impl AsRef<[u8]>) -> Vec<u8> {
    let bytes = bytes.as_ref();
    let len = u16::try_from(bytes.len()).expect("short texts");
    [&len.to_be_bytes()[..], bytes].concat()
}

/// A minimal valid CONNECT with clean start.
pub fn connect(version: u8, id: &str, keep_alive_secs: u16) -> Vec<u8> {
    let mut body = text("MQTT");
    body.extend([version, 0x02]);
    body.extend(keep_alive_secs.to_be_bytes());
    if version == 5 {
        body.push(0);
    }
    body.extend(text(id));
    packet(0x10, &body)
}

/// Like [`connect`], with an optional user name and password.
pub fn connect_as(version: u8, id: &str, username: Option<&str>, password: Option<&[u8]>) -> Vec<u8> {
    let mut body = text("MQTT");
    let flags = 0x02 | u8::from(username.is_some()) << 7 | u8::from(password.is_some()) << 6;
    body.extend([version, flags, 0, 60]);
    if version == 5 {
        body.push(0);
    }
    body.extend(text(id));
    body.extend(username.map(text).unwrap_or_default());
    body.extend(password.map(text).unwrap_or_default());
    packet(0x10, &body)
}

/// PUBLISH with QoS 1 and an optional DUP flag.
pub fn publish(version: u8, topic: impl AsRef<[u8]>, packet_id: u16, dup: bool, payload: &[u8]) -> Vec<u8> {
    let mut body = text(topic);
    body.extend(packet_id.to_be_bytes());
    if version == 5 {
        body.push(0);
    }
    body.extend_from_slice(payload);
    packet(0x32 | u8::from(dup) << 3, &body)
}

/// PUBLISH in MQTT 5 with QoS 1 and user properties.
pub fn publish_with(topic: &str, packet_id: u16, properties: &[(&str, &str)], payload: &[u8]) -> Vec<u8> {
    let mut user = Vec::new();
    for (name, value) in properties {
        user.push(0x26);
        user.extend(text(name));
        user.extend(text(value));
    }
    let mut body = text(topic);
    body.extend(packet_id.to_be_bytes());
    body.extend(&packet(0, &user)[1..]);
    body.extend_from_slice(payload);
    packet(0x32, &body)
}

pub fn subscribe(version: u8, packet_id: u16, filter: impl AsRef<[u8]>, options: u8) -> Vec<u8> {
    let mut body = packet_id.to_be_bytes().to_vec();
    if version == 5 {
        body.push(0);
    }
    body.extend(text(filter));
    body.push(options);
    packet(0x82, &body)
}

/// A connection that can send arbitrary bytes.
pub struct RawMqttClient {
    stream: TcpStream,
    /// Received bytes that are not parsed yet.
    input: Vec<u8>,
}

impl RawMqttClient {
    /// # Panics
    /// If the connection fails.
    pub fn open(address: SocketAddr) -> Self {
        Self::try_open(address).expect("the server accepts")
    }

    /// Returns `None` if the connection fails.
    ///
    /// # Panics
    /// If the socket timeouts cannot be set.
    pub fn try_open(address: SocketAddr) -> Option<Self> {
        let stream = TcpStream::connect(address).ok()?;
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a timeout");
        stream.set_write_timeout(Some(WAIT_TIMEOUT)).expect("a timeout");
        Some(Self {
            stream,
            input: Vec::new(),
        })
    }

    /// Opens a connection and an MQTT session.
    ///
    /// # Panics
    /// If the server rejects it.
    pub fn connected(address: SocketAddr, version: u8, id: &str) -> Self {
        let (code, raw) = Self::login(address, &connect(version, id, 60));
        assert_eq!(code, 0, "the connection of {id} was rejected");
        raw
    }

    /// Sends the CONNECT packet `hello` on a new connection, and returns the code of the CONNACK.
    pub fn login(address: SocketAddr, hello: &[u8]) -> (u8, Self) {
        let mut raw = Self::open(address);
        raw.send(hello);
        let (first, body) = raw.next_packet().expect("a CONNACK");
        assert_eq!(first, 0x20, "CONNACK expected: {body:?}");
        (body[1], raw)
    }

    /// Ignores write errors: the server may have closed the connection, and its response shows why.
    pub fn send(&mut self, bytes: &[u8]) {
        let _ = self.stream.write_all(bytes);
    }

    /// Sets how long a write may block.
    ///
    /// # Panics
    /// If the socket is closed.
    pub fn set_write_timeout(&self, timeout: std::time::Duration) {
        self.stream.set_write_timeout(Some(timeout)).expect("a timeout");
    }

    /// Whether all bytes were written in time.
    pub fn try_send(&mut self, bytes: &[u8]) -> bool {
        self.stream.write_all(bytes).is_ok()
    }

    /// Shuts down the write side; reading remains possible.
    pub fn finish(&mut self) {
        let _ = self.stream.shutdown(Shutdown::Write);
    }

    /// The next packet as first byte and body, or `None` if the server closed or reset the connection.
    ///
    /// # Panics
    /// On timeout.
    pub fn next_packet(&mut self) -> Option<(u8, Vec<u8>)> {
        loop {
            if let Some(packet) = self.take_packet() {
                return Some(packet);
            }
            if self.fill() == 0 {
                return None;
            }
        }
    }

    /// Reads until the server closes the connection.
    ///
    /// # Panics
    /// If it stays open.
    pub fn until_closed(&mut self) -> Vec<u8> {
        while self.fill() > 0 {}
        std::mem::take(&mut self.input)
    }

    /// Waits briefly for the next packet. The outer `None` means that the connection has closed.
    ///
    /// # Panics
    /// If the socket timeouts cannot be set.
    pub fn poll_packet(&mut self) -> Option<Option<(u8, Vec<u8>)>> {
        const POLL_TIMEOUT: std::time::Duration = std::time::Duration::from_millis(50);
        if parse_fixed_header(&self.input).is_none_or(|(_, header, length)| self.input.len() < header + length) {
            self.stream.set_read_timeout(Some(POLL_TIMEOUT)).expect("a timeout");
            let mut buffer = [0; 16 * 1024];
            let read = self.stream.read(&mut buffer);
            self.stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a timeout");
            match read {
                Ok(0) => return None,
                Ok(count) => self.input.extend_from_slice(&buffer[..count]),
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {}
                Err(_) => return None,
            }
        }
        Some(self.take_packet())
    }

    /// Removes the first packet from the input if it is complete.
    fn take_packet(&mut self) -> Option<(u8, Vec<u8>)> {
        let (first, header, length) = parse_fixed_header(&self.input)?;
        let body = self.input.get(header..header + length)?.to_vec();
        self.input.drain(..header + length);
        Some((first, body))
    }

    fn fill(&mut self) -> usize {
        let mut buffer = [0; 16 * 1024];
        match self.stream.read(&mut buffer) {
            Ok(count) => {
                self.input.extend_from_slice(&buffer[..count]);
                count
            }
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                panic!(
                    "the server neither responded nor closed the connection; received so far: {:?}",
                    self.input
                )
            }
            Err(_) => 0,
        }
    }

    /// Reason code of the PUBACK for `packet_id`, which must be the next packet. Works for MQTT 5 and 3.1.1.
    ///
    /// # Panics
    /// If another packet arrives.
    pub fn puback(&mut self, packet_id: u16) -> u8 {
        let (first, body) = self.next_packet().expect("a PUBACK before the connection closes");
        assert_eq!(
            (first, &body[..2]),
            (0x40, &packet_id.to_be_bytes()[..]),
            "PUBACK expected: {body:?}"
        );
        body.get(2).copied().unwrap_or(0)
    }

    /// Reason code of the server's DISCONNECT (MQTT 5), skipping earlier packets.
    ///
    /// # Panics
    /// If the server closes without one.
    pub fn disconnect_reason(&mut self) -> u8 {
        loop {
            let (first, body) = self.next_packet().expect("a DISCONNECT before the connection closes");
            if first == 0xe0 {
                return body.first().copied().unwrap_or(0);
            }
        }
    }
}

/// Parses the fixed header: first byte, header length, remaining length.
pub(crate) fn parse_fixed_header(input: &[u8]) -> Option<(u8, usize, usize)> {
    let mut length = 0;
    for at in 1..=4 {
        let byte = *input.get(at)?;
        length |= usize::from(byte & 0x7f) << (7 * (at - 1));
        if byte & 0x80 == 0 {
            return Some((input[0], at + 1, length));
        }
    }
    None
}
