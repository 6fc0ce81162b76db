//! `holdfast alarm …`: what rules have found, and what people say to it.

use clap::{Args, Subcommand};
use reqwest::Method;
use serde_json::{json, Value};

use super::device::{call, escape, query, show_next, shown, Target, JSON};
use super::failure::Failure;
use super::output::{self, Output};
use super::typed;

const PATH: &str = "/api/v1/alarms";

#[derive(Args, Clone, Debug)]
pub struct Listed {
    /// pending, active, acknowledged, snoozed, latched, or cleared; several with commas. Default: all open ones
    #[arg(long, value_name = "STATES", value_parser = typed::word)]
    state: Option<String>,
    /// info, warning, critical; several with commas
    #[arg(long, value_name = "SEVERITIES", value_parser = typed::word)]
    severity: Option<String>,
    /// Only of this rule
    #[arg(long, value_name = "NAME", value_parser = typed::word)]
    rule: Option<String>,
    /// Only of devices of which this is true: tags.site = 'north'
    #[arg(long = "where", value_name = "CONDITION")]
    condition: Option<String>,
    /// Only raised since: a time such as 2026-03-01T08:00:00Z, or so long ago, as -7d
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = typed::word)]
    from: Option<String>,
    /// Devices of a page, 1..=1000
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=1000))]
    limit: u32,
    /// Continue after an earlier page
    #[arg(long)]
    cursor: Option<String>,
    #[command(flatten)]
    target: Target,
}

#[derive(Args, Clone, Debug)]
pub struct OneAlarm {
    /// Rule and device, as `holdfast alarm list` shows them: hot-pump:pump-7
    #[arg(value_name = "ALARM", value_parser = typed::word)]
    id: String,
    /// What others should know
    #[arg(long, value_name = "TEXT", default_value = "")]
    note: String,
    #[command(flatten)]
    target: Target,
}

#[derive(Subcommand, Clone, Debug)]
pub enum AlarmCommand {
    /// List alarms
    #[command(after_help = "Example:\n  holdfast alarm list --severity critical --where \"tags.site = 'north'\"")]
    List(Listed),
    /// Say that you have seen an alarm
    #[command(after_help = "Example:\n  holdfast alarm ack hot-pump:pump-7 --note \"on my way\"")]
    Ack(OneAlarm),
    /// Hear nothing of an alarm for a while
    #[command(after_help = "Example:\n  holdfast alarm snooze hot-pump:pump-7 --until 2h")]
    Snooze {
        #[command(flatten)]
        one: OneAlarm,
        /// How long, as 2h, or until when; 0s ends it
        #[arg(long, value_name = "TIME", value_parser = typed::word)]
        until: String,
    },
    /// End an alarm by hand
    #[command(after_help = "Example:\n  holdfast alarm clear hot-pump:pump-7 --note \"sensor replaced\"")]
    Clear(OneAlarm),
    /// List alarms that are over, with what happened to them
    #[command(after_help = "Example:\n  holdfast alarm history --from -7d --rule hot-pump")]
    History(Listed),
}

/// # Errors
/// What went wrong, with its exit code.
pub async fn run(command: AlarmCommand, output: Output) -> Result<(), Failure> {
    match command {
        AlarmCommand::List(listed) => list(listed, output, false).await,
        AlarmCommand::History(mut listed) => {
            listed.state = Some("cleared".to_owned());
            list(listed, output, true).await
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

async fn change(one: &OneAlarm, (what, body): (&str, Value), output: Output, done: &str) -> Result<(), Failure> {
    let path = format!("{PATH}/{}/{what}", escape(&one.id));
    call(&one.target, Method::POST, &path, vec![], Some((JSON, body))).await?;
    match output {
        Output::Json => output::json(&json!({ "id": one.id, "done": what })),
        Output::Table => output::line(&format!("{} {done}", one.id)),
    }
    Ok(())
}

async fn list(listed: Listed, output: Output, with_steps: bool) -> Result<(), Failure> {
    let query = query(&[
        ("state", listed.state),
        ("severity", listed.severity),
        ("rule", listed.rule),
        ("where", listed.condition),
        ("from", listed.from),
        ("limit", Some(listed.limit.to_string())),
        ("cursor", listed.cursor),
    ]);
    let answer = call(&listed.target, Method::GET, &format!("{PATH}{query}"), vec![], None).await?;
    match output {
        Output::Json => output::json(&answer.body),
        Output::Table => {
            let items = answer.body["items"].as_array().map_or(&[][..], Vec::as_slice);
            let head = [
                "ALARM",
                "SEVERITY",
                "STATE",
                "SINCE",
                if with_steps { "WHAT HAPPENED" } else { "VALUES" },
            ];
            output::table(&head, items.iter().map(|item| row(item, with_steps)).collect());
            show_next(&answer.body);
        }
    }
    Ok(())
}

fn row(alarm: &Value, with_steps: bool) -> Vec<String> {
    let mut row: Vec<String> = ["id", "severity", "state", "since"]
        .map(|field| shown(&alarm[field]))
        .into();
    if alarm["shadow"] == true {
        row[2].push_str(" (shadow)");
    }
    let steps = alarm["steps"].as_array().into_iter().flatten().map(|step| {
        let by = shown(&step["by"]);
        let by = if by.is_empty() { by } else { format!(" by {by}") };
        format!("{} {}{by}", shown(&step["at"]), shown(&step["change"]))
    });
    row.push(match with_steps {
        true => steps.collect::<Vec<_>>().join("; "),
        false => match alarm["group"].as_str() {
            Some(group) => format!("{group}: {}", shown(&alarm["values"])),
            None => shown(&alarm["values"]),
        },
    });
    row
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_says_what_and_who() {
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
