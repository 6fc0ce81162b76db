//! Implements openraft's network interface on the node's peer transport.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use actors::id::{NodeId, ShardId};
use actors::wire::codec;
use bytes::Bytes;
use futures::Stream;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::v2::RaftNetworkV2;
use openraft::network::{RPCOption, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use openraft::type_config::alias::SnapshotOf;
use openraft::OptionalSend;
use serde::de::DeserializeOwned;
use serde::Serialize;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use super::append;
use super::catch_up::{CatchUpLimits, PeerCatchUp};
use super::election::ElectionState;
use super::leader_liveness::allowance;
use super::machine::GroupShared;
use super::purge::LogHolds;
use super::quiescence::Quiescence;
use super::rpc::{self, WireAppendResponse, WireVoteRequest};
use super::snapshot::{describe, RaftSnapshotPayload, SnapshotSender, TransferError};
use super::types::{RaftVote, TypeConfig};
use crate::transport::{SendError, TrafficClass, Transport};

/// Added to the timeout of a vote request. The voter completes its current log write and syncs the vote before it
/// responds, so on a slow disk every election would otherwise time out.
const VOTE_SYNC_ALLOWANCE: Duration = Duration::from_millis(1_500);

/// Creates the connections of one group.
pub struct GroupNetworkFactory {
    pub(super) quiescence: Arc<Quiescence>,
    pub(super) election: Arc<ElectionState>,
    pub(super) holds: Arc<LogHolds>,
    pub catch_up: Arc<CatchUpLimits>,
    pub transport: Transport,
    pub shared: Arc<GroupShared>,
}

impl GroupNetworkFactory {
    fn link(&self, target: NodeId, class: TrafficClass) -> GroupLink {
        GroupLink {
            quiescence: self.quiescence.clone(),
            election: self.election.clone(),
            transport: self.transport.clone(),
            shared: self.shared.clone(),
            holds: self.holds.clone(),
            catch_up: self.catch_up.clone(),
            peer: self.catch_up.peer(target),
            snapshot_slot: None,
            target,
            class,
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for GroupNetworkFactory {
    type Network = GroupLink;

    async fn new_client(&mut self, target: NodeId, _node: &()) -> GroupLink {
        self.link(target, TrafficClass::Append)
    }

    async fn new_heartbeat_client(&mut self, target: NodeId, _node: &()) -> GroupLink {
        self.link(target, TrafficClass::Control)
    }

    async fn new_snapshot_client(&mut self, target: NodeId, _node: &()) -> GroupLink {
        self.link(target, TrafficClass::Snapshot)
    }
}

/// A group's connection to one replica. `class` is the traffic class of its appends.
pub struct GroupLink {
    quiescence: Arc<Quiescence>,
    election: Arc<ElectionState>,
    transport: Transport,
    shared: Arc<GroupShared>,
    holds: Arc<LogHolds>,
    catch_up: Arc<CatchUpLimits>,
    peer: PeerCatchUp,
    /// Reserved for the next attempt to send a snapshot.
    snapshot_slot: Option<OwnedSemaphorePermit>,
    target: NodeId,
    class: TrafficClass,
}

/// Maximum delay of a commit notification when a reader is waiting for it.
const COMMIT_LINGER: Duration = Duration::from_millis(10);

impl GroupLink {
    /// How long a commit notification waits to be combined with new entries. Always short for the catalog, which every
    /// node acts on immediately.
    pub(super) fn commit_linger(&self) -> Duration {
        if self.has_no_readers() {
            // A new reader waits for up to two intervals.
            self.quiescence.timing.node_interval() * 3 / 2
        } else {
            COMMIT_LINGER
        }
    }

    pub(super) fn has_no_readers(&self) -> bool {
        self.shared.shard != ShardId::CATALOG && self.quiescence.has_no_readers(self.target)
    }

    fn is_connected(&self) -> bool {
        self.transport.boot_of(self.target).is_some()
    }

    async fn wait_for_snapshot_slot(&self) -> Option<OwnedSemaphorePermit> {
        while !self.is_connected() {
            crate::aligned_tick::sleep(self.quiescence.timing.node_interval()).await;
        }
        // A node needs the catalog before it can receive any shard.
        match self.shared.shard {
            ShardId::CATALOG => None,
            _ => self.peer.snapshots.clone().acquire_owned().await.ok(),
        }
    }

    async fn send(
        &self,
        class: TrafficClass,
        kind: u8,
        body: Bytes,
        ttl: Duration,
    ) -> Result<Bytes, RPCError<TypeConfig>> {
        let ttl = ttl + allowance(self.transport.round_trip(self.target));
        self.transport
            .request(self.target, class, kind, body, ttl)
            .await
            .map_err(|e| match e {
                SendError::NotSent(_) => RPCError::Unreachable(Unreachable::new(&e)),
                SendError::NoResponse(_) => RPCError::Network(NetworkError::new(&e)),
            })
    }

    async fn control<Q: Serialize, A: DeserializeOwned>(
        &self,
        kind: u8,
        request: &Q,
        ttl: Duration,
    ) -> Result<A, RPCError<TypeConfig>> {
        let body = rpc::envelope(self.shared.shard, &codec::encode(request));
        let response = self.send(TrafficClass::Control, kind, body, ttl).await?;
        codec::decode(&response).map_err(|e| RPCError::Network(NetworkError::new(&e)))
    }
}

impl RaftNetworkV2<TypeConfig> for GroupLink {
    type SnapshotData = RaftSnapshotPayload;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        let body = rpc::encode_append(self.shared.shard, &rpc);
        // An append without entries is a heartbeat and must not queue behind other appends.
        let class = if rpc.entries.is_empty() {
            TrafficClass::Control
        } else {
            self.class
        };
        // No commit waits for entries that are committed already.
        let is_catch_up = !rpc.entries.is_empty() && rpc.last_log_id() <= rpc.leader_commit;
        if is_catch_up
            && self
                .holds
                .blocks_purge(rpc.prev_log_id.map_or(0, |id| id.index), Instant::now())
        {
            return Err(RPCError::Network(NetworkError::new(&std::io::Error::other(
                "the entries are being purged",
            ))));
        }
        let _window = if is_catch_up {
            Some(self.peer.reserve(body.len()).await)
        } else {
            None
        };
        // Allow extra time, because the follower may be waiting for its disk.
        let ttl = if rpc.entries.is_empty() {
            self.quiescence.timing.election_min
        } else {
            // Large entries, such as tables, must also get through slow links.
            option.hard_ttl().max(APPEND_DEADLINE) + self.peer.transmit_time_max(body.len())
        };
        let response = self.send(class, rpc::KIND_APPEND, body, ttl).await?;
        let response = codec::decode::<WireAppendResponse>(&response).ok();
        let invalid = || RPCError::Network(NetworkError::new(&std::io::Error::other("invalid append response")));
        response
            .and_then(|response| response.into_result(&rpc))
            .ok_or_else(invalid)
    }

    fn stream_append<'s, S>(&'s mut self, requests: S, option: RPCOption) -> append::AppendResponseStream<'s>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        // Otherwise every retry would read the entries from disk first.
        if !self.is_connected() {
            let error = Unreachable::new(&std::io::Error::from(std::io::ErrorKind::NotConnected));
            return Box::pin(async move { Err(RPCError::Unreachable(error)) });
        }
        append::stream(self, requests, option)
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let timeout = option.hard_ttl() + VOTE_SYNC_ALLOWANCE;
        self.election.timer().record_message(rpc.vote, Instant::now());
        self.control(rpc::KIND_VOTE, &WireVoteRequest::of(&rpc), timeout).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let mut response: VoteResponse<TypeConfig> = self
            .control(rpc::KIND_PRE_VOTE, &WireVoteRequest::of(&rpc), option.hard_ttl())
            .await?;
        response.vote_granted &= self
            .election
            .timer()
            .seeks_term(rpc.vote.leader_id.term, Instant::now());
        Ok(response)
    }

    async fn full_snapshot(
        &mut self,
        vote: RaftVote,
        snapshot: SnapshotOf<TypeConfig, RaftSnapshotPayload>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let slot = self
            .snapshot_slot
            .take()
            .or_else(|| self.peer.snapshots.clone().try_acquire_owned().ok());
        if !self.is_connected() || (slot.is_none() && self.shared.shard != ShardId::CATALOG) {
            // A waiting snapshot would pin files and the log. openraft takes a new one after the error.
            drop((snapshot, slot));
            self.snapshot_slot = tokio::select! {
                biased;
                closed = cancel => return Err(StreamingError::Closed(closed)),
                slot = self.wait_for_snapshot_slot() => slot,
            };
            let outdated = std::io::Error::other("the snapshot was queued, and is replaced by a current one");
            return Err(StreamingError::Network(NetworkError::new(&outdated)));
        }
        let sender = SnapshotSender {
            limits: &self.catch_up,
            holds: &self.holds,
            transport: &self.transport,
            shared: &self.shared,
            target: self.target,
        };
        let what = describe(self.shared.shard, self.target);
        tracing::info!(%what, index = snapshot.meta.last_log_id.map(|id| id.index), "sending");
        tokio::select! {
            biased;
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = send(&sender, vote, snapshot) => match sent {
                Ok(vote) => {
                    tracing::info!(%what, "installed");
                    Ok(SnapshotResponse::new(vote))
                }
                Err(error @ TransferError::Send(SendError::NotSent(_))) => {
                    Err(StreamingError::Unreachable(Unreachable::new(&error)))
                }
                Err(error) => {
                    tracing::warn!(%what, %error, "failed to install the snapshot; will retry");
                    Err(StreamingError::Network(NetworkError::new(&error)))
                }
            },
        }
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.control(rpc::KIND_TRANSFER, &req, option.hard_ttl()).await
    }
}

/// Delay before a rejected snapshot is sent again, since the cause is unlikely to clear quickly.
const REJECTED_RETRY_DELAY: Duration = Duration::from_secs(1);

async fn send(
    sender: &SnapshotSender<'_>,
    vote: RaftVote,
    snapshot: SnapshotOf<TypeConfig, RaftSnapshotPayload>,
) -> Result<RaftVote, TransferError> {
    let sent = sender.send(vote, snapshot).await;
    if let Err(TransferError::Refused(_)) = &sent {
        tokio::time::sleep(REJECTED_RETRY_DELAY).await;
    }
    sent
}

/// How long a follower may take to fsync an append before the leader sends it again.
const APPEND_DEADLINE: Duration = Duration::from_secs(2);
