//! The payloads of Slack, Microsoft Teams, PagerDuty and Alertmanager. No I/O.

use actors::audit::digest;
use actors::rules::{AlarmTransition, Severity};
use actors::time::Timestamp;
use node_base::rfc3339;
use serde_json::{json, Value};

use super::delivery::DueNotification;
use crate::email_template::AlarmEmail;

/// Slack recommends at most 4,000 characters, and Teams accepts 28 KB including the card's markup.
const CHAT_TEXT_BYTES_MAX: usize = 3_000;
const CARD_LINES_MAX: usize = 60;
/// Size limit of PagerDuty's details and Alertmanager's description.
const DETAIL_BYTES_MAX: usize = 8 * 1024;
/// An alert that is not refreshed for this long is resolved by Alertmanager. An explicit end overrides its
/// `resolve_timeout`, so an outage of Holdfast does not look like a recovery.
const ALERT_LIFETIME_MS: u64 = 86_400_000;
/// How long refreshes repeat the end of an alert whose severity was edited, as Prometheus does for resolved alerts.
const RESOLVE_REPEAT_MS: u64 = 15 * 60_000;

fn truncated(text: &str, bytes_max: usize) -> String {
    let text = text.trim();
    if text.len() <= bytes_max {
        text.to_owned()
    } else {
        format!("{}…", &text[..text.floor_char_boundary(bytes_max)])
    }
}

/// An incoming webhook's message. Escaping and `mrkdwn` keep device text from becoming a mention, link or format.
pub fn slack(message: &AlarmEmail) -> Value {
    let text = format!("{}\n{}", message.subject, truncated(&message.text, CHAT_TEXT_BYTES_MAX));
    let text = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    json!({ "text": text, "mrkdwn": false, "unfurl_links": false, "unfurl_media": false })
}

/// An Adaptive Card for a workflow's webhook. Unlike `TextBlock`, `TextRun` does not interpret Markdown.
pub fn teams(message: &AlarmEmail) -> Value {
    let block = |text: &str, weight: &str| {
        let run = json!({ "type": "TextRun", "text": text, "weight": weight });
        json!({ "type": "RichTextBlock", "inlines": [run] })
    };
    let text = truncated(&message.text, CHAT_TEXT_BYTES_MAX);
    let mut lines = text.lines().filter(|line| !line.trim().is_empty());
    let mut body = vec![block(&message.subject, "Bolder")];
    body.extend(lines.by_ref().take(CARD_LINES_MAX).map(|line| block(line, "Default")));
    body.extend(lines.next().map(|_| block("…", "Default")));
    let card = json!({
        "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
        "type": "AdaptiveCard",
        "version": "1.2",
        "body": body,
    });
    let content_type = "application/vnd.microsoft.card.adaptive";
    json!({ "type": "message", "attachments": [{ "contentType": content_type, "contentUrl": null, "content": card }] })
}

/// An event of the Events API v2, without its `routing_key`. All changes of one alarm have the same `dedup_key`.
pub fn pagerduty(tenant: &str, due: &DueNotification, message: &AlarmEmail) -> Value {
    let (notification, alarm) = (&due.notification, &due.notification.alarm);
    let identity = format!("{tenant}/{}/{}/{}", due.device.device, notification.rule, alarm.number);
    let key = format!("holdfast-{}", digest(identity.as_bytes()));
    if notification.change == AlarmTransition::Cleared {
        return json!({ "event_action": "resolve", "dedup_key": key });
    }
    let summary = Some(message.subject.as_str()).filter(|subject| !subject.is_empty());
    let values: Value = serde_json::from_str(&alarm.values).unwrap_or_default();
    json!({
        "event_action": "trigger",
        "dedup_key": key,
        "client": "Holdfast",
        "payload": {
            "summary": summary.unwrap_or(&*notification.rule),
            "source": alarm.group.clone().unwrap_or_else(|| due.device.device.to_string()),
            "severity": alarm.severity.name(),
            "timestamp": rfc3339::text(alarm.since),
            "group": tenant,
            "class": notification.rule,
            "custom_details": { "text": truncated(&message.text, DETAIL_BYTES_MAX), "values": values },
        },
    })
}

/// The elements for one alarm in the array that `POST /api/v2/alerts` accepts. Labels identify an alert, so after a
/// severity edit the alert with the previous severity is resolved.
pub fn alerts(tenant: &str, due: &DueNotification, message: &AlarmEmail, now: Timestamp) -> Vec<Value> {
    let (notification, alarm) = (&due.notification, &due.notification.alarm);
    let alert = |severity: Severity, ends_at: Timestamp| {
        let mut labels = json!({ "alertname": notification.rule, "severity": severity.name(), "tenant": tenant });
        match &alarm.group {
            Some(group) => labels["group"] = json!(group),
            None => labels["device"] = json!(due.device.device.to_string()),
        }
        json!({
            "labels": labels,
            "annotations": { "summary": message.subject, "description": truncated(&message.text, DETAIL_BYTES_MAX) },
            "startsAt": rfc3339::text(alarm.raised_at.unwrap_or(alarm.since).min(ends_at)),
            "endsAt": rfc3339::text(ends_at),
        })
    };
    let is_cleared = notification.change == AlarmTransition::Cleared;
    let ends_at = if is_cleared {
        notification.at.min(now)
    } else {
        now.plus_millis(ALERT_LIFETIME_MS)
    };
    let superseded = alarm.steps.iter().filter_map(|step| {
        let former = step.previous_severity().filter(|former| *former != alarm.severity)?;
        (is_cleared || now < step.at.plus_millis(RESOLVE_REPEAT_MS)).then(|| alert(former, step.at.min(now)))
    });
    superseded.chain([alert(alarm.severity, ends_at)]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::notifications::scheduler::tests::due;

    fn message(text: &str) -> AlarmEmail {
        AlarmEmail {
            subject: "hot".to_owned(),
            text: text.to_owned(),
        }
    }

    #[test]
    fn device_text_mentions_no_slack_channel() {
        assert_eq!(slack(&message("<!channel> &"))["text"], "hot\n&lt;!channel&gt; &amp;");
    }

    #[test]
    fn a_card_fits_the_limit_of_teams() {
        for text in ["\u{1}".repeat(100_000), "\u{1}\n".repeat(100_000), "é".repeat(100_000)] {
            assert!(teams(&message(&text)).to_string().len() < 28_000);
        }
    }

    #[test]
    fn pagerduty_resolves_only_the_same_alarm() {
        let (raised, mut cleared) = (due("hot", 1), due("hot", 1));
        (cleared.notification.change, cleared.notification.number) = (AlarmTransition::Cleared, 2);
        let event = |due: &DueNotification| pagerduty("default", due, &message(""));
        assert_eq!(event(&cleared)["event_action"], "resolve");
        assert_eq!(event(&cleared)["dedup_key"], event(&raised)["dedup_key"]);
        assert_ne!(event(&due("hot", 2))["dedup_key"], event(&raised)["dedup_key"]);
    }
}
