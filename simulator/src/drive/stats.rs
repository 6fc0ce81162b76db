//! Per-thread load statistics. Each event loop accumulates them and publishes them for the run loop to collect.

use std::collections::BTreeMap;
use std::sync::Mutex;

use hdrhistogram::Histogram;
use node_formats::latency::histogram;
use node_formats::numbers::grouped;
use serde::{Deserialize, Serialize};

use super::backlog::Backlog;
use super::requests::RequestStats;

/// Counters for one time interval. Intervals can be added together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadCounters {
    /// Telemetry published for the first time.
    pub sent: u64,
    pub acked: u64,
    pub refused: u64,
    /// Unanswered at the end of the run.
    pub unknown: u64,
    /// Never sent, because the device's queue was full.
    pub dropped: u64,
    /// QoS 0 messages, whose outcome is never known; included in `sent`.
    pub unconfirmed: u64,
    /// Publishes resent after a lost connection.
    pub resent: u64,
    /// Deliberate duplicate publishes; `repeats_acked` counts those that were acknowledged.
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
    /// Accepted subscriptions to the filters in a fleet's `subscribe`.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub subscriptions: u64,
    /// Messages that devices received through these subscriptions, and the size of their payloads.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub received: u64,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub received_bytes: u64,
    /// Retained messages, which may be older than the run; included in `received`.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub received_retained: u64,
    /// Acknowledgements that matched no in-flight publish; `acks_disordered` counts those that arrived out of order.
    pub acks_foreign: u64,
    pub acks_disordered: u64,
    pub connects: u64,
    pub connects_failed: u64,
    /// Connections with a full TLS handshake. This and `tls_resumed` are included in `connects`; `tls_failed` is
    /// included in `connects_failed`.
    #[serde(default)]
    pub tls_full: u64,
    #[serde(default)]
    pub tls_resumed: u64,
    #[serde(default)]
    pub tls_failed: u64,
    /// Connections lost unexpectedly.
    pub lost: u64,
    /// Connections closed deliberately.
    pub left: u64,
    pub malformed: u64,
    /// Total busy time of the generator's threads, in µs. Compared with the elapsed time, it shows their headroom.
    #[serde(default)]
    pub busy_us: u64,
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

impl LoadCounters {
    /// Describes the traffic of the fleets' own subscriptions, if there are any.
    pub fn received_summary(&self) -> Option<String> {
        (self.subscriptions > 0).then(|| {
            let [messages, bytes, subscriptions] =
                [self.received, self.received_bytes, self.subscriptions].map(grouped);
            let retained = grouped(self.received_retained);
            format!(
                "{messages} messages ({retained} retained) with {bytes} bytes, through {subscriptions} subscriptions"
            )
        })
    }

    pub fn add(&mut self, other: &LoadCounters) {
        let pairs: [(&mut u64, u64); 33] = [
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
            (&mut self.subscriptions, other.subscriptions),
            (&mut self.received, other.received),
            (&mut self.received_bytes, other.received_bytes),
            (&mut self.received_retained, other.received_retained),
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

/// Gauges: the current number of devices in each state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceStateCounts {
    /// Not yet scheduled to connect.
    pub waiting: u32,
    pub connecting: u32,
    pub connected: u32,
    /// Waiting between connection attempts.
    pub backing_off: u32,
    /// Deliberately offline.
    #[serde(rename = "away")]
    pub offline: u32,
    pub done: u32,
    /// Unacknowledged publishes.
    pub outstanding: u64,
    /// Operations that are due but not yet answered.
    #[serde(default)]
    pub backlog: Backlog,
}

impl DeviceStateCounts {
    pub fn add(&mut self, other: &DeviceStateCounts) {
        self.waiting += other.waiting;
        self.connecting += other.connecting;
        self.connected += other.connected;
        self.backing_off += other.backing_off;
        self.offline += other.offline;
        self.done += other.done;
        self.outstanding += other.outstanding;
        self.backlog.add(&other.backlog);
    }
}

/// Counters, histograms and errors of one time interval.
#[derive(Clone, Debug)]
pub struct LoadStats {
    /// Finished publishes on their way to the consumers, if there are any. The run loop removes them.
    pub published: Vec<crate::consumer::PublishedMessage>,
    pub counts: LoadCounters,
    /// Latency of acknowledged telemetry, measured from the intended send time, in µs.
    pub latency: Histogram<u64>,
    /// Time that unsent or unanswered messages had waited for the server when they were abandoned, in µs.
    pub waited: Histogram<u64>,
    /// Send lag: the generator's own delay between being able to send a message and sending it, in µs.
    pub lag: Histogram<u64>,
    /// Latency of acknowledged reports, in µs.
    pub report_latency: Histogram<u64>,
    /// Time from connect to CONNACK, in µs.
    pub connect_time: Histogram<u64>,
    pub requests: RequestStats,
    pub errors: BTreeMap<String, u64>,
}

impl Default for LoadStats {
    fn default() -> Self {
        Self {
            published: Vec::new(),
            counts: LoadCounters::default(),
            latency: histogram(),
            waited: histogram(),
            lag: histogram(),
            report_latency: histogram(),
            connect_time: histogram(),
            requests: RequestStats::default(),
            errors: BTreeMap::new(),
        }
    }
}

impl LoadStats {
    pub fn error(&mut self, text: String) {
        // Limit the number of distinct errors so that a server cannot exhaust memory with varying messages.
        if self.errors.len() < 64 || self.errors.contains_key(&text) {
            *self.errors.entry(text).or_default() += 1;
        } else {
            *self.errors.entry("other".into()).or_default() += 1;
        }
    }

    pub fn add(&mut self, other: &LoadStats) {
        self.published.extend_from_slice(&other.published);
        self.counts.add(&other.counts);
        self.requests.add(&other.requests);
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

    /// Clears the statistics and keeps the allocations.
    pub fn reset(&mut self) {
        self.published.clear();
        self.counts = LoadCounters::default();
        self.errors.clear();
        self.requests.0.clear();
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

/// State of a thread, a process or the entire fleet, reported together with its statistics.
#[derive(Clone, Debug, Default)]
pub struct GeneratorSnapshot {
    /// End of the interval that the accompanying statistics cover, averaged over all threads, in real µs since the
    /// start of the run. Rates are computed between these times, not between polls.
    pub until_us: u64,
    pub states: DeviceStateCounts,
    pub records: u64,
    /// The error that stopped a thread, if any.
    pub failure: Option<String>,
    pub is_finished: bool,
}

impl GeneratorSnapshot {
    /// Merges snapshots. The result is finished when all parts are.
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

/// Shared slot where a thread publishes its statistics for collection.
#[derive(Default)]
pub struct SharedLoadStats {
    published: Mutex<PublishedLoadStats>,
}

#[derive(Default)]
struct PublishedLoadStats {
    tally: LoadStats,
    /// End of the covered interval, in real µs since the start of the run.
    until_us: u64,
    states: DeviceStateCounts,
    /// The error that stopped the thread or its recording, if any.
    failure: Option<String>,
    records: u64,
}

impl SharedLoadStats {
    /// Publishes the statistics accumulated up to `until_us` and resets `tally`.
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

    /// Moves the statistics published since the last call into `into` and returns the thread's state.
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
        // After a panic the statistics may be slightly stale, but they are still usable.
        self.published.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}
