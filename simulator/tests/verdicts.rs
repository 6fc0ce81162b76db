//! Tests of reports and verdicts computed from run files, without a server.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)]

use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::AtomicU64;

use simulator::audit::AuditFindings;
use simulator::drive::stats::{DeviceStateCounts, LoadStats};
use simulator::drive::Endpoints;
use simulator::history::{
    ConnectionEventKind, ConnectionEventRecord, HistoryOp, HistoryRecord, HistorySegmentHeader, HistoryWriter,
    SimOpKind,
};
use simulator::plan::curve::PhaseSpan;
use simulator::report::compare::compare;
use simulator::report::conclude::{conclude, AuditMode};
use simulator::report::{compute, SimulatorReport, SimulatorVerdict};
use simulator::run::directory::{JsonLinesWriter, RunDir, RunFile};
use simulator::run::window::StatsWindow;
use tempfile::TempDir;

const MESSAGES: u64 = 100;

/// Creates a run in which one device sends ten messages per second for ten seconds and is then idle for twenty. The
/// first ten messages hit a two-second stall. With `is_truncated`, the history has only the last messages.
fn run(target: &str, more: &str, is_truncated: bool) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let files = RunDir(dir.path().to_owned());
    let text = format!(
        "name = \"t\"\n[target]\nmqtt = [\"127.0.0.1:1\"]\n{target}\n[thresholds]\nthroughput_min = 9\n{more}\n"
    );
    files.write("scenario.toml", text.as_bytes()).unwrap();
    let phase = |kind: &str, start_us, end_us| PhaseSpan {
        title: kind.into(),
        kind: kind.into(),
        start_us,
        end_us,
    };
    let http: SocketAddr = "127.0.0.1:1".parse().unwrap();
    let file = RunFile {
        runs: vec![1],
        planned_us: 30_000_000,
        sending_ended_us: Some(30_000_000),
        ended_us: Some(30_100_000),
        phases: vec![phase("steady", 0, 10_000_000), phase("drain", 10_000_000, 30_000_000)],
        devices: 1,
        connected_at_end: 1,
        endpoints: Endpoints {
            http: vec![http.into()],
            ..Default::default()
        },
        ..Default::default()
    };
    files.write_json("run.json", &file).unwrap();
    record(&files, is_truncated);
    dir
}

fn record(files: &RunDir, is_truncated: bool) {
    let mut header = HistorySegmentHeader::new(1, "r0-w0-t0", "t", 1);
    header.segment = if is_truncated { 3 } else { 0 };
    let mut history = HistoryWriter::create(&files.history(), header, None).unwrap();
    if !is_truncated {
        history.record(&HistoryRecord::ConnectionEvent(ConnectionEventRecord {
            subject: 0,
            kind: ConnectionEventKind::Connected,
            at_us: 1,
            code: 0,
        }));
    }
    let mut tally = LoadStats::default();
    (tally.counts.sent, tally.counts.acked, tally.counts.connects) = (MESSAGES, MESSAGES, 1);
    for n in 1..=MESSAGES {
        let mut op = HistoryOp::new(0, SimOpKind::Telemetry, n);
        let (due_us, took_us) = (n * 100_000, if n <= 10 { 2_000_000 } else { 1_000 });
        (op.intended_us, op.sent_us, op.done_us) = (due_us, due_us, due_us + took_us);
        tally.latency.record(took_us).unwrap();
        if !is_truncated || n > 80 {
            history.record(&HistoryRecord::Op(op));
        }
    }
    history.close().unwrap();
    let window = StatsWindow::of(&tally, DeviceStateCounts::default(), 0, 30_000_000);
    let mut windows = JsonLinesWriter::append(&files.file("windows.jsonl")).unwrap();
    windows.write_line(&window).unwrap();
}

/// Operations deleted from the history by `history.bytes_max` still count. Rates are computed over the sending time.
#[test]
fn truncated_history_does_not_change_the_verdict() {
    for is_truncated in [false, true] {
        let dir = run("", "", is_truncated);
        let (report, _) = compute(dir.path(), None, None).unwrap();
        assert_eq!(
            report.verdict,
            SimulatorVerdict::Pass,
            "{is_truncated}: {:?}",
            report.reasons
        );
        assert_eq!(
            (report.counts.acked, report.counts.connects),
            (MESSAGES, 1),
            "{is_truncated}"
        );
        assert_eq!(report.acked_per_second, 10.0, "{is_truncated}");
        assert!(
            report.latency_ms.p95 > 1_900.0,
            "{is_truncated}: {:?}",
            report.latency_ms
        );
    }
}

/// Runs can be compared unless their metrics have different meanings.
#[test]
fn only_comparable_runs_are_compared() {
    let (a, b) = (run("", "", false), run("", "latency_p50 = \"1s\"", false));
    let compared = compare(a.path(), b.path()).unwrap();
    assert_eq!(compared.scenario[0].what, "thresholds.latency_p50");
    let p50 = compared.rows.iter().find(|row| row.figure == "latency p50").unwrap();
    assert!(p50.a.is_some() && p50.a == p50.b, "{p50:?}");
    assert!(
        compare(a.path(), a.path()).is_err(),
        "a run must not be compared with itself"
    );
    let files = RunDir(b.path().to_owned());
    let mut file: RunFile = files.read_json("run.json").unwrap();
    file.loop_mode = "closed".into();
    files.write_json("run.json", &file).unwrap();
    let error = compare(a.path(), b.path()).unwrap_err().to_string();
    assert!(error.contains("loop"), "{error}");
}

fn concluded(dir: &Path) -> SimulatorReport {
    let (report, audit_error) = conclude(dir, AuditMode::Earlier, &AtomicU64::new(0)).unwrap();
    assert!(audit_error.is_none(), "{audit_error:?}");
    report
}

/// An interrupted audit leaves no result, and a run without an audit does not pass.
#[test]
fn run_without_audit_does_not_pass() {
    let dir = run("", "", false);
    let report = concluded(dir.path());
    assert_eq!(report.verdict, SimulatorVerdict::HarnessFailure, "{:?}", report.reasons);
    assert!(
        report.reasons[0].contains("holdfast sim audit DIR"),
        "{:?}",
        report.reasons
    );
    let files = RunDir(dir.path().to_owned());
    // An audit that checked nothing is inconclusive, as is one that ran after retention removed everything.
    let expired = AuditFindings {
        acked: MESSAGES,
        expired: MESSAGES,
        ..Default::default()
    };
    for empty in [AuditFindings::default(), expired] {
        files.write_json("audit.json", &empty).unwrap();
        let report = concluded(dir.path());
        assert_eq!(report.verdict, SimulatorVerdict::HarnessFailure, "{:?}", report.reasons);
    }
    let complete = AuditFindings {
        acked: MESSAGES,
        ..Default::default()
    };
    files.write_json("audit.json", &complete).unwrap();
    assert_eq!(concluded(dir.path()).verdict, SimulatorVerdict::Pass);
    // No audit is required if the target cannot be read back or the audit is disabled.
    for (target, more) in [("kind = \"mqtt\"", ""), ("", "[audit]\nenabled = false")] {
        let dir = run(target, more, false);
        let report = concluded(dir.path());
        assert_eq!(
            report.verdict,
            SimulatorVerdict::Pass,
            "{target}{more}: {:?}",
            report.reasons
        );
        assert!(report.not_audited.is_some(), "{target}{more}");
    }
}
