//! Cleanup actions that revert fault steps. Each is journaled before its fault is injected, so another process can
//! finish the cleanup if the fault agent dies. All actions are idempotent.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};

use super::drains::{self, undrain};
use crate::command::{UserCommand, UserCommandError};
use crate::host_agent::config::AgentEndpoint;
use crate::host_agent::controller::{self, AgentCallError};
use crate::process::{ProcessError, ProcessHandle};
use crate::target_cluster::{HttpError, NodeHttpClient, TargetCluster, TargetClusterError};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "undo", rename_all = "snake_case")]
pub enum CleanupAction {
    /// Sends SIGCONT to a specific process.
    Continue {
        pid: u32,
        started: u64,
        #[serde(default)]
        node: u64,
    },
    /// Sends SIGCONT to the node's current process.
    ContinueNode {
        node: u64,
    },
    Start {
        node: u64,
    },
    StartAll,
    /// Restores the lost cluster from its backup.
    Restore,
    /// Starts the node, or replaces it if its data cannot be trusted.
    Repair {
        node: u64,
    },
    DeleteLease {
        node: u64,
        http: String,
        lease: String,
    },
    /// Ends the drain if it still belongs to the test run.
    EndDrain {
        node: u64,
        run: String,
    },
    Undrain {
        node: u64,
    },
    /// Only journals of earlier versions contain this.
    UndrainAll,
    /// Replaces an untrusted node certificate with a trusted one.
    Certificate {
        node: u64,
    },
    Packets {
        rules: super::PacketRules,
    },
    HostPackets {
        rules: super::HostPacketRules,
    },
    /// Ends a lease on an agent and waits for its cleanup.
    HealOnAgent {
        agent: Box<AgentEndpoint>,
        lease: String,
    },
    /// Makes syncs persist data again.
    #[serde(rename = "honest")]
    EnableSyncs {
        mirror: PathBuf,
    },
    /// Runs the heal command of a user-defined fault.
    Command {
        heal: UserCommand,
    },
    /// Resets a clock offset to zero.
    Clock {
        file: PathBuf,
    },
    Remove {
        path: PathBuf,
    },
    /// Kills the node, moves its data directory back and starts it. Only journals of earlier versions contain this.
    MoveBack {
        node: u64,
        from: PathBuf,
        to: PathBuf,
    },
    Unmount {
        path: PathBuf,
    },
    Pod {
        cleanup: crate::kubernetes::PodCleanup,
    },
    /// Ends the test run of the drill whose load is in `dir`, or deletes its devices and rule if it has none.
    DeleteDevices {
        dir: PathBuf,
    },
    /// Deletes the drill's rule. Only journals of earlier versions contain this.
    DeleteRule {
        name: String,
    },
    /// Kills the processes of a cluster created for the drill and deletes its directory.
    TearDown {
        dir: PathBuf,
    },
}

#[derive(Debug, thiserror::Error)]
pub enum CleanupError {
    #[error(transparent)]
    Site(#[from] TargetClusterError),
    #[error(transparent)]
    Process(#[from] ProcessError),
    #[error(transparent)]
    Agent(#[from] AgentCallError),
    #[error("failed to delete lease {lease} on node {node}: {source}")]
    Lease {
        lease: String,
        node: u64,
        #[source]
        source: HttpError,
    },
    #[error("failed to undrain node {node}: {source}")]
    Undrain {
        node: u64,
        #[source]
        source: HttpError,
    },
    #[error("failed to undrain node {0}: {1}")]
    EndDrain(u64, simulator::target::test_run::TestRunError),
    #[error("the heal command {0}")]
    Command(#[from] UserCommandError),
    #[error("failed to remove packet rules: {0}")]
    Packets(String),
    #[error("failed to delete the drill's devices: {1}; if the token has changed, run `holdfast sim clean {0} --token TOKEN`")]
    Devices(PathBuf, simulator::target::devices::TestDevicesError),
    #[error(transparent)]
    Kubernetes(#[from] crate::kubernetes::KubernetesError),
    #[error("failed to delete the drill's rule {0}: {1}")]
    Rule(String, HttpError),
    #[error("failed to unmount {0}")]
    Unmount(PathBuf),
}

impl CleanupAction {
    /// # Errors
    /// Fails if the cleanup did not complete; the caller should retry.
    pub fn run(&self, site: &TargetCluster) -> Result<(), CleanupError> {
        if self.targets_cluster() && site.is_replaced() {
            return Ok(());
        }
        match self {
            Self::Continue { pid, started, .. } => signal(ProcessHandle::from_parts(*pid, *started), Signal::SIGCONT),
            Self::ContinueNode { node } => match site.process(*node) {
                Ok(process) => signal(process, Signal::SIGCONT),
                Err(_) => Ok(()),
            },
            Self::Start { node } => start(site, *node),
            Self::StartAll => {
                site.command(&["cluster", "up", "--detach"])?;
                Ok(())
            }
            // The temporary cluster was removed with its backup, after a restore that failed.
            Self::Restore if site.backup_dir.as_deref().is_some_and(|dir| !dir.exists()) => Ok(()),
            Self::Restore => Ok(super::disaster::restore(site)?),
            Self::Repair { node } => repair(site, *node),
            Self::DeleteLease { node, http, lease } => delete_lease(site, *node, http, lease),
            Self::EndDrain { node, run } => drains::end(site, *node, run),
            Self::Undrain { node } => undrain(site, *node),
            Self::UndrainAll => site.current_nodes().iter().try_for_each(|node| undrain(site, node.id)),
            Self::Certificate { node } => Ok(super::certificates::restore_trusted(site, *node)?),
            Self::Packets { rules } => rules.remove().map_err(CleanupError::Packets),
            Self::HostPackets { rules } => rules.remove().map_err(CleanupError::Packets),
            Self::HealOnAgent { agent, lease } => Ok(controller::heal(agent, Some(lease)).map(drop)?),
            // The mirror no longer exists if the power was cut in the meantime.
            Self::EnableSyncs { mirror } => match crate::powercut::set_ignore_syncs(mirror, false) {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                    Err(TargetClusterError::file(mirror, error).into())
                }
                _ => Ok(()),
            },
            Self::Command { heal } => Ok(heal.run(0, &|| false).map(drop)?),
            Self::Clock { file } if !file.exists() => Ok(()),
            Self::Clock { file } => {
                Ok(crate::clocks::set(file, 0).map_err(|error| TargetClusterError::file(file, error))?)
            }
            Self::Remove { path } => remove(path),
            Self::MoveBack { node, from, to } => move_back(site, *node, from, to),
            Self::Unmount { path } => unmount(path),
            Self::Pod { cleanup } => Ok(cleanup.run(site)?),
            Self::DeleteDevices { dir } => {
                crate::test_runs::abandon(dir, &site.token).map_err(|error| CleanupError::Devices(dir.clone(), error))
            }
            Self::DeleteRule { name } => delete_rule(site, name),
            Self::TearDown { dir } => tear_down(dir),
        }
    }

    /// Whether the action applies to the cluster currently at the site, even if that cluster has been replaced.
    fn targets_cluster(&self) -> bool {
        matches!(
            self,
            Self::ContinueNode { .. }
                | Self::Start { .. }
                | Self::StartAll
                | Self::Repair { .. }
                | Self::DeleteLease { .. }
                | Self::EndDrain { .. }
                | Self::Undrain { .. }
                | Self::UndrainAll
                | Self::DeleteDevices { .. }
                | Self::DeleteRule { .. }
                | Self::Certificate { .. }
                | Self::MoveBack { .. }
        )
    }

    /// The resources that this action restores, which would end other faults that hold them.
    pub fn restored_resources(&self, site: &TargetCluster) -> Vec<String> {
        match self {
            Self::Continue { node, .. }
            | Self::ContinueNode { node }
            | Self::Start { node }
            | Self::Repair { node }
            | Self::MoveBack { node, .. }
            | Self::Certificate { node } => vec![super::process_resource(*node)],
            Self::StartAll | Self::Restore => site
                .current_nodes()
                .iter()
                .map(|node| super::process_resource(node.id))
                .collect(),
            Self::Undrain { node } | Self::EndDrain { node, .. } => vec![super::resources::drain_resource(*node)],
            Self::UndrainAll => vec!["drain of *".to_owned()],
            Self::Remove { path } => vec![path.display().to_string()],
            _ => Vec::new(),
        }
    }

    /// Whether the action is still needed after a host reboot, because it affects files or persistent cluster state.
    /// Restarting the nodes after a reboot is left to the operator.
    pub fn is_needed_after_reboot(&self) -> bool {
        matches!(
            self,
            Self::Repair { .. }
                | Self::Undrain { .. }
                | Self::UndrainAll
                | Self::DeleteDevices { .. }
                | Self::DeleteRule { .. }
                | Self::Certificate { .. }
                | Self::Pod { .. }
                | Self::Command { .. }
                | Self::Remove { .. }
                | Self::MoveBack { .. }
                | Self::TearDown { .. }
        )
    }
}

/// Sends the signal. A process that has exited needs no cleanup.
fn signal(process: ProcessHandle, signal: Signal) -> Result<(), CleanupError> {
    match process.signal(signal) {
        Err(ProcessError::Gone { .. }) => Ok(()),
        other => Ok(other?),
    }
}

fn start(site: &TargetCluster, node: u64) -> Result<(), CleanupError> {
    // A node that was removed or replaced does not need to be started.
    if site.managed.is_none() && site.entry(node).is_err() {
        return Ok(());
    }
    Ok(super::process::start(site, node)?)
}

fn repair(site: &TargetCluster, node: u64) -> Result<(), CleanupError> {
    if site.entry(node).is_err() {
        return Ok(());
    }
    site.command(&["cluster", "repair", &node.to_string()])?;
    Ok(())
}

fn delete_lease(site: &TargetCluster, node: u64, http: &str, lease: &str) -> Result<(), CleanupError> {
    let client = NodeHttpClient::new(site)?;
    let path = format!("/api/v1/chaos/leases/{lease}");
    match client.call("DELETE", http, &path, None, Duration::from_secs(5)) {
        // A stopped node has no leases, 404 means that the lease is gone, and a node that rejects the token belongs to
        // another cluster.
        Ok(_) | Err(HttpError::Closed(_) | HttpError::Status(401 | 403 | 404, _)) => Ok(()),
        Err(source) => Err(CleanupError::Lease {
            lease: lease.to_owned(),
            node,
            source,
        }),
    }
}

fn delete_rule(site: &TargetCluster, name: &str) -> Result<(), CleanupError> {
    let (client, path) = (NodeHttpClient::new(site)?, format!("/api/v1/rules/{name}"));
    let mut last = HttpError::Unknown("no node is available".into());
    for node in site.current_nodes() {
        match client.call("DELETE", &node.http, &path, None, Duration::from_secs(10)) {
            // No retry can succeed with a rejected token, and an error would block every later drill.
            Ok(_) | Err(HttpError::Status(401 | 403 | 404, _)) => return Ok(()),
            Err(error) => last = error,
        }
    }
    Err(CleanupError::Rule(name.into(), last))
}

fn remove(path: &Path) -> Result<(), CleanupError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(TargetClusterError::file(path, error).into()),
        _ => Ok(()),
    }
}

fn move_back(site: &TargetCluster, node: u64, from: &Path, to: &Path) -> Result<(), CleanupError> {
    if !from.exists() {
        return start(site, node);
    }
    if let Ok(process) = site.process(node) {
        process.kill()?;
    }
    if to.exists() {
        fs::remove_dir_all(to).map_err(|error| TargetClusterError::file(to, error))?;
    }
    fs::rename(from, to).map_err(|error| TargetClusterError::file(from, error))?;
    start(site, node)
}

fn unmount(path: &Path) -> Result<(), CleanupError> {
    let mounted = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let is_mounted = mounted
        .lines()
        .any(|line| line.split(' ').nth(1).is_some_and(|at| Path::new(at) == path));
    if !is_mounted {
        return Ok(());
    }
    let result = std::process::Command::new("umount").arg("-l").arg(path).status();
    match result {
        Ok(status) if status.success() => Ok(()),
        _ => Err(CleanupError::Unmount(path.to_owned())),
    }
}

/// The directory was created for this drill, so every process running from it belongs to the drill.
fn tear_down(dir: &Path) -> Result<(), CleanupError> {
    super::disaster::kill_pending_restore(&dir.join("cluster"))?;
    crate::launcher::kill_nodes(dir)?;
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(TargetClusterError::file(dir, error).into()),
        _ => Ok(()),
    }
}
