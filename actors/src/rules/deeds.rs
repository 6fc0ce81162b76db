//! What rules want done to a device in the commit that raises an alarm or ends one.

use super::alarm::NOTE_BYTES_MAX;
use super::{Action, AlarmChanged, Change, Rules, Step};
use crate::audit::cut;
use crate::device::{Command, DeviceState, Event, Refusal};
use crate::time::Timestamp;

/// Something that a rule wants done to its device.
#[derive(Clone, Debug, PartialEq)]
pub struct Deed {
    pub rule: Box<str>,
    pub command: Command,
}

/// What the rules of these alarms want done to the device, in its next events.
pub fn deeds<'a>(rules: &Rules, events: impl IntoIterator<Item = &'a Event>) -> Vec<Deed> {
    let mut deeds = Vec::new();
    if rules.restore.is_paused() {
        // They are queued with the alarm instead.
        return deeds;
    }
    for event in events {
        let Event::AlarmChanged(changed) = event else { continue };
        let Some(rule) = rules.get(&changed.rule).filter(|_| !changed.alarm.shadow) else {
            continue;
        };
        let actions = match changed.change {
            Change::Raised => &rule.then,
            Change::Cleared => &rule.after,
            _ => continue,
        };
        for (place, action) in (1..).zip(actions) {
            let Action::Do(command) = action else { continue };
            let mut command = (**command).clone();
            if let Command::EnqueueMessage { message, .. } = &mut command {
                // Each step raises the device's version, from which numbers come: no two alarms share a sum.
                message.id = format!(
                    "{}-{}-{place}",
                    rule.name,
                    changed.alarm.steps.len() as u64 + changed.alarm.number
                );
            }
            deeds.push(Deed {
                rule: changed.rule.clone(),
                command,
            });
        }
    }
    deeds
}

/// Notes that something was not done, if the alarm is still there.
pub fn refused(state: &DeviceState, rule: &str, reason: &Refusal, now: Timestamp) -> Option<Event> {
    let track = state.rules.as_deref()?.of(rule)?;
    let alarm = track.alarm.as_deref()?.clone();
    let step = Step {
        at: now,
        change: Change::Refused,
        by: String::new(),
        note: cut(reason.to_string(), NOTE_BYTES_MAX),
    };
    Some(Event::AlarmChanged(Box::new(AlarmChanged {
        rule: rule.into(),
        revision: track.head.revision,
        change: Change::Refused,
        alarm: alarm.after(step),
        owed: Vec::new(),
        is_kept: false,
    })))
}
