//! `cluster repair`: replaces a corrupt node of a local cluster with an empty node that has a new id, and waits until
//! it holds its replicas. Every step can be retried.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use actors::id::is_or_replaces;
use cluster::storage::identity::DirIdentity;
use node_api::client::ApiClient;
use node_api::cluster::{ClusterNodeView, ClusterView};
use node_api::membership::RemoveBody;
use node_command::failure::{CliError, Exit};
use node_command::progress::ProgressLine;

use crate::access::ClusterAccess;
use crate::add::{add_one, any_node};
use crate::directory::{ClusterDirectory, NodeEntry};
use crate::rebalance::{self, RebalanceOutcome};
use crate::repair_remote::{self, JoinInstructions};
use crate::{process, stop, up, view};

/// Time allowed for a newly started node to report its state.
const STATE_DEADLINE: Duration = Duration::from_secs(30);
/// Time allowed for the cluster to accept the removal of the old node.
const REMOVE_DEADLINE: Duration = Duration::from_secs(30);
/// Time allowed for a node to rebuild its state.
const REBUILD_DEADLINE: Duration = Duration::from_secs(3_600);
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// The node's condition as reported by the cluster.
enum RepairDiagnosis {
    Healthy,
    /// The node is rebuilding its state automatically.
    Rebuilding,
    Damaged(String),
}

pub struct RepairRequest<'a> {
    pub id: u64,
    /// Replace the node regardless of its state.
    pub replace: bool,
    pub no_wait: bool,
    pub target: &'a ClusterAccess,
}

/// `new` is the replacement's id, `settled` whether all replicas have moved, and `aside` the old node's directory.
pub enum RepairOutcome {
    Healthy,
    Rebuilt,
    AwaitsReplacement(JoinInstructions),
    Removing,
    Replaced { new: Option<u64>, settled: bool },
    ReplacedLocally { new: u64, settled: bool, aside: PathBuf },
}

pub async fn repair_node(request: &RepairRequest<'_>) -> Result<RepairOutcome, CliError> {
    if request.target.url.is_some() {
        return repair_remote::repair(request).await;
    }
    if request.no_wait {
        return Err(CliError::new(Exit::Usage, "--no-wait needs --url")
            .because("a local repair has no manual steps to wait for")
            .advise("omit --no-wait"));
    }
    let directory = ClusterDirectory::open(&request.target.dir)?;
    let node = directory.node(request.id)?.clone();
    let mut progress = ProgressLine::new();
    let diagnosis = if request.replace {
        if process::running(&node).is_some() {
            let advice = format!(
                "recover the other nodes, or accept the outage with `holdfast cluster stop {} --force`",
                node.id
            );
            let checked = crate::stop_check::wait_until_safe(request.target, node.id, Duration::ZERO).await;
            checked.map_err(|failure| failure.advise(advice))?;
        }
        RepairDiagnosis::Damaged("replacement requested with --replace".to_owned())
    } else if let Some(reason) = restart_blocker(&directory, &node) {
        RepairDiagnosis::Damaged(reason.to_owned())
    } else {
        ensure_started(request, &node).await?;
        condition(&directory, &node, &mut progress).await?
    };
    match diagnosis {
        RepairDiagnosis::Healthy => Ok(RepairOutcome::Healthy),
        RepairDiagnosis::Rebuilding => {
            wait_until_rebuilt(&directory, &node, &mut progress).await?;
            Ok(RepairOutcome::Rebuilt)
        }
        RepairDiagnosis::Damaged(reason) => {
            progress.note(&format!("node {}: {reason}", node.id));
            replace(request, &node, &mut progress).await
        }
    }
}

/// Returns the reason not to start a stopped node: it would exit again or conflict with its replacement.
fn restart_blocker(directory: &ClusterDirectory, node: &NodeEntry) -> Option<&'static str> {
    if process::running(node).is_some() {
        return None;
    }
    if directory.file.nodes.iter().any(|other| other.replaces == Some(node.id)) {
        return Some("a replacement was already added");
    }
    has_lost_its_data(node).then_some("it has already bootstrapped its cluster, and its data is gone")
}

/// Detects data loss on an initial member that has consumed its bootstrap file. Other nodes learn of the loss from
/// their peers.
fn has_lost_its_data(node: &NodeEntry) -> bool {
    let Ok(config) = crate::environment::load_local(&node.config, &[]) else {
        return false;
    };
    let has_bootstrapped = config.cluster.bootstrap_file.is_some_and(|file| !file.exists());
    has_bootstrapped && matches!(DirIdentity::read(&config.node.data_dir), Ok(None))
}

/// Starts the node if necessary so that it can report its state.
async fn ensure_started(request: &RepairRequest<'_>, node: &NodeEntry) -> Result<(), CliError> {
    if process::running(node).is_some() {
        return Ok(());
    }
    let started = up::start_quietly(&request.target.dir, node.id, None).await;
    started.map_err(|failure| {
        failure.advise(format!(
            "fix the reported problem, or replace the node anyway: `holdfast cluster repair {} --replace --dir {}`",
            node.id,
            node_command::shell::quote(request.target.dir.display())
        ))
    })
}

/// A halted replica is not damaged, so only the operator can choose the remedy.
pub fn check_not_halted(node: &ClusterNodeView) -> Result<(), CliError> {
    let Some(halt) = node.unfit.iter().find(|issue| issue.reason == "replica_halted") else {
        return Ok(());
    };
    Err(
        CliError::new(Exit::Unavailable, format!("a replica on node {} has halted", node.id))
            .because(halt.detail.clone())
            .advise("start the node with a version that can read the entry; see replica_halted in docs/operations"),
    )
}

async fn condition(
    directory: &ClusterDirectory,
    node: &NodeEntry,
    progress: &mut ProgressLine,
) -> Result<RepairDiagnosis, CliError> {
    let deadline = Instant::now() + STATE_DEADLINE;
    // Peers may reject a newly started node only after a short delay.
    let mut healthy_polls = 0;
    let mut last = "down".to_owned();
    loop {
        if let Some(reported) = reported_state(directory, node).await {
            check_not_halted(&reported)?;
            match reported.state.as_str() {
                "damaged" => return Ok(RepairDiagnosis::Damaged(reported.fault.unwrap_or_default())),
                "rebuilding" => return Ok(RepairDiagnosis::Rebuilding),
                "up" if is_rejoining(&reported) => return Ok(RepairDiagnosis::Rebuilding),
                "up" | "draining" if healthy_polls >= 5 => return Ok(RepairDiagnosis::Healthy),
                "up" | "draining" => healthy_polls += 1,
                _ => healthy_polls = 0,
            }
            last = reported.state;
        }
        if Instant::now() >= deadline {
            let message = format!(
                "timed out waiting for the state of node {}; last state: {last}",
                node.id
            );
            return Err(CliError::new(Exit::Unavailable, message)
                .because(process::log_tail(&node.log))
                .advise("check its log, or pass `--replace` to replace it anyway"));
        }
        progress.set_status(&format!("checking the state of node {}: {last}", node.id));
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the node's own report if it says `damaged`, since its peers may be unable to reach it. Otherwise returns the
/// peers' report.
async fn reported_state(directory: &ClusterDirectory, node: &NodeEntry) -> Option<ClusterNodeView> {
    if let Some(own) = view::fetch(&view::client(directory, node).ok()?).await {
        let own = own.current_node(node.id).cloned();
        if let Some(damaged) = own.filter(|own| own.state == "damaged") {
            return Some(damaged);
        }
    }
    let view = rebalance::fetch_view(&others(directory, node.id).ok()?).await.ok()?;
    view.current_node(node.id).cloned()
}

fn is_rejoining(node: &ClusterNodeView) -> bool {
    node.unfit.iter().any(|issue| issue.reason == "rejoining")
}

fn others(directory: &ClusterDirectory, id: u64) -> Result<ApiClient, CliError> {
    let mut others = directory.clone();
    others.file.nodes.retain(|node| node.id != id);
    if others.file.nodes.is_empty() {
        let message = format!("node {id} is the only node: no other replica has its data");
        return Err(CliError::new(Exit::Disk, message).advise("restore its directory from a backup"));
    }
    any_node(&others)
}

async fn wait_until_rebuilt(
    directory: &ClusterDirectory,
    node: &NodeEntry,
    progress: &mut ProgressLine,
) -> Result<(), CliError> {
    let deadline = Instant::now() + REBUILD_DEADLINE;
    while Instant::now() < deadline {
        match reported_state(directory, node).await {
            Some(reported) if reported.state == "up" && !is_rejoining(&reported) => return Ok(()),
            Some(reported) => progress.set_status(&format!("node {} is {}", node.id, reported.state)),
            None => progress.set_status("no other node is responding; retrying"),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let message = format!("node {} is still being rebuilt", node.id);
    Err(CliError::new(Exit::Unavailable, message)
        .advise("the rebuild continues in the background; see `holdfast status`"))
}

async fn replace(
    request: &RepairRequest<'_>,
    node: &NodeEntry,
    progress: &mut ProgressLine,
) -> Result<RepairOutcome, CliError> {
    let client = others(&ClusterDirectory::open(&request.target.dir)?, node.id)?;
    {
        let _lock = ClusterDirectory::lock(&request.target.dir)?;
        let mut directory = ClusterDirectory::open(&request.target.dir)?;
        if let Some(running) = process::running(node) {
            progress.set_status(&format!("stopping node {}", node.id));
            stop::stop_process(node, running, progress).await?;
        }
        directory.record_process(node.id, None)?;
    }
    let new = ensure_replacement(&request.target.dir, node, progress).await?;
    let nodes = rebalance::fetch_view(&client).await?.nodes;
    for old in nodes.iter().rev().filter(|old| is_or_replaces(old.id, node.id)) {
        remove_dead(&client, old.id).await?;
    }
    let gone = |view: &ClusterView| view.current_node(node.id).is_none();
    let settled = matches!(rebalance::follow(&client, gone).await?, RebalanceOutcome::Settled(_));
    let aside = unlist_node(&request.target.dir, node)?;
    Ok(RepairOutcome::ReplacedLocally { new, settled, aside })
}

/// Returns the replacement node: the one added by an earlier attempt, or a new one.
async fn ensure_replacement(path: &Path, node: &NodeEntry, progress: &mut ProgressLine) -> Result<u64, CliError> {
    let mut known = ClusterDirectory::open(path)?.file.nodes.into_iter();
    if let Some(existing) = known.find(|other| other.replaces == Some(node.id)) {
        progress.set_status(&format!("node {} was already added as the replacement", existing.id));
        if process::running(&existing).is_none() {
            up::start_quietly(path, existing.id, None).await?;
        }
        return Ok(existing.id);
    }
    progress.set_status(&format!("adding a node to replace node {}", node.id));
    let _lock = ClusterDirectory::lock(path)?;
    add_one(&mut ClusterDirectory::open(path)?, Some(&node.zone), Some(node.id)).await
}

pub async fn remove_dead(client: &ApiClient, id: u64) -> Result<(), CliError> {
    let deadline = Instant::now() + REMOVE_DEADLINE;
    loop {
        let (dead, force) = (true, false);
        match client.remove_node(id, &RemoveBody { dead, force }).await {
            Ok(response) => {
                rebalance::print_warnings(&response.body.warnings);
                return Ok(());
            }
            // An earlier attempt removed it.
            Err(error) if error.is_problem("node-not-found") => return Ok(()),
            // The new node may not be a member yet, or the old one may still be considered up.
            Err(_) if Instant::now() < deadline => tokio::time::sleep(POLL_INTERVAL).await,
            Err(failure) => return Err(failure.into()),
        }
    }
}

/// Removes the node from `cluster.json` and moves its directory aside.
fn unlist_node(path: &Path, node: &NodeEntry) -> Result<PathBuf, CliError> {
    let _lock = ClusterDirectory::lock(path)?;
    let mut directory = ClusterDirectory::open(path)?;
    directory.file.nodes.retain(|other| other.id != node.id);
    directory.save()?;
    let aside = node.dir.with_extension("damaged");
    match std::fs::rename(&node.dir, &aside) {
        Ok(()) => Ok(aside),
        // Leaving it in place is safe: node ids are never reused.
        Err(error) => {
            tracing::debug!(%error, "failed to move the node directory aside");
            Ok(node.dir.clone())
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use actors::time::Timestamp;
    use cluster::storage::identity::ExpectedIdentity;

    use super::*;
    use crate::remove::tests::{not_found, two_nodes};

    /// If started, the node would exit with code 65 or be rejected by its peers, and the repair would fail.
    #[test]
    fn unrestartable_node_is_replaced_without_starting() {
        let dir = tempfile::tempdir().expect("temp dir");
        let mut directory = two_nodes(dir.path());
        directory.allow_bootstrap_once().expect("written");
        directory.write_node_files().expect("written");
        let first = directory.file.nodes[0].clone();
        assert_eq!(restart_blocker(&directory, &first), None, "the node may bootstrap");
        fs::remove_file(first.dir.join("begin")).expect("bootstrap file removed");
        let reason = restart_blocker(&directory, &first).expect("it has no data");
        assert!(reason.contains("data is gone"), "{reason}");
        let wanted = ExpectedIdentity {
            cluster_id: directory.file.cluster_id.clone(),
            node_id: 1,
            shards: 1,
            fresh_uuid: 7,
            now: Timestamp(1),
        };
        DirIdentity::open_or_create(&first.data_dir(), &wanted).expect("its data is back");
        assert_eq!(restart_blocker(&directory, &first), None);
        directory.file.nodes[1].replaces = Some(1);
        let reason = restart_blocker(&directory, &first).expect("a replacement exists");
        assert!(reason.contains("already added"), "{reason}");
    }

    #[actix_rt::test]
    async fn removal_is_idempotent() {
        let url = format!("http://{}", not_found("urn:holdfast:problem:node-not-found"));
        let client = ApiClient::new(vec![url], "token").expect("a client");
        remove_dead(&client, 2).await.expect("the node was removed");
    }
}
