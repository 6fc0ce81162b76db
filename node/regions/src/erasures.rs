//! Carries erasures to the other stamp, which applies them to its own files, backups and archive. A standby also gets the
//! records of earlier erasures.

use std::collections::BTreeSet;

use actors::id::{DeviceKey, ShardId, TenantId};
use actors::level::Level;
use actors::ports::CallError;
use cluster::api::{ErasureQuery, ErasureRecord, ErasureStep, LogPosition};
use cluster::catalog::stamps::ReplicationPhase;

use crate::protocol::LinkRequest;
use crate::{Result, StampError, StampService, TICK};

const RECORDS_PER_PAGE: u32 = 1_000;

impl StampService {
    /// Starts the erasure on the other stamp if it is new there, and returns whether it has finished there.
    ///
    /// # Errors
    /// Fails if the other stamp does not respond, or has no copy of the tenant yet.
    pub async fn erase_on_peer(&self, record: ErasureRecord) -> Result<bool> {
        if record.targets().devices.len() > 1 {
            self.check_erases_lists(record.subject.device.tenant).await?;
        }
        match self.stamps().tenants.get(&record.subject.device.tenant) {
            Some(replication) => {
                self.call_peer(&replication.peer, LinkRequest::Erase(Box::new(record)))
                    .await
            }
            None => Ok(true),
        }
    }

    /// Fails unless the tenant's other stamp, if it has one, applies an erasure to all its devices and their modules.
    pub async fn check_erases_lists(&self, tenant: TenantId) -> Result<()> {
        let stamps = self.stamps();
        let replication = stamps.tenants.get(&tenant);
        let Some(replication) = replication.filter(|it| it.phase != ReplicationPhase::Unreplicated) else {
            return Ok(());
        };
        match self
            .call_peer::<Level>(&replication.peer, LinkRequest::FeatureLevel)
            .await
        {
            Ok(level) if level >= Level::ARCHIVE_DELETIONS => Ok(()),
            Ok(_) | Err(StampError::Conflict(_)) => Err(StampError::Conflict(
                "an erasure of several devices needs a finished upgrade; run `holdfast cluster upgrade --finish` there"
                    .to_owned(),
            )),
            Err(error) => Err(error),
        }
    }

    /// The retained part of the replication log that has the device's writes.
    pub async fn retained_log(&self, device: &DeviceKey) -> Result<(u64, LogPosition)> {
        let status = self.read_shard(self.cluster.shard_of(device)).await?;
        Ok(status
            .tenants
            .get(&device.tenant)
            .map(|state| (state.retained_from, state.end))
            .unwrap_or_default())
    }

    /// Serves the standbys that were complete before this stamp could copy the records. Runs on the catalog's leader.
    pub(crate) async fn copy_erasures_from(&self, peer: &str) {
        let mut copied = BTreeSet::new();
        loop {
            let stamps = self.stamps();
            for (tenant, record) in stamps.shared_with(peer) {
                let is_due = record.phase == ReplicationPhase::Standby && !copied.contains(&tenant);
                if is_due && self.copy_erasure_records(tenant, peer).await == Ok(true) {
                    copied.insert(tenant);
                }
            }
            tokio::time::sleep(TICK * 60).await;
        }
    }

    /// Copies the records of the finished erasures that this stamp lacks. The running ones arrive by themselves. Returns
    /// whether both stamps support that.
    pub(crate) async fn copy_erasure_records(&self, tenant: TenantId, peer: &str) -> Result<bool> {
        if self.cluster.level() < Level::ARCHIVE_DELETIONS {
            return Ok(false);
        }
        let mut id_max = Some(u64::MAX);
        while let Some(id) = id_max {
            let query = ErasureQuery {
                tenant,
                id_max: id,
                only_unfinished: false,
                limit: RECORDS_PER_PAGE,
            };
            let page: Vec<ErasureRecord> = match self.call_peer(peer, LinkRequest::Erasures(query)).await {
                Err(StampError::Conflict(_)) => return Ok(false),
                page => page?,
            };
            id_max = page.last().and_then(|last| last.id.min(id).checked_sub(1));
            let known = self.cluster.read_erasures(query).await?;
            let known = BTreeSet::from_iter(known.iter().map(|it| it.id));
            for record in page {
                if record.finished_at.is_some() && record.subject.device.tenant == tenant && !known.contains(&record.id)
                {
                    // It is rejected if the record exists.
                    let step = ErasureStep::PutRecord(Box::new(ErasureRecord { revision: 1, ..record }));
                    self.cluster.apply_erasure_step(ShardId::CATALOG, step).await?;
                }
            }
        }
        Ok(true)
    }

    /// Empty if the stamp runs a released version, which rejects the request.
    pub(crate) async fn unfinished_erasures_of(&self, peer: &str, tenant: TenantId) -> Result<Vec<ErasureRecord>> {
        let (mut records, mut id_max) = (Vec::new(), Some(u64::MAX));
        while let Some(id) = id_max {
            let query = ErasureQuery {
                tenant,
                id_max: id,
                only_unfinished: true,
                limit: RECORDS_PER_PAGE,
            };
            let page: Vec<ErasureRecord> = match self.call_peer(peer, LinkRequest::Erasures(query)).await {
                Err(StampError::Conflict(_)) => break,
                page => page?,
            };
            id_max = page.last().and_then(|last| last.id.min(id).checked_sub(1));
            records.extend(page);
        }
        Ok(records)
    }

    pub(crate) async fn accept_erasure(&self, record: ErasureRecord) -> Result<bool> {
        let query = ErasureQuery {
            tenant: record.subject.device.tenant,
            id_max: record.id,
            only_unfinished: false,
            limit: 1,
        };
        if let Some(known) = self
            .cluster
            .read_erasures(query)
            .await?
            .pop()
            .filter(|known| known.id == record.id)
        {
            return Ok(known.finished_at.is_some());
        }
        let record = Box::new(ErasureRecord {
            revision: 1,
            finished_at: None,
            ..record
        });
        if self
            .cluster
            .apply_erasure_step(ShardId::CATALOG, ErasureStep::PutRecord(record))
            .await?
        {
            Ok(false)
        } else {
            Err(CallError::Unknown.into())
        }
    }
}
