//! `cluster rebalance`: starts an even redistribution of replicas and shows its progress. The cluster moves the
//! replicas, so interrupting the command does not stop it.

use std::time::{Duration, Instant};

use node_api::client::{ApiClient, ApiResponse};
use node_api::cluster::{ClusterView, ReplicaMoveView};
use node_api::membership::{RebalanceBody, RebalancingView};
use node_command::failure::{CliError, Exit};
use node_command::progress::{self, ProgressLine};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum time without a response from any node.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum time without progress. Copying a large shard is slow.
const STALL_TIMEOUT: Duration = Duration::from_secs(600);

pub enum RebalanceOutcome {
    /// All replicas have reached their target nodes.
    Settled(Box<ClusterView>),
    /// The user interrupted the command.
    Interrupted,
}

/// Starts the rebalance, and prints the cluster's warnings.
pub async fn start(client: &ApiClient, body: &RebalanceBody) -> Result<ApiResponse<RebalancingView>, CliError> {
    let started = client.rebalance(body).await?;
    print_warnings(&started.body.warnings);
    Ok(started)
}

pub(crate) fn print_warnings(warnings: &[String]) {
    for warning in warnings {
        progress::warn(&format!("warning: {warning}"));
    }
}

/// Shows progress until the rebalance is complete and `done` returns true.
///
/// # Errors
/// Fails after one minute without a response or ten minutes without progress.
pub async fn follow(client: &ApiClient, done: impl Fn(&ClusterView) -> bool) -> Result<RebalanceOutcome, CliError> {
    let mut progress = ProgressLine::new();
    let mut interrupted = std::pin::pin!(node_base::signals::stop_requested());
    let (mut last_response, mut last_progress) = (Instant::now(), Instant::now());
    let mut last = String::new();
    loop {
        match fetch_view(client).await {
            Ok(view) => {
                last_response = Instant::now();
                if view.moves.is_empty() && view.rebalance.is_none() && done(&view) {
                    return Ok(RebalanceOutcome::Settled(Box::new(view)));
                }
                let now = progress_summary(&view);
                if now != last {
                    (last, last_progress) = (now, Instant::now());
                }
                progress.set_status(&describe(&view));
            }
            Err(failure) if last_response.elapsed() > RESPONSE_TIMEOUT => return Err(failure),
            Err(_) => progress.set_status("no node is responding; retrying"),
        }
        if last_progress.elapsed() > STALL_TIMEOUT {
            let message = format!("the rebalance has made no progress for {} s", STALL_TIMEOUT.as_secs());
            return Err(CliError::new(Exit::Unavailable, message)
                .because(last)
                .advise("check `holdfast status` for nodes that are down; the rebalance resumes when they recover"));
        }
        tokio::select! {
            () = &mut interrupted => return Ok(RebalanceOutcome::Interrupted),
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
    }
}

pub async fn fetch_view(client: &ApiClient) -> Result<ClusterView, CliError> {
    Ok(client.cluster().await?.body)
}

/// Summary of the moves, compared between polls to detect progress.
fn progress_summary(view: &ClusterView) -> String {
    let done = view.rebalance.as_ref().map_or(0, |moving| moving.replicas_done);
    let states: Vec<String> = view.moves.iter().map(format_move).collect();
    let copied: u64 = view
        .shards
        .iter()
        .flat_map(|shard| &shard.progress)
        .map(|it| it.snapshot_bytes() >> 20)
        .sum();
    format!(
        "{done} replicas moved, {copied} MiB of others sent; remaining: {}",
        states.join(", ")
    )
}

fn format_move(each: &ReplicaMoveView) -> String {
    let group = each
        .shard
        .map_or_else(|| "the catalog".to_owned(), |shard| format!("shard {shard}"));
    format!("{group} {} (add {:?}, remove {:?})", each.state, each.add, each.remove)
}

fn describe(view: &ClusterView) -> String {
    let copying = view.moves.iter().filter(|each| each.state == "copying").count();
    match &view.rebalance {
        Some(moving) if moving.replicas_total > 0 => {
            // Round to five seconds: without a terminal, every change prints a line.
            let left = moving
                .seconds_left
                .map(|left| format!(", about {} s left", left.div_ceil(5) * 5));
            format!(
                "moving: {} of {} replicas done, {copying} being copied{}",
                moving.replicas_done,
                moving.replicas_total,
                left.unwrap_or_default()
            )
        }
        _ => "moving: finishing".to_owned(),
    }
}
