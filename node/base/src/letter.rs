//! The words of mails about alarms: those that a rule gives, or our own.
//!
//! Templates are in the language of Jinja. What devices are called and say comes in as text and is never read as part of
//! a template; how much a template may reckon is bounded.

use std::borrow::Cow;

use actors::id::DeviceId;
use actors::rules::Owed;
use minijinja::value::Serde;
use minijinja::{Environment, UndefinedBehavior};
use serde::Serialize;
use serde_json::Value;

use crate::stamp;
use crate::template_check::{self, reason, Captures};

/// The members of [`Scene`].
pub const VARIABLES: [&str; 11] = [
    "rule", "severity", "change", "device", "state", "since", "values", "tags", "reported", "count", "alarms",
];

/// Steps that one template may take.
const FUEL: u64 = 200_000;
/// Alarms that a mail tells one by one.
pub const TOLD_MAX: usize = 50;
/// Characters of a subject; mail programs show less.
const SUBJECT_CHARS_MAX: usize = 200;
const TEXT_BYTES_MAX: usize = 256 * 1024;

#[derive(Debug, PartialEq, Eq)]
pub struct Letter {
    pub subject: String,
    pub text: String,
}

/// One alarm, for templates.
#[derive(Clone, Debug, Serialize)]
pub struct About {
    /// Or the group that it is of.
    pub device: String,
    pub state: &'static str,
    pub since: String,
    /// What the rule saw.
    pub values: Value,
    /// As far as the template asks for them.
    pub tags: Value,
    pub reported: Value,
}

/// What templates may name.
#[derive(Clone, Debug, Serialize)]
pub struct Scene {
    pub rule: String,
    /// `raised`, `cleared`, `woke` or `reminded`.
    pub change: &'static str,
    pub severity: &'static str,
    /// How many alarms it is about; the first [`TOLD_MAX`] are told.
    pub count: usize,
    pub alarms: Vec<About>,
    /// The first one.
    #[serde(flatten)]
    pub first: About,
}

impl About {
    pub fn new(device: &DeviceId, owed: &Owed) -> Self {
        Self {
            device: owed.alarm.group.clone().unwrap_or_else(|| device.to_string()),
            state: owed.alarm.state().name(),
            since: stamp::text(owed.alarm.since),
            values: serde_json::from_str(&owed.alarm.values).unwrap_or_default(),
            tags: Value::Null,
            reported: Value::Null,
        }
    }
}

pub(crate) fn environment() -> Environment<'static> {
    let mut environment = Environment::new();
    environment.set_fuel(Some(FUEL));
    environment.set_undefined_behavior(UndefinedBehavior::Chainable);
    environment
}

/// # Errors
/// Says what is wrong with a template.
pub fn check(template: &str) -> Result<(), String> {
    template_check::check(&environment(), template, &VARIABLES, Captures::Allowed)
}

/// Whether a template uses `count` or `alarms`. Otherwise it describes only the first alarm of a notification.
pub fn covers_several_alarms(template: &str) -> bool {
    let environment = environment();
    let used = environment.template_from_str(template);
    let used = used.map(|used| used.undeclared_variables(false)).unwrap_or_default();
    used.contains("count") || used.contains("alarms")
}

impl Letter {
    /// With the rule's own words where it has some that make sense.
    pub fn write(scene: &Scene, subject: Option<&str>, text: Option<&str>) -> Self {
        let render = |template: Option<&str>, own: String| match template {
            None => own,
            Some(template) => match environment().render_str(template, Serde(scene)) {
                Ok(text) => text,
                Err(error) => format!("{own}\n\n(The rule's own words fail: {})", reason(&error)),
            },
        };
        let subject = render(subject, own_subject(scene));
        let subject = subject.replace(char::is_control, " ");
        let subject = subject.split_whitespace().collect::<Vec<_>>().join(" ");
        let omits_alarms = scene.count > 1 && text.is_some_and(|text| !covers_several_alarms(text));
        let mut text = render(text, own_text(scene));
        if omits_alarms {
            text = format!("{text}\n\nAll alarms of this notification:\n{}", own_text(scene));
        }
        text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
        Self {
            subject: subject.chars().take(SUBJECT_CHARS_MAX).collect(),
            text,
        }
    }

    /// As [`Self::write`], for templates of `then`, which serve every change of an alarm. A subject that would read
    /// as if the alarm was raised gets the prefix `[cleared]` or `[reminder]`.
    pub fn write_marked(scene: &Scene, subject: Option<&str>, text: Option<&str>) -> Self {
        let mut letter = Self::write(scene, subject, text);
        let Some(mark) = mark(scene.change).filter(|_| subject.is_some()) else {
            return letter;
        };
        let mut raised = scene.clone();
        raised.change = "raised";
        for about in raised.alarms.iter_mut().chain([&mut raised.first]) {
            about.state = "active";
        }
        if Self::write(&raised, subject, None).subject == letter.subject {
            letter.subject.insert_str(0, &format!("[{mark}] "));
        }
        letter
    }
}

fn mark(change: &str) -> Option<&'static str> {
    match change {
        "cleared" => Some("cleared"),
        "reminded" => Some("reminder"),
        _ => None,
    }
}

fn own_subject(scene: &Scene) -> String {
    let mark = mark(scene.change).unwrap_or(scene.severity);
    let whom = match scene.count {
        1 => Cow::Borrowed(scene.first.device.as_str()),
        count => Cow::Owned(format!("{} devices", grouped(count))),
    };
    format!("[{mark}] {}: {whom}", scene.rule)
}

fn own_text(scene: &Scene) -> String {
    let mut text = String::new();
    for about in &scene.alarms {
        text.push_str(&format!("{}: {} since {}\n", about.device, about.state, about.since));
        for (name, value) in about.values.as_object().into_iter().flatten() {
            text.push_str(&format!("  {name} = {value}\n"));
        }
    }
    if scene.count > scene.alarms.len() {
        text.push_str(&format!("… and {} others\n", grouped(scene.count - scene.alarms.len())));
    }
    text.push_str(&format!("\nholdfast alarm list --rule {}\n", scene.rule));
    text
}

/// 10,212
fn grouped(count: usize) -> String {
    let digits = count.to_string();
    let mut told = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            told.push(',');
        }
        told.push(digit);
    }
    told
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn scene(count: usize) -> Scene {
        let about = About {
            device: "pump-7".into(),
            state: "active",
            since: "2026-03-01T08:00:00.000Z".into(),
            values: json!({ "t": 83.1 }),
            tags: json!({ "site": "{{ 7 * 7 }}\r\nBcc: all@example.com" }),
            reported: Value::Null,
        };
        Scene {
            rule: "hot-pump".into(),
            change: "raised",
            severity: "critical",
            count,
            alarms: vec![about.clone()],
            first: about,
        }
    }

    #[test]
    fn our_own_words_say_what_and_how_many() {
        let one = Letter::write(&scene(1), None, None);
        assert_eq!(one.subject, "[critical] hot-pump: pump-7");
        assert!(one.text.contains("  t = 83.1\n"), "{}", one.text);
        let many = Letter::write(&scene(10_212), None, None);
        assert_eq!(many.subject, "[critical] hot-pump: 10,212 devices");
        assert!(many.text.contains("10,211 others"), "{}", many.text);
    }

    #[test]
    fn only_a_raised_alarm_has_the_subject_of_one() {
        for (change, template, expected) in [
            ("raised", "Oil change: {{ device }}", "Oil change: pump-7"),
            ("cleared", "Oil change: {{ device }}", "[cleared] Oil change: pump-7"),
            ("reminded", "{{ count }} silent", "[reminder] 1 silent"),
            ("cleared", "{{ device }} {{ change }}", "pump-7 cleared"),
        ] {
            let scene = Scene { change, ..scene(1) };
            assert_eq!(Letter::write_marked(&scene, Some(template), None).subject, expected);
        }
    }

    #[test]
    fn the_variables_are_the_members_of_the_context() {
        let context = serde_json::to_value(scene(1)).unwrap();
        assert_eq!(context.as_object().unwrap().len(), VARIABLES.len());
        assert!(VARIABLES.iter().all(|name| context.get(*name).is_some()));
    }

    #[test]
    fn a_text_about_one_alarm_is_followed_by_the_others() {
        let mut two = scene(2);
        two.alarms.push(About {
            device: "pump-8".into(),
            ..two.first.clone()
        });
        let text = |template: &str| Letter::write(&two, None, Some(template)).text;
        assert!(text("{{ device }} is hot").contains("pump-8: active"));
        assert_eq!(text("{{ count }} are hot"), "2 are hot");
    }

    #[test]
    fn a_subject_has_no_control_characters() {
        assert_eq!(Letter::write(&scene(1), Some("a\0b\u{1b}"), None).subject, "a b");
    }

    #[test]
    fn what_a_device_says_stays_text() {
        let letter = Letter::write(
            &scene(1),
            Some("{{ device }} at {{ tags.site }}"),
            Some("{{ values.t }} °C"),
        );
        assert_eq!(letter.subject, "pump-7 at {{ 7 * 7 }} Bcc: all@example.com");
        assert_eq!(letter.text, "83.1 °C");
    }

    #[test]
    fn a_template_that_fails_tells_of_the_alarm_all_the_same() {
        assert!(check("{{ device }").is_err() && check("{{ device }}").is_ok());
        let endless = "{% for a in range(9999) %}{% for b in range(9999) %}x{% endfor %}{% endfor %}";
        let letter = Letter::write(&scene(1), None, Some(endless));
        assert!(letter.text.starts_with("pump-7: active"), "{}", letter.text);
        assert!(letter.text.contains("own words fail"), "{}", letter.text);
    }
}
