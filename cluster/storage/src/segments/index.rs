//! In-memory index of the log: the location of each entry and the latest value of each record.

use std::collections::BTreeMap;
use std::ops::Range;

use actor_types::id::ShardId;
use bytes::Bytes;

use super::batch::{EntryLocation, SegmentBatch, SegmentChange, SegmentPosition};
use crate::extent::LogExtent;
use crate::{sealed, LogRecord};

/// The least that an entry counts against a disk budget, so that the budget also limits the memory of this index.
const ENTRY_COST_MIN: u64 = 1024;

/// Placeholder for an entry that is known to exist but has not been located yet.
const UNLOCATED: EntryLocation = EntryLocation {
    at: SegmentPosition { segment: 0, offset: 0 },
    len: 0,
};

#[derive(Debug, Default)]
pub struct SegmentIndex {
    shards: BTreeMap<ShardId, ShardIndex>,
    /// Bytes of live entries per segment.
    live: BTreeMap<u32, u64>,
}

#[derive(Debug, Default)]
struct ShardIndex {
    /// Consecutive, except temporarily during recovery.
    entries: BTreeMap<u64, EntryLocation>,
    bytes: u64,
    records: BTreeMap<LogRecord, Bytes>,
}

impl SegmentIndex {
    pub fn apply(&mut self, change: SegmentChange) {
        match change {
            SegmentChange::Entries {
                shard,
                first_index,
                locations,
            } => {
                let ShardIndex { entries, bytes, .. } = self.shards.entry(shard).or_default();
                for (index, location) in (first_index..).zip(locations) {
                    *self.live.entry(location.at.segment).or_default() += u64::from(location.len);
                    *bytes += u64::from(location.len);
                    if let Some(previous) = entries.insert(index, location) {
                        *bytes -= u64::from(previous.len);
                        release(&mut self.live, previous);
                    }
                }
            }
            SegmentChange::EntryRange { shard, entries } => {
                let stored = &mut self.shards.entry(shard).or_default().entries;
                for index in entries {
                    stored.entry(index).or_insert(UNLOCATED);
                }
            }
            SegmentChange::Truncated { shard, from } => self.drop_entries(shard, from..u64::MAX),
            SegmentChange::Purged { shard, up_to, record } => {
                self.drop_entries(shard, 0..up_to.saturating_add(1));
                self.put(shard, LogRecord::Purged, record);
            }
            SegmentChange::Put { shard, record, value } => self.put(shard, record, value),
            SegmentChange::Retired { shard, record } => {
                self.drop_entries(shard, 0..u64::MAX);
                let records = &mut self.shards.entry(shard).or_default().records;
                records.retain(|record, _| *record == LogRecord::Vote);
                records.insert(LogRecord::Retired, record);
            }
        }
    }

    fn put(&mut self, shard: ShardId, record: LogRecord, value: Bytes) {
        self.shards.entry(shard).or_default().records.insert(record, value);
    }

    fn drop_entries(&mut self, shard: ShardId, range: Range<u64>) {
        let Some(shard) = self.shards.get_mut(&shard) else {
            return;
        };
        let mut removed = shard.entries.split_off(&range.start);
        shard.entries.append(&mut removed.split_off(&range.end));
        for location in removed.into_values() {
            shard.bytes -= u64::from(location.len);
            release(&mut self.live, location);
        }
    }

    pub fn record(&self, shard: ShardId, record: LogRecord) -> Option<Bytes> {
        self.shards.get(&shard)?.records.get(&record).cloned()
    }

    /// Returns the locations of the entries in `range`: at least one if any exists, then up to about `bytes_max` bytes.
    pub fn locations(&self, shard: ShardId, range: Range<u64>, bytes_max: usize) -> Vec<(u64, EntryLocation)> {
        let (mut count, mut bytes) = (0, 0);
        let shard = self.shards.get(&shard).into_iter();
        let entries = shard.flat_map(|shard| shard.entries.range(range.clone()));
        let selected = entries.take_while(|(_, location)| {
            let is_within_limit = count == 0 || bytes < bytes_max;
            count += 1;
            bytes += (location.len as usize).saturating_sub(sealed::OVERHEAD);
            is_within_limit
        });
        selected.map(|(index, location)| (*index, *location)).collect()
    }

    pub fn location(&self, shard: ShardId, index: u64) -> Option<EntryLocation> {
        self.shards.get(&shard)?.entries.get(&index).copied()
    }

    pub fn extents(&self) -> BTreeMap<ShardId, LogExtent> {
        let ends = |shard: &ShardIndex| Some((*shard.entries.first_key_value()?.0, *shard.entries.last_key_value()?.0));
        let each = self
            .shards
            .iter()
            .filter_map(|(shard, stored)| Some((*shard, ends(stored)?)));
        each.map(|(shard, (first, last))| (shard, LogExtent::of(first, last)))
            .collect()
    }

    /// Returns an entry that should exist but is missing, if there is one.
    pub fn first_missing(&self) -> Option<(ShardId, u64)> {
        self.shards.iter().find_map(|(shard, stored)| {
            let first = *stored.entries.first_key_value()?.0;
            let mut found = (first..).zip(&stored.entries);
            let (missing, _) =
                found.find(|(expected, (index, location))| expected != *index || **location == UNLOCATED)?;
            Some((*shard, missing))
        })
    }

    /// Bytes of live entries in `segment`.
    pub fn live_in(&self, segment: u32) -> u64 {
        self.live.get(&segment).copied().unwrap_or(0)
    }

    pub fn live(&self) -> u64 {
        self.live.values().sum()
    }

    /// See [`crate::LogUsage::bytes`]. Segments are compacted only when half of their space is unused.
    pub fn bytes_by_shard(&self) -> BTreeMap<ShardId, u64> {
        let bytes = |stored: &ShardIndex| (2 * stored.bytes).max(ENTRY_COST_MIN * stored.entries.len() as u64);
        self.shards
            .iter()
            .map(|(shard, stored)| (*shard, bytes(stored)))
            .collect()
    }

    /// The entries stored in `segment`.
    pub fn entries_in(&self, segment: u32) -> Vec<(ShardId, u64)> {
        let all = self
            .shards
            .iter()
            .flat_map(|(shard, stored)| stored.entries.iter().map(move |entry| (*shard, entry)));
        let here = all.filter(|(_, (_, location))| location.at.segment == segment);
        here.map(|(shard, (index, _))| (shard, *index)).collect()
    }

    /// Writes all records and entry ranges to `batch`, so that the log does not depend on older segments for them.
    pub fn write_checkpoint(&self, batch: &mut SegmentBatch) {
        for (shard, stored) in &self.shards {
            for (record, value) in &stored.records {
                batch.put(*shard, *record, value);
            }
            if let (Some((first, _)), Some((last, _))) =
                (stored.entries.first_key_value(), stored.entries.last_key_value())
            {
                batch.push_entry_range(*shard, *first..*last + 1);
            }
        }
    }
}

fn release(live: &mut BTreeMap<u32, u64>, location: EntryLocation) {
    if let Some(bytes) = live.get_mut(&location.at.segment) {
        *bytes -= u64::from(location.len);
        if *bytes == 0 {
            live.remove(&location.at.segment);
        }
    } else {
        // A segment without live bytes is recycled.
        assert_eq!(location.len, 0, "a live entry is missing from the count of its segment");
    }
}
