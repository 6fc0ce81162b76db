//! The commands that a device actor accepts, and the policy under which they are decided.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::credentials::{AuthProof, DeviceCredentials};
use super::jobs::{ActiveJobSet, ExecutionRequest};
use super::messages::{CloudToDeviceMessage, Settlement};
use super::rejections::RejectionCommand;
use super::wrapped::KeyProtection;
use super::RegistrationStatus;
use crate::audit::{unnested, unnested_assignment, AuditOrigin, AuditRetention};
use crate::edge::{EdgeCommand, EdgeDirectory, LocalEdge};
use crate::id::{DeviceId, GatewayId, TenantId};
use crate::retention::RetentionState;
use crate::rules::{RuleRequest, RuleSet};
use crate::time::{ClockSteps, Timestamp};

/// A request to a device actor. Commands are serialized when they are forwarded to another node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Command {
    /// HTTP PUT: creates the device, or replaces its registration.
    PutDevice {
        status: RegistrationStatus,
        condition: Precondition,
        /// The gateway device that may act on its behalf.
        gateway: Option<DeviceId>,
        /// The new credentials. With `None`, a new device has none and an existing device keeps its own.
        credentials: Option<Box<DeviceCredentials>>,
    },
    /// HTTP PATCH: updates the given fields. `None` leaves a field unchanged.
    PatchDevice {
        status: Option<RegistrationStatus>,
        condition: Precondition,
        /// `Some(None)` removes the gateway.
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
    /// A gateway confirms that it still holds this session, after a leader change or a period without contact.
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
    /// Applies all writes atomically.
    UpdateTwin {
        origin: WriteOrigin,
        writes: Vec<SectionWrite>,
        condition: Option<TwinMatch>,
    },

    /// From the due index: the session has expired. The expiry is checked again against `now`.
    ExpireSession,
    /// From the due index: the will delay has elapsed.
    PublishWill,
    /// From the due index: rows below `before_seq` are past retention. `oldest_at` is the enqueue time of the oldest
    /// remaining row, or `None` if none remains.
    TrimTelemetry {
        before_seq: u64,
        oldest_at: Option<Timestamp>,
        /// Applies only while the oldest message has this time, because a device that is registered again reuses its
        /// seqs. Not encoded: the leader sends the command to itself.
        #[serde(skip)]
        if_oldest_at: Option<Timestamp>,
    },

    /// The messages of one request, stored in order in one commit. Messages with a known ID are skipped.
    RecordBatch {
        telemetry: Vec<TelemetryMessage>,
        /// Idempotency key of the batch: a retry with the same key stores nothing. It also covers the message IDs that
        /// start with the key followed by a slash.
        key: Option<String>,
    },
    /// Queues a cloud-to-device message. A message with a known ID is acknowledged without being queued again.
    EnqueueMessage {
        message: Box<CloudToDeviceMessage>,
        /// `None` uses the policy's default.
        ttl_secs: Option<u32>,
    },
    ReadMessages,
    /// A gateway requests the messages that can be delivered to its connection now.
    TakeMessages {
        generation: u64,
        /// Numbers of the unsettled messages that the gateway already holds.
        held: Vec<u64>,
        count_max: u16,
    },
    /// A gateway reports the device's acknowledgements. Idempotent.
    SettleMessages {
        generation: u64,
        settled: Vec<Settlement>,
    },
    /// Removes one message from the queue, or all if `id` is `None`.
    PurgeMessages {
        id: Option<String>,
    },
    /// Requeues a dead letter as a new message.
    ReplayMessage {
        id: String,
        ttl_secs: Option<u32>,
    },
    /// Deletes one dead letter, or all if `id` is `None`.
    DropDeadLetters {
        id: Option<String>,
    },
    /// From the due index: a message has expired, or a delivery reminder to the gateway is due.
    MaintainMessages,

    /// Replaces the device's credentials. `None` removes them, if the policy allows that.
    SetCredentials {
        credentials: Option<Box<DeviceCredentials>>,
        condition: Precondition,
    },
    /// Returns the secrets. The caller must have checked authorization.
    ReadCredentials,

    /// Wraps a command so that the audit log records its caller. A write is audited in the same commit; a read gets a
    /// commit of its own.
    Audited {
        by: Box<AuditOrigin>,
        #[serde(deserialize_with = "unnested")]
        command: Box<Command>,
    },
    /// Records that the device registered itself through this enrollment group. An empty name deletes the record, and
    /// requires [`crate::level::Level::SECURITY`].
    RecordEnrollment {
        group: String,
    },
    /// A command for a job execution on this device. Requires [`crate::level::Level::JOBS`].
    JobExecution(ExecutionRequest),
    /// Reads the open job executions and the settings held by configurations. Requires [`crate::level::Level::JOBS`].
    ReadJobExecutions,
    /// Requires [`crate::level::Level::RULES`].
    Rules(RuleRequest),
    /// Removes the tombstone of a deleted device, unless it is still needed. Requires
    /// [`crate::level::Level::TOMBSTONE_PURGE`].
    PurgeTombstone,
    /// Requires [`crate::level::Level::REJECTIONS`].
    Rejections(RejectionCommand),
    /// Registers a device and writes its twin in one commit. Fails if the device exists. Requires
    /// [`crate::level::Level::DEVICE_IMPORT`].
    CreateDevice(Box<NewDevice>),
    /// Requires [`crate::level::Level::STAMPS`].
    Recover(Box<super::RecoveryCommand>),
    /// Requires [`crate::level::Level::EDGES`].
    Edge(Box<EdgeCommand>),
    /// Creates or replaces an individual enrollment or an alias in one commit, and always changes its etag. Requires
    /// [`crate::level::Level::SECURITY`].
    PutEnrollment(Box<NewDevice>, Precondition),
    /// Sets or removes the model ID, unless the device has announced one. Requires [`crate::level::Level::INSIGHT`].
    AssignModel(Option<String>),
    /// Like `CreateDevice`, for the test run with this id. Succeeds if the device already belongs to the run. Requires
    /// [`crate::level::Level::TEST_RUNS`], as does the next command.
    CreateTestDevice(Box<NewDevice>, String),
    /// Disables a device of the test run with this id, and deletes its telemetry. Other devices count as not registered.
    RetireTestDevice(String),
    /// Updates the model ID after the standing assignments have changed. Requires
    /// [`crate::level::Level::MODEL_ADOPTION`].
    ApplyStandingModel,
    /// Requires [`crate::level::Level::EXACTLY_ONCE`].
    ExactlyOnce(Box<super::ExactlyOnceCommand>),
    /// Changes the profile or the login in the same commit as `command`, which creates or updates the registration.
    /// Requires [`crate::level::Level::PROFILES`], as does the next command.
    WithAssignment {
        change: Box<super::AssignmentChange>,
        #[serde(deserialize_with = "unnested_assignment")]
        command: Box<Command>,
    },
    Profile(Box<super::ProfileCommand>),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewDevice {
    pub status: RegistrationStatus,
    pub gateway: Option<DeviceId>,
    pub credentials: Option<Box<DeviceCredentials>>,
    pub writes: Vec<SectionWrite>,
}

impl Command {
    /// Unconditionally registers an enabled device, without a gateway or new credentials.
    pub fn register() -> Self {
        Self::PutDevice {
            status: RegistrationStatus::Enabled,
            condition: Precondition::None,
            gateway: None,
            credentials: None,
        }
    }

    /// The command without its wrappers: those of the audit log, an assignment and a QoS 2 publish.
    pub fn without_audit(&self) -> &Self {
        match self {
            Self::Audited { command, .. } | Self::WithAssignment { command, .. } => command.without_audit(),
            Self::ExactlyOnce(request) => match &request.step {
                super::ExactlyOnceStep::Publish { command, .. } => command,
                _ => self,
            },
            command => command,
        }
    }

    /// Whether the command is read-only in every device state.
    pub fn is_read_only(&self) -> bool {
        matches!(
            self,
            Self::ReadDevice
                | Self::ReadTwin
                | Self::ReadMessages
                | Self::ReadCredentials
                | Self::ReadJobExecutions
                | Self::Rejections(RejectionCommand::Read)
        ) || matches!(self, Self::Edge(command) if **command == EdgeCommand::Read)
    }
}

impl From<super::RecoveryCommand> for Command {
    fn from(command: super::RecoveryCommand) -> Self {
        Self::Recover(Box::new(command))
    }
}

impl From<EdgeCommand> for Command {
    fn from(command: EdgeCommand) -> Self {
        Self::Edge(Box::new(command))
    }
}

/// Node-wide settings for `decide`. They never reach `apply`; their effects are encoded in events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Policy {
    /// Whether an unregistered device is registered by its first `OpenSession`.
    pub auto_register: bool,
    /// Whether devices without credentials may connect unauthenticated. For development only.
    pub open_devices: bool,
    /// How long a token is still accepted after its expiry, to allow for clock skew. Default 300.
    pub token_tolerance_secs: u32,
    /// Telemetry rows retained per device. Default 10,000,000; 1..=2^40.
    pub telemetry_count_max: u64,
    /// Maximum size of the tags section, in bytes. Default 8 KiB.
    pub tags_bytes_max: usize,
    /// Maximum size of each of the desired and reported sections, in bytes. Default 32 KiB.
    pub section_bytes_max: usize,
    /// Maximum nesting depth of a twin section. Default 10.
    pub twin_depth_max: usize,
    /// Message IDs retained per device for deduplication. Default 64.
    pub message_ids_max: usize,
    /// (Packet ID, digest) pairs retained per device for deduplication. Default 32; at least the receive maximum.
    pub packet_ids_max: usize,
    /// Maximum subscriptions per session. Default 32.
    pub subscriptions_max: usize,
    /// Maximum session expiry granted to a client, in seconds. Default 7 days.
    pub session_expiry_secs_max: u32,
    /// Maximum queued messages per device. Default 50; 1..=1000.
    pub message_queue_max: usize,
    /// Maximum payload size of a message, in bytes. Default 64 KiB.
    pub message_bytes_max: usize,
    /// TTL of a message that specifies none. Default 1 hour.
    pub message_ttl_secs: u32,
    /// Maximum message TTL. Default 2 days.
    pub message_ttl_secs_max: u32,
    /// Delivery attempts after which an unacknowledged message is dead-lettered. Default 10.
    pub message_deliveries_max: u16,
    /// Dead letters retained per device; the oldest are evicted. Default 50; 0..=1000.
    pub dead_letters_max: usize,
    /// Feedback records retained per device; the oldest are evicted. Default 200.
    pub feedback_max: u64,
    /// Records retained per audit log chain. Default 100,000; 1,000..=10,000,000.
    pub audit_records_max: u32,
    /// Retention period of audit records. Default 400 days; 1 day..=3650 days.
    pub audit_age_secs: u32,
    pub retention: Arc<RetentionState>,
    /// How device keys are encrypted at rest.
    pub keys: KeyProtection,
    /// Past corrections of the clock.
    pub clock_steps: ClockSteps,
    /// The active jobs and configurations.
    pub active_jobs: Arc<ActiveJobSet>,
    /// The alarm rules.
    pub rules: Arc<RuleSet>,
    /// `None` if the cluster has no edges.
    pub edges: Option<Arc<EdgeDirectory>>,
    /// Set if this node is an edge.
    pub local_edge: Option<Arc<LocalEdge>>,
}

impl Policy {
    /// Telemetry rows retained per device of a tenant.
    pub fn telemetry_count_of(&self, tenant: TenantId) -> u64 {
        if !self.retention.may_delete() {
            return u64::MAX;
        }
        let own = self.retention.tenants.get(&tenant).and_then(|it| it.telemetry_count);
        own.unwrap_or(self.telemetry_count_max).max(1)
    }

    /// The audit log retention, extended so that forward clock corrections do not age records.
    pub fn audit_retention(&self) -> AuditRetention {
        if !self.retention.may_delete() {
            return AuditRetention::UNLIMITED;
        }
        let corrected = u32::try_from(self.clock_steps.forward_ms() / 1000).unwrap_or(u32::MAX);
        let age_secs = self.audit_age_secs.max(self.retention.audit_age_secs_min);
        AuditRetention {
            records_max: self.audit_records_max.max(self.retention.audit_records_min),
            age_secs: age_secs.saturating_add(corrected),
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
            retention: Arc::default(),
            keys: KeyProtection::default(),
            clock_steps: ClockSteps::default(),
            active_jobs: Arc::default(),
            rules: Arc::default(),
            edges: None,
            local_edge: None,
        }
    }
}

/// A condition that the registration must meet for a write to succeed.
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
    /// The twin's version, which changes with any section.
    Twin(u64),
    /// One section's version.
    Section(TwinSection, u64),
    /// The versions of the two sections that operators write. Changes to `reported` do not affect the match.
    Operators { tags: u64, desired: u64 },
}

/// The session generation, and the command's sequence number in that session (from 1, without gaps).
///
/// The device accepts the next ordinal, repeats its response to an older one without storing anything, and rejects a
/// later one ([`super::Refusal::OrdinalGap`]); the gateway then resends from the gap. A command that is rejected for
/// another reason consumes its ordinal and returns [`super::CommandResponse::Refused`], and the next ordinal may
/// follow. Only `StaleSession`, `OrdinalGap`, `NotRegistered`, `Disabled` and `Quarantined` are returned as errors;
/// they do not consume the ordinal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fence {
    pub generation: u64,
    pub ordinal: u64,
}

/// The sender of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WriteOrigin {
    /// A device, through its session. `delivery` is set for QoS 1.
    Session {
        fence: Fence,
        delivery: Option<PublishDelivery>,
    },
    /// The operator API.
    Operator,
    /// The operator API, overriding values held by a configuration. Requires [`crate::level::Level::JOBS`].
    Overriding,
}

/// MQTT delivery details of a QoS 1 publish. A DUP packet without a message ID is deduplicated against the window of
/// (packet ID, payload digest) pairs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishDelivery {
    pub packet_id: u16,
    pub dup: bool,
    /// xxh3 of the topic, relevant properties and payload. Computed once, by the gateway.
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
    /// The timestamp supplied by the device, if any.
    pub device_time: Option<Timestamp>,
    /// At most 128 bytes. Deduplicated within the window of [`Policy::message_ids_max`].
    pub message_id: Option<String>,
    #[serde(with = "serde_bytes")]
    pub body: Vec<u8>,
}

impl TelemetryMessage {
    /// Size of the payload and all metadata, in bytes.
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
    /// A JSON object as text. `decide` validates its size, depth and type.
    pub json: String,
}

impl SectionWrite {
    pub fn merge(section: TwinSection, json: String) -> Self {
        let mode = WriteMode::Merge;
        Self { section, mode, json }
    }

    pub fn replace(section: TwinSection, json: String) -> Self {
        let mode = WriteMode::Replace;
        Self { section, mode, json }
    }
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
    /// The MQTT 5 subscription identifier, attached to matching messages; 0 means none.
    pub identifier: u32,
}

/// The fields of a CONNECT that affect the device's state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenSession {
    pub gateway: GatewayId,
    /// MQTT 5 clean start, or 3.1.1 clean session.
    pub clean_start: bool,
    /// Seconds that the session outlives its connection; with 0 it ends on disconnect. `decide` caps it by policy.
    pub expiry_secs: u32,
    pub keep_alive_secs: u16,
    /// 3 (3.1), 4 (3.1.1) or 5.
    pub protocol: u8,
    pub will: Option<Will>,
    /// The gateway device that opens this session over its own connection.
    pub via: Option<DeviceId>,
    pub proof: AuthProof,
    /// A random ID per CONNECT that stays the same when the command is retried, so that a retry finds the session it
    /// already opened. 0 if the command is never retried.
    pub connect_id: u64,
    /// The model ID that the device announces, if any; at most 256 bytes. Serialized in [`super::CommandExtension`].
    #[serde(skip)]
    pub model: Option<String>,
}

/// Recorded as telemetry of the device when the connection ends without a DISCONNECT.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Will {
    pub delay_secs: u32,
    pub telemetry: TelemetryMessage,
}

/// A session expiry that the policy does not cap: the session lasts as long as its device is registered.
pub const EXPIRY_NEVER_SECS: u32 = u32::MAX - 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CloseCause {
    /// The will is dropped. MQTT 5 clients may change the session expiry with `expiry_secs`.
    Graceful { expiry_secs: Option<u32> },
    /// Any other end of a connection. The will is published.
    Abrupt,
    /// The gateway's process exited or was unreachable for the grace period.
    GatewayLost,
    /// The client sent DISCONNECT. Requires feature level 1.
    Goodbye {
        /// The new session expiry, if an MQTT 5 client changed it.
        expiry_secs: Option<u32>,
        /// Publish the will anyway (reason code 0x04).
        with_will: bool,
        /// All of the client's publishes were acknowledged, so it will not resend any.
        is_answered: bool,
    },
}

impl CloseCause {
    /// The new session expiry, if the client changed it.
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
