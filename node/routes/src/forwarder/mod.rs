//! Reads one shard's feed for one route and delivers its records in order.

mod isolation;

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use actors::id::{DeviceId, ShardId};
use actors::ports::CallError;
use cluster::api::{FeedPage, FeedQuery, FeedStart, FEED_GAP_MIN};
use isolation::BatchRejection;
use node_kafka::records::RecordOrigin;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::batch::{RecordSelection, RouteBatch, RouteBatchLimits, BATCH_BYTES_MAX};
use super::limiter::RouteSendPermit;
use super::rejection::RecordRejections;
use super::route::ActiveRoute;
use super::sink::SinkError;
use crate::definition::truncate_error;

/// Long-poll timeout for new records. A replica does not wait longer than this.
const POLL_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay after a failed read.
const READ_RETRY_DELAY: Duration = Duration::from_millis(200);
/// Bytes of the feed that are read per record while batches are limited after a rejection.
const READ_BYTES_PER_RECORD: usize = 16 << 10;
/// No feed has this many records; a larger gap is the offset jump after a restore.
const RESTORE_JUMP_MIN: u64 = 1 << 40;

pub struct ShardForwarder {
    route: Rc<ActiveRoute>,
    shard: ShardId,
    /// Number of consecutive failed reads.
    attempt: usize,
    limits: RouteBatchLimits,
    /// Records after the current offset that the destination has acknowledged or permanently rejects.
    acknowledged: BTreeSet<u64>,
    rejections: RecordRejections,
    /// Accepted probes that are ahead of the offset, with their devices.
    overtaking: Vec<(DeviceId, u64)>,
    has_more: bool,
    /// Records were missed since the last successful delivery. Used to log this only once.
    has_missed: bool,
}

/// Forwards records until `stop` is cancelled and the batch in flight has finished.
pub async fn forward(route: Rc<ActiveRoute>, shard: ShardId, stop: CancellationToken) {
    let mut forwarder = ShardForwarder {
        route: route.clone(),
        shard,
        attempt: 0,
        limits: RouteBatchLimits::default(),
        acknowledged: BTreeSet::new(),
        rejections: RecordRejections::default(),
        overtaking: Vec::new(),
        has_more: false,
        has_missed: false,
    };
    loop {
        let next = async {
            while !forwarder.has_more {
                forwarder.has_more = forwarder.wait_for_records().await;
            }
            route.limiter.acquire().await
        };
        let turn = tokio::select! {
            biased;
            () = stop.cancelled() => return,
            turn = next => turn,
        };
        // Boxed, so that an idle forwarder does not hold the memory of a delivery.
        let pause = Box::pin(forwarder.step(turn)).await;
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = forwarder.back_off(pause) => {}
        }
    }
}

impl ShardForwarder {
    async fn read(&mut self, from: u64, bytes_max: usize, wait: Duration) -> Result<FeedPage, CallError> {
        let query = FeedQuery {
            shard: self.shard,
            feed: self.route.feed(),
            from: FeedStart::Number(from),
            bytes_max: bytes_max as u64,
            wait_ms: u64::try_from(wait.as_millis()).unwrap_or(0),
        };
        let page = self.route.backend.feed(query, self.attempt).await;
        self.attempt = if page.is_ok() { 0 } else { self.attempt + 1 };
        page
    }

    /// Waits for new records. Returns whether there is anything to process.
    async fn wait_for_records(&mut self) -> bool {
        match self.read(self.route.next(self.shard), 1, POLL_TIMEOUT).await {
            Ok(page) => {
                let next = self.route.next(self.shard);
                let gaps = self.restore_gaps(next.max(page.oldest), page.end).await;
                self.route
                    .update(self.shard, |progress| (progress.end, progress.gaps) = (page.end, gaps));
                page.next() != next || next > page.upcoming
            }
            Err(_) => {
                sleep(READ_RETRY_DELAY).await;
                false
            }
        }
    }

    /// The number of offsets between `first` and `end` that restores have skipped; 0 if the shard does not respond.
    async fn restore_gaps(&self, first: u64, end: u64) -> u64 {
        let backend = &self.route.backend;
        if end.saturating_sub(first) < FEED_GAP_MIN || !backend.may_have_feed_gaps() {
            return 0;
        }
        let query = FeedQuery::new(self.shard, self.route.feed(), FeedStart::Backlog(first), 0);
        let page = backend.feed(query, self.attempt).await;
        page.map_or(0, |page| page.from.saturating_sub(first))
    }

    fn selection(&self) -> RecordSelection<'_> {
        RecordSelection {
            source: RecordOrigin {
                tenant: self.route.tenant,
                topic: self.route.topic,
                shard: self.shard,
            },
            condition: self.route.condition.as_ref(),
            decoders: self.route.backend.rules().schemas(self.route.tenant).decoders.clone(),
            as_json: self.route.sink_factory.wants_json(),
        }
    }

    async fn deliver(&self, batch: &mut RouteBatch) -> Result<(), SinkError> {
        self.route.deliver(self.shard, batch).await
    }

    /// Sends the next batch. Returns the delay before the following one.
    async fn step(&mut self, turn: RouteSendPermit) -> Duration {
        self.limits.count = self.limits.count.min(self.route.sink_factory.records_max());
        let bytes_max = self.limits.count.saturating_mul(READ_BYTES_PER_RECORD);
        let read = self.read(
            self.route.next(self.shard),
            bytes_max.min(BATCH_BYTES_MAX),
            Duration::ZERO,
        );
        let Ok(page) = read.await else {
            return READ_RETRY_DELAY;
        };
        if !self.reconcile_offset(&page) {
            return Duration::ZERO;
        }
        let acknowledged = std::mem::take(&mut self.acknowledged);
        // A batch ends before an accepted probe, which may have to be sent again.
        let probes = self.overtaking.iter().filter(|(_, number)| *number > page.from);
        let last = probes.fold(self.limits.last, |last, (_, number)| last.min(number - 1));
        let mut batch = RouteBatch::build(
            &page,
            self.selection(),
            RouteBatchLimits { last, ..self.limits },
            acknowledged,
        );
        drop(page);
        if batch.items.is_empty() {
            self.advance(&batch);
            return Duration::ZERO;
        }
        let others_accepted = self.rejections.others_were_accepted(self.route.accepted_at.get());
        let sent = self.deliver(&mut batch).await;
        let is_ambiguous = matches!(sent, Err(SinkError::Ambiguous(_)));
        let is_rejection = !is_ambiguous
            || self
                .rejections
                .ambiguous(batch.pending().map(|item| item.record.device()));
        match sent {
            Ok(()) => {
                self.accepted(batch);
                Duration::ZERO
            }
            Err(SinkError::Rejected(reason) | SinkError::Ambiguous(reason)) if is_rejection => {
                let rejection = BatchRejection {
                    reason,
                    is_ambiguous,
                    others_accepted,
                };
                self.isolate(&turn, batch, rejection).await
            }
            Err(SinkError::Rejected(reason) | SinkError::Ambiguous(reason)) => {
                self.route.failed(&turn, &reason, None);
                self.set_last_error(reason);
                self.prepare_retry(batch);
                Duration::ZERO
            }
            Err(SinkError::Unavailable(reason, retry_after)) => {
                self.prepare_retry(batch);
                self.on_unavailable(&turn, reason, retry_after)
            }
        }
    }

    fn accepted(&mut self, mut batch: RouteBatch) {
        // A probe that overtook a record of its device is sent again, so the device's last record arrives last.
        for (device, number) in &self.overtaking {
            let mut earlier = batch.items.iter().filter(|item| item.number < *number);
            if earlier.any(|item| item.record.device() == device) {
                batch.acknowledged.remove(number);
            }
        }
        self.has_missed = false;
        self.rejections.accepted(batch.next);
        if self.limits.last == u64::MAX || batch.next > self.limits.last {
            self.limits.count = self.limits.count.saturating_mul(4);
        }
        self.advance(&batch);
    }

    /// Counts records lost to retention. Returns `false` if the offset was invalid and has been reset.
    fn reconcile_offset(&mut self, page: &FeedPage) -> bool {
        let (route, shard) = (self.route.clone(), self.shard);
        let next = route.next(shard);
        if next > page.upcoming {
            warn!(route = route.name, tenant = route.tenant.0, %shard, next, "the route's offset is beyond the end of the feed; restarting from the oldest record");
            route.update(shard, |progress| {
                (progress.next, progress.is_dirty) = (page.oldest, true)
            });
            return false;
        }
        let missed = page.oldest.saturating_sub(next);
        if missed > 0 {
            self.rejections = RecordRejections::default();
            let missed = if missed < RESTORE_JUMP_MIN { missed } else { 1 };
            if !std::mem::replace(&mut self.has_missed, true) {
                warn!(route = route.name, tenant = route.tenant.0, %shard, next, missed, "retention deleted records \
                     before the route delivered them; `holdfast route list` shows the count");
            }
            route.metrics.missed.increment(missed);
            route.update(shard, |progress| {
                progress.status.missed += missed;
                (progress.next, progress.is_dirty) = (page.oldest, true);
            });
        }
        route.update(shard, |progress| progress.end = page.end);
        true
    }

    fn advance(&mut self, batch: &RouteBatch) {
        self.acknowledged = batch.acknowledged.clone();
        self.acknowledged.retain(|number| *number >= batch.next);
        if batch.next > self.limits.last {
            self.limits.last = u64::MAX;
        }
        self.overtaking.retain(|(_, number)| *number >= batch.next);
        self.route.metrics.missed.increment(batch.corrupt);
        self.route.metrics.unevaluated.increment(batch.unevaluated);
        let mut has_more = false;
        self.route.update(self.shard, |progress| {
            progress.status.missed += batch.corrupt;
            progress.status.unevaluated += batch.unevaluated;
            progress.is_dirty |= progress.next != batch.next;
            progress.next = batch.next;
            has_more = progress.next < progress.end;
        });
        self.has_more = has_more;
    }

    /// The destination is unavailable, so the rejection state is outdated.
    fn on_unavailable(&mut self, turn: &RouteSendPermit, reason: String, retry_after: Option<Duration>) -> Duration {
        self.rejections = RecordRejections::default();
        self.route.failed(turn, &reason, retry_after);
        self.set_last_error(reason);
        Duration::ZERO
    }

    /// Makes the next attempt send the same records, except those already acknowledged.
    fn prepare_retry(&mut self, batch: RouteBatch) {
        self.limits.last = batch.items.last().map_or(self.limits.last, |item| item.number);
        self.acknowledged = batch.acknowledged;
    }

    fn set_last_error(&self, error: String) {
        let error = Some(truncate_error(error));
        self.route.update(self.shard, |progress| {
            progress.is_dirty |= progress.status.error != error;
            progress.status.error = error;
        });
    }
}
