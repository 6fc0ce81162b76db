//! Counts the readings that a rule could not evaluate, by reason.
//!
//! The counts are held in the memory of the evaluating node, and reset when the node starts or the rule is edited. No
//! decision depends on them, and a successful evaluation does not touch them.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};

use serde::{Deserialize, Serialize};

use super::context::{EvalContext, EvalSubject};
use super::Rule;
use crate::audit::truncate_utf8;
use crate::expr::{AggregateInput, Expr, NullCause, NullKind};

/// After this many readings, the example for a reason is replaced only once per this many.
const EXAMPLE_INTERVAL: u64 = 64;
const DETAIL_BYTES_MAX: usize = 256;

/// Exchanged between nodes from [`crate::level::Level::UNEVALUATED`] on: append only.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum SkipReason {
    Late,
    UnreadableTime,
    WrongType,
    MissingValue,
    MissingTable,
    MissingRow,
    Arithmetic,
    TooManyRules,
    TooManyReadings,
    /// Only nodes from [`crate::level::Level::PROFILES`] on can read it.
    MixedSeries,
    /// Counts windows of a group rule. Requires the same level as `MixedSeries`.
    TooManyGroups,
    /// Counts readings from an edge whose hold cannot be decided exactly. Requires the same level as `MixedSeries`.
    Overtaken,
    /// Counts windows of a group rule. Requires the same level as `MixedSeries`.
    IncompleteWindow,
}

impl SkipReason {
    pub const ALL: [Self; 13] = [
        Self::Late,
        Self::UnreadableTime,
        Self::WrongType,
        Self::MissingValue,
        Self::MissingTable,
        Self::MissingRow,
        Self::Arithmetic,
        Self::TooManyRules,
        Self::TooManyReadings,
        Self::MixedSeries,
        Self::TooManyGroups,
        Self::Overtaken,
        Self::IncompleteWindow,
    ];

    /// Whether nodes below [`crate::level::Level::PROFILES`] fail to read it.
    pub fn needs_profiles_level(self) -> bool {
        matches!(
            self,
            Self::MixedSeries | Self::TooManyGroups | Self::Overtaken | Self::IncompleteWindow
        )
    }

    /// The name used in the API and in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Late => "late",
            Self::UnreadableTime => "unreadable_time",
            Self::WrongType => "wrong_type",
            Self::MissingValue => "missing_value",
            Self::MissingTable => "missing_table",
            Self::MissingRow => "missing_row",
            Self::Arithmetic => "arithmetic",
            Self::TooManyRules => "too_many_rules",
            Self::TooManyReadings => "too_many_readings",
            Self::MixedSeries => "mixed_series",
            Self::TooManyGroups => "too_many_groups",
            Self::Overtaken => "overtaken",
            Self::IncompleteWindow => "incomplete_window",
        }
    }

    /// The default detail text of an example.
    pub fn description(self) -> &'static str {
        match self {
            Self::Late => "the reading arrived after its time had been evaluated",
            Self::UnreadableTime => "the time of the reading is missing or invalid",
            Self::WrongType => "a value has the wrong type",
            Self::MissingValue => "a value is missing",
            Self::MissingTable => "a table does not exist",
            Self::MissingRow => "a table has no value for the device",
            Self::Arithmetic => "a division by zero or an overflow",
            Self::TooManyRules => "the device has reached its limit of rules with a window, silence or an open alarm",
            Self::TooManyReadings => "one message or batch has more SenML readings than its rules can record",
            Self::MixedSeries => "one component or stream ended the condition of another",
            Self::TooManyGroups => "the rule has too many groups, so no group was evaluated",
            Self::Overtaken => "an edge uploaded newer readings first, so the hold may be wrong; use one priority",
            Self::IncompleteWindow => "a window lacks readings because of a failover or a restore",
        }
    }
}

/// The number of readings skipped for one reason, with a recent example.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SkipCount {
    pub reason: SkipReason,
    pub count: u64,
    /// A device id, or the name of a group.
    pub device: String,
    pub detail: String,
}

#[derive(Debug, Default)]
struct ReasonCounter {
    count: AtomicU64,
    /// The part of `count` that [`SkipCounters::take_increments`] has returned.
    exported: AtomicU64,
    /// Device and detail.
    example: Mutex<(String, String)>,
}

/// The counters of one rule.
#[derive(Debug, Default)]
pub struct SkipCounters([ReasonCounter; SkipReason::ALL.len()]);

impl SkipCounters {
    /// Counts one reading of a device.
    pub fn record(&self, reason: SkipReason, device: &str) {
        self.record_with(reason, device, || reason.description().to_owned());
    }

    /// Like [`Self::record`]; `detail` is called only if the reading becomes the example.
    pub fn record_with(&self, reason: SkipReason, device: &str, detail: impl FnOnce() -> String) {
        let counter = &self.0[reason as usize];
        let before = counter.count.fetch_add(1, Relaxed);
        if before < EXAMPLE_INTERVAL || before & (EXAMPLE_INTERVAL - 1) == 0 {
            let example = (device.to_owned(), truncate_utf8(detail(), DETAIL_BYTES_MAX));
            *counter.example.lock().unwrap_or_else(PoisonError::into_inner) = example;
        }
    }

    /// The reasons that have occurred, in the order of [`SkipReason::ALL`].
    pub fn counts(&self) -> Vec<SkipCount> {
        let counters = SkipReason::ALL.into_iter().zip(&self.0);
        let counts = counters.map(|(reason, counter)| {
            let (device, detail) = counter.example.lock().unwrap_or_else(PoisonError::into_inner).clone();
            SkipCount {
                reason,
                count: counter.count.load(Relaxed),
                device,
                detail,
            }
        });
        counts.filter(|counted| counted.count > 0).collect()
    }

    /// Passes the increase of each count since the last call to `export`.
    pub fn take_increments(&self, mut export: impl FnMut(SkipReason, u64)) {
        for (reason, counter) in SkipReason::ALL.into_iter().zip(&self.0) {
            let count = counter.count.load(Relaxed);
            let increment = count.saturating_sub(counter.exported.fetch_max(count, Relaxed));
            if increment > 0 {
                export(reason, increment);
            }
        }
    }
}

/// Counts a reading or window for which `raise` is NULL.
#[cold]
pub(super) fn record_undecided(rule: &Rule, context: &EvalContext<'_>) {
    if let Some(cause) = rule.raise.as_ref().and_then(|raise| raise.null_cause(context)) {
        record_cause(rule, cause, context);
    }
}

/// Whether the message part of `where` selects the message. A missing value is a normal mismatch; other failures are
/// counted.
pub(super) fn selects(rule: &Rule, condition: &Expr, context: &EvalContext<'_>) -> bool {
    let truth = condition.truth(context).ok().flatten();
    if truth.is_none() {
        let cause = condition.null_cause(context);
        if let Some(cause) = cause.filter(|cause| cause.kind != NullKind::MissingValue) {
            record_cause(rule, cause, context);
        }
    }
    truth == Some(true)
}

/// Counts, once, a reading that could not add `values` to a window. Missing values count only if all are missing,
/// because devices may send the values of one rule in separate messages.
pub(super) fn record_unaggregated(rule: &Rule, context: &EvalContext<'_>, values: &[Option<f64>]) {
    // A metric from an earlier message has a value, but does not add it again.
    let is_null = |aggregate: &AggregateInput| aggregate.value(context).ok().flatten().is_none();
    let aggregates = rule.aggregates.iter().zip(values);
    let failed = aggregates.filter(|(aggregate, value)| value.is_none() && is_null(aggregate));
    let causes = failed.filter_map(|(aggregate, _)| aggregate.expr.null_cause(context));
    let is_counted = |cause: &NullCause<'_>| cause.kind != NullKind::MissingValue || values.iter().all(Option::is_none);
    if let Some(cause) = causes.max_by_key(|cause| cause.kind).filter(is_counted) {
        record_cause(rule, cause, context);
    }
}

fn record_cause(rule: &Rule, cause: NullCause<'_>, context: &EvalContext<'_>) {
    let table = cause.name().and_then(|name| name.steps.first());
    let reason = match cause.kind {
        NullKind::MissingValue => SkipReason::MissingValue,
        NullKind::Arithmetic => SkipReason::Arithmetic,
        NullKind::WrongType => SkipReason::WrongType,
        NullKind::TableLookup if table.is_some_and(|table| context.tables.contains_key(table)) => {
            SkipReason::MissingRow
        }
        NullKind::TableLookup => SkipReason::MissingTable,
    };
    let device = match context.subject {
        EvalSubject::Device(device_data) => device_data.view.id.as_str(),
        EvalSubject::Group(_, group) => group,
    };
    rule.unevaluated.record_with(reason, device, || match (reason, table) {
        (SkipReason::MissingTable, Some(table)) => format!("table {table:?} does not exist"),
        _ => cause.describe(context),
    });
}
