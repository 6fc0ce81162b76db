//! `holdfast edge …`: manages edges upstream, and sets one up on site.

mod files;
mod init;
mod modules;
mod remote;
mod report;
mod trust;

use std::time::Duration;

use actors::wire::duration;
use clap::{Args, Subcommand};
use node_api::client::{ApiClient, ApiResponse};
use node_api::edges::{CreateEdgeBody, EdgeView};

use crate::device::{client, ClusterTarget};
use crate::failure::{CliError, Exit};
use crate::output::OutputMode;
use crate::value_parsers;

/// A revocation must not wait long for the status that only serves a warning.
const BACKLOG_CHECK_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Subcommand, Clone, Debug)]
pub enum EdgeCliCommand {
    /// Upstream: create an edge and print its one-time token
    #[command(after_help = "Example:\n  holdfast edge create plant-7 --dir /tmp/hf > token")]
    Create {
        #[command(flatten)]
        edge: NamedEdge,
        /// Issue a token for an edge that is enrolled, to replace its hardware or its key
        #[arg(long)]
        replace: bool,
        /// Let its devices also connect upstream [default: false, or the setting of the existing edge]
        #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
        allow_direct: Option<bool>,
        /// Lifetime of the token, at most 90d
        #[arg(long, value_name = "DURATION", default_value = "7d", value_parser = duration::parse)]
        ttl: Duration,
    },
    /// On site: enroll with the token and write the edge's directory
    #[command(
        after_help = "Example:\n  holdfast edge init --upstream https://eu.example.com:8443 --token-file token --dir /tmp/plant-7"
    )]
    Init(init::EdgeInitArgs),
    /// List the edges with their connection, backlog and modules
    #[command(after_help = "Example:\n  holdfast edge list --dir /tmp/hf")]
    List(ClusterTarget),
    /// Show one edge, upstream or on site
    #[command(
        visible_alias = "show",
        alias = "get",
        after_help = "Example:\n  holdfast edge status plant-7 --dir /tmp/hf"
    )]
    Status {
        /// Name of the edge; optional if there is only one
        #[arg(value_name = "NAME", value_parser = value_parsers::trimmed)]
        name: Option<String>,
        /// First wait up to this long until the edge has all earlier changes and has uploaded its backlog
        #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
        wait: Option<Duration>,
        #[command(flatten)]
        target: ClusterTarget,
    },
    /// List the twin values on which an edge and upstream conflicted
    #[command(after_help = "Example:\n  holdfast edge conflicts plant-7 --dir /tmp/hf")]
    Conflicts(NamedEdge),
    /// Print the last lines of the log of an edge or of one of its modules
    #[command(after_help = "Example:\n  holdfast edge logs plant-7 --module summary --dir /tmp/hf")]
    Logs(remote::EdgeLogsArgs),
    /// Show the buffer, priority and bandwidth settings of an edge
    #[command(after_help = "Example:\n  holdfast edge settings plant-7 --dir /tmp/hf")]
    Settings(remote::EdgeSettingsArgs),
    /// Upstream: change the settings of edges, also while they are offline
    #[command(after_help = "Example:\n  holdfast edge configure plant-7 --set rate_bytes=64KiB --dir /tmp/hf")]
    Configure(remote::EdgeConfigureArgs),
    /// Offer the records that an edge has parked to upstream again
    #[command(after_help = "Example:\n  holdfast edge replay plant-7 --dir /tmp/hf")]
    Replay {
        #[command(flatten)]
        edge: NamedEdge,
        /// Only the records of this device
        #[arg(long, value_name = "ID", value_parser = value_parsers::trimmed)]
        device: Option<String>,
        /// Delete the records that upstream still refuses; this cannot be undone
        #[arg(long)]
        discard: bool,
    },
    /// Show or change the certificate of an edge, and which devices it may provision
    #[command(after_help = "Example:\n  holdfast edge trust plant-7 --pem --dir /tmp/hf > ca.pem")]
    Trust(trust::EdgeTrustArgs),
    /// Disconnect an edge, and list the device keys to rotate
    #[command(after_help = "Example:\n  holdfast edge revoke plant-7 --dir /tmp/hf")]
    Revoke(NamedEdge),
    /// Delete a revoked edge that has no devices
    #[command(after_help = "Example:\n  holdfast edge delete plant-7 --dir /tmp/hf")]
    Delete(NamedEdge),
    /// Sign a program, and print its entry for desired.modules
    #[command(after_help = "Example:\n  holdfast edge sign examples/edge_aggregate.py --key signing.pem")]
    Sign(modules::SignArgs),
    /// On site: run the edge's modules
    #[command(after_help = "Example:\n  holdfast edge agent --dir /tmp/plant-7")]
    Agent(modules::ModuleAgentArgs),
}

#[derive(Args, Clone, Debug)]
pub struct NamedEdge {
    /// Name of the edge: 1 to 64 letters, digits and -._
    #[arg(value_name = "NAME", value_parser = value_parsers::trimmed)]
    name: String,
    #[command(flatten)]
    target: ClusterTarget,
}

pub async fn run(command: EdgeCliCommand, mode: OutputMode) -> Result<(), CliError> {
    match command {
        EdgeCliCommand::Create {
            edge: NamedEdge { name, target },
            replace,
            allow_direct,
            ttl,
        } => {
            let body = CreateEdgeBody {
                name,
                replace,
                allow_direct,
                ttl_secs: Some(ttl.as_secs()),
            };
            let client = client(&target)?;
            print(client.create_edge(&body).await?, mode, report::token);
            report::warn_of_backlog(last_status(&client, &body.name).await.as_ref());
        }
        EdgeCliCommand::Init(args) => init::run(args, mode).await?,
        EdgeCliCommand::List(target) => print(client(&target)?.list_edges().await?, mode, report::list),
        EdgeCliCommand::Status { name, wait, target } => {
            let client = client(&target)?;
            let name = match name {
                Some(name) => name,
                None => only_edge(&client).await?,
            };
            let waited = match wait {
                Some(limit) => tokio::time::timeout(limit, caught_up(&client, &name)).await,
                None => Ok(Ok(())),
            };
            print(client.edge(&name).await?, mode, report::status);
            waited.map_err(|_| {
                CliError::new(
                    Exit::Unavailable,
                    format!("timed out waiting until edge {name} has caught up"),
                )
            })??;
        }
        EdgeCliCommand::Conflicts(edge) => print(
            client(&edge.target)?.edge_conflicts(&edge.name).await?,
            mode,
            report::conflicts,
        ),
        EdgeCliCommand::Replay { edge, device, discard } => {
            let body = node_api::edges::ReplayEdgeBody { device, discard };
            print(
                client(&edge.target)?.replay_edge(&edge.name, &body).await?,
                mode,
                report::replay,
            );
        }
        EdgeCliCommand::Trust(args) => trust::run(args, mode).await?,
        EdgeCliCommand::Revoke(NamedEdge { name, target }) => {
            let client = client(&target)?;
            let before = last_status(&client, &name).await;
            print(client.revoke_edge(&name).await?, mode, report::revocation);
            report::warn_of_backlog(before.as_ref());
        }
        EdgeCliCommand::Delete(NamedEdge { name, target }) => {
            let client = client(&target)?;
            let before = last_status(&client, &name).await;
            client.delete_edge(&name).await?;
            report::warn_of_backlog(before.as_ref());
            mode.print_line(&serde_json::json!({ "deleted": name }), &format!("deleted edge {name}"));
        }
        EdgeCliCommand::Logs(args) => remote::logs(args, mode).await?,
        EdgeCliCommand::Settings(args) => remote::settings(args, mode).await?,
        EdgeCliCommand::Configure(args) => remote::configure(args, mode).await?,
        EdgeCliCommand::Sign(args) => modules::sign(&args)?,
        EdgeCliCommand::Agent(args) => modules::agent(args).await?,
    }
    Ok(())
}

fn print<T>(response: ApiResponse<T>, mode: OutputMode, as_text: fn(&T)) {
    mode.print(&response.raw, || as_text(&response.body));
}

async fn last_status(client: &ApiClient, name: &str) -> Option<EdgeView> {
    let response = tokio::time::timeout(BACKLOG_CHECK_TIMEOUT, client.edge(name)).await;
    Some(response.ok()?.ok()?.body)
}

async fn caught_up(client: &ApiClient, name: &str) -> Result<(), CliError> {
    // The first contact may only be collecting the notifications, with a status from before them.
    await_report(client, name).await?;
    await_report(client, name).await
}

/// Waits for a contact after this call that reports no earlier backlog and no pending changes.
async fn await_report(client: &ApiClient, name: &str) -> Result<(), CliError> {
    let (before, mut first_later) = (client.edge(name).await?.body.last_contact, None);
    client.refresh_edge(name).await?;
    loop {
        tokio::time::sleep(Duration::from_millis(250)).await;
        let edge = client.edge(name).await?.body;
        first_later = first_later.or(edge.last_contact.filter(|at| Some(at) != before.as_ref()));
        let oldest = edge.backlog.and_then(|backlog| backlog.oldest_unsent_at);
        if edge.connected && edge.synchronized && first_later.is_some() && (oldest.is_none() || oldest > first_later) {
            return Ok(());
        }
    }
}

async fn only_edge(client: &ApiClient) -> Result<String, CliError> {
    match &client.list_edges().await?.body.items[..] {
        [only] => Ok(only.name.clone()),
        all => Err(
            CliError::new(Exit::Usage, format!("the tenant has {} edges", all.len()))
                .advise("name one of those that `holdfast edge list` shows"),
        ),
    }
}
