//! Renders messages, desired properties, method calls and responses with the connection's profile.
//!
//! The downlinks of the children use the subscriptions of the connected device. Its actor sends only its own downlinks
//! and theirs to this connection, so a subscription cannot receive anything else, whatever its filter.

use actors::device::{CloudToDeviceMessage, Command, CommandResponse, ProfileSessionCommand, TwinSection, TwinView};
use actors::id::{DeviceId, DeviceKey};
use actors::ports::{CallReply, ReplyTo};
use cluster::api::MethodError;
use node_auth::identity::dialect::TwinOutcome;
use node_base::clock::now;
use node_profiles::{Downlink, DownlinkContext, DownlinkError, DownlinkKind, PendingReply, Profile, TwinReply};
use node_trace::rejections::{report, RejectedOperation};
use node_trace::TraceEventKind;
use tokio::io::{AsyncRead, AsyncWrite};

use super::ProfileConnection;
use crate::child_requests::TargetChild;
use crate::connection::MqttConnection;
use crate::downlink::{match_subscriptions, SubscriptionMatch};
use crate::inflight::{CompletionAction, InFlightOutcome};
use crate::metrics;

/// The reason with which a downlink is counted if the profile cannot render it.
const NOT_RENDERED: &str = "not_rendered";

/// The response that a profile's entry defines for a twin request, if any.
#[derive(Debug, PartialEq, Eq)]
pub struct ProfileReply {
    pub(super) child: TargetChild,
    pub(super) reply: Option<Box<PendingReply>>,
}

pub(crate) enum MessageRendering {
    Send(Downlink, SubscriptionMatch),
    /// The message stays queued for this reason.
    Wait(String),
    /// The message becomes a dead letter for this reason.
    Reject(String),
}

impl ProfileConnection {
    pub(crate) fn sends_desired(&self) -> bool {
        self.current.sends(DownlinkKind::Desired, false)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> MqttConnection<S> {
    /// Renders a downlink of `device`, which is the connected one or a child. `None` without a profile.
    fn render<T>(&self, device: &DeviceId, render: impl FnOnce(&Profile, DownlinkContext<'_>) -> T) -> Option<T> {
        let profile = self.profile.as_deref()?;
        let child = (*device != self.key.device).then(|| self.name_of_child(device));
        let context = DownlinkContext {
            device: &self.key.device,
            child: child.as_ref(),
            bindings: &profile.bindings,
            now: now(),
        };
        Some(render(&profile.current, context))
    }

    /// `None` without a profile.
    pub(crate) fn render_message(&self, device: &DeviceId, message: &CloudToDeviceMessage) -> Option<MessageRendering> {
        if self.profile.as_deref()?.current.is_sparkplug() {
            return Some(self.render_command(device, message));
        }
        let rendered = self.render(device, |profile, context| profile.render_message(context, message))?;
        Some(match rendered {
            Ok(downlink) => match match_subscriptions(&self.subscriptions, &downlink.topic) {
                Some(grant) => MessageRendering::Send(downlink, grant),
                None => {
                    let topic = node_trace::redact::topic(&downlink.topic, device.as_str());
                    MessageRendering::Wait(format!("the device is not subscribed to {topic}"))
                }
            },
            Err(error @ DownlinkError::Unbound(_)) => MessageRendering::Wait(error.to_string()),
            Err(error) => MessageRendering::Reject(error.to_string()),
        })
    }

    /// Leaves a message in its queue until the subscriptions, the variables or the profile change.
    pub(crate) fn postpone_message(&mut self, device: &DeviceId, (number, id): (u64, &str), reason: &str) {
        if let Some(generation) = self.generation_of(device) {
            let key = DeviceKey::new(self.key.tenant, device.clone());
            let command = ProfileSessionCommand::ReturnMessage { generation, number };
            self.shared.devices.submit(key, command.into(), ReplyTo::discard());
        }
        match &mut self.children {
            Some(children) if *device != self.key.device => children.message_skipped(device, number),
            _ => self.messages.skip(number),
        }
        metrics::downlink_dropped("message_postponed");
        self.explain_unsent(
            device,
            "message_postponed",
            &format!("the message {id} stays queued: {reason}"),
        );
    }

    pub(crate) fn reject_message(&mut self, device: &DeviceId, (number, id): (u64, &str), reason: &str) {
        match &mut self.children {
            Some(children) if *device != self.key.device => children.message_sent_without_ack(device, number, false),
            _ => self.messages.sent_without_ack(number, false),
        }
        metrics::downlink_dropped(NOT_RENDERED);
        self.explain_unsent(device, NOT_RENDERED, &format!("the message {id} is rejected: {reason}"));
    }

    /// `None` without a profile.
    pub(crate) fn render_method(
        &self,
        device: &DeviceId,
        (name, rid): (&str, &str),
        payload: &str,
    ) -> Option<Result<Downlink, MethodError>> {
        let rendered = self.render(device, |profile, context| {
            profile.render_method(context, name, rid, payload)
        })?;
        Some(rendered.map_err(|error| MethodError::NotDelivered {
            reason: error.to_string(),
        }))
    }

    /// Handles a change of the desired properties of the connected device or of a child.
    pub(crate) fn on_mapped_desired(&mut self, device: &DeviceId, patch: &str, version: u64) {
        let is_child = *device != self.key.device;
        let profile = self.profile.as_deref().map(|it| &it.current);
        let Some(profile) = profile.filter(|it| it.sends(DownlinkKind::Desired, is_child)) else {
            return;
        };
        let after_read = || CompletionAction::MappedDesired(Box::new((patch.to_owned(), version)));
        if !profile.desired_needs_twin() {
            self.send_desired(device, (patch, version), None);
        } else if self.inflight.len() >= 2 * self.shared.limits.in_flight_max {
            metrics::downlink_dropped("queue_full");
            self.desired.mark_dropped();
        } else if is_child {
            self.read_for(device, after_read(), 0, Command::ReadTwin);
        } else {
            self.inflight.push_read(after_read(), Command::ReadTwin, self.now);
        }
    }

    /// Sends a change with the twin that was read for it.
    pub(crate) fn send_mapped_change(&mut self, change: (&str, u64), outcome: &InFlightOutcome) {
        if let InFlightOutcome::Device(Ok(CallReply {
            answer: CommandResponse::Twin(view),
            ..
        })) = outcome
        {
            self.send_desired(&view.id, change, Some(view.as_ref()));
        }
    }

    /// Sends the entire desired section.
    pub(crate) fn send_mapped_twin(&mut self, view: &TwinView) {
        let desired = &view.sections[TwinSection::Desired as usize];
        self.send_desired(&view.id, (&desired.json, desired.version), Some(view));
    }

    fn send_desired(&mut self, device: &DeviceId, (patch, version): (&str, u64), twin: Option<&TwinView>) {
        let rendered = self.render(device, |profile, context| {
            profile.render_desired(context, patch, version, twin)
        });
        if let Some(rendered) = rendered.and_then(Result::transpose) {
            let own = (*device == self.key.device).then_some(version);
            self.send_rendered(device, rendered, own);
        }
    }

    pub(crate) fn send_twin_reply(&mut self, to: &ProfileReply, outcome: &TwinOutcome<'_>, twin_version: Option<u64>) {
        let (reply, desired) = match outcome {
            TwinOutcome::Twin(view) => {
                let version = view.sections[TwinSection::Desired as usize].version;
                (TwinReply::Twin(view), to.child.is_none().then_some(version))
            }
            TwinOutcome::Reported(_) => (TwinReply::Updated { twin_version }, None),
            TwinOutcome::Refused(status, reason) => {
                let status = *status;
                (TwinReply::Refused { status, reason }, None)
            }
        };
        self.send_reply(to, &reply, desired);
    }

    pub(crate) fn send_local_reply(&mut self, to: &ProfileReply, error: Option<&str>) {
        let refused = error.map(|reason| TwinReply::Refused { status: 400, reason });
        self.send_reply(to, &refused.unwrap_or(TwinReply::Done), None);
    }

    fn send_reply(&mut self, to: &ProfileReply, reply: &TwinReply<'_>, desired: Option<u64>) {
        let Some(pending) = &to.reply else { return };
        let device = to.child.as_ref().unwrap_or(&self.key.device).clone();
        let rendered = self.render(&device, |profile, context| {
            profile.render_reply(context, pending, reply)
        });
        if let Some(rendered) = rendered {
            self.send_rendered(&device, rendered, desired);
        }
    }

    fn send_rendered(&mut self, device: &DeviceId, rendered: Result<Downlink, DownlinkError>, desired: Option<u64>) {
        match rendered {
            Ok(downlink) => self.publish_to_device(downlink.topic, downlink.payload, None, desired),
            // The profile defines no response for this outcome.
            Err(DownlinkError::Unsupported(_)) => {}
            Err(error) => {
                metrics::downlink_dropped(NOT_RENDERED);
                self.explain_unsent(device, NOT_RENDERED, &format!("failed to render a downlink: {error}"));
            }
        }
    }

    fn explain_unsent(&self, device: &DeviceId, reason: &'static str, detail: &str) {
        tracing::debug!(gateway = %self.key, %device, detail, "a profile did not send a downlink");
        self.trace_for(device, TraceEventKind::Failed, &|_| detail.to_owned());
        report(|| {
            self.describe_rejection(RejectedOperation::Request, reason)
                .detail(detail)
        });
    }
}
