//! A fixed number of slots on one node, such as connections or response buffers, with a share for each tenant.

use std::sync::Arc;

use actors::id::TenantId;
use tokio::sync::{watch, OwnedSemaphorePermit, Semaphore};

use super::{Resource, TenantPermit, TenantPool};
use crate::catalog::Tenants;

#[derive(Debug)]
pub struct SlotPool {
    free: Arc<Semaphore>,
    shares: Arc<TenantPool>,
}

/// One slot of a [`SlotPool`], released on drop.
#[derive(Debug)]
pub struct TenantSlot {
    _slot: OwnedSemaphorePermit,
    _share: TenantPermit,
}

impl SlotPool {
    pub fn new(resource: Resource, slots: usize, tenants: watch::Receiver<Arc<Tenants>>) -> Self {
        Self {
            free: Arc::new(Semaphore::new(slots)),
            shares: TenantPool::new(resource, slots, tenants),
        }
    }

    /// `None`: the pool is full, or the tenant has used its share.
    pub fn try_acquire(&self, tenant: TenantId) -> Option<TenantSlot> {
        Some(TenantSlot {
            _slot: self.free.clone().try_acquire_owned().ok()?,
            _share: self.shares.try_acquire(tenant, 1)?,
        })
    }
}
