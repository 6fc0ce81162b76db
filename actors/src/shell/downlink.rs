//! Computes the downlinks that an accepted command causes.
//!
//! Downlinks are attached to the submission and sent after it commits; this module sends nothing.

use serde_json::Value;

use crate::device::{
    desired_patch_json, CloseCause, Command, DeviceState, Event, MessageQueued, Qos, RegistrationStatus, SectionWrite,
    TakenMessage, TwinSection, TwinSectionChanged, WriteMode, MARKER_KEY,
};
use crate::edge::EdgeEvent;
use crate::id::{DeviceKey, GatewayId};
use crate::ports::{Downlink, DownlinkBody, MessagePushed};
use crate::wire::topic;

type JsonObject = serde_json::Map<String, Value>;

/// A device's live connection.
#[derive(Clone, Copy)]
pub(super) struct LiveConnection {
    gateway: GatewayId,
    generation: u64,
}

impl LiveConnection {
    pub(super) fn of(state: &DeviceState) -> Option<Self> {
        let session = state
            .session
            .as_deref()
            .filter(|s| s.connected && s.gateway != GatewayId::EDGE)?;
        Some(Self {
            gateway: session.gateway,
            generation: session.generation,
        })
    }
}

/// The downlinks for `events`, which changed the state from `before` to `after`.
pub(super) fn downlinks<'e>(
    key: &DeviceKey,
    before: &'e DeviceState,
    after: &DeviceState,
    command: &Command,
    events: &'e [Event],
) -> Vec<Downlink> {
    let caller_write = caller_patch(command.without_audit());
    let mut desired = before.twin.section(TwinSection::Desired).json.as_deref();
    let mut changes = 0;
    let to_downlink = |event: &'e Event| {
        #[cfg(feature = "planted")]
        if matches!(event, Event::SessionOpened(_)) && crate::planted::is(crate::planted::Planted::TwoSessions) {
            return None;
        }
        let (connection, body) = match event {
            Event::SessionOpened(_) => (LiveConnection::of(before)?, DownlinkBody::TakenOver),
            Event::DeviceDeleted
            | Event::StatusChanged {
                status: RegistrationStatus::Disabled,
            } => (LiveConnection::of(before)?, DownlinkBody::NotAuthorised),
            Event::GatewayAssigned { .. } | Event::CredentialsChanged { .. } | Event::AssignmentChanged(_)
                if LiveConnection::of(after).is_none() =>
            {
                (LiveConnection::of(before)?, DownlinkBody::NotAuthorised)
            }
            Event::Edge(event)
                if matches!(**event, EdgeEvent::InheritanceChanged(_))
                    && LiveConnection::of(after).is_none()
                    && matches!(command, Command::Edge(_)) =>
            {
                (LiveConnection::of(before)?, DownlinkBody::NotAuthorised)
            }
            Event::TwinSectionChanged(change) if change.section == TwinSection::Desired => {
                let previous = desired.replace(&change.json);
                changes += 1;
                let qos = desired_qos(key, after)?;
                let json = match caller_write {
                    Some(caller_write) if changes == 1 => desired_patch_json(caller_write, change.section_version),
                    _ => desired_patch(previous, change)?,
                };
                (
                    LiveConnection::of(after)?,
                    DownlinkBody::DesiredChanged {
                        json,
                        qos,
                        version: change.section_version,
                    },
                )
            }
            // The connection may still exist behind a broken link, and nothing else would notify it. An undelivered
            // downlink counts as lost, which makes the gateway announce its sessions again.
            Event::SessionClosed {
                cause: CloseCause::GatewayLost,
                ..
            } => (LiveConnection::of(before)?, DownlinkBody::MessagesWaiting),
            // Closed because the module's device has lost its access.
            Event::SessionClosed {
                cause: CloseCause::Graceful { .. },
                ..
            } if key.device.module().is_some() => (LiveConnection::of(before)?, DownlinkBody::NotAuthorised),
            Event::MessageQueued(queued) => (LiveConnection::of(after)?, message(after, queued, events)),
            Event::DeadLetterReplayed { .. } | Event::DeliveryReminded { next: Some(_) } => {
                (LiveConnection::of(after)?, DownlinkBody::MessagesWaiting)
            }
            _ => return None,
        };
        Some(Downlink {
            gateway: connection.gateway,
            key: key.clone(),
            generation: connection.generation,
            body,
        })
    };
    events.iter().filter_map(to_downlink).collect()
}

/// Adds a downlink for the edges that the device belonged to before and after `events`, if those outdate its mirror.
pub(super) fn notify_edges(
    [before, after]: [Option<DeviceKey>; 2],
    key: &DeviceKey,
    events: &[Event],
    downlinks: &mut Vec<Downlink>,
) {
    let edges = before
        .filter(|before| Some(before) != after.as_ref())
        .into_iter()
        .chain(after);
    downlinks.extend(
        edges
            .filter(|_| events.iter().any(crate::edge::affects_mirror))
            .map(|edge| Downlink {
                gateway: GatewayId::EDGE,
                key: edge,
                generation: 0,
                body: DownlinkBody::EdgeDeviceChanged(key.device.clone()),
            }),
    );
}

/// Pushes the message itself if it was marked as sent when it was queued; otherwise only signals that messages are
/// waiting.
fn message(after: &DeviceState, event: &MessageQueued, events: &[Event]) -> DownlinkBody {
    let sent = |e: &Event| matches!(e, Event::MessageSent { number, .. } if *number == event.number);
    let queue = &after.messages().queue;
    let position = queue.iter().position(|queued| queued.number == event.number);
    let Some(position) = position.filter(|_| events.iter().any(sent)) else {
        return DownlinkBody::MessagesWaiting;
    };
    let before = position.checked_sub(1);
    DownlinkBody::Message(Box::new(MessagePushed {
        previous: before.map_or(0, |at| queue[at].number),
        taken: TakenMessage::from(&queue[position]),
        message: event.message.clone(),
    }))
}

/// The QoS for changes to `desired`: the highest of all matching subscriptions, as in MQTT. `None` if the device is not
/// subscribed or not connected.
fn desired_qos(key: &DeviceKey, state: &DeviceState) -> Option<Qos> {
    let session = state.session.as_deref().filter(|s| s.connected)?;
    if state.is_translated(session) {
        return Some(Qos::AtLeastOnce);
    }
    let topics = topic::twin_desired_in_all_dialects(&key.device);
    let is_subscribed = |filter: &str| topics.iter().any(|topic| topic::filter_matches(filter, topic));
    let matching = session.subscriptions.iter().filter(|s| is_subscribed(&s.filter));
    matching.map(|s| s.qos).max()
}

/// The caller's merge patch for `desired`, which is the first change that the command makes. Jobs and configurations
/// may add further changes.
fn caller_patch(command: &Command) -> Option<&SectionWrite> {
    let Command::UpdateTwin { writes, .. } = command else {
        return None;
    };
    let write = writes.iter().find(|write| write.section == TwinSection::Desired)?;
    (write.mode == WriteMode::Merge).then_some(write)
}

/// The merge patch that updates the device's copy of `desired`, including `"$version"`.
fn desired_patch(previous: Option<&str>, change: &TwinSectionChanged) -> Option<String> {
    let old: JsonObject = serde_json::from_str(previous.unwrap_or("{}")).ok()?;
    let new: JsonObject = serde_json::from_str(&change.json).ok()?;
    let mut patch = difference(&old, &new);
    // Every patch of a component needs its marker.
    for (name, members) in &mut patch {
        let component = new.get(name).and_then(Value::as_object);
        let component = component.filter(|it| it.contains_key(MARKER_KEY));
        let (Value::Object(members), Some(component)) = (members, component) else {
            continue;
        };
        // The device has ignored the values that it received without the marker.
        let is_newly_marked = members.contains_key(MARKER_KEY);
        for (key, value) in component {
            if is_newly_marked || key == MARKER_KEY {
                members.entry(key.clone()).or_insert_with(|| value.clone());
            }
        }
    }
    patch.insert("$version".to_owned(), change.section_version.into());
    Some(Value::Object(patch).to_string())
}

/// The merge patch (RFC 7396) from `old` to `new`.
fn difference(old: &JsonObject, new: &JsonObject) -> JsonObject {
    let removed = old.keys().filter(|key| !new.contains_key(*key));
    let mut patch: JsonObject = removed.map(|key| (key.clone(), Value::Null)).collect();
    for (key, value) in new {
        let change = match (old.get(key), value) {
            (Some(old), new) if old == new => continue,
            (Some(Value::Object(old)), Value::Object(new)) => Value::Object(difference(old, new)),
            (_, new) => new.clone(),
        };
        patch.insert(key.clone(), change);
    }
    patch
}
