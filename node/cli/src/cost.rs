//! `holdfast cost`: collects the inputs of the forecast, and prints it.

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use actors::wire::duration;
use clap::Args;
use node_api::usage::{UsageParams, UsageView};
use node_cost::{report, CostForecast, FleetWorkload, ForecastOptions, MachineProfile, MeteredUsage, PriceList};
use serde_json::json;
use simulator::plan::traffic::PlannedTraffic;
use simulator::plan::LoadPlan;
use simulator::scenario::text;

use crate::device::{client, ClusterTarget};
use crate::failure::{CliError, Exit};
use crate::job::document;
use crate::output::{self, OutputMode};
use crate::value_parsers;

const DEVICES_MAX: u64 = 10_000_000_000;
const BENCH_BYTES_MAX: u64 = 4 << 20;

#[derive(Args, Clone, Debug)]
pub struct CostArgs {
    /// Start of the usage on which the forecast is based
    #[arg(long, value_name = "TIME", default_value = "-7d", allow_hyphen_values = true, value_parser = value_parsers::trimmed)]
    from: String,
    /// End of that usage [default: now]
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = value_parsers::trimmed)]
    to: Option<String>,
    /// Base the forecast on a simulator scenario; needs no cluster
    #[arg(long, value_name = "FILE", conflicts_with_all = ["from", "to"], value_parser = value_parsers::path())]
    scenario: Option<PathBuf>,
    /// Scale the fleet to this many active devices in the first month
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=DEVICES_MAX))]
    devices: Option<u64>,
    /// Growth of the fleet per month, -50% to 100%
    #[arg(long, value_name = "PERCENT", default_value = "0%", allow_hyphen_values = true, value_parser = growth)]
    growth: f64,
    /// Length of the forecast (1..120)
    #[arg(long, value_name = "N", default_value_t = 12, value_parser = clap::value_parser!(u32).range(1..=120))]
    months: u32,
    /// Output of `holdfast bench --section fleet --section capacity --output json` [default: a reference machine]
    #[arg(long, value_name = "FILE", value_parser = value_parsers::path())]
    bench: Option<PathBuf>,
    /// Price list [default: the built-in one]
    #[arg(long, value_name = "FILE", value_parser = value_parsers::path())]
    prices: Option<PathBuf>,
    /// Print the built-in price list, to edit a copy
    #[arg(long)]
    print_prices: bool,
    /// Hours per month to operate Holdfast [default: from the price list]
    #[arg(long, alias = "operator-hours", value_name = "HOURS", value_parser = |text: &str| number(text, 0.0..=100_000.0))]
    staff_hours: Option<f64>,
    /// The planned retention.telemetry_age
    #[arg(long, value_name = "DURATION", default_value = "30d", value_parser = duration::parse)]
    retention: Duration,
    /// The planned retention.telemetry_count
    #[arg(long, value_name = "N", default_value_t = 10_000_000, value_parser = clap::value_parser!(u64).range(1..))]
    retention_count: u64,
    /// How long the archive keeps messages; 0s for no archive
    #[arg(long, value_name = "DURATION", default_value = "3650d", value_parser = duration::parse)]
    archive_retention: Duration,
    /// The planned limits.connections_max
    #[arg(long, value_name = "N", default_value_t = 18_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    connections_per_node: u32,
    /// Size of compressed payloads, 0.01 to 1 [default: 0.4, or measured in a scenario]
    #[arg(long, value_name = "SHARE", value_parser = |text: &str| number(text, 0.01..=1.0))]
    compression: Option<f64>,
    /// Also write an HTML page with charts
    #[arg(long, value_name = "FILE", value_parser = value_parsers::path())]
    html: Option<PathBuf>,
    #[command(flatten)]
    target: ClusterTarget,
}

pub async fn run(args: CostArgs, output: OutputMode) -> Result<(), CliError> {
    if args.print_prices {
        output::text(PriceList::BUILT_IN);
        return Ok(());
    }
    let read_prices = |file| document::read_as(file, &PriceList::schema(), PriceList::from_fields);
    let mut prices = args
        .prices
        .as_deref()
        .map_or_else(|| Ok(PriceList::built_in()), read_prices)?;
    prices.staff.holdfast_hours_month = args.staff_hours.unwrap_or(prices.staff.holdfast_hours_month);
    let mut warnings = prices.warnings(node_base::clock::now());
    let machine = read_machine(args.bench.as_deref(), &mut warnings)?;
    let load = read_workload(&args, &mut warnings).await?;
    let load = FleetWorkload {
        compression: args.compression.unwrap_or(load.compression),
        ..load.scaled(args.devices.map_or(1.0, |devices| devices as f64 / load.devices))
    };
    if load.devices * (1.0 + args.growth).powf(f64::from(args.months - 1)) > DEVICES_MAX as f64 {
        return Err(CliError::new(Exit::Usage, "the fleet would exceed ten billion devices")
            .advise("--growth is per month; lower it or --months"));
    }
    let options = ForecastOptions {
        months: args.months,
        growth: args.growth,
        retention_secs: args.retention.as_secs_f64(),
        retention_count: args.retention_count as f64,
        archive_retention_secs: args.archive_retention.as_secs_f64(),
        connections_per_node: args.connections_per_node.into(),
    };
    let forecast = CostForecast::new(load, machine, &prices, options, warnings);
    if let Some(file) = &args.html {
        std::fs::write(file, report::html(&forecast))
            .map_err(|error| CliError::disk(format!("failed to write {}", file.display()), &error))?;
    }
    output.print(&json!(forecast), || {
        output::line(&report::summary(&forecast));
        for table in report::tables(&forecast) {
            output::line(&format!("\n{}", table.title));
            output::table(&table.header, table.rows);
        }
        output::line(report::SCOPE);
        forecast
            .warnings
            .iter()
            .for_each(|warning| output::warn(&format!("warning: {warning}")));
    });
    Ok(())
}

async fn read_workload(args: &CostArgs, warnings: &mut Vec<String>) -> Result<FleetWorkload, CliError> {
    if let Some(file) = &args.scenario {
        let loaded = simulator::scenario::load(file).map_err(|error| crate::sim::load_error(&error))?;
        let traffic = PlannedTraffic::estimate(&LoadPlan::new(Arc::new(loaded)), warnings);
        let traffic = traffic.map_err(|reason| {
            CliError::new(Exit::BadInput, format!("{} has no message rate", file.display())).because(reason)
        })?;
        return Ok(FleetWorkload {
            devices: traffic.devices,
            connections: traffic.connections,
            messages_per_sec: traffic.messages_per_sec,
            peak_factor: traffic.peak_factor,
            payload_bytes: traffic.payload_bytes,
            compression: traffic.compression,
            units_4k_per_message: traffic.units_4k_per_message,
            units_5k_per_message: traffic.units_5k_per_message,
            twin_updates_per_sec: traffic.twin_updates_per_sec,
            method_calls_per_sec: traffic.method_calls_per_sec,
            connects_per_sec: traffic.connects_per_sec,
            messages_to_devices_per_sec: 0.0,
        });
    }
    let params = UsageParams {
        from: Some(args.from.clone()),
        to: args.to.clone(),
        by: Some("hour".to_owned()),
        ..UsageParams::default()
    };
    let hourly = read_usage(args, params).await?;
    warnings.extend_from_slice(&hourly.problems);
    let (wait, params) = MeteredUsage::second_request(&hourly);
    tokio::time::sleep(wait).await;
    let total = read_usage(args, params).await?;
    MeteredUsage { hourly, total }.workload(warnings).ok_or_else(|| {
        CliError::new(Exit::BadInput, "the usage has no messages or no devices")
            .advise("choose an earlier --from, or use --scenario FILE")
    })
}

async fn read_usage(args: &CostArgs, params: UsageParams) -> Result<UsageView, CliError> {
    let usage = client(&args.target)?.usage(params).await?.body;
    if !usage.missing_shards.is_empty() {
        crate::usage::require_complete(&usage.problems)?;
    }
    Ok(usage)
}

fn read_machine(file: Option<&Path>, warnings: &mut Vec<String>) -> Result<MachineProfile, CliError> {
    let Some(file) = file else {
        warnings
            .push("the sizing uses a reference machine; measure yours, and pass the result with --bench".to_owned());
        return Ok(MachineProfile::reference());
    };
    let json = text::read(file, BENCH_BYTES_MAX).map_err(|error| error.to_string());
    json.and_then(|json| MachineProfile::from_bench(&json, warnings))
        .map_err(|reason| {
            CliError::new(
                Exit::BadInput,
                format!("failed to read the benchmark {}", file.display()),
            )
            .because(reason)
            .advise("create it with `holdfast bench --section fleet --section capacity --output json`")
        })
}

fn number(text: &str, range: RangeInclusive<f64>) -> Result<f64, String> {
    text.trim()
        .parse()
        .ok()
        .filter(|number| range.contains(number))
        .ok_or(format!(
            "must be a number from {} to {}, with a decimal point and no comma",
            range.start(),
            range.end()
        ))
}

/// Without the percent sign, 0.5 could mean either 50% or 0.5%.
fn growth(text: &str) -> Result<f64, String> {
    let percent = text
        .trim()
        .strip_suffix('%')
        .or((text == "0").then_some(text))
        .ok_or("needs a percent sign, as in 5%")?;
    number(percent, -50.0..=100.0).map(|percent| percent / 100.0)
}
