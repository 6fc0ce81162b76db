//! The host application of Sparkplug B (`docs/internals/adr/0158`). The node is the connected device, and its devices
//! are children.
//!
//! Every message is stored as telemetry, with its type as the stream. Sparkplug B uses QoS 0 and reports only changes,
//! so a message waits for capacity instead of being dropped.

mod node;
mod rebirth;
mod topic;

use std::time::Instant;

use actors::device::{CloudToDeviceMessage, SessionSubscription, TelemetryMessage};
use actors::id::DeviceId;
use actors::payload::sparkplug::{
    BirthTable, SparkplugPayload, CONTENT_TYPE, METRICS_PROPERTY, NAME_PROPERTY, REBIRTH_METRIC, STALE_DEATH_STREAM,
};
use actors::time::Timestamp;
use metrics::counter;
use node_base::clock::now;
use node_base::observe::mqtt::{SPARKPLUG_FAULTS, SPARKPLUG_REBIRTHS};
use node_profiles::{
    child_id, child_name, problem_property, stream_name, Downlink, SparkplugKind, SparkplugTopic, TelemetryFields,
};
use node_trace::TraceEventKind;
use rmqtt_codec::types::Publish;
use tokio::io::{AsyncRead, AsyncWrite};

pub(super) use self::node::SparkplugNode;
use self::node::{NodeMessage, Observation, SparkplugFault};
use self::topic::host_state;
use super::children::ResolvedChild;
use super::{MessageRendering, ProfileConnection};
use crate::child_requests::TargetChild;
use crate::connection::MqttConnection;
use crate::downlink::match_subscriptions;
use crate::publish::{digest, message_in};
use crate::trace::rejections::tenant_name;

impl ProfileConnection {
    /// `None` unless the profile is for Sparkplug B.
    pub(super) fn sparkplug_mut(&mut self) -> Option<&mut SparkplugNode> {
        self.current
            .is_sparkplug()
            .then(|| &mut **self.sparkplug.get_or_insert_default())
    }

    /// Marks a will that is the node's death. The actor compares its `bdSeq` when it is published.
    pub(super) fn mark_sparkplug_will(&self, name: &str, will: &mut TelemetryMessage) {
        let topic = SparkplugTopic::parse(name).filter(|_| self.current.is_sparkplug());
        if topic.is_some_and(|topic| topic.message_type == "NDEATH") {
            // Its timestamp is that of the CONNECT.
            mark_message(will, name, "NDEATH".to_owned(), None);
        }
    }
}

fn mark_message(message: &mut TelemetryMessage, topic: &str, stream: String, time: Option<Timestamp>) {
    let fields = TelemetryFields {
        stream,
        time,
        message_id: None,
    };
    fields.apply(topic, message);
    message.content_type = Some(CONTENT_TYPE.to_owned());
    message.properties.retain(|(name, _)| name != METRICS_PROPERTY);
}

/// A message that cannot be stored for its sender. Its stream keeps the actor from taking it for the node's own.
fn foreign_stream(topic: &SparkplugTopic<'_>) -> String {
    stream_name(&format!(
        "{}/{}",
        topic.message_type,
        topic.device.unwrap_or(topic.node)
    ))
}

/// Where a message is stored.
#[derive(Default)]
struct MessageOwner {
    /// `false` for a device whose name cannot be an ID.
    has_id: bool,
    child: TargetChild,
    /// Why the message of a device is stored as the node's.
    problem: Option<String>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> MqttConnection<S> {
    /// A publish that is held comes here again.
    pub(super) fn on_sparkplug_publish(&mut self, publish: Box<Publish>, topic: &SparkplugTopic<'_>) {
        if self.slot.meter().wait(self.now).is_some() {
            return self.on_quota_exceeded(publish, true);
        }
        let Some((publish, owner)) = self.resolve_owner(publish, topic) else {
            return;
        };
        let (bytes, is_overtaken) = (publish.payload.clone(), self.was_withheld(&publish));
        let payload = SparkplugPayload::parse(&bytes).ok();
        let Some(node) = self.profile.as_deref_mut().and_then(ProfileConnection::sparkplug_mut) else {
            return;
        };
        let observed = NodeMessage {
            topic,
            has_id: owner.has_id,
            payload: payload.as_ref(),
            digest: (!is_overtaken).then(|| digest(&publish)),
        };
        let Observation { names, fault } = node.observe(&observed, self.now);
        let stream = match fault {
            Some(SparkplugFault::StaleDeath) => STALE_DEATH_STREAM.to_owned(),
            Some(SparkplugFault::OtherNode) => foreign_stream(topic),
            _ if owner.problem.is_some() => foreign_stream(topic),
            _ => topic.message_type.to_owned(),
        };
        let is_death = topic.kind == SparkplugKind::Death && stream == topic.message_type;
        let mut message = message_in(&publish);
        mark_message(&mut message, &publish.topic, stream, payload.and_then(|it| it.time));
        message.properties.extend(names);
        let reason = owner.problem.as_deref().or(fault.map(|fault| fault.describe().1));
        message.properties.extend(reason.map(problem_property));
        // An edge without room drops a publish with QoS 0.
        let is_final = publish.packet_id.is_none();
        let is_done = match self.withhold_telemetry(publish, &owner.child, &message) {
            Some(publish) => self.store_telemetry(publish, owner.child.clone(), message, false),
            None => is_final,
        };
        if !is_done {
            return;
        }
        self.count_sparkplug(&owner, fault);
        if is_death {
            self.on_death(owner.child.as_ref());
        } else if topic.kind == SparkplugKind::Birth || fault == Some(SparkplugFault::NoBirth) {
            self.revisit_messages();
        }
        self.request_rebirth();
    }

    /// Returns `None` if the publish waits or is rejected.
    fn resolve_owner(
        &mut self,
        publish: Box<Publish>,
        topic: &SparkplugTopic<'_>,
    ) -> Option<(Box<Publish>, MessageOwner)> {
        let mut owner = MessageOwner {
            has_id: true,
            ..MessageOwner::default()
        };
        match topic.device.map(child_id) {
            None => {}
            Some(Err(reason)) => (owner.has_id, owner.problem) = (false, Some(reason)),
            Some(Ok(name)) => {
                let (publish, resolved) = self.resolve_child(publish, name)?;
                match resolved {
                    ResolvedChild::Child(child) => owner.child = Some(child),
                    ResolvedChild::Unregistered(reason) => owner.problem = Some(reason),
                    ResolvedChild::Own => owner.problem = Some("the device has the name of its node".to_owned()),
                }
                return Some((publish, owner));
            }
        }
        Some((publish, owner))
    }

    fn count_sparkplug(&self, owner: &MessageOwner, fault: Option<SparkplugFault>) {
        super::metrics::mapped(super::metrics::TELEMETRY);
        let tenant = || tenant_name(&self.shared, self.key.tenant);
        if owner.problem.is_some() {
            self.count_fallback("registration");
        }
        if let Some((reason, detail)) = fault.map(SparkplugFault::describe) {
            counter!(SPARKPLUG_FAULTS, "tenant" => tenant(), "reason" => reason).increment(1);
            let device = owner.child.as_ref().unwrap_or(&self.key.device);
            self.trace_for(device, TraceEventKind::Failed, &|_| {
                format!("a Sparkplug B message is stored, but {detail}")
            });
        }
    }

    /// Takes one child offline, or all for the node's death.
    fn on_death(&mut self, child: Option<&DeviceId>) {
        if let Some(children) = &mut self.children {
            match child {
                Some(child) => _ = children.leave(child),
                None => children.leave_all(),
            }
        }
        if let (None, Some(node)) = (
            child,
            self.profile.as_deref_mut().and_then(ProfileConnection::sparkplug_mut),
        ) {
            node.end_life();
        }
    }

    fn sparkplug(&self) -> Option<&SparkplugNode> {
        self.profile.as_deref()?.sparkplug.as_deref()
    }

    /// A device with a new ID has no last known values, and a node reports only changes.
    pub(crate) fn need_rebirth(&mut self) {
        if let Some(node) = self.profile.as_deref_mut().and_then(|it| it.sparkplug.as_deref_mut()) {
            node.rebirth.need(self.now);
        }
    }

    /// A request waits until the node has subscribed to its commands.
    pub(crate) fn rebirth_due_at(&self) -> Option<Instant> {
        let node = self.sparkplug()?;
        let due_at = node.rebirth.due_at()?;
        match_subscriptions(&self.subscriptions, &node.rebirth_topic()?).map(|_| due_at)
    }

    /// Sends the request for a rebirth, if one is due.
    pub(super) fn request_rebirth(&mut self) {
        if self.rebirth_due_at().is_none_or(|at| at > self.now) {
            return;
        }
        let Some(node) = self.profile.as_deref_mut().and_then(|it| it.sparkplug.as_deref_mut()) else {
            return;
        };
        node.rebirth.sent(self.now);
        let command = BirthTable::default().encode_command(Some(REBIRTH_METRIC), b"true", now());
        if let Some((topic, payload)) = node.rebirth_topic().zip(command.ok()) {
            counter!(SPARKPLUG_REBIRTHS, "tenant" => tenant_name(&self.shared, self.key.tenant)).increment(1);
            self.publish_to_device(topic, payload, None, None);
        }
    }

    /// Nodes that have a primary host publish nothing until it is online.
    pub(super) fn announce_host(&mut self, granted: &[SessionSubscription]) {
        if self.profile.as_deref().is_some_and(|it| it.current.is_sparkplug()) {
            for (topic, payload) in granted.iter().filter_map(|it| host_state(&it.filter, now())) {
                self.publish_to_device(topic, payload.into_bytes(), None, None);
            }
            self.request_rebirth();
        }
    }

    /// Uses the birth on this connection, because an alias is valid only until the next birth.
    pub(super) fn render_command(&self, device: &DeviceId, message: &CloudToDeviceMessage) -> MessageRendering {
        let child = (*device != self.key.device).then(|| self.name_of_child(device));
        let child = child.as_ref().map(child_name);
        let Some((topic, birth)) = self.sparkplug().and_then(|node| node.command_target(child.as_deref())) else {
            return MessageRendering::Wait("the device has not published its birth".to_owned());
        };
        let Some(grant) = match_subscriptions(&self.subscriptions, &topic) else {
            return MessageRendering::Wait(format!("the node is not subscribed to {topic}"));
        };
        let name = message.properties.iter().find(|(name, _)| name == NAME_PROPERTY);
        let (name, stored) = (
            name.map(|(_, metric)| metric.as_str()),
            BirthTable::beside(&message.properties),
        );
        match birth.unwrap_or(&stored).encode_command(name, &message.body, now()) {
            Ok(payload) => MessageRendering::Send(Downlink { topic, payload }, grant),
            Err(reason) if birth.is_some() => MessageRendering::Reject(reason),
            Err(reason) => MessageRendering::Wait(reason),
        }
    }
}
