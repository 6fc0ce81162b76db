//! Finalizes a run: audits the cluster if requested, computes the verdict and writes the reports.
//!
//! It needs only the run directory, so `sim audit` and `sim report` can repeat it at any time.

use std::path::Path;
use std::sync::atomic::AtomicU64;
use std::sync::Arc;

use super::{compute, scenario_of, ReportError, SimulatorReport};
use crate::audit::{audit, jobs, AuditError, AuditFindings, AuditInput, HttpAuditSource, RestoreEvent};
use crate::drive::endpoints::EndpointsError;
use crate::drive::Endpoints;
use crate::plan::LoadPlan;
use crate::run::api::{runtime, SimApiClient};
use crate::run::directory::{read_lines, RunDir, RunFile};
use crate::run::job_status;
use crate::run::jobs::{self as sim_jobs, SimJobRecord};
use crate::scenario::{self, LoadScenario, ScenarioLoadError, TargetKind};
use crate::target::audit_scope::AuditScope;

#[derive(Debug, thiserror::Error)]
pub enum ConcludeError {
    #[error(transparent)]
    Report(#[from] ReportError),
    #[error("failed to load the run's scenario: {0}")]
    Scenario(#[from] ScenarioLoadError),
    #[error(transparent)]
    Endpoints(#[from] EndpointsError),
    #[error(transparent)]
    Audit(#[from] AuditError),
    #[error(transparent)]
    Devices(#[from] crate::target::devices::TestDevicesError),
    #[error("{0}")]
    Disk(#[from] std::io::Error),
}

const CANCELLED: &str = "it was cancelled; run `holdfast sim audit DIR` to repeat it";
const NOT_DONE: &str = "it was interrupted or never started; run `holdfast sim audit DIR`";
const NO_HTTP: &str = "the target has no HTTP endpoint to read back from";

/// How the audit result is obtained.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuditMode {
    /// Audit now if the scenario enables it. Progress is counted in `read`.
    Now,
    /// Audit now on explicit request, regardless of the scenario.
    Requested,
    /// Use the findings of an earlier audit of this run.
    Earlier,
    /// The user cancelled the audit.
    Cancelled,
}

enum AuditStepResult {
    Completed(Box<AuditFindings>),
    /// The audit is disabled, or there is nothing to read back.
    Skipped(String),
    /// A required audit is missing, so it is unknown whether the run passed.
    Missing(String),
}

/// Audits the run, computes the verdict and writes the reports. If the audit fails, the report is still written and
/// mentions the failure, and the error is returned with it.
///
/// # Errors
/// Fails if the directory contains no run, or a file cannot be read or written.
pub fn conclude(
    dir: &Path,
    mode: AuditMode,
    read: &AtomicU64,
) -> Result<(SimulatorReport, Option<ConcludeError>), ConcludeError> {
    let files = RunDir(dir.to_owned());
    let run: RunFile = files.read_json("run.json")?;
    // If this evaluation fails, continuous integration must not find an earlier pass.
    files.remove("junit.xml")?;
    let mut audit_error = None;
    let audited = match mode {
        AuditMode::Earlier => load_earlier_audit(&files, &run)?,
        AuditMode::Cancelled => AuditStepResult::Missing(CANCELLED.into()),
        AuditMode::Now | AuditMode::Requested => audit_now(&files, &run, mode, read).unwrap_or_else(|error| {
            let reason = error.to_string();
            audit_error = Some(error);
            AuditStepResult::Missing(reason)
        }),
    };
    let (report, series) = evaluate(dir, audited)?;
    report.write(dir, &series)?;
    Ok((report, audit_error))
}

/// Computes the report from the stored audit, without writing a file.
pub(super) fn stored_report(files: &RunDir) -> Result<(SimulatorReport, super::ReportSeries), ReportError> {
    let run: RunFile = files.read_json("run.json")?;
    evaluate(&files.0, load_earlier_audit(files, &run)?)
}

fn evaluate(dir: &Path, audited: AuditStepResult) -> Result<(SimulatorReport, super::ReportSeries), ReportError> {
    Ok(match audited {
        AuditStepResult::Completed(findings) => compute(dir, Some(*findings), None)?,
        AuditStepResult::Skipped(reason) => compute(dir, None, Some(reason))?,
        AuditStepResult::Missing(reason) => {
            let (mut report, series) = compute(dir, None, Some(reason.clone()))?;
            report.audit_failed(&reason);
            (report, series)
        }
    })
}

fn load_earlier_audit(files: &RunDir, run: &RunFile) -> std::io::Result<AuditStepResult> {
    if let Ok(findings) = files.read_json("audit.json") {
        return Ok(AuditStepResult::Completed(Box::new(findings)));
    }
    Ok(match skip_reason(&scenario_of(files)?) {
        Some(reason) => AuditStepResult::Skipped(reason.into()),
        None if run.endpoints.http.is_empty() => AuditStepResult::Skipped(NO_HTTP.into()),
        None => AuditStepResult::Missing(NOT_DONE.into()),
    })
}

/// Returns the reason if the scenario is not audited.
fn skip_reason(scenario: &LoadScenario) -> Option<&'static str> {
    if !scenario.audit.enabled {
        return Some("the scenario or --no-audit disables the audit");
    }
    match scenario.target.kind {
        TargetKind::Mqtt => Some("the target is a plain MQTT broker, which cannot be read back"),
        TargetKind::Holdfast => None,
    }
}

fn audit_now(
    files: &RunDir,
    run: &RunFile,
    mode: AuditMode,
    read: &AtomicU64,
) -> Result<AuditStepResult, ConcludeError> {
    let mut loaded = scenario::load_without_files(&files.file("scenario.toml"))?;
    loaded.scenario.audit.enabled |= mode == AuditMode::Requested;
    // An explicitly requested audit that cannot run must not count as a pass.
    let not_audited = |reason: &str| match mode {
        AuditMode::Requested => AuditStepResult::Missing(reason.into()),
        _ => AuditStepResult::Skipped(reason.into()),
    };
    if let Some(reason) = skip_reason(&loaded.scenario) {
        return Ok(not_audited(reason));
    }
    let scope = AuditScope::current(files, &loaded)?;
    let earlier = match scope.earlier_findings() {
        Ok(findings) if scope.is_empty => return Ok(AuditStepResult::Completed(Box::new(findings))),
        Ok(findings) => findings,
        Err(reason) => return Ok(AuditStepResult::Missing(reason.into())),
    };
    let endpoints = Endpoints::resolve(&loaded)?;
    if endpoints.http.is_empty() {
        return Ok(not_audited(NO_HTTP));
    }
    let deadline = loaded.scenario.audit.read_deadline.0;
    let plan = LoadPlan::new(Arc::new(loaded));
    let source = HttpAuditSource::new(&endpoints, deadline).map_err(AuditError::from)?;
    let source = source.with_run_window(run.begin_unix_us, run.sending_ended_us.unwrap_or(0));
    let restored: Vec<RestoreEvent> = read_lines(&files.file("restored.jsonl"))?;
    let input = AuditInput {
        plan: &plan,
        history: &files.history(),
        runs: &run.runs,
        // It is unknown which desired changes the devices of a lost agent received.
        sending_ended_us: run.sending_ended_us.filter(|_| !run.has_lost_agent()).unwrap_or(0),
        restored: &restored,
        scratch: files.file("audit-scratch"),
        read,
    };
    let runtime = runtime()?;
    let mut findings = runtime.block_on(audit(&input, &source))?;
    findings.add(earlier);
    // A missing file means that the run had no jobs.
    let mut notes: Vec<SimJobRecord> = files.read_json(sim_jobs::FILE).unwrap_or_default();
    if run.has_lost_agent() {
        // Its devices could not finish their jobs.
        notes.iter_mut().for_each(|note| note.required.clear());
    }
    let first = notes.partition_point(|note| note.at_us < scope.from_us);
    if first < notes.len() {
        let api = SimApiClient::new(&endpoints).map_err(AuditError::from)?;
        findings.add(runtime.block_on(jobs(&input, &source, &api, &notes[first..]))?);
        // Jobs may have finished while the audit waited for them.
        runtime.block_on(job_status::refresh(&api, &mut notes[first..]));
        files.write_json(sim_jobs::FILE, &notes)?;
    }
    if let Some(samples) = &run.samples {
        // Keep violations found by sampled audits, even if the final audit no longer sees them.
        for violation in &samples.violations {
            if !findings.violations.contains(violation) {
                findings.record_violation(violation.clone());
            }
        }
    }
    if AuditScope::current(files, &plan.loaded)?.is_empty {
        return Ok(AuditStepResult::Missing(
            "the run's devices were deleted during the audit".into(),
        ));
    }
    files.write_json("audit.json", &findings)?;
    Ok(AuditStepResult::Completed(Box::new(findings)))
}

impl SimulatorReport {
    /// Turns a pass into a harness failure, because the audit did not complete.
    fn audit_failed(&mut self, reason: &str) {
        let failure = format!("the audit did not complete: {reason}");
        self.warnings.push(failure.clone());
        self.audit_failure = Some(failure.clone());
        if self.verdict == super::SimulatorVerdict::Pass {
            self.verdict = super::SimulatorVerdict::HarnessFailure;
            self.reasons = vec![failure];
        }
    }
}
