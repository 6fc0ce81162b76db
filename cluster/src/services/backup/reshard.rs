//! Gives a restored state more shards (`docs/internals/adr/0096`).

use std::collections::BTreeSet;
use std::io;

use actors::id::{ShardId, ShardMap, TenantId};

use super::state_restore::GENERATION;
use super::{RestoredGroup, StateRestore};
use crate::catalog;
use crate::keys::{self, KeySpace};
use crate::raft::machine::GroupShared;
use crate::shard::replication::split::ShardSplit;
use crate::shard::replication::split_copy;
use crate::storage::{StateBatch, StateOp};

impl StateRestore {
    /// Divides each shard between its descendants in `targets`, which must be a multiple. Takes and returns all
    /// finished groups. Deterministic.
    pub fn reshard(
        &self,
        groups: &[RestoredGroup],
        sources: ShardMap,
        targets: ShardMap,
    ) -> io::Result<Vec<RestoredGroup>> {
        let shared = GroupShared::open(
            ShardId::CATALOG,
            self.store.clone(),
            self.background.clone(),
            self.background.clone(),
        )?;
        let tenants: BTreeSet<TenantId> = catalog::restore::Grants::read(&*self.store)?
            .tenants
            .all()
            .map(|tenant| tenant.id)
            .collect();
        catalog::restore::reshard(&shared, sources, targets)?;
        let (mut all, shards): (Vec<_>, Vec<_>) = groups
            .iter()
            .copied()
            .partition(|group| group.shard == ShardId::CATALOG);
        for group in shards {
            let (view, space) = (
                self.store.view(),
                KeySpace {
                    shard: group.shard,
                    generation: GENERATION,
                },
            );
            let meta = view.get(&keys::meta(group.shard))?.ok_or(io::ErrorKind::NotFound)?;
            for shard in targets.descendants_of(group.shard, sources) {
                let split = ShardSplit {
                    source_shards: sources.count(),
                    target_shards: targets.count(),
                    target: shard,
                };
                let keys::KeyRange { from, to } = keys::all_generations(shard);
                let ops = vec![
                    StateOp::DeleteRange { from, to },
                    StateOp::Put {
                        key: keys::meta(shard),
                        value: meta.to_vec(),
                    },
                ];
                self.store.write(StateBatch { ops })?;
                let devices = split_copy::copy(&*view, space, split, &tenants, &*self.store)?;
                let erased = if shard == group.shard { group.erased } else { 0 };
                all.push(RestoredGroup {
                    shard,
                    devices,
                    erased,
                    ..group
                });
            }
            drop(view);
            self.compact(group.shard)?;
        }
        Ok(all)
    }
}
