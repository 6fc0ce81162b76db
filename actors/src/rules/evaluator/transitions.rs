//! Moves an alarm from one state to the next, and decides who is notified.

use super::{edits, RuleEvaluator};
use crate::audit::truncate_utf8;
use crate::device::Event;
use crate::rules::alarm::NOTE_BYTES_MAX;
use crate::rules::verdict::RuleVerdict;
use crate::rules::{
    deferred, Alarm, AlarmChanged, AlarmHistoryEntry, AlarmTransition, DeviceRuleState, PendingNotification, Rule,
    RuleStateUpdate,
};
use crate::time::Timestamp;

impl RuleEvaluator<'_> {
    /// Ends the alarm and removes the state of a rule that no longer applies to the device.
    pub fn detach_rule(&mut self, name: &str, reason: &str) {
        if let Some(mut alarm) = self.alarm(name).cloned() {
            alarm.ended_at = Some(self.now);
            let change = match alarm.raised_at {
                Some(_) => AlarmTransition::Cleared,
                None => AlarmTransition::Passed,
            };
            self.change(name, alarm, (change, "", reason));
        }
        self.push(Event::RuleStateChanged(Box::new(RuleStateUpdate {
            rule: name.into(),
            head: None,
            from: Timestamp(0),
            pane: None,
            group: None,
        })));
    }

    /// Advances the rule's alarm according to a verdict.
    pub fn apply_verdict(&mut self, rule: &Rule, verdict: RuleVerdict) {
        if let Some(at) = verdict.since {
            self.count_premature_alarm(rule, &verdict, at);
        }
        let now = verdict.at.unwrap_or(self.now);
        let open = self.alarm(&rule.name);
        let is_hold_elapsed = |alarm: &Alarm| match verdict.at {
            Some(at) => self.event_time_hold_end(rule, alarm) <= at,
            None => self.hold_due(rule, alarm).is_none(),
        };
        let is_true = verdict.raise == Some(true);
        let change = match open {
            None if !is_true || !self.has_capacity(&rule.name) => return,
            None if rule.hold_ms > 0 => AlarmTransition::Began,
            None => AlarmTransition::Raised,
            Some(alarm) if alarm.raised_at.is_none() => match verdict.raise {
                Some(false) => AlarmTransition::Passed,
                Some(true) if is_hold_elapsed(alarm) => AlarmTransition::Raised,
                _ => return,
            },
            Some(alarm) if alarm.over_at.is_some() && is_true => AlarmTransition::Returned,
            Some(alarm) if alarm.over_at.is_some() || !verdict.clear => return,
            Some(alarm) if rule.latch && alarm.acknowledged.is_none() => AlarmTransition::Latched,
            Some(_) => AlarmTransition::Cleared,
        };
        let mut alarm = open
            .cloned()
            .unwrap_or_else(|| self.new_alarm(rule, verdict.since.unwrap_or(now), verdict.group));
        match change {
            AlarmTransition::Raised => alarm.raised_at = Some(now),
            AlarmTransition::Returned => alarm.over_at = None,
            AlarmTransition::Latched => alarm.over_at = Some(now),
            AlarmTransition::Passed | AlarmTransition::Cleared => alarm.ended_at = alarm.raised_at.max(Some(now)),
            _ => {}
        }
        if !verdict.values.is_empty() {
            alarm.values = verdict.values;
        }
        self.change(&rule.name, alarm, (change, "", ""));
    }

    pub(super) fn new_alarm(&self, rule: &Rule, since: Timestamp, group: Option<String>) -> Alarm {
        Alarm {
            number: self.state.version + 1,
            severity: rule.severity,
            shadow: rule.shadow,
            since,
            raised_at: None,
            over_at: None,
            ended_at: None,
            acknowledged: None,
            snoozed_until: None,
            values: String::new(),
            steps: Vec::new(),
            group,
            notified: Vec::new(),
        }
    }

    pub fn change(&mut self, rule: &str, alarm: Alarm, (change, by, note): (AlarmTransition, &str, &str)) {
        let mut alarm = alarm.with_entry(AlarmHistoryEntry {
            at: self.now,
            change,
            by: truncate_utf8(by.to_owned(), NOTE_BYTES_MAX),
            note: truncate_utf8(note.to_owned(), NOTE_BYTES_MAX),
        });
        let rules = self.rules;
        let definition = rules.get(rule);
        let notifications = self.notifications_for(rule, &alarm, change);
        if change == AlarmTransition::Raised {
            let notified = notifications.iter().filter(|notifications| {
                !notifications.to.is_empty() && !notifications.is_job() && !notifications.is_deferred()
            });
            alarm.notified = notified.map(|notifications| notifications.to.clone()).collect();
        }
        self.push(Event::AlarmChanged(Box::new(AlarmChanged {
            rule: rule.into(),
            revision: definition.map_or(0, |rule| rule.revision),
            change,
            is_retained: alarm.ended_at.is_some()
                && alarm.raised_at.is_some()
                && (self.state.registration.is_some() || alarm.group.is_some()),
            alarm,
            notifications,
        })));
        let starts_or_ends = matches!(
            change,
            AlarmTransition::Began | AlarmTransition::Raised | AlarmTransition::Cleared
        );
        if starts_or_ends && self.notified_by_edge.is_none() {
            self.detach_edge_alarm(rule);
        }
        if let Some((rule, head)) = definition.zip(self.track(rule).map(|track| track.head)) {
            self.update_track(rule, head, None);
        }
    }

    /// The notifications for a transition. Every destination that was notified of the raise is also notified of the
    /// clear.
    pub(super) fn notifications_for(
        &self,
        rule: &str,
        alarm: &Alarm,
        change: AlarmTransition,
    ) -> Vec<PendingNotification> {
        if alarm.shadow {
            return Vec::new();
        }
        let mut recipients: Vec<(usize, String)> = match self.rules.get(rule) {
            Some(rule) => {
                let is_notified = |index: usize, is_destination: bool| match change {
                    AlarmTransition::Raised => index < rule.then.len(),
                    AlarmTransition::Woke | AlarmTransition::Reminded => index < rule.then.len() && is_destination,
                    AlarmTransition::Cleared => index >= rule.then.len() || is_destination,
                    _ => false,
                };
                let exists = self.state.registration.is_some() || alarm.group.is_some();
                let notified = rule.notifications().filter(|(index, notice)| {
                    let is_destination = notice.target.destination().is_some();
                    (is_destination || exists)
                        && is_notified(*index, is_destination)
                        && (!rule.runs_at_edge || self.is_notified_upstream(&notice.target.address(), alarm))
                });
                let defers = self.rules.restore.is_paused() && self.state.registration.is_some();
                let deferred = deferred::triggered(rule, change).filter(|_| defers && !rule.runs_at_edge);
                notified
                    .map(|(index, notice)| (index, notice.target.address()))
                    .chain(deferred)
                    .collect()
            }
            None => Vec::new(),
        };
        if change == AlarmTransition::Cleared {
            edits::add_removed_destinations(&mut recipients, alarm);
        } else if change == AlarmTransition::Reminded {
            // Reminders do not accumulate during quiet hours or an outage of the destination.
            let pending = self.state.rules.as_deref().map_or(&[][..], |tracks| &tracks.pending);
            recipients.retain(|(_, to)| {
                !pending
                    .iter()
                    .any(|queued| &*queued.rule == rule && &*queued.to == to.as_str())
            });
        }
        let last = self
            .state
            .rules
            .as_deref()
            .map_or(0, |tracks: &DeviceRuleState| tracks.last_notification_number);
        let notifications = (last + 1..)
            .zip(recipients)
            .map(|(number, (index, to))| PendingNotification {
                number,
                at: self.now,
                rule: rule.into(),
                revision: self.rules.get(rule).map_or(0, |rule| rule.revision),
                action: u8::try_from(index).unwrap_or(u8::MAX),
                to: to.into(),
                change,
                alarm: Box::new(Alarm {
                    // Alertmanager also identifies an alert by its severity, so alerts with earlier severities must be
                    // resolved.
                    steps: alarm
                        .steps
                        .iter()
                        .filter(|step| step.previous_severity().is_some())
                        .cloned()
                        .collect(),
                    notified: Vec::new(),
                    ..alarm.clone()
                }),
                merged: 0,
            });
        notifications.collect()
    }
}
