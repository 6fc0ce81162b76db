//! `holdfast alarm …`: lists, acknowledges, snoozes and clears the alarms that rules raise.

use actors::rules::ENDED_ALARMS_MAX;
use clap::{Args, Subcommand};
use node_api::alarms::{AcknowledgeBody, AlarmParams, AlarmView, SnoozeBody};
use serde_json::json;

use super::device::{client, ClusterTarget};
use super::failure::CliError;
use super::output::{self, OutputMode};
use super::value_parsers;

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
    /// Devices per page, 1 to 1000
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
pub async fn run(command: AlarmCommand, output: OutputMode) -> Result<(), CliError> {
    let (id, action, outcome) = match command {
        AlarmCommand::List(args) => return list(args, output, false).await,
        AlarmCommand::History(mut args) => {
            args.state = Some("cleared".to_owned());
            return list(args, output, true).await;
        }
        AlarmCommand::Ack(AlarmIdArgs { id, note, target }) => {
            client(&target)?
                .acknowledge_alarm(&id, &AcknowledgeBody { note })
                .await?;
            (id, "acknowledge", "is acknowledged".to_owned())
        }
        AlarmCommand::Clear(AlarmIdArgs { id, note, target }) => {
            client(&target)?.clear_alarm(&id, &AcknowledgeBody { note }).await?;
            (id, "clear", "is cleared".to_owned())
        }
        AlarmCommand::Snooze { one, until } => {
            let body = SnoozeBody { until, note: one.note };
            client(&one.target)?.snooze_alarm(&one.id, &body).await?;
            (one.id, "snooze", format!("is snoozed: {}", body.until))
        }
    };
    output.print_line(&json!({ "id": id, "done": action }), &format!("{id} {outcome}"));
    Ok(())
}

async fn list(args: AlarmListArgs, output: OutputMode, with_steps: bool) -> Result<(), CliError> {
    let is_history = args
        .state
        .as_ref()
        .is_some_and(|it| it.to_lowercase().contains("cleared"));
    let is_filtered = args.rule.is_some() || args.severity.is_some() || args.from.is_some();
    let params = AlarmParams {
        state: args.state,
        severity: args.severity,
        rule: args.rule,
        device: None,
        groups: None,
        condition: args.condition,
        from: args.from,
        limit: Some(args.limit.to_string()),
        cursor: args.cursor,
        timeout_ms: None,
    };
    let response = client(&args.target)?.list_alarms(params).await?;
    output.print(&response.raw, || {
        let head = [
            "ALARM",
            "SEVERITY",
            "STATE",
            "SINCE",
            if with_steps { "WHAT HAPPENED" } else { "VALUES" },
        ];
        let rows = response.body.items.iter().map(|item| row(item, with_steps));
        output::table(&head, rows.collect());
        output::next_page(response.body.next.as_deref());
    });
    if is_history && may_be_incomplete(&response.body.items, is_filtered) {
        output::warn(&format!(
            "note: each device retains only its last {ENDED_ALARMS_MAX} cleared alarms, over all rules, so older ones \
             may be missing; route the changes feed elsewhere for a complete history"
        ));
    }
    Ok(())
}

/// Whether a device may have lost cleared alarms. A filter can hide the alarms that replaced them.
fn may_be_incomplete(cleared: &[AlarmView], is_filtered: bool) -> bool {
    let mut devices = cleared.chunk_by(|a, b| a.device == b.device);
    is_filtered || devices.any(|alarms| alarms.len() >= ENDED_ALARMS_MAX)
}

fn row(view: &AlarmView, with_steps: bool) -> Vec<String> {
    let alarm = &view.alarm;
    let shadow = if alarm.shadow { " (shadow)" } else { "" };
    let steps = view.steps.iter().map(|step| match step.by.as_str() {
        "" => format!("{} {}", step.at, step.change),
        by => format!("{} {} by {by}", step.at, step.change),
    });
    let details = match (with_steps, &alarm.group) {
        (true, _) => steps.collect::<Vec<_>>().join("; "),
        (false, Some(group)) => format!("{group}: {}", alarm.values),
        (false, None) => alarm.values.to_string(),
    };
    let state = format!("{}{shadow}", alarm.state);
    vec![
        view.id.clone(),
        alarm.severity.clone(),
        state,
        alarm.since.clone(),
        details,
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_or_filtered_history_may_be_incomplete() {
        let alarm = json!({
            "id": "hot:pump", "device": "pump", "rule": "hot", "number": 1, "severity": "critical", "state": "cleared",
            "since": "T", "values": {}, "steps": [],
        });
        let alarm: AlarmView = serde_json::from_value(alarm).unwrap();
        let mut cleared = vec![alarm; ENDED_ALARMS_MAX];
        assert!(may_be_incomplete(&cleared, false));
        cleared[0].device = "fan".to_owned();
        assert!(!may_be_incomplete(&cleared, false));
        assert!(may_be_incomplete(&[], true));
    }

    #[test]
    fn row_shows_values_or_state_changes() {
        let alarm = json!({
            "id": "hot:pump", "device": "pump", "rule": "hot", "number": 1, "severity": "critical", "state": "cleared",
            "since": "T", "values": { "t": 81 },
            "steps": [
                { "at": "A", "change": "raised", "by": "", "note": "" },
                { "at": "B", "change": "acknowledged", "by": "Ada", "note": "" },
            ],
        });
        let mut view: AlarmView = serde_json::from_value(alarm).unwrap();
        assert_eq!(row(&view, false)[4], r#"{"t":81}"#);
        assert_eq!(row(&view, true)[4], "A raised; B acknowledged by Ada");
        view.alarm.group = Some("north".to_owned());
        assert_eq!(row(&view, false)[4], r#"north: {"t":81}"#);
    }
}
