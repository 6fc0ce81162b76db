//! Device actions of rules (twin writes, messages, disabling) that wait while a restored cluster is paused.
//!
//! They are queued with the device's pending notifications, so they survive restarts, and run in order after the resume.

use super::{
    AlarmTransition, DeviceAction, DeviceRuleState, NotificationOutcome, PendingNotification, Rule, RuleAction,
    TenantRules,
};
use crate::device::{apply, Command, DeviceState, Event};
use crate::time::Timestamp;

/// [`PendingNotification::to`] of a deferred action.
const DEFERRED: &str = "device/action";

impl PendingNotification {
    /// Whether it is a deferred action, which the device's actor runs itself.
    pub fn is_deferred(&self) -> bool {
        &*self.to == DEFERRED
    }
}

impl DeviceRuleState {
    pub fn has_deferred(&self) -> bool {
        self.pending.iter().any(PendingNotification::is_deferred)
    }
}

/// Index and address of each action that this change of an alarm triggers.
pub(super) fn triggered(rule: &Rule, change: AlarmTransition) -> impl Iterator<Item = (usize, String)> + '_ {
    let (first, actions) = match change {
        AlarmTransition::Raised => (0, &rule.then[..]),
        AlarmTransition::Cleared => (rule.then.len(), &rule.after[..]),
        _ => (0, &[][..]),
    };
    let actions = (first..)
        .zip(actions)
        .filter(|(_, action)| matches!(action, RuleAction::Execute(_)));
    actions.map(|(index, _)| (index, DEFERRED.to_owned()))
}

/// Returns the deferred actions to run, oldest first, unless the cluster is still paused. Removes them from the queue
/// in `state`, and appends the events that do so to `events`.
pub fn release_deferred(
    rules: &TenantRules,
    state: &mut DeviceState,
    events: &mut Vec<Event>,
    now: Timestamp,
) -> Vec<DeviceAction> {
    let tracks = state.rules.as_deref();
    let Some(tracks) = tracks.filter(|tracks| !rules.restore.is_paused() && tracks.has_deferred()) else {
        return Vec::new();
    };
    let (mut actions, mut released, mut outdated) = (Vec::new(), Vec::new(), Vec::new());
    let mut skipped_alarms = Vec::new();
    for pending in tracks.pending.iter().filter(|pending| pending.is_deferred()) {
        let rule = rules
            .get(&pending.rule)
            .filter(|rule| rule.revision == pending.revision);
        let Some((rule, command)) = rule.and_then(|rule| Some((rule, command_of(rule, pending)?))) else {
            outdated.push(pending.number);
            continue;
        };
        released.push(pending.number);
        let alarm = (&pending.rule, pending.alarm.number);
        let open = tracks.get(&pending.rule).and_then(|track| track.alarm.as_deref());
        let is_silent = open.is_some_and(|open| open.number == alarm.1 && open.over_at.is_none());
        // A device that has reported in the meantime must not be disabled for its earlier inactivity.
        if rule.silent_ms.is_some() && pending.change == AlarmTransition::Raised && !is_silent {
            skipped_alarms.push(alarm);
        }
        if !skipped_alarms.contains(&alarm) {
            let rule = pending.rule.clone();
            actions.push(DeviceAction { rule, command });
        }
    }
    let reason = "the rule was changed or deleted while the restored cluster was paused";
    let settled = [
        (!released.is_empty()).then_some(NotificationOutcome::Sent(released)),
        (!outdated.is_empty()).then(|| NotificationOutcome::Died(outdated, reason.to_owned())),
    ];
    for event in settled.into_iter().flatten().map(Event::NotificationsSettled) {
        if apply(state, &event, now).is_ok() {
            events.push(event);
        }
    }
    actions
}

fn command_of(rule: &Rule, pending: &PendingNotification) -> Option<Command> {
    let RuleAction::Execute(command) = rule.then.iter().chain(&rule.after).nth(usize::from(pending.action))? else {
        return None;
    };
    let mut command = (**command).clone();
    if let Command::EnqueueMessage { message, .. } = &mut command {
        message.id = format!("{}-{}-d{}", rule.name, pending.alarm.number, pending.number);
    }
    Some(command)
}
