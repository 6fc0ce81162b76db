//! Statistics derived from a run's history, in addition to the audit: messages served per shard and second, log
//! positions of acknowledged writes, and request latencies.
//!
//! The first pass maps subjects to shards and finds duplicate device IDs; the second pass counts. Uses 40 bytes of
//! memory per acknowledgement.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use actor_types::id::ShardId;
use actor_types::wire::receipt::Receipt;
use serde::{Deserialize, Serialize};
use simulator::history::{
    self, ConnectionEventKind, ConnectionEventRecord, HistoryOp, HistoryReadError, HistoryRecord, SimOpKind,
    SimOpOutcome,
};

/// A message counts as served if it is acknowledged within this time of its intended send time.
pub const SERVED_US: u64 = 2_000_000;
/// Width of one timeline bucket.
pub const BUCKET_US: u64 = 1_000_000;
/// Number of slowest requests to retain.
const SLOWEST_MAX: usize = 100;
/// Maximum number of log positions retained per shard; further positions are not checked.
const POSITIONS_MAX: usize = 2_000_000;

/// One second of traffic on one shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TrafficBucket {
    /// Messages whose intended send time is in this bucket.
    pub intended: u32,
    /// Those of `intended` that were acknowledged within `SERVED_US`.
    pub served: u32,
    /// Acknowledgements received in this bucket.
    pub acked: u32,
    pub worst_us: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AckedPosition {
    pub term: u64,
    pub index: u64,
    pub at_us: u64,
}

#[derive(Clone, Debug)]
pub struct RequestTiming {
    pub kind: &'static str,
    pub subject: u32,
    pub at_us: u64,
    pub duration_us: u64,
}

#[derive(Clone, Debug, Default)]
pub struct RequestStats {
    pub count: u64,
    pub slowest: Vec<RequestTiming>,
}

#[derive(Clone, Debug, Default)]
pub struct HistoryStats {
    pub shard_of: BTreeMap<u32, u16>,
    pub buckets: BTreeMap<u16, Vec<TrafficBucket>>,
    pub positions: BTreeMap<u16, Vec<AckedPosition>>,
    /// Acknowledgement times per shard, sorted.
    pub acks: BTreeMap<u16, Vec<u64>>,
    pub requests: RequestStats,
    /// Acknowledged changes of desired properties.
    pub desired_writes: BTreeMap<u32, Vec<AckedDesiredWrite>>,
    /// The latest desired version that each device received.
    pub desired_seen: BTreeMap<u32, u64>,
    pub connected_at_end: BTreeSet<u32>,
    /// Times of unexpected disconnects.
    pub disconnects: Vec<u64>,
    pub acked: u64,
    /// Messages that were due, whatever their outcome.
    pub due: u64,
    /// Method calls, by device and call number.
    pub calls: BTreeMap<(u32, u64), ObservedMethodCall>,
    /// Devices that share their ID with a second client.
    pub contentions: BTreeMap<u32, SessionContention>,
}

/// An acknowledged change to desired properties. Changes are ordered by version, because concurrent requests may be
/// applied in either order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AckedDesiredWrite {
    pub version: u64,
    pub mark: u64,
    pub done_us: u64,
}

/// A method call as observed by both the caller and the device.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ObservedMethodCall {
    pub at_us: u64,
    /// Number of times the call reached the device.
    pub deliveries: u32,
    /// The call number in the response that the caller received, if any.
    pub answered: Option<u64>,
}

/// Session history of two clients with the same device ID (the sender and its rival), as they observed it, and the
/// messages acknowledged to the sender.
#[derive(Clone, Debug, Default)]
pub struct SessionContention {
    /// When the sender's connections were accepted.
    pub connected: Vec<u64>,
    /// For each takeover, when the rival sent CONNECT and when it was accepted.
    pub takeovers: Vec<(u64, u64)>,
    /// When the rival sent a CONNECT that is still pending.
    pending_connect: Option<u64>,
    pub acked: Vec<AckedMessage>,
}

/// An acknowledged message.
#[derive(Clone, Debug)]
pub struct AckedMessage {
    pub n: u64,
    pub sent_us: u64,
    pub done_us: u64,
    pub receipt: Option<String>,
}

impl AckedMessage {
    fn from_op(op: &HistoryOp) -> Self {
        let receipt = op.position.map(|place| Receipt {
            shard: ShardId(place.shard),
            term: place.term,
            index: place.index,
            seq: op.version,
        });
        Self {
            n: op.n,
            sent_us: op.sent_us,
            done_us: op.done_us,
            receipt: receipt.map(|receipt| receipt.to_string()),
        }
    }
}

impl HistoryStats {
    pub fn read(dir: &Path) -> Result<Self, HistoryReadError> {
        Self::read_with(dir, BTreeMap::new)
    }

    /// Like [`Self::read`]. If a subject's acknowledgements have no receipt, as in MQTT 3.1.1, calls `locate` for the
    /// shard of each subject.
    pub fn read_with(dir: &Path, locate: impl FnOnce() -> BTreeMap<u32, u16>) -> Result<Self, HistoryReadError> {
        let (mut facts, mut unplaced) = (Self::default(), BTreeSet::new());
        history::read(dir, |record| {
            facts.index_subject(&record);
            if let HistoryRecord::Op(op) = &record {
                let is_acked = op.kind == SimOpKind::Telemetry && op.outcome == SimOpOutcome::Ok;
                unplaced.extend((is_acked && op.position.is_none()).then_some(op.subject));
            }
        })?;
        unplaced.retain(|subject| !facts.shard_of.contains_key(subject));
        if !unplaced.is_empty() {
            let located = locate().into_iter().filter(|(subject, _)| unplaced.contains(subject));
            facts.shard_of.extend(located);
        }
        history::read(dir, |record| facts.add(&record))?;
        facts.sort();
        Ok(facts)
    }

    /// First pass: takes each subject's shard from its first log position, and records which subjects have a rival.
    fn index_subject(&mut self, record: &HistoryRecord) {
        if let HistoryRecord::Op(HistoryOp {
            subject,
            position: Some(place),
            ..
        }) = record
        {
            self.shard_of.entry(*subject).or_insert(place.shard);
        }
        if let HistoryRecord::ConnectionEvent(note) = record {
            if matches!(
                note.kind,
                ConnectionEventKind::RivalAsked | ConnectionEventKind::RivalConnected
            ) {
                self.contentions.entry(note.subject).or_default();
            }
        }
    }

    /// Computes the statistics from in-memory records.
    pub fn from_records(records: &[HistoryRecord]) -> Self {
        let mut facts = Self::default();
        records.iter().for_each(|record| facts.index_subject(record));
        records.iter().for_each(|record| facts.add(record));
        facts.sort();
        facts
    }

    fn sort(&mut self) {
        self.acks.values_mut().for_each(|acks| acks.sort_unstable());
        self.disconnects.sort_unstable();
        for contention in self.contentions.values_mut() {
            contention.connected.sort_unstable();
        }
    }

    fn add(&mut self, record: &HistoryRecord) {
        match record {
            HistoryRecord::ConnectionEvent(note) => match note.kind {
                ConnectionEventKind::Connected => {
                    self.connected_at_end.insert(note.subject);
                    if let Some(contention) = self.contentions.get_mut(&note.subject) {
                        contention.connected.push(note.at_us);
                    }
                }
                ConnectionEventKind::RivalAsked | ConnectionEventKind::RivalConnected => self.add_rival_note(note),
                ConnectionEventKind::Lost => {
                    self.disconnects.push(note.at_us);
                    self.connected_at_end.remove(&note.subject);
                }
                ConnectionEventKind::Left | ConnectionEventKind::ConnectFailed => {
                    self.connected_at_end.remove(&note.subject);
                }
            },
            HistoryRecord::Op(op) => match op.kind {
                SimOpKind::Telemetry => {
                    self.due += 1;
                    self.acked += u64::from(op.outcome == SimOpOutcome::Ok);
                    self.add_telemetry(op);
                }
                SimOpKind::DesiredSeen => {
                    let seen = self.desired_seen.entry(op.subject).or_default();
                    *seen = (*seen).max(op.version);
                }
                SimOpKind::DesiredWrite | SimOpKind::OperatorRead => self.add_request(op),
                SimOpKind::Method => {
                    self.update_call(op, |call| {
                        call.at_us = op.sent_us;
                        call.answered = (op.outcome == SimOpOutcome::Ok).then_some(op.other);
                    });
                    self.add_request(op);
                }
                SimOpKind::Called => self.update_call(op, |call| call.deliveries += 1),
                _ => {}
            },
        }
    }

    fn update_call(&mut self, op: &HistoryOp, change: impl FnOnce(&mut ObservedMethodCall)) {
        let is_known = self.calls.contains_key(&(op.subject, op.n));
        if is_known || self.calls.len() < POSITIONS_MAX {
            change(self.calls.entry((op.subject, op.n)).or_default());
        }
    }

    fn add_rival_note(&mut self, note: &ConnectionEventRecord) {
        let contention = self.contentions.entry(note.subject).or_default();
        match (note.kind, contention.pending_connect.take()) {
            (ConnectionEventKind::RivalAsked, _) => contention.pending_connect = Some(note.at_us),
            (_, Some(pending_connect)) if contention.takeovers.len() < POSITIONS_MAX => {
                contention.takeovers.push((pending_connect, note.at_us))
            }
            _ => {}
        }
    }

    fn add_telemetry(&mut self, op: &HistoryOp) {
        // QoS 0, or dropped during a planned offline period: the device did not wait for the cluster.
        let is_unanswered = matches!(op.outcome, SimOpOutcome::Unknown | SimOpOutcome::Dropped);
        let has_waited = !(is_unanswered && (op.unconfirmed || op.latency_us() == 0));
        let Some(shard) = self.shard_of.get(&op.subject).copied().filter(|_| has_waited) else {
            return;
        };
        let buckets = self.buckets.entry(shard).or_default();
        let mut at = |us: u64, change: &dyn Fn(&mut TrafficBucket)| {
            let at = (us / BUCKET_US) as usize;
            if at < 1_000_000 {
                if buckets.len() <= at {
                    buckets.resize(at + 1, TrafficBucket::default());
                }
                change(&mut buckets[at]);
            }
        };
        let is_ok = op.outcome == SimOpOutcome::Ok;
        let is_served = is_ok && op.latency_us() <= SERVED_US;
        at(op.intended_us, &|bucket| {
            bucket.intended += 1;
            bucket.served += u32::from(is_served);
        });
        if is_ok {
            at(op.done_us, &|bucket| {
                bucket.acked += 1;
                bucket.worst_us = bucket.worst_us.max(op.latency_us());
            });
            self.acks.entry(shard).or_default().push(op.done_us);
            if let Some(contention) = self.contentions.get_mut(&op.subject) {
                contention.acked.push(AckedMessage::from_op(op));
            }
            if let Some(place) = op.position {
                let positions = self.positions.entry(place.shard).or_default();
                if positions.len() < POSITIONS_MAX {
                    positions.push(AckedPosition {
                        term: place.term,
                        index: place.index,
                        at_us: op.done_us,
                    });
                }
            }
        }
    }

    fn add_request(&mut self, op: &HistoryOp) {
        self.requests.count += 1;
        let duration_us = op.done_us.saturating_sub(op.sent_us);
        let slowest = &mut self.requests.slowest;
        slowest.push(RequestTiming {
            kind: op.kind.name(),
            subject: op.subject,
            at_us: op.sent_us,
            duration_us,
        });
        if slowest.len() > SLOWEST_MAX * 2 {
            slowest.sort_by_key(|request| std::cmp::Reverse(request.duration_us));
            slowest.truncate(SLOWEST_MAX);
        }
        if op.outcome != SimOpOutcome::Ok {
            return;
        }
        if op.kind == SimOpKind::DesiredWrite {
            let writes = self.desired_writes.entry(op.subject).or_default();
            writes.push(AckedDesiredWrite {
                version: op.version,
                mark: op.n,
                done_us: op.done_us,
            });
        }
    }

    /// Fraction of the messages intended in the interval that were served; `None` if none were intended.
    ///
    /// Only seconds that lie entirely within the interval count, if there are any, because partial seconds include
    /// traffic from outside it.
    pub fn availability(&self, from_us: u64, to_us: u64) -> Option<f64> {
        let full_seconds = from_us.div_ceil(BUCKET_US)..to_us / BUCKET_US;
        let seconds = if full_seconds.is_empty() {
            from_us / BUCKET_US..to_us.div_ceil(BUCKET_US)
        } else {
            full_seconds
        };
        let (mut intended, mut served) = (0u64, 0u64);
        for buckets in self.buckets.values() {
            let range = seconds.start as usize..(seconds.end as usize).min(buckets.len());
            for bucket in buckets.get(range).unwrap_or_default() {
                intended += u64::from(bucket.intended);
                served += u64::from(bucket.served);
            }
        }
        (intended > 0).then(|| served as f64 / intended as f64)
    }

    /// The number of seconds in which a message for this shard was due and was not served.
    pub fn unserved_seconds(&self, shard: u16, seconds: std::ops::Range<u64>) -> u64 {
        let buckets = self.buckets.get(&shard).map_or(&[][..], Vec::as_slice);
        let due = seconds.filter_map(|second| buckets.get(second as usize));
        due.filter(|bucket| bucket.intended > bucket.served).count() as u64
    }

    /// The first acknowledgement of a shard at or after a time.
    pub fn next_ack(&self, shard: u16, from_us: u64) -> Option<u64> {
        let acks = self.acks.get(&shard)?;
        acks.get(acks.partition_point(|at| *at < from_us)).copied()
    }
}

#[cfg(test)]
mod tests {
    use simulator::history::{HistorySegmentHeader, HistoryWriter};

    use super::*;

    #[test]
    fn acknowledgements_without_a_receipt_count_for_the_shard_of_their_device() {
        let dir = tempfile::tempdir().unwrap();
        let header = HistorySegmentHeader::new(1, "r0-w0-t0", "t", 1);
        let mut history = HistoryWriter::create(dir.path(), header, None).unwrap();
        history.record(&HistoryRecord::Op(HistoryOp::new(0, SimOpKind::Telemetry, 1)));
        history.close().unwrap();
        assert_eq!(HistoryStats::read(dir.path()).unwrap().acked, 1);
        let facts = HistoryStats::read_with(dir.path(), || [(0, 7), (1, 8)].into()).unwrap();
        assert_eq!((facts.shard_of.len(), facts.acks[&7].len()), (1, 1));
    }
}
