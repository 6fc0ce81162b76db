//! Jobs of a run: counts that add up, effects at most once, an end for every device.
//!
//! What devices saw and what the cluster says in the end are both evidence. A device that was away saw nothing: its
//! twin tells by its version whether somebody wrote more often than the run did.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use futures::stream::{self, StreamExt};
use serde::Deserialize;
use serde_json::Value;
use time::format_description::well_known::Rfc3339;
use time::OffsetDateTime;
use xxhash_rust::xxh3::xxh3_64;

use super::findings::{Fact, Findings, Violation};
use super::reading::{AuditError, Claims};
use super::source::{Source, Whom};
use crate::drive::ingest::escape;
use crate::history::{self, digest, Kind, Op, Outcome, Record};
use crate::run::api::{Api, ApiError, TenantApi};
use crate::run::jobs::{sum, JobNote, CALLED_BY_JOB};

/// After its time a job has so long to end what is open.
const GRACE: Duration = Duration::from_secs(30);
/// Longest wait for a job whose time is not up.
const WAIT_MAX: Duration = Duration::from_secs(300);
const LOOK_EVERY: Duration = Duration::from_millis(500);
const READ_DEADLINE: Duration = Duration::from_secs(60);
const PAGE_ROWS: usize = 1_000;
/// Devices read at the same time.
const READERS: usize = 16;
const ENDED: [&str; 5] = ["done", "refused", "failed", "missed", "cancelled"];

/// For each job that has ended, by its number: the hashes of the devices on which it is not done.
#[derive(Default)]
struct Withdrawals(BTreeMap<usize, BTreeSet<u64>>);

impl Withdrawals {
    /// Whether the job may have withdrawn its order from the device, which is one more write.
    fn may_include(&self, job: usize, device: u64) -> bool {
        self.0.get(&job).is_none_or(|devices| devices.contains(&device))
    }
}

#[derive(Deserialize)]
struct Page {
    items: Vec<Row>,
    #[serde(default)]
    next: Option<String>,
}

#[derive(Deserialize)]
struct Row {
    device: String,
    state: String,
}

/// What a job does to a device, as far as the device can tell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Effect {
    /// One more version of its desired properties.
    Twin,
    /// One message with this digest.
    Message(u32),
    /// One call with this number.
    Call(u64),
    Other,
}

impl Effect {
    fn of(work: &Value, number: usize) -> Self {
        let has = |pointer: &str| work.pointer(pointer).is_some_and(|value| !value.is_null());
        if has("/desired") || has("/firmware") || has("/twin/desired") {
            return Self::Twin;
        }
        match (&work["message"]["body"], has("/method")) {
            (_, true) => Self::Call(CALLED_BY_JOB + number as u64),
            (Value::Null, _) => Self::Other,
            (Value::String(text), _) => Self::Message(digest(text.as_bytes())),
            (body, _) => Self::Message(digest(body.to_string().as_bytes())),
        }
    }
}

/// Registration, gateway and credentials take one version each. A device with a higher ETag may have started at the
/// versions of deleted devices, and not at 0.
const FRESH_ETAG_MAX: u64 = 3;

/// What the history has of one device.
#[derive(Clone, Debug, Default, PartialEq)]
struct Seen {
    /// The lowest version of desired properties that was read.
    first: Option<u64>,
    /// Changes by the operator that were made, or may have been.
    writes: u64,
    /// By digest, the ids of its messages.
    messages: BTreeMap<u32, BTreeSet<u64>>,
    calls: BTreeMap<u64, u32>,
}

impl Seen {
    fn add(&mut self, op: &Op) {
        match op.kind {
            Kind::DeviceRead if op.outcome == Outcome::Ok => {
                self.first = Some(self.first.map_or(op.version, |first| first.min(op.version)));
            }
            Kind::DesiredWrite => self.writes += u64::from(matches!(op.outcome, Outcome::Ok | Outcome::Unknown)),
            Kind::Message => drop(self.messages.entry(op.digest).or_default().insert(op.version)),
            Kind::Called if op.n >= CALLED_BY_JOB => *self.calls.entry(op.n).or_default() += 1,
            _ => {}
        }
    }

    /// Says how often the device got what it should have got once.
    fn repeated(&self, effect: Effect) -> Option<String> {
        match effect {
            Effect::Message(digest) => {
                let count = self.messages.get(&digest).map_or(0, BTreeSet::len);
                (count > 1).then(|| format!("got its message {count} times, under different ids"))
            }
            Effect::Call(number) => {
                let count = self.calls.get(&number).copied().unwrap_or(0);
                (count > 1).then(|| format!("was called {count} times"))
            }
            Effect::Twin | Effect::Other => None,
        }
    }

    /// Says which changes of its desired properties nobody of this run made. `version`: in the end; `base`: in the
    /// beginning; `jobs`: the writes of jobs.
    fn unexplained(&self, version: u64, base: u64, jobs: u64) -> Option<String> {
        let explained = base + self.writes + jobs;
        (version > explained).then(|| {
            let writes = self.writes;
            format!("its desired properties went from version {base} to {version}, by {jobs} writes of jobs and {writes} others")
        })
    }
}

/// Waits for the jobs of a run to end, and judges them.
///
/// # Errors
/// History or cluster cannot be read.
pub async fn jobs(
    claims: &Claims<'_>,
    source: &impl Source,
    api: &Api,
    notes: &[JobNote],
) -> Result<Findings, AuditError> {
    let (mut findings, mut withdrawn) = (Findings::default(), Withdrawals::default());
    for note in notes {
        counted(note, &mut findings);
        ended(note, api.of(note.tenant.as_deref()), &mut withdrawn, &mut findings).await?;
    }
    once(claims, source, api, notes, &withdrawn, &mut findings).await?;
    Ok(findings)
}

fn violation(fact: Fact, device: &str, note: &JobNote, at_us: u64, what: String) -> Violation {
    Violation {
        fact,
        device: device.to_owned(),
        n: note.number as u64,
        seq: 0,
        at_us,
        receipt: None,
        what: format!("job {}: {what}", note.id),
    }
}

/// What was seen while the run went on.
fn counted(note: &JobNote, findings: &mut Findings) {
    for (at_us, wrong) in &note.sums {
        findings.violate(violation(Fact::CountsAddUp, "", note, *at_us, wrong.clone()));
    }
    let untold = note.wrong.saturating_sub(note.sums.len() as u64);
    if untold > 0 {
        *findings.counts.entry(Fact::CountsAddUp).or_default() += untold;
    }
}

/// Every device of a job that is over has one state, and a last one.
async fn ended(
    note: &JobNote,
    api: TenantApi<'_>,
    withdrawn: &mut Withdrawals,
    findings: &mut Findings,
) -> Result<(), ApiError> {
    let path = format!("/api/v1/jobs/{}", escape(&note.id));
    let began = Instant::now();
    let job = loop {
        let Some(job) = api.get::<Value>(&path, READ_DEADLINE).await? else {
            findings
                .remarks
                .push(format!("job {} is not kept any more, and is not judged", note.id));
            return Ok(());
        };
        if let Some(wrong) = sum(&job, note.addressed) {
            findings.violate(violation(Fact::CountsAddUp, "", note, 0, wrong));
        }
        if is_over(&job) {
            break job;
        }
        if is_late(&job, OffsetDateTime::now_utc()) {
            let what = format!(
                "its time was up at {}, and it has not ended: {}",
                job["until"], job["counts"]
            );
            findings.violate(violation(Fact::EveryShareEnds, "", note, 0, what));
            break job;
        }
        if began.elapsed() >= WAIT_MAX {
            let until = &job["until"];
            findings.remarks.push(format!(
                "job {} goes on until {until}: whether it ends is not judged",
                note.id
            ));
            return Ok(());
        }
        tokio::time::sleep(LOOK_EVERY).await;
    };
    let mut rows = Rows::default();
    let mut cursor = String::new();
    loop {
        let place = format!("{path}/devices?limit={PAGE_ROWS}{cursor}");
        let Some(page) = api.get::<Page>(&place, READ_DEADLINE).await? else {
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

fn is_over(job: &Value) -> bool {
    let counts = job["counts"].as_object().into_iter().flatten();
    let open = counts.filter(|(state, _)| !ENDED.contains(&state.as_str()));
    let open: u64 = open.filter_map(|(_, count)| count.as_u64()).sum();
    matches!(job["state"].as_str(), Some("ended" | "stopped")) && open == 0
}

fn is_late(job: &Value, now: OffsetDateTime) -> bool {
    let until = job["until"]
        .as_str()
        .and_then(|text| OffsetDateTime::parse(text, &Rfc3339).ok());
    until.is_some_and(|until| now > until + GRACE)
}

/// The list of a job's devices, counted.
#[derive(Default)]
struct Rows {
    /// Hashes of the ids: a job may have a million.
    devices: Vec<u64>,
    states: BTreeMap<String, u64>,
}

impl Rows {
    fn add(&mut self, row: &Row, note: &JobNote, findings: &mut Findings) {
        self.devices.push(xxh3_64(row.device.as_bytes()));
        *self.states.entry(row.state.clone()).or_default() += 1;
        if !ENDED.contains(&row.state.as_str()) {
            let what = format!("is over, and this device is still {}", row.state);
            findings.violate(violation(Fact::EveryShareEnds, &row.device, note, 0, what));
        } else if row.state != "done" && note.required.contains(&row.device) {
            let what = format!("this device must finish it, but is {}", row.state);
            findings.violate(violation(Fact::EveryShareEnds, &row.device, note, 0, what));
        }
    }

    fn compare(mut self, job: &Value, note: &JobNote, findings: &mut Findings) {
        findings.shares += self.devices.len() as u64;
        let listed = self.devices.len();
        self.devices.sort_unstable();
        self.devices.dedup();
        if self.devices.len() < listed {
            let what = format!(
                "{} of {listed} devices are listed more than once",
                listed - self.devices.len()
            );
            findings.violate(violation(Fact::CountsAddUp, "", note, 0, what));
        }
        let counts = job["counts"].as_object().into_iter().flatten();
        let counts =
            counts.filter_map(|(state, count)| Some((state.clone(), count.as_u64().filter(|count| *count > 0)?)));
        let counts: BTreeMap<String, u64> = counts.collect();
        if counts != self.states {
            let what = format!("counts {counts:?}, and its list of devices has {:?}", self.states);
            findings.violate(violation(Fact::CountsAddUp, "", note, 0, what));
        }
    }
}

async fn once(
    claims: &Claims<'_>,
    source: &impl Source,
    api: &Api,
    notes: &[JobNote],
    withdrawn: &Withdrawals,
    findings: &mut Findings,
) -> Result<(), AuditError> {
    let mut seen: BTreeMap<u32, Seen> = BTreeMap::new();
    history::read(claims.history, |record| {
        if let Record::Op(op) = record {
            if !matches!(op.kind, Kind::Telemetry | Kind::Repeat | Kind::Report) {
                seen.entry(op.subject).or_default().add(&op);
            }
        }
    })?;
    let loaded = &claims.plan.loaded;
    let effect = |note: &JobNote| {
        let job = loaded.scenario.job.get(note.number);
        job.and_then(|job| job.order.get("do"))
            .map_or(Effect::Other, |work| Effect::of(work, note.number))
    };
    let name = |subject: u32| claims.plan.roster.subject_id(loaded, subject).0;
    for note in notes {
        let effect = effect(note);
        for (subject, seen) in &seen {
            if let Some(what) = seen.repeated(effect) {
                findings.violate(violation(Fact::AtMostOnce, &name(*subject), note, 0, what));
            }
        }
    }
    let writing: Vec<&JobNote> = notes.iter().filter(|note| effect(note) == Effect::Twin).collect();
    let Some(first) = writing.first() else {
        return Ok(());
    };
    let has_window = |note: &&JobNote| {
        let job = loaded.scenario.job.get(note.number);
        job.is_some_and(|job| job.order.get("window").is_some())
    };
    let windows = writing.iter().any(has_window);
    let windows = windows.then_some("a maintenance window withdraws and repeats orders");
    if let Some(why) = others(claims, api, notes, first).await?.or(windows) {
        findings
            .remarks
            .push(format!("whether jobs changed a twin twice is not judged: {why}"));
        return Ok(());
    }
    let writing = &writing;
    let checks = seen.iter().map(|(subject, seen)| async move {
        let id = claims.plan.roster.subject_id(loaded, *subject).0;
        let whom = Whom {
            tenant: claims.plan.tenant(claims.plan.roster.fleet_of_subject(*subject)),
            id: &id,
        };
        let is_new = source
            .registration(whom)
            .await?
            .is_some_and(|registration| registration.created_us > 0 && registration.etag <= FRESH_ETAG_MAX);
        let base = if is_new { Some(0) } else { seen.first };
        let twins = source.twins(whom).await?;
        let device = xxh3_64(id.as_bytes());
        let writes = |note: &&JobNote| 1 + u64::from(withdrawn.may_include(note.number, device));
        let jobs: u64 = writing.iter().map(writes).sum();
        let what = base
            .zip(twins)
            .and_then(|(base, twins)| seen.unexplained(twins.desired.version, base, jobs));
        Ok::<_, ApiError>(what.map(|what| (id, what)))
    });
    let mut checks = stream::iter(checks).buffer_unordered(READERS);
    while let Some(found) = checks.next().await {
        if let Some((id, what)) = found? {
            findings.violate(violation(Fact::AtMostOnce, &id, first, 0, what));
        }
    }
    Ok(())
}

/// Who else changes twins, so that their versions prove nothing.
async fn others(
    claims: &Claims<'_>,
    api: &Api,
    notes: &[JobNote],
    note: &JobNote,
) -> Result<Option<&'static str>, ApiError> {
    if !claims.restored.is_empty() {
        return Ok(Some("the cluster was restored from a backup"));
    }
    let api = api.of(note.tenant.as_deref());
    let jobs = api
        .get::<Value>("/api/v1/jobs?limit=1000", READ_DEADLINE)
        .await?
        .unwrap_or_default();
    let is_foreign = |job: &Value| !notes.iter().any(|note| job["id"] == note.id.as_str());
    if jobs["items"].as_array().is_some_and(|jobs| jobs.iter().any(is_foreign)) {
        return Ok(Some("other jobs may have changed twins as well"));
    }
    let standing = api.get::<Value>("/api/v1/configurations", READ_DEADLINE).await?;
    let has_some = standing.is_some_and(|page| page["items"].as_array().is_some_and(|items| !items.is_empty()));
    Ok(has_some.then_some("standing configurations change twins as well"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn note() -> JobNote {
        JobNote {
            id: "j-1".into(),
            ..Default::default()
        }
    }

    fn facts(findings: &Findings) -> Vec<Fact> {
        findings.violations.iter().map(|violation| violation.fact).collect()
    }

    /// Rows: what the list of devices has, and which promise that breaks where the job counts two as done.
    #[test]
    fn a_list_has_each_device_once_and_ended() {
        for (rows, broken) in [
            (&[("a", "done"), ("b", "done")][..], &[][..]),
            (&[("a", "done")], &[Fact::CountsAddUp]),
            (&[("a", "done"), ("a", "done")], &[Fact::CountsAddUp]),
            (
                &[("a", "done"), ("b", "sent")],
                &[Fact::EveryShareEnds, Fact::CountsAddUp],
            ),
        ] {
            let (mut findings, mut all) = (Findings::default(), Rows::default());
            for (device, state) in rows {
                let row = Row {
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
        let note = JobNote {
            required: ["sleeper".to_owned()].into(),
            ..note()
        };
        for (device, state, violations) in [("sleeper", "done", 0), ("sleeper", "missed", 1), ("lost", "missed", 0)] {
            let row = Row {
                device: device.into(),
                state: state.into(),
            };
            let mut findings = Findings::default();
            Rows::default().add(&row, &note, &mut findings);
            assert_eq!(facts(&findings).len(), violations, "{device} {state}");
        }
    }

    #[test]
    fn a_job_is_over_when_nothing_is_open_and_late_after_its_time() {
        let job = |state: &str, sent: u64| json!({"state": state, "counts": {"done": 1, "sent": sent}, "until": "2026-01-01T00:00:00Z"});
        let over = [
            ("ended", 0, true),
            ("ended", 1, false),
            ("running", 0, false),
            ("stopped", 0, true),
        ];
        for (state, sent, expected) in over {
            assert_eq!(is_over(&job(state, sent)), expected, "{state} {sent}");
        }
        let at = |text: &str| OffsetDateTime::parse(text, &Rfc3339).unwrap();
        assert!(!is_late(&job("running", 1), at("2026-01-01T00:00:29Z")));
        assert!(is_late(&job("running", 1), at("2026-01-01T00:00:31Z")));
    }

    #[test]
    fn what_came_twice_is_found_and_a_repetition_is_not() {
        let mut seen = Seen::default();
        let op = |kind, n, version, digest| Op {
            version,
            digest,
            ..Op::new(0, kind, n)
        };
        let (message, call) = (Effect::Message(9), Effect::Call(CALLED_BY_JOB));
        for first in [
            op(Kind::Message, 1, 70, 9),
            op(Kind::Message, 2, 70, 9),
            op(Kind::Called, CALLED_BY_JOB, 0, 0),
        ] {
            seen.add(&first);
        }
        assert_eq!((seen.repeated(message), seen.repeated(call)), (None, None));
        seen.add(&op(Kind::Message, 3, 71, 9));
        seen.add(&op(Kind::Called, CALLED_BY_JOB, 0, 0));
        assert!(seen.repeated(message).is_some() && seen.repeated(call).is_some());
    }

    /// Writes without an answer may have been made; those that were refused were not.
    #[test]
    fn each_version_of_a_twin_has_somebody_who_made_it() {
        let mut seen = Seen::default();
        for outcome in [Outcome::Ok, Outcome::Unknown, Outcome::Refused(409)] {
            seen.add(&Op {
                outcome,
                ..Op::new(0, Kind::DesiredWrite, 1)
            });
        }
        assert_eq!(seen.unexplained(5, 2, 1), None);
        assert!(seen.unexplained(6, 2, 1).unwrap().contains("from version 2 to 6"));
    }

    #[test]
    fn the_work_tells_what_a_device_will_see() {
        for (work, effect) in [
            (json!({"desired": {"a": 1}}), Effect::Twin),
            (json!({"twin": {"desired": {"a": 1}}}), Effect::Twin),
            (json!({"twin": {"tags": {"a": 1}}}), Effect::Other),
            (json!({"firmware": {"version": "2"}}), Effect::Twin),
            (json!({"method": {"name": "x"}}), Effect::Call(CALLED_BY_JOB + 3)),
            (json!({"message": {"body": "hi"}}), Effect::Message(digest(b"hi"))),
            (json!({"status": "disabled"}), Effect::Other),
        ] {
            assert_eq!(Effect::of(&work, 3), effect, "{work}");
        }
    }
}
