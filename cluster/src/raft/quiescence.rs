//! Quiescence of Raft groups. A group's heartbeats are paused while the [node heartbeat](super::heartbeat) replaces
//! them, and this module tracks the liveness information that they would provide.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use actors::id::NodeId;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::{RaftMetrics, ServerState};
use tokio::time::Instant;

use super::group::RaftGroup;
use super::leader_liveness::{FollowerAck, FollowerResponses, HeartbeatTiming, LeaderTerm};
use super::types::TypeConfig;

/// A replica counts as having readers for this long after a read.
const READER_TTL: Duration = Duration::from_secs(10);

type GroupRaftMetrics = RaftMetrics<TypeConfig>;

/// Shared by all handles of a replica.
pub(super) struct Quiescence {
    pub timing: HeartbeatTiming,
    /// Counters of started and finished proposals and reads.
    started: AtomicU64,
    finished: AtomicU64,
    state: Mutex<QuiescenceState>,
}

#[derive(Default)]
struct QuiescenceState {
    /// When a node heartbeat last confirmed this replica's leader.
    claimed_at: Option<Instant>,
    /// Heartbeat responses for the last term that this replica led.
    responses: (u64, FollowerResponses),
    /// The count of started operations at the previous heartbeat.
    started: u64,
    /// The first and latest read of the current read period.
    read: Option<(Instant, Instant)>,
    is_quiesced: bool,
}

/// Guard for a proposal or read in flight.
pub(super) struct InFlightGuard(Arc<Quiescence>);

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
}

impl RaftGroup {
    /// Whether node heartbeats replace the group's own.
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

    /// Called once per heartbeat. Pauses or resumes its own and returns this replica's leader claim, if any. `runs`
    /// is whether its thread is responsive.
    pub(super) fn beat(&self, runs: bool) -> Option<LeaderClaim> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let mut state = self.quiescence.lock();
        // A leader that makes no progress must prove its liveness with its own heartbeats.
        let started = std::mem::replace(&mut state.started, self.quiescence.started.load(Relaxed));
        let keeps_up = runs && self.quiescence.finished.load(Relaxed) >= started;
        let may_claim = keeps_up && !self.leadership.is_transferring(metrics.current_term);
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
            None => state.claimed_at.is_some_and(|at| at.elapsed() < timing.election_max),
        };
        state.is_quiesced = is_quiesced;
        // Setting this wakes the group, even if the value is the same.
        let (settings, sends_heartbeats) = (self.raft.runtime_config(), !(is_quiesced && claim.is_some()));
        if settings.is_tick_enabled() != sends_heartbeats {
            settings.tick(sends_heartbeats);
        }
        claim
    }

    /// Handles a leader's claim in a node heartbeat. Returns `None` if this replica does not follow that leader.
    pub(super) fn on_leader_claim(&self, leader_term: LeaderTerm) -> Option<FollowerAck> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        if followed_leader(&metrics) != Some(leader_term) {
            return None;
        }
        let at = Instant::now();
        self.election.timer().record_message(metrics.vote, at);
        let mut state = self.quiescence.lock();
        state.claimed_at = Some(at);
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
