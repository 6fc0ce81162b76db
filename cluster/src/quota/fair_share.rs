//! Per-tenant shares of the limits that all tenants of a cluster or a node use together.
//!
//! Part of each limit is reserved in equal shares for the enabled tenants, and the rest is first come, first served.
//! Nothing is reserved for a temporary tenant, so that an idle test takes no capacity from the others.
//! This module only protects the reservations. The owner of a limit enforces the limit itself.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use actors::id::TenantId;
use tokio::sync::{watch, Notify};

use super::Resource;
use crate::catalog::Tenants;

/// A limit, and the part of it that is reserved for the tenants in equal shares.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SharedLimit {
    limit: u64,
    reserved: u64,
}

/// The request needs capacity that is reserved for other tenants. Reveals nothing about their usage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the tenant has used its share of {0}, and the rest is reserved for other tenants")]
pub struct ShareExceeded(pub &'static str);

impl SharedLimit {
    /// Half of the limit is reserved.
    pub fn new(limit: u64) -> Self {
        let reserved = limit / 2;
        Self { limit, reserved }
    }

    /// A quarter is reserved: for device connections, where one tenant often has most of the fleet.
    pub fn for_connections(limit: u64) -> Self {
        let reserved = limit / 4;
        Self { limit, reserved }
    }

    /// Whether this total usage leaves every reservation free, however it is distributed.
    pub fn is_uncontended(self, total: u64) -> bool {
        total <= self.limit - self.reserved
    }

    /// Whether `tenant` may use `amount` more. Counts rejections. `usage` may list a tenant several times.
    pub fn admit(
        self,
        resource: Resource,
        tenants: &Tenants,
        (tenant, amount): (TenantId, u64),
        usage: impl IntoIterator<Item = (TenantId, u64)>,
    ) -> bool {
        let is_admitted = self.admits(tenants, (tenant, amount), usage);
        if !is_admitted {
            resource.count_refusals(tenants, tenant, 1);
        }
        is_admitted
    }

    fn admits(
        self,
        tenants: &Tenants,
        (tenant, amount): (TenantId, u64),
        usage: impl IntoIterator<Item = (TenantId, u64)>,
    ) -> bool {
        let mut used = BTreeMap::from([(tenant, u128::from(amount))]);
        for (of, amount) in usage {
            *used.entry(of).or_default() += u128::from(amount);
        }
        let enabled = || {
            let ids = tenants.all().filter(|known| known.enabled).map(|known| known.id);
            ids.filter(move |id| *id == tenant || !id.is_temporary())
        };
        let count = enabled().count().max(1) as u128;
        let reserved = u128::from(self.reserved);
        if used[&tenant] <= reserved.div_ceil(count) {
            return true;
        }
        // Multiplied by `count`, because a reservation may be a fraction of one unit.
        let unused = |other| reserved.saturating_sub(used.get(&other).map_or(0, |used| used * count));
        let held_back: u128 = enabled().filter(|other| *other != tenant).map(unused).sum();
        let total: u128 = used.values().sum();
        held_back == 0 || total * count + held_back <= u128::from(self.limit) * count
    }
}

/// Tracks each tenant's usage of one node-local limit.
#[derive(Debug)]
pub struct TenantPool {
    resource: Resource,
    limit: SharedLimit,
    tenants: watch::Receiver<Arc<Tenants>>,
    usage: Mutex<BTreeMap<TenantId, u64>>,
    released: Notify,
    /// One queue for each tenant that has ever waited. A release wakes only the head of each.
    queues: Mutex<BTreeMap<TenantId, Arc<tokio::sync::Mutex<()>>>>,
}

/// Capacity that a tenant holds until this is dropped.
#[derive(Debug)]
pub struct TenantPermit {
    pool: Arc<TenantPool>,
    tenant: TenantId,
    amount: u64,
}

impl TenantPool {
    pub fn new(resource: Resource, limit: usize, tenants: watch::Receiver<Arc<Tenants>>) -> Arc<Self> {
        Arc::new(Self {
            resource,
            limit: SharedLimit::new(limit as u64),
            tenants,
            usage: Mutex::default(),
            released: Notify::new(),
            queues: Mutex::default(),
        })
    }

    /// `None`: the tenant has used its share. A tenant that holds nothing is always admitted, so that a small limit
    /// cannot lock it out.
    pub fn try_acquire(self: &Arc<Self>, tenant: TenantId, amount: usize) -> Option<TenantPermit> {
        let permit = self.attempt(tenant, amount);
        if permit.is_none() {
            self.resource.count_refusals(&self.tenants.borrow(), tenant, 1);
        }
        permit
    }

    /// Whether the tenant could acquire `amount` more. Acquires and counts nothing.
    pub fn has_headroom(&self, tenant: TenantId, amount: usize) -> bool {
        self.admits(&self.usage(), tenant, amount as u64)
    }

    fn admits(&self, usage: &BTreeMap<TenantId, u64>, tenant: TenantId, amount: u64) -> bool {
        !usage.contains_key(&tenant)
            || self.limit.is_uncontended(usage.values().sum::<u64>() + amount)
            || self.limit.admits(
                &self.tenants.borrow(),
                (tenant, amount),
                usage.iter().map(|(tenant, used)| (*tenant, *used)),
            )
    }

    fn attempt(self: &Arc<Self>, tenant: TenantId, amount: usize) -> Option<TenantPermit> {
        let amount = amount as u64;
        let mut usage = self.usage();
        if !self.admits(&usage, tenant, amount) {
            return None;
        }
        if amount > 0 {
            *usage.entry(tenant).or_default() += amount;
        }
        let pool = self.clone();
        Some(TenantPermit { pool, tenant, amount })
    }

    /// Waits until the tenant is within its share, first come, first served among the tenant's callers.
    pub async fn acquire(self: &Arc<Self>, tenant: TenantId, amount: usize) -> TenantPermit {
        let queue = self.queue(tenant);
        let _head = queue.lock().await;
        if let Some(permit) = self.try_acquire(tenant, amount) {
            return permit;
        }
        loop {
            // Created first, so that a release between the attempt and the wait is not missed.
            let released = self.released.notified();
            if let Some(permit) = self.attempt(tenant, amount) {
                return permit;
            }
            released.await;
        }
    }

    fn queue(&self, tenant: TenantId) -> Arc<tokio::sync::Mutex<()>> {
        let mut queues = self.queues.lock().unwrap_or_else(PoisonError::into_inner);
        if !queues.contains_key(&tenant) {
            queues.retain(|_, queue| Arc::strong_count(queue) > 1);
        }
        queues.entry(tenant).or_default().clone()
    }

    fn usage(&self) -> MutexGuard<'_, BTreeMap<TenantId, u64>> {
        self.usage.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl TenantPermit {
    pub fn tenant(&self) -> TenantId {
        self.tenant
    }

    /// Releases everything above `amount`.
    pub fn shrink_to(&mut self, amount: usize) {
        let surplus = self.amount.saturating_sub(amount as u64);
        if surplus == 0 {
            return;
        }
        self.amount -= surplus;
        let mut usage = self.pool.usage();
        match usage.get(&self.tenant).map_or(0, |used| used.saturating_sub(surplus)) {
            0 => usage.remove(&self.tenant),
            left => usage.insert(self.tenant, left),
        };
        drop(usage);
        self.pool.released.notify_waiters();
    }
}

impl Drop for TenantPermit {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}

#[cfg(test)]
mod tests {
    use actors::time::Timestamp;
    use futures::FutureExt as _;

    use super::*;
    use crate::catalog::{TenantChange, TenantSettings};

    /// The default tenant, then the enabled ones, then the disabled ones.
    fn tenants(enabled: usize, disabled: usize) -> Tenants {
        (1..enabled + disabled).fold(Tenants::default(), |tenants, number| {
            let create = TenantChange::Create {
                name: format!("t{number}"),
                settings: TenantSettings {
                    enabled: Some(number < enabled),
                    ..TenantSettings::default()
                },
                at: Timestamp(1),
            };
            tenants.with_change(&create).unwrap()
        })
    }

    /// The amount that each enabled tenant gets when they take as much as possible in turn.
    fn greedy(limit: SharedLimit, tenants: &Tenants) -> Vec<u64> {
        let mut usage: Vec<(TenantId, u64)> = Vec::new();
        for tenant in tenants.all().filter(|tenant| tenant.enabled) {
            usage.push((tenant.id, 0));
            while usage.iter().map(|(_, used)| used).sum::<u64>() < limit.limit
                && limit.admits(tenants, (tenant.id, 1), usage.iter().copied())
            {
                usage.last_mut().unwrap().1 += 1;
            }
        }
        usage.into_iter().map(|(_, used)| used).collect()
    }

    #[test]
    fn every_enabled_tenant_gets_its_reservation_and_a_single_tenant_the_whole_limit() {
        for (limit, enabled, disabled, expected) in [
            (SharedLimit::new(120), 1, 0, vec![120]),
            (SharedLimit::new(120), 1, 5, vec![120]),
            (SharedLimit::new(120), 2, 0, vec![90, 30]),
            (SharedLimit::new(120), 3, 2, vec![80, 20, 20]),
            (SharedLimit::new(4), 3, 0, vec![2, 1, 1]),
            (SharedLimit::for_connections(120), 3, 0, vec![100, 10, 10]),
        ] {
            assert_eq!(greedy(limit, &tenants(enabled, disabled)), expected, "{limit:?}");
        }
    }

    #[test]
    fn a_temporary_tenant_respects_reservations_and_has_none() {
        let tenants = tenants(1, 0).with_temporary("test-a", Timestamp(1)).unwrap();
        let (limit, test) = (SharedLimit::new(120), tenants.by_name("test-a").unwrap().id);
        assert!(limit.admits(&tenants, (TenantId::DEFAULT, 120), []));
        assert!(limit.admits(&tenants, (test, 90), []) && !limit.admits(&tenants, (test, 91), []));
    }

    #[test]
    fn a_tenant_above_its_share_does_not_block_the_reservation_of_a_new_one() {
        let (limit, tenants) = (SharedLimit::new(120), tenants(3, 0));
        let [old, new] = ["t1", "t2"].map(|name| tenants.by_name(name).unwrap().id);
        assert!(!limit.admits(&tenants, (old, 1), [(old, 100)]));
        assert!(limit.admits(&tenants, (new, 20), [(old, 100)]));
    }

    #[test]
    fn a_pool_admits_a_waiting_tenant_when_capacity_is_released() {
        let tenants = tenants(2, 0);
        let (busy, quiet) = (TenantId::DEFAULT, tenants.by_name("t1").unwrap().id);
        let pool = TenantPool::new(Resource::MethodCalls, 8, watch::channel(Arc::new(tenants)).1);
        let mut held = pool.try_acquire(busy, 6).unwrap();
        assert!(pool.try_acquire(busy, 1).is_none());
        assert!(pool.try_acquire(quiet, 2).is_some());
        let mut waiting = Box::pin(pool.acquire(busy, 2));
        assert!((&mut waiting).now_or_never().is_none());
        held.shrink_to(4);
        assert!(waiting.now_or_never().is_some());
        drop(held);
        assert!(pool.usage().is_empty());
    }
}
