//! `cluster reload`: makes every running node reload its configuration, as on SIGHUP, and prints the changes.

use node_api::node::ConfigChangeView;
use node_local::up::finish_token_rotation;

use crate::failure::CliError;
use crate::nodes::{self, NodeSelection};
use crate::output::OutputMode;

pub async fn reload(reach: NodeSelection, output: OutputMode) -> Result<(), CliError> {
    let responses = nodes::request_each(&reach, |client| async move { client.reload_node().await }).await?;
    if reach.target.url.is_none() {
        finish_token_rotation(&reach.target.dir).await?;
    }
    nodes::report(responses, output, &["node", "changed", "needs a restart"], |view| {
        vec![format_changes(&view.changed), format_changes(&view.needs_restart)]
    })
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
