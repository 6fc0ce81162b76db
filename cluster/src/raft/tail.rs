//! In-memory cache of a group's newest log entries. Older entries are read from disk.

use std::collections::VecDeque;

use super::types::RaftEntry;

const ENTRIES_MAX: usize = 4096;
const BYTES_MAX: usize = 8 * 1024 * 1024;

#[derive(Default)]
pub(super) struct LogTailCache {
    /// The index after the newest entry.
    end: u64,
    /// The size of each entry up to `end`. Retained after the entries are evicted, because log retention depends on
    /// them.
    lens: VecDeque<usize>,
    bytes: usize,
    /// The cached entries: a suffix of those in `lens`.
    entries: VecDeque<RaftEntry>,
    /// The lowest index pushed or read since the last [`Self::evict_unused`].
    used_from: u64,
}

impl LogTailCache {
    pub fn push(&mut self, entry: RaftEntry, len: usize) {
        if entry.log_id.index != self.end {
            *self = Self::default();
        }
        self.end = entry.log_id.index + 1;
        self.bytes += len;
        self.lens.push_back(len);
        self.entries.push_back(entry);
        while self.lens.len() > ENTRIES_MAX || (self.bytes > BYTES_MAX && self.lens.len() > 1) {
            self.pop_front();
        }
    }

    fn pop_front(&mut self) {
        self.bytes -= self.lens.pop_front().unwrap_or(0);
        if self.entries.len() > self.lens.len() {
            self.entries.pop_front();
        }
    }

    /// Evicts entries that have not been used since the previous call, so that an idle group caches none. Entries that
    /// are repeatedly resent to an unreachable follower stay cached.
    pub fn evict_unused(&mut self) {
        let until = std::mem::replace(&mut self.used_from, self.end);
        let old = self.entries.partition_point(|entry| entry.log_id.index < until);
        self.entries.drain(..old);
        self.entries.shrink_to(2 * self.entries.len());
    }

    /// The first index of the newest entries that total at most `bytes_max` bytes. `None` if all fit.
    pub fn newest_within(&self, bytes_max: usize) -> Option<u64> {
        let mut bytes = 0;
        let within = self.lens.iter().rev().position(|len| {
            bytes += len;
            bytes > bytes_max
        });
        within.map(|count| self.end - count as u64)
    }

    pub fn truncate_after(&mut self, last_kept: Option<u64>) {
        while last_kept.is_none_or(|kept| self.end > kept + 1) {
            let Some(len) = self.lens.pop_back() else { break };
            self.entries.pop_back();
            self.bytes -= len;
            self.end -= 1;
        }
        self.used_from = self.used_from.min(self.end);
    }

    pub fn purge(&mut self, up_to: u64) {
        while !self.lens.is_empty() && self.end - self.lens.len() as u64 <= up_to {
            self.pop_front();
        }
    }

    /// Returns at least one entry if any exist, then up to `bytes_max` bytes. `None` if `from` is not cached.
    pub fn range(&mut self, from: u64, to: u64, bytes_max: usize) -> Option<Vec<RaftEntry>> {
        let skip = usize::try_from(from.checked_sub(self.entries.front()?.log_id.index)?).ok()?;
        self.used_from = self.used_from.min(from);
        let lens = self.lens.range(self.lens.len() - self.entries.len()..);
        let mut bytes = 0;
        let mut found = Vec::new();
        for (entry, len) in self.entries.iter().skip(skip).zip(lens.skip(skip)) {
            if entry.log_id.index >= to || (bytes > 0 && bytes + len > bytes_max) {
                break;
            }
            bytes += len;
            found.push(entry.clone());
        }
        Some(found)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::testing::normal;

    fn push(tail: &mut LogTailCache, indexes: std::ops::Range<u64>) {
        indexes.for_each(|index| tail.push(normal(1, index, Bytes::new()), 100));
    }

    fn cached(tail: &LogTailCache) -> Vec<u64> {
        tail.entries.iter().map(|entry| entry.log_id.index).collect()
    }

    #[test]
    fn second_eviction_drops_entries_but_keeps_lengths() {
        let mut tail = LogTailCache::default();
        push(&mut tail, 5..8);
        tail.evict_unused();
        push(&mut tail, 8..10);
        assert_eq!(cached(&tail), [5, 6, 7, 8, 9]);
        tail.evict_unused();
        assert_eq!(cached(&tail), [8, 9]);
        tail.evict_unused();
        assert_eq!((tail.range(9, 10, usize::MAX), tail.entries.capacity()), (None, 0));
        let begins = [399, 499, 500].map(|bytes_max| tail.newest_within(bytes_max));
        assert_eq!(begins, [Some(7), Some(6), None]);
    }

    #[test]
    fn entries_stay_cached_while_read() {
        let mut tail = LogTailCache::default();
        push(&mut tail, 5..10);
        for _ in 0..3 {
            assert!(tail.range(7, 8, usize::MAX).is_some());
            tail.evict_unused();
        }
        assert_eq!(cached(&tail), [7, 8, 9]);
    }
}
