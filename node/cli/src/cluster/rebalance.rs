//! `cluster rebalance`: has replicas spread evenly, and follows how far that is. The moving itself
//! is the cluster's business; whoever watches may go.

use std::time::{Duration, Instant};

use clap::Args;
use reqwest::Method;
use serde_json::{json, Value};

use super::view::{ClusterResponse, ReplicaMoveResponse};
use crate::api::{ApiClient, ApiRequest};
use crate::device::{client, ClusterTarget};
use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode, ProgressLine};

/// How often the cluster is asked how far it is.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long nobody may answer.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long nothing may move. A large shard takes its time to be copied.
const STALL_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Args, Clone, Debug)]
pub struct RebalanceArgs {
    /// Replicas each shard shall have from now on; as many as there are nodes for
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=7))]
    replication: Option<u8>,
    /// Return at once; the move continues
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    target: ClusterTarget,
}

pub async fn rebalance(args: RebalanceArgs, output: OutputMode) -> Result<(), CliError> {
    let client = client(&args.target)?;
    let started = start(&client, args.replication).await?;
    if args.no_wait {
        return match output {
            OutputMode::Table => {
                output::line(&format!("{} replicas are to be moved", started["replicas"]));
                Ok(())
            }
            OutputMode::Json => {
                output::json(&started);
                Ok(())
            }
        };
    }
    let outcome = follow(&client, |_| true).await?;
    print_outcome(output, &outcome, &started);
    let now = started["replication"].as_u64();
    if let (Some(requested), Some(now), OutputMode::Table) = (args.replication.map(u64::from), now, output) {
        if now < requested {
            output::line(&format!(
                "{requested} were asked for: the cluster grows into them as nodes are added"
            ));
        }
    }
    Ok(())
}

fn print_outcome(output: OutputMode, outcome: &RebalanceOutcome, started: &Value) {
    let moved = started["replicas"].as_u64().unwrap_or(0);
    match (output, outcome) {
        (OutputMode::Json, outcome) => output::json(&json!({
            "replicas": moved, "replication": started["replication"], "settled": matches!(outcome, RebalanceOutcome::Settled(_)),
        })),
        (OutputMode::Table, RebalanceOutcome::Settled(view)) => output::line(&format!(
            "{moved} replicas moved; every shard has {} replicas where they shall be",
            view.replication
        )),
        (OutputMode::Table, RebalanceOutcome::Interrupted) => output::line(CONTINUES_HINT),
    }
}

pub const CONTINUES_HINT: &str = "the moving goes on by itself; `holdfast cluster rebalance` shows how far it is";

/// # Errors
/// Nobody answers, or it is refused.
pub async fn start(client: &ApiClient, replication: Option<u8>) -> Result<Value, CliError> {
    let body = replication.map(|replication| ("application/json", json!({ "replication": replication })));
    let request = ApiRequest {
        path: "/api/v1/cluster/rebalance",
        body,
        ..ApiRequest::default()
    };
    Ok(client.send(Method::POST, request).await?.body)
}

pub enum RebalanceOutcome {
    /// Every replica is where it shall be.
    Settled(Box<ClusterResponse>),
    /// Whoever watched wants to go.
    Interrupted,
}

/// Shows how far the moving is until all is settled and `done` agrees.
///
/// # Errors
/// Nobody answers for a minute, or nothing moves for ten.
pub async fn follow(client: &ApiClient, done: impl Fn(&ClusterResponse) -> bool) -> Result<RebalanceOutcome, CliError> {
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
            Err(_) => progress.set_status("no node answers; trying again"),
        }
        if last_progress.elapsed() > STALL_TIMEOUT {
            let message = format!("nothing has moved for {} s", STALL_TIMEOUT.as_secs());
            return Err(CliError::new(Exit::Unavailable, message).because(last).advise(
                "see `holdfast cluster status` for nodes that are down; the moving goes on when they are back",
            ));
        }
        tokio::select! {
            () = &mut interrupted => return Ok(RebalanceOutcome::Interrupted),
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
    }
}

/// # Errors
/// Nobody answers.
pub async fn fetch_view(client: &ApiClient) -> Result<ClusterResponse, CliError> {
    let body = client.get("/api/v1/cluster").await?.body;
    serde_json::from_value(body)
        .map_err(|error| CliError::new(Exit::Internal, "unexpected answer from the cluster").because(error))
}

/// What changes when something moves.
fn progress_summary(view: &ClusterResponse) -> String {
    let done = view.rebalance.as_ref().map_or(0, |moving| moving.replicas_done);
    let states: Vec<String> = view.moves.iter().map(format_move).collect();
    format!("{done} replicas are there; left: {}", states.join(", "))
}

fn format_move(each: &ReplicaMoveResponse) -> String {
    let group = each
        .shard
        .map_or_else(|| "the catalog".to_owned(), |shard| format!("shard {shard}"));
    format!("{group} {} (to {:?}, off {:?})", each.state, each.add, each.remove)
}

fn describe(view: &ClusterResponse) -> String {
    let copying = view.moves.iter().filter(|each| each.state == "copying").count();
    match &view.rebalance {
        Some(moving) if moving.replicas_total > 0 => {
            // In steps of five seconds: every change is a line where there is no terminal.
            let left = moving
                .seconds_left
                .map(|left| format!(", about {} s left", left.div_ceil(5) * 5));
            format!(
                "moving: {} of {} replicas are there, {copying} being copied{}",
                moving.replicas_done,
                moving.replicas_total,
                left.unwrap_or_default()
            )
        }
        _ => "moving: the last steps".to_owned(),
    }
}
