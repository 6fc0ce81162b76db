//! `holdfast delivery …`: manages undelivered alarm notifications.

use clap::{Args, Subcommand};
use node_api::deliveries::{DeliveryParams, DeliveryView};
use serde_json::json;

use super::device::{client, ClusterTarget};
use super::failure::CliError;
use super::output::{self, OutputMode};
use super::value_parsers;

#[derive(Args, Clone, Debug)]
pub struct DeliveryArgs {
    /// Delivery id from `holdfast delivery list`, such as 3:pump-7
    #[arg(value_name = "DELIVERY", value_parser = value_parsers::trimmed)]
    id: String,
    #[command(flatten)]
    target: ClusterTarget,
}

#[derive(Subcommand, Clone, Debug)]
pub enum DeliveryCommand {
    /// List pending and dead-lettered notifications
    #[command(after_help = "Example:\n  holdfast delivery list --state dead")]
    List {
        /// Filter by state: waiting or dead [default: both]
        #[arg(long, value_parser = value_parsers::trimmed)]
        state: Option<String>,
        /// Maximum number of results, 1 to 1000
        #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=1000))]
        limit: u32,
        #[command(flatten)]
        target: ClusterTarget,
    },
    /// Retry a dead-lettered notification
    #[command(after_help = "Example:\n  holdfast delivery replay 3:pump-7")]
    Replay(DeliveryArgs),
    /// Delete a dead-lettered notification
    #[command(after_help = "Example:\n  holdfast delivery delete 3:pump-7")]
    Delete(DeliveryArgs),
}

pub async fn run(command: DeliveryCommand, output: OutputMode) -> Result<(), CliError> {
    let (id, outcome) = match command {
        DeliveryCommand::List { state, limit, target } => {
            let params = DeliveryParams {
                state,
                limit: Some(limit.to_string()),
                timeout_ms: None,
            };
            let response = client(&target)?.list_deliveries(params).await?;
            output.print(&response.raw, || {
                let head = ["DELIVERY", "STATE", "RULE", "CHANGE", "TO", "SINCE", "REASON"];
                output::table(&head, response.body.items.into_iter().map(row).collect());
                if response.body.has_more {
                    output::line("more results are available; increase --limit");
                }
            });
            return Ok(());
        }
        DeliveryCommand::Replay(one) => {
            client(&one.target)?.replay_delivery(&one.id).await?;
            (one.id, "is queued for retry")
        }
        DeliveryCommand::Delete(one) => {
            client(&one.target)?.delete_delivery(&one.id).await?;
            (one.id, "is deleted")
        }
    };
    output.print_line(&json!({ "id": id }), &format!("{id} {outcome}"));
    Ok(())
}

fn row(delivery: DeliveryView) -> Vec<String> {
    vec![
        delivery.id,
        delivery.state,
        delivery.rule,
        delivery.change,
        delivery.to,
        delivery.since,
        delivery.reason.unwrap_or_default(),
    ]
}
