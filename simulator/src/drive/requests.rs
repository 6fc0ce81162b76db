//! Outcomes and latencies of requests, which are the operations other than telemetry: connects, twin operations and
//! method calls.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::history::{HistoryOp, SimOpKind, SimOpOutcome};

/// The only cause that is not a failure.
pub const DEVICE_OFFLINE: &str = "device offline";
/// Maximum number of distinct causes that are recorded per kind of request.
const CAUSES_MAX: usize = 16;
/// Significant bits of a recorded latency. It is rounded down by less than 1 %.
const LATENCY_BITS: u32 = 8;
/// A 404 response that takes longer than this, in µs, is a timeout: the device may have left while the request waited.
const LATE_NOT_FOUND_US: u64 = 5_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SimRequestKind {
    /// From a device's first attempt until it is connected, including retries.
    Connect,
    TwinReport,
    DeviceTwinRead,
    DesiredWrite,
    OperatorTwinRead,
    MethodCall,
}

impl SimRequestKind {
    pub const TWINS: [Self; 4] = [
        Self::TwinReport,
        Self::DeviceTwinRead,
        Self::DesiredWrite,
        Self::OperatorTwinRead,
    ];

    /// The name in JSON and in metric labels.
    pub fn name(self) -> &'static str {
        match self {
            Self::Connect => "connect",
            Self::TwinReport => "twin_report",
            Self::DeviceTwinRead => "device_twin_read",
            Self::DesiredWrite => "desired_write",
            Self::OperatorTwinRead => "operator_twin_read",
            Self::MethodCall => "method_call",
        }
    }

    /// The plural for reports, such as `method calls`.
    pub fn title(self) -> String {
        self.name().replace('_', " ") + "s"
    }

    fn of(kind: SimOpKind) -> Option<Self> {
        match kind {
            SimOpKind::Report => Some(Self::TwinReport),
            SimOpKind::DeviceRead => Some(Self::DeviceTwinRead),
            SimOpKind::DesiredWrite => Some(Self::DesiredWrite),
            SimOpKind::OperatorRead => Some(Self::OperatorTwinRead),
            SimOpKind::Method => Some(Self::MethodCall),
            _ => None,
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RequestOutcomes {
    pub succeeded: u64,
    pub refused: u64,
    /// Timed out, reached no node, or could not be sent because earlier requests were waiting.
    pub unanswered: u64,
    /// Method calls that the device answered with an error status.
    pub device_errors: u64,
    /// Requests for a device that the scenario had not connected at that time. No threshold counts them.
    pub device_offline: u64,
}

impl RequestOutcomes {
    pub fn failed(&self) -> u64 {
        self.refused + self.unanswered + self.device_errors
    }

    /// The requests that thresholds apply to.
    pub fn evaluated(&self) -> u64 {
        self.succeeded + self.failed()
    }
}

/// Statistics of one kind of request.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct RequestTally {
    pub outcomes: RequestOutcomes,
    /// Latencies of served requests from their intended time, as sorted pairs of µs and count.
    pub latency: Vec<(u64, u64)>,
    /// Why requests did not succeed, with counts.
    pub causes: BTreeMap<String, u64>,
}

impl RequestTally {
    fn record_latency(&mut self, us: u64, count: u64) {
        let shift = (u64::BITS - us.leading_zeros()).saturating_sub(LATENCY_BITS);
        let us = (us >> shift << shift).max(1);
        match self.latency.binary_search_by_key(&us, |(us, _)| *us) {
            Ok(at) => self.latency[at].1 += count,
            Err(at) => self.latency.insert(at, (us, count)),
        }
    }

    fn record_cause(&mut self, cause: &str, count: u64) {
        let has_room = self.causes.len() < CAUSES_MAX || self.causes.contains_key(cause);
        *self
            .causes
            .entry(if has_room { cause } else { "other" }.into())
            .or_default() += count;
    }

    fn add(&mut self, other: &Self) {
        self.outcomes.succeeded += other.outcomes.succeeded;
        self.outcomes.refused += other.outcomes.refused;
        self.outcomes.unanswered += other.outcomes.unanswered;
        self.outcomes.device_errors += other.outcomes.device_errors;
        self.outcomes.device_offline += other.outcomes.device_offline;
        other
            .latency
            .iter()
            .for_each(|(us, count)| self.record_latency(*us, *count));
        other
            .causes
            .iter()
            .for_each(|(cause, count)| self.record_cause(cause, *count));
    }

    pub fn histogram(&self) -> hdrhistogram::Histogram<u64> {
        let mut full = node_formats::latency::histogram();
        self.latency
            .iter()
            .for_each(|(us, count)| full.saturating_record_n(*us, *count));
        full
    }
}

/// Statistics of the kinds of requests that occurred.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RequestStats(pub BTreeMap<SimRequestKind, RequestTally>);

impl RequestStats {
    /// Records `op` if it is a request. With `may_be_offline`, the scenario explains a 404 response.
    pub fn record(&mut self, op: &HistoryOp, may_be_offline: bool) {
        let Some(kind) = SimRequestKind::of(op.kind) else {
            return;
        };
        let tally = self.0.entry(kind).or_default();
        if op.outcome == SimOpOutcome::Ok {
            tally.record_latency(op.latency_us(), 1);
        }
        let outcomes = &mut tally.outcomes;
        let (count, cause) = match op.outcome {
            SimOpOutcome::Ok if kind == SimRequestKind::MethodCall && !(200..300).contains(&op.version) => {
                (&mut outcomes.device_errors, format!("device status {}", op.version))
            }
            SimOpOutcome::Ok => {
                outcomes.succeeded += 1;
                return;
            }
            SimOpOutcome::Refused(404) if op.done_us.saturating_sub(op.sent_us) > LATE_NOT_FOUND_US => {
                (&mut outcomes.unanswered, "late 404".into())
            }
            SimOpOutcome::Refused(404) if may_be_offline => (&mut outcomes.device_offline, DEVICE_OFFLINE.into()),
            SimOpOutcome::Refused(0) => (&mut outcomes.unanswered, "connection failed".into()),
            SimOpOutcome::Refused(code @ ..=0xff) => (&mut outcomes.refused, format!("refused with {code:#04x}")),
            SimOpOutcome::Refused(status) => (&mut outcomes.refused, format!("refused with {status}")),
            SimOpOutcome::Unknown => (&mut outcomes.unanswered, "no response".into()),
            SimOpOutcome::Dropped => (&mut outcomes.unanswered, "never sent".into()),
        };
        *count += 1;
        tally.record_cause(&cause, 1);
    }

    pub fn record_connect(&mut self, latency_us: u64) {
        let tally = self.0.entry(SimRequestKind::Connect).or_default();
        tally.outcomes.succeeded += 1;
        tally.record_latency(latency_us, 1);
    }

    /// Records a device that was still trying to connect when it finished.
    pub fn record_abandoned_connect(&mut self) {
        let tally = self.0.entry(SimRequestKind::Connect).or_default();
        tally.outcomes.unanswered += 1;
        tally.record_cause("not connected by the end", 1);
    }

    pub fn add(&mut self, other: &Self) {
        for (kind, tally) in &other.0 {
            self.0.entry(*kind).or_default().add(tally);
        }
    }

    /// The combined statistics of `kinds`.
    pub fn total(&self, kinds: &[SimRequestKind]) -> RequestTally {
        let mut total = RequestTally::default();
        kinds
            .iter()
            .filter_map(|kind| self.0.get(kind))
            .for_each(|tally| total.add(tally));
        total
    }

    /// Returns these statistics with the connects of `live`. A history does not record the duration of connects.
    pub fn with_connects_of(&self, live: &Self) -> Self {
        let mut all = self.clone();
        if let Some(connects) = live.0.get(&SimRequestKind::Connect) {
            all.0.insert(SimRequestKind::Connect, connects.clone());
        }
        all
    }
}
