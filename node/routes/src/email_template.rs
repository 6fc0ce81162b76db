//! Renders alarm emails from a rule's templates or the built-in defaults.
//!
//! Templates use Jinja syntax. Device names and data are inserted as text and never evaluated. Template execution is
//! limited by a step budget.

use std::borrow::Cow;

use actors::id::DeviceId;
use actors::rules::PendingNotification;
use minijinja::value::Serde;
use node_base::rfc3339;
use node_formats::numbers::grouped;
use node_live::alarm::ValueLabels;
use node_templates::check::{reason, Captures};
use node_templates::environment;
use serde::Serialize;
use serde_json::Value;

/// The members of [`AlarmTemplateContext`].
pub const VARIABLES: [&str; 13] = [
    "rule",
    "severity",
    "change",
    "device",
    "state",
    "since",
    "values",
    "units",
    "display_names",
    "tags",
    "reported",
    "count",
    "alarms",
];

/// Maximum number of alarms listed in one email.
pub const LISTED_ALARMS_MAX: usize = 50;
/// Maximum subject length, in characters.
const SUBJECT_CHARS_MAX: usize = 200;
const TEXT_BYTES_MAX: usize = 256 * 1024;

#[derive(Debug, PartialEq, Eq)]
pub struct AlarmEmail {
    pub subject: String,
    pub text: String,
}

/// The template variables of one alarm.
#[derive(Clone, Debug, Serialize)]
pub struct AlarmTemplateData {
    /// The device ID, or the group name for a group alarm.
    pub device: String,
    pub state: &'static str,
    pub since: String,
    /// The values that the rule evaluated.
    pub values: Value,
    #[serde(flatten)]
    pub labels: ValueLabels,
    /// Only populated if the template uses them.
    pub tags: Value,
    pub reported: Value,
}

/// The variables available to templates.
#[derive(Clone, Debug, Serialize)]
pub struct AlarmTemplateContext {
    pub rule: String,
    /// `raised`, `cleared`, `woke` or `reminded`.
    pub change: &'static str,
    pub severity: &'static str,
    /// Total number of alarms. Only the first [`LISTED_ALARMS_MAX`] are listed.
    pub count: usize,
    pub alarms: Vec<AlarmTemplateData>,
    /// The first alarm.
    #[serde(flatten)]
    pub first: AlarmTemplateData,
}

impl AlarmTemplateData {
    pub fn new(device: &DeviceId, pending: &PendingNotification) -> Self {
        Self {
            device: pending.alarm.group.clone().unwrap_or_else(|| device.to_string()),
            state: pending.alarm.state().name(),
            since: rfc3339::text(pending.alarm.since),
            values: serde_json::from_str(&pending.alarm.values).unwrap_or_default(),
            labels: ValueLabels::default(),
            tags: Value::Null,
            reported: Value::Null,
        }
    }
}

pub fn check(template: &str) -> Result<(), String> {
    node_templates::check::check(&environment(), template, &VARIABLES, Captures::Allowed)
}

/// Whether a template uses `count` or `alarms`. Otherwise it describes only the first alarm of a notification.
pub fn covers_several_alarms(template: &str) -> bool {
    let environment = environment();
    let used = environment.template_from_str(template);
    let used = used.map(|used| used.undeclared_variables(false)).unwrap_or_default();
    used.contains("count") || used.contains("alarms")
}

impl AlarmEmail {
    /// Renders the rule's templates, and falls back to the default text if one is absent or fails.
    pub fn render_email(context: &AlarmTemplateContext, subject: Option<&str>, text: Option<&str>) -> Self {
        let render = |template: Option<&str>, fallback: String| match template {
            None => fallback,
            Some(template) => match environment().render_str(template, Serde(context)) {
                Ok(text) => text,
                Err(error) => format!("{fallback}\n\n(The rule's template failed: {})", reason(&error)),
            },
        };
        let subject = render(subject, default_subject(context));
        let subject = subject.replace(char::is_control, " ");
        let subject = subject.split_whitespace().collect::<Vec<_>>().join(" ");
        let omits_alarms = context.count > 1 && text.is_some_and(|text| !covers_several_alarms(text));
        let mut text = render(text, default_text(context));
        if omits_alarms {
            text = format!("{text}\n\nAll alarms of this notification:\n{}", default_text(context));
        }
        text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
        Self {
            subject: subject.chars().take(SUBJECT_CHARS_MAX).collect(),
            text,
        }
    }

    /// Like [`Self::render_email`], for templates of `then`, which serve every change of an alarm. A subject that would
    /// read as if the alarm was raised gets the prefix `[cleared]` or `[reminder]`.
    pub fn render_with_prefix(context: &AlarmTemplateContext, subject: Option<&str>, text: Option<&str>) -> Self {
        let mut email = Self::render_email(context, subject, text);
        let Some(mark) = mark(context.change).filter(|_| subject.is_some()) else {
            return email;
        };
        let mut raised = context.clone();
        raised.change = "raised";
        for alarm in raised.alarms.iter_mut().chain([&mut raised.first]) {
            alarm.state = "active";
        }
        if Self::render_email(&raised, subject, None).subject == email.subject {
            email.subject.insert_str(0, &format!("[{mark}] "));
        }
        email
    }
}

fn mark(change: &str) -> Option<&'static str> {
    match change {
        "cleared" => Some("cleared"),
        "reminded" => Some("reminder"),
        _ => None,
    }
}

fn default_subject(context: &AlarmTemplateContext) -> String {
    let mark = mark(context.change).unwrap_or(context.severity);
    let target = match context.count {
        1 => Cow::Borrowed(context.first.device.as_str()),
        count => Cow::Owned(format!("{} devices", grouped(count as u64))),
    };
    format!("[{mark}] {}: {target}", context.rule)
}

fn default_text(context: &AlarmTemplateContext) -> String {
    let mut text = String::new();
    for alarm in &context.alarms {
        text.push_str(&format!("{}: {} since {}\n", alarm.device, alarm.state, alarm.since));
        for (name, value) in alarm.values.as_object().into_iter().flatten() {
            let unit = alarm
                .labels
                .units
                .get(name)
                .filter(|_| value.is_number())
                .map(|unit| format!(" {unit}"))
                .unwrap_or_default();
            let label = alarm
                .labels
                .display_names
                .get(name)
                .map(|label| format!("{label}: "))
                .unwrap_or_default();
            text.push_str(&format!("  {label}{name} = {value}{unit}\n"));
        }
    }
    if context.count > context.alarms.len() {
        text.push_str(&format!(
            "… and {} others\n",
            grouped((context.count - context.alarms.len()) as u64)
        ));
    }
    text.push_str(&format!("\nholdfast alarm list --rule {}\n", context.rule));
    text
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn sample_context(count: usize) -> AlarmTemplateContext {
        let alarm = AlarmTemplateData {
            labels: ValueLabels::default(),
            device: "pump-7".into(),
            state: "active",
            since: "2026-03-01T08:00:00.000Z".into(),
            values: json!({ "t": 83.1 }),
            tags: json!({ "site": "{{ 7 * 7 }}\r\nBcc: all@example.com" }),
            reported: Value::Null,
        };
        AlarmTemplateContext {
            rule: "hot-pump".into(),
            change: "raised",
            severity: "critical",
            count,
            alarms: vec![alarm.clone()],
            first: alarm,
        }
    }

    #[test]
    fn default_email_shows_alarm_and_count() {
        let one = AlarmEmail::render_email(&sample_context(1), None, None);
        assert_eq!(one.subject, "[critical] hot-pump: pump-7");
        assert!(one.text.contains("  t = 83.1\n"), "{}", one.text);
        let many = AlarmEmail::render_email(&sample_context(10_212), None, None);
        assert_eq!(many.subject, "[critical] hot-pump: 10,212 devices");
        assert!(many.text.contains("10,211 others"), "{}", many.text);
    }

    #[test]
    fn cleared_and_reminder_subjects_are_prefixed() {
        for (change, template, expected) in [
            ("raised", "Oil change: {{ device }}", "Oil change: pump-7"),
            ("cleared", "Oil change: {{ device }}", "[cleared] Oil change: pump-7"),
            ("reminded", "{{ count }} silent", "[reminder] 1 silent"),
            ("cleared", "{{ device }} {{ change }}", "pump-7 cleared"),
        ] {
            let context = AlarmTemplateContext {
                change,
                ..sample_context(1)
            };
            assert_eq!(
                AlarmEmail::render_with_prefix(&context, Some(template), None).subject,
                expected
            );
        }
    }

    #[test]
    fn the_variables_are_the_members_of_the_context() {
        let context = serde_json::to_value(sample_context(1)).unwrap();
        assert_eq!(context.as_object().unwrap().len(), VARIABLES.len());
        assert!(VARIABLES.iter().all(|name| context.get(*name).is_some()));
    }

    #[test]
    fn a_text_about_one_alarm_is_followed_by_the_others() {
        let mut two = sample_context(2);
        two.alarms.push(AlarmTemplateData {
            device: "pump-8".into(),
            ..two.first.clone()
        });
        let text = |template: &str| AlarmEmail::render_email(&two, None, Some(template)).text;
        assert!(text("{{ device }} is hot").contains("pump-8: active"));
        assert_eq!(text("{{ count }} are hot"), "2 are hot");
    }

    #[test]
    fn a_subject_has_no_control_characters() {
        assert_eq!(
            AlarmEmail::render_email(&sample_context(1), Some("a\0b\u{1b}"), None).subject,
            "a b"
        );
    }

    #[test]
    fn device_data_is_not_evaluated() {
        let email = AlarmEmail::render_email(
            &sample_context(1),
            Some("{{ device }} at {{ tags.site }}"),
            Some("{{ values.t }} °C"),
        );
        assert_eq!(email.subject, "pump-7 at {{ 7 * 7 }} Bcc: all@example.com");
        assert_eq!(email.text, "83.1 °C");
    }

    #[test]
    fn failed_template_falls_back_to_default() {
        assert!(check("{{ device }").is_err() && check("{{ device }}").is_ok());
        let endless = "{% for a in range(9999) %}{% for b in range(9999) %}x{% endfor %}{% endfor %}";
        let email = AlarmEmail::render_email(&sample_context(1), None, Some(endless));
        assert!(email.text.starts_with("pump-7: active"), "{}", email.text);
        assert!(email.text.contains("template failed"), "{}", email.text);
    }
}
