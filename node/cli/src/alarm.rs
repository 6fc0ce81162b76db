//! `holdfast alarm …`: lists, acknowledges, snoozes and clears the alarms that rules raise.

use clap::{Args, Subcommand};
use reqwest::Method;
use serde_json::{json, Value};

use super::device::{call, display_value, escape, query, show_next, ClusterTarget, JSON};
use super::failure::CliError;
use super::output::{self, OutputMode};
use super::value_parsers;

const PATH: &str = "/api/v1/alarms";

#[derive(Args, Clone, Debug)]
pub struct AlarmListArgs {
    /// Comma-separated states: pending, active, acknowledged, snoozed, latched, cleared. Default: all open alarms
    #[arg(long, value_name = "STATES", value_parser = value_parsers::trimmed)]
    state: Option<String>,
    /// Comma-separated severities: info, warning, critical
    #[arg(long, value_name = "SEVERITIES", value_parser = value_parsers::trimmed)]
    severity: Option<String>,
    /// Only alarms of this rule
    #[arg(long, value_name = "NAME", value_parser = value_parsers::trimmed)]
    rule: Option<String>,
    /// Only alarms of devices that match this condition, such as tags.site = 'north'
    #[arg(long = "where", value_name = "CONDITION")]
    condition: Option<String>,
    /// Only alarms raised since this time: absolute (2026-03-01T08:00:00Z) or relative (-7d)
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = value_parsers::trimmed)]
    from: Option<String>,
    /// Devices per page, 1..=1000
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=1000))]
    limit: u32,
    /// Continue after an earlier page
    #[arg(long)]
    cursor: Option<String>,
    #[command(flatten)]
    target: ClusterTarget,
}

#[derive(Args, Clone, Debug)]
pub struct AlarmIdArgs {
    /// Alarm id (rule and device) from `holdfast alarm list`, such as hot-pump:pump-7
    #[arg(value_name = "ALARM", value_parser = value_parsers::trimmed)]
    id: String,
    /// Note to record with the change
    #[arg(long, value_name = "TEXT", default_value = "")]
    note: String,
    #[command(flatten)]
    target: ClusterTarget,
}

#[derive(Subcommand, Clone, Debug)]
pub enum AlarmCommand {
    /// List alarms
    #[command(after_help = "Example:\n  holdfast alarm list --severity critical --where \"tags.site = 'north'\"")]
    List(AlarmListArgs),
    /// Acknowledge an alarm
    #[command(after_help = "Example:\n  holdfast alarm ack hot-pump:pump-7 --note \"on my way\"")]
    Ack(AlarmIdArgs),
    /// Suppress an alarm's notifications temporarily
    #[command(after_help = "Example:\n  holdfast alarm snooze hot-pump:pump-7 --until 2h")]
    Snooze {
        #[command(flatten)]
        one: AlarmIdArgs,
        /// A duration such as 2h, or an end time; 0s ends the snooze
        #[arg(long, value_name = "TIME", value_parser = value_parsers::trimmed)]
        until: String,
    },
    /// Clear an alarm manually
    #[command(after_help = "Example:\n  holdfast alarm clear hot-pump:pump-7 --note \"sensor replaced\"")]
    Clear(AlarmIdArgs),
    /// List cleared alarms and their state changes
    #[command(after_help = "Example:\n  holdfast alarm history --from -7d --rule hot-pump")]
    History(AlarmListArgs),
}

/// Runs an alarm subcommand.
///
/// # Errors
/// The command failed; the error carries the exit code.
pub async fn run(command: AlarmCommand, output: OutputMode) -> Result<(), CliError> {
    match command {
        AlarmCommand::List(args) => list(args, output, false).await,
        AlarmCommand::History(mut args) => {
            args.state = Some("cleared".to_owned());
            list(args, output, true).await
        }
        AlarmCommand::Ack(one) => {
            let body = json!({ "note": one.note });
            change(&one, ("acknowledge", body), output, "is acknowledged").await
        }
        AlarmCommand::Clear(one) => {
            let body = json!({ "note": one.note });
            change(&one, ("clear", body), output, "is cleared").await
        }
        AlarmCommand::Snooze { one, until } => {
            let done = format!("is snoozed: {until}");
            let body = json!({ "until": until, "note": one.note });
            change(&one, ("snooze", body), output, &done).await
        }
    }
}

async fn change(
    args: &AlarmIdArgs,
    (action, body): (&str, Value),
    output: OutputMode,
    outcome: &str,
) -> Result<(), CliError> {
    let path = format!("{PATH}/{}/{action}", escape(&args.id));
    call(&args.target, Method::POST, &path, vec![], Some((JSON, body))).await?;
    match output {
        OutputMode::Json => output::json(&json!({ "id": args.id, "done": action })),
        OutputMode::Table => output::line(&format!("{} {outcome}", args.id)),
    }
    Ok(())
}

async fn list(args: AlarmListArgs, output: OutputMode, with_steps: bool) -> Result<(), CliError> {
    let query = query(&[
        ("state", args.state),
        ("severity", args.severity),
        ("rule", args.rule),
        ("where", args.condition),
        ("from", args.from),
        ("limit", Some(args.limit.to_string())),
        ("cursor", args.cursor),
    ]);
    let response = call(&args.target, Method::GET, &format!("{PATH}{query}"), vec![], None).await?;
    match output {
        OutputMode::Json => output::json(&response.body),
        OutputMode::Table => {
            let items = response.body["items"].as_array().map_or(&[][..], Vec::as_slice);
            let head = [
                "ALARM",
                "SEVERITY",
                "STATE",
                "SINCE",
                if with_steps { "WHAT HAPPENED" } else { "VALUES" },
            ];
            output::table(&head, items.iter().map(|item| row(item, with_steps)).collect());
            show_next(&response.body);
        }
    }
    Ok(())
}

fn row(alarm: &Value, with_steps: bool) -> Vec<String> {
    let mut row: Vec<String> = ["id", "severity", "state", "since"]
        .map(|field| display_value(&alarm[field]))
        .into();
    if alarm["shadow"] == true {
        row[2].push_str(" (shadow)");
    }
    let steps = alarm["steps"].as_array().into_iter().flatten().map(|step| {
        let by = display_value(&step["by"]);
        let by = if by.is_empty() { by } else { format!(" by {by}") };
        format!("{} {}{by}", display_value(&step["at"]), display_value(&step["change"]))
    });
    row.push(match with_steps {
        true => steps.collect::<Vec<_>>().join("; "),
        false => match alarm["group"].as_str() {
            Some(group) => format!("{group}: {}", display_value(&alarm["values"])),
            None => display_value(&alarm["values"]),
        },
    });
    row
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn row_shows_values_or_state_changes() {
        let alarm = json!({
            "id": "hot:pump", "severity": "critical", "state": "cleared", "since": "T", "values": { "t": 81 },
            "steps": [{ "at": "A", "change": "raised", "by": "" }, { "at": "B", "change": "acknowledged", "by": "Ada" }],
        });
        assert_eq!(row(&alarm, false)[4], r#"{"t":81}"#);
        assert_eq!(row(&alarm, true)[4], "A raised; B acknowledged by Ada");
        let of_group = json!({ "group": "north", "values": { "t": 81 } });
        assert_eq!(row(&of_group, false)[4], r#"north: {"t":81}"#);
    }
}
