//! What an edge buffers and uploads. The order of variants and fields is the storage and wire format: append only.

use serde::{Deserialize, Serialize};

use crate::device::{CloseCause, DeliveryOutcome, DeviceSession, RejectedMessage, SectionWrite, TelemetryMessage};
use crate::id::DeviceId;
use crate::rules::AlarmTransition;
use crate::time::Timestamp;

/// The queues of an edge's buffer, in the order in which they are uploaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum EdgeQueue {
    /// [`StateRecord`]s. The other queues contain telemetry.
    State,
    High,
    Normal,
    /// The only queue from which records are dropped.
    Low,
}

impl EdgeQueue {
    pub const ALL: [Self; 4] = [Self::State, Self::High, Self::Normal, Self::Low];

    pub fn name(self) -> &'static str {
        match self {
            Self::State => "state",
            Self::High => "high",
            Self::Normal => "normal",
            Self::Low => "low",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct EdgeRecord {
    pub device: DeviceId,
    /// When the edge stored it.
    pub at: Timestamp,
    pub body: RecordBody,
}

/// The type parameters allow encoding from references.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum RecordBody<T = TelemetryMessage, S = StateRecord> {
    Telemetry(T),
    State(S),
}

impl RecordBody {
    /// Whether the edge has acknowledged it to a device, so that rejecting it loses data.
    pub fn is_device_data(&self) -> bool {
        matches!(self, Self::Telemetry(_) | Self::State(StateRecord::Reported(_)))
    }

    /// Whether only a rule can cause it.
    pub fn is_rule_effect(&self) -> bool {
        matches!(
            self,
            Self::State(StateRecord::Alarm(_) | StateRecord::TwinProposal(_) | StateRecord::AlarmSummary(_))
        )
    }

    /// The edge reports the current presence again, so such a record is never needed later.
    pub fn is_presence(&self) -> bool {
        matches!(
            self,
            Self::State(StateRecord::Connected(_) | StateRecord::Disconnected(_))
        )
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum StateRecord {
    Connected(Presence),
    Disconnected(CloseCause),
    Reported(SectionWrite),
    /// The device has received this upstream version of its desired properties.
    DesiredDelivered(u64),
    /// `number` is the message's upstream number.
    MessageEnded {
        number: u64,
        outcome: DeliveryOutcome,
    },
    Alarm(AlarmRecord),
    TwinProposal(TwinProposal),
    /// The edge has rejected `count` more messages of the device, of which these are the newest. Only for a mirror with
    /// a [`super::MirrorExtension`].
    Rejections {
        count: u64,
        messages: Vec<(Timestamp, RejectedMessage)>,
    },
    /// Only for a mirror with a [`super::MirrorExtension`], like the following records.
    AlarmSummary(super::AlarmSummary),
    /// The device has connected with the issued certificate that has this SHA-256, which ends its older credentials.
    CertificateUsed([u8; 32]),
    /// The edge has removed the device, and with it the alarms that were open.
    AlarmsRemoved,
    /// The edge has registered the device as a child. Requires [`crate::level::Level::PROFILES`].
    ChildRegistered {
        gateway: DeviceId,
    },
}

/// A device's connection to the edge.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Presence {
    /// Distinguishes a reconnect from a repeated report.
    pub id: u64,
    pub protocol: u8,
    pub keep_alive_secs: u16,
    pub model: Option<String>,
}

impl Presence {
    /// `None` unless the session is connected.
    pub fn id_of(session: Option<&DeviceSession>) -> Option<u64> {
        let session = session.filter(|session| session.connected)?;
        Some(session.connect_id ^ session.generation)
    }
}

/// A transition of the alarm of a rule that runs at the edge.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlarmRecord {
    pub rule: String,
    pub change: AlarmTransition,
    /// For how long the condition had been true.
    pub held_ms: u64,
    /// The alarm's number on the edge.
    pub number: u64,
    pub values: String,
    pub note: String,
    /// The destinations that the edge notifies itself.
    pub notified: Vec<Box<str>>,
}

/// The twin action of a rule, which the edge has applied already.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TwinProposal {
    pub write: SectionWrite,
    /// For each leaf of the patch, in path order, the JSON value that it replaced.
    pub replaced: Vec<Option<String>>,
    /// The upstream version of the section that the edge knew.
    pub based_on: u64,
}
