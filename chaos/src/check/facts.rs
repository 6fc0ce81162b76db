//! What a history says beyond the audit: per shard and second what was served, where acknowledged
//! writes stand in their logs, how long requests took. One pass to learn which subject belongs to
//! which shard and who has a rival, one to count. Memory: 40 bytes an acknowledgement.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use actors::id::ShardId;
use actors::wire::receipt::Receipt;
use serde::{Deserialize, Serialize};
use simulator::history::{
    self, ConnectionEventKind, ConnectionEventRecord, HistoryOp, HistoryReadError, HistoryRecord, SimOpKind,
    SimOpOutcome,
};

/// A message counts as served when it was acknowledged this soon after its intended time.
pub const SERVED_US: u64 = 2_000_000;
/// One bucket of the time line.
pub const BUCKET_US: u64 = 1_000_000;
/// Requests remembered by name.
const SLOWEST_MAX: usize = 100;
/// Places remembered of each shard; beyond, the rest is not judged.
const POSITIONS_MAX: usize = 2_000_000;

/// A second of one shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TrafficBucket {
    /// Messages whose intended time is in it …
    pub intended: u32,
    /// … and those of them that were acknowledged soon.
    pub served: u32,
    /// Acknowledgements in it.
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
    /// When each shard acknowledged something; sorted.
    pub acks: BTreeMap<u16, Vec<u64>>,
    pub requests: RequestStats,
    /// Acknowledged changes of desired properties.
    pub desired_writes: BTreeMap<u32, Vec<AckedDesiredWrite>>,
    /// The newest version that each device saw.
    pub desired_seen: BTreeMap<u32, u64>,
    pub connected_at_end: BTreeSet<u32>,
    /// When connections were lost that nobody asked for.
    pub disconnects: Vec<u64>,
    pub acked: u64,
    /// Method calls, by device and number.
    pub calls: BTreeMap<(u32, u64), ObservedMethodCall>,
    /// Devices whose id another one has as well.
    pub contentions: BTreeMap<u32, SessionContention>,
}

/// Its version says which change is the newest: of two that were under way at once, the one that was
/// asked for first may have come second.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AckedDesiredWrite {
    pub version: u64,
    pub mark: u64,
    pub done_us: u64,
}

/// A method call, as both ends saw it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ObservedMethodCall {
    pub at_us: u64,
    /// How often the device was called.
    pub deliveries: u32,
    /// The call that the operator got an answer to, if to any.
    pub answered: Option<u64>,
}

/// Who of two with the same id got the session when, as they saw it, and what was acknowledged to
/// the one that sends.
#[derive(Clone, Debug, Default)]
pub struct SessionContention {
    /// When the one that sends was told that it has the session.
    pub connected: Vec<u64>,
    /// When the other one asked for it, and when it was told.
    pub takeovers: Vec<(u64, u64)>,
    /// The other one has asked, and has no answer yet.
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
    /// # Errors
    /// The history cannot be read.
    pub fn read(dir: &Path) -> Result<Self, HistoryReadError> {
        let mut facts = Self::default();
        history::read(dir, |record| facts.index_subject(&record))?;
        history::read(dir, |record| facts.add(&record))?;
        facts.sort();
        Ok(facts)
    }

    /// Where a subject lives, by the first place that is told.
    fn index_subject(&mut self, record: &HistoryRecord) {
        if let HistoryRecord::HistoryOp(HistoryOp {
            subject,
            position: Some(place),
            ..
        }) = record
        {
            self.shard_of.entry(*subject).or_insert(place.shard);
        }
        if let HistoryRecord::ConnectionEventRecord(note) = record {
            if matches!(
                note.kind,
                ConnectionEventKind::RivalAsked | ConnectionEventKind::RivalConnected
            ) {
                self.contentions.entry(note.subject).or_default();
            }
        }
    }

    /// From records in memory.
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
            HistoryRecord::ConnectionEventRecord(note) => match note.kind {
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
                    drop(self.connected_at_end.remove(&note.subject))
                }
            },
            HistoryRecord::HistoryOp(op) => match op.kind {
                SimOpKind::Telemetry => self.add_telemetry(op),
                SimOpKind::DesiredSeen => {
                    let seen = self.desired_seen.entry(op.subject).or_default();
                    *seen = (*seen).max(op.version);
                }
                SimOpKind::DesiredWrite | SimOpKind::OperatorRead => self.add_request(op),
                SimOpKind::Method => {
                    self.update_call(op, |update_call| {
                        update_call.at_us = op.sent_us;
                        update_call.answered = (op.outcome == SimOpOutcome::Ok).then_some(op.other);
                    });
                    self.add_request(op);
                }
                SimOpKind::Called => self.update_call(op, |update_call| update_call.deliveries += 1),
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
        let Some(shard) = self.shard_of.get(&op.subject).copied() else {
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
            self.acked += 1;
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
            slowest.sort_by_key(|add_request| std::cmp::Reverse(add_request.duration_us));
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

    /// Share of the messages intended within a stretch that were served; `None` where none was.
    ///
    /// Only seconds that lie in it as a whole count, if there are any: in the others something else
    /// has begun.
    pub fn availability(&self, from_us: u64, to_us: u64) -> Option<f64> {
        let full_seconds = from_us.div_ceil(BUCKET_US)..to_us / BUCKET_US;
        let seconds = match full_seconds.is_empty() {
            true => from_us / BUCKET_US..to_us.div_ceil(BUCKET_US),
            false => full_seconds,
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

    /// The first acknowledgement of a shard at or after a time.
    pub fn next_ack(&self, shard: u16, from_us: u64) -> Option<u64> {
        let acks = self.acks.get(&shard)?;
        acks.get(acks.partition_point(|at| *at < from_us)).copied()
    }
}
