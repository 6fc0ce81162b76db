//! A local replica of a Raft group, with openraft's types translated to plain ones.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;
use std::time::Duration;

use actors::id::{NodeId, ShardId};
use actors::wire::codec;
use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::Fatal as RaftFatal;
use openraft::{Config, Instant as _, LinearizerOption, RaftMetrics, ReadPolicy, ServerState, SnapshotPolicy};
use openraft_rt::deterministic_rng::DeterministicRng;
use tokio::time::Instant;

use super::catch_up::CatchUpLimits;
use super::election::ElectionState;
use super::election_timer::ElectionTimer;
use super::in_sync::ProgressMeter;
use super::leader_liveness::{allowance, HeartbeatTiming};
use super::log::GroupLog;
use super::machine::{GroupApplication, GroupMachine, GroupShared, RaftPosition, PAYLOAD_BARRIER, PAYLOAD_DIGEST};
use super::network::GroupNetworkFactory;
use super::purge::LogHolds;
use super::quiescence::Quiescence;
use super::quorum::LeadershipState;
use super::retire::{retired, RetiredReplica};
use super::rpc::{self, WireAppendResponse, WireVoteRequest};
use super::runtime::RaftRuntime;
use super::snapshot::{SnapshotReceiver, SnapshotSender, SnapshotTarget, TransferError};
use super::types::{
    term_of, ClientWriteError, CompletionCallback, EntryPayload, RaftEntry, RaftHandle, RaftPayload, RaftVote,
    TypeConfig, WriteResult,
};
use crate::storage::disk_space::HasSpace;
use crate::storage::LogStore;
use crate::transport::Transport;
use cluster_base::fatal::FatalError;

/// openraft's leader lease, which never expires in practice. A leader whose lease has expired rejects writes, which would
/// turn a slow majority into an outage (ADR 0110).
const LEASE: Duration = Duration::from_secs(20 * 365 * 24 * 3600);

/// Runs a task with its own seed for openraft's random number generator.
pub fn seeded<F: Future>(seed: u64, task: F) -> impl Future<Output = F::Output> {
    DeterministicRng::<RaftRuntime>::scope(seed, task)
}

/// A handle to the local replica of a Raft group.
#[derive(Clone)]
pub struct RaftGroup(Arc<RaftGroupInner>);

impl std::ops::Deref for RaftGroup {
    type Target = RaftGroupInner;

    fn deref(&self) -> &RaftGroupInner {
        &self.0
    }
}

/// The state shared by all handles of a replica.
pub struct RaftGroupInner {
    pub shard: ShardId,
    pub node: NodeId,
    pub shared: Arc<GroupShared>,
    pub(super) raft: RaftHandle,
    pub(super) log: GroupLog,
    pub(super) log_entries_retained: u64,
    pub receiver: SnapshotReceiver,
    pub(super) transport: Transport,
    pub(super) quiescence: Arc<Quiescence>,
    pub(super) election: Arc<ElectionState>,
    pub(super) leadership: LeadershipState,
    pub(super) progress: Arc<ProgressMeter>,
    is_shut_down: AtomicBool,
    /// The record of an earlier removal of this replica; see [`super::retire`].
    retired: Option<RetiredReplica>,
    /// Whether the log has caught up with the point at which it was removed, if it was.
    restored: AtomicBool,
    pub(super) holds: Arc<LogHolds>,
    catch_up: Arc<CatchUpLimits>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftRole {
    pub leader: Option<NodeId>,
    pub term: u64,
    /// This replica is the leader.
    pub leading: bool,
}

/// The reason a proposal has no committed position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProposeError {
    /// Never appended: nothing was committed.
    Rejected { leader: Option<NodeId> },
    /// Appended, then leadership was lost: it may commit.
    Unknown,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommitOutcome {
    pub at: RaftPosition,
    /// Indexes of items that had no effect and never will.
    pub mismatched: Vec<u32>,
    /// Indexes of items that caused their device to be quarantined.
    pub quarantined: Vec<u32>,
}

/// The replication progress of another replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ReplicationProgress {
    /// Lag in log entries.
    pub lag: u64,
    /// Whether it is known to have any entry.
    pub has_matched: bool,
}

/// A log entry without openraft's types.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlainLogEntry {
    pub index: u64,
    pub term: u64,
    /// `None` for openraft's internal entries.
    pub payload: Option<Bytes>,
}

pub type ProposeResult = Result<CommitOutcome, ProposeError>;

/// The settings that all groups of a node share.
pub struct RaftSettings {
    pub cluster_id: String,
    pub node_id: NodeId,
    pub timing: HeartbeatTiming,
    /// Log entries that a group retains below its flushed state.
    pub log_entries_retained: u64,
}

/// The dependencies for opening a replica.
pub struct RaftGroupDeps {
    pub shard: ShardId,
    pub log: Arc<dyn LogStore>,
    pub shared: Arc<GroupShared>,
    pub transport: Transport,
    pub app: Box<dyn GroupApplication>,
    /// Whether the disk has space to receive a snapshot.
    pub has_space: HasSpace,
    pub catch_up: Arc<CatchUpLimits>,
}

#[derive(Debug, thiserror::Error)]
pub enum GroupError {
    #[error("shard {shard}: {source}")]
    Disk { shard: ShardId, source: std::io::Error },
    #[error("shard {shard}: {reason}")]
    Raft { shard: ShardId, reason: String },
}

fn raft_config(config: &RaftSettings) -> Config {
    let ms = |d: Duration| u64::try_from(d.as_millis()).unwrap_or(u64::MAX);
    Config {
        cluster_name: config.cluster_id.clone(),
        heartbeat_interval: ms(config.timing.heartbeat),
        election_timeout_min: ms(config.timing.election_min),
        election_timeout_max: ms(LEASE),
        enable_elect: false,
        heartbeat_min_interval: Some(ms(config.timing.heartbeat) / 2),
        enable_pre_vote: Some(true),
        // Disabled: with probing, a leader whose responses are late would pause its heartbeats and turn a load spike
        // into an election. The leader balancer detects leaders without a quorum instead.
        quorum_loss_probe_interval: None,
        // The flusher triggers snapshots after each flush.
        snapshot_policy: SnapshotPolicy::Never,
        // Only explicit triggers purge the log.
        max_in_snapshot_log_to_keep: u64::MAX,
        install_snapshot_timeout: 10_000,
        // Followers fsync while the leader does.
        broadcast_submitted_on_append: Some(true),
        // Enabled by default, but unsafe here: a leader that restarts within its term may lack entries that it sent but
        // had not written, and would write different entries at the same (term, index).
        enable_leader_restore: Some(false),
        allow_log_reversion: Some(false),
        backoff: Some("20ms 40ms ...400ms".to_owned()),
        ..Config::default()
    }
}

impl RaftGroup {
    /// Recovers the replica from disk and starts it. Must be called on the thread for its tasks, inside [`seeded`].
    pub async fn open(config: &RaftSettings, parts: RaftGroupDeps) -> Result<Self, GroupError> {
        let shard = parts.shard;
        let disk = |source| GroupError::Disk { shard, source };
        let raft_error = |reason: String| GroupError::Raft { shard, reason };
        let retired = retired(&*parts.log, shard).map_err(disk)?;
        let log = GroupLog::open(shard, parts.log).map_err(disk)?;
        let log = log.reading_on(parts.catch_up.worker.clone());
        let restored = has_caught_up(&log, retired.as_ref());
        let settings = raft_config(config).validate().map_err(|e| raft_error(e.to_string()))?;
        let quiescence = Quiescence::new(config.timing);
        let vote = log.vote().unwrap_or(RaftVote::new(0, config.node_id));
        let election = Arc::new(ElectionState::new(ElectionTimer::new(
            quiescence.timing,
            vote,
            Instant::now(),
        )));
        let holds = Arc::<LogHolds>::default();
        let network = GroupNetworkFactory {
            holds: holds.clone(),
            catch_up: parts.catch_up.clone(),
            election: election.clone(),
            quiescence: quiescence.clone(),
            transport: parts.transport.clone(),
            shared: parts.shared.clone(),
        };
        let machine = GroupMachine::new(parts.shared.clone(), parts.app);
        parts.shared.halt.set_replaying(true);
        let raft = RaftHandle::new(config.node_id, Arc::new(settings), network, log.clone(), machine)
            .await
            .map_err(|e| raft_error(e.to_string()))?;
        parts.shared.halt.set_replaying(false);
        if parts.shared.halt.reason().is_some() {
            raft.shutdown().await.map_err(|e| raft_error(e.to_string()))?;
        }
        let receiver = SnapshotReceiver::new(parts.shared.clone(), parts.has_space);
        Ok(Self(Arc::new(RaftGroupInner {
            shard,
            node: config.node_id,
            shared: parts.shared,
            raft,
            log,
            receiver,
            transport: parts.transport,
            quiescence,
            election,
            leadership: LeadershipState::default(),
            progress: Arc::default(),
            is_shut_down: AtomicBool::new(false),
            retired,
            restored: AtomicBool::new(restored),
            log_entries_retained: config.log_entries_retained,
            holds,
            catch_up: parts.catch_up,
        })))
    }

    /// Writes the first membership of an empty replica. A no-op if it has one or was removed earlier.
    pub async fn initialize(&self, voters: &BTreeSet<NodeId>) {
        if self.retired.is_some() {
            return;
        }
        let members: BTreeMap<NodeId, ()> = voters.iter().map(|id| (*id, ())).collect();
        if let Err(error) = self.raft.initialize(members).await {
            tracing::debug!(shard = %self.shard, %error, "failed to initialise the Raft group");
        }
    }

    pub async fn is_initialized(&self) -> bool {
        if self.retired.is_some() {
            return true;
        }
        self.raft.is_initialized().await.unwrap_or(true)
    }

    /// Proposes a payload, whose first byte is its kind (see [`super::machine`]). `done` is called exactly once, in
    /// proposal order.
    pub async fn propose(&self, payload: Bytes, done: impl FnOnce(ProposeResult) + Send + 'static) {
        // A stopping Raft core drops pending responders.
        let done = with_drop_guard(done);
        let open = self.quiescence.track_operation();
        if self.is_shut_down.load(Ordering::Relaxed) || self.is_halted() || self.lacks_quorum() {
            return done(Err(ProposeError::Rejected { leader: None }));
        }
        let (progress, catch_up, proposed_at) = (self.progress.clone(), self.catch_up.clone(), Instant::now());
        let responder = CompletionCallback::new(move |result: WriteResult| {
            drop(open);
            if result.is_ok() {
                let latency = proposed_at.elapsed();
                progress.record_commit(latency);
                catch_up.record_commit(latency, proposed_at + latency);
            }
            done(translate(result));
        });
        if let Err(error) = self.raft.client_write_ff(RaftPayload(payload), Some(responder)).await {
            tracing::warn!(shard = %self.shard, %error, "proposal failed: the Raft group has stopped");
        }
    }

    /// Like [`Self::propose`], but returns the result.
    pub async fn propose_and_wait(&self, payload: Bytes) -> ProposeResult {
        let (tx, rx) = tokio::sync::oneshot::channel();
        self.propose(payload, move |result| {
            let _ = tx.send(result);
        })
        .await;
        rx.await.unwrap_or(Err(ProposeError::Unknown))
    }

    /// Commits and applies an empty entry, after which all earlier proposals have completed.
    pub async fn barrier(&self) -> ProposeResult {
        self.propose_and_wait(Bytes::from_static(&[PAYLOAD_BARRIER])).await
    }

    /// Makes every replica compute a digest at the returned position.
    pub async fn digest_marker(&self) -> ProposeResult {
        self.propose_and_wait(Bytes::from_static(&[PAYLOAD_DIGEST])).await
    }

    /// Confirms leadership and waits until all entries committed before the call are applied.
    ///
    /// # Errors
    /// Returns the current leader, if known.
    pub async fn read_index(&self) -> Result<(), Option<NodeId>> {
        #[cfg(feature = "planted")]
        if actors::planted::is(actors::planted::Planted::StaleRead) && self.role().leading {
            return Ok(());
        }
        let _open = self.quiescence.track_operation();
        match self.raft.ensure_linearizable(self.read_index_option()).await {
            Ok(_) => Ok(()),
            Err(error) => Err(error.forward_to_leader().and_then(|f| f.leader_id)),
        }
    }

    /// A read index waits for the heartbeat in flight and then for its own.
    fn read_index_option(&self) -> LinearizerOption {
        let timeout = self.quiescence.timing.election_max + allowance(self.transport.round_trip_max());
        LinearizerOption::from(ReadPolicy::ReadIndex).with_wait_timeout(timeout)
    }

    pub fn role(&self) -> RaftRole {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let leader = metrics.current_leader.filter(|_| !self.is_halted());
        RaftRole {
            leader,
            term: metrics.vote.leader_id.term,
            leading: metrics.state == ServerState::Leader && leader == Some(self.node),
        }
    }

    /// Whether this replica has all entries that it had before it was removed.
    ///
    /// Until then, its log may end in an old membership. If that contains only this node, it could elect itself and
    /// commit conflicting entries.
    pub fn is_restored(&self) -> bool {
        if !self.restored.load(Ordering::Relaxed) && has_caught_up(&self.log, self.retired.as_ref()) {
            self.restored.store(true, Ordering::Relaxed);
        }
        self.restored.load(Ordering::Relaxed)
    }

    /// Calls `each` with the role now and after every change, until the group stops or `each`
    /// returns `false`.
    pub async fn follow_role(&self, mut each: impl FnMut(RaftRole) -> bool) {
        let mut metrics = self.raft.server_metrics();
        let mut last = None;
        loop {
            let role = self.role();
            if last.as_ref() != Some(&role) {
                if !each(role.clone()) {
                    return;
                }
                last = Some(role);
            }
            if metrics.changed().await.is_err() {
                if self.is_halted() {
                    each(self.role());
                }
                return;
            }
        }
    }

    /// Evicts cached log entries that have not been used since the previous call.
    pub fn evict_log_cache(&self) {
        self.log.evict_unused();
    }

    pub fn voters(&self) -> Vec<NodeId> {
        self.raft
            .metrics()
            .borrow_watched()
            .membership_config
            .voter_ids()
            .collect()
    }

    pub fn learners(&self) -> Vec<NodeId> {
        self.raft
            .metrics()
            .borrow_watched()
            .membership_config
            .membership()
            .non_write_voter_ids()
            .collect()
    }

    pub fn committed_index(&self) -> u64 {
        self.raft
            .metrics()
            .borrow_watched()
            .cluster_committed
            .map_or(0, |id| id.index)
    }

    pub fn applied_index(&self) -> u64 {
        self.shared.with_meta(super::machine::GroupMeta::applied_index)
    }

    /// The lag of each other replica in entries. Empty unless this replica leads.
    pub fn lag(&self) -> BTreeMap<NodeId, u64> {
        let progress = self.progress_in(&self.raft.metrics().borrow_watched());
        let progress = progress.into_iter();
        progress.map(|(id, progress)| (id, progress.lag)).collect()
    }

    /// Computes replication progress from already borrowed metrics. Borrowing them again could deadlock with a waiting
    /// writer.
    pub(super) fn progress_in(&self, metrics: &RaftMetrics<TypeConfig>) -> BTreeMap<NodeId, ReplicationProgress> {
        let last = metrics.last_log_index.unwrap_or(0);
        let others = metrics.replication.iter().flatten().filter(|(id, _)| **id != self.node);
        let progress = others.map(|(id, matched)| {
            let progress = ReplicationProgress {
                lag: last.saturating_sub(matched.map_or(0, |matched| matched.index)),
                has_matched: matched.is_some(),
            };
            (*id, progress)
        });
        progress.collect()
    }

    /// The payload of a log entry, unless it has been purged.
    pub fn payload_at(&self, index: u64) -> Option<Bytes> {
        self.log.payload_at(index)
    }

    /// The retained entries in `from..to`; see [`GroupLog::entries`].
    pub fn log_entries(&self, from: u64, to: u64, bytes_max: usize) -> std::io::Result<Vec<PlainLogEntry>> {
        let entries = self.log.entries(from, to, bytes_max)?;
        let logged = |entry: RaftEntry| PlainLogEntry {
            index: entry.log_id.index,
            term: term_of(&entry.log_id),
            payload: match entry.payload {
                EntryPayload::Normal(payload) => Some(payload.0),
                _ => None,
            },
        };
        Ok(entries.into_iter().map(logged).collect())
    }

    /// Waits until the applied index exceeds `index`. Never returns if the group has stopped.
    pub async fn applied_beyond(&self, index: u64) {
        let mut metrics = self.raft.data_metrics();
        // openraft updates its metrics after the state machine has published the applied index.
        while self.applied_index() <= index {
            if metrics.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// Whether the replica has stopped at an undecodable entry. Unlike other failures, that does not stop the process.
    pub fn is_halted(&self) -> bool {
        self.shared.halt.reason().is_some()
    }

    /// The error that stopped the group, if any.
    pub fn failure(&self) -> Option<String> {
        if let Some(reason) = self.shared.halt.reason() {
            return Some(format!("halted: {reason}"));
        }
        self.raft
            .metrics()
            .borrow_watched()
            .running_state
            .as_ref()
            .err()
            .map(ToString::to_string)
    }

    /// The fatal error for a stopped group. Storage errors are only available as text here.
    pub fn fatal_error(&self, what: &str) -> FatalError {
        let metrics = self.raft.metrics();
        let running = metrics.borrow_watched().running_state.clone();
        match running {
            Err(RaftFatal::StorageError(error)) => {
                FatalError::from_error(what, &std::io::Error::other(error.to_string()))
            }
            Err(other) => FatalError::transient(format!("{what}: {other}")),
            Ok(()) => FatalError::transient(what),
        }
    }

    /// Handles a peer's message. Returns `None` if it is invalid or the group has stopped.
    pub async fn serve(&self, from: NodeId, kind: u8, body: Bytes) -> Option<Bytes> {
        let answer = match kind {
            _ if self.is_halted() => return None,
            rpc::KIND_APPEND => {
                let request = rpc::decode_append(body)?;
                self.election.timer().record_message(request.vote, Instant::now());
                codec::encode(&WireAppendResponse::of(&self.raft.append_entries(request).await.ok()?))
            }
            rpc::KIND_VOTE | rpc::KIND_PRE_VOTE => {
                let request = self.decode_vote_request(&body)?;
                codec::encode(&Box::pin(self.answer_candidate(request, kind == rpc::KIND_PRE_VOTE)).await?)
            }
            rpc::KIND_TRANSFER if self.is_restored() => {
                let request = codec::decode(&body).ok()?;
                codec::encode(&self.raft.handle_transfer_leader(request).await.ok()?)
            }
            // Boxed, so that it does not enlarge the future of every append.
            kind if rpc::is_snapshot(kind) => return Box::pin(self.receive_snapshot(from, kind, body)).await,
            _ => return None,
        };
        Some(Bytes::from(answer))
    }

    async fn receive_snapshot(&self, from: NodeId, kind: u8, body: Bytes) -> Option<Bytes> {
        if kind == rpc::KIND_SNAPSHOT_END {
            let reply = self
                .receiver
                .install(SnapshotTarget::Raft(&self.raft), from, body)
                .await;
            self.catch_up.finish_incoming(self.shard);
            return Some(reply);
        }
        if !(self.receiver.has_space)() {
            self.catch_up.record_low_space();
        }
        if !self
            .catch_up
            .admit_incoming(self.shard, kind == rpc::KIND_SNAPSHOT_BEGIN)
        {
            return Some(SnapshotReceiver::busy());
        }
        // Chunks are pipelined, so they must be queued before the first await to stay in order.
        let group = self.clone();
        let reply = self
            .catch_up
            .worker
            .call(move || group.receiver.store(from, kind, body))
            .await;
        if !self.receiver.is_receiving() {
            // The retries of a shard that does not fit must not keep the others waiting.
            self.catch_up.finish_incoming(self.shard);
        }
        self.receiver.wait_for_store().await;
        reply.ok()
    }

    /// Streams this replica's state to a node that is rebuilding its replica.
    ///
    /// # Errors
    /// Fails if the state cannot be read or is rejected. The receiver is unchanged then.
    pub async fn send_state(&self, to: NodeId) -> Result<(), TransferError> {
        let snapshot = self.shared.snapshot()?;
        let snapshot = snapshot.ok_or_else(|| TransferError::Refused("this replica has no state to send".into()))?;
        let vote = self.raft.metrics().borrow_watched().vote;
        let sender = SnapshotSender {
            transport: &self.transport,
            shared: &self.shared,
            limits: &self.catch_up,
            holds: &self.holds,
            target: to,
        };
        sender.send(vote, snapshot).await.map(|_| ())
    }

    /// This leader's term and the last entry that `node` has acknowledged as durable. `None` unless this replica leads.
    pub fn acked_by(&self, node: NodeId) -> Option<(u64, RaftPosition)> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let matched = (*metrics.replication.as_ref()?.get(&node)?)?;
        let at = RaftPosition {
            term: term_of(&matched),
            index: matched.index,
        };
        Some((metrics.vote.leader_id.term, at))
    }

    /// Whether `node` has responded to this leader within `age`, plus the round-trip allowance, and is still connected.
    pub fn has_contact_with(&self, node: NodeId, age: Duration) -> bool {
        if self.transport.boot_of(node).is_none() {
            return false;
        }
        let age = age + allowance(self.transport.round_trip(node));
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let last_contact = metrics
            .heartbeat
            .as_ref()
            .and_then(|contacts| contacts.get(&node)?.as_ref().map(|at| at.elapsed()));
        let has_node_heartbeat = || {
            metrics.state == ServerState::Leader && self.quiescence.has_contact_with(metrics.current_term, node, age)
        };
        last_contact.is_some_and(|elapsed| elapsed <= age) || has_node_heartbeat()
    }

    /// Decodes a vote request. Returns `None` if the candidate lacks entries that this replica had before it was
    /// removed.
    fn decode_vote_request(&self, body: &[u8]) -> Option<WireVoteRequest> {
        let request: WireVoteRequest = codec::decode(body).ok()?;
        let floor = self.retired.as_ref().and_then(|retired| retired.floor);
        (request.last_log_id >= floor).then_some(request)
    }

    pub(super) fn has_stopped(&self) -> bool {
        self.is_shut_down.load(Ordering::Relaxed)
            || self.is_halted()
            || self.raft.metrics().borrow_watched().running_state.is_err()
    }

    pub async fn shutdown(&self) {
        self.is_shut_down.store(true, Ordering::Relaxed);
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(shard = %self.shard, %error, "group did not stop cleanly");
        }
    }
}

/// A read error counts as `false`, because a replica with an unreadable log must not lead.
fn has_caught_up(log: &GroupLog, retired: Option<&RetiredReplica>) -> bool {
    let floor = retired.and_then(|retired| retired.floor);
    floor.is_none() || log.last_id().is_ok_and(|last| last >= floor)
}

fn translate(result: WriteResult) -> ProposeResult {
    match result {
        Ok(done) => Ok(CommitOutcome {
            at: RaftPosition {
                term: term_of(&done.log_id),
                index: done.log_id.index,
            },
            mismatched: done.data.mismatched,
            quarantined: done.data.quarantined,
        }),
        Err(ClientWriteError::ForwardToLeader(forward)) => Err(ProposeError::Rejected {
            leader: forward.leader_id,
        }),
        Err(_) => Err(ProposeError::Unknown),
    }
}

/// Wraps `done` so that it is called with `Unknown` if it is dropped without being called.
pub fn with_drop_guard(
    done: impl FnOnce(ProposeResult) + Send + 'static,
) -> impl FnOnce(ProposeResult) + Send + 'static {
    let done = CompletionGuard(Some(done));
    move |result| done.call(result)
}

/// Calls its closure exactly once: with `Unknown` if it is dropped.
struct CompletionGuard<F: FnOnce(ProposeResult)>(Option<F>);

impl<F: FnOnce(ProposeResult)> CompletionGuard<F> {
    fn call(mut self, result: ProposeResult) {
        if let Some(done) = self.0.take() {
            done(result);
        }
    }
}

impl<F: FnOnce(ProposeResult)> Drop for CompletionGuard<F> {
    fn drop(&mut self) {
        if let Some(done) = self.0.take() {
            done(Err(ProposeError::Unknown));
        }
    }
}
