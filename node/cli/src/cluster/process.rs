//! Node processes of a local cluster: which run, starting one, signalling one.
//!
//! A process counts as a node when its pid and its start time are the recorded ones, or when it
//! holds the lock of the node's data directory; a zombie does not run.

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

use super::directory::{NodeEntry, ALLOW_DRILLS};
use crate::failure::{CliError, Exit};
use crate::{environment, output};

/// How often a waiting command looks again.
pub const POLL: Duration = Duration::from_millis(50);
/// How long a killed process may take to end, and to give its ports back.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
/// How often it is looked at meanwhile.
const EXIT_POLL: Duration = Duration::from_millis(2);
/// Lines of a log that are shown when its node does not start.
pub const LOG_TAIL_LINES: usize = 12;
/// Bytes of a log that are read for them.
const LOG_TAIL_BYTES: u64 = 16 * 1024;

/// A process that runs a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RunningNodeProcess {
    pub pid: u32,
    /// Clock ticks since boot.
    pub started: u64,
}

/// The process that runs this node now, also when `cluster.json` does not know of it.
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

/// Waits for one that was killed: whoever starts its node again must not take it for running.
fn wait_if_exiting(process: RunningNodeProcess) -> bool {
    let process = ProcessHandle::from_parts(process.pid, process.started);
    let deadline = std::time::Instant::now() + EXIT_TIMEOUT;
    while process.is_exiting() && std::time::Instant::now() < deadline {
        std::thread::sleep(EXIT_POLL);
    }
    !process.is_alive()
}

/// Whether this very process is still there.
pub fn alive(process: RunningNodeProcess) -> bool {
    ProcessHandle::from_parts(process.pid, process.started).is_alive()
}

/// A living process, by pid.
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

/// # Errors
/// Says which port of which node is taken (69).
pub fn check_ports(node: &NodeEntry) -> Result<(), CliError> {
    for (listener, address) in node.addresses() {
        if let Err(error) = TcpListener::bind(address) {
            return Err(port_taken(node.id, listener, address, &error));
        }
    }
    Ok(())
}

/// As [`check_ports`], but has patience with a node that ran before: the kernel takes a moment to
/// close the sockets of a process that was killed, after it stopped counting as running.
///
/// # Errors
/// As [`check_ports`].
pub async fn await_ports(node: &NodeEntry) -> Result<(), CliError> {
    let deadline = std::time::Instant::now() + EXIT_TIMEOUT;
    // By its log: its data may have been taken away meanwhile.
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
        "stop what uses port {port} (`ss -ltnp sport = :{port}` names it), or choose other ports for a new \
             cluster with --base-port",
        port = address.port()
    ))
}

/// Starts a node in a process group of its own, with this process's environment (except the variables that identify
/// another node) and its output appended to the node's log. `program`: another one than this. `allow_drills`: it takes fault leases.
///
/// # Errors
/// The program or the log cannot be opened (74).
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
        output::warn(&format!("{name} describes another node; node {} ignores it", node.id));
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
            Err(
                CliError::new(Exit::Unavailable, format!("node {} ended at once ({status})", node.id))
                    .because(log_tail(&node.log))
                    .advise("fix what the log names, then try again"),
            )
        }
    }
}

/// Asks a process to stop gracefully, also one that is paused.
pub fn terminate(process: RunningNodeProcess) {
    signal(process, Signal::SIGTERM);
    signal(process, Signal::SIGCONT);
}

pub fn kill_now(process: RunningNodeProcess) {
    signal(process, Signal::SIGKILL);
}

fn signal(process: RunningNodeProcess, signal: Signal) {
    if let (true, Ok(pid)) = (alive(process), i32::try_from(process.pid)) {
        // It may have ended since: then there is nothing left to ask.
        let _ = kill(Pid::from_raw(pid), signal);
    }
}

/// Waits until the process is gone; `false` after `deadline`.
pub async fn wait_for_exit(process: RunningNodeProcess, deadline: Duration) -> bool {
    let gone = async {
        while alive(process) {
            tokio::time::sleep(POLL).await;
        }
    };
    tokio::time::timeout(deadline, gone).await.is_ok()
}

/// The last lines of a log, for a person to read.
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
