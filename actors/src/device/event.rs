//! What happened to a device. Order of variants and fields is the stored format: append only.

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

/// A decided fact. Each one raises the device's version by exactly 1, except `Audited`, `TombstonePurged` and
/// `VersionsInherited`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Event {
    /// Also brings back a deleted device: telemetry starts again at seq 1, all versions and the session
    /// generation go on growing.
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
    /// A session marked offline by mistake is alive after all.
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
    /// Rows below `before_seq` are gone; `oldest_at` is when the first that stays was enqueued.
    TelemetryTrimmed {
        before_seq: u64,
        oldest_at: Option<Timestamp>,
    },

    TwinSectionChanged(Box<TwinSectionChanged>),

    /// A session's command changed nothing (a duplicate, a write of nothing) but had its turn.
    OrdinalAdvanced {
        ordinal: u64,
    },
    /// A session's command was refused for what the device's state is. It had its turn, so that
    /// those behind it need not be renumbered; the refusal is kept, so that a repetition learns
    /// the same.
    SessionCommandRefused {
        ordinal: u64,
        refusal: Box<Refusal>,
    },
    /// A will that was due had been stored before, under the same message id.
    WillDropped {
        generation: u64,
    },
    /// From now on this gateway device, and no other, may act for the device.
    GatewayAssigned {
        gateway: Option<DeviceId>,
    },

    MessageQueued(Box<MessageQueued>),
    /// A message was handed to a connection.
    MessageSent {
        number: u64,
        generation: u64,
        packet_id: u16,
        /// An earlier connection of the same session had it already.
        resent: bool,
    },
    MessageEnded {
        number: u64,
        outcome: DeliveryOutcome,
        feedback_seq: u64,
        /// As a dead letter.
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
    /// Feedback below `before_seq` is gone.
    FeedbackTrimmed {
        before_seq: u64,
    },
    /// The gateway was reminded, and will be again at `next`.
    DeliveryReminded {
        next: Option<Timestamp>,
    },

    /// What the device must prove from now on.
    CredentialsChanged {
        credentials: Option<Box<DeviceCredentials>>,
    },
    /// Who caused the events before this one of the same commit, for the audit log. Changes nothing
    /// of the device, its version included.
    Audited(Box<AuditedChange>),
    /// It registered itself, and this enrollment group vouched for it.
    Enrolled {
        group: String,
    },
    /// The telemetry before it came in one batch, under this key.
    BatchRecorded {
        key: Box<str>,
        digest: u64,
        /// Seq of the batch's first new message.
        first_seq: u64,
    },
    /// A session sent again what is stored under this packet id.
    PacketRepeated {
        ordinal: u64,
        packet_id: u16,
    },
    /// Its share of a job, as it is now. From [`crate::level::Level::JOBS`] on, like the next.
    JobExecutionChanged(Box<JobExecution>),
    /// What standing configurations have set in `desired`.
    ManagedSettingsChanged(Vec<ManagedPath>),
    /// What a rule remembers of it. From [`crate::level::Level::RULES`] on, like the next.
    RuleStateChanged(Box<RuleStateUpdate>),
    AlarmChanged(Box<AlarmChanged>),
    /// What became of notices about alarms.
    NotificationsSettled(NotificationOutcome),
    /// Resets a tombstone to the default state, which has no rows. Always alone in its item, like the next. From
    /// [`crate::level::Level::TOMBSTONE_PURGE`] on.
    TombstonePurged,
    /// A device without rows starts at the counters of purged devices.
    VersionsInherited(Box<VersionFloor>),
    /// From [`crate::level::Level::REJECTIONS`] on.
    Rejections(RejectionEvent),
    /// All undo records of the device's job executions. From [`crate::level::Level::JOB_CONTROL`] on, like the next.
    JobUndoChanged(Vec<super::jobs::PatchUndo>),
    /// The new value of [`super::Shares::stopped_rollouts`].
    RolloutsStopped(Vec<super::JobId>),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageQueued {
    /// The device's version after this event.
    pub number: u64,
    pub expires_at: Timestamp,
    /// How many ids are remembered: from the leader's policy, so that all replicas forget alike.
    pub ids_max: u16,
    pub digest: u64,
    pub message: CloudToDeviceMessage,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionOpened {
    pub generation: u64,
    pub gateway: GatewayId,
    /// Subscriptions of the former session are dropped.
    pub clean: bool,
    pub expiry_secs: u32,
    pub keep_alive_secs: u16,
    pub protocol: u8,
    pub will: Option<Will>,
    /// The gateway device that opened it for this one.
    pub via: Option<DeviceId>,
    pub proven: VerifiedCredential,
    /// [`super::OpenSession::connect_id`].
    pub connect_id: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TelemetryRecorded {
    pub seq: u64,
    /// 0 when it did not come over a session.
    pub ordinal: u64,
    /// The will of the session that ended, rather than something it published.
    pub will: bool,
    /// (packet id, digest) of a QoS 1 publish.
    pub packet: Option<(u16, u64)>,
    /// How many ids and packets the windows keep: from the leader's policy, so that all replicas
    /// forget alike. 0: this id is not remembered, the key of its batch is.
    pub message_ids_max: u16,
    pub packet_ids_max: u16,
    pub telemetry: TelemetryMessage,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TwinSectionChanged {
    pub section: TwinSection,
    /// 0 when it did not come over a session, or when an earlier event of the same command has it.
    pub ordinal: u64,
    /// The section's version after this change.
    pub section_version: u64,
    /// The whole section after this change, canonical JSON (keys sorted).
    pub json: String,
}
