//! Turns a publish into the command that the first matching entry of the profile names.
//!
//! A publish that its entry cannot be applied to is stored as telemetry, with the reason in a property.

use actors::device::{check_section_write, SectionWrite, TwinMatch, TwinSection, WriteMode};
use node_profiles::{problem_property, SparkplugTopic, TelemetryFields, Uplink, UplinkAction, UplinkProblem};
use node_trace::TraceEventKind;
use rmqtt_codec::types::Publish;
use rmqtt_codec::v5::PublishAckReason;
use tokio::io::{AsyncRead, AsyncWrite};

use super::children::ResolvedChild;
use super::{metrics, ProfileConnection, ProfileReply};
use crate::connection::MqttConnection;
use crate::inflight::{CompletionAction, InFlightOutcome};
use crate::methods::read_payload;
use crate::publish::message_in;
use crate::response::ResponseTo;
use crate::trace::packets;
use crate::trace::rejections::tenant_name;

/// Stores the publish under its topic instead.
fn fall_back(uplink: &mut Uplink, topic: &str, label: &'static str, detail: String) {
    uplink.action = UplinkAction::Telemetry(TelemetryFields::unmapped(topic));
    uplink.problem = Some(Box::new(UplinkProblem { label, detail }));
}

/// The `to` label of the metric.
fn destination(uplink: &Uplink) -> &'static str {
    match uplink.action {
        UplinkAction::Telemetry(_) if uplink.entry.is_none() => metrics::UNMATCHED,
        UplinkAction::Telemetry(_) => metrics::TELEMETRY,
        UplinkAction::Reported { .. } => "reported",
        UplinkAction::TwinGet => "twin-get",
        UplinkAction::MethodResponse { .. } => "method-response",
        UplinkAction::Presence { .. } => "presence",
        UplinkAction::Ignore => "ignore",
        UplinkAction::Reject => "reject",
    }
}

impl ProfileConnection {
    /// For a publish that is too large to be read, such as the device database of Zigbee2MQTT.
    pub(crate) fn ignores(&self, topic: &str, payload_start: &[u8]) -> bool {
        let uplink = self.current.interpret(topic, payload_start, &mut self.bindings.clone());
        uplink.action == UplinkAction::Ignore
    }

    pub(crate) fn is_method_response(&self, publish: &Publish) -> bool {
        let mut bindings = self.bindings.clone();
        let uplink = self.current.interpret(&publish.topic, &publish.payload, &mut bindings);
        matches!(uplink.action, UplinkAction::MethodResponse { .. })
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> MqttConnection<S> {
    /// A publish that is held comes here again.
    pub(crate) fn on_mapped_publish(&mut self, publish: Box<Publish>) {
        let Some(profile) = self.profile.as_deref_mut() else {
            return;
        };
        if profile.current.is_sparkplug() {
            let name = publish.topic.clone();
            if let Some(topic) = SparkplugTopic::parse(&name) {
                return self.on_sparkplug_publish(publish, &topic);
            }
        }
        let mut uplink = profile
            .current
            .interpret(&publish.topic, &publish.payload, &mut profile.bindings);
        self.store_bindings();
        // A method response bypasses the quota, because its call was already admitted.
        let is_response = matches!(uplink.action, UplinkAction::MethodResponse { .. });
        if !is_response && self.slot.meter().wait(self.now).is_some() {
            let is_request = !matches!(uplink.action, UplinkAction::Telemetry(_) | UplinkAction::Ignore);
            return self.on_quota_exceeded(publish, is_request);
        }
        self.check_patch(&mut uplink, &publish.topic);
        let Some(publish) = self.resolve_uplink_child(publish, &mut uplink) else {
            return;
        };
        let to = destination(&uplink);
        if self.socket.trace.is_active {
            self.trace_mapping(&publish, &uplink, to);
        }
        let problem = uplink.problem.as_ref().map(|problem| problem.label);
        if self.apply_uplink(publish, uplink) {
            metrics::mapped(to);
            if let Some(reason) = problem {
                self.count_fallback(reason);
            }
        }
    }

    /// Counts a publish that is stored as telemetry, because its entry could not be applied.
    pub(crate) fn count_fallback(&self, reason: &'static str) {
        if let Some(profile) = self.profile.as_deref() {
            metrics::fell_back(tenant_name(&self.shared, self.key.tenant), &profile.name, reason);
        }
    }

    /// Queues the patch, which is stored as telemetry if the twin would be too large. Returns `false` if it waits.
    fn report_or_store(
        &mut self,
        publish: Box<Publish>,
        to: ProfileReply,
        update: (SectionWrite, Option<TwinMatch>),
    ) -> bool {
        let child = to.child.clone();
        let Some(publish) = self.withhold_report(publish, &child) else {
            return false;
        };
        let mut message = message_in(&publish);
        TelemetryFields::unmapped(&publish.topic).apply(&publish.topic, &mut message);
        if !self.write_reported(publish, child.clone(), ResponseTo::Profile(to), update) {
            return false;
        }
        match child {
            Some(child) => self.children().set_fallback(&child, message),
            None => self.inflight.set_fallback(message),
        }
        true
    }

    fn check_patch(&self, uplink: &mut Uplink, topic: &str) {
        let UplinkAction::Reported { patch, .. } = &uplink.action else {
            return;
        };
        let write = SectionWrite::merge(TwinSection::Reported, patch.clone());
        if let Err(refusal) = check_section_write(&write, &self.shared.policy.get()) {
            fall_back(uplink, topic, "patch", refusal.to_string());
        }
    }

    /// Returns `None` if the publish waits or is rejected.
    fn resolve_uplink_child(&mut self, publish: Box<Publish>, uplink: &mut Uplink) -> Option<Box<Publish>> {
        let Some(name) = uplink.child.take() else {
            return Some(publish);
        };
        let writes = !matches!(
            uplink.action,
            UplinkAction::Ignore | UplinkAction::Reject | UplinkAction::MethodResponse { .. }
        );
        uplink.child = if writes {
            self.absent_child(&name)
        } else {
            Some(self.open_child_id(name.clone()))
        };
        if uplink.child.is_some() {
            return Some(publish);
        }
        let (publish, resolved) = self.resolve_child(publish, name)?;
        match resolved {
            ResolvedChild::Child(child) => uplink.child = Some(child),
            // The presence of the connected device is its connection.
            ResolvedChild::Own if matches!(uplink.action, UplinkAction::Presence { .. }) => {
                uplink.action = UplinkAction::Telemetry(TelemetryFields::unmapped(&publish.topic));
            }
            ResolvedChild::Own => {}
            ResolvedChild::Unregistered(reason) => fall_back(uplink, &publish.topic, "registration", reason),
        }
        Some(publish)
    }

    /// Returns `false` if the publish waits or is dropped.
    fn apply_uplink(&mut self, publish: Box<Publish>, uplink: Uplink) -> bool {
        let Uplink {
            child,
            action,
            reply,
            problem,
            ..
        } = uplink;
        let to = ProfileReply {
            child: child.clone(),
            reply,
        };
        let is_done = match action {
            UplinkAction::Telemetry(fields) => {
                let mut message = message_in(&publish);
                fields.apply(&publish.topic, &mut message);
                let reason = problem.as_ref().map(|problem| problem_property(&problem.detail));
                message.properties.extend(reason);
                let publish = self.withhold_telemetry(publish, &child, &message);
                // Such devices publish all their states at once with QoS 0, which their owner cannot change.
                publish.is_some_and(|publish| self.store_telemetry(publish, child, message, false))
            }
            UplinkAction::Reported {
                patch,
                if_version,
                clears,
            } => {
                let mut write = SectionWrite::merge(TwinSection::Reported, patch);
                if clears {
                    write.mode = WriteMode::Replace;
                }
                return self.report_or_store(publish, to, (write, if_version.map(TwinMatch::Twin)));
            }
            UplinkAction::TwinGet => return self.read_twin(publish, child, ResponseTo::Profile(to)),
            UplinkAction::MethodResponse { rid, status, payload } => {
                let device = child.unwrap_or_else(|| self.key.device.clone());
                self.complete_call(&publish, (&device, &rid), || read_payload(status, payload.as_bytes()));
                true
            }
            UplinkAction::Presence { online } => match child {
                Some(child) => self.set_child_presence(publish, child, online),
                None => self.accept_unstored(&publish),
            },
            UplinkAction::Ignore => self.accept_unstored(&publish),
            UplinkAction::Reject => {
                self.refuse(&publish, PublishAckReason::TopicNameInvalid, "unmatched_topic");
                return true;
            }
        };
        if is_done && to.reply.is_some() {
            // In order, because the SUBSCRIBE to its topic may not be committed yet.
            let after = CompletionAction::MappedReply(Box::new((to, problem.map(|problem| problem.detail))));
            let outcome = InFlightOutcome::Local(PublishAckReason::Success);
            self.inflight.push_local(after, outcome, self.now);
        }
        is_done
    }

    fn accept_unstored(&mut self, publish: &Publish) -> bool {
        self.acknowledge_in_order(publish);
        true
    }

    #[cold]
    fn trace_mapping(&self, publish: &Publish, uplink: &Uplink, to: &str) {
        let Some(profile) = self.profile.as_deref() else {
            return;
        };
        let name = &profile.name;
        let mut text = match uplink.entry {
            Some(index) => format!("entry {} of the profile {name}: {to}", index + 1),
            None if to == metrics::UNMATCHED => format!("no entry of the profile {name} matches: telemetry"),
            None => format!("no entry of the profile {name} matches: {to}"),
        };
        if let Some(child) = &uplink.child {
            text += &format!(" of {child}");
        }
        if let Some(problem) = &uplink.problem {
            text += &format!(" instead, because {}", node_trace::redact::reason(&problem.detail));
        }
        let device = uplink.child.as_ref().unwrap_or(&self.key.device);
        self.trace_for(device, TraceEventKind::Received, &|id| {
            format!("{}: {text}", packets::publish(publish, id))
        });
    }
}
