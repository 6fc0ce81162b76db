//! Applies the remaining log entries of a Raft group to its remaining rows.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use actors::edge::EdgeQueue;
use actors::id::{NodeId, ShardId};
use actors::level::Level;
use actors::wire::codec;
use bytes::Bytes;

use super::buffer::{exact_numbers, first_numbers, record_counts, ExpectedBuffer, QueueNumbers};
use super::checkpoint::BufferCheckpoint;
use super::read_meta;
use crate::api::OutboxHeads;
use crate::background::BackgroundWorker;
use crate::catalog::{self, CatalogApply, CatalogCommand};
use crate::fatal::is_corruption;
use crate::keys::{self, KeyRange, KeySpace};
use crate::payload::PAYLOAD_APP;
use crate::raft::log::{decode_entry, log_id};
use crate::raft::machine::{GroupMachine, GroupMeta, GroupShared, RaftPosition};
use crate::raft::types::{term_of, EntryPayload, LogId};
use crate::shard::apply::ShardApply;
use crate::shard::outbox::OutboxWriter;
use crate::shard::renumbering::TERMS_SKIPPED;
use crate::storage::{compression, StateBatch, StateOp, StateStore};

pub struct SalvagedGroup {
    store: Arc<dyn StateStore>,
    shard: ShardId,
    /// May be lost, or older than some rows.
    meta: GroupMeta,
    /// The term and the payload, by index.
    entries: BTreeMap<u64, (u64, Option<Bytes>)>,
}

impl SalvagedGroup {
    pub fn new(store: &Arc<dyn StateStore>, shard: ShardId, all: &BTreeMap<(ShardId, u64), Bytes>) -> io::Result<Self> {
        let meta = read_meta(&**store, shard)?;
        let term = meta.applied.as_ref().map_or(0, term_of);
        let entries = all.range((shard, 0)..=(shard, u64::MAX)).filter_map(|(_, bytes)| {
            let entry = decode_entry(bytes).ok()?;
            let payload = match entry.payload {
                EntryPayload::Normal(payload) => Some(compression::decompress(payload.0).ok()?),
                _ => None,
            };
            Some((entry.log_id.index, (term_of(&entry.log_id), payload)))
        });
        // An interrupted repair has applied these.
        let entries = entries.filter(|(_, (own, _))| own + TERMS_SKIPPED > term);
        Ok(Self {
            store: store.clone(),
            shard,
            entries: entries.collect(),
            meta,
        })
    }

    pub fn space(&self) -> KeySpace {
        KeySpace {
            shard: self.shard,
            generation: self.meta.generation,
        }
    }

    fn last(&self) -> RaftPosition {
        let position = |(index, term)| RaftPosition { term, index };
        let logged = self.entries.last_key_value().map(|(index, (term, _))| (*index, *term));
        let applied = self.meta.applied.map(|id| (id.index, term_of(&id)));
        logged.max(applied).map(position).unwrap_or_default()
    }

    /// The position after which the new log continues. As after a restore, no receipt is ever reused.
    pub fn end(&self) -> LogId {
        let last = self.last();
        log_id(last.term + TERMS_SKIPPED, last.index + 3)
    }

    /// Opens the group as if it had applied nothing after the entry `applied`.
    fn open(&self, applied: Option<LogId>) -> io::Result<Arc<GroupShared>> {
        let meta = GroupMeta {
            applied,
            ..self.meta.clone()
        };
        let (key, value) = (keys::meta(self.shard), codec::encode(&meta));
        let ops = vec![StateOp::Put { key, value }];
        self.store.write(StateBatch { ops })?;
        let worker = Arc::new(BackgroundWorker::without_thread().0);
        GroupShared::open(self.shard, self.store.clone(), worker.clone(), worker).map(Arc::new)
    }

    /// The log of an edge's catalog is often complete, and then replaces the rows. The catalog ends at a feature level
    /// that can store the count of lost records.
    pub fn replay_catalog(&self, node: NodeId) -> io::Result<()> {
        let last = self.last();
        let is_complete = self.entries.len() as u64 == last.index + 1;
        let (shared, mut machine) = match (!is_complete).then(|| self.open_catalog()) {
            Some(Ok(opened)) => opened,
            Some(Err(error)) if !is_corruption(&error) => return Err(error),
            _ => self.open_empty_catalog()?,
        };
        let applied = shared.with_meta(|meta| meta.applied.map(|id| id.index));
        for (index, (term, payload)) in self.entries.iter().filter(|(index, _)| Some(**index) > applied) {
            let (index, term) = (*index, *term);
            tolerate_damage(machine.replay(RaftPosition { term, index }, payload.clone()))?;
        }
        shared.write_back()?;
        let record = catalog::on_disk(&*self.store)?.nodes.remove(&node);
        let register = record.map(|mut record| {
            record.version = crate::own_version();
            CatalogCommand::Register { node, record }
        });
        let commands = register
            .into_iter()
            .chain([CatalogCommand::RaiseLevel(Level::UNATTENDED_EDGES)]);
        for (index, command) in (last.index + 1..).zip(commands) {
            let mut payload = vec![PAYLOAD_APP];
            codec::encode_into(&mut payload, &command);
            machine.replay(RaftPosition { index, ..last }, Some(payload.into()))?;
        }
        shared.write_back()
    }

    fn open_catalog(&self) -> io::Result<(Arc<GroupShared>, GroupMachine)> {
        catalog_machine(self.open(self.meta.applied)?)
    }

    fn open_empty_catalog(&self) -> io::Result<(Arc<GroupShared>, GroupMachine)> {
        let KeyRange { from, to } = keys::all_generations(self.shard);
        let ops = vec![StateOp::DeleteRange { from, to }];
        self.store.write(StateBatch { ops })?;
        catalog_machine(self.open(None)?)
    }

    /// Also repeats the entries that the rows should contain, which restores recent records and devices.
    pub fn replay_shard(&self, in_file: Option<BufferCheckpoint>) -> io::Result<ExpectedBuffer> {
        let known = self.checkpoints(in_file)?;
        let is_batch = |payload: &&Bytes| payload.first() == Some(&PAYLOAD_APP);
        let counts = self.entries.iter().map(|(index, (_, payload))| {
            let counts = payload
                .as_ref()
                .filter(is_batch)
                .map(|batch| record_counts(&batch[1..]));
            Ok((*index, counts.transpose()?.unwrap_or_default()))
        });
        let numbers = self.numbers_to_replay(&counts.collect::<io::Result<_>>()?, &known)?;

        let shared = self.open(None)?;
        let mut machine = GroupMachine::new(shared.clone(), Box::new(ShardApply::new(&shared)?.for_salvage()));
        let change_heads = |change: &dyn Fn(&mut OutboxHeads)| {
            let changed = shared.with_application(|shard: &mut ShardApply| {
                let mut heads = shard.outbox_mut().heads();
                change(&mut heads);
                shard.outbox_mut().replace_heads(heads);
                heads
            });
            changed.ok_or_else(|| io::Error::other("the shard has stopped"))
        };
        let mut pending = known.iter().peekable();
        for (index, (term, payload)) in &self.entries {
            while let Some(passed) = pending.next_if(|it| it.index < *index) {
                change_heads(&|heads| *heads = passed.heads)?;
            }
            let Some(first) = numbers.get(index) else { continue };
            change_heads(&|heads| set_ends(heads, *first))?;
            // Unlike a batch, other entries cannot tell whether they were applied before.
            let payload = payload.as_ref().filter(|it| is_batch(it) || *index > known[0].index);
            let (index, term) = (*index, *term);
            tolerate_damage(machine.replay(RaftPosition { term, index }, payload.cloned()))?;
        }
        let newest = pending.last();
        let heads = change_heads(&|heads| *heads = newest.map_or(*heads, |it| it.heads))?;
        shared.write_back()?;
        let counted_to = known.last().map_or(0, |it| it.index);
        let later = self.entries.range(counted_to + 1..).count() as u64;
        let last = self.entries.last_key_value().map_or(0, |(index, _)| *index);
        Ok(ExpectedBuffer {
            heads,
            lost_entries: last.saturating_sub(counted_to) - later,
        })
    }

    /// Omits an entry that the rows already contain unless its numbers are exact. Under higher numbers it would repeat
    /// its records and replace others.
    fn numbers_to_replay(
        &self,
        counts: &BTreeMap<u64, QueueNumbers>,
        known: &[BufferCheckpoint],
    ) -> io::Result<BTreeMap<u64, QueueNumbers>> {
        let (exact, view, space) = (exact_numbers(counts, known), self.store.view(), self.space());
        let mut numbers = first_numbers(counts, known);
        for (index, count) in counts.iter().filter(|(index, _)| !exact.contains_key(index)) {
            let mut is_stored = *index <= self.meta.applied_index();
            for queue in EdgeQueue::ALL.into_iter().filter(|queue| count[*queue as usize] > 0) {
                let from = space.outbox_row(queue, numbers[index][queue as usize]);
                is_stored = is_stored || view.first(&from, &space.outbox_row(queue, u64::MAX))?.is_some();
            }
            if is_stored {
                numbers.remove(index);
            }
        }
        Ok(numbers)
    }

    /// One or two, oldest first. The file is preferred, because the row may be lost or outdated.
    fn checkpoints(&self, in_file: Option<BufferCheckpoint>) -> io::Result<Vec<BufferCheckpoint>> {
        let stored = BufferCheckpoint {
            index: self.meta.applied_index(),
            heads: OutboxWriter::read(&*self.store, self.space(), Default::default())?.heads(),
        };
        Ok(match in_file {
            Some(known) if known.index > stored.index => vec![stored, known],
            Some(known) if known.index == stored.index || self.entries.contains_key(&(known.index + 1)) => vec![known],
            // The newest version of the row is lost.
            Some(known) if known.has_later_heads_than(&stored) => vec![known],
            _ => vec![stored],
        })
    }
}

fn catalog_machine(shared: Arc<GroupShared>) -> io::Result<(Arc<GroupShared>, GroupMachine)> {
    let (catalog, _) = CatalogApply::open(shared.clone())?;
    Ok((shared.clone(), GroupMachine::new(shared, Box::new(catalog))))
}

fn set_ends(heads: &mut OutboxHeads, ends: QueueNumbers) {
    for (queue, end) in heads.queues.iter_mut().zip(ends) {
        queue.end = end;
    }
}

/// An entry may depend on a row that is lost.
fn tolerate_damage(applied: io::Result<()>) -> io::Result<()> {
    match applied {
        Err(error) if is_corruption(&error) => tracing::warn!(%error, "failed to apply a log entry; skipped it"),
        other => other?,
    }
    Ok(())
}
