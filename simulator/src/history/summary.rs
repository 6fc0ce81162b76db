//! Computes the statistics of a run from its history alone.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use hdrhistogram::Histogram;
use node_formats::latency::histogram;

use super::op::{
    ConnectionEventKind, ConnectionEventRecord, HistoryOp, HistoryRecord, SimOpKind, SimOpOutcome, HANDSHAKE_FULL,
    HANDSHAKE_RESUMED,
};
use super::reader::{read, HistoryPartStatus, HistoryReadError};
use crate::drive::errors::{CLOSED, RESET, TLS_FAILED, UNTRUSTED};
use crate::drive::requests::RequestStats;
use crate::drive::stats::LoadCounters;
use crate::plan::curve::PhaseSpan;
use crate::plan::presence::PlannedPresence;
use crate::plan::roster::FleetRoster;

/// Number of time buckets in which unserved messages are counted, by due time.
const TIME_BUCKETS: usize = 240;
/// A subject is flagged after this many consecutive connections that the server closed soon after they opened. A
/// rolling restart causes fewer.
const EARLY_CLOSES_MAX: u8 = 5;
const EARLY_CLOSE_US: u64 = 10_000_000;
/// Acknowledgements that arrive later than this after the last phase do not count as throughput, in µs. Otherwise a slow
/// server would reach the offered rate by catching up while the run drains.
const LATE_ACK_US: u64 = 500_000;

/// Run metadata needed to interpret a history.
#[derive(Default)]
pub struct SummaryContext<'a> {
    /// End of the run, or the last known time, in real µs. Unserved messages count as waiting until then.
    pub end_us: u64,
    /// Maps subjects to fleets; `None` disables the per-fleet breakdown.
    pub roster: Option<&'a FleetRoster>,
    pub phases: &'a [PhaseSpan],
    /// Messages dropped before this time (real µs) do not count as unserved. Histories recorded before runs had a
    /// [`prepared_unix_us`](crate::run::directory::RunFile) do not show whether a dropped message waited for the
    /// server.
    pub dropped_from_us: u64,
    pub presence: PlannedPresence,
}

/// Statistics of one fleet, or of the messages due in one phase.
pub struct SummaryBreakdown {
    pub counts: LoadCounters,
    pub latency: Histogram<u64>,
    /// Messages that waited for the server and were not served.
    pub unserved: u64,
    /// Acknowledgements received during the phase or, for a fleet, during all phases.
    pub acks_received: u64,
    pub requests: RequestStats,
}

impl Default for SummaryBreakdown {
    fn default() -> Self {
        Self {
            counts: LoadCounters::default(),
            latency: histogram(),
            unserved: 0,
            acks_received: 0,
            requests: RequestStats::default(),
        }
    }
}

/// Statistics computed from a history.
pub struct HistorySummary {
    pub counts: LoadCounters,
    /// Telemetry latency from the intended send time, in µs. Unserved messages count with their wait until the end of
    /// the run.
    pub latency: Histogram<u64>,
    /// Latency of acknowledged telemetry only.
    pub acked_latency: Histogram<u64>,
    /// Unserved messages by due time, in equal time buckets.
    pub unserved: Vec<u64>,
    pub fleets: Vec<SummaryBreakdown>,
    pub phases: Vec<SummaryBreakdown>,
    /// Time of the last acknowledgement, in µs.
    pub last_acked_us: u64,
    /// Acknowledgements that arrived too long after the last phase to count as throughput.
    pub late_acks: u64,
    pub requests: RequestStats,
    /// Subjects whose connections the server repeatedly closed soon after accepting them.
    pub repeatedly_closed: BTreeSet<u32>,
    connections: BTreeMap<u32, (u64, u8)>,
    rivals: BTreeSet<u32>,
    pub report_latency: Histogram<u64>,
    /// The longest time that a device with in-flight messages waited for a response, in µs.
    pub longest_wait_us: u64,
    /// Time of each subject's last response, in µs.
    answered_us: Vec<u64>,
    /// Operator actions by kind: succeeded, rejected, unknown.
    pub operator: BTreeMap<&'static str, [u64; 3]>,
    /// Number of records in all parts; `tails` has the status of each part.
    pub records: u64,
    pub tails: Vec<HistoryPartStatus>,
}

pub fn summarise(dir: &Path, context: &SummaryContext<'_>) -> Result<HistorySummary, HistoryReadError> {
    let fleets = context.roster.map_or(0, FleetRoster::fleets);
    let mut summary = HistorySummary {
        counts: LoadCounters::default(),
        latency: histogram(),
        acked_latency: histogram(),
        unserved: vec![0; TIME_BUCKETS],
        fleets: (0..fleets).map(|_| SummaryBreakdown::default()).collect(),
        phases: context.phases.iter().map(|_| SummaryBreakdown::default()).collect(),
        last_acked_us: 0,
        late_acks: 0,
        requests: RequestStats::default(),
        repeatedly_closed: BTreeSet::new(),
        connections: BTreeMap::new(),
        rivals: BTreeSet::new(),
        report_latency: histogram(),
        longest_wait_us: 0,
        answered_us: Vec::new(),
        operator: BTreeMap::new(),
        records: 0,
        tails: Vec::new(),
    };
    summary.tails = read(dir, |record| {
        summary.add(&record);
        summary.add_to_breakdowns(&record, context);
    })?;
    // Disconnects are expected for subjects that have a rival in the scenario.
    let rivals = std::mem::take(&mut summary.rivals);
    summary.repeatedly_closed.retain(|subject| !rivals.contains(subject));
    Ok(summary)
}

impl HistorySummary {
    /// Number of messages that waited for the server and were not served.
    pub fn unserved(&self) -> u64 {
        self.unserved.iter().sum()
    }

    /// Number of unserved messages that became due after the run's last acknowledgement.
    pub fn unserved_after_last_ack(&self, end_us: u64) -> u64 {
        let last = time_bucket(self.last_acked_us, end_us);
        self.unserved.iter().skip(last + 1).sum()
    }

    /// Adds a record to the statistics of its fleet and phase, and to the latency histogram.
    fn add_to_breakdowns(&mut self, record: &HistoryRecord, context: &SummaryContext<'_>) {
        let op = match record {
            HistoryRecord::Op(op) if op.kind == SimOpKind::Telemetry => op,
            HistoryRecord::ConnectionEvent(note) => return self.add_connection_event(note, context),
            HistoryRecord::Op(op) => return self.add_request(op, context),
        };
        let is_acked = op.outcome == SimOpOutcome::Ok;
        let is_abandoned = matches!(op.outcome, SimOpOutcome::Unknown | SimOpOutcome::Dropped) && !op.unconfirmed;
        let is_wait_known = op.outcome != SimOpOutcome::Dropped || op.done_us >= context.dropped_from_us;
        let is_unserved = is_abandoned && is_wait_known && op.done_us > op.intended_us;
        let latency_us = if is_unserved {
            Some(context.end_us.max(op.done_us) - op.intended_us)
        } else {
            is_acked.then(|| op.latency_us().max(1))
        };
        if is_acked {
            self.last_acked_us = self.last_acked_us.max(op.done_us);
        }
        if is_unserved {
            self.unserved[time_bucket(op.intended_us, context.end_us)] += 1;
        }
        if let Some(us) = latency_us {
            self.latency.saturating_record(us);
        }
        let is_throughput = is_acked
            && context
                .phases
                .last()
                .is_none_or(|last| op.done_us <= last.end_us + LATE_ACK_US);
        self.late_acks += u64::from(is_acked && !is_throughput);
        if let (true, Some(ack_phase)) = (is_throughput, phase_at(context.phases, op.done_us)) {
            self.phases[ack_phase].acks_received += 1;
        }
        let fleet = context.roster.and_then(|roster| roster.known_fleet(op.subject));
        let mut fleet = fleet.and_then(|at| self.fleets.get_mut(at));
        if let Some(fleet) = &mut fleet {
            fleet.acks_received += u64::from(is_throughput);
        }
        let phase = phase_at(context.phases, op.intended_us).and_then(|at| self.phases.get_mut(at));
        for part in [fleet, phase].into_iter().flatten() {
            let counts = &mut part.counts;
            counts.sent += u64::from(op.sends > 0);
            counts.resent += u64::from(op.sends.saturating_sub(1));
            counts.unconfirmed += u64::from(op.unconfirmed);
            match op.outcome {
                SimOpOutcome::Ok => counts.acked += 1,
                SimOpOutcome::Refused(_) => counts.refused += 1,
                SimOpOutcome::Unknown => counts.unknown += u64::from(!op.unconfirmed),
                SimOpOutcome::Dropped => counts.dropped += 1,
            }
            part.unserved += u64::from(is_unserved);
            if let Some(us) = latency_us {
                part.latency.saturating_record(us);
            }
        }
    }

    fn add_request(&mut self, op: &HistoryOp, context: &SummaryContext<'_>) {
        let may_be_offline = context.presence.may_be_offline(op);
        self.requests.record(op, may_be_offline);
        let fleet = context.roster.and_then(|roster| roster.known_fleet(op.subject));
        let fleet = fleet.and_then(|at| self.fleets.get_mut(at));
        let phase = phase_at(context.phases, op.intended_us).and_then(|at| self.phases.get_mut(at));
        for part in [fleet, phase].into_iter().flatten() {
            part.requests.record(op, may_be_offline);
        }
    }

    fn add_connection_event(&mut self, note: &ConnectionEventRecord, context: &SummaryContext<'_>) {
        let fleet = context.roster.and_then(|roster| roster.known_fleet(note.subject));
        let fleet = fleet.and_then(|at| self.fleets.get_mut(at));
        let phase = phase_at(context.phases, note.at_us).and_then(|at| self.phases.get_mut(at));
        for part in [fleet, phase].into_iter().flatten() {
            match note.kind {
                ConnectionEventKind::Connected => part.counts.connects += 1,
                ConnectionEventKind::Lost => part.counts.lost += 1,
                ConnectionEventKind::Left => part.counts.left += 1,
                ConnectionEventKind::ConnectFailed => part.counts.connects_failed += 1,
                ConnectionEventKind::RivalAsked | ConnectionEventKind::RivalConnected => {}
            }
        }
        let (opened_us, early_closes) = self.connections.entry(note.subject).or_default();
        match note.kind {
            ConnectionEventKind::Connected => *opened_us = note.at_us,
            ConnectionEventKind::Lost
                if matches!(note.code, CLOSED | RESET) && note.at_us < *opened_us + EARLY_CLOSE_US =>
            {
                *early_closes = early_closes.saturating_add(1);
                if *early_closes >= EARLY_CLOSES_MAX {
                    self.repeatedly_closed.insert(note.subject);
                }
            }
            ConnectionEventKind::Lost | ConnectionEventKind::Left | ConnectionEventKind::ConnectFailed => {
                *early_closes = 0
            }
            ConnectionEventKind::RivalAsked | ConnectionEventKind::RivalConnected => {
                self.rivals.insert(note.subject);
            }
        }
    }

    fn add(&mut self, record: &HistoryRecord) {
        self.records += 1;
        let op = match record {
            HistoryRecord::ConnectionEvent(note) => {
                let counts = &mut self.counts;
                match note.kind {
                    ConnectionEventKind::Connected => {
                        counts.connects += 1;
                        counts.tls_full += u64::from(note.code == HANDSHAKE_FULL);
                        counts.tls_resumed += u64::from(note.code == HANDSHAKE_RESUMED);
                    }
                    ConnectionEventKind::Lost => counts.lost += 1,
                    ConnectionEventKind::Left => counts.left += 1,
                    ConnectionEventKind::ConnectFailed => {
                        counts.connects_failed += 1;
                        counts.tls_failed += u64::from(matches!(note.code, UNTRUSTED | TLS_FAILED));
                    }
                    // Recorded under the device whose ID the rival uses; a rival's own connections are not counted.
                    ConnectionEventKind::RivalAsked | ConnectionEventKind::RivalConnected => {}
                }
                return;
            }
            HistoryRecord::Op(op) => op,
        };
        self.track_wait(op);
        let counts = &mut self.counts;
        let resends = u64::from(op.sends.saturating_sub(1));
        match op.kind {
            SimOpKind::Telemetry => {
                counts.sent += u64::from(op.sends > 0);
                counts.resent += resends;
                counts.acks_disordered += u64::from(op.acked_out_of_order);
                counts.unconfirmed += u64::from(op.unconfirmed);
                match op.outcome {
                    SimOpOutcome::Ok => {
                        counts.acked += 1;
                        self.acked_latency.saturating_record(op.latency_us().max(1));
                    }
                    SimOpOutcome::Refused(_) => counts.refused += 1,
                    SimOpOutcome::Unknown if op.unconfirmed => {}
                    SimOpOutcome::Unknown => counts.unknown += 1,
                    SimOpOutcome::Dropped => counts.dropped += 1,
                }
            }
            SimOpKind::Repeat => {
                counts.repeats += 1;
                counts.repeats_acked += u64::from(op.outcome == SimOpOutcome::Ok);
                counts.acks_disordered += u64::from(op.acked_out_of_order);
            }
            SimOpKind::Report => {
                counts.reports += 1;
                match op.outcome {
                    SimOpOutcome::Ok => {
                        counts.reports_acked += 1;
                        self.report_latency.saturating_record(op.latency_us().max(1));
                    }
                    SimOpOutcome::Refused(_) => counts.reports_refused += 1,
                    _ => counts.reports_unknown += 1,
                }
            }
            SimOpKind::DeviceRead => counts.twin_reads += u64::from(op.outcome == SimOpOutcome::Ok),
            SimOpKind::DesiredSeen => counts.desired_seen += 1,
            SimOpKind::Message => counts.messages += 1,
            SimOpKind::Called => {}
            SimOpKind::DesiredWrite | SimOpKind::OperatorRead | SimOpKind::Method => {
                let row = self.operator.entry(op.kind.name()).or_default();
                match op.outcome {
                    SimOpOutcome::Ok => row[0] += 1,
                    SimOpOutcome::Refused(_) => row[1] += 1,
                    _ => row[2] += 1,
                }
            }
        }
    }

    /// Tracks the longest wait. A wait starts at the latest of the previous response, the send time and the intended
    /// time. It also ends when a message is abandoned.
    fn track_wait(&mut self, op: &HistoryOp) {
        let awaited = matches!(op.kind, SimOpKind::Telemetry) && op.sends > 0 && !op.unconfirmed;
        if !awaited {
            return;
        }
        let at = op.subject as usize;
        if self.answered_us.len() <= at {
            self.answered_us.resize(at + 1, 0);
        }
        let waited = op
            .done_us
            .saturating_sub(self.answered_us[at].max(op.sent_us).max(op.intended_us));
        self.longest_wait_us = self.longest_wait_us.max(waited);
        if op.outcome != SimOpOutcome::Unknown {
            self.answered_us[at] = op.done_us;
        }
    }
}

/// Returns the time bucket that contains `at_us`.
fn time_bucket(at_us: u64, end_us: u64) -> usize {
    let index = u128::from(at_us) * TIME_BUCKETS as u128 / u128::from(end_us.max(1));
    usize::try_from(index).unwrap_or(TIME_BUCKETS).min(TIME_BUCKETS - 1)
}

/// Returns the last phase that had started at `at_us`.
fn phase_at(phases: &[PhaseSpan], at_us: u64) -> Option<usize> {
    phases.partition_point(|phase| phase.start_us <= at_us).checked_sub(1)
}

#[cfg(test)]
mod tests {
    use super::super::writer::HistorySegmentHeader;
    use super::super::HistoryWriter;
    use super::*;

    /// Each row is subject, send time, completion time and outcome. Time without in-flight messages is not a wait.
    #[test]
    fn waits_count_only_with_messages_in_flight() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = HistoryWriter::create(dir.path(), HistorySegmentHeader::new(1, "a", "t", 1), None).unwrap();
        let rows = [
            (1, 10, 12, SimOpOutcome::Ok),
            (1, 5_000, 5_003, SimOpOutcome::Ok),         // idle for five seconds
            (1, 5_001, 5_415, SimOpOutcome::Refused(1)), // the wait starts at the previous response, not at this send
            (2, 5_000, 5_300, SimOpOutcome::Ok),
            (1, 5_100, 6_415, SimOpOutcome::Unknown), // never answered
        ];
        for (n, (subject, sent, done, outcome)) in rows.into_iter().enumerate() {
            let mut op = HistoryOp::new(subject, SimOpKind::Telemetry, n as u64 + 1);
            (op.intended_us, op.sent_us, op.done_us, op.outcome) = (0, sent, done, outcome);
            writer.record(&HistoryRecord::Op(op));
        }
        writer.close().unwrap();
        assert_eq!(
            summarise(dir.path(), &SummaryContext::default())
                .unwrap()
                .longest_wait_us,
            1_000
        );
    }

    /// A 10 s run. Each row is intended time and completion time (ms), outcome, and expected latency.
    #[test]
    fn unserved_messages_count_with_their_full_wait() {
        let rows = [
            (1_000, 1_002, SimOpOutcome::Ok, Some(2)),
            (4_000, 9_000, SimOpOutcome::Unknown, Some(6_000)),
            (6_000, 6_500, SimOpOutcome::Dropped, Some(4_000)),
            (6_000, 6_000, SimOpOutcome::Dropped, None), // dropped during an outage, without waiting for the server
            (7_000, 7_004, SimOpOutcome::Refused(0x97), None),
        ];
        let dir = tempfile::tempdir().unwrap();
        let mut writer = HistoryWriter::create(dir.path(), HistorySegmentHeader::new(1, "a", "t", 1), None).unwrap();
        for (n, (intended, done, outcome, _)) in (1..).zip(rows) {
            let mut op = HistoryOp::new(0, SimOpKind::Telemetry, n);
            (op.intended_us, op.sent_us, op.done_us) = (intended * 1_000, intended * 1_000, done * 1_000);
            op.outcome = outcome;
            writer.record(&HistoryRecord::Op(op));
        }
        writer.close().unwrap();
        let phase = |start_us, end_us| PhaseSpan {
            title: String::new(),
            kind: "steady".into(),
            start_us,
            end_us,
        };
        let context = SummaryContext {
            end_us: 10_000_000,
            roster: None,
            phases: &[phase(0, 5_000_000), phase(5_000_000, 10_000_000)],
            dropped_from_us: 0,
            presence: PlannedPresence::default(),
        };
        let found = summarise(dir.path(), &context).unwrap();
        let mut expected = histogram();
        rows.iter()
            .filter_map(|row| row.3)
            .for_each(|ms| expected.record(ms * 1_000).unwrap());
        assert_eq!(found.latency, expected);
        assert_eq!((found.unserved(), found.acked_latency.len()), (2, 1));
        let of_phases: Vec<_> = found
            .phases
            .iter()
            .map(|part| (part.latency.len(), part.unserved))
            .collect();
        assert_eq!(of_phases, [(2, 1), (1, 1)]);
        assert_eq!(found.unserved_after_last_ack(10_000_000), 2);
    }

    /// The server closes a connection soon after it was opened, five times in a row.
    #[test]
    fn repeated_early_closes_are_flagged() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = HistoryWriter::create(dir.path(), HistorySegmentHeader::new(1, "a", "t", 1), None).unwrap();
        for (subject, between, has_rival) in [
            (1, None, false),
            (2, Some(ConnectionEventKind::ConnectFailed), false),
            (3, None, true),
        ] {
            let mut note = |kind, at_us, code| {
                writer.record(&HistoryRecord::ConnectionEvent(ConnectionEventRecord {
                    subject,
                    kind,
                    at_us,
                    code,
                }));
            };
            for round in 1..=5 {
                note(ConnectionEventKind::Connected, round * 1_000, 0);
                note(ConnectionEventKind::Lost, round * 1_000 + 100, CLOSED);
                if let Some(kind) = between {
                    note(kind, round * 1_000 + 200, 1_001);
                }
            }
            if has_rival {
                note(ConnectionEventKind::RivalAsked, 9_000, 0);
            }
        }
        writer.close().unwrap();
        let found = summarise(dir.path(), &SummaryContext::default()).unwrap();
        assert_eq!(found.repeatedly_closed, BTreeSet::from([1]));
    }
}
