//! Compares two runs: how their configurations differ, and whether their results differ significantly.
//!
//! Each run is divided into intervals of equal length. A difference is significant if it is large compared with the
//! variance between the intervals. This does not account for variation between runs, such as from day to day.

use std::collections::BTreeMap;
use std::path::Path;

use hdrhistogram::Histogram;
use serde::Serialize;

use super::numbers::{grouped, millis, rate, LatencyPercentiles};
use super::{compute, sending, ReportError, ReportSeries, SimulatorReport};
use crate::drive::stats::{histogram, LoadStats};
use crate::run::directory::RunDir;

/// Maximum number of intervals per run. With fewer than `INTERVALS_MIN`, significance is not evaluated.
const INTERVALS_MAX: usize = 20;
const INTERVALS_MIN: usize = 5;
/// Number of standard errors above which a difference is significant; about one false positive in a thousand.
const SIGNIFICANT_STANDARD_ERRORS: f64 = 3.5;
/// Differences below this fraction of the larger value are negligible.
const MIN_RELATIVE_DIFFERENCE: f64 = 0.01;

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
            (Some(value), "ms") => millis(value),
            (Some(value), "per_second") => format!("{}/s", rate(value)),
            (Some(value), _) => grouped(value.round() as u64),
        }
    }

    /// The change relative to the first run, such as `+12 %`.
    pub fn change(&self) -> String {
        match (self.a, self.b) {
            (Some(a), Some(b)) if a == b => "same".into(),
            (Some(a), Some(b)) if a > 0.0 => format!("{:+.1} %", (b / a - 1.0) * 100.0),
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
}

/// Compares the runs in two directories.
///
/// # Errors
/// Fails if a directory does not contain a run, or if the runs are not comparable.
pub fn compare(a: &Path, b: &Path) -> Result<RunComparison, CompareError> {
    let read = |dir: &Path| {
        let failed = |source| CompareError::Run {
            dir: dir.display().to_string(),
            source,
        };
        let audit = RunDir(dir.to_owned()).read_json("audit.json").ok();
        let (report, series) = compute(dir, audit, None).map_err(failed)?;
        let text = std::fs::read_to_string(dir.join("scenario.toml"));
        let text = text.map_err(|error| failed(error.into()))?;
        Ok::<_, CompareError>((report, series, text))
    };
    let same = |dir: &Path| dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
    if same(a) == same(b) {
        return Err(CompareError::Incomparable("both are the same directory".into()));
    }
    let (one, other) = (read(a)?, read(b)?);
    check_comparable(&one.0, &other.0)?;
    let scenario = differences(&one.2, &other.2);
    let (report_a, report_b) = (&one.0, &other.0);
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
        rows: rows((report_a, &one.1), (report_b, &other.1)),
        errors: errors(report_a, report_b),
    })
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
        if !report.run.is_complete() {
            let reason = report.run.incomplete.clone().or(report.run.aborted.clone());
            let reason = reason.unwrap_or_else(|| "it was interrupted or is still running".into());
            found.push(format!("the {name} run did not complete: {reason}"));
        }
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

/// The sending time of a run, divided into intervals of equal length.
struct RunIntervals(Vec<(f64, LoadStats)>);

impl RunIntervals {
    fn of(report: &SimulatorReport, series: &ReportSeries) -> Self {
        let sending: Vec<_> = series
            .windows
            .iter()
            .filter(|window| sending::sending_within_us(&report.run, &[], window.from_us, window.to_us) > 0)
            // The first window includes connection setup.
            .skip(1)
            .collect();
        let size = sending.len().div_ceil(INTERVALS_MAX).max(1);
        let whole = sending.chunks(size).filter(|chunk| chunk.len() == size);
        let add = |chunk: &[&crate::run::window::StatsWindow]| {
            let mut tally = LoadStats::default();
            chunk.iter().for_each(|window| window.add_to(&mut tally));
            (chunk.iter().map(|window| window.seconds()).sum::<f64>(), tally)
        };
        Self(whole.map(add).collect())
    }

    fn values(&self, figure: impl Fn(f64, &LoadStats) -> Option<f64>) -> Vec<f64> {
        self.0
            .iter()
            .filter_map(|(seconds, tally)| figure(*seconds, tally))
            .collect()
    }
}

/// Whether two means differ by more than the variance of their intervals explains.
fn word(a: &[f64], b: &[f64]) -> Significance {
    if a.len() < INTERVALS_MIN || b.len() < INTERVALS_MIN {
        return Significance::Unknown;
    }
    let of = |values: &[f64]| {
        let count = values.len() as f64;
        let mean = values.iter().sum::<f64>() / count;
        let square = values.iter().map(|value| (value - mean).powi(2)).sum::<f64>() / (count - 1.0);
        (mean, square / count)
    };
    let ((mean_a, error_a), (mean_b, error_b)) = (of(a), of(b));
    let distance = (mean_a - mean_b).abs();
    let is_significant = distance > SIGNIFICANT_STANDARD_ERRORS * (error_a + error_b).sqrt()
        && distance > MIN_RELATIVE_DIFFERENCE * mean_a.abs().max(mean_b.abs());
    match is_significant {
        true => Significance::StandsOut,
        false => Significance::WithinTheSpread,
    }
}

/// Extracts one value from a report or a part of it.
type MetricGetter<S, T> = fn(&S) -> T;

fn rows(
    (a, series_a): (&SimulatorReport, &ReportSeries),
    (b, series_b): (&SimulatorReport, &ReportSeries),
) -> Vec<RunComparisonRow> {
    let (parts_a, parts_b) = (RunIntervals::of(a, series_a), RunIntervals::of(b, series_b));
    let mut found = Vec::new();
    type IntervalMetric = fn(f64, &LoadStats) -> Option<f64>;
    let rates: [(&str, MetricGetter<SimulatorReport, f64>, IntervalMetric); 2] = [
        (
            "acknowledged",
            |report| report.acked_per_second,
            |seconds, tally| Some(tally.counts.acked as f64 / seconds),
        ),
        (
            "sent",
            |report| report.counts.sent as f64 * report.acked_per_second / report.counts.acked.max(1) as f64,
            |seconds, tally| Some(tally.counts.sent as f64 / seconds),
        ),
    ];
    for (name, total, part) in rates {
        found.push(RunComparisonRow {
            figure: name.into(),
            unit: "per_second",
            a: Some(total(a)),
            b: Some(total(b)),
            word: word(&parts_a.values(part), &parts_b.values(part)),
        });
    }
    let latencies: [(&str, MetricGetter<LatencyPercentiles, f64>, f64); 5] = [
        ("latency p50", |latency| latency.p50, 0.5),
        ("latency p90", |latency| latency.p90, 0.9),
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
            word: word(&parts_a.values(part), &parts_b.values(part)),
        });
    }
    let counts: [(&str, MetricGetter<SimulatorReport, u64>); 6] = [
        ("messages sent", |report| report.counts.sent),
        ("messages acknowledged", |report| report.counts.acked),
        ("refused", |report| report.counts.refused),
        ("never served", |report| report.unserved),
        ("connections lost", |report| report.counts.lost),
        ("failed connects", |report| report.counts.connects_failed),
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
    fn only_differences_beyond_the_variance_are_significant() {
        let around = |mean: f64, by: f64| {
            (0..10)
                .map(|at| mean + if at % 2 == 0 { by } else { -by })
                .collect::<Vec<_>>()
        };
        for (name, a, b, expected) in [
            ("apart", around(100.0, 1.0), around(110.0, 1.0), Significance::StandsOut),
            (
                "noisy",
                around(100.0, 30.0),
                around(110.0, 30.0),
                Significance::WithinTheSpread,
            ),
            (
                "too small to matter",
                around(100.0, 0.0),
                around(100.5, 0.0),
                Significance::WithinTheSpread,
            ),
            ("too short", vec![1.0; 3], vec![2.0; 30], Significance::Unknown),
        ] {
            assert_eq!(word(&a, &b), expected, "{name}");
        }
    }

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
