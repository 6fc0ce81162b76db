//! `holdfast usage`: prints metered usage.

mod chatty;

use clap::{Args, Subcommand};
use node_api::usage::{UsageParams, UsageRow, UsageView};
use node_cost::units::{bytes, count};

use crate::device::{client, ClusterTarget};
use crate::failure::{CliError, Exit};
use crate::output::{self, Format};
use crate::value_parsers;

#[derive(Args, Clone, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub struct UsageArgs {
    #[command(subcommand)]
    command: Option<UsageCommand>,
    /// Start: a month (2026-11), a date, a time, or relative (-7d); rounded down to the hour
    #[arg(long, value_name = "TIME", default_value = "-30d", allow_hyphen_values = true, value_parser = value_parsers::trimmed)]
    from: String,
    /// End, exclusive [default: now]
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = value_parsers::trimmed)]
    to: Option<String>,
    /// One row per tenant, or per tenant and hour, day or month
    #[arg(long, value_name = "GROUPING", default_value = "tenant")]
    by: Vec<String>,
    /// IANA time zone of dates, days and months, such as Asia/Kolkata [default: UTC]
    #[arg(long, value_name = "ZONE", value_parser = value_parsers::trimmed)]
    time_zone: Option<String>,
    #[command(flatten)]
    target: ClusterTarget,
}

#[derive(Subcommand, Clone, Debug)]
enum UsageCommand {
    /// Find the devices and fields that send more than they need to
    #[command(after_help = "Example:\n  holdfast usage chatty --by model")]
    Chatty(chatty::ChattyArgs),
}

/// # Errors
/// Fails with exit code 1 after printing an incomplete result.
pub async fn run(args: UsageArgs, format: Format) -> Result<(), CliError> {
    if let Some(UsageCommand::Chatty(args)) = args.command {
        return chatty::run(args, format.plain()?).await;
    }
    let params = UsageParams {
        from: Some(args.from),
        to: args.to,
        by: Some(args.by.join(",")),
        time_zone: args.time_zone,
        ..UsageParams::default()
    };
    let response = client(&args.target)?.usage(params).await?;
    let usage = &response.body;
    match format {
        Format::Json => output::json(&response.raw),
        Format::Table => print_table(usage),
        Format::Csv => output::text(&node_usage::to_csv(usage)),
    }
    usage
        .warnings
        .iter()
        .for_each(|warning| output::warn(&format!("warning: {warning}")));
    require_complete(&usage.problems)
}

pub fn require_complete(problems: &[String]) -> Result<(), CliError> {
    match problems {
        [] => Ok(()),
        _ => Err(CliError::new(Exit::Violation, "the usage is incomplete").because(problems.join("\n"))),
    }
}

fn print_table(usage: &UsageView) {
    let minute = |time: &str| time.get(..16).unwrap_or(time).replace('T', " ");
    let row = |it: &UsageRow| {
        let mut cells = vec![
            it.tenant.clone(),
            minute(&it.from),
            count(it.messages as f64),
            bytes(it.bytes as f64),
        ];
        cells.extend([it.twin_updates, it.messages_to_devices, it.method_calls].map(|it| count(it as f64)));
        cells.extend([
            count(it.connected_minutes),
            bytes(it.stored_bytes as f64),
            bytes(it.archive_bytes as f64),
        ]);
        let known = |devices: Option<i64>| devices.map_or("unknown".to_owned(), |it| count(it as f64));
        cells.extend([it.active_devices, it.registered_devices].map(known));
        cells
    };
    output::line(&format!(
        "usage from {} to {} {}",
        minute(&usage.from),
        minute(&usage.to),
        if usage.time_zone.is_empty() {
            "UTC"
        } else {
            &usage.time_zone
        }
    ));
    let header = [
        "tenant",
        "from",
        "messages",
        "bytes",
        "twin updates",
        "to devices",
        "method calls",
        "connected minutes",
        "stored",
        "archive",
        "active devices",
        "registered",
    ];
    output::table(&header, usage.items.iter().map(row).collect());
}
