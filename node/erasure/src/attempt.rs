//! One attempt to advance an erasure. It does what is possible now, and stores its progress after each tier.

use std::collections::BTreeMap;

use actors::id::{NodeId, ShardId};
use cluster::api::{ErasureRecord, ErasureStep, ErasureTargets, PurgeStatus};
use node_archive::DeletionState;

use crate::error::{ErasureError, Result};
use crate::progress::StorageTier::{self, Archive, AuditLog, Backups, Feeds, RaftLog, Rollups, Rows, Uploads};
use crate::progress::{ErasureProgress, TierStatus};
use crate::replicas::{by_shard, voters, ReplicaScan, ScanMode};
use crate::report::id_text;
use crate::ErasureService;

/// Nodes buffer the audit record of a rejected request for 2 s, and its repetitions for a minute.
const AUDIT_DELAY_MS: u64 = 3_000;
const REPEATED_AUDIT_DELAY_MS: u64 = 65_000;

pub(crate) struct ErasureAttempt<'a> {
    service: &'a ErasureService,
    record: ErasureRecord,
    progress: ErasureProgress,
    targets: ErasureTargets,
    shards: BTreeMap<ShardId, ErasureTargets>,
    online: Vec<NodeId>,
    offline: Vec<NodeId>,
    has_failed: bool,
}

impl<'a> ErasureAttempt<'a> {
    pub fn new(service: &'a ErasureService, record: ErasureRecord) -> Self {
        let (cluster, mut progress) = (&service.cluster, ErasureProgress::of(&record));
        let restored_to = cluster.definitions().borrow().restore().restored_to;
        if progress.restored_to != restored_to {
            // A restored cluster has other nodes, log indexes and stores.
            progress = ErasureProgress {
                restored_to,
                ..progress.restarted()
            };
        }
        let (catalog, targets) = (cluster.catalog(), record.targets());
        // Any node that has started may have held a replica of the shards.
        let nodes = catalog
            .present()
            .filter(|(id, node)| node.boot != 0 || catalog.is_needed(*id));
        let remaining = progress.require_purge(nodes.map(|(id, _)| id)).into_iter();
        let (online, offline) = remaining.partition(|id| cluster.is_node_online(*id));
        Self {
            service,
            record,
            progress,
            shards: by_shard(cluster, &targets),
            targets,
            online,
            offline,
            has_failed: false,
        }
    }

    /// Returns whether no tier failed.
    pub async fn run(mut self) -> Result<bool> {
        if !self.online.is_empty() {
            self.progress.offline_nodes.clear();
        }
        let role = self.service.wait_for_role(&self.record, &self.progress).await;
        if role != TierStatus::Done {
            self.update(&[Rows], Ok(role)).await?;
            return Ok(false);
        }
        let resent = self.service.erase_resent(&self.targets, &mut self.progress).await;
        let aliases = self.erase_aliases().await;
        let status = aliases.and(self.erase_shards().await).and(resent);
        self.update(&[Feeds], status).await?;
        if !self.progress.are_done(&[Backups]) {
            let recorded = self.service.record_in_backups(&self.targets).await;
            self.progress.had_no_backup_store = self.service.backups.is_none();
            self.update(&[Backups], recorded.map(|()| TierStatus::Done)).await?;
        }
        if (0..self.shards.len()).any(|position| self.progress.shard(position).erased_nodes.is_empty()) {
            return Ok(false);
        }
        if !self.progress.are_done(&[AuditLog]) {
            let status = self.redact_other_chains().await;
            self.update(&[AuditLog], status).await?;
        }
        let status = self.purge_both_stamps().await;
        self.update(&[Rows, RaftLog], status).await?;
        if !self.progress.are_done(&[Archive]) {
            let status = self.erase_archive().await;
            self.update(&[Archive, Rollups], status).await?;
        }
        if !self.progress.are_done(&[Uploads]) {
            self.progress.had_upload_store |= self.service.uploads.is_some() && self.record.subject.messages.is_none();
            let status = match self.service.missing_upload_store(&self.progress) {
                Some(reason) => Ok(TierStatus::Failed(reason)),
                None => {
                    let count = |objects| count_erased(&mut self.progress, Uploads, objects);
                    self.service.erase_uploads(&self.targets, count).await
                }
            };
            self.update(&[Uploads], status).await?;
        }
        Ok(!self.has_failed)
    }

    async fn erase_aliases(&self) -> Result<()> {
        if self.targets.messages.is_some() || self.progress.are_done(&[Feeds]) {
            return Ok(());
        }
        let (cluster, targets, mode) = (&self.service.cluster, &self.targets, ScanMode::Erase);
        ReplicaScan { cluster, targets, mode }.erase_aliases().await
    }

    /// A shard that fails does not delay the others.
    async fn erase_shards(&mut self) -> Result<TierStatus> {
        let (mut result, mut logged) = (Ok(TierStatus::Done), 0);
        for (position, (shard, targets)) in self.shards.clone().into_iter().enumerate() {
            if let Err(error) = self.erase_replicas((position, shard), &targets, &mut logged).await {
                result = Err(error);
            }
        }
        let uncounted = logged.saturating_sub(self.progress.tier(RaftLog).records);
        count_erased(&mut self.progress, RaftLog, uncounted);
        result
    }

    /// Each replica is searched, because replicas retain different ranges of the feeds. One that fails does not delay the
    /// others. Adds the number of the shard's log entries to `logged`.
    async fn erase_replicas(
        &mut self,
        (position, shard): (usize, ShardId),
        targets: &ErasureTargets,
        logged: &mut u64,
    ) -> Result<()> {
        let (cluster, progress, mode) = (&self.service.cluster, &mut self.progress, ScanMode::Erase);
        let mut nodes = self.online.clone();
        nodes.retain(|node| !progress.shard(position).erased_nodes.contains_key(node));
        if nodes.is_empty() {
            return Ok(());
        }
        let (scan, voters) = (ReplicaScan { cluster, targets, mode }, voters(cluster, shard)?);
        let (mut result, logged_before) = (Ok(()), *logged);
        for node in &voters {
            // Every replica finds the same log entries.
            let mut entries = 0;
            let mut count = |tier, records| match tier {
                RaftLog => entries += records,
                tier => count_erased(progress, tier, records),
            };
            if nodes.contains(node) {
                if let Err(error) = scan.run(*node, shard, &mut count).await {
                    nodes.retain(|other| other != node);
                    result = Err(error);
                }
            }
            *logged = (*logged).max(logged_before + entries);
        }
        if progress.shard(position).erased_nodes.is_empty() && !nodes.iter().any(|node| voters.contains(node)) {
            let reason = format!("no replica of shard {shard} is online");
            return result.and(Err(ErasureError::Unavailable(reason)));
        }
        if !nodes.is_empty() {
            let index = cluster.commit_barrier(shard).await?;
            let erased = nodes.into_iter().map(|node| (node, index));
            progress.shard(position).erased_nodes.extend(erased);
            progress.erased_at = cluster.clock().now();
        }
        result
    }

    async fn redact_other_chains(&mut self) -> Result<TierStatus> {
        let (cluster, targets) = (&self.service.cluster, &self.targets);
        let scan = |mode| ReplicaScan { cluster, targets, mode };
        let waiting = TierStatus::Waiting("redacting records from before a resharding".to_owned());
        let matches = scan(ScanMode::Probe).run_on_former_shards().await?;
        if !matches.is_empty() {
            // The shards are stored first, because a search after an interruption would no longer find them.
            let shards = &mut self.progress.former_shards;
            let are_stored = matches.iter().all(|(shard, _)| shards.get(shard) == Some(&None));
            shards.extend(matches.into_iter().map(|(shard, _)| (shard, None)));
            if are_stored {
                for (_, found) in scan(ScanMode::Erase).run_on_former_shards().await? {
                    count_erased(&mut self.progress, AuditLog, found);
                }
            }
            return Ok(waiting);
        }
        if self.progress.former_shards.values().all(Option::is_some) {
            return self.redact_catalog().await;
        }
        // The next attempt includes the nodes that had finished.
        self.progress.purged_nodes.clear();
        for (shard, index) in &mut self.progress.former_shards {
            *index = Some(cluster.commit_barrier(*shard).await?);
        }
        Ok(waiting)
    }

    /// The catalog stores the audit records of rejected requests, which arrive late.
    async fn redact_catalog(&mut self) -> Result<TierStatus> {
        let (cluster, targets) = (&self.service.cluster, &self.targets);
        let until = targets.devices.values().copied().max().unwrap_or_default();
        if targets.messages.is_some() {
            return Ok(TierStatus::Done);
        }
        let waiting = TierStatus::Waiting("nodes may still write records of rejected requests".to_owned());
        let now = cluster.clock().now();
        if now < self.progress.audit_due.unwrap_or(until.plus_millis(AUDIT_DELAY_MS)) {
            return Ok(waiting);
        }
        let (mode, mut found) = (ScanMode::Erase, 0);
        let scan = ReplicaScan { cluster, targets, mode };
        scan.run(cluster.gateway().node, ShardId::CATALOG, &mut |_, records| {
            found += records
        })
        .await?;
        count_erased(&mut self.progress, AuditLog, found);
        let last_due = until.plus_millis(REPEATED_AUDIT_DELAY_MS);
        self.progress.audit_due = (found > 0 && now < last_due).then_some(last_due);
        Ok(self.progress.audit_due.map_or(TierStatus::Done, |_| waiting))
    }

    async fn purge_both_stamps(&mut self) -> Result<TierStatus> {
        let mut log = TierStatus::Done;
        for (position, targets) in self.shards.values().enumerate() {
            let status = self.service.wait_for_log(targets, position, &mut self.progress).await?;
            if status != TierStatus::Done {
                log = status;
            }
        }
        if log != TierStatus::Done {
            return Ok(log);
        }
        let peer = self.service.wait_for_stamps(&self.record, &self.progress).await;
        let local = self.purge_files().await?;
        Ok(if local == TierStatus::Done { peer } else { local })
    }

    async fn purge_files(&mut self) -> Result<TierStatus> {
        let (cluster, mut waits) = (&self.service.cluster, Vec::new());
        // After a failover, the new leader uploads from its own log.
        let (backups, now) = (self.service.backups.as_ref(), cluster.clock().now());
        if !self.online.is_empty() && backups.is_some_and(|backups| backups.is_uploading(self.progress.erased_at, now))
        {
            return Ok(TierStatus::Waiting("the backup still needs the log".to_owned()));
        }
        for node in self.online.clone() {
            let shards = self.shards.keys().enumerate();
            let indexes = shards.map(|(at, shard)| Some((*shard, *self.progress.shard(at).erased_nodes.get(&node)?)));
            let Some(mut indexes) = indexes.collect::<Option<Vec<_>>>() else {
                waits.push(format!("node {node} has not been searched"));
                continue;
            };
            let former = self.progress.former_shards.iter();
            indexes.extend(former.filter_map(|(shard, index)| Some((*shard, (*index)?))));
            // All purges are requested at once, so that they can share the node's flushes and log rewrites.
            let mut status = Ok(PurgeStatus::Done);
            for (shard, index) in indexes {
                match cluster.purge_files(node, shard, index).await {
                    Ok(PurgeStatus::Done) => {}
                    Ok(_) if matches!(status, Ok(PurgeStatus::Running(_))) => {}
                    Ok(running) => status = Ok(running),
                    Err(error) => {
                        status = Err(error);
                        break;
                    }
                }
            }
            match status {
                Ok(PurgeStatus::Done) => {
                    self.progress.purged_nodes.insert(node);
                    self.online.retain(|other| *other != node);
                }
                Ok(PurgeStatus::Running(activity)) => waits.push(format!("node {node}: {activity}")),
                Err(error) => waits.push(format!("node {node} did not respond: {error}")),
            }
        }
        waits.extend(self.offline.iter().map(|node| format!("node {node} is offline")));
        if !waits.is_empty() {
            return Ok(TierStatus::Waiting(waits.join("; ")));
        }
        Ok(TierStatus::Done)
    }

    /// Does not wait, because the archive applies its deletions by itself.
    async fn erase_archive(&mut self) -> Result<TierStatus> {
        // A standby has been removed, with its manifest.
        if self.service.cluster.tenant_name(self.targets.tenant).is_none() {
            return Ok(TierStatus::Done);
        }
        let id = id_text(self.record.id);
        match self.service.archive.advance_deletion(&id, &self.targets).await? {
            DeletionState::Waiting(reason) => Ok(TierStatus::Waiting(reason)),
            DeletionState::Failed(error) => Err(ErasureError::Unavailable(error)),
            DeletionState::Done(erased) => {
                count_erased(&mut self.progress, Archive, erased.rows);
                count_erased(&mut self.progress, Rollups, erased.rollup_rows);
                Ok(TierStatus::Done)
            }
        }
    }

    /// Sets the status of `tiers`, and stores the record if it has changed. A finished erasure stays finished.
    async fn update(&mut self, tiers: &[StorageTier], status: Result<TierStatus>) -> Result<()> {
        if self.record.finished_at.is_some() {
            return Ok(());
        }
        let (cluster, erasure, tier) = (&self.service.cluster, id_text(self.record.id), tiers[0].name());
        let status = status.unwrap_or_else(|error| {
            tracing::warn!(erasure, tier, %error, "failed to advance an erasure; retrying");
            metrics::counter!("holdfast_erasure_failures_total", "tier" => tier).increment(1);
            self.has_failed = true;
            TierStatus::Failed(error.to_string())
        });
        self.progress.set(tiers, &status);
        if self.online.is_empty() && self.progress.are_done(&[Feeds, AuditLog, Archive, Backups, Uploads]) {
            self.progress.offline_nodes.clone_from(&self.offline);
        }
        if self.progress.to_json() == self.record.progress {
            return Ok(());
        }
        self.service.note_change(&mut self.progress);
        let is_done = self.progress.are_done(&StorageTier::ALL);
        self.record.finished_at = is_done.then(|| cluster.clock().now());
        (self.record.progress, self.record.revision) = (self.progress.to_json(), self.record.revision + 1);
        let step = ErasureStep::PutRecord(Box::new(self.record.clone()));
        if !cluster.apply_erasure_step(ShardId::CATALOG, step).await? {
            return Err(ErasureError::Conflict(
                "another coordinator changed the erasure".to_owned(),
            ));
        }
        if is_done {
            tracing::info!(erasure, "erasure finished");
            metrics::counter!("holdfast_erasures_completed_total").increment(1);
        }
        Ok(())
    }
}

fn count_erased(progress: &mut ErasureProgress, tier: StorageTier, records: u64) {
    progress.tier(tier).records += records;
    metrics::counter!("holdfast_erased_records_total", "tier" => tier.name()).increment(records);
}
