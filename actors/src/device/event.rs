//! Device events. The order of variants and fields is the storage format, so only append.

use serde::{Deserialize, Serialize};

use super::credentials::{DeviceCredentials, VerifiedCredential};
use super::jobs::{JobExecution, ManagedPath};
use super::messages::{CloudToDeviceMessage, DeliveryOutcome};
use super::rejections::RejectionEvent;
use super::{
    CloseCause, Refusal, RegistrationStatus, SessionSubscription, TelemetryMessage, TwinSection, VersionFloor, Will,
};
use crate::audit::AuditedChange;
use crate::id::{DeviceId, GatewayId};
use crate::rules::{AlarmChanged, NotificationOutcome, RuleStateUpdate};
use crate::time::Timestamp;

/// A state change produced by `decide`. Each event increments the device's version by exactly 1, except `Audited`,
/// `TombstonePurged`, `VersionsInherited` and `FailedOver`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Event {
    /// Also re-creates a deleted device: telemetry restarts at seq 1, while all versions and the session generation
    /// continue to increase.
    DeviceRegistered {
        status: RegistrationStatus,
        automatic: bool,
    },
    StatusChanged {
        status: RegistrationStatus,
    },
    DeviceDeleted,

    SessionOpened(Box<SessionOpened>),
    SessionClosed {
        generation: u64,
        cause: CloseCause,
    },
    /// A session that was wrongly marked offline is still connected.
    SessionResumed {
        generation: u64,
        gateway: GatewayId,
    },
    SessionExpired {
        generation: u64,
    },
    Subscribed {
        ordinal: u64,
        subscriptions: Vec<SessionSubscription>,
    },
    Unsubscribed {
        ordinal: u64,
        filters: Vec<String>,
    },

    TelemetryRecorded(Box<TelemetryRecorded>),
    /// Rows below `before_seq` were deleted. `oldest_at` is the enqueue time of the first remaining row.
    TelemetryTrimmed {
        before_seq: u64,
        oldest_at: Option<Timestamp>,
    },

    TwinSectionChanged(Box<TwinSectionChanged>),

    /// A session command changed nothing (a duplicate or an empty write) but consumed its ordinal.
    OrdinalAdvanced {
        ordinal: u64,
    },
    /// A session command was rejected because of the device's state. It consumes its ordinal, so later commands need no
    /// renumbering. The rejection is stored, so a retry gets the same response.
    SessionCommandRefused {
        ordinal: u64,
        refusal: Box<Refusal>,
    },
    /// A due will was dropped, because a message with the same ID is already stored.
    WillDropped {
        generation: u64,
    },
    /// Sets the only gateway device that may act on the device's behalf.
    GatewayAssigned {
        gateway: Option<DeviceId>,
    },

    MessageQueued(Box<MessageQueued>),
    /// A message was assigned to a connection for delivery.
    MessageSent {
        number: u64,
        generation: u64,
        packet_id: u16,
        /// It was already sent on an earlier connection of the same session.
        resent: bool,
    },
    MessageEnded {
        number: u64,
        outcome: DeliveryOutcome,
        feedback_seq: u64,
        /// Whether it is retained as a dead letter.
        is_dead_lettered: bool,
    },
    DeadLetterDropped {
        number: u64,
    },
    DeadLetterReplayed {
        number: u64,
        new_number: u64,
        expires_at: Timestamp,
    },
    /// Feedback below `before_seq` was deleted.
    FeedbackTrimmed {
        before_seq: u64,
    },
    /// The gateway was reminded of pending messages. The next reminder is due at `next`.
    DeliveryReminded {
        next: Option<Timestamp>,
    },

    /// The device's new credentials.
    CredentialsChanged {
        credentials: Option<Box<DeviceCredentials>>,
    },
    /// Audit data for the preceding events of the same commit. Does not change the device or its version.
    Audited(Box<AuditedChange>),
    /// The device registered itself through this enrollment group.
    Enrolled {
        group: String,
    },
    /// The preceding telemetry events form one batch with this idempotency key.
    BatchRecorded {
        key: Box<str>,
        digest: u64,
        /// Seq of the batch's first new message.
        first_seq: u64,
    },
    /// A session resent the message that is stored under this packet ID.
    PacketRepeated {
        ordinal: u64,
        packet_id: u16,
    },
    /// The new state of a job execution. Requires [`crate::level::Level::JOBS`], as does the next variant.
    JobExecutionChanged(Box<JobExecution>),
    /// The paths of `desired` that configurations manage.
    ManagedSettingsChanged(Vec<ManagedPath>),
    /// A change in a rule's per-device state. Requires [`crate::level::Level::RULES`], as does the next variant.
    RuleStateChanged(Box<RuleStateUpdate>),
    AlarmChanged(Box<AlarmChanged>),
    /// The delivery outcome of alarm notifications.
    NotificationsSettled(NotificationOutcome),
    /// Resets a tombstone to the default state, which has no rows. Always the only event in its item, and requires
    /// [`crate::level::Level::TOMBSTONE_PURGE`]; both also apply to the next variant.
    TombstonePurged,
    /// A device without rows inherits the version counters of purged devices.
    VersionsInherited(Box<VersionFloor>),
    /// Requires [`crate::level::Level::REJECTIONS`].
    Rejections(RejectionEvent),
    /// All undo records of the device's job executions. Requires [`crate::level::Level::JOB_CONTROL`], as does the next
    /// variant.
    JobUndoChanged(Vec<super::jobs::PatchUndo>),
    /// The new value of the device's `stopped_rollouts`.
    RolloutsStopped(Vec<super::JobId>),
    /// The counters continue at numbers that the previously active stamp cannot have used. Always the only event in its
    /// item. Requires [`crate::level::Level::STAMPS`].
    FailedOver(super::FailoverMark),
    /// Requires [`crate::level::Level::EDGES`].
    Edge(Box<crate::edge::EdgeEvent>),
    /// Requires [`crate::level::Level::INSIGHT`].
    DetectorsUpdated(Box<crate::rules::DetectorInput>),
    /// Requires [`crate::level::Level::TWIN_FORKS`].
    TwinForked(Box<super::TwinForked>),
    /// A QoS 2 publish was stored or released. Requires [`crate::level::Level::EXACTLY_ONCE`].
    PacketIdChanged(Box<super::PacketIdChanged>),
    /// The new profile and login. Requires [`crate::level::Level::PROFILES`], as does the next variant.
    AssignmentChanged(Option<Box<super::ProfileAssignment>>),
    Profile(Box<super::ProfileEvent>),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageQueued {
    /// The device's version after this event.
    pub number: u64,
    pub expires_at: Timestamp,
    /// Size of the ID deduplication window. Taken from the leader's policy, so that all replicas evict the same
    /// entries.
    pub ids_max: u16,
    pub digest: u64,
    pub message: CloudToDeviceMessage,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionOpened {
    pub generation: u64,
    pub gateway: GatewayId,
    /// The previous session's subscriptions are dropped.
    pub clean: bool,
    pub expiry_secs: u32,
    pub keep_alive_secs: u16,
    pub protocol: u8,
    pub will: Option<Will>,
    /// The gateway device that opened the session.
    pub via: Option<DeviceId>,
    pub proven: VerifiedCredential,
    /// [`super::OpenSession::connect_id`].
    pub connect_id: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TelemetryRecorded {
    pub seq: u64,
    /// 0 if it did not arrive through a session.
    pub ordinal: u64,
    /// Whether this is the will of an ended session rather than a publish.
    pub will: bool,
    /// (packet id, digest) of a QoS 1 publish.
    pub packet: Option<(u16, u64)>,
    /// Size of the deduplication window, like `packet_ids_max`. Taken from the leader's policy, so that all replicas
    /// evict the same entries. 0 means that the batch's key is retained instead of this ID.
    pub message_ids_max: u16,
    pub packet_ids_max: u16,
    pub telemetry: TelemetryMessage,
}

impl TelemetryRecorded {
    /// The `ordinal` of a will that an edge has published, and that no session here has. Requires
    /// [`crate::level::Level::UNATTENDED_EDGES`].
    pub const UPLOADED_WILL: u64 = u64::MAX;
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TwinSectionChanged {
    pub section: TwinSection,
    /// 0 if the write did not come from a session, or an earlier event of the same command carries the ordinal.
    pub ordinal: u64,
    /// The section's version after this change.
    pub section_version: u64,
    /// The complete section after this change, as canonical JSON (keys sorted).
    pub json: String,
}
