//! `holdfast rule …`: manages the rules that raise alarms for devices.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use reqwest::Method;
use serde_json::{json, Map, Value};

use super::device::{call, display_value, escape, query, show_device, ClusterTarget, JSON};
use super::failure::{CliError, Exit};
use super::job::document;
use super::output::{self, OutputMode};
use super::value_parsers;

const PATH: &str = "/api/v1/rules";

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

/// # Errors
/// Returns the failure with its exit code.
pub async fn run(command: RuleCommand, output: OutputMode) -> Result<(), CliError> {
    match command {
        RuleCommand::Put { file, name, target } => {
            let (default_name, rule) = read(&file)?;
            let name = name.or(default_name).ok_or_else(|| {
                CliError::new(Exit::BadInput, "the rule has no name")
                    .advise("add name = \"hot-pump\" to the file, or pass --name hot-pump")
            })?;
            let body = Some((JSON, Value::Object(rule)));
            let response = call(&target, Method::PUT, &path(&name, ""), vec![], body).await?;
            let warnings = response.body["warnings"].as_array().into_iter().flatten();
            for warning in warnings.filter_map(Value::as_str) {
                output::warn(&format!("warning: {warning}"));
            }
            match output {
                OutputMode::Json => output::json(&response.body),
                OutputMode::Table => output::line(&format!(
                    "rule {name} is saved; `holdfast alarm list --rule {name}` shows its alarms"
                )),
            }
        }
        RuleCommand::List(target) => {
            let response = call(&target, Method::GET, PATH, vec![], None).await?;
            match output {
                OutputMode::Json => output::json(&response.body),
                OutputMode::Table => {
                    let head = ["NAME", "SEVERITY", "WHERE", "WHEN", "MODE", "CHANGED", "BY"];
                    let items = response.body["items"].as_array().map_or(&[][..], Vec::as_slice);
                    output::table(&head, items.iter().map(row).collect());
                }
            }
        }
        RuleCommand::Show(one) => {
            let mut response = call(&one.target, Method::GET, &path(&one.name, ""), vec![], None).await?;
            let watch = response.body.get_mut("watch").filter(|_| output == OutputMode::Table);
            let watch = watch.and_then(Value::as_object_mut);
            let unevaluated = watch.and_then(|watch| watch.remove("unevaluated"));
            show_device(output, &response.body);
            show_unevaluated(&unevaluated.unwrap_or_default());
        }
        RuleCommand::Test { file, from, to, target } => {
            let (name, rule) = match file.exists() || file.as_os_str() == "-" {
                true => read(&file).map(|(name, rule)| (name.unwrap_or("rule".to_owned()), Some(rule)))?,
                false => (file.display().to_string(), None),
            };
            let query = query(&[
                ("from", Some(from)),
                ("to", to),
                ("timeout_ms", Some("60000".to_owned())),
            ]);
            let body = rule.map(|rule| (JSON, Value::Object(rule)));
            let response = call(
                &target,
                Method::POST,
                &path(&name, &format!("/test{query}")),
                vec![],
                body,
            )
            .await?;
            match output {
                OutputMode::Json => output::json(&response.body),
                OutputMode::Table => print_backtest(&response.body),
            }
        }
        RuleCommand::Delete(one) => {
            call(&one.target, Method::DELETE, &path(&one.name, ""), vec![], None).await?;
            match output {
                OutputMode::Json => output::json(&json!({ "deleted": one.name })),
                OutputMode::Table => output::line(&format!("rule {} is deleted; its alarms will be cleared", one.name)),
            }
        }
    }
    Ok(())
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

fn path(name: &str, suffix: &str) -> String {
    format!("{PATH}/{}{suffix}", escape(name))
}

fn row(rule: &Value) -> Vec<String> {
    let text = |name: &str| display_value(&rule[name]);
    let mut when = match (rule["silent"].as_str(), rule["raise"].as_str()) {
        (Some(silent), None) => format!("silent for {silent}"),
        _ => text("raise"),
    };
    if let Some(per) = rule["per"].as_str() {
        when.push_str(&format!(" per {per}"));
    }
    let or = |name: &str, default: &str| rule[name].as_str().unwrap_or(default).to_owned();
    vec![
        text("name"),
        or("severity", "warning"),
        text("where"),
        when,
        or("mode", "live"),
        text("updated_at"),
        text("by"),
    ]
}

fn show_unevaluated(counts: &Value) {
    let row =
        |counted: &Value| Vec::from(["count", "reason", "device", "detail"].map(|name| display_value(&counted[name])));
    let rows: Vec<Vec<String>> = counts.as_array().into_iter().flatten().map(row).collect();
    if !rows.is_empty() {
        output::line("");
        output::table(&["NOT EVALUATED", "REASON", "EXAMPLE", "DETAIL"], rows);
    }
}

fn print_backtest(response: &Value) {
    let items = response["items"].as_array().map_or(&[][..], Vec::as_slice);
    if !items.is_empty() {
        let row = |item: &Value| {
            let ended = item["ended_at"].as_str().unwrap_or("open").to_owned();
            vec![
                display_value(item.get("group").unwrap_or(&item["device"])),
                display_value(&item["raised_at"]),
                ended,
                display_value(&item["values"]),
            ]
        };
        let subject = if response["groups"].is_null() {
            "DEVICE"
        } else {
            "GROUP"
        };
        output::table(&[subject, "RAISED", "ENDED", "VALUES"], items.iter().map(row).collect());
    }
    let number = |name: &str| response[name].as_u64().unwrap_or_default();
    let groups = response["groups"].as_u64();
    let groups = groups.map(|count| format!("{count} groups with ")).unwrap_or_default();
    output::line(&format!(
        "{} alarms of {groups}{} devices from {} messages; a message costs {:.1} µs",
        number("alarms"),
        number("devices"),
        number("messages"),
        response["cost_us"].as_f64().unwrap_or_default()
    ));
    let unseen: Vec<String> = response["never_seen"]
        .as_array()
        .into_iter()
        .flatten()
        .map(display_value)
        .collect();
    if !unseen.is_empty() {
        output::line(&format!("no message has {}: check the spelling", unseen.join(", ")));
    }
    show_unevaluated(&response["unevaluated"]);
    if response["is_complete"] == false {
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
            row(&rule),
            ["quiet", "warning", "", "silent for 10m", "live", "T", "config"]
        );
    }
}
