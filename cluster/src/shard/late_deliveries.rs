//! Finds the messages to devices that have missed the threshold of a delivery SLO (`docs/internals/adr/0148`).
//!
//! Such a message is still queued, or has ended since. Every replica remembers the recent ones that ended late, so any
//! leader returns the same count for a period, however often it is asked.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use actors::device::{DeviceState, Event, QueuedMessage};
use actors::id::{DeviceKey, TenantId};
use actors::time::Timestamp;
use serde::{Deserialize, Serialize};

use super::batch::ShardBatchItem;
use crate::keys::{self, DueKind, KeyRange, KeySpace};
use crate::storage::StateView;

/// For each shard. The evaluator needs those of the last seconds.
const ENDED_MAX: usize = 16_384;

/// Selects the tenant's messages whose threshold passed in `(after, until]` while they were queued.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct OverdueQuery {
    pub tenant: TenantId,
    pub threshold_ms: u64,
    pub after: Timestamp,
    pub until: Timestamp,
}

#[derive(Debug, Default)]
pub struct LateDeliveries {
    /// The shortest threshold of any delivery SLO; 0 without one.
    threshold_ms: AtomicU64,
    ended: Mutex<VecDeque<PendingDelivery>>,
}

#[derive(Clone, Debug)]
struct PendingDelivery {
    device: DeviceKey,
    number: u64,
    enqueued_at: Timestamp,
    /// The last time at which it is known to have been queued.
    until: Timestamp,
}

impl LateDeliveries {
    pub fn set_threshold(&self, threshold: Option<Duration>) {
        let ms = threshold.map_or(0, |it| it.as_millis() as u64);
        if self.threshold_ms.swap(ms, Relaxed) != 0 && ms == 0 {
            *self.lock() = VecDeque::new();
        }
    }

    /// Call it before `item` is applied to `state`.
    pub(super) fn observe(&self, state: &DeviceState, item: &ShardBatchItem) {
        if state.messages.is_some() && !state.quarantined && state.version == item.prev_version {
            self.observe_events(&item.key, &state.messages().queue, &item.events, item.at);
        }
    }

    fn observe_events(&self, device: &DeviceKey, queue: &[QueuedMessage], events: &[Event], at: Timestamp) {
        let threshold_ms = self.threshold_ms.load(Relaxed);
        if threshold_ms == 0 {
            return;
        }
        let late = events.iter().flat_map(|event| match event {
            Event::MessageEnded { number, .. } => {
                let found = queue.binary_search_by_key(number, |it| it.number);
                found.map_or(&queue[..0], |index| &queue[index..=index])
            }
            Event::DeviceDeleted => queue,
            _ => &queue[..0],
        });
        for message in late.filter(|it| it.enqueued_at.plus_millis(threshold_ms) < at) {
            let mut ended = self.lock();
            if ended.len() == ENDED_MAX {
                ended.pop_front();
            }
            ended.push_back(PendingDelivery::new(device, message, at));
        }
    }

    /// The number of messages that each query selects. `view` must be from after the end of their periods.
    pub fn count(&self, view: &dyn StateView, space: KeySpace, queries: &[OverdueQuery]) -> io::Result<Vec<u64>> {
        let KeyRange { from, to } = space.due_of(DueKind::Messages);
        let (mut devices, mut queued) = (Vec::new(), Vec::new());
        view.scan(&from, &to, &mut |row, _| {
            let device = keys::parse_due(row).map(|it| it.device);
            devices.extend(device.filter(|key| queries.iter().any(|it| it.tenant == key.tenant)));
            true
        })?;
        for device in devices {
            let head = super::messages::load_head(view, space, &device)?;
            let pending = head.queue.iter();
            let pending = pending.map(|it| PendingDelivery::new(&device, it, Timestamp(u64::MAX)));
            queued.extend(pending.filter(|it| queries.iter().any(|query| query.selects(it))));
        }
        Ok(self.count_with_ended(&queued, queries))
    }

    /// A message that ended during the scan is in both lists.
    fn count_with_ended(&self, queued: &[PendingDelivery], queries: &[OverdueQuery]) -> Vec<u64> {
        let is_selected = |it: &&PendingDelivery| queries.iter().any(|query| query.selects(it));
        let ended: Vec<_> = self.lock().iter().filter(is_selected).cloned().collect();
        let count = |query: &OverdueQuery| {
            let selected = queued.iter().chain(&ended).filter(|it| query.selects(it));
            let distinct: BTreeSet<_> = selected.map(|it| (&it.device, it.number)).collect();
            distinct.len() as u64
        };
        queries.iter().map(count).collect()
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<PendingDelivery>> {
        self.ended.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl PendingDelivery {
    fn new(device: &DeviceKey, message: &QueuedMessage, until: Timestamp) -> Self {
        Self {
            device: device.clone(),
            number: message.number,
            enqueued_at: message.enqueued_at,
            until,
        }
    }
}

impl OverdueQuery {
    fn selects(&self, message: &PendingDelivery) -> bool {
        let due = message.enqueued_at.plus_millis(self.threshold_ms);
        message.device.tenant == self.tenant && self.after < due && due <= self.until && due < message.until
    }
}

#[cfg(test)]
mod tests {
    use actors::device::DeliveryOutcome;
    use actors::id::DeviceId;

    use super::*;

    #[test]
    fn a_message_counts_once_in_the_period_of_its_threshold_however_it_ends() {
        let device = DeviceKey::new(TenantId::DEFAULT, DeviceId::parse("door").unwrap());
        let queue = [QueuedMessage {
            number: 7,
            row: 7,
            id: "open".into(),
            bytes: 1,
            enqueued_at: Timestamp(1_000),
            expires_at: Timestamp(90_000),
            deliveries: 0,
            generation: 0,
            packet_id: 0,
            resent: false,
        }];
        let query = |tenant, after, until| OverdueQuery {
            tenant: TenantId(tenant),
            threshold_ms: 500,
            after: Timestamp(after),
            until: Timestamp(until),
        };
        let queries = [(1, 0, 1_499), (1, 1_499, 1_500), (1, 1_500, 9_000), (2, 0, 9_000)];
        let queries = queries.map(|(tenant, after, until)| query(tenant, after, until));
        let endings = DeliveryOutcome::ALL.map(|outcome| Event::MessageEnded {
            number: 7,
            outcome,
            feedback_seq: 1,
            is_dead_lettered: false,
        });
        for event in endings.into_iter().chain([Event::DeviceDeleted]) {
            for (at, was_scanned, expected) in [(1_500, false, 0), (1_501, false, 1), (5_000, true, 1)] {
                let late = LateDeliveries::default();
                late.set_threshold(Some(Duration::from_millis(100)));
                late.observe_events(&device, &queue, std::slice::from_ref(&event), Timestamp(at));
                let scanned = was_scanned.then(|| PendingDelivery::new(&device, &queue[0], Timestamp(u64::MAX)));
                assert_eq!(late.count_with_ended(scanned.as_slice(), &queries), [0, expected, 0, 0]);
            }
        }
    }
}
