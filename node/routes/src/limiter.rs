//! Limits the batches in flight, so that an unavailable destination delays only its own route.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use actors::id::TenantId;
use cluster::catalog::Tenants;
use cluster::quota::{Resource, TenantPermit, TenantPool};
use tokio::sync::{watch, OwnedMutexGuard, OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep_until, Instant};

use super::backoff::DestinationBackoff;

/// Maximum batches in flight from this node.
pub const BATCHES_MAX: usize = 32;
/// Additional limit for retries to destinations that failed last time.
pub const RETRIES_MAX: usize = 16;
/// Maximum batches of one route in flight from this node.
const PER_ROUTE_MAX: usize = 4;

/// Shared by all routes of a node.
#[derive(Clone)]
pub struct RouteCapacity {
    batches: RouteBatchSlots,
    retries: RouteBatchSlots,
}

impl RouteCapacity {
    pub fn new(tenants: &watch::Receiver<Arc<Tenants>>) -> Self {
        let slots = |limit| RouteBatchSlots {
            all: Arc::new(Semaphore::new(limit)),
            shares: TenantPool::new(Resource::RouteBatches, limit, tenants.clone()),
        };
        Self {
            batches: slots(BATCHES_MAX),
            retries: slots(RETRIES_MAX),
        }
    }
}

/// A node-wide limit, of which each tenant has a share.
#[derive(Clone)]
struct RouteBatchSlots {
    all: Arc<Semaphore>,
    shares: Arc<TenantPool>,
}

impl RouteBatchSlots {
    async fn acquire(&self, tenant: TenantId) -> (TenantPermit, OwnedSemaphorePermit) {
        let share = self.shares.acquire(tenant, 1).await;
        (share, permit(&self.all).await)
    }
}

/// Limits the batches of one route and applies its backoff.
pub struct RouteLimiter {
    capacity: RouteCapacity,
    tenant: TenantId,
    route_slots: Arc<Semaphore>,
    /// The holder tests whether the destination has recovered.
    retry: Arc<tokio::sync::Mutex<()>>,
    backoff: Cell<Option<DestinationBackoff>>,
}

/// Permits reading and sending one batch.
pub struct RouteSendPermit {
    _node_permit: (TenantPermit, OwnedSemaphorePermit),
    _route_permit: Option<OwnedSemaphorePermit>,
    retry: Option<OwnedMutexGuard<()>>,
}

impl RouteLimiter {
    pub fn new(capacity: RouteCapacity, tenant: TenantId) -> Self {
        Self {
            capacity,
            tenant,
            route_slots: Arc::new(Semaphore::new(PER_ROUTE_MAX)),
            retry: Arc::default(),
            backoff: Cell::new(None),
        }
    }

    pub async fn acquire(&self) -> RouteSendPermit {
        loop {
            if self.backoff.get().is_none() {
                let route_slots = permit(&self.route_slots).await;
                let capacity = self.capacity.batches.acquire(self.tenant).await;
                if self.backoff.get().is_none() {
                    return RouteSendPermit {
                        _node_permit: capacity,
                        _route_permit: Some(route_slots),
                        retry: None,
                    };
                }
            }
            let retry = self.retry.clone().lock_owned().await;
            let Some(backoff) = self.backoff.get() else { continue };
            sleep_until(backoff.until).await;
            return RouteSendPermit {
                _node_permit: self.capacity.retries.acquire(self.tenant).await,
                _route_permit: None,
                retry: Some(retry),
            };
        }
    }

    /// Clears the backoff after a success. Returns whether the destination was unavailable.
    pub fn clear_backoff(&self) -> bool {
        self.backoff.take().is_some()
    }

    /// Records a failure, with the retry delay that the destination requested. Returns whether it is the first.
    pub fn failed(&self, turn: &RouteSendPermit, retry_after: Option<Duration>) -> bool {
        let is_first = self.backoff.get().is_none();
        // Concurrent batches fail together, which counts as one failure.
        if turn.retry.is_none() && !is_first {
            return false;
        }
        let backoff =
            DestinationBackoff::after_failure(self.backoff.get(), Instant::now(), retry_after, rand::random());
        self.backoff.set(Some(backoff));
        is_first
    }
}

async fn permit(semaphore: &Arc<Semaphore>) -> OwnedSemaphorePermit {
    let permit = semaphore.clone().acquire_owned().await;
    permit.expect("the semaphore is never closed")
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[actix_rt::test]
    async fn slow_routes_of_one_tenant_leave_slots_for_another() {
        let create = cluster::catalog::TenantChange::Create {
            name: "quiet".to_owned(),
            settings: Default::default(),
            at: Default::default(),
        };
        let tenants = Tenants::default().with_change(&create).unwrap();
        let quiet = tenants.by_name("quiet").unwrap().id;
        let capacity = RouteCapacity::new(&watch::channel(Arc::new(tenants)).1);
        let send = |tenant| RouteLimiter::new(capacity.clone(), tenant).acquire().now_or_never();
        let slow: Vec<RouteSendPermit> = std::iter::from_fn(|| send(TenantId::DEFAULT)).collect();
        assert_eq!(slow.len(), BATCHES_MAX * 3 / 4);
        assert!(send(quiet).is_some());
    }

    #[actix_rt::test]
    async fn failing_destination_does_not_block_others() {
        let capacity = RouteCapacity::new(&watch::channel(Arc::default()).1);
        let [failing, healthy] = [(); 2].map(|()| RouteLimiter::new(capacity.clone(), TenantId::DEFAULT));
        let turns: Vec<RouteSendPermit> =
            futures::future::join_all((0..PER_ROUTE_MAX).map(|_| failing.acquire())).await;
        assert!(
            failing.acquire().now_or_never().is_none(),
            "the per-route limit applies"
        );
        assert_eq!(turns.iter().filter(|turn| failing.failed(turn, None)).count(), 1);
        drop(turns);
        assert!(failing.acquire().now_or_never().is_none(), "the route backs off");
        let retry = failing.acquire().await;
        assert!(
            failing.acquire().now_or_never().is_none(),
            "only one retry is in flight"
        );
        assert!(healthy.acquire().now_or_never().is_some());
        assert!(failing.clear_backoff() && !failing.clear_backoff());
        drop(retry);
        assert!(failing.acquire().now_or_never().is_some());
    }
}
