//! Encodes PUBLISH packets directly into bytes, because they make up nearly all of the load.
//!
//! All other packets use the codec in `protocol`.

/// The fields of a PUBLISH packet other than the payload.
#[derive(Clone, Copy, Debug)]
pub struct SimPublishHeader<'a> {
    pub v5: bool,
    /// `None` means QoS 0.
    pub packet_id: Option<u16>,
    pub topic: &'a [u8],
    /// MQTT 5 user properties.
    pub properties: &'a [(&'a [u8], &'a [u8])],
}

/// The fields that only telemetry sets.
#[derive(Clone, Copy, Debug, Default)]
pub struct SimPublishOptions<'a> {
    /// Applies only with a packet ID.
    pub is_qos2: bool,
    pub retain: bool,
    /// Applies only to MQTT 5.
    pub content_type: Option<&'a str>,
}

/// The packets of the QoS 2 handshake, by their first byte. They are the same in both MQTT versions.
#[derive(Clone, Copy, Debug)]
pub enum Qos2Packet {
    Received = 0x50,
    Release = 0x62,
    Complete = 0x70,
}

impl Qos2Packet {
    pub fn encode(self, packet_id: u16) -> [u8; 4] {
        let [high, low] = packet_id.to_be_bytes();
        [self as u8, 2, high, low]
    }

    pub fn write(self, packet_id: u16, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.encode(packet_id));
    }
}

const DUP: u8 = 0x08;
const QOS2: u8 = 0x04;
const QOS1: u8 = 0x02;
const CONTENT_TYPE: u8 = 0x03;

/// Appends a PUBLISH packet with QoS 0 or 1 to `out`.
pub fn publish(head: &SimPublishHeader<'_>, payload: &[u8], out: &mut Vec<u8>) {
    publish_with(head, SimPublishOptions::default(), payload, out);
}

/// Appends a PUBLISH packet to `out`.
pub fn publish_with(head: &SimPublishHeader<'_>, options: SimPublishOptions<'_>, payload: &[u8], out: &mut Vec<u8>) {
    let text = |bytes: &[u8]| 2 + bytes.len();
    let properties: usize = head.properties.iter().map(|(k, v)| 1 + text(k) + text(v)).sum();
    let properties = properties + options.content_type.map_or(0, |name| 1 + text(name.as_bytes()));
    let mut length = text(head.topic) + head.packet_id.map_or(0, |_| 2) + payload.len();
    if head.v5 {
        length += properties + varint_len(properties);
    }
    out.reserve(length + 5);
    let qos = if options.is_qos2 { QOS2 } else { QOS1 };
    out.push(0x30 | head.packet_id.map_or(0, |_| qos) | u8::from(options.retain));
    put_length(length, out);
    put_text(head.topic, out);
    if let Some(id) = head.packet_id {
        out.extend_from_slice(&id.to_be_bytes());
    }
    if head.v5 {
        put_length(properties, out);
        if let Some(name) = options.content_type {
            out.push(CONTENT_TYPE);
            put_text(name.as_bytes(), out);
        }
        for (key, value) in head.properties {
            out.push(0x26);
            put_text(key, out);
            put_text(value, out);
        }
    }
    out.extend_from_slice(payload);
}

/// Sets the DUP flag of an encoded PUBLISH packet.
pub fn mark_dup(packet: &mut [u8]) {
    if let Some(first) = packet.first_mut() {
        *first |= DUP;
    }
}

fn put_text(text: &[u8], out: &mut Vec<u8>) {
    // The callers limit topics and properties to far less than 64 KiB.
    out.extend_from_slice(&(text.len() as u16).to_be_bytes());
    out.extend_from_slice(text);
}

fn varint_len(value: usize) -> usize {
    match value {
        0..=0x7f => 1,
        0x80..=0x3fff => 2,
        0x4000..=0x1f_ffff => 3,
        _ => 4,
    }
}

fn put_length(mut value: usize, out: &mut Vec<u8>) {
    loop {
        let byte = (value & 0x7f) as u8;
        value >>= 7;
        out.push(if value > 0 { byte | 0x80 } else { byte });
        if value == 0 {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::BytesMut;
    use rmqtt_codec::{v3, v5};
    use tokio_util::codec::Decoder;

    /// Decodes the packets with a third-party library.
    #[test]
    fn independent_decoder_reads_encoded_packets() {
        for (size, v5, id) in [
            (0, true, Some(7)),
            (200, false, Some(65_535)),
            (20_000, true, None),
            (70_000, false, None),
        ] {
            let payload = vec![b'x'; size];
            let head = SimPublishHeader {
                v5,
                packet_id: id,
                topic: b"devices/d/telemetry",
                properties: &[(b"message-id", b"1-2")],
            };
            let mut out = Vec::new();
            publish(&head, &payload, &mut out);
            if id.is_some() {
                mark_dup(&mut out);
            }
            let mut bytes = BytesMut::from(&out[..]);
            let read = if v5 {
                match v5::Codec::new(1 << 20, 0).decode(&mut bytes).unwrap().unwrap().0 {
                    v5::Packet::Publish(read) => *read,
                    other => panic!("{other:?}"),
                }
            } else {
                match v3::Codec::new(1 << 20).decode(&mut bytes).unwrap().unwrap().0 {
                    v3::Packet::Publish(read) => *read,
                    other => panic!("{other:?}"),
                }
            };
            assert_eq!(read.packet_id.map(|id| id.get()), id);
            assert_eq!(
                (read.dup, &*read.topic, read.payload.len()),
                (id.is_some(), "devices/d/telemetry", size)
            );
            if v5 {
                let properties = read.properties.unwrap().user_properties;
                assert_eq!(properties, [("message-id".into(), "1-2".into())]);
            }
        }
    }
}
