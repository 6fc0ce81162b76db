//! What devices are asked because of rules, by people and by nodes.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::group::GroupVerdict;
use super::judge::Judge;
use super::{Change, Memo, Rules, Settled};
use crate::device::{DeviceState, Event, Policy, Refusal};
use crate::id::DeviceKey;
use crate::time::Timestamp;

/// What a device is asked because of rules.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum RuleAsk {
    /// Time may have brought something, or there are other rules.
    Tend,
    Acknowledge {
        rule: String,
        by: String,
        note: String,
    },
    /// Nobody is told of the alarm until then.
    Snooze {
        rule: String,
        until: Timestamp,
        by: String,
        note: String,
    },
    Settle(Settled),
    /// To the actor that stands for a group.
    Group(GroupVerdict),
    /// Ends the alarm by hand. From [`crate::level::Level::ALARM_EDITS`] on, like the next.
    Clear {
        rule: String,
        by: String,
        note: String,
    },
    /// As `Tend`; raised alarms also take the severity and the destinations of their edited rules.
    ApplyEdits,
    /// As `Group`, with the end of the window. From [`crate::level::Level::GROUP_EVENT_TIME`] on.
    GroupAt(GroupVerdict, Timestamp),
}

/// What `ask` changes; see [`follow`] for what time does.
///
/// # Errors
/// There is no such alarm.
pub fn decide(
    ask: &RuleAsk,
    (key, state): (&DeviceKey, &DeviceState),
    policy: &Policy,
    now: Timestamp,
) -> Result<Vec<Event>, Refusal> {
    let (rule, change, by, note) = match ask {
        RuleAsk::Tend => return Ok(Vec::new()),
        RuleAsk::Settle(settled) => {
            let known = state.rules.as_deref().is_some_and(|tracks| tracks.knows(settled));
            // People ask for one by its number; the others tell what they have done.
            if !known && matches!(settled, Settled::Replayed(_) | Settled::Dropped(_)) {
                return Err(Refusal::NoticeNotFound);
            }
            return Ok(Vec::from_iter(known.then(|| Event::NoticesSettled(settled.clone()))));
        }
        RuleAsk::Group(verdict) => return Ok(judge_group(verdict, None, (key, state), policy, now)),
        RuleAsk::GroupAt(verdict, end) => return Ok(judge_group(verdict, Some(*end), (key, state), policy, now)),
        RuleAsk::ApplyEdits => return Ok(apply_edits((key, state), policy, now)),
        RuleAsk::Clear { rule, by, note } => (rule, Change::Cleared, by, note),
        RuleAsk::Acknowledge { rule, by, note } => (rule, Change::Acknowledged, by, note),
        RuleAsk::Snooze { rule, by, note, .. } => (rule, Change::Snoozed, by, note),
    };
    let track = state.rules.as_deref().and_then(|tracks| tracks.of(rule));
    let alarm = track.and_then(|track| track.alarm.as_deref()).cloned();
    let mut alarm = alarm.ok_or_else(|| Refusal::AlarmNotFound { rule: rule.clone() })?;
    let rules = policy.rules.of(key.tenant).map_or_else(|| Rules::none(), Arc::as_ref);
    let (mut state, mut memo) = (state.clone(), Memo::default());
    let mut judge = Judge::new(&mut memo, (key, &mut state), (rules, &policy.steps), now);
    let mut done = change;
    match ask {
        RuleAsk::Clear { .. } => {
            judge.clear_by_hand(rule, by, note);
            return Ok(judge.events);
        }
        RuleAsk::Snooze { until, .. } => alarm.snoozed_until = Some(*until).filter(|until| *until > now),
        _ if alarm.acknowledged.is_some() && alarm.over_at.is_none() => return Ok(Vec::new()),
        _ => {
            alarm.acknowledged = Some((now, by.clone()));
            if alarm.over_at.is_some() {
                (alarm.ended_at, done) = (Some(now), Change::Cleared);
            }
        }
    }
    judge.change(rule, alarm, (done, by, note));
    Ok(judge.events)
}

fn apply_edits((key, state): (&DeviceKey, &DeviceState), policy: &Policy, now: Timestamp) -> Vec<Event> {
    let book = &policy.rules;
    let is_evaluated = !book.disabled.contains(&key.tenant) && !book.may_lack(key.tenant, state.rules.as_deref());
    let Some(rules) = book.of(key.tenant).filter(|_| is_evaluated) else {
        return Vec::new();
    };
    let (mut state, mut memo) = (state.clone(), Memo::default());
    let mut judge = Judge::new(&mut memo, (key, &mut state), (rules, &policy.steps), now);
    judge.apply_edits();
    judge.update_raised_alarms();
    judge.events
}

fn judge_group(
    verdict: &GroupVerdict,
    window_end: Option<Timestamp>,
    (key, state): (&DeviceKey, &DeviceState),
    policy: &Policy,
    now: Timestamp,
) -> Vec<Event> {
    let rules = policy.rules.of(key.tenant);
    // Whoever knows of it first tells others, again and again.
    let Some((rules, rule)) = rules.and_then(|rules| Some((rules, rules.get(&verdict.rule)?))) else {
        return Vec::new();
    };
    let (mut state, mut memo) = (state.clone(), Memo::default());
    let mut judge = Judge::new(&mut memo, (key, &mut state), (rules, &policy.steps), now);
    if !verdict.is_gone {
        judge.apply_group_verdict(rule, verdict, window_end);
    } else if judge.track(&rule.name).is_some() {
        judge.leave(&rule.name, "no device is in the group any more");
    }
    judge.events
}
