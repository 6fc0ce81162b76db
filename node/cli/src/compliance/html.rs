//! Renders the report as one self-contained page.

use super::ComplianceReport;

pub(super) fn render(report: &ComplianceReport) -> String {
    let escape = |text: &str| text.replace('&', "&amp;").replace('<', "&lt;");
    let mut rows = String::new();
    for control in &report.controls {
        let evidence = control
            .evidence
            .iter()
            .map(|it| format!("<li><b class={0}>{0}</b> {1}", it.status.name(), escape(&it.detail)));
        rows += &format!(
            "<tr><th scope=row>{}<p>{}</p><td><b class={status}>{status}</b><td><ul>{}</ul>\n",
            control.id,
            escape(&control.requirement),
            evidence.collect::<String>(),
            status = control.status.name()
        );
    }
    format!(
        include_str!("report.html"),
        cluster = escape(report.cluster.as_deref().unwrap_or("unknown cluster")),
        at = report.generated_at,
        period = report.period,
        totals = report.totals(),
        rows = rows
    )
}
