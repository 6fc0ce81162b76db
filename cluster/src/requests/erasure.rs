//! Requests of the erasure coordinator. All require [`actors::level::Level::DATA_ERASURE`].

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use actors::feed::{FeedId, FeedTopic};
use actors::id::{DeviceKey, ShardId, TenantId};
use actors::ports::CallError;
use actors::wire::codec;
use serde::{Deserialize, Serialize};

use super::protocol::RequestRejection;
use super::service::{barrier, read};
use super::{NodeRequest, RequestService};
use crate::api::{
    ErasureQuery, ErasureRecord, ErasureSearchPage, ErasureStep, ErasureSubject, ErasureTargets, PurgeStatus,
    ReplicaFindings, ReplicaSection, StoredIdentities,
};
use crate::catalog::erasure_records;
use crate::erasure::{inspect_rows, search_log, search_rows, stored_identities, ErasureMatcher};
use crate::feed::FeedHead;
use crate::raft::group::{ProposeError, RaftGroup};

/// How long a replica may take to apply the entries that a search requires.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest wait for this node's clock to pass the timestamps of the previous leader.
const CLOCK_SKEW_MS_MAX: u64 = 2_000;

/// Asks a shard's leader for a time, in milliseconds, that separates stored data from future data.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GetErasureCutoff {
    pub shard: ShardId,
    pub tenant: TenantId,
}

impl NodeRequest for GetErasureCutoff {
    type Response = u64;

    async fn handle(self, service: &RequestService) -> Result<u64, CallError> {
        let (handle, tenant) = (service.shard_handle(self.shard)?, self.tenant);
        barrier(&handle).await?;
        let now = service.admin()?.clock.now().0;
        let newest = read(|| {
            let (space, view) = handle.group.shared.pinned()?;
            FeedTopic::ALL.into_iter().try_fold(now, |newest, topic| {
                let head = view.get(&space.feed_head(FeedId { tenant, topic }))?;
                let head = head.map(|bytes| codec::decode::<FeedHead>(&bytes)).transpose();
                Ok(newest.max(head.map_err(io::Error::other)?.unwrap_or_default().at.0))
            })
        })?;
        let cutoff = newest.min(now + CLOCK_SKEW_MS_MAX);
        tokio::time::sleep(Duration::from_millis(cutoff - now + 2)).await;
        barrier(&handle).await?;
        Ok(cutoff)
    }
}

/// Commits an empty entry and returns its index.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CommitBarrier(pub ShardId);

impl NodeRequest for CommitBarrier {
    type Response = u64;

    async fn handle(self, service: &RequestService) -> Result<u64, CallError> {
        let committed = service.group(self.0)?.barrier().await;
        Ok(committed.map_err(|error| call_error(self.0, error))?.at.index)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ApplyErasureStep {
    pub shard: ShardId,
    pub step: ErasureStep,
}

impl NodeRequest for ApplyErasureStep {
    type Response = Result<(), RequestRejection>;

    async fn handle(self, service: &RequestService) -> Result<Self::Response, CallError> {
        let committed = service.group(self.shard)?.erase(&self.step).await;
        let committed = committed.map_err(|error| call_error(self.shard, error))?;
        Ok(if committed.mismatched.is_empty() {
            Ok(())
        } else {
            Err(RequestRejection("the erasure was changed concurrently".to_owned()))
        })
    }
}

/// Searches the replica of the node that receives the request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SearchReplica {
    pub shard: ShardId,
    /// The replica first applies its log up to this index.
    pub index: u64,
    pub subject: Box<ErasureSubject>,
    pub section: ReplicaSection,
    /// 0 for the first page.
    pub from: u64,
}

impl NodeRequest for SearchReplica {
    type Response = ErasureSearchPage;

    async fn handle(self, service: &RequestService) -> Result<ErasureSearchPage, CallError> {
        let search = SearchReplicaForAll {
            shard: self.shard,
            index: self.index,
            targets: Box::new(ErasureTargets::from(*self.subject)),
            section: self.section,
            from: self.from,
        };
        search.handle(service).await
    }
}

/// Like [`SearchReplica`], for several devices in one pass. Requires [`actors::level::Level::ARCHIVE_DELETIONS`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SearchReplicaForAll {
    pub shard: ShardId,
    pub index: u64,
    pub targets: Box<ErasureTargets>,
    pub section: ReplicaSection,
    pub from: u64,
}

impl NodeRequest for SearchReplicaForAll {
    type Response = ErasureSearchPage;

    async fn handle(self, service: &RequestService) -> Result<ErasureSearchPage, CallError> {
        let group = caught_up_group(service, self.shard, self.index).await?;
        let search = move || {
            let matcher = ErasureMatcher::new(*self.targets).map_err(io::Error::other)?;
            match self.section {
                ReplicaSection::RaftLog => search_log(&group, &matcher, self.from),
                section => search_rows(&group.shared, &matcher, section, self.from),
            }
        };
        service.scan(search).await
    }
}

/// Lists the ids for which the [sections by identity](ReplicaSection::is_by_identity) of a replica must be searched.
/// Requires [`actors::level::Level::ARCHIVE_DELETIONS`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ListStoredIdentities {
    pub shard: ShardId,
    pub index: u64,
    pub devices: Vec<DeviceKey>,
}

impl NodeRequest for ListStoredIdentities {
    type Response = StoredIdentities;

    async fn handle(self, service: &RequestService) -> Result<StoredIdentities, CallError> {
        let group = caught_up_group(service, self.shard, self.index).await?;
        let list = move || -> io::Result<StoredIdentities> {
            let (mut found, jobs) = (StoredIdentities::default(), group.shared.jobs_with_executions());
            let (space, view) = group.shared.pinned()?;
            for device in &self.devices {
                found.0.extend(stored_identities((space, &*view), &jobs, device)?);
            }
            Ok(found)
        };
        service.scan(list).await
    }
}

/// Verifies an erasure in the replica of the node that receives the request. Requires
/// [`actors::level::Level::ARCHIVE_DELETIONS`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct InspectReplica {
    pub shard: ShardId,
    pub index: u64,
    pub targets: Box<ErasureTargets>,
    /// Empty for the first page.
    pub from: Vec<u8>,
}

impl NodeRequest for InspectReplica {
    type Response = ReplicaFindings;

    async fn handle(self, service: &RequestService) -> Result<ReplicaFindings, CallError> {
        let group = caught_up_group(service, self.shard, self.index).await?;
        let inspect = move || -> io::Result<ReplicaFindings> {
            let (space, view) = group.shared.pinned()?;
            inspect_rows((space, &*view), *self.targets, &self.from)
        };
        service.scan(inspect).await
    }
}

/// This node's replica, once it has applied its log up to `index`.
async fn caught_up_group(service: &RequestService, shard: ShardId, index: u64) -> Result<RaftGroup, CallError> {
    let group = service.group(shard)?;
    let applied = tokio::time::timeout(CATCH_UP_TIMEOUT, group.applied_beyond(index.saturating_sub(1)));
    applied.await.map_err(|_| CallError::Unknown)?;
    Ok(group)
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReadErasures(pub ErasureQuery);

impl NodeRequest for ReadErasures {
    type Response = Vec<ErasureRecord>;

    async fn handle(self, service: &RequestService) -> Result<Self::Response, CallError> {
        service.admin()?.sync_catalog().await?;
        let group = service.group(ShardId::CATALOG)?;
        read(|| erasure_records::page(&group.shared, self.0))
    }
}

/// Returns a digest of the ids of a tenant's newest erasures, which changes when one is created. Requires
/// [`actors::level::Level::UNATTENDED_EDGES`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GetErasureVersion(pub actors::id::TenantId);

impl NodeRequest for GetErasureVersion {
    type Response = u64;

    async fn handle(self, service: &RequestService) -> Result<u64, CallError> {
        service.admin()?.sync_catalog().await?;
        let group = service.group(ShardId::CATALOG)?;
        read(|| erasure_records::version(&group.shared, self.0))
    }
}

/// Starts to remove, from the files of one node, a shard's log before `index` and the rows deleted by then. Repeat the
/// request to poll.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PurgeFiles {
    pub shard: ShardId,
    pub index: u64,
}

/// The purges of one shard since the node started, by log index.
#[derive(Clone, Debug, Default)]
pub struct ShardPurge {
    pub requested: u64,
    pub completed: u64,
    pub activity: String,
}

pub type ShardPurges = BTreeMap<ShardId, ShardPurge>;

impl NodeRequest for PurgeFiles {
    type Response = PurgeStatus;

    async fn handle(self, service: &RequestService) -> Result<PurgeStatus, CallError> {
        if service.quarantine.is_some() {
            return Ok(PurgeStatus::Running("the node is quarantined; replace it".to_owned()));
        }
        let mut status = PurgeStatus::Done;
        service.purges.send_modify(|purges| {
            let purge = purges.entry(self.shard).or_default();
            if purge.completed < self.index {
                if purge.requested == purge.completed {
                    "queued".clone_into(&mut purge.activity);
                }
                purge.requested = purge.requested.max(self.index);
                status = PurgeStatus::Running(purge.activity.clone());
            }
        });
        Ok(status)
    }
}

fn call_error(shard: ShardId, error: ProposeError) -> CallError {
    match error {
        ProposeError::Rejected { leader } => CallError::NotLeader { shard, leader },
        ProposeError::Unknown => CallError::Unknown,
    }
}
