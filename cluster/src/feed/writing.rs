//! Writes the feeds of a shard while its log is applied.
//!
//! Records lie in *batches*: one row with the records, keyed by the number after the last of them, and a small one that
//! says what is in it. Where batches end depends on when a replica settled; the numbers and the records do not, and
//! the digest in a feed's head vouches for that.

use std::collections::{BTreeMap, VecDeque};
use std::io;

use actors::device::Event;
use actors::feed::{self, FeedId, Topic};
use actors::id::DeviceKey;
use actors::time::Timestamp;
use actors::wire::codec;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::api::{FeedRun, FEED_GAP_MIN};
use crate::raft::machine::{FeedEnd, Position, Rows};
use crate::storage::keys::{self, KeyRange, Space};
use crate::storage::StateStore;

/// A batch of so many bytes takes no more records.
const BATCH_BYTES: usize = 64 * 1024;
/// A shorter one is written again with what has come since, or a quiet feed would have a row for every record.
const SHORT_BYTES: usize = 4 * 1024;
const NUMBERS_PER_MS: u64 = 1 << 10;
/// That records are written, since everybody could read them.
const BEGUN: &[u8] = b"feeds";
/// The number at which new feeds of a restored shard begin.
const FIRST_NUMBER: &[u8] = b"feeds-first";

/// What is alike on every replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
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
pub struct BatchNote {
    pub first: u64,
    /// Of its last record.
    pub at: Timestamp,
    pub bytes: u64,
}

#[derive(Default)]
struct Batch {
    first: u64,
    /// The number after its last record …
    end: u64,
    /// … and as it is in the store.
    stored: Option<u64>,
    at: Timestamp,
    bytes: Vec<u8>,
}

#[derive(Default)]
struct Open {
    head: Head,
    /// What is not in the store, or not in its last form; the newest may grow.
    batches: VecDeque<Batch>,
    changed: bool,
}

fn damaged() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the end of a feed cannot be read")
}

/// The feeds of one replica of a shard.
#[derive(Default)]
pub struct Feeds {
    has_begun: bool,
    first_number: u64,
    open: BTreeMap<FeedId, Open>,
    held_bytes: usize,
    /// Records came since somebody last asked.
    has_news: bool,
}

impl Feeds {
    /// # Errors
    /// The disk failed or holds damaged bytes.
    pub fn read(store: &dyn StateStore, space: Space) -> io::Result<Self> {
        let mut feeds = Self {
            has_begun: store.get(&space.extra(BEGUN))?.is_some(),
            ..Self::default()
        };
        if let Some(bytes) = store.get(&space.extra(FIRST_NUMBER))? {
            feeds.first_number = codec::decode(&bytes).map_err(|_| damaged())?;
        }
        let KeyRange { from, to } = space.feed_heads();
        let mut is_damaged = false;
        store.view().scan(&from, &to, &mut |key, value| {
            match (keys::parse_feed_head(key), codec::decode::<Head>(value)) {
                (Some(id), Ok(head)) => feeds.open.entry(id).or_default().head = head,
                _ => is_damaged = true,
            }
            !is_damaged
        })?;
        match is_damaged {
            true => Err(damaged()),
            false => Ok(feeds),
        }
    }

    pub fn has_begun(&self) -> bool {
        self.has_begun
    }

    pub fn begin(&mut self, rows: &mut Rows<'_>) {
        if !std::mem::replace(&mut self.has_begun, true) {
            rows.put(rows.space.extra(BEGUN), Vec::new());
        }
    }

    /// Continues after a restore with numbers that no earlier cluster has used: it would have had to commit a thousand
    /// records a millisecond. That includes feeds which did not exist yet at the restore point.
    pub fn renumber(&mut self, now: Timestamp, rows: &mut Rows<'_>) {
        self.first_number = self.first_number.max(now.0.saturating_mul(NUMBERS_PER_MS));
        rows.put(rows.space.extra(FIRST_NUMBER), codec::encode(&self.first_number));
        for open in self.open.values_mut() {
            open.head.next = self.first_number.max(open.head.next.saturating_add(FEED_GAP_MIN));
            open.changed = true;
        }
    }

    /// A message as it is stored: `encoded` is what the device's own telemetry holds of it.
    pub fn sent(&mut self, key: &DeviceKey, seq: u64, at: Timestamp, encoded: &[u8]) {
        self.push((key, Topic::Telemetry), at, |out| {
            codec::encode_into(out, &(&key.device, seq));
            out.extend_from_slice(encoded);
        });
    }

    /// An event of a device whose version it raised to `version`; `place`: of its command, and of itself within that.
    pub fn changed(
        &mut self,
        key: &DeviceKey,
        version: u64,
        (at, Position { term, index }, place): (Timestamp, Position, (u32, u32)),
        event: &Event,
    ) {
        if !self.has_begun {
            return;
        }
        if let Some(event) = feed::told(event) {
            self.push((key, Topic::Changes), at, |out| {
                codec::encode_into(out, &(&key.device, version, at, term, index, place, event));
            });
        }
    }

    fn push(&mut self, (key, topic): (&DeviceKey, Topic), at: Timestamp, write: impl FnOnce(&mut Vec<u8>)) {
        if !self.has_begun {
            return;
        }
        let tenant = key.tenant;
        let open = self.open.entry(FeedId { tenant, topic }).or_default();
        let head = &mut open.head;
        head.next = head.next.max(self.first_number);
        let is_full = |batch: &Batch| batch.bytes.len() >= BATCH_BYTES || head.next != head.end;
        if open.batches.back().is_none_or(is_full) {
            open.batches.push_back(Batch {
                first: head.next,
                ..Batch::default()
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
        self.held_bytes += added;
        self.has_news = true;
    }

    /// About how many bytes are held back.
    pub fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// Whether records came since the last call.
    pub fn take_news(&mut self) -> bool {
        std::mem::take(&mut self.has_news)
    }

    /// Turns everything held back into rows.
    pub fn drain(&mut self, rows: &mut Rows<'_>) {
        self.held_bytes = 0;
        let space = rows.space;
        for (id, open) in self.open.iter_mut().filter(|(_, open)| open.changed) {
            open.changed = false;
            rows.put(space.feed_head(*id), codec::encode(&open.head));
            for mut batch in std::mem::take(&mut open.batches) {
                let end = batch.end;
                if batch.stored != Some(end) {
                    if let Some(former) = batch.stored.replace(end) {
                        rows.delete(space.feed_records(*id, former));
                        rows.delete(space.feed_note(*id, former));
                    }
                    let note = BatchNote {
                        first: batch.first,
                        at: batch.at,
                        bytes: batch.bytes.len() as u64,
                    };
                    rows.put(space.feed_note(*id, end), codec::encode(&note));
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
    pub fn rest(&mut self) {
        for open in self.open.values_mut().filter(|open| !open.changed) {
            open.batches = VecDeque::new();
        }
    }

    /// Where a feed ends, and its records from `from` on as far as they are in memory.
    pub fn end(&self, id: FeedId, from: u64, bytes_max: usize) -> FeedEnd {
        let Some(open) = self.open.get(&id) else {
            return FeedEnd {
                next: self.first_number,
                ..FeedEnd::default()
            };
        };
        let mut end = FeedEnd {
            end: open.head.end,
            next: open.head.next,
            stored: open.batches.front().map_or(open.head.end, |batch| batch.first),
            held: None,
        };
        if let Some(batch) = open.batches.iter().find(|batch| batch.end > from) {
            if from >= end.stored {
                let (skipped, count) = feed::prefix(&batch.bytes, from.saturating_sub(batch.first), usize::MAX);
                let (length, _) = feed::prefix(&batch.bytes[skipped..], u64::MAX, bytes_max);
                end.held = Some(FeedRun {
                    first: batch.first + count,
                    records: batch.bytes[skipped..skipped + length].to_vec(),
                });
            }
        }
        end
    }
}
