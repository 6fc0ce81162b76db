//! A node-wide bound that tenants share, such as connections or response buffers. No tenant can exhaust it.
//!
//! A tenant gets another slot while it holds fewer than three times the number of free slots. One tenant can therefore
//! take three quarters of the pool, the next one three quarters of the rest, and so on. The only tenant of a cluster can
//! take all slots.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use actors::id::TenantId;

const HELD_PER_FREE_SLOT: usize = 3;

/// Whether a tenant that holds `held` slots may take one of the `free` ones.
pub fn is_within_share(held: usize, free: usize, is_multi_tenant: bool) -> bool {
    free > 0 && (!is_multi_tenant || held < free.saturating_mul(HELD_PER_FREE_SLOT))
}

#[derive(Clone, Debug)]
pub struct TenantPool(Arc<Mutex<Usage>>);

#[derive(Debug)]
struct Usage {
    free: usize,
    held: BTreeMap<TenantId, usize>,
}

/// One slot of a [`TenantPool`], released on drop.
#[derive(Debug)]
pub struct TenantSlot {
    pool: TenantPool,
    tenant: TenantId,
}

impl TenantPool {
    pub fn new(capacity: usize) -> Self {
        Self(Arc::new(Mutex::new(Usage {
            free: capacity,
            held: BTreeMap::new(),
        })))
    }

    /// `None`: the pool is full, or the tenant has its share.
    pub fn try_acquire(&self, tenant: TenantId, is_multi_tenant: bool) -> Option<TenantSlot> {
        let mut usage = self.usage();
        let held = usage.held.get(&tenant).copied().unwrap_or(0);
        if !is_within_share(held, usage.free, is_multi_tenant) {
            return None;
        }
        usage.free -= 1;
        usage.held.insert(tenant, held + 1);
        let pool = self.clone();
        Some(TenantSlot { pool, tenant })
    }

    fn usage(&self) -> MutexGuard<'_, Usage> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for TenantSlot {
    fn drop(&mut self) {
        let mut usage = self.pool.usage();
        usage.free += 1;
        if let Some(held) = usage.held.remove(&self.tenant).filter(|held| *held > 1) {
            usage.held.insert(self.tenant, held - 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn take_all(pool: &TenantPool, tenant: u32, is_multi_tenant: bool) -> Vec<TenantSlot> {
        std::iter::from_fn(|| pool.try_acquire(TenantId(tenant), is_multi_tenant)).collect()
    }

    #[test]
    fn a_tenant_leaves_slots_for_the_others() {
        let pool = TenantPool::new(64);
        let slots = [1, 2, 3].map(|tenant| take_all(&pool, tenant, true));
        assert_eq!(slots.each_ref().map(Vec::len), [48, 12, 3]);
        drop(slots);
        assert_eq!(take_all(&pool, 3, true).len(), 48);
    }

    #[test]
    fn the_only_tenant_can_use_the_whole_pool() {
        assert_eq!(take_all(&TenantPool::new(16), 1, false).len(), 16);
    }
}
