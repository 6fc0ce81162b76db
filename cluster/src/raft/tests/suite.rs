//! Runs openraft's storage test suite against the Holdfast log and state machine.
//!
//! An adapter bridges two intended differences. Snapshots describe the flushed state, so the adapter flushes before
//! each one. Rows normally travel through the transport, so the adapter copies them when it installs a snapshot.

use std::io;
use std::sync::Arc;

use futures::Stream;
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::type_config::alias::SnapshotOf;
use openraft::{OptionalSend, StorageError};

use crate::background::BackgroundWorker;
use crate::keys::{self, KeySpace};
use crate::raft::log::GroupLog;
use crate::raft::machine::{GroupMachine, GroupShared, MetadataSnapshotBuilder};
use crate::raft::snapshot::RaftSnapshotPayload;
use crate::raft::types::{LogId, SnapshotMeta, StoredMembership, TypeConfig};
use crate::shard::apply::ShardApply;
use crate::storage::memory::{MemoryLog, MemoryState};
use crate::storage::{StateBatch, StateOp};
use crate::testing::{run, SHARD};

struct SuiteStateMachine {
    inner: GroupMachine,
    shared: Arc<GroupShared>,
}

impl RaftStateMachine<TypeConfig> for SuiteStateMachine {
    type SnapshotData = RaftSnapshotPayload;
    type SnapshotBuilder = MetadataSnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        self.inner.applied_state().await
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        self.inner.apply(entries).await
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<MetadataSnapshotBuilder> {
        let note = self.shared.checkpoint().unwrap();
        self.shared.store.flush().unwrap();
        self.shared.set_durable(note);
        self.inner.try_create_snapshot_builder(force).await
    }

    async fn get_snapshot_builder(&mut self) -> MetadataSnapshotBuilder {
        self.inner.get_snapshot_builder().await
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, data: RaftSnapshotPayload) -> io::Result<()> {
        let RaftSnapshotPayload::View {
            view,
            generation,
            terms,
        } = data
        else {
            return self.inner.install_snapshot(meta, data).await;
        };
        let to = KeySpace {
            shard: SHARD,
            generation: generation + 1,
        };
        let from = KeySpace {
            shard: SHARD,
            generation,
        }
        .all();
        let mut batch = StateBatch::default();
        view.scan(&from.from, &from.to, &mut |key, value| {
            let key = keys::rebase(key, to).unwrap();
            batch.ops.push(StateOp::Put {
                key,
                value: value.to_vec(),
            });
            true
        })?;
        self.shared.store.write(batch)?;
        let data = RaftSnapshotPayload::Received {
            generation: to.generation,
            terms,
        };
        self.inner.install_snapshot(meta, data).await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<TypeConfig, RaftSnapshotPayload>>> {
        self.inner.get_current_snapshot().await
    }
}

struct SuiteStoreBuilder;

impl StoreBuilder<TypeConfig, GroupLog, SuiteStateMachine> for SuiteStoreBuilder {
    async fn build(&self) -> Result<((), GroupLog, SuiteStateMachine), StorageError<TypeConfig>> {
        let log = GroupLog::open(SHARD, Arc::new(MemoryLog::new())).unwrap();
        let background = Arc::new(BackgroundWorker::start("test background").unwrap());
        let shared =
            Arc::new(GroupShared::open(SHARD, Arc::new(MemoryState::new()), background.clone(), background).unwrap());
        let inner = GroupMachine::new(shared.clone(), Box::new(ShardApply::new(&shared).unwrap()));
        Ok(((), log, SuiteStateMachine { inner, shared }))
    }
}

#[test]
fn openrafts_storage_suite_passes() {
    run(async {
        Suite::test_all(SuiteStoreBuilder).await.unwrap();
    });
}
