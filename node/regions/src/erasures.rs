//! Carries erasures to the other stamp, which applies them to its own files, backups and archive. A standby also gets the
//! records of earlier erasures.

use std::collections::{BTreeMap, BTreeSet};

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
        let mut copies = RecordCopies::default();
        loop {
            let stamps = self.stamps();
            for (tenant, record) in stamps.shared_with(peer) {
                if copies.is_due(tenant, record.phase) && self.copy_erasure_records(tenant, peer).await == Ok(true) {
                    copies.finish(tenant);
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

/// For each tenant that has been a standby here, whether its records have been copied.
#[derive(Default)]
struct RecordCopies(BTreeMap<TenantId, bool>);

impl RecordCopies {
    /// A copy stays due after a takeover. Other active stamps copy nothing, because one whose disks were rolled back
    /// would list erasures as done that it has not run.
    fn is_due(&mut self, tenant: TenantId, phase: ReplicationPhase) -> bool {
        match phase {
            ReplicationPhase::Standby => !*self.0.entry(tenant).or_default(),
            ReplicationPhase::Active => self.0.get(&tenant) == Some(&false),
            _ => false,
        }
    }

    fn finish(&mut self, tenant: TenantId) {
        self.0.insert(tenant, true);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_standby_that_takes_over_still_copies_the_records() {
        use ReplicationPhase::{Active, Promoting, Standby};
        let (mut copies, tenant) = (RecordCopies::default(), TenantId(1));
        let due = [Active, Standby, Promoting, Active].map(|phase| copies.is_due(tenant, phase));
        assert_eq!(due, [false, true, false, true]);
        copies.finish(tenant);
        assert_eq!([Active, Standby].map(|phase| copies.is_due(tenant, phase)), [false; 2]);
    }
}
