//! `cluster scrub`: makes nodes read and verify all stored data. `status` reports any corruption found.

use std::path::Path;
use std::time::{Duration, Instant};

use node_base::observe::logs::FATAL_MARK;
use node_command::failure::{CliError, Exit};
use node_command::progress::ProgressLine;

use crate::backup::mib;
use crate::directory::ClusterDirectory;
use crate::{process, view};

/// Scrubbing reads at most 16 MiB/s; for a terabyte of data, poll `status` instead.
const DEADLINE: Duration = Duration::from_secs(24 * 3_600);
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// Long enough for a node to restart.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// Scrubs `selected`, or all nodes. Returns the id of each node and the bytes that it has read.
pub async fn scrub_nodes(dir: &Path, selected: Option<u64>) -> Result<Vec<(u64, u64)>, CliError> {
    let directory = ClusterDirectory::open(dir)?;
    let ids: Vec<u64> = match selected {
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
    Ok(done)
}

/// Starts a scrub and returns the number of passes completed before it.
async fn start_scrub(directory: &ClusterDirectory, id: u64) -> Result<u64, CliError> {
    let client = view::client(directory, directory.node(id)?)?;
    Ok(client.scrub_node(id).await?.body.passes)
}

/// Waits for one more pass, and returns the bytes read.
async fn wait_for_pass(
    directory: &ClusterDirectory,
    (id, before): (u64, u64),
    deadline: Instant,
    progress: &mut ProgressLine,
) -> Result<u64, CliError> {
    let client = view::client(directory, directory.node(id)?)?;
    // An externally managed node has no known process; only a timeout reveals that it exited.
    let runs = process::running(directory.node(id)?).is_some();
    let mut silent_since = Instant::now();
    loop {
        let was_running = process::running(directory.node(id)?).is_some();
        let response = view::fetch(&client).await;
        // The process was checked before the request, because it may exit right after responding.
        if response.is_none() && (runs && !was_running || silent_since.elapsed() > RESPONSE_TIMEOUT) {
            return Err(exited_error(directory, id));
        }
        if response.is_some() {
            silent_since = Instant::now();
        }
        let node = response.and_then(|view| view.current_node(id).cloned());
        let scrub = node.as_ref().and_then(|node| node.scrub.as_ref());
        let bytes = scrub.map_or(0, |scrub| scrub.bytes);
        if scrub.is_some_and(|scrub| scrub.passes > before) {
            return Ok(bytes);
        }
        let state = node.as_ref().map_or("up", |node| node.state.as_str());
        // A node that finds corruption restarts and loses the scrub request.
        let stopped = scrub.is_some_and(|scrub| !scrub.running);
        if matches!(state, "damaged" | "rebuilding") || stopped {
            return Err(corruption_error(directory, id));
        }
        if Instant::now() >= deadline {
            return Err(
                CliError::new(Exit::Unavailable, format!("node {id} has not finished scrubbing"))
                    .advise("the scrub continues; see `scrub` in `GET /api/v1/cluster`"),
            );
        }
        progress.set_status(&format!("node {id} is scrubbing: {}", mib(bytes)));
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Error for a node that exited, as it does on corruption if no replica can repair it. The cause is taken from its log.
fn exited_error(directory: &ClusterDirectory, id: u64) -> CliError {
    let log = directory.node(id).map(|node| process::log_tail(&node.log));
    let reason = log.ok().and_then(|log| {
        let last = log.lines().rev().find_map(|line| line.split_once(FATAL_MARK));
        last.map(|(_, reason)| reason.trim().to_owned())
    });
    let dir = node_command::shell::quote(directory.path.display());
    CliError::new(Exit::Disk, format!("node {id} exited during the scrub"))
        .because(reason.unwrap_or_else(|| "it no longer responds".to_owned()))
        .advise(format!(
        "see its log and `holdfast status --dir {dir}`; data stored only on this node must be restored from a backup"
    ))
}

fn corruption_error(directory: &ClusterDirectory, id: u64) -> CliError {
    CliError::new(Exit::Disk, format!("node {id} found corrupt data"))
        .because("previously persisted data is no longer readable")
        .advise(format!(
            "`holdfast status --dir {}` shows what is repaired automatically and what needs action",
            node_command::shell::quote(directory.path.display())
        ))
}
