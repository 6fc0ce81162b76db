//! A device that receives queued messages over raw MQTT, so that tests control packet ids, DUP and each
//! acknowledgement.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};

use super::raw::{packet, subscribe, text, RawMqttClient};

/// CONNECT options of the device.
#[derive(Clone, Copy, Debug)]
pub struct InboxConnectOptions {
    pub version: u8,
    pub clean: bool,
    /// MQTT 5 only; 0 uses the server's limit.
    pub receive_maximum: u16,
}

impl InboxConnectOptions {
    /// MQTT 5 with a persistent session.
    pub const RESUMED: InboxConnectOptions = InboxConnectOptions {
        version: 5,
        clean: false,
        receive_maximum: 0,
    };
    /// MQTT 3.1.1 with a clean session.
    pub const CLEAN: InboxConnectOptions = InboxConnectOptions {
        version: 4,
        clean: true,
        receive_maximum: 0,
    };

    fn packet(self, id: &str) -> Vec<u8> {
        let mut body = text("MQTT");
        body.extend([self.version, if self.clean { 0x02 } else { 0 }]);
        body.extend(60_u16.to_be_bytes());
        if self.version == 5 {
            // Session Expiry Interval: one hour.
            let mut properties = vec![0x11, 0, 0, 0x0e, 0x10];
            if self.receive_maximum > 0 {
                properties.push(0x21);
                properties.extend(self.receive_maximum.to_be_bytes());
            }
            body.push(properties.len() as u8);
            body.extend(properties);
        }
        body.extend(text(id));
        packet(0x10, &body)
    }
}

/// A received PUBLISH.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReceivedMessage {
    pub message_id: String,
    pub packet_id: u16,
    pub dup: bool,
    /// MQTT 5, undecoded.
    pub properties: Vec<u8>,
    pub payload: Vec<u8>,
}

pub struct InboxDevice {
    raw: RawMqttClient,
    login: InboxConnectOptions,
    pub session_present: bool,
}

impl InboxDevice {
    /// Returns `None` if the connection is not accepted.
    pub fn try_open(address: SocketAddr, id: &str, login: InboxConnectOptions) -> Option<Self> {
        let mut raw = RawMqttClient::try_open(address)?;
        raw.send(&login.packet(id));
        let (first, body) = raw.next_packet()?;
        let accepted = first == 0x20 && body.get(1) == Some(&0);
        accepted.then(|| Self {
            raw,
            login,
            session_present: body[0] == 1,
        })
    }

    /// # Panics
    /// If the connection is not accepted.
    pub fn open(address: SocketAddr, id: &str, login: InboxConnectOptions) -> Self {
        Self::try_open(address, id, login).unwrap_or_else(|| panic!("{address} did not accept {id}"))
    }

    /// Like [`Self::open`], and subscribes to the device's messages.
    ///
    /// # Panics
    /// If either step is rejected.
    pub fn subscribed(address: SocketAddr, id: &str, login: InboxConnectOptions) -> Self {
        let mut inbox = Self::open(address, id, login);
        inbox.subscribe(&format!("devices/{id}/messages/+"), 1);
        inbox
    }

    /// # Panics
    /// If the subscription is rejected.
    pub fn subscribe(&mut self, filter: &str, qos: u8) {
        assert!(self.try_subscribe(filter, qos), "subscription to {filter} was rejected");
    }

    pub fn try_subscribe(&mut self, filter: &str, qos: u8) -> bool {
        self.raw.send(&subscribe(self.login.version, 1, filter, qos));
        let suback = self.raw.next_packet();
        suback.is_some_and(|(first, body)| first == 0x90 && body.last().is_some_and(|code| *code < 0x80))
    }

    /// The next message, or `None` if the connection closed.
    ///
    /// # Panics
    /// On timeout, or on a packet other than PUBLISH.
    pub fn take(&mut self) -> Option<ReceivedMessage> {
        let (first, body) = self.raw.next_packet()?;
        if first == 0xe0 {
            return None;
        }
        assert_eq!(first & 0xf0, 0x30, "a PUBLISH expected: {first:#x} {body:?}");
        Some(self.delivery(first, &body))
    }

    /// Waits for the next message. Returns `None` once `stop` is set, the connection closes, or another packet arrives.
    pub fn next_until(&mut self, stop: &AtomicBool) -> Option<ReceivedMessage> {
        loop {
            if stop.load(Ordering::Relaxed) {
                return None;
            }
            if let Some((first, body)) = self.raw.poll_packet()? {
                return (first & 0xf0 == 0x30).then(|| self.delivery(first, &body));
            }
        }
    }

    fn delivery(&self, first: u8, body: &[u8]) -> ReceivedMessage {
        let (topic_len, rest) = body.split_at(2);
        let (topic, mut rest) = rest.split_at(usize::from(u16::from_be_bytes([topic_len[0], topic_len[1]])));
        let mut packet_id = 0;
        if first & 0x06 != 0 {
            packet_id = u16::from_be_bytes([rest[0], rest[1]]);
            rest = &rest[2..];
        }
        let mut properties = Vec::new();
        if self.login.version == 5 {
            let (length, header) = decode_varint(rest);
            properties = rest[header..header + length].to_vec();
            rest = &rest[header + length..];
        }
        let topic = String::from_utf8_lossy(topic);
        ReceivedMessage {
            message_id: topic.rsplit('/').next().unwrap_or_default().to_owned(),
            packet_id,
            dup: first & 0x08 != 0,
            properties,
            payload: rest.to_vec(),
        }
    }

    pub fn acknowledge(&mut self, delivery: &ReceivedMessage) {
        self.raw.send(&packet(0x40, &delivery.packet_id.to_be_bytes()));
    }

    /// Sends a PUBACK with a reason code (MQTT 5).
    pub fn reject(&mut self, delivery: &ReceivedMessage, reason: u8) {
        let [high, low] = delivery.packet_id.to_be_bytes();
        self.raw.send(&packet(0x40, &[high, low, reason]));
    }

    /// Whether PINGRESP is the next packet after a PINGREQ, which means that no message is pending.
    pub fn is_quiet(&mut self) -> bool {
        self.raw.send(&packet(0xc0, &[]));
        self.raw.next_packet().is_some_and(|(first, _)| first == 0xd0)
    }

    /// Sends DISCONNECT and waits until the server closes the connection.
    pub fn disconnect(mut self) {
        self.raw.send(&packet(0xe0, &[]));
        self.raw.until_closed();
    }
}

/// Decodes a variable byte integer; returns its value and length.
fn decode_varint(bytes: &[u8]) -> (usize, usize) {
    let mut value = 0;
    for (at, byte) in bytes.iter().enumerate().take(4) {
        value |= usize::from(byte & 0x7f) << (7 * at);
        if byte & 0x80 == 0 {
            return (value, at + 1);
        }
    }
    (value, 4)
}
