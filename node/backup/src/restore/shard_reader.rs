//! Reads a backup one shard at a time, without founding a cluster: for restoring single devices, and for finding the
//! access that a restore to an earlier point grants again.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use actors::device::DeviceState;
use actors::id::{DeviceKey, ShardId};
use actors::time::Timestamp;
use cluster::backup::{GroupReplay, Restoration, Reverted};
use node_base::clock;

use super::{group, Order, RestoreError};
use crate::erasure::erasures;
use crate::library::{survey, Cache, Plan, Scope, Unrestorable};

/// What a restore undoes of later revocations.
#[derive(Clone, Debug)]
pub enum AccessReport {
    /// The newest point was restored, so the backup knows of no later change.
    Newest,
    /// Compared with the backup's newest point, `until`.
    Compared { until: Timestamp, reverted: Vec<Reverted> },
    /// The newest point could not be read, for this reason.
    Failed(String),
}

/// One point of a backup. Holds one shard on the disk at a time.
pub struct ShardReader {
    context: Arc<group::Context>,
    plan: Plan,
    state_dir: PathBuf,
    erased: BTreeMap<DeviceKey, Timestamp>,
    pub shard_count: u16,
}

impl ShardReader {
    /// The restore point.
    pub fn at(&self) -> Timestamp {
        self.plan.at
    }

    /// Replays a shard. Drop the result before reading the next one.
    ///
    /// # Errors
    /// See [`RestoreError`].
    pub async fn read(&self, shard: ShardId) -> Result<GroupReplay, RestoreError> {
        let plan = self.plan.shards.iter().find(|plan| plan.shard == shard);
        let plan = plan.ok_or(Unrestorable::Nothing)?.clone();
        if self.state_dir.exists() {
            std::fs::remove_dir_all(&self.state_dir)?;
        }
        group::replayed(&self.context, &Restoration::begin(&self.state_dir)?, plan).await
    }

    /// A device of a shard that was read.
    ///
    /// # Errors
    /// The device was erased, or the disk failed.
    pub fn device(&self, shard: &GroupReplay, key: &DeviceKey) -> Result<DeviceState, RestoreError> {
        let device = shard.device(key)?;
        let created = device.registration.as_ref().map(|registration| registration.created_at);
        match created.zip(self.erased.get(key).copied()) {
            Some((created, erased)) if created <= erased => Err(RestoreError::Erased(erased)),
            _ => Ok(device),
        }
    }
}

impl Order {
    /// Opens the ordered point. `work` is a scratch directory, which the caller deletes.
    ///
    /// # Errors
    /// See [`RestoreError`].
    pub async fn shard_reader(&self, work: &Path) -> Result<ShardReader, RestoreError> {
        let mut reader = self.reader_at(work, self.to).await?;
        for (key, at) in erasures(&self.depot, &self.cluster_id).await? {
            let latest = reader.erased.entry(key).or_default();
            *latest = at.max(*latest);
        }
        Ok(reader)
    }

    async fn reader_at(&self, work: &Path, to: Option<Timestamp>) -> Result<ShardReader, RestoreError> {
        let survey = survey(&self.depot, &self.history, Scope::Moment(to)).await?;
        let copies = work.join("log-objects");
        std::fs::create_dir_all(&copies)?;
        Ok(ShardReader {
            plan: survey.plan(to)?,
            context: Arc::new(group::Context {
                depot: self.depot.clone(),
                cache: Cache::new(self.depot.clone(), copies),
                erased: Arc::default(),
                until: to,
                progress: Arc::default(),
                roots: Mutex::default(),
            }),
            state_dir: work.join("state"),
            erased: BTreeMap::new(),
            shard_count: survey.shard_count,
        })
    }

    /// Never fails the restore: damage after the restore point may be the reason for it.
    pub(super) async fn access_report(&self, work: &Path, restored: &Restoration) -> AccessReport {
        // A drill's cluster is deleted again, so it grants no access.
        if self.to.is_none() || self.check {
            return AccessReport::Newest;
        }
        let scratch = work.join("newest");
        let report = self.compare_with_newest(&scratch, restored).await;
        if let Err(error) = std::fs::remove_dir_all(&scratch) {
            tracing::debug!(%error, "failed to remove the scratch directory of the access report");
        }
        report.unwrap_or_else(|error| AccessReport::Failed(error.to_string()))
    }

    async fn compare_with_newest(&self, scratch: &Path, restored: &Restoration) -> Result<AccessReport, RestoreError> {
        let newest = self.reader_at(scratch, None).await?;
        let mut reverted = Vec::new();
        for plan in &newest.plan.shards {
            let later = newest.read(plan.shard).await?;
            reverted.extend(restored.reverted(&later, clock::now())?);
        }
        reverted.sort();
        let until = newest.at();
        Ok(AccessReport::Compared { until, reverted })
    }
}
