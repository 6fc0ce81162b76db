//! Requests about replicas: digest comparison, membership changes and recovery of lost state.

use std::time::Duration;

use actors::id::{NodeId, ShardId};
use actors::ports::CallError;
use serde::{Deserialize, Serialize};

use super::protocol::RequestRejection;
use super::{NodeRequest, RequestService};
use crate::api::ReplicaStateDigest;
use crate::raft::group::{seeded, ProposeError};
use crate::raft::machine::{DigestStatus, RaftPosition};
use crate::raft::membership::{GroupMembership, MembershipStep, StepError};

/// How long a replica waits for a digest's index to be applied, and for the hashing.
const DIGEST_WAIT: Duration = Duration::from_secs(60);

/// Writes a digest marker and returns its index.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MarkDigest {
    pub shard: ShardId,
}

impl NodeRequest for MarkDigest {
    type Response = u64;

    async fn handle(self, service: &RequestService) -> Result<u64, CallError> {
        let shard = self.shard;
        match service.group(shard)?.digest_marker().await {
            Ok(committed) => Ok(committed.at.index),
            Err(ProposeError::Rejected { leader }) => Err(CallError::NotLeader { shard, leader }),
            Err(ProposeError::Unknown) => Err(CallError::Unknown),
        }
    }
}

/// This replica's digest at an index.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GetDigest {
    pub shard: ShardId,
    pub index: u64,
}

impl NodeRequest for GetDigest {
    type Response = ReplicaStateDigest;

    async fn handle(self, service: &RequestService) -> Result<ReplicaStateDigest, CallError> {
        let wait = tokio::time::timeout(DIGEST_WAIT, self.digest(service));
        let digest = wait
            .await
            .unwrap_or(Err("the replica did not reach the index in time".into()));
        let error = digest.as_ref().err().cloned();
        Ok(ReplicaStateDigest {
            node: service.router.node,
            applied: digest.is_ok().then_some(self.index),
            digest: digest.ok(),
            error,
        })
    }
}

impl GetDigest {
    async fn digest(&self, service: &RequestService) -> Result<String, String> {
        let group = service.group(self.shard);
        let group = group.map_err(|_| "this node has no replica of the shard")?;
        loop {
            let applied = group.applied_index();
            match group.shared.digest_at(self.index) {
                Some(DigestStatus::Done(digest)) => return Ok(digest),
                Some(DigestStatus::Failed(reason)) => return Err(reason),
                None if applied >= self.index => return Err("no digest is stored for this index".into()),
                Some(DigestStatus::Pending) | None => tokio::time::sleep(Duration::from_millis(10)).await,
            }
        }
    }
}

/// Streams the shard's state to `to`, which has lost its own and needs at least the given index. Responds when the
/// transfer starts; only the receiver observes its completion.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SendState {
    pub shard: ShardId,
    pub to: NodeId,
    pub at_least: u64,
}

impl NodeRequest for SendState {
    type Response = ();

    async fn handle(self, service: &RequestService) -> Result<(), CallError> {
        let Self { shard, to, at_least } = self;
        let group = service.group(shard)?;
        if group.applied_index() < at_least {
            return Err(CallError::NotLeader { shard, leader: None });
        }
        let Ok(permit) = service.snapshot_permits.clone().try_acquire_owned() else {
            let what = "snapshot transfers".into();
            return Err(CallError::Overloaded { what });
        };
        tracing::info!(%shard, to, "sending state to a replica that lost its own");
        tokio::spawn(seeded(to, async move {
            let _permit = permit;
            match group.send_state(to).await {
                Ok(()) => tracing::info!(%shard, to, "state sent"),
                Err(error) => tracing::warn!(%shard, to, %error, "failed to send state"),
            }
        }));
        Ok(())
    }
}

/// Returns the entries that `node` has acknowledged as durable in the groups that this node leads.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ListAckedEntries {
    pub node: NodeId,
}

/// An entry that a replica has acknowledged to the leader of `term`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AckedEntry {
    pub shard: ShardId,
    pub term: u64,
    pub at: RaftPosition,
}

impl NodeRequest for ListAckedEntries {
    type Response = Vec<AckedEntry>;

    async fn handle(self, service: &RequestService) -> Result<Vec<AckedEntry>, CallError> {
        let acked = service.groups().into_iter().filter_map(|group| {
            let (term, at) = group.acked_by(self.node)?;
            Some(AckedEntry {
                shard: group.shard,
                term,
                at,
            })
        });
        Ok(acked.collect())
    }
}

/// Returns the memberships of the groups that this node leads.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ListMemberships;

impl NodeRequest for ListMemberships {
    type Response = Vec<GroupMembership>;

    async fn handle(self, service: &RequestService) -> Result<Vec<GroupMembership>, CallError> {
        let groups = service.groups().into_iter();
        Ok(groups.filter_map(|group| group.membership()).collect())
    }
}

/// Applies one membership change to a group that this node leads, provided its membership is still the one at `from`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ApplyMembershipStep {
    pub shard: ShardId,
    pub from: RaftPosition,
    pub step: MembershipStep,
}

impl NodeRequest for ApplyMembershipStep {
    type Response = Result<(), RequestRejection>;

    async fn handle(self, service: &RequestService) -> Result<Self::Response, CallError> {
        let Self { shard, from, step } = self;
        match service.group(shard)?.change_membership(from, step).await {
            Ok(()) => Ok(Ok(())),
            Err(StepError::NotLeader { leader }) => Err(CallError::NotLeader { shard, leader }),
            Err(StepError::Refused(reason)) => Ok(Err(RequestRejection(reason))),
        }
    }
}
