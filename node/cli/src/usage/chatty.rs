//! `holdfast usage chatty`: prints the findings, and the jobs that would act on them.

use clap::Args;
use node_api::usage::{ChattyParams, ChattyReport};
use node_cost::units::bytes;
use node_formats::numbers::grouped;

use crate::device::{client, ClusterTarget};
use crate::failure::CliError;
use crate::output::{self, OutputMode};

const TABLE_ROWS_MAX: usize = 20;

#[derive(Args, Clone, Debug)]
pub struct ChattyArgs {
    /// Device field that forms the groups, such as tags.site
    #[arg(long, value_name = "FIELD", default_value = "model")]
    by: String,
    /// Desired property from which your devices take their interval in seconds [default: interval_secs]
    #[arg(long, value_name = "NAME")]
    property: Option<String>,
    #[command(flatten)]
    target: ClusterTarget,
}

pub async fn run(args: ChattyArgs, output: OutputMode) -> Result<(), CliError> {
    let params = ChattyParams {
        by: Some(args.by),
        property: args.property,
        ..ChattyParams::default()
    };
    let response = client(&args.target)?.chatty_devices(params).await?;
    output.print(&response.raw, || print(&response.body));
    super::require_complete(&response.body.problems)
}

fn print(report: &ChattyReport) {
    let (by, name) = (report.by.as_str(), |group: &Option<String>| {
        group.clone().unwrap_or_else(|| "(none)".to_owned())
    });
    let saved = |part: u64, all: u64| format!("{} messages ({} %)", grouped(part), part * 100 / all.max(1));
    output::line(&format!("Counts and estimated savings since {}", report.from));
    section(
        "Groups",
        &[
            by,
            "devices",
            "outliers",
            "messages",
            "median interval",
            "a longer interval saves",
            "batching saves",
        ],
        &report.groups,
        |it| {
            let slower = it
                .suggested_interval_secs
                .map(|secs| format!("{} at {secs} s", saved(it.messages_saved_by_interval, it.messages)));
            vec![
                name(&it.group),
                grouped(it.devices),
                grouped(it.outliers),
                grouped(it.messages),
                format!("{} s", it.median_interval_secs),
                slower.unwrap_or_else(|| "-".to_owned()),
                saved(it.messages_saved_by_batching, it.messages),
            ]
        },
    );
    section(
        "Outliers",
        &[
            "device",
            by,
            "messages",
            "times the median",
            "the median interval saves",
        ],
        &report.outliers,
        |it| {
            let saving = format!(
                "{}, {}",
                saved(it.messages_saved, it.messages),
                bytes(it.bytes_saved as f64)
            );
            vec![
                it.device.clone(),
                name(&it.group),
                grouped(it.messages),
                it.times_median.to_string(),
                saving,
            ]
        },
    );
    section(
        "Reconnect loops",
        &["device", "connects", "messages"],
        &report.reconnect_loops,
        |it| vec![it.device.clone(), grouped(it.connects), grouped(it.messages)],
    );
    section(
        "Fields that rarely change",
        &["field", by, "changes in the sample", "sending only changes saves"],
        &report.fields,
        |it| {
            vec![
                it.field.clone(),
                name(&it.group),
                format!("{} of {}", it.changes, it.samples),
                bytes(it.bytes_saved as f64),
            ]
        },
    );
    for job in report.jobs.iter().take(TABLE_ROWS_MAX).flat_map(toml::to_string) {
        output::advice("\n# Save this as job.toml, check the property name, then run `holdfast job run job.toml`.");
        output::text(&job);
    }
}

fn section<T>(title: &str, header: &[&str], items: &[T], row: impl Fn(&T) -> Vec<String>) {
    match items.len() {
        0 => return output::line(&format!("\n{title}: none")),
        1..=TABLE_ROWS_MAX => output::line(&format!("\n{title}")),
        all => output::line(&format!(
            "\n{title} ({TABLE_ROWS_MAX} of {all}; --output json lists all)"
        )),
    }
    output::table(header, items.iter().take(TABLE_ROWS_MAX).map(row).collect());
}
