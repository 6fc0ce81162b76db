//! A standby process that waits for the fault agent to exit. If the agent was killed, it runs the cleanup left in the
//! journal. After a normal exit there is no journal, and it exits too.

use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use super::recovery::{finish, read};
use crate::process::ProcessHandle;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Minimum interval between attempts to start the standby.
const RESTART_INTERVAL: Duration = Duration::from_secs(10);

/// The agent's handle to its standby. The pipe to the standby closes when the agent exits for any reason.
pub struct StandbyProcess {
    program: PathBuf,
    journal: PathBuf,
    child: Option<Child>,
    started_at: Instant,
}

impl StandbyProcess {
    pub fn start(program: &Path, journal: &Path) -> Self {
        let mut standby = Self {
            program: program.to_owned(),
            journal: journal.to_owned(),
            child: None,
            started_at: Instant::now(),
        };
        standby.spawn();
        standby
    }

    fn spawn(&mut self) {
        self.started_at = Instant::now();
        let started = Command::new(&self.program)
            .args(["chaos", "warden", "--after"])
            .arg(&self.journal)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn();
        self.child = started.ok();
    }

    /// Restarts the standby if it has exited.
    pub fn ensure_running(&mut self) {
        let has_exited = self
            .child
            .as_mut()
            .is_none_or(|child| !matches!(child.try_wait(), Ok(None)));
        if has_exited && self.started_at.elapsed() >= RESTART_INTERVAL {
            self.spawn();
        }
    }
}

/// Main function of the standby process. `input` reaches EOF when the agent exits.
pub fn stand_by(mut input: impl Read, journal: &Path) -> io::Result<()> {
    let injector =
        read(journal).map(|pending| ProcessHandle::from_parts(pending.owner.injector.0, pending.owner.injector.1));
    let _ = io::copy(&mut input, &mut io::sink());
    finish(journal, false)?;
    // While the injector is running, it tears down the environment itself.
    while journal.exists() && injector.is_some_and(|injector| injector.is_alive()) {
        std::thread::sleep(POLL_INTERVAL);
    }
    finish(journal, true).map(drop)
}
