//! Applies an edited rule to a device's open alarm, window and deadlines, and clears alarms manually
//! (`docs/internals/adr/0080`).
//!
//! Applying edits is idempotent: state that is up to date yields no event.

use super::super::group::is_group;
use super::super::{
    Alarm, AlarmChanged, AlarmHistoryEntry, AlarmState, AlarmTransition, PendingNotification, Rule, RuleTimers,
    RuleTrigger,
};
use super::RuleEvaluator;
use crate::device::Event;
use crate::time::Timestamp;

/// Maximum number of destinations that an alarm records across edits of its rule; the oldest are dropped.
const NOTIFIED_MAX: usize = 16;
/// Marks the second raise of a shadow alarm, also in the records of an edge.
pub(super) const LIVE_NOTE: &str = "the rule is live now";

impl<'a> RuleEvaluator<'a> {
    /// The rules that have state for this device.
    fn tracked_rules(&self) -> Vec<&'a Rule> {
        let rules = self.rules;
        let tracks = self.state.rules.iter().flat_map(|tracks| &tracks.all);
        let known = tracks.filter_map(|track| rules.get(&track.rule));
        known
            .map(|rule| &**rule)
            .filter(|rule| !rule.is_quarantined())
            .collect()
    }

    /// Migrates the device's state to the current rules. Runs before the first evaluation with new rules.
    pub fn apply_edits(&mut self) {
        self.refresh_applicable_rules();
        // Edges migrate the state of their rules, and report the resulting transitions.
        for rule in self.tracked_rules().into_iter().filter(|rule| !rule.runs_at_edge) {
            self.migrate_track(rule);
            self.migrate_alarm(rule);
        }
    }

    fn migrate_track(&mut self, rule: &Rule) {
        let Some(old) = self.track(&rule.name).map(|track| track.head) else {
            return;
        };
        let learned = self
            .track(&rule.name)
            .and_then(|track| Some(track.detectors.as_ref()?.settings));
        if learned.is_some() && learned != rule.detection {
            self.detach_rule(&rule.name, "the rule was recreated, or watches other values");
            return self.refresh_applicable_rules();
        }
        if old.revision >= rule.revision || is_group(&self.key.device) {
            return;
        }
        let is_same = match old.revision {
            0 => Some(false),
            revision => rule.shares_state_with(revision),
        };
        let revision = rule.revision;
        let no_panes = Some((Timestamp(u64::MAX), None));
        if let Some(silent_ms) = rule.silent_ms {
            // After a restart the earlier revision is unknown. Keep the timer, because resetting it would clear valid
            // alarms.
            let mut head = match is_same {
                Some(false) => self.fresh_silence_timer(rule),
                _ => RuleTimers { revision, ..old },
            };
            let is_silent = self.steps.elapsed_ms(self.last_activity(rule, &head), self.now) >= silent_ms;
            head.until = head.until.filter(|_| is_silent);
            self.update_track(rule, head, no_panes);
            if !is_silent && self.alarm(&rule.name).is_some_and(|alarm| alarm.over_at.is_none()) {
                self.end_alarm(
                    &rule.name,
                    "",
                    "the rule was edited, and the device has not been inactive for the new duration",
                );
            }
        } else if is_same == Some(true) {
            self.update_track(rule, RuleTimers { revision, ..old }, None);
        } else if old.revision == 0 {
            // The state contains only an alarm.
        } else if self.alarm(&rule.name).is_some() || rule.per.is_some() || learned.is_some() {
            self.update_track(rule, RuleTimers::default(), no_panes);
        } else {
            self.detach_rule(&rule.name, "the rule was edited");
        }
    }

    /// A new timer for a rule whose previous revision matched different messages.
    fn fresh_silence_timer(&self, rule: &Rule) -> RuleTimers {
        let last_at = self
            .state
            .telemetry
            .last_at
            .filter(|_| rule.on == RuleTrigger::Telemetry);
        let last_input_at = last_at.unwrap_or(self.now);
        RuleTimers {
            revision: rule.revision,
            began_at: last_input_at,
            last_input_at: Some(last_input_at),
            ..RuleTimers::default()
        }
    }

    fn migrate_alarm(&mut self, rule: &Rule) {
        let Some(alarm) = self.alarm(&rule.name) else { return };
        // The messages that raised it may be excluded now, and then none would clear it.
        let is_older = alarm.steps.first().is_some_and(|step| step.at < rule.narrowed_at);
        if is_older && rule.silent_ms.is_none() && alarm.over_at.is_none() {
            return self.end_alarm(&rule.name, "", "the rule was edited, and selects other messages");
        }
        let goes_live = alarm.shadow && !rule.shadow;
        let updated = |alarm: &Alarm| Alarm {
            severity: rule.severity,
            shadow: rule.shadow,
            ..alarm.clone()
        };
        match alarm.state() {
            AlarmState::Pending if (alarm.severity, alarm.shadow) != (rule.severity, rule.shadow) => {
                let alarm = updated(alarm);
                self.change(&rule.name, alarm, (AlarmTransition::Began, "", "the rule was edited"));
            }
            AlarmState::Pending => {
                // `hold` may be shorter now.
                let head = self.track(&rule.name).map(|track| track.head);
                if let Some(head) = head.filter(|head| head.due.is_some_and(|due| due > self.now)) {
                    self.update_track(rule, head, None);
                }
            }
            AlarmState::Latched if goes_live || !rule.latch => {
                self.end_alarm(&rule.name, "", "the rule was edited, and the condition is over");
            }
            _ if goes_live => {
                let alarm = Alarm {
                    raised_at: Some(self.now),
                    acknowledged: None,
                    snoozed_until: None,
                    ..updated(alarm)
                };
                self.change(&rule.name, alarm, (AlarmTransition::Raised, "", LIVE_NOTE));
            }
            AlarmState::Active if rule.remind_ms.is_some() => {
                // `remind` may be new or shorter.
                if let Some(head) = self.track(&rule.name).map(|track| track.head) {
                    self.update_track(rule, head, None);
                }
            }
            _ => {}
        }
    }

    /// Gives raised alarms the severity of their rule. An active alarm is sent to newly added destinations, and to all
    /// destinations if its severity rose. Requires [`crate::level::Level::ALARM_EDITS`].
    pub fn update_raised_alarms(&mut self) {
        for rule in self.tracked_rules() {
            let raised = self.alarm(&rule.name).filter(|alarm| alarm.raised_at.is_some());
            let Some(mut alarm) = raised.cloned() else { continue };
            let before = std::mem::replace(&mut alarm.severity, rule.severity);
            let mut notifications = if alarm.state() == AlarmState::Active && !rule.shadow {
                self.notifications_for(&rule.name, &alarm, AlarmTransition::Raised)
            } else {
                Vec::new()
            };
            let is_destination = |notifications: &PendingNotification| {
                !notifications.to.is_empty() && !notifications.is_job() && !notifications.is_deferred()
            };
            notifications.retain(|notifications| {
                is_destination(notifications) && (before < rule.severity || !alarm.notified.contains(&notifications.to))
            });
            if before == rule.severity && notifications.is_empty() {
                continue;
            }
            for notifications in &notifications {
                if !alarm.notified.contains(&notifications.to) {
                    alarm.notified.push(notifications.to.clone());
                }
            }
            let surplus = alarm.notified.len().saturating_sub(NOTIFIED_MAX);
            alarm.notified.drain(..surplus);
            let note = if before == rule.severity {
                "the rule has a new destination".to_owned()
            } else {
                AlarmHistoryEntry::severity_note(before, rule.severity)
            };
            let step = AlarmHistoryEntry {
                at: self.now,
                change: AlarmTransition::Edited,
                by: String::new(),
                note,
            };
            self.push(Event::AlarmChanged(Box::new(AlarmChanged {
                rule: rule.name.as_str().into(),
                revision: rule.revision,
                change: AlarmTransition::Edited,
                alarm: alarm.with_entry(step),
                notifications,
                is_retained: false,
            })));
        }
    }

    /// Ends the alarm regardless of its condition. A device that is still inactive gets a full period before the next
    /// alarm.
    pub fn clear_manually(&mut self, name: &str, by: &str, note: &str) {
        let rules = self.rules;
        let silence = rules
            .get(name)
            .filter(|rule| rule.silent_ms.is_some() && rule.per.is_none());
        if let Some((rule, head)) = silence.zip(self.track(name).map(|track| track.head)) {
            let began_at = self.now;
            self.update_track(rule, RuleTimers { began_at, ..head }, None);
        }
        self.end_alarm(name, by, note);
    }

    pub(super) fn end_alarm(&mut self, name: &str, by: &str, note: &str) {
        let Some(mut alarm) = self.alarm(name).cloned() else {
            return;
        };
        alarm.ended_at = Some(self.now);
        let change = match alarm.raised_at {
            Some(_) => AlarmTransition::Cleared,
            None => AlarmTransition::Passed,
        };
        self.change(name, alarm, (change, by, note));
    }
}

/// Adds to the recipients of a clear notification the destinations that were notified of the alarm and have since been
/// removed from the rule. They belong to no action of the rule.
pub(super) fn add_removed_destinations(recipients: &mut Vec<(usize, String)>, alarm: &Alarm) {
    for destination in &alarm.notified {
        if !recipients.iter().any(|(_, to)| **to == **destination) {
            recipients.push((usize::from(u8::MAX), destination.to_string()));
        }
    }
}
