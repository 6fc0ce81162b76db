//! `holdfast destination …`: the state of destinations, test notifications, and the warnings of `cluster status`.

use std::time::Duration;

use clap::Subcommand;
use node_api::health::HealthIssue;
use reqwest::Method;
use serde::Deserialize;
use serde_json::Value;

use super::device::{call, client, display_value, escape, ClusterTarget};
use super::failure::{CliError, Exit};
use super::output::{self, OutputMode};
use super::value_parsers;

const PATH: &str = "/api/v1/destinations";
/// The node's timeout is shorter than the client's, so it returns the failures found so far.
const FAILURES_PATH: &str = "/api/v1/cluster/destination-failures?timeout_ms=2000";
const FAILURES_DEADLINE: Duration = Duration::from_secs(3);

#[derive(Subcommand, Clone, Debug)]
pub enum DestinationCommand {
    /// List the tenant's destinations with their state and last error
    #[command(after_help = "Example:\n  holdfast destination list --dir /tmp/hf")]
    List(ClusterTarget),
    /// Send a test notification
    #[command(after_help = "Example:\n  holdfast destination test pager")]
    Test {
        /// Destination name, as in the nodes' configuration
        #[arg(value_name = "NAME", value_parser = value_parsers::trimmed)]
        name: String,
        #[command(flatten)]
        target: ClusterTarget,
    },
}

/// # Errors
/// The request or the test notification failed.
pub async fn run(command: DestinationCommand, output: OutputMode) -> Result<(), CliError> {
    match command {
        DestinationCommand::List(target) => {
            let response = call(&target, Method::GET, PATH, vec![], None).await?;
            match output {
                OutputMode::Json => output::json(&response.body),
                OutputMode::Table => {
                    let head = ["NAME", "KIND", "FORMAT", "STATE", "LAST ERROR"];
                    let items = response.body["items"].as_array().map_or(&[][..], Vec::as_slice);
                    output::table(&head, items.iter().map(row).collect());
                }
            }
            Ok(())
        }
        DestinationCommand::Test { name, target } => {
            let path = format!("{PATH}/{}/test?timeout_ms=12000", escape(&name));
            let result = call(&target, Method::POST, &path, vec![], None).await?.body;
            let (is_delivered, node) = (result["delivered"] == true, display_value(&result["node"]));
            match output {
                OutputMode::Json => output::json(&result),
                OutputMode::Table if is_delivered => {
                    output::line(&format!("{name} accepted a test notification from node {node}"));
                }
                OutputMode::Table => {}
            }
            if is_delivered {
                return Ok(());
            }
            let message = format!("the test notification from node {node} to {name} failed");
            Err(CliError::new(Exit::Unavailable, message)
                .because(display_value(&result["error"]))
                .advise(format!(
                    "check the receiver, and [destinations.{name}] in the node's configuration"
                )))
        }
    }
}

fn row(destination: &Value) -> Vec<String> {
    let fields = ["name", "kind", "format", "state", "last_error"];
    fields.map(|field| display_value(&destination[field])).into()
}

#[derive(Deserialize)]
struct DestinationFailureItem {
    tenant: String,
    destination: String,
    route: Option<String>,
    error: String,
}

/// One warning per failure. Also returns an empty list if no node responds or the nodes run an older version.
pub async fn warnings(target: &ClusterTarget) -> Vec<HealthIssue> {
    let Ok(client) = client(target) else { return Vec::new() };
    let response = client.with_deadline(FAILURES_DEADLINE).get(FAILURES_PATH).await;
    let body = response.map(|response| response.body).unwrap_or_default();
    let failures = Vec::<DestinationFailureItem>::deserialize(&body["items"]).unwrap_or_default();
    failures.iter().map(warning).collect()
}

fn warning(failure: &DestinationFailureItem) -> HealthIssue {
    let (tenant, name, error) = (&failure.tenant, &failure.destination, &failure.error);
    let (source, list) = match &failure.route {
        Some(route) => (format!("route {route}"), "route"),
        None => ("notifications".to_owned(), "delivery"),
    };
    HealthIssue {
        what: format!("destination {name} is failing for {source} of tenant {tenant}: {error}"),
        advice: format!(
            "`holdfast {list} list --tenant {tenant}` shows the backlog; after a fix, run `holdfast destination test \
             {name} --tenant {tenant}`"
        ),
        ..HealthIssue::default()
    }
}
