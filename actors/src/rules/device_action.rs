//! What rules want done to a device in the commit that raises an alarm or ends one.

use super::alarm::NOTE_BYTES_MAX;
use super::{AlarmChanged, AlarmHistoryEntry, AlarmTransition, RuleAction, TenantRules};
use crate::audit::truncate_utf8;
use crate::device::{Command, DeviceState, Event, Refusal};
use crate::time::Timestamp;

/// Something that a rule wants done to its device.
#[derive(Clone, Debug, PartialEq)]
pub struct DeviceAction {
    pub rule: Box<str>,
    pub command: Command,
}

/// What the rules of these alarms want done to the device, in its next events.
pub fn device_actions<'a>(rules: &TenantRules, events: impl IntoIterator<Item = &'a Event>) -> Vec<DeviceAction> {
    let mut device_actions = Vec::new();
    if rules.restore.is_paused() {
        // They are queued with the alarm instead.
        return device_actions;
    }
    for event in events {
        let Event::AlarmChanged(changed) = event else { continue };
        let Some(rule) = rules.get(&changed.rule).filter(|_| !changed.alarm.shadow) else {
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
                // Each step raises the device's version, from which numbers come: no two alarms share a sum.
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

/// Notes that something was not done, if the alarm is still there.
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
