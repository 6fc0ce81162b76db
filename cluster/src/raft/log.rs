//! Implements openraft's log storage on the node's shared [`LogStore`].
//!
//! The group's newest entries are cached [in memory](Tail), so replication and apply only read from disk for a follower
//! that is far behind.

use std::cell::Cell;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::{Arc, Mutex};

use actors::id::ShardId;
use actors::wire::codec;
use bytes::Bytes;
use openraft::entry::RaftEntry as _;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{OptionalSend, RaftLogReader};

use super::tail::LogTailCache;
use super::types::{payload_len, EntryPayload, LogId, RaftEntry, RaftMembership, RaftPayload, RaftVote, TypeConfig};
use crate::background::BackgroundWorker;
use crate::storage::shard_watermarks::{ShardWatermark, ShardWatermarks};
use crate::storage::{compression, LogOp, LogRecord, LogStore};

/// Event loop turns between the first queued append and waking the writer: enough for a peer's append to trigger and
/// queue this node's own proposal round.
const WAKE_TURNS: usize = 6;
/// So few entries are read without waiting for another thread, as for the probe of a new leader.
const INLINE_READS_MAX: u64 = 4;
/// Maximum bytes per read for replication or apply.
const READ_BYTES_MAX: usize = 2 * 1024 * 1024;

/// One group's log. Clones share the same tail and vote.
#[derive(Clone)]
pub struct GroupLog {
    shard: ShardId,
    store: Arc<dyn LogStore>,
    shared: Arc<Mutex<GroupLogState>>,
    reader: Option<Arc<BackgroundWorker>>,
}

thread_local! {
    /// The address of the store whose writer a task of this thread is about to wake, or 0.
    static WAKING: Cell<usize> = const { Cell::new(0) };
}

/// Marks that this thread is about to wake a store's writer. A thread may serve several stores in a simulation.
struct ScheduledWake;

impl ScheduledWake {
    /// Returns `None` if a wake-up is already scheduled.
    fn new(store: &Arc<dyn LogStore>) -> Option<Self> {
        let address = Arc::as_ptr(store).addr();
        if WAKING.replace(address) == address {
            return None;
        }
        Some(Self)
    }
}

impl Drop for ScheduledWake {
    fn drop(&mut self) {
        WAKING.set(0);
    }
}

struct GroupLogState {
    vote: Option<RaftVote>,
    purged: Option<LogId>,
    committed: Option<LogId>,
    tail: LogTailCache,
}

impl GroupLog {
    pub fn open(shard: ShardId, store: Arc<dyn LogStore>) -> io::Result<Self> {
        let vote = read_record(&*store, shard, LogRecord::Vote)?;
        let purged = read_record(&*store, shard, LogRecord::Purged)?;
        let committed = read_record::<Option<LogId>>(&*store, shard, LogRecord::Committed)?.flatten();
        let shared = GroupLogState {
            vote,
            purged,
            committed,
            tail: LogTailCache::default(),
        };
        Ok(Self {
            shard,
            store,
            shared: Arc::new(Mutex::new(shared)),
            reader: None,
        })
    }

    /// Reads the entries for a lagging follower on `worker`. Each is a random read, which would block the arbiter.
    #[must_use]
    pub fn reading_on(self, worker: Arc<BackgroundWorker>) -> Self {
        Self {
            reader: Some(worker),
            ..self
        }
    }

    async fn read_for_follower(&self, from: u64, to: u64) -> io::Result<Vec<RaftEntry>> {
        if let Some(cached) = self.lock().tail.range(from, to, READ_BYTES_MAX) {
            return Ok(cached);
        }
        if let Some(reader) = self.reader.as_ref().filter(|_| to > from + INLINE_READS_MAX) {
            let (log, vote) = (self.clone(), self.vote());
            if let Ok(found) = reader.call(move || log.read(from, to, READ_BYTES_MAX)).await {
                // A later leader may have replaced the entries meanwhile.
                return if self.vote() == vote { found } else { Ok(Vec::new()) };
            }
        }
        self.read(from, to, READ_BYTES_MAX)
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, GroupLogState> {
        self.shared.lock().expect("lock is not poisoned")
    }

    pub fn vote(&self) -> Option<RaftVote> {
        self.lock().vote
    }

    /// Queues `op` and waits until it is on disk.
    async fn durable(&self, op: LogOp) -> io::Result<()> {
        let (tx, rx) = tokio::sync::oneshot::channel();
        self.store.submit(
            op,
            Box::new(move |result| {
                // The receiver is gone only when the group is being stopped.
                let _ = tx.send(result);
            }),
        );
        rx.await.map_err(|_| io::Error::other("the log writer has stopped"))?
    }

    /// Queues `op` for the next write without waking the writer.
    fn queue(&self, op: LogOp) {
        self.store.queue(op, Box::new(|_| {}));
    }

    /// Wakes the writer after all ready tasks have queued their appends, so that many groups share one fsync.
    fn wake_soon(&self) {
        let Some(scheduled) = ScheduledWake::new(&self.store) else {
            return;
        };
        let store = self.store.clone();
        tokio::spawn(async move {
            for _ in 0..WAKE_TURNS {
                tokio::task::yield_now().await;
            }
            drop(scheduled);
            store.wake();
        });
    }

    /// The first index of the newest entries that total at most `bytes_max` bytes. `None` if all tracked entries fit.
    pub fn newest_within(&self, bytes_max: usize) -> Option<u64> {
        self.lock().tail.newest_within(bytes_max)
    }

    /// See [`LogTailCache::evict_unused`].
    pub fn evict_unused(&self) {
        self.lock().tail.evict_unused();
    }

    /// The payload of a retained normal entry.
    pub fn payload_at(&self, index: u64) -> Option<Bytes> {
        match self.read(index, index.checked_add(1)?, usize::MAX).ok()?.pop()?.payload {
            EntryPayload::Normal(payload) => compression::decompress(payload.0).ok(),
            _ => None,
        }
    }

    /// Contiguous entries in `from..to`, decompressed: at least one if any exist, then up to about `bytes_max` bytes.
    pub fn entries(&self, from: u64, to: u64, bytes_max: usize) -> io::Result<Vec<RaftEntry>> {
        let mut entries = self.read(from, to, bytes_max)?;
        for entry in &mut entries {
            if let EntryPayload::Normal(payload) = &mut entry.payload {
                payload.0 = compression::decompress(payload.0.clone())?;
            }
        }
        Ok(entries)
    }

    /// The id of the last entry, or of the last purged one if the log is empty.
    pub fn last_id(&self) -> io::Result<Option<LogId>> {
        match self.store.last_index(self.shard)? {
            Some(index) => {
                let last = self.read(index, index.saturating_add(1), usize::MAX)?.pop();
                Ok(last.map(|entry| entry.log_id()))
            }
            None => Ok(self.lock().purged),
        }
    }

    fn read(&self, from: u64, to: u64, bytes_max: usize) -> io::Result<Vec<RaftEntry>> {
        if from >= to {
            return Ok(Vec::new());
        }
        if let Some(found) = self.lock().tail.range(from, to, bytes_max) {
            return Ok(found);
        }
        let (mut entries, mut total) = (Vec::new(), 0);
        for (_, bytes) in self.store.entries(self.shard, from..to, bytes_max)? {
            let entry = decode_entry(&bytes)?;
            total += payload_len(&entry.payload);
            entries.push(entry);
            // The store has counted compressed bytes.
            if total > bytes_max {
                break;
            }
        }
        Ok(entries)
    }
}

/// Reads a group's log watermark without opening the group.
pub fn watermark(store: &dyn LogStore, shard: ShardId) -> io::Result<ShardWatermark> {
    let vote: Option<RaftVote> = read_record(store, shard, LogRecord::Vote)?;
    let committed: Option<LogId> = read_record::<Option<LogId>>(store, shard, LogRecord::Committed)?.flatten();
    let last = match store.last_index(shard)? {
        Some(index) => entry_at(store, shard, index)?.map(|entry| entry.log_id),
        None => None,
    };
    // Entries of a deliberately removed replica do not count as lost.
    let retired_floor = super::retire::retired(store, shard)?.and_then(|retired| retired.floor);
    let furthest = [last, purged(store, shard)?, retired_floor].into_iter().flatten();
    let furthest = furthest.max_by_key(|id| id.index);
    Ok(ShardWatermark {
        term: vote.map_or(0, |vote| vote.leader_id.term),
        last_term: furthest.map_or(0, |id| super::types::term_of(&id)),
        last: furthest.map_or(0, |id| id.index),
        // After data loss, this hint may be ahead of the log.
        committed: committed.map_or(0, |id| id.index),
    })
}

/// The log watermarks of `shards`.
pub fn watermarks(store: &dyn LogStore, shards: &[ShardId]) -> io::Result<ShardWatermarks> {
    let each = shards.iter().map(|shard| Ok((*shard, watermark(store, *shard)?)));
    each.collect()
}

/// Describes a gap at the start of a group's log, which must start at index 0 or directly after the purged index.
pub fn missing_prefix(store: &dyn LogStore, shard: ShardId) -> io::Result<Option<String>> {
    let found = store.entries(shard, 0..u64::MAX, 1)?;
    let Some((first, _)) = found.first() else {
        return Ok(None);
    };
    let expected_first = purged(store, shard)?.map_or(0, |id| id.index.saturating_add(1));
    Ok((*first != expected_first).then(|| {
        format!("the log of shard {shard} begins with entry {first} instead of {expected_first}: a part of it was lost")
    }))
}

fn entry_at(store: &dyn LogStore, shard: ShardId, index: u64) -> io::Result<Option<RaftEntry>> {
    let found = store.entries(shard, index..index.saturating_add(1), 1)?;
    found.first().map(|(_, bytes)| decode_entry(bytes)).transpose()
}

/// The id of the last purged entry.
pub fn purged(store: &dyn LogStore, shard: ShardId) -> io::Result<Option<LogId>> {
    read_record(store, shard, LogRecord::Purged)
}

/// Whether the entry at `index` has `term`. `None` if it has been purged and its term is unknown.
pub fn contains_entry(store: &dyn LogStore, shard: ShardId, term: u64, index: u64) -> io::Result<Option<bool>> {
    if purged(store, shard)?.is_some_and(|id| id.index >= index) {
        return Ok(None);
    }
    let found = entry_at(store, shard, index)?;
    Ok(Some(
        found.is_some_and(|entry| super::types::term_of(&entry.log_id) == term),
    ))
}

/// Durably truncates entries from a deposed leader that conflict with the committed entry `applied`.
pub async fn truncate_conflicts(store: &dyn LogStore, shard: ShardId, applied: LogId) -> io::Result<()> {
    let term = super::types::term_of(&applied);
    let ahead = store.last_index(shard)?.is_some_and(|last| last >= applied.index);
    if !ahead || contains_entry(store, shard, term, applied.index)? != Some(false) {
        return Ok(());
    }
    let (tx, rx) = tokio::sync::oneshot::channel();
    let op = LogOp::Truncate {
        shard,
        last_kept: applied.index.checked_sub(1),
    };
    store.submit(op, Box::new(move |result| drop(tx.send(result))));
    rx.await.map_err(|_| io::Error::other("the log writer has stopped"))?
}

pub(super) fn read_record<T: serde::de::DeserializeOwned>(
    store: &dyn LogStore,
    shard: ShardId,
    record: LogRecord,
) -> io::Result<Option<T>> {
    store
        .record(shard, record)?
        .map(|bytes| codec::decode(&bytes).map_err(invalid))
        .transpose()
}

fn invalid(error: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error.to_string())
}

impl RaftLogReader<TypeConfig> for GroupLog {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<RaftEntry>> {
        let (from, to) = bounds(&range);
        self.read(from, to, usize::MAX)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<RaftEntry>> {
        let found = self.read_for_follower(start, end).await?;
        // A concurrent purge may have removed the first entries, and a follower must not be sent a gap. An empty result
        // is sent as a heartbeat and retried.
        let is_contiguous = found.first().is_some_and(|first| first.log_id.index == start);
        Ok(if is_contiguous { found } else { Vec::new() })
    }

    async fn read_vote(&mut self) -> io::Result<Option<RaftVote>> {
        Ok(self.lock().vote)
    }
}

impl RaftLogStorage<TypeConfig> for GroupLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        // Separate statements, because both take the same lock.
        let last_log_id = self.last_id()?;
        let last_purged_log_id = self.lock().purged;
        Ok(LogState {
            last_purged_log_id,
            last_log_id,
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &RaftVote) -> io::Result<()> {
        let value = Bytes::from(codec::encode(vote));
        #[cfg(feature = "planted")]
        if actors::planted::is(actors::planted::Planted::VoteNotSynced) {
            // Planted bug: only committed votes are written, and the write is not awaited.
            if vote.committed {
                let record = LogRecord::Vote;
                let shard = self.shard;
                self.queue(LogOp::Put { shard, record, value });
            }
            self.lock().vote = Some(*vote);
            return Ok(());
        }
        let op = LogOp::Put {
            shard: self.shard,
            record: LogRecord::Vote,
            value,
        };
        // Safety depends on the term and the candidate. That the candidate has won can share the fsync of its first
        // entry, which saves a failover two fsyncs in sequence.
        if self.vote().is_some_and(|stored| stored.leader_id == vote.leader_id) {
            self.queue(op);
            self.wake_soon();
        } else {
            self.durable(op).await?;
        }
        self.lock().vote = Some(*vote);
        Ok(())
    }

    /// Written with the next write. Losing it only causes a little replay, never data loss.
    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.lock().committed = committed;
        let value = Bytes::from(codec::encode(&committed));
        self.queue(LogOp::Put {
            shard: self.shard,
            record: LogRecord::Committed,
            value,
        });
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.lock().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = RaftEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut first_index = None;
        let mut encoded = Vec::new();
        {
            let mut shared = self.lock();
            for mut entry in entries {
                let first = *first_index.get_or_insert(entry.log_id.index);
                assert_eq!(
                    entry.log_id.index,
                    first + encoded.len() as u64,
                    "appended entries are not consecutive"
                );
                let bytes = encode_entry(&entry);
                // Cache the encoded copy, because the original may keep a whole frame or an oversized buffer alive.
                if let EntryPayload::Normal(payload) = &mut entry.payload {
                    payload.0 = bytes.slice(ENTRY_HEADER_LEN..);
                }
                let length = bytes.len().max(payload_len(&entry.payload));
                shared.tail.push(entry, length);
                encoded.push(bytes);
            }
        }
        let Some(first_index) = first_index else {
            callback.io_completed(Ok(()));
            return Ok(());
        };
        let op = LogOp::Append {
            shard: self.shard,
            first_index,
            entries: encoded,
        };
        self.store
            .queue(op, Box::new(move |result| callback.io_completed(result)));
        self.wake_soon();
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let last_kept = last.map(|id| id.index);
        self.lock().tail.truncate_after(last_kept);
        self.durable(LogOp::Truncate {
            shard: self.shard,
            last_kept,
        })
        .await
    }

    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        #[cfg(feature = "planted")]
        let log_id = if actors::planted::is(actors::planted::Planted::PurgeTooFar) {
            self.last_id()?.unwrap_or(log_id)
        } else {
            log_id
        };
        {
            let mut shared = self.lock();
            shared.tail.purge(log_id.index);
            shared.purged = Some(log_id);
        }
        let record = Bytes::from(codec::encode(&log_id));
        // Not awaited: purging only reclaims space, and its order relative to later writes is preserved.
        self.queue(LogOp::Purge {
            shard: self.shard,
            up_to: log_id.index,
            record,
        });
        Ok(())
    }
}

fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let from = match range.start_bound() {
        Bound::Included(i) => *i,
        Bound::Excluded(i) => i + 1,
        Bound::Unbounded => 0,
    };
    let to = match range.end_bound() {
        Bound::Included(i) => i.saturating_add(1),
        Bound::Excluded(i) => *i,
        Bound::Unbounded => u64::MAX,
    };
    (from, to)
}

const KIND_BLANK: u8 = 0;
const KIND_NORMAL: u8 = 1;
const KIND_MEMBERSHIP: u8 = 2;

/// `kind u8 | term u64 LE | index u64 LE | body`; the body of a normal entry is its payload as is.
/// The store adds version and checksum.
pub(super) fn encode_entry(entry: &RaftEntry) -> Bytes {
    let (kind, body) = entry_body(entry);
    let mut out = Vec::with_capacity(ENTRY_HEADER_LEN + body.len());
    put_entry(&mut out, &entry.log_id, kind, &body);
    Bytes::from(out)
}

/// Length of an entry's header.
pub(super) const ENTRY_HEADER_LEN: usize = 17;

/// Kind and body of an entry; a payload is not copied.
pub(super) fn entry_body(entry: &RaftEntry) -> (u8, Bytes) {
    match &entry.payload {
        EntryPayload::Blank => (KIND_BLANK, Bytes::new()),
        EntryPayload::Normal(payload) => (KIND_NORMAL, payload.0.clone()),
        EntryPayload::Membership(m) => (KIND_MEMBERSHIP, Bytes::from(codec::encode(m))),
    }
}

pub(super) fn put_entry(out: &mut Vec<u8>, id: &LogId, kind: u8, body: &[u8]) {
    out.push(kind);
    out.extend_from_slice(&id.committed_leader_id().term.to_le_bytes());
    out.extend_from_slice(&id.index.to_le_bytes());
    out.extend_from_slice(body);
}

pub fn decode_entry(bytes: &Bytes) -> io::Result<RaftEntry> {
    if bytes.len() < ENTRY_HEADER_LEN {
        return Err(invalid("log entry is too short"));
    }
    let number = |at: usize| u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes were sliced"));
    let log_id = log_id(number(1), number(9));
    let body = bytes.slice(ENTRY_HEADER_LEN..);
    let payload = match bytes[0] {
        KIND_BLANK => EntryPayload::Blank,
        KIND_NORMAL => EntryPayload::Normal(RaftPayload(body)),
        KIND_MEMBERSHIP => EntryPayload::Membership(codec::decode::<RaftMembership>(&body).map_err(invalid)?),
        other => return Err(invalid(format!("log entry of unknown kind {other}"))),
    };
    Ok(RaftEntry { log_id, payload })
}

pub fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(openraft::vote::leader_id_std::CommittedLeaderId::new(term), index)
}
