//! Deletes a shared pack when neither its device nor the feed refers to it.
//!
//! A deletion only queues the affected range, in the same batch, so that deleting a large device does not delay the
//! state machine. [`run`] checks the queued ranges in the background.

use std::collections::BTreeSet;
use std::io;
use std::ops::{Range, RangeInclusive};

use actors::wire::codec;

use super::references::{corrupt, is_reference, ReferenceRow};
use super::sharing::is_candidate;
use super::view::ResolvingView;
use crate::keys::{KeyRange, KeySpace, SharedPackId, TelemetrySpace, GENERATION_PREFIX_LEN};
use crate::storage::{StateBatch, StateOp, StateStore, StateView};

/// Packs checked per write. The shard's other writes wait meanwhile.
const STEP_PACKS: usize = 64;
/// Steps per call, so that other jobs get their turn on the calling thread.
const STEPS_MAX: usize = 16;

/// Returns the operations that release what `ops` deletes or overwrites. They must be applied before `ops`.
pub fn releases(store: &dyn StateStore, ops: &[StateOp]) -> io::Result<Vec<StateOp>> {
    let mut releases = PackReleases {
        store,
        ops: Vec::new(),
        inlined: BTreeSet::new(),
        has_shared_packs: ops.iter().any(is_candidate).then_some(true),
    };
    for op in ops {
        match op {
            StateOp::Put { key, .. } => releases.feed_row(key)?,
            StateOp::Delete { key } => {
                releases.feed_row(key)?;
                if TelemetrySpace::of_pack(key).is_some() {
                    releases.packs(key, &[&key[..], &u64::MAX.to_be_bytes()].concat())?;
                }
            }
            StateOp::DeleteRange { from, to } => match TelemetrySpace::of_feed_range(from, to) {
                Some((owner, ends)) => releases.feed_rows(owner, ends)?,
                None => releases.packs(from, to)?,
            },
        }
    }
    Ok(releases.ops)
}

struct PackReleases<'a> {
    store: &'a dyn StateStore,
    ops: Vec<StateOp>,
    /// The keys of the groups whose rows `ops` already rewrites.
    inlined: BTreeSet<Vec<u8>>,
    /// Determined at the first deletion. A shard with only slow devices has none, and so queues nothing.
    has_shared_packs: Option<bool>,
}

impl PackReleases<'_> {
    fn packs(&mut self, from: &[u8], to: &[u8]) -> io::Result<()> {
        let Some((space, links)) = KeySpace::of_key(from).and_then(|space| Some((space, space.pack_links(from, to)?)))
        else {
            return Ok(());
        };
        if self.has_shared_packs.is_none() {
            self.has_shared_packs = Some(self.store.may_have_rows(space.all_pack_links())?);
        }
        if self.has_shared_packs == Some(true) {
            self.ops.push(enqueue(space, links));
        }
        Ok(())
    }

    fn feed_row(&mut self, key: &[u8]) -> io::Result<()> {
        let Some((owner, end)) = TelemetrySpace::of_feed_row(key) else {
            return Ok(());
        };
        match self.store.get(key)? {
            Some(value) if is_reference(key, &value) => self.feed_rows(owner, end..end + 1),
            _ => Ok(()),
        }
    }

    /// Releases whole groups. The remaining rows of a partly affected group get their own copy of the records.
    fn feed_rows(&mut self, owner: TelemetrySpace, ends: Range<u64>) -> io::Result<()> {
        // Starts at an existing group, so that reclaiming does not scan the tombstones of earlier ones.
        let (view, mut groups) = (ResolvingView(self.store.view()), u64::MAX..ends.end);
        for bound in [ends.start, ends.end] {
            let Some((key, value)) = view.0.first(&owner.group(bound), &owner.group(u64::MAX))? else {
                break;
            };
            let rows: RangeInclusive<u64> = codec::decode(&value).map_err(|_| corrupt())?;
            groups.start = groups.start.min(*rows.end());
            if *rows.start() < bound && self.inlined.insert(key) {
                groups.end = groups.end.max(rows.end() + 1);
                view.scan(
                    &owner.feed_row(*rows.start()),
                    &owner.feed_row(rows.end() + 1),
                    &mut |key, value| {
                        self.ops.push(StateOp::Put {
                            key: key.to_vec(),
                            value: value.to_vec(),
                        });
                        true
                    },
                )?;
            }
        }
        if groups.is_empty() {
            return Ok(());
        }
        self.ops.push(StateOp::DeleteRange {
            from: owner.group(groups.start),
            to: owner.group(groups.end),
        });
        self.ops.push(enqueue(owner.space, owner.released_packs(groups)));
        Ok(())
    }
}

/// The row's value is the part of the range that remains to be checked.
fn enqueue(space: KeySpace, KeyRange { from, to }: KeyRange) -> StateOp {
    let value = codec::encode(&(from, to));
    StateOp::Put {
        key: [&space.reclaim_queue().from[..], &value].concat(),
        value,
    }
}

/// Implements [`StateStore::reclaim`]. `lock` excludes the shard's writes.
pub fn run<Guard>(
    store: &dyn StateStore,
    space: KeySpace,
    cursor: &[u8],
    lock: impl Fn() -> Guard,
) -> io::Result<Option<Vec<u8>>> {
    let KeyRange { from, to } = space.reclaim_queue();
    let mut cursor = from.max(cursor.to_vec());
    for _ in 0..STEPS_MAX {
        let Some((entry, _)) = store.view().first(&cursor, &to)? else {
            return Ok(None);
        };
        let _guard = lock();
        step(store, &entry)?;
        cursor = entry;
    }
    Ok(Some(cursor))
}

/// Checks the next packs of a queued range, and removes it from the queue after the last.
fn step(store: &dyn StateStore, entry: &[u8]) -> io::Result<()> {
    let view = store.view();
    let Some(remaining) = view.get(entry)? else {
        return Ok(());
    };
    let (from, to): (Vec<u8>, Vec<u8>) = codec::decode(&remaining).map_err(|_| corrupt())?;
    // A snapshot may have copied the row from another generation.
    let rebase = |key: Vec<u8>| Some([entry.get(..GENERATION_PREFIX_LEN)?, key.get(GENERATION_PREFIX_LEN..)?].concat());
    let (from, to) = rebase(from).zip(rebase(to)).ok_or_else(corrupt)?;
    let mut found = Vec::new();
    view.scan(&from, &to, &mut |key, _| {
        found.push(key.to_vec());
        found.len() <= STEP_PACKS
    })?;
    let (key, next) = (entry.to_vec(), found.get(STEP_PACKS));
    let mut ops = vec![match next {
        Some(next) => StateOp::Put {
            key,
            value: codec::encode(&(next, to)),
        },
        None => StateOp::Delete { key },
    }];
    for key in found.iter().take(STEP_PACKS) {
        check(&*view, key, SharedPackId::parse(key).ok_or_else(corrupt)?, &mut ops)?;
    }
    store.write(StateBatch { ops })
}

/// Decides by the current references, so that checking a pack that is in use, or checking it twice, is harmless.
fn check(view: &dyn StateView, found_by: &[u8], pack: SharedPackId<'_>, ops: &mut Vec<StateOp>) -> io::Result<()> {
    if view.get(&pack.pack_key())? == Some(ReferenceRow::new(pack.group).0) {
        return Ok(());
    }
    ops.push(StateOp::Delete { key: found_by.to_vec() });
    match view.get(&pack.owner.group(pack.group))? {
        Some(_) => ops.push(StateOp::Put {
            key: pack.released_key(),
            value: Vec::new(),
        }),
        None => ops.push(StateOp::Delete { key: pack.bytes_key() }),
    }
    Ok(())
}
