//! Reads partitions for a client, waiting until there is enough.

use std::time::Duration;

use actors::feed::{FeedId, Topic};
use actors::id::ShardId;
use actors::ports::CallError;
use cluster::api::{FeedFrom, FeedPage, FeedQuery};
use futures::future::{join_all, select_all};
use tokio::time::Instant;

use super::connection::Client;
use super::error::Code;
use super::records::{self, Source};
use super::wire::{Malformed, Reader, Writer};

/// Bytes of records in one answer.
pub const ANSWER_BYTES_MAX: usize = 4 << 20;
/// Of one partition, however many there are: a client that reads all of them gets on with each.
const PART_BYTES_MIN: usize = 4 << 10;
/// The longest wait for something new.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// Once there is something: what comes in the same moment comes along.
const LINGER: Duration = Duration::from_millis(5);
/// Bytes of records in a response without a slot; its last record may exceed them.
const SMALL_ANSWER_BYTES: usize = 128 << 10;
/// Between looks while there is something, and less than the client wants.
const GROWING: Duration = Duration::from_millis(50);

struct Part {
    index: i32,
    /// `None`: there is no such partition.
    query: Option<FeedQuery>,
    from: u64,
}

type Read = Result<FeedPage, CallError>;

pub async fn fetch(client: &Client, version: i16, reader: &mut Reader<'_>) -> Result<Writer, Malformed> {
    let (_replica, wait_ms, bytes_min, bytes_max, _isolation) =
        (reader.i32()?, reader.i32()?, reader.i32()?, reader.i32()?, reader.i8()?);
    if version >= 7 {
        // Sessions of fetches are not kept: each request says all that it wants.
        reader.i32()?;
        reader.i32()?;
    }
    let topics = reader.list(|reader| {
        let name = reader.text()?;
        let topic = Topic::named(&name);
        let parts = reader.list(|reader| part(client, version, topic, reader))?;
        Ok((name, parts))
    })?;
    let wait = Duration::from_millis(u64::try_from(wait_ms).unwrap_or(0)).min(WAIT_MAX);
    let most = usize::try_from(bytes_max).unwrap_or(0).min(ANSWER_BYTES_MAX);
    let parts: Vec<&Part> = topics.iter().flat_map(|(_, parts)| parts).collect();
    client.check_parts(parts.len())?;
    let least = usize::try_from(bytes_min).unwrap_or(0).min(most);
    let mut pages = read(client, &parts, (wait, least, most)).await.into_iter();

    let mut out = Writer::default();
    out.i32(0);
    if version >= 7 {
        out.i16(0);
        out.i32(0);
    }
    out.list(&topics, |out, (name, parts)| {
        out.text(name);
        out.list(parts, |out, part| {
            answer(client, version, (name, part), pages.next().expect("one for each"), out);
        });
    });
    Ok(out)
}

fn part(client: &Client, version: i16, topic: Option<Topic>, reader: &mut Reader<'_>) -> Result<Part, Malformed> {
    let index = reader.i32()?;
    if version >= 9 {
        reader.i32()?;
    }
    let from = reader.i64()?;
    if version >= 5 {
        reader.i64()?;
    }
    let bytes_max = u64::try_from(reader.i32()?).unwrap_or(0);
    let from = u64::try_from(from).unwrap_or(u64::MAX);
    let query = client.shard(index).zip(topic).map(|(shard, topic)| FeedQuery {
        shard,
        feed: client.feed(topic),
        from: FeedFrom::Number(from),
        bytes_max: bytes_max.max(1),
        wait_ms: 0,
    });
    Ok(Part { index, query, from })
}

/// A page for each part: at least so many bytes together, or after so long what there is.
async fn read(client: &Client, parts: &[&Part], (wait, least, most): (Duration, usize, usize)) -> Vec<Option<Read>> {
    let until = Instant::now() + wait;
    let share = (most / parts.len().max(1)).max(PART_BYTES_MIN) as u64;
    loop {
        let room = client.shared.answers.try_acquire(client.tenant);
        let (pages, least) = match room {
            Some(_) => {
                let reads = parts.iter().map(|part| read_part(client, part, share, Duration::ZERO));
                (join_all(reads).await, least)
            }
            None => (read_small(client, parts, most.min(SMALL_ANSWER_BYTES)).await, 1),
        };
        let bytes: usize = pages.iter().flatten().flatten().map(FeedPage::bytes).sum();
        let is_news = |(page, part): (&Option<Read>, &&Part)| code(page, part) != Code::None;
        let left = until.saturating_duration_since(Instant::now());
        if bytes >= least.max(1) || left.is_zero() || pages.iter().zip(parts).any(is_news) {
            *client.room.borrow_mut() = room.filter(|_| bytes > SMALL_ANSWER_BYTES);
            return pages;
        }
        drop((pages, room));
        if parts.is_empty() || bytes > 0 {
            tokio::time::sleep(GROWING.min(left)).await;
            continue;
        }
        // One byte is enough to be woken by the first record.
        select_all(parts.iter().map(|part| Box::pin(read_part(client, part, 1, left)))).await;
        let left = until.saturating_duration_since(Instant::now());
        tokio::time::sleep(LINGER.min(left)).await;
    }
}

/// Reads without a slot, so that consumers that stall on large responses cannot starve this one. Starts at a random
/// partition, so that all partitions advance.
async fn read_small(client: &Client, parts: &[&Part], bytes_max: usize) -> Vec<Option<Read>> {
    let mut pages = join_all(parts.iter().map(|part| read_part(client, part, 0, Duration::ZERO))).await;
    let first = usize::from(rand::random::<u16>()) % parts.len().max(1);
    let mut left = bytes_max.max(1);
    for index in (first..parts.len()).chain(0..first) {
        let part = parts[index];
        if left > 0 && matches!(&pages[index], Some(Ok(page)) if part.from < page.end) {
            let page = read_part(client, part, left as u64, Duration::ZERO).await;
            left = left.saturating_sub(page.iter().flatten().map(FeedPage::bytes).sum());
            pages[index] = page;
        }
    }
    pages
}

/// `None`: there is no such partition.
async fn read_part(client: &Client, part: &Part, bytes_max: u64, wait: Duration) -> Option<Read> {
    let query = part.query.clone()?;
    let query = FeedQuery {
        bytes_max: query.bytes_max.min(bytes_max),
        wait_ms: u64::try_from(wait.as_millis()).unwrap_or(u64::MAX),
        ..query
    };
    Some(client.shared.backend.feed(query, 0).await)
}

fn code(page: &Option<Read>, part: &Part) -> Code {
    match page {
        None => Code::UnknownTopicOrPartition,
        Some(Err(error)) => Code::of_shard(error),
        Some(Ok(page)) if part.from < page.oldest || part.from > page.upcoming => Code::OffsetOutOfRange,
        Some(Ok(_)) => Code::None,
    }
}

fn answer(client: &Client, version: i16, (name, part): (&str, &Part), page: Option<Read>, out: &mut Writer) {
    let code = code(&page, part);
    let page = page.and_then(Result::ok).unwrap_or_default();
    out.i32(part.index);
    out.i16(code as i16);
    let offset = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
    let end = if code == Code::None { offset(page.end) } else { -1 };
    out.i64(end);
    out.i64(end);
    if version >= 5 {
        out.i64(-1);
    }
    // No transactions were broken off.
    out.i32(-1);
    if version >= 11 {
        out.i32(-1);
    }
    let mut bytes = Vec::new();
    if let (Code::None, Some(topic), Some(shard)) = (code, Topic::named(name), client.shard(part.index)) {
        let tenant = client.tenant;
        for run in &page.runs {
            records::append(&mut bytes, Source { tenant, topic, shard }, run);
        }
        client.shared.told(page.records().count(), bytes.len());
    }
    out.bytes(&bytes);
}

impl Client {
    /// Nobody asks for more partitions than there are, or for one of them twice.
    pub fn check_parts(&self, count: usize) -> Result<(), Malformed> {
        let all = Topic::ALL.len() * usize::from(self.shared.backend.shard_count());
        match count <= all {
            true => Ok(()),
            false => Err(Malformed("partitions that are there")),
        }
    }

    /// The shard that Kafka calls this partition.
    pub fn shard(&self, partition: i32) -> Option<ShardId> {
        let shard = u16::try_from(partition).ok()?;
        (shard < self.shared.backend.shard_count()).then_some(ShardId(shard))
    }

    pub fn feed(&self, topic: Topic) -> FeedId {
        FeedId {
            tenant: self.tenant,
            topic,
        }
    }
}
