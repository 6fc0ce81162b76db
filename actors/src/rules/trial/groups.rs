//! What a rule with `per` would have made of its groups: the trial of each device shows its part whenever a window is
//! judged, and the parts of a group are added up and judged in the order of time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::super::group::{id_of, judged_after};
use super::super::judge::Judge;
use super::super::{merged, GroupVerdict, GroupWindow, Rule, Rules, Track};
use super::{Trial, Tried};
use crate::id::{DeviceKey, TenantId};
use crate::sums::Sums;
use crate::time::Timestamp;

/// Windows of all groups that are kept until they are judged.
const WINDOWS_MAX: usize = 200_000;

/// What one device adds, by the moments at which windows are judged.
#[derive(Default)]
pub(super) struct Part {
    /// When the device's trial began.
    joined_at: Timestamp,
    /// Windows have been shown that are judged up to here.
    shown_until: Timestamp,
    windows: Vec<(Timestamp, Vec<Option<Sums>>)>,
    /// 1 where its silence counts for the first time, -1 where it counts no more.
    silences: Vec<(Timestamp, i64)>,
}

impl Part {
    pub(super) fn new(joined_at: Timestamp) -> Self {
        Self {
            joined_at,
            ..Self::default()
        }
    }
}

#[derive(Default)]
struct Group {
    /// How many devices count for the first time, by the moments at which windows are judged.
    joins: BTreeMap<Timestamp, u64>,
    windows: BTreeMap<Timestamp, Vec<Option<Sums>>>,
    /// How many more devices are silent than in the window before.
    silences: BTreeMap<Timestamp, i64>,
}

pub struct GroupTrial {
    tenant: TenantId,
    rules: Arc<Rules>,
    rule: Arc<Rule>,
    groups: BTreeMap<String, Group>,
    windows: usize,
}

fn of_groups(rules: &Rules) -> Option<&Arc<Rule>> {
    rules.all.first().filter(|rule| rule.per.is_some())
}

impl Trial {
    fn track(&self, rule: &Rule) -> Option<&Track> {
        self.state.rules.as_deref()?.of(&rule.name)
    }

    /// Nothing comes until then.
    pub(super) fn show_windows(&mut self, until: Timestamp) {
        let Some(rule) = of_groups(&self.rules).filter(|rule| rule.silent_ms.is_none()) else {
            return;
        };
        let mut at = judged_after(rule, self.part.shown_until);
        self.part.shown_until = self.part.shown_until.max(until);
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
            let sums = window.part(tracks);
            self.part.windows.extend(sums.map(|(_, sums)| (at, sums)));
            at = judged_after(rule, at);
        }
    }

    pub(super) fn show_silence(&mut self, at: Timestamp) {
        let Some(rule) = of_groups(&self.rules).filter(|rule| rule.silent_ms.is_some()) else {
            return;
        };
        let is_silent = self.track(rule).is_some_and(|track| track.head.until.is_some());
        if is_silent != self.part.silences.last().is_some_and(|(_, step)| *step > 0) {
            let step = if is_silent { 1 } else { -1 };
            self.part.silences.push((judged_after(rule, at), step));
        }
    }

    /// As the actor that stands for a group.
    fn hear(&mut self, rule: &Rule, verdict: &GroupVerdict, at: Timestamp) {
        self.wait(at);
        let group = (&self.key, &mut self.state);
        let mut judge = Judge::new(&mut self.memo, group, (&self.rules, &self.steps), at);
        judge.apply_group_verdict(rule, verdict, None);
        let events = judge.events;
        self.note(events);
    }
}

impl GroupTrial {
    /// `rules`: the one that is tried. `None`: it has no `per`.
    pub fn new(tenant: TenantId, rules: &Arc<Rules>) -> Option<Self> {
        Some(Self {
            tenant,
            rule: of_groups(rules)?.clone(),
            rules: rules.clone(),
            groups: BTreeMap::new(),
            windows: 0,
        })
    }

    /// Whether it should be given no more devices.
    pub fn is_full(&self) -> bool {
        self.windows >= WINDOWS_MAX
    }

    /// The trial of a device, once it has waited for the end.
    pub fn add(&mut self, trial: &mut Trial) {
        let Some(name) = trial.track(&self.rule).and_then(|track| track.group.as_deref()) else {
            return;
        };
        let group = self.groups.entry(name.to_owned()).or_default();
        let before = group.windows.len() + group.silences.len();
        let joined = judged_after(&self.rule, trial.part.joined_at);
        *group.joins.entry(joined).or_default() += 1;
        for (at, sums) in trial.part.windows.drain(..) {
            let known = group.windows.entry(at).or_default();
            *known = merged(std::mem::take(known), &sums);
        }
        for (at, step) in trial.part.silences.drain(..) {
            *group.silences.entry(at).or_default() += step;
        }
        self.windows += group.windows.len() + group.silences.len() - before;
    }

    /// Every group, in the order of their names, with the alarms that it would have had.
    pub fn alarms(&self, to: Timestamp) -> impl Iterator<Item = (&str, Vec<Tried>)> {
        let groups = self.groups.iter();
        groups.map(move |(name, group)| (name.as_str(), self.judge(name, group, to)))
    }

    fn judge(&self, name: &str, group: &Group, to: Timestamp) -> Vec<Tried> {
        let rule = &*self.rule;
        // A window that says the same as the one before it changes nothing.
        let mut moments: BTreeSet<Timestamp> = group.silences.keys().copied().collect();
        moments.extend(group.windows.keys().flat_map(|at| [*at, judged_after(rule, *at)]));
        moments.extend(group.joins.keys().filter(|_| rule.silent_ms.is_some()));
        let key = DeviceKey::new(self.tenant, id_of(&rule.name, name));
        let (mut trial, mut silent) = (Trial::unregistered(key, self.rules.clone()), 0_u64);
        let mut devices = 0_u64;
        for at in moments.into_iter().take_while(|at| *at <= to) {
            devices += group.joins.get(&at).copied().unwrap_or_default();
            silent = silent.saturating_add_signed(group.silences.get(&at).copied().unwrap_or_default());
            let sums = match rule.silent_ms {
                None => group.windows.get(&at).cloned().unwrap_or_default(),
                Some(_) => {
                    let all = |value, count| vec![Sums::repeated(at, value, count); rule.gathered.len()];
                    merged(all(1.0, silent), &all(0.0, devices.saturating_sub(silent)))
                }
            };
            trial.hear(rule, &GroupVerdict::of(rule, name, &sums, &self.rules.tables), at);
        }
        trial.wait(to);
        trial.alarms
    }
}
