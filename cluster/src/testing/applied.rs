//! Shard replicas that apply entries without Raft.

use std::sync::Arc;

use actors::level::{CurrentLevel, Level};
use actors::wire::codec;
use bytes::Bytes;

use super::SHARD;
use crate::background::BackgroundWorker;
use crate::raft::machine::{GroupMachine, GroupShared, RaftPosition};
use crate::shard::apply::ShardApply;
use crate::shared_packs::SharedPackState;
use crate::storage::memory::MemoryState;

pub type AppliedReplica = (Arc<GroupShared>, GroupMachine);

pub fn replica() -> AppliedReplica {
    let background = Arc::new(BackgroundWorker::without_thread().0);
    let level = Arc::new(CurrentLevel::default());
    level.raise(Level::MAX_SUPPORTED);
    let state = Arc::new(SharedPackState::new(Arc::new(MemoryState::new()), level));
    let shared = Arc::new(GroupShared::open(SHARD, state, background.clone(), background).unwrap());
    let machine = GroupMachine::new(shared.clone(), Box::new(ShardApply::new(&shared).unwrap()));
    (shared, machine)
}

pub fn commit(replicas: &mut [AppliedReplica], payload: &Bytes) {
    for (shared, machine) in replicas {
        let index = shared.meta().applied_index() + 1;
        machine
            .replay(RaftPosition { term: 1, index }, Some(payload.clone()))
            .unwrap();
    }
}

pub fn entry(kind: u8, value: &impl serde::Serialize) -> Bytes {
    [vec![kind], codec::encode(value)].concat().into()
}
