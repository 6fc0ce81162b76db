//! Detects whether a connection has missed a change of its device's desired properties. Each change is sent once. A
//! lost one is detected by the next change or the next session announcement. The client must then reconnect and read
//! the section, because deletions cannot be conveyed otherwise.
//!
//! A persistent session stores the version that its client acknowledged. A client that is behind receives the entire
//! section when it reconnects.

use std::time::{Duration, Instant};

use actors::device::{
    desired_patch_json, Command, CommandResponse, ExecutionRequest, Qos, SectionWrite, SessionSubscription, TwinSection,
};
use actors::ports::{CallReply, ReplyTo};
use actors::wire::topic;
use node_auth::identity::Dialect;
use tokio::io::{AsyncRead, AsyncWrite};

use super::connection::MqttConnection;
use super::downlink::match_subscriptions;
use super::inflight::{CompletionAction, InFlightOutcome};

/// How long to wait for a change that may still be in flight.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct DesiredVersionTracker {
    /// The latest version received.
    received: u64,
    /// The next change must have the next version. Not so right after the client subscribes, because it received no
    /// earlier changes.
    is_complete: bool,
    /// A version that is known to exist, and the deadline for its arrival.
    expected: Option<(u64, Instant)>,
    /// A change was dropped because the downlink queue was full.
    has_dropped_change: bool,
}

impl DesiredVersionTracker {
    /// `version` is the version when the session was opened.
    pub(super) fn new(version: u64) -> Self {
        Self {
            received: version,
            is_complete: true,
            expected: None,
            has_dropped_change: false,
        }
    }

    pub(super) fn mark_dropped(&mut self) {
        self.has_dropped_change = true;
    }

    /// The client subscribes, possibly to changes that it did not receive before.
    pub(super) fn subscribing(&mut self) {
        self.is_complete = false;
    }

    /// The client has read this version.
    pub(super) fn read(&mut self, version: u64) {
        self.received = self.received.max(version);
        self.is_complete = true;
    }

    /// Records a change to `version`. Returns `false` if an earlier change was lost.
    pub(super) fn changed(&mut self, version: u64) -> bool {
        let is_next = !self.is_complete || version <= self.received.saturating_add(1);
        self.read(version);
        is_next
    }

    /// Records the current version that the device actor reports.
    pub(super) fn expect_version(&mut self, version: u64, now: Instant) {
        if version > self.received {
            self.expected = Some((version, now + ARRIVAL_TIMEOUT));
        }
    }

    pub(super) fn check_at(&self) -> Option<Instant> {
        self.expected.map(|(_, until)| until)
    }

    /// Whether an expected change did not arrive in time.
    pub(super) fn missed(&mut self, now: Instant) -> bool {
        match self.expected {
            Some((version, until)) if now >= until => {
                self.expected = None;
                self.received < version
            }
            _ => false,
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> MqttConnection<S> {
    /// Reports to the device actor that the client has this version. Only jobs need this, and an edge does not know them.
    pub(super) fn report_seen(&self, version: u64) {
        let policy = self.shared.policy.get();
        if !policy.active_jobs.jobs.is_empty() || policy.local_edge.is_some() {
            let seen = Command::JobExecution(ExecutionRequest::Delivered { version });
            self.shared.devices.submit(self.key.clone(), seen, ReplyTo::discard());
        }
    }

    /// Reads the desired properties if the client has not acknowledged their version. Azure's SDKs read their twin
    /// themselves.
    pub(super) fn catch_up(&mut self) {
        if self.persists_desired_version() && !self.is_fresh && self.desired.received > u64::from(self.stored_version())
        {
            self.inflight
                .push_read(CompletionAction::Desired, Command::ReadTwin, self.now);
        }
    }

    pub(super) fn caught_up(&mut self, outcome: InFlightOutcome) {
        let InFlightOutcome::Device(Ok(CallReply {
            answer: CommandResponse::Twin(view),
            ..
        })) = outcome
        else {
            return;
        };
        let desired = &view.sections[TwinSection::Desired as usize];
        if desired.version < self.desired.received {
            // A change overtook the response. Older state must not be sent after it, so read again.
            return self
                .inflight
                .push_read(CompletionAction::Desired, Command::ReadTwin, self.now);
        }
        self.desired.read(desired.version);
        if self.profile.is_some() {
            return self.send_mapped_twin(&view);
        }
        let replacement = SectionWrite::replace(TwinSection::Desired, desired.json.clone());
        let patch = desired_patch_json(&replacement, desired.version);
        let payload = self.dialect.desired_patch(patch, desired.version).into_bytes();
        let topic = self.dialect.desired(&self.key.device, desired.version);
        self.publish_to_device(topic, payload, None, Some(desired.version));
    }

    /// Handles a PUBACK, which may acknowledge `version`. It also frees capacity to resend a dropped change.
    pub(super) fn desired_acknowledged(&mut self, version: Option<u64>) {
        if std::mem::take(&mut self.desired.has_dropped_change) {
            self.inflight
                .push_read(CompletionAction::Desired, Command::ReadTwin, self.now);
        } else if let Some(version) = version {
            self.report_seen(version);
            self.store_desired_version(version);
        }
    }

    /// Stores the acknowledged version in the session, for the next reconnect.
    fn store_desired_version(&mut self, version: u64) {
        let version = u32::try_from(version).unwrap_or(u32::MAX);
        if !self.persists_desired_version() || version <= self.stored_version() {
            return;
        }
        let marker = SessionSubscription {
            filter: topic::tree(&self.key.device),
            qos: Qos::AtMostOnce,
            identifier: version,
        };
        let subscriptions = vec![marker.clone()];
        self.inflight
            .push(CompletionAction::StoreMarkers(vec![marker]), 0, 0, self.now, |fence| {
                Command::Subscribe { fence, subscriptions }
            });
    }

    fn persists_desired_version(&self) -> bool {
        if let Some(profile) = &self.profile {
            let is_acknowledged = self.subscriptions.iter().any(|it| it.qos == Qos::AtLeastOnce);
            return self.expiry_secs > 0 && is_acknowledged && profile.sends_desired();
        }
        let topic = self.dialect.desired(&self.key.device, 0);
        let grant = match_subscriptions(&self.subscriptions, &topic);
        let is_persistent = self.dialect == Dialect::Native && self.expiry_secs > 0;
        is_persistent && grant.is_some_and(|grant| grant.qos == Qos::AtLeastOnce)
    }

    /// The stored version: the identifier of a marker subscription that matches no topic.
    fn stored_version(&self) -> u32 {
        let marker = topic::tree(&self.key.device);
        let marker = self.subscriptions.iter().find(|existing| existing.filter == marker);
        marker.map_or(0, |marker| marker.identifier)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_that_never_arrives_is_missed() {
        let now = Instant::now();
        let mut desired = DesiredVersionTracker::new(3);
        desired.expect_version(3, now);
        assert_eq!(desired.check_at(), None);
        desired.expect_version(5, now);
        assert!(
            !desired.missed(now + ARRIVAL_TIMEOUT / 2),
            "the change may still be in flight"
        );
        assert!(desired.changed(4));
        assert!(desired.missed(now + ARRIVAL_TIMEOUT));
        assert!(!desired.missed(now + ARRIVAL_TIMEOUT * 2), "once");
        desired.expect_version(6, now);
        desired.read(6);
        assert!(!desired.missed(now + ARRIVAL_TIMEOUT));
    }

    #[test]
    fn version_gap_reveals_a_lost_change() {
        let mut desired = DesiredVersionTracker::new(3);
        assert!(desired.changed(4));
        assert!(desired.changed(4), "a repeated version is not a loss");
        assert!(!desired.changed(6));
        // Changes before the subscription were not sent.
        desired.subscribing();
        assert!(desired.changed(9));
        assert!(!desired.changed(11));
        desired.subscribing();
        desired.read(12);
        assert!(!desired.changed(14));
    }
}
