//! The stored state of a device. It is kept small, so that a million devices can be registered and thousands active.

pub use actor_types::registration::RegistrationStatus;
use serde::{Deserialize, Serialize};

use super::credentials::{DeviceCredentials, VerifiedCredential};
use super::dedup::DedupWindows;
use super::jobs::DeviceJobs;
use super::messages::MessageQueueState;
use super::rejections::RejectionLog;
use super::{Refusal, SessionSubscription, TwinSection, Will};
use crate::id::{DeviceId, GatewayId};
use crate::rules::DeviceRuleState;
use crate::time::{ClockSteps, Timestamp};

/// All state of a device except its telemetry and message content. `Default` is a device that has never existed.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DeviceState {
    /// Total number of events applied. Never reset, even by deletion.
    pub version: u64,
    /// An event failed to apply. The device rejects all commands until it is repaired.
    pub quarantined: bool,
    pub registration: Option<DeviceRegistration>,
    /// The most recent session generation. Never reset.
    pub last_generation: u64,
    pub session: Option<Box<DeviceSession>>,
    pub telemetry: TelemetryHead,
    pub windows: DedupWindows,
    pub twin: DeviceTwin,
    /// Set once a message has been queued for the device.
    pub messages: Option<Box<MessageQueueState>>,
    /// Job executions and managed settings, if there ever were any. Stored in a separate row.
    #[serde(skip)]
    pub jobs: Option<Box<DeviceJobs>>,
    /// Per-device rule state, if any. Stored in a separate row.
    #[serde(skip)]
    pub rules: Option<Box<DeviceRuleState>>,
    /// Set once a message of the device has been rejected. Stored in a separate row.
    #[serde(skip)]
    pub rejections: Option<Box<RejectionLog>>,
    /// Set for an edge and for the devices that are or were assigned to one. Stored in a separate row.
    #[serde(skip)]
    pub edge: Option<Box<crate::edge::EdgeState>>,
    /// Set if the twin was written between a failover and the failback. Stored in a separate row.
    #[serde(skip)]
    pub fork: Option<Box<super::TwinFork>>,
    /// Set once a profile has learned something about the device. Stored in a separate row.
    #[serde(skip)]
    pub profile: Option<Box<super::DeviceProfileState>>,
}

/// Its encoding is in `assignment.rs`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeviceRegistration {
    pub status: RegistrationStatus,
    /// The device version that last changed the registration.
    pub etag: u64,
    pub created_at: Timestamp,
    pub updated_at: Timestamp,
    pub automatic: bool,
    /// The gateway device that may act on its behalf.
    pub gateway: Option<DeviceId>,
    /// The credentials that it authenticates with.
    pub credentials: Option<Box<DeviceCredentials>>,
    /// Set if it registered itself through an enrollment group.
    pub enrolled: Option<Box<EnrollmentRecord>>,
    pub assignment: Option<Box<super::ProfileAssignment>>,
}

/// The record of a device's self-registration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnrollmentRecord {
    /// The enrollment group of its most recent enrollment.
    pub group: String,
    pub first_at: Timestamp,
    pub last_at: Timestamp,
    pub times: u64,
}

/// Rejections retained per session, to answer commands that are retried after a failover.
pub const SESSION_REJECTIONS_MAX: usize = 256;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceSession {
    pub generation: u64,
    pub gateway: GatewayId,
    pub connected: bool,
    /// Marked offline because its gateway became unreachable, not because the connection ended. The connection may
    /// still be alive.
    pub lost: bool,
    /// When `connected` last changed.
    pub since: Timestamp,
    pub expiry_secs: u32,
    pub keep_alive_secs: u16,
    pub protocol: u8,
    /// The last ordinal whose command was applied.
    pub last_ordinal: u64,
    /// Rejected commands by ordinal, newest last; at most [`SESSION_REJECTIONS_MAX`]. A gateway must not have more
    /// commands than that in flight.
    pub refused: Vec<(u64, Refusal)>,
    pub subscriptions: Vec<SessionSubscription>,
    /// Retained while it may still have to be published.
    pub will: Option<Box<Will>>,
    /// When the will is due, once the connection has ended.
    pub will_due: Option<Timestamp>,
    /// When the session expires. `None` while connected.
    pub expires_at: Option<Timestamp>,
    /// The gateway device whose connection carries the session; `None` for a direct connection.
    pub via: Option<DeviceId>,
    /// The generation of the session's first connection. All generations since belong to the same MQTT session.
    pub first_generation: u64,
    pub proven: VerifiedCredential,
    /// [`super::OpenSession::connect_id`] of the CONNECT that opened it.
    pub connect_id: u64,
    /// Set while QoS 2 publishes wait for their PUBREL. Stored at the end of the core row.
    #[serde(skip)]
    pub unreleased: Option<Box<super::UnreleasedPackets>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TelemetryHead {
    /// Seq of the latest row ever stored; 0 before the first.
    pub last_seq: u64,
    /// Seq of the oldest retained row; `last_seq + 1` if there is none.
    pub first_seq: u64,
    /// Enqueue time of the oldest retained row.
    pub oldest_at: Option<Timestamp>,
    pub last_at: Option<Timestamp>,
}

impl Default for TelemetryHead {
    fn default() -> Self {
        Self {
            last_seq: 0,
            first_seq: 1,
            oldest_at: None,
            last_at: None,
        }
    }
}

impl TelemetryHead {
    /// The number of rows that count against the limit per device.
    pub fn counted_rows(&self) -> u64 {
        if self.has_rows() {
            super::restored::used_count(self.first_seq, self.last_seq)
        } else {
            0
        }
    }

    /// Whether any row is retained.
    pub fn has_rows(&self) -> bool {
        self.first_seq <= self.last_seq
    }
}

/// A device's twin. Sections are boxed, so that one that was never written costs only a pointer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceTwin {
    /// Increases with each section change and when the device is deleted. Never reset.
    pub version: u64,
    /// In the order of [`TwinSection::ALL`]; `None` for a section never written.
    sections: [Option<Box<SectionState>>; 3],
}

static NEVER_WRITTEN: SectionState = SectionState {
    version: 0,
    updated_at: None,
    json: None,
};

impl DeviceTwin {
    pub fn section(&self, section: TwinSection) -> &SectionState {
        self.sections[section as usize].as_deref().unwrap_or(&NEVER_WRITTEN)
    }

    pub fn section_mut(&mut self, section: TwinSection) -> &mut SectionState {
        self.sections[section as usize].get_or_insert_default()
    }

    /// Removes and returns the documents in the order of [`TwinSection::ALL`], leaving versions and timestamps.
    pub fn take_documents(&mut self) -> [Option<Box<str>>; 3] {
        self.sections.each_mut().map(|section| section.as_mut()?.json.take())
    }

    /// Reverses [`Self::take_documents`].
    pub fn put_documents(&mut self, documents: [Option<Box<str>>; 3]) {
        for (section, json) in self.sections.iter_mut().zip(documents) {
            if let Some(section) = section {
                section.json = json;
            }
        }
    }

    /// Clears the documents when the device is deleted. Versions are incremented rather than reset, so that a condition
    /// based on the deleted device cannot match a new one with the same ID. Sections that were never written stay at 0.
    pub(super) fn clear(&mut self) {
        for section in self.sections.iter_mut().flatten() {
            **section = SectionState {
                version: section.version.saturating_add(1),
                ..SectionState::default()
            };
        }
        if self.version > 0 {
            self.version = self.version.saturating_add(1);
        }
    }

    /// Skips versions that another cluster may have used, including for sections never written here.
    pub(super) fn skip_versions(&mut self, next: impl Fn(u64) -> u64) {
        for section in TwinSection::ALL {
            let version = &mut self.section_mut(section).version;
            *version = next(*version);
        }
        self.version = next(self.version);
    }

    /// In the order of [`TwinSection::ALL`].
    pub fn section_versions(&self) -> [u64; 3] {
        TwinSection::ALL.map(|section| self.section(section).version)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SectionState {
    pub version: u64,
    pub updated_at: Option<Timestamp>,
    /// Canonical JSON; `None` means `{}`.
    pub json: Option<Box<str>>,
}

/// A device's deadlines for the due index, which the leader scans so that it need not load passivated devices.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeviceDeadlines {
    pub session_expiry: Option<Timestamp>,
    pub will: Option<Timestamp>,
    /// Enqueue time of the oldest telemetry row. Due once it is older than the leader's retention.
    pub telemetry_oldest: Option<Timestamp>,
    /// The next message expiry or delivery reminder.
    pub messages: Option<Timestamp>,
    /// The next evaluation of a job execution.
    pub executions: Option<Timestamp>,
    /// The next time-based rule evaluation.
    pub rules: Option<Timestamp>,
    /// The time since which an alarm notification has been pending.
    pub notifications: Option<Timestamp>,
}

impl DeviceState {
    pub fn due(&self) -> DeviceDeadlines {
        let session = self.session.as_deref();
        DeviceDeadlines {
            session_expiry: session.and_then(|s| s.expires_at),
            will: session.and_then(|s| s.will_due),
            telemetry_oldest: self.telemetry.oldest_at,
            messages: self.messages.as_deref().and_then(MessageQueueState::due),
            executions: self.jobs.as_deref().and_then(DeviceJobs::due),
            rules: self.rules.as_deref().and_then(DeviceRuleState::due),
            notifications: self.rules.as_deref().and_then(DeviceRuleState::pending_since),
        }
    }

    /// The session, or `None` if it has expired by `now`, even if the expiry is not yet recorded.
    pub fn session_at(&self, now: Timestamp, steps: &ClockSteps) -> Option<&DeviceSession> {
        let session = self.session.as_deref()?;
        match session.expires_at {
            Some(end) if !session.connected && steps.has_elapsed(session.since, end, now) => None,
            _ => Some(session),
        }
    }

    pub fn messages(&self) -> &MessageQueueState {
        self.messages.as_deref().unwrap_or(MessageQueueState::none())
    }

    /// The gateway that holds this device's live connection.
    pub fn connected_via(&self) -> Option<GatewayId> {
        self.session.as_deref().filter(|s| s.connected).map(|s| s.gateway)
    }
}
