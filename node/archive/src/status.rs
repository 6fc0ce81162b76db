//! Reports the state and the lag of a tenant's archive.

use std::time::Duration;

use actors::feed::{FeedId, FeedTopic};
use actors::id::ShardId;
use actors::ports::CallError;
use actors::time::Timestamp;
use cluster::api::{partition_lag, FeedQuery};
use node_api::archive::{ArchiveState, ArchiveStatus, DamagedArchiveFile};
use node_base::rfc3339;

use crate::error::{ArchiveError, Result};
use crate::health::ACCESS;
use crate::manifest::Manifest;
use crate::reader;
use crate::tenant::TenantArchive;

const STORE_TIMEOUT: Duration = Duration::from_secs(5);

impl TenantArchive {
    pub(crate) async fn status(&self) -> Result<ArchiveStatus> {
        let Some(url) = self.url() else {
            let reason = Some(ArchiveError::Disabled.to_string());
            return Ok(ArchiveStatus {
                reason,
                ..ArchiveStatus::default()
            });
        };
        let manifest = self.manifest().await?;
        let mut status = summarize(&manifest);
        self.report_columns(&manifest, &mut status);
        let access = self.check_access().await;
        // The cluster's health must not contradict this status while the background work is idle.
        let failure = access.clone().err();
        let failure = failure.filter(|error| !matches!(error, ArchiveError::Paused(_)));
        self.record_outcome(ACCESS, failure).await;
        let faults = self.faults(&manifest);
        (status.state, status.reason) = match access {
            Err(ArchiveError::Paused(reason)) => (ArchiveState::Paused, Some(reason)),
            Err(error) => (ArchiveState::Failing, Some(error.to_string())),
            Ok(()) => {
                let failure = self.own_failure().or_else(|| faults.describe_failure());
                match faults.describe_damage().or(failure) {
                    None => (ArchiveState::Active, None),
                    reason => (ArchiveState::Failing, reason),
                }
            }
        };
        status.damaged_files = faults.damaged_files();
        for (path, damage) in faults.files {
            let (rows, reason) = (manifest.file(&path)?.stats.rows, damage.reason);
            status.damaged.push(DamagedArchiveFile { path, rows, reason });
        }
        if let Ok(extents) = self.extents(self.cluster().shard_map().shards().collect()).await {
            let ends: Vec<_> = extents.iter().map(|(shard, extent)| (*shard, extent.end)).collect();
            (status.lag_records, status.lag_seconds) = self.lag(&manifest, &ends).await.ok().unzip();
        }
        status.decoding = self
            .policies()
            .ok()
            .and_then(|it| self.decoding_backlog(&manifest, &it));
        (status.pending_deletions, status.held_expiry) =
            (self.pending_deletions(&manifest), self.held_expiry(&manifest));
        status.url = Some(url);
        Ok(status)
    }

    /// Whether this node could write to the archive now.
    pub(crate) async fn check_access(&self) -> Result<()> {
        let owned = tokio::time::timeout(STORE_TIMEOUT, self.check_ownership()).await;
        owned.unwrap_or_else(|_| Err(ArchiveError::Unavailable("the object store did not respond".into())))?;
        self.context.settings.worker.path().map(drop)
    }

    /// The number of unarchived feed records, and the age of the oldest in seconds.
    pub(crate) async fn lag(&self, manifest: &Manifest, ends: &[(ShardId, u64)]) -> Result<(u64, u64)> {
        let (mut records, mut age_ms) = (0, 0);
        let has_gaps = self.cluster().definitions().borrow().restore().restored_to.is_some()
            || self.cluster().tenants().borrow().stamps().may_have_gaps();
        for &(shard, end) in ends {
            let (mut offset, mut bytes_max) = (manifest.positions.get(&shard).map_or(0, |position| position.offset), 1);
            while offset < end {
                let page = self.cluster().telemetry_feed(self.id, shard, offset, bytes_max).await;
                let page = page.map_err(ArchiveError::shard(shard))?;
                if let Some((first, record)) = reader::decode(&page, end)?.first() {
                    age_ms = age_ms.max(self.now_ms().saturating_sub(record.at.0));
                    records += self.count_records(shard, (*first, end), has_gaps).await?;
                    break;
                }
                // Skips erased records.
                (offset, bytes_max) = (if page.runs.is_empty() { end } else { page.next() }, 1 << 20);
            }
        }
        Ok((records, age_ms / 1_000))
    }

    async fn count_records(&self, shard: ShardId, range: (u64, u64), has_gaps: bool) -> Result<u64> {
        let feed = FeedId {
            tenant: self.id,
            topic: FeedTopic::Telemetry,
        };
        let read = |from| self.cluster().feed(FeedQuery::new(shard, feed, from, 0), 0);
        let count = partition_lag(range, has_gaps, read).await;
        count.ok_or_else(|| ArchiveError::shard(shard)(CallError::Unknown))
    }
}

fn summarize(manifest: &Manifest) -> ArchiveStatus {
    let (raw, rollups) = (manifest.files.total(true), manifest.files.total(false));
    let text = |time: i64| rfc3339::text(Timestamp(time.max(0) as u64));
    ArchiveStatus {
        files: raw.files as u64,
        rows: raw.rows,
        bytes: raw.bytes,
        rollup_files: rollups.files as u64,
        rollup_bytes: rollups.bytes,
        oldest: (raw.files > 0).then(|| text(raw.time_min)),
        newest: (raw.files > 0).then(|| text(raw.time_max)),
        backfilling_shards: manifest
            .positions
            .values()
            .filter(|position| position.backfill.is_some())
            .count() as u64,
        ..ArchiveStatus::default()
    }
}
