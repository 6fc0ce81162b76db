//! Counts telemetry for the tenant's ingest SLOs. Throttling by the tenant's own quota is not the cluster's failure.

use std::time::Duration;

use actors::device::CommandResponse;
use cluster::slo::SloIndicator::Ingest;
use tokio::io::{AsyncRead, AsyncWrite};

use super::child_requests::TargetChild;
use super::connection::MqttConnection;
use super::inflight::{FinishedCommand, InFlightOutcome};
use super::input_queue::READ_PAUSE_MAX;

/// A client that leaves sooner gave the cluster no time to respond.
const ABANDONED_AFTER: Duration = Duration::from_secs(1);
const READ_PAUSES_PER_THRESHOLD: u32 = 50;

impl<S: AsyncRead + AsyncWrite + Unpin> MqttConnection<S> {
    pub(super) fn count_stored(&mut self, finished: &FinishedCommand, latency: Duration) {
        let InFlightOutcome::Device(Ok(reply)) = &finished.outcome else {
            return;
        };
        let CommandResponse::Telemetry { repeated, .. } = reply.answer else {
            return;
        };
        let (now, latency) = (self.now, latency + finished.held);
        let slis = &self.slot.meter().slis;
        // The backlog of a device that has just reconnected is dated back by itself.
        let unread = match &self.backlog {
            Some(backlog) if backlog.is_arriving(now) => Duration::ZERO,
            _ => slis.freeze.wait_before(finished.since),
        };
        let (message, times) = ((finished.number, repeated), (latency, unread));
        if self
            .backlog
            .as_mut()
            .is_some_and(|it| it.on_stored(slis, message, now, times))
        {
            slis.record_returning(latency + unread);
        } else {
            slis.record(Ingest, Some(latency + unread), 1);
        }
        self.backlog.take_if(|it| it.is_finished(now));
    }

    /// Call it before a message of the connected device or of a child is queued.
    pub(super) fn track_backlog(&mut self, device: &TargetChild) {
        if let Some(backlog) = &mut self.backlog {
            let arrived = self.now - self.input.held_for(self.now).unwrap_or_default();
            let number = self.inflight.next_number();
            backlog.on_publish(&self.shared, (&self.key, device), number, arrived);
        }
    }

    pub(super) fn count_backlog(&mut self) {
        if let Some(backlog) = self.backlog.take() {
            backlog.on_close(&self.slot.meter().slis);
        }
    }

    /// How long input may stay in the socket while the cluster is slow. That time cannot be measured, so it must be
    /// small beside the threshold of an SLO.
    pub(super) fn read_pause_max(&self) -> Duration {
        let threshold = self.slot.meter().slis.ingest_threshold();
        threshold.map_or(READ_PAUSE_MAX, |it| READ_PAUSE_MAX.min(it / READ_PAUSES_PER_THRESHOLD))
    }

    pub(super) fn count_failed(&self, messages: usize) {
        self.slot.meter().slis.record(Ingest, None, messages as u64);
    }

    /// Counts the publishes that the end of the connection leaves unanswered.
    pub(super) fn count_abandoned(&self) {
        if self
            .inflight
            .oldest()
            .is_some_and(|since| self.now >= since + ABANDONED_AFTER)
        {
            self.slot
                .meter()
                .slis
                .record_abandoned(self.inflight.telemetry_count() as u64);
        }
        self.count_stalled();
    }

    pub(super) fn count_stalled(&self) {
        let stalled = self.input.stalled_publishes(self.now, ABANDONED_AFTER);
        self.slot.meter().slis.record_abandoned(stalled as u64);
    }
}
