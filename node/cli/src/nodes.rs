//! Sends a request to individual nodes: all or one of a local cluster, or the node at each URL.

use std::future::Future;

use clap::Args;
use node_api::client::{ApiClient, ApiResponse, ClientError};
use node_local::directory::ClusterDirectory;
use serde_json::{json, Value};

use super::device::ClusterTarget;
use super::failure::{CliError, Exit};
use super::output::{self, OutputMode};

/// Selects the nodes to query.
#[derive(Args, Clone, Debug)]
pub struct NodeSelection {
    /// Only this node
    #[arg(long, value_name = "ID")]
    pub node: Option<u64>,
    #[command(flatten)]
    pub target: ClusterTarget,
}

/// Name and response of each node.
pub type NodeResponses<T> = Vec<(String, Result<T, CliError>)>;

/// Calls `request` concurrently with a client for each selected node.
///
/// # Errors
/// Fails if the target is invalid. Failures of individual nodes are returned in the list.
pub async fn request_each<T, F>(
    selection: &NodeSelection,
    request: impl Fn(ApiClient) -> F,
) -> Result<NodeResponses<T>, CliError>
where
    F: Future<Output = Result<ApiResponse<T>, ClientError>>,
{
    let requests = clients(selection)?.into_iter().map(|(name, client)| {
        let response = request(client);
        async move { (name, response.await.map(|it| it.body).map_err(CliError::from)) }
    });
    Ok(futures::future::join_all(requests).await)
}

pub fn clients(selection: &NodeSelection) -> Result<Vec<(String, ApiClient)>, CliError> {
    let target = &selection.target;
    if let Some(url) = &target.url {
        if selection.node.is_some() {
            return Err(CliError::new(Exit::Usage, "--node applies only to a local cluster")
                .because(format!("--url or HOLDFAST_URL selects the node at {url}"))
                .advise("omit --node, or specify the cluster's directory with --dir"));
        }
        let client = super::device::client(target)?;
        let each = client.endpoints().iter().map(|endpoint| client.at(endpoint.clone()));
        return Ok(target.urls().into_iter().zip(each).collect());
    }
    let directory = ClusterDirectory::open(&target.dir)?;
    let chosen = match selection.node {
        Some(id) => vec![directory.node(id)?.clone()],
        None => directory.file.nodes.clone(),
    };
    let client = |node: node_local::directory::NodeEntry| {
        let client = node_local::listener_check::client(&directory, [&node], target.token.as_deref())?;
        Ok((node.id.to_string(), client))
    };
    chosen.into_iter().map(client).collect()
}

/// Prints one row per node, then fails if any node failed.
pub fn report<T: serde::Serialize>(
    responses: NodeResponses<T>,
    output: OutputMode,
    columns: &[&str],
    cells: impl Fn(&T) -> Vec<String>,
) -> Result<(), CliError> {
    report_with(responses, output, columns, cells, |items| json!({ "nodes": items }))
}

/// Like [`report`]. `to_json` builds the JSON output from the item of each node.
pub fn report_with<T: serde::Serialize>(
    responses: NodeResponses<T>,
    output: OutputMode,
    columns: &[&str],
    cells: impl Fn(&T) -> Vec<String>,
    to_json: impl FnOnce(Vec<Value>) -> Value,
) -> Result<(), CliError> {
    let mut rows = Vec::new();
    let mut items = Vec::new();
    let mut failures: Vec<(String, CliError)> = Vec::new();
    for (node, response) in responses {
        match response {
            Ok(response) => {
                rows.push(std::iter::once(node.clone()).chain(cells(&response)).collect());
                let mut item = json!(response);
                if let Value::Object(members) = &mut item {
                    members.insert("node".to_owned(), name(&node));
                }
                items.push(item);
            }
            Err(failure) => {
                items.push(failure_item(&node, &failure));
                failures.push((node, failure));
            }
        }
    }
    match output {
        OutputMode::Json => output::json(&to_json(items)),
        OutputMode::Table if rows.is_empty() => {}
        OutputMode::Table => output::table(columns, rows),
    }
    let Some((node, first)) = failures.first().cloned() else {
        return Ok(());
    };
    if failures.len() == 1 {
        let message = format!("node {node}: {}", first.message);
        return Err(CliError { message, ..first });
    }
    let reasons: Vec<String> = failures
        .iter()
        .map(|(node, failure)| {
            format!(
                "node {node}: {} ({})",
                failure.message,
                failure.cause.replace('\n', "; ")
            )
        })
        .collect();
    Err(
        CliError::new(first.exit, format!("the request failed on {} nodes", failures.len()))
            .because(reasons.join("\n"))
            .advise(first.advice),
    )
}

pub fn failure_item(node: &str, failure: &CliError) -> Value {
    json!({ "node": name(node), "error": failure.message, "why": failure.cause })
}

/// A node's id as a number, or its address as a string.
pub fn name(node: &str) -> Value {
    node.parse::<u64>().map_or_else(|_| node.into(), Value::from)
}
