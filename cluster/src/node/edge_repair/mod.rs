//! Repairs the data directory of an edge, which has no other replica (`docs/internals/adr/0143`).
//!
//! The intact rows and log entries become a new state with an empty log. The buffer keeps its runs and numbers, lost
//! records are counted, and every device is fetched again. The corruption marker stays until the end, so an interrupted
//! repair is repeated.
//!
//! | Module | Responsibility |
//! | --- | --- |
//! | `checkpoint` | A copy of the buffer's heads outside the stores, by which lost records are counted |
//! | `rows` | Makes the remaining rows consistent with each other |
//! | `replay` | Applies the remaining log entries |
//! | `buffer` | Numbers the records of those entries, and recounts the buffer |

mod buffer;
pub mod checkpoint;
mod replay;
mod rows;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use actors::edge::EdgeQueue;
use actors::id::{NodeId, ShardId};
use actors::level::{CurrentLevel, Level};
use actors::wire::codec;
use bytes::Bytes;
use rand::Rng as _;

use super::disk::{log_salt, OpenContext};
use crate::api::ClusterStartError;
use crate::data_keys::{self, DataKeyError, DataKeyStore};
use crate::keys::{self, KeySpace};
use crate::raft::log;
use crate::raft::machine::GroupMeta;
use crate::raft::types::{term_of, RaftMembership, RaftVote, StoredMembership};
use crate::shard::renumbering::TERMS_SKIPPED;
use crate::shared_packs::SharedPackState;
use crate::storage::corruption::CorruptionMarker;
use crate::storage::encryption::ValueCipher;
use crate::storage::identity::{DirIdentity, ExpectedIdentity, IdentityError};
use crate::storage::rocks::{BlockCache, StateAccess, StateOptions};
use crate::storage::segments::{replace_log, salvage_entries};
use crate::storage::{known_peers, log_watermark, shard_watermarks};
use crate::storage::{LogOp, LogRecord, LogStore, StateBatch, StateOp, StateStore};

const SHARD: ShardId = ShardId(0);
const GROUPS: [ShardId; 2] = [ShardId::CATALOG, SHARD];
const CACHE_BYTES: usize = 8 << 20;
const MEMTABLE_BYTES: usize = 8 << 20;

/// Whether the directory has a store but no identity.
pub fn has_lost_identity(dir: &Path) -> bool {
    matches!(DirIdentity::read(dir), Ok(None)) && ["log", "state"].iter().any(|store| dir.join(store).exists())
}

/// Describes a loss that opening the stores would hide. A damaged last write of the log looks like a torn one. After a
/// damaged manifest, RocksDB may use an older version of the store, and would delete the newer files.
pub fn hidden_loss(dir: &Path, log: &dyn LogStore, state: &dyn StateStore) -> io::Result<Option<String>> {
    for shard in GROUPS {
        let applied = read_meta(state, shard)?.applied_index();
        if let Some(purged) = log::purged(log, shard)?.filter(|purged| purged.index > applied) {
            return Ok(Some(format!(
                "the state of shard {shard} ends at entry {applied}, but its log is purged up to entry {}",
                purged.index
            )));
        }
    }
    let last = log::watermark(log, SHARD)?.last;
    let lost = checkpoint::read(dir).filter(|known| known.index > last);
    Ok(lost.map(|known| format!("the log ends at entry {last}, but entry {} was applied", known.index)))
}

/// # Errors
/// The configuration does not match the directory, or the disk cannot be written. The next start continues.
pub fn repair(context: &mut OpenContext<'_>, damage: &CorruptionMarker) -> Result<(), ClusterStartError> {
    let dir = &context.config.data_dir;
    let (roots, now) = (context.config.policy.get().keys, context.clock.now());
    let failed = |source| ClusterStartError::Disk {
        what: format!("failed to repair {}", dir.display()),
        source,
    };
    let mut expected = ExpectedIdentity {
        cluster_id: context.config.cluster_id.clone(),
        node_id: context.config.node_id,
        shards: context.config.shards,
        fresh_uuid: 0,
        now,
    };
    let identity = match DirIdentity::read(dir) {
        Ok(Some(identity)) => identity.check(dir, &expected).map(|()| Some(identity)),
        Err(IdentityError::Corrupt { .. }) => Ok(DirIdentity::remove(dir).map(|()| None).map_err(failed)?),
        other => other,
    };
    let identity = identity.map_err(|error| ClusterStartError::Identity(error.to_string()))?;
    let data_keys = match DataKeyStore::load(dir, roots, false) {
        Err(DataKeyError::KeyFile { source, .. }) if source.kind() == io::ErrorKind::InvalidData => {
            tracing::error!(error = %source, "failed to read the data keys; the encrypted data is lost");
            remove_if_present(&dir.join(data_keys::FILE)).map_err(failed)?;
            DataKeyStore::load(dir, roots, false)?
        }
        loaded => loaded?,
    };
    // The copies of messages may be what the earlier repairs could not make consistent.
    let keeps_copies = damage.quarantined.is_none();
    let was_encrypted = identity.as_ref().is_some_and(|it| it.is_encrypted);
    let mode = if was_encrypted && data_keys.status().keys == 0 {
        data_keys::EncryptionMode::On
    } else {
        context.config.encryption
    };
    data_keys.start(mode, false, now).map_err(failed)?;
    let uuid = rebuild_stores(
        context,
        identity.map(|it| it.node_uuid),
        &data_keys.cipher,
        keeps_copies,
    );
    expected.fresh_uuid = uuid.map_err(failed)?;
    let is_encrypted = data_keys.status().keys > 0;
    DirIdentity::recreate(dir, &expected, Level::UNATTENDED_EDGES, is_encrypted)
        .map_err(|error| failed(io::Error::other(error)))
}

/// Returns the uuid of the directory.
fn rebuild_stores(
    context: &mut OpenContext<'_>,
    uuid: Option<u128>,
    cipher: &ValueCipher,
    keeps_copies: bool,
) -> io::Result<u128> {
    let (dir, node, now) = (&context.config.data_dir, context.config.node_id, context.clock.now());
    let disk_bytes = context.machine.disk_space().size(dir).unwrap_or(u64::MAX);
    let options = StateOptions {
        access: StateAccess::Salvage,
        cipher: cipher.clone(),
        disk_bytes,
        memtable_bytes: MEMTABLE_BYTES,
        ..StateOptions::new(BlockCache::new(CACHE_BYTES))
    };
    let stored = context.machine.open_state(&dir.join("state"), options);
    let stored = stored.map_err(io::Error::other)?;
    let level = Arc::new(CurrentLevel::default());
    level.raise(Level::SHARED_PACKS);
    let state: Arc<dyn StateStore> = Arc::new(SharedPackState::new(stored.clone(), level));
    let segments = context.machine.log_directory(&dir.join("log"), disk_bytes)?;
    let entries = salvage_entries(&*segments, uuid.map(log_salt), cipher, &GROUPS)?;

    let catalog = replay::SalvagedGroup::new(&state, ShardId::CATALOG, &entries)?;
    let shard = replay::SalvagedGroup::new(&state, SHARD, &entries)?;
    let mut ends = [catalog.end(), shard.end()];
    catalog.replay_catalog(node)?;
    let (space, known) = (shard.space(), checkpoint::read(dir));
    rows::remove_unusable(&*stored, &*state, space, keeps_copies)?;
    let expected = shard.replay_shard(known)?;
    ends[1].index = ends[1].index.max(known.map_or(0, |known| known.index + 1));
    let heads = buffer::recount(&*state, space, expected, now)?;
    let has_lost_state = expected.lost_entries > 0
        || heads.queue(EdgeQueue::State).pending.records < expected.heads.queue(EdgeQueue::State).pending.records
        || heads.extension.parked.records < expected.heads.extension.parked.records;
    rows::prepare_to_serve(&*state, space, term_of(&ends[1]) / TERMS_SKIPPED, has_lost_state)?;

    // One batch, because the new term tells a repeated repair that the old log is applied and its losses are counted.
    let mut ops = vec![StateOp::Put {
        key: space.key(crate::state_kinds::RowKind::OutboxHeads),
        value: heads.encode_row(),
    }];
    let mut records = Vec::new();
    for (shard, end) in GROUPS.into_iter().zip(ends) {
        let mut meta = read_meta(&*state, shard)?;
        meta.terms.push((term_of(&end), end.index));
        meta.applied = Some(end);
        meta.membership = StoredMembership::new(Some(end), sole_member(node)?);
        let (key, value) = (keys::meta(shard), codec::encode(&meta));
        ops.push(StateOp::Put { key, value });
        records.push(LogOp::Put {
            shard,
            record: LogRecord::Vote,
            value: Bytes::from(codec::encode(&RaftVote::new(term_of(&end), node))),
        });
        records.push(LogOp::Purge {
            shard,
            up_to: end.index,
            record: Bytes::from(codec::encode(&end)),
        });
    }
    state.write(StateBatch { ops })?;
    state.flush()?;

    let registered = crate::catalog::on_disk(&*state)?.nodes.get(&node).map(|it| it.uuid);
    let uuid = uuid.or(registered.filter(|uuid| *uuid != 0));
    let uuid = uuid.unwrap_or_else(|| context.rng.random());
    for file in [
        checkpoint::FILE,
        log_watermark::FILE,
        shard_watermarks::FILE,
        known_peers::FILE,
    ] {
        remove_if_present(&dir.join(file))?;
    }
    replace_log(&*segments, log_salt(uuid), &records)?;
    let lost = heads.extension.damaged - expected.heads.extension.damaged;
    let kept: u64 = heads.queues.iter().map(|queue| queue.pending.records).sum();
    tracing::warn!(
        lost,
        kept,
        "repaired the edge's data; its devices will be fetched again"
    );
    Ok(uuid)
}

fn sole_member(node: NodeId) -> io::Result<RaftMembership> {
    RaftMembership::new(vec![BTreeSet::from([node])], BTreeMap::from([(node, ())])).map_err(io::Error::other)
}

/// The default if the record is lost.
fn read_meta(state: &dyn StateStore, shard: ShardId) -> io::Result<GroupMeta> {
    if let Some(bytes) = state.get(&keys::meta(shard))? {
        return Ok(codec::decode(&bytes).unwrap_or_default());
    }
    let rows = keys::all_generations(shard);
    let first = state.view().first(&rows.from, &rows.to)?;
    let space = first.and_then(|(key, _)| KeySpace::of_key(&key));
    Ok(GroupMeta {
        generation: space.map_or(0, |space| space.generation),
        ..GroupMeta::default()
    })
}

fn remove_if_present(file: &Path) -> io::Result<()> {
    match fs::remove_file(file) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
