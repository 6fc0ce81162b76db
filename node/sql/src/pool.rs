//! Limits the number of running queries, and keeps idle workers for the next query of the same tenant.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use actors::id::TenantId;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};
use worker_protocol::sql::{SqlError, SqlErrorKind};

use crate::worker::SqlWorker;

const WORKERS_MAX: usize = 4;
const TENANT_QUERIES_MAX: usize = 2;
/// Running and waiting queries of one tenant.
const TENANT_QUEUE_MAX: usize = 128;
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) struct WorkerPool {
    slots: Semaphore,
    /// Each running or waiting query holds one reference to its tenant's semaphore.
    tenants: Mutex<BTreeMap<TenantId, Arc<Semaphore>>>,
    /// Oldest first.
    idle: Mutex<Vec<IdleWorker>>,
}

/// The right to run one query.
pub(crate) struct QueryPermit<'a> {
    _tenant: OwnedSemaphorePermit,
    _node: SemaphorePermit<'a>,
}

struct IdleWorker {
    tenant: TenantId,
    since: Instant,
    worker: SqlWorker,
}

impl WorkerPool {
    pub fn new() -> Self {
        Self {
            slots: Semaphore::new(WORKERS_MAX),
            tenants: Mutex::default(),
            idle: Mutex::default(),
        }
    }

    /// Fails with `Busy` after `timeout`, or if too many queries are waiting.
    pub async fn admit(&self, tenant: TenantId, timeout: Duration) -> Result<QueryPermit<'_>, SqlError> {
        let acquire = async {
            Some(QueryPermit {
                _tenant: self.tenant_slots(tenant)?.acquire_owned().await.ok()?,
                _node: self.slots.acquire().await.ok()?,
            })
        };
        tokio::time::timeout(timeout, acquire)
            .await
            .ok()
            .flatten()
            .ok_or_else(|| {
                SqlErrorKind::Busy.error(format!(
                "too many queries are running: a node runs {TENANT_QUERIES_MAX} per tenant and {WORKERS_MAX} in total; \
                 try again, or use another node"
            ))
            })
    }

    /// Takes an idle worker of the tenant, or makes room for a new one. The caller must hold a permit.
    pub fn take(&self, tenant: TenantId) -> Option<SqlWorker> {
        let mut idle = self.idle();
        idle.retain_mut(|entry| entry.worker.is_running());
        let position = idle.iter().rposition(|entry| entry.tenant == tenant);
        if position.is_none() && idle.len() > self.slots.available_permits() {
            idle.remove(0);
        }
        position.map(|position| idle.remove(position).worker)
    }

    pub fn put(&self, tenant: TenantId, worker: SqlWorker) {
        self.idle().push(IdleWorker {
            tenant,
            since: Instant::now(),
            worker,
        });
    }

    pub async fn expire_idle_workers(&self) {
        loop {
            cluster::aligned_tick::sleep(EXPIRY_INTERVAL).await;
            self.idle().retain(|entry| entry.since.elapsed() < IDLE_TIMEOUT);
        }
    }

    pub fn stop_idle_workers(&self) {
        self.idle().clear();
    }

    fn tenant_slots(&self, tenant: TenantId) -> Option<Arc<Semaphore>> {
        let mut tenants = self.tenants.lock().expect("lock is not poisoned");
        tenants.retain(|_, slots| Arc::strong_count(slots) > 1);
        let slots = tenants
            .entry(tenant)
            .or_insert_with(|| Arc::new(Semaphore::new(TENANT_QUERIES_MAX)));
        (Arc::strong_count(slots) <= TENANT_QUEUE_MAX).then(|| slots.clone())
    }

    fn idle(&self) -> MutexGuard<'_, Vec<IdleWorker>> {
        self.idle.lock().expect("lock is not poisoned")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_tenant_gets_at_most_half_of_the_workers() {
        let pool = WorkerPool::new();
        let mut permits = Vec::new();
        for (tenant, is_admitted) in [(1, true), (1, true), (1, false), (2, true), (3, true), (4, false)] {
            let permit = pool.admit(TenantId(tenant), Duration::ZERO).await;
            assert_eq!(permit.is_ok(), is_admitted, "tenant {tenant}");
            permits.extend(permit);
        }
        permits.remove(0);
        assert!(pool.admit(TenantId(4), Duration::ZERO).await.is_ok());
    }
}
