//! Tracks which active device has been idle the longest.
//!
//! A message only updates a timestamp in the device's slot. The order is corrected lazily when it is queried, so the
//! hot path has no extra cost and the result is still exact.

use std::collections::BTreeMap;
use std::rc::Rc;

use super::device_actor::DeviceSlot;

/// Lists each active device once, under a time no later than its last use. Times are tick times, so many devices share
/// one.
#[derive(Default)]
pub(super) struct IdleOrder(BTreeMap<u64, Vec<Rc<DeviceSlot>>>);

/// The result of [`IdleOrder::longest_idle`].
pub(super) enum IdleCandidate {
    /// The longest idle device, removed from the order.
    Idle(Rc<DeviceSlot>),
    /// The candidate had been used since it was listed, and was reinserted at its correct position.
    Reinserted,
    Empty,
}

impl IdleOrder {
    /// Inserts a device at the time of its last use.
    pub(super) fn insert(&mut self, slot: Rc<DeviceSlot>) {
        let used_ms = slot.used_ms.get();
        slot.listed_ms.set(used_ms);
        self.0.entry(used_ms).or_default().push(slot);
    }

    /// Scans all devices listed under the same time, so use it only for rare events.
    pub(super) fn remove(&mut self, slot: &Rc<DeviceSlot>) {
        let listed_ms = slot.listed_ms.get();
        let Some(slots) = self.0.get_mut(&listed_ms) else {
            return;
        };
        if let Some(position) = slots.iter().position(|d| Rc::ptr_eq(d, slot)) {
            slots.swap_remove(position);
        }
        if slots.is_empty() {
            self.0.remove(&listed_ms);
        }
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }

    /// Examines the next candidate for the longest idle device.
    pub(super) fn longest_idle(&mut self) -> IdleCandidate {
        let Some(mut oldest) = self.0.first_entry() else {
            return IdleCandidate::Empty;
        };
        let slot = oldest.get_mut().pop().expect("empty entries are removed");
        if oldest.get().is_empty() {
            oldest.remove();
        }
        if slot.used_ms.get() == slot.listed_ms.get() {
            return IdleCandidate::Idle(slot);
        }
        self.insert(slot);
        IdleCandidate::Reinserted
    }
}
