//! History records and their binary encoding.
//!
//! Numbers are LEB128, and times are relative to the previous record. A telemetry record with its receipt takes about
//! 25 bytes.

/// The kind of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
#[serde(rename_all = "snake_case")]
#[repr(u8)]
pub enum SimOpKind {
    /// A telemetry message; `n` numbers a subject's messages in send order.
    Telemetry = 0,
    /// A deliberate duplicate publish of message `n`.
    Repeat = 1,
    /// A reported-properties patch; `version` is the section's version.
    Report = 2,
    /// A device read its twin; `version` is the desired version and `other` the reported version.
    DeviceRead = 3,
    /// A device received desired properties at `version`; `n` is the operator's marker, or 0.
    DesiredSeen = 4,
    /// The operator changed desired properties; `n` is its marker.
    DesiredWrite = 5,
    /// The operator read a twin; `version` is the desired version and `other` the reported version.
    OperatorRead = 6,
    /// The operator called a method; `version` is the device's status and `other` the call number in the response.
    Method = 7,
    /// A device received a queued message; `version` is the digest of the message ID.
    Message = 8,
    /// A device received a method call; `n` is the operator's call number.
    Called = 9,
}

impl SimOpKind {
    pub const ALL: [SimOpKind; 10] = [
        Self::Telemetry,
        Self::Repeat,
        Self::Report,
        Self::DeviceRead,
        Self::DesiredSeen,
        Self::DesiredWrite,
        Self::OperatorRead,
        Self::Method,
        Self::Message,
        Self::Called,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Telemetry => "telemetry",
            Self::Repeat => "repeat",
            Self::Report => "report",
            Self::DeviceRead => "device read",
            Self::DesiredSeen => "desired seen",
            Self::DesiredWrite => "desired write",
            Self::OperatorRead => "operator read",
            Self::Method => "method",
            Self::Message => "message",
            Self::Called => "called",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum SimOpOutcome {
    Ok,
    /// Rejected with this MQTT reason code or HTTP status.
    Refused(u16),
    /// No response arrived. The operation may have been committed, so it is neither a success nor a loss.
    Unknown,
    /// Never sent, because the device's queue was full.
    Dropped,
}

/// Position of an acknowledged write in its shard's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct ReceiptPosition {
    pub shard: u16,
    pub term: u64,
    pub index: u64,
}

/// One operation. Times are real µs since the start of the run.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct HistoryOp {
    pub subject: u32,
    pub kind: SimOpKind,
    pub n: u64,
    /// Intended start time. It is shifted by any deliberate offline period, so it can be later than `sent_us`.
    pub intended_us: u64,
    /// Time of the first send.
    pub sent_us: u64,
    /// Time at which the outcome was known.
    pub done_us: u64,
    /// Number of send attempts; 0 if never sent.
    pub sends: u32,
    pub outcome: SimOpOutcome,
    /// The receipt's `seq` for telemetry, or a version for twins; 0 if none was returned.
    pub version: u64,
    /// For reads, the version of the reported properties.
    pub other: u64,
    pub position: Option<ReceiptPosition>,
    /// See [`digest`]; 0 if there is no payload.
    pub digest: u32,
    /// The message carried an ID.
    pub has_id: bool,
    /// The acknowledgement arrived before that of an earlier publish on the connection.
    pub acked_out_of_order: bool,
    /// Sent with QoS 0, so the outcome is never known.
    pub unconfirmed: bool,
}

impl HistoryOp {
    pub fn new(subject: u32, kind: SimOpKind, n: u64) -> Self {
        Self {
            subject,
            kind,
            n,
            intended_us: 0,
            sent_us: 0,
            done_us: 0,
            sends: 1,
            outcome: SimOpOutcome::Ok,
            version: 0,
            other: 0,
            position: None,
            digest: 0,
            has_id: false,
            acked_out_of_order: false,
            unconfirmed: false,
        }
    }

    pub fn latency_us(&self) -> u64 {
        self.done_us.saturating_sub(self.intended_us)
    }
}

/// CRC-32C of a payload. Text is taken without surrounding whitespace, which the API strips from JSON.
pub fn digest(payload: &[u8]) -> u32 {
    let trimmed = payload.trim_ascii();
    let is_control = |byte: &u8| *byte < b' ' && !byte.is_ascii_whitespace();
    let is_binary = || std::str::from_utf8(payload).is_err() || payload.iter().any(is_control);
    // Many Protobuf messages start with the byte of a newline.
    let is_significant = trimmed.len() < payload.len() && is_binary();
    crc32c::crc32c(if is_significant { payload } else { trimmed })
}

/// Codes of [`ConnectionEventKind::Connected`] for a full and a resumed TLS handshake. The code is 0 without TLS.
pub const HANDSHAKE_FULL: u16 = 1;
pub const HANDSHAKE_RESUMED: u16 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum ConnectionEventKind {
    /// `code` is the handshake kind; see [`HANDSHAKE_FULL`].
    Connected = 0,
    /// Lost unexpectedly; `code` is defined in `drive::errors`.
    Lost = 1,
    /// Closed deliberately: outage, storm, reboot or flapping.
    Left = 2,
    ConnectFailed = 3,
    /// Another client with the same ID sent CONNECT.
    RivalAsked = 4,
    /// Another client with the same ID received a successful CONNACK.
    RivalConnected = 5,
}

/// A connection event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionEventRecord {
    pub subject: u32,
    pub kind: ConnectionEventKind,
    pub at_us: u64,
    pub code: u16,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum HistoryRecord {
    Op(HistoryOp),
    ConnectionEvent(ConnectionEventRecord),
}

impl HistoryRecord {
    /// The device or child that the record refers to.
    pub fn subject(&self) -> u32 {
        match self {
            Self::Op(op) => op.subject,
            Self::ConnectionEvent(note) => note.subject,
        }
    }
}

const NOTE: u8 = 0x80;
const HAS_POSITION: u8 = 1;
const HAS_ID: u8 = 2;
const DISORDERED: u8 = 4;
const UNCONFIRMED: u8 = 8;
const HAS_OTHER: u8 = 16;
/// Shift of the outcome, which occupies bits 5 and 6.
const OUTCOME_SHIFT: u8 = 5;

pub(crate) fn put_varint(mut value: u64, out: &mut Vec<u8>) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

fn zigzag(value: i64) -> u64 {
    ((value << 1) ^ (value >> 63)) as u64
}

fn unzigzag(value: u64) -> i64 {
    (value >> 1) as i64 ^ -((value & 1) as i64)
}

/// Appends a record. `previous_us` is the time of the previous record in the block.
pub fn encode(record: &HistoryRecord, previous_us: &mut u64, out: &mut Vec<u8>) {
    let mut time = |at: u64, out: &mut Vec<u8>| {
        put_varint(zigzag(at.wrapping_sub(*previous_us) as i64), out);
        *previous_us = at;
    };
    match record {
        HistoryRecord::ConnectionEvent(note) => {
            out.push(NOTE | note.kind as u8);
            put_varint(u64::from(note.subject), out);
            time(note.at_us, out);
            put_varint(u64::from(note.code), out);
        }
        HistoryRecord::Op(op) => {
            let (outcome, code) = match op.outcome {
                SimOpOutcome::Ok => (0u8, 0),
                SimOpOutcome::Refused(code) => (1, code),
                SimOpOutcome::Unknown => (2, 0),
                SimOpOutcome::Dropped => (3, 0),
            };
            let flag = |is: bool, bit: u8| if is { bit } else { 0 };
            let flags = flag(op.position.is_some(), HAS_POSITION)
                | flag(op.has_id, HAS_ID)
                | flag(op.acked_out_of_order, DISORDERED)
                | flag(op.unconfirmed, UNCONFIRMED)
                | flag(op.other != 0, HAS_OTHER)
                | outcome << OUTCOME_SHIFT;
            out.push(op.kind as u8);
            out.push(flags);
            put_varint(u64::from(op.subject), out);
            put_varint(op.n, out);
            time(op.done_us, out);
            put_varint(zigzag(op.done_us.wrapping_sub(op.sent_us) as i64), out);
            put_varint(zigzag(op.sent_us.wrapping_sub(op.intended_us) as i64), out);
            put_varint(u64::from(op.sends), out);
            put_varint(op.version, out);
            if outcome == 1 {
                put_varint(u64::from(code), out);
            }
            if op.other != 0 {
                put_varint(op.other, out);
            }
            if let Some(position) = op.position {
                put_varint(u64::from(position.shard), out);
                put_varint(position.term, out);
                put_varint(position.index, out);
            }
            out.extend_from_slice(&op.digest.to_le_bytes());
        }
    }
}

/// Reads from the front of a byte slice. Methods return `None` on truncated or invalid input.
struct HistoryDecoder<'a>(&'a [u8]);

impl HistoryDecoder<'_> {
    fn byte(&mut self) -> Option<u8> {
        let (first, rest) = self.0.split_first()?;
        self.0 = rest;
        Some(*first)
    }

    fn varint(&mut self) -> Option<u64> {
        let mut value = 0u64;
        for shift in (0..64).step_by(7) {
            let byte = self.byte()?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(value);
            }
        }
        None
    }

    fn narrow_varint<T: TryFrom<u64>>(&mut self) -> Option<T> {
        self.varint()?.try_into().ok()
    }
}

/// Decodes one record from the front of `bytes`.
pub fn decode(bytes: &mut &[u8], previous_us: &mut u64) -> Option<HistoryRecord> {
    let mut cursor = HistoryDecoder(bytes);
    let record = decode_one(&mut cursor, previous_us)?;
    *bytes = cursor.0;
    Some(record)
}

fn decode_one(cursor: &mut HistoryDecoder<'_>, previous_us: &mut u64) -> Option<HistoryRecord> {
    let first = cursor.byte()?;
    if first & NOTE != 0 {
        let kind = match first & !NOTE {
            0 => ConnectionEventKind::Connected,
            1 => ConnectionEventKind::Lost,
            2 => ConnectionEventKind::Left,
            3 => ConnectionEventKind::ConnectFailed,
            4 => ConnectionEventKind::RivalAsked,
            5 => ConnectionEventKind::RivalConnected,
            _ => return None,
        };
        let subject = cursor.narrow_varint()?;
        *previous_us = previous_us.wrapping_add(unzigzag(cursor.varint()?) as u64);
        return Some(HistoryRecord::ConnectionEvent(ConnectionEventRecord {
            subject,
            kind,
            at_us: *previous_us,
            code: cursor.narrow_varint()?,
        }));
    }
    let kind = *SimOpKind::ALL.get(usize::from(first))?;
    let flags = cursor.byte()?;
    let mut op = HistoryOp::new(cursor.narrow_varint()?, kind, cursor.varint()?);
    *previous_us = previous_us.wrapping_add(unzigzag(cursor.varint()?) as u64);
    op.done_us = *previous_us;
    op.sent_us = op.done_us.wrapping_sub(unzigzag(cursor.varint()?) as u64);
    op.intended_us = op.sent_us.wrapping_sub(unzigzag(cursor.varint()?) as u64);
    op.sends = cursor.narrow_varint()?;
    op.version = cursor.varint()?;
    op.outcome = match flags >> OUTCOME_SHIFT {
        0 => SimOpOutcome::Ok,
        1 => SimOpOutcome::Refused(cursor.narrow_varint()?),
        2 => SimOpOutcome::Unknown,
        _ => SimOpOutcome::Dropped,
    };
    if flags & HAS_OTHER != 0 {
        op.other = cursor.varint()?;
    }
    if flags & HAS_POSITION != 0 {
        op.position = Some(ReceiptPosition {
            shard: cursor.narrow_varint()?,
            term: cursor.varint()?,
            index: cursor.varint()?,
        });
    }
    let mut digest = [0u8; 4];
    for byte in &mut digest {
        *byte = cursor.byte()?;
    }
    op.digest = u32::from_le_bytes(digest);
    op.has_id = flags & HAS_ID != 0;
    op.acked_out_of_order = flags & DISORDERED != 0;
    op.unconfirmed = flags & UNCONFIRMED != 0;
    Some(HistoryRecord::Op(op))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::payloads::SeededRng;
    use rand::RngCore;

    fn random_record(rng: &mut SeededRng) -> HistoryRecord {
        if rng.hit(0.1) {
            return HistoryRecord::ConnectionEvent(ConnectionEventRecord {
                subject: rng.next_u32(),
                kind: ConnectionEventKind::Lost,
                at_us: rng.below(1 << 40),
                code: rng.below(1 << 16) as u16,
            });
        }
        let mut op = HistoryOp::new(
            rng.next_u32(),
            SimOpKind::ALL[rng.below(10) as usize],
            rng.next_u64() >> rng.below(64),
        );
        op.intended_us = rng.below(1 << 40);
        op.sent_us = op.intended_us + rng.below(1 << 20);
        op.done_us = op.sent_us + rng.below(1 << 20);
        op.sends = rng.below(5) as u32;
        op.version = rng.next_u64() >> rng.below(64);
        op.other = rng.below(3);
        op.outcome = match rng.below(4) {
            0 => SimOpOutcome::Ok,
            1 => SimOpOutcome::Refused(rng.below(1 << 16) as u16),
            2 => SimOpOutcome::Unknown,
            _ => SimOpOutcome::Dropped,
        };
        op.position = rng.hit(0.5).then(|| ReceiptPosition {
            shard: rng.below(1 << 16) as u16,
            term: rng.below(100),
            index: rng.next_u64(),
        });
        op.digest = rng.next_u32();
        (op.has_id, op.acked_out_of_order, op.unconfirmed) = (rng.hit(0.5), rng.hit(0.5), rng.hit(0.5));
        HistoryRecord::Op(op)
    }

    #[test]
    fn records_round_trip() {
        let mut rng = SeededRng::new(11);
        let records: Vec<HistoryRecord> = (0..5_000).map(|_| random_record(&mut rng)).collect();
        let (mut bytes, mut previous_us) = (Vec::new(), 77);
        records
            .iter()
            .for_each(|record| encode(record, &mut previous_us, &mut bytes));
        let (mut rest, mut previous_us) = (bytes.as_slice(), 77);
        for record in &records {
            assert_eq!(decode(&mut rest, &mut previous_us).as_ref(), Some(record));
        }
        assert!(rest.is_empty());
    }

    /// Decoding arbitrary bytes never panics.
    #[test]
    fn decoding_random_bytes_never_panics() {
        let mut rng = SeededRng::new(12);
        for _ in 0..20_000 {
            let mut bytes = vec![0u8; rng.below(40) as usize];
            rng.fill_bytes(&mut bytes);
            let mut rest = bytes.as_slice();
            let mut previous_us = 0;
            while decode(&mut rest, &mut previous_us).is_some() {}
        }
    }
}
