//! `holdfast group …`: manages consumer groups, their offsets and their lag.

use clap::{Args, Subcommand};
use reqwest::Method;
use serde_json::{json, Value};

use super::device::{call, escape, ClusterTarget, JSON};
use super::failure::CliError;
use super::feed::FeedTopicArg;
use super::output::{self, OutputMode};
use super::value_parsers;

const PATH: &str = "/api/v1/groups";

#[derive(Subcommand, Clone, Debug)]
pub enum GroupCommand {
    /// List consumer groups with their lag in records
    #[command(after_help = "Example:\n  holdfast group list --dir /tmp/hf")]
    List(ClusterTarget),
    /// Show a group's offset and lag for each shard
    #[command(after_help = "Example:\n  holdfast group show billing --dir /tmp/hf")]
    Show(ConsumerGroupArgs),
    /// Reset a group's offsets, or create a group; stop its Kafka consumers first
    #[command(
        after_help = "Examples:\n  holdfast group reset billing --to oldest --dir /tmp/hf\n  holdfast group reset \
             billing --to 2026-03-01T08:00:00Z --topic telemetry"
    )]
    Reset {
        #[command(flatten)]
        one: ConsumerGroupArgs,
        /// New position: oldest, end, or a time
        #[arg(long, value_name = "WHERE", value_parser = value_parsers::trimmed)]
        to: String,
        /// Only this topic [default: those that the group has read]
        #[arg(long, value_enum)]
        topic: Option<FeedTopicArg>,
    },
    /// Delete a group and its offsets; stop its Kafka consumers first
    #[command(after_help = "Example:\n  holdfast group delete billing --dir /tmp/hf")]
    Delete(ConsumerGroupArgs),
}

#[derive(Args, Clone, Debug)]
pub struct ConsumerGroupArgs {
    /// Consumer group name
    #[arg(value_name = "GROUP", value_parser = value_parsers::trimmed)]
    name: String,
    #[command(flatten)]
    target: ClusterTarget,
}

impl ConsumerGroupArgs {
    async fn request(&self, method: Method, suffix: &str, body: Option<Value>) -> Result<Value, CliError> {
        let path = format!("{PATH}/{}{suffix}", escape(&self.name));
        let body = body.map(|body| (JSON, body));
        Ok(call(&self.target, method, &path, vec![], body).await?.body)
    }
}

/// # Errors
/// Returns the failure with its exit code.
pub async fn run(command: GroupCommand, output: OutputMode) -> Result<(), CliError> {
    let shown = match command {
        GroupCommand::List(target) => {
            let body = call(&target, Method::GET, PATH, vec![], None).await?.body;
            match output {
                OutputMode::Json => output::json(&body),
                OutputMode::Table => output::table(&["GROUP", "LAST SEEN", "BEHIND"], groups(&body)),
            }
            return Ok(());
        }
        GroupCommand::Delete(one) => {
            one.request(Method::DELETE, "", None).await?;
            match output {
                OutputMode::Json => output::json(&json!({ "deleted": one.name })),
                OutputMode::Table => output::line(&format!("group {} is deleted", one.name)),
            }
            return Ok(());
        }
        GroupCommand::Show(one) => one.request(Method::GET, "", None).await?,
        GroupCommand::Reset { one, to, topic } => {
            let mut body = json!({ "to": to });
            if let Some(topic) = topic {
                body["topics"] = json!([topic.name()]);
            }
            one.request(Method::POST, "/cursors", Some(body)).await?
        }
    };
    match output {
        OutputMode::Json => output::json(&shown),
        OutputMode::Table => output::table(&["TOPIC", "SHARD", "NEXT", "BEHIND"], cursors(&shown)),
    }
    Ok(())
}

fn list<'a>(body: &'a Value, name: &str) -> &'a [Value] {
    body[name].as_array().map_or(&[], Vec::as_slice)
}

fn lag(cursor: &Value) -> Option<u64> {
    cursor["behind"].as_u64()
}

fn groups(body: &Value) -> Vec<Vec<String>> {
    let row = |group: &Value| {
        let cursors = list(group, "cursors").iter().map(lag);
        let lag_records = cursors
            .sum::<Option<u64>>()
            .map_or("?".to_owned(), |records| records.to_string());
        let text = |name: &str| group[name].as_str().unwrap_or_default().to_owned();
        vec![text("name"), text("at"), lag_records]
    };
    list(body, "items").iter().map(row).collect()
}

fn cursors(group: &Value) -> Vec<Vec<String>> {
    let row = |cursor: &Value| {
        let lag_records = lag(cursor).map_or("?".to_owned(), |records| records.to_string());
        let topic = cursor["topic"].as_str().unwrap_or_default().to_owned();
        vec![
            topic,
            cursor["shard"].to_string(),
            cursor["next"].to_string(),
            lag_records,
        ]
    };
    list(group, "cursors").iter().map(row).collect()
}
