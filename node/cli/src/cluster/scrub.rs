//! `cluster scrub`: nodes read everything they have stored; what they find is told by `status`.

use std::time::{Duration, Instant};

use clap::Args;
use node_base::observe::logs::FATAL_MARK;
use reqwest::Method;
use serde_json::json;

use super::directory::ClusterDirectory;
use super::{process, view, DirArg};
use crate::api::ApiRequest;
use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode, ProgressLine};

/// 16 MiB/s at most: for a terabyte ask `status` instead.
const DEADLINE: Duration = Duration::from_secs(24 * 3_600);
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// A node that restarts is back by then.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Args, Clone, Debug)]
pub struct ScrubArgs {
    /// The node's id, from 1 [default: every node]
    #[arg(value_name = "ID")]
    pub id: Option<u64>,
    #[command(flatten)]
    pub dir: DirArg,
}

pub async fn scrub(args: ScrubArgs, output: OutputMode) -> Result<(), CliError> {
    let directory = ClusterDirectory::open(&args.dir.dir)?;
    let ids: Vec<u64> = match args.id {
        Some(id) => vec![directory.node(id)?.id],
        None => directory.file.nodes.iter().map(|node| node.id).collect(),
    };
    let mut started = Vec::new();
    for id in ids {
        started.push((id, start_scrub(&directory, id).await?));
    }
    let deadline = Instant::now() + DEADLINE;
    let mut progress = ProgressLine::new();
    let mut done = Vec::new();
    for (id, passes) in started {
        done.push((
            id,
            wait_for_pass(&directory, (id, passes), deadline, &mut progress).await?,
        ));
    }
    drop(progress);
    match output {
        OutputMode::Table => done.iter().for_each(|(id, bytes)| {
            output::line(&format!("node {id}: {} read, everything is whole", mib(*bytes)));
        }),
        OutputMode::Json => output::json(&json!({
            "nodes": done.iter().map(|(id, bytes)| json!({"id": id, "bytes": bytes, "whole": true})).collect::<Vec<_>>(),
        })),
    }
    Ok(())
}

/// Returns how many passes it had finished before.
async fn start_scrub(directory: &ClusterDirectory, id: u64) -> Result<u64, CliError> {
    let path = format!("/api/v1/cluster/nodes/{id}/scrub");
    let request = ApiRequest {
        path: &path,
        ..ApiRequest::default()
    };
    let client = view::client(directory, directory.node(id)?)?;
    let response = client.send(Method::POST, request).await?;
    Ok(response.body["passes"].as_u64().unwrap_or(0))
}

/// Waits for one more pass, and returns the bytes read.
async fn wait_for_pass(
    directory: &ClusterDirectory,
    (id, before): (u64, u64),
    deadline: Instant,
    progress: &mut ProgressLine,
) -> Result<u64, CliError> {
    let client = view::client(directory, directory.node(id)?)?;
    // Other hands may run it, out of sight: then its silence tells.
    let runs = process::running(directory.node(id)?).is_some();
    let mut silent_since = Instant::now();
    loop {
        let was_running = process::running(directory.node(id)?).is_some();
        let response = client.get("/api/v1/cluster").await.ok();
        // Looked at before: it may have answered and ended since.
        if response.is_none() && (runs && !was_running || silent_since.elapsed() > RESPONSE_TIMEOUT) {
            return Err(exited_error(directory, id));
        }
        if response.is_some() {
            silent_since = Instant::now();
        }
        let node = response.as_ref().and_then(|response| {
            let nodes = response.body["nodes"].as_array()?;
            nodes.iter().find(|node| node["id"] == id)
        });
        let scrub_field = |name: &str| node.and_then(|node| node["scrub"][name].as_u64()).unwrap_or(0);
        if scrub_field("passes") > before {
            return Ok(scrub_field("bytes"));
        }
        let state = node.and_then(|node| node["state"].as_str()).unwrap_or("up");
        // A node that finds something restarts, and forgets that it was asked.
        let stopped = node.is_some_and(|node| node["scrub"]["running"] == false);
        if matches!(state, "damaged" | "rebuilding") || stopped {
            return Err(corruption_error(directory, id));
        }
        if Instant::now() >= deadline {
            return Err(
                CliError::new(Exit::Unavailable, format!("node {id} has not finished scrubbing"))
                    .advise("it goes on; see `scrub` in `GET /api/v1/cluster`"),
            );
        }
        progress.set_status(&format!(
            "node {id} reads what it has stored: {}",
            mib(scrub_field("bytes"))
        ));
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// A node that has nobody to be repaired by ends when it meets damage; its log says what it was.
fn exited_error(directory: &ClusterDirectory, id: u64) -> CliError {
    let log = directory.node(id).map(|node| process::log_tail(&node.log));
    let reason = log.ok().and_then(|log| {
        let last = log.lines().rev().find_map(|line| line.split_once(FATAL_MARK));
        last.map(|(_, reason)| reason.trim().to_owned())
    });
    let dir = directory.path.display();
    CliError::new(
        Exit::Disk,
        format!("node {id} has ended while it read what it has stored"),
    )
    .because(reason.unwrap_or_else(|| "it does not answer any more".to_owned()))
    .advise(format!(
        "see its log and `holdfast cluster status --dir {dir}`; what only this node had must be restored from a backup"
    ))
}

fn corruption_error(directory: &ClusterDirectory, id: u64) -> CliError {
    CliError::new(Exit::Disk, format!("node {id} has found damage"))
        .because("bytes that were durable cannot be read any more")
        .advise(format!(
            "see `holdfast cluster status --dir {}`: it says what is repaired by itself and what is to be done",
            directory.path.display()
        ))
}

fn mib(bytes: u64) -> String {
    format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20))
}
