//! Stores and counts conflicts. A full list drops nothing: the recovery pauses until an operator has made room.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actors::id::{ShardId, TenantId};
use actors::level::Level;
use bytes::Bytes;
use cluster::api::{ConflictChanges, ConflictKey, ConflictQuery, ConflictTotals};
use cluster::catalog::stamps::{ReplicationPhase, StampChange, TenantReplication};
use cluster::catalog::tenant_documents::{DocumentKey, TenantDocument};
use cluster::catalog::{Definition, DefinitionKind};
use cluster::replica::LocalShard;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::Conflict;
use crate::protocol::NodeCall;
use crate::rpc::{changed_concurrently, decode, encode};
use crate::{lock, Result, StampService};

/// Per tenant. The page that reaches a limit is stored completely.
const SHARD_LIMIT: ConflictTotals = ConflictTotals {
    count: 1_000_000,
    bytes: 4 << 30,
};
const CATALOG_LIMIT: ConflictTotals = ConflictTotals {
    count: 10_000,
    bytes: 256 << 20,
};
/// The text in one log entry, unless its only conflict is larger.
const BATCH_BYTES_MAX: usize = 512 << 10;
const COUNT_INTERVAL: Duration = Duration::from_secs(2);
/// A shard reads all of a tenant's conflicts in order to count them after a change.
const COUNT_DEADLINE: Duration = Duration::from_secs(20);

/// To a shard's leader. Requires [`Level::CONFLICT_ROWS`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum ConflictCall {
    /// Returns `ConflictRows`.
    Read(ConflictQuery),
    /// Returns whether the shard accepted the changes.
    Change(TenantId, ConflictChanges),
    /// Returns the [`ConflictTotals`] of each.
    Count(Vec<TenantId>),
}

/// The last answer of each shard that has conflicts.
pub(crate) type ConflictCounts = BTreeMap<(TenantId, ShardId), ConflictTotals>;

impl StampService {
    /// As of the last [`Self::count_conflicts`].
    pub fn conflict_count(&self, tenant: TenantId) -> u64 {
        let in_shards: u64 = self.shard_conflicts(tenant).iter().map(|it| it.count).sum();
        in_shards + self.catalog_conflicts(tenant).count
    }

    /// Updates the counts. A shard that does not respond in time keeps its previous ones.
    pub async fn count_conflicts(&self, tenants: &[TenantId], deadline: Duration) {
        if tenants.is_empty() || self.cluster.level() < Level::CONFLICT_ROWS {
            return;
        }
        let counts = self.shards().map(|shard| async move {
            let call = ConflictCall::Count(tenants.to_vec());
            let totals: Vec<ConflictTotals> = self.call_conflicts(shard, call, deadline).await.unwrap_or_default();
            let mut counts = lock(&self.conflict_counts);
            for (tenant, totals) in tenants.iter().zip(totals) {
                match totals.count {
                    0 => counts.remove(&(*tenant, shard)),
                    _ => counts.insert((*tenant, shard), totals),
                };
            }
        });
        futures::future::join_all(counts).await;
    }

    pub fn replicated_tenants(&self) -> Vec<TenantId> {
        let stamps = self.stamps();
        let tenants = stamps.tenants.keys().copied();
        tenants
            .filter(|it| stamps.phase(*it) != ReplicationPhase::Unreplicated)
            .collect()
    }

    /// Keeps the metric and the check of the limits current.
    pub(crate) async fn follow_conflict_counts(&self) {
        loop {
            self.count_conflicts(&self.replicated_tenants(), COUNT_DEADLINE).await;
            tokio::time::sleep(COUNT_INTERVAL).await;
        }
    }

    /// The old stamp has the only copy of the writes that its backlog has dropped, and its next copy would delete them.
    pub(crate) fn unaccepted_loss(&self, tenant: TenantId, record: &TenantReplication) -> Option<String> {
        let definitions = self.cluster.definitions().borrow().clone();
        let mut all = definitions.for_tenant(tenant, DefinitionKind::Conflict);
        let is_loss = |it: Conflict| it.epoch == record.epoch && it.device.is_none() && it.object.starts_with("shard ");
        all.any(|(_, stored)| serde_json::from_str(&stored.text).is_ok_and(is_loss))
            .then(|| {
                format!(
                "stamp {} has writes that cannot be recovered, as after a full backlog. It stays fenced, so that you \
                 can read or back them up there; then give them up with `holdfast tenant conflicts {} --clear`",
                record.peer,
                self.tenant_name(tenant)
            )
            })
    }

    /// Why the tenant's recovery is paused, if it is.
    pub(crate) fn conflict_limit_problem(&self, tenant: TenantId) -> Option<String> {
        let reaches = |it: &ConflictTotals, limit: ConflictTotals| it.count >= limit.count || it.bytes >= limit.bytes;
        let is_full = reaches(&self.catalog_conflicts(tenant), CATALOG_LIMIT)
            || self.shard_conflicts(tenant).iter().any(|it| reaches(it, SHARD_LIMIT));
        is_full.then(|| {
            format!(
                "the recovery is paused, because the list of conflicts is full; make room with `holdfast tenant \
                 conflicts {} --apply` or `--clear`",
                self.tenant_name(tenant)
            )
        })
    }

    /// Idempotent. `replica` stores the conflicts of devices, if both stamps support that.
    pub(crate) async fn add_conflicts(
        &self,
        (tenant, epoch): (TenantId, u64),
        conflicts: Vec<Conflict>,
        replica: Option<&LocalShard<'_>>,
    ) -> Result<()> {
        let (mut rows, mut named) = (Vec::new(), BTreeMap::new());
        for mut conflict in conflicts {
            // A conflict that the other stamp had listed keeps its epoch.
            if conflict.epoch == 0 {
                (conflict.epoch, conflict.found_at) = (epoch, self.now());
            }
            let (epoch, hash, text) = (conflict.epoch, conflict.hash(), serde_json::json!(conflict).to_string());
            match conflict.device_id().filter(|_| replica.is_some()) {
                Some(device) => rows.push((ConflictKey { device, epoch, hash }, text)),
                None => {
                    let device = conflict.device.unwrap_or_default();
                    named.insert(format!("{epoch:06} {device} {hash:016x}"), text);
                }
            }
        }
        if let Some(replica) = replica {
            for batch in batches(rows) {
                let changes = batch.into_iter().map(|(key, text)| (key, Some(text))).collect();
                let is_accepted = replica.change_conflicts(tenant, changes).await?;
                is_accepted.then_some(()).ok_or_else(changed_concurrently)?;
            }
        }
        self.add_definitions(tenant, named).await
    }

    /// Stores them like the documents of another stamp, to which the limits of a definition do not apply. Not audited,
    /// because the record would copy the value.
    async fn add_definitions(&self, tenant: TenantId, mut named: BTreeMap<String, String>) -> Result<()> {
        let known = self.cluster.definitions().borrow().clone();
        named.retain(|name, _| known.get(&(tenant, DefinitionKind::Conflict, name.clone())).is_none());
        for batch in batches(named) {
            let document = |(name, text)| {
                let definition = Definition {
                    revision: known.version + 1,
                    text,
                    changed: self.now(),
                    changed_by: String::new(),
                };
                let key = DocumentKey::Definition(DefinitionKind::Conflict, name);
                (key, Some(TenantDocument::Definition(Arc::new(definition))))
            };
            let change = StampChange::RecoverDocuments {
                tenant,
                expected: BTreeMap::new(),
                changes: batch.into_iter().map(document).collect(),
            };
            self.change(change, None).await?;
        }
        Ok(())
    }

    pub(super) async fn call_conflicts<T: DeserializeOwned>(
        &self,
        shard: ShardId,
        call: ConflictCall,
        deadline: Duration,
    ) -> Result<T> {
        decode(
            &self
                .send_to_leader(shard, &NodeCall::Conflicts(shard, call), deadline)
                .await?,
        )
    }

    pub(crate) async fn answer_conflicts(&self, shard: ShardId, call: ConflictCall) -> Result<Bytes> {
        let replica = self.cluster.led_shard(shard)?;
        Ok(match call {
            ConflictCall::Read(query) => encode(&Ok(replica.conflicts(query).await?)),
            ConflictCall::Change(tenant, changes) => encode(&Ok(replica.change_conflicts(tenant, changes).await?)),
            ConflictCall::Count(tenants) => {
                let mut totals = Vec::new();
                for tenant in tenants {
                    totals.push(replica.conflict_totals(tenant).await?);
                }
                encode(&Ok(totals))
            }
        })
    }

    fn shard_conflicts(&self, tenant: TenantId) -> Vec<ConflictTotals> {
        let counts = lock(&self.conflict_counts);
        let own = counts.range((tenant, ShardId(0))..=(tenant, ShardId(u16::MAX)));
        own.map(|(_, totals)| *totals).collect()
    }

    fn catalog_conflicts(&self, tenant: TenantId) -> ConflictTotals {
        let definitions = self.cluster.definitions().borrow().clone();
        let all = definitions.for_tenant(tenant, DefinitionKind::Conflict);
        all.fold(ConflictTotals::default(), |totals, (_, it)| ConflictTotals {
            count: totals.count + 1,
            bytes: totals.bytes + it.text.len() as u64,
        })
    }
}

fn batches<K>(texts: impl IntoIterator<Item = (K, String)>) -> Vec<Vec<(K, String)>> {
    let (mut batches, mut room) = (Vec::<Vec<_>>::new(), 0);
    for (key, text) in texts {
        if text.len() > room {
            batches.push(Vec::new());
            room = BATCH_BYTES_MAX;
        }
        room = room.saturating_sub(text.len());
        if let Some(batch) = batches.last_mut() {
            batch.push((key, text));
        }
    }
    batches
}
