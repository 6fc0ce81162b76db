//! The management node of an event hub: lists the partitions and reports the offset range of each.

use actors::feed::{FeedId, FeedTopic};
use actors::id::{ShardId, ShardMap, TenantId};
use actors::time::Timestamp;
use cluster::api::{FeedQuery, FeedStart};
use node_backend::FeedApi;

use super::encode::timestamp;
use crate::wire::AmqpValue;

const HUB: &str = "com.microsoft:eventhub";
const PARTITION: &str = "com.microsoft:partition";

/// A management request, taken from the message's application properties.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HubManagementRequest {
    pub operation: String,
    pub kind: String,
    pub name: String,
    pub partition: Option<String>,
}

/// An HTTP-style status code, and the response body or an error description.
pub type HubManagementResponse = (i32, Result<AmqpValue, String>);

pub async fn handle(backend: &dyn FeedApi, tenant: TenantId, request: HubManagementRequest) -> HubManagementResponse {
    if !request.operation.eq_ignore_ascii_case("READ") {
        let reason = format!("the operation must be READ, not {:?}", request.operation);
        return (400, Err(reason));
    }
    let Some(topic) = FeedTopic::from_name(&request.name.to_ascii_lowercase()) else {
        let names = FeedTopic::ALL.map(FeedTopic::name).join(" and ");
        let reason = format!("unknown event hub {:?}; the event hubs are {names}", request.name);
        return (404, Err(reason));
    };
    match (request.kind.as_str(), request.partition) {
        (HUB, _) => (200, Ok(hub(topic, backend.shard_count()))),
        (PARTITION, partition) => {
            let text = partition.unwrap_or_default();
            let known = text.parse().ok().filter(|shard| *shard < backend.shard_count());
            match known {
                Some(shard) => partition_info(backend, (tenant, topic, ShardId(shard))).await,
                None => (404, Err(format!("unknown partition {text:?}"))),
            }
        }
        (kind, _) => (400, Err(format!("unsupported entity type {kind:?}"))),
    }
}

fn map<const N: usize>(pairs: [(&str, AmqpValue); N]) -> AmqpValue {
    let pairs = pairs.map(|(name, value)| (AmqpValue::text(name), value));
    AmqpValue::Map(pairs.into())
}

fn hub(topic: FeedTopic, shards: u16) -> AmqpValue {
    let ids = ShardMap::new(shards)
        .shards()
        .map(|shard| shard.0.to_string())
        .collect();
    map([
        ("name", AmqpValue::text(topic.name())),
        ("type", AmqpValue::text(HUB)),
        // The creation time is not recorded, but clients require one.
        ("created_at", timestamp(Timestamp(0))),
        ("partition_count", AmqpValue::Int(shards.into())),
        ("partition_ids", AmqpValue::TextArray(ids)),
    ])
}

async fn partition_info(
    backend: &dyn FeedApi,
    (tenant, topic, shard): (TenantId, FeedTopic, ShardId),
) -> HubManagementResponse {
    let query = |from| FeedQuery::new(shard, FeedId { tenant, topic }, from, 1);
    let Ok(page) = backend.feed(query(FeedStart::End), 0).await else {
        return (503, Err("the partition is unavailable; try again".to_owned()));
    };
    let is_empty = page.end <= page.oldest;
    let last = page.end.saturating_sub(1);
    let newest = if is_empty {
        None
    } else {
        backend.feed(query(FeedStart::Number(last)), 0).await.ok()
    };
    let newest = newest.and_then(|page| {
        let (_, bytes) = page.records().next()?;
        actors::feed::DecodedFeedRecord::decode(topic, bytes).ok()
    });
    let number = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
    let last = if is_empty { -1 } else { number(last) };
    let info = map([
        ("name", AmqpValue::text(topic.name())),
        ("type", AmqpValue::text(PARTITION)),
        ("partition", AmqpValue::Text(shard.0.to_string())),
        ("begin_sequence_number", AmqpValue::Long(number(page.oldest))),
        ("last_enqueued_sequence_number", AmqpValue::Long(last)),
        ("last_enqueued_offset", AmqpValue::Text(last.to_string())),
        (
            "last_enqueued_time_utc",
            timestamp(newest.map_or(Timestamp(0), |record| record.at())),
        ),
        ("is_partition_empty", AmqpValue::Bool(is_empty)),
    ]);
    (200, Ok(info))
}
