//! `holdfast destination …`: the state of destinations, test notifications, and the warnings of `cluster status`.

use std::time::Duration;

use clap::Subcommand;
use node_api::destinations::{DestinationFailureView, DestinationView};
use node_api::health::HealthIssue;
use node_local::access::ClusterAccess;

use super::device::{client, ClusterTarget};
use super::failure::{CliError, Exit};
use super::output::{self, OutputMode};
use super::value_parsers;

/// How long the node waits for the receiver of a test notification.
const TEST_TIMEOUT: Duration = Duration::from_secs(12);
/// The node's timeout is shorter than the client's, so it returns the failures found so far.
const FAILURES_TIMEOUT: Duration = Duration::from_secs(2);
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

pub async fn run(command: DestinationCommand, output: OutputMode) -> Result<(), CliError> {
    match command {
        DestinationCommand::List(target) => {
            let response = client(&target)?.list_destinations().await?;
            output.print(&response.raw, || {
                let head = ["NAME", "KIND", "FORMAT", "STATE", "LAST ERROR"];
                output::table(&head, response.body.items.into_iter().map(row).collect());
            });
            Ok(())
        }
        DestinationCommand::Test { name, target } => {
            let result = client(&target)?.test_destination(&name, TEST_TIMEOUT).await?;
            let (is_delivered, node) = (result.body.delivered, result.body.node);
            match output {
                OutputMode::Json => output::json(&result.raw),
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
                .because(result.body.error.unwrap_or_default())
                .advise(format!(
                    "check the receiver, and [destinations.{name}] in the node's configuration"
                )))
        }
    }
}

fn row(destination: DestinationView) -> Vec<String> {
    vec![
        destination.name,
        destination.kind,
        destination.format.unwrap_or_default(),
        destination.state,
        destination.last_error.unwrap_or_default(),
    ]
}

/// One warning per failure. Also returns an empty list if no node responds or the nodes run an older version.
pub async fn warnings(target: &ClusterAccess) -> Vec<HealthIssue> {
    let Ok(client) = client(target) else { return Vec::new() };
    let client = client.with_deadline(FAILURES_DEADLINE);
    let response = client.list_destination_failures(FAILURES_TIMEOUT).await;
    let failures = response.map(|response| response.body.items).unwrap_or_default();
    failures.iter().map(warning).collect()
}

fn warning(failure: &DestinationFailureView) -> HealthIssue {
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
