//! One route on this node: what its carriers share.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actors::expr::Expr;
use actors::feed::{FeedId, Topic};
use actors::id::{ShardId, TenantId};
use cluster::api::{FeedFrom, FeedGroupKey, RouteKey};
use metrics::{Counter, Gauge};
use node_base::backend::Backend;
use node_base::clock;
use node_base::observe::metrics::names;
use node_base::route::{Begin, Told};
use tokio::time::Instant;
use tracing::{info, warn};

use super::batch::Batch;
use super::dead_letters::PendingReplays;
use super::outlet::{Failure, Outlet, Way};
use super::turn::{Turn, Turns};

/// Connections that are kept for the next batch.
const IDLE_MAX: usize = 4;

pub struct Route {
    pub tenant: TenantId,
    pub name: String,
    /// Of its definition.
    pub revision: u64,
    pub topic: Topic,
    pub condition: Option<Expr>,
    pub begin: Begin,
    /// The destination's name.
    pub to: String,
    pub way: Way,
    pub turns: Turns,
    pub backend: Arc<dyn Backend>,
    pub figures: Figures,
    /// Those that this node looks after.
    pub places: RefCell<BTreeMap<ShardId, Place>>,
    pub idle: RefCell<Vec<Outlet>>,
    /// When the latest request that the destination accepted was started.
    pub accepted_at: Cell<Option<Instant>>,
    /// The destination rejects every record, and this was logged.
    pub is_rejecting: Cell<bool>,
    pub replays: PendingReplays,
}

/// How far one shard's records have come.
#[derive(Clone, Debug, Default)]
pub struct Place {
    /// The record that comes next.
    pub next: u64,
    /// Where the feed ended when somebody last looked.
    pub end: u64,
    /// Offsets before `end` that restores have skipped, as last measured.
    pub gaps: u64,
    pub told: Told,
    /// The group says something else.
    pub is_changed: bool,
}

impl Place {
    /// Records that the route has not read. Gaps that no longer fit before the end have been passed.
    fn lag(&self) -> u64 {
        let distance = self.end.saturating_sub(self.next);
        distance.checked_sub(self.gaps).unwrap_or(distance)
    }
}

pub struct Figures {
    pub sent: Counter,
    pub missed: Counter,
    pub refused: Counter,
    pub unevaluated: Counter,
    pub unstored: Counter,
    pub failures: Counter,
    pub blocked: Gauge,
    pub behind: Gauge,
}

impl Figures {
    pub fn of(tenant: &str, route: &str) -> Self {
        let labels = [("tenant", tenant.to_owned()), ("route", route.to_owned())];
        let records = |outcome: &'static str| {
            let [tenant, route] = labels.clone();
            metrics::counter!(names::ROUTE_RECORDS, &[tenant, route, ("outcome", outcome.to_owned())])
        };
        Self {
            sent: records("sent"),
            missed: records("missed"),
            refused: records("refused"),
            unevaluated: records("unevaluated"),
            unstored: metrics::counter!(names::ROUTE_DEAD_LETTERS_UNSTORED, &labels),
            blocked: metrics::gauge!(names::ROUTE_BLOCKED_SHARDS, &labels),
            failures: metrics::counter!(names::ROUTE_FAILURES, &labels),
            behind: metrics::gauge!(names::ROUTE_BEHIND, &labels),
        }
    }
}

impl Route {
    pub fn group(&self) -> FeedGroupKey {
        node_base::route::group(self.tenant, &self.name)
    }

    pub fn key(&self) -> RouteKey {
        (self.tenant, self.name.clone())
    }

    pub fn feed(&self) -> FeedId {
        let (tenant, topic) = (self.tenant, self.topic);
        FeedId { tenant, topic }
    }

    /// Where a shard begins of which the group knows nothing.
    pub fn from(&self) -> FeedFrom {
        match self.begin {
            Begin::End => FeedFrom::End,
            Begin::Oldest => FeedFrom::Oldest,
        }
    }

    /// Changes what is known of a shard, if this node looks after it.
    pub fn change(&self, shard: ShardId, change: impl FnOnce(&mut Place)) {
        if let Some(place) = self.places.borrow_mut().get_mut(&shard) {
            change(place);
        }
    }

    pub fn next(&self, shard: ShardId) -> u64 {
        self.places.borrow().get(&shard).map_or(0, |place| place.next)
    }

    /// Where the shard's feed ended at the last read.
    pub fn end(&self, shard: ShardId) -> u64 {
        self.places.borrow().get(&shard).map_or(0, |place| place.end)
    }

    /// Sends a batch and counts the records that the destination accepts.
    ///
    /// # Errors
    /// As [`Outlet::send`].
    pub async fn deliver(&self, shard: ShardId, batch: &mut Batch) -> Result<(), Failure> {
        let (started, pending, mut outlet) = (Instant::now(), batch.waiting().count(), self.outlet());
        let sent = outlet.send(batch).await;
        let left = if sent.is_ok() { 0 } else { batch.waiting().count() };
        let count = (pending - left) as u64;
        if count > 0 {
            self.accepted_at.set(self.accepted_at.get().max(Some(started)));
            self.figures.sent.increment(count);
            self.change(shard, |place| {
                place.told.took(count, clock::now());
                place.is_changed = true;
            });
        }
        if matches!(sent, Ok(()) | Err(Failure::Refused(_))) {
            self.keep(outlet);
            // A destination that rejects is reachable, so other shards do not wait for it.
            let was_unavailable = self.turns.is_well();
            if count > 0 && (self.is_rejecting.take() || was_unavailable) {
                info!(
                    route = self.name,
                    tenant = self.tenant.0,
                    destination = self.to,
                    "the route's destination takes records again"
                );
            }
        }
        sent
    }

    /// The destination is unavailable: all shards of this route back off.
    pub fn failed(&self, turn: &Turn, reason: &str, retry_after: Option<Duration>) {
        self.figures.failures.increment(1);
        if self.turns.failed(turn, retry_after) {
            warn!(
                route = self.name,
                tenant = self.tenant.0,
                destination = self.to,
                reason,
                "the route's destination takes nothing; records wait in the feed"
            );
        }
    }

    pub fn close_idle_connections(&self) {
        self.idle.borrow_mut().iter_mut().for_each(Outlet::close_idle);
    }

    fn outlet(&self) -> Outlet {
        let idle = self.idle.borrow_mut().pop();
        idle.unwrap_or_else(|| self.way.outlet())
    }

    /// For the next batch.
    fn keep(&self, outlet: Outlet) {
        let mut idle = self.idle.borrow_mut();
        if idle.len() < IDLE_MAX {
            idle.push(outlet);
        }
    }

    /// Tells the metrics how many records are still to be looked at.
    pub fn tell_behind(&self) {
        let places = self.places.borrow();
        let behind: u64 = places.values().map(Place::lag).sum();
        self.figures.behind.set(behind as f64);
        let blocked = places
            .values()
            .filter(|place| place.told.error.is_some() && place.next < place.end);
        self.figures.blocked.set(blocked.count() as f64);
    }
}
