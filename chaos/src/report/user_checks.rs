//! The sections of `report.html` for probes, expected alerts, and the workload's requests and jobs.

use std::fmt::Write;

use node_formats::html::escape;
use node_formats::numbers::format_duration;
use simulator::report::{JobResults, RequestResults};

use crate::check::InvariantStatus;
use crate::probe::{AlertRecord, ProbeRecord};
use crate::run::DrillResult;

/// Failed periods per probe on the page; `result.json` has more.
const SHOWN_PERIODS_MAX: usize = 5;

pub fn sections(result: &DrillResult, out: &mut String) {
    let header = [
        "probe",
        "result",
        "type",
        "passed before",
        "during",
        "after",
        "first failures",
    ];
    table("Probes", &header, result.probes.iter().map(probe_row), out);
    let header = ["alert", "result", "fired", "resolved", "details"];
    table("Expected alerts", &header, result.alerts.iter().map(alert_row), out);
    table(
        "Requests",
        &RequestResults::HEADER,
        result.requests.iter().map(RequestResults::row),
        out,
    );
    table(
        "Jobs",
        &JobResults::HEADER,
        result.jobs.iter().map(JobResults::row),
        out,
    );
}

fn probe_row(probe: &ProbeRecord) -> Vec<String> {
    let periods = probe.failed_periods.iter().take(SHOWN_PERIODS_MAX).map(|period| {
        format!(
            "{} to {}: {}",
            format_duration(period.from_us),
            format_duration(period.to_us),
            period.reason
        )
    });
    let status = match probe.result() {
        Some(result) => label(result.holds),
        None => probe.warning().map_or("passed", |_| "warning"),
    };
    vec![
        probe.name.clone(),
        status.into(),
        probe.kind.clone(),
        probe.before.to_string(),
        probe.during.to_string(),
        probe.after.to_string(),
        periods.collect::<Vec<_>>().join("; "),
    ]
}

fn alert_row(alert: &AlertRecord) -> Vec<String> {
    let time = |us: Option<u64>| us.map_or("–".into(), format_duration);
    vec![
        alert.name.clone(),
        label(alert.holds).into(),
        time(alert.fired_us),
        time(alert.resolved_us),
        alert.detail.clone(),
    ]
}

fn label(status: InvariantStatus) -> &'static str {
    match status {
        InvariantStatus::Yes => "passed",
        InvariantStatus::No => "failed",
        InvariantStatus::NotJudged => "not checked",
    }
}

/// Renders plain-text rows, or nothing if there are none.
fn table(title: &str, header: &[&str], rows: impl ExactSizeIterator<Item = Vec<String>>, out: &mut String) {
    if rows.len() == 0 {
        return;
    }
    let header = header.join("</th><th>");
    let _ = write!(
        out,
        "<h2>{title}</h2><div class=\"scroll\"><table><thead><tr><th>{header}</th></tr></thead><tbody>"
    );
    for row in rows {
        out.push_str("<tr>");
        for (column, cell) in row.iter().enumerate() {
            let class = match (column, cell.as_str()) {
                (1, "passed") => "ok",
                (1, "failed") => "no",
                _ if column == 0 || column == row.len() - 1 => "wide",
                _ => "fixed",
            };
            let _ = write!(out, "<td class=\"{class}\">{}</td>", escape(cell));
        }
        out.push_str("</tr>");
    }
    out.push_str("</tbody></table></div>\n");
}
