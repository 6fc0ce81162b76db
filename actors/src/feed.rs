//! Feed records: the ordered stream of device telemetry and changes that applications consume.
//!
//! This module defines which events are published and how a record is encoded: its length (`u32`, little-endian), then
//! plain bincode. The `cluster` crate stores and numbers the records. The order of variants and fields is part of the
//! storage format: append only.

use serde::{Deserialize, Serialize};

use crate::device::{Event, SessionOpened, TelemetryMessage, VerifiedCredential};
use crate::id::{DeviceId, TenantId};
use crate::rules::AlarmChanged;
use crate::time::Timestamp;
use crate::wire::codec::{self, CodecError};

/// The topic of a feed. The discriminants are part of the storage format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[repr(u8)]
pub enum FeedTopic {
    /// Messages sent by devices.
    Telemetry = 0,
    /// Changes to twins, registrations and connections, and outcomes of cloud-to-device messages.
    Changes = 1,
}

impl FeedTopic {
    pub const ALL: [FeedTopic; 2] = [FeedTopic::Telemetry, FeedTopic::Changes];

    pub fn name(self) -> &'static str {
        match self {
            FeedTopic::Telemetry => "telemetry",
            FeedTopic::Changes => "changes",
        }
    }

    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|topic| topic.name() == name)
    }

    pub fn from_number(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|topic| *topic as u8 == number)
    }
}

/// Identifies one tenant's feed within a shard. Each feed numbers its records independently.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct FeedId {
    pub tenant: TenantId,
    pub topic: FeedTopic,
}

/// A record of the telemetry feed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TelemetryRecord {
    pub device: DeviceId,
    /// Per-device sequence number of the message.
    pub seq: u64,
    /// This field and the following ones have the same layout as the device's stored telemetry.
    pub at: Timestamp,
    /// Raft term of the log entry.
    pub term: u64,
    pub index: u64,
    /// Whether the message is the device's last will.
    pub will: bool,
    pub telemetry: TelemetryMessage,
}

/// A record of the change feed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ChangeRecord {
    pub device: DeviceId,
    /// The device's version after the event.
    pub version: u64,
    pub at: Timestamp,
    /// Raft term of the log entry.
    pub term: u64,
    pub index: u64,
    /// Index of the command within its log entry, and of the event within its command.
    pub position: (u32, u32),
    pub event: Event,
}

/// A record of either feed.
#[derive(Clone, Debug, PartialEq)]
pub enum DecodedFeedRecord {
    Telemetry(Box<TelemetryRecord>),
    Change(Box<ChangeRecord>),
}

impl DecodedFeedRecord {
    pub fn decode(topic: FeedTopic, bytes: &[u8]) -> Result<Self, CodecError> {
        Ok(match topic {
            FeedTopic::Telemetry => Self::Telemetry(Box::new(codec::decode(bytes)?)),
            FeedTopic::Changes => Self::Change(Box::new(codec::decode(bytes)?)),
        })
    }

    pub fn device(&self) -> &DeviceId {
        match self {
            Self::Telemetry(sent) => &sent.device,
            Self::Change(changed) => &changed.device,
        }
    }

    pub fn at(&self) -> Timestamp {
        match self {
            Self::Telemetry(sent) => sent.at,
            Self::Change(changed) => changed.at,
        }
    }
}

/// Returns the event as published in the change feed, with secrets removed, or `None` if the feed omits it.
pub fn to_published_event(event: &Event) -> Option<Event> {
    Some(match event {
        Event::TwinSectionChanged(_)
        | Event::DeviceRegistered { .. }
        | Event::StatusChanged { .. }
        | Event::DeviceDeleted
        | Event::SessionClosed { .. }
        | Event::SessionResumed { .. }
        | Event::SessionExpired { .. }
        | Event::MessageEnded { .. } => event.clone(),
        Event::AlarmChanged(changed) => Event::AlarmChanged(Box::new(AlarmChanged {
            notifications: Vec::new(),
            ..(**changed).clone()
        })),
        Event::CredentialsChanged { .. } => Event::CredentialsChanged { credentials: None },
        Event::SessionOpened(opened) => Event::SessionOpened(Box::new(SessionOpened {
            will: None,
            proven: VerifiedCredential::Nothing,
            ..(**opened).clone()
        })),
        _ => return None,
    })
}

const LENGTH_PREFIX_BYTES: usize = size_of::<u32>();

/// Appends a record whose payload is produced by `write`. Returns its size, including the length prefix.
pub fn append(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) -> usize {
    let start = out.len();
    out.extend_from_slice(&[0; LENGTH_PREFIX_BYTES]);
    write(out);
    let bytes = out.len() - start - LENGTH_PREFIX_BYTES;
    let length = u32::try_from(bytes).expect("a log entry is shorter than 4 GiB");
    out[start..start + LENGTH_PREFIX_BYTES].copy_from_slice(&length.to_le_bytes());
    out.len() - start
}

/// Iterates over the record payloads in `bytes`. Stops early at a truncated or corrupt record.
pub fn split(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (length, rest) = bytes.split_first_chunk::<LENGTH_PREFIX_BYTES>()?;
        let (record, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        bytes = rest;
        Some(record)
    })
}

/// Returns the size in bytes and the number of the leading records, limited to `count` records and `bytes_max` bytes.
/// The first record may exceed `bytes_max`.
pub fn prefix(bytes: &[u8], count: u64, bytes_max: usize) -> (usize, u64) {
    let (mut end, mut taken) = (0, 0);
    for record in split(bytes) {
        let next = end + LENGTH_PREFIX_BYTES + record.len();
        if taken == count || (taken > 0 && next > bytes_max) {
            break;
        }
        (end, taken) = (next, taken + 1);
    }
    (end, taken)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn records(lengths: &[usize]) -> Vec<u8> {
        let mut bytes = Vec::new();
        for length in lengths {
            append(&mut bytes, |out| out.resize(out.len() + length, 7));
        }
        bytes
    }

    #[test]
    fn split_stops_at_truncated_record() {
        let bytes = records(&[3, 0, 70_000]);
        let lengths = |bytes: &[u8]| split(bytes).map(<[u8]>::len).collect::<Vec<_>>();
        assert_eq!(lengths(&bytes), [3, 0, 70_000]);
        assert_eq!(lengths(&bytes[..bytes.len() - 1]), [3, 0]);
        assert_eq!(lengths(&bytes[..5]), [0; 0]);
    }

    #[test]
    fn prefix_has_complete_records_and_at_least_one() {
        let bytes = records(&[10, 10, 10]);
        for (count, bytes_max, expected) in [
            (9, 1_000, (42, 3)),
            (2, 1_000, (28, 2)),
            (9, 28, (28, 2)),
            (9, 27, (14, 1)),
            (9, 1, (14, 1)),
            (0, 1_000, (0, 0)),
        ] {
            assert_eq!(prefix(&bytes, count, bytes_max), expected, "{count} {bytes_max}");
        }
    }

    #[test]
    fn published_events_contain_no_secrets() {
        use crate::device::{DeviceCredentials, SecretKey};
        let credentials = DeviceCredentials::Keys {
            primary: SecretKey(vec![1; 32]),
            secondary: SecretKey(vec![2; 32]),
        };
        let changed = Event::CredentialsChanged {
            credentials: Some(Box::new(credentials)),
        };
        assert_eq!(
            to_published_event(&changed),
            Some(Event::CredentialsChanged { credentials: None })
        );
        assert_eq!(to_published_event(&Event::OrdinalAdvanced { ordinal: 1 }), None);
    }
}
