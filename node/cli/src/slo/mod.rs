//! `holdfast slo …`: manages service level objectives.

mod export;

use std::path::{Path, PathBuf};

use actors::wire::duration;
use clap::{Args, Subcommand};
use cluster::slo::Objective;
use node_api::slos::{SloPeriodParams, SloPeriodPart, SloView, READ_ONLY_FIELDS};
use node_formats::numbers::grouped;
use serde_json::{json, Map, Value};

use crate::device::{client, ClusterTarget};
use crate::failure::{CliError, Exit};
use crate::job::document;
use crate::output::{self, OutputMode};
use crate::value_parsers;

#[derive(Args, Clone, Debug)]
pub struct SloNameArgs {
    /// SLO name
    #[arg(value_name = "NAME", value_parser = value_parsers::trimmed)]
    name: String,
    #[command(flatten)]
    target: ClusterTarget,
}

#[derive(Args, Clone, Debug)]
pub struct SloListArgs {
    /// Include all tenants that the token may read
    #[arg(long)]
    all_tenants: bool,
    #[command(flatten)]
    target: ClusterTarget,
}

#[derive(Args, Clone, Debug)]
pub struct SloPeriodArgs {
    /// Count from a month (2026-11), a date, a time, or a relative time (-7d) instead of over the window
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    from: Option<String>,
    /// End, exclusive [default: now]
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    to: Option<String>,
    /// Count a calendar month: 2026-11, last or this
    #[arg(long, value_name = "MONTH", conflicts_with_all = ["from", "to"])]
    month: Option<String>,
    /// IANA time zone of months and dates, such as Europe/Berlin [default: UTC]
    #[arg(long, value_name = "ZONE")]
    time_zone: Option<String>,
}

#[derive(Subcommand, Clone, Debug)]
pub enum SloCommand {
    /// Create or replace an SLO
    #[command(
        after_help = "Example:\n  holdfast slo put ingest.toml",
        allow_missing_positional = true
    )]
    Put {
        /// SLO name [default: `name` in the file, or the file's name]
        #[arg(value_name = "NAME", value_parser = value_parsers::trimmed)]
        slo: Option<String>,
        /// TOML or JSON file; `-` is standard input
        #[arg(value_name = "FILE", value_parser = value_parsers::path())]
        file: PathBuf,
        /// The same as NAME
        #[arg(long, value_name = "NAME", conflicts_with = "slo", value_parser = value_parsers::trimmed)]
        name: Option<String>,
        #[command(flatten)]
        target: ClusterTarget,
    },
    /// List SLOs with their error budgets
    #[command(after_help = "Example:\n  holdfast slo list")]
    List(SloListArgs),
    /// Show attainment, remaining error budget and burn rates
    #[command(after_help = "Example:\n  holdfast slo show ingest --month last")]
    Show {
        #[command(flatten)]
        one: SloNameArgs,
        #[command(flatten)]
        period: SloPeriodArgs,
    },
    /// Print SLOs as OpenSLO or as Prometheus rules
    #[command(after_help = "Example:\n  holdfast slo export --format prometheus")]
    Export {
        /// SLO name [default: all]
        #[arg(value_name = "NAME", conflicts_with = "all_tenants", value_parser = value_parsers::trimmed)]
        name: Option<String>,
        /// Target format
        #[arg(long, value_enum, ignore_case = true)]
        format: export::SloExportFormat,
        #[command(flatten)]
        list: SloListArgs,
    },
    /// Delete an SLO and its counts
    #[command(after_help = "Example:\n  holdfast slo delete ingest")]
    Delete(SloNameArgs),
}

pub async fn run(command: SloCommand, output: OutputMode) -> Result<(), CliError> {
    match command {
        SloCommand::Put {
            slo,
            file,
            name,
            target,
        } => {
            let (name, definition) = read_file(&file, slo.or(name))?;
            let response = client(&target)?.put_slo(&name, &definition).await?;
            output.print(&response.raw, || {
                output::line(&format!(
                    "SLO {name} is saved, and counts since {}",
                    response.body.since
                ))
            });
            response.body.warnings.iter().for_each(|it| output::warning(it));
        }
        SloCommand::List(list) => {
            let response = client(&list.target)?.list_slos(list.all_tenants).await?;
            output.print(&response.raw, || print_list(&response.body.items));
        }
        SloCommand::Show { one, period } => {
            let has_period = period.from.is_some() || period.to.is_some() || period.month.is_some();
            let period = SloPeriodParams {
                from: period.from,
                to: period.to,
                month: period.month,
                time_zone: period.time_zone,
                burn_down: false,
            };
            let response = client(&one.target)?.slo(&one.name, period).await?;
            if has_period && response.body.period.is_none() {
                let error = CliError::new(Exit::BadInput, "the node does not support periods");
                return Err(error.advise("upgrade the cluster, or omit the period"));
            }
            output.print(&response.raw, || print_one(&response.body));
            response.body.warnings.iter().for_each(|it| output::warning(it));
        }
        SloCommand::Export { name, format, list } => {
            let slos = match name {
                Some(name) => vec![client(&list.target)?.slo(&name, SloPeriodParams::default()).await?.body],
                None => client(&list.target)?.list_slos(list.all_tenants).await?.body.items,
            };
            export::print(format, &slos, output);
        }
        SloCommand::Delete(one) => {
            client(&one.target)?.delete_slo(&one.name).await?;
            output.print(&json!({ "deleted": one.name }), || {
                output::line(&format!("SLO {} is deleted, and no longer pauses any job", one.name))
            });
        }
    }
    Ok(())
}

fn read_file(file: &Path, name: Option<String>) -> Result<(String, Map<String, Value>), CliError> {
    let schema = json!({ "type": "object", "properties": { "name": { "type": "string" }, "then": document::rule()["properties"]["then"] } });
    let (named, definition) = document::read_as(file, &schema, |mut fields| {
        let named = fields.get("name").and_then(Value::as_str).map(str::to_owned);
        // Only the output of `slo show` has read-only fields. In another file, a key such as `tenant` is a mistake.
        let is_response = fields.contains_key("updated_at");
        fields.retain(|key, _| key != "name" && !(is_response && READ_ONLY_FIELDS.contains(&key.as_str())));
        Objective::parse(&fields)
            .map(|_| (named, fields))
            .map_err(|error| (error.key, error.reason))
    })?;
    let stem = file
        .file_stem()
        .map(|stem| stem.to_string_lossy().into_owned())
        .filter(|stem| stem != "-");
    let name = name
        .or(named)
        .or(stem)
        .ok_or_else(|| CliError::new(Exit::Usage, "the SLO has no name").advise("add --name NAME"))?;
    Ok((name, definition))
}

/// Rounds down, so that a missed target never looks met.
fn percent(ratio: Option<f64>) -> String {
    ratio.map_or("-".to_owned(), |ratio| {
        format!("{} %", (ratio * 1e6 + 1e-6).floor() / 1e4)
    })
}

fn times(rate: Option<f64>) -> String {
    rate.map_or("-".to_owned(), |rate| format!("{rate:.2}"))
}

fn objective(slo: &SloView) -> String {
    let within = slo
        .spec
        .threshold
        .as_ref()
        .map(|threshold| format!(" within {threshold}"))
        .unwrap_or_default();
    format!(
        "{}{within}: {} % over {}",
        slo.spec.indicator,
        (slo.spec.target * 1e12).round() / 1e10,
        slo.spec.window
    )
}

fn print_list(slos: &[SloView]) {
    let row = |it: &SloView| {
        vec![
            it.name.clone(),
            it.tenant.clone(),
            objective(it),
            it.state.clone(),
            percent(it.attainment),
            percent(it.budget_remaining),
            times(it.burn_rate),
        ]
    };
    output::table(
        &[
            "slo",
            "tenant",
            "objective",
            "state",
            "attainment",
            "budget_remaining",
            "burn_rate",
        ],
        slos.iter().map(row).collect(),
    );
}

fn print_one(slo: &SloView) {
    let mut rates: Vec<_> = slo.burn_rates.iter().collect();
    rates.sort_by_key(|(window, _)| duration::parse(window).ok());
    let rates: Vec<_> = rates
        .into_iter()
        .map(|(window, rate)| format!("{window}: {}", times(*rate)))
        .collect();
    let period = slo.period.as_ref().map(|it| {
        let remark = if it.complete { "" } else { " (incomplete)" };
        format!("{} to {}{remark}", it.from, it.to)
    });
    let rows = [
        ("about", slo.spec.about.clone().unwrap_or_default()),
        ("objective", objective(slo)),
        ("where", slo.spec.condition.clone().unwrap_or_default()),
        (if period.is_some() { "state now" } else { "state" }, slo.state.clone()),
        ("period", period.clone().unwrap_or_default()),
        ("attainment", percent(slo.attainment)),
        ("budget_remaining", percent(slo.budget_remaining)),
        (
            if period.is_some() { "burn_rate now" } else { "burn_rate" },
            rates.join(", "),
        ),
        (
            &slo.spec.budgeting_method,
            format!("{} good, {} bad", grouped(slo.good), grouped(slo.bad)),
        ),
        ("downtime", format!("{} s", grouped(slo.downtime_secs))),
        ("counted since", slo.since.clone()),
        (
            "then",
            slo.spec
                .then
                .iter()
                .map(Value::to_string)
                .collect::<Vec<_>>()
                .join(", "),
        ),
    ];
    let earlier = slo
        .earlier
        .iter()
        .map(|it| ("earlier", format!("{} to {}: {}", it.from, it.to, it.measures)));
    let rows = rows.into_iter().chain(earlier.filter(|_| period.is_none()));
    let rows = rows.filter(|(_, value)| !value.is_empty());
    output::table(
        &["slo", &slo.name],
        rows.map(|(key, value)| vec![key.to_owned(), value]).collect(),
    );
    if let Some(period) = slo
        .period
        .as_ref()
        .filter(|it| !slo.earlier.is_empty() && !it.parts.is_empty())
    {
        let row = |it: &SloPeriodPart| {
            let measurement = it.measurement.clone();
            vec![
                measurement.from,
                measurement.to,
                measurement.measures,
                percent(it.attainment),
                grouped(it.good),
                grouped(it.bad),
            ]
        };
        output::line("");
        output::table(
            &["from", "to", "measures", "attainment", "good", "bad"],
            period.parts.iter().map(row).collect(),
        );
    }
}
