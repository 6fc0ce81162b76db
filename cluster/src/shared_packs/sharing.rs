//! Rewrites a batch so that its packs and feed rows share their messages.
//!
//! A pack is shared only if the batch's feed rows contain all its messages, byte for byte. Either owner therefore
//! keeps no data alive that its own readers cannot see, which erasure relies on.

use std::collections::BTreeMap;
use std::io;

use actors::feed;
use actors::wire::codec::{self, FieldReader};
use xxhash_rust::xxh3::xxh3_64;

use super::references::{PackCursor, ReferenceRow};
use crate::keys::{KeyRange, SharedPackId, TelemetrySpace};
use crate::storage::compression::{self, ValueCompressor};
use crate::storage::{StateOp, StateStore};

/// A smaller pack stays in its row. Sharing costs two more keys, a random read for each reader, and several to expire.
const PACK_BYTES_MIN: usize = 4 * 1024;
/// Fewer bytes of feed records are not shared, because the feed writer will rewrite them with later records.
pub const FEED_BYTES_MIN: usize = 4 * 1024;

#[derive(Clone, Copy)]
struct PackCandidate<'a> {
    op: usize,
    bytes: &'a [u8],
    /// Makes the search for each record's pack a comparison of numbers.
    device_hash: u64,
    /// The first message that has not been found in the feed yet.
    next: PackCursor<'a>,
}

/// The packs and feed rows that a batch writes for one tenant.
#[derive(Default)]
struct GroupCandidate<'a> {
    packs: Vec<PackCandidate<'a>>,
    /// The index of the operation and its value, by end offset.
    feed_rows: BTreeMap<u64, (usize, &'a [u8])>,
}

/// Replaces the value of an operation with a reference.
struct ValueReplacement {
    op: usize,
    reference: ReferenceRow,
    /// The key under which the original value is stored instead.
    moved_to: Option<Vec<u8>>,
}

/// Whether [`share`] might share the pack that `op` writes.
pub fn is_candidate(op: &StateOp) -> bool {
    matches!(op, StateOp::Put { key, value } if PackCandidate::new(0, key, value).is_some())
}

pub fn share(store: &dyn StateStore, ops: &mut Vec<StateOp>) -> io::Result<()> {
    let (mut replacements, mut added) = (Vec::new(), Vec::new());
    for (owner, candidate) in candidates(ops) {
        // A tenant that is copied again reuses its offsets. A new group must not keep the packs of an old one alive.
        if let Some(&group) = candidate
            .feed_rows
            .keys()
            .next_back()
            .filter(|_| !candidate.packs.is_empty())
        {
            let KeyRange { from, to } = owner.packs_of(group);
            if store.view().first(&from, &to)?.is_none() {
                replacements.extend(candidate.plan(owner, group, &mut added).unwrap_or_default());
            }
        }
    }
    let mut compressor = ValueCompressor::default();
    for ValueReplacement {
        op,
        reference,
        moved_to,
    } in replacements
    {
        if let StateOp::Put { value, .. } = &mut ops[op] {
            let value = std::mem::replace(value, reference.0);
            added.extend(moved_to.map(|key| StateOp::Put {
                key,
                value: compressor.compress(value),
            }));
        }
    }
    ops.append(&mut added);
    Ok(())
}

fn candidates(ops: &[StateOp]) -> BTreeMap<TelemetrySpace, GroupCandidate<'_>> {
    let mut groups = BTreeMap::<_, GroupCandidate<'_>>::new();
    for (index, op) in ops.iter().enumerate() {
        match op {
            StateOp::Put { key, value } => {
                if let Some((owner, end)) = TelemetrySpace::of_feed_row(key) {
                    groups.entry(owner).or_default().feed_rows.insert(end, (index, value));
                } else if let Some((owner, pack)) = PackCandidate::new(index, key, value) {
                    groups.entry(owner).or_default().packs.push(pack);
                }
            }
            StateOp::Delete { key } => {
                if let Some((owner, end)) = TelemetrySpace::of_feed_row(key) {
                    groups.entry(owner).or_default().feed_rows.remove(&end);
                }
            }
            StateOp::DeleteRange { from, to } => {
                if let Some((owner, ends)) = TelemetrySpace::of_feed_range(from, to) {
                    groups
                        .entry(owner)
                        .or_default()
                        .feed_rows
                        .retain(|end, _| !ends.contains(end));
                }
            }
        }
    }
    groups
}

impl<'a> PackCandidate<'a> {
    fn new(op: usize, key: &'a [u8], bytes: &'a [u8]) -> Option<(TelemetrySpace, Self)> {
        let first_seq = bytes
            .first_chunk()
            .filter(|_| bytes.len() >= PACK_BYTES_MIN && bytes[0] != compression::MARKER)?;
        let (owner, device, last_seq) = TelemetrySpace::of_pack(key)?;
        let next = PackCursor {
            device,
            last_seq,
            seq: u64::from_be_bytes(*first_seq),
            position: first_seq.len(),
        };
        Some((
            owner,
            Self {
                op,
                bytes,
                device_hash: xxh3_64(device),
                next,
            },
        ))
    }

    fn order(&self) -> (u64, u64) {
        (self.device_hash, self.next.last_seq)
    }

    fn is_matched(&self) -> bool {
        self.next.position == self.bytes.len()
    }
}

impl GroupCandidate<'_> {
    /// Returns `None`, and adds nothing, if no pack can be shared.
    fn plan(mut self, owner: TelemetrySpace, group: u64, added: &mut Vec<StateOp>) -> Option<Vec<ValueReplacement>> {
        let first_end = *self.feed_rows.keys().next()?;
        if self.feed_rows.values().map(|(_, row)| row.len()).sum::<usize>() < FEED_BYTES_MIN {
            return None;
        }
        self.packs.sort_by_key(PackCandidate::order);
        let mut replacements = loop {
            if self.packs.is_empty() {
                return None;
            }
            let mut packs = self.packs.clone();
            let rows = self.encode_feed_rows(group, &mut packs)?;
            if packs.iter().all(PackCandidate::is_matched) {
                break rows;
            }
            let mut outcomes = packs.iter();
            self.packs
                .retain(|_| outcomes.next().is_some_and(PackCandidate::is_matched));
        };
        added.push(StateOp::Put {
            key: owner.group(group),
            value: codec::encode(&(first_end..=group)),
        });
        let shared_bytes = self.packs.iter().map(|pack| pack.bytes.len() as u64).sum();
        metrics::counter!("holdfast_state_shared_bytes_total").increment(shared_bytes);
        for PackCandidate { op, next, .. } in self.packs {
            let id = SharedPackId {
                owner,
                group,
                device: next.device,
                last_seq: next.last_seq,
            };
            added.push(StateOp::Put {
                key: id.link_key(),
                value: Vec::new(),
            });
            replacements.push(ValueReplacement {
                op,
                reference: ReferenceRow::new(group),
                moved_to: Some(id.bytes_key()),
            });
        }
        Some(replacements)
    }

    /// Returns `None` unless the rows are well-formed and consecutive, so that groups never overlap.
    fn encode_feed_rows(&self, group: u64, packs: &mut [PackCandidate<'_>]) -> Option<Vec<ValueReplacement>> {
        let (mut rows, mut previous_end) = (Vec::new(), None);
        for (&end, &(op, row)) in &self.feed_rows {
            let (mut reference, mut previous_pack) = (ReferenceRow::new(group), None);
            for record in feed::split(row) {
                let found = match_record(record, packs);
                match found {
                    Some((pack, _, length)) if previous_pack == Some(pack) => reference.push_next_message(length),
                    Some((_, at, length)) => reference.push_message(at, length),
                    None => reference.push_inline(record),
                }
                previous_pack = found.map(|(pack, ..)| pack);
            }
            let (bytes, count) = feed::prefix(row, u64::MAX, usize::MAX);
            if bytes != row.len()
                || previous_end
                    .replace(end)
                    .is_some_and(|previous| end - previous != count)
            {
                return None;
            }
            rows.push(ValueReplacement {
                op,
                reference,
                moved_to: None,
            });
        }
        Some(rows)
    }
}

/// If `record` is the next message of a pack, advances that pack. Returns its index, and the message's position and
/// length.
fn match_record<'a>(record: &[u8], packs: &mut [PackCandidate<'a>]) -> Option<(usize, PackCursor<'a>, usize)> {
    let mut fields = FieldReader(record);
    let (device, seq, message) = (fields.bytes()?, fields.number()?, fields.0);
    let wanted = (xxh3_64(device), seq);
    let index = packs.partition_point(|pack| pack.order() < wanted);
    let pack = packs.get_mut(index)?;
    let at = pack.next;
    if (at.seq, at.device) != (seq, device) || !pack.bytes[at.position..].starts_with(message) {
        return None;
    }
    pack.next.seq = seq.checked_add(1)?;
    pack.next.position += message.len();
    Some((index, at, message.len()))
}
