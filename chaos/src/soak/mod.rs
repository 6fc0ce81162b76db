//! Soak tests: a drill repeated in rounds on one running cluster (ADR 0091).
//!
//! Each round has its own seed and devices and ends with the complete audit. Its devices and history are then deleted,
//! so neither the cluster nor this process accumulates data. `live` publishes the report and the metrics meanwhile.

mod html;
mod live;
mod metrics;
mod resources;
mod result;

use std::fs;
use std::io;
use std::net::TcpListener;
use std::path::Path;
use std::time::{Duration, Instant};

use simulator::report::SimulatorReport;
use simulator::run::directory::RunDir;

use crate::drill::Drill;
use crate::run::{DrillEnvironment, DrillError, DrillReporter, DrillRunOptions, DrillVerdict};
use live::SoakMonitor;

pub use resources::RESOURCE_COLUMNS;
pub use result::{SoakResult, SoakRound};

/// The longest soak test.
pub const DURATION_MAX: Duration = Duration::from_secs(365 * 86_400);
/// With `keep_going`, the test stops after this many consecutive failed rounds.
const CONSECUTIVE_FAILURES_MAX: u32 = 3;
/// The last round is shortened to the remaining time, but its fault phase lasts at least this long.
const FAULT_PHASE_MIN: Duration = Duration::from_secs(30);

pub struct SoakOptions {
    /// No round starts after this time.
    pub duration: Duration,
    /// Continue after a round that did not pass.
    pub keep_going: bool,
    /// Serves the live report and `/metrics`.
    pub listener: Option<TcpListener>,
    /// The cluster is temporary, so its logs are truncated once a round has copied them.
    pub owns_cluster: bool,
}

/// Runs rounds until the time is over or one fails. `first` holds the output directory and the first round's settings.
pub fn run(
    drill: &Drill,
    first: &DrillRunOptions,
    soak: SoakOptions,
    environment: &mut DrillEnvironment,
    reporter: &dyn DrillReporter,
) -> Result<SoakResult, DrillError> {
    let failed = |source| DrillError::OutputDir {
        path: first.out.clone(),
        source,
    };
    let (started, result) = (Instant::now(), SoakResult::new(drill, first, soak.duration));
    let monitor = SoakMonitor::start(result, &environment.site, &first.out, soak.listener).map_err(failed)?;
    let (mut failures, mut obsolete) = (0, None);
    for number in 1.. {
        let (mut drill, mut options) = (drill.clone(), round_options(first, number, started.elapsed()));
        let remaining = soak.duration.saturating_sub(started.elapsed()).max(FAULT_PHASE_MIN);
        if remaining < drill.phases.faults.0 && can_shorten(&drill, remaining) {
            drill.shorten_to(remaining);
        }
        options.on_progress = Some(monitor.start_round());
        reporter.event(&format!("round {number}: seed {}", options.seed));
        let mut round = SoakRound::new(number, options.seed, started.elapsed());
        match crate::run::run(&drill, &options, environment, reporter) {
            Ok(result) => {
                let load = RunDir(options.out.join("run")).read_json::<SimulatorReport>("report.json");
                round.complete(&result, load.ok());
            }
            Err(error) if number == 1 => {
                let _ = monitor.finish(Some(error.to_string()));
                return Err(error);
            }
            Err(error) => round.reasons.push(error.to_string()),
        }
        if round.verdict == DrillVerdict::Pass || soak.keep_going {
            if let Err(error) = clean_up(environment, &options.out, soak.owns_cluster) {
                round.fail(format!("failed to clean up after the round: {error}"));
            }
        }
        reporter.event(&round.to_string());
        failures = if round.verdict == DrillVerdict::Pass {
            0
        } else {
            failures + 1
        };
        let is_retained = monitor.end_round(round);
        // The newest round stays on disk until the next one ends.
        if let Some(previous) = std::mem::replace(&mut obsolete, (!is_retained).then_some(options.out)) {
            if let Err(error) = fs::remove_dir_all(&previous) {
                reporter.event(&format!("failed to delete {}: {error}", previous.display()));
            }
        }
        let failures_max = if soak.keep_going { CONSECUTIVE_FAILURES_MAX } else { 1 };
        if failures >= failures_max || reporter.is_interrupted() || started.elapsed() >= soak.duration {
            break;
        }
    }
    let early_end = (started.elapsed() < soak.duration).then(|| "the test was stopped before its planned end".into());
    monitor.finish(early_end).map_err(failed)
}

/// Alerts need faults of the planned length, and every job must still start.
fn can_shorten(drill: &Drill, length: Duration) -> bool {
    let jobs = &drill.workload.load.job;
    drill.expect_alert.is_empty() && jobs.iter().all(|job| job.at.0 <= length / 2)
}

fn round_options(first: &DrillRunOptions, number: u64, elapsed: Duration) -> DrillRunOptions {
    // A run ID is a time in seconds, and every round lasts longer than one second.
    let run = first.run.saturating_add(elapsed.as_secs() as u32);
    let seed = first.seed.wrapping_add(number - 1);
    DrillRunOptions {
        out: first.out.join(SoakRound::directory(number)),
        seed,
        rerun: first
            .rerun
            .replacen(&format!("--seed {}", first.seed), &format!("--seed {seed}"), 1),
        run,
        prefix: format!("drill{run}"),
        ..first.clone()
    }
}

/// Deletes the round's devices, and everything else that would accumulate outside its directory.
fn clean_up(environment: &DrillEnvironment, round: &Path, owns_cluster: bool) -> io::Result<()> {
    if let Some(receiver) = &environment.receiver {
        receiver.clear();
    }
    for node in environment.site.current_nodes().iter().filter(|_| owns_cluster) {
        let entry = environment.site.entry(node.id).map_err(io::Error::other)?;
        fs::File::create(entry.log)?;
    }
    simulator::run::clean::clean(&round.join("run"), false)
        .map(drop)
        .map_err(io::Error::other)
}
