//! The report's time series charts: throughput, latency, device states, connections and errors.

use std::collections::BTreeMap;

use node_formats::charts::{chart, heat_map, Chart, ChartBand, ChartLine, HeatMap};
use node_formats::numbers::{millis, rate};

use crate::drive::stats::LoadStats;
use crate::leak_detection::NodeSample;
use crate::report::{ReportSeries, SimulatorReport};
use crate::run::window::StatsWindow;

/// Maximum number of chart columns. Additional windows are merged.
const COLUMNS: usize = 240;

/// Start time, end time, the statistics of that range, and its last window.
type ChartColumn<'a> = (u64, u64, LoadStats, &'a StatsWindow);

/// Merges windows until they fit in a chart.
fn downsample(windows: &[StatsWindow]) -> Vec<ChartColumn<'_>> {
    let size = windows.len().div_ceil(COLUMNS).max(1);
    let add = |chunk: &'_ [StatsWindow]| {
        let mut tally = LoadStats::default();
        chunk.iter().for_each(|window| window.add_to(&mut tally));
        (chunk[0].from_us, chunk[chunk.len() - 1].to_us, tally)
    };
    let chunks = windows.chunks(size);
    chunks
        .map(|chunk| {
            let (from, to, tally) = add(chunk);
            (from, to, tally, &chunk[chunk.len() - 1])
        })
        .collect()
}

pub fn charts(report: &SimulatorReport, series: &ReportSeries, out: &mut String) {
    let end_us = report.run.ended_us.unwrap_or(report.run.planned_us).max(1);
    let columns = downsample(&series.windows);
    if columns.is_empty() {
        out.push_str("<p class=\"notice\">No time series data was recorded.</p>");
        return;
    }
    let bands = bands(report, series);
    let marks: Vec<(u64, String)> = report
        .run
        .notes
        .iter()
        .map(|note| (note.at_us, note.text.clone()))
        .collect();
    let line = |name: &str, class, fill, value: &dyn Fn(&ChartColumn<'_>) -> Option<f64>| ChartLine {
        name: name.to_owned(),
        class,
        fill,
        points: columns
            .iter()
            .map(|column| ((column.0 + column.1) / 2, value(column)))
            .collect(),
    };
    let per_second =
        |count: u64, column: &ChartColumn<'_>| Some(count as f64 / ((column.1 - column.0).max(1) as f64 / 1e6));
    let quantile = |quantile: f64| {
        move |column: &ChartColumn<'_>| {
            let mut latency = column.3.states.backlog.telemetry.merged_with(&column.2.latency);
            latency
                .add(&column.2.waited)
                .expect("all histograms have the same bounds");
            (!latency.is_empty()).then(|| latency.value_at_quantile(quantile) as f64 / 1e3)
        }
    };
    let draw =
        |out: &mut String, title: &str, hint: &str, logarithmic, unit: fn(f64) -> String, lines: Vec<ChartLine>| {
            out.push_str(&chart(&Chart {
                title,
                hint,
                end_us,
                lines,
                bands: &bands,
                marks: &marks,
                logarithmic,
                unit,
            }));
        };
    let unserved = |value: &dyn Fn(u64, u64) -> f64| {
        let bucket_us = end_us as f64 / series.unserved.len().max(1) as f64;
        let point = |(at, count): (usize, &u64)| {
            let middle_us = ((at as f64 + 0.5) * bucket_us) as u64;
            (middle_us, (*count > 0).then(|| value(middle_us, *count)))
        };
        ChartLine {
            name: "never served, by due time".into(),
            class: "c4",
            fill: false,
            points: if series.unserved.iter().any(|count| *count > 0) {
                series.unserved.iter().enumerate().map(point).collect()
            } else {
                Vec::new()
            },
        }
    };
    let buckets_per_second = series.unserved.len() as f64 / (end_us as f64 / 1e6);
    draw(
        out,
        "Throughput",
        "messages per second; shading marks the phases",
        false,
        rate,
        vec![
            unserved(&|_, count| count as f64 * buckets_per_second),
            line("acknowledged", "c1", true, &|c| per_second(c.2.counts.acked, c)),
            line("sent", "c2", false, &|c| per_second(c.2.counts.sent, c)),
            line("refused", "bad", false, &|c| per_second(c.2.counts.refused, c)),
            line("dropped by devices", "c5", false, &|c| {
                per_second(c.2.counts.dropped, c)
            }),
        ],
    );
    draw(
        out,
        "Latency",
        "from the intended send time; a message that is still waiting counts with its age",
        true,
        millis,
        vec![
            unserved(&|at_us, _| end_us.saturating_sub(at_us) as f64 / 1e3),
            line("max", "soft", false, &quantile(1.0)),
            line("p99.9", "c3", false, &quantile(0.999)),
            line("p99", "bad", false, &quantile(0.99)),
            line("p90", "c2", false, &quantile(0.9)),
            line("p50", "c1", false, &quantile(0.5)),
        ],
    );
    out.push_str(&heat_map(&HeatMap {
        title: "Latency distribution",
        hint: "each column is a time interval, each cell a latency range",
        end_us,
        columns: columns
            .iter()
            .map(|column| {
                let pairs = column.2.latency.iter_recorded();
                let pairs = pairs.map(|step| (step.value_iterated_to() as f64 / 1e3, step.count_at_value()));
                (column.0, column.1, pairs.collect())
            })
            .collect(),
        unit: millis,
    }));
    draw(
        out,
        "Devices",
        "by connection state",
        false,
        rate,
        vec![
            line("connected", "c1", true, &|c| Some(f64::from(c.3.states.connected))),
            line("backing off", "bad", false, &|c| {
                Some(f64::from(c.3.states.backing_off))
            }),
            line("connecting", "c2", false, &|c| Some(f64::from(c.3.states.connecting))),
            line("deliberately offline", "c5", false, &|c| {
                Some(f64::from(c.3.states.offline))
            }),
        ],
    );
    draw(
        out,
        "Connections",
        "per second",
        false,
        rate,
        vec![
            line("opened", "c1", false, &|c| per_second(c.2.counts.connects, c)),
            line("failed", "bad", false, &|c| per_second(c.2.counts.connects_failed, c)),
            line("lost", "c3", false, &|c| per_second(c.2.counts.lost, c)),
            line("closed deliberately", "c5", false, &|c| per_second(c.2.counts.left, c)),
        ],
    );
    if !report.errors.is_empty() {
        draw(
            out,
            "Errors",
            "per second, by kind",
            false,
            rate,
            errors(&columns, &report.errors),
        );
    }
    draw(
        out,
        "Load generator",
        "p99 send lag; must stay far below the latencies",
        true,
        millis,
        vec![line("send lag p99", "c4", false, &|c| {
            (!c.2.lag.is_empty()).then(|| c.2.lag.value_at_quantile(0.99) as f64 / 1e3)
        })],
    );
}

fn errors(columns: &[ChartColumn<'_>], all: &BTreeMap<String, u64>) -> Vec<ChartLine> {
    let mut kinds: Vec<(&String, &u64)> = all.iter().collect();
    kinds.sort_by(|a, b| b.1.cmp(a.1));
    let classes = ["bad", "c2", "c3", "c4", "c5", "c6"];
    let one = |((kind, _), class): ((&String, &u64), &'static str)| ChartLine {
        name: kind.clone(),
        class,
        fill: false,
        points: columns
            .iter()
            .map(|(from, to, tally, _)| {
                let count = tally.errors.get(kind).copied().unwrap_or(0);
                ((from + to) / 2, Some(count as f64 / ((to - from).max(1) as f64 / 1e6)))
            })
            .collect(),
    };
    kinds.into_iter().zip(classes).map(one).collect()
}

/// Returns the bands for phases, annotated faults, and periods in which a node did not respond.
pub fn bands(report: &SimulatorReport, series: &ReportSeries) -> Vec<ChartBand> {
    let phase = |(at, span): (usize, &crate::plan::curve::PhaseSpan)| ChartBand {
        from_us: span.start_us,
        to_us: span.end_us,
        class: if at % 2 == 0 { "b0" } else { "b1" },
        title: if span.title == span.kind {
            span.title.clone()
        } else {
            format!("{} ({})", span.title, span.kind)
        },
    };
    let mut bands: Vec<ChartBand> = report.run.phases.iter().enumerate().map(phase).collect();
    let faults = report.run.notes.iter().filter_map(|note| Some((note, note.until_us?)));
    bands.extend(faults.map(|(note, until)| ChartBand {
        from_us: note.at_us,
        to_us: until,
        class: "fault",
        title: note.text.clone(),
    }));
    bands.extend(unresponsive_bands(&series.nodes));
    bands
}

/// Returns a band from the first failed scrape to the next successful one. Single failures are ignored.
fn unresponsive_bands(samples: &[NodeSample]) -> Vec<ChartBand> {
    let mut nodes: BTreeMap<u64, Vec<&NodeSample>> = BTreeMap::new();
    for sample in samples {
        nodes.entry(sample.node).or_default().push(sample);
    }
    let mut bands = Vec::new();
    for (node, samples) in nodes {
        let mut rest = &samples[..];
        while let Some(from) = rest.iter().position(|sample| !sample.up) {
            let failed_count = rest[from..].iter().take_while(|sample| !sample.up).count();
            let recovered = rest.get(from + failed_count).or(rest.last());
            if failed_count > 1 {
                bands.push(ChartBand {
                    from_us: rest[from].at_us,
                    to_us: recovered.map_or(0, |sample| sample.at_us),
                    class: "fault",
                    title: format!("node {node} is not responding"),
                });
            }
            rest = &rest[from + failed_count..];
        }
    }
    bands
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unresponsive_node_is_shown_as_a_fault() {
        let sample = |at: usize, node, up| NodeSample {
            at_us: at as u64,
            node,
            up,
            ..Default::default()
        };
        let ranges = |marks: &str| {
            let second = marks.bytes().enumerate().map(|(at, mark)| sample(at, 2, mark == b'+'));
            let first = (0..marks.len()).map(|at| sample(at, 1, true));
            let bands = unresponsive_bands(&first.chain(second).collect::<Vec<_>>());
            assert!(bands.iter().all(|band| band.title == "node 2 is not responding"));
            bands.iter().map(|band| (band.from_us, band.to_us)).collect::<Vec<_>>()
        };
        assert_eq!(ranges("++++"), []);
        assert_eq!(ranges("+---++-+--"), [(1, 4), (8, 9)]);
        assert_eq!(ranges("--+"), [(0, 2)]);
    }
}
