//! The edge-related commands of a device actor. They require [`crate::level::Level::EDGES`].

use serde::{Deserialize, Serialize};

use super::{AlarmRequest, EdgeExtension, EdgeQueue, EdgeState, RecordBody, SentRule};
use crate::device::{
    announced_model, split_model, CloudToDeviceMessage, DeviceCredentials, DeviceState, RegistrationStatus, TwinSection,
};
use crate::id::DeviceId;
use crate::time::Timestamp;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum EdgeCommand {
    /// Returns the complete state, with wrapped keys. So do the next five, and `Sync`.
    Read,
    /// Like `Read`, but counts as a write: a standby rejects it, and a failover renumbers the device first.
    ReadForWrite,
    /// Creates the device that represents an edge, or gives it a new enrollment token.
    Invite {
        /// Used only for a new edge. The primary key is the seed of the key that upstream proves to the edge.
        credentials: DeviceCredentials,
        token: ([u8; 32], Timestamp),
        /// Allows a new token for an enrolled edge that is not revoked.
        may_replace: bool,
    },
    Enroll {
        token_hash: [u8; 32],
        public_key: Vec<u8>,
    },
    Revoke,
    /// The edge is connected and has sent this status.
    Report(String),
    /// The uplink of the device's edge is down.
    LinkLost {
        last_contact: Option<Timestamp>,
    },
    Upload(RecordUpload),
    /// On the edge: creates or updates the mirror.
    Sync(Box<DeviceSync>),
    /// On the edge: buffers whether the device is connected.
    AnnouncePresence,
    /// On the edge: deletes the mirror.
    Remove,
    /// On the edge: replaces the reported properties of the edge itself.
    ReplaceReported(String),
    /// Returns the state, like `Read`. Requires [`crate::level::Level::UNATTENDED_EDGES`].
    Claim(super::InstanceClaim),
    /// Replaces `Upload`. Requires [`crate::level::Level::UNATTENDED_EDGES`], as do the following commands.
    Offer(RecordOffer),
    /// The edge is about to receive these rules, as names and texts. Returns the complete state, as do the next two.
    SendRules(Vec<(String, String)>),
    /// The edge is about to receive the device's current tags and gateway.
    SendTags {
        edge: DeviceId,
        is_mirrored: bool,
    },
    /// The edge is synchronized and has no backlog.
    Drain,
    /// Tells a child or a module identity the edge of its parent, or of the gateway that it is about to get.
    Inherit {
        parent: DeviceId,
        edge: Option<DeviceId>,
    },
    /// On the edge: replaces `Sync`.
    SyncWhole(Box<WholeSync>),
    /// On the edge: buffers the new entries of the list of rejected messages.
    ReportRejections,
    /// On the edge: runs the rules on messages without storing them.
    Evaluate(super::WithheldTelemetry),
    /// The edge has data from before its first report. Returns the complete state.
    Adopt,
    /// On the edge: buffers a summary if the device has open alarms.
    ReportOpenAlarms,
}

impl EdgeCommand {
    /// The records that the command stores.
    pub fn upload(&self) -> Option<&RecordUpload> {
        match self {
            Self::Upload(upload) | Self::Offer(RecordOffer { upload, .. }) => Some(upload),
            _ => None,
        }
    }
}

/// An upload with the part of the sender's [`super::SentVersions`] that validates it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RecordOffer {
    pub upload: RecordUpload,
    /// Empty unless a record is the effect of a rule.
    pub rules: Vec<SentRule>,
    pub settled_at: Option<Timestamp>,
    /// The edge has released the records of the queue below this number.
    pub retained_from: u64,
}

/// Records of one device from one queue, in order.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RecordUpload {
    /// The authenticated sender.
    pub edge: DeviceId,
    pub queue: EdgeQueue,
    /// Identifies the process of the edge that numbered the records.
    pub run: u64,
    /// The time is `None` if the edge's clock was not set.
    pub records: Vec<(u64, Option<Timestamp>, RecordBody)>,
}

/// A [`DeviceState`] that is serialized with its edge row.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct EdgeDeviceState(DeviceState, Option<Box<EdgeState>>);

impl EdgeDeviceState {
    pub fn new(mut state: DeviceState) -> Self {
        let edge = state.edge.take();
        Self(state, edge)
    }

    /// `extension` is not serialized with the rest.
    pub fn into_state(mut self, extension: EdgeExtension) -> DeviceState {
        if let Some(edge) = &mut self.1 {
            edge.extension = extension;
        }
        DeviceState { edge: self.1, ..self.0 }
    }
}

/// The current upstream state of a device, as far as its edge needs it. Part of the edge protocol.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DeviceSnapshot {
    /// Changes with everything but `connection` and the edge's own reports. 0 if the snapshot is incomplete.
    pub digest: u64,
    pub created_at: Timestamp,
    pub status: RegistrationStatus,
    pub credentials: Option<Box<DeviceCredentials>>,
    /// Version and JSON, in the order of [`crate::device::TwinSection::ALL`].
    pub sections: [(u64, String); 3],
    /// The [`super::Presence::id`] under which the device is online upstream.
    pub connection: Option<u64>,
    /// The numbers of all queued messages.
    pub queued: Vec<u64>,
    /// The first of those that the edge does not have yet.
    pub messages: Vec<UpstreamMessage>,
    pub alarm_requests: Vec<AlarmRequest>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct UpstreamMessage {
    pub number: u64,
    /// Relative, because the edge's clock may be wrong.
    pub ttl_ms: u64,
    pub message: CloudToDeviceMessage,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DeviceSync {
    pub snapshot: DeviceSnapshot,
    /// Changes when upstream was restored or has failed over.
    pub era: u64,
    /// The [`super::DeviceMirror::last_proposal`] that upstream had confirmed before it took the snapshot.
    pub confirmed_proposal: u64,
    /// An artifact is not cached yet, so the firmware order in the snapshot may still be the previous one.
    pub awaits_image: bool,
}

/// What an edge needs to know about a device besides its [`DeviceSnapshot`]. Part of the edge protocol.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceExtras {
    /// Set for the child of a gateway device.
    pub gateway: Option<DeviceId>,
    /// See [`EdgeExtension::reported_revision`]. The snapshot has the reported properties if the edge knew another.
    pub reported_revision: u64,
    /// Set if an operator has assigned the model. It applies at once, whatever reports are in the buffer.
    pub assigned_model: Option<String>,
    pub assignment: Option<Box<crate::device::ProfileAssignment>>,
    /// The edge's alarms that are open upstream: their rules, and their numbers on the edge.
    pub open_alarms: Vec<(String, u64)>,
}

impl DeviceExtras {
    /// Without the open alarms, which must not change the digest: the edge would fetch a device after each alarm.
    pub fn of(state: &DeviceState) -> Self {
        let gateway = state.registration.as_ref().and_then(|it| it.gateway.as_ref());
        let reported = state.twin.section(TwinSection::Reported).json.as_deref();
        Self {
            gateway: state.inherited_edge().and(gateway).cloned(),
            reported_revision: state.reported_revision(),
            assignment: state.assignment().cloned().map(Box::new),
            assigned_model: reported.and_then(|json| split_model(json).1.filter(|_| announced_model(json).is_none())),
            open_alarms: Vec::new(),
        }
    }

    /// What upstream sends with a snapshot.
    pub fn with_open_alarms(state: &DeviceState) -> Self {
        Self {
            open_alarms: super::alarm_summary::open_edge_alarms(state),
            ..Self::of(state)
        }
    }

    /// On the edge: the rules whose alarm is open upstream, and which the `mirror` knows neither as open nor as ended.
    pub fn lost_alarms(&self, mirror: &DeviceState) -> Vec<String> {
        let lost = self
            .open_alarms
            .iter()
            .filter(|(rule, number)| !super::alarm_summary::knows_alarm(mirror, rule, *number));
        lost.map(|(rule, _)| rule.clone()).collect()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct WholeSync {
    pub sync: DeviceSync,
    pub extras: DeviceExtras,
    /// The local version of the reported properties that upstream had confirmed before it took the snapshot.
    pub confirmed_report: Option<u64>,
}
