//! The result of a soak test. Its size is bounded, and it is rewritten as `result.json` during the test.

use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::time::Duration;
use std::{fmt, io};

use node_formats::html::escape;
use node_formats::numbers::{format_duration, grouped};
use serde::{Deserialize, Serialize};
use simulator::report::SimulatorReport;
use simulator::run::directory::RunDir;

use super::resources::ResourceHistory;
use crate::drill::Drill;
use crate::run::{DrillResult, DrillRunOptions, DrillVerdict, FaultRecord};

/// Number of recent rounds that are listed.
const ROUNDS_MAX: usize = 200;
/// Number of violated rounds, and of inconclusive rounds, whose directories are retained.
const FAILED_ROUNDS_MAX: usize = 10;

/// Counts of one round or of all rounds.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct SoakCounts {
    pub acknowledged: u64,
    /// Faults that took effect.
    pub faults: u64,
    /// Faults that were skipped, cancelled or never triggered.
    #[serde(default)]
    pub faults_skipped: u64,
    /// Failed connects, twin operations and method calls.
    #[serde(default)]
    pub requests_failed: u64,
    /// QoS 0 messages that were sent and not stored.
    #[serde(default)]
    pub qos0_lost: u64,
    pub consumer_received: u64,
    pub consumer_lost: u64,
    pub consumer_duplicates: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SoakRound {
    pub number: u64,
    pub seed: u64,
    pub from_us: u64,
    pub verdict: DrillVerdict,
    pub reasons: Vec<String>,
    #[serde(flatten)]
    pub counts: SoakCounts,
    /// Why the first skipped fault had no effect.
    pub skip_example: Option<String>,
    pub latency_p50_ms: Option<f64>,
    pub latency_p99_ms: Option<f64>,
    /// Of the slowest consumer.
    pub end_to_end_p99_ms: Option<f64>,
}

impl SoakRound {
    /// The directory of a round, relative to the output directory.
    pub fn directory(number: u64) -> String {
        format!("rounds/{number:06}")
    }

    /// A round without a result, which is inconclusive.
    pub(super) fn new(number: u64, seed: u64, start: Duration) -> Self {
        Self {
            number,
            seed,
            from_us: start.as_micros() as u64,
            verdict: DrillVerdict::HarnessFailure,
            reasons: Vec::new(),
            counts: SoakCounts::default(),
            skip_example: None,
            latency_p50_ms: None,
            latency_p99_ms: None,
            end_to_end_p99_ms: None,
        }
    }

    pub(super) fn complete(&mut self, result: &DrillResult, load: Option<SimulatorReport>) {
        (self.verdict, self.reasons) = (result.verdict, result.reasons.clone());
        self.counts.acknowledged = result.acknowledged;
        self.counts.faults = result.faults.iter().filter(|fault| fault.had_effect()).count() as u64;
        self.counts.faults_skipped = (result.faults.len() + result.cancelled_faults.len()) as u64 - self.counts.faults;
        self.counts.requests_failed = result.requests.iter().map(|it| it.outcomes.failed()).sum();
        self.counts.qos0_lost = result.findings.as_ref().map_or(0, |findings| findings.qos0.total.lost);
        self.skip_example = result.faults.iter().find_map(FaultRecord::ineffective_reason);
        let Some(load) = load.filter(|load| load.latency_ms.count > 0) else {
            return;
        };
        (self.latency_p50_ms, self.latency_p99_ms) = (Some(load.latency_ms.p50), Some(load.latency_ms.p99));
        self.end_to_end_p99_ms = load.consumers.iter().map(|it| it.end_to_end_ms.p99).reduce(f64::max);
        for consumer in load.consumers {
            self.counts.consumer_received += consumer.counts.received;
            self.counts.consumer_lost += consumer.counts.lost;
            self.counts.consumer_duplicates += consumer.counts.duplicates;
        }
    }

    /// Records a failure of the harness. A violation remains a violation.
    pub(super) fn fail(&mut self, reason: String) {
        if self.verdict == DrillVerdict::Pass {
            (self.verdict, self.reasons) = (DrillVerdict::HarnessFailure, Vec::new());
        }
        self.reasons.push(reason);
    }
}

impl fmt::Display for SoakRound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "round {}: {}: {}",
            self.number,
            self.verdict,
            self.reasons.join("; ")
        )
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SoakResult {
    /// Never a pass before the test has finished.
    pub verdict: DrillVerdict,
    pub reasons: Vec<String>,
    pub is_finished: bool,
    pub name: String,
    pub title: String,
    pub version: String,
    pub seed: u64,
    pub planned_us: u64,
    pub elapsed_us: u64,
    pub rounds_passed: u64,
    pub rounds_violated: u64,
    pub rounds_inconclusive: u64,
    #[serde(flatten)]
    pub counts: SoakCounts,
    /// The most recent rounds.
    pub rounds: VecDeque<SoakRound>,
    /// The first rounds that did not pass.
    pub failed_rounds: Vec<SoakRound>,
    /// By process: `node-N` or `tool`.
    pub resources: BTreeMap<String, ResourceHistory>,
}

impl Default for SoakResult {
    fn default() -> Self {
        Self {
            verdict: DrillVerdict::HarnessFailure,
            reasons: vec!["the test has not finished".into()],
            is_finished: false,
            name: String::new(),
            title: String::new(),
            version: String::new(),
            seed: 0,
            planned_us: 0,
            elapsed_us: 0,
            rounds_passed: 0,
            rounds_violated: 0,
            rounds_inconclusive: 0,
            counts: SoakCounts::default(),
            rounds: VecDeque::new(),
            failed_rounds: Vec::new(),
            resources: BTreeMap::new(),
        }
    }
}

impl SoakResult {
    pub(super) fn new(drill: &Drill, options: &DrillRunOptions, duration: Duration) -> Self {
        Self {
            name: drill.name.clone(),
            title: drill.title.clone(),
            version: options.version.clone(),
            seed: options.seed,
            planned_us: duration.as_micros() as u64,
            ..Self::default()
        }
    }

    /// Returns `None` if `dir` is not the output directory of a soak test.
    pub fn read(dir: &Path) -> Option<Self> {
        RunDir(dir.to_owned()).read_json("result.json").ok()
    }

    /// Adds a round. Returns whether its directory must be retained.
    pub(super) fn add(&mut self, round: SoakRound) -> bool {
        let with_same_verdict = match round.verdict {
            DrillVerdict::Pass => &mut self.rounds_passed,
            DrillVerdict::Violation => &mut self.rounds_violated,
            DrillVerdict::HarnessFailure => &mut self.rounds_inconclusive,
        };
        *with_same_verdict += 1;
        let is_retained = round.verdict != DrillVerdict::Pass && *with_same_verdict <= FAILED_ROUNDS_MAX as u64;
        if is_retained {
            self.failed_rounds.push(round.clone());
            self.reasons = self.failed_rounds.iter().map(ToString::to_string).collect();
        }
        if round.verdict == DrillVerdict::Violation {
            self.verdict = DrillVerdict::Violation;
        }
        self.counts.acknowledged += round.counts.acknowledged;
        self.counts.faults += round.counts.faults;
        self.counts.faults_skipped += round.counts.faults_skipped;
        self.counts.requests_failed += round.counts.requests_failed;
        self.counts.qos0_lost += round.counts.qos0_lost;
        self.counts.consumer_received += round.counts.consumer_received;
        self.counts.consumer_lost += round.counts.consumer_lost;
        self.counts.consumer_duplicates += round.counts.consumer_duplicates;
        self.rounds.push_back(round);
        if self.rounds.len() > ROUNDS_MAX {
            self.rounds.pop_front();
        }
        is_retained
    }

    /// Decides the verdict. `early_end` is the reason if the test did not last as long as planned.
    pub(super) fn finish(&mut self, early_end: Option<String>) {
        self.is_finished = true;
        if self.failed_rounds.is_empty() {
            let counted = |count: u64, noun: &str| {
                let suffix = if count == 1 { "" } else { "s" };
                format!("{} {noun}{suffix}", grouped(count))
            };
            self.reasons = vec![format!(
                "{} passed in {}, with {} and {}",
                counted(self.rounds_passed, "round"),
                format_duration(self.elapsed_us),
                counted(self.counts.faults, "fault"),
                counted(self.counts.acknowledged, "acknowledged message")
            )];
            match early_end {
                Some(reason) => self.reasons.insert(0, reason),
                None => self.verdict = DrillVerdict::Pass,
            }
        }
        let SoakCounts {
            faults,
            faults_skipped,
            requests_failed,
            qos0_lost,
            ..
        } = self.counts;
        if faults_skipped > 0 {
            let example = self.rounds.iter().find_map(|round| round.skip_example.as_ref());
            let example = example.map_or(String::new(), |example| format!(" (e.g. {example})"));
            let planned = faults + faults_skipped;
            self.reasons
                .push(format!("{faults_skipped} of {planned} faults tested nothing{example}"));
        }
        if requests_failed > 0 {
            self.reasons
                .push(format!("{} requests failed", grouped(requests_failed)));
        }
        if qos0_lost > 0 {
            self.reasons
                .push(format!("{} QoS 0 messages were not stored", grouped(qos0_lost)));
        }
    }

    /// One test case for the entire test. Each retained round has its own, detailed file.
    pub(super) fn junit(&self) -> String {
        let (name, reasons) = (escape(&self.name), escape(&self.reasons.join("; ")));
        let (failures, errors, element) = match self.verdict {
            DrillVerdict::Pass => (0, 0, format!("<system-out>{reasons}</system-out>")),
            DrillVerdict::Violation => (1, 0, format!("<failure message=\"{reasons}\"/>")),
            DrillVerdict::HarnessFailure => (0, 1, format!("<error message=\"{reasons}\"/>")),
        };
        format!(
            "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuite name=\"{name}\" tests=\"1\" \
             failures=\"{failures}\" errors=\"{errors}\" time=\"{}\">\n  <testcase classname=\"soak\" \
             name=\"every round passes\">{element}</testcase>\n</testsuite>\n",
            self.elapsed_us / 1_000_000
        )
    }

    /// Writes `report.html`, with the `status` lines of the current round, and `junit.xml`.
    pub fn write_reports(&self, dir: &Path, status: &[String]) -> io::Result<()> {
        let dir = RunDir(dir.to_owned());
        dir.write("report.html", super::html::page(self, status).as_bytes())?;
        dir.write("junit.xml", self.junit().as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::DrillVerdict::{HarnessFailure, Pass, Violation};
    use super::*;

    fn after(verdicts: &[DrillVerdict]) -> SoakResult {
        let mut result = SoakResult::default();
        for (number, &verdict) in (1..).zip(verdicts) {
            let reasons = vec!["<script>".into()];
            result.add(SoakRound {
                verdict,
                reasons,
                ..SoakRound::new(number, 0, Duration::ZERO)
            });
        }
        result
    }

    #[test]
    fn only_a_complete_test_of_passed_rounds_passes() {
        for (rounds, ends_early, expected) in [
            ([Pass, Pass], false, Pass),
            ([Pass, Pass], true, HarnessFailure),
            ([HarnessFailure, Pass], false, HarnessFailure),
            ([Violation, HarnessFailure], true, Violation),
        ] {
            let mut result = after(&rounds);
            assert_ne!(result.verdict, Pass);
            result.finish(ends_early.then(String::new));
            assert_eq!(result.verdict, expected, "{rounds:?}");
        }
    }

    #[test]
    fn a_single_round_is_named_in_the_singular() {
        let mut result = after(&[Pass]);
        result.finish(None);
        assert!(result.reasons[0].starts_with("1 round passed"), "{:?}", result.reasons);
    }

    #[test]
    fn violation_is_reported_at_once_and_outlives_the_list_of_rounds() {
        let result = after(&[&[HarnessFailure; 50][..], &[Violation], &[Pass; 5_000]].concat());
        assert_eq!(
            (result.rounds.len(), result.failed_rounds.len()),
            (ROUNDS_MAX, FAILED_ROUNDS_MAX + 1)
        );
        assert!(result.junit().contains("<failure"));
        for report in [result.junit(), crate::soak::html::page(&result, &[])] {
            assert!(report.contains("round 51: violation: &lt;script&gt;") && !report.contains("<script>"));
        }
    }

    #[test]
    fn skipped_faults_and_failed_requests_reach_every_summary() {
        let mut round = SoakRound::new(1, 0, Duration::ZERO);
        (round.verdict, round.skip_example) = (Pass, Some("no netem".into()));
        (
            round.counts.faults,
            round.counts.faults_skipped,
            round.counts.requests_failed,
        ) = (2, 1, 4);
        round.counts.qos0_lost = 5;
        let mut result = SoakResult::default();
        result.add(round.clone());
        result.add(round);
        result.finish(None);
        for text in [
            result.reasons.concat(),
            result.junit(),
            crate::soak::html::page(&result, &[]),
        ] {
            assert!(text.contains("2 of 6 faults tested nothing (e.g. no netem)"), "{text}");
            assert!(text.contains("8 requests failed"), "{text}");
            assert!(text.contains("10 QoS 0 messages were not stored"), "{text}");
        }
    }
}
