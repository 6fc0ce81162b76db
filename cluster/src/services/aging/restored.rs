//! Makes a copy of a stopped node's state behave like a restored one, for the simulation, which has no backup store.

use std::io;

use actors::id::ShardMap;
use actors::wire::codec;

use crate::keys::{self, KeySpace};
use crate::raft::machine::{GroupMeta, RowWriter};
use crate::shard::renumbering::Renumbering;
use crate::storage::StateStore;

/// Each shard renumbers its devices before it serves again. All replicas must be marked; the cluster is not paused.
pub fn mark_restored(store: &dyn StateStore, shards: ShardMap) -> io::Result<()> {
    for shard in shards.shards() {
        let meta = store
            .get(&keys::meta(shard))?
            .map(|row| codec::decode::<GroupMeta>(&row));
        let generation = meta
            .transpose()
            .map_err(io::Error::other)?
            .unwrap_or_default()
            .generation;
        store.write(RowWriter::collect(KeySpace { shard, generation }, |rows| {
            Renumbering::request(rows, 1);
            Ok(())
        })?)?;
    }
    store.flush()
}
