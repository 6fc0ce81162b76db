//! When the shards that a node leads propose: together, in rounds.
//!
//! What many groups propose at once reaches each peer in one frame and each disk with one sync;
//! proposals that leave one by one cost all of that each. So a round begins once the former one is
//! committed, and takes everything along that waits by then. While nothing is in flight it begins
//! at once: nobody waits for a timer unless the node is busy, and for a slow group never longer
//! than [`ROUND_MAX`].

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

/// How long a round may keep the next one waiting.
const ROUND_MAX: Duration = Duration::from_millis(20);
/// The pause after a round, as a share of what it took: the busier the machine, the longer.
const GAP_SHARE: u32 = 2;
/// Longest pause after a round.
const GAP_MAX: Duration = Duration::from_millis(10);
/// A shorter pause is none: timers are not finer.
const GAP_MIN: Duration = Duration::from_millis(1);
/// A round that carried so many messages is followed by a pause of [`GAP_BUSY`] at least: others are
/// about to come, and what they share costs more than they do.
const BUSY: usize = 8;
const GAP_BUSY: Duration = Duration::from_millis(3);

/// One per node, shared by its arbiters.
#[derive(Default)]
pub struct ProposalScheduler {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The present round, from 1.
    round: u64,
    began: Option<Instant>,
    /// Its proposals without an outcome.
    open: usize,
    /// What the former round took.
    took: Duration,
    over: Option<Instant>,
    /// Messages of the present round.
    carried: usize,
    asked: Vec<Arc<ProposalSlot>>,
    /// The next round is about to begin.
    called: bool,
}

impl State {
    /// The pause that the former round calls for.
    fn gap(&self) -> Duration {
        let gap = (self.took / GAP_SHARE).min(GAP_MAX);
        if self.carried >= BUSY {
            gap.max(GAP_BUSY)
        } else {
            gap
        }
    }
}

/// The place of one journal in the rounds.
pub struct ProposalSlot {
    held: Mutex<Held>,
    wake: Arc<Notify>,
}

#[derive(Default)]
struct Held {
    asked: bool,
    permit: Option<ProposalPermit>,
}

/// The right to propose once in a round; dropped when the proposal has its outcome.
pub struct ProposalPermit {
    scheduler: Arc<ProposalScheduler>,
    round: u64,
}

impl ProposalPermit {
    /// How many messages the proposal brings along.
    pub fn carries(&self, messages: usize) {
        self.scheduler.carries(self.round, messages);
    }
}

impl ProposalSlot {
    /// `wake` is notified when a permit is there.
    pub fn new(wake: Arc<Notify>) -> Arc<Self> {
        Arc::new(Self {
            held: Mutex::default(),
            wake,
        })
    }

    fn lock(&self) -> MutexGuard<'_, Held> {
        self.held.lock().expect("no holder of this lock panics")
    }

    pub fn take(&self) -> Option<ProposalPermit> {
        self.lock().permit.take()
    }
}

impl ProposalScheduler {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder of this lock panics")
    }

    /// Asks for a permit in the next round; `slot` holds the permit once the round begins.
    pub fn ask(self: &Arc<Self>, slot: &Arc<ProposalSlot>) {
        {
            let mut held = slot.lock();
            if held.asked || held.permit.is_some() {
                return;
            }
            held.asked = true;
        }
        let mut state = self.lock();
        state.asked.push(slot.clone());
        if state.open == 0 {
            self.call(&mut state);
        } else if state.asked.len() == 1 {
            let at = state.began.map_or_else(Instant::now, |began| began + ROUND_MAX);
            self.begin_at(at, state.round);
        }
    }

    /// Has the next round begun after the pause that the former one calls for.
    fn call(self: &Arc<Self>, state: &mut State) {
        if state.called {
            return;
        }
        state.called = true;
        let gap = state.gap();
        let at = match state.over {
            Some(over) if gap >= GAP_MIN => over + gap,
            _ => Instant::now(),
        };
        self.begin_at(at, state.round);
    }

    /// In a task of its own, so that whoever is ready in this turn of the loop comes along.
    fn begin_at(self: &Arc<Self>, at: Instant, former: u64) {
        let scheduler = self.clone();
        tokio::spawn(async move {
            if at > Instant::now() {
                tokio::time::sleep_until(at).await;
            }
            scheduler.begin(former);
        });
    }

    /// Begins the round after `former`, unless it has begun.
    fn begin(self: &Arc<Self>, former: u64) {
        let (round, slots) = {
            let mut state = self.lock();
            if state.round != former {
                return;
            }
            state.called = false;
            if state.asked.is_empty() {
                return;
            }
            state.round += 1;
            state.began = Some(Instant::now());
            state.open = state.asked.len();
            state.carried = 0;
            (state.round, std::mem::take(&mut state.asked))
        };
        for slot in slots {
            let permit = ProposalPermit {
                scheduler: self.clone(),
                round,
            };
            {
                let mut held = slot.lock();
                held.asked = false;
                held.permit = Some(permit);
            }
            slot.wake.notify_one();
        }
    }

    /// A peer's round has come to this node's disk: a pause ends, so that both share the sync.
    /// Rounds of all nodes fall into step that way.
    pub fn nudge(self: &Arc<Self>) {
        let state = self.lock();
        if state.called && state.open == 0 && !state.asked.is_empty() {
            self.begin_at(Instant::now(), state.round);
        }
    }

    fn carries(&self, round: u64, messages: usize) {
        let mut state = self.lock();
        if state.round == round {
            state.carried += messages;
        }
    }

    fn ended(self: &Arc<Self>, round: u64) {
        let mut state = self.lock();
        // A straggler of a round that was not waited for.
        if state.round != round {
            return;
        }
        state.open -= 1;
        if state.open > 0 {
            return;
        }
        let now = Instant::now();
        state.took = state.began.map_or(Duration::ZERO, |began| now - began);
        state.over = Some(now);
        if !state.asked.is_empty() {
            self.call(&mut state);
        }
    }
}

impl Drop for ProposalPermit {
    fn drop(&mut self) {
        self.scheduler.ended(self.round);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn slots<const N: usize>() -> [Arc<ProposalSlot>; N] {
        std::array::from_fn(|_| ProposalSlot::new(Arc::default()))
    }

    async fn permit(slot: &ProposalSlot) -> ProposalPermit {
        loop {
            if let Some(permit) = slot.take() {
                return permit;
            }
            slot.wake.notified().await;
        }
    }

    /// The present round takes no time, however long the test's thread is preempted.
    fn stop_clock(scheduler: &ProposalScheduler) {
        scheduler.lock().began = Some(Instant::now() + Duration::from_secs(3600));
    }

    /// Whatever needs no timer has happened.
    async fn settle() {
        for _ in 0..3 {
            tokio::task::yield_now().await;
        }
    }

    #[tokio::test]
    async fn while_nothing_is_in_flight_nobody_waits_for_a_timer() {
        let (scheduler, [slot]) = (Arc::new(ProposalScheduler::default()), slots());
        for _ in 0..100 {
            scheduler.ask(&slot);
            settle().await;
            stop_clock(&scheduler);
            assert!(slot.take().is_some());
        }
    }

    #[tokio::test]
    async fn what_waits_leaves_together_when_the_round_is_over() {
        let (scheduler, [first, second, third]) = (Arc::new(ProposalScheduler::default()), slots());
        scheduler.ask(&first);
        let open = permit(&first).await;
        stop_clock(&scheduler);
        scheduler.ask(&second);
        scheduler.ask(&third);
        scheduler.ask(&second);
        settle().await;
        assert!(second.take().is_none() && third.take().is_none());
        drop(open);
        let permits = (permit(&second).await, permit(&third).await);
        assert_eq!(permits.0.round, permits.1.round);
        assert_eq!(scheduler.lock().open, 2);
    }

    #[tokio::test]
    async fn a_round_of_many_is_followed_by_a_pause_that_a_peers_round_ends() {
        let (scheduler, [first, second]) = (Arc::new(ProposalScheduler::default()), slots());
        scheduler.ask(&first);
        let open = permit(&first).await;
        open.carries(BUSY - 1);
        assert!(scheduler.lock().gap() < GAP_BUSY);
        open.carries(1);
        assert!(scheduler.lock().gap() >= GAP_BUSY);
        drop(open);
        scheduler.ask(&second);
        scheduler.nudge();
        settle().await;
        assert!(second.take().is_some());
    }

    #[tokio::test]
    async fn a_slow_shard_holds_nobody_up_for_good() {
        let (scheduler, [slow, other]) = (Arc::new(ProposalScheduler::default()), slots());
        scheduler.ask(&slow);
        let stuck = permit(&slow).await;
        scheduler.ask(&other);
        let permit = permit(&other).await;
        drop(stuck);
        assert_eq!(scheduler.lock().open, 1, "a straggler must not end a later round");
        drop(permit);
        assert_eq!(scheduler.lock().open, 0);
    }

    #[tokio::test]
    async fn a_journal_that_is_gone_keeps_no_permit() {
        let (scheduler, [first, second]) = (Arc::new(ProposalScheduler::default()), slots());
        scheduler.ask(&first);
        drop(first);
        settle().await;
        scheduler.ask(&second);
        settle().await;
        assert!(second.take().is_some());
    }
}
