//! One replica of one group, with openraft's types translated to plain ones.
//!
//! All tasks of a group run on the arbiter that opens it. That is more than a habit: on several threads this
//! version of openraft could lose what is committed (ADR 0003).

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use actors::device::JobId;
use actors::id::{NodeId, ShardId, TenantId};
use actors::wire::codec;
use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{Fatal as RaftFatal, ForwardReason};
use openraft::raft::{TransferLeaderRequest, VoteRequest};
use openraft::Instant as _;
use openraft::{Config, LinearizerOption, RaftMetrics, ReadPolicy, ServerState, SnapshotPolicy};
use openraft_rt::deterministic_rng::DeterministicRng;
use serde::Serialize;

use super::leader_liveness::HeartbeatTiming;
use super::log::GroupLog;
use super::machine::{
    GroupApplication, GroupMachine, GroupShared, RaftPosition, PAYLOAD_BARRIER, PAYLOAD_DELETE_JOB, PAYLOAD_DIGEST,
    PAYLOAD_FEED,
};
use super::network::GroupNetworkFactory;
use super::quiescence::Quiescence;
use super::retire::{retired, RetiredReplica};
use super::rpc;
use super::runtime::{allowance, RaftRuntime};
use super::snapshot::{SnapshotReceiver, SnapshotSender, SnapshotTarget, TransferError};
use super::types::{
    term_of, ClientWriteError, CompletionCallback, EntryPayload, RaftEntry, RaftHandle, RaftPayload, TypeConfig,
    WriteResult,
};
use crate::config::ClusterConfig;
use crate::fatal::FatalError;
use crate::storage::disk_space::HasSpace;
use crate::storage::reserve::DiskLevel;
use crate::storage::LogStore;
use crate::transport::Transport;

/// Log entries kept below a snapshot for followers that are a little behind.
const LOG_ENTRIES_TO_KEEP: u64 = 500;
/// The same in bytes, while nobody is known to need more. Under load an entry holds hundreds of
/// messages, and 500 of them in each group are half a gigabyte.
const LOG_BYTES_TO_KEEP: usize = 2 * 1024 * 1024;

/// Somebody who follows the log and has not read for so long is not waited for.
const LOG_READER_TIMEOUT: Duration = Duration::from_secs(10);

/// Log entries kept above that for a learner that is being copied to; beyond, it is sent the rows
/// again.
const LOG_HELD_MAX: u64 = 100_000;

/// Runs a task with a seed of its own for openraft's randomness.
pub fn seeded<F: Future>(seed: u64, task: F) -> impl Future<Output = F::Output> {
    DeterministicRng::<RaftRuntime>::scope(seed, task)
}

/// One replica of one group.
#[derive(Clone)]
pub struct RaftGroup(Arc<RaftGroupInner>);

impl std::ops::Deref for RaftGroup {
    type Target = RaftGroupInner;

    fn deref(&self) -> &RaftGroupInner {
        &self.0
    }
}

/// What all handles of a replica share.
pub struct RaftGroupInner {
    pub shard: ShardId,
    pub node: NodeId,
    pub shared: Arc<GroupShared>,
    pub(super) raft: RaftHandle,
    log: GroupLog,
    receiver: SnapshotReceiver,
    pub(super) transport: Transport,
    pub(super) quiescence: Arc<Quiescence>,
    /// What this node once gave back of this group; see [`super::retire`].
    retired: Option<RetiredReplica>,
    /// It is known to have all of that again, if there is any.
    restored: AtomicBool,
    /// How far somebody has read who wants all of the log, and when.
    log_reader: Mutex<Option<(u64, tokio::time::Instant)>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftRole {
    pub leader: Option<NodeId>,
    pub term: u64,
    /// This replica is the leader.
    pub leading: bool,
}

/// Why a proposal has no position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProposeError {
    /// Never appended: nothing was committed.
    Rejected { leader: Option<NodeId> },
    /// Never appended: this leader has not heard from a quorum lately. It may be proposed again.
    LeaseExpired,
    /// Appended, then leadership was lost: it may commit.
    Unknown,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommitOutcome {
    pub at: RaftPosition,
    /// Items that changed nothing, and never will.
    pub mismatched: Vec<u32>,
    /// Items whose device was quarantined by them.
    pub quarantined: Vec<u32>,
}

/// How far another replica is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ReplicationProgress {
    /// Entries it is behind.
    pub lag: u64,
    /// It is known to have something.
    pub has_matched: bool,
}

/// An entry of the log, without openraft's types.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlainLogEntry {
    pub index: u64,
    pub term: u64,
    /// `None` for what is openraft's own.
    pub payload: Option<Bytes>,
}

pub type ProposeResult = Result<CommitOutcome, ProposeError>;

/// What it takes to open a replica.
pub struct RaftGroupDeps {
    pub shard: ShardId,
    pub log: Arc<dyn LogStore>,
    pub shared: Arc<GroupShared>,
    pub transport: Transport,
    pub app: Box<dyn GroupApplication>,
    /// Whether the disk has room for another's state.
    pub has_space: HasSpace,
}

#[derive(Debug, thiserror::Error)]
pub enum GroupError {
    #[error("shard {shard}: {source}")]
    Disk { shard: ShardId, source: std::io::Error },
    #[error("shard {shard}: {reason}")]
    Raft { shard: ShardId, reason: String },
}

fn raft_config(config: &ClusterConfig) -> Config {
    let ms = |d: Duration| u64::try_from(d.as_millis()).unwrap_or(u64::MAX);
    let election_max = ms(config.election_max);
    Config {
        cluster_name: config.cluster_id.clone(),
        heartbeat_interval: ms(config.heartbeat),
        election_timeout_min: ms(config.election_min),
        election_timeout_max: election_max,
        heartbeat_min_interval: Some(ms(config.heartbeat) / 2),
        enable_pre_vote: Some(true),
        // A leader that hears late from its followers goes on with its heartbeats. With probing it
        // would fall silent for a while, and a moment of too much load would become an election.
        // What probing is for, a leader that is heard and does not hear a majority, the leader balancer looks for.
        quorum_loss_probe_interval: None,
        // Our own scheduler decides, after a flush.
        snapshot_policy: SnapshotPolicy::Never,
        #[cfg(not(feature = "planted"))]
        max_in_snapshot_log_to_keep: LOG_ENTRIES_TO_KEEP,
        #[cfg(feature = "planted")]
        max_in_snapshot_log_to_keep: match actors::planted::is(actors::planted::Planted::PurgeTooFar) {
            true => 0,
            false => LOG_ENTRIES_TO_KEEP,
        },
        purge_batch_size: 64,
        install_snapshot_timeout: 10_000,
        // Followers fsync while the leader does.
        broadcast_submitted_on_append: Some(true),
        // On by default. A leader that restarts within its term may lack what it had sent but not
        // written itself, and would put other entries at the same (term, index).
        enable_leader_restore: Some(false),
        allow_log_reversion: Some(false),
        backoff: "20ms 40ms ...400ms".to_owned(),
        ..Config::default()
    }
}

impl RaftGroup {
    /// Recovers the replica from disk and starts it. Must run where its tasks shall run, inside
    /// [`seeded`].
    ///
    /// # Errors
    /// The disk failed or holds damaged bytes.
    pub async fn open(config: &ClusterConfig, parts: RaftGroupDeps) -> Result<Self, GroupError> {
        let shard = parts.shard;
        let disk = |source| GroupError::Disk { shard, source };
        let raft_error = |reason: String| GroupError::Raft { shard, reason };
        let retired = retired(&*parts.log, shard).map_err(disk)?;
        let log = GroupLog::open(shard, parts.log).map_err(disk)?;
        let restored = has_caught_up(&log, retired.as_ref());
        let settings = Config {
            enable_elect: restored,
            ..raft_config(config)
        };
        let settings = settings.validate().map_err(|e| raft_error(e.to_string()))?;
        let quiescence = Quiescence::new(HeartbeatTiming::from_config(config));
        let network = GroupNetworkFactory {
            quiescence: quiescence.clone(),
            transport: parts.transport.clone(),
            shared: parts.shared.clone(),
        };
        let machine = GroupMachine::new(parts.shared.clone(), parts.app);
        let raft = RaftHandle::new(config.node_id, Arc::new(settings), network, log.clone(), machine)
            .await
            .map_err(|e| raft_error(e.to_string()))?;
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
            retired,
            restored: AtomicBool::new(restored),
            log_reader: Mutex::default(),
        })))
    }

    /// Gives an empty replica its first membership; without effect on one that has any, or that
    /// is empty only because it was given back.
    pub async fn initialize(&self, voters: &BTreeSet<NodeId>) {
        if self.retired.is_some() {
            return;
        }
        let members: BTreeMap<NodeId, ()> = voters.iter().map(|id| (*id, ())).collect();
        if let Err(error) = self.raft.initialize(members).await {
            tracing::debug!(shard = %self.shard, %error, "not initialised");
        }
    }

    pub async fn is_initialized(&self) -> bool {
        if self.retired.is_some() {
            return true;
        }
        self.raft.is_initialized().await.unwrap_or(true)
    }

    /// Proposes bytes (see the first-byte rule of [`super::machine`]); `done` runs once, in the
    /// order of proposals.
    pub async fn propose(&self, payload: Bytes, done: impl FnOnce(ProposeResult) + Send + 'static) {
        // A stopping core drops what it was given.
        let done = with_drop_guard(done);
        let open = self.quiescence.track_operation();
        if let Err(leader) = self.renew_lease().await {
            return done(Err(ProposeError::Rejected { leader }));
        }
        let responder = CompletionCallback::new(move |result: WriteResult| {
            drop(open);
            done(translate(result));
        });
        if let Err(error) = self.raft.client_write_ff(RaftPayload(payload), Some(responder)).await {
            tracing::warn!(shard = %self.shard, %error, "proposal not taken, the group has stopped");
        }
    }

    async fn propose_and_wait(&self, payload: Bytes) -> ProposeResult {
        let (tx, rx) = tokio::sync::oneshot::channel();
        self.propose(payload, move |result| {
            let _ = tx.send(result);
        })
        .await;
        rx.await.unwrap_or(Err(ProposeError::Unknown))
    }

    /// Commits and applies an empty entry: all that was proposed before has had its outcome.
    ///
    /// # Errors
    /// This node does not lead, or no longer.
    pub async fn barrier(&self) -> ProposeResult {
        self.propose_and_wait(Bytes::from_static(&[PAYLOAD_BARRIER])).await
    }

    /// Renumbers the next devices of a restored shard. The entry counts as mismatched when none remain.
    ///
    /// # Errors
    /// This node does not lead, or no longer.
    pub async fn renumber(&self, now: actors::time::Timestamp) -> ProposeResult {
        let mut payload = vec![super::machine::PAYLOAD_RENUMBER];
        codec::encode_into(&mut payload, &now);
        self.propose_and_wait(Bytes::from(payload)).await
    }

    /// Removes what is left of a job in this shard.
    ///
    /// # Errors
    /// This node does not lead, or no longer.
    pub async fn delete_job(&self, job: (TenantId, JobId)) -> ProposeResult {
        let mut payload = vec![PAYLOAD_DELETE_JOB];
        codec::encode_into(&mut payload, &job);
        self.propose_and_wait(Bytes::from(payload)).await
    }

    /// Changes the shard's feeds, or how far somebody has read them. The encoded change; an item that is told to be
    /// mismatched was refused.
    ///
    /// # Errors
    /// This node does not lead, or no longer.
    pub async fn change_feeds(&self, change: &impl Serialize) -> ProposeResult {
        let mut payload = vec![PAYLOAD_FEED];
        codec::encode_into(&mut payload, change);
        self.propose_and_wait(Bytes::from(payload)).await
    }

    /// Asks every replica for a digest at the index of the returned position.
    ///
    /// # Errors
    /// This node does not lead, or no longer.
    pub async fn digest_marker(&self) -> ProposeResult {
        self.propose_and_wait(Bytes::from_static(&[PAYLOAD_DIGEST])).await
    }

    /// Returns once this node is known to have led at some moment after the call, with all that
    /// was committed before it applied.
    ///
    /// # Errors
    /// The leader to ask, if known.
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
    pub(super) fn read_index_option(&self) -> LinearizerOption {
        let timeout = self.quiescence.timing.election_max + allowance(self.transport.round_trip_max());
        LinearizerOption::from(ReadPolicy::ReadIndex).with_wait_timeout(timeout)
    }

    pub fn role(&self) -> RaftRole {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        RaftRole {
            leader: metrics.current_leader,
            term: metrics.vote.leader_id.term,
            leading: metrics.state == ServerState::Leader && metrics.current_leader == Some(self.node),
        }
    }

    /// Whether this replica may stand for election by itself when it does not hear its leader. To
    /// be called again and again: one that was given back once does not before it has caught up.
    pub fn allow_election(&self, allowed: bool) {
        self.raft.runtime_config().elect(allowed && self.is_restored());
    }

    /// Whether this replica has all that it had before this node gave it back.
    ///
    /// While it has less, its log may end in a membership from long ago. If that names this node
    /// alone, nobody else's vote would be needed to lead, and to commit what contradicts the others.
    fn is_restored(&self) -> bool {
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
                return;
            }
        }
    }

    /// The dead leader's lease no longer binds this voter; with `elect`, it starts a pre-vote at once.
    /// Without the pre-vote, a voter with a shorter log would use up the term that the next one needs.
    pub async fn abandon_leader(&self, dead: NodeId, elect: bool) {
        let vote = self.raft.metrics().borrow_watched().vote;
        if vote.leader_id.voted_for != dead {
            return;
        }
        self.quiescence.release();
        // A transfer to another node only ends the lease here: safety is in the votes.
        let request = TransferLeaderRequest::new(vote, dead, None);
        let mut done = self.raft.handle_transfer_leader(request).await.map(drop);
        if done.is_ok() && elect && self.is_restored() {
            done = self.raft.trigger().elect(true).await;
        }
        if let Err(error) = done {
            tracing::warn!(shard = %self.shard, %error, "cannot stand for election");
        }
    }

    /// Asks `to` to take over. Returns at once; watch the role.
    pub async fn start_transfer(&self, to: NodeId) {
        self.quiescence.record_transfer(self.role().term);
        let _ = self.raft.trigger().transfer_leader(to).await;
    }

    /// Ends a hand-over that came to nothing. openraft refuses writes for the rest of a term once
    /// it has been told to hand over, so this leader really steps down, and stands again.
    pub async fn end_transfer(&self, other: NodeId) {
        let leader = self.raft.metrics().borrow_watched().vote.leader_id.voted_for;
        if leader == self.node && other != self.node {
            self.step_down(other).await;
            let _ = self.raft.trigger().elect(false).await;
        }
    }

    /// Called now and then: what was not used since the last time leaves memory.
    pub fn shed_memory(&self) {
        self.shared.evict_unused();
        self.log.evict_unused();
    }

    /// Lets openraft purge the log up to what is durable.
    pub async fn snapshot_metadata(&self) {
        let _ = self.raft.trigger().snapshot().await;
    }

    /// Somebody who wants all of the log has read up to `index`, and comes again.
    pub fn record_log_reader(&self, index: u64) {
        *self.log_reader.lock().expect("no holder of this lock panics") = Some((index, tokio::time::Instant::now()));
    }

    /// How far whoever follows the log has read.
    pub(super) fn log_reader_position(&self) -> Option<u64> {
        let log_reader = *self.log_reader.lock().expect("no holder of this lock panics");
        log_reader
            .filter(|(_, at)| at.elapsed() < LOG_READER_TIMEOUT)
            .map(|(index, _)| index)
    }

    /// Purges what is durable and lies before the newest [`LOG_BYTES_TO_KEEP`], unless another replica
    /// still reads there.
    pub async fn purge_excess(&self) {
        let Some(first_kept) = self.log.newest_within(LOG_BYTES_TO_KEEP) else {
            return;
        };
        let first_kept = self
            .log_reader_position()
            .map_or(first_kept, |read| first_kept.min(read + 1));
        let last = self.raft.metrics().borrow_watched().last_log_index.unwrap_or(0);
        let needs_more = last.saturating_sub(first_kept)..=LOG_ENTRIES_TO_KEEP;
        if self.learners().is_empty() && !self.lag().values().any(|lag| needs_more.contains(lag)) {
            let _ = self.raft.trigger().purge_log(first_kept.saturating_sub(1)).await;
        }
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
            .learner_ids()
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

    /// Entries each other replica is behind; empty unless leading.
    pub fn lag(&self) -> BTreeMap<NodeId, u64> {
        let progress = self.progress_in(&self.raft.metrics().borrow_watched());
        let progress = progress.into_iter();
        progress.map(|(id, progress)| (id, progress.lag)).collect()
    }

    /// What a leader knows of the others, in metrics that are at hand: whoever holds them must not
    /// ask for them again, a writer may be waiting in between.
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

    /// A new replica is being brought in, or somebody follows the log, and still needs what a purge would take. Not while the disk
    /// needs the room more: its rows are sent again.
    pub fn must_retain_log(&self, disk: DiskLevel) -> bool {
        if disk > DiskLevel::Ample {
            return false;
        }
        let learners = self.learners();
        let lag = self.lag();
        let behind = |id: &NodeId| lag.get(id).is_some_and(|lag| *lag > LOG_ENTRIES_TO_KEEP);
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let purged = metrics.purged.map_or(0, |id| id.index);
        let held = metrics.last_log_index.unwrap_or(0).saturating_sub(purged);
        let applied = self.applied_index();
        let is_followed_behind = self
            .log_reader_position()
            .is_some_and(|read| read + LOG_ENTRIES_TO_KEEP < applied);
        held < LOG_HELD_MAX && (is_followed_behind || learners.iter().any(behind))
    }

    /// The payload of a log entry, as long as it is not purged.
    pub fn payload_at(&self, index: u64) -> Option<Bytes> {
        self.log.payload_at(index)
    }

    /// Entries of `from..to` that are still there; see [`GroupLog::entries`].
    ///
    /// # Errors
    /// The disk failed or holds damaged bytes.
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

    /// Returns once more than `index` is applied here; never, if the group has stopped.
    pub async fn applied_beyond(&self, index: u64) {
        let mut metrics = self.raft.data_metrics();
        // openraft tells of what is applied after the machine has published it.
        while self.applied_index() <= index {
            if metrics.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// Why the group has stopped, if it has.
    pub fn failure(&self) -> Option<String> {
        self.raft
            .metrics()
            .borrow_watched()
            .running_state
            .as_ref()
            .err()
            .map(ToString::to_string)
    }

    /// Why the process must end when this group has stopped, or its task has ended. What a store said is a
    /// text by now.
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

    /// Serves one message of a peer. `None`: it is not one of ours, or the group has stopped.
    pub async fn serve(&self, from: NodeId, kind: u8, body: Bytes) -> Option<Bytes> {
        let answer = match kind {
            rpc::KIND_APPEND => {
                let request = rpc::decode_append(body)?;
                self.quiescence.election.record_leader_message();
                codec::encode(&self.raft.append_entries(request).await.ok()?)
            }
            rpc::KIND_VOTE | rpc::KIND_PRE_VOTE => {
                let request = self.decode_vote_request(&body)?;
                codec::encode(&match self.reject_candidate(&request) {
                    Some(refusal) => refusal,
                    None if kind == rpc::KIND_VOTE => self.raft.vote(request).await.ok()?,
                    None => self.pre_vote(from, request).await?,
                })
            }
            rpc::KIND_TRANSFER if self.is_restored() => {
                let request = codec::decode(&body).ok()?;
                self.quiescence.release();
                codec::encode(&self.raft.handle_transfer_leader(request).await.ok()?)
            }
            rpc::KIND_SNAPSHOT_BEGIN | rpc::KIND_SNAPSHOT_CHUNK | rpc::KIND_SNAPSHOT_END => {
                // In a box: every append would keep room for it.
                return Some(Box::pin(self.receiver.serve(SnapshotTarget::Raft(&self.raft), from, kind, body)).await);
            }
            _ => return None,
        };
        Some(Bytes::from(answer))
    }

    /// Streams this replica's state to one that has none and whose group does not run.
    ///
    /// # Errors
    /// It cannot be read or was not taken; nothing has changed there.
    pub async fn send_state(&self, to: NodeId) -> Result<(), TransferError> {
        let snapshot = self.shared.snapshot()?;
        let snapshot = snapshot.ok_or_else(|| TransferError::Refused("there is no state here either".into()))?;
        let vote = self.raft.metrics().borrow_watched().vote;
        let sender = SnapshotSender {
            transport: &self.transport,
            shared: &self.shared,
            target: to,
        };
        sender.send(vote, snapshot).await.map(|_| ())
    }

    /// The entry up to which `node` is known to have this group's log on its disk, and the term of
    /// the leader, this replica, that knows it. `None` where this one does not lead.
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

    /// Whether `node` has answered this leader within `age`.
    pub fn has_contact_with(&self, node: NodeId, age: Duration) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let heard = metrics
            .heartbeat
            .as_ref()
            .and_then(|heard| heard.get(&node)?.as_ref().map(|at| at.elapsed()));
        let has_node_heartbeat = || {
            metrics.state == ServerState::Leader && self.quiescence.has_contact_with(metrics.current_term, node, age)
        };
        heard.is_some_and(|silent| silent <= age) || has_node_heartbeat()
    }

    /// A request for a vote, unless it is one of a candidate that lacks what this node had before
    /// it gave its replica back.
    fn decode_vote_request(&self, body: &[u8]) -> Option<VoteRequest<TypeConfig>> {
        let request: VoteRequest<TypeConfig> = codec::decode(body).ok()?;
        let floor = self.retired.as_ref().and_then(|retired| retired.floor);
        (request.last_log_id >= floor).then_some(request)
    }

    pub async fn shutdown(&self) {
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(shard = %self.shard, %error, "group did not stop cleanly");
        }
    }
}

/// An error counts as no: its log cannot be read, and it must not lead.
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
        Err(ClientWriteError::ForwardToLeader(forward)) if forward.reason == ForwardReason::LeaseExpired => {
            Err(ProposeError::LeaseExpired)
        }
        Err(ClientWriteError::ForwardToLeader(forward)) => Err(ProposeError::Rejected {
            leader: forward.leader_id,
        }),
        Err(_) => Err(ProposeError::Unknown),
    }
}

/// `done`, which also hears when nobody calls it: `Unknown`, as soon as it is dropped.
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
