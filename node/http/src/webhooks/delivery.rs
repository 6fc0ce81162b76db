//! Applies a gateway's profile to one webhook request.
//!
//! Network servers retry rarely or never. A request that its entry cannot be applied to is therefore stored as telemetry,
//! with the reason in a property.

use actors::device::{
    check_telemetry, Command, CommandResponse, DeviceView, ProfileSessionCommand, Refusal, RegistrationStatus,
    TelemetryMessage, WriteOrigin,
};
use actors::id::{DeviceId, DeviceKey};
use actors::ports::{CallError, CallReply};
use cluster::api::digest_of;
use cluster::child_ids;
use cluster::quota::billable_messages;
use node_api::webhooks::WebhookResult;
use node_base::observe::mqtt::{PROFILE_FALLBACKS, PROFILE_MESSAGES};
use node_profiles::{problem_property, Bindings, Profile, TelemetryFields, Uplink, UplinkAction, UplinkProblem};

use crate::context::{unexpected_reply, HttpRequestContext};
use crate::ingest;
use crate::problem::{AccessKind, HttpProblem, ProblemKind};

/// Returns after the commit, with the reply of the device actor unless the profile ignores the request.
pub(super) async fn deliver(
    context: &HttpRequestContext,
    gateway: DeviceKey,
    topic: &str,
    message: TelemetryMessage,
) -> Result<(WebhookResult, Option<CallReply>), HttpProblem> {
    // Before a child is registered.
    ingest::check_rate_limit(&context.app, gateway.tenant)?;
    let view = read_view(context, &gateway).await?;
    let view = view.ok_or_else(|| refused(Refusal::NotRegistered))?;
    check_enabled(&view)?;
    let name = view.profile_name().ok_or_else(|| {
        let detail = "the gateway has no profile; nothing was stored; run `holdfast device update ID --profile NAME`";
        HttpProblem::new(ProblemKind::Conflict, detail)
    })?;
    let profile = node_profile_catalog::find(&context.app.backend.definitions(), gateway.tenant, name)
        .map_err(|error| HttpProblem::new(ProblemKind::Conflict, error.to_string()))?;
    let uplink = profile.interpret(topic, &message.body, &mut Bindings::default());
    let mut delivery = WebhookDelivery {
        context,
        topic,
        uplink: uplink.clone(),
        device: gateway.clone(),
    };
    delivery.select_child(&profile).await?;
    let (to, reply) = match delivery.apply(message.clone()).await {
        // An edge has just given the child another id.
        Err(problem) if problem.kind == ProblemKind::DeviceNotFound && delivery.device != gateway => {
            (delivery.uplink, delivery.device) = (uplink, gateway);
            delivery.select_child(&profile).await?;
            delivery.apply(message).await?
        }
        result => result?,
    };
    let (seq, repeated) = match reply.as_ref().map(|reply| &reply.answer) {
        Some(CommandResponse::Telemetry { seq, repeated }) => (Some(*seq).filter(|seq| *seq > 0), *repeated),
        _ => (None, false),
    };
    let WebhookDelivery { uplink, device, .. } = delivery;
    metrics::counter!(PROFILE_MESSAGES, "to" => uplink.entry.map_or("unmatched", |_| to)).increment(1);
    if let Some(problem) = uplink.problem.as_ref().filter(|_| !repeated) {
        let (tenant, name) = (context.tenant_name(), name.to_owned());
        metrics::counter!(PROFILE_FALLBACKS, "tenant" => tenant, "profile" => name, "reason" => problem.label)
            .increment(1);
    }
    let result = WebhookResult {
        device: device.device.to_string(),
        to: to.to_owned(),
        seq,
        repeated,
        warning: uplink.problem.map(|problem| problem.detail),
    };
    Ok((result, reply))
}

struct WebhookDelivery<'a> {
    context: &'a HttpRequestContext,
    topic: &'a str,
    uplink: Uplink,
    /// The gateway, until one of its children has been selected.
    device: DeviceKey,
}

impl WebhookDelivery<'_> {
    /// Registers the child if the profile says so. What concerns any other device stays with the gateway.
    async fn select_child(&mut self, profile: &Profile) -> Result<(), HttpProblem> {
        let registers = profile.registers_children();
        let name = self.uplink.child.take();
        let Some(name) = name.filter(|name| registers || *name != self.device.device) else {
            return Ok(());
        };
        let mut child = DeviceKey::new(self.device.tenant, name);
        let mut view = None;
        if !registers || child_ids::may_be_plain(&self.device.device, &child.device) {
            view = self.read_child(&child).await?;
        }
        if view.is_none() && registers {
            match self.register(&child.device).await? {
                Ok(id) => child.device = id,
                Err(refusal) => {
                    self.keep_with_gateway(&child, &format!("failed to register it: {refusal}"));
                    return Ok(());
                }
            }
            view = self.read_child(&child).await?;
        }
        match view {
            Some(view) => {
                check_enabled(&view)?;
                self.device = child;
            }
            None => self.keep_with_gateway(&child, "it is not a child of this gateway"),
        }
        Ok(())
    }

    /// Returns `None` unless the device is a child of the gateway.
    async fn read_child(&self, child: &DeviceKey) -> Result<Option<Box<DeviceView>>, HttpProblem> {
        let view = read_view(self.context, child).await?;
        Ok(view.filter(|it| it.gateway.as_ref() == Some(&self.device.device)))
    }

    /// Returns the id of the child with this name.
    async fn register(&self, name: &DeviceId) -> Result<Result<DeviceId, Refusal>, HttpProblem> {
        let (context, cluster) = (self.context, &self.context.data_services()?.cluster);
        let registered = cluster.resolve_child(&self.device, name, context.actor(), context.remaining());
        match registered.await {
            Ok(id) => Ok(Ok(id)),
            Err(CallError::Refused(refusal)) => Ok(Err(refusal)),
            Err(error) => Err(HttpProblem::of_call(error, AccessKind::Write)),
        }
    }

    fn keep_with_gateway(&mut self, child: &DeviceKey, reason: &str) {
        // A message id may be unique only for its own sensor.
        if let UplinkAction::Telemetry(TelemetryFields {
            message_id: Some(id), ..
        }) = &mut self.uplink.action
        {
            *id = derived_id(&(&child.device, &*id));
        }
        self.fall_back("registration", format!("device {}: {reason}", child.device));
    }

    /// Makes the request telemetry, unless it already is.
    fn fall_back(&mut self, label: &'static str, detail: String) {
        if !matches!(self.uplink.action, UplinkAction::Telemetry(_)) {
            self.uplink.action = UplinkAction::Telemetry(TelemetryFields::unmapped(self.topic));
        }
        self.uplink.problem = Some(Box::new(UplinkProblem { label, detail }));
    }

    /// Also returns where the request went.
    async fn apply(&mut self, mut message: TelemetryMessage) -> Result<(&'static str, Option<CallReply>), HttpProblem> {
        let messages = billable_messages(message.body.len());
        let fields = loop {
            match self.uplink.action.clone() {
                UplinkAction::Telemetry(fields) => break fields,
                UplinkAction::Ignore => return Ok(("ignore", None)),
                UplinkAction::Reject => {
                    let detail = "no entry of the gateway's profile matches this path; nothing was stored";
                    return Err(HttpProblem::new(ProblemKind::TelemetryInvalid, detail));
                }
                UplinkAction::Reported {
                    patch,
                    if_version: None,
                    clears: false,
                } => {
                    let command = Command::from(ProfileSessionCommand::Report { patch });
                    match ingest::record(self.context, &self.device, (command, messages)).await {
                        Err(problem) if INVALID_PATCH.contains(&problem.kind) => {
                            self.fall_back("patch", problem.detail)
                        }
                        reply => return Ok(("reported", Some(reply?))),
                    }
                }
                _ => self.fall_back("connection", "its entry needs an MQTT connection".to_owned()),
            }
        };
        fields.apply(self.topic, &mut message);
        // The same bytes with the same time can only be a retry.
        if message.message_id.is_none() && message.device_time.is_some() {
            message.message_id = Some(derived_id(&(self.topic, message.device_time, &message.body)));
        }
        message.properties.extend(
            self.uplink
                .problem
                .as_ref()
                .map(|problem| problem_property(&problem.detail)),
        );
        check_telemetry(&message).map_err(refused)?;
        let command = Command::RecordTelemetry {
            origin: WriteOrigin::Operator,
            telemetry: message,
        };
        let reply = ingest::record(self.context, &self.device, (command, messages)).await?;
        Ok(("telemetry", Some(reply)))
    }
}

const INVALID_PATCH: [ProblemKind; 3] = [ProblemKind::TooLarge, ProblemKind::TooDeep, ProblemKind::SectionInvalid];

/// Returns `None` if the device is not registered.
async fn read_view(context: &HttpRequestContext, device: &DeviceKey) -> Result<Option<Box<DeviceView>>, HttpProblem> {
    match context
        .call(device, Command::ReadDevice, AccessKind::Read)
        .await
        .map(|reply| reply.answer)
    {
        Ok(CommandResponse::Device(view)) => Ok(Some(view)),
        Ok(other) => Err(unexpected_reply(&other)),
        Err(problem) if problem.kind == ProblemKind::DeviceNotFound => Ok(None),
        Err(problem) => Err(problem),
    }
}

fn check_enabled(view: &DeviceView) -> Result<(), HttpProblem> {
    if view.status == RegistrationStatus::Enabled {
        Ok(())
    } else {
        Err(refused(Refusal::Disabled).with("device", view.id.as_str()))
    }
}

fn refused(refusal: Refusal) -> HttpProblem {
    HttpProblem::of_refusal(refusal, AccessKind::Write)
}

fn derived_id(parts: &impl serde::Serialize) -> String {
    format!("hf-{:016x}", digest_of(parts))
}
