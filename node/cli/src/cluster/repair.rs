//! `cluster repair`: a node of a local cluster that cannot vouch for its data is replaced by one with
//! a new id, from its empty directory to its share of the replicas. Each step can be taken again.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use cluster::storage::identity::DirIdentity;
use reqwest::Method;
use serde_json::json;

use super::add::{add_one, any_node};
use super::directory::{ClusterDirectory, NodeEntry};
use super::rebalance::{self, RebalanceOutcome, CONTINUES_HINT};
use super::view::{self, ClusterNodeResponse};
use super::{process, repair_remote, stop, up};
use crate::api::{check_status, ApiClient, ApiRequest};
use crate::device::ClusterTarget;
use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode, ProgressLine};

/// How long a node that was just started may take to say how it is.
const STATE_DEADLINE: Duration = Duration::from_secs(30);
/// How long the cluster may take until it lets the old node be removed.
const REMOVE_DEADLINE: Duration = Duration::from_secs(30);
/// How long a node that repairs itself may take.
const REBUILD_DEADLINE: Duration = Duration::from_secs(3_600);
const POLL_INTERVAL: Duration = Duration::from_millis(300);

#[derive(Args, Clone, Debug)]
pub struct RepairArgs {
    /// The node's id, from 1
    #[arg(value_name = "ID")]
    pub(super) id: u64,
    /// Replace the node in any state, also when it does not run
    #[arg(long)]
    pub(super) replace: bool,
    /// With --url: do not wait; print the remaining steps
    #[arg(long)]
    pub(super) no_wait: bool,
    #[command(flatten)]
    pub(super) target: ClusterTarget,
}

/// What the others say of the node.
enum RepairDiagnosis {
    Healthy,
    /// It repairs itself.
    Rebuilding,
    Damaged(String),
}

pub async fn repair(args: RepairArgs, output: OutputMode) -> Result<(), CliError> {
    if args.target.url.is_some() {
        return repair_remote::repair(&args, output).await;
    }
    if args.no_wait {
        return Err(CliError::new(Exit::Usage, "--no-wait needs --url")
            .because("nobody has to be waited for where everything is on this machine")
            .advise("leave it out"));
    }
    let directory = ClusterDirectory::open(&args.target.dir)?;
    let node = directory.node(args.id)?.clone();
    let mut progress = ProgressLine::new();
    let diagnosis = if args.replace {
        RepairDiagnosis::Damaged("it is replaced by request".to_owned())
    } else if let Some(reason) = restart_blocker(&directory, &node) {
        RepairDiagnosis::Damaged(reason.to_owned())
    } else {
        ensure_started(&args, &node).await?;
        condition(&directory, &node, &mut progress).await?
    };
    match diagnosis {
        RepairDiagnosis::Healthy => print_result(output, &node, None, "is whole; there is nothing to repair"),
        RepairDiagnosis::Rebuilding => {
            wait_until_rebuilt(&directory, &node, &mut progress).await?;
            print_result(output, &node, None, "was given its state by the others and is whole");
        }
        RepairDiagnosis::Damaged(reason) => {
            progress.note(&format!("node {}: {reason}", node.id));
            replace(&args, &node, &mut progress, output).await?;
        }
    }
    Ok(())
}

fn print_result(output: OutputMode, node: &NodeEntry, new: Option<u64>, text: &str) {
    match output {
        OutputMode::Table => output::line(&format!("node {} {text}", node.id)),
        OutputMode::Json => output::json(&json!({ "node": node.id, "replaced_by": new, "healthy": true })),
    }
}

/// Why a node that does not run would only end again, or be in the way of another.
fn restart_blocker(directory: &ClusterDirectory, node: &NodeEntry) -> Option<&'static str> {
    if process::running(node).is_some() {
        return None;
    }
    if directory.file.nodes.iter().any(|other| other.replaces == Some(node.id)) {
        return Some("another one was added in its place before");
    }
    has_lost_its_data(node).then_some("it has begun its cluster before, and its data is gone")
}

/// Of a founder that may begin its cluster only once. Others are told by their peers that they have.
fn has_lost_its_data(node: &NodeEntry) -> bool {
    let Ok(config) = crate::environment::load_local(&node.config, &[]) else {
        return false;
    };
    let has_bootstrapped = config.cluster.bootstrap_file.is_some_and(|file| !file.exists());
    has_bootstrapped && matches!(DirIdentity::read(&config.node.data_dir), Ok(None))
}

/// A node that does not run cannot say how it is.
async fn ensure_started(args: &RepairArgs, node: &NodeEntry) -> Result<(), CliError> {
    if process::running(node).is_some() {
        return Ok(());
    }
    let started = up::start_quietly(&args.target.dir, node.id, None).await;
    started.map_err(|failure| {
        failure.advise(format!(
            "fix what it names; to replace the node all the same: `holdfast cluster repair {} --replace --dir {}`",
            node.id,
            args.target.dir.display()
        ))
    })
}

async fn condition(
    directory: &ClusterDirectory,
    node: &NodeEntry,
    progress: &mut ProgressLine,
) -> Result<RepairDiagnosis, CliError> {
    let deadline = Instant::now() + STATE_DEADLINE;
    // A node that has just started may be refused by its peers only a moment later.
    let (mut healthy_polls, mut last) = (0, "down".to_owned());
    loop {
        if let Some(reported) = reported_state(directory, node).await {
            match reported.state.as_str() {
                "damaged" => return Ok(RepairDiagnosis::Damaged(reported.fault.unwrap_or_default())),
                "rebuilding" => return Ok(RepairDiagnosis::Rebuilding),
                "up" | "draining" if healthy_polls >= 5 => return Ok(RepairDiagnosis::Healthy),
                "up" | "draining" => healthy_polls += 1,
                _ => healthy_polls = 0,
            }
            last = reported.state;
        }
        if Instant::now() >= deadline {
            let message = format!("node {} does not say how it is: {last}", node.id);
            return Err(CliError::new(Exit::Unavailable, message)
                .because(process::log_tail(&node.log))
                .advise("look at its log; `--replace` replaces it all the same"));
        }
        progress.set_status(&format!("asking how node {} is: {last}", node.id));
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// What the node itself says, if that is that it must take no part: its peers may not even reach
/// it. Else what they say of it.
async fn reported_state(directory: &ClusterDirectory, node: &NodeEntry) -> Option<ClusterNodeResponse> {
    if let Some(own) = view::fetch(&view::client(directory, node).ok()?).await {
        let own = own.nodes.into_iter().find(|reported| reported.id == node.id);
        if let Some(damaged) = own.filter(|own| own.state == "damaged") {
            return Some(damaged);
        }
    }
    let view = rebalance::fetch_view(&others(directory, node.id).ok()?).await.ok()?;
    view.nodes.into_iter().find(|reported| reported.id == node.id)
}

fn others(directory: &ClusterDirectory, id: u64) -> Result<ApiClient, CliError> {
    let mut others = directory.clone();
    others.file.nodes.retain(|node| node.id != id);
    if others.file.nodes.is_empty() {
        let message = format!("node {id} is the only one: no other replica has its data");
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
            Some(reported) if reported.state == "up" => return Ok(()),
            Some(reported) => progress.set_status(&format!("node {} is {}", node.id, reported.state)),
            None => progress.set_status("no other node answers; trying again"),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let message = format!("node {} is still being rebuilt", node.id);
    Err(CliError::new(Exit::Unavailable, message).advise("it goes on by itself; see `holdfast cluster status`"))
}

async fn replace(
    args: &RepairArgs,
    node: &NodeEntry,
    progress: &mut ProgressLine,
    output: OutputMode,
) -> Result<(), CliError> {
    let client = others(&ClusterDirectory::open(&args.target.dir)?, node.id)?;
    {
        let _lock = ClusterDirectory::lock(&args.target.dir)?;
        let mut directory = ClusterDirectory::open(&args.target.dir)?;
        if let Some(running) = process::running(node) {
            progress.set_status(&format!("stopping node {}", node.id));
            stop::stop_process(node, running, progress).await?;
        }
        directory.record_process(node.id, None)?;
    }
    let new = ensure_replacement(&args.target.dir, node, progress).await?;
    remove_dead(&client, node.id).await?;
    let gone = |view: &view::ClusterResponse| view.nodes.iter().all(|reported| reported.id != node.id);
    let settled = matches!(rebalance::follow(&client, gone).await?, RebalanceOutcome::Settled(_));
    let aside = unlist_node(&args.target.dir, node)?;
    let text = match settled {
        true => format!("was replaced by node {new}; what it had is in {}", aside.display()),
        false => format!("is being replaced by node {new}: {CONTINUES_HINT}"),
    };
    print_result(output, node, Some(new), &text);
    Ok(())
}

/// The node that comes in its place: what an earlier try has added, or a new one.
async fn ensure_replacement(path: &Path, node: &NodeEntry, progress: &mut ProgressLine) -> Result<u64, CliError> {
    let mut known = ClusterDirectory::open(path)?.file.nodes.into_iter();
    if let Some(existing) = known.find(|other| other.replaces == Some(node.id)) {
        progress.set_status(&format!("node {} was added in its place before", existing.id));
        if process::running(&existing).is_none() {
            up::start_quietly(path, existing.id, None).await?;
        }
        return Ok(existing.id);
    }
    progress.set_status(&format!("adding a node in place of node {}", node.id));
    let _lock = ClusterDirectory::lock(path)?;
    add_one(&mut ClusterDirectory::open(path)?, Some(&node.zone), Some(node.id)).await
}

/// # Errors
/// The cluster keeps refusing, or nobody answers.
pub(super) async fn remove_dead(client: &ApiClient, id: u64) -> Result<(), CliError> {
    let path = format!("/api/v1/cluster/nodes/{id}/remove");
    let request = ApiRequest {
        path: &path,
        body: Some(("application/json", json!({ "dead": true }))),
        ..ApiRequest::default()
    };
    let deadline = Instant::now() + REMOVE_DEADLINE;
    loop {
        let response = client.send_unchecked(&Method::POST, request.clone()).await;
        // An earlier try had it removed.
        if response.as_ref().is_ok_and(|response| response.is("node-not-found")) {
            return Ok(());
        }
        match response.and_then(|response| check_status(response, &Method::POST, &path)) {
            Ok(_) => return Ok(()),
            // A newcomer may not count as a member yet, or the old one be believed to run.
            Err(_) if Instant::now() < deadline => tokio::time::sleep(POLL_INTERVAL).await,
            Err(failure) => return Err(failure),
        }
    }
}

/// Strikes the node off `cluster.json` and sets its directory aside.
fn unlist_node(path: &Path, node: &NodeEntry) -> Result<PathBuf, CliError> {
    let _lock = ClusterDirectory::lock(path)?;
    let mut directory = ClusterDirectory::open(path)?;
    directory.file.nodes.retain(|other| other.id != node.id);
    directory.save()?;
    let aside = node.dir.with_extension("damaged");
    match std::fs::rename(&node.dir, &aside) {
        Ok(()) => Ok(aside),
        // It stays where it is; its id is never used again.
        Err(error) => {
            tracing::debug!(%error, "not set aside");
            Ok(node.dir.clone())
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use actors::time::Timestamp;
    use cluster::storage::identity::ExpectedIdentity;

    use super::super::remove::tests::{not_found, two_nodes};
    use super::*;

    /// Started, it would end with 65 or be refused by its peers, and the repair with it.
    #[test]
    fn unrestartable_node_is_replaced_without_starting() {
        let dir = tempfile::tempdir().expect("temp dir");
        let mut directory = two_nodes(dir.path());
        directory.allow_bootstrap_once().expect("written");
        directory.write_node_files().expect("written");
        let first = directory.file.nodes[0].clone();
        assert_eq!(restart_blocker(&directory, &first), None, "it may begin the cluster");
        fs::remove_file(first.dir.join("begin")).expect("it has begun");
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
        let reason = restart_blocker(&directory, &first).expect("an earlier try came far");
        assert!(reason.contains("in its place"), "{reason}");
    }

    #[actix_rt::test]
    async fn removal_is_idempotent() {
        let url = format!("http://{}", not_found("urn:holdfast:problem:node-not-found"));
        let client = ApiClient::new(vec![url], "token").expect("a client");
        remove_dead(&client, 2).await.expect("it has left");
    }
}
