//! Numbers the records of salvaged log entries, and counts what the buffer has lost.
//!
//! Upstream skips a record whose number it has passed, and stores any other. A number that is too low would therefore
//! lose a record, and one that is too high could repeat it.

use std::collections::BTreeMap;
use std::io;

use actors::edge::EdgeQueue;
use actors::time::Timestamp;
use actors::wire::codec;

use super::checkpoint::BufferCheckpoint;
use super::SHARD;
use crate::api::{OutboxHeads, RecordTotal};
use crate::keys::KeySpace;
use crate::raft::machine::{undecodable, RowWriter};
use crate::shard::batch::ShardBatchItem;
use crate::shard::outbox::{OutboxReader, OutboxRow, OutboxWriter};
use crate::storage::memory::MemoryState;
use crate::storage::StateStore;

/// More records than any lost entries had.
const UNKNOWN_RECORDS_MAX: u64 = 1 << 32;

/// In the order of [`EdgeQueue::ALL`].
pub type QueueNumbers = [u64; 4];

/// The buffer as it would be without the damage.
#[derive(Clone, Copy)]
pub struct ExpectedBuffer {
    pub heads: OutboxHeads,
    /// Lost log entries whose records `heads` do not include. Each counts as one record.
    pub lost_entries: u64,
}

fn ends(heads: &OutboxHeads) -> QueueNumbers {
    heads.queues.map(|queue| queue.end)
}

fn combine(a: QueueNumbers, b: QueueNumbers, operation: fn(u64, u64) -> u64) -> QueueNumbers {
    std::array::from_fn(|queue| operation(a[queue], b[queue]))
}

/// The records that a batch of items appends.
pub fn record_counts(mut items: &[u8]) -> io::Result<QueueNumbers> {
    let space = KeySpace {
        shard: SHARD,
        generation: 0,
    };
    let mut scratch = OutboxWriter::read(&MemoryState::new(), space, Default::default())?;
    RowWriter::collect(space, |rows| {
        while !items.is_empty() {
            let (item, length): (ShardBatchItem, _) = codec::decode_prefix(items).map_err(undecodable)?;
            scratch.append(&item, rows);
            items = &items[length..];
        }
        Ok(())
    })?;
    Ok(ends(&scratch.heads()))
}

/// The numbers at which the records of each entry start. They are exact for the entries that no gap separates from a
/// checkpoint, and otherwise an upper bound. `known` is not empty, and oldest first.
pub fn first_numbers(counts: &BTreeMap<u64, QueueNumbers>, known: &[BufferCheckpoint]) -> BTreeMap<u64, QueueNumbers> {
    let mut numbers = BTreeMap::new();
    let newest = known.last().copied().unwrap_or_default();
    let mut next = ends(&newest.heads);
    for (index, count) in counts.range(..=newest.index).rev() {
        next = combine(next, *count, u64::saturating_sub);
        numbers.insert(*index, next);
    }
    let (mut next, mut previous) = (ends(&newest.heads), newest.index);
    for (index, count) in counts.range(newest.index + 1..) {
        let skipped = if *index == previous + 1 { 0 } else { UNKNOWN_RECORDS_MAX };
        next = next.map(|number| number + skipped);
        numbers.insert(*index, next);
        (next, previous) = (combine(next, *count, u64::saturating_add), *index);
    }
    numbers.extend(exact_numbers(counts, known));
    numbers
}

/// [`first_numbers`] of the entries that no gap separates from a checkpoint.
pub fn exact_numbers(counts: &BTreeMap<u64, QueueNumbers>, known: &[BufferCheckpoint]) -> BTreeMap<u64, QueueNumbers> {
    let mut numbers = BTreeMap::new();
    for checkpoint in known {
        let mut next = ends(&checkpoint.heads);
        for (index, count) in (0..=checkpoint.index)
            .rev()
            .map_while(|it| Some((it, counts.get(&it)?)))
        {
            next = combine(next, *count, u64::saturating_sub);
            numbers.insert(index, next);
        }
        let mut next = ends(&checkpoint.heads);
        for (index, count) in (checkpoint.index + 1..u64::MAX).map_while(|it| Some((it, counts.get(&it)?))) {
            numbers.insert(index, next);
            next = combine(next, *count, u64::saturating_add);
        }
    }
    numbers
}

/// Returns heads that match the rows, with the missing records added to the damaged ones. Deletes the rows that were
/// released or dropped, and have reappeared.
pub fn recount(
    store: &dyn StateStore,
    space: KeySpace,
    expected: ExpectedBuffer,
    now: Timestamp,
) -> io::Result<OutboxHeads> {
    let (mut heads, mut lost, view) = (expected.heads, expected.lost_entries, store.view());
    let deletions = RowWriter::collect(space, |rows| {
        for queue in EdgeQueue::ALL {
            let mut found = Vec::new();
            let (from, to) = (space.outbox_row(queue, 0), space.outbox_row(queue, u64::MAX));
            view.scan(&from, &to, &mut |key, value| {
                match codec::decode::<OutboxRow>(value) {
                    Ok(row) => found.push((row.first, row.total())),
                    Err(_) => rows.delete(key.to_vec()),
                }
                true
            })?;
            let obsolete = recount_queue(&mut heads, queue, &found);
            obsolete
                .into_iter()
                .for_each(|first| rows.delete(space.outbox_row(queue, first)));
            let remaining = heads.queue(queue).pending.records;
            lost += expected.heads.queue(queue).pending.records.saturating_sub(remaining);
        }
        Ok(())
    })?;
    store.write(deletions)?;
    let mut parked = RecordTotal::default();
    OutboxReader::new((space, store.view()))?.scan_parked(None, |record| {
        parked += record.total();
        true
    })?;
    lost += heads.extension.parked.records.saturating_sub(parked.records);
    (heads.extension.parked, heads.extension.damaged) = (parked, heads.extension.damaged + lost);
    // Otherwise the remaining devices could not connect before the uplink works.
    let devices = space.devices();
    if heads.contact_at.is_none() && view.first(&devices.from, &devices.to)?.is_some() {
        heads.contact_at = Some(now);
    }
    Ok(heads)
}

/// `found` has the first number and the size of each row. Returns the first numbers of those to delete.
fn recount_queue(heads: &mut OutboxHeads, queue: EdgeQueue, found: &[(u64, RecordTotal)]) -> Vec<u64> {
    let droppable_from = if queue == EdgeQueue::Low {
        heads.droppable_from
    } else {
        0
    };
    let head = &mut heads.queues[queue as usize];
    let later = found
        .iter()
        .filter(|(first, _)| *first >= droppable_from.max(head.confirmed));
    // The pending rows below `droppable_from` are reserved ones, followed by dropped ones.
    let mut reserved = head
        .pending
        .records
        .saturating_sub(later.map(|(_, it)| it.records).sum());
    (head.retained, head.pending, head.end) = (RecordTotal::default(), RecordTotal::default(), head.confirmed);
    let mut obsolete = Vec::new();
    for (first, total) in found.iter().copied() {
        if first < head.start {
            obsolete.push(first);
        } else if first < head.confirmed {
            head.retained += total;
        } else if first < droppable_from && reserved == 0 {
            obsolete.push(first);
        } else {
            reserved = reserved.saturating_sub(total.records);
            head.pending += total;
            // The next process has another run, so it may reuse the numbers of lost records.
            head.end = first + total.records;
        }
    }
    heads.droppable_from = heads.droppable_from.min(heads.queue(EdgeQueue::Low).end);
    obsolete
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::QueueHead;

    fn checkpoint(index: u64, end: u64) -> BufferCheckpoint {
        let mut heads = OutboxHeads::default();
        heads.queues[0].end = end;
        BufferCheckpoint { index, heads }
    }

    /// Entry `n` has ten records, from `10 * (n - 1)` on.
    #[test]
    fn records_keep_their_numbers_around_a_lost_entry_and_never_get_lower_ones() {
        for (entries, known, expected) in [
            (&[1, 2, 4, 5][..], &[(1, 10), (5, 50)][..], &[0, 10, 30, 40][..]),
            (&[1, 2, 4, 5], &[(0, 0), (4, 40)], &[0, 10, 30, 40]),
            (&[1, 3, 5], &[(0, 0), (5, 50)], &[0, 30, 40]),
            (&[1, 3], &[(1, 10)], &[0, 10 + UNKNOWN_RECORDS_MAX]),
        ] {
            let counts = entries.iter().map(|index| (*index, [10, 0, 0, 0])).collect();
            let known = Vec::from_iter(known.iter().map(|(index, end)| checkpoint(*index, *end)));
            let numbers = first_numbers(&counts, &known);
            assert_eq!(
                Vec::from_iter(numbers.values().map(|it| it[0])),
                expected,
                "{entries:?}"
            );
        }
    }

    #[test]
    fn released_and_dropped_rows_do_not_return() {
        let total = |records| RecordTotal {
            records,
            bytes: records,
        };
        let mut heads = OutboxHeads {
            droppable_from: 40,
            ..OutboxHeads::default()
        };
        heads.queues[EdgeQueue::Low as usize] = QueueHead {
            start: 10,
            confirmed: 20,
            end: 50,
            retained: total(10),
            pending: total(20),
        };
        let before = heads;
        let found = [0, 10, 20, 30, 40].map(|first| (first, total(10)));
        assert_eq!(recount_queue(&mut heads, EdgeQueue::Low, &found), [0, 30]);
        assert_eq!(heads, before);
    }
}
