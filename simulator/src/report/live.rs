//! Live status of a running fleet, as text for terminals and logs.

use node_formats::numbers::{format_duration, grouped, millis, rate, LatencyPercentiles};

use crate::drive::stats::LoadStats;
use crate::run::RunProgress;
use crate::scenario::LoopMode;

/// A message that has waited for longer than this is displayed as overdue, in µs.
const OVERDUE_US: u64 = 1_000_000;

/// A one-line status for non-interactive output.
pub fn line(view: &RunProgress<'_>) -> String {
    let seconds = view.trailing_us as f64 / 1e6;
    let latency = due_latency(view, view.trailing);
    let mut text = format!(
        "{:>7}  {}  {} connected  {}/s sent  {}/s acked",
        format_duration(view.elapsed_us),
        view.phase,
        view.states.connected,
        rate(view.trailing.counts.sent as f64 / seconds),
        rate(view.trailing.counts.acked as f64 / seconds),
    );
    if latency.count > 0 {
        text += &format!("  p50 {}  p99 {}", millis(latency.p50), millis(latency.p99));
    }
    if view.loop_mode == LoopMode::Closed {
        text += "  (closed loop)";
    }
    for (name, count) in [
        ("overdue", view.states.backlog.telemetry.older_than(OVERDUE_US)),
        ("failed requests", failed_requests(view)),
        ("refused", view.total.counts.refused),
        ("lost connections", view.total.counts.lost),
        ("failed connects", view.total.counts.connects_failed),
        ("failed TLS handshakes", view.total.counts.tls_failed),
        ("dropped", view.total.counts.dropped),
    ] {
        if count > 0 {
            text += &format!("  {} {name}", grouped(count));
        }
    }
    if let Some(lag) = view.consumers.iter().map(|consumer| consumer.counts.pending).max() {
        text += &format!("  consumer lag {}", grouped(lag));
    }
    text
}

/// The terminal dashboard: at most `width` columns, and a fixed number of lines apart from errors and notes.
pub fn screen(view: &RunProgress<'_>, width: usize) -> Vec<String> {
    let seconds = view.trailing_us as f64 / 1e6;
    let counts = &view.total.counts;
    let recent = &view.trailing.counts;
    let (now, all) = (due_latency(view, view.trailing), due_latency(view, view.total));
    let lag = LatencyPercentiles::from(&view.total.lag);
    let left = view.planned_us.saturating_sub(view.elapsed_us);
    let mode = match view.loop_mode {
        LoopMode::Open => "open loop",
        LoopMode::Closed => "CLOSED LOOP: hides stalls",
    };
    let states = &view.states;
    let mut lines = vec![
        format!("{}   {}   {mode}", view.name, view.phase),
        bar(
            view.elapsed_us,
            view.planned_us,
            width.saturating_sub(28).clamp(10, 60),
            left,
        ),
        String::new(),
        format!(
            "devices   {} of {} connected   {} connecting   {} backing off   {} offline   {} waiting",
            grouped(u64::from(states.connected)),
            grouped(u64::from(view.devices)),
            states.connecting,
            states.backing_off,
            states.offline,
            states.waiting
        ),
        format!(
            "rate      {:>10}/s sent   {:>10}/s acked   {} outstanding   {} overdue",
            rate(recent.sent as f64 / seconds),
            rate(recent.acked as f64 / seconds),
            grouped(states.outstanding),
            grouped(states.backlog.telemetry.older_than(OVERDUE_US))
        ),
        format!(
            "total     {:>10}   sent   {:>10}   acked   {} refused   {} dropped   {} resent",
            grouped(counts.sent),
            grouped(counts.acked),
            grouped(counts.refused),
            grouped(counts.dropped),
            grouped(counts.resent)
        ),
        percentiles("latency", "now", &now),
        percentiles("", "all", &all),
        format!(
            "send lag  p99 {}   max {}{}",
            millis(lag.p99),
            millis(lag.max),
            if super::is_bottleneck(&lag, &all) {
                "   THE GENERATOR IS THE BOTTLENECK"
            } else {
                ""
            }
        ),
        format!(
            "twins     {} reports acked   {} reads   {} desired seen   {} calls   {} messages   {} failed",
            grouped(counts.reports_acked),
            grouped(counts.twin_reads),
            grouped(counts.desired_seen),
            grouped(counts.method_calls),
            grouped(counts.messages),
            grouped(failed_requests(view))
        ),
    ];
    lines.extend(counts.received_summary().map(|text| format!("received  {text}")));
    lines.extend(view.consumers.iter().map(|it| format!("consumer  {}: {it}", it.name)));
    let mut errors: Vec<(&String, &u64)> = view.total.errors.iter().collect();
    errors.sort_by(|a, b| b.1.cmp(a.1));
    for (kind, count) in errors.iter().take(5) {
        lines.push(format!("error     {:>10} × {kind}", grouped(**count)));
    }
    for note in view.notes.iter().rev().take(3).rev() {
        lines.push(format!("note      {:>9}  {}", format_duration(note.at_us), note.text));
    }
    for line in &mut lines {
        if line.chars().count() > width {
            *line = line.chars().take(width.saturating_sub(1)).chain(['…']).collect();
        }
    }
    lines
}

/// Latency including the messages that are still waiting, so that a stall is visible while it lasts.
fn due_latency(view: &RunProgress<'_>, stats: &LoadStats) -> LatencyPercentiles {
    (&view.states.backlog.telemetry.merged_with(&stats.latency)).into()
}

fn failed_requests(view: &RunProgress<'_>) -> u64 {
    view.total
        .requests
        .0
        .values()
        .map(|tally| tally.outcomes.failed())
        .sum()
}

fn percentiles(title: &str, when: &str, latency: &LatencyPercentiles) -> String {
    if latency.count == 0 {
        return format!("{title:<9} {when}: nothing acknowledged");
    }
    format!(
        "{title:<9} {when}   p50 {:>9}   p90 {:>9}   p99 {:>9}   p99.9 {:>9}   max {:>9}",
        millis(latency.p50),
        millis(latency.p90),
        millis(latency.p99),
        millis(latency.p999),
        millis(latency.max)
    )
}

fn bar(done_us: u64, all_us: u64, width: usize, left_us: u64) -> String {
    let part = (done_us as f64 / all_us.max(1) as f64).min(1.0);
    let full = (part * width as f64) as usize;
    format!(
        "{}{} {:>3.0} %   {} left",
        "█".repeat(full),
        "░".repeat(width - full),
        part * 100.0,
        format_duration(left_us)
    )
}
