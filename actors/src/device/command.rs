//! What can be asked of a device.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::credentials::{AuthProof, DeviceCredentials};
use super::jobs::{ActiveJobSet, ExecutionRequest};
use super::messages::{CloudToDeviceMessage, Settlement};
use super::rejections::RejectionCommand;
use super::wrapped::KeyProtection;
use super::RegistrationStatus;
use crate::audit::{unnested, AuditOrigin, AuditRetention};
use crate::id::{DeviceId, GatewayId};
use crate::rules::{RuleRequest, RuleSet};
use crate::time::{ClockSteps, Timestamp};

/// Everything a device's actor can be asked. Commands cross nodes when they are forwarded.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Command {
    /// HTTP PUT: creates the device, or replaces its registration.
    PutDevice {
        status: RegistrationStatus,
        condition: Precondition,
        /// The gateway device that may act for it.
        gateway: Option<DeviceId>,
        /// What it must prove from now on; `None`: a new device nothing, another what it had to.
        credentials: Option<Box<DeviceCredentials>>,
    },
    /// HTTP PATCH: changes what is named. `None` leaves a field alone.
    PatchDevice {
        status: Option<RegistrationStatus>,
        condition: Precondition,
        /// `Some(None)` takes the gateway away.
        gateway: Option<Option<DeviceId>>,
        credentials: Option<Box<DeviceCredentials>>,
    },
    DeleteDevice {
        condition: Precondition,
    },
    ReadDevice,

    OpenSession(Box<OpenSession>),
    CloseSession {
        generation: u64,
        cause: CloseCause,
    },
    /// A gateway says it still holds this session (to a new leader, or after a silence).
    AnnounceSession {
        generation: u64,
        gateway: GatewayId,
    },
    Subscribe {
        fence: Fence,
        subscriptions: Vec<SessionSubscription>,
    },
    Unsubscribe {
        fence: Fence,
        filters: Vec<String>,
    },

    RecordTelemetry {
        origin: WriteOrigin,
        telemetry: TelemetryMessage,
    },

    ReadTwin,
    /// All writes or none.
    UpdateTwin {
        origin: WriteOrigin,
        writes: Vec<SectionWrite>,
        condition: Option<TwinMatch>,
    },

    /// From the due index: the session's expiry has passed. Decided again against `now`.
    ExpireSession,
    /// From the due index: the will's delay has passed.
    PublishWill,
    /// From the due index: rows below `before_seq` are older than the retention; the oldest that
    /// stays was enqueued at `oldest_at` (`None` when none stays).
    TrimTelemetry {
        before_seq: u64,
        oldest_at: Option<Timestamp>,
    },

    /// Messages of one request, stored in their order in one commit; those whose id is known are
    /// passed over.
    RecordBatch {
        telemetry: Vec<TelemetryMessage>,
        /// Names the whole batch: sent again under it, nothing is stored. It also stands for the message
        /// ids that begin with it and a slash.
        key: Option<String>,
    },
    /// Queues a message for the device. An id that is known is acknowledged again.
    EnqueueMessage {
        message: Box<CloudToDeviceMessage>,
        /// `None`: the policy's default.
        ttl_secs: Option<u32>,
    },
    ReadMessages,
    /// A gateway asks for what its connection may be sent now.
    TakeMessages {
        generation: u64,
        /// Numbers it has already, and that are not settled.
        held: Vec<u64>,
        count_max: u16,
    },
    /// A gateway tells what the device answered. Idempotent.
    SettleMessages {
        generation: u64,
        settled: Vec<Settlement>,
    },
    /// Takes one message out of the queue, or all.
    PurgeMessages {
        id: Option<String>,
    },
    /// Queues a dead letter again, as if it were new.
    ReplayMessage {
        id: String,
        ttl_secs: Option<u32>,
    },
    /// Forgets one dead letter, or all.
    DropDeadLetters {
        id: Option<String>,
    },
    /// From the due index: a message has expired, or its gateway is to be reminded.
    MaintainMessages,

    /// Replaces what the device must prove; `None`: nothing, where policy allows that.
    SetCredentials {
        credentials: Option<Box<DeviceCredentials>>,
        condition: Precondition,
    },
    /// The secrets themselves, for whoever may see them.
    ReadCredentials,

    /// Another command, of which the audit log shall say who asked for it: what changes something
    /// is recorded in the commit that does, a read in one of its own.
    Audited {
        by: Box<AuditOrigin>,
        #[serde(deserialize_with = "unnested")]
        command: Box<Command>,
    },
    /// The device registered itself, and this enrollment group vouched for it.
    RecordEnrollment {
        group: String,
    },
    /// What a job wants of it. From [`crate::level::Level::JOBS`] on, like the next.
    JobExecution(ExecutionRequest),
    /// Its open shares, and what configurations hold.
    ReadJobExecutions,
    /// From [`crate::level::Level::RULES`] on.
    Rules(RuleRequest),
    /// Removes the tombstone of a deleted device, unless it is still needed. From
    /// [`crate::level::Level::TOMBSTONE_PURGE`] on.
    PurgeTombstone,
    /// From [`crate::level::Level::REJECTIONS`] on.
    Rejections(RejectionCommand),
}

impl Command {
    /// The command itself, without who asked for it.
    pub fn without_audit(&self) -> &Self {
        match self {
            Self::Audited { command, .. } => command,
            command => command,
        }
    }

    /// Whether it changes nothing, whatever the device's state.
    pub fn is_read_only(&self) -> bool {
        matches!(
            self,
            Self::ReadDevice
                | Self::ReadTwin
                | Self::ReadMessages
                | Self::ReadCredentials
                | Self::ReadJobExecutions
                | Self::Rejections(RejectionCommand::Read)
        )
    }
}

/// Settings that `decide` needs and that are the same for every device of the node. They never
/// reach `apply`: what they cause travels in events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Policy {
    /// Whether an unregistered device is registered by its first `OpenSession`.
    pub auto_register: bool,
    /// Whether a device without credentials need not prove anything. Development only.
    pub open_devices: bool,
    /// How long after its end a token still counts, because clocks differ. Default 300.
    pub token_tolerance_secs: u32,
    /// Telemetry rows kept per device. Default 10,000,000; 1..=2^40.
    pub telemetry_count_max: u64,
    /// Bytes of a tags section. Default 8 KiB.
    pub tags_bytes_max: usize,
    /// Bytes of desired and of reported, each. Default 32 KiB.
    pub section_bytes_max: usize,
    /// Levels of nesting in a twin section. Default 10.
    pub twin_depth_max: usize,
    /// Remembered message ids per device. Default 64.
    pub message_ids_max: usize,
    /// Remembered (packet id, digest) pairs per device. Default 32, at least the receive maximum.
    pub packet_ids_max: usize,
    /// Subscriptions per session. Default 32.
    pub subscriptions_max: usize,
    /// Longest session expiry a client gets, in seconds. Default 7 days.
    pub session_expiry_secs_max: u32,
    /// Messages waiting for one device. Default 50; 1..=1000.
    pub message_queue_max: usize,
    /// Bytes of a message's payload. Default 64 KiB.
    pub message_bytes_max: usize,
    /// Time to live of a message that names none. Default 1 hour.
    pub message_ttl_secs: u32,
    /// Longest time to live. Default 2 days.
    pub message_ttl_secs_max: u32,
    /// Deliveries after which a message that was never acknowledged is a dead letter. Default 10.
    pub message_deliveries_max: u16,
    /// Dead letters kept per device; the oldest give way. Default 50; 0..=1000.
    pub dead_letters_max: usize,
    /// Feedback records kept per device; the oldest give way. Default 200.
    pub feedback_max: u64,
    /// Records kept of each chain of the audit log. Default 100,000; 1,000..=10,000,000.
    pub audit_records_max: u32,
    /// Age at which they go. Default 400 days; 1 day..=3650 days.
    pub audit_age_secs: u32,
    /// How keys are kept.
    pub keys: KeyProtection,
    /// Where the clock was corrected.
    pub clock_steps: ClockSteps,
    /// Jobs and configurations.
    pub active_jobs: Arc<ActiveJobSet>,
    /// What people want to be watched for.
    pub rules: Arc<RuleSet>,
}

impl Policy {
    /// How much of the audit log is kept. Records do not grow old by a correction of the clock.
    pub fn audit_retention(&self) -> AuditRetention {
        let corrected = u32::try_from(self.clock_steps.forward_ms() / 1000).unwrap_or(u32::MAX);
        AuditRetention {
            records_max: self.audit_records_max,
            age_secs: self.audit_age_secs.saturating_add(corrected),
        }
    }
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            auto_register: false,
            open_devices: false,
            token_tolerance_secs: 300,
            telemetry_count_max: 10_000_000,
            tags_bytes_max: 8 * 1024,
            section_bytes_max: 32 * 1024,
            twin_depth_max: 10,
            message_ids_max: 64,
            packet_ids_max: 32,
            subscriptions_max: 32,
            session_expiry_secs_max: 7 * 24 * 3600,
            message_queue_max: 50,
            message_bytes_max: 64 * 1024,
            message_ttl_secs: 3600,
            message_ttl_secs_max: 2 * 24 * 3600,
            message_deliveries_max: 10,
            dead_letters_max: 50,
            feedback_max: 200,
            audit_records_max: 100_000,
            audit_age_secs: 400 * 24 * 3600,
            keys: KeyProtection::default(),
            clock_steps: ClockSteps::default(),
            active_jobs: Arc::default(),
            rules: Arc::default(),
        }
    }
}

/// What must be true of the registration before it is written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Precondition {
    #[default]
    None,
    /// `If-Match: "n"`: the registration's etag.
    Etag(u64),
    /// `If-Match: *`
    Exists,
    /// `If-None-Match: *`
    Absent,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TwinMatch {
    /// The twin's version (any section counts).
    Twin(u64),
    /// One section's version.
    Section(TwinSection, u64),
    /// The versions of both sections that operators write: what the device reports meanwhile does
    /// not matter.
    Operators { tags: u64, desired: u64 },
}

/// Session generation, and the sequence number of the command in that session (from 1, no gaps).
///
/// The device accepts the next ordinal, answers an older one again without storing anything,
/// and refuses a later one ([`super::Refusal::OrdinalGap`]); the gateway then resends from the gap.
/// A command that is refused for another reason consumes its ordinal: that is
/// [`super::CommandResponse::Refused`], and the next ordinal may follow. Only `StaleSession`, `OrdinalGap`,
/// `NotRegistered`, `Disabled` and `Quarantined` come as errors; they consume nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fence {
    pub generation: u64,
    pub ordinal: u64,
}

/// Who sends a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WriteOrigin {
    /// A device over its session. `delivery` is there for QoS 1.
    Session {
        fence: Fence,
        delivery: Option<PublishDelivery>,
    },
    /// The operator API.
    Operator,
    /// Likewise, also against what a standing configuration holds. From [`crate::level::Level::JOBS`] on.
    Overriding,
}

/// How a QoS 1 publish came in. For publishes without a message id, a DUP packet is matched
/// against the window of (packet id, payload digest).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishDelivery {
    pub packet_id: u16,
    pub dup: bool,
    /// xxh3 of topic, properties that matter and payload; computed once, by the gateway.
    pub digest: u64,
}

/// One telemetry message as the device sent it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TelemetryMessage {
    /// Empty for the device's default stream.
    pub stream: String,
    pub content_type: Option<String>,
    /// User properties, in order; names may repeat.
    pub properties: Vec<(String, String)>,
    /// The device's own time, when it gave one.
    pub device_time: Option<Timestamp>,
    /// At most 128 bytes. Stored once within the window of [`Policy::message_ids_max`].
    pub message_id: Option<String>,
    #[serde(with = "serde_bytes")]
    pub body: Vec<u8>,
}

impl TelemetryMessage {
    /// Bytes of its payload and of all that describes it.
    pub fn bytes(&self) -> usize {
        let properties = self.properties.iter().map(|(name, value)| name.len() + value.len());
        let text = |text: &Option<String>| text.as_ref().map_or(0, String::len);
        self.body.len()
            + self.stream.len()
            + text(&self.content_type)
            + text(&self.message_id)
            + properties.sum::<usize>()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum TwinSection {
    Tags,
    Desired,
    Reported,
}

impl TwinSection {
    pub const ALL: [TwinSection; 3] = [TwinSection::Tags, TwinSection::Desired, TwinSection::Reported];

    pub fn name(self) -> &'static str {
        match self {
            TwinSection::Tags => "tags",
            TwinSection::Desired => "desired",
            TwinSection::Reported => "reported",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SectionWrite {
    pub section: TwinSection,
    pub mode: WriteMode,
    /// A JSON object as text; checked by `decide` (size, depth, that it is an object).
    pub json: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WriteMode {
    /// JSON merge patch (RFC 7396): `null` deletes.
    Merge,
    Replace,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Qos {
    AtMostOnce,
    AtLeastOnce,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionSubscription {
    pub filter: String,
    pub qos: Qos,
    /// What MQTT 5 clients find on messages that this filter let through; 0: nothing.
    pub identifier: u32,
}

/// CONNECT, as far as the device's state is concerned.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenSession {
    pub gateway: GatewayId,
    /// MQTT 5 clean start, or 3.1.1 clean session.
    pub clean_start: bool,
    /// Seconds the session outlives its connection; 0 ends with it. `decide` caps it by policy.
    pub expiry_secs: u32,
    pub keep_alive_secs: u16,
    /// 4 (3.1.1) or 5.
    pub protocol: u8,
    pub will: Option<Will>,
    /// The gateway device that opens it for this one, over its own connection.
    pub via: Option<DeviceId>,
    pub proof: AuthProof,
    /// Drawn for each CONNECT, and the same whenever it is asked again because its answer got lost: the
    /// session that it has opened already is found by it. 0: it is never asked again.
    pub connect_id: u64,
    /// The model after which the device says that it is built; at most 256 bytes. `None`: it says nothing.
    /// Travels in [`super::CommandExtension`].
    #[serde(skip)]
    pub model: Option<String>,
}

/// Recorded as telemetry of the device when the connection ends without a DISCONNECT.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Will {
    pub delay_secs: u32,
    pub telemetry: TelemetryMessage,
}

/// A session expiry that no policy shortens: the session lasts as long as its device is registered.
pub const EXPIRY_NEVER_SECS: u32 = u32::MAX - 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CloseCause {
    /// The will is dropped. `expiry_secs` as MQTT 5 may change it.
    Graceful { expiry_secs: Option<u32> },
    /// Everything else that ends a connection: the will counts.
    Abrupt,
    /// The gateway's process is gone, or was silent for the grace period.
    GatewayLost,
    /// DISCONNECT, as the client said it. From level 1 on.
    Goodbye {
        /// As MQTT 5 may change it.
        expiry_secs: Option<u32>,
        /// The will shall be published all the same (reason 0x04).
        with_will: bool,
        /// The client had an answer to each of its publishes: it sends none of them again.
        is_answered: bool,
    },
}

impl CloseCause {
    /// What the session's expiry becomes, if the client changed it.
    pub fn expiry_secs(self) -> Option<u32> {
        match self {
            Self::Graceful { expiry_secs } | Self::Goodbye { expiry_secs, .. } => expiry_secs,
            Self::Abrupt | Self::GatewayLost => None,
        }
    }

    pub fn drops_will(self) -> bool {
        matches!(self, Self::Graceful { .. } | Self::Goodbye { with_will: false, .. })
    }
}
