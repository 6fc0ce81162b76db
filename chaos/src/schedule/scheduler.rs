//! Runs drills in turn, and records each result or skip.
//!
//! Each drill runs in a child process with the scheduler's own arguments, so it has exactly the same target, and the
//! scheduler accumulates no threads or memory.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use actor_types::time::Timestamp;
use nix::sys::signal::{kill, Signal};
use nix::unistd::Pid;
use node_command::failure::{CliError, Exit};
use node_command::progress;
use simulator::run::directory::RunDir;

use super::history::{self, ScheduleEntry, ScheduleHistory, ScheduleOutcome};
use crate::run::DrillResult;
use crate::signals::Signals;

/// Set for a child process, to the number of the run that it performs.
const RUN_ENV: &str = "DRILL_SCHEDULED_RUN";
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Time after a skip until the cluster is checked again.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// The program that runs the scheduler. It knows the hours, the target and the output format.
pub trait ScheduleHost {
    /// The current time in RFC 3339 format.
    fn timestamp(&self) -> String;
    /// The reason why no drill is due now, if there is one.
    fn wait_reason(&self, last_start: Option<Timestamp>) -> Option<String>;
    /// The reason why the target cannot take a drill now, if there is one.
    ///
    /// # Errors
    /// The cluster or an agent is unreachable (69), or the target options are wrong.
    fn skip_reason(&self) -> Result<Option<String>, CliError>;
    /// The command of a child process, which calls [`attach_to_parent`].
    fn command(&self) -> Command;
    fn report(&self, entry: &ScheduleEntry);
}

pub struct ScheduleOptions<'a> {
    /// At least one.
    pub drills: &'a [PathBuf],
    pub out: &'a Path,
    /// Number of runs, and of skips, to retain.
    pub keep: usize,
    pub stop_on_failure: bool,
}

impl ScheduleOptions<'_> {
    /// Runs are numbered from 1.
    pub fn drill(&self, run: usize) -> &Path {
        &self.drills[run.saturating_sub(1) % self.drills.len()]
    }
}

/// In a child process of a scheduler, returns the number of the run to perform.
pub fn attach_to_parent() -> Result<Option<usize>, CliError> {
    let run: Option<usize> = std::env::var(RUN_ENV).ok().and_then(|run| run.parse().ok());
    if run.is_some() {
        // A killed scheduler must not leave its drill running.
        nix::sys::prctl::set_pdeathsig(Signal::SIGTERM)
            .map_err(|error| CliError::new(Exit::Harness, "failed to monitor the scheduler").because(error))?;
    }
    Ok(run)
}

pub struct DrillScheduler<'a> {
    options: ScheduleOptions<'a>,
    host: &'a dyn ScheduleHost,
    history: ScheduleHistory,
    signals: Signals,
}

impl<'a> DrillScheduler<'a> {
    /// Locks the history and installs the signal handlers.
    pub fn open(options: ScheduleOptions<'a>, host: &'a dyn ScheduleHost) -> Result<Self, CliError> {
        Ok(Self {
            history: ScheduleHistory::open(options.out, options.keep)?,
            signals: Signals::install()?,
            options,
            host,
        })
    }

    /// Runs or skips one drill, and returns the exit code.
    pub fn run_once(&mut self) -> Result<u8, CliError> {
        let mut reason = self.host.wait_reason(self.history.last_start());
        if reason.is_none() {
            reason = match self.host.skip_reason() {
                Ok(reason) => reason.or_else(|| self.late_reason()),
                // A wrong address or token must not look like success on every run.
                Err(error) => return self.skip(describe(&error)).and(Err(error)),
            };
        }
        match reason {
            Some(reason) => self.skip(reason).map(|()| Exit::Success as u8),
            None => self.run_next(),
        }
    }

    /// Runs drills until a signal arrives.
    pub fn repeat(&mut self) -> Result<u8, CliError> {
        // Report a wrong option now instead of in the first window. An unreachable cluster can recover until then.
        match self.host.skip_reason() {
            Err(error) if error.exit != Exit::Unavailable => return Err(error),
            Err(error) => progress::warn(&describe(&error)),
            Ok(_) => {}
        }
        let mut retry_at = Instant::now();
        let mut announced = String::new();
        while self.signals.received() == 0 {
            if let Some(reason) = self.host.wait_reason(self.history.last_start()) {
                if reason != announced {
                    progress::warn(&format!("waiting: {reason}"));
                    announced = reason;
                }
            } else if Instant::now() >= retry_at {
                let reason = self.host.skip_reason();
                let reason = reason.unwrap_or_else(|error| Some(describe(&error)));
                if let Some(reason) = reason.or_else(|| self.late_reason()) {
                    self.skip(reason)?;
                    retry_at = Instant::now() + RETRY_INTERVAL;
                } else {
                    let exit_code = self.run_next()?;
                    if exit_code != 0 && self.options.stop_on_failure {
                        return Ok(exit_code);
                    }
                }
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(Exit::Success as u8)
    }

    /// The readiness check can take minutes, in which a signal can arrive or the window can close.
    fn late_reason(&self) -> Option<String> {
        match self.signals.received() {
            0 => self.host.wait_reason(None),
            _ => Some("the scheduler is stopping".into()),
        }
    }

    fn entry(&self, run: Option<usize>, outcome: ScheduleOutcome, reason: String) -> ScheduleEntry {
        let drill = self.options.drill(self.history.next_run()).display().to_string();
        ScheduleEntry {
            at: self.host.timestamp(),
            drill,
            run,
            outcome,
            reason,
        }
    }

    fn skip(&mut self, reason: String) -> Result<(), CliError> {
        let reason = format!("{reason}; {}", self.history.describe_last_run());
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
        let result = RunDir(history::run_dir(self.options.out, run)).read_json::<DrillResult>("result.json");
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
        let mut child = self
            .host
            .command()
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
        self.host.report(&entry);
        self.history.record(entry)
    }
}

fn describe(error: &CliError) -> String {
    match error.cause.as_str() {
        "" => error.message.clone(),
        cause => format!("{}: {}", error.message, cause.replace('\n', "; ")),
    }
}
