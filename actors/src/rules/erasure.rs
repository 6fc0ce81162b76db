//! Removes the rule state of a device that a restore erases. Needs no rule definitions.

use super::{follow, Memo, Rules, Settled};
use crate::device::{apply, DeviceState, Event};
use crate::id::DeviceKey;
use crate::time::{Steps, Timestamp};

/// Closes the alarms of a deleted device and discards its pending and dead-lettered notifications, which contain its
/// data. Applies the returned events to `state`.
pub fn discard_rule_state(key: &DeviceKey, state: &mut DeviceState, now: Timestamp) -> Vec<Event> {
    let rules = (Rules::none(), &Steps::default());
    let mut events = follow(
        &mut Memo::default(),
        (key, &mut *state),
        (&[Event::DeviceDeleted], false),
        rules,
        now,
    );
    let Some(tracks) = state.rules.as_deref() else {
        return events;
    };
    let pending: Vec<u64> = tracks.owed.iter().map(|notification| notification.number).collect();
    let dead = tracks.dead.iter().map(|dead| dead.owed.number);
    let all = dead.chain(pending.iter().copied()).collect();
    // Only dead letters can be dropped.
    for settled in [
        Settled::Died(pending, "the device was erased".to_owned()),
        Settled::Dropped(all),
    ] {
        let event = Event::NoticesSettled(settled);
        if apply(state, &event, now).is_ok() {
            events.push(event);
        }
    }
    events
}
