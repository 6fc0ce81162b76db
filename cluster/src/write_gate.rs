//! Whether this node may accept writes for a replicated tenant (`docs/internals/adr/0096`).
//!
//! Holds the state only. The policy installer supplies the catalog's view, and the stamp service the leases. Roles are
//! also enforced when a log entry is applied; only leases depend on this node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use actors::id::TenantId;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::catalog::stamps::{ReplicationPhase, Stamps, TenantReplication};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteAccess {
    Open,
    /// Open until the lease expires. It must be checked again before a write is acknowledged.
    Leased,
    /// A change of role is in progress, and writes are retried.
    Paused,
    Closed,
}

/// A confirmation by the standby or the witness that this stamp is active in `epoch`. Without a witness it does not
/// expire.
#[derive(Clone, Copy, Debug)]
struct Lease {
    epoch: u64,
    until: Instant,
}

#[derive(Default)]
struct GateState {
    stamps: Arc<Stamps>,
    /// The first version that this process knew to be current. Later confirmations are not from before an outage.
    first_version: Option<u64>,
    leases: BTreeMap<TenantId, Lease>,
    /// The tenants that the installed rules and jobs skip.
    inactive: BTreeSet<TenantId>,
}

impl GateState {
    fn access(&self, tenant: TenantId) -> WriteAccess {
        let Some(record) = self.stamps.tenants.get(&tenant) else {
            return WriteAccess::Open;
        };
        match record.phase {
            ReplicationPhase::Unreplicated => WriteAccess::Open,
            ReplicationPhase::Active if record.is_detached() => WriteAccess::Closed,
            ReplicationPhase::Active if record.needs_lease() => match self.lease(tenant, record) {
                Some(lease) if Instant::now() < lease.until => WriteAccess::Leased,
                #[cfg(feature = "planted")]
                Some(_) if actors::planted::is(actors::planted::Planted::StampLeaseIgnored) => WriteAccess::Leased,
                None if self.is_recent(record) => WriteAccess::Paused,
                _ => WriteAccess::Closed,
            },
            ReplicationPhase::Active if self.is_confirmed(tenant, record) => WriteAccess::Open,
            phase if phase.is_transient() => WriteAccess::Paused,
            _ => WriteAccess::Closed,
        }
    }

    fn lease(&self, tenant: TenantId, record: &TenantReplication) -> Option<&Lease> {
        self.leases.get(&tenant).filter(|lease| lease.epoch == record.epoch)
    }

    fn is_recent(&self, record: &TenantReplication) -> bool {
        self.first_version
            .is_some_and(|first| record.confirmed_revision > first)
    }

    fn is_confirmed(&self, tenant: TenantId, record: &TenantReplication) -> bool {
        self.is_recent(record) || self.lease(tenant, record).is_some()
    }

    fn inactive(&self) -> BTreeSet<TenantId> {
        let tenants = self.stamps.tenants.keys().copied();
        tenants
            .filter(|tenant| matches!(self.access(*tenant), WriteAccess::Paused | WriteAccess::Closed))
            .collect()
    }
}

#[derive(Default)]
pub struct WriteGate {
    /// Spares clusters without replicated tenants the lock.
    is_used: AtomicBool,
    state: Mutex<GateState>,
    outdated: Notify,
}

impl WriteGate {
    pub fn access(&self, tenant: TenantId) -> WriteAccess {
        if !self.is_used.load(Ordering::Acquire) {
            return WriteAccess::Open;
        }
        let state = self.lock();
        match state.access(tenant) {
            // Its rules would miss the writes.
            WriteAccess::Open | WriteAccess::Leased if state.inactive.contains(&tenant) => WriteAccess::Paused,
            access => access,
        }
    }

    /// Whether the role and the lease permit writes.
    pub fn is_open(&self, tenant: TenantId) -> bool {
        !self.is_used.load(Ordering::Acquire)
            || matches!(self.lock().access(tenant), WriteAccess::Open | WriteAccess::Leased)
    }

    /// Adopts the catalog's state, and calls `install` with the tenants that accept no writes.
    pub fn install(&self, stamps: Arc<Stamps>, is_current: bool, install: impl FnOnce(&BTreeSet<TenantId>)) {
        let inactive = {
            let mut state = self.lock();
            state.first_version = state.first_version.or(is_current.then_some(stamps.version));
            state.leases.retain(|tenant, _| stamps.tenants.contains_key(tenant));
            self.is_used.fetch_or(!stamps.tenants.is_empty(), Ordering::AcqRel);
            state.stamps = stamps;
            let inactive = state.inactive();
            state.inactive.extend(&inactive);
            inactive
        };
        install(&inactive);
        self.lock().inactive = inactive;
    }

    /// Waits until leases have changed what [`Self::install`] would pass on.
    pub async fn outdated(&self) {
        self.outdated.notified().await;
    }

    /// Adds leases, each with its epoch and its duration from `requested` on, and notices those that have expired.
    pub fn renew(&self, requested: Instant, leases: impl IntoIterator<Item = (TenantId, u64, Duration)>) {
        let mut state = self.lock();
        for (tenant, epoch, duration) in leases {
            let until = requested + duration;
            if state
                .leases
                .get(&tenant)
                .is_none_or(|known| (known.epoch, known.until) < (epoch, until))
            {
                state.leases.insert(tenant, Lease { epoch, until });
            }
        }
        if state.inactive() != state.inactive {
            self.outdated.notify_one();
        }
    }

    /// What this node knows, as another node passes it to [`Self::renew`].
    pub fn leases(&self) -> Vec<(TenantId, u64, Duration)> {
        let state = self.lock();
        let confirmed = state
            .stamps
            .tenants
            .iter()
            .filter(|(tenant, it)| state.is_confirmed(**tenant, it));
        let remaining = |lease: &Lease| lease.until.saturating_duration_since(Instant::now());
        let lease = |(tenant, record): (&TenantId, &TenantReplication)| {
            (
                *tenant,
                record.epoch,
                state.lease(*tenant, record).map(remaining).unwrap_or_default(),
            )
        };
        confirmed.map(lease).collect()
    }

    /// The rest of the tenant's lease in `epoch`; `None` if this node has never had one.
    pub fn remaining(&self, tenant: TenantId, epoch: u64) -> Option<Duration> {
        let lease = self
            .lock()
            .leases
            .get(&tenant)
            .copied()
            .filter(|lease| lease.epoch == epoch)?;
        Some(lease.until.saturating_duration_since(Instant::now()))
    }

    fn lock(&self) -> MutexGuard<'_, GateState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
