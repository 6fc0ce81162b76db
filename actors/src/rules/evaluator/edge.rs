//! Upstream evaluation for the devices of an edge: alarms that the edge has raised, and the effects of a lost uplink.

use serde_json::json;

use super::super::telemetry_input::InputOrigin;
use super::edits::LIVE_NOTE;
use super::{RuleEvaluator, RULE_REMOVED_NOTE};
use crate::device::{CloseCause, DeviceState, Event, Policy, ProfileEvent, Refusal};
use crate::edge::{AlarmRecord, EdgeEvent, EdgeState, EDGE_OFFLINE, EDGE_TIME_PROPERTY, LOST_ALARM_NOTE};
use crate::id::{DeviceId, DeviceKey, GatewayId};
use crate::rules::context::RuleInput;
use crate::rules::{
    Alarm, AlarmChanged, AlarmHistoryEntry, AlarmTransition, Rule, RuleEvalCache, RuleRequest, RuleTrigger, TenantRules,
};
use crate::time::Timestamp;

/// Older telemetry from an edge is not added to windows that use the time of arrival.
const BACKLOG_AGE_MS: u64 = 300_000;
pub(super) const BACKLOG_DETAIL: &str =
    "the reading waited on an edge for over 5 min, or the edge's clock was wrong; set time = \"device\"";
const VALUES_BYTES_MAX: usize = 8 * 1024;

/// The edge that reports the transition of an alarm.
#[derive(Clone, Copy)]
pub struct AlarmReporter<'a> {
    pub edge: &'a DeviceId,
    /// Whether the device has left the edge since.
    pub has_left: bool,
    /// A version of the rule that the edge may have run for the device.
    pub rule: Option<&'a Rule>,
}

/// The events that repeat upstream what happened to an alarm on an edge at time `at`. The severity and the actions come
/// from the current rule. The alarm of a rule that no longer runs at the edge only enters the history.
///
/// # Errors
/// If the alarm cannot be raised.
pub fn apply_edge_alarm(
    (reporter, record, at): (AlarmReporter<'_>, &AlarmRecord, Timestamp),
    (key, state): (&DeviceKey, &DeviceState),
    policy: &Policy,
    now: Timestamp,
) -> Result<Vec<Event>, Refusal> {
    let rules = policy.rules.for_tenant(key.tenant);
    let rules = rules.map_or(TenantRules::none(), |rules| rules);
    let (mut state, mut cache) = (state.clone(), RuleEvalCache::default());
    let mut evaluator = RuleEvaluator::new(&mut cache, (key, &mut state), (rules, &policy.clock_steps), now);
    evaluator.notified_by_edge = Some(&record.notified);
    let (by, is_raise) = (
        format!("edge:{}", reporter.edge),
        record.change == AlarmTransition::Raised,
    );
    let open = evaluator.alarm(&record.rule);
    let is_foreign = reporter.has_left && open.is_some_and(|alarm| alarm.steps.iter().all(|step| step.by != by));
    let is_clear = record.change == AlarmTransition::Cleared;
    let request = evaluator.ending_request(record).filter(|_| !reporter.has_left);
    let confirms_request = is_clear && request.is_some() && record.note != RULE_REMOVED_NOTE;
    let returns_unseen =
        record.change == AlarmTransition::Returned && matches!(request, Some(RuleRequest::Acknowledge { .. }));
    match (rules.get(&record.rule), reporter.rule) {
        // The edge has received the acknowledgement too late to end the alarm, so it is still open there.
        (Some(rule), Some(_)) if rule.runs_at_edge && returns_unseen => {
            let raised = AlarmRecord {
                change: AlarmTransition::Raised,
                held_ms: 0,
                note: "the condition returned before the edge received the acknowledgement".to_owned(),
                ..record.clone()
            };
            evaluator.repeat_transition(rule, &raised, &by, at);
        }
        (Some(rule), _) if rule.runs_at_edge && confirms_request => evaluator.confirm_end(rule, record, &by, at),
        // An open alarm may still end after the device has left the rule.
        (Some(rule), sent) if rule.runs_at_edge && !is_foreign && (sent.is_some() || !is_raise) => {
            evaluator.repeat_transition(rule, record, &by, at)
        }
        (None, Some(rule)) if is_raise => {
            evaluator.repeat_transition(rule, record, &by, at);
            evaluator.end_alarm(&rule.name, "", RULE_REMOVED_NOTE);
            evaluator.detach_edge_alarm(&rule.name);
        }
        // Upstream evaluates the backlog itself, so the open alarm is its own, and the actions would run twice.
        (Some(rule), Some(sent)) if is_raise && !rule.runs_at_edge => {
            let alarm = Alarm {
                raised_at: Some(at),
                ended_at: Some(now),
                values: valid_values(record).unwrap_or_default(),
                ..evaluator.new_alarm(sent, at.minus_millis(record.held_ms), None)
            };
            evaluator.record_past_alarm(rule, alarm, (&by, "the rule has moved upstream"));
        }
        _ if is_raise => return Err(Refusal::edge("the edge does not run this rule for the device")),
        // Upstream has taken over the alarm with the rule, and ends it if the rule returns to the edge.
        (Some(rule), _) if is_clear && !rule.runs_at_edge => evaluator.detach_edge_alarm(&rule.name),
        _ => {}
    }
    Ok(evaluator.events)
}

/// The events that end the alarms that `edge` has raised, after it has removed the device.
pub fn end_edge_alarms(
    edge: &DeviceId,
    (key, state): (&DeviceKey, &DeviceState),
    policy: &Policy,
    now: Timestamp,
) -> Vec<Event> {
    let Some(rules) = policy.rules.for_tenant(key.tenant) else {
        return Vec::new();
    };
    let (mut state, mut cache, by) = (state.clone(), RuleEvalCache::default(), format!("edge:{edge}"));
    let mut evaluator = RuleEvaluator::new(&mut cache, (key, &mut state), (rules, &policy.clock_steps), now);
    for rule in rules.all.iter().filter(|rule| rule.runs_at_edge) {
        let open = evaluator.alarm(&rule.name);
        if open.is_some_and(|alarm| alarm.steps.iter().any(|step| step.by == by)) {
            evaluator.detach_rule(&rule.name, "the device was removed from the edge");
        }
    }
    evaluator.events
}

impl<'a> RuleEvaluator<'a> {
    fn repeat_transition(&mut self, rule: &Rule, record: &AlarmRecord, by: &str, at: Timestamp) {
        let is_raised = self
            .alarm(&rule.name)
            .is_some_and(|alarm| alarm.raised_at.is_some() && !alarm.shadow);
        let is_new = record.change == AlarmTransition::Raised && record.note != LIVE_NOTE;
        if is_raised && is_new && self.is_raised_by_edge(&rule.name) {
            self.abandon_alarm(rule, by, LOST_ALARM_NOTE);
        } else if record.change == AlarmTransition::Cleared && record.note == RULE_REMOVED_NOTE {
            self.abandon_alarm(rule, by, RULE_REMOVED_NOTE);
        }
        let open = self.alarm(&rule.name).cloned();
        let is_raise = record.change == AlarmTransition::Raised && self.has_capacity(&rule.name);
        if is_raise {
            self.push(
                EdgeEvent::AlarmLinked {
                    rule: rule.name.clone(),
                    number: record.number,
                }
                .into(),
            );
        }
        let new = || self.new_alarm(rule, at.minus_millis(record.held_ms), None);
        let Some(mut alarm) = open.or_else(|| is_raise.then(new)) else {
            return;
        };
        match record.change {
            AlarmTransition::Raised if alarm.raised_at.is_none() || alarm.shadow => {
                (alarm.raised_at, alarm.shadow) = (Some(at), rule.shadow);
                (alarm.acknowledged, alarm.snoozed_until) = (None, None);
            }
            AlarmTransition::Latched => alarm.over_at = Some(at),
            AlarmTransition::Returned => alarm.over_at = None,
            AlarmTransition::Acknowledged if alarm.acknowledged.is_none() => {
                alarm.acknowledged = Some((at, by.to_owned()))
            }
            AlarmTransition::Cleared => alarm.ended_at = alarm.raised_at.max(Some(at)),
            AlarmTransition::Refused => {}
            _ => return,
        }
        if let Some(values) = valid_values(record) {
            alarm.values = values;
        }
        self.change(&rule.name, alarm, (record.change, by, &record.note));
    }

    /// Ends an alarm whose condition may persist, so only the destinations of its raise are notified.
    fn abandon_alarm(&mut self, rule: &Rule, by: &str, note: &str) {
        let notified = self.notified_by_edge.take();
        self.end_alarm(&rule.name, by, note);
        self.notified_by_edge = notified;
    }

    /// The operator's last request for an alarm that has ended upstream, until the edge has reported the end too.
    fn ending_request(&self, record: &AlarmRecord) -> Option<&RuleRequest> {
        let requests = self.state.edge.as_ref().map_or(&[][..], |edge| &edge.alarm_requests);
        let rule = record.rule.as_str();
        let last = requests.iter().rfind(|it| it.request.alarm_rule() == Some(rule));
        let has_ended = self.alarm(rule).is_none() && !self.is_raised_by_edge(rule);
        last.filter(|it| has_ended && it.alarm == record.number)
            .map(|it| &it.request)
    }

    /// Runs the `after` actions of an alarm that an operator has ended upstream. Only the edge's record tells that the
    /// alarm has ended there too, and which destinations the edge notifies.
    fn confirm_end(&mut self, rule: &Rule, record: &AlarmRecord, by: &str, at: Timestamp) {
        let (name, number) = (rule.name.clone(), record.number);
        self.push(EdgeEvent::AlarmLinked { rule: name, number }.into());
        let ended = self.state.rules.as_deref().map_or(&[][..], |tracks| &tracks.ended);
        let Some(number) = ended.iter().rfind(|it| *it.0 == *rule.name).map(|it| it.1) else {
            return;
        };
        let since = at.minus_millis(record.held_ms);
        let alarm = Alarm {
            number,
            raised_at: Some(since),
            ended_at: Some(at),
            values: valid_values(record).unwrap_or_default(),
            ..self.new_alarm(rule, since, None)
        };
        // The destinations of the raise were notified of the end already.
        let is_notified = |to: &str| {
            let mut all = rule.notifications();
            all.any(|(index, notice)| index < rule.then.len() && notice.target.address() == to)
        };
        let mut notifications = self.notifications_for(&rule.name, &alarm, AlarmTransition::Cleared);
        notifications.retain(|it| it.is_job() || !is_notified(&it.to));
        if notifications.is_empty() {
            return;
        }
        let step = AlarmHistoryEntry {
            at: self.now,
            change: AlarmTransition::Edited,
            by: by.to_owned(),
            note: "the alarm has ended on the edge".to_owned(),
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

    /// For a rule that runs at the edge: whether upstream sends the notification to `address`. The edge calls methods,
    /// and notifies the destinations that are configured on it.
    pub(super) fn is_notified_upstream(&self, address: &str, alarm: &Alarm) -> bool {
        let contains = |addresses: &[Box<str>]| addresses.iter().any(|known| **known == *address);
        match self.notified_by_edge {
            Some(notified) => !address.is_empty() && !contains(notified),
            None => contains(&alarm.notified),
        }
    }

    /// Like [`RuleInput::from_event`], but a lost uplink is one event of the edge, and none of its devices.
    /// Call it once per event, because it counts invalid payloads.
    pub(super) fn input_of<'e>(&mut self, event: &'e Event) -> Option<(RuleTrigger, RuleInput<'e>)>
    where
        'a: 'e,
    {
        let is_link_lost = matches!(
            event,
            Event::SessionClosed {
                cause: CloseCause::GatewayLost,
                ..
            }
        ) && self
            .state
            .session
            .as_deref()
            .is_some_and(|session| session.gateway == GatewayId::EDGE);
        if !is_link_lost {
            let (device, at) = (&self.key.device, self.now);
            let model = self.cache.model(device, self.state, self.rules);
            let mut input = RuleInput::from_event(event, self.rules, InputOrigin { device, model, at });
            if let (Some((_, RuleInput::Telemetry(input))), Some(tenant)) = (&input, &self.rules.tenant_name) {
                input.count_problems(|| tenant);
            }
            if let (Some((_, RuleInput::Telemetry(input))), Some(known)) = (&mut input, self.state.known_metrics()) {
                let position = self.position_of(input.recorded.seq);
                let birth = self.state.birth().filter(|_| self.rules.all.is_empty());
                let report = birth.and_then(|birth| input.report_scalars(birth, position));
                if let Some(report) = report.or_else(|| input.track_metrics(known, self.rules, position)) {
                    self.push(ProfileEvent::MetricsReported(report).into());
                }
            }
            return input;
        }
        let input = json!({ "kind": "session", "change": "disconnected", "cause": EDGE_OFFLINE });
        self.state
            .edge_identity()
            .map(|_| (RuleTrigger::Session, RuleInput::Other(input)))
    }

    /// Whether the device represents an edge, upstream or on the edge itself. It is not expected to send telemetry.
    pub(super) fn represents_edge(&self) -> bool {
        let has_no_gateway = || self.state.registration.as_ref().is_some_and(|it| it.gateway.is_none());
        self.state.edge_identity().is_some()
            || self.state.mirror().is_some() && self.key.device.is_device() && has_no_gateway()
    }

    /// Records that the rule's alarm no longer follows the edge's. If that is still open, the edge's next summary
    /// raises it again.
    pub(super) fn detach_edge_alarm(&mut self, rule: &str) {
        if self.state.registration.is_some() && self.is_raised_by_edge(rule) {
            let (rule, number) = (rule.to_owned(), EdgeState::DETACHED_ALARM);
            self.push(EdgeEvent::AlarmLinked { rule, number }.into());
        }
    }

    /// Whether the edge that has the device now has raised the rule's latest alarm.
    pub(super) fn is_raised_by_edge(&self, rule: &str) -> bool {
        let mut links = self.state.edge.iter().flat_map(|edge| &edge.alarms);
        links.any(|(known, number)| known == rule && *number != EdgeState::DETACHED_ALARM)
    }
}

fn valid_values(record: &AlarmRecord) -> Option<String> {
    let is_object = || serde_json::from_str::<serde_json::Map<_, _>>(&record.values).is_ok();
    (record.values.len() <= VALUES_BYTES_MAX && is_object()).then(|| record.values.clone())
}

/// Whether the input is telemetry that has waited in the buffer of an edge.
pub(super) fn is_backlog(state: &DeviceState, input: &RuleInput<'_>, now: Timestamp) -> bool {
    let (RuleInput::Telemetry(input), Some(_)) = (input, &state.edge) else {
        return false;
    };
    let stored = input
        .recorded
        .telemetry
        .properties
        .last()
        .filter(|(name, _)| name == EDGE_TIME_PROPERTY);
    stored.is_some_and(|(_, at)| crate::event_time::parse_azure(at) < Some(now.minus_millis(BACKLOG_AGE_MS)))
}
