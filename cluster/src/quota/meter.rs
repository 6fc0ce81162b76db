//! One tenant on one node: what it uses, and whether its next message is let in.
//!
//! Called for every message of every device, from all threads: a tenant without a quota pays one
//! look at a number that never changes.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::{Duration, Instant};

use actors::id::TenantId;

use super::{QuotaKind, TenantUsage};

/// What may come at once, though it is more than the rate allows: half a second's worth …
const BURST: Duration = Duration::from_millis(500);
/// … and at least so many messages, or a device that sends one a second would be held back.
const BURST_MESSAGES: u64 = 10;
/// How long a connection beyond the quota is not read: as long as this, and longer with each
/// connection of the tenant, so that to refuse costs the node the same, however many there are.
const THROTTLE_MIN: Duration = Duration::from_millis(250);
const THROTTLE_PER_CONNECTION: Duration = Duration::from_millis(1);
const THROTTLE_MAX: Duration = Duration::from_secs(5);
/// What one message may carry and still count as one; Azure's IoT Hub draws the line there, too.
const MESSAGE_BYTES: usize = 4 * 1024;

/// As how many messages one counts that carries so many bytes: one for each 4 KiB begun.
pub fn billable_messages(bytes: usize) -> u64 {
    bytes.div_ceil(MESSAGE_BYTES).max(1) as u64
}

#[derive(Debug)]
pub struct Meter {
    start: Instant,
    connections: AtomicU64,
    /// Since the start of the process.
    messages: AtomicU64,
    /// What was refused because of each quota, since the start of the process.
    refused: [AtomicU64; 3],
    /// Nanoseconds between two messages at the rate that is allowed here; 0: any rate.
    interval_ns: AtomicU64,
    /// Until when, in nanoseconds from `start`, what was let in uses up the rate.
    paid_ns: AtomicU64,
    /// Messages a second, as its bits.
    rate: AtomicU64,
    counted: AtomicU64,
}

impl Meter {
    pub fn new(start: Instant) -> Self {
        Self {
            start,
            connections: AtomicU64::new(0),
            messages: AtomicU64::new(0),
            refused: Default::default(),
            interval_ns: AtomicU64::new(0),
            paid_ns: AtomicU64::new(0),
            rate: AtomicU64::new(0),
            counted: AtomicU64::new(0),
        }
    }

    /// How long until one more message is let in; `None`: it is now.
    pub fn wait(&self, now: Instant) -> Option<Duration> {
        let interval = self.interval_ns.load(Ordering::Relaxed);
        if interval == 0 {
            return None;
        }
        let ahead = self.paid_ns.load(Ordering::Relaxed).saturating_sub(self.nanos(now));
        let burst = nanos(BURST).max(interval.saturating_mul(BURST_MESSAGES - 1));
        (ahead > burst).then(|| Duration::from_nanos(ahead - burst))
    }

    /// Messages were let in. They may be more than one, and more than the rate allows at once: then
    /// the next ones wait for longer.
    pub fn take(&self, messages: u64, now: Instant) {
        let interval = self.interval_ns.load(Ordering::Relaxed);
        if interval == 0 {
            return;
        }
        let now = self.nanos(now);
        let pay = |paid: u64| Some(paid.max(now).saturating_add(interval.saturating_mul(messages)));
        let _ = self.paid_ns.fetch_update(Ordering::Relaxed, Ordering::Relaxed, pay);
    }

    /// For the figures: messages were taken in.
    pub fn count(&self, messages: u64) {
        self.messages.fetch_add(messages, Ordering::Relaxed);
    }

    /// For the figures: something was refused because of a quota.
    pub fn refused(&self, kind: QuotaKind) {
        self.refused[kind as usize].fetch_add(1, Ordering::Relaxed);
    }

    pub fn refusals(&self, kind: QuotaKind) -> u64 {
        self.refused[kind as usize].load(Ordering::Relaxed)
    }

    /// How long a connection that was refused a message is not read.
    pub fn throttle_delay(&self) -> Duration {
        let connections = u32::try_from(self.connections.load(Ordering::Relaxed)).unwrap_or(u32::MAX);
        (THROTTLE_MIN + THROTTLE_PER_CONNECTION.saturating_mul(connections)).min(THROTTLE_MAX)
    }

    /// A connection of the tenant, for as long as the returned value lives.
    pub fn acquire(self: &Arc<Self>) -> ConnectionSlot {
        self.connections.fetch_add(1, Ordering::Relaxed);
        ConnectionSlot(self.clone())
    }

    /// The same, unless there are as many as `max` already.
    pub(super) fn acquire_below(self: &Arc<Self>, max: u64) -> Option<ConnectionSlot> {
        let more = |taken: u64| (taken < max).then_some(taken + 1);
        let taken = self
            .connections
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, more);
        taken.is_ok().then(|| ConnectionSlot(self.clone()))
    }

    /// Lets in so many messages a second from now on; `None`: any number.
    pub(super) fn set_rate(&self, per_sec: Option<f64>, now: Instant) {
        let interval = per_sec.map_or(0, |rate| (1e9 / rate.max(1e-6)) as u64);
        let previous = self.interval_ns.swap(interval, Ordering::Relaxed);
        if previous == interval {
            return;
        }
        // What is not paid yet is so many messages, whatever each costs.
        let now = self.nanos(now);
        let scale = match previous {
            0 => 0.0,
            previous => interval as f64 / previous as f64,
        };
        let pay = |paid: u64| Some(now + (paid.saturating_sub(now) as f64 * scale) as u64);
        let _ = self.paid_ns.fetch_update(Ordering::Relaxed, Ordering::Relaxed, pay);
    }

    /// Takes the messages that came in since the last call into the rate.
    pub(super) fn measure(&self, since: Duration) {
        let all = self.messages.load(Ordering::Relaxed);
        let new = all - self.counted.swap(all, Ordering::Relaxed);
        let rate = new as f64 / since.as_secs_f64().max(0.001);
        let rate = (self.rate() + rate) / 2.0;
        // What fades away is nothing one day.
        let rate = if rate < 0.01 { 0.0 } else { rate };
        self.rate.store(rate.to_bits(), Ordering::Relaxed);
    }

    fn rate(&self) -> f64 {
        f64::from_bits(self.rate.load(Ordering::Relaxed))
    }

    /// Without devices, which no connection needs.
    pub fn used(&self) -> TenantUsage {
        TenantUsage {
            devices: 0,
            connections: self.connections.load(Ordering::Relaxed),
            messages_per_sec: self.rate(),
        }
    }

    fn nanos(&self, now: Instant) -> u64 {
        nanos(now.saturating_duration_since(self.start))
    }
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

/// One counted connection of a tenant, until it is dropped.
#[derive(Debug)]
pub struct ConnectionSlot(Arc<Meter>);

impl ConnectionSlot {
    pub fn meter(&self) -> &Arc<Meter> {
        &self.0
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.0.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The meters of one node.
#[derive(Debug)]
pub struct Meters {
    start: Instant,
    by_tenant: RwLock<BTreeMap<TenantId, Arc<Meter>>>,
}

impl Meters {
    pub fn new(start: Instant) -> Self {
        Self {
            start,
            by_tenant: RwLock::default(),
        }
    }

    /// The tenant's, made by `prepare` if it is the first time that it is asked for.
    pub(super) fn get(&self, tenant: TenantId, prepare: impl FnOnce(&Meter)) -> Arc<Meter> {
        let known = self.by_tenant.read().unwrap_or_else(PoisonError::into_inner);
        if let Some(meter) = known.get(&tenant) {
            return meter.clone();
        }
        drop(known);
        let mut known = self.by_tenant.write().unwrap_or_else(PoisonError::into_inner);
        let new = || {
            let meter = Meter::new(self.start);
            prepare(&meter);
            Arc::new(meter)
        };
        known.entry(tenant).or_insert_with(new).clone()
    }

    pub fn all(&self) -> Vec<(TenantId, Arc<Meter>)> {
        let known = self.by_tenant.read().unwrap_or_else(PoisonError::into_inner);
        known.iter().map(|(tenant, meter)| (*tenant, meter.clone())).collect()
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)]
mod tests {
    use super::*;

    fn sent(meter: &Meter, from: Instant, time: Duration, every: Duration) -> u64 {
        let mut now = from;
        let mut sent = 0;
        while now < from + time {
            if meter.wait(now).is_none() {
                meter.take(1, now);
                sent += 1;
            }
            now += every;
        }
        sent
    }

    /// Ten times as much as it may: it gets its rate, and the burst once.
    #[test]
    fn rate_is_enforced_under_overload() {
        let start = Instant::now();
        let meter = Meter::new(start);
        let (ten_secs, every_ms) = (Duration::from_secs(10), Duration::from_millis(1));
        assert_eq!(sent(&meter, start, ten_secs, every_ms), 10_000);
        meter.set_rate(Some(100.0), start);
        let taken = sent(&meter, start, ten_secs, every_ms);
        assert!((1_000..=1_060).contains(&taken), "{taken}");
        meter.set_rate(None, start);
        assert_eq!(meter.wait(start), None);
    }

    /// Whoever keeps to its rate is never held back, however small it is.
    #[test]
    fn a_slow_sender_within_its_rate_never_waits() {
        let start = Instant::now();
        let meter = Meter::new(start);
        meter.set_rate(Some(0.5), start);
        let every = Duration::from_secs(2);
        assert_eq!(sent(&meter, start, every * 100, every), 100);
    }

    /// A batch larger than the burst is let in whole; what comes after it pays.
    #[test]
    fn large_batch_delays_later_messages() {
        let start = Instant::now();
        let meter = Meter::new(start);
        meter.set_rate(Some(100.0), start);
        meter.take(1_000, start);
        let wait = meter.wait(start).expect("ten seconds' worth were taken");
        assert!(wait > Duration::from_secs(9), "{wait:?}");
        // Twice the rate, half the wait.
        meter.set_rate(Some(200.0), start);
        let wait = meter.wait(start).expect("five are left");
        assert!(
            (Duration::from_secs(4)..Duration::from_secs(5)).contains(&wait),
            "{wait:?}"
        );
        assert_eq!(meter.wait(start + Duration::from_secs(5)), None);
    }

    #[test]
    fn message_counts_per_started_4_kib() {
        for (bytes, messages) in [(0, 1), (1, 1), (4096, 1), (4097, 2), (8192, 2), (256 * 1024, 64)] {
            assert_eq!(billable_messages(bytes), messages, "{bytes} bytes");
        }
    }

    #[test]
    fn connection_is_counted_until_dropped() {
        let meter = Arc::new(Meter::new(Instant::now()));
        let (one, two) = (meter.acquire(), meter.acquire());
        assert_eq!(meter.used().connections, 2);
        assert!(meter.acquire_below(2).is_none());
        assert!(meter.acquire_below(3).is_some());
        drop((one, two));
        assert_eq!(meter.used().connections, 0);
    }
}
