//! Starts elections and answers candidates, as the replica's [`ElectionTimer`] decides (`docs/internals/adr/0110`).
//!
//! openraft's election timer is off, and its leader lease never expires by itself. No read relies on that lease, so a
//! voter may drop it at any time.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use actors::id::NodeId;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{TransferLeaderRequest, VoteResponse};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::election_timer::ElectionTimer;
use super::group::{seeded, RaftGroup};
use super::leader_liveness::allowance;
use super::quorum::ANSWERED_WITHIN;
use super::rpc::WireVoteRequest;
use super::types::{RaftVote, TypeConfig};

/// Delay between the candidacies of a group's voters, plus half a round trip.
const STAGGER: Duration = Duration::from_millis(60);
/// First delay before a pre-vote is repeated, plus a round trip. Other voters may not have detected the failure yet.
const RETRY_FIRST: Duration = Duration::from_millis(10);
/// How long a voter yields to a better candidate, plus the round-trip allowance.
const YIELD_TIME: Duration = Duration::from_millis(50);
/// Added to the timeout of a connected leader while this node is overloaded, and receives messages late.
const OVERLOAD_ALLOWANCE: Duration = Duration::from_secs(2);
/// A timer that fires this late indicates overload.
const LATE: Duration = Duration::from_millis(100);

pub(super) struct ElectionState {
    timer: Mutex<ElectionTimer>,
    is_overloaded: AtomicBool,
    has_task: AtomicBool,
    /// Wakes the campaign task.
    peer_exited: Notify,
}

impl ElectionState {
    pub fn new(timer: ElectionTimer) -> Self {
        Self {
            timer: Mutex::new(timer),
            is_overloaded: AtomicBool::new(false),
            has_task: AtomicBool::new(false),
            peer_exited: Notify::new(),
        }
    }

    /// Lock order: after openraft's metrics, never before.
    pub fn timer(&self) -> MutexGuard<'_, ElectionTimer> {
        self.timer.lock().expect("lock is not poisoned")
    }
}

impl RaftGroup {
    /// Runs the replica's timeouts. Must be called with every node heartbeat.
    pub fn tick(&self, is_overloaded: bool) {
        self.election.is_overloaded.store(is_overloaded, Relaxed);
        self.check_leadership();
        self.schedule_campaign();
    }

    /// Campaigns without waiting for a timeout if `peer` was the leader or candidate. Returns whether it was.
    pub fn on_peer_exit(&self, peer: NodeId) -> bool {
        let was_awaited = self.current_timer().record_exit(peer, Instant::now());
        if was_awaited {
            self.election.peer_exited.notify_waiters();
            self.schedule_campaign();
        }
        was_awaited
    }

    pub(super) fn durable_vote(&self) -> RaftVote {
        self.raft.metrics().borrow_watched().vote
    }

    fn current_timer(&self) -> MutexGuard<'_, ElectionTimer> {
        let vote = self.durable_vote();
        let mut timer = self.election.timer();
        timer.observe(vote, Instant::now());
        timer
    }

    /// The task exists only while a campaign is near, so that an idle group has no timer of its own.
    fn schedule_campaign(&self) {
        if self.next_campaign().is_some() && !self.election.has_task.swap(true, Relaxed) {
            let group = self.clone();
            tokio::spawn(seeded(self.node, async move {
                group.campaign().await;
                group.election.has_task.store(false, Relaxed);
            }));
        }
    }

    /// When this replica campaigns, if the timer expires before the next tick.
    fn next_campaign(&self) -> Option<Instant> {
        let now = Instant::now();
        let horizon = now + self.quiescence.timing.node_interval();
        let (awaited, silence) = {
            let timer = self.current_timer();
            let silence = timer.silence(now);
            // The usual case on every heartbeat. An allowance can only postpone the campaign further.
            if silence.is_some() && timer.expires_at(Duration::ZERO) > horizon {
                return None;
            }
            (timer.awaited(), silence)
        };
        if self.role().leading || self.has_stopped() || !self.is_restored() {
            return None;
        }
        if silence.is_none() && self.voters() == [self.node] {
            return Some(now);
        }
        let mut extra = self.allowance_for(awaited);
        if self.election.is_overloaded.load(Relaxed) && silence.is_some() && self.transport.boot_of(awaited).is_some() {
            extra = extra.max(OVERLOAD_ALLOWANCE);
        }
        let expires_at = self.election.timer().expires_at(extra);
        (expires_at <= horizon).then(|| {
            let ahead = self.successors(awaited).into_iter().take_while(|id| *id != self.node);
            let ahead = ahead.filter(|id| self.transport.boot_of(*id).is_some());
            expires_at
                + ahead
                    .map(|id| STAGGER + self.transport.round_trip(id) / 2)
                    .sum::<Duration>()
        })
    }

    fn allowance_for(&self, awaited: NodeId) -> Duration {
        allowance(if awaited == self.node {
            self.transport.round_trip_max()
        } else {
            self.transport.round_trip(awaited)
        })
    }

    /// The order in which the voters succeed `former`. It varies by group to spread the new leaders.
    pub fn successors(&self, former: NodeId) -> Vec<NodeId> {
        let mut voters = self.voters();
        voters.retain(|id| *id != former);
        // Shards with the same leader are one node count apart, so the quotient distinguishes them.
        let turn = usize::from(self.shard.0) / (voters.len() + 1) % voters.len().max(1);
        voters.rotate_left(turn);
        voters
    }

    /// Repeats a pre-vote for as long as the timer stays expired. A failed pre-vote does not change the term.
    async fn campaign(&self) {
        let mut pause = RETRY_FIRST;
        // Unlike the metrics, this waits for a vote that is being synced.
        while let Ok(vote) = self.raft.with_raft_state(|state| *state.vote_ref()).await {
            self.election.timer().observe(vote, Instant::now());
            let Some(mut wake_at) = self.next_campaign() else {
                return;
            };
            if wake_at <= Instant::now() {
                self.election.timer().start_campaign();
                self.drop_lease(vote).await;
                let is_pre_vote = true;
                #[cfg(feature = "planted")]
                let is_pre_vote = is_pre_vote && !actors::planted::is(actors::planted::Planted::NoPreVote);
                let _ = self.raft.trigger().elect(is_pre_vote).await;
                wake_at = Instant::now() + pause + self.transport.round_trip_max();
                pause = (pause * 2).min(self.quiescence.timing.election_min);
            }
            let _ = tokio::time::timeout_at(wake_at, self.election.peer_exited.notified()).await;
            self.election.is_overloaded.fetch_or(wake_at.elapsed() > LATE, Relaxed);
            if self.has_stopped() {
                return;
            }
        }
    }

    /// A transfer to another node only ends the local lease, and only if `vote` is still current.
    async fn drop_lease(&self, vote: RaftVote) {
        let no_node = 0;
        let _ = self
            .raft
            .handle_transfer_leader(TransferLeaderRequest::new(vote, no_node, None))
            .await;
    }

    /// Answers a vote or pre-vote request. Returns `None` if the group has stopped.
    pub(super) async fn answer_candidate(
        &self,
        request: WireVoteRequest,
        is_pre_vote: bool,
    ) -> Option<VoteResponse<TypeConfig>> {
        let (term, candidate) = (request.vote.leader_id.term, request.vote.leader_id.voted_for);
        let vote = self.durable_vote();
        if !request.is_transfer {
            if self.rejects_candidate(request.vote, is_pre_vote) {
                let last_log = self.raft.data_metrics().borrow_watched().last_log;
                return Some(VoteResponse::new(vote, last_log, false));
            }
            if self.role().leading {
                self.step_down(candidate).await
            } else {
                self.drop_lease(vote).await
            }
        }
        if !is_pre_vote {
            let response = self.raft.vote(request.for_voter_with(vote)).await.ok()?;
            self.election.timer().observe(response.vote, Instant::now());
            return Some(response);
        }
        let response = self.raft.pre_vote(request.for_voter_with(vote)).await.ok()?;
        // Pre-votes are not binding, so two voters whose pre-votes cross would both succeed and split the vote. Their
        // views of the former leader can differ, so the tie-breaker must not depend on it.
        let priority = |node: NodeId| node ^ u64::from(self.shard.0);
        if response.vote_granted
            && (request.last_log_id, priority(candidate)) > (response.last_log_id, priority(self.node))
        {
            let until = Instant::now() + YIELD_TIME + allowance(self.transport.round_trip_max());
            self.election.timer().yield_until(term, until);
        }
        Some(response)
    }

    fn rejects_candidate(&self, requested: RaftVote, is_pre_vote: bool) -> bool {
        let (role, leads, now) = (self.role(), self.leads(), Instant::now());
        let timer = self.current_timer();
        let extra = self.allowance_for(timer.awaited());
        if role.leading {
            let is_new = timer
                .silence(now)
                .is_some_and(|tenure| tenure < ANSWERED_WITHIN + extra);
            return leads || is_new || requested.leader_id.term <= role.term;
        }
        timer.rejects(requested.leader_id.voted_for, is_pre_vote, extra, now)
    }
}
