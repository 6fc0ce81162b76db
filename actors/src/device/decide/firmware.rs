//! The server side of the firmware protocol (`docs/devices/firmware-updates.md`): writes the update request to
//! `desired.firmware`, and advances a job execution from the reports in `reported.firmware`.

use super::executions::{text, truncate_detail};
use super::working_state::WorkingState;
use crate::device::document::{parse_object, CanonicalJson, CanonicalObject};
use crate::device::jobs::{ActiveJob, ExecutionReason, JobAction, JobExecution, JobId};
use crate::device::{Command, DeviceState, Event, SectionWrite, TwinSection, WriteMode};
use crate::time::Timestamp;

const PREPARING: [&str; 4] = ["downloading", "downloaded", "verifying", "waiting"];
const INSTALLING: [&str; 4] = ["installing", "installed", "applying", "rebooting"];
const FAILED: [&str; 2] = ["failed", "error"];
const REJECTED: [&str; 2] = ["refused", "rejected"];
const IDLE: [&str; 2] = ["idle", "done"];
/// Time allowed for a session that opens after the soak period to report a rollback.
const REPORT_GRACE_MS: u64 = 30_000;

/// The members of `firmware` in a single report, excluding those that earlier reports left in the twin.
#[derive(Clone, Default)]
pub(super) struct FirmwareReport {
    has_version: bool,
    job: Option<String>,
    /// In lower case.
    state: Option<String>,
    progress: Option<String>,
    error: Option<String>,
    /// `state` or `error` differs from the twin before the report.
    is_new_state: bool,
    is_new_progress: bool,
}

impl FirmwareReport {
    /// Returns `None` if the command is not an accepted report or has no `firmware` object.
    pub(super) fn from_command(command: &Command, events: &[Event], before: &DeviceState) -> Option<Self> {
        let Command::UpdateTwin { writes, .. } = command else {
            return None;
        };
        let write = writes.iter().find(|write| write.section == TwinSection::Reported)?;
        if before.executions().open.is_empty()
            || !events.iter().any(|event| matches!(event, Event::TwinSectionChanged(_)))
        {
            return None;
        }
        let report = firmware_of(&write.json)?;
        let previous_report = before.twin.section(TwinSection::Reported).json.as_deref();
        let previous_report = previous_report.and_then(firmware_of).unwrap_or_default();
        let member = |name: &str| report.get(name).and_then(text).filter(|value| !value.is_empty());
        let is_new = |name: &str| member(name).is_some() && report.get(name) != previous_report.get(name);
        Some(Self {
            has_version: member("version").is_some(),
            job: member("job"),
            state: member("state").map(|state| state.to_lowercase()),
            progress: member("progress"),
            error: member("error"),
            is_new_state: is_new("state") || is_new("error"),
            is_new_progress: is_new("progress"),
        })
    }

    /// If the report names another job, ignores everything but its version.
    fn for_job(&self, job: JobId) -> Self {
        match &self.job {
            Some(reported_job) if *reported_job != job.to_string() => Self {
                has_version: self.has_version,
                ..Self::default()
            },
            _ => self.clone(),
        }
    }

    fn is_in(&self, states: &[&str]) -> bool {
        self.state.as_deref().is_some_and(|state| states.contains(&state))
    }

    /// Whether the report only repeats the result of the previous update, as devices that periodically report their
    /// full state do.
    fn is_repetition(&self) -> bool {
        self.job.is_none() && self.has_version && !self.is_new_state
    }

    fn detail(&self) -> String {
        let state = self.state.as_deref().unwrap_or_default();
        match (&self.error, &self.progress) {
            (Some(error), _) => format!("{state}: {error}"),
            (None, Some(progress)) => format!("{state} {progress} %").trim_start().to_owned(),
            (None, None) => state.to_owned(),
        }
    }
}

fn firmware_of(section: &str) -> Option<CanonicalObject> {
    match parse_object(section).ok()?.remove("firmware")? {
        CanonicalJson::JsonObject(firmware) => Some(firmware),
        _ => None,
    }
}

impl WorkingState<'_> {
    pub(super) fn firmware_version(&self) -> Option<String> {
        let reported = self.state.twin.section(TwinSection::Reported).json.as_deref()?;
        firmware_of(reported)?.get("version").and_then(text)
    }

    /// Whether the device runs the job's version but is about to leave it, because it was already installing another
    /// update when its request was withdrawn. The reported state may be stale, so this lasts for `silence` at most.
    pub(super) fn may_change_version(&self, order: &ActiveJob, execution: &JobExecution) -> bool {
        let JobAction::Firmware { version, .. } = &order.action else {
            return false;
        };
        let firmware = |section| self.state.twin.section(section).json.as_deref().and_then(firmware_of);
        let state = firmware(TwinSection::Reported).and_then(|report| report.get("state").and_then(text));
        state.is_some_and(|state| INSTALLING.contains(&state.to_lowercase().as_str()))
            && firmware(TwinSection::Desired).is_some_and(|order| order.is_empty())
            && self.firmware_version().as_ref() == Some(version)
            && self.now() < self.silence_deadline(order, execution.assigned_at)
    }

    /// The write that replaces `desired.firmware` with the job's update request.
    pub(super) fn firmware_request_write(&self, job: JobId, settings: &str) -> SectionWrite {
        let mut firmware = parse_object(settings).unwrap_or_default();
        firmware.insert("job".to_owned(), CanonicalJson::Scalar(format!("\"{job}\"").into()));
        if let Some(CanonicalJson::JsonObject(previous)) = self.document(TwinSection::Desired).get("firmware") {
            for name in previous.keys() {
                firmware.entry(name.clone()).or_insert(CanonicalJson::Null);
            }
        }
        let patch = CanonicalObject::from([("firmware".to_owned(), CanonicalJson::JsonObject(firmware))]);
        SectionWrite {
            section: TwinSection::Desired,
            mode: WriteMode::Merge,
            json: CanonicalJson::JsonObject(patch).to_string(),
        }
    }

    /// Advances the execution based on a report or the elapsed time. Returns its result if it has finished.
    pub(super) fn firmware_result(
        &self,
        (target_version, soak_secs): (&str, u32),
        execution: &mut JobExecution,
        report: Option<&FirmwareReport>,
    ) -> Option<(ExecutionReason, String)> {
        if let Some(result) =
            report.and_then(|report| self.apply_report(target_version, execution, &report.for_job(execution.job)))
        {
            return Some(result);
        }
        if execution.reason != ExecutionReason::Soak || self.now() < soak_end(execution, soak_secs) {
            return None;
        }
        // A device may have rolled back while it was offline, so a new session gets time to report its version.
        let is_alive = match self.session() {
            Some(session) => {
                session.generation == execution.generation || session.since.plus_millis(REPORT_GRACE_MS) <= self.now()
            }
            None => self.session_changed(),
        };
        is_alive.then(|| (ExecutionReason::Verified, format!("running {target_version}")))
    }

    /// Applies a report. Sets the execution's `generation` to the last session that reported progress or the new
    /// version.
    fn apply_report(
        &self,
        target_version: &str,
        execution: &mut JobExecution,
        report: &FirmwareReport,
    ) -> Option<(ExecutionReason, String)> {
        let is_result = report.is_in(&FAILED) || report.is_in(&REJECTED);
        if is_result && !report.is_repetition() {
            let reason = if report.is_in(&FAILED) {
                ExecutionReason::Error
            } else {
                ExecutionReason::ByDevice
            };
            return Some((reason, report.detail()));
        }
        let generation = self.session().map_or(0, |session| session.generation);
        let has_reconnected = generation > execution.generation;
        let version = self.firmware_version();
        let runs_target = version.as_deref() == Some(target_version);
        if runs_target && (has_reconnected || execution.reason == ExecutionReason::Soak) {
            if execution.reason != ExecutionReason::Soak {
                (execution.reason, execution.since, execution.detail) = (
                    ExecutionReason::Soak,
                    self.now(),
                    truncate_detail(format!("running {target_version}")),
                );
            }
            execution.generation = generation;
            return None;
        }
        let is_working = report.is_in(&PREPARING) || report.is_in(&INSTALLING);
        let has_restarted = has_reconnected && execution.is_installing && !is_working;
        if execution.reason == ExecutionReason::Soak || has_restarted && (report.has_version || report.state.is_some())
        {
            let version = version.as_deref().unwrap_or("no version");
            return Some((
                ExecutionReason::RolledBack,
                format!("the device reconnected with {version}"),
            ));
        }
        let is_progress = (report.is_new_state || report.is_new_progress) && !is_result && !report.is_in(&IDLE);
        if is_working || is_progress || runs_target {
            (execution.reason, execution.since, execution.detail) =
                (ExecutionReason::Step, self.now(), truncate_detail(report.detail()));
            execution.generation = generation;
            execution.is_installing |= report.is_in(&INSTALLING);
        }
        None
    }

    /// When to evaluate a soaking execution next. `None` if the device has been offline for too long.
    pub(super) fn soak_due(&self, order: &ActiveJob, soak_secs: u32, execution: &JobExecution) -> Option<Timestamp> {
        let end = soak_end(execution, soak_secs);
        if self.now() < end {
            return Some(end);
        }
        if let Some(session) = self.session() {
            return Some(session.since.plus_millis(REPORT_GRACE_MS));
        }
        let deadline = self.silence_deadline(order, end);
        (!self.context.has_elapsed(end, deadline)).then_some(deadline)
    }
}

fn soak_end(execution: &JobExecution, soak_secs: u32) -> Timestamp {
    execution.since.plus_millis(u64::from(soak_secs) * 1000)
}
