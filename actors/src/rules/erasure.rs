//! Removes the rule state of a device that a restore erases. Needs no rule definitions.

use super::{evaluate_rules, NotificationOutcome, RuleEvalCache, TenantRules};
use crate::device::{apply, DeviceState, Event};
use crate::id::DeviceKey;
use crate::time::{ClockSteps, Timestamp};

/// Closes the alarms of a deleted device and discards its pending and dead-lettered notifications, which contain its
/// data. Applies the returned events to `state`.
pub fn discard_rule_state(key: &DeviceKey, state: &mut DeviceState, now: Timestamp) -> Vec<Event> {
    let rules = (TenantRules::none(), &ClockSteps::default());
    let mut events = evaluate_rules(
        &mut RuleEvalCache::default(),
        (key, &mut *state),
        (&[Event::DeviceDeleted], false),
        rules,
        now,
    );
    let Some(tracks) = state.rules.as_deref() else {
        return events;
    };
    let pending: Vec<u64> = tracks.pending.iter().map(|notification| notification.number).collect();
    let dead = tracks.dead.iter().map(|dead| dead.notification.number);
    let all = dead.chain(pending.iter().copied()).collect();
    // Only dead letters can be dropped.
    for settled in [
        NotificationOutcome::Died(pending, "the device was erased".to_owned()),
        NotificationOutcome::Dropped(all),
    ] {
        let event = Event::NotificationsSettled(settled);
        if apply(state, &event, now).is_ok() {
            events.push(event);
        }
    }
    events
}
