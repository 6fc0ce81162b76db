//! Upstream evaluation for the devices of an edge: alarms that the edge has raised, and the effects of a lost uplink.

use serde_json::json;

use super::super::telemetry_input::InputOrigin;
use super::RuleEvaluator;
use crate::device::{CloseCause, DeviceState, Event, Policy, Refusal};
use crate::edge::{AlarmRecord, EdgeEvent, EdgeState, EDGE_OFFLINE, EDGE_TIME_PROPERTY};
use crate::id::{DeviceId, DeviceKey, GatewayId};
use crate::rules::context::RuleInput;
use crate::rules::{Alarm, AlarmTransition, Rule, RuleEvalCache, RuleRequest, RuleTrigger, TenantRules};
use crate::time::Timestamp;

/// Older telemetry from an edge is not added to windows that use the time of arrival.
const BACKLOG_AGE_MS: u64 = 300_000;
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
    let returns_unseen = record.change == AlarmTransition::Returned && evaluator.has_ended_by_acknowledgement(record);
    match (rules.get(&record.rule), reporter.rule) {
        // The edge has received the acknowledgement too late to end the alarm, so it is still open there.
        (Some(rule), Some(_)) if rule.runs_at_edge && returns_unseen && !reporter.has_left => {
            let raised = AlarmRecord {
                change: AlarmTransition::Raised,
                held_ms: 0,
                note: "the condition returned before the edge received the acknowledgement".to_owned(),
                ..record.clone()
            };
            evaluator.repeat_transition(rule, &raised, &by, at);
        }
        // An open alarm may still end after the device has left the rule.
        (Some(rule), sent) if rule.runs_at_edge && !is_foreign && (sent.is_some() || !is_raise) => {
            evaluator.repeat_transition(rule, record, &by, at)
        }
        (None, Some(rule)) if is_raise => {
            evaluator.repeat_transition(rule, record, &by, at);
            evaluator.end_alarm(&rule.name, "", "the rule was deleted or turned off");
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
        _ => {}
    }
    Ok(evaluator.events)
}

impl<'a> RuleEvaluator<'a> {
    fn repeat_transition(&mut self, rule: &Rule, record: &AlarmRecord, by: &str, at: Timestamp) {
        let is_raised = self
            .alarm(&rule.name)
            .is_some_and(|alarm| alarm.raised_at.is_some() && !alarm.shadow);
        if is_raised && record.change == AlarmTransition::Raised && self.is_raised_by_edge(&rule.name) {
            let cleared = AlarmRecord {
                change: AlarmTransition::Cleared,
                values: String::new(),
                note: "the edge has lost the state of this alarm".to_owned(),
                ..record.clone()
            };
            self.repeat_transition(rule, &cleared, by, at);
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
                (alarm.raised_at, alarm.shadow) = (Some(at), rule.shadow)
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

    /// Whether the alarm is no longer open upstream, and an acknowledgement was the last request for it.
    fn has_ended_by_acknowledgement(&self, record: &AlarmRecord) -> bool {
        let requests = self.state.edge.as_ref().map_or(&[][..], |edge| &edge.alarm_requests);
        let rule = record.rule.as_str();
        let last = requests.iter().rfind(|it| it.request.alarm_rule() == Some(rule));
        self.alarm(rule).is_none()
            && last.is_some_and(|it| it.alarm == record.number && matches!(it.request, RuleRequest::Acknowledge { .. }))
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
            let input = RuleInput::from_event(event, self.rules, InputOrigin { device, model, at });
            if let (Some((_, RuleInput::Telemetry(input))), Some(tenant)) = (&input, &self.rules.tenant_name) {
                input.count_problems(|| tenant);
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

    /// Records that the edge has not ended the rule's alarm. If the rule returns before the edge has learned of its
    /// removal, the edge's next summary raises the alarm again.
    pub(super) fn detach_edge_alarm(&mut self, rule: &str) {
        if self.state.registration.is_some() && self.is_raised_by_edge(rule) {
            let (rule, number) = (rule.to_owned(), EdgeState::DETACHED_ALARM);
            self.push(EdgeEvent::AlarmLinked { rule, number }.into());
        }
    }

    /// Whether the edge that has the device now has raised the rule's latest alarm.
    pub(super) fn is_raised_by_edge(&self, rule: &str) -> bool {
        self.state
            .edge
            .as_ref()
            .is_some_and(|edge| edge.alarms.iter().any(|(known, _)| known == rule))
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
