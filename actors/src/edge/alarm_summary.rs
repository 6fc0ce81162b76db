//! The current alarms of a device on the edge. The edge sends them when transitions may be lost: after a repair of its
//! disk, and after a restore or failover upstream. Upstream derives the transitions that it lacks. The edge also sends
//! open alarms after each start, because its disk may be an older copy, and upstream clears those that have ended.
//! It sends them after an outage and after a change of the rules or the device too, because upstream ends the alarms of
//! a device or a rule that is briefly removed.
//!
//! The edge's state prevails. Upstream makes the edge clear an alarm only if an operator has ended it, or if the edge
//! itself has reported its end; every other end upstream leaves a [`super::EdgeState::DETACHED_ALARM`].

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::AlarmRecord;
use crate::device::DeviceState;
use crate::rules::{Alarm, AlarmTransition, Rule, RuleRequest};
use crate::time::Timestamp;

/// As many as a device can have.
const OPEN_ALARMS_MAX: usize = 32;
const ENDED_NOTE: &str = "the alarm has already ended upstream";
const NOTE: &str = "the edge's first report of this change was lost";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlarmSummary {
    open: Vec<OpenAlarm>,
    /// The highest number of an alarm that the edge knows. Damage may have taken later ones, which have not ended.
    newest: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct OpenAlarm {
    raise: AlarmRecord,
    /// The time since the raise.
    age_ms: u64,
    is_shadow: bool,
    is_latched: bool,
    is_acknowledged: bool,
}

impl AlarmSummary {
    /// On the edge. `None` if it knows no alarm of the device.
    pub(crate) fn of(state: &DeviceState, now: Timestamp) -> Option<Self> {
        let rules = state.rules.as_deref()?;
        let open = rules.all.iter().filter_map(|track| {
            let alarm = track.alarm.as_deref()?;
            let raised_at = alarm.raised_at?;
            Some(OpenAlarm {
                raise: AlarmRecord {
                    held_ms: raised_at.0.saturating_sub(alarm.since.0),
                    values: alarm.values.clone(),
                    notified: alarm.notified.clone(),
                    ..transition(&track.rule, alarm.number, AlarmTransition::Raised)
                },
                age_ms: now.0.saturating_sub(raised_at.0),
                is_shadow: alarm.shadow,
                is_latched: alarm.over_at.is_some(),
                is_acknowledged: alarm.acknowledged.is_some(),
            })
        });
        let open: Vec<_> = open.collect();
        let ended = rules.ended.iter().map(|(_, number)| *number);
        let newest = open.iter().map(|it| it.raise.number).chain(ended).max()?;
        Some(Self { open, newest })
    }

    pub(crate) fn has_open_alarm(&self) -> bool {
        !self.open.is_empty()
    }

    /// The open alarms that have ended in the upstream `state`: their numbers, and the requests that clear them.
    pub(crate) fn ended_in<'a>(&'a self, state: &'a DeviceState) -> impl Iterator<Item = (u64, RuleRequest)> + 'a {
        let open = self.open.iter().take(OPEN_ALARMS_MAX);
        let ended = open.filter(move |open| has_ended(state, &open.raise) && !is_cleared_by_operator(state, open));
        ended.map(|open| {
            let raise = &open.raise;
            let request = RuleRequest::Clear {
                rule: raise.rule.clone(),
                by: "upstream".to_owned(),
                note: ENDED_NOTE.to_owned(),
            };
            (raise.number, request)
        })
    }

    /// The transitions that the upstream `state` lacks, each with its age in milliseconds.
    pub(crate) fn missing_in(&self, state: &DeviceState, rules: &[Arc<Rule>]) -> Vec<(AlarmRecord, u64)> {
        let links = state.edge.as_ref().map_or(&[][..], |edge| &edge.alarms);
        let mut missing = Vec::new();
        for (rule, number) in links {
            let is_over = *number <= self.newest && self.open.iter().all(|it| it.raise.rule != *rule);
            if let Some(alarm) = open_alarm(state, rule).filter(|_| is_over) {
                let cleared = AlarmRecord {
                    notified: notified_by_edge(alarm, rules.iter().find(|it| it.name == *rule)),
                    ..transition(rule, *number, AlarmTransition::Cleared)
                };
                missing.push((cleared, 0));
            }
        }
        for open in self.open.iter().take(OPEN_ALARMS_MAX) {
            let (rule, number) = (&open.raise.rule, open.raise.number);
            if is_cleared_by_operator(state, open) || has_ended(state, &open.raise) {
                continue;
            }
            let is_linked = links.iter().any(|link| link.0 == *rule && link.1 == number);
            let known = open_alarm(state, rule).filter(|_| is_linked);
            let is_live = !open.is_shadow && rules.iter().find(|it| it.name == *rule).is_none_or(|it| !it.shadow);
            if known.is_none_or(|it| it.shadow && is_live) {
                missing.push((open.raise.clone(), open.age_ms));
            }
            let was_latched = known.is_some_and(|it| it.over_at.is_some());
            let was_acknowledged = known.is_some_and(|it| it.acknowledged.is_some());
            let changes = [
                (AlarmTransition::Latched, open.is_latched && !was_latched),
                (AlarmTransition::Returned, was_latched && !open.is_latched),
                (AlarmTransition::Acknowledged, open.is_acknowledged && !was_acknowledged),
            ];
            let changes = changes.into_iter().filter(|(_, is_missing)| *is_missing);
            missing.extend(changes.map(|(change, _)| (transition(rule, number, change), 0)));
        }
        missing
    }
}

/// Upstream: the open alarms that the device's edge has raised, by rule and number on the edge.
pub(super) fn open_edge_alarms(state: &DeviceState) -> Vec<(String, u64)> {
    let links = state.edge.iter().flat_map(|edge| &edge.alarms);
    let open = links.filter(|link| link.1 != super::EdgeState::DETACHED_ALARM && open_alarm(state, &link.0).is_some());
    open.cloned().collect()
}

/// On the edge: whether it has this alarm of the rule, or one that replaces it upstream.
pub(super) fn knows_alarm(state: &DeviceState, rule: &str, number: u64) -> bool {
    let mut ended = state.rules.iter().flat_map(|rules| &rules.ended);
    open_alarm(state, rule).is_some_and(|alarm| alarm.raised_at.is_some())
        || ended.any(|it| &*it.0 == rule && it.1 >= number)
}

fn transition(rule: &str, number: u64, change: AlarmTransition) -> AlarmRecord {
    AlarmRecord {
        rule: rule.to_owned(),
        change,
        held_ms: 0,
        number,
        values: String::new(),
        note: NOTE.to_owned(),
        notified: Vec::new(),
    }
}

fn open_alarm<'a>(state: &'a DeviceState, rule: &str) -> Option<&'a Alarm> {
    state.rules.as_ref()?.get(rule)?.alarm.as_deref()
}

/// Whether upstream has seen the end of this alarm or a later one. A summary follows the raise in the queue, so the
/// alarm cannot be a new one.
fn has_ended(state: &DeviceState, raise: &AlarmRecord) -> bool {
    let mut links = state.edge.iter().flat_map(|edge| &edge.alarms);
    open_alarm(state, &raise.rule).is_none() && links.any(|link| link.0 == raise.rule && link.1 >= raise.number)
}

/// Whether an operator has cleared the alarm upstream. The edge is about to do the same.
fn is_cleared_by_operator(state: &DeviceState, open: &OpenAlarm) -> bool {
    let mut requests = state.edge.iter().flat_map(|edge| &edge.alarm_requests);
    requests.any(|it| {
        let ends = match it.request {
            RuleRequest::Clear { .. } => true,
            RuleRequest::Acknowledge { .. } => open.is_latched,
            _ => false,
        };
        ends && it.alarm == open.raise.number && it.request.alarm_rule() == Some(open.raise.rule.as_str())
    })
}

/// The destinations of the raise that upstream has left to the edge.
fn notified_by_edge(alarm: &Alarm, rule: Option<&Arc<Rule>>) -> Vec<Box<str>> {
    let Some(rule) = rule else { return Vec::new() };
    rule.notifications()
        .filter(|(index, notice)| *index < rule.then.len() && notice.target.destination().is_some())
        .map(|(_, notice)| notice.target.address().into_boxed_str())
        .filter(|address| !alarm.notified.contains(address))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::edge::{AlarmRequest, DeviceExtras};
    use crate::rules::{AlarmChanged, Severity};

    /// The state after transitions such as `+1 ~1 -1`: raised, latched and cleared; `!` is an operator's clear.
    fn state_after(transitions: &str) -> DeviceState {
        let mut state = DeviceState::default();
        for word in transitions.split_whitespace() {
            let (kind, number) = (&word[..1], word[1..].parse().unwrap());
            let (at, has_ended) = (Timestamp(1), matches!(kind, "-" | "!"));
            state.rules.get_or_insert_default().apply_alarm(&AlarmChanged {
                rule: "hot".into(),
                revision: 1,
                change: AlarmTransition::Raised,
                is_retained: has_ended,
                alarm: Alarm {
                    number,
                    severity: Severity::Critical,
                    shadow: false,
                    since: at,
                    raised_at: Some(at),
                    over_at: (kind == "~").then_some(at),
                    ended_at: has_ended.then_some(at),
                    acknowledged: None,
                    snoozed_until: None,
                    values: String::new(),
                    steps: Vec::new(),
                    group: None,
                    notified: Vec::new(),
                },
                notifications: Vec::new(),
            });
            let edge = state.edge.get_or_insert_default();
            edge.alarms = vec![("hot".to_owned(), number)];
            edge.alarm_requests.extend((kind == "!").then(|| AlarmRequest {
                number: 1,
                alarm: number,
                request: RuleRequest::Clear {
                    rule: "hot".to_owned(),
                    by: String::new(),
                    note: String::new(),
                },
            }));
        }
        state
    }

    #[test]
    fn an_older_copy_of_the_disk_is_told_to_clear_the_alarms_that_have_ended() {
        for (on_edge, upstream, expected) in [
            ("+1", "+1 -1", Some(1)),
            ("+1", "+1 -1 +2 -2", Some(1)),
            ("+1", "+1", None),
            ("+1", "+1 !1", None),
            ("+1", "", None),
            ("+1 -1 +2", "+1 -1", None),
        ] {
            let summary = AlarmSummary::of(&state_after(on_edge), Timestamp(2)).unwrap();
            let state = state_after(upstream);
            let ended = summary.ended_in(&state).next().map(|(number, _)| number);
            assert_eq!(ended, expected, "{on_edge} / {upstream}");
        }
    }

    #[test]
    fn upstream_derives_exactly_the_transitions_that_it_lacks() {
        for (on_edge, upstream, expected) in [
            ("+1", "", "raised"),
            ("+1", "+1", ""),
            ("+1 ~1", "", "raised latched"),
            ("+1 ~1", "+1", "latched"),
            ("+1 ~1 +1", "+1 ~1", "returned"),
            ("+1 -1", "+1", "cleared"),
            ("+1 -1", "+1 -1", ""),
            ("+1 -1 +2", "+1", "raised"),
            ("+1 -1 +2 -2", "+1", "cleared"),
            ("+1", "+1 !1", ""),
            ("+1", "+1 -1", ""),
            // The edge has lost its own state, so the alarm may still be true.
            ("", "+1", ""),
            ("+1 -1", "+1 -1 +2", ""),
        ] {
            let summary = AlarmSummary::of(&state_after(on_edge), Timestamp(2));
            let missing = summary.map_or_else(Vec::new, |it| it.missing_in(&state_after(upstream), &[]));
            let names = Vec::from_iter(missing.iter().map(|(record, _)| record.change.name()));
            assert_eq!(names.join(" "), expected, "{on_edge} / {upstream}");
        }
    }

    #[test]
    fn an_alarm_is_lost_only_if_it_is_open_upstream_and_unknown_on_the_edge() {
        for (on_edge, upstream, expected) in [
            ("", "+5", 1),
            ("+1 -1", "+1 -1 +5", 1),
            ("+5", "+5", 0),
            ("+5 -5", "+5", 0),
            ("+1", "+5", 0),
            ("", "+5 !5", 0),
            ("", "", 0),
        ] {
            let extras = DeviceExtras::with_open_alarms(&state_after(upstream));
            let lost = extras.lost_alarms(&state_after(on_edge));
            assert_eq!(lost.len(), expected, "{on_edge} / {upstream}");
        }
    }
}
