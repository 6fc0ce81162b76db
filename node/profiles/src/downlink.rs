//! Renders the topic and the payload of messages, method calls, desired properties and responses to twin requests.

use std::sync::Arc;

use actors::device::{CloudToDeviceMessage, TwinSection, TwinView};
use actors::id::DeviceId;
use actors::time::Timestamp;
use serde_json::{json, Map, Value as Json};

use crate::bindings::BindingSource;
use crate::downlink_template::{DownlinkTemplate, TemplateVariables};
use crate::expression::{parse_payload, MatchedPublish};
use crate::{Bindings, Profile, NAME_PROPERTY};

/// The largest request whose payload a reply can read.
const REQUEST_BYTES_MAX: usize = 64 * 1024;

#[derive(Clone, Copy, Debug)]
pub struct DownlinkContext<'a> {
    /// The connected device.
    pub device: &'a DeviceId,
    pub child: Option<&'a DeviceId>,
    pub bindings: &'a Bindings,
    pub now: Timestamp,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Downlink {
    pub topic: String,
    pub payload: Vec<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DownlinkKind {
    Message,
    Desired,
    Method,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DownlinkError {
    /// With the name of the table.
    #[error("the profile has no topic in [{0}] for this device")]
    Unsupported(&'static str),
    /// With the name of the variable. The downlink can be rendered once the device has published or subscribed.
    #[error("the device has not yet used a topic that tells the value of {{{0}}}")]
    Unbound(String),
    #[error("{0}")]
    Invalid(String),
}

/// A request that waits for its response. It stays valid if the profile is replaced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingReply {
    template: Arc<DownlinkTemplate>,
    /// Those of the request's topic, and `rid`.
    variables: Vec<(String, String)>,
    body: Vec<u8>,
    /// Why the request is invalid.
    error: Option<String>,
}

/// The outcome of a request.
#[derive(Clone, Copy, Debug)]
pub enum TwinReply<'a> {
    Twin(&'a TwinView),
    /// The version is not available for a duplicate.
    Updated {
        twin_version: Option<u64>,
    },
    Refused {
        status: u16,
        reason: &'a str,
    },
    /// The request was not about the twin, or was invalid.
    Done,
}

impl Profile {
    /// Whether the profile has a topic for this kind of downlink, to a child or to the connected device.
    pub fn sends(&self, kind: DownlinkKind, to_child: bool) -> bool {
        self.template(kind, to_child).is_ok()
    }

    /// Binds the session variables that a filter such as `cmnd/kitchen/#` names, until a publish does.
    pub fn bind_subscription(&self, filter: &str, bindings: &mut Bindings) {
        let templates = [&self.messages, &self.desired, &self.methods].into_iter().flatten();
        for topic in templates.flat_map(|template| &template.topics) {
            let is_determined = topic.ambiguous_variable().is_none();
            let captures = is_determined.then(|| topic.captures(filter, None)).flatten();
            for (name, value) in topic.variables().iter().zip(captures.into_iter().flatten()) {
                if self.session_variables.contains(name) {
                    bindings.bind(name, value, BindingSource::Subscription);
                }
            }
        }
    }

    pub fn render_message(
        &self,
        context: DownlinkContext<'_>,
        message: &CloudToDeviceMessage,
    ) -> Result<Downlink, DownlinkError> {
        let template = self.template(DownlinkKind::Message, context.child.is_some())?;
        let name = message.properties.iter().find(|(key, _)| key == NAME_PROPERTY);
        let mut own = vec![("message_id", message.id.as_str())];
        own.extend(name.map(|(_, name)| ("name", name.as_str())));
        let topic = template.topic(context, &own, true)?;
        let payload = template.payload(context, &own, || {
            let properties = message
                .properties
                .iter()
                .map(|(key, value)| (key.clone(), json!(value)));
            json!({ "payload": payload_value(&message.body), "properties": Map::from_iter(properties) })
        })?;
        let payload = payload.unwrap_or_else(|| message.body.clone());
        Ok(Downlink { topic, payload })
    }

    /// Fails if a message with this name can never be sent to the device itself, whatever topics it uses.
    pub fn check_message_name(&self, device: &DeviceId, name: Option<&str>) -> Result<(), DownlinkError> {
        let mut bindings = Bindings::default();
        for variable in &self.session_variables {
            bindings.bind(variable, "any", BindingSource::Publish);
        }
        let context = DownlinkContext {
            device,
            child: None,
            bindings: &bindings,
            now: Timestamp(0),
        };
        let mut own = vec![("message_id", "any")];
        own.extend(name.map(|name| ("name", name)));
        let template = self.template(DownlinkKind::Message, false)?;
        template.topic(context, &own, true).map(drop)
    }

    /// `rid` must be a decimal number below 2^31, because firmware parses it as an integer. `payload` is JSON.
    pub fn render_method(
        &self,
        context: DownlinkContext<'_>,
        name: &str,
        rid: &str,
        payload: &str,
    ) -> Result<Downlink, DownlinkError> {
        let template = self.template(DownlinkKind::Method, context.child.is_some())?;
        let own = [("name", name), ("rid", rid)];
        let topic = template.topic(context, &own, true)?;
        let rendered = template.payload(context, &own, || {
            let rid = rid.parse::<u64>().map_or_else(|_| json!(rid), Json::from);
            json!({ "payload": parse_payload(payload.as_bytes()), "rid": rid })
        })?;
        let payload = rendered.unwrap_or_else(|| payload.into());
        Ok(Downlink { topic, payload })
    }

    /// Whether [`Self::render_desired`] needs the twin.
    pub fn desired_needs_twin(&self) -> bool {
        let payload = self.desired.as_ref().and_then(|template| template.payload.as_ref());
        let of_twin = ["desired", "reported", "delta", "twin_version"];
        payload.is_some_and(|payload| of_twin.iter().any(|name| payload.uses(name)))
    }

    /// `version` is that of the desired section. Returns `None` if the template writes nothing.
    pub fn render_desired(
        &self,
        context: DownlinkContext<'_>,
        patch: &str,
        version: u64,
        twin: Option<&TwinView>,
    ) -> Result<Option<Downlink>, DownlinkError> {
        let template = self.template(DownlinkKind::Desired, context.child.is_some())?;
        let version_text = version.to_string();
        let own = [("version", version_text.as_str())];
        let topic = template.topic(context, &own, true)?;
        let mut patch: TemplateVariables = serde_json::from_str(patch).unwrap_or_default();
        patch.remove("$version");
        let payload = template.payload(context, &own, || {
            let deleted = Vec::from_iter(patch.iter().filter(|(_, value)| value.is_null()).map(|(key, _)| key));
            let mut variables = twin.map_or_else(|| json!({}), twin_variables);
            variables["deleted"] = json!(deleted);
            variables["patch"] = json!(patch);
            variables["version"] = json!(version);
            variables
        })?;
        let payload = payload.unwrap_or_else(|| Json::Object(patch).to_string().into_bytes());
        Ok((!payload.is_empty()).then_some(Downlink { topic, payload }))
    }

    pub fn render_reply(
        &self,
        context: DownlinkContext<'_>,
        to: &PendingReply,
        reply: &TwinReply<'_>,
    ) -> Result<Downlink, DownlinkError> {
        let (status, mut variables) = match (&to.error, reply) {
            (Some(error), _) => (400, json!({ "error": error })),
            (None, TwinReply::Refused { status, reason }) => (*status, json!({ "error": reason })),
            (None, TwinReply::Twin(view)) => (200, twin_variables(view)),
            (None, TwinReply::Updated { twin_version }) => (204, json!({ "twin_version": twin_version })),
            (None, TwinReply::Done) => (200, json!({})),
        };
        variables["status"] = json!(status);
        let status_text = status.to_string();
        let outcome = if status < 300 { "accepted" } else { "rejected" };
        let mut own = vec![("status", status_text.as_str()), ("outcome", outcome)];
        own.extend(to.variables.iter().map(|(name, value)| (name.as_str(), value.as_str())));
        let topic = to.template.topic(context, &own, false)?;
        let payload = to.template.payload(context, &own, || {
            let mut variables = variables.clone();
            variables["body"] = parse_payload(&to.body);
            variables
        })?;
        let payload = payload.unwrap_or_else(|| variables.to_string().into_bytes());
        Ok(Downlink { topic, payload })
    }

    fn template(&self, kind: DownlinkKind, to_child: bool) -> Result<&DownlinkTemplate, DownlinkError> {
        let (template, table) = match kind {
            DownlinkKind::Message => (&self.messages, "messages"),
            DownlinkKind::Desired => (&self.desired, "desired"),
            DownlinkKind::Method => (&self.methods, "methods"),
        };
        let template = template.as_ref();
        let template = template.filter(|it| it.topics.iter().any(|topic| it.addresses(topic, to_child)));
        template.ok_or(DownlinkError::Unsupported(table))
    }
}

impl PendingReply {
    pub(crate) fn new(
        template: &Arc<DownlinkTemplate>,
        request: &MatchedPublish<'_>,
        rid: Option<String>,
        error: Option<String>,
    ) -> Self {
        let reads_body = template.payload.as_ref().is_some_and(|payload| payload.uses("body"));
        let is_kept = reads_body && request.payload.len() <= REQUEST_BYTES_MAX;
        let of_topic = request
            .variables()
            .map(|(name, value)| (name.to_owned(), value.to_owned()));
        Self {
            template: Arc::clone(template),
            variables: rid
                .map(|rid| ("rid".to_owned(), rid))
                .into_iter()
                .chain(of_topic)
                .collect(),
            body: if is_kept { request.payload.to_vec() } else { Vec::new() },
            error,
        }
    }
}

/// JSON as a value, and anything else as text.
fn payload_value(body: &[u8]) -> Json {
    match parse_payload(body) {
        Json::Null if std::str::from_utf8(body).is_err() => json!(String::from_utf8_lossy(body)),
        value => value,
    }
}

fn twin_variables(view: &TwinView) -> Json {
    let section = |which: TwinSection| &view.sections[which as usize];
    let parse = |which| serde_json::from_str::<TemplateVariables>(&section(which).json).unwrap_or_default();
    let (desired, reported) = (parse(TwinSection::Desired), parse(TwinSection::Reported));
    json!({
        "delta": delta(&desired, &reported),
        "desired": desired,
        "reported": reported,
        "version": section(TwinSection::Desired).version,
        "twin_version": view.twin_version,
    })
}

/// The desired values that differ from the reported ones.
fn delta(desired: &TemplateVariables, reported: &TemplateVariables) -> TemplateVariables {
    let difference = |(key, wanted): (&String, &Json)| match (wanted, reported.get(key)) {
        (Json::Object(wanted), Some(Json::Object(actual))) => {
            let inner = delta(wanted, actual);
            (!inner.is_empty()).then(|| (key.clone(), Json::Object(inner)))
        }
        (_, actual) => (actual != Some(wanted)).then(|| (key.clone(), wanted.clone())),
    };
    desired.iter().filter_map(difference).collect()
}
