//! `holdfast device series`: aggregates numeric telemetry over time (average, minimum, maximum).

use clap::{Args, ValueEnum};
use node_api::series::{SeriesList, SeriesParams, SeriesView};
use serde_json::Value;

use super::{client, display_value, ClusterTarget};
use crate::csv;
use crate::failure::CliError;
use crate::output::{self, Format};

const COLUMNS: [&str; 9] = ["device", "value", "at", "count", "avg", "min", "max", "first", "last"];

#[derive(Clone, Copy, Debug, ValueEnum)]
enum SeriesFillArg {
    None,
    Previous,
    Linear,
}

#[derive(Args, Clone, Debug)]
#[command(
    after_help = "Examples:\n  holdfast device series lamp-1 --value body.t\n  holdfast device series pump-1 pump-2 \
         --value body.t,body.rpm --from -7d --step 1h --output csv"
)]
pub struct SeriesArgs {
    /// Device ids, up to 50
    #[arg(value_name = "ID", required = true)]
    ids: Vec<String>,
    /// Comma-separated paths of the numeric fields in the messages
    #[arg(long, value_name = "NAMES", default_value = "body")]
    value: String,
    /// Start time, absolute (2026-03-01T08:00:00Z) or relative (-7d)
    #[arg(long, value_name = "TIME", default_value = "-24h", allow_hyphen_values = true)]
    from: String,
    /// End time, exclusive [default: now]
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    to: Option<String>,
    /// Width of each time bucket, such as 5m
    #[arg(long, value_name = "DURATION", conflicts_with = "points")]
    step: Option<String>,
    /// Maximum number of points per series, 1 to 5000
    #[arg(long, default_value_t = 24, value_parser = clap::value_parser!(u32).range(1..=5000))]
    points: u32,
    /// How to fill buckets without data
    #[arg(long, value_enum, default_value = "none")]
    fill: SeriesFillArg,
    /// Only messages of this stream
    #[arg(long)]
    stream: Option<String>,
    /// Only values of this SenML base name or model component
    #[arg(long)]
    component: Option<String>,
    /// Timestamp source: stored, device, or a message field such as body.ts [default: stored]
    #[arg(long, value_name = "SOURCE")]
    time: Option<String>,
    /// With --time: read only messages stored at most this long after --to [default: all]
    #[arg(long = "max-lateness", alias = "late", value_name = "DURATION", requires = "time")]
    late: Option<String>,
    #[command(flatten)]
    target: ClusterTarget,
}

impl SeriesArgs {
    pub async fn run(self, format: Format) -> Result<(), CliError> {
        let fill = match self.fill {
            SeriesFillArg::None => "none",
            SeriesFillArg::Previous => "previous",
            SeriesFillArg::Linear => "linear",
        };
        let points = self.step.is_none().then(|| self.points.to_string());
        let params = SeriesParams {
            device: self.ids,
            value: Some(vec![self.value]),
            from: Some(self.from),
            to: self.to,
            step: self.step,
            points,
            fill: Some(fill.to_owned()),
            stream: self.stream,
            component: self.component,
            time: self.time,
            late: self.late,
            timeout_ms: None,
        };
        let response = client(&self.target)?.telemetry_series(params).await?;
        let rows = rows(&response.body);
        match format {
            Format::Json => output::json(&response.raw),
            Format::Csv => {
                output::text(&csv::header(COLUMNS));
                rows.iter().for_each(|row| output::text(&csv::line(row)));
            }
            Format::Table => {
                let rows = rows.iter().map(|row| row.iter().map(format_rounded).collect());
                output::table(
                    &COLUMNS.map(str::to_uppercase).each_ref().map(String::as_str),
                    rows.collect(),
                );
                let labels = response.body.series.iter().filter_map(|series| {
                    Some(
                        format!(
                            "{}: {} in {}",
                            series.value,
                            series.display_name.as_deref().unwrap_or("values"),
                            series.unit.as_ref()?
                        )
                        .replace(char::is_control, " "),
                    )
                });
                std::collections::BTreeSet::from_iter(labels)
                    .iter()
                    .for_each(|label| output::line(label));
            }
        }
        for series in &response.body.series {
            let SeriesView {
                device,
                value,
                not_numbers: count,
                ..
            } = series;
            if let Some(hint) = &series.hint {
                output::warn(&format!("{device}: {hint}"));
            }
            if *count > 0 {
                output::warn(&format!("{device}: {value} is not a number in {count} messages"));
            }
        }
        Ok(())
    }
}

/// Formats a number with at most three decimals.
pub fn format_rounded(value: &Value) -> String {
    match value.as_f64().filter(|_| !value.is_u64()) {
        Some(number) => format!("{number:.3}")
            .trim_end_matches('0')
            .trim_end_matches('.')
            .to_owned(),
        None => display_value(value),
    }
}

/// One row per point, in the order of [`COLUMNS`].
fn rows(list: &SeriesList) -> Vec<Vec<Value>> {
    let mut rows = Vec::new();
    for series in &list.series {
        for point in &series.points {
            let mut row = Vec::from([&series.device, &series.value, &point.at].map(|text| Value::from(text.as_str())));
            row.push(Value::from(point.count));
            row.extend([point.avg, point.min, point.max, point.first, point.last].map(Value::from));
            rows.push(row);
        }
    }
    rows
}
