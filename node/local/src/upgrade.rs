//! `cluster upgrade`: rolling upgrade of a local cluster, one node at a time.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use actors::id::is_or_replaces;
use node_api::client::ApiResponse;
use node_api::cluster::{RaisedLevelView, ShardProgressView};
use node_api::health::ShardRow;
use node_command::failure::{CliError, Exit};
use node_command::progress::ProgressLine;
use node_config::{keys, settings};

use crate::access::{self, ClusterAccess};
use crate::directory::{ClusterDirectory, NodeEntry};
use crate::survey::ClusterSurvey;
use crate::{drain, environment, process, stop, stop_check, up};

/// Time allowed for the cluster to become healthy before the next node is stopped.
const HEALTHY_DEADLINE: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Restarts `selected`, or all running nodes, with `program`. Returns their ids and the resulting state.
pub async fn upgrade_nodes(
    target: &ClusterAccess,
    selected: Option<u64>,
    program: &Path,
    force: bool,
) -> Result<(Vec<u64>, ClusterSurvey), CliError> {
    let version =
        fs::metadata(program).map_err(|e| CliError::disk(format!("cannot read {}", program.display()), &e))?;
    check_runs(program)?;
    let directory = ClusterDirectory::open(&target.dir)?;
    let mut progress = ProgressLine::new();
    let mut upgraded = Vec::new();
    if let Some(id) = selected {
        directory.node(id)?;
    }
    let selected_nodes = directory
        .file
        .nodes
        .iter()
        .filter(|node| selected.is_none_or(|id| is_or_replaces(id, node.id)));
    for node in selected_nodes {
        let Some(running) = process::running(node) else {
            progress.note(&format!("node {} is not running; skipped", node.id));
            continue;
        };
        let current_exe = fs::metadata(format!("/proc/{}/exe", running.pid));
        if current_exe.is_ok_and(|current_exe| (current_exe.dev(), current_exe.ino()) == (version.dev(), version.ino()))
        {
            continue;
        }
        check_variables(node, running.pid, force, &progress)?;
        if !force {
            wait_until_healthy(target, &mut progress).await?;
            stop_check::wait_until_safe(target, node.id, HEALTHY_DEADLINE).await?;
        }
        restart_node(target, node, running, program, force, &mut progress).await?;
        upgraded.push(node.id);
        progress.note(&format!("node {} runs {}", node.id, program.display()));
    }
    if !force {
        wait_until_healthy(target, &mut progress).await?;
    }
    let survey = ClusterSurvey::collect(target).await?;
    // A drain that an interrupted upgrade left is indistinguishable from an operator's.
    for row in survey
        .node_rows(&survey.shard_rows())
        .iter()
        .filter(|row| row.is_drained())
    {
        progress.note(&format!(
            "warning: node {0} is still drained; `holdfast cluster undrain {0} {1}` returns it to service",
            row.id, survey.target_args
        ));
    }
    Ok((upgraded, survey))
}

/// A restarted node has the variables of this process, not those of its previous one.
fn check_variables(node: &NodeEntry, pid: u32, force: bool, progress: &ProgressLine) -> Result<(), CliError> {
    let (id, file) = (node.id, node.config.display());
    for (name, value) in environment::lost_by_restart(pid) {
        let with = environment::load_local(&node.config, &[(name.as_str(), value.as_str())]).ok();
        let both = with.zip(environment::load_local(&node.config, &[]).ok());
        let changes = both.map_or_else(Vec::new, |(with, without)| settings::changes(&with, &without));
        let shortened = changes
            .iter()
            .find(|it| keys::shortens_retention(&it.key, &it.from, &it.to));
        if let Some(change) = shortened.filter(|_| !force) {
            let summary = format!("node {id} runs with {name}, which is not set here; it was not stopped");
            let cause = format!(
                "{} would fall from {} to {}, which deletes data",
                change.key, change.from, change.to
            );
            return Err(CliError::new(Exit::BadInput, summary)
                .because(cause)
                .advise(format!("set the variable, move the setting to {file}, or pass --force")));
        }
        progress.note(&format!(
            "warning: node {id} runs with {name}, which is not set here, so it restarts without it; set the variable \
             and restart the node, or move the setting to {file}"
        ));
    }
    Ok(())
}

/// Otherwise the first node would stay down.
fn check_runs(program: &Path) -> Result<(), CliError> {
    let output = std::path::absolute(program).and_then(|program| Command::new(program).arg("--version").output());
    let cause = match output {
        Ok(output) if output.status.success() && output.stdout.starts_with(b"holdfast") => return Ok(()),
        Ok(output) => format!("it reports no Holdfast version ({})", output.status),
        Err(error) => error.to_string(),
    };
    Err(CliError::new(
        Exit::BadInput,
        format!("cannot run {}; no node was stopped", program.display()),
    )
    .because(cause)
    .advise("pass an executable holdfast binary for this machine"))
}

/// Drains and stops the node, starts it with the new binary, and undrains it.
async fn restart_node(
    target: &ClusterAccess,
    node: &NodeEntry,
    running: process::RunningNodeProcess,
    program: &Path,
    force: bool,
    progress: &mut ProgressLine,
) -> Result<(), CliError> {
    progress.set_status(&format!("node {}: draining", node.id));
    let survey = ClusterSurvey::collect(target).await?;
    let nodes = survey.node_rows(&survey.shard_rows());
    // Without another node in service, there is nothing to drain to.
    let is_alone = !nodes
        .iter()
        .any(|row| !is_or_replaces(row.id, node.id) && row.state == "up");
    let was_draining = nodes
        .iter()
        .any(|row| is_or_replaces(row.id, node.id) && row.is_drained());
    let drain = drain::DrainRequest::for_node(target, node.id);
    if !is_alone {
        match drain::drain_node(&drain).await {
            Err(failure) if force && failure.exit == Exit::Unavailable => {
                progress.note(&format!("warning: failed to drain node {}: {}", node.id, failure.cause));
            }
            drained => drained?,
        }
        if !force {
            let confirmed = stop_check::confirm_after_drain(target, node.id, HEALTHY_DEADLINE).await;
            if confirmed.is_err() && !was_draining && drain::undrain_node(&drain).await.is_err() {
                progress.note(&format!("warning: failed to undrain node {}", node.id));
            }
            confirmed?;
        }
    }
    progress.set_status(&format!("node {}: restarting", node.id));
    stop::stop_process(node, running, progress).await?;
    up::start_quietly(&target.dir, node.id, Some(program)).await?;
    if !is_alone && !was_draining {
        drain::undrain_node(&drain).await?;
    }
    Ok(())
}

/// Waits until there is no serious health issue. The deadline starts again whenever a catch-up gets further.
async fn wait_until_healthy(target: &ClusterAccess, progress: &mut ProgressLine) -> Result<(), CliError> {
    let mut furthest = (0, 0);
    let mut peak_lag = 0;
    let mut least_lag = u64::MAX;
    let mut deadline = Instant::now() + HEALTHY_DEADLINE;
    loop {
        let survey = ClusterSurvey::collect(target).await?;
        let shards = survey.shard_rows();
        let nodes = survey.node_rows(&shards);
        let issues = survey.health_issues(&nodes, &shards);
        let in_sync: usize = shards.iter().map(|shard| shard.in_sync(&nodes).len()).sum();
        let copied: u64 = shards
            .iter()
            .flat_map(|shard| &shard.progress)
            .map(ShardProgressView::snapshot_bytes)
            .sum();
        if (in_sync, copied) > furthest {
            (furthest, deadline) = ((in_sync, copied), Instant::now() + HEALTHY_DEADLINE);
        }
        let lag: u64 = shards.iter().map(lag_out_of_sync).sum();
        peak_lag = peak_lag.max(lag);
        if Instant::now() >= deadline && lag < peak_lag.min(least_lag) {
            (least_lag, deadline) = (lag, Instant::now() + HEALTHY_DEADLINE);
        }
        let Some(issue) = issues.iter().find(|issue| issue.serious) else {
            return Ok(());
        };
        progress.set_status(&format!("waiting until the cluster is healthy: {}", issue.what));
        if Instant::now() >= deadline {
            let message = format!(
                "the cluster is not healthy after {} s: {}",
                HEALTHY_DEADLINE.as_secs(),
                issue.what
            );
            let is_copying = nodes
                .iter()
                .flat_map(|node| &node.unfit)
                .any(|issue| issue.reason == "catching_up");
            let advice = if is_copying && shards.iter().any(ShardRow::has_earlier_leader) {
                stop_check::EARLIER_LEADER_ADVICE
            } else {
                &issue.advice
            };
            return Err(CliError::new(Exit::Unavailable, message)
                .because("stopping a node now could make devices unavailable")
                .advise(format!("{advice}; then run the same command again to resume")));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The entries that a shard's lagging voters lack.
fn lag_out_of_sync(shard: &ShardRow) -> u64 {
    let is_lagging = |node| shard.progress.as_ref().is_some_and(|it| it.lagging.contains(node));
    shard
        .lags
        .iter()
        .filter(|(node, _)| is_lagging(node))
        .map(|(_, lag)| lag)
        .sum()
}

/// Activates the feature level that all nodes support.
pub async fn finish_upgrade(target: &ClusterAccess) -> Result<ApiResponse<RaisedLevelView>, CliError> {
    let survey = ClusterSurvey::collect(target).await?;
    if let Some(behind) = survey.level().filter(|level| !level.held_down_by.is_empty()) {
        let ids: Vec<String> = behind.held_down_by.iter().map(ToString::to_string).collect();
        return Err(CliError::new(
            Exit::Unavailable,
            format!("nodes {} run an older version", ids.join(", ")),
        )
        .because("they could not read data written with the new features")
        .advise("upgrade them first, then run --finish again"));
    }
    let response = access::client(target)?.raise_feature_level().await?;
    if survey.level().is_some_and(|level| response.body.level < level.spoken) {
        return Err(CliError::new(
            Exit::Unavailable,
            "a node with an older version has reconnected; nothing was changed",
        )
        .advise("see `holdfast status`, upgrade that node, then run --finish again"));
    }
    Ok(response)
}
