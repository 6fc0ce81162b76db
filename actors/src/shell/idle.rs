//! Which active device has been idle longest.
//!
//! A message does not touch this order: it only notes its time at the device. The order is
//! corrected when it is asked, so the hot path pays nothing and the answer is still exact.

use std::collections::BTreeMap;
use std::rc::Rc;

use super::device_actor::DeviceSlot;

/// Every active device once, under a time not later than its last use. Times are those of ticks,
/// so many devices share one.
#[derive(Default)]
pub(super) struct IdleOrder(BTreeMap<u64, Vec<Rc<DeviceSlot>>>);

/// What [`IdleOrder::longest_idle`] found.
pub(super) enum IdleCandidate {
    /// It is taken out.
    Idle(Rc<DeviceSlot>),
    /// A device had been used since it was listed; it now stands where it belongs.
    Reinserted,
    Empty,
}

impl IdleOrder {
    /// Lists a device by its last use.
    pub(super) fn insert(&mut self, slot: Rc<DeviceSlot>) {
        let used_ms = slot.used_ms.get();
        slot.listed_ms.set(used_ms);
        self.0.entry(used_ms).or_default().push(slot);
    }

    /// Walks along all devices listed with this one: for what happens rarely.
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

    /// One step towards the longest idle device.
    pub(super) fn longest_idle(&mut self) -> IdleCandidate {
        let Some(mut oldest) = self.0.first_entry() else {
            return IdleCandidate::Empty;
        };
        let slot = oldest.get_mut().pop().expect("a time without devices is removed");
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
