//! Upstream evaluation for the devices of an edge: alarms that the edge has raised, and the effects of a lost uplink.

use serde_json::json;

use super::super::telemetry_input::InputOrigin;
use super::RuleEvaluator;
use crate::device::{CloseCause, DeviceState, Event, Policy};
use crate::edge::{AlarmRecord, EdgeEvent, EDGE_OFFLINE, EDGE_TIME_PROPERTY};
use crate::id::{DeviceId, DeviceKey, GatewayId};
use crate::rules::context::RuleInput;
use crate::rules::{Alarm, AlarmTransition, Rule, RuleEvalCache, RuleTrigger};
use crate::time::Timestamp;

/// Older telemetry from an edge is not added to windows that use the time of arrival.
const BACKLOG_AGE_MS: u64 = 300_000;
const VALUES_BYTES_MAX: usize = 8 * 1024;

/// The events that repeat upstream what happened to an alarm on `edge` at time `at`. The severity and the actions come
/// from the rule as upstream knows it.
pub fn apply_edge_alarm(
    (edge, record, at): (&DeviceId, &AlarmRecord, Timestamp),
    (key, state): (&DeviceKey, &DeviceState),
    policy: &Policy,
    now: Timestamp,
) -> Vec<Event> {
    let rules = policy.rules.for_tenant(key.tenant);
    // An open alarm may still end after the device has left the rule.
    let is_allowed = |rule: &Rule, rules| match record.change {
        AlarmTransition::Raised => rule.is_sent_to_edge(&key.device, state, rules),
        _ => rule.runs_at_edge,
    };
    let Some((rules, rule)) =
        rules.and_then(|rules| Some((rules, rules.get(&record.rule).filter(|it| is_allowed(it, rules))?)))
    else {
        return Vec::new();
    };
    let (mut state, mut cache) = (state.clone(), RuleEvalCache::default());
    let mut evaluator = RuleEvaluator::new(&mut cache, (key, &mut state), (rules, &policy.clock_steps), now);
    evaluator.notified_by_edge = Some(&record.notified);
    evaluator.repeat_transition(rule, record, &format!("edge:{edge}"), at);
    evaluator.events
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
        let is_object = || serde_json::from_str::<serde_json::Map<_, _>>(&record.values).is_ok();
        if record.values.len() <= VALUES_BYTES_MAX && is_object() {
            alarm.values.clone_from(&record.values);
        }
        self.change(&rule.name, alarm, (record.change, by, &record.note));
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
        self.state.edge_identity().is_some() || self.state.mirror().is_some() && has_no_gateway()
    }

    /// Whether the edge that has the device now has raised the rule's latest alarm.
    pub(super) fn is_raised_by_edge(&self, rule: &str) -> bool {
        self.state
            .edge
            .as_ref()
            .is_some_and(|edge| edge.alarms.iter().any(|(known, _)| known == rule))
    }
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
