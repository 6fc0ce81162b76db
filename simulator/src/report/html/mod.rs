//! Renders `report.html`, a self-contained file that can be shared.
//!
//! Time series charts are in `over_time`, node metrics in `nodes`, and tables in `tables`. `capacity` renders the
//! report of a capacity search.

mod capacity;
mod nodes;
mod over_time;
mod tables;

use std::fmt::Write;

use node_formats::html::{escape, write_tiles};
use node_formats::numbers::{format_duration, grouped, millis, rate, LatencyPercentiles};

use super::page::{foot, head};
use super::{ReportSeries, SimulatorReport, SimulatorVerdict};
use crate::audit::AuditInvariant;
use crate::drive::stats::LoadCounters;

pub fn page(report: &SimulatorReport, series: &ReportSeries) -> String {
    let mut out = head(&report.run.name);
    banner(report, &mut out);
    tiles(report, &mut out);
    warning_boxes(&report.warnings, &mut out);
    over_time::charts(report, series, &mut out);
    tables::results(report, &mut out);
    crate::consumer::output::html(&report.consumers, &mut out);
    tables::audit(report, &mut out);
    nodes::charts(report, series, &mut out);
    tables::configuration(report, &mut out);
    out + foot()
}

/// The CSS class and the word for a verdict.
fn verdict_label(verdict: SimulatorVerdict) -> (&'static str, &'static str) {
    match verdict {
        SimulatorVerdict::Pass => ("pass", "Passed"),
        SimulatorVerdict::Violation => ("fail", "Failed"),
        SimulatorVerdict::HarnessFailure => ("none", "No verdict"),
    }
}

fn banner(report: &SimulatorReport, out: &mut String) {
    let (class, word) = verdict_label(report.verdict);
    let run = &report.run;
    let loop_mode = match run.loop_mode.as_str() {
        "closed" => "<span class=\"tag warn\">closed loop</span>",
        _ => "<span class=\"tag\">open loop</span>",
    };
    let reasons: String = report
        .reasons
        .iter()
        .map(|reason| format!("<li>{}</li>", escape(reason)))
        .collect();
    let _ = write!(
        out,
        "<header class=\"{class}\"><div><p class=\"kicker\">Load test report</p><h1>{}</h1><p>{}</p><p \
         class=\"meta\">{} {} devices · {} · {} · seed {} · {}</p></div><div \
         class=\"verdict\"><strong>{word}</strong><ul>{reasons}</ul></div></header>\n<main>\n",
        escape(&run.name),
        escape(&run.description),
        loop_mode,
        grouped(u64::from(run.devices)),
        escape(&format_timestamp(run.begin_unix_us)),
        format_duration(run.ended_us.unwrap_or(0)),
        run.seed,
        escape(&run.version),
    );
}

fn format_timestamp(unix_us: u64) -> String {
    let timestamp = time::OffsetDateTime::from_unix_timestamp((unix_us / 1_000_000) as i64);
    let format = time::macros::format_description!("[year]-[month]-[day] [hour]:[minute] UTC");
    timestamp
        .ok()
        .and_then(|timestamp| timestamp.format(&format).ok())
        .unwrap_or_default()
}

fn tiles(report: &SimulatorReport, out: &mut String) {
    let counts = &report.counts;
    let lost = report
        .audit
        .as_ref()
        .map(|audit| audit.count(AuditInvariant::AckedSurvive));
    let duplicated = report
        .audit
        .as_ref()
        .map(|audit| audit.count(AuditInvariant::StoredOnce));
    let number = |value: Option<u64>| value.map_or("not audited".to_owned(), grouped);
    let mut tiles = vec![
        (
            "acknowledged",
            grouped(counts.acked),
            format!("{}/s on average", rate(report.acked_per_second)),
        ),
        ("lost", number(lost), "acknowledged but not stored".into()),
        ("stored twice", number(duplicated), "with the same message ID".into()),
        (
            "latency p50",
            measured(&report.latency_ms, report.latency_ms.p50),
            "from the intended send time".into(),
        ),
        (
            "latency p99",
            measured(&report.latency_ms, report.latency_ms.p99),
            format!("p99.9 {}", measured(&report.latency_ms, report.latency_ms.p999)),
        ),
        (
            "latency max",
            measured(&report.latency_ms, report.latency_ms.max),
            format!("{} messages", grouped(report.latency_ms.count)),
        ),
        (
            "refused",
            grouped(counts.refused),
            format!("{} unanswered", grouped(counts.unknown)),
        ),
        (
            "never served",
            grouped(report.unserved),
            "due and waiting for the server, but not sent or not answered".into(),
        ),
        ("connections lost", grouped(counts.lost), opened(counts)),
    ];
    if counts.subscriptions > 0 {
        let through = format!("by devices, through {} subscriptions", grouped(counts.subscriptions));
        tiles.push(("received", grouped(counts.received), through));
    }
    write_tiles(tiles, out);
}

fn measured(latency: &LatencyPercentiles, ms: f64) -> String {
    match latency.count {
        0 => "not measured".into(),
        _ => millis(ms),
    }
}

fn opened(counts: &LoadCounters) -> String {
    let opened = format!("{} opened", grouped(counts.connects));
    match counts.tls_full + counts.tls_resumed {
        0 => opened,
        _ => format!("{opened}, {} TLS sessions resumed", grouped(counts.tls_resumed)),
    }
}

fn warning_boxes(warnings: &[String], out: &mut String) {
    for warning in warnings {
        let _ = writeln!(out, "<p class=\"notice\">{}</p>", escape(warning));
    }
}
