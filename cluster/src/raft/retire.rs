//! Deletes a replica's data while preserving its Raft guarantees.
//!
//! A wiped voter could later help a partitioned former voter win an election without committed entries. The vote and
//! the last log id are therefore retained. If this node holds the group again, it votes for no candidate with a shorter
//! log, and starts no election until it has caught up, because its log may begin with a membership that contains only
//! itself.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use actors::id::ShardId;
use actors::wire::codec;
use bytes::Bytes;
use openraft::storage::RaftLogStorage;
use serde::{Deserialize, Serialize};

use super::log::{read_record, GroupLog};
use super::machine::GroupMeta;
use super::types::LogId;
use crate::storage::{keys, LogOp, LogRecord, LogStore, StateBatch, StateOp, StateStore};

/// Covers ordinary reads, but no backup or scrub.
const VIEW_WAIT_MAX: Duration = Duration::from_millis(200);

/// The record that remains of a removed replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetiredReplica {
    /// The last entry that it is known to have had.
    pub floor: Option<LogId>,
    /// Whether deletion has started but may not have finished.
    wiping: bool,
}

pub fn retired(log: &dyn LogStore, shard: ShardId) -> io::Result<Option<RetiredReplica>> {
    read_record(log, shard, LogRecord::Retired)
}

/// Whether this node has rows or entries of a group, or an unfinished deletion.
pub fn has_data(log: &dyn LogStore, state: &dyn StateStore, shard: ShardId) -> io::Result<bool> {
    Ok(is_half_wiped(log, shard)?
        || log.last_index(shard)?.is_some()
        || log.record(shard, LogRecord::Purged)?.is_some()
        || state.get(&keys::meta(shard))?.is_some())
}

/// Whether [`delete_replica`] was interrupted and must run again before the replica is opened.
pub fn is_half_wiped(log: &dyn LogStore, shard: ShardId) -> io::Result<bool> {
    Ok(retired(log, shard)?.is_some_and(|retired| retired.wiping))
}

/// Deletes the rows and entries of a stopped group. Safe to repeat after an interruption. `flush` makes the state
/// durable.
pub async fn delete_replica<F>(
    shard: ShardId,
    log: Arc<dyn LogStore>,
    state: &dyn StateStore,
    flush: impl FnOnce() -> F,
) -> io::Result<()>
where
    F: std::future::Future<Output = io::Result<()>>,
{
    let previous = retired(&*log, shard)?.unwrap_or_default();
    let last = GroupLog::open(shard, log.clone())?.get_log_state().await?.last_log_id;
    let applied = match state.get(&keys::meta(shard))? {
        Some(bytes) => codec::decode::<GroupMeta>(&bytes).ok().and_then(|meta| meta.applied),
        None => None,
    };
    let floor = previous.floor.max(last).max(applied);
    let record = |wiping| Bytes::from(codec::encode(&RetiredReplica { floor, wiping }));
    let started = LogOp::Put {
        shard,
        record: LogRecord::Retired,
        value: record(true),
    };
    durable(&*log, started).await?;
    let rows = keys::all_generations(shard);
    let deletion = StateOp::DeleteRange {
        from: rows.from.clone(),
        to: rows.to.clone(),
    };
    state.write(StateBatch {
        ops: vec![StateOp::Delete { key: keys::meta(shard) }, deletion.clone()],
    })?;
    if await_older_views(state).await {
        state.delete_files(&rows)?;
        state.write(StateBatch { ops: vec![deletion] })?;
    }
    flush().await?;
    let done = LogOp::Retire {
        shard,
        record: record(false),
    };
    durable(&*log, done).await
}

/// Returns whether the views that are open now have closed in time. If not, a compaction frees the space later.
async fn await_older_views(state: &dyn StateStore) -> bool {
    let position = state.write_position();
    let closed = async {
        while state.has_view_before(position) {
            tokio::time::sleep(VIEW_WAIT_MAX / 10).await;
        }
    };
    tokio::time::timeout(VIEW_WAIT_MAX, closed).await.is_ok()
}

async fn durable(log: &dyn LogStore, op: LogOp) -> io::Result<()> {
    let (tx, rx) = tokio::sync::oneshot::channel();
    log.submit(
        op,
        Box::new(move |result| {
            let _ = tx.send(result);
        }),
    );
    rx.await.map_err(|_| io::Error::other("the log writer has stopped"))?
}
