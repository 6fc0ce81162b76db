//! The steps of an erasure for a tenant that is replicated to another stamp (`docs/adr/0096`).
//!
//! The active stamp erases the rows, and the standby receives that as any other change. Each stamp then purges its own
//! files, archive and backups under its own copy of the record. The original is done only when the copy is.

use cluster::api::ErasureRecord;
use cluster::catalog::stamps::ReplicationPhase;

use crate::error::{ErasureError, Result};
use crate::progress::{ErasureProgress, TierStatus};
use crate::ErasureService;

impl ErasureService {
    fn replication_of(&self, record: &ErasureRecord) -> Option<(ReplicationPhase, String)> {
        let stamps = self.stamps.stamps();
        let replication = stamps.tenants.get(&record.subject.device.tenant)?;
        (replication.phase != ReplicationPhase::Unreplicated).then(|| (replication.phase, replication.peer.clone()))
    }

    /// Whether this stamp may search its replicas now. A standby must not change rows before the active stamp has.
    pub(crate) async fn wait_for_role(&self, record: &ErasureRecord, progress: &ErasureProgress) -> TierStatus {
        let phase = match self.replication_of(record) {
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

    pub(crate) async fn wait_for_peer(&self, record: &ErasureRecord, progress: &ErasureProgress) -> TierStatus {
        let Some((_, peer)) = self
            .replication_of(record)
            .filter(|(phase, _)| !progress.is_from_peer && *phase != ReplicationPhase::Moved)
        else {
            return TierStatus::Done;
        };
        let progress = ErasureProgress {
            created_by: progress.created_by.clone(),
            is_from_peer: true,
            ..ErasureProgress::default()
        };
        match self
            .stamps
            .erase_on_peer(ErasureRecord {
                progress: progress.to_json(),
                ..record.clone()
            })
            .await
        {
            Ok(true) => TierStatus::Done,
            Ok(false) => TierStatus::Waiting(format!("the erasure is running on stamp {peer}")),
            Err(error) => TierStatus::Waiting(format!("stamp {peer} keeps its copy for now: {error}")),
        }
    }

    /// The replication log keeps the erased data until the standby has confirmed it.
    pub(crate) async fn wait_for_log(
        &self,
        record: &ErasureRecord,
        progress: &mut ErasureProgress,
    ) -> Result<TierStatus> {
        let Some((_, peer)) = self.replication_of(record).filter(|_| !progress.is_log_trimmed) else {
            return Ok(TierStatus::Done);
        };
        let device = &record.subject.device;
        let unavailable = |error: node_regions::StampError| ErasureError::Unavailable(error.to_string());
        let (retained_from, end) = self.stamps.retained_log(device).await.map_err(unavailable)?;
        let erased_end = *progress.log_end.get_or_insert(end);
        if erased_end.timeline == end.timeline && retained_from < erased_end.offset {
            return Ok(TierStatus::Waiting(format!(
                "the replication log keeps the data until stamp {peer} has received the erasure"
            )));
        }
        if record.subject.messages.is_none() && self.stamps.accepts_writes(device.tenant) {
            self.stamps
                .delete_conflicts(device.tenant, Some(&device.device))
                .await
                .map_err(unavailable)?;
        }
        // The purge must cover the deletion of the log records.
        let index = self.cluster.commit_barrier(self.cluster.shard_of(device)).await?;
        progress
            .erased_nodes
            .values_mut()
            .for_each(|purge_to| *purge_to = index);
        (progress.erased_at, progress.is_log_trimmed) = (self.cluster.clock().now(), true);
        Ok(TierStatus::Done)
    }
}
