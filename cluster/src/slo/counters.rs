//! Counts the good and bad events of one tenant's SLOs on this node. The counts only grow, so collecting them twice is
//! harmless.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU16, AtomicU64, AtomicU8};
use std::sync::{Mutex, MutexGuard, PoisonError, RwLock};
use std::time::Duration;

use actors::level::Level;
use actors::time::Timestamp;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{LastFreeze, ListenerUse, Objective, SloIndicator};

/// How long devices may take to reconnect after a disruption.
pub const RECOVERY_PERIOD: Duration = Duration::from_secs(300);
/// Signs that are further apart belong to separate disruptions.
const DISRUPTION_PAUSE_MAX: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventCounts {
    pub good: u64,
    pub bad: u64,
}

impl EventCounts {
    pub fn of(is_good: bool, count: u64) -> Self {
        if is_good {
            Self { good: count, bad: 0 }
        } else {
            Self { good: 0, bad: count }
        }
    }

    pub fn total(self) -> u64 {
        self.good.saturating_add(self.bad)
    }

    /// `None` without events.
    pub fn error_ratio(self) -> Option<f64> {
        (self.total() > 0).then(|| self.bad as f64 / self.total() as f64)
    }

    pub fn add(&mut self, other: Self) {
        *self = self.combine(other, u64::saturating_add);
    }

    pub fn combine(self, other: Self, with: impl Fn(u64, u64) -> u64) -> Self {
        Self {
            good: with(self.good, other.good),
            bad: with(self.bad, other.bad),
        }
    }
}

/// The latest values from the archive and the replication. `None` if this node does not measure the value.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct TenantGauges {
    pub archive_bytes: Option<u64>,
    /// In the shards that this node leads.
    pub archive_lag: Option<Duration>,
    pub replication_lag: Option<Duration>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SliSample {
    /// By SLO name and [`Objective::since`].
    pub counts: BTreeMap<(String, Timestamp), EventCounts>,
    pub gauges: TenantGauges,
}

/// Lets the evaluator count a message once if it fails first, and arrives after a reconnect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryCounts {
    /// The bad events that stored nothing.
    pub failed: u64,
    /// The good events that were late after all, because they had waited on the device.
    pub delayed: u64,
    /// Those of `failed` that were unanswered when their connection ended. The device may send them again in time.
    pub abandoned: u64,
    /// The messages of backlogs that were in time.
    pub timely: u64,
}

/// A period in which the cluster disconnected devices or turned them away.
#[derive(Clone, Copy, Debug)]
pub struct Disruption {
    /// The last sign of it.
    pub noted_at: Instant,
    /// Until `noted_at`.
    pub length: Duration,
    /// If false, it affected only the devices that were turned away by name.
    pub is_general: bool,
}

#[derive(Debug)]
struct SliCounter {
    id: (String, Timestamp),
    indicator: SloIndicator,
    threshold: Duration,
    good: AtomicU64,
    bad: AtomicU64,
    failed: AtomicU64,
    delayed: AtomicU64,
    abandoned: AtomicU64,
    timely: AtomicU64,
}

#[derive(Debug, Default)]
pub struct SliCounters {
    /// One bit for each indicator that has an SLO.
    indicators: AtomicU8,
    /// The shortest threshold of the `ingest` SLOs, or 0.
    ingest_threshold_us: AtomicU64,
    standby_level: AtomicU16,
    counters: RwLock<Vec<SliCounter>>,
    gauges: Mutex<TenantGauges>,
    disruption: Mutex<Option<Disruption>>,
    pub freeze: LastFreeze,
    pub listeners: ListenerUse,
}

impl SliCounters {
    #[inline]
    pub fn is_counting(&self, indicator: SloIndicator) -> bool {
        self.indicators.load(Relaxed) & 1 << indicator as u8 != 0
    }

    /// The shortest threshold of the tenant's `ingest` SLOs.
    #[inline]
    pub fn ingest_threshold(&self) -> Option<Duration> {
        let micros = self.ingest_threshold_us.load(Relaxed);
        (micros > 0).then_some(Duration::from_micros(micros))
    }

    /// The feature level of the other stamp of a replicated tenant. It is the first level while that is unknown.
    pub fn standby_level(&self) -> Level {
        Level(self.standby_level.load(Relaxed))
    }

    pub fn set_standby_level(&self, level: Level) {
        self.standby_level.store(level.0, Relaxed);
    }

    /// Counts events that succeeded after `latency`, or that failed if it is `None`.
    #[inline]
    pub fn record(&self, indicator: SloIndicator, latency: Option<Duration>, count: u64) {
        if !self.is_counting(indicator) {
            return;
        }
        let counters = self.counters.read().unwrap_or_else(PoisonError::into_inner);
        for counter in counters.iter().filter(|counter| counter.indicator == indicator) {
            let is_good = latency.is_some_and(|latency| latency <= counter.threshold);
            if is_good { &counter.good } else { &counter.bad }.fetch_add(count, Relaxed);
            if latency.is_none() {
                counter.failed.fetch_add(count, Relaxed);
            }
        }
    }

    /// Counts a message that has left its queue at `age`, unless it was overdue by then.
    pub fn record_timely_delivery(&self, age: Duration, is_delivered: bool) {
        let counters = self.counters.read().unwrap_or_else(PoisonError::into_inner);
        let is_timely = |it: &&SliCounter| it.indicator == SloIndicator::Delivery && age <= it.threshold;
        for counter in counters.iter().filter(is_timely) {
            if is_delivered { &counter.good } else { &counter.bad }.fetch_add(1, Relaxed);
        }
    }

    /// Counts telemetry that was unanswered when its connection ended.
    pub fn record_abandoned(&self, count: u64) {
        self.record(SloIndicator::Ingest, None, count);
        self.for_ingest(|it| _ = it.abandoned.fetch_add(count, Relaxed));
    }

    /// Counts telemetry of a device that returns from a disruption, which may already have been charged for it.
    pub fn record_returning(&self, latency: Duration) {
        self.for_ingest(|counter| {
            counter.good.fetch_add(1, Relaxed);
            counter
                .delayed
                .fetch_add(u64::from(latency > counter.threshold), Relaxed);
        });
    }

    /// Corrects telemetry that was recorded with `latency`, but had waited on its device before.
    pub fn record_delayed(&self, latency: Duration, waited: Duration) {
        self.for_ingest(|counter| {
            if latency + waited <= counter.threshold {
                counter.timely.fetch_add(1, Relaxed);
            } else if latency <= counter.threshold {
                counter.delayed.fetch_add(1, Relaxed);
            }
        });
    }

    fn for_ingest(&self, count: impl Fn(&SliCounter)) {
        let counters = self.counters.read().unwrap_or_else(PoisonError::into_inner);
        counters
            .iter()
            .filter(|it| it.indicator == SloIndicator::Ingest)
            .for_each(count);
    }

    /// Notes that the tenant's devices may have been unable to send for the last `age`.
    pub fn note_disruption(&self, age: Duration) {
        self.extend_disruption(age, true);
    }

    /// Notes that one identified client was turned away.
    pub fn note_refusal(&self) {
        self.extend_disruption(Duration::ZERO, false);
    }

    fn extend_disruption(&self, age: Duration, is_general: bool) {
        if self.is_counting(SloIndicator::Ingest) {
            let earlier = self
                .disruption()
                .filter(|it| it.noted_at.elapsed() < age + DISRUPTION_PAUSE_MAX);
            let is_general = is_general || earlier.is_some_and(|it| it.is_general);
            let earlier = earlier.map(|it| it.noted_at.elapsed() + it.length);
            *self.disruption.lock().unwrap_or_else(PoisonError::into_inner) = Some(Disruption {
                noted_at: Instant::now(),
                length: age.max(earlier.unwrap_or_default()),
                is_general,
            });
        }
    }

    /// The disruption from which devices may still be returning.
    pub fn disruption(&self) -> Option<Disruption> {
        let disruption = *self.disruption.lock().unwrap_or_else(PoisonError::into_inner);
        disruption.filter(|it| it.noted_at.elapsed() < RECOVERY_PERIOD)
    }

    pub(crate) fn sample_recovery(&self) -> BTreeMap<(String, Timestamp), RecoveryCounts> {
        let counters = self.counters.read().unwrap_or_else(PoisonError::into_inner);
        let counts = |it: &SliCounter| RecoveryCounts {
            failed: it.failed.load(Relaxed),
            delayed: it.delayed.load(Relaxed),
            abandoned: it.abandoned.load(Relaxed),
            timely: it.timely.load(Relaxed),
        };
        let ingest = counters.iter().filter(|it| it.indicator == SloIndicator::Ingest);
        ingest.map(|it| (it.id.clone(), counts(it))).collect()
    }

    pub fn add(&self, id: &(String, Timestamp), counts: EventCounts) {
        let counters = self.counters.read().unwrap_or_else(PoisonError::into_inner);
        if let Some(counter) = counters.iter().find(|counter| counter.id == *id) {
            counter.good.fetch_add(counts.good, Relaxed);
            counter.bad.fetch_add(counts.bad, Relaxed);
        }
    }

    pub fn gauges(&self) -> MutexGuard<'_, TenantGauges> {
        self.gauges.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps the counts of the SLOs that continue.
    pub fn install(&self, objectives: &BTreeMap<String, Objective>) {
        let mut counters = self.counters.write().unwrap_or_else(PoisonError::into_inner);
        counters.retain(|counter| objectives.get(&counter.id.0).is_some_and(|it| it.since == counter.id.1));
        for (name, objective) in objectives {
            if counters.iter().all(|counter| counter.id.0 != *name) {
                counters.push(SliCounter {
                    id: (name.clone(), objective.since),
                    indicator: objective.indicator,
                    threshold: objective.threshold.unwrap_or(Duration::MAX),
                    good: AtomicU64::new(0),
                    bad: AtomicU64::new(0),
                    failed: AtomicU64::new(0),
                    delayed: AtomicU64::new(0),
                    abandoned: AtomicU64::new(0),
                    timely: AtomicU64::new(0),
                });
            }
        }
        let ingest = objectives.values().filter(|it| it.indicator == SloIndicator::Ingest);
        let shortest = ingest.filter_map(|it| it.threshold).min().unwrap_or_default();
        self.ingest_threshold_us.store(shortest.as_micros() as u64, Relaxed);
        self.indicators.store(
            counters
                .iter()
                .fold(0, |bits, counter| bits | 1 << counter.indicator as u8),
            Relaxed,
        );
    }

    /// `None` for a tenant without SLOs.
    pub(crate) fn sample(&self) -> Option<SliSample> {
        let counters = self.counters.read().unwrap_or_else(PoisonError::into_inner);
        let counts = counters.iter().map(|it| {
            (
                it.id.clone(),
                EventCounts {
                    good: it.good.load(Relaxed),
                    bad: it.bad.load(Relaxed),
                },
            )
        });
        (!counters.is_empty()).then(|| SliSample {
            counts: counts.collect(),
            gauges: *self.gauges(),
        })
    }
}
