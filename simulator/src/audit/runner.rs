//! Runs the audit: compares a history with the cluster, in chunks that fit in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use futures::stream::{self, StreamExt};

use super::findings::{AuditFindings, AuditInvariant, AuditViolation};
use super::ledger::{SubjectLedger, TwinOp, ACKED};
use super::restored::{self, RestoreEvent};
use super::source::{AuditSource, AuditedDevice, FinalTwin, CLOCK_SKEW_US};
use super::telemetry::TelemetryChecker;
use super::twin::{self, FinalSection};
use crate::history::{self, HistoryPartEnd, HistoryReadError, HistoryRecord, HistorySegmentHeader, HistoryWriter};
use crate::payloads::SimPayloadFormat;
use crate::plan::LoadPlan;
use crate::run::api::SimApiError;
use crate::scenario::messages::MessageSettings;
use crate::target::audit_scope::auditable_parts;

/// Maximum number of operations held in memory at a time.
const OPERATIONS_MAX: u64 = 2_000_000;
/// Maximum number of chunks. Beyond this, the chunks grow instead.
const CHUNKS_MAX: u64 = 256;
/// Number of subjects read concurrently.
const READERS: usize = 16;
/// A sampled audit reads only this many of each part's newest segments, so its cost does not grow with the run.
const SAMPLED_SEGMENTS: usize = 2;

const EMPTY_SECTION: FinalSection = FinalSection { version: 0, mark: None };
/// The twin assumed for a device that does not exist.
const EMPTY_TWIN: FinalTwin = FinalTwin {
    desired: EMPTY_SECTION,
    reported: EMPTY_SECTION,
};

#[derive(Debug, thiserror::Error)]
pub enum AuditError {
    #[error("failed to read the history: {0}")]
    History(#[from] HistoryReadError),
    #[error("failed to read data back from the cluster: {0}")]
    Cluster(#[from] SimApiError),
    #[error("failed to access the audit's temporary files: {0}")]
    Disk(#[from] std::io::Error),
}

pub struct AuditInput<'a> {
    pub plan: &'a LoadPlan,
    pub history: &'a Path,
    /// The runs in this history, in order; part `r0-…` belongs to the first.
    pub runs: &'a [u32],
    /// Time at which devices were asked to disconnect, in real µs. Desired changes are checked up to this time.
    pub sending_ended_us: u64,
    /// Restores of the cluster during the run, in order.
    pub restored: &'a [RestoreEvent],
    /// Directory for the chunks of a history that does not fit in memory.
    pub scratch: PathBuf,
    /// Messages read back so far.
    pub read: &'a AtomicU64,
}

/// Runs a full audit.
///
/// # Errors
/// Fails if the history or the cluster cannot be read. Partial findings are not returned.
pub async fn audit(input: &AuditInput<'_>, source: &impl AuditSource) -> Result<AuditFindings, AuditError> {
    let mut per_subject = vec![0u32; input.plan.roster.subjects() as usize];
    let mut unknown_subjects = 0u64;
    let parts = auditable_parts(input.history)?;
    let mut is_complete = true;
    let mut findings = AuditFindings::default();
    for part in &parts {
        let tail = history::read_part(
            part,
            &mut |record| match per_subject.get_mut(record.subject() as usize) {
                Some(count) => *count += 1,
                None => unknown_subjects += 1,
            },
        )?;
        if tail.ending != HistoryPartEnd::Closed {
            is_complete = false;
            findings.remarks.push(format!(
                "history part {} ends early: operations that it did not record were not checked",
                part.part
            ));
        }
        if tail.missing_segments > 0 {
            is_complete = false;
            findings.remarks.push(format!(
                "the first {} segments of part {} were deleted to save disk space and were not checked",
                tail.missing_segments, part.part
            ));
        }
    }
    if unknown_subjects > 0 {
        findings.remarks.push(format!(
            "{unknown_subjects} records belong to devices that are not in this scenario"
        ));
    }
    let chunks = chunk_ranges(&per_subject);
    let files = split(&input.scratch, input.runs, &parts, &chunks)?;
    for (at, chunk) in chunks.iter().enumerate() {
        let ledgers = match &files {
            None => load(input, &parts, chunk.clone())?,
            Some(files) => load_chunk(input, &files[at], chunk.clone())?,
        };
        findings.add(check_subjects(input, source, ledgers, is_complete, true).await?);
    }
    if files.is_some() {
        std::fs::remove_dir_all(&input.scratch)?;
    }
    Ok(findings)
}

/// Audits some subjects during the run: everything in the newest history segments must be in the cluster when it is
/// read afterwards. Final states are not checked.
pub async fn sample(
    input: &AuditInput<'_>,
    source: &impl AuditSource,
    subjects: &[u32],
) -> Result<AuditFindings, AuditError> {
    let mut ledgers: BTreeMap<u32, SubjectLedger> = subjects
        .iter()
        .map(|subject| (*subject, SubjectLedger::default()))
        .collect();
    for mut part in auditable_parts(input.history)? {
        let run = run_of(&part.part, input.runs);
        let old = part.segments.len().saturating_sub(SAMPLED_SEGMENTS);
        part.segments.drain(..old);
        history::read_part(&part, &mut |record| {
            if let Some(ledger) = ledgers.get_mut(&record.subject()) {
                ledger.add(&record, run);
            }
        })?;
    }
    check_subjects(input, source, ledgers, false, false).await
}

/// Returns the run that recorded `part`.
fn run_of(part: &str, runs: &[u32]) -> u32 {
    runs.get(run_index(part)).copied().unwrap_or(0)
}

/// For example, `r2-w0-t1` belongs to the third run. A part without such a prefix belongs to the first.
fn run_index(part: &str) -> usize {
    let digits = part.strip_prefix('r').and_then(|rest| rest.split('-').next());
    digits.and_then(|digits| digits.parse().ok()).unwrap_or(0)
}

/// Divides the subjects into ranges whose operations fit in memory.
fn chunk_ranges(per_subject: &[u32]) -> Vec<std::ops::Range<u32>> {
    let total: u64 = per_subject.iter().map(|count| u64::from(*count)).sum();
    let limit = OPERATIONS_MAX.max(total / CHUNKS_MAX);
    let (mut chunks, mut begin, mut operations) = (Vec::new(), 0u32, 0u64);
    for (at, count) in per_subject.iter().enumerate() {
        if operations > 0 && operations + u64::from(*count) > limit {
            chunks.push(begin..at as u32);
            (begin, operations) = (at as u32, 0);
        }
        operations += u64::from(*count);
    }
    chunks.push(begin..per_subject.len() as u32);
    chunks
}

/// Copies a large history into one directory per chunk. Returns `None` if the history fits in memory.
fn split(
    scratch: &Path,
    runs: &[u32],
    parts: &[history::HistoryPartFiles],
    chunks: &[std::ops::Range<u32>],
) -> Result<Option<Vec<PathBuf>>, AuditError> {
    if chunks.len() == 1 {
        return Ok(None);
    }
    let _ = std::fs::remove_dir_all(scratch);
    let dirs: Vec<PathBuf> = (0..chunks.len()).map(|at| scratch.join(at.to_string())).collect();
    let indexes: BTreeSet<usize> = parts.iter().map(|part| run_index(&part.part)).collect();
    for index in indexes {
        let name = format!("r{index}-piece");
        let create = |dir: &PathBuf| {
            let header = HistorySegmentHeader::new(run_of(&name, runs), &name, "audit", 0);
            HistoryWriter::create(dir, header, None)
        };
        let mut writers = dirs.iter().map(create).collect::<Result<Vec<_>, _>>()?;
        for part in parts.iter().filter(|part| run_index(&part.part) == index) {
            history::read_part(part, &mut |record| {
                let subject = record.subject();
                let at = chunks.partition_point(|chunk| chunk.end <= subject);
                if let Some(writer) = writers.get_mut(at) {
                    writer.record(&record);
                }
            })?;
        }
        for writer in writers {
            writer.close()?;
        }
    }
    Ok(Some(dirs))
}

fn load(
    input: &AuditInput<'_>,
    parts: &[history::HistoryPartFiles],
    subjects: std::ops::Range<u32>,
) -> Result<BTreeMap<u32, SubjectLedger>, AuditError> {
    let mut ledgers: BTreeMap<u32, SubjectLedger> = subjects
        .clone()
        .map(|subject| (subject, SubjectLedger::default()))
        .collect();
    for part in parts {
        let run = run_of(&part.part, input.runs);
        history::read_part(part, &mut |record| {
            if let Some(ledger) = ledgers.get_mut(&record.subject()) {
                ledger.add(&record, run);
            }
        })?;
    }
    Ok(ledgers)
}

fn load_chunk(
    input: &AuditInput<'_>,
    dir: &Path,
    subjects: std::ops::Range<u32>,
) -> Result<BTreeMap<u32, SubjectLedger>, AuditError> {
    load(input, &history::parts(dir)?, subjects)
}

async fn check_subjects(
    input: &AuditInput<'_>,
    source: &impl AuditSource,
    mut ledgers: BTreeMap<u32, SubjectLedger>,
    is_complete: bool,
    is_final: bool,
) -> Result<AuditFindings, AuditError> {
    // Skip subjects that have no recorded operations.
    ledgers.retain(|_, ledger| ledger.operations > 0);
    // On the controller's clock, an operation of another host may have ended this much later.
    let clock_error_us = history::clock_error::read(input.history);
    for op in ledgers
        .values_mut()
        .flat_map(|ledger| ledger.desired.iter_mut().chain(&mut ledger.reported))
    {
        op.end_us = op.end_us.saturating_add(clock_error_us);
    }
    let checks = ledgers
        .into_iter()
        .map(|(subject, ledger)| check_subject(input, source, subject, ledger, is_complete, is_final));
    let mut checks = stream::iter(checks).buffer_unordered(READERS);
    let mut total = AuditFindings::default();
    while let Some(found) = checks.next().await {
        total.add(found?);
    }
    total
        .violations
        .sort_by(|a, b| (a.fact, &a.device, a.n).cmp(&(b.fact, &b.device, b.n)));
    Ok(total)
}

async fn check_subject(
    input: &AuditInput<'_>,
    source: &impl AuditSource,
    subject: u32,
    mut ledger: SubjectLedger,
    is_complete: bool,
    is_final: bool,
) -> Result<AuditFindings, AuditError> {
    ledger.sort_and_merge();
    let (id, _) = input.plan.roster.subject_id(&input.plan.loaded, subject);
    let (loaded, fleet) = (&input.plan.loaded, input.plan.roster.fleet_of_subject(subject));
    let mut streams = MessageSettings::of_fleet(&loaded.scenario.fleet[fleet], loaded.profile(fleet));
    streams.retain(|it| matches!(it.format, SimPayloadFormat::Cbor | SimPayloadFormat::Protobuf));
    let encoded_types: Vec<_> = streams.iter().map(|it| it.content_type).collect();
    let device = AuditedDevice {
        tenant: input.plan.tenant(fleet),
        id: &id,
    };
    let phases = input.plan.curve.spans().iter();
    let phase_starts_us: Vec<u64> = phases.map(|phase| loaded.real_us(phase.start_us)).collect();
    let scope = AuditScope {
        runs: input.runs,
        phase_starts_us: &phase_starts_us,
        encoded_types: &encoded_types,
        restored: input.restored,
        read: input.read,
        is_complete,
        is_final,
        is_exactly_once: loaded.publishes_exactly_once(fleet) && input.restored.is_empty(),
    };
    let mut findings = compare_device(&scope, source, device, &ledger).await?;
    findings.qos0.set_fleet(fleet);
    if is_final {
        check_desired_delivery(input, subject, &device.to_string(), &ledger, &mut findings);
    }
    Ok(findings)
}

/// Audits the telemetry and the twin of one device, given all its records of a finished run.
pub async fn audit_device(
    source: &impl AuditSource,
    device: AuditedDevice<'_>,
    run: u32,
    records: impl Iterator<Item = &HistoryRecord>,
) -> Result<AuditFindings, AuditError> {
    let mut ledger = SubjectLedger::default();
    records.for_each(|record| ledger.add(record, run));
    ledger.sort_and_merge();
    let scope = AuditScope {
        runs: &[run],
        phase_starts_us: &[],
        encoded_types: &[],
        restored: &[],
        read: &AtomicU64::default(),
        is_complete: true,
        is_final: true,
        is_exactly_once: false,
    };
    compare_device(&scope, source, device, &ledger).await
}

/// The part of the history that a ledger covers.
struct AuditScope<'a> {
    runs: &'a [u32],
    phase_starts_us: &'a [u64],
    /// The content type of each CBOR or Protobuf stream.
    encoded_types: &'a [Option<&'a str>],
    restored: &'a [RestoreEvent],
    /// Messages read back so far.
    read: &'a AtomicU64,
    /// The history contains every operation.
    is_complete: bool,
    /// The run has ended, so final states are checked too.
    is_final: bool,
    /// The device publishes with QoS 2, and no restore has reset its session.
    is_exactly_once: bool,
}

/// Compares a device's ledger with its stored messages and its twin.
async fn compare_device(
    scope: &AuditScope<'_>,
    source: &impl AuditSource,
    device_ref: AuditedDevice<'_>,
    ledger: &SubjectLedger,
) -> Result<AuditFindings, AuditError> {
    let registration = source.registration(device_ref).await?;
    let first_retained_seq = registration.map_or(1, |registration| registration.first_seq);
    let acked = ledger.messages.iter().filter(|message| message.has_flag(ACKED));
    let first_acked_us = acked.map(|message| message.at_us).min();
    // A registration that is newer than an acknowledgement means that the device was deleted in between. Allow for
    // clock skew.
    let is_deleted = first_acked_us.is_some_and(|at_us| {
        registration.is_none_or(|registration| registration.created_us > at_us.saturating_add(CLOCK_SKEW_US))
    });
    let mut first_seq = if scope.is_final {
        first_retained_seq
    } else {
        ledger.first_seq().unwrap_or(1).max(first_retained_seq)
    };
    let mut page = Vec::new();
    if registration.is_some() && !ledger.messages.is_empty() {
        page = source.telemetry(device_ref, first_seq - 1).await?;
        let found = page.first().map_or(u64::MAX, |stored| stored.seq);
        if found > first_seq {
            // More messages may have expired since the registration was read.
            let current = source.registration(device_ref).await?;
            first_seq = current.map_or(first_seq, |current| current.first_seq.clamp(first_seq, found));
        }
    }
    let name = device_ref.to_string();
    let mut comparison = TelemetryChecker::new(&name, ledger, scope.runs, scope.is_complete, first_seq)
        .exactly_once(scope.is_exactly_once)
        .restored(scope.restored)
        .phases(scope.phase_starts_us)
        .encoded(scope.encoded_types);
    let mut after = first_seq - 1;
    loop {
        scope.read.fetch_add(page.len() as u64, Ordering::Relaxed);
        page.iter().for_each(|stored| comparison.stored(stored));
        match page.last() {
            // Stop if the page does not advance, to avoid an infinite loop.
            Some(last) if last.seq > after => after = last.seq,
            _ => break,
        }
        page = source.telemetry(device_ref, after).await?;
    }
    let mut findings = comparison.finish();
    if is_deleted {
        findings.deleted.push(name.clone());
    }
    let wrote = ledger
        .desired
        .iter()
        .chain(&ledger.reported)
        .any(|op| twin::is_write(op.kind));
    let twins = if scope.is_final && wrote {
        // Treat the twin of a deleted device as empty.
        Some(source.twins(device_ref).await?.unwrap_or(EMPTY_TWIN))
    } else {
        None
    };
    let sections = [
        ("desired", &ledger.desired, twins.map(|twins| twins.desired)),
        ("reported", &ledger.reported, twins.map(|twins| twins.reported)),
    ];
    for (section, ops, last) in sections {
        twin::check(&name, section, ops, last, &mut findings);
        restored::check((&name, section), ops, last, scope.restored, &mut findings);
    }
    Ok(findings)
}

/// Checks that the device observed the latest acknowledged desired change after which it stayed connected long enough.
fn check_desired_delivery(
    input: &AuditInput<'_>,
    subject: u32,
    id: &str,
    ledger: &SubjectLedger,
    findings: &mut AuditFindings,
) {
    let plan = input.plan;
    let fleet = plan.roster.fleet_of_subject(subject);
    let profile = plan.loaded.profile(fleet);
    // A misbehaving device, such as one that steals IDs or does not read, has no delivery guarantee.
    if profile.twin.is_none() || profile.misbehave.is_some() {
        return;
    }
    let Some(since_us) = ledger.connected_since_us else {
        return;
    };
    let scenario = &plan.loaded.scenario;
    let leaves = scenario.fleet[fleet].leaves;
    let left_us = leaves.map_or(u64::MAX, |leaves| plan.loaded.real_us(leaves.micros()));
    let until_us = left_us.min(input.sending_ended_us);
    let deadline_us = scenario.audit.desired_deadline.micros();
    let is_checked = |op: &&TwinOp| {
        let in_time = op.end_us.max(since_us).saturating_add(deadline_us) < until_us;
        twin::is_write(op.kind) && op.version != 0 && in_time
    };
    let newest = ledger.desired.iter().filter(is_checked).max_by_key(|op| op.version);
    if let Some(newest) = newest.filter(|newest| ledger.seen_version < newest.version) {
        findings.record_violation(AuditViolation {
            fact: AuditInvariant::DesiredReaches,
            device: id.to_owned(),
            n: newest.n,
            seq: newest.version,
            at_us: newest.end_us,
            receipt: None,
            what: format!(
                "desired version {} (write {}) never reached the device; the last version it received was {}",
                newest.version, newest.n, ledger.seen_version
            ),
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{HistoryOp, SimOpKind};

    #[test]
    fn splitting_keeps_the_records_and_the_run_of_every_part() {
        let (dir, scratch, runs) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap(), [7, 8]);
        for name in ["bench-t0", "r0-w0-t0", "r1-w0-t0", "r2-w0-t0"] {
            let header = HistorySegmentHeader::new(7, name, "test", 0);
            let mut writer = HistoryWriter::create(dir.path(), header, None).unwrap();
            for subject in 0..2 {
                writer.record(&HistoryRecord::Op(HistoryOp::new(subject, SimOpKind::Telemetry, 1)));
            }
            writer.close().unwrap();
        }
        let parts = history::parts(dir.path()).unwrap();
        let chunks = split(scratch.path(), &runs, &parts, &[0..1, 1..2]).unwrap().unwrap();
        assert_eq!(chunks.len(), 2);
        for (subject, chunk) in (0u32..).zip(chunks) {
            let mut found = Vec::new();
            for part in history::parts(&chunk).unwrap() {
                let run = run_of(&part.part, &runs);
                history::read_part(&part, &mut |record| found.push((record.subject(), run))).unwrap();
            }
            assert_eq!(found, [7, 7, 8, 0].map(|run| (subject, run)));
        }
    }
}
