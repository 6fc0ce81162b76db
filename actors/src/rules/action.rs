//! What a rule does once it has raised an alarm, and once that is over.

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

/// Bytes of a subject, and of a text, of notices.
const SUBJECT_BYTES_MAX: usize = 500;
const TEXT_BYTES_MAX: usize = 8 * 1024;
/// Bytes of what a method is given.
const PAYLOAD_BYTES_MAX: usize = 16 * 1024;
/// Mails are gathered for so long unless a rule says otherwise.
const MAIL_WAIT_MS: u64 = 30_000;
/// … and devices for a job.
const JOB_WAIT_MS: u64 = 5_000;
/// Begins [`super::PendingNotification::address`] of a job. Digits of what the job says follow, so that it outlasts other changes of its rule.
pub(super) const JOB_PREFIX: &str = "job/";
const JOB_DIGEST_DIGITS: usize = 16;

#[derive(Clone, Debug)]
pub enum RuleAction {
    /// Outside of the device: once it is written down that it is owed.
    Notify(Box<NotificationAction>),
    /// In the commit that raises the alarm. Without an id, which a message gets from its alarm.
    Execute(Box<Command>),
}

#[derive(Clone, Debug)]
pub struct NotificationAction {
    pub target: NotificationTarget,
    /// What comes within this time goes out together.
    pub wait_ms: u64,
    /// Nobody is told while it is open.
    pub quiet: Option<MaintenanceWindow>,
    pub subject: Option<String>,
    pub text: Option<String>,
    /// A template for the JSON body of a webhook.
    pub body: Option<String>,
}

/// Where a notice goes.
#[derive(Clone, Debug, PartialEq)]
pub enum NotificationTarget {
    /// To a destination of the nodes' configuration: its kind and its name.
    Webhook(String),
    Email(String),
    Mqtt(String),
    Kafka(String),
    /// To the device, which has to be connected.
    Method {
        name: String,
        payload: String,
        timeout_ms: u64,
    },
    /// Into a job: the keys of a job's file as JSON, which are read where jobs are.
    Job(String),
}

impl NotificationTarget {
    /// The kind of a destination and its name, as [`super::PendingNotification::address`] has them.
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

/// As people write it.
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

/// As the windows of jobs.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct QuietHoursSpec {
    cron: String,
    #[serde(rename = "for")]
    lasts: String,
    zone: Option<String>,
}

const ACTION_KINDS: &str = "webhook, email, mqtt, kafka, twin, message, method, job or disable";
const DESTINATION_ONLY_ERROR: &str = "wait, quiet, subject, text and body apply only to destinations; a job may wait";

impl ActionSpec {
    /// Whether it needs no device of its own, which a group has not.
    pub fn supports_groups(&self) -> bool {
        let destinations = [&self.webhook, &self.email, &self.mqtt, &self.kafka];
        self.job.is_some() || destinations.into_iter().any(Option::is_some)
    }

    /// # Errors
    /// Says what is wrong.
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
                        "subject and text are for email and webhooks with a format; others get JSON".to_owned(),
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
            _ => Err(format!("each part says exactly one thing: {ACTION_KINDS}")),
        }
    }
}

/// Parses `remind` into milliseconds.
///
/// # Errors
/// It is out of range, or `then` names no destination.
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
        return Err("quiet.zone is the zone of those who are told, as Europe/Berlin".to_owned());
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
    match writes.is_empty() {
        true => Err("twin names tags, desired or both".to_owned()),
        false => Ok(Command::UpdateTwin {
            origin: WriteOrigin::Operator,
            writes,
            condition: None,
        }),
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
    match spec {
        true => Ok(Command::PatchDevice {
            status: Some(RegistrationStatus::Disabled),
            condition: Precondition::None,
            gateway: None,
            credentials: None,
        }),
        false => Err("disable is true, or not there".to_owned()),
    }
}

fn method(spec: MethodActionSpec) -> Result<NotificationTarget, String> {
    if !is_method_name(&spec.name) {
        return Err("method.name has 1 to 128 of the characters of device ids and is not `res`".to_owned());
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
