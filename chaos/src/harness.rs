//! What every run on a temporary cluster needs: its error type, interruption, and the way to start nodes.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::launcher::{tail, LaunchError, LaunchFailure};

/// Exit code for a [`HarnessError`].
pub const EXIT_HARNESS: u8 = 75;

/// Provides the program of a temporary cluster. Implemented by the CLI.
pub trait ClusterLauncher: Sync {
    /// A `holdfast` command without arguments, whose environment does not refer to another deployment.
    fn command(&self) -> Command;

    /// Whether the binary reports that it is not fully optimized.
    fn is_development_build(&self) -> bool {
        let version = self.command().arg("--version").output();
        version.is_ok_and(|version| String::from_utf8_lossy(&version.stdout).contains("not fully optimized"))
    }

    /// For the launcher of an earlier release, that of this binary.
    fn current(&self) -> Option<&'static dyn ClusterLauncher> {
        None
    }

    /// Whether `cluster up` knows `--no-archive`.
    fn supports_archive(&self) -> bool {
        true
    }
}

/// Failure of the harness itself, which implies nothing about the cluster.
#[derive(Debug, thiserror::Error)]
pub enum HarnessError {
    #[error("interrupted")]
    Interrupted,
    #[error("{0}")]
    Failed(String),
}

impl HarnessError {
    pub fn new(context: impl std::fmt::Display, cause: impl std::fmt::Display) -> Self {
        Self::Failed(format!("{context}: {cause}"))
    }
}

impl From<LaunchError> for HarnessError {
    fn from(error: LaunchError) -> Self {
        let context = format!("holdfast {}", error.command);
        match error.cause {
            LaunchFailure::Io(error) => Self::new(context, error),
            LaunchFailure::Exited { status, output } => Self::new(context, format!("{status}\n{}", tail(&output, 20))),
            LaunchFailure::TimedOut(_) => Self::new(context, "timed out"),
            LaunchFailure::Interrupted => Self::Interrupted,
        }
    }
}

/// Flag that is set when the user interrupts the command.
#[derive(Clone, Default)]
pub struct Interrupt(pub Arc<AtomicBool>);

impl Interrupt {
    /// Installs handlers for SIGINT and SIGTERM. Must be called within a tokio runtime.
    pub fn install() -> Result<Self, HarnessError> {
        use tokio::signal::unix::{signal, SignalKind};
        let watch = |kind| signal(kind).map_err(|e| HarnessError::new("failed to install signal handlers", e));
        let (mut int, mut term) = (watch(SignalKind::interrupt())?, watch(SignalKind::terminate())?);
        let interrupt = Self::default();
        let flag = interrupt.0.clone();
        tokio::spawn(async move {
            tokio::select! { _ = int.recv() => {}, _ = term.recv() => {} }
            flag.store(true, Ordering::Relaxed);
        });
        Ok(interrupt)
    }

    pub fn check(&self) -> Result<(), HarnessError> {
        if self.0.load(Ordering::Relaxed) {
            Err(HarnessError::Interrupted)
        } else {
            Ok(())
        }
    }

    /// Sleeps, and returns early with an error when the user interrupts.
    pub fn sleep(&self, time: Duration) -> Result<(), HarnessError> {
        let end = Instant::now() + time;
        loop {
            self.check()?;
            match end.saturating_duration_since(Instant::now()) {
                Duration::ZERO => return Ok(()),
                left => std::thread::sleep(left.min(Duration::from_millis(50))),
            }
        }
    }
}

/// Parses the duration of a run: `30s`, `2m`, `1500ms`, `1h`, or plain seconds.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let time = text.parse().map(Duration::from_secs);
    let time = time.or_else(|_| actor_types::wire::duration::parse(text))?;
    if (Duration::from_secs(1)..=Duration::from_secs(3_600)).contains(&time) {
        Ok(time)
    } else {
        Err("must be 1s to 1h".into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_parse_with_units() {
        for (text, millis) in [
            ("30s", 30_000),
            ("2m", 120_000),
            ("1500ms", 1_500),
            ("45", 45_000),
            ("1h", 3_600_000),
        ] {
            assert_eq!(parse_duration(text), Ok(Duration::from_millis(millis)), "{text}");
        }
        for bad in ["", "s", "0s", "2h", "30x", "-5s", "1.5s", "99999999999999999999s"] {
            assert!(parse_duration(bad).is_err(), "{bad}");
        }
    }
}
