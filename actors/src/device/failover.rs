//! A device after its tenant has failed over to another stamp (`docs/internals/adr/0096`): new counters, and the writes
//! that the previously active stamp had acknowledged but not replicated.

use serde::{Deserialize, Serialize};

use super::{after_restore, CloudToDeviceMessage, DeviceRegistration, DeviceState, TelemetryMessage, TwinSection};
use crate::time::Timestamp;

/// A tenant's latest forced failover.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailoverMark {
    pub at: Timestamp,
    /// The number of forced failovers of the tenant, including this one.
    pub count: u64,
}

impl FailoverMark {
    /// Whether the device's counters are still those from before the failover.
    pub fn is_pending_for(self, state: &DeviceState) -> bool {
        let is_older = |registration: &DeviceRegistration| registration.created_at < self.at;
        !state.quarantined
            && state.version < after_restore(0, self.at)
            && state.registration.as_ref().is_some_and(is_older)
    }
}

impl DeviceState {
    pub(crate) fn failed_over(&mut self, mark: FailoverMark) {
        self.restored(mark.at, mark.count);
        self.edge
            .iter_mut()
            .flat_map(|edge| edge.cursors.iter_mut().chain(&mut edge.extension.retired_cursors))
            .for_each(|cursor| cursor.resumed_at = None);
    }
}

/// Reapplies unreplicated writes. All variants are idempotent.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum RecoveryCommand {
    Changes(RecoveredChanges),
    /// Stores the messages once per `key`, also for a disabled device. Rules do not evaluate them.
    Telemetry {
        key: String,
        /// Each with the upload that contained it, if it came through an edge. It is skipped if the edge sends it again.
        messages: Vec<(TelemetryMessage, Option<crate::edge::UploadCursor>)>,
    },
    /// Follows `Changes`, which creates the device. Requires [`crate::level::Level::TWIN_FORKS`].
    State(RecoveredState),
}

/// The twin changes, open alarms and edge identity of a device on the previously active stamp.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RecoveredState {
    /// The time of the failover.
    pub since: Timestamp,
    pub sections: Vec<super::SectionHistory>,
    pub alarms: Vec<RecoveredAlarm>,
    /// The version of the definitions that has the rules of `alarms`. The command is rejected until they are installed.
    pub definitions_version: u64,
    pub edge: Option<crate::edge::EdgeIdentity>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RecoveredAlarm {
    pub rule: Box<str>,
    pub alarm: crate::rules::Alarm,
    /// Its notifications that the other stamp had not delivered.
    pub pending: Vec<crate::rules::PendingNotification>,
}

/// The final values, on the previously active stamp, of what changed there. A value is skipped if it has also changed
/// here, unless it withdraws access.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RecoveredChanges {
    /// The time of the failover.
    pub since: Timestamp,
    pub was_deleted: bool,
    pub was_created: bool,
    pub has_new_status: bool,
    pub has_new_gateway: bool,
    pub has_new_credentials: bool,
    /// `None` if the device no longer exists there.
    pub registration: Option<DeviceRegistration>,
    /// Whole documents, below [`crate::level::Level::TWIN_FORKS`].
    pub sections: Vec<(TwinSection, String)>,
    /// Undelivered messages with their expiry.
    pub messages: Vec<(CloudToDeviceMessage, Timestamp)>,
}
