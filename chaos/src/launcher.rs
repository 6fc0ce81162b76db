//! Starts and stops local clusters and single nodes for drills, benchmarks, the demo and the process tests.
//!
//! The launcher uses only the public commands and `cluster.json`. Every command has a deadline.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::process::{with_argument_below, ChildGuard, ProcessError};

/// Timeout for most CLI commands, which have shorter timeouts of their own.
const COMMAND_DEADLINE: Duration = Duration::from_secs(180);
/// Timeout for the commands whose duration depends on the amount of data.
pub const DATA_COMMAND_DEADLINE: Duration = Duration::from_secs(3_600);
const POLL: Duration = Duration::from_millis(20);

#[derive(Debug, thiserror::Error)]
#[error("holdfast {command} failed: {cause}")]
pub struct LaunchError {
    pub command: String,
    pub cause: LaunchFailure,
}

#[derive(Debug, thiserror::Error)]
pub enum LaunchFailure {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("{status}\n{}", tail(.output, 12))]
    Exited { status: ExitStatus, output: String },
    #[error("timed out after {0:?}")]
    TimedOut(Duration),
    #[error("interrupted")]
    Interrupted,
}

impl LaunchFailure {
    /// The exit code does not distinguish this cause, and the binary may be an earlier release.
    fn is_port_taken(&self) -> bool {
        matches!(self, Self::Exited { output, .. } if output.contains("cannot listen on"))
    }
}

/// The arguments of `cluster up` for a new cluster.
pub struct NewCluster<'a> {
    pub nodes: u16,
    /// `None` selects the default.
    pub shards: Option<u16>,
    pub base_port: u16,
    pub options: &'a [&'a str],
}

/// Runs one `holdfast` binary on the cluster in one directory.
#[derive(Clone, Debug)]
pub struct NodeLauncher {
    pub dir: PathBuf,
    /// Ends the running command when it is set.
    pub is_interrupted: Arc<AtomicBool>,
    program: OsString,
    /// `None` removes a variable.
    env: Vec<(OsString, Option<OsString>)>,
}

impl NodeLauncher {
    /// Every command gets the program and the environment of `template`.
    pub fn new(template: &Command, dir: &Path) -> Self {
        let owned = |(name, value): (&OsStr, Option<&OsStr>)| (name.to_owned(), value.map(OsStr::to_owned));
        Self {
            dir: dir.to_owned(),
            is_interrupted: Arc::default(),
            program: template.get_program().to_owned(),
            env: template.get_envs().map(owned).collect(),
        }
    }

    /// Creates the cluster and waits until every shard has a leader. If another process has taken one of its ports,
    /// empties the directory and tries the next of `other_base_ports`.
    pub fn create(
        &self,
        cluster: &NewCluster<'_>,
        other_base_ports: impl IntoIterator<Item = u16>,
    ) -> Result<(), LaunchError> {
        let nodes = cluster.nodes.to_string();
        let shards = cluster.shards.map(|shards| shards.to_string());
        let mut base = cluster.base_port.to_string();
        let mut others = other_base_ports.into_iter();
        loop {
            let mut arguments = vec!["cluster", "up", "--detach", "--nodes", &nodes];
            arguments.extend(shards.iter().flat_map(|shards| ["--shards", shards]));
            arguments.extend(["--base-port", &base]);
            arguments.extend(cluster.options);
            let error = match self.run(&arguments) {
                Err(error) if error.cause.is_port_taken() => error,
                result => return result.map(drop),
            };
            let Some(next) = others.next() else { return Err(error) };
            self.clear().map_err(|cause| LaunchError { cause, ..error })?;
            base = next.to_string();
        }
    }

    /// Starts all stopped nodes and waits until every shard has a leader.
    pub fn start_all(&self) -> Result<(), LaunchError> {
        self.run(&["cluster", "up", "--detach"]).map(drop)
    }

    /// Starts a stopped node and waits until it responds.
    pub fn start(&self, id: u64) -> Result<(), LaunchError> {
        self.run(&["cluster", "start", &id.to_string()]).map(drop)
    }

    /// Runs `holdfast ARGUMENTS --dir DIR`, and returns its standard output and error.
    pub fn run(&self, arguments: &[&str]) -> Result<String, LaunchError> {
        self.run_with(arguments, |command| command.arg("--dir").arg(&self.dir))
    }

    /// Like [`Self::run`], but `adjust` selects the cluster, and may redirect the output.
    pub fn run_with(
        &self,
        arguments: &[&str],
        adjust: impl FnOnce(&mut Command) -> &mut Command,
    ) -> Result<String, LaunchError> {
        let run = || {
            // Cleanup must not fail because the disk has no space for a log.
            let log = tempfile::tempfile().or_else(|_| File::options().write(true).open("/dev/null"))?;
            let mut command = self.command();
            command
                .args(arguments)
                .stdout(log.try_clone()?)
                .stderr(log.try_clone()?);
            let status = self.wait(ChildGuard(adjust(&mut command).spawn()?), command_deadline(arguments))?;
            let output = io::Seek::rewind(&mut &log).and_then(|()| io::read_to_string(&log));
            let output = output.unwrap_or_default();
            if status.success() {
                Ok(output)
            } else {
                Err(LaunchFailure::Exited { status, output })
            }
        };
        run().map_err(|cause| LaunchError {
            command: arguments.join(" "),
            cause,
        })
    }

    /// A command without arguments.
    pub fn command(&self) -> Command {
        let mut command = Command::new(&self.program);
        for (name, value) in &self.env {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        command.stdin(Stdio::null());
        command
    }

    fn wait(&self, mut child: ChildGuard, deadline: Duration) -> Result<ExitStatus, LaunchFailure> {
        let started = Instant::now();
        while !self.is_interrupted.load(Ordering::Relaxed) {
            match child.0.try_wait()? {
                Some(status) => return Ok(status),
                None if started.elapsed() >= deadline => return Err(LaunchFailure::TimedOut(deadline)),
                None => std::thread::sleep(POLL),
            }
        }
        Err(LaunchFailure::Interrupted)
    }

    fn clear(&self) -> Result<(), LaunchFailure> {
        kill_nodes(&self.dir).map_err(io::Error::other)?;
        match fs::remove_dir_all(&self.dir) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error.into()),
            _ => Ok(()),
        }
    }
}

/// Owns a cluster in or below `root`. Dropping it kills the nodes, and then removes `root`.
pub struct TemporaryCluster {
    pub launcher: NodeLauncher,
    pub root: TempDir,
}

impl Drop for TemporaryCluster {
    fn drop(&mut self) {
        if let Err(error) = kill_nodes(&self.launcher.dir) {
            tracing::warn!(%error, "failed to kill a node");
        }
    }
}

/// A `holdfast node` that runs as under a supervisor. Dropping it kills the node, and prints its log during a panic.
pub struct SupervisedNode {
    pub child: ChildGuard,
    log: PathBuf,
}

impl SupervisedNode {
    /// Returns immediately. Standard error is appended to `log`.
    pub fn spawn(command: &mut Command, log: &Path) -> io::Result<Self> {
        let file = File::options().create(true).append(true).open(log)?;
        Ok(Self {
            child: ChildGuard(command.stderr(file).spawn()?),
            log: log.to_owned(),
        })
    }
}

impl Drop for SupervisedNode {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", log_tail(&self.log));
        }
    }
}

/// Kills every node whose configuration file is below `dir`, which must be absolute. Continues after a failure.
pub fn kill_nodes(dir: &Path) -> Result<(), ProcessError> {
    let mut result = Ok(());
    // Scan twice to catch a process that was starting during the first scan.
    for _ in 0..2 {
        for process in with_argument_below(dir, "node.toml") {
            match process.kill() {
                Ok(()) | Err(ProcessError::Gone { .. }) => {}
                Err(error) => result = Err(error),
            }
        }
        std::thread::sleep(POLL);
    }
    result
}

/// The end of a log, for failure messages.
pub fn log_tail(log: &Path) -> String {
    let bytes = fs::read(log).unwrap_or_default();
    let end = tail(&String::from_utf8_lossy(&bytes), 15);
    format!("{} ends with\n{end}", log.display())
}

/// The last `count` lines.
pub fn tail(text: &str, count: usize) -> String {
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(count)..].join("\n")
}

/// How long `holdfast ARGUMENTS` may run.
fn command_deadline(arguments: &[&str]) -> Duration {
    match arguments {
        ["backup", ..] | ["cluster", "age" | "add" | "remove" | "repair" | "upgrade", ..] => DATA_COMMAND_DEADLINE,
        _ => COMMAND_DEADLINE,
    }
}
