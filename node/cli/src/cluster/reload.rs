//! `cluster reload`: makes every running node reload its configuration, as on SIGHUP, and prints the changes.

use std::path::Path;

use node_api::client::ApiRequest;
use reqwest::Method;
use serde_json::Value;

use super::{view, ClusterDirectory};
use crate::failure::CliError;
use crate::nodes::{self, NodeSelection};
use crate::output::OutputMode;

/// # Errors
/// Fails if a node rejects its configuration (65) or does not respond (69).
pub async fn reload(reach: NodeSelection, output: OutputMode) -> Result<(), CliError> {
    let responses = nodes::request_each(&reach, &Method::POST, || ApiRequest {
        path: "/api/v1/node/reload",
        ..ApiRequest::default()
    })
    .await?;
    if reach.target.url.is_none() {
        finish_token_rotation(&reach.target.dir).await?;
    }
    nodes::report(responses, output, &["node", "changed", "needs a restart"], |view| {
        ["changed", "needs_restart"]
            .map(|list| format_changes(&view[list]))
            .to_vec()
    })
}

/// Removes the previous operator token from `cluster.json` once all nodes accept the new one.
pub(super) async fn finish_token_rotation(dir: &Path) -> Result<(), CliError> {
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

fn format_changes(changes: &Value) -> String {
    let text = |change: &Value, key: &str| change[key].as_str().unwrap_or_default().to_owned();
    let changes = changes.as_array().map(Vec::as_slice).unwrap_or_default();
    let lines = changes.iter().map(|change| {
        format!(
            "{}: {} → {}",
            text(change, "key"),
            text(change, "from"),
            text(change, "to")
        )
    });
    let lines: Vec<String> = lines.collect();
    match lines.is_empty() {
        true => "nothing".to_owned(),
        false => lines.join("\n"),
    }
}
