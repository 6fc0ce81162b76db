//! Renders the `report.html` of a capacity search: the result, throughput and latency by load, and every step.

use std::fmt::Write;

use node_formats::charts::{chart_with_axis, Chart, ChartLine};
use node_formats::html::{escape, table, write_tiles};
use node_formats::numbers::{grouped, millis, rate};

use super::{measured, verdict_label, warning_boxes};
use crate::capacity::{CapacityDimension, CapacityReport, CapacityStep, CapacityStepOutcome};
use crate::report::page::{foot, head};

/// A chart's horizontal axis is an integer, so loads are given in thousandths.
const AXIS_SCALE: f64 = 1e3;

impl CapacityReport {
    /// A self-contained page that links to the report of each step.
    pub fn to_html(&self) -> String {
        let mut out = head(&self.name);
        self.banner(&mut out);
        self.tiles(&mut out);
        if let Some(found) = &self.bottleneck {
            let text = format!("Bottleneck: {}: {}", found.resource.title(), found.evidence);
            warning_boxes(&[text], &mut out);
        }
        warning_boxes(&self.warnings, &mut out);
        self.charts(&mut out);
        let header = [
            "step",
            "devices",
            "offered",
            "acknowledged",
            "p50",
            "p99",
            "result",
            "reasons",
        ];
        table(
            "Steps",
            &header,
            self.steps.iter().enumerate().map(row).collect(),
            &mut out,
        );
        out + foot()
    }

    /// The quantity that the search raises.
    fn load(&self, step: &CapacityStep) -> f64 {
        match self.grow {
            CapacityDimension::Rate => step.offered_per_second,
            CapacityDimension::Devices => f64::from(step.devices),
        }
    }

    fn unit(&self) -> &'static str {
        match self.grow {
            CapacityDimension::Rate => "messages per second",
            CapacityDimension::Devices => "devices",
        }
    }

    fn banner(&self, out: &mut String) {
        let (class, word) = verdict_label(self.verdict);
        let _ = write!(
            out,
            "<header class=\"{class}\"><div><p class=\"kicker\">Capacity search</p><h1>{}</h1><p class=\"meta\">The \
             search varied the number of {}.</p></div><div class=\"verdict\"><strong>{word}</strong><ul><li>{}</li>\
             </ul></div></header>\n<main>\n",
            escape(&self.name),
            self.unit(),
            escape(&self.reason),
        );
    }

    fn tiles(&self, out: &mut String) {
        let of = |step: &Option<CapacityStep>, value: &dyn Fn(&CapacityStep) -> String| {
            step.as_ref().map_or_else(|| "not found".to_owned(), value)
        };
        let bound = if self.is_lower_bound { "≥ " } else { "" };
        let capacity = |step: &CapacityStep| match self.grow {
            CapacityDimension::Rate => format!("{bound}{}", rate(step.acked_per_second)),
            CapacityDimension::Devices => format!("{bound}{}", grouped(step.devices.into())),
        };
        let failed = |step: &CapacityStep| match self.grow {
            CapacityDimension::Rate => rate(step.offered_per_second),
            CapacityDimension::Devices => grouped(step.devices.into()),
        };
        let p99 = |step: &CapacityStep| measured(&step.latency_ms, step.latency_ms.p99);
        let tiles = [
            ("capacity", of(&self.capacity, &capacity), self.unit().into()),
            ("latency p99", of(&self.capacity, &p99), "at that load".into()),
            (
                "lowest failed load",
                of(&self.breaking_point, &failed),
                self.unit().into(),
            ),
        ];
        write_tiles(tiles, out);
    }

    fn charts(&self, out: &mut String) {
        let x = |step: &CapacityStep| (self.load(step) * AXIS_SCALE) as u64;
        // A step that could not start has no measurements.
        let mut steps: Vec<&CapacityStep> = self.steps.iter().filter(|step| step.offered_per_second > 0.0).collect();
        steps.sort_by_key(|step| x(step));
        let Some(highest) = steps.last() else { return };
        let line = |name: &str, class, value: fn(&CapacityStep) -> Option<f64>| ChartLine {
            name: name.into(),
            class,
            points: steps.iter().map(|step| (x(step), value(step))).collect(),
            fill: false,
        };
        let marks = Vec::from_iter(self.capacity.iter().map(|step| (x(step), "capacity".to_owned())));
        let mut draw = |title, logarithmic, unit: fn(f64) -> String, lines| {
            let chart = Chart {
                title,
                hint: &format!("by {}; the vertical line marks the capacity", self.unit()),
                end_us: x(highest),
                lines,
                bands: &[],
                marks: &marks,
                logarithmic,
                unit,
            };
            out.push_str(&chart_with_axis(&chart, |at| rate(at as f64 / AXIS_SCALE)));
        };
        let throughput = vec![
            line("offered per second", "c2", |step| Some(step.offered_per_second)),
            line("acknowledged per second", "c1", |step| Some(step.acked_per_second)),
        ];
        draw("Throughput", false, rate, throughput);
        let latency = vec![
            line("p99", "bad", |step| {
                (step.latency_ms.count > 0).then_some(step.latency_ms.p99)
            }),
            line("p50", "c1", |step| {
                (step.latency_ms.count > 0).then_some(step.latency_ms.p50)
            }),
        ];
        draw("Latency", true, millis, latency);
    }
}

fn row((at, step): (usize, &CapacityStep)) -> Vec<String> {
    let number = at + 1;
    let directory = step
        .directory
        .file_name()
        .filter(|_| step.directory.join("report.html").exists());
    let class = if step.outcome == CapacityStepOutcome::Passed {
        "ok"
    } else {
        "no"
    };
    vec![
        match directory {
            Some(name) => format!(
                "<a href=\"{}/report.html\">{number}</a>",
                escape(&name.to_string_lossy())
            ),
            None => number.to_string(),
        },
        grouped(step.devices.into()),
        format!("{}/s", rate(step.offered_per_second)),
        format!("{}/s", rate(step.acked_per_second)),
        measured(&step.latency_ms, step.latency_ms.p50),
        measured(&step.latency_ms, step.latency_ms.p99),
        format!("<span class=\"{class}\">{}</span>", step.outcome.label()),
        escape(&step.reasons.join("; ")),
    ]
}

#[cfg(test)]
mod tests {
    use crate::capacity::{CapacityBounds, CapacitySearch};

    use super::*;

    #[test]
    fn page_states_the_capacity_and_escapes_text() {
        let mut search = CapacitySearch::new(CapacityBounds {
            start_factor: 1.0,
            factor_max: 2.0,
            steps_max: 2,
            precision: 1.0,
        });
        (search.name, search.grow) = ("<script>".into(), CapacityDimension::Devices);
        for (devices, outcome) in [(700, CapacityStepOutcome::Passed), (1_400, CapacityStepOutcome::Failed)] {
            search.steps.push(CapacityStep {
                factor: f64::from(devices) / 700.0,
                devices,
                outcome,
                offered_per_second: 5.0,
                reasons: vec!["<script>".into()],
                ..Default::default()
            });
        }
        let page = search.report(None).to_html();
        assert!(
            page.contains(">700<") && page.contains(">1,400<") && page.contains("<svg"),
            "{page}"
        );
        assert!(!page.contains("<script>"), "{page}");
    }
}
