//! `chaos schedule`: runs drills in turn during stated hours, unless the cluster is unhealthy or is being upgraded.
//!
//! Each drill runs in a child process with the scheduler's own arguments, so it has exactly the same target, and the
//! scheduler accumulates no threads or memory.

mod timetable;

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use chaos::run::DrillResult;
use chaos::schedule::history::{self, ScheduleEntry, ScheduleHistory, ScheduleOutcome};
use chaos::schedule::readiness::cluster_skip_reason;
use chaos::signals::Signals;
use chaos::timestamps::now;
use clap::Args;
use nix::sys::signal::{kill, Signal};
use nix::unistd::Pid;
use node_base::program::current_binary;
use node_base::rfc3339;
use simulator::run::directory::RunDir;

use super::run::ChaosRunArgs;
use super::{agents, environment, kubernetes, plan, DrillTargetArgs};
use crate::agent::status::AgentStatusReport;
use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode};
use timetable::{Timetable, TimetableArgs};

/// Set for a child process, to the number of the run that it performs.
const RUN_ENV: &str = "DRILL_SCHEDULED_RUN";
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Time after a skip until the cluster is checked again.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Args, Clone, Debug)]
pub struct ChaosScheduleArgs {
    /// Drill files or names of built-in drills; each run takes the next one
    #[arg(value_name = "DRILL", required = true)]
    drills: Vec<PathBuf>,
    #[command(flatten)]
    reach: DrillTargetArgs,
    #[command(flatten)]
    timetable: TimetableArgs,
    /// Run or skip one drill, then exit; for cron or a Kubernetes CronJob
    #[arg(long)]
    once: bool,
    /// Exit after the first drill that does not pass
    #[arg(long)]
    stop_on_failure: bool,
    /// Shorten each drill: the fault phase lasts 12 s
    #[arg(long)]
    brief: bool,
    /// Directory for history.json and the results of each run
    #[arg(long, value_name = "DIR", default_value = "chaos-schedule")]
    out: PathBuf,
    /// Number of runs, and of skips, to retain (1..1000)
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    keep: u16,
}

impl ChaosScheduleArgs {
    /// Runs are numbered from 1.
    fn drill(&self, run: usize) -> &Path {
        &self.drills[run.saturating_sub(1) % self.drills.len()]
    }
}

pub fn schedule(args: &ChaosScheduleArgs, output: OutputMode) -> Result<u8, CliError> {
    if let Some(run) = std::env::var(RUN_ENV).ok().and_then(|run| run.parse().ok()) {
        // A killed scheduler must not leave its drill running.
        nix::sys::prctl::set_pdeathsig(Signal::SIGTERM)
            .map_err(|error| CliError::new(Exit::Harness, "failed to monitor the scheduler").because(error))?;
        let out = history::run_dir(&args.out, run);
        let run_args = ChaosRunArgs::scheduled(args.drill(run), &args.reach, args.brief, out);
        return super::run::run(&run_args, OutputMode::Table);
    }
    let timetable = Timetable::new(&args.timetable, args.once, now())?;
    for drill in &args.drills {
        plan::load(drill)?;
    }
    let mut scheduler = DrillScheduler {
        args,
        output,
        history: ScheduleHistory::open(&args.out, args.keep.into())?,
        signals: Signals::install()?,
    };
    if !args.once {
        return scheduler.repeat(&timetable);
    }
    match timetable.wait_reason(now(), scheduler.history.last_start()) {
        Some(reason) => scheduler.skip(reason).map(|()| Exit::Success as u8),
        None => match skip_reason(&args.reach) {
            Ok(None) => match scheduler.late_reason(&timetable) {
                Some(reason) => scheduler.skip(reason).map(|()| Exit::Success as u8),
                None => scheduler.run_next(),
            },
            Ok(Some(reason)) => scheduler.skip(reason).map(|()| Exit::Success as u8),
            // A wrong address or token must not look like success on every run.
            Err(error) => scheduler.skip(describe(&error)).and(Err(error)),
        },
    }
}

struct DrillScheduler<'a> {
    args: &'a ChaosScheduleArgs,
    output: OutputMode,
    history: ScheduleHistory,
    signals: Signals,
}

impl DrillScheduler<'_> {
    /// Runs drills until a signal arrives.
    fn repeat(&mut self, timetable: &Timetable) -> Result<u8, CliError> {
        // Report a wrong option now instead of in the first window. An unreachable cluster can recover until then.
        match skip_reason(&self.args.reach) {
            Err(error) if error.exit != Exit::Unavailable => return Err(error),
            Err(error) => output::warn(&describe(&error)),
            Ok(_) => {}
        }
        let (mut retry_at, mut announced) = (Instant::now(), String::new());
        while self.signals.received() == 0 {
            if let Some(reason) = timetable.wait_reason(now(), self.history.last_start()) {
                if reason != announced {
                    output::warn(&format!("waiting: {reason}"));
                    announced = reason;
                }
            } else if Instant::now() >= retry_at {
                let reason = skip_reason(&self.args.reach);
                let reason = reason.unwrap_or_else(|error| Some(describe(&error)));
                if let Some(reason) = reason.or_else(|| self.late_reason(timetable)) {
                    self.skip(reason)?;
                    retry_at = Instant::now() + RETRY_INTERVAL;
                } else {
                    let exit_code = self.run_next()?;
                    if exit_code != 0 && self.args.stop_on_failure {
                        return Ok(exit_code);
                    }
                }
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(Exit::Success as u8)
    }

    /// The readiness check can take minutes, in which a signal can arrive or the window can close.
    fn late_reason(&self, timetable: &Timetable) -> Option<String> {
        match self.signals.received() {
            0 => timetable.wait_reason(now(), None),
            _ => Some("the scheduler is stopping".into()),
        }
    }

    fn entry(&self, run: Option<usize>, outcome: ScheduleOutcome, reason: String) -> ScheduleEntry {
        let drill = self.args.drill(self.history.next_run()).display().to_string();
        ScheduleEntry {
            at: rfc3339::text(now()),
            drill,
            run,
            outcome,
            reason,
        }
    }

    fn skip(&mut self, reason: String) -> Result<(), CliError> {
        self.report(self.entry(None, ScheduleOutcome::Skipped, reason))
    }

    /// Runs the next drill and returns its exit code.
    fn run_next(&mut self) -> Result<u8, CliError> {
        let run = self.history.next_run();
        // Recorded first, so that a restarted scheduler does not repeat the drill in the same window.
        let reason = "the drill is running, or the scheduler was killed".into();
        let mut entry = self.entry(Some(run), ScheduleOutcome::Unfinished, reason);
        self.history.record(entry.clone())?;
        let status = self.run_child(run)?;
        let result = RunDir(history::run_dir(&self.args.out, run)).read_json::<DrillResult>("result.json");
        (entry.outcome, entry.reason) = match result {
            Ok(result) => (ScheduleOutcome::Finished(result.verdict), result.reasons.join("; ")),
            Err(_) => (
                ScheduleOutcome::Unfinished,
                format!("the drill failed without a verdict ({status}); see the scheduler's log"),
            ),
        };
        self.report(entry)?;
        Ok(status.code().map_or(Exit::Harness as u8, |code| code as u8))
    }

    fn run_child(&self, run: usize) -> Result<ExitStatus, CliError> {
        let failed = |error| CliError::new(Exit::Harness, "failed to run the drill").because(error);
        let mut child = Command::new(current_binary())
            .args(std::env::args_os().skip(1))
            .env(RUN_ENV, run.to_string())
            .process_group(0)
            .stdin(Stdio::null())
            .stdout(std::io::stderr())
            .spawn()
            .map_err(failed)?;
        let mut is_stopping = false;
        loop {
            if let Some(status) = child.try_wait().map_err(failed)? {
                return Ok(status);
            }
            if self.signals.received() > 0 && !std::mem::replace(&mut is_stopping, true) {
                let _ = kill(Pid::from_raw(child.id() as i32), Signal::SIGTERM);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    fn report(&mut self, entry: ScheduleEntry) -> Result<(), CliError> {
        output::line(&match self.output {
            OutputMode::Json => serde_json::json!(entry).to_string(),
            OutputMode::Table => format!("{} {}: {}: {}", entry.at, entry.drill, entry.outcome, entry.reason),
        });
        self.history.record(entry)
    }
}

fn describe(error: &CliError) -> String {
    match error.cause.as_str() {
        "" => error.message.clone(),
        cause => format!("{}: {}", error.message, cause.replace('\n', "; ")),
    }
}

/// The reason to skip a drill now, if there is one. A temporary cluster is always ready.
///
/// # Errors
/// The cluster or an agent is unreachable (69), or the target options are wrong.
pub fn skip_reason(target: &DrillTargetArgs) -> Result<Option<String>, CliError> {
    let Some(site) = environment::site(target)? else {
        return Ok(None);
    };
    cluster_skip_reason(site, |site| {
        kubernetes::attach(target, Some(site), &[])?;
        agents::check(&target.agents, Some(site), &[])?;
        let is_free = AgentStatusReport::query(&target.agents)?.is_free_of_faults();
        Ok((!is_free).then(|| "an agent has an active drill or fault".into()))
    })
}
