//! On-disk format of one log write: a header with its own position and the previously durable position, followed by the
//! changes in order. Little-endian:
//!
//! ```text
//! crc32c u32 | length u32 | position u64 | synced u64 | changes before u64 | changes…
//! ```
//!
//! Writes are padded to whole pages, because overwriting part of a page would require reading it first. Devices control
//! some of the stored bytes, so the checksum is salted with a per-log secret; a payload cannot be crafted to pass as a
//! write.

use std::ops::Range;

use actor_types::id::ShardId;
use bytes::{Buf, Bytes};

use crate::encryption::{self, ValueCipher};
use crate::{LogOp, LogRecord};

pub const PAGE: usize = 4096;
const HEADER_LEN: usize = 32;
/// Maximum overhead in bytes of a change and, below, of an entry.
const CHANGE_OVERHEAD_MAX: usize = 64;
const ENTRY_OVERHEAD: usize = 4 + encryption::OVERHEAD_MAX;

const ENTRIES: u8 = 1;
const TRUNCATED: u8 = 2;
const PURGED: u8 = 3;
const PUT: u8 = 4;
const RETIRED: u8 = 5;
const ENTRY_RANGE: u8 = 6;

/// A position in the log. Later writes have higher positions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SegmentPosition {
    pub segment: u32,
    pub offset: u32,
}

impl SegmentPosition {
    fn to_u64(self) -> u64 {
        u64::from(self.segment) << 32 | u64::from(self.offset)
    }

    fn from_u64(number: u64) -> Self {
        Self {
            segment: (number >> 32) as u32,
            offset: number as u32,
        }
    }
}

/// The location of a sealed entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryLocation {
    pub at: SegmentPosition,
    pub len: u32,
}

/// One change in a write, in the form that the index needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SegmentChange {
    /// Entries from `first_index` on with their locations, either new or relocated.
    Entries {
        shard: ShardId,
        first_index: u64,
        locations: Vec<EntryLocation>,
    },
    Truncated {
        shard: ShardId,
        from: u64,
    },
    Purged {
        shard: ShardId,
        up_to: u64,
        record: Bytes,
    },
    Put {
        shard: ShardId,
        record: LogRecord,
        value: Bytes,
    },
    Retired {
        shard: ShardId,
        record: Bytes,
    },
    /// Declares the range of entries that exist, wherever they are stored.
    EntryRange {
        shard: ShardId,
        entries: Range<u64>,
    },
}

/// A point in the log. Every write records one: the point up to which the log was durable before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogMark {
    /// Exclusive end, where the next write goes.
    pub up_to: SegmentPosition,
    /// Total number of changes since the log was created.
    pub changes: u64,
}

/// Upper bound of the encoded size of `op`.
pub fn encoded_size_max(op: &LogOp) -> usize {
    let entries = match op {
        LogOp::Append { entries, .. } => entries.len(),
        _ => 0,
    };
    CHANGE_OVERHEAD_MAX + entries * ENTRY_OVERHEAD + op.payload_bytes()
}

/// Maximum overhead of a write, excluding its operations.
pub const BATCH_OVERHEAD_MAX: usize = HEADER_LEN + PAGE;

/// The associated data of an encrypted entry.
pub fn entry_context(shard: ShardId, index: u64) -> [u8; 16] {
    (u128::from(shard.0) << 64 | u128::from(index)).to_le_bytes()
}

/// Builder of one write.
pub struct SegmentBatch {
    bytes: Vec<u8>,
    at: SegmentPosition,
    changes: Vec<SegmentChange>,
}

impl SegmentBatch {
    /// Starts a write at position `at`, reusing the allocation of `buffer`.
    pub fn new(mut buffer: Vec<u8>, at: SegmentPosition) -> Self {
        buffer.clear();
        buffer.resize(HEADER_LEN, 0);
        Self {
            bytes: buffer,
            at,
            changes: Vec::new(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    pub fn push(&mut self, op: &LogOp, cipher: &ValueCipher) {
        match op {
            LogOp::Append { entries, .. } if entries.is_empty() => {}
            LogOp::Append {
                shard,
                first_index,
                entries,
            } => {
                self.push_entries(*shard, *first_index, entries, cipher);
            }
            LogOp::Truncate { shard, last_kept } => {
                let from = last_kept.map_or(0, |kept| kept.saturating_add(1));
                self.open(TRUNCATED, *shard);
                self.bytes.extend_from_slice(&from.to_le_bytes());
                self.changes.push(SegmentChange::Truncated { shard: *shard, from });
            }
            LogOp::Purge { shard, up_to, record } => {
                self.open(PURGED, *shard);
                self.bytes.extend_from_slice(&up_to.to_le_bytes());
                self.value(record);
                self.changes.push(SegmentChange::Purged {
                    shard: *shard,
                    up_to: *up_to,
                    record: record.clone(),
                });
            }
            LogOp::Put { shard, record, value } => self.put(*shard, *record, value),
            LogOp::Retire { shard, record } => {
                self.open(RETIRED, *shard);
                self.value(record);
                self.changes.push(SegmentChange::Retired {
                    shard: *shard,
                    record: record.clone(),
                });
            }
        }
    }

    pub fn put(&mut self, shard: ShardId, record: LogRecord, value: &Bytes) {
        self.open(PUT, shard);
        self.bytes.push(record_to_u8(record));
        self.value(value);
        self.changes.push(SegmentChange::Put {
            shard,
            record,
            value: value.clone(),
        });
    }

    /// Adds new or relocated entries.
    pub fn push_entries(
        &mut self,
        shard: ShardId,
        first_index: u64,
        entries: &[impl AsRef<[u8]>],
        cipher: &ValueCipher,
    ) {
        self.open_entries(shard, first_index, entries.len());
        let locations = entries.iter().enumerate().map(|(number, entry)| {
            self.bytes.extend_from_slice(&[0; 4]);
            let start = self.bytes.len();
            cipher.encode(
                &mut self.bytes,
                &entry_context(shard, first_index + number as u64),
                entry.as_ref(),
            );
            let written = location(self.at, start, self.bytes.len() - start);
            self.bytes[start - 4..start].copy_from_slice(&written.len.to_le_bytes());
            written
        });
        let locations = locations.collect();
        self.changes.push(SegmentChange::Entries {
            shard,
            first_index,
            locations,
        });
    }

    pub fn push_entry_range(&mut self, shard: ShardId, entries: Range<u64>) {
        self.open(ENTRY_RANGE, shard);
        self.bytes.extend_from_slice(&entries.start.to_le_bytes());
        self.bytes.extend_from_slice(&entries.end.to_le_bytes());
        self.changes.push(SegmentChange::EntryRange { shard, entries });
    }

    /// Returns the bytes to write and the changes they contain.
    pub fn finish(mut self, mark: LogMark, salt: u32) -> (Vec<u8>, Vec<SegmentChange>) {
        let len = (self.bytes.len() - HEADER_LEN) as u32;
        self.bytes[4..8].copy_from_slice(&len.to_le_bytes());
        self.bytes[8..16].copy_from_slice(&self.at.to_u64().to_le_bytes());
        self.bytes[16..24].copy_from_slice(&mark.up_to.to_u64().to_le_bytes());
        self.bytes[24..32].copy_from_slice(&mark.changes.to_le_bytes());
        let crc = crc32c::crc32c_append(salt, &self.bytes[4..]);
        self.bytes[..4].copy_from_slice(&crc.to_le_bytes());
        self.bytes.resize(self.bytes.len().next_multiple_of(PAGE), 0);
        (self.bytes, self.changes)
    }

    fn open(&mut self, kind: u8, shard: ShardId) {
        self.bytes.push(kind);
        self.bytes.extend_from_slice(&shard.0.to_le_bytes());
    }

    fn open_entries(&mut self, shard: ShardId, first_index: u64, count: usize) {
        self.open(ENTRIES, shard);
        self.bytes.extend_from_slice(&first_index.to_le_bytes());
        self.bytes.extend_from_slice(&(count as u32).to_le_bytes());
    }

    fn value(&mut self, value: &[u8]) {
        self.bytes.extend_from_slice(&(value.len() as u32).to_le_bytes());
        self.bytes.extend_from_slice(value);
    }
}

/// A write that was read back.
pub struct DecodedWrite {
    pub mark: LogMark,
    pub changes: Vec<SegmentChange>,
    /// Offset of the next write.
    pub end: u32,
}

/// Decodes the write at `at` in a segment, if a complete and valid one is there.
pub fn read(segment: &[u8], at: SegmentPosition, salt: u32) -> Option<DecodedWrite> {
    let bytes = segment.get(at.offset as usize..)?;
    let number = |from: usize| Some(u64::from_le_bytes(*bytes.get(from..)?.first_chunk()?));
    if number(8)? != at.to_u64() {
        return None;
    }
    let lengths = number(0)?;
    let (crc, len) = (lengths as u32, (lengths >> 32) as usize);
    let total_len = HEADER_LEN.checked_add(len)?;
    let end = total_len.next_multiple_of(PAGE);
    if end > bytes.len() || crc32c::crc32c_append(salt, &bytes[4..total_len]) != crc {
        return None;
    }
    let mark = LogMark {
        up_to: SegmentPosition::from_u64(number(16)?),
        changes: number(24)?,
    };
    let mut rest = &bytes[HEADER_LEN..total_len];
    let mut changes = Vec::new();
    while !rest.is_empty() {
        changes.push(read_change(&mut rest, at, total_len)?);
    }
    Some(DecodedWrite {
        mark,
        changes,
        end: at.offset + end as u32,
    })
}

/// The salt with which the checksum of a segment's first write matches. A payload cannot be at that position.
pub fn salt_of(segment: &[u8]) -> Option<u32> {
    const POLYNOMIAL: u32 = 0x82f6_3b78;
    let (crc, checked) = segment.split_first_chunk()?;
    let len = u32::from_le_bytes(*checked.first_chunk()?) as usize;
    // Runs the checksum backwards.
    let mut state = !u32::from_le_bytes(*crc);
    for byte in checked.get(..len.checked_add(HEADER_LEN - 4)?)?.iter().rev() {
        for _ in 0..8 {
            let has_carried = state >> 31 == 1;
            state = if has_carried {
                ((state ^ POLYNOMIAL) << 1) | 1
            } else {
                state << 1
            };
        }
        state ^= u32::from(*byte);
    }
    Some(!state)
}

/// `total_len` is the end of `rest`, relative to `at`.
fn read_change(rest: &mut &[u8], at: SegmentPosition, total_len: usize) -> Option<SegmentChange> {
    let kind = rest.try_get_u8().ok()?;
    let shard = ShardId(rest.try_get_u16_le().ok()?);
    Some(match kind {
        ENTRIES => {
            let first_index = rest.try_get_u64_le().ok()?;
            let count = rest.try_get_u32_le().ok()?;
            let mut locations = Vec::new();
            for _ in 0..count {
                let len = rest.try_get_u32_le().ok()? as usize;
                locations.push(location(at, total_len - rest.len(), len));
                *rest = rest.get(len..)?;
            }
            SegmentChange::Entries {
                shard,
                first_index,
                locations,
            }
        }
        TRUNCATED => SegmentChange::Truncated {
            shard,
            from: rest.try_get_u64_le().ok()?,
        },
        PURGED => SegmentChange::Purged {
            shard,
            up_to: rest.try_get_u64_le().ok()?,
            record: read_value(rest)?,
        },
        PUT => SegmentChange::Put {
            shard,
            record: record_from_u8(rest.try_get_u8().ok()?)?,
            value: read_value(rest)?,
        },
        RETIRED => SegmentChange::Retired {
            shard,
            record: read_value(rest)?,
        },
        ENTRY_RANGE => SegmentChange::EntryRange {
            shard,
            entries: rest.try_get_u64_le().ok()?..rest.try_get_u64_le().ok()?,
        },
        _ => return None,
    })
}

fn read_value(rest: &mut &[u8]) -> Option<Bytes> {
    let len = rest.try_get_u32_le().ok()? as usize;
    let (value, tail) = rest.split_at_checked(len)?;
    *rest = tail;
    Some(Bytes::copy_from_slice(value))
}

fn location(at: SegmentPosition, offset: usize, len: usize) -> EntryLocation {
    EntryLocation {
        at: SegmentPosition {
            segment: at.segment,
            offset: at.offset + offset as u32,
        },
        len: len as u32,
    }
}

fn record_to_u8(record: LogRecord) -> u8 {
    match record {
        LogRecord::Vote => 1,
        LogRecord::Committed => 2,
        LogRecord::Purged => 3,
        LogRecord::Retired => 4,
    }
}

fn record_from_u8(number: u8) -> Option<LogRecord> {
    Some(match number {
        1 => LogRecord::Vote,
        2 => LogRecord::Committed,
        3 => LogRecord::Purged,
        4 => LogRecord::Retired,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sealed;

    const AT: SegmentPosition = SegmentPosition {
        segment: 7,
        offset: 8192,
    };
    const MARK: LogMark = LogMark {
        up_to: SegmentPosition { segment: 6, offset: 40 },
        changes: 99,
    };

    fn segment(salt: u32, build: impl FnOnce(&mut SegmentBatch)) -> (Vec<u8>, Vec<SegmentChange>) {
        let mut batch = SegmentBatch::new(vec![1; 10], AT);
        build(&mut batch);
        let (bytes, changes) = batch.finish(MARK, salt);
        ([vec![0; AT.offset as usize], bytes].concat(), changes)
    }

    /// Covers every kind of change, and checks the reported entry locations.
    #[test]
    fn write_round_trips() {
        let shard = ShardId(300);
        let value = Bytes::from_static(b"value");
        let (bytes, changes) = segment(3, |batch| {
            batch.push_entry_range(shard, 4..9);
            batch.push(
                &LogOp::Append {
                    shard,
                    first_index: 9,
                    entries: vec![Bytes::from_static(b"one"), Bytes::new()],
                },
                &ValueCipher::default(),
            );
            batch.push(
                &LogOp::Truncate {
                    shard,
                    last_kept: Some(9),
                },
                &ValueCipher::default(),
            );
            batch.push(&LogOp::Truncate { shard, last_kept: None }, &ValueCipher::default());
            batch.push(
                &LogOp::Purge {
                    shard,
                    up_to: 3,
                    record: value.clone(),
                },
                &ValueCipher::default(),
            );
            for record in [
                LogRecord::Vote,
                LogRecord::Committed,
                LogRecord::Purged,
                LogRecord::Retired,
            ] {
                batch.put(shard, record, &value);
            }
            batch.push(
                &LogOp::Retire {
                    shard,
                    record: value.clone(),
                },
                &ValueCipher::default(),
            );
            batch.push_entries(shard, 5, &[b"five"], &ValueCipher::default());
        });
        let write = read(&bytes, AT, 3).unwrap();
        assert_eq!((write.mark, write.end as usize), (MARK, bytes.len()));
        assert_eq!(write.changes, changes);
        let locations = write.changes.iter().filter_map(|change| match change {
            SegmentChange::Entries { locations, .. } => Some(locations),
            _ => None,
        });
        let found = locations.flatten().map(|location| {
            let from = location.at.offset as usize;
            sealed::open_raw(&bytes[from..from + location.len as usize]).unwrap()
        });
        assert_eq!(found.collect::<Vec<_>>(), [&b"one"[..], b"", b"five"]);
    }

    /// Rejects a write with any flipped bit, at the wrong position, or with another salt.
    #[test]
    fn incomplete_misplaced_or_foreign_write_is_rejected() {
        let (bytes, _) = segment(3, |batch| {
            batch.put(ShardId(1), LogRecord::Vote, &Bytes::from_static(b"v"))
        });
        assert!(read(&bytes, AT, 3).is_some());
        assert!(read(&bytes, AT, 4).is_none(), "salt of another log");
        assert!(read(&bytes[..bytes.len() - 1], AT, 3).is_none(), "truncated");
        let elsewhere = SegmentPosition { segment: 8, ..AT };
        assert!(read(&bytes, elsewhere, 3).is_none(), "left by an older use of the file");
        let used = HEADER_LEN + 3 + 1 + 4 + 1;
        for bit in 0..used * 8 {
            let mut flipped = bytes.clone();
            flipped[AT.offset as usize + bit / 8] ^= 1 << (bit % 8);
            assert!(read(&flipped, AT, 3).is_none(), "bit {bit}");
        }
    }
}
