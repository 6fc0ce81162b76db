//! Finds, starts and signals the node processes of a local cluster.
//!
//! A process is a node if its pid and start time match the recorded ones, or if it holds the lock of the node's data
//! directory. A zombie does not count as running.

use std::fs::{self, OpenOptions};
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use chaos::process::ProcessHandle;
use nix::sys::signal::{kill, Signal};
use nix::unistd::Pid;
use node_base::lock;
use node_command::failure::{CliError, Exit};
use node_command::progress;

use crate::directory::{NodeEntry, ALLOW_DRILLS};
use crate::environment;

/// Polling interval of waiting commands.
pub const POLL: Duration = Duration::from_millis(50);
/// Time allowed for a killed process to exit and release its ports.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
/// Polling interval while a process exits.
const EXIT_POLL: Duration = Duration::from_millis(2);
/// Number of log lines shown when a node fails to start.
pub const LOG_TAIL_LINES: usize = 12;
/// Number of bytes read from the end of the log.
const LOG_TAIL_BYTES: u64 = 16 * 1024;

/// A process that runs a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RunningNodeProcess {
    pub pid: u32,
    /// Clock ticks since boot.
    pub started: u64,
}

/// Finds the node's current process, even if `cluster.json` does not record it.
pub fn running(node: &NodeEntry) -> Option<RunningNodeProcess> {
    let recorded = node
        .pid
        .and_then(find_by_pid)
        .filter(|found| node.pid_started.is_none_or(|at| at == found.started));
    recorded
        .filter(|found| node.pid_started.is_some() || runs_config(found.pid, &node.config))
        .or_else(|| lock::holder(&node.data_dir()).and_then(find_by_pid))
        .filter(|found| !wait_if_exiting(*found))
}

/// Waits for a killed process to exit, so that a restart does not mistake it for a running node. Returns whether it is
/// gone.
fn wait_if_exiting(process: RunningNodeProcess) -> bool {
    let process = ProcessHandle::from_parts(process.pid, process.started);
    let deadline = std::time::Instant::now() + EXIT_TIMEOUT;
    while process.is_exiting() && std::time::Instant::now() < deadline {
        std::thread::sleep(EXIT_POLL);
    }
    !process.is_alive()
}

/// Whether this process, identified by pid and start time, is still alive.
pub fn alive(process: RunningNodeProcess) -> bool {
    ProcessHandle::from_parts(process.pid, process.started).is_alive()
}

/// Looks up a live process by pid.
pub fn find_by_pid(pid: u32) -> Option<RunningNodeProcess> {
    let process = ProcessHandle::from_pid(pid).ok().filter(ProcessHandle::is_alive)?;
    Some(RunningNodeProcess {
        pid,
        started: process.started_ticks(),
    })
}

fn runs_config(pid: u32, config: &Path) -> bool {
    let expected = config.as_os_str().as_encoded_bytes();
    fs::read(format!("/proc/{pid}/cmdline"))
        .is_ok_and(|line| line.split(|byte| *byte == 0).any(|word| word == expected))
}

/// Checks that the node's ports are free.
pub fn check_ports(node: &NodeEntry) -> Result<(), CliError> {
    for (listener, address) in node.addresses() {
        if let Err(error) = TcpListener::bind(address) {
            return Err(port_taken(node.id, listener, address, &error));
        }
    }
    Ok(())
}

/// Like [`check_ports`], but retries for a node that ran before: the kernel closes a killed process's sockets shortly
/// after it exits.
pub async fn await_ports(node: &NodeEntry) -> Result<(), CliError> {
    let deadline = std::time::Instant::now() + EXIT_TIMEOUT;
    // Check the log, because the data directory may have been removed.
    let ran_before = node.log.exists();
    loop {
        match check_ports(node) {
            Err(_) if ran_before && std::time::Instant::now() < deadline => {
                tokio::time::sleep(POLL).await;
            }
            checked => return checked,
        }
    }
}

fn port_taken(id: u64, listener: &str, address: SocketAddr, error: &std::io::Error) -> CliError {
    CliError::new(
        Exit::Unavailable,
        format!("node {id} cannot listen on {address} ({listener}); nothing was started"),
    )
    .because(error)
    .advise(format!(
        "stop the process that uses port {port} (see `ss -ltnp sport = :{port}`), or choose other ports for a new \
         cluster with --base-port",
        port = address.port()
    ))
}

/// Starts a node in its own process group, appending its output to the node's log. It inherits this process's
/// environment, except for variables that identify another node. `binary` overrides the current executable;
/// `allow_drills` enables fault leases.
pub fn spawn(
    node: &NodeEntry,
    binary: Option<&Path>,
    allow_drills: bool,
) -> Result<(Child, RunningNodeProcess), CliError> {
    let log = OpenOptions::new().create(true).append(true).mode(0o600).open(&node.log);
    let log = log.map_err(|e| CliError::disk(format!("cannot open {}", node.log.display()), &e))?;
    let errors = log
        .try_clone()
        .map_err(|e| CliError::disk(format!("cannot open {}", node.log.display()), &e))?;
    let binary = binary.map_or_else(node_base::program::current_binary, Path::to_owned);
    let mut command = Command::new(&binary);
    for name in environment::ignored_by_local_node(&node.config) {
        progress::warn(&format!("{name} describes another node; node {} ignores it", node.id));
        command.env_remove(name);
    }
    let mut child = command
        .arg("node")
        .arg("--config")
        .arg(&node.config)
        .envs(allow_drills.then_some(ALLOW_DRILLS))
        .stdin(Stdio::null())
        .stdout(log)
        .stderr(errors)
        .process_group(0)
        .spawn()
        .map_err(|e| CliError::disk(format!("cannot start {}", binary.display()), &e))?;
    match find_by_pid(child.id()) {
        Some(process) => Ok((child, process)),
        None => {
            let status = child.wait().map(|status| status.to_string()).unwrap_or_default();
            Err(CliError::new(
                Exit::Unavailable,
                format!("node {} exited immediately ({status})", node.id),
            )
            .because(log_tail(&node.log))
            .advise("fix the error in the log, then try again"))
        }
    }
}

/// Requests a graceful shutdown, resuming the process if it is paused.
pub fn terminate(process: RunningNodeProcess) {
    signal(process, Signal::SIGTERM);
    signal(process, Signal::SIGCONT);
}

pub fn kill_now(process: RunningNodeProcess) {
    signal(process, Signal::SIGKILL);
}

fn signal(process: RunningNodeProcess, signal: Signal) {
    if let (true, Ok(pid)) = (alive(process), i32::try_from(process.pid)) {
        // The process may have exited in the meantime.
        let _ = kill(Pid::from_raw(pid), signal);
    }
}

/// Waits until the process exits; returns `false` after `deadline`.
pub async fn wait_for_exit(process: RunningNodeProcess, deadline: Duration) -> bool {
    let gone = async {
        while alive(process) {
            tokio::time::sleep(POLL).await;
        }
    };
    tokio::time::timeout(deadline, gone).await.is_ok()
}

/// The last lines of a log, for error messages.
pub fn log_tail(log: &Path) -> String {
    use std::io::{Read, Seek, SeekFrom};
    let read = || -> std::io::Result<Vec<u8>> {
        let mut file = fs::File::open(log)?;
        let from = file.metadata()?.len().saturating_sub(LOG_TAIL_BYTES);
        file.seek(SeekFrom::Start(from))?;
        let mut bytes = Vec::new();
        file.take(LOG_TAIL_BYTES).read_to_end(&mut bytes)?;
        Ok(bytes)
    };
    match read() {
        Ok(bytes) => {
            let text = String::from_utf8_lossy(&bytes);
            let lines: Vec<&str> = text.lines().collect();
            lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n")
        }
        Err(error) => format!("{}: {error}", log.display()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reused_pid_is_not_the_same_process() {
        let me = find_by_pid(std::process::id()).expect("this process runs");
        assert!(alive(me));
        assert!(!alive(RunningNodeProcess {
            started: me.started + 1,
            ..me
        }));
    }

    #[test]
    fn zombie_is_not_running() {
        let mut child = Command::new("true").spawn().expect("true starts");
        let pid = child.id();
        let waiting = std::time::Instant::now();
        while find_by_pid(pid).is_some() && waiting.elapsed() < Duration::from_secs(20) {
            std::thread::yield_now();
        }
        assert!(Path::new(&format!("/proc/{pid}")).exists(), "not reaped yet");
        assert_eq!(find_by_pid(pid), None);
        child.wait().expect("reaped");
    }
}
