//! An AMQP 1.0 client that sends single frames, so that tests see the exact error conditions. It does not decode
//! responses: tests search them for text.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};

use super::WAIT_TIMEOUT;

pub const BEGIN: u8 = 0x11;
pub const ATTACH: u8 = 0x12;
pub const TRANSFER: u8 = 0x14;
pub const DETACH: u8 = 0x16;
pub const CLOSE: u8 = 0x18;
const NULL: u8 = 0x40;
const TRUE: u8 = 0x41;
const FALSE: u8 = 0x42;

pub struct Amqp {
    stream: TcpStream,
    handles: u32,
    deliveries: u32,
    channels: u16,
}

/// The options of a receiver link.
#[derive(Clone, Copy, Default)]
pub struct ReceiverLinkOptions<'a> {
    /// The offset after which it starts.
    pub after: Option<&'a str>,
    pub epoch: Option<u8>,
    pub capability: Option<&'a str>,
}

fn sized(code: u8, bytes: &[u8]) -> Vec<u8> {
    let length = u32::try_from(bytes.len()).expect("a short value");
    [&[code][..], &length.to_be_bytes(), bytes].concat()
}

fn string(text: &str) -> Vec<u8> {
    sized(0xb1, text.as_bytes())
}

fn symbol(text: &str) -> Vec<u8> {
    sized(0xb3, text.as_bytes())
}

fn uint(number: u32) -> Vec<u8> {
    [&[0x70][..], &number.to_be_bytes()].concat()
}

fn compound(code: u8, items: &[Vec<u8>]) -> Vec<u8> {
    let count = u32::try_from(items.len()).expect("few items");
    sized(code, &[count.to_be_bytes().into(), items.concat()].concat())
}

fn section(descriptor: u8, value: &[u8]) -> Vec<u8> {
    [&[0, 0x53, descriptor][..], value].concat()
}

fn described(descriptor: u8, fields: &[Vec<u8>]) -> Vec<u8> {
    section(descriptor, &compound(0xd0, fields))
}

impl Amqp {
    /// Authenticates with SASL PLAIN, and opens the connection and a session.
    ///
    /// # Errors
    /// The SASL outcome, or the text of the close frame.
    pub fn sign_in(address: SocketAddr, token: &str) -> Result<Self, String> {
        let stream = TcpStream::connect(address).map_err(|error| error.to_string())?;
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a timeout");
        let mut client = Self {
            stream,
            handles: 0,
            deliveries: 0,
            channels: 0,
        };
        client.header(3);
        let plain = sized(0xb0, format!("\0test\0{token}").as_bytes());
        client.send((1, 0), &described(0x41, &[symbol("PLAIN"), plain]));
        let outcome = client.expect(0x44)?;
        if let Some(code @ 1..) = outcome.bytes().last() {
            return Err(format!("SASL outcome {code}"));
        }
        client.header(0);
        client.send((0, 0), &described(0x10, &[string("test")]));
        client.begin_session()?;
        Ok(client)
    }

    fn header(&mut self, protocol: u8) {
        let _ = self.stream.write_all(&[b'A', b'M', b'Q', b'P', protocol, 1, 0, 0]);
        self.read(8);
    }

    /// Also a barrier: the node has then responded to all earlier frames that need no lookup.
    fn begin_session(&mut self) -> Result<(), String> {
        let begin = described(BEGIN, &[vec![NULL], uint(0), uint(1_000), uint(1_000)]);
        self.send((0, self.channels), &begin);
        self.channels += 1;
        self.expect(BEGIN).map(drop)
    }

    fn send(&mut self, (kind, channel): (u8, u16), body: &[u8]) {
        let length = u32::try_from(body.len() + 8).expect("a short frame");
        let frame = [&length.to_be_bytes()[..], &[2, kind], &channel.to_be_bytes(), body].concat();
        // The next read reports a closed connection.
        let _ = self.stream.write_all(&frame);
    }

    fn read(&mut self, length: usize) -> Option<Vec<u8>> {
        let mut bytes = vec![0; length];
        match self.stream.read_exact(&mut bytes) {
            Ok(()) => Some(bytes),
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                panic!("the node neither responded nor closed the connection")
            }
            Err(_) => None,
        }
    }

    /// The next frame of this performative, as lossy text.
    ///
    /// # Errors
    /// The text of a detach or close frame that came first, or "disconnected".
    pub fn expect(&mut self, performative: u8) -> Result<String, String> {
        loop {
            let head = self.read(8).ok_or("disconnected")?;
            let length = u32::from_be_bytes([head[0], head[1], head[2], head[3]]) as usize;
            let body = self.read(length - 8).ok_or("disconnected")?;
            let text = String::from_utf8_lossy(&body).into_owned();
            match body.get(2).copied() {
                Some(found) if found == performative => return Ok(text),
                Some(DETACH | CLOSE) => return Err(text),
                _ => {}
            }
        }
    }

    fn attach(&mut self, role: u8, terminus: [Vec<u8>; 2], options: ReceiverLinkOptions<'_>) -> Result<u32, String> {
        let handle = self.handles;
        self.handles += 1;
        let mut fields = vec![vec![NULL]; 14];
        (fields[0], fields[1], fields[2]) = (string(&handle.to_string()), uint(handle), vec![role]);
        [fields[5], fields[6]] = terminus;
        fields[9] = uint(0);
        if let Some(capability) = options.capability {
            fields[12] = symbol(capability);
        }
        if let Some(epoch) = options.epoch {
            fields[13] = compound(0xd1, &[symbol("com.microsoft:epoch"), vec![0x53, epoch]]);
        }
        self.send((0, 0), &described(ATTACH, &fields));
        self.expect(ATTACH)?;
        self.begin_session().map(|()| handle)
    }

    /// Attaches a receiver link and returns its handle.
    ///
    /// # Errors
    /// The text of the detach frame.
    pub fn receiver(&mut self, address: &str, options: ReceiverLinkOptions<'_>) -> Result<u32, String> {
        let mut source = vec![vec![NULL]; 8];
        source[0] = string(address);
        if let Some(offset) = options.after {
            let selector = string(&format!("amqp.annotation.x-opt-offset > '{offset}'"));
            source[7] = compound(0xd1, &[symbol("apache.org:selector-filter:string"), selector]);
        }
        self.attach(TRUE, [described(0x28, &source), described(0x29, &[])], options)
    }

    /// As [`Self::receiver`], for a sender link.
    ///
    /// # Errors
    /// The text of the detach frame.
    pub fn sender(&mut self, address: &str) -> Result<u32, String> {
        let terminus = [described(0x28, &[]), described(0x29, &[string(address)])];
        self.attach(FALSE, terminus, ReceiverLinkOptions::default())
    }

    /// Gives a receiver link its first credit.
    pub fn flow(&mut self, handle: u32, credit: u32) {
        let fields = [0, 1_000, self.deliveries, 1_000, handle, 0, credit].map(uint);
        self.send((0, 0), &described(0x13, &fields));
    }

    /// Sends a token to `$cbs` over the sender link `handle`.
    pub fn put_token(&mut self, handle: u32, token: &str) {
        let tag = sized(0xb0, &self.deliveries.to_be_bytes());
        let transfer = described(TRANSFER, &[uint(handle), uint(self.deliveries), tag, uint(0)]);
        self.deliveries += 1;
        let properties = section(0x74, &compound(0xd1, &[string("operation"), string("put-token")]));
        self.send((0, 0), &[transfer, properties, section(0x77, &string(token))].concat());
    }
}
