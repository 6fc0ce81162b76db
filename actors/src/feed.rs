//! The feed: what happened to devices, one record behind another, as back ends read it.
//!
//! Says which events are told, and how a record lies in bytes: its length (`u32`, little-endian), then bare bincode.
//! Where records are kept, and how they are numbered, is `cluster`'s. Order of variants and fields is the stored
//! format: append only.

use serde::{Deserialize, Serialize};

use crate::device::{Event, SessionOpened, TelemetryMessage, VerifiedCredential};
use crate::id::{DeviceId, TenantId};
use crate::rules::AlarmChanged;
use crate::time::Timestamp;
use crate::wire::codec::{self, CodecError};

/// What a feed is about. The numbers are the stored format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[repr(u8)]
pub enum FeedTopic {
    /// What devices sent.
    Telemetry = 0,
    /// Twins, registrations, connections, and what became of messages to devices.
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

/// One tenant's feed of a shard. Each counts its records by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct FeedId {
    pub tenant: TenantId,
    pub topic: FeedTopic,
}

/// What a device sent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TelemetryRecord {
    pub device: DeviceId,
    /// Counts the device's messages.
    pub seq: u64,
    /// From here on as the device's own telemetry is stored.
    pub at: Timestamp,
    /// Of the log entry.
    pub term: u64,
    pub index: u64,
    /// The device's last will.
    pub will: bool,
    pub telemetry: TelemetryMessage,
}

/// What happened to a device beside that.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ChangeRecord {
    pub device: DeviceId,
    /// The device's, after it.
    pub version: u64,
    pub at: Timestamp,
    /// Of the log entry.
    pub term: u64,
    pub index: u64,
    /// Of the command within its entry, and of the event within its command.
    pub position: (u32, u32),
    pub event: Event,
}

/// Any record.
#[derive(Clone, Debug, PartialEq)]
pub enum DecodedFeedRecord {
    Telemetry(Box<TelemetryRecord>),
    Change(Box<ChangeRecord>),
}

impl DecodedFeedRecord {
    /// # Errors
    /// The bytes hold something else.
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

/// The event as the feed of changes tells it, without secrets; `None`: that feed does not tell it.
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

/// Appends a record whose bytes `write` adds; says how many there are, its length included.
pub fn append(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) -> usize {
    let start = out.len();
    out.extend_from_slice(&[0; LENGTH_PREFIX_BYTES]);
    write(out);
    let bytes = out.len() - start - LENGTH_PREFIX_BYTES;
    let length = u32::try_from(bytes).expect("a log entry is shorter than 4 GiB");
    out[start..start + LENGTH_PREFIX_BYTES].copy_from_slice(&length.to_le_bytes());
    out.len() - start
}

/// The records behind one another in `bytes`, each without its length; ends early where they are damaged.
pub fn split(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (length, rest) = bytes.split_first_chunk::<LENGTH_PREFIX_BYTES>()?;
        let (record, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        bytes = rest;
        Some(record)
    })
}

/// Bytes that the first `count` records take, and no more than `bytes_max` unless the first one does; with how many
/// those are.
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
