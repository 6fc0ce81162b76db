//! Counts telemetry for the tenant's ingest SLOs. Throttling by the tenant's own quota is not the cluster's failure.

use std::time::Duration;

use actors::device::CommandResponse;
use cluster::slo::SloIndicator::Ingest;
use tokio::io::{AsyncRead, AsyncWrite};

use super::connection::MqttConnection;
use super::inflight::{FinishedCommand, InFlightOutcome};

/// A client that leaves sooner gave the cluster no time to respond.
const ABANDONED_AFTER: Duration = Duration::from_secs(1);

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
            Some(backlog) if backlog.is_arriving() => Duration::ZERO,
            _ => slis.freeze.wait_before(finished.since),
        };
        slis.record(Ingest, Some(latency + unread), 1);
        if self.backlog.as_mut().is_some_and(|it| it.push(now, latency, repeated)) {
            self.count_backlog();
        }
    }

    /// The messages of a gateway device's children follow no common schedule.
    pub(super) fn count_backlog(&mut self) {
        if let Some(backlog) = self.backlog.take().filter(|_| self.children.is_none()) {
            backlog.count(&self.slot.meter().slis);
        }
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
            self.count_failed(self.inflight.telemetry_count());
        }
        self.count_stalled();
    }

    pub(super) fn count_stalled(&self) {
        self.count_failed(self.input.stalled_publishes(self.now, ABANDONED_AFTER));
    }
}
