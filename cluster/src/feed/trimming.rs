//! Feed retention. Each replica deletes old records independently; the retained range is not replicated state.

use std::collections::{BTreeMap, BinaryHeap};
use std::io;

use actors::feed::{FeedId, FeedTopic};
use actors::id::TenantId;
use actors::time::{ClockSteps, Timestamp};
use actors::wire::codec::{self, CodecError};

use super::writing::BatchIndexEntry;
use crate::config::FeedLimits;
use crate::keys::{self, KeyRange, KeySpace};
use crate::raft::machine::GroupShared;
use crate::storage::{StateBatch, StateOp, StateView};

/// Lists the feeds of a shard.
pub fn feeds(view: &dyn StateView, space: KeySpace) -> io::Result<Vec<FeedId>> {
    let KeyRange { from, to } = space.feed_heads();
    let mut feeds = Vec::new();
    view.scan(&from, &to, &mut |key, _| {
        feeds.extend(keys::parse_feed_head(key));
        true
    })?;
    Ok(feeds)
}

/// The offset of the first retained record, which may not have been written yet.
pub fn oldest(view: &dyn StateView, space: KeySpace, feed: FeedId) -> io::Result<u64> {
    let stored = view.get(&space.feed_oldest(feed))?;
    let stored = stored.map(|bytes| codec::decode(&bytes)).transpose();
    let corrupt = |error: CodecError| io::Error::new(io::ErrorKind::InvalidData, error.to_string());
    Ok(stored.map_err(corrupt)?.unwrap_or_default())
}

/// Applies retention by age, then by size. Blocks; returns the number of bytes removed.
///
/// Clock corrections in `steps` do not count as age. Retention by size always removes the oldest batch of the tenant
/// with the most bytes, so it never affects a tenant that holds no more than an equal share.
///
/// With [`FeedLimits::is_archived`], a tenant's telemetry is removed only below its offset in `archived`. The rest does
/// not count towards the size limit, so that an archive outage does not evict the change feed.
pub fn trim(
    shared: &GroupShared,
    time: (Timestamp, &ClockSteps),
    limits: FeedLimits,
    archived: &BTreeMap<TenantId, u64>,
) -> io::Result<u64> {
    trim_below(shared, time, limits, &|feed| archived_end(feed, limits, archived))
}

/// The offset below which the archive needs no record of a feed.
pub fn archived_end(feed: FeedId, limits: FeedLimits, archived: &BTreeMap<TenantId, u64>) -> u64 {
    if limits.is_archived && feed.topic == FeedTopic::Telemetry {
        archived.get(&feed.tenant).copied().unwrap_or(0)
    } else {
        u64::MAX
    }
}

/// Like [`trim`], for the records below each feed's `removable_end`.
pub fn trim_below(
    shared: &GroupShared,
    (now, steps): (Timestamp, &ClockSteps),
    limits: FeedLimits,
    removable_end: &dyn Fn(FeedId) -> u64,
) -> io::Result<u64> {
    let space = shared.space();
    let view = shared.store.view();
    let age_ms = u64::try_from(limits.age.as_millis()).unwrap_or(u64::MAX);
    let (mut removed_bytes, mut below) = (0, BTreeMap::<FeedId, u64>::new());
    let mut retained = BTreeMap::<TenantId, BTreeMap<(Timestamp, FeedId, u64), u64>>::new();
    for feed in feeds(&*view, space)? {
        let mut is_expired = true;
        let removable_end = removable_end(feed);
        for (end, note) in batches(&*view, space, feed)? {
            if end > removable_end {
                break;
            }
            // Only a prefix of a feed can be removed.
            is_expired &= steps.has_elapsed(note.at, note.at.plus_millis(age_ms), now);
            if is_expired {
                removed_bytes += note.bytes;
                below.insert(feed, end);
            } else {
                let of_tenant = retained.entry(feed.tenant).or_default();
                of_tenant.insert((note.at, feed, end), note.bytes);
            }
        }
    }
    let sizes = retained
        .iter()
        .map(|(tenant, batches)| (batches.values().sum(), *tenant));
    let mut largest: BinaryHeap<(u64, TenantId)> = sizes.collect();
    let mut total: u64 = largest.iter().map(|(bytes, _)| bytes).sum();
    while total > limits.bytes {
        let Some((bytes, tenant)) = largest.pop() else { break };
        if let Some(((_, feed, end), length)) = retained.get_mut(&tenant).and_then(BTreeMap::pop_first) {
            (removed_bytes, total) = (removed_bytes + length, total - length);
            below.insert(feed, end);
            largest.push((bytes - length, tenant));
        }
    }
    let mut ops = Vec::new();
    for (feed, end) in below {
        let ranges = space.feed_below(feed, end);
        ops.extend(ranges.map(|KeyRange { from, to }| StateOp::DeleteRange { from, to }));
        ops.push(StateOp::Put {
            key: space.feed_oldest(feed),
            value: codec::encode(&end),
        });
    }
    if !ops.is_empty() && shared.space() == space {
        shared.write(StateBatch { ops })?;
    }
    Ok(removed_bytes)
}

/// The stored batches of a feed, oldest first, each with its end offset.
fn batches(view: &dyn StateView, space: KeySpace, feed: FeedId) -> io::Result<Vec<(u64, BatchIndexEntry)>> {
    let KeyRange { from, to } = space.feed_summaries(feed);
    let mut batches = Vec::new();
    view.scan(&from, &to, &mut |key, value| {
        batches.push(keys::parse_feed_summary(key).zip(codec::decode::<BatchIndexEntry>(value).ok()));
        true
    })?;
    let batches: Option<Vec<_>> = batches.into_iter().collect();
    batches.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "failed to decode the feed index"))
}
