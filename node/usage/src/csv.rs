//! A usage report as CSV, for the API and the CLI.

use node_api::usage::UsageView;
use node_formats::csv::output;
use serde_json::json;

/// Programs may read columns by position, so new ones are appended.
const COLUMNS: [&str; 17] = [
    "tenant",
    "from",
    "to",
    "messages",
    "bytes",
    "units_4k",
    "units_5k",
    "twin_updates",
    "messages_to_devices",
    "method_calls",
    "connects",
    "connected_minutes",
    "stored_bytes",
    "archive_bytes",
    "complete",
    "active_devices",
    "registered_devices",
];

/// An unknown count is an empty cell.
pub fn to_csv(usage: &UsageView) -> String {
    let mut text = output::header(COLUMNS);
    for row in &usage.items {
        let mut row = json!(row);
        row["complete"] = usage.complete.into();
        text += &output::line(COLUMNS.iter().map(|column| &row[column]));
    }
    text
}
