//! This node's table of fault leases: installs, renews, heals and expires them, and tracks which subsystems have active
//! faults.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use actor_types::id::NodeId;
use actor_types::time::Clock;
use tokio::sync::watch;

use super::clock::ClockSkew;
use super::kind::{FaultArea, NodeFault, PeerSelector};
use super::lease::{EndedLeaseView, Lease, LeaseView};
use super::link::PeerLinkFaults;
use super::machine;
use super::parse::{InvalidFault, LeaseRequest};

/// Maximum number of active leases.
pub const LEASES_MAX: usize = 64;
/// Number of ended leases retained for display.
pub const ENDED_MAX: usize = 64;
/// Allowed lease TTL.
pub const TTL_MS: RangeInclusive<u64> = 100..=600_000;
const ID_BYTES_MAX: usize = 64;
/// How often a blocked thread rechecks its lease.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The reason a lease could not be installed.
#[derive(Debug, thiserror::Error)]
pub enum LeaseInstallError {
    #[error("this node's configuration does not allow drills")]
    NotAllowed,
    #[error("the limit of {LEASES_MAX} fault leases is reached")]
    Full,
    #[error(transparent)]
    Bad(#[from] InvalidFault),
}

/// The fault table, shared by all components that support fault injection.
pub struct Faults {
    node: NodeId,
    allowed: bool,
    /// The machine's clock, unaffected by faults.
    clock: Arc<dyn Clock>,
    /// Bit set of the areas that have an active lease.
    areas: AtomicU8,
    table: Mutex<LeaseTable>,
    /// Wakes blocked threads when a lease ends.
    ended: Condvar,
    changes: watch::Sender<u64>,
}

#[derive(Default)]
pub(super) struct LeaseTable {
    leases: BTreeMap<String, Arc<Lease>>,
    past: VecDeque<EndedLease>,
    pub(super) skew: ClockSkew,
    /// Planted bug: leases that are reported as ended but remain in effect.
    #[cfg(feature = "planted")]
    stuck: Vec<Arc<Lease>>,
}

struct EndedLease {
    lease: Arc<Lease>,
    reason: &'static str,
    ended_ms: u64,
}

impl Faults {
    /// `allowed` controls whether leases may be installed.
    pub fn new(node: NodeId, allowed: bool, clock: Arc<dyn Clock>) -> Arc<Self> {
        Arc::new(Self {
            node,
            allowed,
            clock,
            areas: AtomicU8::new(0),
            table: Mutex::default(),
            ended: Condvar::new(),
            changes: watch::Sender::new(0),
        })
    }

    pub fn allowed(&self) -> bool {
        self.allowed
    }

    pub fn node(&self) -> NodeId {
        self.node
    }

    /// The link faults for one peer, for use by the transport.
    pub fn link_faults(self: &Arc<Self>, peer: NodeId) -> PeerLinkFaults {
        PeerLinkFaults::new(self.clone(), peer)
    }

    /// Installs a lease. An existing lease with the same id is renewed if the fault is equal, and replaced otherwise.
    ///
    /// # Errors
    /// See [`LeaseInstallError`]. Nothing is changed on error.
    pub fn install(self: &Arc<Self>, id: &str, request: LeaseRequest) -> Result<LeaseView, LeaseInstallError> {
        if !self.allowed {
            return Err(LeaseInstallError::NotAllowed);
        }
        self.check(id, &request)?;
        let LeaseRequest { fault, ttl_ms, seed } = request;
        let mut table = self.lock();
        let now_ms = self.now_ms();
        self.expire_in(&mut table, now_ms);
        let ends_ms = now_ms + ttl_ms;
        let known = table.leases.get(id).cloned();
        if let Some(lease) = known.as_ref().filter(|known| known.fault == fault) {
            lease.renew(ends_ms);
            let view = lease.view(now_ms);
            drop(table);
            tracing::warn!(target: "audit", lease = id, kind = view.kind, ttl_ms, "fault lease renewed");
            self.notify_changed();
            return Ok(view);
        }
        if known.is_none() && table.leases.len() >= LEASES_MAX {
            return Err(LeaseInstallError::Full);
        }
        if known.is_some() {
            self.end(&mut table, id, "healed", now_ms);
        }
        let lease = Arc::new(Lease::new(id, fault, seed, (now_ms, ends_ms)));
        table.skew.on_lease_start(&lease, &*self.clock);
        table.leases.insert(id.to_owned(), lease.clone());
        self.update_areas(&table);
        drop(table);
        tracing::warn!(target: "audit", lease = id, fault = ?lease.fault, ttl_ms, seed = lease.seed, "fault lease installed");
        machine::start(self, &lease);
        self.notify_changed();
        Ok(lease.view(now_ms))
    }

    fn check(&self, id: &str, request: &LeaseRequest) -> Result<(), InvalidFault> {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
        if id.is_empty() || id.len() > ID_BYTES_MAX || !id.chars().all(is_allowed) {
            return Err(InvalidFault {
                key: "id".into(),
                reason: format!("{id:?} is invalid; use 1 to {ID_BYTES_MAX} letters, digits, '.', '_' or '-'"),
            });
        }
        if self.peers_of(&request.fault) == Some(PeerSelector::One(self.node)) {
            return Err(InvalidFault {
                key: "fault.peer".into(),
                reason: format!("{} is this node; specify a different peer", self.node),
            });
        }
        Ok(())
    }

    fn peers_of(&self, fault: &NodeFault) -> Option<PeerSelector> {
        match fault {
            NodeFault::LinkDrop { peer, .. }
            | NodeFault::LinkCut { peer }
            | NodeFault::LinkLatency { peer, .. }
            | NodeFault::LinkDuplicate { peer, .. }
            | NodeFault::LinkReorder { peer, .. }
            | NodeFault::LinkCorrupt { peer, .. }
            | NodeFault::LinkBandwidth { peer, .. }
            | NodeFault::LinkReset { peer, .. }
            | NodeFault::LinkHalfOpen { peer } => Some(*peer),
            _ => None,
        }
    }

    /// Ends a lease and returns whether it existed.
    pub fn heal(&self, id: &str) -> bool {
        let mut table = self.lock();
        let now_ms = self.now_ms();
        self.expire_in(&mut table, now_ms);
        let healed = self.end(&mut table, id, "healed", now_ms);
        self.update_areas(&table);
        drop(table);
        self.notify_changed();
        healed
    }

    /// Ends all leases and returns their number.
    pub fn heal_all(&self) -> usize {
        let mut table = self.lock();
        let now_ms = self.now_ms();
        self.expire_in(&mut table, now_ms);
        let ids: Vec<String> = table.leases.keys().cloned().collect();
        for id in &ids {
            self.end(&mut table, id, "healed", now_ms);
        }
        self.update_areas(&table);
        drop(table);
        self.notify_changed();
        ids.len()
    }

    pub fn leases(&self) -> Vec<LeaseView> {
        self.expire();
        let (table, now_ms) = (self.lock(), self.now_ms());
        table.leases.values().map(|lease| lease.view(now_ms)).collect()
    }

    /// Recently ended leases, oldest first.
    pub fn past(&self) -> Vec<EndedLeaseView> {
        self.expire();
        let (table, now_ms) = (self.lock(), self.now_ms());
        let view = |past: &EndedLease| EndedLeaseView {
            id: past.lease.id.clone(),
            kind: past.lease.fault.kind(),
            fault: past.lease.fault.clone(),
            seed: past.lease.seed,
            reason: past.reason,
            ended_ms_ago: now_ms.saturating_sub(past.ended_ms),
            hits: past.lease.hits(),
        };
        table.past.iter().map(view).collect()
    }

    /// Removes and logs expired leases, which are already inactive. Returns the time until the next expiry.
    pub fn expire(&self) -> Option<Duration> {
        let mut table = self.lock();
        let now_ms = self.now_ms();
        if self.expire_in(&mut table, now_ms) {
            self.update_areas(&table);
            self.notify_changed();
        }
        let next = table.leases.values().map(|lease| lease.ends_ms()).min();
        next.map(|ends_ms| Duration::from_millis(ends_ms.saturating_sub(now_ms)))
    }

    /// Expires leases on time for as long as the future is polled.
    pub async fn run_expiry(self: Arc<Self>) {
        let mut changes = self.changes.subscribe();
        loop {
            changes.borrow_and_update();
            let next = self.expire();
            let wait = async {
                match next {
                    Some(next) => tokio::time::sleep(next.max(Duration::from_millis(1))).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                changed = changes.changed() => if changed.is_err() { return },
                () = wait => {}
            }
        }
    }

    /// Whether `area` has faults and must consult the table.
    pub(super) fn has_faults(&self, area: FaultArea) -> bool {
        self.areas.load(Ordering::Relaxed) & area as u8 != 0
    }

    /// The active leases that `pick` selects, sorted by id.
    pub(super) fn active_leases<T>(&self, pick: impl Fn(&NodeFault) -> Option<T>) -> Vec<(Arc<Lease>, T)> {
        let (table, now_ms) = (self.lock(), self.now_ms());
        let active_leases = table.all().filter(|lease| table.is_active(lease, now_ms));
        active_leases
            .filter_map(|lease| Some((lease.clone(), pick(&lease.fault)?)))
            .collect()
    }

    pub(super) fn is_lease_active(&self, lease: &Arc<Lease>) -> bool {
        self.lock().is_active(lease, self.now_ms())
    }

    /// Blocks this thread until `lease` ends or `time` has elapsed.
    pub(super) fn block_while_active(&self, lease: &Arc<Lease>, time: Option<Duration>) {
        let started_ms = self.now_ms();
        let until_ms = time.map_or(u64::MAX, |time| started_ms + time.as_millis() as u64);
        let mut table = self.lock();
        loop {
            let now_ms = self.now_ms();
            if now_ms >= until_ms || !table.is_active(lease, now_ms) {
                return;
            }
            let left = Duration::from_millis(until_ms - now_ms).min(POLL_INTERVAL);
            table = self
                .ended
                .wait_timeout(table, left)
                .unwrap_or_else(PoisonError::into_inner)
                .0;
        }
    }

    /// Signals whenever a lease starts or ends.
    pub(super) fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.clock.monotonic_ms()
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, LeaseTable> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn expire_in(&self, table: &mut LeaseTable, now_ms: u64) -> bool {
        let is_expired = |lease: &Arc<Lease>| lease.ends_ms() <= now_ms;
        let ids: Vec<String> = table
            .leases
            .values()
            .filter(|l| is_expired(l))
            .map(|l| l.id.clone())
            .collect();
        for id in &ids {
            self.end(table, id, "expired", now_ms);
        }
        !ids.is_empty()
    }

    fn end(&self, table: &mut LeaseTable, id: &str, reason: &'static str, now_ms: u64) -> bool {
        let Some(lease) = table.leases.remove(id) else {
            return false;
        };
        if !table.sticks(&lease) {
            lease.heal();
            table.skew.on_lease_end(&lease, now_ms);
        }
        tracing::warn!(target: "audit", lease = id, kind = lease.fault.kind(), reason, hits = lease.hits(), "fault lease ended");
        if table.past.len() >= ENDED_MAX {
            table.past.pop_front();
        }
        table.past.push_back(EndedLease {
            lease,
            reason,
            ended_ms: now_ms,
        });
        true
    }

    fn update_areas(&self, table: &LeaseTable) {
        let drifts = if table.skew.drifts { FaultArea::Drift as u8 } else { 0 };
        let areas = table
            .all()
            .fold(drifts, |areas, lease| areas | lease.fault.area() as u8);
        self.areas.store(areas, Ordering::Relaxed);
        metrics::gauge!("holdfast_chaos_leases").set(table.leases.len() as f64);
    }

    fn notify_changed(&self) {
        self.changes.send_modify(|changes| *changes += 1);
        self.ended.notify_all();
    }
}

impl LeaseTable {
    #[cfg(not(feature = "planted"))]
    fn all(&self) -> impl Iterator<Item = &Arc<Lease>> {
        self.leases.values()
    }

    #[cfg(not(feature = "planted"))]
    #[allow(clippy::unused_self)]
    fn sticks(&mut self, _: &Arc<Lease>) -> bool {
        false
    }

    #[cfg(feature = "planted")]
    fn all(&self) -> impl Iterator<Item = &Arc<Lease>> {
        self.leases.values().chain(&self.stuck)
    }

    #[cfg(feature = "planted")]
    fn sticks(&mut self, lease: &Arc<Lease>) -> bool {
        let sticks = actor_types::planted::is(actor_types::planted::Planted::LeaseNotHealed);
        if sticks {
            self.stuck.push(lease.clone());
        }
        sticks
    }

    pub(super) fn clock_leases(&self) -> impl Iterator<Item = &Arc<Lease>> {
        self.all().filter(|lease| lease.fault.area() == FaultArea::Clock)
    }

    #[allow(clippy::unused_self)]
    pub(super) fn is_active(&self, lease: &Arc<Lease>, now_ms: u64) -> bool {
        #[cfg(feature = "planted")]
        if self.stuck.iter().any(|stuck| Arc::ptr_eq(stuck, lease)) {
            return true;
        }
        lease.is_active(now_ms)
    }
}
