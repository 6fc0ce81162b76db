//! Bounds the uploads that a node decodes and stores at once: in total, and to one per edge.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use actors::id::DeviceKey;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::protocol::EdgeError;

const UPLOADS_MAX: usize = 16;

pub struct UploadSlots {
    permits: Semaphore,
    edges: Mutex<BTreeSet<DeviceKey>>,
}

pub struct UploadSlot<'a> {
    slots: &'a UploadSlots,
    edge: &'a DeviceKey,
    permit: Option<SemaphorePermit<'a>>,
}

impl Default for UploadSlots {
    fn default() -> Self {
        Self {
            permits: Semaphore::new(UPLOADS_MAX),
            edges: Mutex::default(),
        }
    }
}

impl UploadSlots {
    /// Waits for a free slot. Fails if the edge has one, or already waits.
    pub async fn acquire<'a>(&'a self, edge: &'a DeviceKey) -> Result<UploadSlot<'a>, EdgeError> {
        if !self
            .edges
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(edge.clone())
        {
            return Err(EdgeError::Unavailable(
                "an earlier upload is still being stored".to_owned(),
            ));
        }
        let mut slot = UploadSlot {
            slots: self,
            edge,
            permit: None,
        };
        slot.permit = self.permits.acquire().await.ok();
        Ok(slot)
    }
}

impl Drop for UploadSlot<'_> {
    fn drop(&mut self) {
        self.slots
            .edges
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .remove(self.edge);
    }
}

#[cfg(test)]
mod tests {
    use actors::id::{DeviceId, TenantId};

    use super::*;

    #[tokio::test]
    async fn an_edge_holds_one_slot() {
        let [a, b] = ["a", "b"].map(|name| DeviceKey::new(TenantId::DEFAULT, DeviceId::parse(name).unwrap()));
        let slots = UploadSlots::default();
        let held = slots.acquire(&a).await.unwrap();
        assert!(slots.acquire(&a).await.is_err());
        assert!(slots.acquire(&b).await.is_ok());
        drop(held);
        assert!(slots.acquire(&a).await.is_ok());
    }
}
