//! The state of one route on this node, shared by its shard forwarders.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actors::expr::Expr;
use actors::feed::{FeedId, FeedTopic};
use actors::id::{ShardId, TenantId};
use cluster::api::{FeedGroupKey, FeedStart, RouteKey};
use metrics::{Counter, Gauge};
use node_backend::Backend;
use node_base::clock;
use node_base::observe::metrics::names;
use tokio::sync::Notify;
use tokio::time::Instant;
use tracing::{info, warn};

use super::batch::RouteBatch;
use super::dead_letters::PendingReplays;
use super::limiter::{RouteLimiter, RouteSendPermit};
use super::sink::{Sink, SinkError, SinkFactory};
use crate::definition::{RouteDeliveryStats, RouteStartOffset};

/// Maximum idle connections retained for reuse.
const IDLE_MAX: usize = 4;

pub struct ActiveRoute {
    pub tenant: TenantId,
    pub name: String,
    /// Revision of the route's definition.
    pub revision: u64,
    pub topic: FeedTopic,
    pub condition: Option<Expr>,
    pub start_at: RouteStartOffset,
    /// The destination's name.
    pub to: String,
    pub sink_factory: SinkFactory,
    pub limiter: RouteLimiter,
    pub backend: Arc<dyn Backend>,
    pub metrics: RouteMetrics,
    /// Progress of the shards that this node forwards.
    pub offsets: RefCell<BTreeMap<ShardId, RouteOffset>>,
    pub idle: RefCell<Vec<Sink>>,
    /// When the latest request that the destination accepted was started.
    pub accepted_at: Cell<Option<Instant>>,
    /// The destination rejects every record, and this was logged.
    pub is_rejecting: Cell<bool>,
    pub replays: PendingReplays,
    /// The number of routes that this node runs.
    pub route_count: Rc<Cell<usize>>,
    /// Wakes the worker of an idle route.
    pub wake: Notify,
}

/// Delivery progress of one shard.
#[derive(Clone, Debug, Default)]
pub struct RouteOffset {
    /// The next offset to deliver.
    pub next: u64,
    /// The end of the feed at the last read.
    pub end: u64,
    /// Offsets before `end` that restores have skipped, as last measured.
    pub gaps: u64,
    pub status: RouteDeliveryStats,
    /// Differs from the committed state.
    pub is_dirty: bool,
}

impl RouteOffset {
    /// Whether there is nothing to deliver or commit, and no error to clear.
    pub fn is_idle(&self) -> bool {
        !self.is_dirty && self.next >= self.end && self.status.error.is_none()
    }

    /// Records that the route has not read. Gaps that no longer fit before the end have been passed.
    fn lag(&self) -> u64 {
        let distance = self.end.saturating_sub(self.next);
        distance.checked_sub(self.gaps).unwrap_or(distance)
    }
}

pub struct RouteMetrics {
    pub sent: Counter,
    pub missed: Counter,
    pub rejected: Counter,
    pub unevaluated: Counter,
    pub unstored: Counter,
    pub failures: Counter,
    pub blocked: Gauge,
    pub lag: Gauge,
}

impl RouteMetrics {
    pub fn new(tenant: &str, route: &str) -> Self {
        let labels = [("tenant", tenant.to_owned()), ("route", route.to_owned())];
        let records = |outcome: &'static str| {
            let [tenant, route] = labels.clone();
            metrics::counter!(names::ROUTE_RECORDS, &[tenant, route, ("outcome", outcome.to_owned())])
        };
        Self {
            sent: records("sent"),
            missed: records("missed"),
            rejected: records("refused"),
            unevaluated: records("unevaluated"),
            unstored: metrics::counter!(names::ROUTE_DEAD_LETTERS_UNSTORED, &labels),
            blocked: metrics::gauge!(names::ROUTE_BLOCKED_SHARDS, &labels),
            failures: metrics::counter!(names::ROUTE_FAILURES, &labels),
            lag: metrics::gauge!(names::ROUTE_BEHIND, &labels),
        }
    }
}

impl ActiveRoute {
    pub fn group(&self) -> FeedGroupKey {
        crate::definition::group(self.tenant, &self.name)
    }

    pub fn key(&self) -> RouteKey {
        (self.tenant, self.name.clone())
    }

    pub fn feed(&self) -> FeedId {
        let (tenant, topic) = (self.tenant, self.topic);
        FeedId { tenant, topic }
    }

    /// The start position of a shard without a committed offset.
    pub fn start_position(&self) -> FeedStart {
        match self.start_at {
            RouteStartOffset::End => FeedStart::End,
            RouteStartOffset::Oldest => FeedStart::Oldest,
        }
    }

    /// Updates a shard's progress, if this node forwards the shard.
    pub fn update(&self, shard: ShardId, update: impl FnOnce(&mut RouteOffset)) {
        if let Some(progress) = self.offsets.borrow_mut().get_mut(&shard) {
            update(progress);
            if !progress.is_idle() {
                self.wake.notify_one();
            }
        }
    }

    pub fn next(&self, shard: ShardId) -> u64 {
        self.offsets.borrow().get(&shard).map_or(0, |progress| progress.next)
    }

    /// Where the shard's feed ended at the last read.
    pub fn end(&self, shard: ShardId) -> u64 {
        self.offsets.borrow().get(&shard).map_or(0, |progress| progress.end)
    }

    /// Sends a batch and counts the records that the destination accepts.
    pub async fn deliver(&self, shard: ShardId, batch: &mut RouteBatch) -> Result<(), SinkError> {
        let (started, pending, mut sink) = (Instant::now(), batch.pending().count(), self.take_sink());
        let sent = sink.send(batch).await;
        let left = if sent.is_ok() { 0 } else { batch.pending().count() };
        let count = (pending - left) as u64;
        if count > 0 {
            self.accepted_at.set(self.accepted_at.get().max(Some(started)));
            self.metrics.sent.increment(count);
            self.update(shard, |progress| {
                progress.status.record_delivery(count, clock::now());
                progress.is_dirty = true;
            });
        }
        if matches!(sent, Ok(()) | Err(SinkError::Rejected(_))) {
            self.recycle(sink);
            // A destination that rejects is reachable, so other shards do not wait for it.
            let was_unavailable = self.limiter.clear_backoff();
            if count > 0 && (self.is_rejecting.take() || was_unavailable) {
                info!(
                    route = self.name,
                    tenant = self.tenant.0,
                    destination = self.to,
                    "the route's destination accepts records again"
                );
            }
        }
        sent
    }

    /// The destination is unavailable: all shards of this route back off.
    pub fn failed(&self, permit: &RouteSendPermit, reason: &str, retry_after: Option<Duration>) {
        self.metrics.failures.increment(1);
        if self.limiter.failed(permit, retry_after) {
            warn!(
                route = self.name,
                tenant = self.tenant.0,
                destination = self.to,
                reason,
                "failed to deliver to the route's destination; records remain in the feed"
            );
        }
    }

    pub fn close_idle_connections(&self) {
        self.idle.borrow_mut().iter_mut().for_each(Sink::close_idle);
    }

    fn take_sink(&self) -> Sink {
        // The worker of an idle route may not have closed expired connections yet.
        self.close_idle_connections();
        let idle = self.idle.borrow_mut().pop();
        idle.unwrap_or_else(|| self.sink_factory.create_sink())
    }

    /// Returns a sink to the idle pool.
    fn recycle(&self, sink: Sink) {
        let mut idle = self.idle.borrow_mut();
        if idle.len() < IDLE_MAX {
            idle.push(sink);
        }
    }

    /// Updates the lag and blocked-shard gauges.
    pub fn report_lag(&self) {
        let offsets = self.offsets.borrow();
        let lag: u64 = offsets.values().map(RouteOffset::lag).sum();
        self.metrics.lag.set(lag as f64);
        let blocked = offsets
            .values()
            .filter(|progress| progress.status.error.is_some() && progress.next < progress.end);
        self.metrics.blocked.set(blocked.count() as f64);
    }
}
