//! Searches the replicas of the devices' shards and the catalog, and removes what is found through their logs.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::time::Duration;

use actors::device::{Command, Refusal};
use actors::id::{DeviceId, DeviceKey, NodeId, ShardId};
use actors::level::Level;
use actors::ports::CallError;
use actors::rules::{NotificationOutcome, RuleRequest};
use cluster::api::{ErasureSearchPage, ErasureStep, ErasureSubject, ErasureTargets, ReplicaSection};
use cluster::catalog::stamps::ReplicationPhase;
use cluster::requests::erasure::{ListStoredIdentities, SearchReplica, SearchReplicaForAll};
use cluster::state_kinds::{searched_sections, RowGroup};
use cluster::Cluster;

use crate::error::{ErasureError, Result};
use crate::progress::StorageTier;
use crate::service::{DEADLINE, DEVICE_LISTS};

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
    /// Either all of them are stored in the scanned shard, or none.
    pub targets: &'a ErasureTargets,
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

pub(crate) fn keys(targets: &ErasureTargets) -> impl Iterator<Item = DeviceKey> + '_ {
    let ids = targets.devices.keys();
    ids.map(|id| DeviceKey::new(targets.tenant, id.clone()))
}

/// The devices of each shard that stores some.
pub(crate) fn by_shard(cluster: &Cluster, targets: &ErasureTargets) -> BTreeMap<ShardId, ErasureTargets> {
    split(targets, |device| [cluster.shard_of(device)].into())
}

/// The devices that may have left audit records in each shard, before a resharding moved them.
pub(crate) fn by_former_shard(cluster: &Cluster, targets: &ErasureTargets) -> BTreeMap<ShardId, ErasureTargets> {
    let may_be_resharded = cluster.definitions().borrow().restore().restored_to.is_some()
        || cluster.tenants().borrow().stamps().version > 0;
    split(targets, |device| {
        let mut shards = cluster.shard_map().audit_shards_of(device);
        shards.retain(|shard| may_be_resharded && targets.messages.is_none() && *shard != cluster.shard_of(device));
        shards
    })
}

fn split(
    targets: &ErasureTargets,
    shards_of: impl Fn(&DeviceKey) -> BTreeSet<ShardId>,
) -> BTreeMap<ShardId, ErasureTargets> {
    let mut parts = BTreeMap::new();
    for (device, until) in keys(targets).zip(targets.devices.values()) {
        for shard in shards_of(&device) {
            let part = parts.entry(shard).or_insert_with(|| ErasureTargets {
                tenant: targets.tenant,
                devices: BTreeMap::new(),
                messages: targets.messages.clone(),
            });
            part.devices.insert(device.device.clone(), *until);
        }
    }
    parts
}

/// Whether a node finds modules by their ids, and has the requests for lists of devices.
pub(crate) fn knows_lists(cluster: &Cluster, node: NodeId) -> bool {
    let catalog = cluster.catalog();
    let supported = catalog.nodes.get(&node).map(|it| Level::split_version(&it.version).1);
    cluster.level() >= DEVICE_LISTS || supported >= Some(DEVICE_LISTS)
}

/// Repeats a request while the node's scan thread is busy.
pub(crate) async fn when_idle<T, F>(request: impl Fn() -> F) -> Result<T>
where
    F: Future<Output = std::result::Result<T, CallError>>,
{
    for _ in 1..PAGE_ATTEMPTS {
        match request().await {
            Err(CallError::Overloaded { .. }) => {}
            page => return Ok(page?),
        }
    }
    Ok(request().await?)
}

/// Returns a log index that a replica must have applied before it is searched.
pub(crate) async fn search_index(cluster: &Cluster, node: NodeId, shard: ShardId) -> Result<u64> {
    if !cluster.is_node_online(node) {
        return Err(ErasureError::Unavailable("the node is offline".to_owned()));
    }
    Ok(cluster.commit_barrier(shard).await?)
}

pub(crate) fn search_failed(node: NodeId, shard: ShardId) -> impl Fn(ErasureError) -> ErasureError {
    move |error| ErasureError::Unavailable(format!("failed to search shard {shard} on node {node}: {error}"))
}

/// A replica that has applied all writes that were acknowledged before the scan.
#[derive(Clone, Copy)]
struct Replica {
    node: NodeId,
    shard: ShardId,
    index: u64,
}

impl ReplicaScan<'_> {
    /// Scans the audit chains that the devices may have left in a resharding. Returns the shards with matches.
    pub async fn run_on_former_shards(&self) -> Result<Vec<(ShardId, u64)>> {
        let mut matches = Vec::new();
        for (shard, targets) in &by_former_shard(self.cluster, self.targets) {
            let (scan, mut found) = (ReplicaScan { targets, ..*self }, 0);
            let (node, sections) = (voters(self.cluster, *shard)?[0], [ReplicaSection::AuditChanges]);
            scan.run_sections(node, *shard, &sections, &mut |_, count| found += count)
                .await?;
            matches.extend((found > 0).then_some((*shard, found)));
        }
        Ok(matches)
    }

    /// Deletes the login aliases that an interrupted deletion has left, or that belong to a moved copy.
    pub async fn erase_aliases(&self) -> Result<()> {
        let (targets, end) = (self.targets, || tokio::time::Instant::now() + DEADLINE);
        let devices = BTreeSet::from_iter(targets.devices.keys().cloned());
        for link in when_idle(|| self.cluster.find_aliases(targets.tenant, &devices, end())).await? {
            let until = targets.devices[&link.parent];
            if self.has_moved() {
                let device = DeviceKey::new(targets.tenant, link.device);
                let shard = self.cluster.shard_of(&device);
                self.apply_to_moved_copy(shard, ErasureStep::MovedDevice { device, until })
                    .await?;
            } else {
                let device = DeviceKey::new(targets.tenant, link.parent);
                match self.cluster.release_alias(&device, &link.device, end()).await {
                    // A standby receives the deletion from the active stamp.
                    Ok(()) | Err(CallError::Refused(Refusal::TenantInactive)) => {}
                    Err(error) => return Err(error.into()),
                }
            }
        }
        Ok(())
    }

    /// Scans a node's replica once it has applied all acknowledged writes, and reports each page's matches.
    pub async fn run(&self, node: NodeId, shard: ShardId, found: &mut dyn FnMut(StorageTier, u64)) -> Result<()> {
        let sections = searched_sections(RowGroup::of(shard));
        self.run_sections(node, shard, &sections, found).await
    }

    pub async fn run_sections(
        &self,
        node: NodeId,
        shard: ShardId,
        sections: &[ReplicaSection],
        found: &mut dyn FnMut(StorageTier, u64),
    ) -> Result<()> {
        let scan = async {
            let index = search_index(self.cluster, node, shard).await?;
            let (replica, mut identities) = (Replica { node, shard, index }, Vec::new());
            if sections.iter().any(|section| section.is_by_identity()) {
                identities = self.identities(replica).await?;
            }
            let only = (self.targets.devices.len() == 1).then(|| self.targets.subjects().next());
            let only = only.flatten();
            for section in sections {
                let subjects: Vec<_> = if section.is_by_identity() {
                    identities.iter().map(Some).collect()
                } else {
                    vec![only.as_ref()]
                };
                for subject in subjects {
                    if self.scan(replica, *section, subject, found).await? && self.mode == ScanMode::Probe {
                        return Ok(());
                    }
                }
            }
            Ok(())
        };
        scan.await.map_err(search_failed(node, shard))
    }

    /// The devices and modules that may have rows of their own.
    async fn identities(&self, Replica { node, shard, index }: Replica) -> Result<Vec<ErasureSubject>> {
        let (targets, devices) = (self.targets, Vec::from_iter(keys(self.targets)));
        let ids: BTreeSet<DeviceId> = if knows_lists(self.cluster, node) {
            let list = ListStoredIdentities { shard, index, devices };
            when_idle(|| self.cluster.stored_identities(node, list.clone()))
                .await?
                .0
        } else {
            // Modules then have erasures of their own.
            targets.devices.keys().cloned().collect()
        };
        let subject = |id: DeviceId| {
            let device = DeviceKey::new(targets.tenant, id);
            let of_parent = device.parent().and_then(|parent| targets.devices.get(&parent.device));
            Some(ErasureSubject {
                until: *targets.devices.get(&device.device).max(of_parent)?,
                device,
                messages: targets.messages.clone(),
            })
        };
        Ok(ids.into_iter().filter_map(subject).collect())
    }

    /// Scans a section for `subject`, or else for all targets. Returns whether something matched.
    async fn scan(
        &self,
        Replica { node, shard, index }: Replica,
        section: ReplicaSection,
        subject: Option<&ErasureSubject>,
        found: &mut dyn FnMut(StorageTier, u64),
    ) -> Result<bool> {
        let (mut next, mut has_matched) = (Some(0), false);
        while let Some(from) = next.filter(|_| !(has_matched && self.mode == ScanMode::Probe)) {
            let page = match subject {
                Some(subject) => {
                    let subject = Box::new(subject.clone());
                    let search = SearchReplica {
                        shard,
                        index,
                        subject,
                        section,
                        from,
                    };
                    when_idle(|| self.cluster.search_replica(node, search.clone())).await?
                }
                None => {
                    let targets = Box::new(self.targets.clone());
                    let search = SearchReplicaForAll {
                        shard,
                        index,
                        targets,
                        section,
                        from,
                    };
                    when_idle(|| self.cluster.search_replica_for_all(node, search.clone())).await?
                }
            };
            let count = page.found;
            (next, has_matched) = (page.next, has_matched || count > 0);
            if self.mode == ScanMode::Erase && count > 0 {
                match subject.filter(|_| section == ReplicaSection::Device) {
                    Some(subject) if self.has_moved() => {
                        let (device, until) = (subject.device.clone(), subject.until);
                        self.apply_to_moved_copy(shard, ErasureStep::MovedDevice { device, until })
                            .await?;
                    }
                    Some(subject) => self.erase_rule_state(&subject.device, page).await?,
                    None => self.apply_step(shard, page).await?,
                }
            }
            found(tier_of(section), count);
        }
        Ok(has_matched)
    }

    async fn apply_step(&self, shard: ShardId, page: ErasureSearchPage) -> Result<()> {
        let Some(step) = page.step else { return Ok(()) };
        if self.has_moved() && !matches!(step, ErasureStep::FeedRecords(..)) {
            self.apply_to_moved_copy(shard, ErasureStep::InMovedCopy(Box::new(step)))
                .await?;
        } else {
            self.cluster.apply_erasure_step(shard, step).await?;
        }
        tokio::time::sleep(STEP_PAUSE).await;
        Ok(())
    }

    /// Whether the rows are a copy that no other stamp updates any more.
    fn has_moved(&self) -> bool {
        let phase = self.cluster.tenants().borrow().stamps().phase(self.targets.tenant);
        phase == ReplicationPhase::Moved && self.cluster.level() >= Level::ARCHIVE_DELETIONS
    }

    async fn apply_to_moved_copy(&self, shard: ShardId, step: ErasureStep) -> Result<()> {
        let is_applied = self.cluster.apply_erasure_step(shard, step).await?;
        let refused = || ErasureError::Unavailable("the shard refused to change the copy of the tenant".to_owned());
        is_applied.then_some(()).ok_or_else(refused)
    }

    async fn erase_rule_state(&self, device: &DeviceKey, page: ErasureSearchPage) -> Result<()> {
        let is_complete = page.found == page.notifications.len() as u64;
        // Only dead-lettered notifications can be dropped.
        let died = NotificationOutcome::Died(page.notifications.clone(), "the device was erased".to_owned());
        let dropped = NotificationOutcome::Dropped(page.notifications);
        for request in [
            RuleRequest::Settle(died),
            RuleRequest::Settle(dropped),
            RuleRequest::Reevaluate,
        ] {
            match self.cluster.call(device, Command::Rules(request), DEADLINE).await {
                Ok(_) | Err(CallError::Refused(Refusal::NotificationNotFound)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        let remains = || {
            let reason = format!(
                "the device {} is still registered or has alarms; delete it",
                device.device
            );
            ErasureError::Unavailable(reason)
        };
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
