//! Compares two runs: how their configurations differ, and whether their results differ significantly.

mod gate;
mod noise;

use std::collections::BTreeMap;
use std::path::Path;

use hdrhistogram::Histogram;
use node_formats::latency::histogram;
use node_formats::numbers::{grouped, millis, rate, LatencyPercentiles};
use serde::Serialize;

use super::conclude::stored_report;
use super::requests::due_p99_ms;
use super::{scenario_of, sending, ReportError, SimulatorReport, SimulatorVerdict};
use crate::drive::backlog::BacklogAges;
use crate::drive::requests::{RequestStats, SimRequestKind};
use crate::drive::stats::LoadStats;
use crate::plan::curve::LoadCurve;
use crate::run::directory::RunDir;
use noise::RunIntervals;

pub use gate::{RegressionLimit, RegressionVerdict};

#[derive(Debug, thiserror::Error)]
pub enum CompareError {
    #[error("{dir}: {source}")]
    Run {
        dir: String,
        #[source]
        source: ReportError,
    },
    #[error("the runs cannot be compared: {0}")]
    Incomparable(String),
}

/// A setting that differs between the runs.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct SettingDifference {
    pub what: String,
    pub a: String,
    pub b: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Significance {
    /// The difference exceeds the variation within each run.
    StandsOut,
    WithinTheSpread,
    /// Too few intervals, or a total count, which has no intervals.
    Unknown,
}

impl Significance {
    pub fn text(self) -> &'static str {
        match self {
            Self::StandsOut => "significant",
            Self::WithinTheSpread => "not significant (within noise)",
            Self::Unknown => "",
        }
    }
}

/// One metric of both runs.
#[derive(Clone, Debug, Serialize)]
pub struct RunComparisonRow {
    pub figure: String,
    /// `per_second`, `ms` or `count`.
    pub unit: &'static str,
    /// `None` if not measured.
    pub a: Option<f64>,
    pub b: Option<f64>,
    pub word: Significance,
}

impl RunComparisonRow {
    pub fn value(&self, value: Option<f64>) -> String {
        match (value, self.unit) {
            (None, _) => "-".into(),
            (Some(f64::INFINITY), _) => "unbounded".into(),
            (Some(value), "ms") => millis(value),
            (Some(value), "per_second") => format!("{}/s", rate(value)),
            (Some(value), _) => grouped(value.round() as u64),
        }
    }

    /// The change relative to the first run, such as `+12 %`.
    pub fn change(&self) -> String {
        match (self.a, self.b) {
            (Some(a), Some(b)) if a == b => "same".into(),
            (Some(a), Some(b)) if a > 0.0 && (a + b).is_finite() => format!("{:+.1} %", (b / a - 1.0) * 100.0),
            _ => String::new(),
        }
    }
}

#[derive(Debug, Serialize)]
pub struct RunComparison {
    pub a: String,
    pub b: String,
    pub verdicts: [String; 2],
    /// Caveats about the comparison.
    pub warnings: Vec<String>,
    pub scenario: Vec<SettingDifference>,
    pub build: Vec<SettingDifference>,
    pub machine: Vec<SettingDifference>,
    pub rows: Vec<RunComparisonRow>,
    pub errors: Vec<RunComparisonRow>,
    /// Why the runs cannot pass a regression gate. `warnings` includes these reasons.
    #[serde(skip)]
    unreliable: Vec<String>,
}

/// Compares the runs in two directories.
pub fn compare(a: &Path, b: &Path) -> Result<RunComparison, CompareError> {
    let read = |dir: &Path| {
        ComparedRun::read(dir).map_err(|source| CompareError::Run {
            dir: dir.display().to_string(),
            source,
        })
    };
    let same = |dir: &Path| dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
    if same(a) == same(b) {
        return Err(CompareError::Incomparable("both are the same directory".into()));
    }
    let (one, other) = (read(a)?, read(b)?);
    check_comparable(&one.report, &other.report)?;
    let scenario = differences(&one.scenario, &other.scenario);
    let (report_a, report_b) = (&one.report, &other.report);
    Ok(RunComparison {
        a: a.display().to_string(),
        b: b.display().to_string(),
        verdicts: [report_a.verdict.to_string(), report_b.verdict.to_string()],
        warnings: warnings(report_a, report_b, &scenario),
        scenario,
        build: differing([
            ("simulator", &report_a.run.version, &report_b.run.version),
            ("target", &report_a.run.target_version, &report_b.run.target_version),
        ]),
        machine: differing([
            (
                "generator",
                &report_a.run.machine.to_string(),
                &report_b.run.machine.to_string(),
            ),
            ("kind of target", &report_a.run.target, &report_b.run.target),
        ]),
        rows: rows(&one, &other),
        unreliable: [
            unreliable_reason("first", report_a),
            unreliable_reason("second", report_b),
        ]
        .into_iter()
        .flatten()
        .collect(),
        errors: errors(report_a, report_b),
    })
}

struct ComparedRun {
    report: SimulatorReport,
    scenario: String,
    intervals: RunIntervals,
    sent_per_second: f64,
    requests: RequestStats,
}

impl ComparedRun {
    fn read(dir: &Path) -> Result<Self, ReportError> {
        let files = RunDir(dir.to_owned());
        let (report, series) = stored_report(&files)?;
        let mut requests = RequestStats::default();
        series.windows.iter().for_each(|window| requests.add(&window.requests));
        let seconds = sending::sending_us(&report.run, &series.windows).max(1) as f64 / 1e6;
        Ok(Self {
            scenario: comparable_text(&scenario_of(&files)?),
            intervals: RunIntervals::of(
                &report.run,
                &series.windows,
                &LoadCurve::new(&scenario_of(&files)?.phase),
            ),
            sent_per_second: report.counts.sent as f64 / seconds,
            requests,
            report,
        })
    }
}

/// The scenario without defaults and secrets. Runs of earlier versions stored the user's own text.
fn comparable_text(scenario: &crate::scenario::LoadScenario) -> String {
    let mut document = crate::scenario::document::of(scenario);
    crate::scenario::secrets::redact(&mut document);
    crate::scenario::document::to_toml(document)
}

fn unreliable_reason(name: &str, report: &SimulatorReport) -> Option<String> {
    if !report.run.is_complete() {
        let reason = report.run.incomplete.as_deref().or(report.run.aborted.as_deref());
        let reason = reason.unwrap_or("it was interrupted or is still running");
        return Some(format!("the {name} run did not complete: {reason}"));
    }
    let has_limit = report.checks.iter().any(|check| check.name == "share refused");
    let has_many_refusals = !has_limit && report.counts.refused * 100 > report.counts.sent;
    let problem = match report.verdict {
        SimulatorVerdict::Pass if has_many_refusals => "has more than 1 % refused messages, which its latencies omit",
        SimulatorVerdict::Pass => return None,
        SimulatorVerdict::Violation => "failed",
        SimulatorVerdict::HarnessFailure => "has no verdict",
    };
    Some(format!("the {name} run {problem}: {}", report.reasons.join("; ")))
}

/// Rejects runs whose metrics have different meanings.
fn check_comparable(a: &SimulatorReport, b: &SimulatorReport) -> Result<(), CompareError> {
    if a.run.loop_mode != b.run.loop_mode {
        return Err(CompareError::Incomparable(format!(
            "one run used {} loop mode and the other {} loop mode, so their rates and latencies have different \
             meanings",
            a.run.loop_mode, b.run.loop_mode
        )));
    }
    for (name, report) in [("first", a), ("second", b)] {
        if report.counts.acked + report.counts.unconfirmed == 0 {
            return Err(CompareError::Incomparable(format!(
                "nothing was acknowledged in the {name} run"
            )));
        }
    }
    Ok(())
}

fn warnings(a: &SimulatorReport, b: &SimulatorReport, scenario: &[SettingDifference]) -> Vec<String> {
    let mut found = Vec::new();
    for (name, report) in [("first", a), ("second", b)] {
        found.extend(unreliable_reason(name, report));
        let slow = report.warnings.iter().find(|warning| warning.contains("bottleneck"));
        found.extend(slow.map(|warning| format!("in the {name} run {warning}")));
    }
    let is_load = |what: &str| {
        ["fleet", "phase", "profile", "seed", "compression"]
            .iter()
            .any(|key| what.starts_with(key))
    };
    if scenario.iter().any(|difference| is_load(&difference.what)) {
        found.push("the load differed, so differences may not be caused by the server".into());
    }
    if a.run.target != b.run.target {
        found.push("the targets are of different kinds".into());
    }
    if !a.run.machine.host.is_empty() && !b.run.machine.host.is_empty() && a.run.machine != b.run.machine {
        found.push("the generators ran on different machines".into());
    }
    found
}

fn differing<const N: usize>(pairs: [(&str, &String, &String); N]) -> Vec<SettingDifference> {
    let known = |text: &String| {
        if text.is_empty() {
            "unknown".into()
        } else {
            text.clone()
        }
    };
    let differ = pairs.into_iter().filter(|(_, a, b)| a != b);
    differ
        .map(|(what, a, b)| SettingDifference {
            what: what.into(),
            a: known(a),
            b: known(b),
        })
        .collect()
}

/// Lists the scenario keys whose values differ, such as `fleet[0].rate`. Tokens and passwords are omitted.
fn differences(a: &str, b: &str) -> Vec<SettingDifference> {
    let flat = |text: &str| {
        let mut found = BTreeMap::new();
        if let Ok(table) = text.parse::<toml::Table>() {
            flatten("", &toml::Value::Table(table), &mut found);
        }
        found
    };
    let (a, b) = (flat(a), flat(b));
    let keys: std::collections::BTreeSet<&String> = a.keys().chain(b.keys()).collect();
    let is_listed =
        |key: &&String| !key.starts_with("target.token") && !key.ends_with(".password") && a.get(*key) != b.get(*key);
    let value =
        |of: &BTreeMap<String, String>, key: &String| of.get(key).cloned().unwrap_or_else(|| "(default)".into());
    let listed = keys.into_iter().filter(is_listed);
    listed
        .map(|key| SettingDifference {
            what: key.clone(),
            a: value(&a, key),
            b: value(&b, key),
        })
        .collect()
}

fn flatten(key: &str, value: &toml::Value, into: &mut BTreeMap<String, String>) {
    match value {
        toml::Value::Table(table) => {
            for (name, value) in table {
                let dot = if key.is_empty() { "" } else { "." };
                flatten(&format!("{key}{dot}{name}"), value, into);
            }
        }
        toml::Value::Array(values) if values.iter().any(toml::Value::is_table) => {
            for (at, value) in values.iter().enumerate() {
                flatten(&format!("{key}[{at}]"), value, into);
            }
        }
        value => {
            into.insert(key.to_owned(), value.to_string());
        }
    }
}

/// Extracts one value from a report or a part of it.
type MetricGetter<S, T> = fn(&S) -> T;

fn rows(one: &ComparedRun, other: &ComparedRun) -> Vec<RunComparisonRow> {
    let (a, b) = (&one.report, &other.report);
    let mut found = Vec::new();
    let rates: [(&str, _, MetricGetter<LoadStats, u64>); 2] = [
        ("acknowledged", (a.acked_per_second, b.acked_per_second), |tally| {
            tally.counts.acked
        }),
        ("sent", (one.sent_per_second, other.sent_per_second), |tally| {
            tally.counts.sent
        }),
    ];
    for (name, totals, count) in rates {
        let part = |seconds: f64, tally: &LoadStats| Some(count(tally) as f64 / seconds);
        found.push(RunComparisonRow {
            figure: name.into(),
            unit: "per_second",
            a: Some(totals.0),
            b: Some(totals.1),
            word: one.intervals.significance(&other.intervals, totals, part),
        });
    }
    let latencies: [(&str, MetricGetter<LatencyPercentiles, f64>, f64); 6] = [
        ("latency p50", |latency| latency.p50, 0.5),
        ("latency p90", |latency| latency.p90, 0.9),
        ("latency p95", |latency| latency.p95, 0.95),
        ("latency p99", |latency| latency.p99, 0.99),
        ("latency p99.9", |latency| latency.p999, 0.999),
        ("latency max", |latency| latency.max, 1.0),
    ];
    let measured = |latency: &LatencyPercentiles, value: fn(&LatencyPercentiles) -> f64| {
        (latency.count > 0).then(|| value(latency))
    };
    for (name, total, quantile) in latencies {
        let part = |_: f64, tally: &LoadStats| at_quantile(tally, quantile);
        found.push(RunComparisonRow {
            figure: name.into(),
            unit: "ms",
            a: measured(&a.latency_ms, total),
            b: measured(&b.latency_ms, total),
            word: one
                .intervals
                .significance(&other.intervals, (total(&a.latency_ms), total(&b.latency_ms)), part),
        });
    }
    found.extend(request_rows(one, other));
    let counts: [(&str, MetricGetter<SimulatorReport, u64>); 7] = [
        ("messages sent", |report| report.counts.sent),
        ("messages acknowledged", |report| report.counts.acked),
        ("refused", |report| report.counts.refused),
        ("never served", |report| report.unserved),
        ("connections lost", |report| report.counts.lost),
        ("failed connects", |report| report.counts.connects_failed),
        ("failed requests", |report| {
            report.requests.iter().map(|results| results.outcomes.failed()).sum()
        }),
    ];
    found.extend(counts.map(|(name, count)| RunComparisonRow {
        figure: name.into(),
        unit: "count",
        a: Some(count(a) as f64),
        b: Some(count(b) as f64),
        word: Significance::Unknown,
    }));
    found
}

/// The p99 latencies of the requests and consumers of either run.
fn request_rows(one: &ComparedRun, other: &ComparedRun) -> Vec<RunComparisonRow> {
    let groups: [(&str, &[SimRequestKind]); 3] = [
        ("connect p99", &[SimRequestKind::Connect]),
        ("twin p99", &SimRequestKind::TWINS),
        ("method p99", &[SimRequestKind::MethodCall]),
    ];
    let rows = groups.into_iter().map(|(name, kinds)| {
        let [a, b] = [one, other].map(|run| due_p99_ms(&run.requests.total(kinds), &BacklogAges::default()));
        RunComparisonRow {
            figure: name.into(),
            unit: "ms",
            a,
            b,
            word: Significance::Unknown,
        }
    });
    let end_to_end = RunComparisonRow {
        figure: "end-to-end p99".into(),
        unit: "ms",
        a: end_to_end_p99_ms(&one.report),
        b: end_to_end_p99_ms(&other.report),
        word: Significance::Unknown,
    };
    rows.chain([end_to_end])
        .filter(|row| row.a.or(row.b).is_some())
        .collect()
}

/// The p99 latency of the slowest consumer.
fn end_to_end_p99_ms(report: &SimulatorReport) -> Option<f64> {
    let measured = report
        .consumers
        .iter()
        .filter(|consumer| consumer.end_to_end_ms.count > 0);
    measured.map(|consumer| consumer.end_to_end_ms.p99).reduce(f64::max)
}

/// Latency of an interval at `quantile` in ms, including the waits of abandoned messages.
fn at_quantile(tally: &LoadStats, quantile: f64) -> Option<f64> {
    let mut combined: Histogram<u64> = histogram();
    for part in [&tally.latency, &tally.waited] {
        combined.add(part).expect("all histograms have the same bounds");
    }
    (!combined.is_empty()).then(|| combined.value_at_quantile(quantile) as f64 / 1e3)
}

fn errors(a: &SimulatorReport, b: &SimulatorReport) -> Vec<RunComparisonRow> {
    let kinds: std::collections::BTreeSet<&String> = a.errors.keys().chain(b.errors.keys()).collect();
    let count = |report: &SimulatorReport, kind: &String| Some(report.errors.get(kind).copied().unwrap_or(0) as f64);
    let row = |kind: &String| RunComparisonRow {
        figure: kind.clone(),
        unit: "count",
        a: count(a, kind),
        b: count(b, kind),
        word: Significance::Unknown,
    };
    kinds.into_iter().map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scenario_diff_lists_keys_and_omits_secrets() {
        let a = "seed = 1\n[target]\ntoken = \"x\"\n[[fleet]]\nname = \"m\"\nrate = 5\n";
        let b = "seed = 1\n[target]\ntoken = \"y\"\n[[fleet]]\nname = \"m\"\nrate = 7\nqos = 0\n";
        let found: Vec<String> = differences(a, b)
            .into_iter()
            .map(|difference| format!("{} {} {}", difference.what, difference.a, difference.b))
            .collect();
        assert_eq!(found, ["fleet[0].qos (default) 0", "fleet[0].rate 5 7"]);
    }
}
