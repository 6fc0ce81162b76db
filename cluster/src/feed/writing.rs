//! Writes a shard's feeds while its log is applied.
//!
//! Records are stored in *batches*: one row with the records, keyed by the end offset, and one small index row. Batch
//! boundaries depend on when a replica flushed, but offsets and records are identical on all replicas, which the digest
//! in the feed head verifies.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;

use actors::device::Event;
use actors::feed::{self, FeedId, FeedTopic};
use actors::id::{DeviceKey, TenantId};
use actors::time::Timestamp;
use actors::wire::codec;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::api::{FeedRun, FEED_GAP_MIN};
use crate::keys::{self, KeyRange, KeySpace};
use crate::raft::machine::{RaftPosition, RowWriter};
use crate::shared_packs;
use crate::state_kinds::RowKind;
use crate::storage::StateStore;

/// The applied end of a feed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FeedEnd {
    /// The offset after its newest record.
    pub end: u64,
    /// The next record's offset. Greater than `end` only after a restore.
    pub next: u64,
    /// All records before this offset are in the store.
    pub stored: u64,
    /// In-memory records, starting at the requested offset.
    pub buffered: Option<FeedRun>,
}

/// Size at which a batch is closed.
const BATCH_BYTES: usize = 64 * 1024;
/// A batch below this size is rewritten with later records, so that a low-traffic feed does not use one row per record.
const SHORT_BYTES: usize = shared_packs::FEED_BYTES_MIN;
const OFFSETS_PER_MS: u64 = 1 << 10;

/// The state of a feed that is identical on every replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedHead {
    /// The offset after the newest record.
    pub end: u64,
    /// The next record's offset. Greater than `end` only after a restore, so that offsets are never reused.
    pub next: u64,
    /// Timestamp of the newest record. Never decreases.
    pub at: Timestamp,
    /// Digest of all records ever written.
    pub digest: u64,
}

/// The index entry of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchIndexEntry {
    pub first: u64,
    /// Timestamp of its last record.
    pub at: Timestamp,
    pub bytes: u64,
}

#[derive(Default)]
struct RecordBatch {
    first: u64,
    /// The offset after its last record.
    end: u64,
    /// The end offset of the version in the store, if any.
    stored: Option<u64>,
    at: Timestamp,
    bytes: Vec<u8>,
}

#[derive(Default)]
struct OpenFeed {
    head: FeedHead,
    /// Batches that are missing or outdated in the store. The newest may still grow.
    batches: VecDeque<RecordBatch>,
    changed: bool,
}

impl OpenFeed {
    fn starting_at(next: u64) -> Self {
        Self {
            head: FeedHead {
                next,
                ..FeedHead::default()
            },
            changed: true,
            ..Self::default()
        }
    }
}

fn corrupt() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "failed to decode the head of a feed")
}

/// The feeds of one replica of a shard.
#[derive(Default)]
pub struct FeedWriter {
    is_enabled: bool,
    first_offset: u64,
    open: BTreeMap<FeedId, OpenFeed>,
    buffered_bytes: usize,
    /// The feeds that have grown since the last check.
    appended: BTreeSet<FeedId>,
}

impl FeedWriter {
    pub fn read(store: &dyn StateStore, space: KeySpace) -> io::Result<Self> {
        let mut feeds = Self {
            is_enabled: store.get(&space.key(RowKind::FeedsEnabled))?.is_some(),
            ..Self::default()
        };
        if let Some(bytes) = store.get(&space.key(RowKind::FirstFeedOffset))? {
            feeds.first_offset = codec::decode(&bytes).map_err(|_| corrupt())?;
        }
        let KeyRange { from, to } = space.feed_heads();
        let mut is_corrupt = false;
        store.view().scan(&from, &to, &mut |key, value| {
            match (keys::parse_feed_head(key), codec::decode::<FeedHead>(value)) {
                (Some(id), Ok(head)) => feeds.open.entry(id).or_default().head = head,
                _ => is_corrupt = true,
            }
            !is_corrupt
        })?;
        if is_corrupt {
            Err(corrupt())
        } else {
            Ok(feeds)
        }
    }

    pub fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    pub fn enable(&mut self, rows: &mut RowWriter<'_>) {
        if !std::mem::replace(&mut self.is_enabled, true) {
            rows.put(rows.space.key(RowKind::FeedsEnabled), Vec::new());
        }
    }

    /// After a restore, continues with offsets that no earlier cluster has used, unless it committed a thousand records
    /// per millisecond. Also covers feeds that did not exist at the restore point.
    pub fn renumber(&mut self, now: Timestamp, rows: &mut RowWriter<'_>) {
        self.first_offset = self.first_offset.max(now.0.saturating_mul(OFFSETS_PER_MS));
        rows.put(
            rows.space.key(RowKind::FirstFeedOffset),
            codec::encode(&self.first_offset),
        );
        for open in self.open.values_mut() {
            open.head.next = self.first_offset.max(open.head.next.saturating_add(FEED_GAP_MIN));
            open.changed = true;
        }
    }

    /// Creates the tenant's feeds, so that their offsets no longer depend on this shard's restores.
    pub fn create(&mut self, tenant: TenantId) {
        for topic in FeedTopic::ALL.into_iter().filter(|_| self.is_enabled) {
            let feed = self.open.entry(FeedId { tenant, topic });
            feed.or_insert_with(|| OpenFeed::starting_at(self.first_offset));
        }
    }

    /// Like [`Self::renumber`], for one tenant after a failover.
    pub fn renumber_tenant(&mut self, tenant: TenantId, now: Timestamp) {
        for (_, open) in self.open.iter_mut().filter(|(id, _)| id.tenant == tenant) {
            let by_time = now.0.saturating_mul(OFFSETS_PER_MS);
            open.head.next = by_time.max(open.head.next.saturating_add(FEED_GAP_MIN));
            open.changed = true;
        }
    }

    /// Appends an empty record in place of an event of a device in another shard, if the event has a record.
    pub fn append_placeholder(&mut self, tenant: TenantId, at: Timestamp, event: &Event) {
        let topic = match event {
            Event::TelemetryRecorded(_) => FeedTopic::Telemetry,
            _ if feed::to_published_event(event).is_some() => FeedTopic::Changes,
            _ => return,
        };
        self.push(FeedId { tenant, topic }, at, |_| ());
    }

    /// Appends a telemetry message. `encoded` is its form in the device's telemetry store.
    pub fn append_telemetry(&mut self, key: &DeviceKey, seq: u64, at: Timestamp, encoded: &[u8]) {
        let (tenant, topic) = (key.tenant, FeedTopic::Telemetry);
        self.push(FeedId { tenant, topic }, at, |out| {
            codec::encode_into(out, &(&key.device, seq));
            out.extend_from_slice(encoded);
        });
    }

    /// Appends a device event that raised the device's version to `version`. `ordinals` are the index of its command
    /// and its index within that command.
    pub fn append_change(
        &mut self,
        key: &DeviceKey,
        version: u64,
        (at, RaftPosition { term, index }, ordinals): (Timestamp, RaftPosition, (u32, u32)),
        event: &Event,
    ) {
        if !self.is_enabled {
            return;
        }
        if key.device.is_internal() {
            return self.append_placeholder(key.tenant, at, event);
        }
        if let Some(event) = feed::to_published_event(event) {
            let (tenant, topic) = (key.tenant, FeedTopic::Changes);
            self.push(FeedId { tenant, topic }, at, |out| {
                codec::encode_into(out, &(&key.device, version, at, term, index, ordinals, event));
            });
        }
    }

    fn push(&mut self, id: FeedId, at: Timestamp, write: impl FnOnce(&mut Vec<u8>)) {
        if !self.is_enabled {
            return;
        }
        let open = self
            .open
            .entry(id)
            .or_insert_with(|| OpenFeed::starting_at(self.first_offset));
        let head = &mut open.head;
        let is_full = |batch: &RecordBatch| batch.bytes.len() >= BATCH_BYTES || head.next != head.end;
        if open.batches.back().is_none_or(is_full) {
            open.batches.push_back(RecordBatch {
                first: head.next,
                ..RecordBatch::default()
            });
        }
        let batch = open.batches.back_mut().expect("a batch was just added");
        let before = batch.bytes.len();
        if before >= SHORT_BYTES && batch.bytes.capacity() < BATCH_BYTES {
            // Reserve the full batch at once, including the record that fills it, to avoid reallocations.
            batch.bytes.reserve_exact(BATCH_BYTES + SHORT_BYTES - before);
        }
        let added = feed::append(&mut batch.bytes, write);
        head.digest = xxh3_64_with_seed(&batch.bytes[before..], head.digest);
        head.at = head.at.max(at);
        (head.next, head.end) = (head.next + 1, head.next + 1);
        (batch.end, batch.at) = (head.end, head.at);
        open.changed = true;
        self.buffered_bytes += added;
        self.appended.insert(id);
    }

    /// Approximate number of buffered bytes.
    pub fn buffered_bytes(&self) -> usize {
        self.buffered_bytes
    }

    /// The feeds that have grown since the last call.
    pub fn take_appended(&mut self) -> BTreeSet<FeedId> {
        std::mem::take(&mut self.appended)
    }

    /// Writes all buffered data to `rows`.
    pub fn drain(&mut self, rows: &mut RowWriter<'_>) {
        self.buffered_bytes = 0;
        let space = rows.space;
        for (id, open) in self.open.iter_mut().filter(|(_, open)| open.changed) {
            open.changed = false;
            rows.put(space.feed_head(*id), codec::encode(&open.head));
            // A batch that was written together with others shares packs with them, and is expensive to rewrite.
            let is_single = open.batches.len() == 1;
            for mut batch in std::mem::take(&mut open.batches) {
                let end = batch.end;
                if batch.stored != Some(end) {
                    if let Some(previous_end) = batch.stored.replace(end) {
                        rows.delete(space.feed_records(*id, previous_end));
                        rows.delete(space.feed_summary(*id, previous_end));
                    }
                    let note = BatchIndexEntry {
                        first: batch.first,
                        at: batch.at,
                        bytes: batch.bytes.len() as u64,
                    };
                    rows.put(space.feed_summary(*id, end), codec::encode(&note));
                    if is_single && end == open.head.end && batch.bytes.len() < SHORT_BYTES {
                        rows.put(space.feed_records(*id, end), batch.bytes.clone());
                        open.batches.push_back(batch);
                    } else {
                        rows.put(space.feed_records(*id, end), batch.bytes);
                    }
                }
            }
        }
    }

    /// Frees the batches that are fully stored.
    pub fn release_stored_batches(&mut self) {
        for open in self.open.values_mut().filter(|open| !open.changed) {
            open.batches = VecDeque::new();
        }
    }

    /// Returns a feed's end offsets and its in-memory records starting at `from`.
    pub fn end(&self, id: FeedId, from: u64, bytes_max: usize) -> FeedEnd {
        let Some(open) = self.open.get(&id) else {
            return FeedEnd {
                next: self.first_offset,
                ..FeedEnd::default()
            };
        };
        let mut end = FeedEnd {
            end: open.head.end,
            next: open.head.next,
            stored: open.batches.front().map_or(open.head.end, |batch| batch.first),
            buffered: None,
        };
        if let Some(batch) = open.batches.iter().find(|batch| batch.end > from) {
            if from >= end.stored {
                let (skipped, count) = feed::prefix(&batch.bytes, from.saturating_sub(batch.first), usize::MAX);
                let (length, _) = feed::prefix(&batch.bytes[skipped..], u64::MAX, bytes_max);
                end.buffered = Some(FeedRun {
                    first: batch.first + count,
                    records: batch.bytes[skipped..skipped + length].to_vec(),
                });
            }
        }
        end
    }
}
