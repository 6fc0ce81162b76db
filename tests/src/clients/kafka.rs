//! A Kafka client that sends single requests, so that tests see the exact error codes.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};

use super::raw::text;
use super::WAIT_TIMEOUT;

pub const TOPIC: &str = "telemetry";

pub struct RawKafkaClient(TcpStream);

/// A response body, read sequentially. Its methods panic if it is too short.
pub struct RawKafkaResponse(pub Vec<u8>);

impl RawKafkaResponse {
    pub fn skip(&mut self, bytes: usize) -> &mut Self {
        self.0.drain(..bytes);
        self
    }

    fn take<const N: usize>(&mut self) -> [u8; N] {
        let bytes = *self.0.first_chunk().expect("a longer response");
        self.skip(N);
        bytes
    }

    pub fn i16(&mut self) -> i16 {
        i16::from_be_bytes(self.take())
    }

    pub fn i32(&mut self) -> i32 {
        i32::from_be_bytes(self.take())
    }

    pub fn i64(&mut self) -> i64 {
        i64::from_be_bytes(self.take())
    }

    /// Reads a string; null is returned as empty.
    pub fn text(&mut self) -> String {
        let length = usize::try_from(self.i16()).unwrap_or(0);
        String::from_utf8(self.0.drain(..length).collect()).expect("UTF-8")
    }

    /// Skips to the fields of the only partition of the only topic.
    fn partition(&mut self) -> &mut Self {
        self.skip(4).text();
        self.skip(8)
    }
}

fn blob(bytes: &[u8]) -> Vec<u8> {
    let length = i32::try_from(bytes.len()).expect("a short request");
    [&length.to_be_bytes()[..], bytes].concat()
}

/// An array of one element.
pub fn one(element: &[u8]) -> Vec<u8> {
    [&1_i32.to_be_bytes()[..], element].concat()
}

/// Partition 0 of [`TOPIC`], followed by `fields`.
fn partition(fields: &[u8]) -> Vec<u8> {
    one(&[text(TOPIC), one(&[&[0; 4], fields].concat())].concat())
}

/// The body of a Fetch v4 for partition 0.
pub fn fetch_request(offset: i64, bytes_max: i32) -> Vec<u8> {
    let head = [-1, 500, 1, bytes_max].map(i32::to_be_bytes).concat();
    let fields = [&offset.to_be_bytes()[..], &bytes_max.to_be_bytes()].concat();
    [head, vec![0], partition(&fields)].concat()
}

impl RawKafkaClient {
    /// # Errors
    /// The authentication error code, or `None` if the node closed the connection or is not listening.
    pub fn sign_in(address: SocketAddr, token: &str) -> Result<Self, Option<i16>> {
        let stream = TcpStream::connect(address).map_err(|_| None)?;
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a timeout");
        let mut client = Self(stream);
        client.request((17, 1), &text("PLAIN")).ok_or(None)?;
        let plain = blob(format!("\0test\0{token}").as_bytes());
        match client.request((36, 0), &plain).ok_or(None)?.i16() {
            0 => Ok(client),
            code => Err(Some(code)),
        }
    }

    /// Does not read the response.
    pub fn send(&mut self, (key, version): (i16, i16), body: &[u8]) {
        let head = [key, version, 0, 1].map(i16::to_be_bytes).concat();
        // The next read reports a closed connection.
        let _ = self.0.write_all(&blob(&[&head[..], &text("test"), body].concat()));
    }

    /// Returns `None` if the node closed the connection.
    ///
    /// # Panics
    /// If the node neither responds nor closes the connection.
    pub fn receive(&mut self) -> Option<RawKafkaResponse> {
        let mut read = |length: usize| {
            let mut bytes = vec![0; length];
            match self.0.read_exact(&mut bytes) {
                Ok(()) => Some(RawKafkaResponse(bytes)),
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                    panic!("the node neither responded nor closed the connection")
                }
                Err(_) => None,
            }
        };
        let length = read(4)?.i32();
        let mut response = read(usize::try_from(length).expect("a length"))?;
        response.skip(4);
        Some(response)
    }

    /// Waits for the first byte of a response, and leaves it unread.
    pub fn await_response(&self) {
        self.0.peek(&mut [0]).expect("a response");
    }

    pub fn request(&mut self, api: (i16, i16), body: &[u8]) -> Option<RawKafkaResponse> {
        self.send(api, body);
        self.receive()
    }

    fn call(&mut self, api: (i16, i16), body: &[u8]) -> RawKafkaResponse {
        self.request(api, body).expect("a response")
    }

    /// Returns the error code and the record batches, or `None` if the node closed the connection.
    pub fn fetch(&mut self, offset: i64) -> Option<(i16, Vec<u8>)> {
        let mut response = self.request((1, 4), &fetch_request(offset, 1 << 20))?;
        let code = response.skip(4).partition().i16();
        response.skip(24);
        Some((code, response.0))
    }

    /// Joins an empty group and completes the rebalance. Returns the generation and the member id.
    ///
    /// # Errors
    /// The error code of JoinGroup.
    pub fn join(&mut self, group: &str) -> Result<(i32, String), i16> {
        // Version 0 of the consumer protocol: the topics, and no user data.
        let subscription = [vec![0, 0], one(&text(TOPIC)), blob(&[])].concat();
        let protocols = one(&[text("range"), blob(&subscription)].concat());
        let session_ms = 60_000_i32.to_be_bytes().to_vec();
        let body = [text(group), session_ms, text(""), text("consumer"), protocols].concat();
        let mut response = self.call((11, 0), &body);
        let (code, generation) = (response.i16(), response.i32());
        if code != 0 {
            return Err(code);
        }
        let (_protocol, _leader, member) = (response.text(), response.text(), response.text());
        let assignments = one(&[text(&member), blob(&[])].concat());
        let body = [text(group), generation.to_be_bytes().into(), text(&member), assignments].concat();
        assert_eq!(self.call((14, 0), &body).i16(), 0, "SyncGroup");
        Ok((generation, member))
    }

    /// Returns the error code. Without membership, the generation is -1 and the member id is empty.
    pub fn commit(&mut self, group: &str, (generation, member): (i32, &str), offset: i64) -> i16 {
        let offsets = partition(&[offset.to_be_bytes().into(), text("")].concat());
        let retention = (-1_i64).to_be_bytes().to_vec();
        let generation = generation.to_be_bytes().to_vec();
        let body = [text(group), generation, text(member), retention, offsets].concat();
        self.call((8, 2), &body).partition().i16()
    }

    /// Returns the error code.
    pub fn leave(&mut self, group: &str, member: &str) -> i16 {
        self.call((13, 0), &[text(group), text(member)].concat()).i16()
    }

    /// The error code and the offset that ListOffsets returns for a timestamp.
    pub fn offset_at(&mut self, timestamp: i64) -> (i16, i64) {
        let body = [(-1_i32).to_be_bytes().to_vec(), partition(&timestamp.to_be_bytes())].concat();
        let mut response = self.call((2, 1), &body);
        let code = response.partition().i16();
        (code, response.skip(8).i64())
    }

    /// The committed offset, or -1.
    pub fn committed(&mut self, group: &str) -> i64 {
        let body = [text(group), partition(&[])].concat();
        self.call((9, 1), &body).partition().i64()
    }

    /// Returns the error code.
    pub fn delete_group(&mut self, group: &str) -> i16 {
        let mut response = self.call((42, 0), &one(&text(group)));
        response.skip(8).text();
        response.i16()
    }

    /// Returns the error code.
    pub fn produce(&mut self) -> i16 {
        let (no_transaction, acks, timeout_ms) = (vec![0xff; 2], vec![0, 1], vec![0; 4]);
        let body = [no_transaction, acks, timeout_ms, partition(&blob(&[]))].concat();
        self.call((0, 3), &body).partition().i16()
    }
}
