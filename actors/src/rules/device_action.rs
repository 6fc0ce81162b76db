//! Device actions: commands that rules run on a device in the commit that raises or clears an alarm.

use super::alarm::NOTE_BYTES_MAX;
use super::{AlarmChanged, AlarmHistoryEntry, AlarmTransition, RuleAction, TenantRules};
use crate::audit::truncate_utf8;
use crate::device::{Command, DeviceState, Event, Refusal};
use crate::time::Timestamp;

/// A command that a rule runs on its device.
#[derive(Clone, Debug, PartialEq)]
pub struct DeviceAction {
    pub rule: Box<str>,
    pub command: Command,
}

/// Returns the device actions triggered by the alarm transitions in `events`.
pub fn device_actions<'a>(rules: &TenantRules, events: impl IntoIterator<Item = &'a Event>) -> Vec<DeviceAction> {
    let mut device_actions = Vec::new();
    if rules.restore.is_paused() {
        // The actions are deferred with the alarm instead.
        return device_actions;
    }
    for event in events {
        let Event::AlarmChanged(changed) = event else { continue };
        let Some(rule) = rules
            .get(&changed.rule)
            .filter(|rule| !changed.alarm.shadow && !changed.alarm.is_historical() && !rule.runs_at_edge)
        else {
            continue;
        };
        let actions = match changed.change {
            AlarmTransition::Raised => &rule.then,
            AlarmTransition::Cleared => &rule.after,
            _ => continue,
        };
        for (position, action) in (1..).zip(actions) {
            let RuleAction::Execute(command) = action else { continue };
            let mut command = (**command).clone();
            if let Command::EnqueueMessage { message, .. } = &mut command {
                // Alarm numbers are device versions, and each history entry increments the version, so this sum is
                // unique across alarms.
                message.id = format!(
                    "{}-{}-{position}",
                    rule.name,
                    changed.alarm.steps.len() as u64 + changed.alarm.number
                );
            }
            device_actions.push(DeviceAction {
                rule: changed.rule.clone(),
                command,
            });
        }
    }
    device_actions
}

/// Records a rejected action in the alarm's history, if the alarm still exists.
pub fn rejection_event(state: &DeviceState, rule: &str, reason: &Refusal, now: Timestamp) -> Option<Event> {
    let track = state.rules.as_deref()?.get(rule)?;
    let alarm = track.alarm.as_deref()?.clone();
    let step = AlarmHistoryEntry {
        at: now,
        change: AlarmTransition::Refused,
        by: String::new(),
        note: truncate_utf8(reason.to_string(), NOTE_BYTES_MAX),
    };
    Some(Event::AlarmChanged(Box::new(AlarmChanged {
        rule: rule.into(),
        revision: track.head.revision,
        change: AlarmTransition::Refused,
        alarm: alarm.with_entry(step),
        notifications: Vec::new(),
        is_retained: false,
    })))
}
