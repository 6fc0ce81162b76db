//! Writes the feeds of a shard while its log is applied.
//!
//! Records lie in *batches*: one row with the records, keyed by the number after the last of them, and a small one that
//! says what is in it. Where batches end depends on when a replica settled; the numbers and the records do not, and
//! the digest in a feed's head vouches for that.

use std::collections::{BTreeMap, VecDeque};
use std::io;

use actors::device::Event;
use actors::feed::{self, FeedId, FeedTopic};
use actors::id::DeviceKey;
use actors::time::Timestamp;
use actors::wire::codec;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::api::{FeedRun, FEED_GAP_MIN};
use crate::raft::machine::{FeedEnd, RaftPosition, RowWriter};
use crate::storage::keys::{self, KeyRange, KeySpace};
use crate::storage::StateStore;

/// A batch of so many bytes takes no more records.
const BATCH_BYTES: usize = 64 * 1024;
/// A shorter one is written again with what has come since, or a quiet feed would have a row for every record.
const SHORT_BYTES: usize = 4 * 1024;
const OFFSETS_PER_MS: u64 = 1 << 10;
/// That records are written, since everybody could read them.
const ENABLED_ROW: &[u8] = b"feeds";
/// The number at which new feeds of a restored shard begin.
const FIRST_OFFSET_ROW: &[u8] = b"feeds-first";

/// What is alike on every replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedHead {
    /// The number after the newest record.
    pub end: u64,
    /// What the next record gets: larger only after a restore, so that no number ever names two records.
    pub next: u64,
    /// Of the newest record; never falls.
    pub at: Timestamp,
    /// Of all records there ever were.
    pub digest: u64,
}

/// What is in a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchIndexEntry {
    pub first: u64,
    /// Of its last record.
    pub at: Timestamp,
    pub bytes: u64,
}

#[derive(Default)]
struct RecordBatch {
    first: u64,
    /// The number after its last record …
    end: u64,
    /// … and as it is in the store.
    stored: Option<u64>,
    at: Timestamp,
    bytes: Vec<u8>,
}

#[derive(Default)]
struct OpenFeed {
    head: FeedHead,
    /// What is not in the store, or not in its last form; the newest may grow.
    batches: VecDeque<RecordBatch>,
    changed: bool,
}

fn corrupt() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the end of a feed cannot be read")
}

/// The feeds of one replica of a shard.
#[derive(Default)]
pub struct FeedWriter {
    is_enabled: bool,
    first_offset: u64,
    open: BTreeMap<FeedId, OpenFeed>,
    buffered_bytes: usize,
    /// Records came since somebody last asked.
    has_new_records: bool,
}

impl FeedWriter {
    /// # Errors
    /// The disk failed or holds damaged bytes.
    pub fn read(store: &dyn StateStore, space: KeySpace) -> io::Result<Self> {
        let mut feeds = Self {
            is_enabled: store.get(&space.extra(ENABLED_ROW))?.is_some(),
            ..Self::default()
        };
        if let Some(bytes) = store.get(&space.extra(FIRST_OFFSET_ROW))? {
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
        match is_corrupt {
            true => Err(corrupt()),
            false => Ok(feeds),
        }
    }

    pub fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    pub fn enable(&mut self, rows: &mut RowWriter<'_>) {
        if !std::mem::replace(&mut self.is_enabled, true) {
            rows.put(rows.space.extra(ENABLED_ROW), Vec::new());
        }
    }

    /// Continues after a restore with numbers that no earlier cluster has used: it would have had to commit a thousand
    /// records a millisecond. That includes feeds which did not exist yet at the restore point.
    pub fn renumber(&mut self, now: Timestamp, rows: &mut RowWriter<'_>) {
        self.first_offset = self.first_offset.max(now.0.saturating_mul(OFFSETS_PER_MS));
        rows.put(rows.space.extra(FIRST_OFFSET_ROW), codec::encode(&self.first_offset));
        for open in self.open.values_mut() {
            open.head.next = self.first_offset.max(open.head.next.saturating_add(FEED_GAP_MIN));
            open.changed = true;
        }
    }

    /// A message as it is stored: `encoded` is what the device's own telemetry holds of it.
    pub fn append_telemetry(&mut self, key: &DeviceKey, seq: u64, at: Timestamp, encoded: &[u8]) {
        self.push((key, FeedTopic::Telemetry), at, |out| {
            codec::encode_into(out, &(&key.device, seq));
            out.extend_from_slice(encoded);
        });
    }

    /// An event of a device whose version it raised to `version`; `place`: of its command, and of itself within that.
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
        if let Some(event) = feed::to_published_event(event) {
            self.push((key, FeedTopic::Changes), at, |out| {
                codec::encode_into(out, &(&key.device, version, at, term, index, ordinals, event));
            });
        }
    }

    fn push(&mut self, (key, topic): (&DeviceKey, FeedTopic), at: Timestamp, write: impl FnOnce(&mut Vec<u8>)) {
        if !self.is_enabled {
            return;
        }
        let tenant = key.tenant;
        let open = self.open.entry(FeedId { tenant, topic }).or_default();
        let head = &mut open.head;
        head.next = head.next.max(self.first_offset);
        let is_full = |batch: &RecordBatch| batch.bytes.len() >= BATCH_BYTES || head.next != head.end;
        if open.batches.back().is_none_or(is_full) {
            open.batches.push_back(RecordBatch {
                first: head.next,
                ..RecordBatch::default()
            });
        }
        let batch = open.batches.back_mut().expect("there is one now");
        let before = batch.bytes.len();
        if before >= SHORT_BYTES && batch.bytes.capacity() < BATCH_BYTES {
            // All at once, with room for the record that fills it: growing costs copies.
            batch.bytes.reserve_exact(BATCH_BYTES + SHORT_BYTES - before);
        }
        let added = feed::append(&mut batch.bytes, write);
        head.digest = xxh3_64_with_seed(&batch.bytes[before..], head.digest);
        head.at = head.at.max(at);
        (head.next, head.end) = (head.next + 1, head.next + 1);
        (batch.end, batch.at) = (head.end, head.at);
        open.changed = true;
        self.buffered_bytes += added;
        self.has_new_records = true;
    }

    /// About how many bytes are held back.
    pub fn buffered_bytes(&self) -> usize {
        self.buffered_bytes
    }

    /// Whether records came since the last call.
    pub fn take_appended(&mut self) -> bool {
        std::mem::take(&mut self.has_new_records)
    }

    /// Turns everything held back into rows.
    pub fn drain(&mut self, rows: &mut RowWriter<'_>) {
        self.buffered_bytes = 0;
        let space = rows.space;
        for (id, open) in self.open.iter_mut().filter(|(_, open)| open.changed) {
            open.changed = false;
            rows.put(space.feed_head(*id), codec::encode(&open.head));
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
                    if end == open.head.end && batch.bytes.len() < SHORT_BYTES {
                        rows.put(space.feed_records(*id, end), batch.bytes.clone());
                        open.batches.push_back(batch);
                    } else {
                        rows.put(space.feed_records(*id, end), batch.bytes);
                    }
                }
            }
        }
    }

    /// What is all in the store leaves memory.
    pub fn release_stored_batches(&mut self) {
        for open in self.open.values_mut().filter(|open| !open.changed) {
            open.batches = VecDeque::new();
        }
    }

    /// Where a feed ends, and its records from `from` on as far as they are in memory.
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
