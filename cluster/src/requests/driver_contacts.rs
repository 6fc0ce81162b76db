//! When the job driver last read each shard's counts. A shard that the driver does not read starts no further devices,
//! because its failures would count against no threshold.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use actors::id::ShardId;
use tokio::time::Instant;

/// How long a shard continues its jobs after the driver's last read.
const DRIVER_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Default)]
pub struct DriverContacts(Mutex<BTreeMap<ShardId, Instant>>);

impl DriverContacts {
    pub fn record(&self, shard: ShardId) {
        let mut contacts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        contacts.insert(shard, Instant::now());
    }

    pub fn is_recent(&self, shard: ShardId) -> bool {
        let contacts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        contacts.get(&shard).is_some_and(|at| at.elapsed() < DRIVER_TIMEOUT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_contact_counts_for_its_own_shard_and_expires() {
        let contacts = DriverContacts::default();
        contacts.record(ShardId(1));
        assert!(contacts.is_recent(ShardId(1)) && !contacts.is_recent(ShardId(2)));
        contacts
            .0
            .lock()
            .unwrap()
            .insert(ShardId(1), Instant::now() - DRIVER_TIMEOUT);
        assert!(!contacts.is_recent(ShardId(1)));
    }
}
