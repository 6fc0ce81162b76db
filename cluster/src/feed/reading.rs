//! Reads a range of a feed from a local replica: recent records from memory, older ones from the store.

use std::io;
use std::time::Duration;

use actors::feed::{self, FeedId};
use actors::ports::CallError;
use actors::time::Timestamp;
use actors::wire::codec;
use tokio::time::{timeout_at, Instant};

use super::writing::BatchIndexEntry;
use super::{trimming, FeedEnd};
use crate::api::{FeedPage, FeedQuery, FeedRun, FeedStart};
use crate::background::BackgroundWorker;
use crate::keys::{self, KeyRange, KeySpace};
use crate::raft::group::RaftGroup;
use crate::raft::machine::GroupShared;
use crate::storage::StateView;

/// Maximum long-poll time.
pub const WAIT_MAX: Duration = Duration::from_secs(10);
/// Maximum size of one page.
const BYTES_MAX: usize = 4 << 20;

/// Reads one page from a local replica, waiting for new records if there are none. Store reads run on `reads`. If the
/// page starts beyond the next offset, this replica does not know that offset.
pub async fn page(group: &RaftGroup, query: &FeedQuery, reads: &BackgroundWorker) -> Result<FeedPage, CallError> {
    let until = Instant::now() + Duration::from_millis(query.wait_ms).min(WAIT_MAX);
    let mut query = query.clone();
    group.admit_reader().await;
    let signal = group.shared.published().feed_waiters.signal(query.feed);
    loop {
        // Register before reading, so that no notification is missed.
        let mut appended = std::pin::pin!(signal.notified());
        appended.as_mut().enable();
        let page = try_read(group, &query, reads).await?;
        if !page.runs.is_empty() || query.bytes_max == 0 || page.from > page.upcoming {
            return Ok(page);
        }
        query.from = FeedStart::Number(page.from);
        if timeout_at(until, appended).await.is_err() {
            return Ok(page);
        }
    }
}

async fn try_read(group: &RaftGroup, query: &FeedQuery, reads: &BackgroundWorker) -> Result<FeedPage, CallError> {
    let bytes_max = usize::try_from(query.bytes_max).unwrap_or(usize::MAX).min(BYTES_MAX);
    let (shared, id) = (group.shared.clone(), query.feed);
    let stopped = CallError::NotLeader {
        shard: group.shard,
        leader: None,
    };
    if let FeedStart::Number(from) = query.from {
        let end = shared.feed_end(id, from, bytes_max).ok_or(stopped.clone())?;
        if from >= end.stored {
            let records = end.buffered.filter(|_| bytes_max > 0);
            return Ok(FeedPage {
                oldest: end.stored,
                end: end.end,
                upcoming: end.next,
                from: records.as_ref().map_or(from, |run| run.first),
                runs: records.into_iter().collect(),
            });
        }
    }
    let from = query.from;
    let read = reads.call_queued(move || read(&shared, (id, from), bytes_max)).await;
    read.and_then(|read| read).map_err(|error| {
        if error.kind() == io::ErrorKind::NotConnected {
            return stopped;
        }
        tracing::error!(shard = %group.shard, %error, "failed to read a feed");
        CallError::Unknown
    })
}

fn end_of(shared: &GroupShared, id: FeedId, from: u64, bytes_max: usize) -> io::Result<FeedEnd> {
    let stopped = || io::Error::new(io::ErrorKind::NotConnected, "this replica has stopped");
    shared.feed_end(id, from, bytes_max).ok_or_else(stopped)
}

/// Reads one page. Blocks.
fn read(shared: &GroupShared, (id, from): (FeedId, FeedStart), bytes_max: usize) -> io::Result<FeedPage> {
    let end = end_of(shared, id, u64::MAX, 0)?;
    let (space, view) = (shared.space(), shared.store.view());
    let oldest = trimming::oldest(&*view, space, id)?;
    let from = match from {
        FeedStart::Number(from) => from.max(oldest),
        FeedStart::Oldest => oldest,
        FeedStart::End => end.end,
        FeedStart::Backlog(next) => end.end - super::backlog::count(shared, id, next..end.end)?,
        FeedStart::Time(at) => offset_at(shared, id, at)?.unwrap_or(end.end),
    };
    let mut page = FeedPage {
        oldest,
        end: end.end,
        upcoming: end.next,
        from,
        ..FeedPage::default()
    };
    if bytes_max == 0 {
        return Ok(page);
    }
    if from < end.stored {
        page.runs = stored(&*view, (space, id), (from, end.stored), bytes_max)?;
    }
    if page.runs.is_empty() {
        let from = from.max(end.stored);
        let current = end_of(shared, id, from, bytes_max)?;
        page.runs = if from < current.stored {
            // A write-back, such as that of a lookup by time, has moved the records to the store meanwhile.
            stored(&*shared.store.view(), (space, id), (from, current.stored), bytes_max)?
        } else {
            current.buffered.into_iter().collect()
        };
    }
    page.from = page.runs.first().map_or(from, |run| run.first);
    Ok(page)
}

/// Reads stored records from `from` up to the first one that is still in memory.
fn stored(
    view: &dyn StateView,
    (space, id): (KeySpace, FeedId),
    (from, until): (u64, u64),
    bytes_max: usize,
) -> io::Result<Vec<FeedRun>> {
    let KeyRange { from: low, to } = space.feed_records_from(id, from);
    let (mut runs, mut bytes, mut run_end) = (Vec::<FeedRun>::new(), 0, 0);
    view.scan(&low, &to, &mut |key, value| {
        let Some(end) = keys::parse_feed_records(key) else {
            return true;
        };
        let first = end - feed::split(value).count() as u64;
        if first >= until || bytes >= bytes_max {
            return false;
        }
        let (skipped, count) = feed::prefix(value, from.saturating_sub(first), usize::MAX);
        let rest = &value[skipped..];
        let capacity = if runs.is_empty() { bytes_max } else { bytes_max - bytes };
        let (length, taken) = feed::prefix(rest, u64::MAX, capacity);
        if length > capacity && !runs.is_empty() {
            return false;
        }
        bytes += length;
        let (first, records) = (first + count, &rest[..length]);
        match runs.last_mut() {
            Some(run) if run_end == first => run.records.extend_from_slice(records),
            _ => runs.push(FeedRun {
                first,
                records: records.to_vec(),
            }),
        }
        run_end = first + taken;
        run_end == end && end < until && bytes < bytes_max
    })?;
    Ok(runs)
}

/// The index entry of the first batch that has a record at or after `at`.
fn batch_at(view: &dyn StateView, space: KeySpace, id: FeedId, at: Timestamp) -> io::Result<Option<BatchIndexEntry>> {
    let KeyRange { from, to } = space.feed_summaries(id);
    let mut found = Ok(None);
    view.scan(&from, &to, &mut |_, value| {
        match codec::decode::<BatchIndexEntry>(value) {
            Ok(note) if note.at >= at => found = Ok(Some(note)),
            Ok(_) => return true,
            Err(error) => found = Err(io::Error::new(io::ErrorKind::InvalidData, error.to_string())),
        }
        false
    })?;
    found
}

/// The offset of the first record at or after `at`.
fn offset_at(shared: &GroupShared, id: FeedId, at: Timestamp) -> io::Result<Option<u64>> {
    let (space, view) = shared.pinned()?;
    let Some(note) = batch_at(&*view, space, id, at)? else {
        return Ok(None);
    };
    let KeyRange { from, to } = space.feed_records_from(id, note.first);
    let mut older = 0;
    // Empty records belong to erased devices.
    let is_older = |record: &&[u8]| {
        record.is_empty() || feed::DecodedFeedRecord::decode(id.topic, record).is_ok_and(|record| record.at() < at)
    };
    view.scan(&from, &to, &mut |_, value| {
        older = feed::split(value).take_while(is_older).count() as u64;
        false
    })?;
    Ok(Some(note.first + older))
}
