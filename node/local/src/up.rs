//! `cluster up` and `cluster start`: create missing files, start stopped nodes, and wait until every shard has a
//! leader. Nodes that exit are not restarted automatically.

use std::future::Future;
use std::path::{Path, PathBuf};
use std::process::Child;
use std::time::{Duration, Instant};

use actors::id::is_or_replaces;
use node_command::failure::{CliError, Exit};
use node_command::progress::ProgressLine;

use crate::directory::{ClusterDirectory, DirectoryLock, NodeEntry};
use crate::{process, stop, view};

/// Time allowed until every shard has a leader.
const READY_DEADLINE: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Refresh interval of the foreground summary.
const SUMMARY_INTERVAL: Duration = Duration::from_secs(1);
/// Text that a removed node logs when it is started.
const REMOVED_MARKER: &str = "was removed from this cluster";

pub struct StartedNode {
    pub id: u64,
    pub child: Child,
}

pub struct ClusterStartOptions {
    pub allow_drills: bool,
    /// Leave the nodes running if the cluster does not become ready.
    pub detach: bool,
}

/// Starts the stopped nodes and waits until the cluster is ready. Returns `None` if it was interrupted.
pub async fn start_cluster(
    directory: &mut ClusterDirectory,
    lock: DirectoryLock,
    options: ClusterStartOptions,
    mut interrupted: impl Future<Output = ()> + Unpin,
) -> Result<Option<(Vec<StartedNode>, ProgressLine)>, CliError> {
    wait_for_killed_processes(&directory.file.nodes).await;
    let drills_newly_allowed = options.allow_drills && !directory.file.allow_drills;
    directory.file.allow_drills |= options.allow_drills;
    // The first poll installs the handler. Without it, Ctrl-C would end only this process and not the nodes.
    let mut started = tokio::select! {
        biased;
        () = &mut interrupted => return Ok(None),
        started = start_missing(directory, None) => started?,
    };
    drop(lock);
    let mut progress = ProgressLine::new();
    if drills_newly_allowed && started.len() < directory.file.nodes.len() {
        progress.set_status("running nodes accept fault injection only after a restart");
    }
    let ready = tokio::select! {
        biased;
        () = &mut interrupted => None,
        ready = wait_ready(directory, &mut started, &mut progress) => Some(ready),
    };
    if !matches!(ready, Some(Ok(()))) && !options.detach {
        stop::stop_all(directory, &mut progress).await?;
    }
    match ready {
        None => return Ok(None),
        Some(ready) => ready?,
    }
    finish_token_rotation(&directory.path).await?;
    Ok(Some((started, progress)))
}

pub enum NodeStart {
    AlreadyRunning { pid: u32 },
    Started(StartupState),
}

/// Starts one node, and waits until it reports its state.
pub async fn start_node(dir: &Path, id: u64) -> Result<(ClusterDirectory, NodeStart), CliError> {
    let (lock, mut directory) = lock_and_open(dir, id)?;
    let node = directory.node(id)?.clone();
    wait_for_killed_processes(std::slice::from_ref(&node)).await;
    if let Some(running) = process::running(&node) {
        return Ok((directory, NodeStart::AlreadyRunning { pid: running.pid }));
    }
    let mut started = start_missing(&mut directory, Some(id)).await?;
    drop(lock);
    wait_serving(&directory, &node, &mut started).await?;
    finish_token_rotation(dir).await?;
    let startup_state = wait_for_startup_state(&directory, &node, &mut started).await?;
    Ok((directory, NodeStart::Started(startup_state)))
}

/// Starts the stopped nodes, each with its entry in `programs` if it has one, and waits until every shard has a leader.
pub async fn start_all(
    directory: &mut ClusterDirectory,
    programs: &[PathBuf],
    progress: &mut ProgressLine,
) -> Result<(), CliError> {
    let lock = ClusterDirectory::lock(&directory.path)?;
    let mut started = Vec::new();
    for (node, program) in directory.file.nodes.clone().iter().zip(programs) {
        directory.binary = Some(program.clone());
        started.extend(start_missing(directory, Some(node.id)).await?);
    }
    directory.binary = None;
    started.extend(start_missing(directory, None).await?);
    drop(lock);
    wait_ready(directory, &mut started, progress).await
}

/// Starts one stopped node, optionally with another binary, and waits until it responds.
pub async fn start_quietly(path: &Path, id: u64, program: Option<&Path>) -> Result<(), CliError> {
    let (lock, mut directory) = lock_and_open(path, id)?;
    directory.binary = program.map(Path::to_owned);
    let node = directory.node(id)?.clone();
    let mut started = start_missing(&mut directory, Some(id)).await?;
    drop(lock);
    wait_serving(&directory, &node, &mut started).await
}

/// Locks an existing cluster that has node `id`, and reads `cluster.json` under the lock, so that saving it cannot
/// overwrite the changes of a concurrent command.
fn lock_and_open(path: &Path, id: u64) -> Result<(DirectoryLock, ClusterDirectory), CliError> {
    // Check before locking, because locking creates a missing directory.
    ClusterDirectory::open(path)?.node(id)?;
    let lock = ClusterDirectory::lock(path)?;
    Ok((lock, ClusterDirectory::open(path)?))
}

/// State that a newly started node reports.
pub enum StartupState {
    Ready,
    Drained,
    Rebuilding,
    Damaged(String),
    /// The node is not ready, most likely because it is waiting for other nodes.
    NotReady(String),
}

impl StartupState {
    pub fn state(&self) -> &'static str {
        match self {
            Self::Ready => "up",
            Self::Drained => "draining",
            Self::Rebuilding => "rebuilding",
            Self::Damaged(_) => "damaged",
            Self::NotReady(_) => "starting",
        }
    }

    pub fn text(&self, id: u64, dir: &Path) -> String {
        let dir = node_command::shell::quote(dir.display());
        match self {
            Self::Ready => format!("node {id} is ready"),
            Self::Drained => format!(
                "node {id} is running but drained: it accepts no connections\n    → `holdfast cluster undrain {id} \
                 --dir {dir}`"
            ),
            Self::Rebuilding => {
                format!(
                    "node {id} is running and serves the data it has; the rest is being rebuilt from the other nodes"
                )
            }
            Self::Damaged(reason) => format!(
                "node {id} is running but quarantined: {reason}\n    → `holdfast cluster repair {id} --dir {dir}` \
                 replaces it"
            ),
            Self::NotReady(reason) => {
                format!("node {id} is running but not ready yet: {reason}\n    → see `holdfast status --dir {dir}`")
            }
        }
    }
}

/// Waits briefly for a definite state. A node may learn from its peers that it is quarantined only after it has begun
/// to respond.
async fn wait_for_startup_state(
    directory: &ClusterDirectory,
    node: &NodeEntry,
    started: &mut [StartedNode],
) -> Result<StartupState, CliError> {
    let deadline = Instant::now() + STARTUP_STATE_DEADLINE;
    loop {
        fail_if_exited(directory, started)?;
        let state_report = startup_state(directory, node).await;
        if !matches!(state_report, StartupState::NotReady(_)) || Instant::now() >= deadline {
            return Ok(state_report);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn startup_state(directory: &ClusterDirectory, node: &NodeEntry) -> StartupState {
    let Ok(client) = view::client(directory, node) else {
        return StartupState::NotReady("failed to create a client for it".to_owned());
    };
    if let Some(view) = view::fetch(&client).await {
        let own = view.current_node(node.id).cloned();
        match own.as_ref().map(|own| own.state.as_str()) {
            Some("damaged") => return StartupState::Damaged(own.and_then(|own| own.fault).unwrap_or_default()),
            Some("rebuilding") => return StartupState::Rebuilding,
            Some("draining") => return StartupState::Drained,
            _ => {}
        }
    }
    match client.get("/readyz").await.map_err(CliError::from) {
        Ok(_) => StartupState::Ready,
        Err(failure) => StartupState::NotReady(if failure.cause.is_empty() {
            failure.message
        } else {
            failure.cause
        }),
    }
}

/// A killed process appears to be running until the kernel has cleaned it up. Without this wait its node would not be
/// started.
async fn wait_for_killed_processes(nodes: &[NodeEntry]) {
    if nodes.iter().any(|node| process::running(node).is_some()) {
        tokio::time::sleep(EXIT_GRACE).await;
    }
}

const EXIT_GRACE: Duration = Duration::from_millis(400);
/// Time allowed for a responding node to become ready before it is reported as not ready.
const STARTUP_STATE_DEADLINE: Duration = Duration::from_secs(8);

/// Starts every stopped node (or just `only`) after checking that all ports are free.
async fn start_missing(directory: &mut ClusterDirectory, only: Option<u64>) -> Result<Vec<StartedNode>, CliError> {
    let is_selected = |node: &NodeEntry| only.is_none_or(|id| is_or_replaces(id, node.id));
    directory.ensure_own_data()?;
    crate::age::ensure_finished(&directory.path)?;
    let mut missing = Vec::new();
    for node in directory.file.nodes.iter_mut().filter(|node| is_selected(node)) {
        let running = process::running(node);
        node.pid = running.map(|found| found.pid);
        node.pid_started = running.map(|found| found.started);
        if running.is_none() {
            missing.push(node.clone());
        }
    }
    for node in &missing {
        process::await_ports(node).await?;
    }
    if missing.len() == directory.file.nodes.len() {
        // All nodes are starting and will read the current token.
        directory.previous_token = None;
    }
    directory.save()?;
    directory.write_node_files()?;
    let mut started = Vec::new();
    for node in &missing {
        let (child, running) = process::spawn(node, directory.binary.as_deref(), directory.file.allow_drills)?;
        directory.record_process(node.id, Some((running.pid, running.started)))?;
        started.push(StartedNode { id: node.id, child });
    }
    Ok(started)
}

/// Waits until every node has started and knows the leader of every shard.
async fn wait_ready(
    directory: &ClusterDirectory,
    started: &mut [StartedNode],
    progress: &mut ProgressLine,
) -> Result<(), CliError> {
    let deadline = Instant::now() + READY_DEADLINE;
    loop {
        fail_if_exited(directory, started)?;
        let views = view::fetch_all(directory).await?;
        let unresponsive: Vec<&NodeEntry> = directory
            .file
            .nodes
            .iter()
            .zip(&views)
            .filter(|(_, v)| v.is_none())
            .map(|(n, _)| n)
            .collect();
        let led = views
            .iter()
            .map(|v| v.as_ref().map_or(0, view::shards_with_leader))
            .min()
            .unwrap_or(0);
        let responding = views.len() - unresponsive.len();
        let nodes = views.len();
        let shards = usize::from(directory.file.shards);
        if unresponsive.is_empty() && views.iter().flatten().all(|v| view::all_have_leaders(v, shards)) {
            let mut issues = views
                .iter()
                .flatten()
                .flat_map(|v| &v.nodes)
                .flat_map(|node| &node.unfit);
            let Some(starting) = issues.find(|issue| issue.reason == "starting") else {
                return Ok(());
            };
            if Instant::now() >= deadline {
                progress.note("warning: the nodes are not ready yet; see `holdfast status`");
                return Ok(());
            }
            progress.set_status(&format!(
                "starting: {}",
                if starting.detail.is_empty() {
                    "catching up"
                } else {
                    &starting.detail
                }
            ));
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        }
        progress.set_status(&format!(
            "starting: {responding} of {nodes} nodes responding, {led} of {shards} shards have a leader"
        ));
        if Instant::now() >= deadline {
            return Err(not_ready(directory, &unresponsive, led));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn not_ready(directory: &ClusterDirectory, unresponsive: &[&NodeEntry], led: usize) -> CliError {
    let message = format!("the cluster is not ready after {} s", READY_DEADLINE.as_secs());
    let reason = if unresponsive.is_empty() {
        format!("{led} of {} shards have a leader", directory.file.shards)
    } else {
        let logs = unresponsive.iter().map(|node| {
            format!(
                "node {} is not responding; its log ends with\n{}",
                node.id,
                process::log_tail(&node.log)
            )
        });
        logs.collect::<Vec<_>>().join("\n")
    };
    let dir = node_command::shell::quote(directory.path.display());
    CliError::new(Exit::Unavailable, message)
        .because(reason)
        .advise(format!(
            "see `holdfast status --dir {dir}`; `holdfast cluster down --dir {dir}` stops the running nodes"
        ))
}

pub async fn wait_serving(
    directory: &ClusterDirectory,
    node: &NodeEntry,
    started: &mut [StartedNode],
) -> Result<(), CliError> {
    let deadline = Instant::now() + READY_DEADLINE;
    let client = view::client(directory, node)?;
    while client.cluster().await.is_err() {
        fail_if_exited(directory, started)?;
        if Instant::now() >= deadline {
            return Err(not_ready(directory, &[node], 0));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Fails if a node exited during startup, passing on its exit code if that is more specific.
pub fn fail_if_exited(directory: &ClusterDirectory, started: &mut [StartedNode]) -> Result<(), CliError> {
    for node in started {
        let Ok(Some(status)) = node.child.try_wait() else {
            continue;
        };
        let exit = match status.code() {
            Some(65) => Exit::BadInput,
            Some(74) => Exit::Disk,
            _ => Exit::Unavailable,
        };
        let log = &directory.node(node.id)?.log;
        let dir = node_command::shell::quote(directory.path.display());
        let tail = process::log_tail(log);
        let advice = if tail.contains(REMOVED_MARKER) {
            format!(
                "remove it from the local cluster: `holdfast cluster up --detach --dir {dir}` leaves the other nodes \
             running; then run `holdfast cluster remove {} --dir {dir}`",
                node.id
            )
        } else {
            format!(
                "fix the error in the log and run the command again; `holdfast cluster down --dir {dir}` stops the \
             other nodes"
            )
        };
        return Err(
            CliError::new(exit, format!("node {} exited during startup ({status})", node.id))
                .because(format!("its log {} ends with\n{tail}", log.display()))
                .advise(advice),
        );
    }
    Ok(())
}

/// Shows a summary until Ctrl-C, then stops the nodes.
pub async fn foreground(
    directory: &mut ClusterDirectory,
    mut started: Vec<StartedNode>,
    mut progress: ProgressLine,
    interrupted: impl Future<Output = ()>,
) -> Result<(), CliError> {
    progress.note("Ctrl-C stops the nodes");
    let mut interrupted = std::pin::pin!(interrupted);
    loop {
        reap_exited(&directory.path, &mut started, &progress);
        let views = view::fetch_all(directory).await?;
        progress.set_status(&view::summary(&views, directory));
        tokio::select! {
            () = &mut interrupted => break,
            () = tokio::time::sleep(SUMMARY_INTERVAL) => {}
        }
    }
    // Another command may have started or stopped nodes in the meantime.
    *directory = ClusterDirectory::open(&directory.path)?;
    let stopped = stop::stop_all(directory, &mut progress).await;
    reap_exited(&directory.path, &mut started, &progress);
    stopped.map(|_| ())
}

/// Reaps and reports nodes that exited. They are not restarted.
fn reap_exited(path: &Path, started: &mut Vec<StartedNode>, progress: &ProgressLine) {
    started.retain_mut(|node| match node.child.try_wait() {
        Ok(Some(status)) => {
            let restart_command = format!(
                "holdfast cluster start {} --dir {}",
                node.id,
                node_command::shell::quote(path.display())
            );
            progress.note(&format!(
                "node {} exited ({status}); restart it with `{restart_command}`",
                node.id
            ));
            false
        }
        _ => true,
    });
}

/// Removes the previous operator token from `cluster.json` once all nodes accept the new one.
pub async fn finish_token_rotation(dir: &Path) -> Result<(), CliError> {
    let mut directory = ClusterDirectory::open(dir)?;
    if directory.previous_token.take().is_none() {
        return Ok(());
    }
    let views = view::fetch_all(&directory).await?;
    if views.iter().any(Option::is_none) {
        return Ok(());
    }
    let _lock = ClusterDirectory::lock(dir)?;
    let mut directory = ClusterDirectory::open(dir)?;
    directory.previous_token = None;
    directory.save()
}
