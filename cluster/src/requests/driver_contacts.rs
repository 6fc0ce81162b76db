//! When the job driver last read each shard's counts, and the start permits that it granted then. A shard that the
//! driver does not read starts no further devices, because its failures would count against no threshold.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use actors::id::ShardId;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::catalog::jobs::JobKey;

/// How long a shard continues its jobs after the driver's last read.
const DRIVER_TIMEOUT: Duration = Duration::from_secs(5);

/// How many executions of each rate-limited job a shard may start.
pub type Permits = BTreeMap<JobKey, u32>;

#[derive(Default)]
pub struct DriverContacts {
    shards: Mutex<BTreeMap<ShardId, (Instant, Permits)>>,
    granted: Notify,
}

impl DriverContacts {
    /// Replaces the shard's permits, and returns those that were not used.
    pub fn record(&self, shard: ShardId, permits: Permits) -> Permits {
        let has_permits = permits.values().any(|count| *count > 0);
        let previous = self.shards().insert(shard, (Instant::now(), permits));
        if has_permits {
            self.granted.notify_one();
        }
        previous.map(|(_, unused)| unused).unwrap_or_default()
    }

    pub fn is_recent(&self, shard: ShardId) -> bool {
        self.shards()
            .get(&shard)
            .is_some_and(|(at, _)| at.elapsed() < DRIVER_TIMEOUT)
    }

    /// Takes all permits that the shard has for the job.
    pub fn take_permits(&self, shard: ShardId, job: JobKey) -> u32 {
        let mut shards = self.shards();
        let available = shards.get_mut(&shard).and_then(|(_, permits)| permits.get_mut(&job));
        available.map_or(0, std::mem::take)
    }

    /// Returns permits that started no execution.
    pub fn refund(&self, shard: ShardId, job: JobKey, count: u32) {
        let mut shards = self.shards();
        if let Some(available) = shards.get_mut(&shard).and_then(|(_, permits)| permits.get_mut(&job)) {
            *available = available.saturating_add(count);
        }
    }

    /// Completes when the driver has granted permits.
    pub async fn granted(&self) {
        self.granted.notified().await;
    }

    fn shards(&self) -> MutexGuard<'_, BTreeMap<ShardId, (Instant, Permits)>> {
        self.shards.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use actors::device::JobId;
    use actors::id::TenantId;

    use super::*;

    #[test]
    fn a_contact_counts_for_its_own_shard_and_expires() {
        let contacts = DriverContacts::default();
        contacts.record(ShardId(1), Permits::new());
        assert!(contacts.is_recent(ShardId(1)) && !contacts.is_recent(ShardId(2)));
        let expired = (Instant::now() - DRIVER_TIMEOUT, Permits::new());
        contacts.shards().insert(ShardId(1), expired);
        assert!(!contacts.is_recent(ShardId(1)));
    }

    #[test]
    fn a_permit_is_used_once_or_returned_to_the_driver() {
        let (contacts, shard, job) = (DriverContacts::default(), ShardId(1), (TenantId::DEFAULT, JobId(1)));
        contacts.record(shard, [(job, 3)].into());
        assert_eq!(contacts.take_permits(shard, job), 3);
        assert_eq!(contacts.take_permits(shard, job), 0);
        contacts.refund(shard, job, 2);
        assert_eq!(contacts.record(shard, Permits::new()), Permits::from([(job, 2)]));
        assert_eq!(contacts.take_permits(shard, job), 0);
    }
}
