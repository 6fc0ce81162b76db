//! Attainment, error budget and burn rates, computed from stored counts.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use actors::time::Timestamp;
use serde::{Deserialize, Serialize};

use super::history::{SloHead, SloHistory, SloKey, MINUTE_MS};
use super::{BudgetingMethod, EventCounts, Objective};

/// Keeps the alarms reachable for a low target, where a multiple of the budget would exceed all events.
const ERROR_RATIO_MAX: f64 = 0.9;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BurnLevel {
    Fast,
    Slow,
}

impl BurnLevel {
    pub const ALL: [Self; 2] = [Self::Fast, Self::Slow];

    pub fn severity(self) -> &'static str {
        match self {
            Self::Fast => "critical",
            Self::Slow => "warning",
        }
    }

    /// The names of users' rules contain no `@`.
    pub fn rule_name(self, slo: &str) -> String {
        match self {
            Self::Fast => format!("slo@{slo}.fast-burn"),
            Self::Slow => format!("slo@{slo}.slow-burn"),
        }
    }
}

/// Fires while the burn rate exceeds `factor` in both windows. The short one ends the alarm soon after a recovery.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct BurnRule {
    pub level: BurnLevel,
    pub factor: f64,
    pub long_minutes: u64,
    pub short_minutes: u64,
}

/// The long and the short window of each rule, in minutes. The first is only for SLOs whose window is short.
const BURN_WINDOWS: [(u64, u64); 5] = [(30, 5), (60, 5), (360, 30), (1_440, 120), (4_320, 360)];
/// For each further pair of windows: the level, and the percentage of the budget whose loss in the long window fires it.
/// The last rule fires at any rate that would miss the target.
const BURN_SHARES: [(BurnLevel, u64); 4] = [
    (BurnLevel::Fast, 2),
    (BurnLevel::Fast, 5),
    (BurnLevel::Slow, 10),
    (BurnLevel::Slow, 0),
];

impl BurnRule {
    /// The rules of an SLO with this window, most urgent first. None looks back further than half of the window.
    pub fn all(window: Duration) -> Vec<Self> {
        let minutes = window.as_secs() / 60;
        let rule = |(at, (level, percent)): (usize, (BurnLevel, u64))| {
            let fitting = BURN_WINDOWS[..=at + 1]
                .iter()
                .rev()
                .find(|(long, _)| 2 * long <= minutes);
            let (long_minutes, short_minutes) = *fitting.unwrap_or(&BURN_WINDOWS[0]);
            // At a rate below 1 the target is met, and a rate close to 1 is not urgent.
            let factor_min = if level == BurnLevel::Fast { 2.0 } else { 1.0 };
            Self {
                level,
                factor: ((percent * minutes) as f64 / (100 * long_minutes) as f64).max(factor_min),
                long_minutes,
                short_minutes,
            }
        };
        let mut rules: Vec<_> = BURN_SHARES.into_iter().enumerate().map(rule).collect();
        rules.dedup();
        rules
    }

    pub fn error_ratio(&self, target: f64) -> f64 {
        (self.factor * (1.0 - target)).min(ERROR_RATIO_MAX)
    }
}

impl BudgetingMethod {
    /// The bad events or minutes that an alarm needs in its long window, so that one failure at night pages no one.
    pub fn bad_min(self) -> u64 {
        match self {
            Self::Occurrences => 10,
            Self::Timeslices => 2,
        }
    }
}

/// Counts are events or minutes, according to the budgeting method. Ratios are `None` without any.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SloStatus {
    pub evaluated_at: Timestamp,
    /// Within the SLO's window, as is `down_ms`.
    pub counts: EventCounts,
    pub down_ms: u64,
    /// By the length in minutes of each window that a [`BurnRule`] can have.
    pub recent: BTreeMap<u64, EventCounts>,
    target: f64,
    bad_min: u64,
    /// Not sent: the node that asks has the definition.
    #[serde(skip)]
    pub(crate) window: Duration,
}

impl SloStatus {
    pub fn read(history: &SloHistory<'_>, slo: &SloKey, objective: &Objective) -> io::Result<Self> {
        let slo = &(slo.0, objective.history_name(&slo.1, objective.since));
        let head = history.head(slo)?.filter(|head| head.since == objective.since);
        let (head, method) = (
            head.unwrap_or_else(|| SloHead::new(objective.since)),
            objective.budgeting_method,
        );
        let window = history.window(slo, &head, objective.window.as_millis() as u64)?;
        let lengths = BURN_WINDOWS[1..].iter().flat_map(|(long, short)| [*long, *short]);
        let recent =
            lengths.map(|minutes| Ok((minutes, history.window(slo, &head, minutes * MINUTE_MS)?.counts(method))));
        Ok(Self {
            evaluated_at: Timestamp(head.totals.time_ms),
            counts: window.counts(method),
            down_ms: window.down_ms,
            recent: recent.collect::<io::Result<_>>()?,
            target: objective.target,
            bad_min: method.bad_min(),
            window: objective.window,
        })
    }

    pub fn attainment(&self) -> Option<f64> {
        self.counts.attainment()
    }

    /// 1 if nothing is spent, and negative if the objective is missed.
    pub fn budget_remaining(&self) -> Option<f64> {
        self.counts.budget_remaining(self.target)
    }

    /// At a rate of 1, the budget lasts exactly one window.
    pub fn burn_rate(&self, minutes: u64) -> Option<f64> {
        Some(rounded(self.recent.get(&minutes)?.error_ratio()? / (1.0 - self.target)))
    }

    /// The most urgent rule that fires.
    pub fn burning(&self) -> Option<BurnRule> {
        BurnRule::all(self.window).into_iter().find(|rule| {
            let [long, short] =
                [rule.long_minutes, rule.short_minutes].map(|it| self.recent.get(&it).copied().unwrap_or_default());
            long.bad >= self.bad_min
                && [long, short]
                    .iter()
                    .all(|it| it.error_ratio() > Some(rule.error_ratio(self.target)))
        })
    }

    pub fn level(&self) -> Option<BurnLevel> {
        self.burning().map(|rule| rule.level)
    }
}

impl EventCounts {
    pub fn attainment(self) -> Option<f64> {
        self.error_ratio().map(|ratio| rounded(1.0 - ratio))
    }

    pub fn budget_remaining(self, target: f64) -> Option<f64> {
        self.error_ratio().map(|ratio| rounded(1.0 - ratio / (1.0 - target)))
    }
}

/// Removes rounding errors, so that an exactly spent budget is 0.
fn rounded(ratio: f64) -> f64 {
    (ratio * 1e9).round() / 1e9 + 0.0
}
