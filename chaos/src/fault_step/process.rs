//! Signals, and starting again.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

use super::{to_outcome, InjectionOutcome};
use crate::site::{TargetCluster, TargetClusterError};

/// How long a node may take to see that its directory is in use.
const DOUBLE_START_TIMEOUT: Duration = Duration::from_secs(20);
/// Between two stops of a slow start it runs for this long.
const RUN_INTERVAL: Duration = Duration::from_millis(100);

/// A node that does not run cannot be killed: then nothing is done.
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
    on_process(site, node, "kill -9", |process| process.kill().map_err(failed))
}

pub fn pause(site: &TargetCluster, node: u64) -> InjectionOutcome {
    let failed = |source| TargetClusterError::Process { node, source };
    on_process(site, node, "SIGSTOP", |process| {
        process.signal(Signal::SIGSTOP).map_err(failed)
    })
}

pub fn stop(site: &TargetCluster, node: u64) -> InjectionOutcome {
    on_process(site, node, "graceful stop", |_| {
        site.command(&["cluster", "stop", &node.to_string()]).map(drop)
    })
}

/// Starts the node, lets it run for `every`, kills it.
pub fn crash_loop_tick(site: &TargetCluster, node: u64, every: Duration) -> Duration {
    if let Ok(process) = site.process(node) {
        let _ = process.kill();
        return Duration::from_millis(200);
    }
    // A start that fails is part of the fault; the undoing starts it for good.
    let _ = site.command(&["cluster", "start", &node.to_string()]);
    every
}

pub fn slow_start(site: &TargetCluster, node: u64) -> InjectionOutcome {
    let killed = kill(site, node);
    if matches!(killed, InjectionOutcome::Skipped(_)) {
        return killed;
    }
    let site = site.clone();
    std::thread::spawn(move || {
        let _ = site.command(&["cluster", "start", &node.to_string()]);
    });
    killed
}

/// Stops the process of the moment, or lets it run for a step.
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

/// A second process on the directory of the first. It has to end by itself, and not well.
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
                        "the second process of node {node} ended with {status}"
                    )))
                }
                Ok(Some(status)) => return Ok(format!("the second process of node {node} was refused: {status}")),
                _ => std::thread::sleep(Duration::from_millis(20)),
            }
        }
        let _ = second.kill();
        let _ = second.wait();
        Err(TargetClusterError::Unknown(format!(
            "the second process of node {node} went on running beside the first"
        )))
    };
    to_outcome(inject())
}
