//! A device as it is kept: small, so that a million may be registered and thousands awake.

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

/// Everything a device is, except its telemetry and the content of its messages. `Default` is a device nobody has heard of.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DeviceState {
    /// Number of events ever applied; never reset, not even by deletion.
    pub version: u64,
    /// An event did not apply; the device refuses everything until it is repaired.
    pub quarantined: bool,
    pub registration: Option<DeviceRegistration>,
    /// The last session generation given out; never reset.
    pub last_generation: u64,
    pub session: Option<Box<DeviceSession>>,
    pub telemetry: TelemetryHead,
    pub windows: DedupWindows,
    pub twin: DeviceTwin,
    /// Once the device was sent a message.
    pub messages: Option<Box<MessageQueueState>>,
    /// What jobs and standing configurations want of it, once any did. Has a row of its own.
    #[serde(skip)]
    pub jobs: Option<Box<DeviceJobs>>,
    /// What rules remember of it, if any does. Likewise.
    #[serde(skip)]
    pub rules: Option<Box<DeviceRuleState>>,
    /// Once a message of the device was rejected. Likewise.
    #[serde(skip)]
    pub rejections: Option<Box<RejectionLog>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceRegistration {
    pub status: RegistrationStatus,
    /// The device version that last changed the registration.
    pub etag: u64,
    pub created_at: Timestamp,
    pub updated_at: Timestamp,
    pub automatic: bool,
    /// The gateway device that may act for it.
    pub gateway: Option<DeviceId>,
    /// What it must prove.
    pub credentials: Option<Box<DeviceCredentials>>,
    /// If it registered itself.
    pub enrolled: Option<Box<EnrollmentRecord>>,
}

/// How a device registered itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnrollmentRecord {
    /// The enrollment group that vouched for it last.
    pub group: String,
    pub first_at: Timestamp,
    pub last_at: Timestamp,
    pub times: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RegistrationStatus {
    #[default]
    Enabled,
    Disabled,
}

/// Refusals remembered per session, for commands sent again after a failover.
pub const SESSION_REJECTIONS_MAX: usize = 256;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceSession {
    pub generation: u64,
    pub gateway: GatewayId,
    pub connected: bool,
    /// Not connected because its gateway fell silent, not because the connection ended: it may
    /// turn out to be alive.
    pub lost: bool,
    /// When `connected` last changed.
    pub since: Timestamp,
    pub expiry_secs: u32,
    pub keep_alive_secs: u16,
    pub protocol: u8,
    /// The last ordinal whose command was applied.
    pub last_ordinal: u64,
    /// Commands that were refused in their turn, by ordinal, newest last; at most
    /// [`SESSION_REJECTIONS_MAX`]. A gateway must not have more commands than that in flight.
    pub refused: Vec<(u64, Refusal)>,
    pub subscriptions: Vec<SessionSubscription>,
    /// Kept while it may still have to be published.
    pub will: Option<Box<Will>>,
    /// When the will is due, once the connection has ended.
    pub will_due: Option<Timestamp>,
    /// When the session ends, once the connection has ended. `None` while connected.
    pub expires_at: Option<Timestamp>,
    /// The gateway device over whose connection it runs; `None`: over its own.
    pub via: Option<DeviceId>,
    /// The generation of the session's first connection: what was sent since then was sent to the
    /// same MQTT session.
    pub first_generation: u64,
    pub proven: VerifiedCredential,
    /// [`super::OpenSession::connect_id`] of the CONNECT that opened it.
    pub connect_id: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TelemetryHead {
    /// Seq of the newest row ever; 0 before the first.
    pub last_seq: u64,
    /// Seq of the oldest row kept; `last_seq + 1` when none is.
    pub first_seq: u64,
    /// When the oldest row kept was enqueued.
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
    /// Whether any row is kept.
    pub fn has_rows(&self) -> bool {
        self.first_seq <= self.last_seq
    }
}

/// Most devices never write some sections; those cost a pointer each.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceTwin {
    /// Grows with each change of a section and with the device's deletion; never reset.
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

    /// Takes the documents out, in the order of [`TwinSection::ALL`], leaving versions and times.
    pub fn take_documents(&mut self) -> [Option<Box<str>>; 3] {
        self.sections.each_mut().map(|section| section.as_mut()?.json.take())
    }

    /// Undoes [`Self::take_documents`].
    pub fn put_documents(&mut self, documents: [Option<Box<str>>; 3]) {
        for (section, json) in self.sections.iter_mut().zip(documents) {
            if let Some(section) = section {
                section.json = json;
            }
        }
    }

    /// Drops the documents with the device. Versions go on growing instead: what was read of the former
    /// device is no condition on the next one under its name. Those of sections never written stay 0.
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

    /// Leaves out versions that may have been given out elsewhere, also of sections that were never written here.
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
    /// Canonical JSON; `None` stands for `{}`.
    pub json: Option<Box<str>>,
}

/// What the due index must hold for a device: the leader looks there, not at passive devices.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeviceDeadlines {
    pub session_expiry: Option<Timestamp>,
    pub will: Option<Timestamp>,
    /// When the oldest telemetry row was enqueued; due once older than the leader's retention.
    pub telemetry_oldest: Option<Timestamp>,
    /// A message expires, or its gateway is to be reminded of it.
    pub messages: Option<Timestamp>,
    /// One of its shares is to be looked at.
    pub executions: Option<Timestamp>,
    /// Time may bring something to a rule.
    pub rules: Option<Timestamp>,
    /// Since when somebody has to be told of an alarm.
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

    /// The session, unless it has ended by `now` and only its expiry is not yet recorded.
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
