//! A replica's state as a whole: taken from what is applied, or put in its place before Raft runs.

use std::io;

use actors::wire::codec;
use openraft::type_config::alias::SnapshotOf;

use super::meta::GroupMeta;
use super::shared::{invalid, GroupShared};
use crate::raft::snapshot::RaftSnapshotPayload;
use crate::raft::types::{SnapshotMeta, TypeConfig};
use crate::storage::keys::{self, KeyRange};
use crate::storage::{StateBatch, StateOp, StateView};

/// What `view` holds of a group whose record then was `meta`.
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
    /// A snapshot of this moment, without asking the state machine: the group's record is read from
    /// the same view as its rows.
    ///
    /// # Errors
    /// The disk failed or holds damaged bytes.
    pub fn snapshot(&self) -> io::Result<Option<SnapshotOf<TypeConfig, RaftSnapshotPayload>>> {
        let (meta, view) = self.consistent_view()?;
        Ok(meta.applied.is_some().then(|| snapshot_from_view(view, meta)))
    }

    /// The group's record, and a view of the rows that it tells of.
    ///
    /// # Errors
    /// The disk failed or holds damaged bytes.
    pub fn consistent_view(&self) -> io::Result<(GroupMeta, Box<dyn StateView>)> {
        self.write_back()?;
        let view = self.store.view();
        let record = view.get(&keys::meta(self.shard))?;
        let meta = record.map(|bytes| codec::decode(&bytes).map_err(invalid)).transpose()?;
        Ok((meta.unwrap_or_default(), view))
    }

    /// Makes rows received under a new generation the ones that count, durably. For a replica
    /// whose Raft does not run yet; a running one installs.
    ///
    /// # Errors
    /// The disk failed; after a crash there is the old state or the new one.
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
