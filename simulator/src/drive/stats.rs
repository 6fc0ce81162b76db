//! What a thread counts, in windows that whoever watches takes away.

use std::collections::BTreeMap;
use std::sync::Mutex;

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

/// Latencies count up to this; longer ones as this. One hour, in µs.
const LATENCY_MAX_US: u64 = 3_600_000_000;

/// An empty histogram of µs, three significant digits.
pub fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, LATENCY_MAX_US, 3).expect("the bounds are constants in range")
}

/// Counts of one stretch of time; they add up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadCounters {
    /// Telemetry published for the first time.
    pub sent: u64,
    pub acked: u64,
    pub refused: u64,
    /// Without an answer when the run ended.
    pub unknown: u64,
    /// Never sent: no room in the device's queue while it was away.
    pub dropped: u64,
    /// QoS 0: nothing will be known of them; part of `sent`.
    pub unconfirmed: u64,
    /// Publishes sent again after a lost connection.
    pub resent: u64,
    /// Deliberate second publishes, and those of them that were acknowledged.
    pub repeats: u64,
    pub repeats_acked: u64,
    pub payload_bytes: u64,
    pub reports: u64,
    pub reports_acked: u64,
    pub reports_refused: u64,
    pub reports_unknown: u64,
    pub twin_reads: u64,
    pub desired_seen: u64,
    pub method_calls: u64,
    pub messages: u64,
    /// Acknowledgements of what was not outstanding, and those that overtook an earlier one.
    pub acks_foreign: u64,
    pub acks_disordered: u64,
    pub connects: u64,
    pub connects_failed: u64,
    /// Of `connects` those over TLS: with a whole handshake, or with a session resumed; of
    /// `connects_failed` those that TLS ended.
    #[serde(default)]
    pub tls_full: u64,
    #[serde(default)]
    pub tls_resumed: u64,
    #[serde(default)]
    pub tls_failed: u64,
    /// Connections lost that nobody asked for …
    pub lost: u64,
    /// … and those given up on purpose.
    pub left: u64,
    pub malformed: u64,
    /// How long the generator's threads had something to do, all together; beside the time that passed it says how
    /// much room they had. µs.
    #[serde(default)]
    pub busy_us: u64,
}

impl LoadCounters {
    pub fn add(&mut self, other: &LoadCounters) {
        let pairs: [(&mut u64, u64); 29] = [
            (&mut self.sent, other.sent),
            (&mut self.acked, other.acked),
            (&mut self.refused, other.refused),
            (&mut self.unknown, other.unknown),
            (&mut self.dropped, other.dropped),
            (&mut self.unconfirmed, other.unconfirmed),
            (&mut self.resent, other.resent),
            (&mut self.repeats, other.repeats),
            (&mut self.repeats_acked, other.repeats_acked),
            (&mut self.payload_bytes, other.payload_bytes),
            (&mut self.reports, other.reports),
            (&mut self.reports_acked, other.reports_acked),
            (&mut self.reports_refused, other.reports_refused),
            (&mut self.reports_unknown, other.reports_unknown),
            (&mut self.twin_reads, other.twin_reads),
            (&mut self.desired_seen, other.desired_seen),
            (&mut self.method_calls, other.method_calls),
            (&mut self.messages, other.messages),
            (&mut self.acks_foreign, other.acks_foreign),
            (&mut self.acks_disordered, other.acks_disordered),
            (&mut self.connects, other.connects),
            (&mut self.connects_failed, other.connects_failed),
            (&mut self.tls_full, other.tls_full),
            (&mut self.tls_resumed, other.tls_resumed),
            (&mut self.tls_failed, other.tls_failed),
            (&mut self.lost, other.lost),
            (&mut self.left, other.left),
            (&mut self.malformed, other.malformed),
            (&mut self.busy_us, other.busy_us),
        ];
        for (total, addend) in pairs {
            *total += addend;
        }
    }
}

/// How many devices are in which state now. Gauges: the newest counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceStateCounts {
    /// Their time to connect has not come.
    pub waiting: u32,
    pub connecting: u32,
    pub connected: u32,
    /// Between two attempts.
    pub backing_off: u32,
    /// Away on purpose.
    pub away: u32,
    pub done: u32,
    /// Publishes without an answer yet.
    pub outstanding: u64,
}

impl DeviceStateCounts {
    pub fn add(&mut self, other: &DeviceStateCounts) {
        self.waiting += other.waiting;
        self.connecting += other.connecting;
        self.connected += other.connected;
        self.backing_off += other.backing_off;
        self.away += other.away;
        self.done += other.done;
        self.outstanding += other.outstanding;
    }
}

/// Everything counted in a stretch of time.
#[derive(Clone, Debug)]
pub struct LoadStats {
    pub counts: LoadCounters,
    /// Latency of acknowledged telemetry from its intended time. µs.
    pub latency: Histogram<u64>,
    /// How long messages had waited for the server when they were given up: never sent, or without an answer. µs.
    pub waited: Histogram<u64>,
    /// From when a message could have been sent to when it was: the generator's own delay. µs.
    pub lag: Histogram<u64>,
    /// Latency of acknowledged reports. µs.
    pub report_latency: Histogram<u64>,
    /// From connect to CONNACK. µs.
    pub connect_time: Histogram<u64>,
    pub errors: BTreeMap<String, u64>,
}

impl Default for LoadStats {
    fn default() -> Self {
        Self {
            counts: LoadCounters::default(),
            latency: histogram(),
            waited: histogram(),
            lag: histogram(),
            report_latency: histogram(),
            connect_time: histogram(),
            errors: BTreeMap::new(),
        }
    }
}

impl LoadStats {
    pub fn error(&mut self, text: String) {
        // Kinds are few; a server that invents texts cannot fill memory through them.
        if self.errors.len() < 64 || self.errors.contains_key(&text) {
            *self.errors.entry(text).or_default() += 1;
        } else {
            *self.errors.entry("other".into()).or_default() += 1;
        }
    }

    pub fn add(&mut self, other: &LoadStats) {
        self.counts.add(&other.counts);
        for (total, addend) in [
            (&mut self.latency, &other.latency),
            (&mut self.waited, &other.waited),
            (&mut self.lag, &other.lag),
            (&mut self.report_latency, &other.report_latency),
            (&mut self.connect_time, &other.connect_time),
        ] {
            if !addend.is_empty() {
                total.add(addend).expect("all histograms have the same bounds");
            }
        }
        for (kind, count) in &other.errors {
            *self.errors.entry(kind.clone()).or_default() += count;
        }
    }

    /// Empties it and keeps its memory.
    pub fn reset(&mut self) {
        self.counts = LoadCounters::default();
        self.errors.clear();
        for histogram in [
            &mut self.latency,
            &mut self.waited,
            &mut self.lag,
            &mut self.report_latency,
            &mut self.connect_time,
        ] {
            if !histogram.is_empty() {
                histogram.reset();
            }
        }
    }
}

/// State of a thread, a process or a whole fleet, reported beside its counts.
#[derive(Clone, Debug, Default)]
pub struct GeneratorSnapshot {
    /// Up to when the counts go that were taken with it, the mean over all threads: rates are over the time between
    /// two of these, and not between two looks. Real µs since the run began.
    pub until_us: u64,
    pub states: DeviceStateCounts,
    pub records: u64,
    /// Why a thread cannot go on, if one cannot.
    pub failure: Option<String>,
    pub is_finished: bool,
}

impl GeneratorSnapshot {
    /// Several as one; over when all are.
    pub fn merge(parts: impl ExactSizeIterator<Item = GeneratorSnapshot>) -> Self {
        let count = parts.len().max(1) as u64;
        let mut merged = Self {
            is_finished: true,
            ..Default::default()
        };
        for part in parts {
            merged.until_us += part.until_us;
            merged.states.add(&part.states);
            merged.records += part.records;
            merged.failure = merged.failure.or(part.failure);
            merged.is_finished &= part.is_finished;
        }
        merged.until_us /= count;
        merged
    }
}

/// Where a thread leaves what it counted, and others take it.
#[derive(Default)]
pub struct SharedLoadStats {
    published: Mutex<PublishedLoadStats>,
}

#[derive(Default)]
struct PublishedLoadStats {
    tally: LoadStats,
    /// Up to when it counts. Real µs since the run began.
    until_us: u64,
    states: DeviceStateCounts,
    /// Why the thread stopped recording or ended, if it did.
    failure: Option<String>,
    records: u64,
}

impl SharedLoadStats {
    /// Adds what was counted since the last time, up to `until_us`, and empties it.
    pub fn publish(&self, tally: &mut LoadStats, until_us: u64, states: DeviceStateCounts, records: u64) {
        let mut published = self.lock();
        published.until_us = until_us;
        published.tally.add(tally);
        (published.states, published.records) = (states, records);
        tally.reset();
    }

    pub fn fail(&self, reason: &str) {
        self.lock().failure.get_or_insert_with(|| reason.to_owned());
    }

    /// Moves what was posted since the last time into `into`, and tells the rest.
    pub fn take(&self, into: &mut LoadStats) -> GeneratorSnapshot {
        let mut published = self.lock();
        into.add(&published.tally);
        published.tally.reset();
        GeneratorSnapshot {
            until_us: published.until_us,
            states: published.states,
            records: published.records,
            failure: published.failure.clone(),
            is_finished: false,
        }
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, PublishedLoadStats> {
        // A panic while counting leaves numbers that are a little old, never torn ones.
        self.published.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}
