//! Handles a rejected batch: finds the record by bisection, probes the destination with later records, and moves the
//! record to the dead-letter list if the destination accepts those.

use std::ops::ControlFlow;
use std::time::Duration;

use tokio::time::{sleep, Instant};
use tracing::{debug, warn};

use super::{ShardForwarder, READ_RETRY_DELAY};
use crate::batch::{RouteBatch, RouteBatchLimits};
use crate::dead_letters;
use crate::limiter::RouteSendPermit;
use crate::rejection::{ProbeScan, Probes, RejectionAction};
use crate::sink::SinkError;

/// Interval between attempts to send one record, and between checks whether a backoff can end early.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// A scan starts no probe after this time in one round.
const SCAN_TIME_MAX: Duration = Duration::from_secs(2);
/// Pages that a scan reads in one round, and their size.
const SCAN_PAGES_MAX: usize = 16;
const SCAN_PAGE_BYTES: usize = 256 << 10;

/// A failed attempt that a record may have caused.
pub(super) struct BatchRejection {
    pub reason: String,
    /// See [`SinkError::Ambiguous`].
    pub is_ambiguous: bool,
    /// Before the attempt started, the destination had accepted other records since the first rejection.
    pub others_accepted: bool,
}

impl ShardForwarder {
    /// Returns how long to wait before the next attempt.
    pub(super) async fn isolate(
        &mut self,
        turn: &RouteSendPermit,
        batch: RouteBatch,
        rejection: BatchRejection,
    ) -> Duration {
        let (Some(head), Some(last)) = (batch.pending().next(), batch.items.last()) else {
            self.advance(&batch);
            return Duration::ZERO;
        };
        let (number, device) = (head.number, head.record.device().clone());
        self.rejections.rejected(last.number, Instant::now());
        // Kafka and MQTT accept parts of a batch.
        let accepted = batch
            .items
            .iter()
            .rfind(|item| batch.acknowledged.contains(&item.number));
        if let Some(accepted) = accepted {
            self.rejections.accepted_later(accepted.number);
        }
        let pending_count = batch.pending().count();
        if batch.items.len() > 1 {
            self.prepare_retry(batch);
            self.limits.count = (pending_count / 2).max(1);
            return Duration::ZERO;
        }
        let verdict = self
            .rejections
            .verdict((number, &device), rejection.others_accepted, rejection.is_ambiguous);
        match verdict {
            RejectionAction::Skip => self.skip(batch, rejection.reason).await,
            RejectionAction::Retry => {
                self.prepare_retry(batch);
                RETRY_PAUSE
            }
            RejectionAction::Probe => {
                self.prepare_retry(batch);
                let probes = self.rejections.probes.take();
                let probes = probes.unwrap_or_else(|| Probes::after(number, &device));
                self.probe(turn, probes, rejection).await
            }
        }
    }

    /// Dead-letters the only record of `batch` and moves past it.
    async fn skip(&mut self, batch: RouteBatch, reason: String) -> Duration {
        let (route, shard, item) = (self.route.clone(), self.shard, &batch.items[0]);
        let (number, device) = (item.number, item.record.device().clone());
        let outcome = match dead_letters::store(&route, shard, item, &reason).await {
            Ok(outcome) => outcome,
            Err(error) => {
                debug!(route = route.name, %shard, %error, "failed to store a dead letter");
                self.set_last_error(format!("failed to store a dead letter: {error}"));
                self.prepare_retry(batch);
                return RETRY_PAUSE;
            }
        };
        warn!(route = route.name, tenant = route.tenant.0, destination = route.to, %shard, number, %device, reason, "skipped a record that the destination rejects; {outcome}");
        route.metrics.rejected.increment(1);
        route.update(shard, |progress| {
            progress.status.refused += 1;
            (progress.status.error, progress.is_dirty) = (None, true);
        });
        self.rejections.skipped(device);
        self.advance(&batch);
        self.limits.count = 1;
        Duration::ZERO
    }

    /// Runs one round of probes. The destination counts as down if it accepts none.
    async fn probe(&mut self, turn: &RouteSendPermit, mut probes: Probes, rejection: BatchRejection) -> Duration {
        let budgets = probes.budgets(rejection.is_ambiguous);
        let scans = [&mut probes.devices, &mut probes.records, &mut probes.retries];
        let mut outcome = ControlFlow::Continue(());
        for (scan, budget) in scans.into_iter().zip(budgets) {
            outcome = self.scan(scan, budget).await;
            if outcome.is_break() {
                break;
            }
        }
        let pause = match outcome {
            ControlFlow::Break(Ok(())) => Duration::ZERO,
            ControlFlow::Break(Err((reason, retry_after))) => return self.on_unavailable(turn, reason, retry_after),
            ControlFlow::Continue(()) => {
                let route = &self.route;
                if !route.is_rejecting.replace(true) {
                    warn!(
                        route = route.name,
                        tenant = route.tenant.0,
                        destination = route.to,
                        reason = rejection.reason,
                        "the route's destination rejects every record and is considered down; records remain in the \
                         feed"
                    );
                }
                route.metrics.failures.increment(1);
                self.set_last_error(format!(
                    "the destination rejects every pending record: {}",
                    rejection.reason
                ));
                probes.rounds += 1;
                probes.devices.wrap(self.route.end(self.shard));
                probes.retries.wrap(probes.records.next.min(self.route.end(self.shard)));
                probes.backoff()
            }
        };
        self.rejections.probes = Some(probes);
        pause
    }

    /// Sends up to `budget` records, one at a time. Breaks when one is accepted or the destination is unavailable.
    async fn scan(
        &mut self,
        scan: &mut ProbeScan,
        mut budget: usize,
    ) -> ControlFlow<Result<(), (String, Option<Duration>)>> {
        let deadline = Instant::now() + SCAN_TIME_MAX;
        for _ in 0..SCAN_PAGES_MAX {
            if budget == 0 || scan.next >= self.route.end(self.shard) {
                break;
            }
            let Ok(page) = self.read(scan.next, SCAN_PAGE_BYTES, Duration::ZERO).await else {
                sleep(READ_RETRY_DELAY).await;
                break;
            };
            let pending = RouteBatch::build(
                &page,
                self.selection(),
                RouteBatchLimits::default(),
                self.acknowledged.clone(),
            );
            for item in pending.items {
                if budget == 0 || Instant::now() >= deadline {
                    return ControlFlow::Continue(());
                }
                let (number, device) = (item.number, item.record.device().clone());
                if !scan.selects(number, &device) {
                    continue;
                }
                budget -= 1;
                match self.deliver(&mut RouteBatch::single(pending.source, item)).await {
                    Ok(()) => {
                        self.acknowledged.insert(number);
                        self.rejections.accepted_later(number);
                        self.overtaking.push((device, number));
                        return ControlFlow::Break(Ok(()));
                    }
                    Err(SinkError::Unavailable(reason, retry_after)) => {
                        return ControlFlow::Break(Err((reason, retry_after)))
                    }
                    Err(SinkError::Rejected(_) | SinkError::Ambiguous(_)) => {}
                }
            }
            scan.next = scan.next.max(pending.next);
        }
        ControlFlow::Continue(())
    }

    /// Waits for `pause`. A blocked shard continues early when the destination has accepted a record of another shard,
    /// or when there is a new record and all earlier ones were probed.
    pub(super) async fn back_off(&mut self, pause: Duration) {
        let until = Instant::now() + pause;
        loop {
            sleep(until.saturating_duration_since(Instant::now()).min(RETRY_PAUSE)).await;
            if Instant::now() >= until || self.rejections.others_were_accepted(self.route.accepted_at.get()) {
                return;
            }
            let known_end = self.route.end(self.shard);
            let probes = self.rejections.probes.as_ref();
            if probes.is_some_and(|probes| probes.records.next >= known_end) {
                let page = self.read(known_end, 0, Duration::ZERO).await;
                if page.is_ok_and(|page| page.end > known_end) {
                    return;
                }
            }
        }
    }
}
