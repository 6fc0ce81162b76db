//! Whether a connection has heard of every change of its device's desired properties. Changes are
//! sent once; one that got lost is noticed by the next one, or when the session is announced again, and
//! then the client has to come back and read them, because what was deleted meanwhile cannot be told
//! otherwise.
//!
//! A session that outlives its connections remembers which version its client has acknowledged. One that is
//! behind is told the whole section when it is back.

use std::time::{Duration, Instant};

use actors::device::{
    desired_patch_json, Command, CommandResponse, ExecutionRequest, Qos, SectionWrite, SessionSubscription,
    TwinSection, WriteMode,
};
use actors::ports::{CallReply, ReplyTo};
use actors::wire::topic;
use node_base::identity::Dialect;
use tokio::io::{AsyncRead, AsyncWrite};

use super::connection::MqttConnection;
use super::downlink::match_subscriptions;
use super::inflight::{CompletionAction, InFlightOutcome};

/// How long a change that is not here yet may be on its way.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct DesiredVersionTracker {
    /// The newest version that was heard of.
    received: u64,
    /// The next change that is heard of has to be the next version: each one raises it by one. Not so after
    /// a client has subscribed to them, because nobody told it of changes before.
    is_complete: bool,
    /// There is this version, and until then it may come.
    expected: Option<(u64, Instant)>,
    /// A change found no room on its way to the client.
    has_dropped_change: bool,
}

impl DesiredVersionTracker {
    /// `version`: as of the session's opening.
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

    /// The client subscribes, perhaps to changes; it has not before.
    pub(super) fn subscribing(&mut self) {
        self.is_complete = false;
    }

    /// The client has read this version.
    pub(super) fn read(&mut self, version: u64) {
        self.received = self.received.max(version);
        self.is_complete = true;
    }

    /// There was a change, to this version. `false`: one before it got lost.
    pub(super) fn changed(&mut self, version: u64) -> bool {
        let is_next = !self.is_complete || version <= self.received.saturating_add(1);
        self.read(version);
        is_next
    }

    /// The device's actor says so.
    pub(super) fn expect_version(&mut self, version: u64, now: Instant) {
        if version > self.received {
            self.expected = Some((version, now + ARRIVAL_TIMEOUT));
        }
    }

    pub(super) fn check_at(&self) -> Option<Instant> {
        self.expected.map(|(_, until)| until)
    }

    /// Whether a change did not come in time.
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
    /// Tells the device's actor that the client has this version; only jobs want to know.
    pub(super) fn report_seen(&self, version: u64) {
        if !self.shared.policy.get().active_jobs.jobs.is_empty() {
            let seen = Command::JobExecution(ExecutionRequest::Delivered { version });
            self.shared.devices.submit(self.key.clone(), seen, ReplyTo::discard());
        }
    }

    /// Asks for the desired properties where the client has not acknowledged their version. Azure's SDKs read
    /// their twin by themselves.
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
            // A change has overtaken the answer; what was there before it must not come behind it.
            return self
                .inflight
                .push_read(CompletionAction::Desired, Command::ReadTwin, self.now);
        }
        self.desired.read(desired.version);
        let replacement = SectionWrite {
            section: TwinSection::Desired,
            mode: WriteMode::Replace,
            json: desired.json.clone(),
        };
        let patch = desired_patch_json(&replacement, desired.version);
        let payload = self.dialect.desired_patch(patch, desired.version).into_bytes();
        let topic = self.dialect.desired(&self.key.device, desired.version);
        self.publish_to_device(topic, payload, None, Some(desired.version));
    }

    /// The client has acknowledged something, and perhaps this version with it. There is room again for a change
    /// that found none.
    pub(super) fn desired_acknowledged(&mut self, version: Option<u64>) {
        if std::mem::take(&mut self.desired.has_dropped_change) {
            self.inflight
                .push_read(CompletionAction::Desired, Command::ReadTwin, self.now);
        } else if let Some(version) = version {
            self.report_seen(version);
            self.store_desired_version(version);
        }
    }

    /// The client has this version, and the session shall know it when it is back.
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
        let topic = self.dialect.desired(&self.key.device, 0);
        let grant = match_subscriptions(&self.subscriptions, &topic);
        let is_persistent = self.dialect == Dialect::Native && self.expiry_secs > 0;
        is_persistent && grant.is_some_and(|grant| grant.qos == Qos::AtLeastOnce)
    }

    /// As a subscription that matches nothing, whose identifier is the version.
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
        assert!(!desired.missed(now + ARRIVAL_TIMEOUT / 2), "it may be on its way");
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
        assert!(desired.changed(4), "late, and not lost");
        assert!(!desired.changed(6));
        // Of what changed before, nobody told it.
        desired.subscribing();
        assert!(desired.changed(9));
        assert!(!desired.changed(11));
        desired.subscribing();
        desired.read(12);
        assert!(!desired.changed(14));
    }
}
