//! `edge logs`, `edge settings` and `edge configure`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use actors::wire::duration;
use clap::{ArgGroup, Args};
use node_api::client::ApiClient;
use node_api::edge_settings::{EdgeSettingsBody, EdgeSettingsView, LOG_LINES_DEFAULT};
use node_api::query::{DeviceListItems, DeviceListParams};
use serde_json::{json, Value};

use super::only_edge;
use crate::device::{client, ClusterTarget};
use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode};
use crate::value_parsers;

/// Upstream waits 30 s for the edge.
const LOG_TIMEOUT: Duration = Duration::from_secs(45);
const WAIT_INTERVAL: Duration = Duration::from_millis(500);
/// The edges that one query of `--where` names.
const EDGES_PER_QUERY: usize = 20;

#[derive(Args, Clone, Debug)]
pub struct EdgeLogsArgs {
    /// Name of the edge; optional if there is only one
    #[arg(value_name = "NAME", value_parser = value_parsers::trimmed)]
    name: Option<String>,
    /// Print the output of this module instead of the node's log
    #[arg(long, value_name = "MODULE", value_parser = value_parsers::trimmed)]
    module: Option<String>,
    /// Print the log of the module agent
    #[arg(long, conflicts_with_all = ["module", "previous"])]
    agent: bool,
    /// Print what the node wrote before its last start, or the module before its last failure
    #[arg(long)]
    previous: bool,
    /// Number of lines, at most 1000 and 48 KiB
    #[arg(long, value_name = "N", default_value_t = LOG_LINES_DEFAULT)]
    lines: usize,
    #[command(flatten)]
    target: ClusterTarget,
}

#[derive(Args, Clone, Debug)]
pub struct EdgeSettingsArgs {
    /// Name of the edge; optional if there is only one
    #[arg(value_name = "NAME", value_parser = value_parsers::trimmed)]
    name: Option<String>,
    #[command(flatten)]
    target: ClusterTarget,
}

#[derive(Args, Clone, Debug)]
#[command(group = ArgGroup::new("edges").required(true).args(["names", "all", "condition"]))]
#[command(group = ArgGroup::new("changes").required(true).multiple(true).args(["set", "unset"]))]
pub struct EdgeConfigureArgs {
    /// Names of the edges
    #[arg(value_name = "NAME", value_parser = value_parsers::trimmed)]
    names: Vec<String>,
    /// All edges of the tenant that are not revoked
    #[arg(long)]
    all: bool,
    /// Those of them whose own device matches this condition, such as "tags.link = 'lte'"
    #[arg(long = "where", value_name = "CONDITION")]
    condition: Option<String>,
    /// Set buffer_bytes, rate_bytes, offline_max, high, low or local; may be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<String>,
    /// Return a key to the value in the edge's file; may be repeated
    #[arg(long, value_name = "KEY", value_parser = value_parsers::trimmed)]
    unset: Vec<String>,
    /// How long an edge watches a lower rate or a smaller buffer, and reverts it if it fails; 5s to 1h
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = duration::parse)]
    trial: Duration,
    /// Skip the trial, and accept a condition for low or local that may select all telemetry
    #[arg(long)]
    force: bool,
    /// Wait up to this long until the edges have applied the change
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    wait: Option<Duration>,
    #[command(flatten)]
    target: ClusterTarget,
}

pub async fn logs(args: EdgeLogsArgs, mode: OutputMode) -> Result<(), CliError> {
    let client = client(&args.target)?.with_deadline(LOG_TIMEOUT);
    let name = match args.name {
        Some(name) => name,
        None => only_edge(&client).await?,
    };
    let filters = [
        ("module", args.module),
        ("agent", args.agent.then(|| "true".to_owned())),
        ("previous", args.previous.then(|| "true".to_owned())),
        ("lines", Some(args.lines.to_string())),
    ];
    super::print(client.edge_logs(&name, &filters).await?, mode, |log| {
        log.lines.iter().for_each(|line| output::line(line));
        if log.lines.is_empty() {
            output::warn("the log is empty");
        }
    });
    Ok(())
}

pub async fn settings(args: EdgeSettingsArgs, mode: OutputMode) -> Result<(), CliError> {
    let client = client(&args.target)?;
    let name = match args.name {
        Some(name) => name,
        None => only_edge(&client).await?,
    };
    let settings = client.edge(&name).await?.body.settings;
    mode.print(&json!(settings), || {
        let Some(settings) = &settings else {
            return output::line("the edge has not reported its settings, and none are stored upstream");
        };
        output::line(&format!("state: {}", describe(settings)));
        let rows = settings.items.iter().cloned().map(|it| {
            let cells = [Some(it.key), it.value, it.source, it.requested];
            cells.map(|cell| cell.unwrap_or_else(|| "-".to_owned())).to_vec()
        });
        output::wrapped_table(&["key", "in effect", "source", "requested"], rows.collect());
    });
    Ok(())
}

pub async fn configure(args: EdgeConfigureArgs, mode: OutputMode) -> Result<(), CliError> {
    let body = EdgeSettingsBody {
        values: values(&args)?,
        trial_secs: Some(args.trial.as_secs()),
        force: args.force,
    };
    let client = client(&args.target)?;
    let names = select(&client, &args).await?;
    let mut states = BTreeMap::new();
    for name in &names {
        let changed = client.configure_edge(name, &body).await.map_err(CliError::from);
        if changed.is_err() && !states.is_empty() {
            output::warn(&format!(
                "changed the {} edges before {name}, of {}; the command is safe to repeat",
                states.len(),
                names.len()
            ));
        }
        states.insert(name.clone(), changed?.body);
    }
    let waited = match args.wait {
        Some(limit) => tokio::time::timeout(limit, await_delivery(&client, &mut states))
            .await
            .ok(),
        None => None,
    };
    mode.print(&json!({ "edges": states }), || {
        let rows = states.iter().map(|(name, it)| vec![name.clone(), describe(it)]);
        output::wrapped_table(&["edge", "settings"], rows.collect());
    });
    waited.transpose()?;
    match states.values().filter(|it| it.state != "applied").count() {
        count @ 1.. if args.wait.is_some() => Err(CliError::new(
            Exit::Unavailable,
            format!("{count} of {} edges have not applied the change", states.len()),
        )
        .advise("the change stays stored; `holdfast edge settings NAME` shows its state")),
        _ => Ok(()),
    }
}

pub fn describe(settings: &EdgeSettingsView) -> String {
    match &settings.reason {
        Some(reason) => format!("{}: {reason}", settings.state),
        None if settings.on_trial => format!("{}, on trial", settings.state),
        None => settings.state.clone(),
    }
}

fn values(args: &EdgeConfigureArgs) -> Result<BTreeMap<String, Value>, CliError> {
    let mut values = BTreeMap::from_iter(args.unset.iter().map(|key| (key.clone(), Value::Null)));
    for pair in &args.set {
        let (key, value) = pair.split_once('=').ok_or_else(|| {
            CliError::new(Exit::Usage, format!("--set {pair:?} has no value"))
                .advise("write KEY=VALUE, such as rate_bytes=64KiB")
        })?;
        if values.insert(key.trim().to_owned(), value.into()).is_some() {
            return Err(CliError::new(Exit::Usage, format!("the key {key:?} is given twice")));
        }
    }
    Ok(values)
}

/// Fails before any change if a name is unknown, or if no edge is selected.
async fn select(client: &ApiClient, args: &EdgeConfigureArgs) -> Result<BTreeSet<String>, CliError> {
    let edges = client.list_edges().await?.body.items;
    if let Some(unknown) = args
        .names
        .iter()
        .find(|name| edges.iter().all(|edge| edge.name != **name))
    {
        return Err(CliError::new(Exit::BadInput, format!("there is no edge {unknown:?}"))
            .advise("`holdfast edge list` shows the edges"));
    }
    let active = edges.into_iter().filter(|edge| edge.state != "revoked");
    let active = Vec::from_iter(active.map(|edge| edge.name));
    let selected = match &args.condition {
        Some(condition) => matching(client, &active, condition).await?,
        None if args.all => BTreeSet::from_iter(active),
        None => args.names.iter().cloned().collect(),
    };
    if selected.is_empty() {
        return Err(CliError::new(
            Exit::BadInput,
            "no edge is selected, so nothing was changed",
        ));
    }
    Ok(selected)
}

async fn matching(client: &ApiClient, names: &[String], condition: &str) -> Result<BTreeSet<String>, CliError> {
    let mut found = BTreeSet::new();
    for names in names.chunks(EDGES_PER_QUERY) {
        let params = DeviceListParams {
            condition: Some(format!("({condition}) AND id IN ('{}')", names.join("', '"))),
            ..DeviceListParams::default()
        };
        if let DeviceListItems::Devices(devices) = client.list_devices(params, 1_000).await?.body.items {
            found.extend(
                devices
                    .into_iter()
                    .map(|device| device.id)
                    .filter(|id| names.contains(id)),
            );
        }
    }
    Ok(found)
}

async fn await_delivery(client: &ApiClient, states: &mut BTreeMap<String, EdgeSettingsView>) -> Result<(), CliError> {
    while states.values().any(|it| it.state == "pending") {
        tokio::time::sleep(WAIT_INTERVAL).await;
        for edge in client.list_edges().await?.body.items {
            if let Some((known, current)) = states.get_mut(&edge.name).zip(edge.settings) {
                *known = current;
            }
        }
    }
    Ok(())
}
