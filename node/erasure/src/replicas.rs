//! Searches the replicas of a device's shard and the catalog, and removes what is found through their logs.

use std::time::Duration;

use actors::device::{Command, Refusal};
use actors::id::{NodeId, ShardId};
use actors::ports::CallError;
use actors::rules::{NotificationOutcome, RuleRequest};
use cluster::api::{ErasureSearchPage, ErasureSubject, ReplicaSection};
use cluster::requests::erasure::SearchReplica;
use cluster::state_kinds::{searched_sections, RowGroup};
use cluster::Cluster;

use crate::error::{ErasureError, Result};
use crate::progress::StorageTier;
use crate::service::DEADLINE;

/// Attempts per page while the node's scan thread is busy.
const PAGE_ATTEMPTS: usize = 10;
/// Leaves the shard time for devices between two steps.
const STEP_PAUSE: Duration = Duration::from_millis(5);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ScanMode {
    Count,
    /// Stops at the first match.
    Probe,
    Erase,
}

pub(crate) struct ReplicaScan<'a> {
    pub cluster: &'a Cluster,
    pub subject: &'a ErasureSubject,
    pub mode: ScanMode,
}

/// The voters of a shard, with its leader first.
pub(crate) fn voters(cluster: &Cluster, shard: ShardId) -> Result<Vec<NodeId>> {
    let catalog = cluster.catalog();
    let mut voters = catalog
        .placement(shard)
        .map(|placement| placement.voters.clone())
        .unwrap_or_default();
    let leader = cluster.leader(shard);
    voters.sort_by_key(|node| Some(*node) != leader);
    if voters.is_empty() {
        Err(ErasureError::Unavailable(format!("shard {shard} has no replicas yet")))
    } else {
        Ok(voters)
    }
}

impl ReplicaScan<'_> {
    /// Scans the audit chains that the device may have left in a resharding. Returns the shards with matches.
    pub async fn run_on_former_shards(&self) -> Result<Vec<(ShardId, u64)>> {
        let (cluster, device, mut matches) = (self.cluster, &self.subject.device, Vec::new());
        let may_be_resharded = cluster.definitions().borrow().restore().restored_to.is_some()
            || cluster.tenants().borrow().stamps().version > 0;
        let mut shards = cluster.shard_map().audit_shards_of(device);
        shards
            .retain(|shard| may_be_resharded && self.subject.messages.is_none() && *shard != cluster.shard_of(device));
        for shard in shards {
            let mut found = 0;
            self.run(voters(cluster, shard)?[0], shard, &mut |_, count| found += count)
                .await?;
            matches.extend((found > 0).then_some((shard, found)));
        }
        Ok(matches)
    }

    /// Scans a node's replica once it has applied all acknowledged writes, and reports each page's matches.
    pub async fn run(&self, node: NodeId, shard: ShardId, found: &mut dyn FnMut(StorageTier, u64)) -> Result<()> {
        let scanned = self.scan(node, shard, found).await;
        scanned.map_err(|error| {
            ErasureError::Unavailable(format!("failed to search shard {shard} on node {node}: {error}"))
        })
    }

    async fn scan(&self, node: NodeId, shard: ShardId, found: &mut dyn FnMut(StorageTier, u64)) -> Result<()> {
        if !self.cluster.is_node_online(node) {
            return Err(ErasureError::Unavailable("the node is offline".to_owned()));
        }
        let index = self.cluster.commit_barrier(shard).await?;
        let sections = if shard == ShardId::CATALOG || shard == self.cluster.shard_of(&self.subject.device) {
            searched_sections(RowGroup::of(shard))
        } else {
            vec![ReplicaSection::AuditChanges]
        };
        for section in sections {
            let mut next = Some(0);
            while let Some(from) = next {
                let subject = Box::new(self.subject.clone());
                let page = self
                    .page(
                        node,
                        SearchReplica {
                            shard,
                            index,
                            subject,
                            section,
                            from,
                        },
                    )
                    .await?;
                let count = page.found;
                next = page.next;
                if self.mode == ScanMode::Erase && count > 0 {
                    self.erase(shard, section, page).await?;
                }
                found(tier_of(section), count);
                if self.mode == ScanMode::Probe && count > 0 {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    async fn page(&self, node: NodeId, search: SearchReplica) -> Result<ErasureSearchPage> {
        for _ in 1..PAGE_ATTEMPTS {
            match self.cluster.search_replica(node, search.clone()).await {
                Err(CallError::Overloaded { .. }) => {}
                page => return Ok(page?),
            }
        }
        Ok(self.cluster.search_replica(node, search).await?)
    }

    async fn erase(&self, shard: ShardId, section: ReplicaSection, page: ErasureSearchPage) -> Result<()> {
        if let Some(step) = page.step {
            self.cluster.apply_erasure_step(shard, step).await?;
            tokio::time::sleep(STEP_PAUSE).await;
        }
        if section != ReplicaSection::Device {
            return Ok(());
        }
        let is_complete = page.found == page.notifications.len() as u64;
        // Only dead-lettered notifications can be dropped.
        let died = NotificationOutcome::Died(page.notifications.clone(), "the device was erased".to_owned());
        let dropped = NotificationOutcome::Dropped(page.notifications);
        for request in [
            RuleRequest::Settle(died),
            RuleRequest::Settle(dropped),
            RuleRequest::Reevaluate,
        ] {
            match self
                .cluster
                .call(&self.subject.device, Command::Rules(request), DEADLINE)
                .await
            {
                Ok(_) | Err(CallError::Refused(Refusal::NotificationNotFound)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        let remains =
            || ErasureError::Unavailable("the device is still registered or has alarms; delete it".to_owned());
        is_complete.then_some(()).ok_or_else(remains)
    }
}

fn tier_of(section: ReplicaSection) -> StorageTier {
    match section {
        ReplicaSection::Device
        | ReplicaSection::Messages
        | ReplicaSection::JobExecutions
        | ReplicaSection::DeadLetters => StorageTier::Rows,
        ReplicaSection::TelemetryFeed | ReplicaSection::ChangeFeed => StorageTier::Feeds,
        ReplicaSection::AuditChanges | ReplicaSection::AuditRefusals => StorageTier::AuditLog,
        ReplicaSection::RaftLog => StorageTier::RaftLog,
    }
}
