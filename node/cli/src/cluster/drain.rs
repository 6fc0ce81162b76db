//! `cluster drain` and `cluster undrain`: take a node out of service, and back, without failing requests.

use std::time::{Duration, Instant};

use clap::Args;
use node_api::client::ApiClient;
use node_api::cluster::ClusterView;
use serde_json::json;

use super::directory::ClusterDirectory;
use super::{stop_check, view};
use crate::device::{self, ClusterTarget};
use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode, ProgressLine};

/// Time allowed for moving a node's leaderships.
const DRAIN_DEADLINE: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Args, Clone, Debug)]
pub struct DrainArgs {
    /// Node id, starting at 1
    #[arg(value_name = "ID")]
    pub id: u64,
    #[command(flatten)]
    pub target: ClusterTarget,
    /// Retry for this long while the cluster is unavailable or not in sync, such as 30s or 5m
    #[arg(long, value_name = "TIME", value_parser = actors::wire::duration::parse)]
    pub wait: Option<Duration>,
}

#[derive(Args, Clone, Debug)]
pub struct CheckedDrainArgs {
    #[command(flatten)]
    node: DrainArgs,
    /// Drain even if a shard has no in-sync majority without this node
    #[arg(long)]
    force: bool,
}

#[derive(Clone, Copy)]
enum DrainAction {
    Drain,
    Undrain,
}

impl DrainArgs {
    fn for_node(target: &ClusterTarget, id: u64) -> Self {
        Self {
            id,
            target: target.clone(),
            wait: Some(DRAIN_DEADLINE),
        }
    }

    /// Fails unless the node is one of the directory's own nodes or was invited.
    fn check_node_exists(&self, directory: &ClusterDirectory) -> Result<(), CliError> {
        if directory.invited().iter().all(|(id, _)| *id != self.id) {
            directory.node(self.id)?;
        }
        Ok(())
    }

    /// One client per node, to query each node's own view; with --url only that node.
    fn clients(&self) -> Result<Vec<ApiClient>, CliError> {
        if self.target.url.is_some() {
            return Ok(vec![device::client(&self.target)?]);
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

/// Drains the node, printing only progress.
///
/// # Errors
/// As `cluster drain`.
pub(super) async fn drain_node(target: &ClusterTarget, id: u64) -> Result<(), CliError> {
    wait_drained(&DrainArgs::for_node(target, id)).await
}

/// Undrains the node without output.
///
/// # Errors
/// As `cluster undrain`.
pub(super) async fn undrain_node(target: &ClusterTarget, id: u64) -> Result<(), CliError> {
    send_with_retry(&DrainArgs::for_node(target, id), DrainAction::Undrain).await
}

pub async fn drain(
    CheckedDrainArgs { node: args, force }: CheckedDrainArgs,
    output: OutputMode,
) -> Result<(), CliError> {
    if args.target.url.is_none() {
        args.check_node_exists(&ClusterDirectory::open(&args.target.dir)?)?;
    }
    let deadline = Instant::now() + args.wait.unwrap_or_default();
    if !force {
        stop_check::wait_until_safe(&args.target, args.id, args.wait.unwrap_or_default()).await?;
    }
    wait_drained(&args).await?;
    if !force {
        let wait = deadline.saturating_duration_since(Instant::now());
        if let Err(failure) = stop_check::confirm_after_drain(&args.target, args.id, wait).await {
            let cause = format!("{}; node {} stays drained", failure.cause, args.id);
            return Err(failure.because(cause));
        }
    }
    print_result(
        output,
        args.id,
        "drained",
        "is drained: it leads no replicated shards and accepts no new connections",
    );
    Ok(())
}

async fn wait_drained(args: &DrainArgs) -> Result<(), CliError> {
    let clients = args.clients()?;
    send_with_retry(args, DrainAction::Drain).await?;
    let mut progress = ProgressLine::new();
    let deadline = Instant::now() + DRAIN_DEADLINE;
    loop {
        let leads = leads(&clients, args.id).await;
        if leads == Some(0) {
            return Ok(());
        }
        progress.set_status(&match leads {
            Some(leads) => format!("draining node {}: it still leads {leads} shards", args.id),
            None => "no node is reachable; retrying".to_owned(),
        });
        if Instant::now() >= deadline {
            let summary = format!(
                "node {} still leads shards after {} s",
                args.id,
                DRAIN_DEADLINE.as_secs()
            );
            return Err(CliError::new(Exit::Unavailable, summary)
                .because("no other replica is caught up enough to take over")
                .advise("the drain continues; check `holdfast status`, or cancel it with `holdfast cluster undrain`"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

pub async fn undrain(args: DrainArgs, output: OutputMode) -> Result<(), CliError> {
    send_with_retry(&args, DrainAction::Undrain).await?;
    print_result(
        output,
        args.id,
        "up",
        "accepts connections again; leaderships return automatically",
    );
    Ok(())
}

fn print_result(output: OutputMode, id: u64, state: &str, text: &str) {
    match output {
        OutputMode::Table => output::line(&format!("node {id} {text}")),
        OutputMode::Json => output::json(&json!({ "node": id, "state": state })),
    }
}

/// Sends the request with retries; drain and undrain are idempotent.
async fn send_with_retry(args: &DrainArgs, action: DrainAction) -> Result<(), CliError> {
    let until = Instant::now() + args.wait.unwrap_or_default();
    loop {
        match send_request(args, action).await {
            Err(failure) if failure.exit == Exit::Unavailable && Instant::now() < until => {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            result => return result,
        }
    }
}

/// Sends the request to any node.
async fn send_request(args: &DrainArgs, action: DrainAction) -> Result<(), CliError> {
    if args.target.url.is_none() {
        args.check_node_exists(&ClusterDirectory::open(&args.target.dir)?)?;
    }
    let client = device::client(&args.target)?;
    match action {
        DrainAction::Drain => client.drain_node(args.id).await?,
        DrainAction::Undrain => client.undrain_node(args.id).await?,
    };
    Ok(())
}

/// Number of groups with another voter that the node leads, including the catalog; `None` if no node responds. Takes
/// the maximum over all nodes, because some may not know of a new leader yet.
async fn leads(clients: &[ApiClient], id: u64) -> Option<usize> {
    let views = futures::future::join_all(clients.iter().map(view::fetch)).await;
    let count = |view: &ClusterView| {
        view.shards
            .iter()
            .chain([&view.catalog])
            .filter(|shard| shard.leader == Some(id) && shard.voters != [id])
            .count()
    };
    views.iter().flatten().map(count).max()
}
