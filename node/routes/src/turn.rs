//! Whose turn it is to send: a bounded number of batches is on its way, and a destination that takes nothing holds up
//! its own route only.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use actors::id::TenantId;
use cluster::catalog::Tenants;
use cluster::quota::{Resource, TenantPermit, TenantPool};
use tokio::sync::{watch, OwnedMutexGuard, OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep_until, Instant};

use super::trouble::Trouble;

/// Batches on their way from this node.
pub const BATCHES_MAX: usize = 32;
/// Beside those: batches to destinations that took nothing the last time.
pub const TRIALS_MAX: usize = 16;
/// Batches of one route on their way from this node.
const OF_ROUTE_MAX: usize = 4;

/// Shared by all routes of a node.
#[derive(Clone)]
pub struct Room {
    batches: Slots,
    trials: Slots,
}

impl Room {
    pub fn new(tenants: &watch::Receiver<Arc<Tenants>>) -> Self {
        let slots = |limit| Slots {
            all: Arc::new(Semaphore::new(limit)),
            shares: TenantPool::new(Resource::RouteBatches, limit, tenants.clone()),
        };
        Self {
            batches: slots(BATCHES_MAX),
            trials: slots(TRIALS_MAX),
        }
    }
}

/// A limit of the node, of which each tenant has a share.
#[derive(Clone)]
struct Slots {
    all: Arc<Semaphore>,
    shares: Arc<TenantPool>,
}

impl Slots {
    async fn acquire(&self, tenant: TenantId) -> (TenantPermit, OwnedSemaphorePermit) {
        let share = self.shares.acquire(tenant, 1).await;
        (share, permit(&self.all).await)
    }
}

/// The turns of one route.
pub struct Turns {
    room: Room,
    tenant: TenantId,
    own: Arc<Semaphore>,
    /// Who has it tries whether the destination is back.
    trial: Arc<tokio::sync::Mutex<()>>,
    trouble: Cell<Option<Trouble>>,
}

/// One batch may be read and sent while this is held.
pub struct Turn {
    _room: (TenantPermit, OwnedSemaphorePermit),
    _own: Option<OwnedSemaphorePermit>,
    trial: Option<OwnedMutexGuard<()>>,
}

impl Turns {
    pub fn new(room: Room, tenant: TenantId) -> Self {
        Self {
            room,
            tenant,
            own: Arc::new(Semaphore::new(OF_ROUTE_MAX)),
            trial: Arc::default(),
            trouble: Cell::new(None),
        }
    }

    pub async fn next(&self) -> Turn {
        loop {
            if self.trouble.get().is_none() {
                let own = permit(&self.own).await;
                let room = self.room.batches.acquire(self.tenant).await;
                if self.trouble.get().is_none() {
                    return Turn {
                        _room: room,
                        _own: Some(own),
                        trial: None,
                    };
                }
            }
            let trial = self.trial.clone().lock_owned().await;
            let Some(trouble) = self.trouble.get() else { continue };
            sleep_until(trouble.until).await;
            return Turn {
                _room: self.room.trials.acquire(self.tenant).await,
                _own: None,
                trial: Some(trial),
            };
        }
    }

    /// The destination took something; says whether that is news.
    pub fn is_well(&self) -> bool {
        self.trouble.take().is_some()
    }

    /// It took nothing, and wants to be left alone for so long, if it says. Returns whether that is news.
    pub fn failed(&self, turn: &Turn, wished: Option<Duration>) -> bool {
        let is_news = self.trouble.get().is_none();
        // Batches that were on their way together fail together, which counts once.
        if turn.trial.is_none() && !is_news {
            return false;
        }
        let trouble = Trouble::after(self.trouble.get(), Instant::now(), wished, rand::random());
        self.trouble.set(Some(trouble));
        is_news
    }
}

async fn permit(of: &Arc<Semaphore>) -> OwnedSemaphorePermit {
    let permit = of.clone().acquire_owned().await;
    permit.expect("nobody closes it")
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
        let tenants = Tenants::default().changed(&create).unwrap();
        let quiet = tenants.named("quiet").unwrap().id;
        let room = Room::new(&watch::channel(Arc::new(tenants)).1);
        let send = |tenant| Turns::new(room.clone(), tenant).next().now_or_never();
        let slow: Vec<Turn> = std::iter::from_fn(|| send(TenantId::DEFAULT)).collect();
        assert_eq!(slow.len(), BATCHES_MAX * 3 / 4);
        assert!(send(quiet).is_some());
    }

    #[actix_rt::test]
    async fn one_destination_in_trouble_holds_up_no_other() {
        let room = Room::new(&watch::channel(Arc::default()).1);
        let [away, well] = [(); 2].map(|()| Turns::new(room.clone(), TenantId::DEFAULT));
        let turns: Vec<Turn> = futures::future::join_all((0..OF_ROUTE_MAX).map(|_| away.next())).await;
        assert!(away.next().now_or_never().is_none(), "a route has its share");
        assert_eq!(turns.iter().filter(|turn| away.failed(turn, None)).count(), 1);
        drop(turns);
        assert!(away.next().now_or_never().is_none(), "it is left alone");
        let trial = away.next().await;
        assert!(away.next().now_or_never().is_none(), "one tries for all");
        assert!(well.next().now_or_never().is_some());
        assert!(away.is_well() && !away.is_well());
        drop(trial);
        assert!(away.next().now_or_never().is_some());
    }
}
