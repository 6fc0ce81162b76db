//! Job audit: checks that counts add up, that effects occur at most once, and that every execution terminates.
//!
//! The audit uses both the devices' observations and the cluster's final state. An offline device observes nothing, so
//! its twin version is used to detect more writes than the run accounts for.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use futures::stream::{self, StreamExt};
use serde::Deserialize;
use serde_json::Value;
use time::format_description::well_known::Rfc3339;
use time::OffsetDateTime;
use xxhash_rust::xxh3::xxh3_64;

use super::findings::{AuditFindings, AuditInvariant, AuditViolation};
use super::runner::{AuditError, AuditInput};
use super::source::{AuditSource, AuditedDevice};
use crate::drive::ingest::escape;
use crate::history::{self, digest, HistoryOp, HistoryRecord, SimOpKind, SimOpOutcome};
use crate::run::api::{SimApiClient, SimApiError, TenantApi};
use crate::run::jobs::{count_mismatch, SimJobRecord, JOB_CALL_NUMBER_BASE};
use crate::target::audit_scope::auditable_parts;

/// Time that a job has after its deadline to finish pending executions.
const GRACE: Duration = Duration::from_secs(30);
/// Maximum wait for a job whose deadline has not passed.
const WAIT_MAX: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const READ_DEADLINE: Duration = Duration::from_secs(60);
const PAGE_ROWS: usize = 1_000;
/// Number of devices read concurrently.
const READERS: usize = 16;
const TERMINAL_STATES: [&str; 5] = ["done", "refused", "failed", "missed", "cancelled"];

/// Hashes of the devices whose execution is not `done`, by the number of the finished job.
#[derive(Default)]
struct Withdrawals(BTreeMap<usize, BTreeSet<u64>>);

impl Withdrawals {
    /// Whether the job may have withdrawn its request from the device, which counts as an extra write.
    fn may_include(&self, job: usize, device: u64) -> bool {
        self.0.get(&job).is_none_or(|devices| devices.contains(&device))
    }
}

#[derive(Deserialize)]
struct JobDevicePage {
    items: Vec<JobDeviceRow>,
    #[serde(default)]
    next: Option<String>,
}

#[derive(Deserialize)]
struct JobDeviceRow {
    device: String,
    state: String,
}

/// The effect of a job, as observed by a device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ObservedJobEffect {
    /// One new version of the desired properties.
    Twin,
    /// One message with this digest.
    Message(u32),
    /// One method call with this number.
    Call(u64),
    Other,
}

impl ObservedJobEffect {
    fn of(work: &Value, number: usize) -> Self {
        let has = |pointer: &str| work.pointer(pointer).is_some_and(|value| !value.is_null());
        if has("/desired") || has("/firmware") || has("/twin/desired") {
            return Self::Twin;
        }
        match (&work["message"]["body"], has("/method")) {
            (_, true) => Self::Call(JOB_CALL_NUMBER_BASE + number as u64),
            (Value::Null, _) => Self::Other,
            (Value::String(text), _) => Self::Message(digest(text.as_bytes())),
            (body, _) => Self::Message(digest(body.to_string().as_bytes())),
        }
    }
}

/// Registration, gateway and credentials take one version each. A device with a higher ETag may have started from the
/// version floor of deleted devices instead of 0.
const FRESH_ETAG_MAX: u64 = 3;

/// One device's observations from the history.
#[derive(Clone, Debug, Default, PartialEq)]
struct DeviceObservations {
    /// The lowest version of desired properties that was read.
    first_version: Option<u64>,
    /// Operator writes that succeeded or may have succeeded.
    writes: u64,
    /// Message IDs by payload digest.
    messages: BTreeMap<u32, BTreeSet<u64>>,
    calls: BTreeMap<u64, u32>,
}

impl DeviceObservations {
    fn add(&mut self, op: &HistoryOp) {
        match op.kind {
            SimOpKind::DeviceRead if op.outcome == SimOpOutcome::Ok => {
                self.first_version = Some(self.first_version.map_or(op.version, |first| first.min(op.version)));
            }
            SimOpKind::DesiredWrite => {
                self.writes += u64::from(matches!(op.outcome, SimOpOutcome::Ok | SimOpOutcome::Unknown))
            }
            SimOpKind::Message => drop(self.messages.entry(op.digest).or_default().insert(op.version)),
            SimOpKind::Called if op.n >= JOB_CALL_NUMBER_BASE => *self.calls.entry(op.n).or_default() += 1,
            _ => {}
        }
    }

    /// Returns a description if the device observed `effect` more than once.
    fn describe_duplicate(&self, effect: ObservedJobEffect) -> Option<String> {
        match effect {
            ObservedJobEffect::Message(digest) => {
                let count = self.messages.get(&digest).map_or(0, BTreeSet::len);
                (count > 1).then(|| format!("received the job's message {count} times with different IDs"))
            }
            ObservedJobEffect::Call(number) => {
                let count = self.calls.get(&number).copied().unwrap_or(0);
                (count > 1).then(|| format!("received the job's method call {count} times"))
            }
            ObservedJobEffect::Twin | ObservedJobEffect::Other => None,
        }
    }

    /// Returns a description if the desired properties have more versions than this run accounts for. `version` is the
    /// final version, `base` the initial version, and `jobs` the number of writes by jobs.
    fn describe_extra_writes(&self, version: u64, base: u64, jobs: u64) -> Option<String> {
        let explained = base + self.writes + jobs;
        (version > explained).then(|| {
            let writes = self.writes;
            format!(
                "desired properties went from version {base} to {version}, but there were only {jobs} job writes \
                 and {writes} other writes"
            )
        })
    }
}

/// Waits for the jobs of a run to finish, then audits them.
pub async fn jobs(
    claims: &AuditInput<'_>,
    source: &impl AuditSource,
    api: &SimApiClient,
    notes: &[SimJobRecord],
) -> Result<AuditFindings, AuditError> {
    let (mut findings, mut withdrawn) = (AuditFindings::default(), Withdrawals::default());
    for note in notes {
        report_count_mismatches(note, &mut findings);
        check_completion(
            note,
            api.for_tenant(note.tenant.as_deref()),
            &mut withdrawn,
            &mut findings,
        )
        .await?;
    }
    check_at_most_once(claims, source, api, notes, &withdrawn, &mut findings).await?;
    Ok(findings)
}

fn violation(
    fact: AuditInvariant,
    device: &str,
    note: &SimJobRecord,
    at_us: u64,
    description: String,
) -> AuditViolation {
    AuditViolation {
        fact,
        device: device.to_owned(),
        n: note.number as u64,
        seq: 0,
        at_us,
        receipt: None,
        what: format!("job {}: {description}", note.id),
    }
}

/// Reports the count mismatches that were observed during the run.
fn report_count_mismatches(note: &SimJobRecord, findings: &mut AuditFindings) {
    for (at_us, mismatch) in &note.sums {
        findings.record_violation(violation(
            AuditInvariant::CountsAddUp,
            "",
            note,
            *at_us,
            mismatch.clone(),
        ));
    }
    let unlisted = note.wrong.saturating_sub(note.sums.len() as u64);
    if unlisted > 0 {
        *findings.counts.entry(AuditInvariant::CountsAddUp).or_default() += unlisted;
    }
}

/// Checks that every device of a finished job has exactly one state, and that it is terminal.
async fn check_completion(
    note: &SimJobRecord,
    api: TenantApi<'_>,
    withdrawn: &mut Withdrawals,
    findings: &mut AuditFindings,
) -> Result<(), SimApiError> {
    let path = format!("/api/v1/jobs/{}", escape(&note.id));
    let started = Instant::now();
    let job = loop {
        let Some(job) = api.get::<Value>(&path, READ_DEADLINE).await? else {
            findings
                .remarks
                .push(format!("job {} is no longer retained and was not checked", note.id));
            return Ok(());
        };
        if let Some(mismatch) = count_mismatch(&job, note.addressed) {
            findings.record_violation(violation(AuditInvariant::CountsAddUp, "", note, 0, mismatch));
        }
        if is_finished(&job) {
            break job;
        }
        if is_overdue(&job, OffsetDateTime::now_utc()) {
            let description = format!(
                "deadline passed at {}, but the job has not finished: {}",
                job["until"], job["counts"]
            );
            findings.record_violation(violation(AuditInvariant::ExecutionsFinish, "", note, 0, description));
            break job;
        }
        if started.elapsed() >= WAIT_MAX {
            let until = &job["until"];
            findings.remarks.push(format!(
                "job {} runs until {until}: its completion was not checked",
                note.id
            ));
            if !note.required.is_empty() {
                findings.unfinished_jobs.push(note.id.clone());
            }
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    let mut rows = JobDeviceCounts::default();
    let mut cursor = String::new();
    loop {
        let url = format!("{path}/devices?limit={PAGE_ROWS}{cursor}");
        let Some(page) = api.get::<JobDevicePage>(&url, READ_DEADLINE).await? else {
            break;
        };
        page.items.iter().for_each(|row| rows.add(row, note, findings));
        let unfinished = page.items.iter().filter(|row| row.state != "done");
        let devices = withdrawn.0.entry(note.number).or_default();
        devices.extend(unfinished.map(|row| xxh3_64(row.device.as_bytes())));
        match page.next {
            Some(next) => cursor = format!("&cursor={}", escape(&next)),
            None => break,
        }
    }
    rows.compare(&job, note, findings);
    Ok(())
}

fn is_finished(job: &Value) -> bool {
    let counts = job["counts"].as_object().into_iter().flatten();
    let open = counts.filter(|(state, _)| !TERMINAL_STATES.contains(&state.as_str()));
    let open: u64 = open.filter_map(|(_, count)| count.as_u64()).sum();
    matches!(job["state"].as_str(), Some("ended" | "stopped")) && open == 0
}

fn is_overdue(job: &Value, now: OffsetDateTime) -> bool {
    let until = job["until"]
        .as_str()
        .and_then(|text| OffsetDateTime::parse(text, &Rfc3339).ok());
    until.is_some_and(|until| now > until + GRACE)
}

/// Counts accumulated from a job's device list.
#[derive(Default)]
struct JobDeviceCounts {
    /// Device IDs are hashed because a job may target a million devices.
    devices: Vec<u64>,
    states: BTreeMap<String, u64>,
}

impl JobDeviceCounts {
    fn add(&mut self, row: &JobDeviceRow, note: &SimJobRecord, findings: &mut AuditFindings) {
        self.devices.push(xxh3_64(row.device.as_bytes()));
        *self.states.entry(row.state.clone()).or_default() += 1;
        if !TERMINAL_STATES.contains(&row.state.as_str()) {
            let description = format!("the job has finished, but this device is still {}", row.state);
            findings.record_violation(violation(
                AuditInvariant::ExecutionsFinish,
                &row.device,
                note,
                0,
                description,
            ));
        } else if row.state != "done" && note.required.contains(&row.device) {
            let description = format!("this device must finish it, but is {}", row.state);
            findings.record_violation(violation(
                AuditInvariant::ExecutionsFinish,
                &row.device,
                note,
                0,
                description,
            ));
        }
    }

    fn compare(mut self, job: &Value, note: &SimJobRecord, findings: &mut AuditFindings) {
        findings.shares += self.devices.len() as u64;
        let listed = self.devices.len();
        self.devices.sort_unstable();
        self.devices.dedup();
        if self.devices.len() < listed {
            let description = format!(
                "{} of {listed} devices are listed more than once",
                listed - self.devices.len()
            );
            findings.record_violation(violation(AuditInvariant::CountsAddUp, "", note, 0, description));
        }
        let counts = job["counts"].as_object().into_iter().flatten();
        let counts =
            counts.filter_map(|(state, count)| Some((state.clone(), count.as_u64().filter(|count| *count > 0)?)));
        let counts: BTreeMap<String, u64> = counts.collect();
        if counts != self.states {
            let description = format!(
                "the job reports counts {counts:?}, but its device list has {:?}",
                self.states
            );
            findings.record_violation(violation(AuditInvariant::CountsAddUp, "", note, 0, description));
        }
    }
}

async fn check_at_most_once(
    claims: &AuditInput<'_>,
    source: &impl AuditSource,
    api: &SimApiClient,
    notes: &[SimJobRecord],
    withdrawn: &Withdrawals,
    findings: &mut AuditFindings,
) -> Result<(), AuditError> {
    let mut observations: BTreeMap<u32, DeviceObservations> = BTreeMap::new();
    let mut observe = |record| {
        if let HistoryRecord::Op(op) = record {
            if !matches!(op.kind, SimOpKind::Telemetry | SimOpKind::Repeat | SimOpKind::Report) {
                observations.entry(op.subject).or_default().add(&op);
            }
        }
    };
    for part in auditable_parts(claims.history)? {
        history::read_part(&part, &mut observe)?;
    }
    let loaded = &claims.plan.loaded;
    let effect = |note: &SimJobRecord| {
        let job = loaded.scenario.job.get(note.number);
        job.and_then(|job| job.order.get("do"))
            .map_or(ObservedJobEffect::Other, |work| {
                ObservedJobEffect::of(work, note.number)
            })
    };
    let name = |subject: u32| claims.plan.roster.subject_id(loaded, subject).0;
    for note in notes {
        let effect = effect(note);
        for (subject, observations) in &observations {
            if let Some(description) = observations.describe_duplicate(effect) {
                findings.record_violation(violation(
                    AuditInvariant::AtMostOnce,
                    &name(*subject),
                    note,
                    0,
                    description,
                ));
            }
        }
    }
    let twin_jobs: Vec<&SimJobRecord> = notes
        .iter()
        .filter(|note| effect(note) == ObservedJobEffect::Twin)
        .collect();
    let Some(first) = twin_jobs.first() else {
        return Ok(());
    };
    let has_window = |note: &&SimJobRecord| {
        let job = loaded.scenario.job.get(note.number);
        job.is_some_and(|job| job.order.get("window").is_some())
    };
    let windows = twin_jobs.iter().any(has_window);
    let windows = windows.then_some("a maintenance window withdraws and repeats job requests");
    if let Some(reason) = other_twin_writers(claims, api, notes, first).await?.or(windows) {
        findings
            .remarks
            .push(format!("skipped the check for duplicate twin writes by jobs: {reason}"));
        return Ok(());
    }
    let twin_jobs = &twin_jobs;
    let checks = observations.iter().map(|(subject, observations)| async move {
        let id = claims.plan.roster.subject_id(loaded, *subject).0;
        let device_ref = AuditedDevice {
            tenant: claims.plan.tenant(claims.plan.roster.fleet_of_subject(*subject)),
            id: &id,
        };
        let is_new = source
            .registration(device_ref)
            .await?
            .is_some_and(|registration| registration.created_us > 0 && registration.etag <= FRESH_ETAG_MAX);
        let base = if is_new { Some(0) } else { observations.first_version };
        let twins = source.twins(device_ref).await?;
        let device = xxh3_64(id.as_bytes());
        let writes = |note: &&SimJobRecord| 1 + u64::from(withdrawn.may_include(note.number, device));
        let jobs: u64 = twin_jobs.iter().map(writes).sum();
        let description = base
            .zip(twins)
            .and_then(|(base, twins)| observations.describe_extra_writes(twins.desired.version, base, jobs));
        Ok::<_, SimApiError>(description.map(|description| (id, description)))
    });
    let mut checks = stream::iter(checks).buffer_unordered(READERS);
    while let Some(found) = checks.next().await {
        if let Some((id, description)) = found? {
            findings.record_violation(violation(AuditInvariant::AtMostOnce, &id, first, 0, description));
        }
    }
    Ok(())
}

/// Returns a reason if other writers may have changed twins, which makes twin versions inconclusive.
async fn other_twin_writers(
    claims: &AuditInput<'_>,
    api: &SimApiClient,
    notes: &[SimJobRecord],
    note: &SimJobRecord,
) -> Result<Option<&'static str>, SimApiError> {
    if !claims.restored.is_empty() {
        return Ok(Some("the cluster was restored from a backup"));
    }
    let api = api.for_tenant(note.tenant.as_deref());
    let jobs = api
        .get::<Value>("/api/v1/jobs?limit=1000", READ_DEADLINE)
        .await?
        .unwrap_or_default();
    let is_foreign = |job: &Value| !notes.iter().any(|note| job["id"] == note.id.as_str());
    if jobs["items"].as_array().is_some_and(|jobs| jobs.iter().any(is_foreign)) {
        return Ok(Some("other jobs may also have changed twins"));
    }
    let configurations = api.get::<Value>("/api/v1/configurations", READ_DEADLINE).await?;
    let has_configurations =
        configurations.is_some_and(|page| page["items"].as_array().is_some_and(|items| !items.is_empty()));
    Ok(has_configurations.then_some("configurations also change twins"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn note() -> SimJobRecord {
        SimJobRecord {
            id: "j-1".into(),
            ..Default::default()
        }
    }

    fn facts(findings: &AuditFindings) -> Vec<AuditInvariant> {
        findings.violations.iter().map(|violation| violation.fact).collect()
    }

    /// Each case is a device list and the invariants it violates when the job counts two devices as done.
    #[test]
    fn device_list_must_be_unique_and_terminal() {
        for (rows, broken) in [
            (&[("a", "done"), ("b", "done")][..], &[][..]),
            (&[("a", "done")], &[AuditInvariant::CountsAddUp]),
            (&[("a", "done"), ("a", "done")], &[AuditInvariant::CountsAddUp]),
            (
                &[("a", "done"), ("b", "sent")],
                &[AuditInvariant::ExecutionsFinish, AuditInvariant::CountsAddUp],
            ),
        ] {
            let (mut findings, mut all) = (AuditFindings::default(), JobDeviceCounts::default());
            for (device, state) in rows {
                let row = JobDeviceRow {
                    device: (*device).into(),
                    state: (*state).into(),
                };
                all.add(&row, &note(), &mut findings);
            }
            all.compare(&json!({"counts": {"done": 2, "sent": 0}}), &note(), &mut findings);
            assert_eq!(facts(&findings), broken, "{rows:?}");
        }
    }

    #[test]
    fn a_required_device_must_be_done() {
        let note = SimJobRecord {
            required: ["sleeper".to_owned()].into(),
            ..note()
        };
        for (device, state, violations) in [("sleeper", "done", 0), ("sleeper", "missed", 1), ("lost", "missed", 0)] {
            let row = JobDeviceRow {
                device: device.into(),
                state: state.into(),
            };
            let mut findings = AuditFindings::default();
            JobDeviceCounts::default().add(&row, &note, &mut findings);
            assert_eq!(facts(&findings).len(), violations, "{device} {state}");
        }
    }

    #[test]
    fn detects_finished_and_overdue_jobs() {
        let job = |state: &str, sent: u64| json!({"state": state, "counts": {"done": 1, "sent": sent}, "until": "2026-01-01T00:00:00Z"});
        let over = [
            ("ended", 0, true),
            ("ended", 1, false),
            ("running", 0, false),
            ("stopped", 0, true),
        ];
        for (state, sent, expected) in over {
            assert_eq!(is_finished(&job(state, sent)), expected, "{state} {sent}");
        }
        let at = |text: &str| OffsetDateTime::parse(text, &Rfc3339).unwrap();
        assert!(!is_overdue(&job("running", 1), at("2026-01-01T00:00:29Z")));
        assert!(is_overdue(&job("running", 1), at("2026-01-01T00:00:31Z")));
    }

    #[test]
    fn detects_duplicate_effects_but_allows_redelivery() {
        let mut observations = DeviceObservations::default();
        let op = |kind, n, version, digest| HistoryOp {
            version,
            digest,
            ..HistoryOp::new(0, kind, n)
        };
        let (message, call) = (
            ObservedJobEffect::Message(9),
            ObservedJobEffect::Call(JOB_CALL_NUMBER_BASE),
        );
        for first in [
            op(SimOpKind::Message, 1, 70, 9),
            op(SimOpKind::Message, 2, 70, 9),
            op(SimOpKind::Called, JOB_CALL_NUMBER_BASE, 0, 0),
        ] {
            observations.add(&first);
        }
        assert_eq!(
            (
                observations.describe_duplicate(message),
                observations.describe_duplicate(call)
            ),
            (None, None)
        );
        observations.add(&op(SimOpKind::Message, 3, 71, 9));
        observations.add(&op(SimOpKind::Called, JOB_CALL_NUMBER_BASE, 0, 0));
        assert!(observations.describe_duplicate(message).is_some() && observations.describe_duplicate(call).is_some());
    }

    /// Unanswered writes may have been applied; rejected writes were not.
    #[test]
    fn every_twin_version_needs_a_write() {
        let mut observations = DeviceObservations::default();
        for outcome in [SimOpOutcome::Ok, SimOpOutcome::Unknown, SimOpOutcome::Refused(409)] {
            observations.add(&HistoryOp {
                outcome,
                ..HistoryOp::new(0, SimOpKind::DesiredWrite, 1)
            });
        }
        assert_eq!(observations.describe_extra_writes(5, 2, 1), None);
        assert!(observations
            .describe_extra_writes(6, 2, 1)
            .unwrap()
            .contains("from version 2 to 6"));
    }

    #[test]
    fn effect_is_derived_from_job_action() {
        for (work, effect) in [
            (json!({"desired": {"a": 1}}), ObservedJobEffect::Twin),
            (json!({"twin": {"desired": {"a": 1}}}), ObservedJobEffect::Twin),
            (json!({"twin": {"tags": {"a": 1}}}), ObservedJobEffect::Other),
            (json!({"firmware": {"version": "2"}}), ObservedJobEffect::Twin),
            (
                json!({"method": {"name": "x"}}),
                ObservedJobEffect::Call(JOB_CALL_NUMBER_BASE + 3),
            ),
            (
                json!({"message": {"body": "hi"}}),
                ObservedJobEffect::Message(digest(b"hi")),
            ),
            (json!({"status": "disabled"}), ObservedJobEffect::Other),
        ] {
            assert_eq!(ObservedJobEffect::of(&work, 3), effect, "{work}");
        }
    }
}
