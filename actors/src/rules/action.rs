//! Actions that a rule runs when an alarm is raised or cleared, and their validation.

use serde::Deserialize;
use serde_json::{Map, Value as Json};

use super::definition::{parse_duration_in_range, DAY_MS};
use crate::audit::digest;
use crate::device::jobs::{MaintenanceWindow, WindowTimeZone};
use crate::device::{
    check_message, check_section_write, CloudToDeviceMessage, Command, Policy, Precondition, RegistrationStatus,
    SectionWrite, TwinSection, WriteMode, WriteOrigin,
};
use crate::wire::topic::is_method_name;

/// Maximum sizes of a notification's subject and text, in bytes.
const SUBJECT_BYTES_MAX: usize = 500;
const TEXT_BYTES_MAX: usize = 8 * 1024;
/// Maximum size of a method payload, in bytes.
const PAYLOAD_BYTES_MAX: usize = 16 * 1024;
/// Default batching delay for email.
const MAIL_WAIT_MS: u64 = 30_000;
/// Default delay for collecting the devices of a job.
const JOB_WAIT_MS: u64 = 5_000;
/// Prefix of [`super::PendingNotification::address`] for a job. A digest of the job definition follows, so the address
/// survives unrelated edits of the rule.
pub(super) const JOB_PREFIX: &str = "job/";
const JOB_DIGEST_DIGITS: usize = 16;

#[derive(Clone, Debug)]
pub enum RuleAction {
    /// An external action. It runs after it has been committed as a pending notification.
    Notify(Box<NotificationAction>),
    /// A command to the device, run in the commit that raises the alarm. A message has no id here; the id is derived
    /// from the alarm.
    Execute(Box<Command>),
}

#[derive(Clone, Debug)]
pub struct NotificationAction {
    pub target: NotificationTarget,
    /// Notifications within this delay are sent as one batch.
    pub wait_ms: u64,
    /// Quiet hours: no notifications are sent while this window is open.
    pub quiet: Option<MaintenanceWindow>,
    pub subject: Option<String>,
    pub text: Option<String>,
    /// A template for the JSON body of a webhook.
    pub body: Option<String>,
}

/// The target of a notification.
#[derive(Clone, Debug, PartialEq)]
pub enum NotificationTarget {
    /// A destination from the node configuration, by name. The next three variants work the same way.
    Webhook(String),
    Email(String),
    Mqtt(String),
    Kafka(String),
    /// A method call to the device, which must be connected.
    Method {
        name: String,
        payload: String,
        timeout_ms: u64,
    },
    /// Starts a job. Contains the keys of a job file as JSON, which the job code parses.
    Job(String),
}

impl NotificationTarget {
    /// The address of the target as stored in [`super::PendingNotification::address`]: `kind/name`.
    pub fn address(&self) -> String {
        if let Self::Job(text) = self {
            return format!("{JOB_PREFIX}{}", &digest(text.as_bytes())[..JOB_DIGEST_DIGITS]);
        }
        let destination = self.destination();
        destination
            .map(|(kind, name)| format!("{kind}/{name}"))
            .unwrap_or_default()
    }

    /// The kind of destination and its name.
    pub fn destination(&self) -> Option<(&'static str, &str)> {
        match self {
            Self::Webhook(name) => Some(("webhook", name)),
            Self::Email(name) => Some(("email", name)),
            Self::Mqtt(name) => Some(("mqtt", name)),
            Self::Kafka(name) => Some(("kafka", name)),
            Self::Method { .. } | Self::Job(_) => None,
        }
    }
}

/// An action as written in a rule definition.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct ActionSpec {
    webhook: Option<String>,
    email: Option<String>,
    mqtt: Option<String>,
    kafka: Option<String>,
    twin: Option<TwinActionSpec>,
    message: Option<MessageActionSpec>,
    method: Option<MethodActionSpec>,
    job: Option<Map<String, Json>>,
    disable: Option<bool>,
    wait: Option<String>,
    quiet: Option<QuietHoursSpec>,
    subject: Option<String>,
    text: Option<String>,
    body: Option<String>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct TwinActionSpec {
    tags: Option<Json>,
    desired: Option<Json>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct MessageActionSpec {
    body: Json,
    content_type: Option<String>,
    #[serde(default)]
    properties: std::collections::BTreeMap<String, String>,
    ttl: Option<String>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct MethodActionSpec {
    name: String,
    #[serde(default)]
    payload: Json,
    timeout: Option<String>,
}

/// Quiet hours, in the same format as job windows.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct QuietHoursSpec {
    cron: String,
    #[serde(rename = "for")]
    lasts: String,
    zone: Option<String>,
}

const ACTION_KINDS: &str = "webhook, email, mqtt, kafka, twin, message, method, job or disable";
const DESTINATION_ONLY_ERROR: &str =
    "wait, quiet, subject, text and body apply only to destinations; a job also accepts wait";

impl ActionSpec {
    /// Whether the action works without a device, as a group rule requires.
    pub fn supports_groups(&self) -> bool {
        let destinations = [&self.webhook, &self.email, &self.mqtt, &self.kafka];
        self.job.is_some() || destinations.into_iter().any(Option::is_some)
    }

    pub fn compile(self) -> Result<RuleAction, String> {
        let notifications = [
            self.webhook.map(NotificationTarget::Webhook),
            self.email.map(NotificationTarget::Email),
            self.mqtt.map(NotificationTarget::Mqtt),
            self.kafka.map(NotificationTarget::Kafka),
            self.method.map(method).transpose()?,
            self.job
                .map(|job| NotificationTarget::Job(Json::Object(job).to_string())),
        ];
        let commands = [
            self.twin.map(twin).transpose()?,
            self.message.map(message).transpose()?,
            self.disable.map(disable).transpose()?,
        ];
        let mut targets = notifications.into_iter().flatten();
        let mut commands = commands.into_iter().flatten();
        let has_destination_options =
            self.quiet.is_some() || self.subject.is_some() || self.text.is_some() || self.body.is_some();
        let has_options = has_destination_options || self.wait.is_some();
        match (targets.next(), commands.next(), targets.next(), commands.next()) {
            (None, Some(_), None, None) if has_options => Err(DESTINATION_ONLY_ERROR.to_owned()),
            (None, Some(command), None, None) => Ok(RuleAction::Execute(Box::new(command))),
            (Some(target), None, None, None) => {
                let wait_ms = match target {
                    NotificationTarget::Method { .. } if has_options => return Err(DESTINATION_ONLY_ERROR.to_owned()),
                    NotificationTarget::Job(_) if has_destination_options => {
                        return Err(DESTINATION_ONLY_ERROR.to_owned())
                    }
                    NotificationTarget::Job(_) => JOB_WAIT_MS,
                    NotificationTarget::Email(_) => MAIL_WAIT_MS,
                    _ => 0,
                };
                for (name, text, max) in [
                    ("subject", &self.subject, SUBJECT_BYTES_MAX),
                    ("text", &self.text, TEXT_BYTES_MAX),
                    ("body", &self.body, TEXT_BYTES_MAX),
                ] {
                    if text.as_ref().is_some_and(|text| text.len() > max) {
                        return Err(format!("{name} has more than {max} bytes"));
                    }
                }
                let has_text = self.subject.is_some() || self.text.is_some();
                if has_text && !matches!(target, NotificationTarget::Email(_) | NotificationTarget::Webhook(_)) {
                    return Err(
                        "subject and text apply only to email and to webhooks with a format; other destinations \
                         receive JSON"
                            .to_owned(),
                    );
                }
                if self.body.is_some() && (has_text || !matches!(target, NotificationTarget::Webhook(_))) {
                    return Err("body applies only to a webhook, and replaces subject and text".to_owned());
                }
                let wait = self
                    .wait
                    .map(|text| parse_duration_in_range("wait", &text, 0, DAY_MS))
                    .transpose()?;
                Ok(RuleAction::Notify(Box::new(NotificationAction {
                    wait_ms: wait.unwrap_or(wait_ms),
                    quiet: self.quiet.map(quiet).transpose()?,
                    subject: self.subject,
                    text: self.text,
                    body: self.body,
                    target,
                })))
            }
            _ => Err(format!("each action must have exactly one of: {ACTION_KINDS}")),
        }
    }
}

/// Parses `remind` into milliseconds.
pub(super) fn reminder_interval(text: Option<&str>, then: &[RuleAction]) -> Result<Option<u64>, String> {
    let Some(text) = text else { return Ok(None) };
    let notifies = |action: &RuleAction| matches!(action, RuleAction::Notify(notification) if notification.target.destination().is_some());
    if !then.iter().any(notifies) {
        return Err("remind needs a destination in then: webhook, email, mqtt or kafka".to_owned());
    }
    parse_duration_in_range("remind", text, 10_000, 30 * DAY_MS).map(Some)
}

fn quiet(spec: QuietHoursSpec) -> Result<MaintenanceWindow, String> {
    let lasts = parse_duration_in_range("quiet.for", &spec.lasts, 60_000, 7 * DAY_MS)?;
    let zone = WindowTimeZone::parse(spec.zone.as_deref().unwrap_or("UTC").trim())?;
    if matches!(zone, WindowTimeZone::InTwin(..)) {
        return Err("quiet.zone must be the recipients' time zone, such as Europe/Berlin".to_owned());
    }
    MaintenanceWindow::parse(spec.cron.trim(), u32::try_from(lasts / 1000).unwrap_or(u32::MAX), zone)
}

fn twin(spec: TwinActionSpec) -> Result<Command, String> {
    let write = |section: TwinSection, value: Option<Json>| {
        let write = SectionWrite {
            section,
            mode: WriteMode::Merge,
            json: value?.to_string(),
        };
        let checked = check_section_write(&write, &Policy::default());
        Some(checked.map(|()| write).map_err(|refusal| refusal.to_string()))
    };
    let writes = [
        write(TwinSection::Tags, spec.tags),
        write(TwinSection::Desired, spec.desired),
    ];
    let writes = writes.into_iter().flatten().collect::<Result<Vec<_>, _>>()?;
    if writes.is_empty() {
        Err("twin must contain tags, desired or both".to_owned())
    } else {
        Ok(Command::UpdateTwin {
            origin: WriteOrigin::Operator,
            writes,
            condition: None,
        })
    }
}

fn message(spec: MessageActionSpec) -> Result<Command, String> {
    let (body, content_type) = match spec.body {
        Json::String(text) => (text.into_bytes(), spec.content_type),
        json => (
            json.to_string().into_bytes(),
            spec.content_type.or_else(|| Some("application/json".to_owned())),
        ),
    };
    let ttl = spec
        .ttl
        .map(|text| parse_duration_in_range("message.ttl", &text, 1000, 2 * DAY_MS));
    let ttl_secs = ttl.transpose()?.map(|ms| u32::try_from(ms / 1000).unwrap_or(u32::MAX));
    let mut message = CloudToDeviceMessage {
        id: "alarm".to_owned(),
        content_type,
        properties: spec.properties.into_iter().collect(),
        body,
    };
    check_message(&message, ttl_secs, &Policy::default()).map_err(|refusal| refusal.to_string())?;
    message.id.clear();
    Ok(Command::EnqueueMessage {
        message: Box::new(message),
        ttl_secs,
    })
}

fn disable(spec: bool) -> Result<Command, String> {
    if spec {
        Ok(Command::PatchDevice {
            status: Some(RegistrationStatus::Disabled),
            condition: Precondition::None,
            gateway: None,
            credentials: None,
        })
    } else {
        Err("disable must be true or omitted".to_owned())
    }
}

fn method(spec: MethodActionSpec) -> Result<NotificationTarget, String> {
    if !is_method_name(&spec.name) {
        return Err(
            "method.name must have 1 to 128 of the characters allowed in device ids and must not be `res`".to_owned(),
        );
    }
    let payload = spec.payload.to_string();
    if payload.len() > PAYLOAD_BYTES_MAX {
        return Err(format!("method.payload has more than {PAYLOAD_BYTES_MAX} bytes"));
    }
    let timeout = spec.timeout.as_deref().unwrap_or("30s");
    Ok(NotificationTarget::Method {
        name: spec.name,
        payload,
        timeout_ms: parse_duration_in_range("method.timeout", timeout, 1000, 300_000)?,
    })
}
