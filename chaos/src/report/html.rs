//! `report.html`: one file without anything from elsewhere, that tells the drill's story to
//! somebody who was not there.

use std::fmt::Write;

use simulator::report::charts::{chart, Chart, ChartBand, ChartLine};
use simulator::report::junit::escape;
use simulator::report::numbers::{format_duration, grouped, millis, rate};
use simulator::report::page::STYLE;
use simulator::run::window::StatsWindow;

use super::ShardTimeline;
use crate::check::{InvariantResult, InvariantStatus, InvariantViolation, TrafficBucket, BUCKET_US};
use crate::drill::FaultImpact;
use crate::run::{DrillResult, DrillVerdict, FaultRecord, PhaseRecord};

const DRILL_STYLE: &str = ".strip{position:relative;margin:0 .4rem 0 4.6rem}.strip svg{width:100%;height:auto;display:block}.strip .name{position:absolute;right:calc(100% + .5rem);font-size:.7rem;line-height:1;color:var(--soft);white-space:nowrap;transform:translateY(-10%)}.lane .name{right:auto;transform:translateY(-50%);color:inherit}.fixed{white-space:nowrap}.lane rect.fault{fill:var(--bad);opacity:.75}.lane rect.phase{fill:var(--soft);opacity:.12}.a0{fill:var(--rule)}.a1{fill:var(--bad)}.a2{fill:#e08a3c}.a3{fill:#d9c64a}.a4{fill:var(--good);opacity:.75}code{font-size:.9em;overflow-wrap:anywhere}.fixed code{overflow-wrap:normal}.wide,td:last-child{min-width:12rem}details summary{margin:.6rem 0;cursor:pointer;color:var(--soft)}.story li{margin:.15rem 0}";
/// A shard whose slowest message took longer is not green. µs.
const LATE_US: u64 = 500_000;
/// Height of a fault's lane, px.
const FAULT_ROW_HEIGHT: usize = 16;
/// Breaches told on the page; result.json has more.
const SHOWN_VIOLATIONS_MAX: usize = 20;
/// Of those, what is seen without asking.
const EXPANDED_VIOLATIONS: usize = 4;

pub fn page(result: &DrillResult, timeline: &ShardTimeline, windows: &[StatsWindow]) -> String {
    let mut out = format!(
        "<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\"><meta name=\"viewport\" content=\"width=device-width, initial-scale=1\"><title>{} – drill report</title><style>{STYLE}{DRILL_STYLE}</style></head><body>\n",
        escape(&result.name)
    );
    banner(result, &mut out);
    tiles(result, timeline, &mut out);
    result.violated().for_each(|invariant| violations(invariant, &mut out));
    timeline_section(result, timeline, windows, &mut out);
    faults(result, &mut out);
    impact(result, &mut out);
    invariants(result, &mut out);
    out.push_str("<h2>What it was</h2><section class=\"notice\"><p>");
    out.push_str(&escape(&result.teaches));
    let _ = write!(
        out,
        "</p><p>Run it again: <code>{}</code></p></section>",
        escape(&result.rerun)
    );
    for note in &result.notes {
        let _ = write!(out, "<p class=\"notice\">{}</p>", escape(note));
    }
    out.push_str("<footer>Made by holdfast chaos. Figures come from the recorded history of every operation and from what each node said of its shards. <b>Unknown</b> outcomes may have happened or not, and are never counted as loss. Detection and election are measured by asking every node five times a second. The files beside this one hold the evidence.</footer></main></body></html>\n");
    out
}

fn banner(result: &DrillResult, out: &mut String) {
    let (class, label) = match result.verdict {
        DrillVerdict::Pass => ("pass", "Passed"),
        DrillVerdict::Violation => ("fail", "Violation"),
        DrillVerdict::HarnessFailure => ("none", "Harness failure"),
    };
    let reasons: String = result
        .reasons
        .iter()
        .map(|reason| format!("<li>{}</li>", escape(reason)))
        .collect();
    let disclaimer = match result.verdict {
        DrillVerdict::HarnessFailure => {
            "<p class=\"meta\">The bench broke. This says nothing about the product, in either direction.</p>"
        }
        _ => "",
    };
    let _ = write!(
        out,
        "<header class=\"{class}\"><div><p class=\"kicker\">Failure drill</p><h1>{}</h1><p>{}</p><p class=\"meta\">{} nodes · {} shards · {} devices · {} · seed {} · {}</p></div><div class=\"verdict\"><strong>{label}</strong><ul>{reasons}</ul>{disclaimer}</div></header>\n<main>\n",
        escape(&result.name),
        escape(&result.title),
        result.nodes.len(),
        result.shards,
        grouped(u64::from(result.devices)),
        escape(&format_utc(result.began_unix_us)),
        result.seed,
        escape(&result.version),
    );
}

fn format_utc(unix_us: u64) -> String {
    let timestamp = time::OffsetDateTime::from_unix_timestamp((unix_us / 1_000_000) as i64);
    timestamp.map_or(String::new(), |timestamp| {
        let (date, time) = (timestamp.date(), timestamp.time());
        format!("{date} {:02}:{:02} UTC", time.hour(), time.minute())
    })
}

fn tiles(result: &DrillResult, timeline: &ShardTimeline, out: &mut String) {
    use simulator::audit::AuditInvariant;
    let count = |fact| {
        result
            .findings
            .as_ref()
            .map_or("not audited".to_owned(), |found| grouped(found.count(fact)))
    };
    let installed = result
        .faults
        .iter()
        .filter(|fault| fault.outcome == "installed")
        .count();
    let worst = |of: fn(&crate::run::FaultMeasurement) -> Option<u64>| {
        let all = result.faults.iter().filter_map(|fault| of(fault.measured.as_ref()?));
        all.max().map_or("–".to_owned(), |us| millis(us as f64 / 1e3))
    };
    let tiles = [
        (
            "acknowledged",
            grouped(result.acknowledged),
            format!("of {} sent", grouped(result.sent)),
        ),
        (
            "lost",
            count(AuditInvariant::AckedSurvive),
            "acknowledged and not stored".into(),
        ),
        (
            "stored twice",
            count(AuditInvariant::StoredOnce),
            "under one message id".into(),
        ),
        (
            "faults",
            installed.to_string(),
            format!("{} skipped", result.faults.len() - installed),
        ),
        ("to detect", worst(|m| m.detect_us), "the slowest".into()),
        ("to elect", worst(|m| m.elect_us), "until every shard was led".into()),
        (
            "to recover",
            worst(|m| m.recover_us),
            "until every shard acknowledged".into(),
        ),
        (
            "to serve again",
            result
                .times
                .liveness_us
                .map_or("–".to_owned(), |us| millis(us as f64 / 1e3)),
            format!(
                "after a heal of {}; availability {}",
                millis(result.times.heal_us as f64 / 1e3),
                percent(overall_availability(timeline, evaluated_seconds(result)))
            ),
        ),
    ];
    out.push_str("<section class=\"tiles\">");
    for (name, value, note) in tiles {
        let bad = matches!(name, "lost" | "stored twice") && value != "0" && value != "not audited";
        let class = if bad { " bad" } else { "" };
        let _ = write!(
            out,
            "<div class=\"tile{class}\"><span>{name}</span><b>{}</b><small>{}</small></div>",
            escape(&value),
            escape(&note)
        );
    }
    out.push_str("</section>\n");
}

fn percent(fraction: Option<f64>) -> String {
    fraction.map_or("–".to_owned(), |fraction| format!("{:.2} %", fraction * 100.0))
}

/// Seconds that are judged: in the last ones devices leave, and wait for no answer.
fn evaluated_seconds(result: &DrillResult) -> usize {
    let audit = result.phases.iter().find(|phase| phase.name == "audit");
    audit.map_or(usize::MAX, |audit| {
        (audit.from_us / BUCKET_US).saturating_sub(1) as usize
    })
}

fn overall_availability(timeline: &ShardTimeline, seconds: usize) -> Option<f64> {
    let all = timeline
        .shards
        .values()
        .flat_map(|buckets| buckets.iter().take(seconds));
    let (intended, served) = all.fold((0u64, 0u64), |(i, s), b| {
        (i + u64::from(b.intended), s + u64::from(b.served))
    });
    (intended > 0).then(|| served as f64 / intended as f64)
}

fn bands(result: &DrillResult) -> Vec<ChartBand> {
    let phases = result.phases.iter().enumerate().map(|(at, phase)| ChartBand {
        from_us: phase.from_us,
        to_us: phase.to_us,
        class: if at % 2 == 0 { "b0" } else { "b1" },
        title: phase.name.clone(),
    });
    let faults = result
        .faults
        .iter()
        .filter(|fault| fault.outcome != "skipped")
        .map(|fault| ChartBand {
            from_us: fault.from_us,
            to_us: fault.to_us,
            class: "fault",
            title: describe(fault),
        });
    phases.chain(faults).collect()
}

fn describe(fault: &FaultRecord) -> String {
    let nodes: Vec<String> = fault.nodes.iter().map(u64::to_string).collect();
    match nodes.is_empty() {
        true => fault.id.clone(),
        false => format!("{} (node {})", fault.id, nodes.join(", ")),
    }
}

/// One time line: faults, throughput, latency, availability of every shard, on the same axis.
fn timeline_section(result: &DrillResult, timeline: &ShardTimeline, windows: &[StatsWindow], out: &mut String) {
    let end_us = result.phases.last().map_or(1, |phase: &PhaseRecord| phase.to_us).max(1);
    let bands = bands(result);
    out.push_str("<h2>What happened</h2>\n");
    fault_rows(result, end_us, out);
    let middle = |window: &StatsWindow| (window.from_us + window.to_us) / 2;
    let throughput = windows
        .iter()
        .map(|w| (middle(w), Some(w.counts.acked as f64 / w.seconds().max(0.001))));
    let connected = windows.iter().map(|w| (middle(w), Some(f64::from(w.states.connected))));
    out.push_str(&chart(&Chart {
        title: "Throughput",
        hint: "acknowledged messages a second, and connected devices",
        end_us,
        lines: vec![
            ChartLine {
                name: "acknowledged a second".into(),
                class: "c1",
                points: throughput.collect(),
                fill: true,
            },
            ChartLine {
                name: "devices connected".into(),
                class: "c3",
                points: connected.collect(),
                fill: false,
            },
        ],
        bands: &bands,
        marks: &[],
        logarithmic: false,
        unit: rate,
    }));
    let quantile = |window: &StatsWindow, q: f64| {
        let histogram = window.latency.histogram();
        (!histogram.is_empty()).then(|| histogram.value_at_quantile(q) as f64 / 1e3)
    };
    let latency = |q: f64| {
        windows
            .iter()
            .map(move |w| (middle(w), quantile(w, q)))
            .collect::<Vec<_>>()
    };
    out.push_str(&chart(&Chart {
        title: "Latency",
        hint: "of acknowledged messages, from their intended time",
        end_us,
        lines: vec![
            ChartLine {
                name: "p50".into(),
                class: "c2",
                points: latency(0.5),
                fill: false,
            },
            ChartLine {
                name: "p99".into(),
                class: "c4",
                points: latency(0.99),
                fill: false,
            },
        ],
        bands: &bands,
        marks: &[],
        logarithmic: true,
        unit: millis,
    }));
    availability(timeline, end_us, evaluated_seconds(result), out);
}

/// A lane per fault, below each other.
fn fault_rows(result: &DrillResult, end_us: u64, out: &mut String) {
    let x = |at: u64| at as f64 / end_us as f64 * 1_000.0;
    let active: Vec<&FaultRecord> = result
        .faults
        .iter()
        .filter(|fault| fault.outcome != "skipped")
        .collect();
    let height = active.len().max(1) * FAULT_ROW_HEIGHT;
    out.push_str("<figure class=\"chart\"><figcaption><b>Faults</b> <span class=\"hint\">when each was active; grey are the phases</span></figcaption><div class=\"strip lane\">");
    for (at, fault) in active.iter().enumerate() {
        let (left, right) = (x(fault.from_us) / 10.0, 100.0 - x(fault.to_us) / 10.0);
        // Beside its bar, where there is room.
        let side = match right > left {
            true => format!("left:calc({:.2}% + .4rem)", 100.0 - right),
            false => format!("right:calc({:.2}% + .4rem)", 100.0 - left),
        };
        let top = (at as f64 + 0.5) / active.len() as f64 * 100.0;
        let _ = write!(
            out,
            "<span class=\"name\" style=\"top:{top:.1}%;{side}\">{}</span>",
            escape(&describe(fault))
        );
    }
    let _ = write!(
        out,
        "<svg viewBox=\"0 0 1000 {height}\" preserveAspectRatio=\"none\" style=\"height:{height}px\">"
    );
    for phase in result.phases.iter().skip(1).step_by(2) {
        let _ = write!(
            out,
            "<rect class=\"phase\" x=\"{:.1}\" y=\"0\" width=\"{:.1}\" height=\"{height}\"><title>{}</title></rect>",
            x(phase.from_us),
            x(phase.to_us) - x(phase.from_us),
            escape(&phase.name)
        );
    }
    for (at, fault) in active.iter().enumerate() {
        let _ = write!(
            out,
            "<rect class=\"fault\" x=\"{:.1}\" y=\"{}\" width=\"{:.1}\" height=\"{}\"><title>{}: {}</title></rect>",
            x(fault.from_us),
            at * FAULT_ROW_HEIGHT + 2,
            (x(fault.to_us) - x(fault.from_us)).max(2.0),
            FAULT_ROW_HEIGHT - 4,
            escape(&describe(fault)),
            escape(&fault.why)
        );
    }
    out.push_str("</svg></div></figure>\n");
}

/// A row per shard, a cell per second.
fn availability(timeline: &ShardTimeline, end_us: u64, seconds: usize, out: &mut String) {
    const ROW: usize = 10;
    let columns = (end_us / 1_000_000 + 1) as usize;
    let (cell_width, height) = (1_000.0 / columns as f64, timeline.shards.len().max(1) * ROW);
    out.push_str("<figure class=\"chart\"><figcaption><b>Availability of every shard</b> <span class=\"hint\">share of the messages intended in each second that were acknowledged within two</span></figcaption><div class=\"strip\">");
    for (row, shard) in timeline.shards.keys().enumerate() {
        let top = row as f64 / timeline.shards.len() as f64 * 100.0;
        let _ = write!(out, "<span class=\"name\" style=\"top:{top:.2}%\">shard {shard}</span>");
    }
    let _ = write!(
        out,
        "<svg viewBox=\"0 0 1000 {height}\" preserveAspectRatio=\"none\" style=\"height:{height}px\">"
    );
    for (row, (shard, buckets)) in timeline.shards.iter().enumerate() {
        for (at, bucket) in buckets.iter().enumerate().take(columns.min(seconds)) {
            if bucket.intended == 0 {
                continue;
            }
            let _ = write!(
                out,
                "<rect class=\"{}\" x=\"{:.2}\" y=\"{}\" width=\"{:.2}\" height=\"{}\"><title>shard {shard}, {at} s: {} of {} served, worst {}</title></rect>",
                class(bucket),
                at as f64 * cell_width,
                row * ROW,
                cell_width,
                ROW - 1,
                bucket.served,
                bucket.intended,
                millis(bucket.worst_us as f64 / 1e3)
            );
        }
    }
    out.push_str("</svg></div><div class=\"legend\"><span>green: all served within half a second</span><span>yellow: most, or later</span><span>orange: some</span><span>red: none</span></div></figure>\n");
}

fn class(bucket: &TrafficBucket) -> &'static str {
    match f64::from(bucket.served) / f64::from(bucket.intended.max(1)) {
        fraction if fraction >= 0.999 && bucket.worst_us < LATE_US => "a4",
        fraction if fraction >= 0.5 => "a3",
        fraction if fraction > 0.0 => "a2",
        _ => "a1",
    }
}

fn span(us: Option<u64>) -> String {
    us.map_or("–".to_owned(), |us| millis(us as f64 / 1e3))
}

/// Who was meant, and who that was.
fn target_label(fault: &FaultRecord) -> String {
    let nodes: Vec<String> = fault.nodes.iter().map(u64::to_string).collect();
    match (fault.on.split_once(':'), nodes.is_empty()) {
        (Some(("node", _)), _) | (_, true) => fault.on.clone(),
        _ => format!("{} → {}", fault.on, nodes.join(", ")),
    }
}

fn faults(result: &DrillResult, out: &mut String) {
    out.push_str("<h2>Faults</h2><div class=\"scroll\"><table><thead><tr><th>fault</th><th>on</th><th>by</th><th>from</th><th>for</th><th>outcome</th><th>detect</th><th>elect</th><th>recover</th><th>what was done</th></tr></thead><tbody>");
    for fault in &result.faults {
        let measured = fault.measured.clone().unwrap_or_default();
        let class = if fault.outcome == "installed" { "ok" } else { "soft" };
        let _ = write!(
            out,
            "<tr><td class=\"fixed\">{}</td><td class=\"fixed\">{}</td><td>{}</td><td class=\"fixed\">{}</td><td class=\"fixed\">{}</td><td class=\"{class}\">{}</td><td class=\"fixed\">{}</td><td class=\"fixed\">{}</td><td class=\"fixed\">{}</td><td>{}{}</td></tr>",
            escape(&fault.id),
            escape(&target_label(fault)),
            escape(&fault.mechanism),
            format_duration(fault.from_us),
            format_duration(fault.to_us.saturating_sub(fault.from_us)),
            escape(&fault.outcome),
            span(measured.detect_us),
            span(measured.elect_us),
            span(measured.recover_us),
            escape(&fault.why),
            fault.problem.as_ref().map_or(String::new(), |reason| format!(" <span class=\"no\">not undone: {}</span>", escape(reason))),
        );
    }
    out.push_str("</tbody></table></div>\n");
}

fn impact(result: &DrillResult, out: &mut String) {
    out.push_str("<h2>Predicted and measured</h2><div class=\"scroll\"><table><thead><tr><th>fault</th><th>shards that lose their leader</th><th>devices that reconnect</th><th>a majority goes on</th></tr></thead><tbody>");
    let yes = |is: bool| if is { "yes" } else { "no" };
    let mut row = |name: &str, predicted: &FaultImpact, measured: &FaultImpact, quorum_label: &str| {
        let _ = write!(
            out,
            "<tr><td class=\"fixed\">{}</td><td>{} → {}</td><td>{} → {}</td><td>{} → {}</td></tr>",
            escape(name),
            predicted.shards_leaderless,
            measured.shards_leaderless,
            predicted.devices_reconnect,
            measured.devices_reconnect,
            yes(predicted.majority_survives),
            quorum_label
        );
    };
    for fault in &result.faults {
        if let Some(measured) = &fault.measured {
            let quorum_label = match measured.is_majority_seen {
                true => yes(measured.impact.majority_survives),
                false => "–",
            };
            row(&fault.id, &fault.predicted, &measured.impact, quorum_label);
        }
    }
    let worst = &result.impacts.measured;
    row(
        "the worst of all",
        &result.impacts.predicted,
        worst,
        yes(worst.majority_survives),
    );
    out.push_str("</tbody></table></div>\n");
    let score = result.impacts.score.map_or("nothing to score".to_owned(), |score| {
        format!(
            "{:.0} % of the figures were predicted rightly (within a quarter, or two)",
            score * 100.0
        )
    });
    let _ = write!(out, "<p class=\"hint\">Left of the arrow what was predicted from who led and voted at that moment, right of it what was seen. {}. Expected by whoever wrote the drill: {}</p>", escape(&score), escape(&result.impacts.expected));
}

fn invariants(result: &DrillResult, out: &mut String) {
    out.push_str("<h2>What had to hold</h2><div class=\"scroll\"><table><thead><tr><th>invariant</th><th></th><th>says</th><th>judged from</th></tr></thead><tbody>");
    for invariant in &result.rulings {
        let (class, label) = match invariant.holds {
            InvariantStatus::Yes => ("ok", "holds".to_owned()),
            InvariantStatus::No => ("no", format!("broken {} times", invariant.count)),
            InvariantStatus::NotJudged => ("soft", "not judged".to_owned()),
        };
        let _ = write!(
            out,
            "<tr><td class=\"fixed\"><code>{}</code></td><td class=\"fixed {class}\">{label}</td><td class=\"wide\">{}</td><td>{}</td></tr>",
            escape(&invariant.invariant),
            escape(&invariant.sentence),
            escape(&invariant.evidence)
        );
    }
    out.push_str("</tbody></table></div>\n");
}

/// The first ones at a glance, and others for who asks.
fn violations(invariant: &InvariantResult, out: &mut String) {
    let listed = &invariant.breaches[..invariant.breaches.len().min(SHOWN_VIOLATIONS_MAX)];
    let (first, more) = listed.split_at(listed.len().min(EXPANDED_VIOLATIONS));
    let _ = writeln!(out, "<h2>Broken: {}</h2>", escape(&invariant.invariant));
    violation_rows(first, out);
    if !more.is_empty() {
        let (shown, count) = (listed.len(), invariant.count);
        let _ = write!(
            out,
            "<details><summary>{} more of {count}{}</summary>",
            more.len(),
            match count > shown as u64 {
                true => "; result.json has others",
                false => "",
            }
        );
        violation_rows(more, out);
        out.push_str("</details>\n");
    }
}

fn violation_rows(violations: &[InvariantViolation], out: &mut String) {
    out.push_str("<div class=\"scroll\"><table><thead><tr><th>at</th><th>what</th><th>receipt</th><th>active then</th><th>look at</th></tr></thead><tbody>");
    for violation in violations {
        let _ = write!(
            out,
            "<tr><td class=\"fixed\">{}</td><td class=\"wide\">{}</td><td class=\"fixed\">{}</td><td class=\"wide\">{}</td><td><code>{}</code></td></tr>",
            if violation.at_us > 0 {
                format_duration(violation.at_us)
            } else {
                String::new()
            },
            escape(&violation.what),
            escape(violation.receipt.as_deref().unwrap_or("")),
            escape(violation.during.as_deref().unwrap_or("")),
            escape(&violation.file)
        );
    }
    out.push_str("</tbody></table></div>\n");
}
