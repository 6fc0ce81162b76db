//! Segment rollover, recycling and compaction.
//!
//! A segment is obsolete once neither it nor any earlier segment has live entries. Its file is reused as the next
//! segment, which halves the sync time compared with a growing file because no file system metadata changes. An idle
//! shard's entries would pin old segments forever, so the live entries of the oldest segment are relocated when they
//! are few or when there are too many segments.
//!
//! Purged entries stay in a file until they are overwritten. An erasure therefore requests a *rewrite*, which relocates
//! all live entries to new files and deletes the old ones.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use actor_types::id::ShardId;

use super::batch::{SegmentBatch, SegmentPosition};
use super::files::SegmentFile;
use super::queue::LogQueueState;
use super::writer::SegmentWriter;
use crate::corruption_detection::unreadable;
use crate::disk_space;

/// Entries, by shard and index, to relocate from the oldest segment.
pub type RelocationQueue = VecDeque<(ShardId, u64)>;

/// Number of obsolete segments retained for reuse, in addition to the next one.
const SPARE_MAX: usize = 2;
/// Number of segments allowed beyond twice the live data before the oldest is compacted.
pub(super) const SEGMENT_SLACK: u64 = 4;
/// A segment is always compacted if at most one part in this many is live.
const COMPACT_DIVISOR: u64 = 16;
/// Bytes of entries relocated per write.
const RELOCATE_BYTES_PER_WRITE: usize = 128 << 10;

impl SegmentWriter {
    /// Starts the next segment. It begins with a checkpoint of all records and entry ranges, so it does not depend on
    /// older segments for them.
    pub(super) fn roll(&mut self) -> io::Result<()> {
        if let Some(file) = &self.file {
            file.sync().map_err(disk_space::permanent)?;
            self.synced = self.end.up_to;
        }
        let segment = self.end.up_to.segment + 1;
        let file = self.next_file(segment)?;
        // Make the new name durable before writing. Under the old name, the new contents would look corrupt.
        self.dir.sync().map_err(disk_space::permanent)?;
        let previous = (self.file.replace(file.clone()), self.end);
        self.end.up_to = SegmentPosition { segment, offset: 0 };
        let mut head = SegmentBatch::new(Vec::new(), self.end.up_to);
        self.queue.lock().index.write_checkpoint(&mut head);
        if let Err(error) = self.put(head, false) {
            (self.file, self.end) = previous;
            return Err(error);
        }
        let mut state = self.queue.lock();
        state.files.insert(segment, file);
        self.to_relocate = entries_to_relocate(&state, self.dir.segment_bytes() as u64);
        Ok(())
    }

    /// Takes the next step of a rewrite, if there is one: starts a new file, or empties or deletes the oldest segment.
    pub(super) fn advance_rewrite(&mut self) -> io::Result<()> {
        let mut state = self.queue.lock();
        if std::mem::take(&mut state.is_rewrite_requested) {
            state.rewrite_below = self.end.up_to.segment + 1;
        }
        let Some(oldest) = state.files.keys().next().copied().filter(|_| state.is_rewriting()) else {
            return Ok(());
        };
        if self.end.up_to.segment < state.rewrite_below {
            drop(state);
            return self.roll();
        }
        if state.index.live_in(oldest) > 0 {
            if self.to_relocate.is_empty() {
                self.to_relocate = state.index.entries_in(oldest).into();
            }
            return Ok(());
        }
        drop(state);
        // The checkpoint of the current segment replaces the records in the oldest one.
        if let Some(file) = &self.file {
            file.sync().map_err(disk_space::permanent)?;
        }
        self.dir.discard(oldest)?;
        self.forget_segment(oldest);
        self.dir.sync().map_err(disk_space::permanent)
    }

    fn next_file(&self, segment: u32) -> io::Result<Arc<dyn SegmentFile>> {
        if self.queue.lock().is_rewriting() {
            return self.dir.create(segment);
        }
        let mut obsolete_prefix = obsolete_segments(&self.queue.lock());
        let next = obsolete_prefix.pop();
        // Oldest first, so that the remaining segments never have a gap.
        for old in obsolete_prefix {
            self.dir.discard(old)?;
            self.forget_segment(old);
        }
        let Some(old) = next else {
            return self.dir.create(segment);
        };
        self.dir.rename(old, segment)?;
        Ok(self.forget_segment(old))
    }

    /// Removes a segment from the log, once its file has been renamed or discarded.
    fn forget_segment(&self, segment: u32) -> Arc<dyn SegmentFile> {
        let file = self.queue.lock().files.remove(&segment);
        file.expect("only the writer removes segments")
    }

    /// Relocates some entries of the oldest segment into `batch`. Returns whether there were any.
    pub(super) fn relocate_entries(&mut self, batch: &mut SegmentBatch) -> io::Result<bool> {
        let mut bytes = 0;
        while bytes < RELOCATE_BYTES_PER_WRITE {
            let Some((shard, index)) = self.to_relocate.pop_front() else {
                break;
            };
            let found = {
                let state = self.queue.lock();
                let location = state.index.location(shard, index);
                let old = location.filter(|location| state.files.keys().next() == Some(&location.at.segment));
                old.and_then(|location| Some((location, state.files.get(&location.at.segment)?.clone())))
            };
            // Truncated or purged meanwhile.
            let Some((location, file)) = found else { continue };
            let mut sealed = vec![0; location.len as usize];
            file.read_at(&mut sealed, location.at.offset.into())
                .map_err(unreadable)?;
            // Verify first: corrupt data must not get a new checksum while its old location is overwritten.
            let entry = self
                .cipher
                .decode(&super::batch::entry_context(shard, index), &sealed)?;
            batch.push_entries(shard, index, &[entry], &self.cipher);
            bytes += sealed.len();
        }
        Ok(bytes > 0)
    }
}

/// Returns the oldest obsolete segments: those to delete, followed by one to reuse.
fn obsolete_segments(state: &LogQueueState) -> Vec<u32> {
    let before_the_last = state.files.keys().take(state.files.len().saturating_sub(1));
    let mut obsolete_segments: Vec<u32> = before_the_last
        .copied()
        .take_while(|segment| state.index.live_in(*segment) == 0)
        .collect();
    let count = obsolete_segments.len();
    obsolete_segments.truncate(count.saturating_sub(SPARE_MAX).max(count.min(1)));
    obsolete_segments
}

/// Returns the entries to relocate from the oldest segment: all of them if there are too many segments or they are
/// small, otherwise none.
fn entries_to_relocate(state: &LogQueueState, segment_bytes: u64) -> RelocationQueue {
    let Some((oldest, _)) = state.files.first_key_value() else {
        return RelocationQueue::new();
    };
    let filled = state.index.live().div_ceil(segment_bytes);
    let too_many = state.files.len() as u64 > SEGMENT_SLACK + 2 * filled;
    let is_mostly_dead = state.files.len() > 2 && state.index.live_in(*oldest) <= segment_bytes / COMPACT_DIVISOR;
    if too_many || is_mostly_dead {
        state.index.entries_in(*oldest).into()
    } else {
        RelocationQueue::new()
    }
}
