//! Per-tenant usage counters and message rate limiter on one node.
//!
//! Called for every device message from all threads. For a tenant without a quota, the check is a single atomic read.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::{Duration, Instant};

use actors::id::TenantId;

use super::{QuotaKind, TenantUsage};
use crate::slo::{ProbeState, SliCounters, SloIndicator, UnidentifiedRefusals};

/// Allowed burst, as time at the permitted rate.
const BURST: Duration = Duration::from_millis(500);
/// Minimum burst, so that a device sending once a second is not throttled.
const BURST_MESSAGES: u64 = 10;
/// How long a throttled connection is not read. Grows with the tenant's connection count, so that the total cost of
/// rejections stays constant.
const THROTTLE_MIN: Duration = Duration::from_millis(250);
const THROTTLE_PER_CONNECTION: Duration = Duration::from_millis(1);
const THROTTLE_MAX: Duration = Duration::from_secs(5);
/// Maximum size that counts as one message, as in Azure IoT Hub.
const MESSAGE_BYTES: usize = 4 * 1024;

/// The number of messages that a payload counts as: one per started 4 KiB.
pub fn billable_messages(bytes: usize) -> u64 {
    bytes.div_ceil(MESSAGE_BYTES).max(1) as u64
}

#[derive(Debug)]
pub struct Meter {
    pub slis: SliCounters,
    start: Instant,
    connections: AtomicU64,
    /// Total since the process started.
    messages: AtomicU64,
    /// Rejections per quota since the process started.
    refused: [AtomicU64; 3],
    /// Nanoseconds between messages at the permitted rate. 0 means unlimited.
    interval_ns: AtomicU64,
    /// The time, in nanoseconds from `start`, until which admitted messages have used up the rate.
    paid_ns: AtomicU64,
    /// Messages per second, as `f64` bits.
    rate: AtomicU64,
    counted: AtomicU64,
}

impl Meter {
    pub fn new(start: Instant) -> Self {
        Self {
            start,
            slis: SliCounters::default(),
            connections: AtomicU64::new(0),
            messages: AtomicU64::new(0),
            refused: Default::default(),
            interval_ns: AtomicU64::new(0),
            paid_ns: AtomicU64::new(0),
            rate: AtomicU64::new(0),
            counted: AtomicU64::new(0),
        }
    }

    /// The delay until the next message is admitted, or `None` if there is none.
    pub fn wait(&self, now: Instant) -> Option<Duration> {
        let interval = self.interval_ns.load(Ordering::Relaxed);
        if interval == 0 {
            return None;
        }
        let ahead = self.paid_ns.load(Ordering::Relaxed).saturating_sub(self.nanos(now));
        let burst = nanos(BURST).max(interval.saturating_mul(BURST_MESSAGES - 1));
        (ahead > burst).then(|| Duration::from_nanos(ahead - burst))
    }

    /// Charges admitted messages against the rate. A batch may exceed the burst, which delays later messages.
    pub fn take(&self, messages: u64, now: Instant) {
        let interval = self.interval_ns.load(Ordering::Relaxed);
        if interval == 0 {
            return;
        }
        let now = self.nanos(now);
        let pay = |paid: u64| Some(paid.max(now).saturating_add(interval.saturating_mul(messages)));
        let _ = self.paid_ns.fetch_update(Ordering::Relaxed, Ordering::Relaxed, pay);
    }

    /// Counts accepted messages for metrics.
    pub fn count(&self, messages: u64) {
        self.messages.fetch_add(messages, Ordering::Relaxed);
    }

    /// Counts a quota rejection for metrics.
    pub fn refused(&self, kind: QuotaKind) {
        self.refused[kind as usize].fetch_add(1, Ordering::Relaxed);
    }

    pub fn refusals(&self, kind: QuotaKind) -> u64 {
        self.refused[kind as usize].load(Ordering::Relaxed)
    }

    /// How long to stop reading from a connection after rejecting a message.
    pub fn throttle_delay(&self) -> Duration {
        let connections = u32::try_from(self.connections.load(Ordering::Relaxed)).unwrap_or(u32::MAX);
        (THROTTLE_MIN + THROTTLE_PER_CONNECTION.saturating_mul(connections)).min(THROTTLE_MAX)
    }

    /// Counts a connection until the returned slot is dropped.
    pub fn acquire(self: &Arc<Self>) -> ConnectionSlot {
        self.connections.fetch_add(1, Ordering::Relaxed);
        ConnectionSlot(self.clone())
    }

    /// Like [`Self::acquire`], unless there are already `max` connections.
    pub(super) fn acquire_below(self: &Arc<Self>, max: u64) -> Option<ConnectionSlot> {
        let more = |taken: u64| (taken < max).then_some(taken + 1);
        let taken = self
            .connections
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, more);
        taken.is_ok().then(|| ConnectionSlot(self.clone()))
    }

    /// Sets the permitted messages per second. `None` means unlimited.
    pub(super) fn set_rate(&self, per_sec: Option<f64>, now: Instant) {
        let interval = per_sec.map_or(0, |rate| (1e9 / rate.max(1e-6)) as u64);
        let previous = self.interval_ns.swap(interval, Ordering::Relaxed);
        if previous == interval {
            return;
        }
        // Rescale the outstanding debt so that it represents the same number of messages.
        let now = self.nanos(now);
        let scale = match previous {
            0 => 0.0,
            previous => interval as f64 / previous as f64,
        };
        let pay = |paid: u64| Some(now + (paid.saturating_sub(now) as f64 * scale) as u64);
        let _ = self.paid_ns.fetch_update(Ordering::Relaxed, Ordering::Relaxed, pay);
    }

    /// Updates the average rate with the messages counted since the last call.
    pub(super) fn measure(&self, since: Duration) {
        let all = self.messages.load(Ordering::Relaxed);
        let new = all - self.counted.swap(all, Ordering::Relaxed);
        let rate = new as f64 / since.as_secs_f64().max(0.001);
        let rate = (self.rate() + rate) / 2.0;
        // Round a decaying rate down to zero.
        let rate = if rate < 0.01 { 0.0 } else { rate };
        self.rate.store(rate.to_bits(), Ordering::Relaxed);
    }

    fn rate(&self) -> f64 {
        f64::from_bits(self.rate.load(Ordering::Relaxed))
    }

    /// The current usage. The meter does not count devices.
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
    /// Identifies this process, whose counts began at zero.
    pub boot: u64,
    pub probes: ProbeState,
    pub unidentified_refusals: UnidentifiedRefusals,
    start: Instant,
    by_tenant: RwLock<BTreeMap<TenantId, Arc<Meter>>>,
}

impl Meters {
    pub fn new(start: Instant, boot: u64) -> Self {
        Self {
            boot,
            probes: ProbeState::default(),
            unidentified_refusals: UnidentifiedRefusals::default(),
            start,
            by_tenant: RwLock::default(),
        }
    }

    /// Returns the tenant's meter, creating it and calling `prepare` on first use.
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

    /// Drops the meters of deleted tenants, once no connection uses them.
    pub(super) fn retain(&self, exists: impl Fn(TenantId) -> bool) {
        let mut known = self.by_tenant.write().unwrap_or_else(PoisonError::into_inner);
        known.retain(|tenant, meter| exists(*tenant) || Arc::strong_count(meter) > 1);
    }

    /// See [`SliCounters::note_disruption`].
    pub fn note_disruption(&self, age: Duration) {
        self.all().iter().for_each(|(_, meter)| meter.slis.note_disruption(age));
    }

    /// Divides `failures` among the tenants as the earlier clients of `listener` were, and omits empty shares. `None`
    /// if no tenant has used the listener.
    pub fn take_shares(&self, listener: &str, failures: u64) -> Option<BTreeMap<TenantId, u64>> {
        let meters = self.all();
        let clients: u64 = meters.iter().map(|(_, it)| it.slis.listeners.clients(listener)).sum();
        if clients == 0 {
            return None;
        }
        let shares = meters
            .iter()
            .map(|(tenant, it)| (*tenant, it.slis.listeners.take_share(listener, failures, clients)));
        Some(shares.filter(|(_, share)| *share > 0).collect())
    }

    /// Counts [`Self::unidentified_refusals`] for the ingest SLOs of the tenants that are active on this stamp.
    pub fn count_unidentified_refusals(&self, is_active: impl Fn(TenantId) -> bool) {
        for (listener, refusals) in self.unidentified_refusals.take() {
            for (tenant, share) in self.take_shares(listener, refusals).unwrap_or_default() {
                if let Some(meter) = self.existing(tenant).filter(|_| is_active(tenant)) {
                    meter.slis.record(SloIndicator::Ingest, None, share);
                    meter.slis.note_disruption(Duration::ZERO);
                }
            }
        }
    }

    pub fn uptime(&self) -> Duration {
        tokio::time::Instant::from_std(self.start).elapsed()
    }

    pub fn existing(&self, tenant: TenantId) -> Option<Arc<Meter>> {
        self.by_tenant
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .get(&tenant)
            .cloned()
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

    #[test]
    fn unidentified_refusals_are_divided_once_by_the_use_of_their_listener() {
        let meters = Meters::new(Instant::now(), 1);
        for (tenant, listener) in [(1, "mqtt"), (1, "mqtt"), (1, "mqtt"), (2, "mqtt"), (3, "amqp")] {
            meters.get(TenantId(tenant), |_| {}).slis.listeners.note(listener);
        }
        (0..8).for_each(|_| meters.unidentified_refusals.note("mqtt"));
        assert_eq!(meters.unidentified_refusals.take(), [("mqtt", 8)]);
        assert!(meters.unidentified_refusals.take().is_empty());
        let expected = BTreeMap::from([(TenantId(1), 6), (TenantId(2), 2)]);
        assert_eq!(meters.take_shares("mqtt", 8), Some(expected));
        assert_eq!(meters.take_shares("wss", 8), None);
    }

    /// A sender at ten times the limit gets the rate plus one burst.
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

    /// A sender within its rate is never throttled, however low the rate is.
    #[test]
    fn a_slow_sender_within_its_rate_never_waits() {
        let start = Instant::now();
        let meter = Meter::new(start);
        meter.set_rate(Some(0.5), start);
        let every = Duration::from_secs(2);
        assert_eq!(sent(&meter, start, every * 100, every), 100);
    }

    /// A batch larger than the burst is admitted in full and delays later messages.
    #[test]
    fn large_batch_delays_later_messages() {
        let start = Instant::now();
        let meter = Meter::new(start);
        meter.set_rate(Some(100.0), start);
        meter.take(1_000, start);
        let wait = meter.wait(start).expect("ten seconds of quota were used");
        assert!(wait > Duration::from_secs(9), "{wait:?}");
        // Twice the rate, half the wait.
        meter.set_rate(Some(200.0), start);
        let wait = meter.wait(start).expect("five seconds of debt remain");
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
