//! `holdfast job devices`: prints all executions of a job, streaming page by page.

use clap::Args;
use node_api::client::ApiResponse;
use node_api::jobs::{ExecutionListParams, JobExecutionList, JobExecutionView};
use serde_json::Value;

use super::{states_param, ExecutionStateArg, JobIdArgs};
use crate::csv::{self, cell_text};
use crate::device::client;
use crate::failure::CliError;
use crate::output::{self, Format};

const COLUMNS: [&str; 6] = ["device", "state", "why", "since", "detail", "receipt"];
/// Rows requested per page.
const PAGE_ROWS: u64 = 1_000;

#[derive(Args, Clone, Debug)]
#[command(
    after_help = "Examples:\n  holdfast job devices j-17 --state missed,failed\n  holdfast job devices j-17 --state \
         missed --output csv > missed.csv\n  holdfast job run --devices missed.csv --desired '{\"interval\": 30}'"
)]
pub struct JobDevicesArgs {
    #[command(flatten)]
    one: JobIdArgs,
    /// Only devices whose execution is in one of these states
    #[arg(long = "state", value_name = "STATES", value_enum, value_delimiter = ',')]
    states: Vec<ExecutionStateArg>,
    /// Only executions with this reason, such as offline
    #[arg(long = "reason", alias = "why", value_name = "REASON")]
    why: Option<String>,
    /// Maximum number of devices [default: all]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
}

impl JobDevicesArgs {
    /// # Errors
    /// Fails if no node responds or the request is rejected. Rows already printed remain valid.
    pub async fn run(self, format: Format) -> Result<(), CliError> {
        let client = client(&self.one.target)?;
        let mut print = ExecutionPrinter::new(format);
        let (mut remaining, mut cursor) = (self.limit.unwrap_or(u64::MAX), None);
        loop {
            let params = ExecutionListParams {
                state: states_param(&self.states),
                why: self.why.clone(),
                limit: Some(remaining.min(PAGE_ROWS).to_string()),
                cursor,
                timeout_ms: None,
            };
            let page = client.list_job_executions(&self.one.id, params).await?;
            print.rows(&page);
            remaining = remaining.saturating_sub(page.body.items.len() as u64);
            cursor = page.body.next;
            if cursor.is_none() || remaining == 0 {
                print.end(cursor);
                return Ok(());
            }
        }
    }
}

/// The values of [`COLUMNS`].
fn cells(row: &JobExecutionView) -> [Value; COLUMNS.len()] {
    [
        &row.device,
        &row.state,
        &row.reason,
        &row.since,
        &row.detail,
        &row.receipt,
    ]
    .map(|text| Value::from(text.as_str()))
}

/// Prints pages as parts of one document.
struct ExecutionPrinter {
    format: Format,
    /// Width of each table column: the widest cell so far.
    widths: [usize; COLUMNS.len()],
    printed: u64,
}

impl ExecutionPrinter {
    fn new(format: Format) -> Self {
        match format {
            Format::Csv => output::text(&csv::header(COLUMNS)),
            Format::Json => output::text("{\"items\": ["),
            Format::Table => {}
        }
        Self {
            format,
            widths: COLUMNS.map(str::len),
            printed: 0,
        }
    }

    fn rows(&mut self, page: &ApiResponse<JobExecutionList>) {
        let rows = page.body.items.iter().map(cells);
        let mut text = String::new();
        match self.format {
            Format::Csv => rows.for_each(|row| text += &csv::line(&row)),
            Format::Json => {
                for row in page.raw_items() {
                    text += if self.printed == 0 { "\n  " } else { ",\n  " };
                    text += &row.to_string();
                    self.printed += 1;
                }
            }
            Format::Table => {
                let rows: Vec<_> = rows.map(|row| row.map(|cell| cell_text(&cell))).collect();
                for (at, width) in self.widths.iter_mut().enumerate() {
                    let widest = rows.iter().map(|row| row[at].chars().count()).max();
                    *width = widest.unwrap_or(0).max(*width);
                }
                if self.printed == 0 {
                    text += &self.line(&COLUMNS.map(str::to_owned));
                }
                rows.iter().for_each(|row| text += &self.line(row));
                self.printed += rows.len() as u64 + 1;
            }
        }
        output::text(&text);
    }

    fn line(&self, cells: &[String; COLUMNS.len()]) -> String {
        let padded = cells.iter().zip(self.widths);
        let line: String = padded.map(|(cell, width)| format!(" {cell:width$} ")).collect();
        line.trim_end().to_owned() + "\n"
    }

    fn end(&self, next: Option<String>) {
        if self.format == Format::Json {
            output::text(&format!("\n], \"next\": {}}}\n", Value::from(next)));
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum as _;

    use super::*;

    #[test]
    fn every_state_has_a_name_for_the_query() {
        assert_eq!(
            states_param(&[ExecutionStateArg::Missed, ExecutionStateArg::Failed]).as_deref(),
            Some("missed,failed")
        );
        assert_eq!(states_param(&[]), None);
        assert_eq!(ExecutionStateArg::value_variants().len(), 8);
    }
}
