//! Reads the feed of one shard for one route, and has its records sent, in order.

mod isolation;

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use actors::id::{DeviceId, ShardId};
use actors::ports::CallError;
use cluster::api::{FeedFrom, FeedPage, FeedQuery, FEED_GAP_MIN};
use node_base::route::shortened;
use node_kafka::records::Source;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::batch::{Batch, Bounds, Wanted, BATCH_BYTES_MAX};
use super::outlet::Failure;
use super::rejection::Rejections;
use super::route::Route;
use super::turn::Turn;
use isolation::Rejection;

/// How long a look at the feed waits for something new.
const WAIT: Duration = Duration::from_secs(10);
/// After a read that failed.
const PAUSE: Duration = Duration::from_millis(200);
/// Bytes of the feed that are read per record while batches are limited after a rejection.
const READ_BYTES_PER_RECORD: usize = 16 << 10;
/// No feed has so many records: numbers leap after a restore from a backup.
const LEAP: u64 = 1 << 40;

pub struct Carrier {
    route: Rc<Route>,
    shard: ShardId,
    /// Reads that failed, in a row.
    attempt: usize,
    bounds: Bounds,
    /// Records behind the place that the destination has, or never takes.
    taken: BTreeSet<u64>,
    rejections: Rejections,
    /// Accepted probes that are ahead of the offset, with their devices.
    overtaking: Vec<(DeviceId, u64)>,
    has_more: bool,
    /// Since the destination last took something, which is logged once.
    has_missed: bool,
}

/// Until `stop`, or the end of what is on its way then.
pub async fn carry(route: Rc<Route>, shard: ShardId, stop: CancellationToken) {
    let mut carrier = Carrier {
        route: route.clone(),
        shard,
        attempt: 0,
        bounds: Bounds::default(),
        taken: BTreeSet::new(),
        rejections: Rejections::default(),
        overtaking: Vec::new(),
        has_more: false,
        has_missed: false,
    };
    loop {
        let next = async {
            while !carrier.has_more {
                carrier.has_more = carrier.waits().await;
            }
            route.turns.next().await
        };
        let turn = tokio::select! {
            biased;
            () = stop.cancelled() => return,
            turn = next => turn,
        };
        let pause = carrier.step(turn).await;
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = carrier.back_off(pause) => {}
        }
    }
}

impl Carrier {
    async fn read(&mut self, from: u64, bytes_max: usize, wait: Duration) -> Result<FeedPage, CallError> {
        let query = FeedQuery {
            shard: self.shard,
            feed: self.route.feed(),
            from: FeedFrom::Number(from),
            bytes_max: bytes_max as u64,
            wait_ms: u64::try_from(wait.as_millis()).unwrap_or(0),
        };
        let page = self.route.backend.feed(query, self.attempt).await;
        self.attempt = if page.is_ok() { 0 } else { self.attempt + 1 };
        page
    }

    /// Whether there is something to look at, as soon as there is.
    async fn waits(&mut self) -> bool {
        match self.read(self.route.next(self.shard), 1, WAIT).await {
            Ok(page) => {
                let next = self.route.next(self.shard);
                let gaps = self.restore_gaps(next.max(page.oldest), page.end).await;
                self.route
                    .change(self.shard, |place| (place.end, place.gaps) = (page.end, gaps));
                page.next() != next || next > page.upcoming
            }
            Err(_) => {
                sleep(PAUSE).await;
                false
            }
        }
    }

    /// The offsets between `first` and `end` that restores have skipped; 0 also if the shard does not answer.
    async fn restore_gaps(&self, first: u64, end: u64) -> u64 {
        let backend = &self.route.backend;
        if end.saturating_sub(first) < FEED_GAP_MIN || backend.definitions().restore_revision().is_none() {
            return 0;
        }
        let query = FeedQuery {
            shard: self.shard,
            feed: self.route.feed(),
            from: FeedFrom::Backlog(first),
            bytes_max: 0,
            wait_ms: 0,
        };
        let page = backend.feed(query, self.attempt).await;
        page.map_or(0, |page| page.from.saturating_sub(first))
    }

    fn wanted(&self) -> Wanted<'_> {
        Wanted {
            source: Source {
                tenant: self.route.tenant,
                topic: self.route.topic,
                shard: self.shard,
            },
            condition: self.route.condition.as_ref(),
            as_json: self.route.way.wants_json(),
        }
    }

    async fn deliver(&self, batch: &mut Batch) -> Result<(), Failure> {
        self.route.deliver(self.shard, batch).await
    }

    /// Sends the next batch. Says how long to wait with the one after it.
    async fn step(&mut self, turn: Turn) -> Duration {
        self.bounds.count = self.bounds.count.min(self.route.way.records_max());
        let bytes_max = self.bounds.count.saturating_mul(READ_BYTES_PER_RECORD);
        let read = self.read(
            self.route.next(self.shard),
            bytes_max.min(BATCH_BYTES_MAX),
            Duration::ZERO,
        );
        let Ok(page) = read.await else {
            return PAUSE;
        };
        if !self.settle(&page) {
            return Duration::ZERO;
        }
        let taken = std::mem::take(&mut self.taken);
        // A batch ends before an accepted probe, which may have to be sent again.
        let probes = self.overtaking.iter().filter(|(_, number)| *number > page.from);
        let last = probes.fold(self.bounds.last, |last, (_, number)| last.min(number - 1));
        let mut batch = Batch::of(&page, self.wanted(), Bounds { last, ..self.bounds }, taken);
        drop(page);
        if batch.items.is_empty() {
            self.advance(&batch);
            return Duration::ZERO;
        }
        let others_accepted = self.rejections.others_were_accepted(self.route.accepted_at.get());
        let sent = self.deliver(&mut batch).await;
        let is_ambiguous = matches!(sent, Err(Failure::Lost(_)));
        let is_rejection = !is_ambiguous
            || self
                .rejections
                .ambiguous(batch.waiting().map(|item| item.record.device()));
        match sent {
            Ok(()) => {
                self.accepted(batch);
                Duration::ZERO
            }
            Err(Failure::Refused(reason) | Failure::Lost(reason)) if is_rejection => {
                let rejection = Rejection {
                    reason,
                    is_ambiguous,
                    others_accepted,
                };
                self.isolate(&turn, batch, rejection).await
            }
            Err(Failure::Refused(reason) | Failure::Lost(reason)) => {
                self.route.failed(&turn, &reason, None);
                self.note(reason);
                self.again(batch);
                Duration::ZERO
            }
            Err(Failure::Away(reason, retry_after)) => {
                self.again(batch);
                self.failed(&turn, reason, retry_after)
            }
        }
    }

    fn accepted(&mut self, mut batch: Batch) {
        // A probe that overtook a record of its device is sent again, so the device's last record arrives last.
        for (device, number) in &self.overtaking {
            let mut earlier = batch.items.iter().filter(|item| item.number < *number);
            if earlier.any(|item| item.record.device() == device) {
                batch.taken.remove(number);
            }
        }
        self.has_missed = false;
        self.rejections.accepted(batch.next);
        if self.bounds.last == u64::MAX || batch.next > self.bounds.last {
            self.bounds.count = self.bounds.count.saturating_mul(4);
        }
        self.advance(&batch);
    }

    /// Counts what the feed has let go. `false`: the place was none, and is another one now.
    fn settle(&mut self, page: &FeedPage) -> bool {
        let (route, shard) = (self.route.clone(), self.shard);
        let next = route.next(shard);
        if next > page.upcoming {
            warn!(route = route.name, tenant = route.tenant.0, %shard, next, "the route stood behind the feed's end, and begins at its oldest record");
            route.change(shard, |place| (place.next, place.is_changed) = (page.oldest, true));
            return false;
        }
        let missed = page.oldest.saturating_sub(next);
        if missed > 0 {
            self.rejections = Rejections::default();
            let missed = if missed < LEAP { missed } else { 1 };
            if !std::mem::replace(&mut self.has_missed, true) {
                warn!(route = route.name, tenant = route.tenant.0, %shard, next, missed, "records are no longer kept when the route comes to them; `holdfast route list` counts them");
            }
            route.figures.missed.increment(missed);
            route.change(shard, |place| {
                place.told.missed += missed;
                (place.next, place.is_changed) = (page.oldest, true);
            });
        }
        route.change(shard, |place| place.end = page.end);
        true
    }

    fn advance(&mut self, batch: &Batch) {
        self.taken = batch.taken.clone();
        self.taken.retain(|number| *number >= batch.next);
        if batch.next > self.bounds.last {
            self.bounds.last = u64::MAX;
        }
        self.overtaking.retain(|(_, number)| *number >= batch.next);
        self.route.figures.missed.increment(batch.corrupt);
        self.route.figures.unevaluated.increment(batch.unevaluated);
        let mut has_more = false;
        self.route.change(self.shard, |place| {
            place.told.missed += batch.corrupt;
            place.told.unevaluated += batch.unevaluated;
            place.is_changed |= place.next != batch.next;
            place.next = batch.next;
            has_more = place.next < place.end;
        });
        self.has_more = has_more;
    }

    /// The destination is unavailable, so what is known about its rejections is outdated.
    fn failed(&mut self, turn: &Turn, reason: String, retry_after: Option<Duration>) -> Duration {
        self.rejections = Rejections::default();
        self.route.failed(turn, &reason, retry_after);
        self.note(reason);
        Duration::ZERO
    }

    /// The next attempt has the same records, but for those that the destination has.
    fn again(&mut self, batch: Batch) {
        self.bounds.last = batch.items.last().map_or(self.bounds.last, |item| item.number);
        self.taken = batch.taken;
    }

    fn note(&self, why: String) {
        let why = Some(shortened(why));
        self.route.change(self.shard, |place| {
            place.is_changed |= place.told.error != why;
            place.told.error = why;
        });
    }
}
