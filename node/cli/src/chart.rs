//! `holdfast chart`: prints the values that the console's charts draw.

use clap::builder::PossibleValuesParser;
use clap::Args;
use node_api::charts::{ChartList, ChartRequest};
use node_api::client::LONG_OPERATION_TIMEOUT;
use serde_json::Value;

use crate::csv;
use crate::device::series::format_rounded;
use crate::device::{client, ClusterTarget};
use crate::failure::CliError;
use crate::output::{self, Format};

const COLUMNS: [&str; 5] = ["field", "line", "at", "value", "unit"];
const AGGREGATES: [&str; 7] = ["avg", "min", "max", "count", "sum_all", "sum", "last"];

#[derive(Args, Clone, Debug)]
#[command(
    after_help = "Examples:\n  holdfast chart --field body.power --aggregate sum --group-by tags.site\n  holdfast chart \
         pump-7 --from -30d --step 1d --time-zone Asia/Kolkata --output csv"
)]
pub struct ChartArgs {
    /// Device ids, up to 50 [default: all devices]
    #[arg(value_name = "ID", conflicts_with_all = ["model", "condition"])]
    ids: Vec<String>,
    /// Only devices of this model
    #[arg(long, value_name = "MODEL")]
    model: Option<String>,
    /// Only devices that match this condition, such as tags.site = 'north'
    #[arg(long = "where", value_name = "CONDITION")]
    condition: Option<String>,
    /// A field such as body.t; can be repeated [default: all numeric fields]
    #[arg(long = "field", value_name = "PATH")]
    fields: Vec<String>,
    /// Start time, absolute (2026-03-01T08:00:00Z) or relative (-7d)
    #[arg(long, value_name = "TIME", default_value = "-24h", allow_hyphen_values = true)]
    from: String,
    /// End time, exclusive [default: now]
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    to: Option<String>,
    /// Width of each time bucket, such as 5m or 1d [default: one value for the whole range]
    #[arg(long, value_name = "DURATION")]
    step: Option<String>,
    /// Time zone in which days start, such as Europe/Berlin [default: UTC]
    #[arg(long, value_name = "ZONE")]
    time_zone: Option<String>,
    /// One line for each device, model, or value of a twin path such as tags.site
    #[arg(long, value_name = "KEY")]
    group_by: Option<String>,
    /// Maximum number of lines for each field: up to 5000, or 50 with --step
    #[arg(long, default_value_t = 16)]
    lines: usize,
    /// sum and last are the sum and the average of each device's latest value; the others cover all readings
    #[arg(long, default_value = "avg", value_parser = PossibleValuesParser::new(AGGREGATES))]
    aggregate: String,
    #[command(flatten)]
    target: ClusterTarget,
}

pub async fn run(args: ChartArgs, format: Format) -> Result<(), CliError> {
    let has_unit = args.aggregate != "count";
    let request = ChartRequest {
        devices: args.ids,
        model: args.model,
        condition: args.condition,
        fields: args.fields,
        from: Some(args.from),
        to: args.to,
        points: args.step.is_none().then_some(0),
        step: args.step,
        time_zone: args.time_zone,
        group_by: args.group_by,
        lines: Some(args.lines),
        aggregate: Some(serde_json::from_value(args.aggregate.into()).expect("the parser accepts only aggregates")),
        ..ChartRequest::default()
    };
    let client = client(&args.target)?.with_deadline(LONG_OPERATION_TIMEOUT);
    let response = client.charts(&request).await?;
    let rows = rows(&response.body, has_unit);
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
        }
    }
    if rows.is_empty() {
        output::warn("no numeric values match; check the devices, the fields and the time range");
    }
    for omission in &response.body.omissions {
        let field = omission.field.as_ref().map(|field| format!("{field}: "));
        let text = format!("{}{}", field.unwrap_or_default(), omission.message);
        output::warn(&text.replace(char::is_control, " "));
    }
    Ok(())
}

/// One row for each point, or for each line without points, in the order of [`COLUMNS`].
fn rows(list: &ChartList, has_unit: bool) -> Vec<Vec<Value>> {
    let mut rows = Vec::new();
    for chart in &list.charts {
        let unit = chart.field.unit.as_deref().filter(|_| has_unit).unwrap_or_default();
        for line in &chart.lines {
            let total = line.points.is_empty().then_some((&list.from, line.value));
            for (at, value) in line.points.iter().map(|point| (&point.at, point.value)).chain(total) {
                let mut row = Vec::from([&chart.field.path, &line.label, at].map(|text| Value::from(text.as_str())));
                row.extend([Value::from(value), unit.into()]);
                rows.push(row);
            }
        }
    }
    rows
}
