//! `holdfast feed …`: reads the ordered feeds of telemetry and device changes.

use actors::id::ShardMap;
use clap::{Args, Subcommand, ValueEnum};
use futures::stream::FuturesUnordered;
use futures::StreamExt as _;
use node_api::client::{ApiClient, ApiRequest};
use reqwest::Method;
use serde_json::Value;

use super::device::{client, format_event, query, ClusterTarget};
use super::failure::{CliError, Exit};
use super::output::{self, OutputMode};

/// Long-poll timeout.
const WAIT: &str = "10s";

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
    #[arg(long, value_name = "WHERE", default_value = "end")]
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

/// # Errors
/// Returns the failure with its exit code.
pub async fn run(command: FeedCommand, output: OutputMode) -> Result<(), CliError> {
    match command {
        FeedCommand::Tail(tail) => tail.run(output).await,
        FeedCommand::Show { topic, target } => {
            let body = get(&client(&target)?, &format!("/api/v1/feeds/{}", topic.name())).await?;
            match output {
                OutputMode::Json => output::json(&body),
                OutputMode::Table => output::table(&["SHARD", "OLDEST", "END", "RECORDS"], parts(&body)),
            }
            Ok(())
        }
    }
}

fn parts(body: &Value) -> Vec<Vec<String>> {
    let parts = body["parts"].as_array().map_or(&[][..], Vec::as_slice);
    let number = |part: &Value, name: &str| part[name].as_u64().unwrap_or_default();
    let row = |part: &Value| {
        let (oldest, end) = (number(part, "oldest"), number(part, "end"));
        [number(part, "shard"), oldest, end, end.saturating_sub(oldest)]
            .map(|number| number.to_string())
            .to_vec()
    };
    parts.iter().map(row).collect()
}

async fn get(client: &ApiClient, path: &str) -> Result<Value, CliError> {
    let request = ApiRequest {
        path,
        ..ApiRequest::default()
    };
    Ok(client.send(Method::GET, request).await?.body)
}

impl FeedTailArgs {
    async fn run(self, output: OutputMode) -> Result<(), CliError> {
        let client = &client(&self.target)?;
        let topic = self.topic.name();
        let feed = get(client, &format!("/api/v1/feeds/{topic}")).await?;
        let shard_count = feed["parts"].as_array().map_or(0, Vec::len);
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
            let from = after.is_none().then(|| from.to_owned());
            let after = after.map(|after| after.to_string());
            let params = query(&[("after", after), ("from", from), ("wait", Some(WAIT.to_owned()))]);
            let path = format!("/api/v1/feeds/{topic}/{shard}{params}");
            async move { (shard, get(client, &path).await) }
        };
        let mut requests: FuturesUnordered<_> =
            shards.into_iter().map(|shard| fetch(shard, None, &self.from)).collect();
        let mut remaining = self.count.unwrap_or(u64::MAX);
        while let Some((shard, page)) = requests.next().await {
            let page = page?;
            if page["missed"] == true {
                let oldest = &page["oldest"];
                output::warn(&format!(
                    "shard {shard}: records before {oldest} are no longer retained and were missed"
                ));
            }
            for item in page["items"].as_array().map_or(&[][..], Vec::as_slice) {
                if remaining == 0 {
                    return Ok(());
                }
                remaining -= 1;
                match output {
                    OutputMode::Json => output::line(&item.to_string()),
                    OutputMode::Table => output::line(&format_event(&item["event"])),
                }
            }
            if remaining == 0 {
                return Ok(());
            }
            // A shard without records returns no offset. Continue from the oldest record so that none is skipped.
            let next = page["next"].as_u64();
            let from = if next.is_none() { "oldest" } else { &self.from };
            requests.push(fetch(shard, next, from));
        }
        Ok(())
    }
}
