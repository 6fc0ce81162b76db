//! `cluster drain` and `cluster undrain`: take a node out of service, and back, without failing requests.

use std::time::{Duration, Instant};

use actors::id::is_or_replaces;
use node_api::client::ApiClient;
use node_api::cluster::ClusterView;
use node_command::failure::{CliError, Exit};
use node_command::progress::ProgressLine;

use crate::access::{self, ClusterAccess};
use crate::directory::ClusterDirectory;
use crate::{stop_check, view};

/// Time allowed for moving a node's leaderships.
const DRAIN_DEADLINE: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Clone, Copy)]
enum DrainAction {
    Drain,
    Undrain,
}

pub struct DrainRequest<'a> {
    pub id: u64,
    pub target: &'a ClusterAccess,
    /// How long to retry while the cluster is unavailable or not in sync.
    pub wait: Duration,
}

impl<'a> DrainRequest<'a> {
    pub fn for_node(target: &'a ClusterAccess, id: u64) -> Self {
        Self {
            id,
            target,
            wait: DRAIN_DEADLINE,
        }
    }

    /// Fails unless the node is one of the directory's own nodes or was invited.
    fn check_node_exists(&self, directory: &ClusterDirectory) -> Result<(), CliError> {
        if directory.invited().iter().all(|(id, _)| !is_or_replaces(self.id, *id)) {
            directory.node(self.id)?;
        }
        Ok(())
    }

    /// One client per node, to query each node's own view; with --url one client for all.
    fn clients(&self) -> Result<Vec<ApiClient>, CliError> {
        if self.target.url.is_some() {
            return Ok(vec![access::client(self.target)?]);
        }
        let directory = ClusterDirectory::open(&self.target.dir)?;
        self.check_node_exists(&directory)?;
        let nodes = directory.reachable(None);
        nodes
            .iter()
            .map(|node| Ok(view::client(&directory, node)?.with_deadline(view::NODE_TIMEOUT)))
            .collect()
    }
}

pub async fn undrain_node(request: &DrainRequest<'_>) -> Result<(), CliError> {
    send_with_retry(request, DrainAction::Undrain).await
}

/// Drains the node. Unless `force` is set, every shard must keep an in-sync majority without it.
pub async fn drain_checked(request: &DrainRequest<'_>, force: bool) -> Result<(), CliError> {
    if request.target.url.is_none() {
        request.check_node_exists(&ClusterDirectory::open(&request.target.dir)?)?;
    }
    let deadline = Instant::now() + request.wait;
    if force {
        stop_check::warn_if_unsafe(request.target, request.id).await;
    } else {
        stop_check::wait_until_safe(request.target, request.id, request.wait).await?;
    }
    drain_node(request).await?;
    if !force {
        let wait = deadline.saturating_duration_since(Instant::now());
        if let Err(failure) = stop_check::confirm_after_drain(request.target, request.id, wait).await {
            let cause = format!("{}; node {} stays drained", failure.cause, request.id);
            return Err(failure.because(cause));
        }
    }
    Ok(())
}

pub async fn drain_node(request: &DrainRequest<'_>) -> Result<(), CliError> {
    let clients = request.clients()?;
    send_with_retry(request, DrainAction::Drain).await?;
    let mut progress = ProgressLine::new();
    let deadline = Instant::now() + DRAIN_DEADLINE;
    loop {
        let leads = leads(&clients, request.id).await;
        if leads == Some(0) {
            return Ok(());
        }
        progress.set_status(&match leads {
            Some(leads) => format!("draining node {}: it still leads {leads} shards", request.id),
            None => "no node is reachable; retrying".to_owned(),
        });
        if Instant::now() >= deadline {
            let summary = format!(
                "node {} still leads shards after {} s",
                request.id,
                DRAIN_DEADLINE.as_secs()
            );
            return Err(CliError::new(Exit::Unavailable, summary)
                .because("no other replica is caught up enough to take over")
                .advise(format!(
                    "the drain continues; check `holdfast status`, or cancel it with `holdfast cluster undrain {}`",
                    request.id
                )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Sends the request with retries; drain and undrain are idempotent.
async fn send_with_retry(request: &DrainRequest<'_>, action: DrainAction) -> Result<(), CliError> {
    let until = Instant::now() + request.wait;
    loop {
        match send_request(request, action).await {
            Err(failure) if failure.exit == Exit::Unavailable && Instant::now() < until => {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            result => return result,
        }
    }
}

/// Sends the request to any node.
async fn send_request(request: &DrainRequest<'_>, action: DrainAction) -> Result<(), CliError> {
    if request.target.url.is_none() {
        request.check_node_exists(&ClusterDirectory::open(&request.target.dir)?)?;
    }
    let client = access::client(request.target)?;
    match action {
        DrainAction::Drain => client.drain_node(request.id).await?,
        DrainAction::Undrain => client.undrain_node(request.id).await?,
    };
    Ok(())
}

/// Number of groups with another voter that the node leads, including the catalog; `None` if no node responds. Takes
/// the maximum over all nodes, because some may not know of a new leader yet.
async fn leads(clients: &[ApiClient], id: u64) -> Option<usize> {
    let views = futures::future::join_all(clients.iter().map(view::fetch)).await;
    let count = |view: &ClusterView| {
        let id = view.current_node(id).map_or(id, |node| node.id);
        view.shards
            .iter()
            .chain([&view.catalog])
            .filter(|shard| shard.leader == Some(id) && shard.voters != [id])
            .count()
    };
    views.iter().flatten().map(count).max()
}
