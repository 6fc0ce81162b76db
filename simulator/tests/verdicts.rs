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
    SimOpKind, SimOpOutcome,
};
use simulator::plan::curve::PhaseSpan;
use simulator::report::compare::compare;
use simulator::report::conclude::{conclude, AuditMode};
use simulator::report::{compute, SimulatorReport, SimulatorVerdict};
use simulator::run::directory::{JsonLinesWriter, RunDir, RunFile};
use simulator::run::interruption::RunInterruptions;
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

#[test]
fn verdict_states_the_checks_that_the_audit_skipped() {
    let dir = run("", "", false);
    let files = RunDir(dir.path().to_owned());
    for (unfinished_jobs, verdict, reason) in [
        (Vec::new(), SimulatorVerdict::Pass, "; a check was skipped"),
        (
            vec!["j-1".to_owned()],
            SimulatorVerdict::HarnessFailure,
            "job j-1 is still running",
        ),
    ] {
        let findings = AuditFindings {
            acked: MESSAGES,
            remarks: vec!["a check was skipped".into()],
            unfinished_jobs,
            ..Default::default()
        };
        files.write_json("audit.json", &findings).unwrap();
        let report = concluded(dir.path());
        assert_eq!(report.verdict, verdict, "{:?}", report.reasons);
        assert!(report.reasons[0].contains(reason), "{:?}", report.reasons);
    }
}

/// The last message is acknowledged after 10 s.
#[test]
fn pass_states_a_rate_that_was_not_reached() {
    for (end_us, is_behind) in [(30_000_000, false), (8_000_000, true)] {
        let dir = run("", "[audit]\nenabled = false", false);
        let files = RunDir(dir.path().to_owned());
        let mut file: RunFile = files.read_json("run.json").unwrap();
        file.phases.retain(|phase| phase.start_us < end_us);
        file.phases[0].end_us = end_us.min(10_000_000);
        (file.planned_us, file.sending_ended_us) = (end_us, Some(end_us));
        files.write_json("run.json", &file).unwrap();
        let reasons = concluded(dir.path()).reasons;
        assert_eq!(reasons[0].contains("before the load ended"), is_behind, "{reasons:?}");
    }
}

#[test]
fn later_audit_replaces_the_caveat_of_a_disabled_one() {
    let dir = run("", "[audit]\nenabled = false", false);
    let has_caveat = || concluded(dir.path()).reasons[0].contains("the audit was disabled");
    assert!(has_caveat());
    let findings = AuditFindings {
        acked: MESSAGES,
        ..Default::default()
    };
    let files = RunDir(dir.path().to_owned());
    files.write_json("audit.json", &findings).unwrap();
    assert!(!has_caveat());
}

/// A run of thermostats with ten further operations. Their times are intended time and end, in seconds.
fn run_with(thresholds: [&str; 3], kind: SimOpKind, outcome: SimOpOutcome, (due, done): (u64, u64)) -> TempDir {
    let [overall, fleet, phase] = thresholds;
    let more = format!(
        "{overall}\n[audit]\nenabled = false\n[[fleet]]\nname = 'a'\nprofile = 'thermostat'\ncount = 1\n\
         thresholds = {{ {fleet} }}\n[[phase]]\nkind = 'steady'\nduration = '10s'\nthresholds = {{ {phase} }}"
    );
    let dir = run("", &more, false);
    let header = HistorySegmentHeader::new(1, "r0-operator", "t", 1);
    let mut history = HistoryWriter::create(&dir.path().join("history"), header, None).unwrap();
    for n in 1..=10 {
        let mut op = HistoryOp::new(0, kind, n);
        (op.intended_us, op.sent_us, op.done_us) = (due * 1_000_000, due * 1_000_000, done * 1_000_000);
        (op.outcome, op.version) = (outcome, 200);
        history.record(&HistoryRecord::Op(op));
    }
    history.close().unwrap();
    dir
}

fn is_junit_green(dir: &Path) -> bool {
    std::fs::read_to_string(dir.join("junit.xml"))
        .unwrap()
        .contains("failures=\"0\" errors=\"0\"")
}

#[test]
fn requests_reach_the_verdict_of_run_fleet_and_phase() {
    use SimOpKind::{DesiredWrite, DeviceRead, Method, OperatorRead, Report};
    use SimOpOutcome::{Dropped, Ok, Refused, Unknown};
    for (threshold, kind, outcome, times, exit_code) in [
        ("method_p99 = '2s'", Method, Ok, (7, 8), 0),
        ("method_p99 = '2s'", Method, Ok, (7, 20), 1),
        ("method_p99 = '2s'", Method, Refused(0), (7, 7), 1),
        ("method_p99 = '2s'", DesiredWrite, Ok, (7, 7), 75),
        ("method_p99 = '2s'", Method, Refused(404), (7, 20), 1),
        ("twin_p99 = '2s'", DesiredWrite, Dropped, (7, 8), 1),
        ("twin_failed_share_max = 0.5", DeviceRead, Refused(429), (7, 7), 1),
        ("refused_share_max = 0.5", Report, Refused(0x97), (7, 7), 1),
        ("unknown_share_max = 0.5", OperatorRead, Unknown, (7, 9), 1),
        ("refused_share_max = 0", Method, Refused(404), (7, 7), 1),
        // The device may still be connecting.
        ("refused_share_max = 0", Method, Refused(404), (0, 0), 75),
        ("", DesiredWrite, Refused(403), (7, 7), 75),
    ] {
        for scopes in [[threshold, "", ""], ["", threshold, ""], ["", "", threshold]] {
            let dir = run_with(scopes, kind, outcome, times);
            let report = concluded(dir.path());
            assert_eq!(
                report.verdict.exit_code(),
                exit_code,
                "{scopes:?} {outcome:?}: {:?}",
                report.reasons
            );
            assert_eq!(is_junit_green(dir.path()), exit_code == 0, "{scopes:?} {outcome:?}");
        }
    }
}

#[test]
fn catching_up_after_the_last_phase_is_not_throughput() {
    let dir = run_with([""; 3], SimOpKind::Telemetry, SimOpOutcome::Ok, (9, 35));
    let report = concluded(dir.path());
    assert_eq!((report.counts.acked, report.acked_per_second), (110, 10.0));
}

#[test]
fn aborted_run_and_missing_data_pass_no_gate() {
    let [a, b] = [(); 2].map(|()| run("kind = 'mqtt'", "", false));
    let gate = |b: &Path, limit: &str| {
        compare(a.path(), b)
            .unwrap()
            .gate(&[limit.parse().unwrap()])
            .verdict
            .exit_code()
    };
    assert_eq!((gate(b.path(), "p99=+10%"), gate(b.path(), "method_p99=+10%")), (0, 75));
    let unaudited = run("", "", false);
    assert_eq!(gate(unaudited.path(), "p99=+10%"), 75);
    let slow = run_with([""; 3], SimOpKind::Telemetry, SimOpOutcome::Ok, (1, 9));
    assert_eq!(gate(slow.path(), "p99=+10%"), 1);
    let files = RunDir(b.path().to_owned());
    let mut file: RunFile = files.read_json("run.json").unwrap();
    file.aborted = Some("latency p99 is 2 s, but must be at most 1 s".into());
    files.write_json("run.json", &file).unwrap();
    assert_eq!(gate(b.path(), "p99=+10%"), 75);
    assert_eq!(concluded(b.path()).verdict, SimulatorVerdict::Violation);
    assert!(!is_junit_green(b.path()));
}

#[test]
fn refusals_exceed_latency_limits_unless_a_threshold_allows_them() {
    for (thresholds, holds) in [
        (["latency_p99 = '5s'", "", ""], false),
        (["", "latency_p99 = '5s'", ""], false),
        (["latency_p50 = '5s'", "", ""], true),
        (["refused_share_max = 0.2", "", "latency_p99 = '5s'"], true),
    ] {
        let dir = run_with(thresholds, SimOpKind::Telemetry, SimOpOutcome::Refused(0x97), (7, 7));
        let checks = concluded(dir.path()).checks;
        assert_eq!(checks.iter().all(|check| check.holds), holds, "{checks:?}");
    }
}

#[test]
fn method_calls_that_all_return_errors_do_not_pass() {
    let dir = run("kind = 'mqtt'", "", false);
    let header = HistorySegmentHeader::new(1, "r0-operator", "t", 1);
    let mut history = HistoryWriter::create(&dir.path().join("history"), header, None).unwrap();
    let mut op = HistoryOp::new(0, SimOpKind::Method, 1);
    op.version = 500;
    history.record(&HistoryRecord::Op(op));
    history.close().unwrap();
    assert!(concluded(dir.path()).reasons[0].starts_with("none of the method calls succeeded"));
}

#[test]
fn resuming_hides_neither_a_stall_nor_most_of_the_load() {
    for (wait_us, resumed_at_secs, exit_code) in [(1_000, 32, 0), (6_000_000, 32, 75), (1_000, 500, 75)] {
        let dir = run("kind = 'mqtt'", "", false);
        let files = RunDir(dir.path().to_owned());
        let mut window = files.windows().unwrap().remove(0);
        window.states.backlog.telemetry.record(wait_us, 300);
        files
            .write("windows.jsonl", &serde_json::to_vec(&window).unwrap())
            .unwrap();
        let killed = RunFile {
            planned_us: 100_000_000,
            ..Default::default()
        };
        let scenario = toml::from_str("name = 't'").unwrap();
        let resumed = RunFile {
            planned_us: killed.planned_us,
            interruptions: Some(RunInterruptions::on_resume(
                &killed,
                &files,
                &scenario,
                resumed_at_secs * 1_000_000,
            )),
            ..files.read_json("run.json").unwrap()
        };
        files.write_json("run.json", &resumed).unwrap();
        let report = concluded(dir.path());
        assert_eq!(report.verdict.exit_code(), exit_code, "{:?}", report.reasons);
        assert!(report.reasons[0].contains("300 operations"), "{:?}", report.reasons);
    }
}
