//! `holdfast group …`: manages consumer groups, their offsets and their lag.

use clap::{Args, Subcommand};
use node_api::consumer_groups::{CursorView, GroupView, OffsetResetBody};
use serde_json::json;

use super::device::{client, ClusterTarget};
use super::failure::CliError;
use super::feed::FeedTopicArg;
use super::output::{self, OutputMode};
use super::value_parsers;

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

pub async fn run(command: GroupCommand, output: OutputMode) -> Result<(), CliError> {
    let group = match command {
        GroupCommand::List(target) => {
            let groups = client(&target)?.list_consumer_groups().await?;
            output.print(&groups.raw, || {
                let rows = groups.body.items.iter().map(group_row);
                output::table(&["GROUP", "LAST SEEN", "LAG"], rows.collect());
            });
            return Ok(());
        }
        GroupCommand::Delete(one) => {
            client(&one.target)?.delete_consumer_group(&one.name).await?;
            output.print_line(
                &json!({ "deleted": one.name }),
                &format!("group {} is deleted", one.name),
            );
            return Ok(());
        }
        GroupCommand::Show(one) => client(&one.target)?.get_consumer_group(&one.name).await?,
        GroupCommand::Reset { one, to, topic } => {
            let offsets = OffsetResetBody {
                to: Some(to),
                topics: topic.map(|topic| vec![topic.name().to_owned()]),
                ..OffsetResetBody::default()
            };
            client(&one.target)?.reset_consumer_group(&one.name, &offsets).await?
        }
    };
    output.print(&group.raw, || {
        let rows = group.body.cursors.iter().map(cursor_row);
        output::table(&["TOPIC", "SHARD", "NEXT OFFSET", "LAG"], rows.collect());
    });
    Ok(())
}

/// Formats a lag in records, which is unknown if a shard did not respond.
pub(super) fn format_lag(records: Option<u64>) -> String {
    records.map_or_else(|| "?".to_owned(), |records| records.to_string())
}

fn group_row(group: &GroupView) -> Vec<String> {
    vec![group.name.clone(), group.at.clone(), format_lag(group.lag())]
}

fn cursor_row(cursor: &CursorView) -> Vec<String> {
    vec![
        cursor.topic.clone(),
        cursor.shard.to_string(),
        cursor.next.to_string(),
        format_lag(cursor.behind),
    ]
}
