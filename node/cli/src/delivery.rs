//! `holdfast delivery …`: manages undelivered alarm notifications.

use clap::{Args, Subcommand};
use reqwest::Method;
use serde_json::{json, Value};

use super::device::{call, display_value, escape, query, ClusterTarget};
use super::failure::CliError;
use super::output::{self, OutputMode};
use super::value_parsers;

const PATH: &str = "/api/v1/deliveries";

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
        /// Maximum number of results, 1..=1000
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

/// # Errors
/// Returns the failure with its exit code.
pub async fn run(command: DeliveryCommand, output: OutputMode) -> Result<(), CliError> {
    let (one, method, suffix, done) = match command {
        DeliveryCommand::List { state, limit, target } => {
            let query = query(&[("state", state), ("limit", Some(limit.to_string()))]);
            let response = call(&target, Method::GET, &format!("{PATH}{query}"), vec![], None).await?;
            match output {
                OutputMode::Json => output::json(&response.body),
                OutputMode::Table => {
                    let head = ["DELIVERY", "STATE", "RULE", "CHANGE", "TO", "SINCE", "REASON"];
                    let items = response.body["items"].as_array().map_or(&[][..], Vec::as_slice);
                    output::table(&head, items.iter().map(row).collect());
                    if response.body["has_more"] == true {
                        output::line("more results are available; increase --limit");
                    }
                }
            }
            return Ok(());
        }
        DeliveryCommand::Replay(one) => (one, Method::POST, "/replay", "is queued for retry"),
        DeliveryCommand::Delete(one) => (one, Method::DELETE, "", "is deleted"),
    };
    let path = format!("{PATH}/{}{suffix}", escape(&one.id));
    call(&one.target, method, &path, vec![], None).await?;
    match output {
        OutputMode::Json => output::json(&json!({ "id": one.id })),
        OutputMode::Table => output::line(&format!("{} {done}", one.id)),
    }
    Ok(())
}

fn row(notification: &Value) -> Vec<String> {
    let fields = ["id", "state", "rule", "change", "to", "since", "reason"];
    fields.map(|field| display_value(&notification[field])).into()
}
