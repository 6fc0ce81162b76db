//! Renders live events for subscribers: one JSON object per event, in the same format as the API.

use std::sync::Arc;

use actors::device::{split_model, CloseCause, Event, RegistrationStatus, TelemetryRecorded};
use actors::id::{DeviceKey, NodeId, ShardId};
use actors::payload::DecoderSet;
use actors::rules::AlarmChanged;
use actors::time::Timestamp;
use actors::wire::receipt::Receipt;
use cluster::api::{LiveEntry, LiveItem, TelemetryRow};
use node_api::alarms::AlarmItem;
use node_api::telemetry::TelemetryItem;
use node_base::rfc3339;
use serde::Serialize;
use serde_json::json;
use serde_json::value::RawValue;

use super::alarm::alarm_item;
use super::cursor::EventPosition;
use super::telemetry::telemetry_item;

macro_rules! kinds {
    ($( $kind:ident $name:literal; )*) => {
        /// The category of a live event.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum LiveEventKind { $( $kind, )* }

        impl LiveEventKind {
            pub fn name(self) -> &'static str {
                match self { $( LiveEventKind::$kind => $name, )* }
            }

            pub fn named(name: &str) -> Option<Self> {
                match name { $( $name => Some(LiveEventKind::$kind), )* _ => None }
            }

            /// All names, comma-separated, for error messages.
            pub fn names() -> String {
                [ $( $name, )* ].join(", ")
            }
        }
    };
}

kinds! {
    Telemetry "telemetry";
    Twin "twin";
    Session "session";
    Registration "registration";
    Message "message";
    Alarm "alarm";
}

/// An event with its position in the log.
#[derive(Clone, Copy)]
pub struct CommittedEvent<'e> {
    pub shard: ShardId,
    pub term: u64,
    pub position: EventPosition,
    pub key: &'e DeviceKey,
    /// The device's version after the event.
    pub version: u64,
    pub at: Timestamp,
    pub event: &'e Event,
}

/// The events of an item, in order.
pub fn item_events<'e>(
    shard: ShardId,
    entry: &'e LiveEntry,
    item: &'e LiveItem,
) -> impl Iterator<Item = CommittedEvent<'e>> + 'e {
    (0u32..).zip(&item.events).map(move |(number, event)| CommittedEvent {
        shard,
        term: entry.term,
        position: EventPosition {
            index: entry.index,
            // An entry holds at most 4,096 items, and no item comes close to 65,536 events.
            position: (item.position << 16) | number.min(0xffff),
        },
        key: &item.key,
        version: item.prev_version + u64::from(number) + 1,
        at: item.at,
        event,
    })
}

impl CommittedEvent<'_> {
    /// Returns `None` for internal events, such as ordinal updates, dropped wills and trimmed rows.
    pub fn kind(&self) -> Option<LiveEventKind> {
        Some(match self.event {
            Event::TelemetryRecorded(_) => LiveEventKind::Telemetry,
            Event::TwinSectionChanged(_) => LiveEventKind::Twin,
            Event::DeviceRegistered { .. }
            | Event::StatusChanged { .. }
            | Event::DeviceDeleted
            | Event::CredentialsChanged { .. } => LiveEventKind::Registration,
            Event::SessionOpened(_)
            | Event::SessionClosed { .. }
            | Event::SessionResumed { .. }
            | Event::SessionExpired { .. }
            | Event::Subscribed { .. }
            | Event::Unsubscribed { .. } => LiveEventKind::Session,
            Event::MessageQueued(_)
            | Event::MessageSent { .. }
            | Event::MessageEnded { .. }
            | Event::DeadLetterDropped { .. }
            | Event::DeadLetterReplayed { .. } => LiveEventKind::Message,
            Event::AlarmChanged(_) => LiveEventKind::Alarm,
            _ => return None,
        })
    }

    /// The stream of a telemetry event; empty for the default stream.
    pub fn stream(&self) -> Option<&str> {
        match self.event {
            Event::TelemetryRecorded(recorded) => Some(&recorded.telemetry.stream),
            _ => None,
        }
    }

    /// Renders the event as a JSON object.
    pub fn text(&self, kind: LiveEventKind, decoders: &DecoderSet) -> Arc<str> {
        let EventPosition { index, position } = self.position;
        let json = LiveEventJson {
            id: format!("{}-{index}-{position}", self.shard.0),
            kind: kind.name(),
            device: self.key.device.as_str(),
            shard: self.shard.0,
            index,
            term: self.term,
            version: self.version,
            time: rfc3339::text(self.at),
            what: self.what(decoders),
        };
        serde_json::to_string(&json)
            .expect("strings and numbers always serialize")
            .into()
    }

    fn what(&self, decoders: &DecoderSet) -> LiveEventBody<'_> {
        match self.event {
            Event::TelemetryRecorded(recorded) => {
                LiveEventBody::Telemetry(Box::new(self.telemetry(recorded, decoders)))
            }
            Event::TwinSectionChanged(change) => LiveEventBody::Twin {
                section: change.section.name(),
                section_version: change.section_version,
                body: serde_json::from_str(&split_model(&change.json).0).unwrap_or_default(),
            },
            Event::DeviceRegistered { status, automatic } => LiveEventBody::Registration {
                change: "registered",
                status: Some(status_name(*status)),
                automatic: Some(*automatic),
            },
            Event::StatusChanged { status } => LiveEventBody::Registration {
                change: "status",
                status: Some(status_name(*status)),
                automatic: None,
            },
            Event::CredentialsChanged { .. } => LiveEventBody::Registration {
                change: "credentials",
                status: None,
                automatic: None,
            },
            Event::DeviceDeleted => LiveEventBody::Registration {
                change: "deleted",
                status: None,
                automatic: None,
            },
            Event::SessionOpened(opened) => LiveEventBody::Session(SessionEventJson {
                generation: Some(opened.generation),
                node: Some(opened.gateway.node),
                protocol: Some(match opened.protocol {
                    3 => "mqtt-3.1",
                    5 => "mqtt-5.0",
                    _ => "mqtt-3.1.1",
                }),
                ..SessionEventJson::new("connected")
            }),
            Event::SessionClosed { generation, cause } => LiveEventBody::Session(SessionEventJson {
                generation: Some(*generation),
                cause: Some(match cause {
                    CloseCause::Graceful { .. } | CloseCause::Goodbye { with_will: false, .. } => "graceful",
                    CloseCause::Goodbye { .. } | CloseCause::Abrupt => "abrupt",
                    CloseCause::GatewayLost => "gateway-lost",
                }),
                ..SessionEventJson::new("disconnected")
            }),
            Event::SessionResumed { generation, gateway } => LiveEventBody::Session(SessionEventJson {
                generation: Some(*generation),
                node: Some(gateway.node),
                ..SessionEventJson::new("resumed")
            }),
            Event::SessionExpired { generation } => LiveEventBody::Session(SessionEventJson {
                generation: Some(*generation),
                ..SessionEventJson::new("expired")
            }),
            Event::Subscribed { subscriptions, .. } => LiveEventBody::Session(SessionEventJson {
                filters: Some(subscriptions.iter().map(|s| s.filter.as_str()).collect()),
                ..SessionEventJson::new("subscribed")
            }),
            Event::Unsubscribed { filters, .. } => LiveEventBody::Session(SessionEventJson {
                filters: Some(filters.iter().map(String::as_str).collect()),
                ..SessionEventJson::new("unsubscribed")
            }),
            Event::MessageQueued(queued) => LiveEventBody::Message(MessageEventJson {
                message_id: Some(&queued.message.id),
                expires_at: Some(rfc3339::text(queued.expires_at)),
                ..MessageEventJson::new("queued", queued.number)
            }),
            Event::MessageSent { number, generation, .. } => LiveEventBody::Message(MessageEventJson {
                generation: Some(*generation),
                ..MessageEventJson::new("sent", *number)
            }),
            Event::MessageEnded {
                number,
                outcome,
                is_dead_lettered,
                ..
            } => LiveEventBody::Message(MessageEventJson {
                dead_letter: Some(*is_dead_lettered),
                ..MessageEventJson::new(outcome.name(), *number)
            }),
            Event::DeadLetterDropped { number } => LiveEventBody::Message(MessageEventJson::new("dropped", *number)),
            Event::DeadLetterReplayed {
                number,
                new_number,
                expires_at,
            } => LiveEventBody::Message(MessageEventJson {
                new_number: Some(*new_number),
                expires_at: Some(rfc3339::text(*expires_at)),
                ..MessageEventJson::new("replayed", *number)
            }),
            Event::AlarmChanged(changed) => LiveEventBody::Alarm(Box::new(self.alarm(changed))),
            _ => LiveEventBody::Nothing {},
        }
    }

    fn alarm(&self, changed: &AlarmChanged) -> AlarmEventJson {
        let step = changed.alarm.steps.last().filter(|step| step.change == changed.change);
        AlarmEventJson {
            change: changed.change.name(),
            by: step.map(|step| step.by.clone()).filter(|by| !by.is_empty()),
            note: step.map(|step| step.note.clone()).filter(|note| !note.is_empty()),
            notice: changed
                .notifications
                .first()
                .map(|notification| notification.id(self.key)),
            item: alarm_item(&changed.rule, &changed.alarm),
        }
    }

    fn telemetry(&self, recorded: &TelemetryRecorded, decoders: &DecoderSet) -> TelemetryItem {
        telemetry_item(
            decoders,
            self.key.device.as_str(),
            TelemetryRow {
                seq: recorded.seq,
                enqueued_at: self.at,
                receipt: Receipt {
                    shard: self.shard,
                    term: self.term,
                    index: self.position.index,
                    seq: recorded.seq,
                },
                will: recorded.will,
                telemetry: recorded.telemetry.clone(),
            },
        )
    }
}

fn status_name(status: RegistrationStatus) -> &'static str {
    match status {
        RegistrationStatus::Enabled => "enabled",
        RegistrationStatus::Disabled => "disabled",
    }
}

#[derive(Serialize)]
struct LiveEventJson<'e> {
    id: String,
    kind: &'static str,
    device: &'e str,
    shard: u16,
    index: u64,
    term: u64,
    version: u64,
    time: String,
    #[serde(flatten)]
    what: LiveEventBody<'e>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum LiveEventBody<'e> {
    Telemetry(Box<TelemetryItem>),
    Twin {
        section: &'static str,
        section_version: u64,
        /// The complete section.
        body: Box<RawValue>,
    },
    Registration {
        change: &'static str,
        #[serde(skip_serializing_if = "Option::is_none")]
        status: Option<&'static str>,
        #[serde(skip_serializing_if = "Option::is_none")]
        automatic: Option<bool>,
    },
    Session(SessionEventJson<'e>),
    Message(MessageEventJson<'e>),
    Alarm(Box<AlarmEventJson>),
    Nothing {},
}

#[derive(Serialize)]
struct AlarmEventJson {
    change: &'static str,
    /// The actor that made the change, unless it was the rule.
    #[serde(skip_serializing_if = "Option::is_none")]
    by: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    note: Option<String>,
    /// The notification ID, which is the same on every redelivery.
    #[serde(skip_serializing_if = "Option::is_none")]
    notice: Option<String>,
    #[serde(flatten)]
    item: AlarmItem,
}

#[derive(Default, Serialize)]
struct MessageEventJson<'e> {
    change: &'static str,
    /// Identifies the message within its device.
    number: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    message_id: Option<&'e str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    generation: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    new_number: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    dead_letter: Option<bool>,
}

impl MessageEventJson<'_> {
    fn new(change: &'static str, number: u64) -> Self {
        Self {
            change,
            number,
            ..Self::default()
        }
    }
}

#[derive(Default, Serialize)]
struct SessionEventJson<'e> {
    change: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    generation: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    node: Option<NodeId>,
    #[serde(skip_serializing_if = "Option::is_none")]
    protocol: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cause: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    filters: Option<Vec<&'e str>>,
}

impl SessionEventJson<'_> {
    fn new(change: &'static str) -> Self {
        Self {
            change,
            ..Self::default()
        }
    }
}

/// Marker for a leader change in a shard. No events are missing.
pub fn failover(shard: ShardId, entry: &LiveEntry, leader: Option<NodeId>) -> Arc<str> {
    let marker = json!({
        "kind": "failover", "shard": shard.0, "index": entry.index, "term": entry.term, "leader": leader,
    });
    marker.to_string().into()
}

/// Marker for an unknown number of missing events before `index` in a shard.
pub fn gap(shard: ShardId, index: u64, reason: &str) -> Arc<str> {
    json!({ "kind": "gap", "shard": shard.0, "index": index, "reason": reason })
        .to_string()
        .into()
}

/// Marker for `count` events that were dropped because the subscriber was too slow.
pub fn missed(count: u64) -> Arc<str> {
    json!({ "kind": "missed", "count": count }).to_string().into()
}
