//! Interprets a publish, a will or a webhook request: the first entry that matches tells what it means.
//!
//! No message is lost to a mistake in its payload. If an entry cannot be applied, the message becomes telemetry.

use std::cell::OnceCell;

use actors::device::TelemetryMessage;
use actors::event_time::{TimeError, TimeSource};
use actors::expr::{ExprValue, FieldPath, NameRoot};
use actors::id::DeviceId;
use actors::time::Timestamp;
use actors::wire::text::quoted;
use actors::wire::topic::RID_LEN_MAX;
use serde::de::IgnoredAny;

use crate::bindings::{BindingSource, THING};
use crate::expression::{parse_payload, trimmed, Expression, MatchedPublish};
use crate::{child_id, stream_name, Bindings, PendingReply, Profile, PublishDestination, PublishEntry, TOPIC_PROPERTY};

const MESSAGE_ID_BYTES_MAX: usize = 128;
const PROBLEM_PROPERTY: &str = "hf-profile-error";
const PROBLEM_CHARS_MAX: usize = 300;

/// What a message from a device means.
#[derive(Clone, Debug, PartialEq)]
pub struct Uplink {
    /// The index of the entry that matches.
    pub entry: Option<usize>,
    /// `None` for the connected device.
    pub child: Option<DeviceId>,
    pub action: UplinkAction,
    /// The device expects a response when the action is done.
    pub reply: Option<Box<PendingReply>>,
    /// The entry could not be applied in full. The action is then always telemetry.
    pub problem: Option<Box<UplinkProblem>>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum UplinkAction {
    Telemetry(TelemetryFields),
    /// `patch` is a JSON object. `if_version` is a version of the whole twin.
    Reported {
        patch: String,
        if_version: Option<u64>,
        /// All reported properties are removed first.
        clears: bool,
    },
    TwinGet,
    /// `payload` is JSON.
    MethodResponse {
        rid: String,
        status: i32,
        payload: String,
    },
    /// Only for a child. The presence of the connected device is its connection, so its message is telemetry.
    Presence {
        online: bool,
    },
    Ignore,
    /// No entry matches, and the profile rejects such topics.
    Reject,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct TelemetryFields {
    pub stream: String,
    pub time: Option<Timestamp>,
    pub message_id: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UplinkProblem {
    /// For metrics: `payload`, `child`, `time`, `message_id`, `rid` or `thing`. Callers add `patch`, `registration`
    /// and `connection`.
    pub label: &'static str,
    pub detail: String,
}

/// The property of a stored message that says why its entry could not be applied.
pub fn problem_property(detail: &str) -> (String, String) {
    let shown = detail.chars().filter(|it| !it.is_control()).take(PROBLEM_CHARS_MAX);
    (PROBLEM_PROPERTY.to_owned(), shown.collect())
}

impl TelemetryFields {
    /// The fields of a message that is stored under its topic.
    pub fn unmapped(topic: &str) -> Self {
        Self {
            stream: stream_name(topic),
            ..Self::default()
        }
    }

    /// Completes a message that has its body and what the protocol carried.
    pub fn apply(self, topic: &str, message: &mut TelemetryMessage) {
        message.stream = self.stream;
        message.device_time = message.device_time.or(self.time);
        message.message_id = message.message_id.take().or(self.message_id);
        message.properties.retain(|(name, _)| name != TOPIC_PROPERTY);
        message.properties.reserve_exact(1);
        message.properties.push((TOPIC_PROPERTY.to_owned(), topic.to_owned()));
    }
}

impl Profile {
    /// Also binds the session variables that the topic is the first to name.
    pub fn interpret(&self, topic: &str, payload: &[u8], bindings: &mut Bindings) -> Uplink {
        let Some((index, publish)) = self.find_entry(topic, payload, bindings) else {
            return Uplink {
                entry: None,
                child: None,
                action: if self.rejects_unmatched {
                    UplinkAction::Reject
                } else {
                    stored_by_topic(topic)
                },
                reply: None,
                problem: None,
            };
        };
        let entry = &self.entries[index];
        let is_own = entry.check_thing(&publish, bindings);
        for (name, value) in publish.variables() {
            if is_own.is_ok() && self.session_variables.iter().any(|kept| kept == name) {
                bindings.bind(name, value, BindingSource::Publish);
            }
        }
        let (mut child, mut problem) = (None, None);
        let action = is_own.and_then(|()| entry.child(&publish)).and_then(|id| {
            child = id;
            entry.action(&publish, child.is_some(), &mut problem)
        });
        let action = action.unwrap_or_else(|failure| {
            problem = Some(failure);
            stored_by_topic(topic)
        });
        let reply = entry.reply.as_ref().map(|template| {
            let error = problem.as_ref().map(|problem| problem.detail.clone());
            Box::new(PendingReply::new(template, &publish, entry.rid(&publish), error))
        });
        Uplink {
            entry: Some(index),
            child,
            action,
            reply,
            problem: problem.map(Box::new),
        }
    }

    pub(crate) fn find_entry<'a>(
        &'a self,
        topic: &'a str,
        payload: &'a [u8],
        bindings: &Bindings,
    ) -> Option<(usize, MatchedPublish<'a>)> {
        for (index, entry) in self.entries.iter().enumerate() {
            for pattern in entry.topics.iter().filter(|pattern| pattern.may_match(topic)) {
                let ambiguous = pattern.ambiguous_variable();
                let known = ambiguous.and_then(|name| bindings.get(name, BindingSource::Publish));
                let mut captures = pattern.captures(topic, known);
                // In a profile with children, another prefix would be read as the name of a child.
                if captures.is_none() && known.is_some() && !self.has_children {
                    captures = pattern.captures(topic, None);
                }
                let Some(captures) = captures else { continue };
                let publish = MatchedPublish {
                    topic,
                    payload,
                    pattern,
                    captures,
                    projection: &entry.projection,
                    body: OnceCell::new(),
                };
                let holds = |when: &Expression| matches!(when.value(&publish), ExprValue::Bool(true));
                if entry.when.as_ref().is_none_or(holds) {
                    return Some((index, publish));
                }
            }
        }
        None
    }
}

impl PublishEntry {
    pub(crate) fn rid(&self, publish: &MatchedPublish<'_>) -> Option<String> {
        text_of(self.rid.as_ref(), "rid", publish).filter(|rid| rid.len() <= RID_LEN_MAX)
    }

    /// Fails for a request that would act on the connected device's twin, but names another one.
    fn check_thing(&self, publish: &MatchedPublish<'_>, bindings: &mut Bindings) -> Result<(), UplinkProblem> {
        let is_request = matches!(self.to, PublishDestination::Reported | PublishDestination::TwinGet);
        let thing = publish.variable(THING).filter(|_| is_request && !self.names_child());
        match thing.filter(|thing| !bindings.claim_thing(thing)) {
            None => Ok(()),
            Some(thing) => {
                let detail = format!("this device has a shadow with another name than {}", quoted(thing));
                Err(problem(
                    "thing",
                    format!("{detail}; connect each thing as its own device"),
                ))
            }
        }
    }

    fn child(&self, publish: &MatchedPublish<'_>) -> Result<Option<DeviceId>, UplinkProblem> {
        let id = match (&self.child, publish.variable("child")) {
            _ if self.to == PublishDestination::Ignore => return Ok(None),
            (Some(child), _) => match child.text_value(publish) {
                Some(name) => child_id(&name),
                None => Err(format!("{} is missing, or is not text or a number", child.text)),
            },
            (None, Some(name)) => child_id(name),
            (None, None) => return Ok(None),
        };
        id.map(Some).map_err(|detail| problem("child", detail))
    }

    /// `partial` receives a problem that only leaves a field of the telemetry empty.
    fn action(
        &self,
        publish: &MatchedPublish<'_>,
        is_child: bool,
        partial: &mut Option<UplinkProblem>,
    ) -> Result<UplinkAction, UplinkProblem> {
        Ok(match self.to {
            PublishDestination::Telemetry => UplinkAction::Telemetry(TelemetryFields {
                stream: self.stream(publish).unwrap_or_default(),
                time: self.time(publish).map_err(|it| *partial = Some(it)).unwrap_or(None),
                message_id: self
                    .message_id(publish)
                    .map_err(|it| *partial = Some(it))
                    .unwrap_or(None),
            }),
            PublishDestination::Reported => {
                let select = self.select.as_ref().filter(|_| publish.variable(THING).is_some());
                let clears = select.is_some_and(|it| it.as_written(publish) == Some("null"));
                UplinkAction::Reported {
                    patch: if clears { "{}".to_owned() } else { self.patch(publish)? },
                    if_version: integer_of(self.if_version.as_ref(), publish)?,
                    clears,
                }
            }
            PublishDestination::TwinGet => UplinkAction::TwinGet,
            PublishDestination::MethodResponse => UplinkAction::MethodResponse {
                rid: self
                    .rid(publish)
                    .ok_or_else(|| problem("rid", "the request id is missing"))?,
                status: integer_of(self.status.as_ref(), publish)?
                    .or_else(|| publish.variable("status")?.parse().ok())
                    .unwrap_or(200),
                payload: match (&self.select, json_text(publish.payload)) {
                    (Some(select), _) => select.json_value(publish),
                    (None, Some(json)) => json.to_owned(),
                    (None, None) => parse_payload(publish.payload).to_string(),
                },
            },
            PublishDestination::Presence if is_child => UplinkAction::Presence {
                online: self.is_online(publish)?,
            },
            PublishDestination::Presence => UplinkAction::Telemetry(TelemetryFields {
                stream: self.stream(publish).unwrap_or_else(|| stream_name(publish.topic)),
                ..TelemetryFields::default()
            }),
            PublishDestination::Ignore => UplinkAction::Ignore,
        })
    }

    fn stream(&self, publish: &MatchedPublish<'_>) -> Option<String> {
        let Some(template) = &self.stream else {
            return publish.variable("stream").map(stream_name);
        };
        let filled = template.fill(|name| publish.variable(name));
        Some(stream_name(filled.as_deref().unwrap_or(publish.topic)))
    }

    fn time(&self, publish: &MatchedPublish<'_>) -> Result<Option<Timestamp>, UplinkProblem> {
        let Some(time) = &self.time else { return Ok(None) };
        let source = TimeSource::Field(FieldPath {
            root: NameRoot::Event,
            steps: Vec::new(),
        });
        let no_properties = TelemetryMessage::default();
        match source.read(&no_properties, |_| time.value(publish)) {
            Err(TimeError::Missing) => Ok(None),
            read => read.map_err(|error| problem("time", format!("{} {error}", time.text))),
        }
    }

    /// The parts joined by `:`. There is no ID without the first part.
    fn message_id(&self, publish: &MatchedPublish<'_>) -> Result<Option<String>, UplinkProblem> {
        let mut parts = self.message_id.iter().map(|part| part.text_value(publish));
        let Some(mut id) = parts.next().flatten() else {
            return Ok(None);
        };
        for part in parts {
            id.push(':');
            id.push_str(&part.unwrap_or_default());
        }
        if id.len() > MESSAGE_ID_BYTES_MAX {
            let detail = format!("the message id is longer than {MESSAGE_ID_BYTES_MAX} bytes");
            return Err(problem("message_id", detail));
        }
        Ok(Some(id))
    }

    fn patch(&self, publish: &MatchedPublish<'_>) -> Result<String, UplinkProblem> {
        let Some(select) = &self.select else {
            let object = json_text(publish.payload).filter(|json| json.starts_with('{'));
            let object = object.ok_or_else(|| problem("payload", "the payload is not a JSON object"))?;
            return Ok(object.to_owned());
        };
        match select.json_value(publish) {
            object if object.starts_with('{') => Ok(object),
            _ => Err(problem("payload", format!("{} is not a JSON object", select.text))),
        }
    }

    fn is_online(&self, publish: &MatchedPublish<'_>) -> Result<bool, UplinkProblem> {
        let json = match &self.select {
            Some(select) => select.value(publish).to_json(),
            None => parse_payload(publish.payload).to_string(),
        };
        match json.trim_matches('"').to_ascii_lowercase().as_str() {
            "online" | "connected" | "true" | "on" | "1" => Ok(true),
            "offline" | "disconnected" | "false" | "off" | "0" => Ok(false),
            _ => Err(problem("payload", "the presence is neither online nor offline")),
        }
    }
}

fn stored_by_topic(topic: &str) -> UplinkAction {
    UplinkAction::Telemetry(TelemetryFields::unmapped(topic))
}

fn problem(label: &'static str, detail: impl Into<String>) -> UplinkProblem {
    let detail = detail.into();
    UplinkProblem { label, detail }
}

/// The value of the expression, or without one, of the topic variable.
fn text_of(expression: Option<&Expression>, variable: &str, publish: &MatchedPublish<'_>) -> Option<String> {
    match expression {
        Some(expression) => expression.text_value(publish),
        None => publish.variable(variable).map(str::to_owned),
    }
}

fn integer_of<T: std::str::FromStr>(
    expression: Option<&Expression>,
    publish: &MatchedPublish<'_>,
) -> Result<Option<T>, UplinkProblem> {
    let Some(expression) = expression else { return Ok(None) };
    let number = expression.text_value(publish).map(|text| text.parse::<T>()).transpose();
    number.map_err(|_| problem("payload", format!("{} is not a whole number", expression.text)))
}

/// The payload if it is JSON, with its numbers as they were written.
fn json_text(payload: &[u8]) -> Option<&str> {
    let text = std::str::from_utf8(trimmed(payload)).ok()?;
    serde_json::from_str::<IgnoredAny>(text).ok().map(|_| text)
}
