//! `holdfast feed …`: reads the ordered feeds of telemetry and device changes.

use actors::id::ShardMap;
use clap::{Args, Subcommand, ValueEnum};
use futures::stream::FuturesUnordered;
use futures::StreamExt as _;
use node_api::feeds::{FeedParams, FeedPartView};
use serde_json::Value;

use super::device::{client, format_event, ClusterTarget};
use super::failure::{CliError, Exit};
use super::output::{self, OutputMode};

/// Long-poll timeout.
const WAIT: &str = "10s";
/// A node waits for open requests before it stops, also for those of its own process.
const WAIT_IN_NODE: &str = "1s";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum FeedTopicArg {
    /// Messages sent by devices
    #[default]
    Telemetry,
    /// Changes to twins, registrations and connections
    Changes,
}

impl FeedTopicArg {
    pub fn name(self) -> &'static str {
        match self {
            Self::Telemetry => "telemetry",
            Self::Changes => "changes",
        }
    }
}

#[derive(Subcommand, Clone, Debug)]
pub enum FeedCommand {
    /// Print records as they arrive, each once and in shard order
    #[command(
        after_help = "Examples:\n  holdfast feed tail --dir /tmp/hf\n  holdfast feed tail --topic changes --from \
             oldest --count 100 --output json\n\n\
             Records are not ordered across shards; all records of a device are in the same shard."
    )]
    Tail(FeedTailArgs),
    /// Show the oldest and the end offset of each shard
    #[command(after_help = "Example:\n  holdfast feed show --dir /tmp/hf")]
    Show {
        /// Feed to show
        #[arg(long, value_enum, default_value_t)]
        topic: FeedTopicArg,
        #[command(flatten)]
        target: ClusterTarget,
    },
}

#[derive(Args, Clone, Debug)]
pub struct FeedTailArgs {
    /// Feed to read
    #[arg(long, value_enum, default_value_t)]
    topic: FeedTopicArg,
    /// Start position: end, oldest, or a time such as 2026-03-01T08:00:00Z
    #[arg(long, value_name = "WHERE", default_value = "end", value_parser = crate::value_parsers::feed_start)]
    from: String,
    /// Only this shard
    #[arg(long, value_name = "SHARD")]
    shard: Option<u16>,
    /// Exit after this many records
    #[arg(long, value_name = "N")]
    count: Option<u64>,
    #[command(flatten)]
    target: ClusterTarget,
}

pub async fn run(command: FeedCommand, output: OutputMode) -> Result<(), CliError> {
    match command {
        FeedCommand::Tail(tail) => tail.run(output, WAIT).await,
        FeedCommand::Show { topic, target } => {
            let feed = client(&target)?.get_feed(topic.name()).await?;
            output.print(&feed.raw, || {
                let rows = feed.body.parts.iter().map(row);
                output::table(&["SHARD", "OLDEST", "END", "RECORDS"], rows.collect());
            });
            Ok(())
        }
    }
}

fn row(part: &FeedPartView) -> Vec<String> {
    let records = part.end.saturating_sub(part.oldest);
    vec![
        part.shard.to_string(),
        part.oldest.to_string(),
        part.end.to_string(),
        records.to_string(),
    ]
}

impl FeedTailArgs {
    /// Prints the telemetry of the node that runs in this process.
    pub(crate) async fn print_own(from: String, target: ClusterTarget, output: OutputMode) -> Result<(), CliError> {
        let tail = Self {
            topic: FeedTopicArg::Telemetry,
            from,
            shard: None,
            count: None,
            target,
        };
        tail.run(output, WAIT_IN_NODE).await
    }

    async fn run(self, output: OutputMode, wait: &str) -> Result<(), CliError> {
        let client = &client(&self.target)?;
        let topic = self.topic.name();
        let shard_count = client.get_feed(topic).await?.body.parts.len();
        let shards = ShardMap::new(u16::try_from(shard_count).unwrap_or(u16::MAX));
        let shards: Vec<u16> = shards
            .shards()
            .map(|shard| shard.0)
            .filter(|shard| self.shard.is_none_or(|only| only == *shard))
            .collect();
        if shards.is_empty() {
            return Err(CliError::new(
                Exit::BadInput,
                format!("no such shard: valid shards are 0 to {}", shard_count.saturating_sub(1)),
            ));
        }
        let fetch = |shard: u16, after: Option<u64>, from: &str| {
            let params = FeedParams {
                after: after.map(|after| after.to_string()),
                from: after.is_none().then(|| from.to_owned()),
                wait: Some(wait.to_owned()),
                timeout_ms: None,
            };
            async move { (shard, client.read_feed(topic, shard, &params).await) }
        };
        let mut requests: FuturesUnordered<_> =
            shards.into_iter().map(|shard| fetch(shard, None, &self.from)).collect();
        let mut remaining = self.count.unwrap_or(u64::MAX);
        while let Some((shard, page)) = requests.next().await {
            let page = page?;
            if page.body.missed {
                let oldest = page.body.oldest;
                output::warn(&format!(
                    "shard {shard}: records before {oldest} are no longer retained and were missed"
                ));
            }
            for (record, raw) in page.body.items.iter().zip(page.raw_items()) {
                if remaining == 0 {
                    return Ok(());
                }
                remaining -= 1;
                match output {
                    OutputMode::Json => output::line(&raw.to_string()),
                    OutputMode::Table => {
                        let event: Value = serde_json::from_str(record.event.get()).unwrap_or_default();
                        output::line(&format_event(&event));
                    }
                }
            }
            if remaining == 0 {
                return Ok(());
            }
            // A shard without records returns no offset. Continue from the oldest record so that none is skipped.
            let next = page.body.next;
            let from = if next.is_none() { "oldest" } else { &self.from };
            requests.push(fetch(shard, next, from));
        }
        Ok(())
    }
}
