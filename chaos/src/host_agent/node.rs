//! Finds, stops and starts the node on an agent's host. The unit and the start command come only from `agent.toml`.

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::{mpsc, Mutex};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use nix::unistd::{access, AccessFlags};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::process::ProcessHandle;
use crate::target_cluster::TargetClusterError;

/// A running node holds this file in its data directory open.
const LOCK_FILE: &str = "node.pid";
/// Time allowed for a node to start or stop.
const TRANSITION_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The `node` table of `agent.toml`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ManagedNode {
    unit: Option<String>,
    pid_file: Option<PathBuf>,
    /// A program and its arguments. It may run the node in the foreground or in the background.
    #[serde(default)]
    start: Vec<String>,
    /// The directory of `agent.toml`.
    #[serde(default)]
    #[schemars(skip)]
    pub(super) dir: PathBuf,
}

/// A running node, as seen in `/proc`.
#[derive(Clone, Debug)]
pub struct NodeProcessInfo {
    pub process: ProcessHandle,
    pub data_dir: PathBuf,
}

impl ManagedNode {
    pub(super) fn validate(&self) -> Result<(), &'static str> {
        let is_unit_char = |c: char| c.is_ascii_alphanumeric() || ":-_.@\\".contains(c);
        match (&self.unit, &self.pid_file, self.start.is_empty()) {
            (Some(unit), None, true) if !unit.is_empty() && unit.chars().all(is_unit_char) => Ok(()),
            (Some(_), None, true) => Err("unit is not the name of a systemd unit"),
            // Otherwise the error would appear only after the node has been killed.
            (None, Some(_), false) => self.start_program().map(drop),
            _ => Err("set either unit, or both pid_file and start"),
        }
    }

    fn start_program(&self) -> Result<PathBuf, &'static str> {
        let name = self.start.first().map_or("", String::as_str);
        let dirs = if name.contains('/') {
            vec![self.dir.clone()]
        } else {
            std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()).collect()
        };
        let is_executable = |path: &PathBuf| path.is_file() && access(path, AccessFlags::X_OK).is_ok();
        dirs.iter()
            .map(|dir| dir.join(name))
            .find(is_executable)
            .ok_or("the first element of start is not an executable file")
    }

    /// Finds the node. A process that has no data directory open is never accepted, so a stale pid file cannot direct
    /// a signal to another program.
    pub fn inspect(&self) -> Result<NodeProcessInfo, TargetClusterError> {
        let pid = match self.pid_file.as_ref().map(|file| self.dir.join(file)) {
            Some(file) => {
                simulator::scenario::text::read(&file, 64).map_err(|error| TargetClusterError::file(&file, error))?
            }
            None => self.systemctl(&["show", "--property=MainPID", "--value"])?,
        };
        let process = pid
            .trim()
            .parse()
            .ok()
            .and_then(|pid| ProcessHandle::from_pid(pid).ok());
        let process = process
            .filter(ProcessHandle::is_alive)
            .ok_or_else(|| failure("the node is not running"))?;
        let lock = open_files(process)?.find(|file| file.ends_with(LOCK_FILE));
        let mut data_dir = lock.ok_or_else(|| failure(format!("process {} is not a Holdfast node", process.pid)))?;
        data_dir.pop();
        // A PID can also be reused by another node on this host.
        let configured = self
            .pid_file
            .as_ref()
            .and_then(|file| self.dir.join(file).canonicalize().ok());
        let is_data_dir_lock = |file: &PathBuf| file.with_file_name("identity").exists();
        if configured
            .filter(is_data_dir_lock)
            .is_none_or(|file| file.starts_with(&data_dir))
        {
            Ok(NodeProcessInfo { process, data_dir })
        } else {
            Err(failure("the node is not running"))
        }
    }

    /// Prevents systemd from restarting a killed node before the fault ends.
    pub fn suppress_restart(&self) -> Result<(), TargetClusterError> {
        match self.unit {
            Some(_) => self.systemctl(&["stop", "--no-block"]).map(drop),
            None => Ok(()),
        }
    }

    /// Stops the node gracefully and waits for it to exit.
    pub fn stop(&self) -> Result<(), TargetClusterError> {
        let process = self.inspect()?.process;
        match self.unit {
            Some(_) => drop(self.systemctl(&["stop", "--no-block"])?),
            None => process.signal(Signal::SIGTERM).map_err(failure)?,
        }
        wait("stop", || Ok(!process.is_alive()))
    }

    /// Starts the node unless it is running, and waits until it listens.
    pub fn start(&self) -> Result<(), TargetClusterError> {
        static STARTING: Mutex<()> = Mutex::new(());
        let _starting = super::lock(&STARTING);
        let is_listening = || self.inspect().is_ok_and(|node| !node.listening_ports().is_empty());
        let Some((_, arguments)) = self.start.split_first() else {
            // Repeated faults would otherwise exhaust the unit's start limit. This fails if the unit is not loaded.
            let _ = self.systemctl(&["reset-failed"]);
            self.systemctl(&["start", "--no-block"])?;
            return wait("start", || {
                match self.systemctl(&["show", "--property=ActiveState", "--value"])?.trim() {
                    "failed" => Err(failure("the node's unit failed to start")),
                    _ => Ok(is_listening()),
                }
            });
        };
        // A node that is shutting down has closed its listeners, and must be started after it has exited.
        wait("start", || Ok(is_listening() || self.inspect().is_err()))?;
        if is_listening() {
            return Ok(());
        }
        let program = self.start_program().map_err(failure)?;
        let mut child = Command::new(&program)
            .args(arguments)
            .current_dir(&self.dir)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(0)
            .spawn()
            .map_err(|error| TargetClusterError::file(&program, error))?;
        let (sender, exit) = mpsc::channel();
        std::thread::spawn(move || sender.send(child.wait()));
        wait("start", || match exit.try_recv() {
            Ok(Ok(status)) if !status.success() => Err(failure(format!("the start command failed ({status})"))),
            _ => Ok(is_listening()),
        })
    }

    fn systemctl(&self, arguments: &[&str]) -> Result<String, TargetClusterError> {
        let unit = self.unit.as_deref().unwrap_or_default();
        let output = Command::new("systemctl")
            .args(arguments)
            .args(["--", unit])
            .stdin(Stdio::null())
            .output();
        let reason = match output {
            Ok(output) if output.status.success() => return Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
            Ok(output) => String::from_utf8_lossy(&output.stderr).trim().replace('\n', "; "),
            Err(error) => error.to_string(),
        };
        Err(failure(format!("systemctl {} {unit} failed: {reason}", arguments[0])))
    }
}

impl NodeProcessInfo {
    /// The TCP ports on which the node listens; empty if it has exited.
    pub fn listening_ports(&self) -> Vec<u16> {
        const LISTEN: &str = "0A";
        let files: Vec<PathBuf> = open_files(self.process).into_iter().flatten().collect();
        let table = |name| fs::read_to_string(format!("/proc/{}/net/{name}", self.process.pid)).unwrap_or_default();
        let port = |line: &str| {
            let fields: Vec<&str> = line.split_whitespace().collect();
            let is_own = *fields.get(3)? == LISTEN && files.contains(&format!("socket:[{}]", fields.get(9)?).into());
            u16::from_str_radix(fields[1].rsplit(':').next().filter(|_| is_own)?, 16).ok()
        };
        (table("tcp") + &table("tcp6")).lines().filter_map(port).collect()
    }
}

fn open_files(process: ProcessHandle) -> Result<impl Iterator<Item = PathBuf>, TargetClusterError> {
    let dir = PathBuf::from(format!("/proc/{}/fd", process.pid));
    let entries = fs::read_dir(&dir).map_err(|error| TargetClusterError::file(&dir, error))?;
    Ok(entries.flatten().filter_map(|entry| fs::read_link(entry.path()).ok()))
}

fn wait(verb: &str, is_done: impl Fn() -> Result<bool, TargetClusterError>) -> Result<(), TargetClusterError> {
    let started = Instant::now();
    while !is_done()? {
        if started.elapsed() >= TRANSITION_TIMEOUT {
            return Err(failure(format!(
                "the node failed to {verb} within {TRANSITION_TIMEOUT:?}"
            )));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

fn failure(reason: impl ToString) -> TargetClusterError {
    TargetClusterError::Unknown(reason.to_string())
}
