//! `holdfast rule …`: manages the rules that raise alarms for devices.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use node_api::backtests::{BacktestAlarmView, BacktestParams, BacktestView};
use node_api::rules::{RuleView, RuleWatchView};
use node_api::unevaluated::UnevaluatedView;
use serde_json::{json, Map, Value};

use super::device::{client, display_value, show_device, ClusterTarget};
use super::failure::{CliError, Exit};
use super::job::document;
use super::output::{self, OutputMode};
use super::value_parsers;

/// How long `rule put` may test the saved rule on recent messages.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Args, Clone, Debug)]
pub struct RuleNameArgs {
    /// Rule name
    #[arg(value_name = "NAME", value_parser = value_parsers::trimmed)]
    name: String,
    #[command(flatten)]
    target: ClusterTarget,
}

#[derive(Subcommand, Clone, Debug)]
pub enum RuleCommand {
    /// Create or replace a rule
    #[command(alias = "create")]
    #[command(after_help = "Example:\n  holdfast rule put hot-pump.toml\n\n\
             The file:\n  name = \"hot-pump\"\n  where = \"tags.kind = 'pump'\"\n  raise = \"body.t > 80\"\n  clear = \
             \"body.t < 75\"\n  hold = \"10m\"\n  severity = \"critical\"\n  then = [{ webhook = \"pager\" }, \
             { twin = { desired = { fan = \"on\" } } }]")]
    Put {
        /// TOML or JSON file; - reads standard input
        #[arg(value_name = "FILE", value_parser = value_parsers::path())]
        file: PathBuf,
        /// Rule name [default: the name in the file, or the file's name]
        #[arg(long, value_name = "NAME", value_parser = value_parsers::trimmed)]
        name: Option<String>,
        #[command(flatten)]
        target: ClusterTarget,
    },
    /// List rules
    #[command(after_help = "Example:\n  holdfast rule list --dir /tmp/hf")]
    List(ClusterTarget),
    /// Show a rule
    #[command(after_help = "Example:\n  holdfast rule show hot-pump --output json")]
    Show(RuleNameArgs),
    /// Backtest a rule against stored telemetry
    #[command(after_help = "Example:\n  holdfast rule test hot-pump.toml --from -7d")]
    Test {
        /// TOML or JSON file, or the name of an existing rule; - reads standard input
        #[arg(value_name = "FILE", value_parser = value_parsers::path())]
        file: PathBuf,
        /// Start time, absolute (2026-03-01T08:00:00Z) or relative (-7d)
        #[arg(long, value_name = "TIME", default_value = "-24h", allow_hyphen_values = true, value_parser = value_parsers::trimmed)]
        from: String,
        /// End time
        #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = value_parsers::trimmed)]
        to: Option<String>,
        #[command(flatten)]
        target: ClusterTarget,
    },
    /// Delete a rule and clear its alarms
    #[command(after_help = "Example:\n  holdfast rule delete hot-pump")]
    Delete(RuleNameArgs),
}

pub async fn run(command: RuleCommand, output: OutputMode) -> Result<(), CliError> {
    match command {
        RuleCommand::Put { file, name, target } => {
            let (default_name, rule) = read(&file)?;
            let name = name.or(default_name).ok_or_else(|| {
                CliError::new(Exit::BadInput, "the rule has no name")
                    .advise("add name = \"hot-pump\" to the file, or pass --name hot-pump")
            })?;
            let api = client(&target)?;
            let response = api.put_rule(&name, &rule).await?;
            warn(response.body.warnings.as_deref().unwrap_or_default());
            let params = BacktestParams {
                from: Some("-1h".to_owned()),
                to: None,
                timeout_ms: Some(SAMPLE_TIMEOUT.as_millis().to_string()),
            };
            // Only messages show that a rule mixes series. The rule is saved, so a failure here is no error.
            let sample = tokio::time::timeout(SAMPLE_TIMEOUT, api.backtest_rule(&name, Some(&rule), params)).await;
            if let Ok(Ok(sample)) = sample {
                warn(&sample.body.warnings);
            }
            match output {
                OutputMode::Json => output::json(&response.raw),
                OutputMode::Table => output::advice(&format!(
                    "rule {name} is saved; `holdfast alarm list --rule {name}` shows its alarms"
                )),
            }
        }
        RuleCommand::List(target) => {
            let response = client(&target)?.list_rules().await?;
            output.print(&response.raw, || {
                let head = ["NAME", "SEVERITY", "WHERE", "WHEN", "MODE", "CHANGED", "BY"];
                output::table(&head, response.body.items.iter().map(row).collect());
            });
        }
        RuleCommand::Show(one) => {
            let response = client(&one.target)?.rule(&one.name).await?;
            output.print(&response.raw, || print_rule(response.body));
        }
        RuleCommand::Test { file, from, to, target } => {
            let (name, rule) = if file.exists() || file.as_os_str() == "-" {
                read(&file).map(|(name, rule)| (name.unwrap_or("rule".to_owned()), Some(rule)))?
            } else {
                (file.display().to_string(), None)
            };
            let params = BacktestParams {
                from: Some(from),
                to,
                timeout_ms: Some("60000".to_owned()),
            };
            let response = client(&target)?.backtest_rule(&name, rule.as_ref(), params).await?;
            output.print(&response.raw, || print_backtest(&response.body));
            warn(&response.body.warnings);
        }
        RuleCommand::Delete(one) => {
            client(&one.target)?.delete_rule(&one.name).await?;
            match output {
                OutputMode::Json => output::json(&json!({ "deleted": one.name })),
                OutputMode::Table => output::line(&format!("rule {} is deleted; its alarms will be cleared", one.name)),
            }
        }
    }
    Ok(())
}

fn warn(warnings: &[String]) {
    for warning in warnings {
        output::warning(warning);
    }
}

/// Returns the rule's name and definition. The name defaults to the file stem.
fn read(file: &Path) -> Result<(Option<String>, Map<String, Value>), CliError> {
    let mut rule = document::read(file, &document::rule())?;
    let declared_name = rule.remove("name").and_then(|name| name.as_str().map(str::to_owned));
    let stem = file.file_stem().filter(|_| file.as_os_str() != "-");
    Ok((
        declared_name.or_else(|| Some(stem?.to_string_lossy().into_owned())),
        rule,
    ))
}

fn row(rule: &RuleView) -> Vec<String> {
    // The definition is the user's document, in which every key is optional.
    let key = |name: &str| rule.rule.get(name).filter(|value| !value.is_null()).map(display_value);
    let silent = key("silent").map(|silent| format!("silent for {silent}"));
    let mut when = key("raise").or(silent).unwrap_or_default();
    if let Some(per) = key("per") {
        when.push_str(&format!(" per {per}"));
    }
    vec![
        rule.name.clone(),
        key("severity")
            .or(rule.default_severity.clone())
            .unwrap_or_else(|| "warning".to_owned()),
        key("where").unwrap_or_default(),
        when,
        key("mode").unwrap_or_else(|| "live".to_owned()),
        rule.updated_at.clone(),
        rule.by.clone(),
    ]
}

fn print_rule(rule: RuleView) {
    let mut fields = rule.rule;
    for (name, value) in [("name", rule.name), ("updated_at", rule.updated_at), ("by", rule.by)] {
        fields.insert(name.to_owned(), value.into());
    }
    if let Some(watch) = &rule.watch {
        fields.insert("watch".to_owned(), status_cell(watch));
    }
    show_device(OutputMode::Table, &Value::Object(fields));
    if let Some(watch) = &rule.watch {
        show_unevaluated(&watch.unevaluated);
    }
}

/// The evaluation status under its standard field names, even if the node sent only the former ones.
fn status_cell(watch: &RuleWatchView) -> Value {
    let mut status = json!({
        "open_alarms": watch.open_alarms,
        "late_messages": watch.late_messages,
        "early_messages": watch.early_messages,
        "disabled_on": watch.disabled_on,
    });
    if let Some(issue) = &watch.health_issue {
        status["health_issue"] = issue.as_str().into();
    }
    status
}

fn show_unevaluated(counts: &[UnevaluatedView]) {
    let row = |counted: &UnevaluatedView| {
        vec![
            counted.count.to_string(),
            counted.reason.clone(),
            counted.device.clone(),
            counted.detail.clone(),
        ]
    };
    if !counts.is_empty() {
        output::line("");
        output::table(
            &["NOT EVALUATED", "REASON", "EXAMPLE", "DETAIL"],
            counts.iter().map(row).collect(),
        );
    }
}

fn print_backtest(backtest: &BacktestView) {
    if !backtest.items.is_empty() {
        let row = |item: &BacktestAlarmView| {
            vec![
                item.group.as_ref().unwrap_or(&item.device).clone(),
                item.raised_at.clone(),
                item.ended_at.as_deref().unwrap_or("open").to_owned(),
                item.values.as_ref().map(ToString::to_string).unwrap_or_default(),
            ]
        };
        let subject = if backtest.groups.is_none() { "DEVICE" } else { "GROUP" };
        output::table(
            &[subject, "RAISED", "ENDED", "VALUES"],
            backtest.items.iter().map(row).collect(),
        );
    }
    let groups = backtest
        .groups
        .map(|count| format!("{count} groups with "))
        .unwrap_or_default();
    output::line(&format!(
        "{} alarms for {groups}{} devices and {} messages; evaluation took {:.1} µs per message",
        backtest.alarms, backtest.devices, backtest.messages, backtest.cost_us
    ));
    if let Some((rate, covered)) = backtest.alarms_per_day.zip(backtest.covered.as_ref()) {
        output::line(&format!(
            "{rate:.1} alarms per day, extrapolated from readings that cover {covered}"
        ));
    }
    if !backtest.never_seen.is_empty() {
        output::line(&format!(
            "no message has {}: check the spelling",
            backtest.never_seen.join(", ")
        ));
    }
    show_unevaluated(&backtest.unevaluated);
    if !backtest.is_complete {
        output::line("the backtest did not finish within one minute; use --from to select a shorter range");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn row_shows_rule_condition() {
        let rule = json!({ "name": "quiet", "silent": "10m", "updated_at": "T", "by": "config" });
        assert_eq!(
            row(&serde_json::from_value(rule).unwrap()),
            ["quiet", "warning", "", "silent for 10m", "live", "T", "config"]
        );
    }

    #[test]
    fn status_of_a_released_node_is_shown_with_standard_names() {
        let watch =
            json!({ "open_alarms": 1, "late_messages": 2, "early_messages": 3, "worry": "x", "set_aside_on": [4] });
        assert_eq!(
            status_cell(&serde_json::from_value(watch).unwrap()),
            json!({ "open_alarms": 1, "late_messages": 2, "early_messages": 3, "health_issue": "x", "disabled_on": [4] })
        );
    }
}
