//! Runs schedules in parallel and reports their outcomes.

pub mod child;
mod shrink;

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::{mpsc, Mutex};

use crate::schedule::Schedule;
use crate::world::Violation;
use child::{RunOptions, RunOutcome};

/// Failures that are shrunk per invocation. Further ones are only listed.
const SHRUNK_MAX: usize = 2;

/// A schedule, with the arguments of `make simulate` that replay it.
#[derive(Clone)]
pub struct NamedSchedule {
    pub schedule: Schedule,
    pub replay: String,
}

pub struct Batch {
    pub options: RunOptions,
    pub jobs: usize,
    pub shrinks: bool,
    pub stops_at_failure: bool,
    pub prints_coverage: bool,
    /// Where failing schedules are saved.
    pub failure_directory: Option<PathBuf>,
}

impl Batch {
    /// Prints one line per schedule, in order. Returns whether all passed.
    pub fn run(&self, schedules: impl Iterator<Item = NamedSchedule> + Send) -> io::Result<bool> {
        let queue = Mutex::new(schedules.enumerate());
        let mut summary = BatchSummary::default();
        std::thread::scope(|scope| {
            let (sender, outcomes) = mpsc::sync_channel(self.jobs);
            for _ in 0..self.jobs {
                let (queue, sender) = (&queue, sender.clone());
                scope.spawn(move || loop {
                    let next = queue.lock().expect("lock is not poisoned").next();
                    let Some((at, named)) = next else { return };
                    let outcome = child::spawn(&named.schedule, &self.options);
                    if sender.send((at, (named, outcome))).is_err() {
                        return;
                    }
                });
            }
            drop(sender);
            let mut waiting = BTreeMap::new();
            for (at, result) in outcomes {
                waiting.insert(at, result);
                while let Some((named, outcome)) = waiting.remove(&summary.runs) {
                    self.report(&named, outcome?, &mut summary)?;
                    if summary.failures > 0 && self.stops_at_failure {
                        return Ok(());
                    }
                }
            }
            io::Result::Ok(())
        })?;
        if self.prints_coverage {
            for (path, runs) in &summary.coverage {
                writeln!(io::stdout(), "reached {runs:6} {path}")?;
            }
        }
        let (runs, failures, seconds) = (summary.runs, summary.failures, summary.simulated_ms / 1000);
        writeln!(
            io::stderr(),
            "schedules: {runs}, failed: {failures}, simulated seconds: {seconds}"
        )?;
        Ok(failures == 0)
    }

    fn report(&self, named: &NamedSchedule, outcome: RunOutcome, summary: &mut BatchSummary) -> io::Result<()> {
        summary.runs += 1;
        summary.simulated_ms += outcome.simulated_ms;
        let is_reached = |prefix: &str| outcome.coverage.iter().any(|path| path.starts_with(prefix));
        let missed = named.schedule.reaches.iter().find(|prefix| !is_reached(prefix));
        let missed = missed.map(|path| Violation::new("reaches", format!("the run did not reach {path:?}")));
        let shrinks = self.shrinks && outcome.violation.is_some();
        for path in outcome.coverage {
            *summary.coverage.entry(path).or_default() += 1;
        }
        let mut out = io::stdout();
        let line = format!("seed {} trace {:016x}", named.schedule.seed, outcome.trace_hash);
        let Some(violation) = outcome.violation.or(missed) else {
            return writeln!(out, "{line} ok");
        };
        summary.failures += 1;
        let detail = violation.detail.replace('\n', " ");
        writeln!(out, "{line} FAIL {}: {detail}", violation.invariant)?;
        let plant = self.options.plant.as_ref().map(|name| format!(" PLANT={name}"));
        let plant = plant.unwrap_or_default();
        writeln!(out, "  replay: make simulate {}{plant} TRACE=info", named.replay)?;
        let name = format!(
            "{}-{}-{:016x}",
            violation.invariant, named.schedule.seed, outcome.trace_hash
        );
        self.save(&name, &named.schedule)?;
        if shrinks && summary.failures <= SHRUNK_MAX {
            let (shrunk, violation) = shrink::shrink(&named.schedule, violation, &self.options)?;
            let (kept, all) = (shrunk.faults.len(), named.schedule.faults.len());
            let detail = violation.detail.replace('\n', " ");
            writeln!(out, "  shrunk to {kept} of {all} faults: {detail}")?;
            for line in shrunk.to_string().lines() {
                writeln!(out, "    {line}")?;
            }
            self.save(&format!("{name}-shrunk"), &shrunk)?;
        }
        Ok(())
    }

    fn save(&self, name: &str, schedule: &Schedule) -> io::Result<()> {
        let Some(directory) = &self.failure_directory else {
            return Ok(());
        };
        let file = directory.join(format!("{name}.json"));
        let written = std::fs::create_dir_all(directory).and_then(|()| std::fs::write(&file, format!("{schedule}\n")));
        written.map_err(|error| io::Error::other(format!("failed to write {}: {error}", file.display())))?;
        writeln!(io::stdout(), "  saved: {}", file.display())
    }
}

#[derive(Default)]
struct BatchSummary {
    runs: usize,
    failures: usize,
    simulated_ms: u64,
    /// The number of runs that reached each path.
    coverage: BTreeMap<String, u64>,
}
