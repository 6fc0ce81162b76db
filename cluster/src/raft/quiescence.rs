//! Quiescence of Raft groups. openraft's timers are paused while the [node heartbeat](super::heartbeat) replaces them,
//! and this module tracks the liveness information that openraft's own heartbeats would provide.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use actors::id::NodeId;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::raft::{VoteRequest, VoteResponse};
use openraft::{Instant as _, RaftMetrics, ServerState};
use tokio::time::Instant;

use super::election::ElectionState;
use super::group::{ProposeResult, RaftGroup};
use super::leader_liveness::{FollowerAck, FollowerResponses, HeartbeatTiming, LeaderLease, LeaderTerm};
use super::lease_rejections::LeaseRejections;
use super::types::TypeConfig;

/// A replica counts as having readers for this long after a read.
const READER_TTL: Duration = Duration::from_secs(10);

type GroupRaftMetrics = RaftMetrics<TypeConfig>;

/// Shared by all handles of a replica.
pub(super) struct Quiescence {
    pub timing: HeartbeatTiming,
    pub election: ElectionState,
    /// Counters of started and finished proposals and reads.
    started: AtomicU64,
    finished: AtomicU64,
    state: Mutex<QuiescenceState>,
}

#[derive(Default)]
struct QuiescenceState {
    leader_heartbeat: Option<LeaderLease>,
    /// Heartbeat responses for the last term that this replica led.
    responses: (u64, FollowerResponses),
    /// The term in which a leadership transfer was started.
    transfer_term: Option<u64>,
    /// The count of started operations at the previous heartbeat.
    started: u64,
    /// The first and latest read of the current read period.
    read: Option<(Instant, Instant)>,
    lease_rejections: LeaseRejections,
    is_quiesced: bool,
}

/// Guard for a proposal or read in flight.
pub(super) struct InFlightGuard(Arc<Quiescence>);

impl InFlightGuard {
    pub fn finish_proposal(self, result: &ProposeResult) {
        self.0.lock().lease_rejections.record(result, Instant::now);
    }
}

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        self.0.finished.fetch_add(1, Relaxed);
    }
}

/// A leader's entry in the node heartbeat.
pub(super) struct LeaderClaim {
    pub term: u64,
    pub committed: u64,
    pub followers: Vec<NodeId>,
}

impl Quiescence {
    pub fn new(timing: HeartbeatTiming) -> Arc<Self> {
        Arc::new(Self {
            timing,
            election: ElectionState::default(),
            started: AtomicU64::new(0),
            finished: AtomicU64::new(0),
            state: Mutex::default(),
        })
    }

    /// Lock order: after openraft's metrics, never before.
    fn lock(&self) -> MutexGuard<'_, QuiescenceState> {
        self.state.lock().expect("lock is not poisoned")
    }

    pub fn track_operation(self: &Arc<Self>) -> InFlightGuard {
        self.started.fetch_add(1, Relaxed);
        InFlightGuard(self.clone())
    }

    /// Allows votes for other candidates, because the leader died or is transferring leadership.
    pub fn release(&self) {
        if let Some(leader_heartbeat) = &mut self.lock().leader_heartbeat {
            leader_heartbeat.is_active = false;
        }
    }

    pub fn record_transfer(&self, term: u64) {
        self.lock().transfer_term = Some(term);
    }

    /// Whether `node` has responded to a node heartbeat for `term` within `age`.
    pub fn has_contact_with(&self, term: u64, node: NodeId, age: Duration) -> bool {
        self.lock().has_contact_with(term, node, age)
    }

    /// Whether `node` has no readers, so that commit notifications may be delayed.
    pub fn has_no_readers(&self, node: NodeId) -> bool {
        self.lock().responses.1.has_no_readers(node)
    }
}

impl QuiescenceState {
    fn has_contact_with(&self, term: u64, node: NodeId, age: Duration) -> bool {
        self.responses.0 == term && self.responses.1.responded_within(node, age, Instant::now())
    }

    fn has_quorum_contact(&self, metrics: &GroupRaftMetrics, age: Duration) -> bool {
        let is_responsive = |id: &&NodeId| **id == metrics.id || self.has_contact_with(metrics.current_term, **id, age);
        let configs = metrics.membership_config.membership().get_joint_config();
        configs
            .iter()
            .all(|voters| 2 * voters.iter().filter(is_responsive).count() > voters.len())
    }

    fn read_since(&self, now: Instant) -> Option<Instant> {
        self.read
            .filter(|(_, last)| now < *last + READER_TTL)
            .map(|(since, _)| since)
    }

    /// The last heartbeat from the replica's current leader.
    fn leader_heartbeat(&self, metrics: &GroupRaftMetrics) -> Option<LeaderLease> {
        self.leader_heartbeat
            .filter(|leader_heartbeat| Some(leader_heartbeat.leader_term) == followed_leader(metrics))
    }
}

impl RaftGroup {
    /// Whether openraft's timers are paused.
    pub fn is_quiesced(&self) -> bool {
        self.quiescence.lock().is_quiesced
    }

    /// Must be called before reading applied state. A follower without readers learns of commits late, so until its
    /// leader knows of the reader, this waits for the local log to be applied.
    pub async fn admit_reader(&self) {
        let (now, wait_time) = (Instant::now(), self.quiescence.timing.node_interval() * 2);
        let since = {
            let mut state = self.quiescence.lock();
            let since = state.read_since(now).unwrap_or(now);
            state.read = Some((since, now));
            since
        };
        if now < since + wait_time {
            let last = self.raft.metrics().borrow_watched().last_log_index;
            let applied = self.applied_beyond(last.unwrap_or(0).saturating_sub(1));
            // Entries that are not committed by then are not read.
            let _ = tokio::time::timeout(wait_time, applied).await;
        }
    }

    /// Called once per heartbeat. Pauses or resumes the timers and returns this replica's leader claim, if any. `runs`
    /// is whether its thread is responsive.
    pub(super) fn beat(&self, runs: bool) -> Option<LeaderClaim> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let mut state = self.quiescence.lock();
        // A leader that makes no progress must prove its liveness with its own heartbeats.
        let started = std::mem::replace(&mut state.started, self.quiescence.started.load(Relaxed));
        let keeps_up = runs && self.quiescence.finished.load(Relaxed) >= started;
        let may_claim = keeps_up && state.transfer_term != Some(metrics.current_term);
        let claim = claim(&metrics).filter(|_| may_claim);
        let timing = self.quiescence.timing;
        let is_quiesced = match &claim {
            Some(claim) => {
                let recent = timing.node_interval() * 3 / 2;
                // A disconnected follower would not receive the group's heartbeats either.
                let is_served = |id: &NodeId| {
                    state.has_contact_with(claim.term, *id, recent) || self.transport.boot_of(*id).is_none()
                };
                claim.followers.iter().all(is_served) && state.has_quorum_contact(&metrics, recent)
            }
            None => state.leader_heartbeat(&metrics).is_some_and(|leader_heartbeat| {
                let rank = self.successor_rank(leader_heartbeat.leader_term.leader, &metrics);
                leader_heartbeat.defers_election(rank, timing, Instant::now())
            }),
        };
        if std::mem::replace(&mut state.is_quiesced, is_quiesced) != is_quiesced {
            self.raft.runtime_config().tick(!is_quiesced);
        }
        claim
    }

    /// This replica's rank as a successor. The order varies by group to spread the new leaders.
    fn successor_rank(&self, leader: NodeId, metrics: &GroupRaftMetrics) -> u32 {
        let voters = metrics.membership_config.membership().get_joint_config().last();
        let others = || voters.into_iter().flatten().filter(|id| **id != leader);
        let Some(rank) = others().position(|id| *id == self.node) else {
            return 0;
        };
        let count = others().count();
        // Shards with the same leader are one node count apart, so the quotient distinguishes them.
        let turn = usize::from(self.shard.0) / (count + 1);
        u32::try_from((rank + turn) % count).unwrap_or(0)
    }

    /// Handles a leader's claim in a node heartbeat. Returns `None` if this replica does not follow that leader.
    pub(super) fn on_leader_claim(&self, leader_term: LeaderTerm) -> Option<FollowerAck> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        if followed_leader(&metrics) != Some(leader_term) {
            return None;
        }
        self.quiescence.election.record_leader_message();
        let (mut state, at) = (self.quiescence.lock(), Instant::now());
        state.leader_heartbeat = Some(LeaderLease {
            leader_term,
            at,
            is_active: true,
        });
        let committed = metrics.local_committed.min(metrics.cluster_committed);
        Some(FollowerAck {
            committed: committed.map_or(0, |id| id.index),
            has_readers: state.read_since(at).is_some(),
        })
    }

    /// Records the response of `node` to a claim sent at `sent`.
    pub(super) fn on_claim_response(
        &self,
        claim: &LeaderClaim,
        node: NodeId,
        answer: Option<FollowerAck>,
        sent: Instant,
    ) {
        // Only count entries that are durable on that node.
        let stored = self.acked_by(node).map_or(0, |(_, at)| at.index);
        let answer = answer.map(|follows| FollowerAck {
            committed: follows.committed.min(stored),
            ..follows
        });
        // Exclude the usual round trip, or a group with distant followers would never quiesce.
        let sent = Instant::now().min(sent + self.transport.round_trip(node));
        let (term, responses) = &mut self.quiescence.lock().responses;
        if *term < claim.term {
            (*term, *responses) = (claim.term, FollowerResponses::default());
        }
        if *term == claim.term {
            responses.record(node, answer, claim.committed, sent);
        }
    }

    /// Rejects a candidate while node heartbeats confirm the leader. openraft's own leases expire during quiescence.
    pub(super) fn reject_candidate(&self, request: &VoteRequest<TypeConfig>) -> Option<VoteResponse<TypeConfig>> {
        let last = self.raft.data_metrics().borrow_watched().last_log;
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let (state, timing) = (self.quiescence.lock(), self.quiescence.timing);
        let has_live_leader = match metrics.state {
            ServerState::Leader => state.has_quorum_contact(&metrics, timing.election_max),
            _ => state
                .leader_heartbeat(&metrics)
                .is_some_and(|leader_heartbeat| leader_heartbeat.rejects_candidates(timing, Instant::now())),
        };
        (has_live_leader && !request.leadership_transfer).then(|| VoteResponse::new(metrics.vote, last, false))
    }

    /// Renews the leader lease before a write. After a long quiescence, openraft accepts no writes until a majority has
    /// responded to the group's own heartbeat.
    ///
    /// # Errors
    /// Fails if leadership was lost, with the new leader if known.
    pub(super) async fn renew_lease(&self) -> Result<(), Option<NodeId>> {
        let Some(term) = self.expired_lease_term() else {
            return Ok(());
        };
        // Boxed, so that it does not enlarge the future of every write.
        let confirmed = Box::pin(self.raft.get_read_linearizer(self.read_index_option())).await;
        match confirmed {
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => Err(forward.leader_id),
            _ if self.role().term != term => Err(None),
            // Without a majority, the write is rejected in the usual way.
            _ => Ok(()),
        }
    }

    /// Whether this leader reaches a majority, but too late to renew its lease, so that it has long rejected all writes.
    pub fn fails_to_renew_lease(&self) -> bool {
        let is_sustained = self.quiescence.lock().lease_rejections.is_sustained(Instant::now());
        is_sustained && self.leads()
    }

    /// The current term if this leader still has a quorum but its lease has expired or is about to.
    fn expired_lease_term(&self) -> Option<u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let timing = self.quiescence.timing;
        let is_good = |age: Duration| age + timing.heartbeat < timing.election_max;
        if metrics.state != ServerState::Leader || metrics.last_quorum_acked.is_some_and(|at| is_good(at.elapsed())) {
            return None;
        }
        let has_others = metrics.membership_config.voter_ids().nth(1).is_some();
        (has_others && self.quiescence.lock().has_quorum_contact(&metrics, timing.election_max))
            .then_some(metrics.current_term)
    }
}

/// The claim of a leader whose membership is committed and not joint.
fn claim(metrics: &GroupRaftMetrics) -> Option<LeaderClaim> {
    let committed = metrics.cluster_committed?;
    let membership = metrics.membership_config.membership();
    let is_settled = *metrics.membership_config.log_id() <= Some(committed)
        && matches!(&membership.get_joint_config()[..], [voters] if voters.contains(&metrics.id));
    let leads = metrics.running_state.is_ok() && metrics.state == ServerState::Leader;
    (leads && is_settled).then(|| LeaderClaim {
        term: metrics.current_term,
        committed: committed.index,
        followers: membership
            .nodes()
            .map(|(id, ())| *id)
            .filter(|id| *id != metrics.id)
            .collect(),
    })
}

fn followed_leader(metrics: &GroupRaftMetrics) -> Option<LeaderTerm> {
    let leader = metrics.current_leader.filter(|leader| *leader != metrics.id)?;
    metrics.running_state.is_ok().then_some(LeaderTerm {
        leader,
        term: metrics.current_term,
    })
}
