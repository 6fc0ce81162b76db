//! A group at rest: openraft's timers stand still while the [heartbeat](super::heartbeat) between nodes does
//! their work, and what openraft would know from its own heartbeats is known here.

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
use super::group::Group;
use super::types::TypeConfig;
use super::vouches::{Answers, Follows, Reign, Timing, Word};

/// Whoever reads from a replica asks again within this time.
const READ_LASTS: Duration = Duration::from_secs(10);

type Metrics = RaftMetrics<TypeConfig>;

/// Shared by all handles of a replica.
pub(super) struct Rest {
    pub timing: Timing,
    pub election: ElectionState,
    /// Proposals and reads that were begun, and that have ended.
    begun: AtomicU64,
    ended: AtomicU64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    word: Option<Word>,
    /// Of the term in which this replica led last.
    answers: (u64, Answers),
    /// The term that it was told to hand over.
    handed_over: Option<u64>,
    /// What was begun before the last heartbeat.
    begun: u64,
    /// Since when somebody reads from it, and when last.
    read: Option<(Instant, Instant)>,
    rests: bool,
}

/// A proposal or a read, until it has its outcome.
pub(super) struct Open(Arc<Rest>);

impl Drop for Open {
    fn drop(&mut self) {
        self.0.ended.fetch_add(1, Relaxed);
    }
}

/// What a leader wants its node to say.
pub(super) struct Claim {
    pub term: u64,
    pub committed: u64,
    pub followers: Vec<NodeId>,
}

impl Rest {
    pub fn new(timing: Timing) -> Arc<Self> {
        Arc::new(Self {
            timing,
            election: ElectionState::default(),
            begun: AtomicU64::new(0),
            ended: AtomicU64::new(0),
            state: Mutex::default(),
        })
    }

    /// Taken after openraft's metrics, never before.
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder of this lock panics")
    }

    pub fn open(self: &Arc<Self>) -> Open {
        self.begun.fetch_add(1, Relaxed);
        Open(self.clone())
    }

    /// The leader has died, or hands over: candidates are welcome.
    pub fn release(&self) {
        if let Some(word) = &mut self.lock().word {
            word.binds = false;
        }
    }

    pub fn hand_over(&self, term: u64) {
        self.lock().handed_over = Some(term);
    }

    /// Whether `node` has answered a heartbeat for this leader of `term` within `age`.
    pub fn hears_from(&self, term: u64, node: NodeId, age: Duration) -> bool {
        self.lock().hears_from(term, node, age)
    }

    /// Whether `node` may learn late what is committed.
    pub fn is_unread(&self, node: NodeId) -> bool {
        self.lock().answers.1.is_unread(node)
    }
}

impl State {
    fn hears_from(&self, term: u64, node: NodeId, age: Duration) -> bool {
        self.answers.0 == term && self.answers.1.is_heard(node, age, Instant::now())
    }

    fn hears_majority(&self, metrics: &Metrics, age: Duration) -> bool {
        let is_heard = |id: &&NodeId| **id == metrics.id || self.hears_from(metrics.current_term, **id, age);
        let configs = metrics.membership_config.membership().get_joint_config();
        configs
            .iter()
            .all(|voters| 2 * voters.iter().filter(is_heard).count() > voters.len())
    }

    fn read_since(&self, now: Instant) -> Option<Instant> {
        self.read
            .filter(|(_, last)| now < *last + READ_LASTS)
            .map(|(since, _)| since)
    }

    /// Of the leader that the replica follows now.
    fn word(&self, metrics: &Metrics) -> Option<Word> {
        self.word.filter(|word| Some(word.reign) == followed(metrics))
    }
}

impl Group {
    /// Whether openraft's timers stand still.
    pub fn rests(&self) -> bool {
        self.rest.lock().rests
    }

    /// Before a read of what this replica has applied. A follower that nobody reads from learns late what is
    /// committed; until its leader knows of the reader, the reader waits for what is in the log here.
    pub async fn admit_reader(&self) {
        let (now, patience) = (Instant::now(), self.rest.timing.beat() * 2);
        let since = {
            let mut state = self.rest.lock();
            let since = state.read_since(now).unwrap_or(now);
            state.read = Some((since, now));
            since
        };
        if now < since + patience {
            let last = self.raft.metrics().borrow_watched().last_log_index;
            let applied = self.applied_beyond(last.unwrap_or(0).saturating_sub(1));
            // What is not committed by then is not read.
            let _ = tokio::time::timeout(patience, applied).await;
        }
    }

    /// Once a heartbeat: stops or starts the timers, and says what this node may vouch for. `runs`: the replica's
    /// thread does its work.
    pub(super) fn beat(&self, runs: bool) -> Option<Claim> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let mut state = self.rest.lock();
        // Of a leader that gets nothing done, its own heartbeats have to show that it lives.
        let begun = std::mem::replace(&mut state.begun, self.rest.begun.load(Relaxed));
        let keeps_up = runs && self.rest.ended.load(Relaxed) >= begun;
        let may_vouch = keeps_up && state.handed_over != Some(metrics.current_term);
        let claim = claim(&metrics).filter(|_| may_vouch);
        let timing = self.rest.timing;
        let rests = match &claim {
            Some(claim) => {
                let lately = timing.beat() * 3 / 2;
                // Who is not connected would not hear the group's heartbeats either.
                let is_served =
                    |id: &NodeId| state.hears_from(claim.term, *id, lately) || self.transport.boot_of(*id).is_none();
                claim.followers.iter().all(is_served) && state.hears_majority(&metrics, lately)
            }
            None => state.word(&metrics).is_some_and(|word| {
                let place = self.place_behind(word.reign.leader, &metrics);
                word.defers(place, timing, Instant::now())
            }),
        };
        if std::mem::replace(&mut state.rests, rests) != rests {
            self.raft.runtime_config().tick(!rests);
        }
        claim
    }

    /// In an order that differs from group to group, so that successors spread.
    fn place_behind(&self, leader: NodeId, metrics: &Metrics) -> u32 {
        let voters = metrics.membership_config.membership().get_joint_config().last();
        let others = || voters.into_iter().flatten().filter(|id| **id != leader);
        let Some(place) = others().position(|id| *id == self.node) else {
            return 0;
        };
        let count = others().count();
        // Shards of one leader are as far apart as there are nodes, so the quotient tells them apart.
        let turn = usize::from(self.shard.0) / (count + 1);
        u32::try_from((place + turn) % count).unwrap_or(0)
    }

    /// A leader's node has vouched for it. `None`: this replica follows another, or nobody.
    pub(super) fn vouched(&self, reign: Reign) -> Option<Follows> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        if followed(&metrics) != Some(reign) {
            return None;
        }
        self.rest.election.record_leader_message();
        let (mut state, at) = (self.rest.lock(), Instant::now());
        state.word = Some(Word { reign, at, binds: true });
        let committed = metrics.local_committed.min(metrics.cluster_committed);
        Some(Follows {
            committed: committed.map_or(0, |id| id.index),
            is_read: state.read_since(at).is_some(),
        })
    }

    /// What `node` has answered to a claim that left at `sent`.
    pub(super) fn answered(&self, claim: &Claim, node: NodeId, answer: Option<Follows>, sent: Instant) {
        // What is not on its disk does not count.
        let stored = self.acked_by(node).map_or(0, |(_, at)| at.index);
        let answer = answer.map(|follows| Follows {
            committed: follows.committed.min(stored),
            ..follows
        });
        // The usual round trip does not count as silence, or a group with distant followers would never rest.
        let sent = Instant::now().min(sent + self.transport.round_trip(node));
        let (term, answers) = &mut self.rest.lock().answers;
        if *term < claim.term {
            (*term, *answers) = (claim.term, Answers::default());
        }
        if *term == claim.term {
            answers.note(node, answer, claim.committed, sent);
        }
    }

    /// The answer to a candidate while the leader is vouched for. openraft's own leases have run out at rest.
    pub(super) fn refusal(&self, request: &VoteRequest<TypeConfig>) -> Option<VoteResponse<TypeConfig>> {
        let last = self.raft.data_metrics().borrow_watched().last_log;
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let (state, timing) = (self.rest.lock(), self.rest.timing);
        let is_loyal = match metrics.state {
            ServerState::Leader => state.hears_majority(&metrics, timing.election_max),
            _ => state
                .word(&metrics)
                .is_some_and(|word| word.is_loyal(timing, Instant::now())),
        };
        (is_loyal && !request.leadership_transfer).then(|| VoteResponse::new(metrics.vote, last, false))
    }

    /// Before a write: openraft takes none from a leader that has rested for longer than its lease, until a majority
    /// has answered the group's own heartbeat.
    ///
    /// # Errors
    /// That leadership has ended meanwhile; who leads, if known.
    pub(super) async fn rise(&self) -> Result<(), Option<NodeId>> {
        let Some(term) = self.lapsed() else { return Ok(()) };
        // In a box: every write would keep room for it.
        let confirmed = Box::pin(self.raft.get_read_linearizer(self.read_index_option())).await;
        match confirmed {
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => Err(forward.leader_id),
            _ if self.role().term != term => Err(None),
            // Without a majority the write is refused as any other.
            _ => Ok(()),
        }
    }

    /// The term of a leader whose lease is over, or nearly, though it is followed.
    fn lapsed(&self) -> Option<u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let timing = self.rest.timing;
        let is_good = |age: Duration| age + timing.heartbeat < timing.election_max;
        if metrics.state != ServerState::Leader || metrics.last_quorum_acked.is_some_and(|at| is_good(at.elapsed())) {
            return None;
        }
        let has_others = metrics.membership_config.voter_ids().nth(1).is_some();
        (has_others && self.rest.lock().hears_majority(&metrics, timing.election_max)).then_some(metrics.current_term)
    }
}

/// Of a leader whose membership is settled.
fn claim(metrics: &Metrics) -> Option<Claim> {
    let committed = metrics.cluster_committed?;
    let membership = metrics.membership_config.membership();
    let is_settled = *metrics.membership_config.log_id() <= Some(committed)
        && matches!(&membership.get_joint_config()[..], [voters] if voters.contains(&metrics.id));
    let leads = metrics.running_state.is_ok() && metrics.state == ServerState::Leader;
    (leads && is_settled).then(|| Claim {
        term: metrics.current_term,
        committed: committed.index,
        followers: membership
            .nodes()
            .map(|(id, ())| *id)
            .filter(|id| *id != metrics.id)
            .collect(),
    })
}

fn followed(metrics: &Metrics) -> Option<Reign> {
    let leader = metrics.current_leader.filter(|leader| *leader != metrics.id)?;
    metrics.running_state.is_ok().then_some(Reign {
        leader,
        term: metrics.current_term,
    })
}
