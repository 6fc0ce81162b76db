//! Fault steps that signal and restart node processes.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

use super::{to_outcome, InjectionOutcome};
use crate::host_agent::node::ManagedNode;
use crate::target_cluster::{TargetCluster, TargetClusterError};

/// Time allowed for a second process to detect that the directory is in use.
const DOUBLE_START_TIMEOUT: Duration = Duration::from_secs(20);
/// Run time between two pauses of a slow start.
const RUN_INTERVAL: Duration = Duration::from_millis(100);

/// Applies `action` to the node's process. The fault is skipped if the node is not running.
fn on_process(
    site: &TargetCluster,
    node: u64,
    description: &str,
    action: impl Fn(crate::process::ProcessHandle) -> Result<(), TargetClusterError>,
) -> InjectionOutcome {
    match site.process(node) {
        Ok(process) => {
            to_outcome(action(process).map(|()| format!("{description} of node {node}, pid {}", process.pid)))
        }
        Err(error) => InjectionOutcome::Skipped(error.to_string()),
    }
}

pub fn kill(site: &TargetCluster, node: u64) -> InjectionOutcome {
    let failed = |source| TargetClusterError::Process { node, source };
    on_process(site, node, "kill -9", |process| {
        process.kill().map_err(failed)?;
        site.managed.as_ref().map_or(Ok(()), ManagedNode::suppress_restart)
    })
}

pub fn pause(site: &TargetCluster, node: u64) -> InjectionOutcome {
    let failed = |source| TargetClusterError::Process { node, source };
    on_process(site, node, "SIGSTOP", |process| {
        process.signal(Signal::SIGSTOP).map_err(failed)
    })
}

pub fn stop(site: &TargetCluster, node: u64) -> InjectionOutcome {
    on_process(site, node, "graceful stop", |_| match &site.managed {
        Some(managed) => managed.stop(),
        None => site.command(&["cluster", "stop", &node.to_string()]).map(drop),
    })
}

pub fn start(site: &TargetCluster, node: u64) -> Result<(), TargetClusterError> {
    match &site.managed {
        Some(managed) => managed.start(),
        None => site.command(&["cluster", "start", &node.to_string()]).map(drop),
    }
}

/// One crash-loop iteration: kills the node if it is running, otherwise starts it. Returns the delay until the next
/// iteration.
pub fn crash_loop_tick(site: &TargetCluster, node: u64, every: Duration) -> Duration {
    if let Ok(process) = site.process(node) {
        let _ = process.kill();
        return Duration::from_millis(200);
    }
    // A failed start is part of the fault; cleanup starts the node at the end.
    let _ = start(site, node);
    every
}

pub fn slow_start(site: &TargetCluster, node: u64) -> InjectionOutcome {
    let killed = kill(site, node);
    if matches!(killed, InjectionOutcome::Skipped(_)) {
        return killed;
    }
    let site = site.clone();
    std::thread::spawn(move || {
        let _ = start(&site, node);
    });
    killed
}

/// Pauses or resumes the node's current process. Returns the delay until the next toggle.
pub fn toggle_pause(site: &TargetCluster, node: u64, stop: bool, pause: Duration) -> Duration {
    let Ok(process) = site.process(node) else {
        return RUN_INTERVAL;
    };
    let signal = if stop { Signal::SIGSTOP } else { Signal::SIGCONT };
    let _ = process.signal(signal);
    if stop {
        pause
    } else {
        RUN_INTERVAL
    }
}

/// Starts a second process on the node's directory, which must exit with an error.
pub fn double_start(site: &TargetCluster, node: u64) -> InjectionOutcome {
    let inject = || -> Result<String, TargetClusterError> {
        let entry = site.entry(node)?;
        site.process(node)?;
        let spawned = Command::new(&site.program)
            .args(["node", "--config"])
            .arg(&entry.config)
            .envs(site.env.iter().map(|(name, value)| (name, value)))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
        let mut second = spawned.map_err(|error| TargetClusterError::file(&site.program, error))?;
        let deadline = Instant::now() + DOUBLE_START_TIMEOUT;
        while Instant::now() < deadline {
            match second.try_wait() {
                Ok(Some(status)) if status.success() => {
                    return Err(TargetClusterError::Unknown(format!(
                        "the second process of node {node} exited with {status} instead of failing"
                    )))
                }
                Ok(Some(status)) => return Ok(format!("the second process of node {node} refused to start: {status}")),
                _ => std::thread::sleep(Duration::from_millis(20)),
            }
        }
        let _ = second.kill();
        let _ = second.wait();
        Err(TargetClusterError::Unknown(format!(
            "the second process of node {node} kept running alongside the first"
        )))
    };
    to_outcome(inject())
}
