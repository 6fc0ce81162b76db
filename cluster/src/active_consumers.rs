//! Tracks the consumers that are connected to this node and may have no committed offsets. The lag metric reads their
//! positions.
//!
//! The registry is in memory only. Each protocol's limit on readers or groups limits the number of entries.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use actors::feed::FeedTopic;

use crate::api::{FeedGroupKey, FeedPartition};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConsumerPosition {
    /// Members of the group subscribe to these topics; their offsets are known only from commits.
    Subscribed(Vec<FeedTopic>),
    /// The next offset of a reader that never commits.
    Reading(FeedPartition, u64),
}

#[derive(Debug, Default)]
struct ConsumerEntries {
    next_id: u64,
    consumers: BTreeMap<u64, (FeedGroupKey, ConsumerPosition)>,
}

/// Clones share their entries.
#[derive(Clone, Debug, Default)]
pub struct ActiveConsumers(Arc<Mutex<ConsumerEntries>>);

/// Removes its entry when it is dropped.
#[derive(Debug)]
pub struct ConsumerRegistration {
    registry: ActiveConsumers,
    id: u64,
}

impl ActiveConsumers {
    pub fn register(&self, group: FeedGroupKey, position: ConsumerPosition) -> ConsumerRegistration {
        let mut entries = self.lock();
        let id = entries.next_id;
        entries.next_id += 1;
        entries.consumers.insert(id, (group, position));
        ConsumerRegistration {
            registry: self.clone(),
            id,
        }
    }

    pub fn snapshot(&self) -> Vec<(FeedGroupKey, ConsumerPosition)> {
        self.lock().consumers.values().cloned().collect()
    }

    /// Whether the group has Kafka members. Only the group's coordinator knows this.
    pub fn has_members(&self, group: &FeedGroupKey) -> bool {
        let entries = self.lock();
        let mut consumers = entries.consumers.values();
        consumers.any(|(key, position)| key == group && matches!(position, ConsumerPosition::Subscribed(_)))
    }

    fn lock(&self) -> MutexGuard<'_, ConsumerEntries> {
        self.0.lock().expect("no holder of this lock panics")
    }
}

impl ConsumerRegistration {
    pub fn update(&self, position: ConsumerPosition) {
        if let Some((_, current)) = self.registry.lock().consumers.get_mut(&self.id) {
            *current = position;
        }
    }
}

impl Drop for ConsumerRegistration {
    fn drop(&mut self) {
        self.registry.lock().consumers.remove(&self.id);
    }
}
