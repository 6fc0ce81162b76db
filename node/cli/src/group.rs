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
                output::table(&["GROUP", "LAST SEEN", "LAG", "EXPIRED"], rows.collect());
            });
            for warning in groups.body.items.iter().filter_map(expiry_warning) {
                output::warning(&warning);
            }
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
        output::table(&["TOPIC", "SHARD", "NEXT OFFSET", "LAG", "EXPIRED"], rows.collect());
    });
    if let Some(warning) = expiry_warning(&group.body) {
        output::warning(&warning);
    }
    Ok(())
}

/// Formats a lag in records, which is unknown if a shard did not respond.
pub(super) fn format_lag(records: Option<u64>) -> String {
    records.map_or_else(|| "?".to_owned(), |records| records.to_string())
}

fn expiry_warning(group: &GroupView) -> Option<String> {
    let expired: u64 = group.cursors.iter().filter_map(|cursor| cursor.expired).sum();
    // In a restored cluster, this count is the cap for a gap in the offsets.
    let is_capped = group
        .cursors
        .iter()
        .any(|it| it.expired == Some(cluster::api::FEED_GAP_MIN));
    let count = if is_capped {
        "an unknown number of".to_owned()
    } else {
        expired.to_string()
    };
    (expired > 0).then(|| {
        format!(
            "retention deleted {count} records before group {} read them",
            group.name
        )
    })
}

fn group_row(group: &GroupView) -> Vec<String> {
    vec![
        group.name.clone(),
        group.at.clone(),
        format_lag(group.lag()),
        format_lag(group.expired()),
    ]
}

fn cursor_row(cursor: &CursorView) -> Vec<String> {
    vec![
        cursor.topic.clone(),
        cursor.shard.to_string(),
        cursor.next.to_string(),
        format_lag(cursor.behind),
        format_lag(cursor.expired),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expired_records_are_shown_apart_from_the_lag() {
        for (expired, cell, has_warning) in [(Some(7), "7", true), (Some(0), "0", false), (None, "?", false)] {
            let cursor = json!({ "topic": "telemetry", "shard": 0, "next": 3, "behind": 9, "expired": expired });
            let group = json!({ "name": "billing", "at": "T", "cursors": [cursor] });
            let group: GroupView = serde_json::from_value(group).unwrap();
            assert_eq!(group_row(&group), ["billing", "T", "9", cell]);
            assert_eq!(cursor_row(&group.cursors[0]), ["telemetry", "0", "3", "9", cell]);
            assert_eq!(expiry_warning(&group).is_some(), has_warning);
        }
    }
}
