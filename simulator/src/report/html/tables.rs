//! The report's tables: thresholds, percentiles, fleets, phases, errors, audit and configuration.

use std::fmt::Write;

use node_formats::html::{escape, table};
use node_formats::numbers::{format_duration, grouped, millis, rate, LatencyPercentiles};

use crate::report::{JobResults, RequestResults, SimulatorReport, ThresholdCheck};

/// Maximum number of violations shown on the page. The JSON report has more.
const SHOWN_VIOLATIONS_MAX: usize = 100;

pub fn results(report: &SimulatorReport, out: &mut String) {
    let checks = report.checks.iter().map(|check| {
        vec![
            escape(&check.name),
            escape(&check.limit),
            escape(&check.value),
            check_status(check),
        ]
    });
    table(
        "Thresholds",
        &["threshold", "limit", "measured", ""],
        checks.collect(),
        out,
    );
    let columns = [
        &report.latency_ms,
        &report.report_latency_ms,
        &report.connect_ms,
        &report.send_lag_ms,
    ];
    let rows = (0..9).map(|at| {
        let mut row = vec![report.latency_ms.rows()[at].0.to_owned()];
        row.extend(columns.iter().map(|latency| match latency.count {
            0 => "–".to_owned(),
            _ => millis(latency.rows()[at].1),
        }));
        row
    });
    table(
        "Percentiles",
        &["", "telemetry", "twin reports", "connecting", "send lag"],
        rows.collect(),
        out,
    );
    let escaped = |row: Vec<String>| row.iter().map(|cell| escape(cell)).collect::<Vec<_>>();
    let requests = report.requests.iter().map(RequestResults::row).map(escaped);
    table("Requests", &RequestResults::HEADER, requests.collect(), out);
    let jobs = report.jobs.iter().map(JobResults::row).map(escaped);
    table("Jobs", &JobResults::HEADER, jobs.collect(), out);
    let fleets = report.fleets.iter().filter(|_| report.fleets.len() > 1).map(|fleet| {
        vec![
            escape(&fleet.name),
            grouped(u64::from(fleet.devices)),
            grouped(fleet.counts.sent),
            grouped(fleet.counts.acked),
            rate(fleet.acked_per_second),
            percentile(&fleet.latency, fleet.latency.p50),
            percentile(&fleet.latency, fleet.latency.p99),
            grouped(fleet.counts.refused),
            grouped(fleet.unserved),
            grouped(fleet.counts.lost),
        ]
    });
    let header = [
        "fleet",
        "devices",
        "sent",
        "acked",
        "acked/s",
        "p50",
        "p99",
        "refused",
        "never served",
        "connections lost",
    ];
    table("Fleets", &header, fleets.collect(), out);
    let phases = report.phases.iter().map(|phase| {
        vec![
            escape(&phase.title),
            format!(
                "<span class=\"line\">{} – {}</span>",
                format_duration(phase.start_us),
                format_duration(phase.end_us)
            ),
            grouped(phase.counts.sent),
            grouped(phase.counts.acked),
            rate(phase.acked_per_second),
            percentile(&phase.latency, phase.latency.p50),
            percentile(&phase.latency, phase.latency.p99),
            grouped(phase.counts.refused),
            grouped(phase.unserved),
            grouped(phase.counts.lost),
        ]
    });
    let header = [
        "phase",
        "when",
        "sent",
        "acked",
        "acked/s",
        "p50",
        "p99",
        "refused",
        "never served",
        "connections lost",
    ];
    table("Phases", &header, phases.collect(), out);
    let notes = report
        .run
        .notes
        .iter()
        .map(|note| vec![format_duration(note.at_us), escape(&note.text)]);
    table("Events", &["at", ""], notes.collect(), out);
    let mut errors: Vec<_> = report.errors.iter().collect();
    errors.sort_by(|a, b| b.1.cmp(a.1));
    let rows = errors
        .into_iter()
        .map(|(kind, count)| vec![escape(kind), grouped(*count)]);
    table("Errors", &["kind", "count"], rows.collect(), out);
}

pub fn audit(report: &SimulatorReport, out: &mut String) {
    let Some(audit) = &report.audit else {
        let reason = report.not_audited.as_deref().unwrap_or("no audit was requested");
        let _ = write!(
            out,
            "<section><h2>Audit</h2><p>The run was not audited: {}.</p></section>",
            escape(reason)
        );
        return;
    };
    let rows = audit.checked_invariants().map(|invariant| {
        let count = audit.count(invariant);
        vec![
            invariant.description().to_owned(),
            grouped(count),
            status_label(count == 0),
        ]
    });
    table(
        "Audit: stored data compared with the history",
        &["invariant", "violations", ""],
        rows.collect(),
        out,
    );
    let _ = write!(
        out,
        "<p>Compared {} operations of {} devices with {} stored messages. Unanswered messages: {} stored, {} not \
         stored; both are valid. {} stored messages are from other senders, of which {} arrived during the \
         run.{}</p>",
        grouped(audit.operations),
        grouped(audit.subjects),
        grouped(audit.stored),
        grouped(audit.unknown_stored),
        grouped(audit.unknown_absent),
        grouped(audit.others),
        grouped(audit.stored_during_run),
        match audit.duplicates_without_ids {
            0 => String::new(),
            count => format!(" {} possible duplicates of messages without IDs.", grouped(count)),
        }
    );
    for remark in &audit.remarks {
        let _ = write!(out, "<p class=\"notice\">{}</p>", escape(remark));
    }
    let violation_rows = audit.violations.iter().take(SHOWN_VIOLATIONS_MAX).map(|violation| {
        vec![
            violation.fact.to_string(),
            escape(&violation.device),
            violation.seq.to_string(),
            format_duration(violation.at_us),
            escape(violation.receipt.as_deref().unwrap_or("–")),
            escape(&violation.what),
        ]
    });
    table(
        "Violations",
        &["invariant", "device", "seq", "time", "receipt", "description"],
        violation_rows.collect(),
        out,
    );
}

fn tls(report: &SimulatorReport) -> String {
    let (endpoints, counts) = (&report.run.endpoints, &report.counts);
    let all = endpoints.mqtt.iter().chain(&endpoints.ws).chain(&endpoints.http);
    if all.into_iter().all(|endpoint| endpoint.tls.is_none()) {
        return "none".into();
    }
    format!(
        "{}, sessions {}; {} full handshakes, {} resumed, {} failed",
        if endpoints.tls.any_certificate {
            "certificates NOT verified"
        } else {
            "certificates verified"
        },
        if endpoints.tls.resume { "resumed" } else { "not resumed" },
        grouped(counts.tls_full),
        grouped(counts.tls_resumed),
        grouped(counts.tls_failed)
    )
}

pub fn configuration(report: &SimulatorReport, out: &mut String) {
    let run = &report.run;
    let list = |addresses: &[crate::drive::endpoints::Endpoint]| {
        let texts: Vec<String> = addresses.iter().map(ToString::to_string).collect();
        escape(&texts.join(", "))
    };
    let mut rows = vec![
        vec!["target".to_owned(), escape(&run.target)],
        vec!["target version".to_owned(), escape(&run.target_version)],
        vec!["machine".to_owned(), escape(&run.machine.to_string())],
        vec!["MQTT".to_owned(), list(&run.endpoints.mqtt)],
        vec!["WebSocket".to_owned(), list(&run.endpoints.ws)],
        vec!["HTTP".to_owned(), list(&run.endpoints.http)],
        vec!["TLS".to_owned(), escape(&tls(report))],
        vec![
            "generator".to_owned(),
            format!(
                "{}, {} of CPU time",
                match (run.workers, run.threads) {
                    (1, 1) => "one process with one thread".to_owned(),
                    (1, threads) => format!("one process with {threads} threads"),
                    (workers, 1) => format!("{workers} processes with one thread each"),
                    (workers, threads) => format!("{workers} processes with {threads} threads each"),
                },
                format_duration(run.cpu_us)
            ),
        ],
        vec!["compression".to_owned(), format!("{}", run.compression)],
        vec![
            "payload".to_owned(),
            format!("{} bytes in total", grouped(report.counts.payload_bytes)),
        ],
        vec![
            "runs".to_owned(),
            run.runs.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "),
        ],
    ];
    for agent in &run.agents {
        rows.push(vec![
            escape(&format!("agent {}", agent.name)),
            escape(&format!("{agent} ({})", agent.machine)),
        ]);
    }
    rows.retain(|row| !row[1].is_empty());
    table("Run configuration", &["", ""], rows, out);
}

/// Formats a percentile, or a dash if nothing was measured.
fn percentile(latency: &LatencyPercentiles, ms: f64) -> String {
    match latency.count {
        0 => "–".to_owned(),
        _ => millis(ms),
    }
}

fn check_status(check: &ThresholdCheck) -> String {
    match (&check.skip_reason, check.who) {
        (Some(reason), _) => format!("<span class=\"soft\">not evaluated: {}</span>", escape(reason)),
        (None, Some(cause)) => format!("<span class=\"no\">failed</span> ({cause})"),
        (None, None) => status_label(check.holds),
    }
}

fn status_label(passed: bool) -> String {
    if passed {
        "<span class=\"ok\">passed</span>".into()
    } else {
        "<span class=\"no\">failed</span>".into()
    }
}
