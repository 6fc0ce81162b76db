//! Describes what a profile does with one message, for `holdfast profile test`.

use std::collections::BTreeMap;

use actors::id::DeviceId;
use actors::payload::sparkplug::SparkplugPayload;
use actors::time::Timestamp;

use crate::compile::DESTINATIONS;
use crate::{
    child_id, Bindings, DownlinkContext, Profile, PublishDestination, SparkplugTopic, TwinReply, UplinkAction,
};

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Explanation {
    /// The number of the entry that matches, from 1.
    pub entry: Option<usize>,
    pub line: Option<usize>,
    pub pattern: Option<String>,
    /// A value of `to`, or `reject`.
    pub to: String,
    pub variables: BTreeMap<String, String>,
    pub child: Option<String>,
    /// Present if the message is stored. Empty for the default stream.
    pub stream: Option<String>,
    /// In RFC 3339.
    pub time: Option<String>,
    pub message_id: Option<String>,
    /// The patch of the reported properties, or the payload of a method response.
    pub patch: Option<serde_json::Value>,
    pub online: Option<bool>,
    pub rid: Option<String>,
    pub status: Option<i32>,
    pub reply_topic: Option<String>,
    /// Why the entry could not be applied in full.
    pub problem: Option<String>,
}

impl Profile {
    /// Interprets the message as the first one of a connection.
    pub fn explain(&self, topic: &str, payload: &[u8]) -> Explanation {
        let (mut explanation, mut bindings) = (Explanation::default(), Bindings::default());
        let mut destination = PublishDestination::Telemetry;
        if let Some((index, publish)) = self.find_entry(topic, payload, &bindings) {
            let entry = &self.entries[index];
            destination = entry.to;
            explanation.entry = Some(index + 1);
            explanation.line = Some(entry.line);
            explanation.pattern = Some(publish.pattern.text().to_owned());
            explanation.rid = entry.rid(&publish);
            let variables = publish
                .variables()
                .map(|(name, value)| (name.to_owned(), value.to_owned()));
            explanation.variables = variables.collect();
        }
        let uplink = self.interpret(topic, payload, &mut bindings);
        if let (Some(to), Ok(device)) = (&uplink.reply, DeviceId::parse("DEVICE")) {
            let context = DownlinkContext {
                device: &device,
                child: uplink.child.as_ref(),
                bindings: &bindings,
                now: Timestamp(0),
            };
            let reply = self.render_reply(context, to, &TwinReply::Done);
            explanation.reply_topic = reply.ok().map(|reply| reply.topic);
        }
        if let Some(problem) = uplink.problem {
            destination = PublishDestination::Telemetry;
            explanation.problem = Some(problem.detail);
        }
        let named = DESTINATIONS.iter().find(|(_, it)| *it == destination);
        explanation.to = named.map_or("", |(name, _)| *name).to_owned();
        explanation.child = uplink.child.map(|child| child.as_str().to_owned());
        match uplink.action {
            UplinkAction::Telemetry(fields) => {
                explanation.stream = Some(fields.stream);
                explanation.time = fields.time.map(rfc3339);
                explanation.message_id = fields.message_id;
            }
            UplinkAction::Reported { patch, .. } => explanation.patch = serde_json::from_str(&patch).ok(),
            UplinkAction::MethodResponse { status, payload, .. } => {
                explanation.status = Some(status);
                explanation.patch = serde_json::from_str(&payload).ok();
            }
            UplinkAction::Presence { online } => explanation.online = Some(online),
            UplinkAction::Reject => explanation.to = "reject".to_owned(),
            UplinkAction::TwinGet | UplinkAction::Ignore => {}
        }
        if let Some(topic) = SparkplugTopic::parse(topic).filter(|_| self.is_sparkplug()) {
            let child = topic.device.map(child_id).transpose();
            explanation.pattern = Some("spBv1.0/{group}/{type}/{node}[/{child}]".to_owned());
            explanation.stream = Some(topic.message_type.to_owned());
            explanation.child = child.clone().ok().flatten().map(|child| child.as_str().to_owned());
            explanation.problem = child
                .err()
                .or(SparkplugPayload::parse(payload).err().map(|it| it.to_string()));
        }
        explanation
    }
}

fn rfc3339(at: Timestamp) -> String {
    at.to_string().replace('Z', &format!(".{:03}Z", at.0 % 1000))
}
