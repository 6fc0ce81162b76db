//! Schedules the proposals of all shards that a node leads into shared rounds.
//!
//! Proposals made together reach each peer in one frame and each disk with one fsync; separate proposals pay for both
//! every time. A round therefore starts when the previous one is committed and includes everything waiting by then. If
//! nothing is in flight it starts immediately, so timers only add latency on a busy node. A slow group delays the
//! others by at most [`ROUND_MAX`].

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

/// Maximum time that a round may delay the next one.
const ROUND_MAX: Duration = Duration::from_millis(20);
/// The pause after a round is its duration divided by this, so it grows with load.
const GAP_DIVISOR: u32 = 2;
/// Longest pause after a round.
const GAP_MAX: Duration = Duration::from_millis(10);
/// Shorter pauses are skipped, because they are below the timer resolution.
const GAP_MIN: Duration = Duration::from_millis(1);
/// A round with at least this many messages is followed by a pause of at least [`GAP_BUSY`]: more messages are likely,
/// and the per-round cost exceeds the per-message cost.
const BUSY_MESSAGES: usize = 8;
const GAP_BUSY: Duration = Duration::from_millis(3);

/// One per node, shared by its arbiters.
#[derive(Default)]
pub struct ProposalScheduler {
    state: Mutex<RoundState>,
}

#[derive(Default)]
struct RoundState {
    /// The current round, counted from 1.
    round: u64,
    started_at: Option<Instant>,
    /// Number of its proposals that have no outcome yet.
    open: usize,
    /// Duration of the previous round.
    last_duration: Duration,
    /// Moving average of the durations.
    mean_duration: Duration,
    /// The latest result of [`ProposalScheduler::next_tick`].
    tick: Option<Instant>,
    ended_at: Option<Instant>,
    /// Number of messages in the current round.
    message_count: usize,
    requested: Vec<Arc<ProposalSlot>>,
    /// The start of the next round is scheduled.
    is_scheduled: bool,
}

impl RoundState {
    /// Slow commits shorten the wait, to leave them more of the latency budget. The slowest take about twice the mean.
    /// Shortening it by more than a third would cost so much CPU that latency rises again.
    fn tick_period(&self, delay: Duration) -> Duration {
        let excess = (2 * self.mean_duration).saturating_sub(delay / 4);
        delay.saturating_sub(excess.min(delay / 3))
    }

    /// Returns the pause required after the previous round.
    fn gap(&self) -> Duration {
        let gap = (self.last_duration / GAP_DIVISOR).min(GAP_MAX);
        if self.message_count >= BUSY_MESSAGES {
            gap.max(GAP_BUSY)
        } else {
            gap
        }
    }
}

/// One journal's registration with the scheduler.
pub struct ProposalSlot {
    slot_state: Mutex<SlotState>,
    wake: Arc<Notify>,
}

#[derive(Default)]
struct SlotState {
    requested: bool,
    permit: Option<ProposalPermit>,
}

/// Allows one proposal in a round. Dropped when the proposal has its outcome.
pub struct ProposalPermit {
    scheduler: Arc<ProposalScheduler>,
    round: u64,
}

impl ProposalPermit {
    /// Records the number of messages in the proposal.
    pub fn record_messages(&self, messages: usize) {
        self.scheduler.record_messages(self.round, messages);
    }
}

impl ProposalSlot {
    /// `wake` is notified when a permit is available.
    pub fn new(wake: Arc<Notify>) -> Arc<Self> {
        Arc::new(Self {
            slot_state: Mutex::default(),
            wake,
        })
    }

    fn lock(&self) -> MutexGuard<'_, SlotState> {
        self.slot_state.lock().expect("lock is not poisoned")
    }

    pub fn take(&self) -> Option<ProposalPermit> {
        self.lock().permit.take()
    }
}

impl ProposalScheduler {
    fn lock(&self) -> MutexGuard<'_, RoundState> {
        self.state.lock().expect("lock is not poisoned")
    }

    /// When the deferrable commands of all shards are proposed next: at most `delay` from now.
    pub fn next_tick(&self, delay: Duration) -> Instant {
        let mut state = self.lock();
        let (now, period) = (Instant::now(), state.tick_period(delay));
        let next = match state.tick {
            Some(tick) if tick > now => tick.min(now + delay),
            Some(tick) if tick + period > now => tick + period,
            _ => now + period,
        };
        *state.tick.insert(next)
    }

    /// Requests a permit for the next round. `slot` receives it when the round starts.
    pub fn request_permit(self: &Arc<Self>, slot: &Arc<ProposalSlot>) {
        {
            let mut slot_state = slot.lock();
            if slot_state.requested || slot_state.permit.is_some() {
                return;
            }
            slot_state.requested = true;
        }
        let mut state = self.lock();
        state.requested.push(slot.clone());
        if state.open == 0 {
            self.schedule_next(&mut state);
        } else if state.requested.len() == 1 {
            let at = state
                .started_at
                .map_or_else(Instant::now, |started_at| started_at + ROUND_MAX);
            self.start_at(at, state.round);
        }
    }

    /// Schedules the next round after the required pause.
    fn schedule_next(self: &Arc<Self>, state: &mut RoundState) {
        if state.is_scheduled {
            return;
        }
        state.is_scheduled = true;
        let gap = state.gap();
        let at = match state.ended_at {
            Some(ended_at) if gap >= GAP_MIN => ended_at + gap,
            _ => Instant::now(),
        };
        self.start_at(at, state.round);
    }

    /// Starts the round from a separate task, so that all journals ready in this event loop iteration can join.
    fn start_at(self: &Arc<Self>, at: Instant, previous: u64) {
        let scheduler = self.clone();
        tokio::spawn(async move {
            if at > Instant::now() {
                tokio::time::sleep_until(at).await;
            }
            scheduler.start_round(previous);
        });
    }

    /// Starts the round after `previous`, unless it has already started.
    fn start_round(self: &Arc<Self>, previous: u64) {
        let (round, slots) = {
            let mut state = self.lock();
            if state.round != previous {
                return;
            }
            state.is_scheduled = false;
            if state.requested.is_empty() {
                return;
            }
            state.round += 1;
            state.started_at = Some(Instant::now());
            state.open = state.requested.len();
            state.message_count = 0;
            (state.round, std::mem::take(&mut state.requested))
        };
        for slot in slots {
            let permit = ProposalPermit {
                scheduler: self.clone(),
                round,
            };
            {
                let mut slot_state = slot.lock();
                slot_state.requested = false;
                slot_state.permit = Some(permit);
            }
            slot.wake.notify_one();
        }
    }

    /// Ends the pause early when a peer's round reaches this node's disk, so that both share one fsync. This aligns the
    /// rounds of all nodes.
    pub fn nudge(self: &Arc<Self>) {
        let state = self.lock();
        if state.is_scheduled && state.open == 0 && !state.requested.is_empty() {
            self.start_at(Instant::now(), state.round);
        }
    }

    fn record_messages(&self, round: u64, messages: usize) {
        let mut state = self.lock();
        if state.round == round {
            state.message_count += messages;
        }
    }

    fn on_proposal_done(self: &Arc<Self>, round: u64) {
        let mut state = self.lock();
        // A straggler from a round that timed out.
        if state.round != round {
            return;
        }
        state.open -= 1;
        if state.open > 0 {
            return;
        }
        let now = Instant::now();
        state.last_duration = state.started_at.map_or(Duration::ZERO, |started_at| now - started_at);
        state.mean_duration = (7 * state.mean_duration + state.last_duration) / 8;
        state.ended_at = Some(now);
        if !state.requested.is_empty() {
            self.schedule_next(&mut state);
        }
    }
}

impl Drop for ProposalPermit {
    fn drop(&mut self) {
        self.scheduler.on_proposal_done(self.round);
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

    /// Makes the current round's duration zero, even if the test thread is preempted.
    fn stop_clock(scheduler: &ProposalScheduler) {
        scheduler.lock().started_at = Some(Instant::now() + Duration::from_secs(3600));
    }

    /// Runs all tasks that need no timer.
    async fn settle() {
        for _ in 0..3 {
            tokio::task::yield_now().await;
        }
    }

    #[test]
    fn slow_commits_shorten_the_tick_by_at_most_a_third() {
        for (commit_ms, delay_ms, period_ms) in [(0, 60, 60), (7, 60, 60), (12, 60, 51), (500, 60, 40), (500, 0, 0)] {
            let state = RoundState {
                mean_duration: Duration::from_millis(commit_ms),
                ..RoundState::default()
            };
            assert_eq!(
                state.tick_period(Duration::from_millis(delay_ms)).as_millis(),
                period_ms
            );
        }
    }

    #[tokio::test]
    async fn idle_scheduler_grants_without_timer() {
        let (scheduler, [slot]) = (Arc::new(ProposalScheduler::default()), slots());
        for _ in 0..100 {
            scheduler.request_permit(&slot);
            settle().await;
            stop_clock(&scheduler);
            assert!(slot.take().is_some());
        }
    }

    #[tokio::test]
    async fn waiting_slots_share_the_next_round() {
        let (scheduler, [first, second, third]) = (Arc::new(ProposalScheduler::default()), slots());
        scheduler.request_permit(&first);
        let open = permit(&first).await;
        stop_clock(&scheduler);
        scheduler.request_permit(&second);
        scheduler.request_permit(&third);
        scheduler.request_permit(&second);
        settle().await;
        assert!(second.take().is_none() && third.take().is_none());
        drop(open);
        let permits = (permit(&second).await, permit(&third).await);
        assert_eq!(permits.0.round, permits.1.round);
        assert_eq!(scheduler.lock().open, 2);
    }

    #[tokio::test]
    async fn peer_round_ends_pause_after_busy_round() {
        let (scheduler, [first, second]) = (Arc::new(ProposalScheduler::default()), slots());
        scheduler.request_permit(&first);
        let open = permit(&first).await;
        open.record_messages(BUSY_MESSAGES - 1);
        assert!(scheduler.lock().gap() < GAP_BUSY);
        open.record_messages(1);
        assert!(scheduler.lock().gap() >= GAP_BUSY);
        drop(open);
        scheduler.request_permit(&second);
        scheduler.nudge();
        settle().await;
        assert!(second.take().is_some());
    }

    #[tokio::test]
    async fn slow_shard_does_not_block_others() {
        let (scheduler, [slow, other]) = (Arc::new(ProposalScheduler::default()), slots());
        scheduler.request_permit(&slow);
        let stuck = permit(&slow).await;
        scheduler.request_permit(&other);
        let permit = permit(&other).await;
        drop(stuck);
        assert_eq!(scheduler.lock().open, 1, "a straggler must not end a later round");
        drop(permit);
        assert_eq!(scheduler.lock().open, 0);
    }

    #[tokio::test]
    async fn dropped_journal_releases_its_permit() {
        let (scheduler, [first, second]) = (Arc::new(ProposalScheduler::default()), slots());
        scheduler.request_permit(&first);
        drop(first);
        settle().await;
        scheduler.request_permit(&second);
        settle().await;
        assert!(second.take().is_some());
    }
}
