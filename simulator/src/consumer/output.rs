//! Renders the consumers' results for the HTML report and for Prometheus.

use std::fmt::Write;

use node_formats::charts::{chart, Chart, ChartLine};
use node_formats::html::{escape, table};
use node_formats::latency::HistogramPairs;
use node_formats::numbers::{grouped, millis};

use super::results::{ConsumerResults, ConsumerSample};

/// CSS classes for the lines of a chart.
pub const LINE_CLASSES: [&str; 6] = ["c1", "c2", "c3", "c4", "c5", "c6"];
const BUCKETS_MS: [u64; 16] = [
    1, 2, 5, 10, 25, 50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 30_000, 60_000, 300_000,
];

/// The name, help text and value of a metric.
type ConsumerMetric = (&'static str, &'static str, fn(&ConsumerResults) -> f64);

const METRICS: [ConsumerMetric; 8] = [
    ("received_total", "Distinct messages delivered.", |it| {
        it.counts.received as f64
    }),
    ("lost_total", "Acknowledged messages never delivered.", |it| {
        it.counts.lost as f64
    }),
    ("duplicates_total", "Repeated deliveries.", |it| {
        it.counts.duplicates as f64
    }),
    ("reordered_total", "Messages delivered out of order.", |it| {
        it.counts.reordered as f64
    }),
    ("unverified_total", "Messages that were not tracked.", |it| {
        it.counts.unverified as f64
    }),
    ("errors_total", "Failed connections and requests.", |it| {
        it.counts.errors as f64
    }),
    ("lag_messages", "Acknowledged messages not yet delivered.", |it| {
        it.counts.pending as f64
    }),
    ("lag_seconds", "Age of the oldest undelivered message.", |it| {
        it.oldest_pending_ms / 1e3
    }),
];

/// Appends a table and charts, unless there are no consumers.
pub fn html(consumers: &[ConsumerResults], out: &mut String) {
    let row = |it: &ConsumerResults| {
        let (counts, latency) = (&it.counts, &it.end_to_end_ms);
        let mut row = vec![escape(&it.name), format!("{} × {}", it.count, it.protocol.name())];
        row.extend(
            [
                counts.received,
                counts.lost,
                counts.duplicates,
                counts.reordered,
                counts.errors,
            ]
            .map(grouped),
        );
        row.extend([latency.p50, latency.p99, latency.max].map(|ms| {
            if counts.received > 0 {
                millis(ms)
            } else {
                "–".into()
            }
        }));
        row
    };
    let header = [
        "consumer",
        "clients",
        "received",
        "lost",
        "duplicates",
        "reordered",
        "errors",
        "end-to-end p50",
        "p99",
        "max",
    ];
    table("Consumers", &header, consumers.iter().map(row).collect(), out);
    let Some(end_us) = consumers.iter().filter_map(|it| Some(it.timeline.last()?.at_us)).max() else {
        return;
    };
    let mut draw = |title, hint, value: fn(&ConsumerSample) -> Option<f64>, unit: fn(f64) -> String| {
        let line = |(it, class): (&ConsumerResults, &'static str)| ChartLine {
            name: it.name.clone(),
            class,
            points: it.timeline.iter().map(|sample| (sample.at_us, value(sample))).collect(),
            fill: false,
        };
        let lines = consumers
            .iter()
            .zip(LINE_CLASSES.into_iter().cycle())
            .map(line)
            .collect();
        out.push_str(&chart(&Chart {
            title,
            hint,
            end_us,
            lines,
            bands: &[],
            marks: &[],
            logarithmic: false,
            unit,
        }));
    };
    draw(
        "End-to-end p99",
        "From the intended send time to the first delivery.",
        |it| it.p99_ms,
        millis,
    );
    draw(
        "Consumer lag",
        "Acknowledged messages that are not yet delivered.",
        |it| Some(it.pending as f64),
        node_formats::numbers::rate,
    );
}

/// Details of lost messages and failed cleanups.
pub fn warnings(consumer: &ConsumerResults) -> Vec<String> {
    let (name, mut warnings) = (&consumer.name, Vec::from_iter(consumer.cleanup_error.clone()));
    if consumer.counts.lost > 0 {
        warnings.push(format!(
            "the consumer {name} did not receive, for example: {}",
            consumer.lost_examples.join("; ")
        ));
        warnings.extend(
            consumer
                .last_error
                .iter()
                .map(|error| format!("last error of the consumer {name}: {error}")),
        );
    }
    warnings
}

/// Appends the metrics in the Prometheus text format. Valid consumer names need no escaping.
pub fn metrics(consumers: &[ConsumerResults], out: &mut String) {
    if consumers.is_empty() {
        return;
    }
    let label = |it: &ConsumerResults| format!("consumer=\"{}\"", it.name);
    for (name, help, value) in METRICS {
        let series = consumers.iter().map(|it| (label(it), value(it)));
        write_metric(&format!("holdfast_sim_consumer_{name}"), help, series, out);
    }
    let series = consumers.iter().map(|it| (label(it), &it.latency_us));
    write_histogram(
        "holdfast_sim_end_to_end_seconds",
        "Time from the intended send to the first delivery.",
        series,
        out,
    );
}

/// Appends a counter, if `name` ends in `_total`, or a gauge. Each series has its labels and its value.
pub fn write_metric(name: &str, help: &str, series: impl IntoIterator<Item = (String, f64)>, out: &mut String) {
    let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
    let _ = writeln!(out, "# HELP {name} {help}\n# TYPE {name} {kind}");
    for (labels, value) in series {
        let _ = if labels.is_empty() {
            writeln!(out, "{name} {value}")
        } else {
            writeln!(out, "{name}{{{labels}}} {value}")
        };
    }
}

fn write_histogram<'a>(
    name: &str,
    help: &str,
    series: impl Iterator<Item = (String, &'a HistogramPairs)>,
    out: &mut String,
) {
    let _ = writeln!(out, "# HELP {name} {help}\n# TYPE {name} histogram");
    for (labels, HistogramPairs(pairs)) in series {
        let up_to = |limit_us: u64| {
            pairs
                .iter()
                .filter(|(us, _)| *us <= limit_us)
                .map(|(_, count)| count)
                .sum::<u64>()
        };
        for ms in BUCKETS_MS {
            let _ = writeln!(
                out,
                "{name}_bucket{{{labels},le=\"{}\"}} {}",
                ms as f64 / 1e3,
                up_to(ms * 1_000)
            );
        }
        let sum = pairs
            .iter()
            .fold(0.0, |sum, (us, count)| sum + *us as f64 / 1e6 * *count as f64);
        let count = up_to(u64::MAX);
        let _ = writeln!(out, "{name}_bucket{{{labels},le=\"+Inf\"}} {count}");
        let _ = writeln!(out, "{name}_sum{{{labels}}} {sum}\n{name}_count{{{labels}}} {count}");
    }
}
