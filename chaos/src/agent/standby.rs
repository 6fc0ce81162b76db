//! A second process that does nothing but wait for the warden's end. When the warden was killed, it
//! undoes what is left in the journal; when not, the journal is gone, and so is this.

use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use super::recovery::{finish, read};
use crate::process::ProcessHandle;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// One that cannot be started is not tried again and again.
const RESTART_INTERVAL: Duration = Duration::from_secs(10);

/// The warden's end of it: closed when the warden is gone, however that came.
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

    /// Whoever kills the second before the warden finds another one.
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

/// The second's own process. `input` ends when the warden does.
///
/// # Errors
/// The journal cannot be read.
pub fn stand_by(mut input: impl Read, journal: &Path) -> io::Result<()> {
    let injector =
        read(journal).map(|pending| ProcessHandle::from_parts(pending.owner.injector.0, pending.owner.injector.1));
    let _ = io::copy(&mut input, &mut io::sink());
    finish(journal, false)?;
    // The environment is the drill's own as long as there is one: it removes it itself.
    while journal.exists() && injector.is_some_and(|injector| injector.is_alive()) {
        std::thread::sleep(POLL_INTERVAL);
    }
    finish(journal, true).map(drop)
}
