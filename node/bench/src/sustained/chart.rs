//! Draws the medians of the sustained section as an SVG bar chart. Bars are linear and scaled per workload.

use super::{WorkloadSamples, METRICS};
use crate::report::{number, SampleSummary};
use crate::systems::ComparedSystem;
use crate::BenchArgs;

const MARGIN: usize = 16;
const ROW: usize = 22;
const COLUMN: usize = 200;
const BAR_MAX: f64 = 125.0;
const BOLD: &str = r#" font-weight="bold""#;

pub fn render(args: &BenchArgs, workloads: &[(&str, WorkloadSamples)], is_development_build: bool) -> String {
    let mut title = format!(
        "MQTT QoS 1 for {} s: {} devices, {}-byte payloads. CPU and bytes are summed over all servers.",
        args.sustained_duration.as_secs(),
        number(args.devices.into()),
        args.payload
    );
    if is_development_build {
        title += " Holdfast was not fully optimized.";
    }
    let (mut body, mut y) = (text((MARGIN, ROW + 4), "", &title), ROW + 4);
    for (workload, samples) in workloads {
        y += 2 * ROW;
        let titles = [*workload, "An acknowledgement means"]
            .into_iter()
            .chain(METRICS.map(|(.., title)| title));
        body.extend(
            titles
                .enumerate()
                .map(|(column, title)| text((left(column), y), BOLD, title)),
        );
        for (system, values) in samples {
            y += ROW;
            body += &text((left(0), y), "", system.name());
            body += &text((left(1), y), "", system.durability());
            for (index, values) in values.iter().enumerate() {
                let largest = samples
                    .values()
                    .filter_map(|all| median(&all[index]))
                    .fold(1.0, f64::max);
                body += &match median(values) {
                    Some(value) => bar((left(2 + index), y), *system, value, largest),
                    None => text((left(2 + index), y), "", "failed"),
                };
            }
        }
    }
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {} {}\" font-family=\"sans-serif\" font-size=\"12\">\n\
         <title>{title}</title>\n<rect width=\"100%\" height=\"100%\" fill=\"white\"/>\n{body}</svg>\n",
        left(2 + METRICS.len()),
        y + ROW
    )
}

fn left(column: usize) -> usize {
    MARGIN + column * COLUMN
}

fn median(values: &[f64]) -> Option<f64> {
    SampleSummary::of(values).map(|summary| summary.median)
}

fn bar((x, y): (usize, usize), system: ComparedSystem, value: f64, largest: f64) -> String {
    let colour = match system {
        ComparedSystem::Holdfast => "#0f766e",
        ComparedSystem::Encryption | ComparedSystem::Archive => "#5eb5ab",
        _ => "#94a3b8",
    };
    let (width, top) = ((BAR_MAX * value / largest).ceil() as usize, y - 12);
    let label = text((x + width + 6, y), "", &number(value));
    format!("<rect x=\"{x}\" y=\"{top}\" width=\"{width}\" height=\"15\" fill=\"{colour}\"/>{label}")
}

fn text((x, y): (usize, usize), attributes: &str, content: &str) -> String {
    format!("<text x=\"{x}\" y=\"{y}\"{attributes}>{content}</text>\n")
}
