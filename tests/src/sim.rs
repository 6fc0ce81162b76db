//! Runs the simulator in this process against test clusters and evaluates the results.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::Arc;

use simulator::history::{self, HistoryOp, HistoryRecord, SimOpKind, SimOpOutcome};
use simulator::plan::LoadPlan;
use simulator::report::conclude::{conclude, AuditMode};
use simulator::report::{SimulatorReport, SimulatorVerdict};
use simulator::run::directory::RunFile;
use simulator::run::{RunControl, RunObserver, RunProgress, SimRunOptions};
use simulator::scenario;

/// Run number used in message ids.
pub const RUN: u32 = 4_711;

/// How long a run continues after its action, in µs.
const SETTLE_US: u64 = 5_000_000;

/// A silent watcher that runs one action during the run.
struct OneShotWatcher<F: FnMut()> {
    at_us: u64,
    /// Number of devices that must be connected before the action, and again before the run ends.
    connected: Option<u32>,
    /// Time at which the action ran.
    done_us: Option<u64>,
    is_settled: bool,
    action: Option<F>,
    note: &'static str,
    notes: Vec<String>,
}

impl<F: FnMut()> RunObserver for OneShotWatcher<F> {
    fn prepared(&mut self, _: &str) {}

    fn update(&mut self, view: &RunProgress<'_>) {
        let are_connected = self.connected.is_some_and(|devices| view.states.connected >= devices);
        let is_time = match self.connected {
            Some(_) => are_connected,
            None => view.elapsed_us >= self.at_us,
        };
        self.is_settled = are_connected && self.done_us.is_some_and(|at| view.elapsed_us > at + SETTLE_US);
        if is_time {
            if let Some(mut action) = self.action.take() {
                action();
                self.notes.push(self.note.to_owned());
                self.done_us = Some(view.elapsed_us);
            }
        }
    }

    fn note(&mut self, _: &str) {}

    fn control(&self) -> RunControl {
        if self.is_settled {
            RunControl::Finish
        } else {
            RunControl::Continue
        }
    }

    fn external_notes(&mut self) -> Vec<String> {
        std::mem::take(&mut self.notes)
    }
}

/// Runs the scenario `text` in the directory `out`, and calls `action` once, `at` after the start.
#[track_caller]
pub fn drive_and(text: &str, out: &Path, at: std::time::Duration, note: &'static str, action: impl FnMut()) -> RunFile {
    let action = OneShotWatcher {
        at_us: u64::try_from(at.as_micros()).unwrap_or(u64::MAX),
        connected: None,
        done_us: None,
        is_settled: false,
        action: Some(action),
        note,
        notes: Vec::new(),
    };
    run(text, out, action)
}

/// Runs the scenario `text` and calls `action` as soon as `connected` devices are connected. Ends a few seconds later,
/// once as many are connected again.
#[track_caller]
pub fn drive_connected_and(
    text: &str,
    out: &Path,
    connected: u32,
    note: &'static str,
    action: impl FnMut(),
) -> RunFile {
    let action = OneShotWatcher {
        at_us: 0,
        connected: Some(connected),
        done_us: None,
        is_settled: false,
        action: Some(action),
        note,
        notes: Vec::new(),
    };
    run(text, out, action)
}

#[track_caller]
fn run(text: &str, out: &Path, mut watcher: OneShotWatcher<impl FnMut()>) -> RunFile {
    let loaded = scenario::parse(&out.join("s.toml"), text.to_owned());
    let loaded = loaded.unwrap_or_else(|error| panic!("{error}"));
    let options = SimRunOptions {
        out: out.to_owned(),
        run: RUN,
        worker: Vec::new(),
        version: "test".into(),
        resume: false,
        agents: Vec::new(),
    };
    simulator::run::run(loaded, &options, &mut watcher).expect("the run starts")
}

/// Runs the scenario `text` without faults.
#[track_caller]
pub fn drive(text: &str, out: &Path) -> RunFile {
    drive_and(text, out, std::time::Duration::MAX, "", || {})
}

/// Reads the data back from the cluster and evaluates the run in `out`.
#[track_caller]
pub fn evaluate(out: &Path) -> SimulatorReport {
    let (report, problem) = conclude(out, AuditMode::Now, &AtomicU64::new(0)).expect("the run can be evaluated");
    assert!(problem.is_none(), "{problem:?}");
    report
}

#[track_caller]
pub fn assert_passed(report: &SimulatorReport) {
    let details = (&report.reasons, &report.errors, &report.audit);
    assert_eq!(report.verdict, SimulatorVerdict::Pass, "{details:?}");
}

/// The operations of a run, by device or child id.
#[track_caller]
pub fn operations(out: &Path) -> BTreeMap<String, Vec<HistoryOp>> {
    let plan = plan(out);
    let mut found: BTreeMap<String, Vec<HistoryOp>> = BTreeMap::new();
    let take = |record| {
        if let HistoryRecord::Op(op) = record {
            let (id, _) = plan.roster.subject_id(&plan.loaded, op.subject);
            found.entry(id).or_default().push(op);
        }
    };
    history::read(&out.join("history"), take).expect("the history can be read");
    found
}

/// Number of successful operations of this kind.
pub fn count_succeeded(ops: &[HistoryOp], kind: SimOpKind) -> usize {
    let succeeded = ops
        .iter()
        .filter(|op| op.kind == kind && op.outcome == SimOpOutcome::Ok);
    succeeded.count()
}

/// The plan that a run executed.
#[track_caller]
pub fn plan(out: &Path) -> LoadPlan {
    let file: PathBuf = out.join("scenario.toml");
    LoadPlan::new(Arc::new(scenario::load(&file).expect("the scenario of a run is valid")))
}
