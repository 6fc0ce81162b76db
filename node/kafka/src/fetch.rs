//! Handles Fetch: reads partitions and waits until the requested minimum of bytes is available.

use std::time::Duration;

use actors::feed::{FeedId, FeedTopic};
use actors::id::ShardId;
use actors::ports::CallError;
use cluster::api::{FeedPage, FeedQuery, FeedStart};
use futures::future::{join_all, select_all};
use tokio::time::Instant;

use super::connection::KafkaClient;
use super::error::KafkaErrorCode;
use super::parse::{self, FetchRequest, FetchRequestPartition, TopicPartitions};
use super::records::{self, RecordOrigin};
use super::wire::{KafkaReader, KafkaWriter, MalformedKafkaRequest};

/// Maximum bytes of records in one response.
pub const RESPONSE_BYTES_MAX: usize = 4 << 20;
/// Minimum byte budget per partition, so that a client that reads many partitions advances in each.
const PARTITION_BYTES_MIN: usize = 4 << 10;
/// Maximum wait for new records.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// Delay after the first record, to batch the records that arrive with it.
const LINGER: Duration = Duration::from_millis(5);
/// Bytes of records in a response without a slot; its last record may exceed them.
const SMALL_RESPONSE_BYTES: usize = 128 << 10;
/// Poll interval while some records are available, but fewer bytes than the client's minimum.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

struct PartitionFetch {
    index: i32,
    /// `None`: there is no such partition.
    query: Option<FeedQuery>,
    from: u64,
}

type PartitionReadResult = Result<FeedPage, CallError>;

pub async fn fetch(
    client: &KafkaClient,
    version: i16,
    reader: &mut KafkaReader<'_>,
) -> Result<KafkaWriter, MalformedKafkaRequest> {
    let FetchRequest {
        wait_ms,
        bytes_min,
        bytes_max,
        topics,
    } = parse::fetch(version, reader)?;
    let topics = topics.into_iter().map(|(name, partitions)| {
        let topic = FeedTopic::from_name(&name);
        let partitions = partitions.iter().map(|requested| partition(client, topic, requested));
        (name, partitions.collect())
    });
    let topics: TopicPartitions<PartitionFetch> = topics.collect();
    let wait = Duration::from_millis(u64::try_from(wait_ms).unwrap_or(0)).min(WAIT_MAX);
    let max_bytes = usize::try_from(bytes_max).unwrap_or(0).min(RESPONSE_BYTES_MAX);
    let partitions: Vec<&PartitionFetch> = topics.iter().flat_map(|(_, partitions)| partitions).collect();
    client.check_partition_count(partitions.len())?;
    let min_bytes = usize::try_from(bytes_min).unwrap_or(0).min(max_bytes);
    let mut pages = read(client, &partitions, (wait, min_bytes, max_bytes))
        .await
        .into_iter();

    let mut out = KafkaWriter::default();
    out.i32(0);
    if version >= 7 {
        out.i16(0);
        out.i32(0);
    }
    out.list(&topics, |out, (name, partitions)| {
        out.text(name);
        out.list(partitions, |out, part| {
            write_partition(
                client,
                version,
                (name, part),
                pages.next().expect("one page per partition"),
                out,
            );
        });
    });
    Ok(out)
}

fn partition(client: &KafkaClient, topic: Option<FeedTopic>, requested: &FetchRequestPartition) -> PartitionFetch {
    let index = requested.index;
    let bytes_max = u64::try_from(requested.bytes_max).unwrap_or(0);
    let from = u64::try_from(requested.offset).unwrap_or(u64::MAX);
    let query = client
        .shard(index)
        .zip(topic)
        .map(|(shard, topic)| FeedQuery::new(shard, client.feed(topic), FeedStart::Number(from), bytes_max.max(1)));
    PartitionFetch { index, query, from }
}

/// Returns one page per partition, once they total `min_bytes` or `wait` has elapsed.
async fn read(
    client: &KafkaClient,
    partitions: &[&PartitionFetch],
    (wait, min_bytes, max_bytes): (Duration, usize, usize),
) -> Vec<Option<PartitionReadResult>> {
    let until = Instant::now() + wait;
    let partition_bytes = (max_bytes / partitions.len().max(1)).max(PARTITION_BYTES_MIN) as u64;
    loop {
        let slot = client.shared.fetch_slots.try_acquire(client.tenant);
        let (pages, min_bytes) = match slot {
            Some(_) => {
                let reads = partitions
                    .iter()
                    .map(|partition| read_partition(client, partition, partition_bytes, Duration::ZERO));
                (join_all(reads).await, min_bytes)
            }
            None => (
                read_small(client, partitions, max_bytes.min(SMALL_RESPONSE_BYTES)).await,
                1,
            ),
        };
        let bytes: usize = pages.iter().flatten().flatten().map(FeedPage::bytes).sum();
        let has_error = |(page, partition): (&Option<PartitionReadResult>, &&PartitionFetch)| {
            code(page, partition) != KafkaErrorCode::None
        };
        let left = until.saturating_duration_since(Instant::now());
        if bytes >= min_bytes.max(1) || left.is_zero() || pages.iter().zip(partitions).any(has_error) {
            *client.fetch_slot.borrow_mut() = slot.filter(|_| bytes > SMALL_RESPONSE_BYTES);
            return pages;
        }
        drop((pages, slot));
        if partitions.is_empty() || bytes > 0 {
            tokio::time::sleep(POLL_INTERVAL.min(left)).await;
            continue;
        }
        // A one-byte read is enough to wake up on the first record.
        select_all(
            partitions
                .iter()
                .map(|partition| Box::pin(read_partition(client, partition, 1, left))),
        )
        .await;
        let left = until.saturating_duration_since(Instant::now());
        tokio::time::sleep(LINGER.min(left)).await;
    }
}

/// Reads without a slot, so that consumers that stall on large responses cannot starve this one. Starts at a random
/// partition, so that all partitions advance.
async fn read_small(
    client: &KafkaClient,
    partitions: &[&PartitionFetch],
    bytes_max: usize,
) -> Vec<Option<PartitionReadResult>> {
    let mut pages = join_all(
        partitions
            .iter()
            .map(|partition| read_partition(client, partition, 0, Duration::ZERO)),
    )
    .await;
    let first = usize::from(rand::random::<u16>()) % partitions.len().max(1);
    let mut left = bytes_max.max(1);
    for index in (first..partitions.len()).chain(0..first) {
        let partition = partitions[index];
        if left > 0 && matches!(&pages[index], Some(Ok(page)) if partition.from < page.end) {
            let page = read_partition(client, partition, left as u64, Duration::ZERO).await;
            left = left.saturating_sub(page.iter().flatten().map(FeedPage::bytes).sum());
            pages[index] = page;
        }
    }
    pages
}

/// `None`: there is no such partition.
async fn read_partition(
    client: &KafkaClient,
    partition: &PartitionFetch,
    bytes_max: u64,
    wait: Duration,
) -> Option<PartitionReadResult> {
    let query = partition.query.clone()?;
    let query = FeedQuery {
        bytes_max: query.bytes_max.min(bytes_max),
        wait_ms: u64::try_from(wait.as_millis()).unwrap_or(u64::MAX),
        ..query
    };
    Some(client.shared.backend.feed(query, 0).await)
}

fn code(page: &Option<PartitionReadResult>, partition: &PartitionFetch) -> KafkaErrorCode {
    match page {
        None => KafkaErrorCode::UnknownTopicOrPartition,
        Some(Err(error)) => KafkaErrorCode::from_shard_error(error),
        Some(Ok(page)) if partition.from < page.oldest || partition.from > page.upcoming => {
            KafkaErrorCode::OffsetOutOfRange
        }
        Some(Ok(_)) => KafkaErrorCode::None,
    }
}

fn write_partition(
    client: &KafkaClient,
    version: i16,
    (name, partition): (&str, &PartitionFetch),
    page: Option<PartitionReadResult>,
    out: &mut KafkaWriter,
) {
    let code = code(&page, partition);
    if code == KafkaErrorCode::UnknownTopicOrPartition {
        client.report_unknown_partition(name, partition.index);
    }
    let page = page.and_then(Result::ok).unwrap_or_default();
    out.i32(partition.index);
    out.i16(code as i16);
    let offset = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
    let end = if code == KafkaErrorCode::None {
        offset(page.end)
    } else {
        -1
    };
    out.i64(end);
    out.i64(end);
    if version >= 5 {
        out.i64(-1);
    }
    // No aborted transactions.
    out.i32(-1);
    if version >= 11 {
        out.i32(-1);
    }
    let mut bytes = Vec::new();
    if let (KafkaErrorCode::None, Some(topic), Some(shard)) =
        (code, FeedTopic::from_name(name), client.shard(partition.index))
    {
        let tenant = client.tenant;
        for run in &page.runs {
            records::append(&mut bytes, RecordOrigin { tenant, topic, shard }, run);
        }
        client.shared.record_fetch_metrics(page.records().count(), bytes.len());
    }
    out.bytes(&bytes);
}

impl KafkaClient {
    /// Rejects a request that lists more partitions than exist.
    pub fn check_partition_count(&self, count: usize) -> Result<(), MalformedKafkaRequest> {
        let all = FeedTopic::ALL.len() * usize::from(self.shared.backend.shard_count());
        if count <= all {
            Ok(())
        } else {
            Err(MalformedKafkaRequest("partition count"))
        }
    }

    /// The shard of a Kafka partition.
    pub fn shard(&self, partition: i32) -> Option<ShardId> {
        let shard = u16::try_from(partition).ok()?;
        (shard < self.shared.backend.shard_count()).then_some(ShardId(shard))
    }

    pub fn feed(&self, topic: FeedTopic) -> FeedId {
        FeedId {
            tenant: self.tenant,
            topic,
        }
    }
}
