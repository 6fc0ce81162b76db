//! Attainment, error budget and burn rates, computed from stored counts.

use std::collections::BTreeMap;
use std::io;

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
#[derive(Clone, Copy, Debug)]
pub struct BurnRule {
    pub level: BurnLevel,
    pub factor: f64,
    pub long_minutes: u64,
    pub short_minutes: u64,
}

pub const BURN_RULES: [BurnRule; 4] = [
    BurnRule::new(BurnLevel::Fast, 14.4, 1),
    BurnRule::new(BurnLevel::Fast, 6.0, 6),
    BurnRule::new(BurnLevel::Slow, 3.0, 24),
    BurnRule::new(BurnLevel::Slow, 1.0, 72),
];

impl BurnRule {
    const fn new(level: BurnLevel, factor: f64, hours: u64) -> Self {
        Self {
            level,
            factor,
            long_minutes: hours * 60,
            short_minutes: hours * 5,
        }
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
    /// By the length in minutes of each window in [`BURN_RULES`].
    pub recent: BTreeMap<u64, EventCounts>,
    target: f64,
    bad_min: u64,
}

impl SloStatus {
    pub fn read(history: &SloHistory<'_>, slo: &SloKey, objective: &Objective) -> io::Result<Self> {
        let head = history.head(slo)?.filter(|head| head.since == objective.since);
        let (head, method) = (
            head.unwrap_or_else(|| SloHead::new(objective.since)),
            objective.budgeting_method,
        );
        let window = history.window(slo, &head, objective.window.as_millis() as u64)?;
        let lengths = BURN_RULES
            .iter()
            .flat_map(|rule| [rule.long_minutes, rule.short_minutes]);
        let recent =
            lengths.map(|minutes| Ok((minutes, history.window(slo, &head, minutes * MINUTE_MS)?.counts(method))));
        Ok(Self {
            evaluated_at: Timestamp(head.totals.time_ms),
            counts: window.counts(method),
            down_ms: window.down_ms,
            recent: recent.collect::<io::Result<_>>()?,
            target: objective.target,
            bad_min: method.bad_min(),
        })
    }

    pub fn attainment(&self) -> Option<f64> {
        self.counts.error_ratio().map(|ratio| rounded(1.0 - ratio))
    }

    /// 1 if nothing is spent, and negative if the objective is missed.
    pub fn budget_remaining(&self) -> Option<f64> {
        self.counts
            .error_ratio()
            .map(|ratio| rounded(1.0 - ratio / (1.0 - self.target)))
    }

    /// At a rate of 1, the budget lasts exactly one window.
    pub fn burn_rate(&self, minutes: u64) -> Option<f64> {
        Some(rounded(self.recent.get(&minutes)?.error_ratio()? / (1.0 - self.target)))
    }

    /// The most urgent rule that fires.
    pub fn burning(&self) -> Option<BurnRule> {
        BURN_RULES.into_iter().find(|rule| {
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

/// Removes rounding errors, so that an exactly spent budget is 0.
fn rounded(ratio: f64) -> f64 {
    (ratio * 1e9).round() / 1e9 + 0.0
}
