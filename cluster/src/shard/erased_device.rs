//! Deletes an erased device where no device actor runs: in a restore, and in the copy of a tenant that has moved.

use actors::device::{apply, decide, Command, DeviceState, Event, Policy, Precondition};
use actors::id::DeviceKey;
use actors::rules::discard_rule_state;
use actors::time::Timestamp;

/// The events that delete the device as an operator would. `None` if nothing is left of it, or if it was registered
/// after `until`.
pub(crate) fn deletion_events(key: &DeviceKey, mut state: DeviceState, until: Timestamp) -> Option<Vec<Event>> {
    let registration = state.registration.as_ref();
    let is_registered = registration.is_some();
    // A deleted device may still have notifications.
    if registration.map_or(state.rules.is_none(), |registration| registration.created_at > until) {
        return None;
    }
    // A deletion also cancels the device's job executions.
    let delete = Command::DeleteDevice {
        condition: Precondition::None,
    };
    let events = decide(key, &state, &delete, &Policy::default(), until);
    let mut events = events.unwrap_or_else(|_| Vec::from_iter(is_registered.then_some(Event::DeviceDeleted)));
    if events.iter().all(|event| apply(&mut state, event, until).is_ok()) {
        events.extend(discard_rule_state(key, &mut state, until));
    }
    Some(events)
}
