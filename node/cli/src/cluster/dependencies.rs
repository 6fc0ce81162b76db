//! `cluster dependencies`, and the health issues that `status` takes from the same probes.

use std::time::Duration;

use actors::level::Level;
use node_api::dependencies::{DependencyState, DependencyView};
use node_api::health::{HealthIssue, NodeRow};
use node_local::access::ClusterAccess;

use crate::device::client;
use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode};

/// Long enough for the probe of a hung dependency to time out.
pub const PROBE_DEADLINE: Duration = Duration::from_secs(30);
const STATUS_DEADLINE: Duration = Duration::from_secs(4);

pub async fn probe(target: &ClusterAccess, output: OutputMode) -> Result<(), CliError> {
    let response = client(target)?.probe_dependencies(PROBE_DEADLINE).await?;
    let list = &response.body;
    output.print(&response.raw, || {
        let row =
            |node: u64, cells: [&str; 3]| [node.to_string()].into_iter().chain(cells.map(str::to_owned)).collect();
        let known = |it: &DependencyView| row(it.node, [it.dependency.name(), it.state.name(), &it.detail]);
        let missing = |node: &u64| {
            row(
                *node,
                ["-", "unknown", "the node is unavailable or runs an older version"],
            )
        };
        let rows: Vec<Vec<String>> = list
            .items
            .iter()
            .map(known)
            .chain(list.unavailable.iter().map(missing))
            .collect();
        if rows.is_empty() {
            return output::line("no node uses a KMS, an identity provider or an object store");
        }
        output::wrapped_table(&["node", "dependency", "state", "detail"], rows);
    });
    if list.unavailable.is_empty() && list.items.iter().all(|it| it.state <= DependencyState::Warning) {
        return Ok(());
    }
    Err(CliError::new(Exit::Unavailable, "not every probe succeeded").advise("see docs/operate/dependency-probes.md"))
}

/// Does not repeat that a node is down or runs an older version.
pub async fn health_issues(target: &ClusterAccess, nodes: &[NodeRow]) -> Vec<HealthIssue> {
    let should_report = |it: &NodeRow| (it.state == "up" || it.is_drained()) && it.level >= Some(Level::PROBES.0);
    let Some(client) = client(target).ok().filter(|_| nodes.iter().any(should_report)) else {
        return Vec::new();
    };
    match client.probe_dependencies(STATUS_DEADLINE).await {
        Ok(response) => {
            let mut list = response.body;
            list.unavailable
                .retain(|id| nodes.iter().any(|it| it.id == *id && should_report(it)));
            list.health_issues()
        }
        Err(error) if error.status() == Some(404) => Vec::new(),
        Err(error) => vec![HealthIssue {
            what: format!(
                "failed to read the dependency probes: {}",
                CliError::from(error).message
            ),
            advice: "run `holdfast cluster dependencies`".to_owned(),
            ..HealthIssue::default()
        }],
    }
}
