//! Backtests a rule with `per`. Each device's backtest records its contribution at every window evaluation. The
//! contributions of a group are then merged and evaluated in time order.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::super::evaluator::RuleEvaluator;
use super::super::group::{id_of, next_evaluation_after};
use super::super::{merged, GroupVerdict, GroupWindow, Rule, RuleState, TenantRules};
use super::{Backtest, BacktestAlarm};
use crate::id::{DeviceKey, TenantId};
use crate::sums::RunningStats;
use crate::time::Timestamp;

/// Maximum number of windows, across all groups, held in memory until evaluation.
const WINDOWS_MAX: usize = 200_000;

/// One device's contribution, by window evaluation time.
#[derive(Default)]
pub(super) struct GroupContribution {
    /// Start of the device's backtest.
    joined_at: Timestamp,
    /// Windows evaluated up to this time have been recorded.
    recorded_until: Timestamp,
    windows: Vec<(Timestamp, Vec<Option<RunningStats>>)>,
    /// +1 when the device starts to count as inactive, -1 when it stops.
    silences: Vec<(Timestamp, i64)>,
}

impl GroupContribution {
    pub(super) fn new(joined_at: Timestamp) -> Self {
        Self {
            joined_at,
            ..Self::default()
        }
    }
}

#[derive(Default)]
struct GroupHistory {
    /// The number of devices that join the group, by window evaluation time.
    joins: BTreeMap<Timestamp, u64>,
    windows: BTreeMap<Timestamp, Vec<Option<RunningStats>>>,
    /// The change in the number of inactive devices since the previous window.
    silences: BTreeMap<Timestamp, i64>,
}

pub struct GroupBacktest {
    tenant: TenantId,
    rules: Arc<TenantRules>,
    rule: Arc<Rule>,
    groups: BTreeMap<String, GroupHistory>,
    windows: usize,
}

fn group_rule(rules: &TenantRules) -> Option<&Arc<Rule>> {
    rules.all.first().filter(|rule| rule.per.is_some())
}

impl Backtest {
    fn track(&self, rule: &Rule) -> Option<&RuleState> {
        self.state.rules.as_deref()?.get(&rule.name)
    }

    /// Records the windows evaluated up to `until`. No message arrives before then.
    pub(super) fn record_windows(&mut self, until: Timestamp) {
        let Some(rule) = group_rule(&self.rules).filter(|rule| rule.silent_ms.is_none()) else {
            return;
        };
        let mut at = next_evaluation_after(rule, self.contribution.recorded_until);
        self.contribution.recorded_until = self.contribution.recorded_until.max(until);
        // A device whose readings were all late has no pane, and is still a member of its group.
        let newest = self
            .track(rule)
            .map(|track| track.panes.last().map_or(track.head.began_at, |pane| pane.begin));
        let Some((tracks, newest)) = self.state.rules.as_deref().zip(newest) else {
            return;
        };
        while at <= until {
            let window = GroupWindow::latest(rule, at);
            if newest < window.from {
                return;
            }
            let sums = window.partial_aggregates(tracks);
            self.contribution.windows.extend(sums.map(|(_, sums)| (at, sums)));
            at = next_evaluation_after(rule, at);
        }
    }

    pub(super) fn record_silence(&mut self, at: Timestamp) {
        let Some(rule) = group_rule(&self.rules).filter(|rule| rule.silent_ms.is_some()) else {
            return;
        };
        let is_silent = self.track(rule).is_some_and(|track| track.head.until.is_some());
        if is_silent != self.contribution.silences.last().is_some_and(|(_, step)| *step > 0) {
            let step = if is_silent { 1 } else { -1 };
            self.contribution.silences.push((next_evaluation_after(rule, at), step));
        }
    }

    /// Applies a verdict as the group's actor would.
    fn apply_group_verdict(&mut self, rule: &Rule, verdict: &GroupVerdict, at: Timestamp) {
        self.advance_to(at);
        let group = (&self.key, &mut self.state);
        let mut evaluator = RuleEvaluator::new(&mut self.cache, group, (&self.rules, &self.steps), at);
        evaluator.apply_group_verdict(rule, verdict, Some(GroupWindow::latest(rule, at).to));
        let events = evaluator.events;
        self.collect_alarms(events);
    }
}

impl GroupBacktest {
    /// `rules` contains the rule under test. Returns `None` if it has no `per`.
    pub fn new(tenant: TenantId, rules: &Arc<TenantRules>) -> Option<Self> {
        Some(Self {
            tenant,
            rule: group_rule(rules)?.clone(),
            rules: rules.clone(),
            groups: BTreeMap::new(),
            windows: 0,
        })
    }

    /// Whether the window limit is reached and no more devices should be added.
    pub fn is_full(&self) -> bool {
        self.windows >= WINDOWS_MAX
    }

    /// Adds the backtest of a device, after it has advanced to the end time.
    pub fn add(&mut self, backtest: &mut Backtest) {
        let Some(name) = backtest.track(&self.rule).and_then(|track| track.group.as_deref()) else {
            return;
        };
        let group = self.groups.entry(name.to_owned()).or_default();
        let before = group.windows.len() + group.silences.len();
        let joined = next_evaluation_after(&self.rule, backtest.contribution.joined_at);
        *group.joins.entry(joined).or_default() += 1;
        for (at, sums) in backtest.contribution.windows.drain(..) {
            let total = group.windows.entry(at).or_default();
            *total = merged(std::mem::take(total), &sums);
        }
        for (at, step) in backtest.contribution.silences.drain(..) {
            *group.silences.entry(at).or_default() += step;
        }
        self.windows += group.windows.len() + group.silences.len() - before;
    }

    /// Every group, sorted by name, with the alarms that it would have raised.
    pub fn alarms(&self, to: Timestamp) -> impl Iterator<Item = (&str, Vec<BacktestAlarm>)> {
        let groups = self.groups.iter();
        groups.map(move |(name, group)| (name.as_str(), self.evaluate_group(name, group, to)))
    }

    fn evaluate_group(&self, name: &str, group: &GroupHistory, to: Timestamp) -> Vec<BacktestAlarm> {
        let rule = &*self.rule;
        // A window with the same result as the previous one changes nothing, so only these times are evaluated.
        let mut times: BTreeSet<Timestamp> = group.silences.keys().copied().collect();
        times.extend(
            group
                .windows
                .keys()
                .flat_map(|at| [*at, next_evaluation_after(rule, *at)]),
        );
        times.extend(group.joins.keys().filter(|_| rule.silent_ms.is_some()));
        let key = DeviceKey::new(self.tenant, id_of(&rule.name, name));
        let (mut backtest, mut silent) = (Backtest::unregistered(key, self.rules.clone()), 0_u64);
        let mut devices = 0_u64;
        for at in times.into_iter().take_while(|at| *at <= to) {
            devices += group.joins.get(&at).copied().unwrap_or_default();
            silent = silent.saturating_add_signed(group.silences.get(&at).copied().unwrap_or_default());
            let sums = match rule.silent_ms {
                None => group.windows.get(&at).cloned().unwrap_or_default(),
                Some(_) => {
                    let all = |value, count| vec![RunningStats::repeated(at, value, count); rule.aggregates.len()];
                    merged(all(1.0, silent), &all(0.0, devices.saturating_sub(silent)))
                }
            };
            backtest.apply_group_verdict(rule, &GroupVerdict::of(rule, name, &sums, &self.rules.tables), at);
        }
        backtest.advance_to(to);
        backtest.alarms
    }
}
