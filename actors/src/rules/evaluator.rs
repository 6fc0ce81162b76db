//! The rule evaluator: applies rules to a device's events and to its expired timers.
//!
//! Each state change is emitted as an event and applied immediately, so the next step sees the updated device.

mod detectors;
mod edge;
mod edge_lateness;
mod edge_order;
mod edge_replay;
mod edits;
mod event_time;
mod event_windows;
mod packs;
mod recovery;
mod reorder;
mod transitions;
mod windows;

use serde_json::json;

use super::context::{EvalContext, EvalSubject, RuleInput};
use super::definition::{RuleWindow, RULES_PER_DEVICE_MAX};
use super::group::is_group;
use super::unevaluated::{self, SkipReason};
use super::verdict::RuleVerdict;
use super::{
    Alarm, AlarmTransition, Pane, RecentOutages, Rule, RuleEvalCache, RuleState, RuleStateUpdate, RuleTimers,
    RuleTrigger, TenantRules,
};
use crate::device::{apply, DeviceState, Event, RegistrationStatus};
use crate::edge::{EdgeEvent, ReadingPosition, RuleOrder};
use crate::expr::Expr;
use crate::id::DeviceKey;
use crate::time::{ClockSteps, Timestamp};

pub use edge::{apply_edge_alarm, end_edge_alarms, AlarmReporter};
pub use recovery::recover_alarm;

/// The longest time that devices get to reconnect after their tenant was enabled.
pub const RECONNECT_GRACE_MS: u64 = 300_000;
/// Marks an alarm that has ended with its rule, also in the records of an edge.
const RULE_REMOVED_NOTE: &str = "the rule was deleted or turned off";

/// Evaluates the rules for events that are already applied to the device state. Returns the resulting events, which are
/// applied too. The flag next to the events forces a check of which rules apply to the device.
pub fn evaluate_rules(
    cache: &mut RuleEvalCache,
    device: (&DeviceKey, &mut DeviceState),
    applied: (&[Event], bool),
    rules: (&TenantRules, &ClockSteps),
    now: Timestamp,
) -> Vec<Event> {
    evaluate_rules_after_outages(&RecentOutages::NONE, cache, device, applied, rules, now)
}

/// Like [`evaluate_rules`], but takes the recent outages of the shard into account.
pub fn evaluate_rules_after_outages(
    outages: &RecentOutages,
    cache: &mut RuleEvalCache,
    device: (&DeviceKey, &mut DeviceState),
    (applied, is_forced): (&[Event], bool),
    rules: (&TenantRules, &ClockSteps),
    now: Timestamp,
) -> Vec<Event> {
    let mut evaluator = RuleEvaluator::new(cache, device, rules, now);
    evaluator.outages = outages;
    evaluator.positions = edge_order::positions_in(applied);
    if evaluator.state.rules.is_some() {
        if !evaluator.cache.is_current_for(evaluator.rules) {
            evaluator.apply_edits();
        }
        evaluator.process_timers();
    }
    if is_forced || applied.iter().any(may_change_applicable_rules) {
        evaluator.refresh_applicable_rules();
    }
    if applied.len() > 1 && evaluator.rules.all.iter().any(|rule| rule.time.is_some()) {
        evaluator.evaluate_batch(applied);
    } else {
        for event in applied {
            if let Some((on, input)) = evaluator.input_of(event) {
                evaluator.evaluate_input(on, &input, |_, _| true);
            }
        }
    }
    evaluator.store_orders();
    evaluator.events
}

fn may_change_applicable_rules(event: &Event) -> bool {
    matches!(
        event,
        Event::DeviceRegistered { .. }
            | Event::StatusChanged { .. }
            | Event::DeviceDeleted
            | Event::TwinSectionChanged(_)
            | Event::SessionOpened(_)
            | Event::SessionClosed { .. }
            | Event::Enrolled { .. }
            | Event::GatewayAssigned { .. }
            | Event::AssignmentChanged(_)
    ) || matches!(event, Event::Edge(event) if matches!(**event, EdgeEvent::Unassigned(_)))
}

/// Whether evaluating the same values again has no effect.
fn depends_only_on_current_values(rule: &Rule) -> bool {
    rule.window == RuleWindow::None && rule.time.is_none() && rule.detection.is_none() && rule.silent_ms.is_none()
}

/// Quarantines a rule if its evaluation panics, so that it cannot crash the process repeatedly.
struct QuarantineOnPanic<'a>(&'a Rule);

impl Drop for QuarantineOnPanic<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.quarantine();
            tracing::error!(
                rule = self.0.name,
                "rule evaluation panicked; the rule is quarantined on this node; change the rule or report a bug"
            );
        }
    }
}

/// Evaluates rules for one device at one point in time.
pub(super) struct RuleEvaluator<'a> {
    cache: &'a mut RuleEvalCache,
    key: &'a DeviceKey,
    state: &'a mut DeviceState,
    rules: &'a TenantRules,
    steps: &'a ClockSteps,
    outages: &'a RecentOutages,
    /// Set while a transition from an edge is repeated.
    notified_by_edge: Option<&'a [Box<str>]>,
    /// The positions of the commit's readings on the device's edge, by `seq`.
    positions: Vec<(u64, ReadingPosition)>,
    /// The working copy of the device's orders, once one has changed.
    orders: Option<Vec<RuleOrder>>,
    now: Timestamp,
    /// The size of the events that SenML readings have caused.
    reading_bytes: usize,
    pub events: Vec<Event>,
}

impl<'a> RuleEvaluator<'a> {
    pub fn new(
        cache: &'a mut RuleEvalCache,
        (key, state): (&'a DeviceKey, &'a mut DeviceState),
        (rules, steps): (&'a TenantRules, &'a ClockSteps),
        now: Timestamp,
    ) -> Self {
        Self {
            cache,
            key,
            state,
            rules,
            steps,
            outages: &RecentOutages::NONE,
            notified_by_edge: None,
            positions: Vec::new(),
            orders: None,
            now,
            reading_bytes: 0,
            events: Vec::new(),
        }
    }

    fn push(&mut self, event: Event) {
        // The event was decided on exactly this state, so it should apply.
        if apply(self.state, &event, self.now).is_ok() {
            self.events.push(event);
        }
    }

    pub fn track(&self, rule: &str) -> Option<&RuleState> {
        self.state.rules.as_deref()?.get(rule)
    }

    fn alarm(&self, rule: &str) -> Option<&Alarm> {
        self.track(rule)?.alarm.as_deref()
    }

    /// Whether the device can keep state for the rule. If not, the reading is counted as unevaluated.
    fn has_capacity(&self, rule: &str) -> bool {
        let tracks = self.state.rules.as_deref();
        if tracks.is_none_or(|tracks| tracks.all.len() < RULES_PER_DEVICE_MAX || tracks.get(rule).is_some()) {
            return true;
        }
        if let Some(rule) = self.rules.get(rule) {
            let device = self.key.device.as_str();
            rule.unevaluated.record(SkipReason::TooManyRules, device);
        }
        false
    }

    /// When `for_ms` will have elapsed since `since`; `None` if it already has.
    fn pending_until(&self, since: Timestamp, for_ms: u64) -> Option<Timestamp> {
        let since = since.max(self.rules.restore.outage_end(self.now));
        let passed = self.steps.elapsed_ms(since, self.now);
        (passed < for_ms).then(|| self.now.plus_millis(for_ms - passed))
    }

    /// Evaluates the rules that `is_selected` accepts, given their index.
    fn evaluate_reading(&mut self, on: RuleTrigger, input: &RuleInput<'_>, is_selected: &dyn Fn(usize, &Rule) -> bool) {
        let rules = self.rules;
        for (index, rule) in rules.all.iter().enumerate() {
            if !is_selected(index, rule) || rule.on != on || rule.runs_at_edge || rule.is_quarantined() {
                continue;
            }
            let _guard = QuarantineOnPanic(rule);
            // A metric may never change again, so a new rule, a new threshold or a manual clear cannot wait for that.
            let is_unrelated = input.telemetry().is_some_and(|it| it.is_unrelated_to(rule));
            let is_reading = input.telemetry().is_some_and(|it| it.is_reading());
            if is_unrelated && !(is_reading && depends_only_on_current_values(rule)) {
                continue;
            }
            let updated = input.telemetry().and_then(|it| it.brought_up_to_date(rule));
            let updated = updated.map(RuleInput::Telemetry);
            let input = updated.as_ref().unwrap_or(input);
            // Known values are the newest, wherever the reading was in an edge's backlog.
            let placement = self.place(rule, input).filter(|_| !is_unrelated);
            let alarm = self
                .state
                .rules
                .as_deref()
                .filter(|_| placement.is_none_or(|it| it.newer == 0))
                .and_then(|tracks| tracks.get(&rule.name)?.alarm.as_deref());
            let Some(device) = self.cache.get_or_refresh(&self.key.device, self.state, rules) else {
                return;
            };
            let context = EvalContext {
                subject: EvalSubject::Device(device),
                input: Some(input),
                sums: &[],
                detectors: &[],
                tables: &rules.tables,
            };
            let selects = |condition: &Expr| unevaluated::selects(rule, condition, &context);
            if !device.applicable[index] || !rule.message_filter.as_ref().is_none_or(selects) {
                continue;
            }
            if rule.silent_ms.is_some() {
                self.record_activity(rule);
            } else if let Some(settings) = rule.detection {
                let values = detectors::watched_values(rule, &context);
                self.detect(rule, settings, (input, placement), values);
            } else if rule.window == RuleWindow::None {
                let verdict = RuleVerdict::of(rule, &context, false, alarm);
                let shown = reorder::reported_numbers(rule, &context);
                if let Some(raising) = self.cache.raising_series() {
                    raising.observe((index, rule), input, &verdict, self.key.device.as_str());
                }
                self.add_verdict(rule, (input, placement), verdict, &shown);
            } else if rule.time.is_some()
                || matches!(rule.window, RuleWindow::Last(_))
                || !edge::is_backlog(self.state, input, self.now)
            {
                let values = Vec::from_iter(rule.aggregates.iter().map(|it| context.new_value(it)));
                unevaluated::record_unaggregated(rule, &context, &values);
                self.add_values(rule, (input, placement), &values);
            } else if rule.aggregates.iter().any(|it| context.new_value(it).is_some()) {
                let device = self.key.device.as_str();
                rule.unevaluated
                    .record_with(SkipReason::Late, device, || edge::BACKLOG_DETAIL.to_owned());
            }
            if on != RuleTrigger::Telemetry {
                self.count_untimed_change(rule);
            }
        }
    }

    /// Records activity for a `silent` rule, which ends any inactivity.
    fn record_activity(&mut self, rule: &Rule) {
        let Some(track) = self.track(&rule.name) else {
            return self.start_silence_timer(rule);
        };
        let head = RuleTimers {
            last_input_at: Some(self.now),
            ..track.head
        };
        if rule.per.is_some() {
            // The group evaluation reads this state.
            if head.until.is_some() || !rule.sees_all_telemetry() {
                self.update_track(rule, RuleTimers { until: None, ..head }, None);
            }
        } else if track.alarm.is_some() {
            let verdict = RuleVerdict {
                raise: Some(false),
                clear: true,
                ..RuleVerdict::default()
            };
            self.update_track(rule, head, None);
            self.apply_verdict(rule, verdict);
        } else if !rule.sees_all_telemetry() || self.is_unstored_input() {
            self.update_track(rule, head, None);
        }
    }

    /// Whether the input is a message that an edge cannot store, so that it has left no trace in the state.
    fn is_unstored_input(&self) -> bool {
        self.state.mirror().is_some() && self.state.telemetry.last_at != Some(self.now)
    }

    /// Starts the inactivity timer of the device.
    fn start_silence_timer(&mut self, rule: &Rule) {
        if rule.runs_at_edge || self.represents_edge() || !self.has_capacity(&rule.name) {
            return;
        }
        // The device may already have been inactive for a long time.
        let last_active = self.state.telemetry.last_at.filter(|_| rule.sees_all_telemetry());
        let head = RuleTimers {
            revision: rule.revision,
            began_at: last_active.unwrap_or(self.now),
            last_input_at: last_active.or(Some(self.now)),
            ..RuleTimers::default()
        };
        self.update_track(rule, head, None);
    }

    fn last_activity(&self, rule: &Rule, head: &RuleTimers) -> Timestamp {
        let own = head.last_input_at.unwrap_or(head.began_at);
        match self.state.telemetry.last_at {
            Some(last) if rule.sees_all_telemetry() => last.max(own),
            _ => own,
        }
    }

    /// When the device will count as inactive; `None` if it already does. Devices get time to reconnect after an outage
    /// and after their tenant is re-enabled.
    fn silent_from(&self, last_active: Timestamp, silent_ms: u64) -> Option<Timestamp> {
        let grace = self.pending_until(self.rules.tenant_changed, silent_ms.min(RECONNECT_GRACE_MS));
        let outages = self.outages.after(last_active);
        let after_outages = outages.map(|outage| self.pending_until(outage.end, outage.grace_ms(silent_ms)));
        self.pending_until(last_active, silent_ms)
            .max(grace.filter(|_| self.rules.tenant_changed > last_active))
            .max(after_outages.max().flatten())
            .or_else(|| {
                self.outages
                    .edge?
                    .defer(last_active.plus_millis(silent_ms), silent_ms, self.now)
            })
    }

    fn process_timers(&mut self) {
        let (rules, now) = (self.rules, self.now);
        let tracks = self.state.rules.as_deref();
        let is_due = |track: &&RuleState| track.head.due.is_some_and(|due| due <= now);
        let due: Vec<Box<str>> = tracks
            .map_or(&[][..], |tracks| &tracks.all)
            .iter()
            .filter(is_due)
            .map(|track| track.rule.clone())
            .collect();
        for name in due {
            match rules.get(&name) {
                // Its alarms do not change, because the condition can no longer be evaluated.
                Some(rule) if rule.is_quarantined() => {}
                Some(rule) => {
                    let _guard = QuarantineOnPanic(rule);
                    self.process_rule_timers(rule);
                }
                None => self.detach_rule(&name, RULE_REMOVED_NOTE),
            }
        }
    }

    /// Processes the due timers of one rule.
    fn process_rule_timers(&mut self, rule: &Rule) {
        match rule.window {
            _ if rule.runs_at_edge => {}
            _ if rule.time.is_some() => self.advance_event_time(rule),
            RuleWindow::Hopping { size_ms, hop_ms } => self.close_windows(rule, (size_ms, hop_ms)),
            RuleWindow::Session { gap_ms } => {
                let last_active = self.track(&rule.name).and_then(|track| track.head.last_input_at);
                if last_active.is_some_and(|at| self.pending_until(at, gap_ms).is_none()) {
                    self.evaluate_window(rule, (Timestamp(0), Timestamp(u64::MAX)));
                    let head = self
                        .track(&rule.name)
                        .map_or_else(RuleTimers::default, |track| track.head);
                    let head = RuleTimers {
                        last_input_at: None,
                        ..head
                    };
                    self.update_track(rule, head, Some((Timestamp(u64::MAX), None)));
                }
            }
            RuleWindow::None | RuleWindow::Last(_) => {}
        }
        let silent_ms = rule
            .silent_ms
            .filter(|_| !rule.runs_at_edge && !is_group(&self.key.device));
        if let Some((head, silent_ms)) = self.track(&rule.name).map(|track| track.head).zip(silent_ms) {
            let last_active = self.last_activity(rule, &head);
            let is_silent = self.silent_from(last_active.max(head.began_at), silent_ms).is_none();
            if is_silent && rule.per.is_some() {
                let until = head.until.or(Some(self.now));
                self.update_track(rule, RuleTimers { until, ..head }, None);
            } else if is_silent && self.alarm(&rule.name).is_none() {
                let verdict = RuleVerdict {
                    raise: Some(true),
                    values: json!({ "last_at": last_active.to_string() }).to_string(),
                    since: Some(last_active),
                    ..RuleVerdict::default()
                };
                self.apply_verdict(rule, verdict);
            }
        }
        match self.alarm(&rule.name).cloned() {
            // The watermark ends the hold of an event-time rule.
            Some(alarm) if alarm.raised_at.is_none() && rule.time.is_some() => {}
            Some(alarm) if alarm.raised_at.is_none() => {
                let verdict = RuleVerdict {
                    raise: Some(true),
                    values: alarm.values,
                    ..RuleVerdict::default()
                };
                self.apply_verdict(rule, verdict);
                if self.is_raised(rule) {
                    self.count_unconfirmed_alarm(rule, alarm.since);
                }
            }
            Some(mut alarm) if alarm.snoozed_until.is_some_and(|until| until <= self.now) => {
                alarm.snoozed_until = None;
                self.change(&rule.name, alarm, (AlarmTransition::Woke, "", ""));
            }
            Some(alarm) if self.next_reminder(rule, &alarm).is_some_and(|at| at <= self.now) => {
                self.change(&rule.name, alarm, (AlarmTransition::Reminded, "", ""));
            }
            _ => {}
        }
        if let Some(head) = self.track(&rule.name).map(|track| track.head) {
            self.update_track(rule, head, None);
        }
        self.check_replay(rule);
    }

    fn next_reminder(&self, rule: &Rule, alarm: &Alarm) -> Option<Timestamp> {
        let interval_ms = rule.remind_ms?;
        Some(
            self.pending_until(alarm.last_notified()?, interval_ms)
                .unwrap_or(self.now),
        )
    }

    /// Re-checks which rules apply to the device, after a change to the device or to the rules.
    fn refresh_applicable_rules(&mut self) {
        let rules = self.rules;
        let is_enabled = matches!(&self.state.registration, Some(known) if known.status == RegistrationStatus::Enabled);
        let known = self.cache.get_or_refresh(&self.key.device, self.state, rules);
        let (applicable, groups) = known
            .map(|known| (known.applicable.clone(), known.groups.clone()))
            .unzip();
        let tracks = self.state.rules.as_deref().map_or(&[][..], |tracks| &tracks.all);
        let tracked: Vec<(Box<str>, Option<Box<str>>)> = tracks
            .iter()
            .map(|track| (track.rule.clone(), track.group.clone()))
            .collect();
        for (name, group) in tracked {
            let index = rules.all.iter().position(|rule| *rule.name == *name);
            let reason = match (&applicable, index) {
                (None, Some(index)) if is_group(&self.key.device) && rules.all[index].per.is_some() => continue,
                (None, None) if rules.slo_alarms.iter().any(|rule| *rule.name == *name) => continue,
                (None, _) if !is_group(&self.key.device) => "the device was deleted",
                (None, _) | (_, None) => RULE_REMOVED_NOTE,
                (_, Some(index)) if rules.all[index].runs_at_edge => {
                    if self.is_raised_by_edge(&name) {
                        continue;
                    } else {
                        "the rule runs at the edge, and the rule or the device has moved"
                    }
                }
                (Some(applicable), Some(index)) if !applicable[index] => {
                    let reason = "the rule no longer applies to the device";
                    // A device that matches only while it runs would otherwise never finish the warm-up.
                    if rules.all[index].detects_anomalies() {
                        self.end_alarm(&name, "", reason);
                        continue;
                    }
                    reason
                }
                (_, Some(index)) if rules.all[index].silent_ms.is_some() && !is_enabled => "the device is disabled",
                (_, Some(index)) if groups.as_ref().is_some_and(|groups| groups[index] != group) => {
                    "the device is in another group"
                }
                _ => continue,
            };
            self.detach_rule(&name, reason);
        }
        let Some(applicable) = applicable.filter(|_| is_enabled) else {
            return;
        };
        for (rule, _) in rules.all.iter().zip(applicable).filter(|(_, applicable)| *applicable) {
            if rule.silent_ms.is_some() && !rule.is_quarantined() && self.track(&rule.name).is_none() {
                self.start_silence_timer(rule);
            }
        }
    }

    /// Emits the rule's new state and next due time, unless nothing changed.
    fn update_track(&mut self, rule: &Rule, mut head: RuleTimers, panes: Option<(Timestamp, Option<Pane>)>) {
        head.due = self.due(rule, &head);
        let is_known = self.track(&rule.name).is_some_and(|track| track.head == head);
        if is_known && panes.is_none() {
            return;
        }
        let (from, pane) = panes.unwrap_or((Timestamp(0), None));
        let group = rule.per.as_ref().and_then(|_| self.group(rule));
        self.push(Event::RuleStateChanged(Box::new(RuleStateUpdate {
            rule: rule.name.as_str().into(),
            head: Some(head),
            from,
            pane,
            group,
        })));
    }

    /// The device's group under this rule.
    fn group(&mut self, rule: &Rule) -> Option<Box<str>> {
        let index = self
            .rules
            .all
            .iter()
            .position(|candidate| candidate.name == rule.name)?;
        let candidate = self.cache.get_or_refresh(&self.key.device, self.state, self.rules)?;
        candidate.groups[index].clone()
    }

    fn due(&self, rule: &Rule, head: &RuleTimers) -> Option<Timestamp> {
        let now = self.now;
        let alarm = self.alarm(&rule.name);
        let hold_end = alarm.filter(|alarm| alarm.raised_at.is_none() && rule.time.is_none());
        let hold_end = hold_end.map(|alarm| self.hold_due(rule, alarm).unwrap_or(now));
        let after = |at: Timestamp, for_ms: u64| self.pending_until(at, for_ms).unwrap_or(now);
        let window = match rule.window {
            _ if rule.runs_at_edge => None,
            _ if rule.time.is_some() => self.event_time_due(rule, head),
            RuleWindow::Hopping { .. } => head.until.map(|until| until.max(now)),
            RuleWindow::Session { gap_ms } => head.last_input_at.map(|at| after(at, gap_ms)),
            RuleWindow::None | RuleWindow::Last(_) => None,
        };
        let is_awaited = match rule.per {
            Some(_) => head.until.is_none() && !is_group(&self.key.device),
            None => alarm.is_none() && !rule.runs_at_edge,
        };
        let silence = rule.silent_ms.filter(|_| is_awaited);
        let silence = silence.map(|silent_ms| {
            let last_active = self.last_activity(rule, head).max(head.began_at);
            self.silent_from(last_active, silent_ms).unwrap_or(now)
        });
        let snoozed = alarm.and_then(|alarm| alarm.snoozed_until);
        let reminder = alarm.and_then(|alarm| self.next_reminder(rule, alarm));
        let earliest = [hold_end, window, silence, snoozed, reminder, self.replay_due(rule)]
            .into_iter()
            .flatten()
            .min()?;
        // Keep an earlier due time: an early check is harmless, and otherwise every message would move it.
        Some(match head.due {
            Some(scheduled) if now < scheduled && scheduled <= earliest => scheduled,
            _ => earliest,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::device::{TwinSection, TwinSectionChanged};
    use crate::id::{DeviceId, TenantId};

    /// A pending alarm of a quarantined rule is not raised when its hold time elapses.
    #[test]
    fn quarantined_rule_leaves_alarms_unchanged() {
        let text = r#"{"on":"twin","raise":"section = 'tags'","hold":"10s"}"#;
        let rule = Arc::new(Rule::compile("r", 1, text).unwrap().unwrap());
        let rules = TenantRules::new(1, vec![rule.clone()], Default::default());
        let key = DeviceKey::new(TenantId::DEFAULT, DeviceId::parse("pump").unwrap());
        let (mut state, steps) = (DeviceState::default(), ClockSteps::default());
        let mut step = |event: Option<Event>, at: u64| {
            event
                .iter()
                .for_each(|event| apply(&mut state, event, Timestamp(at)).unwrap());
            let applied = (event.as_slice(), false);
            let events = evaluate_rules(
                &mut RuleEvalCache::default(),
                (&key, &mut state),
                applied,
                (&rules, &steps),
                Timestamp(at),
            );
            let changes = events.iter().filter_map(|event| match event {
                Event::AlarmChanged(changed) => Some(changed.change),
                _ => None,
            });
            changes.collect::<Vec<_>>()
        };
        let status = RegistrationStatus::Enabled;
        step(
            Some(Event::DeviceRegistered {
                status,
                automatic: false,
            }),
            1,
        );
        let changed = TwinSectionChanged {
            section: TwinSection::Tags,
            ordinal: 0,
            section_version: 1,
            json: "{}".into(),
        };
        assert_eq!(
            step(Some(Event::TwinSectionChanged(Box::new(changed))), 1_000),
            [AlarmTransition::Began]
        );
        rule.quarantine();
        assert_eq!(step(None, 60_000), []);
    }
}
