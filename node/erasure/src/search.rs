//! Searches every tier without changing it, for dry runs and verification (`docs/internals/adr/0130`).

use std::collections::{BTreeMap, BTreeSet};

use actors::id::{DeviceId, NodeId, ShardId};
use cluster::api::{ErasureTargets, ReplicaFindings, ReplicaSection};
use cluster::requests::erasure::InspectReplica;
use node_archive::{SearchPurpose, TableFindings};

use crate::error::Result;
use crate::findings::{SearchFindings, TierFindings};
use crate::progress::StorageTier::{self, Archive, AuditLog, Feeds, RaftLog, Rollups, Rows, Uploads};
use crate::replicas::{
    by_former_shard, by_shard, knows_lists, search_failed, search_index, voters, when_idle, ReplicaScan, ScanMode,
};
use crate::ErasureService;

const SHARD_TIERS: [StorageTier; 4] = [Rows, Feeds, AuditLog, RaftLog];
const UNDECODABLE: &str = "the condition cannot read payloads that no decoder decodes; create their decoder and \
                           repeat the erasure, or erase them by stream or time";
const OUTDATED: &str = "files wait to be decoded again, which can change what matches; run `holdfast archive compact`";
const UNACCOUNTED: &str = "no remaining raw rows account for some rollup buckets, so they may contain erased values; \
                           erase their time range without a condition";

impl ErasureService {
    /// Searches all tiers except backups. Of a shard's replicas, the highest counts are reported.
    pub(crate) async fn search(&self, targets: &ErasureTargets, purpose: SearchPurpose) -> Result<SearchFindings> {
        let (cluster, mut found) = (&self.cluster, SearchFindings::default());
        for (shard, targets) in by_shard(cluster, targets) {
            let mut of_shard = SearchFindings::default();
            for node in voters(cluster, shard)? {
                match self.search_replica(node, shard, &targets, purpose).await {
                    Ok(of_replica) => of_shard.merge(of_replica, u64::max),
                    Err(error) => of_shard.fail(&SHARD_TIERS, &error),
                }
            }
            found.merge(of_shard, u64::saturating_add);
        }
        if targets.messages.is_none() {
            let mut chains = vec![(cluster.gateway().node, ShardId::CATALOG, targets.clone())];
            for (shard, targets) in by_former_shard(cluster, targets) {
                chains.push((voters(cluster, shard)?[0], shard, targets));
            }
            for (node, shard, targets) in chains {
                match self.search_replica(node, shard, &targets, purpose).await {
                    Ok(mut of_chain) => found
                        .tier(AuditLog)
                        .merge(of_chain.tier(AuditLog).clone(), u64::saturating_add),
                    Err(error) => found.fail(&[AuditLog], &error),
                }
            }
        }
        let in_archive = async {
            let outdated_files = self.archive.decode_for_erasure(targets).await?;
            let archived = self.archive.search(targets.clone(), purpose).await;
            archived.map(|archived| (archived, outdated_files))
        };
        match in_archive.await {
            Ok((archived, outdated_files)) => {
                *found.tier(Archive) = table_findings(archived.raw, UNDECODABLE);
                *found.tier(Rollups) = table_findings(archived.rollups, UNACCOUNTED);
                for tier in [Archive, Rollups] {
                    found.tier(tier).doubt(outdated_files, OUTDATED);
                }
            }
            Err(error) => found.fail(&[Archive, Rollups], &error),
        }
        match self.find_uploads(targets).await {
            Ok(uploads) => {
                let tier = found.tier(Uploads);
                tier.found = uploads.objects.values().map(|objects| objects.len() as u64).sum();
                let reason = "an earlier version staged blocks that name no device";
                tier.doubt(uploads.unattributed.len() as u64, reason);
            }
            Err(error) => found.fail(&[Uploads], &error),
        }
        Ok(found)
    }

    async fn search_replica(
        &self,
        node: NodeId,
        shard: ShardId,
        targets: &ErasureTargets,
        purpose: SearchPurpose,
    ) -> Result<SearchFindings> {
        let (cluster, mode, mut found) = (&self.cluster, ScanMode::Count, SearchFindings::default());
        let scan = ReplicaScan { cluster, targets, mode };
        SHARD_TIERS.iter().for_each(|tier| found.tier(*tier).found = 0);
        let is_current = knows_lists(cluster, node);
        // The dry run for a whole device counts what the erasure would report.
        if !is_current || (purpose != SearchPurpose::Verify && targets.messages.is_none()) {
            scan.run(node, shard, &mut |tier, count| found.tier(tier).found += count)
                .await?;
            if !is_current {
                let reason =
                    format!("node {node} runs an earlier version, which misses modules and undecodable payloads");
                SHARD_TIERS.iter().for_each(|tier| found.tier(*tier).doubt(1, &reason));
            }
            return Ok(found);
        }
        let inspected = self.inspect(node, shard, targets, |_| false).await?;
        let tier_of = |kind: &str| match kind {
            "FeedRecords" => Feeds,
            "AuditRecord" => AuditLog,
            _ => Rows,
        };
        for (kind, count) in inspected.found {
            found.tier(tier_of(&kind)).found += count;
        }
        for (kind, count) in inspected.undecidable {
            found.tier(tier_of(&kind)).doubt(count, UNDECODABLE);
        }
        if shard != ShardId::CATALOG {
            let mut add = |tier, count| found.tier(tier).found += count;
            scan.run_sections(node, shard, &[ReplicaSection::RaftLog], &mut add)
                .await?;
        }
        Ok(found)
    }

    /// Reads a replica's rows without the erasure's own search, until the end or until `suffices`.
    async fn inspect(
        &self,
        node: NodeId,
        shard: ShardId,
        targets: &ErasureTargets,
        suffices: impl Fn(&ReplicaFindings) -> bool,
    ) -> Result<ReplicaFindings> {
        let pages = async {
            let index = search_index(&self.cluster, node, shard).await?;
            let (mut all, mut next) = (ReplicaFindings::default(), Some(Vec::new()));
            while let Some(from) = next.take().filter(|_| !suffices(&all)) {
                let targets = Box::new(targets.clone());
                let request = InspectReplica {
                    shard,
                    index,
                    targets,
                    from,
                };
                let page = when_idle(|| self.cluster.inspect_replica(node, request.clone())).await?;
                add_counts(&mut all.found, page.found);
                add_counts(&mut all.undecidable, page.undecidable);
                all.devices.extend(page.devices);
                next = page.next;
            }
            Ok(all)
        };
        pages.await.map_err(search_failed(node, shard))
    }

    /// The devices of which no tier has, or may have, matching data. With `FindAny`, none unless that applies to all.
    pub(crate) async fn without_data(&self, targets: &ErasureTargets, purpose: SearchPurpose) -> Result<Vec<DeviceId>> {
        let (cluster, mut rest) = (&self.cluster, targets.clone());
        let remove = |rest: &mut ErasureTargets, found: BTreeSet<String>| {
            let is_any = purpose == SearchPurpose::FindAny && !found.is_empty();
            rest.devices.retain(|id, _| !is_any && !has_identity(&found, id));
        };
        for (shard, part) in by_shard(cluster, targets) {
            if rest.devices.is_empty() {
                break;
            }
            let mut voters = voters(cluster, shard)?;
            voters.sort_by_key(|node| !cluster.is_node_online(*node));
            remove(&mut rest, self.find_in_replica(voters[0], shard, &part, purpose).await?);
        }
        if !rest.devices.is_empty() {
            let archived = self.archive.search(rest.clone(), purpose).await?;
            if archived.raw.unreadable_files + archived.rollups.unreadable_files > 0 {
                return Ok(Vec::new());
            }
            remove(&mut rest, archived.devices);
        }
        if !rest.devices.is_empty() {
            let uploaded = self.find_uploads(&rest).await?.objects;
            remove(&mut rest, uploaded.keys().map(ToString::to_string).collect());
        }
        Ok(rest.devices.into_keys().collect())
    }

    /// The devices and modules of which the replica has something.
    async fn find_in_replica(
        &self,
        node: NodeId,
        shard: ShardId,
        targets: &ErasureTargets,
        purpose: SearchPurpose,
    ) -> Result<BTreeSet<String>> {
        let (cluster, ids) = (&self.cluster, targets.devices.keys());
        if !knows_lists(cluster, node) {
            let (mode, mut found) = (ScanMode::Probe, 0);
            let scan = ReplicaScan { cluster, targets, mode };
            scan.run(node, shard, &mut |_, count| found += count).await?;
            return Ok(ids.filter(|_| found > 0).map(ToString::to_string).collect());
        }
        let texts = |page: &ReplicaFindings| {
            // Undecodable payloads alone are no match.
            let devices = page.devices.iter().filter(|_| !page.found.is_empty());
            BTreeSet::from_iter(devices.map(ToString::to_string))
        };
        let suffices = |found: &ReplicaFindings| {
            let found = texts(found);
            !found.is_empty() && (purpose == SearchPurpose::FindAny || ids.clone().all(|id| has_identity(&found, id)))
        };
        Ok(texts(&self.inspect(node, shard, targets, suffices).await?))
    }
}

/// Whether `found` has the device or one of its modules.
fn has_identity(found: &BTreeSet<String>, id: &DeviceId) -> bool {
    // A slash sorts just before this digit.
    found.contains(id.as_str()) || found.range(format!("{id}/")..format!("{id}0")).next().is_some()
}

fn add_counts(totals: &mut BTreeMap<String, u64>, counts: BTreeMap<String, u64>) {
    for (kind, count) in counts {
        *totals.entry(kind).or_default() += count;
    }
}

fn table_findings(table: TableFindings, undecidable: &str) -> TierFindings {
    let mut tier = TierFindings::default();
    tier.found = table.found;
    tier.doubt(table.undecidable, undecidable);
    if let Some(error) = table.read_error {
        let reason = format!("failed to read {} of its files: {error}", table.unreadable_files);
        tier.doubt(table.unreadable_files, &reason);
    }
    tier
}
