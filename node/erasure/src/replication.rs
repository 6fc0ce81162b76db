//! The steps of an erasure for a tenant that is replicated to another stamp (`docs/internals/adr/0096`).
//!
//! The active stamp erases the rows, and the standby receives that as any other change. Each stamp then purges its own
//! files, archive and backups under its own copy of the record. The original is done only when the copy is. A stamp
//! from which the tenant has moved also erases its rows by itself.

use actors::id::TenantId;
use cluster::api::{ErasureRecord, ErasureTargets};
use cluster::catalog::stamps::ReplicationPhase;

use crate::error::{ErasureError, Result};
use crate::progress::{ErasureProgress, TierStatus};
use crate::replicas::keys;
use crate::ErasureService;

impl ErasureService {
    pub(crate) fn replication_of(&self, tenant: TenantId) -> Option<(ReplicationPhase, String)> {
        let stamps = self.stamps.stamps();
        let replication = stamps.tenants.get(&tenant)?;
        (replication.phase != ReplicationPhase::Unreplicated).then(|| (replication.phase, replication.peer.clone()))
    }

    /// Whether this stamp may search its replicas now. A standby must not change rows before the active stamp has.
    pub(crate) async fn wait_for_role(&self, record: &ErasureRecord, progress: &ErasureProgress) -> TierStatus {
        let phase = match self.replication_of(record.subject.device.tenant) {
            None | Some((ReplicationPhase::Active | ReplicationPhase::Moved, _)) => return TierStatus::Done,
            Some((phase, _)) => phase,
        };
        match self.wait_for_peer(record, progress).await {
            TierStatus::Done if phase != ReplicationPhase::Standby => {
                TierStatus::Waiting(format!("the tenant's state on this stamp is {}", phase.name()))
            }
            status => status,
        }
    }

    /// Waits for the standby, and for the stamps that the tenant has left.
    pub(crate) async fn wait_for_stamps(&self, record: &ErasureRecord, progress: &ErasureProgress) -> TierStatus {
        let peer = self.wait_for_peer(record, progress).await;
        match self.stamps.erase_former_copies(&for_peer(record, progress)).await {
            Some(reason) if peer == TierStatus::Done => TierStatus::Waiting(reason),
            _ => peer,
        }
    }

    async fn wait_for_peer(&self, record: &ErasureRecord, progress: &ErasureProgress) -> TierStatus {
        let Some((_, peer)) = self
            .replication_of(record.subject.device.tenant)
            .filter(|(phase, _)| !progress.is_from_peer && *phase != ReplicationPhase::Moved)
        else {
            return TierStatus::Done;
        };
        match self.stamps.erase_on_peer(for_peer(record, progress)).await {
            Ok(true) => TierStatus::Done,
            Ok(false) => TierStatus::Waiting(format!("the erasure is running on stamp {peer}")),
            Err(error) => TierStatus::Waiting(format!("stamp {peer} keeps its copy for now: {error}")),
        }
    }

    /// A shard's replication log keeps the erased data until the standby has confirmed it. `targets` are the devices of
    /// the shard at `position`.
    pub(crate) async fn wait_for_log(
        &self,
        targets: &ErasureTargets,
        position: usize,
        progress: &mut ErasureProgress,
    ) -> Result<TierStatus> {
        let (tenant, shard) = (targets.tenant, progress.shard(position));
        let unavailable = |error: node_regions::StampError| ErasureError::Unavailable(error.to_string());
        // Conflicts outlive the replication.
        if targets.messages.is_none() && self.stamps.accepts_writes(tenant) {
            self.stamps
                .erase_catalog_conflicts(targets)
                .await
                .map_err(unavailable)?;
        }
        let replication = self.replication_of(tenant).filter(|_| !shard.is_log_trimmed);
        let Some(((_, peer), device)) = replication.zip(keys(targets).next()) else {
            return Ok(TierStatus::Done);
        };
        let (retained_from, end) = self.stamps.retained_log(&device).await.map_err(unavailable)?;
        let erased_end = *shard.log_end.get_or_insert(end);
        if erased_end.timeline == end.timeline && retained_from < erased_end.offset {
            return Ok(TierStatus::Waiting(format!(
                "the replication log keeps the data until stamp {peer} has received the erasure"
            )));
        }
        // The purge must cover the deletion of the log records.
        let index = self.cluster.commit_barrier(self.cluster.shard_of(&device)).await?;
        shard.erased_nodes.values_mut().for_each(|purge_to| *purge_to = index);
        shard.is_log_trimmed = true;
        progress.erased_at = self.cluster.clock().now();
        Ok(TierStatus::Done)
    }
}

/// The record with which another stamp starts the erasure.
fn for_peer(record: &ErasureRecord, progress: &ErasureProgress) -> ErasureRecord {
    let progress = ErasureProgress {
        is_from_peer: true,
        ..progress.restarted()
    };
    ErasureRecord {
        progress: progress.to_json(),
        ..record.clone()
    }
}
