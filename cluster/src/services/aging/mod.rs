//! Ages a stopped cluster for tests: writes a whole retention period of history into its data directories.
//!
//! A running cluster assigns the current time to each message, so a loaded history would expire as fast as it was loaded.

mod history;
mod restored;

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use actors::id::{ShardId, ShardMap};
use actors::time::Timestamp;
use actors::wire::codec;

use crate::background::BackgroundWorker;
use crate::config::ClusterConfig;
use crate::data_keys::DataKeyStore;
use crate::keys;
use crate::node::disk::log_salt;
use crate::raft::machine::{hash_rows, GroupShared};
use crate::raft::{log, retire};
use crate::shard::apply::ShardApply;
use crate::shard::packs::visit_canonical_rows;
use crate::storage::identity::{DirIdentity, DirLock};
use crate::storage::reserve::disk_size;
use crate::storage::rocks::{BlockCache, RocksState, StateOptions};
use crate::storage::segments::{LogOptions, SegmentLog};
use crate::storage::{submit_and_wait, LogOp, LogStore, StateBatch, StateOp, StateStore};
pub use history::SyntheticHistory;
pub use restored::mark_restored;

/// About the size of a file that a compaction writes.
const FILE_ROWS: usize = 100_000;

#[derive(Debug, thiserror::Error)]
pub enum AgingError {
    #[error("the cluster already has devices")]
    HasDevices,
    /// Nothing was written. Starting the cluster brings the replicas up to date.
    #[error("the replicas of shard {0} were stopped in different states")]
    Unsettled(ShardId),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Writes the same history to all replicas. `nodes` must be all nodes of the cluster. `progress` receives the number
/// of devices written. Blocks.
///
/// # Errors
/// See [`AgingError`]. After a failure that follows the first call of `progress`, the replicas may differ.
pub fn write_history(
    nodes: &[ClusterConfig],
    history: &SyntheticHistory,
    progress: &mut dyn FnMut(u64) -> io::Result<()>,
) -> Result<(), AgingError> {
    let map = ShardMap::new(nodes.first().map_or(1, |node| node.shards));
    let nodes = nodes
        .iter()
        .map(|node| StoppedNode::open(node, history.now))
        .collect::<io::Result<Vec<_>>>()?;
    let shards = map
        .shards()
        .map(|shard| replicas(&nodes, shard))
        .collect::<Result<Vec<_>, _>>()?;
    let (mut devices, mut other_rows) = (0, Vec::new());
    progress(devices)?;
    // Files that contain other rows would overlap those of the telemetry, and all of it would be compacted again.
    let existing = nodes
        .iter()
        .map(StoppedNode::take_rows)
        .collect::<io::Result<Vec<_>>>()?;
    for (shard, replicas) in map.shards().zip(&shards) {
        let (mut generator, mut file) = (history.generator(shard)?, Vec::new());
        for key in history.device_keys().filter(|key| map.shard_of(key) == shard) {
            file.extend(generator.add_device(&key)?);
            if file.len() >= FILE_ROWS {
                ingest(replicas, &std::mem::take(&mut file))?;
            }
            devices += 1;
            progress(devices)?;
        }
        ingest(replicas, &file)?;
        other_rows.push((shard, replicas, generator.finish()));
    }
    for (node, rows) in nodes.iter().zip(existing) {
        node.state.write(rows)?;
    }
    for (shard, replicas, rows) in other_rows {
        for (_, shared) in replicas {
            let ops = rows.iter().map(|(key, value)| StateOp::Put {
                key: in_space(shared.space(), key),
                value: value.clone(),
            });
            shared.write(StateBatch { ops: ops.collect() })?;
        }
        // A new replica must receive a snapshot, because the history is not in the log. The existing ones need none.
        let applied = replicas.iter().map(|(_, shared)| shared.meta().applied).min().flatten();
        let applied = applied.ok_or(AgingError::Unsettled(shard))?;
        for (node, _) in replicas {
            if log::purged(&node.log, shard)? >= Some(applied) {
                continue;
            }
            let record = codec::encode(&applied).into();
            submit_and_wait(
                &node.log,
                LogOp::Purge {
                    shard,
                    up_to: applied.index,
                    record,
                },
            )?;
        }
    }
    Ok(nodes.iter().try_for_each(|node| node.state.flush())?)
}

struct StoppedNode {
    log: SegmentLog,
    state: Arc<RocksState>,
    _lock: DirLock,
}

impl StoppedNode {
    /// Removes all rows from the files, and returns them.
    fn take_rows(&self) -> io::Result<StateBatch> {
        let (mut rows, mut deletions) = (StateBatch::default(), StateBatch::default());
        self.state.view().scan(&[], &[u8::MAX], &mut |key, value| {
            rows.ops.push(StateOp::Put {
                key: key.to_vec(),
                value: value.to_vec(),
            });
            deletions.ops.push(StateOp::Delete { key: key.to_vec() });
            true
        })?;
        self.state.write(deletions)?;
        self.state.compact(&[], &[u8::MAX])?;
        Ok(rows)
    }

    fn open(config: &ClusterConfig, now: Timestamp) -> io::Result<Self> {
        let dir = &config.data_dir;
        let lock = DirLock::acquire(dir).map_err(io::Error::other)?;
        let identity = DirIdentity::read(dir)
            .map_err(io::Error::other)?
            .ok_or(io::ErrorKind::NotFound)?;
        let data_keys =
            DataKeyStore::load(dir, config.policy.get().keys, identity.is_encrypted).map_err(io::Error::other)?;
        data_keys.start(config.encryption, false, now)?;
        let disk_bytes = disk_size(dir)?;
        let log = LogOptions {
            disk_bytes,
            must_exist: true,
            salt: log_salt(identity.node_uuid),
            cipher: data_keys.cipher.clone(),
            ..LogOptions::default()
        };
        let state = StateOptions {
            disk_bytes,
            must_exist: true,
            cipher: data_keys.cipher.clone(),
            ..StateOptions::new(BlockCache::new(8 << 20))
        };
        Ok(Self {
            state: Arc::new(RocksState::open(&dir.join("state"), state).map_err(io::Error::other)?),
            log: SegmentLog::open(&dir.join("log"), log, Box::new(drop)).map_err(io::Error::other)?,
            _lock: lock,
        })
    }
}

impl Drop for StoppedNode {
    fn drop(&mut self) {
        self.log.close();
    }
}

fn open_group(shard: ShardId, state: Arc<dyn StateStore>) -> io::Result<GroupShared> {
    let unused = Arc::new(BackgroundWorker::without_thread().0);
    GroupShared::open(shard, state, unused.clone(), unused)
}

/// The replicas of a shard, provided that they have the same rows and no device.
fn replicas(nodes: &[StoppedNode], shard: ShardId) -> Result<Vec<(&StoppedNode, GroupShared)>, AgingError> {
    let (mut replicas, mut digests) = (Vec::new(), BTreeSet::new());
    for node in nodes {
        if retire::has_data(&node.log, &*node.state, shard)? {
            let shared = open_group(shard, node.state.clone())?;
            if !ShardApply::new(&shared)?.device_counts().is_empty() {
                return Err(AgingError::HasDevices);
            }
            digests.insert(hash_rows(&*node.state.view(), shared.space(), visit_canonical_rows)?);
            replicas.push((node, shared));
        }
    }
    let is_complete = |shared: &GroupShared| shared.meta().membership.voter_ids().count() == replicas.len();
    if digests.len() == 1 && replicas.iter().all(|(_, shared)| is_complete(shared)) {
        Ok(replicas)
    } else {
        Err(AgingError::Unsettled(shard))
    }
}

/// Moves a generated key to a replica's own generation.
fn in_space(space: keys::KeySpace, key: &[u8]) -> Vec<u8> {
    [&space.all().from, &key[keys::GENERATION_PREFIX_LEN..]].concat()
}

/// Adds a file with the rows to each replica.
fn ingest(replicas: &[(&StoppedNode, GroupShared)], rows: &[(Vec<u8>, Vec<u8>)]) -> io::Result<()> {
    let write = |(node, shared): &(&StoppedNode, GroupShared)| {
        let space = shared.space();
        let mut load = node.state.clone().start_load();
        load.add(&mut rows.iter().map(|(key, value)| (in_space(space, key), &value[..])))?;
        load.finish()
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> = replicas
            .iter()
            .map(|replica| scope.spawn(move || write(replica)))
            .collect();
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().expect("writing a file does not panic"))
    })
}
