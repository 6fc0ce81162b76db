//! Tests of the language and of the built-in profiles. Messages are written from the devices' documentation.

mod built_in;
mod fuzz;
mod language;

use actors::device::{CloudToDeviceMessage, SectionView, TwinSection, TwinView};
use actors::id::DeviceId;
use actors::time::Timestamp;
use serde_json::Value as Json;

use crate::{Bindings, Downlink, DownlinkContext, DownlinkError, Profile, TwinReply, UplinkAction, NAME_PROPERTY};

/// A connection of the device `dev`.
struct TestSession<'a> {
    profile: &'a Profile,
    bindings: Bindings,
    device: DeviceId,
    child: Option<DeviceId>,
}

impl<'a> TestSession<'a> {
    fn new(profile: &'a Profile) -> Self {
        let device = DeviceId::parse("dev").unwrap();
        Self {
            profile,
            bindings: Bindings::of_device(&device),
            device,
            child: None,
        }
    }

    fn context(&self) -> DownlinkContext<'_> {
        DownlinkContext {
            device: &self.device,
            child: self.child.as_ref(),
            bindings: &self.bindings,
            now: Timestamp(1_795_000_000_000),
        }
    }

    /// Returns a summary such as `lamp: telemetry SENSOR`.
    fn publish(&mut self, topic: &str, payload: &str) -> String {
        let uplink = self.profile.interpret(topic, payload.as_bytes(), &mut self.bindings);
        let mut words = Vec::from_iter(uplink.child.map(|child| format!("{child}:")));
        match uplink.action {
            UplinkAction::Telemetry(fields) => {
                words.push(format!("telemetry {}", fields.stream).trim_end().to_owned());
                words.extend(fields.time.map(|at| format!("at={}", at.0)));
                words.extend(fields.message_id.map(|id| format!("id={id}")));
            }
            UplinkAction::Reported {
                patch,
                if_version,
                clears,
            } => {
                words.push(format!("reported {patch}"));
                words.extend(clears.then(|| "clears".to_owned()));
                words.extend(if_version.map(|version| format!("if={version}")));
            }
            UplinkAction::MethodResponse { rid, status, payload } => {
                words.push(format!("response {rid} {status} {payload}"));
            }
            UplinkAction::Presence { online } => words.push(format!("online={online}")),
            other => words.push(format!("{other:?}")),
        }
        words.extend(uplink.problem.map(|problem| format!("problem={}", problem.label)));
        words.join(" ")
    }

    fn check(&mut self, cases: &[(&str, &str, &str)]) {
        for (topic, payload, expected) in cases {
            assert_eq!(self.publish(topic, payload), *expected, "{topic} {payload}");
        }
    }

    /// Returns the topic and the payload, or the error. An empty `name` is none.
    fn send(&self, name: &str, payload: &str) -> String {
        let name = (!name.is_empty()).then(|| (NAME_PROPERTY.to_owned(), name.to_owned()));
        let message = CloudToDeviceMessage {
            id: "m1".to_owned(),
            content_type: None,
            properties: Vec::from_iter(name),
            body: payload.into(),
        };
        shown(self.profile.render_message(self.context(), &message))
    }

    fn call(&self, name: &str, payload: &str) -> String {
        shown(self.profile.render_method(self.context(), name, "7", payload))
    }

    fn desire(&self, patch: &str, twin: &TwinView) -> Option<(String, Json)> {
        let downlink = self.profile.render_desired(self.context(), patch, 2, Some(twin));
        downlink.unwrap().map(parsed)
    }

    fn request(&mut self, topic: &str, payload: &str, reply: &TwinReply<'_>) -> (String, Json) {
        let uplink = self.profile.interpret(topic, payload.as_bytes(), &mut self.bindings);
        let to = uplink.reply.unwrap();
        parsed(self.profile.render_reply(self.context(), &to, reply).unwrap())
    }
}

fn shown(downlink: Result<Downlink, DownlinkError>) -> String {
    match downlink {
        Ok(Downlink { topic, payload }) => format!("{topic} {}", String::from_utf8_lossy(&payload)),
        Err(error) => format!("{error:?}"),
    }
}

fn parsed(downlink: Downlink) -> (String, Json) {
    (downlink.topic, serde_json::from_slice(&downlink.payload).unwrap())
}

fn twin(desired: &str, reported: &str) -> TwinView {
    let section = |section, json: &str| SectionView {
        section,
        version: 2,
        updated_at: None,
        json: json.to_owned(),
    };
    TwinView {
        id: DeviceId::parse("dev").unwrap(),
        version: 9,
        twin_version: 6,
        sections: [
            section(TwinSection::Tags, r#"{"secret":true}"#),
            section(TwinSection::Desired, desired),
            section(TwinSection::Reported, reported),
        ],
        model: None,
    }
}
