//! `sim report`, `sim audit` and `sim history`, and the printing of verdicts.

use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::Arc;

use clap::Args;
use node_formats::numbers::{grouped, millis, rate, LatencyPercentiles};
use serde_json::json;
use simulator::audit::AuditInvariant;
use simulator::drive::stats::LoadCounters;
use simulator::history::{self, HistoryPartEnd, HistoryRecord};
use simulator::plan::LoadPlan;
use simulator::report::conclude::{conclude, AuditMode, ConcludeError};
use simulator::report::{JobResults, RequestResults, SimulatorReport, SimulatorVerdict};
use simulator::run::directory::RunDir;
use simulator::scenario;
use simulator::target::audit_scope::AuditScope;

use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode};

/// Maximum number of violations printed; the report lists more.
const VIOLATIONS_SHOWN: usize = 20;
/// Maximum number of error kinds printed, most frequent first.
const ERRORS_SHOWN: usize = 5;

#[derive(Args, Clone, Debug)]
pub struct SimReportArgs {
    /// Directory of a run, or a file in it
    #[arg(value_name = "DIR")]
    dir: PathBuf,
}

#[derive(Args, Clone, Debug)]
pub struct SimAuditArgs {
    #[command(flatten)]
    run: SimReportArgs,
    #[command(flatten)]
    token: super::target::SimTokenArgs,
}

impl SimReportArgs {
    fn directory(&self) -> &Path {
        if self.dir.is_file() {
            self.dir.parent().unwrap_or(Path::new("."))
        } else {
            &self.dir
        }
    }
}

pub fn report(args: &SimReportArgs, output: OutputMode) -> Result<u8, CliError> {
    finish(args, AuditMode::Earlier, output)
}

pub fn audit(args: &SimAuditArgs, output: OutputMode) -> Result<u8, CliError> {
    let dir = args.run.directory();
    args.token.apply_to_run(dir)?;
    if AuditScope::of(&RunDir(dir.to_owned())).is_ok_and(|scope| scope.is_empty) {
        output::warn("the run's devices were deleted, so this is the result of the last audit; see --keep-devices");
    }
    finish(&args.run, AuditMode::Requested, output)
}

/// Streams the history as one JSON object per line.
pub fn history(args: &SimReportArgs) -> Result<u8, CliError> {
    let dir = args.directory();
    let loaded = scenario::load_without_files(&dir.join("scenario.toml"));
    let loaded = loaded.map_err(|error| evaluation_error(&ConcludeError::Scenario(error)))?;
    let plan = LoadPlan::new(Arc::new(loaded));
    let mut out = BufWriter::new(std::io::stdout().lock());
    // A closed pipe (`| head`) is not an error.
    let mut is_pipe_open = true;
    let print = |record: HistoryRecord| {
        if is_pipe_open {
            let (device, _) = plan.roster.subject_id(&plan.loaded, record.subject());
            is_pipe_open = writeln!(out, "{}", history::export::entry(&record, &device)).is_ok();
        }
    };
    let read = history::read(&dir.join("history"), print);
    let tails = read.map_err(|error| evaluation_error(&ConcludeError::Report(error.into())))?;
    let _ = out.flush();
    if tails.iter().any(|tail| tail.ending != HistoryPartEnd::Closed) {
        output::warn("the history is incomplete: the run was interrupted or is still in progress");
    }
    Ok(Exit::Success as u8)
}

fn finish(args: &SimReportArgs, auditing: AuditMode, output: OutputMode) -> Result<u8, CliError> {
    let dir = args.directory();
    let (report, problem) = conclude(dir, auditing, &AtomicU64::new(0)).map_err(|error| evaluation_error(&error))?;
    print(&report, dir, output);
    match problem {
        Some(problem) if report.verdict != SimulatorVerdict::Violation => Err(evaluation_error(&problem)),
        _ => Ok(report.verdict.exit_code()),
    }
}

pub fn evaluation_error(error: &ConcludeError) -> CliError {
    let (exit, advice) = match error {
        ConcludeError::Endpoints(_) | ConcludeError::Audit(_) | ConcludeError::Devices(_) => (
            Exit::Unavailable,
            "check that the cluster is running and that [target] has its operator token, then run: holdfast sim audit \
             DIR",
        ),
        ConcludeError::Scenario(_) => (Exit::BadInput, "specify the directory of a run"),
        ConcludeError::Report(_) | ConcludeError::Disk(_) => {
            (Exit::Disk, "specify the directory of a run that contains its history")
        }
    };
    CliError::new(exit, "failed to evaluate the run")
        .because(error)
        .advise(advice)
}

/// Prints tables of fleets and phases if there are several, then those of requests and jobs.
fn parts(report: &SimulatorReport) {
    let percentile = |latency: &LatencyPercentiles, ms: f64| match latency.count {
        0 => "-".to_owned(),
        _ => millis(ms),
    };
    let row = |name: &str, counts: &LoadCounters, per_second: f64, latency: &LatencyPercentiles, unserved: u64| {
        vec![
            name.to_owned(),
            grouped(counts.sent),
            format!("{}/s", rate(per_second)),
            percentile(latency, latency.p50),
            percentile(latency, latency.p99),
            grouped(counts.refused),
            grouped(unserved),
        ]
    };
    let header = |label| [label, "sent", "acknowledged", "p50", "p99", "refused", "never served"];
    if report.fleets.len() > 1 {
        let fleets = report.fleets.iter();
        let rows = fleets.map(|f| row(&f.name, &f.counts, f.acked_per_second, &f.latency, f.unserved));
        output::table(&header("fleet"), rows.collect());
    }
    if report.phases.len() > 1 {
        let phases = report.phases.iter();
        let rows = phases.map(|p| row(&p.title, &p.counts, p.acked_per_second, &p.latency, p.unserved));
        output::table(&header("phase"), rows.collect());
    }
    if !report.requests.is_empty() {
        output::table(
            &RequestResults::HEADER,
            report.requests.iter().map(RequestResults::row).collect(),
        );
    }
    if !report.jobs.is_empty() {
        output::table(&JobResults::HEADER, report.jobs.iter().map(JobResults::row).collect());
    }
}

/// Prints the result to standard output. The verdict is always the last line.
pub fn print(report: &SimulatorReport, dir: &Path, output: OutputMode) {
    if output == OutputMode::Json {
        output::json(&json!(report));
        return;
    }
    let (counts, latency) = (&report.counts, &report.latency_ms);
    if report.run.loop_mode == "closed" {
        output::line("CLOSED LOOP: devices waited for responses, so these latencies understate stalls");
    }
    output::line(&format!(
        "{} sent, {} acknowledged ({}/s), {} refused, {} without a response, {} dropped",
        grouped(counts.sent),
        grouped(counts.acked),
        rate(report.acked_per_second),
        grouped(counts.refused),
        grouped(counts.unknown),
        grouped(counts.dropped),
    ));
    if let Some(received) = counts.received_summary() {
        output::line(&format!("devices received {received}"));
    }
    if latency.count > 0 {
        let percentiles = latency.rows().map(|(name, ms)| format!("{name} {}", millis(ms)));
        output::line(&format!("latency from intended time: {}", percentiles.join(", ")));
    }
    if report.unserved > 0 {
        let acked = &report.acked_latency_ms;
        let of_acked = match acked.count {
            0 => String::new(),
            _ => format!(
                "; acknowledged messages only: p50 {}, p99 {}",
                millis(acked.p50),
                millis(acked.p99)
            ),
        };
        output::line(&format!(
            "never served: {} messages, included in these latencies with their waiting time{of_acked}",
            grouped(report.unserved)
        ));
    }
    parts(report);
    for agent in &report.run.agents {
        output::line(&format!("agent {}: {agent}", agent.name));
    }
    let mut errors: Vec<_> = report.errors.iter().collect();
    errors.sort_by(|a, b| b.1.cmp(a.1));
    let top_errors = errors.into_iter().take(ERRORS_SHOWN);
    let top_errors: Vec<String> = top_errors
        .map(|(kind, count)| format!("{} × {kind}", grouped(*count)))
        .collect();
    if !top_errors.is_empty() {
        output::line(&format!("errors: {}", top_errors.join("; ")));
    }
    for consumer in &report.consumers {
        output::line(&format!("consumer {}: {consumer}", consumer.name));
    }
    let rows = report.checks.iter().map(|check| {
        vec![
            check.name.clone(),
            check.limit.clone(),
            check.value.clone(),
            check.status_label().to_owned(),
        ]
    });
    let rows: Vec<_> = rows.collect();
    if !rows.is_empty() {
        output::table(&["threshold", "allowed", "measured", ""], rows);
    }
    match (&report.audit, &report.not_audited) {
        (Some(audit), _) => {
            output::line(&format!(
                "audit: {} operations against {} stored messages; lost {}, stored twice {}, {} violations in total",
                grouped(audit.operations),
                grouped(audit.stored),
                grouped(audit.count(AuditInvariant::AckedSurvive)),
                grouped(audit.count(AuditInvariant::StoredOnce)),
                grouped(audit.counts.values().sum())
            ));
            if audit.decoding.decoded > 0 {
                output::line(&format!(
                    "decoded by the cluster: {} messages",
                    grouped(audit.decoding.decoded)
                ));
            }
            let qos0 = audit.qos0.total;
            if qos0.lost_share().is_some() {
                output::line(&format!(
                    "QoS 0: {} stored, {} not stored",
                    grouped(qos0.stored),
                    grouped(qos0.lost)
                ));
            }
            audit
                .violations
                .iter()
                .take(VIOLATIONS_SHOWN)
                .for_each(|violation| output::line(&format!("VIOLATION {violation}")));
        }
        (None, Some(reason)) => output::advice(&format!("no audit: {reason}")),
        (None, None) => {}
    }
    report
        .warnings
        .iter()
        .for_each(|warning| output::advice(&format!("note: {warning}")));
    output::line(&format!("report: {}", dir.join("report.html").display()));
    output::advice(&format!("verdict: {}: {}", report.verdict, report.reasons.join("; ")));
}
