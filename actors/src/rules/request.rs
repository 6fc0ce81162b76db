//! Rule-related requests to a device actor, from operators and from other nodes.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::evaluator::RuleEvaluator;
use super::group::GroupVerdict;
use super::{AlarmTransition, NotificationOutcome, RuleEvalCache, TenantRules};
use crate::device::{DeviceState, Event, Policy, Refusal};
use crate::id::DeviceKey;
use crate::time::Timestamp;

/// A rule-related request to a device actor.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum RuleRequest {
    /// Re-evaluates the device because a timer may be due or the rules have changed.
    Reevaluate,
    Acknowledge {
        rule: String,
        by: String,
        note: String,
    },
    /// Suppresses notifications for the alarm until `until`.
    Snooze {
        rule: String,
        until: Timestamp,
        by: String,
        note: String,
    },
    Settle(NotificationOutcome),
    /// Sent to the actor that represents a group.
    Group(GroupVerdict),
    /// Clears the alarm manually. Requires [`crate::level::Level::ALARM_EDITS`], as does `ApplyEdits`.
    Clear {
        rule: String,
        by: String,
        note: String,
    },
    /// Like `Reevaluate`, but raised alarms also adopt the severity and destinations of their edited rules.
    ApplyEdits,
    /// As `Group`, with the end of the window. From [`crate::level::Level::GROUP_EVENT_TIME`] on.
    GroupAt(GroupVerdict, Timestamp),
}

impl RuleRequest {
    /// The rule whose alarm an operator acknowledges, snoozes or clears.
    pub fn alarm_rule(&self) -> Option<&str> {
        match self {
            Self::Acknowledge { rule, .. } | Self::Snooze { rule, .. } | Self::Clear { rule, .. } => Some(rule),
            _ => None,
        }
    }
}

/// Returns the events for `request`. Timers are handled by [`follow`].
pub fn decide(
    request: &RuleRequest,
    (key, state): (&DeviceKey, &DeviceState),
    policy: &Policy,
    now: Timestamp,
) -> Result<Vec<Event>, Refusal> {
    let (rule, change, by, note) = match request {
        RuleRequest::Reevaluate => return Ok(Vec::new()),
        RuleRequest::Settle(settled) => {
            let known = state
                .rules
                .as_deref()
                .is_some_and(|tracks| tracks.contains_any(settled));
            // Operators replay or drop a notification by number, so it must exist. The other variants only report
            // delivery results.
            if !known
                && matches!(
                    settled,
                    NotificationOutcome::Replayed(_) | NotificationOutcome::Dropped(_)
                )
            {
                return Err(Refusal::NotificationNotFound);
            }
            return Ok(Vec::from_iter(
                known.then(|| Event::NotificationsSettled(settled.clone())),
            ));
        }
        RuleRequest::Group(verdict) => return Ok(evaluate_group(verdict, None, (key, state), policy, now)),
        RuleRequest::GroupAt(verdict, end) => {
            return Ok(evaluate_group(verdict, Some(*end), (key, state), policy, now))
        }
        RuleRequest::ApplyEdits => return Ok(apply_edits((key, state), policy, now)),
        RuleRequest::Clear { rule, by, note } => (rule, AlarmTransition::Cleared, by, note),
        RuleRequest::Acknowledge { rule, by, note } => (rule, AlarmTransition::Acknowledged, by, note),
        RuleRequest::Snooze { rule, by, note, .. } => (rule, AlarmTransition::Snoozed, by, note),
    };
    let track = state.rules.as_deref().and_then(|tracks| tracks.get(rule));
    let alarm = track.and_then(|track| track.alarm.as_deref()).cloned();
    let mut alarm = alarm.ok_or_else(|| Refusal::AlarmNotFound { rule: rule.clone() })?;
    let rules = policy
        .rules
        .for_tenant(key.tenant)
        .map_or_else(|| TenantRules::none(), Arc::as_ref);
    let (mut state, mut cache) = (state.clone(), RuleEvalCache::default());
    let mut evaluator = RuleEvaluator::new(&mut cache, (key, &mut state), (rules, &policy.clock_steps), now);
    let mut transition = change;
    match request {
        RuleRequest::Clear { .. } => {
            evaluator.clear_manually(rule, by, note);
            return Ok(evaluator.events);
        }
        RuleRequest::Snooze { until, .. } => alarm.snoozed_until = Some(*until).filter(|until| *until > now),
        _ if alarm.acknowledged.is_some() && alarm.over_at.is_none() => return Ok(Vec::new()),
        _ => {
            alarm.acknowledged = Some((now, by.clone()));
            if alarm.over_at.is_some() {
                (alarm.ended_at, transition) = (Some(now), AlarmTransition::Cleared);
            }
        }
    }
    evaluator.change(rule, alarm, (transition, by, note));
    Ok(evaluator.events)
}

fn apply_edits((key, state): (&DeviceKey, &DeviceState), policy: &Policy, now: Timestamp) -> Vec<Event> {
    let rule_set = &policy.rules;
    let is_evaluated =
        !rule_set.disabled.contains(&key.tenant) && !rule_set.may_be_missing_rule(key.tenant, state.rules.as_deref());
    let Some(rules) = rule_set.for_tenant(key.tenant).filter(|_| is_evaluated) else {
        return Vec::new();
    };
    let (mut state, mut cache) = (state.clone(), RuleEvalCache::default());
    let mut evaluator = RuleEvaluator::new(&mut cache, (key, &mut state), (rules, &policy.clock_steps), now);
    evaluator.apply_edits();
    evaluator.update_raised_alarms();
    evaluator.events
}

fn evaluate_group(
    verdict: &GroupVerdict,
    window_end: Option<Timestamp>,
    (key, state): (&DeviceKey, &DeviceState),
    policy: &Policy,
    now: Timestamp,
) -> Vec<Event> {
    let rules = policy.rules.for_tenant(key.tenant);
    // This node may not know the rule yet. The sender retries the verdict.
    let Some((rules, rule)) = rules.and_then(|rules| Some((rules, rules.get(&verdict.rule)?))) else {
        return Vec::new();
    };
    let (mut state, mut cache) = (state.clone(), RuleEvalCache::default());
    let mut evaluator = RuleEvaluator::new(&mut cache, (key, &mut state), (rules, &policy.clock_steps), now);
    if !verdict.is_gone {
        evaluator.apply_group_verdict(rule, verdict, window_end);
    } else if evaluator.track(&rule.name).is_some() {
        evaluator.detach_rule(&rule.name, "no device is in the group any more");
    }
    evaluator.events
}
