//! Takes snapshots of a replica's applied state, and installs one before its Raft group starts.

use std::io;

use actors::wire::codec;
use openraft::type_config::alias::SnapshotOf;

use super::meta::GroupMeta;
use super::shared::{invalid, GroupShared};
use crate::raft::snapshot::RaftSnapshotPayload;
use crate::raft::types::{SnapshotMeta, TypeConfig};
use crate::storage::keys::{self, KeyRange};
use crate::storage::{StateBatch, StateOp, StateView};

/// Builds a snapshot from a view and the group's metadata in that view.
pub(super) fn snapshot_from_view(
    view: Box<dyn StateView>,
    meta: GroupMeta,
) -> SnapshotOf<TypeConfig, RaftSnapshotPayload> {
    SnapshotOf::<TypeConfig, RaftSnapshotPayload> {
        meta: SnapshotMeta {
            last_log_id: meta.applied,
            last_membership: meta.membership,
        },
        snapshot: RaftSnapshotPayload::View {
            view,
            generation: meta.generation,
            terms: meta.terms,
        },
    }
}

impl GroupShared {
    /// Takes a snapshot without involving the state machine. Metadata and rows come from the same view.
    pub fn snapshot(&self) -> io::Result<Option<SnapshotOf<TypeConfig, RaftSnapshotPayload>>> {
        let (meta, view) = self.consistent_view()?;
        Ok(meta.applied.is_some().then(|| snapshot_from_view(view, meta)))
    }

    /// Returns the group's metadata and a matching view of its rows.
    pub fn consistent_view(&self) -> io::Result<(GroupMeta, Box<dyn StateView>)> {
        self.write_back()?;
        let view = self.store.view();
        let record = view.get(&keys::meta(self.shard))?;
        let meta = record.map(|bytes| codec::decode(&bytes).map_err(invalid)).transpose()?;
        Ok((meta.unwrap_or_default(), view))
    }

    /// Durably activates rows received under a new generation. Only for a replica whose Raft group is not running; a
    /// running one installs the snapshot instead.
    ///
    /// # Errors
    /// Fails on a disk error. A crash leaves either the old or the new state.
    pub async fn adopt(&self, meta: GroupMeta) -> io::Result<()> {
        let old = self.space();
        if meta.generation <= old.generation {
            return Err(io::Error::other(
                "a snapshot was received under a generation that is in use",
            ));
        }
        self.store.write(StateBatch {
            ops: vec![StateOp::Put {
                key: keys::meta(self.shard),
                value: codec::encode(&meta),
            }],
        })?;
        let store = self.store.clone();
        self.background.call(move || store.flush()).await??;
        self.publish(&meta);
        self.set_durable(self.checkpoint()?);
        let KeyRange { from, to } = old.all();
        self.store.write(StateBatch {
            ops: vec![StateOp::DeleteRange { from, to }],
        })
    }
}
