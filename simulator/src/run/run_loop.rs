//! The main loop of a run: controls the mode of the local or remote workers and aggregates their statistics into
//! windows.

use std::io;
use std::time::Duration;

use super::directory::{JsonLinesWriter, RunDir, RunFile, RunNote};
use super::distributed::{RemoteWorker, ShareStart};
use super::jobs::SimJobRunner;
use super::operator::SimOperator;
use super::process::{self, WorkerProcess};
use super::sampler::AuditSampler;
use super::window::StatsWindow;
use super::{RunControl, RunObserver, RunProgress, SimRunError, SimRunOptions};
use crate::audit::AuditFindings;
use crate::consumer::SimConsumers;
use crate::drive::errors::TAKEN_OVER_TEXT;
use crate::drive::stats::{GeneratorSnapshot, LoadStats};
use crate::drive::{DriveMode, Endpoints, FleetWorker, RunClock, WorkerSpec};
use crate::leak_detection::Scraper;
use crate::plan::LoadPlan;
use crate::report::AbortEvaluator;
use crate::scenario::TargetKind;

/// Interval for updating the observer.
const UPDATE_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum number of windows per run. Longer runs use longer windows, so that a week of metrics fits on disk and in a
/// report.
const WINDOWS_MAX: u64 = 7_200;
/// Time allowed after the final deadline for event loops to close their files, in µs.
const GRACE_US: u64 = 10_000_000;

/// The displayed current rates cover between this duration and twice this duration.
const TRAILING_US: u64 = 2_500_000;

/// Statistics of the last few seconds, kept in two overlapping halves so that the window slides.
struct TrailingStats {
    older: LoadStats,
    older_from_us: u64,
    newer: LoadStats,
    newer_from_us: u64,
    until_us: u64,
}

impl TrailingStats {
    fn new(now_us: u64) -> Self {
        Self {
            older: LoadStats::default(),
            older_from_us: now_us,
            newer: LoadStats::default(),
            newer_from_us: now_us,
            until_us: now_us,
        }
    }

    fn add(&mut self, recent: &LoadStats, until_us: u64) {
        if self.until_us >= self.newer_from_us + TRAILING_US {
            std::mem::swap(&mut self.older, &mut self.newer);
            (self.older_from_us, self.newer_from_us) = (self.newer_from_us, self.until_us);
            self.newer.reset();
        }
        self.older.add(recent);
        self.newer.add(recent);
        self.until_us = until_us.max(self.until_us);
    }
}

enum WorkerSet {
    InProcess(FleetWorker),
    Processes(Vec<WorkerProcess>),
    Agents(Vec<RemoteWorker>),
}

/// A run in progress.
pub struct RunLoop<'a> {
    plan: &'a LoadPlan,
    dir: RunDir,
    file: RunFile,
    clock: RunClock,
    workers: WorkerSet,
    operator: Option<SimOperator>,
    jobs: Option<SimJobRunner>,
    sampler: Option<AuditSampler>,
    samples: AuditFindings,
    consumers: SimConsumers,
    _scraper: Option<Scraper>,
    windows: JsonLinesWriter,
    window_us: u64,
    window: LoadStats,
    window_from_us: u64,
    total: LoadStats,
    trailing: TrailingStats,
    /// Another client was detected using the fleet's IDs, and this was already reported.
    takeover_reported: bool,
    abort: AbortEvaluator<'a>,
    mode: DriveMode,
    deadline_us: u64,
    snapshot: GeneratorSnapshot,
}

impl<'a> RunLoop<'a> {
    pub fn start(
        plan: &'a LoadPlan,
        options: &SimRunOptions,
        dir: RunDir,
        file: RunFile,
        consumers: SimConsumers,
        remote: Vec<RemoteWorker>,
        observer: &mut dyn RunObserver,
    ) -> Result<Self, SimRunError> {
        let scenario = &plan.loaded.scenario;
        let clock = RunClock::new(file.begin_unix_us, scenario.compression);
        consumers.set_clock(clock);
        let endpoints = Endpoints::resolve(&plan.loaded)?;
        dir.write_json("run.json", &file).map_err(SimRunError::Disk)?;
        let windows = JsonLinesWriter::append(&dir.file("windows.jsonl")).map_err(SimRunError::Disk)?;
        let scraper = match scenario.target.kind {
            TargetKind::Holdfast if !endpoints.http.is_empty() => {
                let every = scenario.run.scrape_interval.0;
                Some(Scraper::start(&endpoints, clock, every, &dir.file("nodes.jsonl")).map_err(SimRunError::Disk)?)
            }
            _ => None,
        };
        let incarnation = file.runs.len() - 1;
        let resume_us = if incarnation > 0 { clock.now_us() } else { 0 };
        observer.prepared("starting the fleet");
        let operator_part = format!("r{incarnation}-operator");
        let operator = SimOperator::start(
            plan,
            &endpoints,
            clock,
            options.run,
            resume_us,
            &dir.history(),
            &operator_part,
        );
        let jobs =
            SimJobRunner::start(plan, &endpoints, clock, options.run, resume_us, &dir).map_err(SimRunError::Start)?;
        let sampler = AuditSampler::start(plan, &endpoints, dir.history(), &file).map_err(SimRunError::Start)?;
        let start = ShareStart {
            run: options.run,
            incarnation,
            begin_unix_us: file.begin_unix_us,
            resume_us,
        };
        remote.iter().for_each(|worker| worker.start(start, dir.history()));
        let worker_set = if remote.is_empty() {
            workers(plan, options, &dir, &file, &endpoints, resume_us)?
        } else {
            WorkerSet::Agents(remote)
        };
        let planned_us = file.planned_us;
        Ok(Self {
            plan,
            clock,
            workers: worker_set,
            operator: operator.map_err(SimRunError::Start)?,
            jobs,
            sampler,
            samples: AuditFindings::default(),
            consumers,
            _scraper: scraper,
            windows,
            window_us: (planned_us / WINDOWS_MAX).max(1_000_000),
            window: LoadStats::default(),
            window_from_us: clock.now_us(),
            total: LoadStats::default(),
            trailing: TrailingStats::new(clock.now_us()),
            takeover_reported: false,
            abort: AbortEvaluator::new(scenario, dir.clone()),
            mode: DriveMode::Run,
            deadline_us: u64::MAX,
            snapshot: GeneratorSnapshot::default(),
            dir,
            file,
        })
    }

    /// Monitors the run until it has finished.
    pub fn monitor(mut self, observer: &mut dyn RunObserver) -> RunFile {
        let mut recent = LoadStats::default();
        let mut recent_from = self.clock.now_us();
        loop {
            std::thread::sleep(UPDATE_INTERVAL);
            let now = self.clock.now_us();
            recent.reset();
            self.snapshot = self.take(&mut recent);
            self.consumers.update(std::mem::take(&mut recent.published), now);
            self.collect_requests(&mut recent, now);
            self.abort.observe(&recent, now);
            // The statistics cover the time up to this point, not up to now.
            let until_us = self.snapshot.until_us.max(recent_from);
            self.window.add(&recent);
            self.total.add(&recent);
            self.trailing.add(&recent, until_us);
            self.update_mode(now, observer);
            if until_us >= self.window_from_us + self.window_us || self.snapshot.is_finished {
                self.end_window(until_us, now);
            }
            observer.update(&self.view(&recent, now, until_us - recent_from));
            recent_from = until_us;
            if self.snapshot.is_finished {
                break;
            }
        }
        self.finish(observer)
    }

    fn take(&mut self, into: &mut LoadStats) -> GeneratorSnapshot {
        match &mut self.workers {
            WorkerSet::InProcess(worker) => worker.take(into),
            WorkerSet::Processes(workers) => {
                let snapshots = workers.iter_mut().map(|worker| worker.take(into));
                GeneratorSnapshot::merge(snapshots)
            }
            WorkerSet::Agents(workers) => {
                let now = self.clock.now_us();
                let snapshot = GeneratorSnapshot::merge(workers.iter().map(|worker| worker.take(into, now)));
                self.file.agents = workers.iter().map(RemoteWorker::summary).collect();
                snapshot
            }
        }
    }

    /// Changes the mode if the time, a threshold, a failure or the observer requires it.
    fn update_mode(&mut self, now: u64, observer: &mut dyn RunObserver) {
        for text in observer.external_notes() {
            self.note(text, now, observer);
        }
        self.collect_samples(now, observer);
        if !self.takeover_reported && self.total.errors.contains_key(TAKEN_OVER_TEXT) {
            self.takeover_reported = true;
            let text = "another client is connecting with this fleet's IDs, and the two disconnect each other: \
                 probably a second run of this scenario, or real devices";
            self.note(text.to_owned(), now, observer);
        }
        if let Some(reason) = self.exceeded_threshold(now) {
            let text = format!("ended early: {reason}");
            self.file.aborted = Some(reason);
            self.note(text, now, observer);
            self.set_mode(DriveMode::Stop, now);
        }
        let loss = self.plan.loaded.test_run.as_ref().and_then(|run| run.loss());
        if let Some(reason) = loss.filter(|_| self.mode != DriveMode::Abort) {
            self.note(reason.clone(), now, observer);
            self.file.incomplete = Some(reason);
            self.set_mode(DriveMode::Abort, now);
        }
        if let Some(failure) = self.snapshot.failure.take() {
            if self.file.incomplete.is_none() {
                self.note(failure.clone(), now, observer);
                self.file.incomplete = Some(failure);
                self.set_mode(DriveMode::Stop, now);
            }
        }
        match observer.control() {
            RunControl::Continue => {}
            RunControl::Finish if self.mode == DriveMode::Run => self.set_mode(DriveMode::Stop, now),
            RunControl::Stop if self.mode == DriveMode::Run => {
                let text = format!(
                    "stopped after {:.0} s of {:.0} s",
                    now as f64 / 1e6,
                    self.file.planned_us as f64 / 1e6
                );
                self.file.incomplete.get_or_insert(text.clone());
                self.note(text, now, observer);
                self.set_mode(DriveMode::Stop, now);
            }
            RunControl::Abort if self.mode != DriveMode::Abort => {
                self.file.incomplete.get_or_insert_with(|| "aborted".into());
                self.set_mode(DriveMode::Abort, now);
            }
            RunControl::Finish | RunControl::Stop | RunControl::Abort => {}
        }
        if self.mode == DriveMode::Run && now >= self.file.planned_us {
            self.set_mode(DriveMode::Drain, now);
        }
        if now >= self.deadline_us && self.mode != DriveMode::Abort {
            self.set_mode(DriveMode::Abort, now);
        }
        if self.mode == DriveMode::Abort && now >= self.deadline_us.saturating_add(GRACE_US) {
            self.file
                .incomplete
                .get_or_insert_with(|| "part of the fleet failed to stop".into());
            self.snapshot.is_finished = true;
        }
    }

    /// Describes a violated `abort_on` threshold while the fleet is sending.
    fn exceeded_threshold(&mut self, now: u64) -> Option<String> {
        if self.mode != DriveMode::Run {
            return None;
        }
        self.abort.abort_reason(
            &self.total,
            &self.snapshot.states.backlog,
            self.consumers.results(),
            now,
        )
    }

    /// Adds the operator's requests to the workers' statistics. The last window includes all remaining requests.
    fn collect_requests(&mut self, recent: &mut LoadStats, now: u64) {
        let Some(operator) = &self.operator else { return };
        if self.snapshot.is_finished {
            operator.drain();
        }
        operator.take(&mut recent.requests, &mut self.snapshot.states.backlog, now);
    }

    fn collect_samples(&mut self, now: u64, observer: &mut dyn RunObserver) {
        let found = self.sampler.as_ref().map_or_else(Vec::new, AuditSampler::take);
        for findings in found {
            for violation in findings.violations.iter().take(5) {
                self.note(format!("sampled audit found a violation: {violation}"), now, observer);
            }
            self.samples.add(findings);
        }
    }

    fn set_mode(&mut self, mode: DriveMode, now: u64) {
        if self.mode == DriveMode::Run {
            self.file.sending_ended_us = Some(now);
            self.file.connected_at_end = self.snapshot.states.connected;
            let drain = self.plan.loaded.scenario.run.drain.micros();
            self.deadline_us = now.saturating_add(drain);
            if let Some(operator) = &self.operator {
                operator.stop();
            }
        }
        if mode == DriveMode::Abort {
            self.deadline_us = self.deadline_us.min(now);
        }
        self.mode = mode;
        match &mut self.workers {
            WorkerSet::InProcess(worker) => worker.set_mode(mode),
            WorkerSet::Processes(workers) => workers.iter_mut().for_each(|worker| worker.set_mode(mode)),
            WorkerSet::Agents(workers) => workers.iter().for_each(|worker| worker.set_mode(mode)),
        }
    }

    fn note(&mut self, text: String, now: u64, observer: &mut dyn RunObserver) {
        observer.note(&text);
        self.file.notes.push(RunNote {
            at_us: now,
            until_us: None,
            text,
        });
    }

    fn end_window(&mut self, until_us: u64, now: u64) {
        let until_us = until_us.max(self.window_from_us + 1);
        let window = StatsWindow::of(&self.window, self.snapshot.states, self.window_from_us, until_us);
        self.window.reset();
        self.window_from_us = until_us;
        // If the metrics cannot be written, the history is still usable.
        if let Err(error) = self
            .windows
            .write_line(&window)
            .and_then(|()| self.dir.write_json("run.json", &self.file))
        {
            self.file
                .incomplete
                .get_or_insert(format!("failed to write metrics: {error}"));
            if self.mode == DriveMode::Run {
                self.set_mode(DriveMode::Stop, now);
            }
        }
    }

    fn view<'b>(&'b self, recent: &'b LoadStats, now: u64, recent_us: u64) -> RunProgress<'b> {
        let phase = self.plan.curve.phase_at(self.clock.scenario_us(now));
        RunProgress {
            name: &self.file.name,
            elapsed_us: now,
            planned_us: self.file.planned_us,
            phase: match self.mode {
                DriveMode::Run => self.file.phases.get(phase).map_or("", |span| span.title.as_str()),
                DriveMode::Drain => "waiting for outstanding responses",
                DriveMode::Stop => "stopping",
                DriveMode::Abort => "ending",
            },
            mode: self.mode,
            incomplete: self.file.incomplete.as_deref(),
            loop_mode: self.plan.loaded.scenario.run.mode,
            devices: self.file.devices,
            states: self.snapshot.states,
            recent,
            recent_us: recent_us.max(1),
            trailing: &self.trailing.older,
            trailing_us: (self.trailing.until_us - self.trailing.older_from_us).max(1),
            total: &self.total,
            notes: &self.file.notes,
            consumers: self.consumers.results(),
            records: self.snapshot.records,
        }
    }

    fn finish(mut self, observer: &mut dyn RunObserver) -> RunFile {
        observer.prepared("closing the history");
        let mut cpu_us = process::cpu_us();
        let joined = match self.workers {
            WorkerSet::InProcess(worker) => worker.join().map(drop),
            WorkerSet::Processes(workers) => {
                cpu_us += workers.iter().map(WorkerProcess::cpu_us).sum::<u64>();
                Ok(())
            }
            WorkerSet::Agents(workers) => {
                self.file.agents = workers.into_iter().map(RemoteWorker::finish).collect();
                cpu_us += self.file.agents.iter().map(|agent| agent.cpu_us).sum::<u64>();
                Ok(())
            }
        };
        let operator_result = self.operator.take().map_or(Ok(0), SimOperator::finish);
        let jobs_result = self.jobs.take().map_or(Ok(()), SimJobRunner::finish);
        for problem in [joined, operator_result.map(drop), jobs_result]
            .into_iter()
            .filter_map(Result::err)
        {
            self.file.incomplete.get_or_insert(problem.to_string());
        }
        self.sampler = None;
        if self.samples.subjects > 0 {
            self.file.samples = Some(self.samples);
        }
        self.file.cpu_us += cpu_us;
        self.file.ended_us = Some(self.clock.now_us());
        self.file.sending_ended_us = self.file.sending_ended_us.or(self.file.ended_us);
        if let Err(error) = self.consumers.finish(self.clock, observer) {
            let reason = format!("failed to write the results of the consumers: {error}");
            self.file.incomplete.get_or_insert(reason);
        }
        // The caller still receives the metadata, even if writing it fails.
        if let Err(error) = self.dir.write_json("run.json", &self.file) {
            self.file
                .incomplete
                .get_or_insert(format!("failed to write run.json: {error}"));
        }
        self.file
    }
}

fn workers(
    plan: &LoadPlan,
    options: &SimRunOptions,
    dir: &RunDir,
    file: &RunFile,
    endpoints: &Endpoints,
    resume_us: u64,
) -> Result<WorkerSet, SimRunError> {
    let worker_count = plan.loaded.scenario.run.workers;
    let incarnation = file.runs.len() - 1;
    let spec = |index: u16| WorkerSpec {
        index,
        of: worker_count,
        run: options.run,
        begin_unix_us: file.begin_unix_us,
        resume_us,
        endpoints: endpoints.clone(),
        history_dir: dir.history(),
        part: format!("r{incarnation}-w{index}"),
    };
    if worker_count == 1 {
        return FleetWorker::start(plan, &spec(0))
            .map(WorkerSet::InProcess)
            .map_err(SimRunError::Start);
    }
    let text = plan.loaded.to_toml();
    let start = |index| WorkerProcess::start(&options.worker, &text, &plan.loaded.path, &spec(index));
    let workers = (0..worker_count).map(start).collect::<io::Result<Vec<_>>>();
    workers.map(WorkerSet::Processes).map_err(SimRunError::Start)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A fleet sends 1,000 messages per second and publishes its counts every 200 ms, so polling every 250 ms sees one
    /// or two updates.
    #[test]
    fn rate_uses_the_counted_interval() {
        let (mut trailing, mut counted_us) = (TrailingStats::new(0), 0);
        for poll in 1..400u64 {
            let until_us = poll * 250_000 / 200_000 * 200_000;
            let mut recent = LoadStats::default();
            recent.counts.sent = (until_us - counted_us) / 1_000;
            trailing.add(&recent, until_us);
            counted_us = until_us;
            let duration_us = trailing.until_us - trailing.older_from_us;
            assert_eq!(trailing.older.counts.sent * 1_000, duration_us, "poll {poll}");
            assert!(
                poll < 40 || (TRAILING_US..=3 * TRAILING_US).contains(&duration_us),
                "poll {poll}: {duration_us}"
            );
        }
    }
}
