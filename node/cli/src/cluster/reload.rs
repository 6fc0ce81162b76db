//! `cluster reload`: makes every node reload its configuration, as on SIGHUP, and prints the result of each.

use std::collections::{BTreeMap, BTreeSet};

use node_api::client::{ApiClient, ClientError};
use node_api::node::{ClusterReloadView, ConfigChangeView, NodeReloadView, ReloadOutcome, ReloadView};
use node_config::keys::shortens_retention;
use node_local::direct;
use node_local::up::finish_token_rotation;
use serde_json::json;

use crate::device::client;
use crate::failure::{CliError, Exit};
use crate::nodes::{self, NodeSelection};
use crate::output::{self, OutputMode};

pub async fn reload(reach: NodeSelection, output: OutputMode) -> Result<(), CliError> {
    let client = client(&reach.target)?;
    let view = match reload_over_peer_network(&client, reach.node).await {
        Ok(view) => view,
        Err(error) if error.is_problem("node-not-found") => {
            return Err(CliError {
                exit: Exit::Usage,
                ..error.into()
            })
        }
        Err(error) => return report_failure(&reach, error.into(), output),
    };
    let was_reached = |view: &NodeReloadView| matches!(view.result, ReloadOutcome::Reloaded | ReloadOutcome::Rejected);
    let url = Some(reach.target.urls()).filter(|urls| urls.len() == 1 && reach.node.is_none());
    let url = url.and_then(|mut urls| urls.pop());
    let (mut views, mut direct) = (view.nodes, BTreeMap::new());
    if url.is_some() {
        views.sort_by_key(|it| it.node != view.answered_by);
        direct.insert(view.answered_by, client.clone());
    } else if !views.iter().all(was_reached) {
        direct = direct::clients(&client, client.endpoints()).await;
    }
    // Scripts for older versions reload each node at its own address, and rely on the exit code.
    let (skipped, views): (Vec<_>, Vec<_>) = views
        .into_iter()
        .partition(|it| url.is_some() && it.result == ReloadOutcome::Unsupported && it.node != view.answered_by);
    let skipped: Vec<u64> = skipped.iter().map(|it| it.node).collect();
    if !skipped.is_empty() {
        let names = Vec::from_iter(skipped.iter().map(|id| format!("node {id}"))).join(", ");
        output::warn(&format!(
            "warning: not reloaded: {names}. An older version reloads only at its own address; list the address of \
             every node in --url, or run `systemctl reload holdfast` on each host"
        ));
    }
    let direct = &direct;
    let complete = |view: NodeReloadView| async move {
        let result = match direct.get(&view.node).filter(|_| !was_reached(&view)) {
            Some(node) => node.reload_node().await.map(|it| it.body).map_err(CliError::from),
            None => to_result(view.clone()),
        };
        (view.node.to_string(), result)
    };
    let ids: Vec<u64> = views.iter().map(|view| view.node).collect();
    let responses = futures::future::join_all(views.into_iter().map(complete)).await;
    if responses.is_empty() {
        let exit = if reach.node.is_some() {
            Exit::Usage
        } else {
            Exit::Unavailable
        };
        return Err(CliError::new(exit, "no node was reloaded").advise("`holdfast status` shows the nodes"));
    }
    if reach.target.url.is_none() {
        finish_token_rotation(&reach.target.dir).await?;
    }
    warn_of_shorter_retention(responses.iter().filter_map(|(_, result)| result.as_ref().ok()));
    let is_complete = skipped.is_empty() && responses.iter().all(|(_, result)| result.is_ok());
    let columns = ["node", "changed", "needs a restart"];
    nodes::report_with(responses, output, &columns, cells, |mut items| {
        for (item, id) in items.iter_mut().zip(ids) {
            if let Some(url) = url.as_ref().filter(|_| id == view.answered_by) {
                item["node"] = json!(url);
            }
            item["id"] = json!(id);
        }
        json!({ "nodes": items, "complete": is_complete, "skipped": skipped })
    })
}

/// A node of an older version forwards no reload, so all members are then reported as unsupported.
async fn reload_over_peer_network(client: &ApiClient, only: Option<u64>) -> Result<ClusterReloadView, ClientError> {
    match client.reload_cluster(only).await {
        Err(error) if error.status() == Some(404) && !error.is_problem("node-not-found") => {}
        response => return Ok(response?.body),
    }
    let view = client.cluster().await?.body;
    let reason = format!(
        "node {} runs an older version, which does not reload other nodes",
        view.answered_by
    );
    let members = view.nodes.iter().filter(|node| only.is_none_or(|id| id == node.id));
    let nodes = members.map(|node| NodeReloadView::failed(node.id, ReloadOutcome::Unsupported, reason.clone()));
    Ok(ClusterReloadView {
        complete: false,
        answered_by: view.answered_by,
        nodes: nodes.collect(),
    })
}

/// The request itself failed, so the JSON output has the error for each node or address that the command knows.
fn report_failure(reach: &NodeSelection, error: CliError, output: OutputMode) -> Result<(), CliError> {
    if output == OutputMode::Json {
        let addressed = nodes::clients(reach).unwrap_or_default().into_iter();
        let items = addressed.map(|(name, _)| nodes::failure_item(&name, &error));
        output::json(&json!({ "nodes": Vec::from_iter(items), "complete": false, "skipped": [] }));
    }
    Err(error)
}

fn warn_of_shorter_retention<'a>(views: impl Iterator<Item = &'a ReloadView>) {
    let changes = views.flat_map(|view| view.changed.iter().chain(&view.needs_restart));
    let shortened = changes.filter(|it| shortens_retention(&it.key, &it.from, &it.to));
    for (key, from, to) in BTreeSet::from_iter(shortened.map(|it| (&it.key, &it.from, &it.to))) {
        output::warn(&format!(
            "warning: {key} falls from {from} to {to}. Data beyond it is deleted as soon as all nodes use it; to stop \
             that, restore {from} in the files and reload again"
        ));
    }
}

fn cells(view: &ReloadView) -> Vec<String> {
    vec![format_changes(&view.changed), format_changes(&view.needs_restart)]
}

fn to_result(
    NodeReloadView {
        result,
        error,
        changed,
        needs_restart,
        ..
    }: NodeReloadView,
) -> Result<ReloadView, CliError> {
    let (exit, summary, advice) = match result {
        ReloadOutcome::Reloaded => return Ok(ReloadView { changed, needs_restart }),
        ReloadOutcome::Rejected => (
            Exit::BadInput,
            "not reloaded, because its configuration is invalid",
            "fix the file and reload again",
        ),
        ReloadOutcome::Unreachable => (
            Exit::Unavailable,
            "not reloaded",
            "a stopped node reads its file when it starts; otherwise reload again, or select the other nodes with --node",
        ),
        ReloadOutcome::Unknown => (
            Exit::Unavailable,
            "the outcome of the reload is unknown",
            "see `holdfast status`, and reload again",
        ),
        ReloadOutcome::Unsupported => (
            Exit::Unavailable,
            "not reloaded",
            "add its address to --url, or run `systemctl reload holdfast` on its host",
        ),
    };
    Err(CliError::new(exit, summary)
        .because(error.unwrap_or_default())
        .advise(advice))
}

fn format_changes(changes: &[ConfigChangeView]) -> String {
    let lines = changes
        .iter()
        .map(|change| format!("{}: {} → {}", change.key, change.from, change.to));
    let lines: Vec<String> = lines.collect();
    if lines.is_empty() {
        "nothing".to_owned()
    } else {
        lines.join("\n")
    }
}
