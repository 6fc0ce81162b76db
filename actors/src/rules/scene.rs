//! What a rule sees: the device as it is, what has just come from it, and what was gathered before.

use std::cell::OnceCell;

use serde_json::{json, Value as Json};

use super::book::Tables;
use super::{On, Rule, Rules};
use crate::device::{device_view, CloseCause, DeviceState, DeviceView, Event, Section, TelemetryRecorded};
use crate::event_time::TimeError;
use crate::expr::{value_of, Aggregate, Body, Name, Root, Subject, Unread, Value};
use crate::id::DeviceId;
use crate::sums::Sums;
use crate::time::Timestamp;

/// What need not be found out again for each message. Can be lost at any time.
#[derive(Default)]
pub struct Memo(Option<Box<Known>>);

/// What rules may ask of a device beside its messages.
pub(super) struct Known {
    mark: Mark,
    pub view: DeviceView,
    /// What rules look at of each; in the order of [`Section::ALL`].
    documents: [Option<Json>; 3],
    /// In the order of the rules: whether each concerns the device.
    pub concerned: Vec<bool>,
    /// Likewise: the group in which each counts the device.
    pub groups: Vec<Option<Box<str>>>,
}

/// While this is the same, so is the rest.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Mark {
    rules: u64,
    twin: u64,
    etag: u64,
    enrolled: Option<Timestamp>,
    connected: bool,
}

impl Memo {
    /// Nothing was found out yet.
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Whether the device was last looked at with these rules.
    pub(super) fn knows(&self, rules: &Rules) -> bool {
        self.0.as_ref().is_some_and(|known| known.mark.rules == rules.version)
    }

    /// `None`: the device is not registered.
    pub(super) fn of(&mut self, id: &DeviceId, state: &DeviceState, rules: &Rules) -> Option<&Known> {
        let registration = state.registration.as_ref()?;
        let mark = Mark {
            rules: rules.version,
            twin: state.twin.version,
            etag: registration.etag,
            enrolled: registration.enrolled.as_ref().map(|enrolled| enrolled.last_at),
            connected: state.session.as_deref().is_some_and(|session| session.connected),
        };
        if self.0.as_ref().is_none_or(|known| known.mark != mark) {
            self.0 = Some(Box::new(Known::new(mark, device_view(id, state)?, state, rules)));
        }
        self.0.as_deref()
    }
}

impl Known {
    fn new(mark: Mark, view: DeviceView, state: &DeviceState, rules: &Rules) -> Self {
        let document = |section: Section| {
            let json = state.twin.section(section).json.as_deref();
            let json = json.filter(|_| rules.members.has(section));
            Some(
                json.and_then(|json| rules.members.read(section, json.as_bytes()).ok())
                    .unwrap_or_default(),
            )
        };
        let mut known = Self {
            mark,
            view,
            documents: Section::ALL.map(document),
            concerned: Vec::new(),
            groups: Vec::new(),
        };
        let scene = Scene {
            of: Of::Device(&known),
            seen: None,
            sums: &[],
            tables: &rules.tables,
        };
        let concerns = |of: &crate::expr::Expr| of.matches(&scene) == Ok(true);
        let concerned = rules.all.iter().map(|rule| rule.of.as_ref().is_none_or(concerns));
        let concerned: Vec<bool> = concerned.collect();
        let group = |name: &Name| match scene.value(name) {
            Ok(Value::Null) | Err(_) => None,
            Ok(Value::Text(text)) => Some(text.as_ref().into()),
            Ok(value) => Some(value.to_json().into()),
        };
        let groups = rules.all.iter().map(|rule| rule.per.as_ref().and_then(group));
        let groups: Vec<Option<Box<str>>> = groups.collect();
        let is_counted = |(place, concerned): (usize, bool)| {
            concerned && (rules.all[place].per.is_none() || groups[place].is_some())
        };
        known.concerned = concerned.into_iter().enumerate().map(is_counted).collect();
        known.groups = groups;
        known
    }
}

/// Something that has come from a device, or happened to it.
pub(super) enum Seen<'a> {
    Telemetry {
        recorded: &'a TelemetryRecorded,
        /// Read when somebody asks.
        body: OnceCell<Body>,
        members: Option<&'a [String]>,
    },
    Other(Json),
}

impl<'a> Seen<'a> {
    /// `None`: rules do not look at it. Names are those of live events.
    pub fn of(event: &'a Event, rules: &'a Rules) -> Option<(On, Self)> {
        let session = |change: &str, more: Json| {
            let mut told = json!({ "kind": "session", "change": change });
            if let (Json::Object(told), Json::Object(more)) = (&mut told, more) {
                told.extend(more);
            }
            Some((On::Session, Self::Other(told)))
        };
        let message = |change: &str, number: u64| {
            let told = json!({ "kind": "message", "change": change, "number": number });
            Some((On::Message, Self::Other(told)))
        };
        match event {
            Event::TelemetryRecorded(recorded) => Some((
                On::Telemetry,
                Self::Telemetry {
                    recorded,
                    body: OnceCell::new(),
                    members: rules.body.as_deref(),
                },
            )),
            Event::TwinSectionChanged(change) => {
                let body: Json = serde_json::from_str(&change.json).unwrap_or_default();
                let (section, version) = (change.section.name(), change.section_version);
                let told = json!({ "kind": "twin", "section": section, "section_version": version, "body": body });
                Some((On::Twin, Self::Other(told)))
            }
            Event::SessionOpened(opened) => session("connected", json!({ "node": opened.gateway.node })),
            Event::SessionResumed { gateway, .. } => session("resumed", json!({ "node": gateway.node })),
            Event::SessionExpired { .. } => session("expired", json!({})),
            Event::SessionClosed { cause, .. } => {
                let cause = match cause {
                    CloseCause::Graceful { .. } | CloseCause::Goodbye { with_will: false, .. } => "graceful",
                    CloseCause::Goodbye { .. } | CloseCause::Abrupt => "abrupt",
                    CloseCause::GatewayLost => "gateway-lost",
                };
                session("disconnected", json!({ "cause": cause }))
            }
            Event::MessageQueued(queued) => {
                let (number, id) = (queued.number, &queued.message.id);
                let told = json!({ "kind": "message", "change": "queued", "number": number, "message_id": id });
                Some((On::Message, Self::Other(told)))
            }
            Event::MessageSent { number, .. } => message("sent", *number),
            Event::MessageEnded { number, outcome, .. } => message(outcome.name(), *number),
            _ => None,
        }
    }

    /// The event time for a rule; `None`: the time of storing applies.
    pub fn event_time(&self, rule: &Rule) -> Result<Option<Timestamp>, TimeError> {
        match (self, &rule.time) {
            (Self::Telemetry { recorded, .. }, Some(source)) => {
                source.read(&recorded.telemetry, |name| self.value(&name.steps))
            }
            _ => Ok(None),
        }
    }

    /// What stands under these names.
    pub fn value(&self, steps: &[String]) -> Value<'_> {
        let (recorded, body, members) = match self {
            Self::Other(told) => {
                return Value::of_json(crate::expr::lookup(told, steps));
            }
            Self::Telemetry {
                recorded,
                body,
                members,
            } => (recorded, body, members),
        };
        let telemetry = &recorded.telemetry;
        match steps {
            [first, rest @ ..] if first == "body" => {
                let body = body.get_or_init(|| Body::read(*members, &telemetry.body));
                Value::of_json(body.get(*members, rest))
            }
            [first] => match first.as_str() {
                "kind" => Value::of_text(Some("telemetry")),
                "stream" => Value::of_text(Some(&telemetry.stream)),
                "content_type" => Value::of_text(telemetry.content_type.as_deref()),
                "message_id" => Value::of_text(telemetry.message_id.as_deref()),
                "seq" => Value::Number(crate::expr::Number::Whole(i128::from(recorded.seq))),
                _ => Value::Null,
            },
            [first, name] if first == "properties" => {
                let mut properties = telemetry.properties.iter();
                Value::of_text(
                    properties
                        .find(|(known, _)| known == name)
                        .map(|(_, value)| value.as_str()),
                )
            }
            _ => Value::Null,
        }
    }
}

/// What a rule looks at.
#[derive(Clone, Copy)]
pub(super) enum Of<'a> {
    Device(&'a Known),
    /// What all its devices have in common: a value, by its name.
    Group(Option<&'a Name>, &'a str),
}

pub(super) struct Scene<'a> {
    pub of: Of<'a>,
    pub seen: Option<&'a Seen<'a>>,
    /// In the order of what the rule gathers.
    pub sums: &'a [Option<Sums>],
    pub tables: &'a Tables,
}

impl Subject for Scene<'_> {
    fn value(&self, name: &Name) -> Result<Value<'_>, Unread> {
        let seen = |steps: &[String]| self.seen.map_or(Value::Null, |seen| seen.value(steps));
        match (name.root, name.steps.as_slice()) {
            (Root::Event, [first]) if first == "device" => {
                let Of::Device(known) = self.of else {
                    return Ok(Value::Null);
                };
                Ok(Value::of_text(Some(known.view.id.as_str())))
            }
            (Root::Event, steps) => Ok(seen(steps)),
            (Root::Table, [table, column]) => {
                let Some(table) = self.tables.get(table) else {
                    return Ok(Value::Null);
                };
                let key = table.key.as_ref().map(|key| self.of_device(key));
                Ok(table.value(key.transpose()?.as_ref(), column))
            }
            _ => self.of_device(name),
        }
    }

    fn aggregate(&self, what: Aggregate, at: usize) -> Value<'_> {
        what.of(self.sums.get(at).and_then(Option::as_ref))
    }
}

impl Scene<'_> {
    fn of_device(&self, name: &Name) -> Result<Value<'_>, Unread> {
        match self.of {
            Of::Device(known) => value_of(&known.view, &known.documents, name),
            Of::Group(common, group) if common == Some(name) => Ok(Value::of_text(Some(group))),
            Of::Group(..) => Ok(Value::Null),
        }
    }
}
