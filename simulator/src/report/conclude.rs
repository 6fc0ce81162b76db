//! After a run: reads the cluster back if that was asked for, judges, writes the reports.
//!
//! Works on a directory, right after the run or years later; `sim audit` and `sim report` are the
//! same thing again.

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
use crate::run::jobs::{self as begun, SimJobRecord};
use crate::scenario::{self, LoadScenario, ScenarioLoadError, TargetKind};

#[derive(Debug, thiserror::Error)]
pub enum ConcludeError {
    #[error(transparent)]
    Report(#[from] ReportError),
    #[error("the scenario of the run: {0}")]
    Scenario(#[from] ScenarioLoadError),
    #[error(transparent)]
    Endpoints(#[from] EndpointsError),
    #[error(transparent)]
    Audit(#[from] AuditError),
    #[error("{0}")]
    Disk(#[from] std::io::Error),
}

const CANCELLED: &str = "it was given up; `holdfast sim audit DIR` does it again";
const NOT_DONE: &str = "it broke off, or never began; `holdfast sim audit DIR` does it";
const NO_HTTP: &str = "the target names no HTTP endpoint to read back from";

/// What becomes of the audit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuditMode {
    /// Read the cluster back now, if the scenario wants it. `read` counts.
    Now,
    /// The same whatever the scenario wants: somebody asks for it.
    Requested,
    /// Take what an earlier audit of this run found.
    Earlier,
    /// Somebody did not want to wait for it.
    Cancelled,
}

/// What there is of an audit.
enum AuditStepResult {
    Completed(AuditFindings),
    /// Nobody wanted it, or there is nothing to read back.
    Skipped(String),
    /// There should be one: without it nobody knows whether the run passed.
    Missing(String),
}

/// Audits, judges and writes. An audit that fails is told in the report, which is written all the
/// same; then the error is returned beside it.
///
/// # Errors
/// The directory holds no run, or something cannot be read or written.
pub fn conclude(
    dir: &Path,
    mode: AuditMode,
    read: &AtomicU64,
) -> Result<(SimulatorReport, Option<ConcludeError>), ConcludeError> {
    let files = RunDir(dir.to_owned());
    let run: RunFile = files.read_json("run.json")?;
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
    let (report, series) = match audited {
        AuditStepResult::Completed(findings) => compute(dir, Some(findings), None)?,
        AuditStepResult::Skipped(reason) => compute(dir, None, Some(reason))?,
        AuditStepResult::Missing(reason) => {
            let (mut report, series) = compute(dir, None, Some(reason.clone()))?;
            report.audit_failed(&reason);
            (report, series)
        }
    };
    report.write(dir, &series)?;
    Ok((report, audit_error))
}

fn load_earlier_audit(files: &RunDir, run: &RunFile) -> Result<AuditStepResult, ConcludeError> {
    if let Ok(findings) = files.read_json("audit.json") {
        return Ok(AuditStepResult::Completed(findings));
    }
    Ok(match skip_reason(&scenario_of(files)?) {
        Some(reason) => AuditStepResult::Skipped(reason.into()),
        None if run.endpoints.http.is_empty() => AuditStepResult::Skipped(NO_HTTP.into()),
        None => AuditStepResult::Missing(NOT_DONE.into()),
    })
}

/// Why a scenario has no audit, if it has none.
fn skip_reason(scenario: &LoadScenario) -> Option<&'static str> {
    if !scenario.audit.enabled {
        return Some("the scenario does not want it");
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
    // Who asks for an audit and gets none has not been told that all is well.
    let not_audited = |reason: &str| match mode {
        AuditMode::Requested => AuditStepResult::Missing(reason.into()),
        _ => AuditStepResult::Skipped(reason.into()),
    };
    if let Some(reason) = skip_reason(&loaded.scenario) {
        return Ok(not_audited(reason));
    }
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
        sending_ended_us: run.sending_ended_us.unwrap_or(0),
        restored: &restored,
        scratch: files.file("audit-scratch"),
        read,
    };
    let runtime = runtime()?;
    let mut findings = runtime.block_on(audit(&input, &source))?;
    // Without the file there were none.
    let notes: Vec<SimJobRecord> = files.read_json(begun::FILE).unwrap_or_default();
    if !notes.is_empty() {
        let api = SimApiClient::new(&endpoints).map_err(AuditError::from)?;
        findings.add(runtime.block_on(jobs(&input, &source, &api, &notes))?);
    }
    if let Some(samples) = &run.samples {
        // What a sample saw broken is broken, even if it looks well now.
        for violation in &samples.violations {
            if !findings.violations.contains(violation) {
                findings.record_violation(violation.clone());
            }
        }
    }
    files.write_json("audit.json", &findings)?;
    Ok(AuditStepResult::Completed(findings))
}

impl SimulatorReport {
    /// A pass that could not be audited is none.
    fn audit_failed(&mut self, reason: &str) {
        self.warnings.push(format!("the audit could not be finished: {reason}"));
        if self.verdict == super::SimulatorVerdict::Pass {
            self.verdict = super::SimulatorVerdict::HarnessFailure;
            self.reasons = vec![format!("the audit could not be finished: {reason}")];
        }
    }
}
