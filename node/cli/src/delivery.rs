//! `holdfast delivery …`: notices of alarms that did not arrive.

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
    /// As `holdfast delivery list` shows it: 3:pump-7
    #[arg(value_name = "DELIVERY", value_parser = value_parsers::trimmed)]
    id: String,
    #[command(flatten)]
    target: ClusterTarget,
}

#[derive(Subcommand, Clone, Debug)]
pub enum DeliveryCommand {
    /// List notices that wait, and those that nobody took
    #[command(after_help = "Example:\n  holdfast delivery list --state dead")]
    List {
        /// waiting or dead. Default: both
        #[arg(long, value_parser = value_parsers::trimmed)]
        state: Option<String>,
        /// At most so many, 1..=1000
        #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=1000))]
        limit: u32,
        #[command(flatten)]
        target: ClusterTarget,
    },
    /// Try a dead notice again
    #[command(after_help = "Example:\n  holdfast delivery replay 3:pump-7")]
    Replay(DeliveryArgs),
    /// Forget a dead notice
    #[command(after_help = "Example:\n  holdfast delivery delete 3:pump-7")]
    Delete(DeliveryArgs),
}

/// # Errors
/// What went wrong, with its exit code.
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
                        output::line("there are more; --limit shows them");
                    }
                }
            }
            return Ok(());
        }
        DeliveryCommand::Replay(one) => (one, Method::POST, "/replay", "is tried again"),
        DeliveryCommand::Delete(one) => (one, Method::DELETE, "", "is forgotten"),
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
