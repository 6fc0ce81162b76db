//! Reads entries from the segment files, overlaid with operations that are still queued.
//!
//! A reader never waits for a sync, so it may be called from a completion.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use actor_types::id::ShardId;
use bytes::Bytes;

use crate::{LogOp, LogRecord};

/// The combined effect of operations that are not in the index yet.
#[derive(Default)]
pub struct PendingOverlay {
    entries: BTreeMap<u64, Bytes>,
    /// Written entries from this index on are truncated.
    truncated_from: Option<u64>,
}

impl PendingOverlay {
    pub fn of(pending: &[Arc<LogOp>]) -> Self {
        let mut overlay = Self::default();
        for op in pending {
            overlay.apply(op);
        }
        overlay
    }

    fn apply(&mut self, op: &LogOp) {
        match op {
            LogOp::Append {
                first_index, entries, ..
            } => self.entries.extend((*first_index..).zip(entries.iter().cloned())),
            LogOp::Truncate { last_kept, .. } => {
                let from = last_kept.map_or(0, |kept| kept.saturating_add(1));
                self.entries.split_off(&from);
                self.truncated_from = Some(
                    self.truncated_from
                        .map_or(from, |truncated_from| truncated_from.min(from)),
                );
            }
            LogOp::Retire { .. } => {
                self.entries.clear();
                self.truncated_from = Some(0);
            }
            // The caller's range begins after what was purged.
            LogOp::Purge { .. } | LogOp::Put { .. } => {}
        }
    }

    /// Returns the first index that the overlay supersedes. All later indexes are superseded too.
    pub fn first_index(&self) -> u64 {
        let queued = self.entries.keys().next().copied();
        queued.unwrap_or(u64::MAX).min(self.truncated_from.unwrap_or(u64::MAX))
    }
}

/// Returns a record's value after the pending operations: `Some(None)` if they delete it, `None` if they do not affect
/// it.
pub fn pending_record(pending: &[Arc<LogOp>], requested: LogRecord) -> Option<Option<Bytes>> {
    pending.iter().rev().find_map(|op| match &**op {
        LogOp::Put { record, value, .. } if *record == requested => Some(Some(value.clone())),
        LogOp::Purge { record, .. } if requested == LogRecord::Purged => Some(Some(record.clone())),
        LogOp::Retire { record, .. } if requested == LogRecord::Retired => Some(Some(record.clone())),
        LogOp::Retire { .. } if requested != LogRecord::Vote => Some(None),
        _ => None,
    })
}

/// Collects the `written` and then the queued entries of `range`, up to about `bytes_max` bytes. Fails if an index is
/// missing.
pub fn collect(
    written: Vec<(u64, Bytes)>,
    overlay: &PendingOverlay,
    shard: ShardId,
    range: Range<u64>,
    bytes_max: usize,
) -> io::Result<Vec<(u64, Bytes)>> {
    let mut out = EntryCollector {
        shard,
        next: range.start,
        bytes_left: bytes_max,
        entries: Vec::with_capacity(written.len()),
    };
    let queued = overlay.entries.range(range.clone());
    for (index, entry) in written
        .into_iter()
        .chain(queued.map(|(index, entry)| (*index, entry.clone())))
    {
        if !out.wants_more() {
            break;
        }
        out.add(index, entry)?;
    }
    if out.wants_more() && out.next < range.end {
        return Err(missing_entry(shard, out.next));
    }
    Ok(out.entries)
}

struct EntryCollector {
    shard: ShardId,
    next: u64,
    bytes_left: usize,
    entries: Vec<(u64, Bytes)>,
}

impl EntryCollector {
    fn wants_more(&self) -> bool {
        self.entries.is_empty() || self.bytes_left > 0
    }

    fn add(&mut self, index: u64, entry: Bytes) -> io::Result<()> {
        if index != self.next {
            return Err(missing_entry(self.shard, self.next));
        }
        self.next += 1;
        self.bytes_left = self.bytes_left.saturating_sub(entry.len());
        self.entries.push((index, entry));
        Ok(())
    }
}

pub fn missing_entry(shard: ShardId, index: u64) -> io::Error {
    let text = format!("entry {index} of shard {shard} is missing from the log");
    io::Error::new(io::ErrorKind::InvalidData, text)
}

pub fn corrupt_entry(shard: ShardId, index: u64, reason: &io::Error) -> io::Error {
    let text = format!("entry {index} of shard {shard} is corrupt: {reason}");
    io::Error::new(io::ErrorKind::InvalidData, text)
}
