//! Adaptive concurrency limiter for the commands that this node has in flight to each shard.
//!
//! Under overload, requests must queue somewhere. Queueing in the client's socket is free, whereas queueing inside the
//! node delays heartbeats, reads and other devices. The limiter therefore admits only as many commands as complete
//! within [`TARGET_LATENCY`], and stops reading from connections while it is full. Tenants are served round-robin, and
//! FIFO within a tenant.
//!
//! Each shard has its own limiter, so that a leaderless shard does not block the others. The limit follows the measured
//! latency, as in TCP Vegas. It needs no configuration and adapts to a slower disk or a busier host within a second.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Poll;
use std::time::{Duration, Instant};

use actors::id::{ShardId, TenantId};
use futures::task::AtomicWaker;
use tokio::sync::Semaphore;

/// Target mean latency from submission to response. The limit grows below it and shrinks above it.
const TARGET_LATENCY: Duration = Duration::from_millis(150);
/// Interval between limit adjustments.
const ADJUST_INTERVAL: Duration = Duration::from_millis(100);
/// Above this latency, client data can stay in the socket until the next response.
const SLOW: Duration = Duration::from_millis(50);
/// A shard that has not responded for this long is considered stalled rather than overloaded.
pub const STALLED: Duration = Duration::from_millis(500);
/// Minimum limit, summed over all shards. A lower limit would shrink batches without reducing latency.
const NODE_MIN: usize = 8_192;
/// Maximum limit per shard.
const LIMIT_MAX: usize = 16_384;
/// Maximum commands granted to a waiter at a time.
const QUANTUM: usize = 32;
/// Maximum concurrent session opens, and separately closes, so that a connection storm does not delay connected
/// devices.
const CONCURRENT_SESSION_OPS_MAX: usize = 8;
/// Maximum concurrent device authentications over HTTP.
const CONCURRENT_AUTHS_MAX: usize = 8;
/// Minimum free capacity for a grant. Without it, grants would shrink to single commands.
const GRANT_MIN: usize = 8;

/// A connection or request queued at a limiter.
pub trait LimiterWaiter: Send + Sync {
    /// Grants capacity for `commands`. Returns `false` if the waiter is gone.
    fn grant(&self, commands: usize) -> bool;
}

/// Running sums over the responses to commands. They wrap around.
#[derive(Clone, Copy, Debug, Default)]
pub struct LatencyTotals {
    pub responses: u64,
    pub latency_us: u64,
}

impl LatencyTotals {
    fn plus(self, responses: u64, latency_us: u64) -> Self {
        Self {
            responses: self.responses.wrapping_add(responses),
            latency_us: self.latency_us.wrapping_add(latency_us),
        }
    }
}

/// The per-shard limiters of a node.
pub struct ShardLimiters {
    limiters: Vec<ConcurrencyLimiter>,
}

impl std::fmt::Debug for ShardLimiters {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Gates(…)")
    }
}

impl ShardLimiters {
    /// Creates one limiter per shard.
    pub fn new(shards: u16) -> Arc<Self> {
        let (start, shards) = (Instant::now(), usize::from(shards.max(1)));
        let limit_min = (NODE_MIN / shards).max(QUANTUM);
        Arc::new(Self {
            limiters: (0..shards).map(|_| ConcurrencyLimiter::new(start, limit_min)).collect(),
        })
    }

    pub fn for_shard(&self, shard: ShardId) -> &ConcurrencyLimiter {
        &self.limiters[usize::from(shard.0) % self.limiters.len()]
    }

    pub fn latency_totals(&self) -> LatencyTotals {
        self.limiters.iter().fold(LatencyTotals::default(), |sum, limiter| {
            let window = limiter.window.lock().unwrap_or_else(PoisonError::into_inner);
            let own = window.earlier.plus(window.responses, window.latency_us);
            sum.plus(own.responses, own.latency_us)
        })
    }

    /// Number of queued waiters across all shards.
    pub fn waiting(&self) -> usize {
        self.limiters
            .iter()
            .map(|limiter| limiter.waiting.load(Ordering::Relaxed))
            .sum()
    }
}

/// One FIFO queue for each tenant, served round-robin, so that more connections do not win a tenant more turns.
#[derive(Default)]
struct FairQueue {
    /// Empty queues stay, so that waiting allocates nothing, until there are [`Self::IDLE_QUEUES_MAX`].
    by_tenant: BTreeMap<TenantId, VecDeque<Arc<dyn LimiterWaiter>>>,
    /// The tenants with a non-empty queue, the next one first.
    rotation: VecDeque<TenantId>,
    len: usize,
}

impl FairQueue {
    const IDLE_QUEUES_MAX: usize = 64;

    fn push(&mut self, tenant: TenantId, waiting: Arc<dyn LimiterWaiter>) {
        if self.by_tenant.len() > self.rotation.len() + Self::IDLE_QUEUES_MAX {
            self.by_tenant.retain(|_, queue| !queue.is_empty());
        }
        let queue = self.by_tenant.entry(tenant).or_default();
        if queue.is_empty() {
            self.rotation.push_back(tenant);
        }
        queue.push_back(waiting);
        self.len += 1;
    }

    fn pop(&mut self) -> Option<Arc<dyn LimiterWaiter>> {
        let tenant = self.rotation.pop_front()?;
        let queue = self.by_tenant.get_mut(&tenant)?;
        let first = queue.pop_front()?;
        if !queue.is_empty() {
            self.rotation.push_back(tenant);
        }
        self.len -= 1;
        Some(first)
    }
}

pub struct ConcurrencyLimiter {
    /// Commands in flight, plus capacity granted but not yet used.
    in_flight: AtomicUsize,
    limit: AtomicUsize,
    limit_min: usize,
    /// Queue length, so that the lock can be skipped while the queue is empty.
    waiting: AtomicUsize,
    queue: Mutex<FairQueue>,
    window: Mutex<LatencyWindow>,
    /// FIFO permits for opening and closing sessions.
    pub opening: Semaphore,
    pub closing: Semaphore,
    /// Permits for per-request device authentication. They are separate so that unauthenticated requests cannot delay
    /// connecting devices.
    pub authenticating: Semaphore,
    start: Instant,
    /// Time of the latest response, in milliseconds since `start`.
    last_response_ms: AtomicU64,
    /// Whether latency exceeded [`SLOW`] at the last adjustment.
    slow: AtomicBool,
}

/// Latency samples since the last limit adjustment.
struct LatencyWindow {
    since: Instant,
    responses: u64,
    latency_us: u64,
    /// The sums of all previous windows.
    earlier: LatencyTotals,
    /// Whether any waiter was queued.
    limited: bool,
}

impl ConcurrencyLimiter {
    fn new(start: Instant, limit_min: usize) -> Self {
        Self {
            in_flight: AtomicUsize::new(0),
            limit: AtomicUsize::new(limit_min),
            limit_min,
            waiting: AtomicUsize::new(0),
            queue: Mutex::default(),
            window: Mutex::new(LatencyWindow {
                since: start,
                responses: 0,
                earlier: LatencyTotals::default(),
                latency_us: 0,
                limited: false,
            }),
            opening: Semaphore::new(CONCURRENT_SESSION_OPS_MAX),
            closing: Semaphore::new(CONCURRENT_SESSION_OPS_MAX),
            authenticating: Semaphore::new(CONCURRENT_AUTHS_MAX),
            start,
            last_response_ms: AtomicU64::new(0),
            slow: AtomicBool::new(false),
        }
    }

    /// Admits one command, unless the limiter is full or has waiters.
    pub fn try_acquire(&self) -> bool {
        let limit = self.limit.load(Ordering::Relaxed);
        let more = |in_flight: usize| (in_flight < limit).then_some(in_flight + 1);
        self.waiting.load(Ordering::Relaxed) == 0
            && self
                .in_flight
                .fetch_update(Ordering::SeqCst, Ordering::Relaxed, more)
                .is_ok()
    }

    /// Queues a connection or request of `tenant` for a grant.
    pub fn enqueue(&self, tenant: TenantId, waiting: Arc<dyn LimiterWaiter>) {
        let mut queue = self.queue();
        queue.push(tenant, waiting);
        self.waiting.store(queue.len, Ordering::SeqCst);
        // Capacity released concurrently may have missed this waiter.
        self.dispatch(&mut queue);
        drop(queue);
        if let Ok(mut window) = self.window.try_lock() {
            window.limited = true;
        }
    }

    /// Records `commands` responses with a total of `latency`, and releases their capacity.
    pub fn record_responses(&self, commands: usize, latency: Duration, now: Instant) {
        self.last_response_ms
            .store(millis(now.saturating_duration_since(self.start)), Ordering::Relaxed);
        // Drop the sample if the lock is contended.
        if let Ok(mut window) = self.window.try_lock() {
            window.responses += commands as u64;
            window.latency_us += u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
            if now.saturating_duration_since(window.since) >= ADJUST_INTERVAL {
                let limit = self.limit.load(Ordering::Relaxed);
                let limit = window.next_limit(limit).clamp(self.limit_min, LIMIT_MAX);
                self.limit.store(limit, Ordering::Relaxed);
                self.slow.store(window.latency() > SLOW, Ordering::Relaxed);
                *window = LatencyWindow {
                    earlier: window.earlier.plus(window.responses, window.latency_us),
                    since: now,
                    responses: 0,
                    latency_us: 0,
                    limited: self.waiting.load(Ordering::Relaxed) > 0,
                };
            }
        }
        self.release(commands);
    }

    /// Releases capacity without recording latency.
    pub fn release(&self, commands: usize) {
        self.in_flight.fetch_sub(commands, Ordering::SeqCst);
        if self.waiting.load(Ordering::SeqCst) > 0 {
            self.dispatch(&mut self.queue());
        }
    }

    /// Acquires a permit for one command, for callers without a connection. Returns `None` after `timeout`; the caller
    /// should then reject the request.
    pub async fn acquire(&self, tenant: TenantId, timeout: Duration) -> Option<CommandPermit<'_>> {
        if !self.try_acquire() {
            self.turn(tenant, timeout).await?;
        }
        Some(CommandPermit {
            limiter: self,
            since: Instant::now(),
        })
    }

    async fn turn(&self, tenant: TenantId, timeout: Duration) -> Option<()> {
        let entry = QueueEntry {
            limiter: self,
            turn: Arc::default(),
        };
        self.enqueue(tenant, entry.turn.clone());
        let granted = poll_fn(|cx| {
            entry.turn.waker.register(cx.waker());
            match entry.turn.take() {
                0 => Poll::Pending,
                granted => Poll::Ready(granted),
            }
        });
        let granted = tokio::time::timeout(timeout, granted).await.ok()?;
        self.release(granted - 1);
        Some(())
    }

    /// Whether the shard has responded recently, in which case queueing indicates load.
    pub fn is_responsive(&self, now: Instant) -> bool {
        let now = millis(now.saturating_duration_since(self.start));
        now.saturating_sub(self.last_response_ms.load(Ordering::Relaxed)) < millis(STALLED)
    }

    /// Whether the shard responds, but with high latency.
    pub fn is_slow(&self, now: Instant) -> bool {
        self.slow.load(Ordering::Relaxed) && self.is_responsive(now)
    }

    fn queue(&self) -> MutexGuard<'_, FairQueue> {
        // No code panics while holding this lock, so poisoning can be ignored.
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn dispatch(&self, queue: &mut FairQueue) {
        let limit = self.limit.load(Ordering::Relaxed);
        while queue.len > 0 {
            let in_flight = self.in_flight.load(Ordering::SeqCst);
            let capacity = limit.saturating_sub(in_flight);
            if capacity < GRANT_MIN {
                // Dispatch runs again when in-flight commands complete.
                break;
            }
            let Some(first) = queue.pop() else { break };
            let grant = capacity.min(QUANTUM);
            self.in_flight.fetch_add(grant, Ordering::SeqCst);
            if !first.grant(grant) {
                self.in_flight.fetch_sub(grant, Ordering::SeqCst);
            }
        }
        self.waiting.store(queue.len, Ordering::SeqCst);
    }
}

/// A queue entry. Dropping it releases any unused grant.
struct QueueEntry<'a> {
    limiter: &'a ConcurrencyLimiter,
    turn: Arc<RequestWaiter>,
}

/// The waiter for a caller without a connection.
#[derive(Default)]
struct RequestWaiter {
    granted: Mutex<GrantState>,
    waker: AtomicWaker,
}

#[derive(Default)]
struct GrantState {
    commands: usize,
    /// Whether the caller has stopped waiting.
    closed: bool,
}

impl RequestWaiter {
    fn take(&self) -> usize {
        std::mem::take(&mut self.lock().commands)
    }

    /// Rejects further grants and returns the unused capacity.
    fn close(&self) -> usize {
        let mut granted = self.lock();
        granted.closed = true;
        std::mem::take(&mut granted.commands)
    }

    fn lock(&self) -> MutexGuard<'_, GrantState> {
        // No code panics while holding this lock, so poisoning can be ignored.
        self.granted.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl LimiterWaiter for RequestWaiter {
    fn grant(&self, commands: usize) -> bool {
        let mut granted = self.lock();
        if granted.closed {
            return false;
        }
        granted.commands += commands;
        drop(granted);
        self.waker.wake();
        true
    }
}

impl Drop for QueueEntry<'_> {
    fn drop(&mut self) {
        let granted = self.turn.close();
        if granted > 0 {
            self.limiter.release(granted);
        }
    }
}

/// An admitted command. Dropping the permit records its response.
pub struct CommandPermit<'a> {
    limiter: &'a ConcurrencyLimiter,
    since: Instant,
}

impl Drop for CommandPermit<'_> {
    fn drop(&mut self) {
        self.limiter.record_responses(1, self.since.elapsed(), Instant::now());
    }
}

impl LatencyWindow {
    /// Mean latency.
    fn latency(&self) -> Duration {
        Duration::from_micros(self.latency_us / self.responses.max(1))
    }

    fn next_limit(&self, limit: usize) -> usize {
        if self.responses == 0 {
            return limit;
        }
        let (target, observed) = (TARGET_LATENCY.as_secs_f64(), self.latency().as_secs_f64());
        if observed > target {
            // Shrink by at most a third per step, to limit the effect of outliers.
            (limit as f64 * (target / observed).max(0.66)) as usize
        } else if self.limited {
            limit + limit / 4 + 8
        } else {
            limit
        }
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: usize = 256;

    fn limiter() -> ConcurrencyLimiter {
        ConcurrencyLimiter::new(Instant::now(), LIMIT)
    }

    fn fill(limiter: &ConcurrencyLimiter) -> usize {
        (0..).take_while(|_| limiter.try_acquire()).count()
    }

    /// New commands cannot overtake waiters, which are served in FIFO order.
    #[test]
    fn full_limiter_serves_waiters_in_order() {
        let gate = limiter();
        assert_eq!(fill(&gate), LIMIT);
        let turns: Vec<Arc<RequestWaiter>> = (0..3).map(|_| Arc::default()).collect();
        turns
            .iter()
            .for_each(|turn| gate.enqueue(TenantId::DEFAULT, turn.clone()));
        let grants = || turns.iter().map(|turn| turn.take()).collect::<Vec<_>>();
        assert_eq!(grants(), [0, 0, 0]);

        gate.release(QUANTUM + GRANT_MIN);
        assert_eq!(grants(), [QUANTUM, GRANT_MIN, 0]);
        gate.release(GRANT_MIN - 1);
        assert_eq!(grants(), [0, 0, 0], "capacity is below the minimum grant");
        assert!(!gate.try_acquire(), "one waiter is still queued");
        gate.release(QUANTUM);
        assert_eq!(grants(), [0, 0, QUANTUM]);
        assert!(gate.try_acquire());
    }

    #[test]
    fn tenants_take_turns_however_many_connections_wait() {
        let gate = limiter();
        fill(&gate);
        let turns: Vec<Arc<RequestWaiter>> = (0..7).map(|_| Arc::default()).collect();
        for (turn, tenant) in turns.iter().zip([1, 1, 1, 1, 2, 2, 3]) {
            gate.enqueue(TenantId(tenant), turn.clone());
        }
        for expected in [0, 4, 6, 1, 5, 2, 3] {
            gate.release(QUANTUM);
            assert_eq!(turns.iter().position(|turn| turn.take() > 0), Some(expected));
        }
        assert_eq!(gate.waiting.load(Ordering::SeqCst), 0);
    }

    /// A closed connection does not retain its grant.
    #[test]
    fn grant_of_closed_waiter_goes_to_next() {
        let gate = limiter();
        fill(&gate);
        let (dead, alive) = (Arc::<RequestWaiter>::default(), Arc::<RequestWaiter>::default());
        gate.enqueue(TenantId::DEFAULT, dead.clone());
        gate.enqueue(TenantId::DEFAULT, alive.clone());
        assert_eq!(dead.close(), 0);
        gate.release(QUANTUM);
        assert_eq!(alive.take(), QUANTUM);
        assert_eq!(gate.in_flight.load(Ordering::SeqCst), LIMIT);
    }

    /// The limit shrinks at high latency, grows at low latency while there are waiters, and stays in range.
    #[test]
    fn the_limit_follows_the_latency() {
        let gate = limiter();
        let mut now = gate.start;
        let mut after = |latency: Duration, limited: bool| {
            now += ADJUST_INTERVAL;
            gate.in_flight.fetch_add(10, Ordering::SeqCst);
            gate.window.lock().unwrap().limited = limited;
            gate.record_responses(10, latency * 10, now);
            gate.limit.load(Ordering::Relaxed)
        };
        assert_eq!(after(TARGET_LATENCY / 2, false), LIMIT, "no waiters");
        let more = after(TARGET_LATENCY / 2, true);
        assert!(more > LIMIT);
        assert!(after(TARGET_LATENCY * 2, true) < more);
        let low = (0..50).map(|_| after(TARGET_LATENCY * 9, true)).last();
        assert_eq!(low, Some(LIMIT));
        let high = (0..100).map(|_| after(TARGET_LATENCY / 2, true)).last();
        assert_eq!(high, Some(LIMIT_MAX));
    }

    /// A shard with late responses is slow; one with no responses is stalled.
    #[test]
    fn slow_shard_is_not_stalled() {
        let gate = limiter();
        let after = |at: Duration, latency: Duration| {
            gate.in_flight.fetch_add(1, Ordering::SeqCst);
            gate.record_responses(1, latency, gate.start + at);
            gate.is_slow(gate.start + at)
        };
        assert!(!after(ADJUST_INTERVAL, SLOW));
        assert!(after(ADJUST_INTERVAL * 2, SLOW * 2));
        assert!(!gate.is_slow(gate.start + ADJUST_INTERVAL * 2 + STALLED));
        assert!(!after(ADJUST_INTERVAL * 9, SLOW / 2));
    }

    /// A leaderless shard does not respond, which is not overload.
    #[test]
    fn stalled_shard_is_detected() {
        let gate = limiter();
        gate.in_flight.fetch_add(1, Ordering::SeqCst);
        gate.record_responses(1, TARGET_LATENCY, gate.start + Duration::from_secs(9));
        assert!(gate.is_responsive(gate.start + Duration::from_secs(9) + STALLED / 2));
        assert!(!gate.is_responsive(gate.start + Duration::from_secs(9) + STALLED));
    }
}
