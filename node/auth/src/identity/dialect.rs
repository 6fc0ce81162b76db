//! Translates topics and response payloads for each MQTT dialect.
//!
//! The device commands are the same in all dialects. To add a dialect, add a match arm here and a topic module in
//! `actors::wire`.

use std::collections::BTreeMap;

use super::Dialect;
use actors::device::{CloudToDeviceMessage, Refusal, TwinSection, TwinView};
use actors::id::DeviceId;
use actors::wire::azure;
use actors::wire::topic::{self, PublishTopic, TopicError};
use serde_json::json;
use serde_json::value::RawValue;

/// The destination of a twin response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ResponseTarget {
    Topic(String),
    /// The request ID. The topic depends on the response.
    Request(String),
}

/// The outcome of a twin request.
pub enum TwinOutcome<'a> {
    Twin(&'a TwinView),
    /// `None` for a duplicate request whose version is not available.
    Reported(Option<u64>),
    Refused(u16, String),
}

impl Dialect {
    pub fn parse_publish(self, own: &DeviceId, name: &str) -> Result<PublishTopic, TopicError> {
        match self {
            Dialect::Native => topic::parse_publish(own, name),
            Dialect::Azure => azure::parse_publish(own, name),
        }
    }

    pub fn check_filter(self, own: &DeviceId, filter: &str) -> Result<(), TopicError> {
        match self {
            Dialect::Native => topic::check_filter(own, filter),
            Dialect::Azure => azure::check_filter(own, filter),
        }
    }

    /// Whether a device may act for others by naming them in topics.
    pub fn supports_child_topics(self) -> bool {
        self == Dialect::Native
    }

    /// The response destination for the request `rid`.
    pub fn response_target(self, device: &DeviceId, rid: String) -> ResponseTarget {
        match self {
            Dialect::Native => ResponseTarget::Topic(topic::twin_response(device, &rid)),
            Dialect::Azure => ResponseTarget::Request(rid),
        }
    }

    /// The topic for the desired property update to `version`.
    pub fn desired(self, device: &DeviceId, version: u64) -> String {
        match self {
            Dialect::Native => topic::twin_desired(device),
            Dialect::Azure => azure::twin_desired(azure::to_azure_version(version)),
        }
    }

    /// The payload for the desired property update to `version`.
    pub fn desired_patch(self, json: String, version: u64) -> String {
        if self != Dialect::Azure {
            return json;
        }
        // `RawValue` preserves the formatting of numbers.
        let Ok(mut patch) = serde_json::from_str::<BTreeMap<String, Box<RawValue>>>(&json) else {
            return json;
        };
        let client_version = RawValue::from_string(azure::to_azure_version(version).to_string());
        patch.extend(
            client_version
                .ok()
                .map(|client_version| ("$version".to_owned(), client_version)),
        );
        serde_json::to_string(&patch).unwrap_or(json)
    }

    /// Formats the rejection of a twin request, using the client's version numbering.
    pub fn rejection(self, rejection: &Refusal) -> String {
        match (self, rejection) {
            (Dialect::Azure, Refusal::StaleVersion { expected, current }) => Refusal::StaleVersion {
                expected: azure::to_azure_version(*expected),
                current: azure::to_azure_version(*current),
            }
            .to_string(),
            _ => rejection.to_string(),
        }
    }

    pub fn method_call(self, device: &DeviceId, name: &str, rid: &str) -> String {
        match self {
            Dialect::Native => topic::method_call(device, name, rid),
            Dialect::Azure => azure::method_call(name, rid),
        }
    }

    pub fn message(self, device: &DeviceId, message: &CloudToDeviceMessage) -> String {
        if self == Dialect::Native {
            return topic::message(device, &message.id);
        }
        let to = format!("/devices/{device}/messages/deviceBound");
        let system = [("$.to", Some(to.as_str())), ("$.mid", Some(message.id.as_str()))];
        let content_type = ("$.ct", message.content_type.as_deref());
        let system = system.into_iter().chain([content_type]);
        let system = system.filter_map(|(name, value)| Some((name, value?)));
        let own = message.properties.iter().map(|(name, value)| (&**name, &**value));
        azure::message(device, system.chain(own))
    }

    /// Topic and payload of a twin response.
    pub fn twin_response(self, to: ResponseTarget, outcome: &TwinOutcome<'_>) -> (String, String) {
        match to {
            ResponseTarget::Topic(topic) => (topic, native_body(outcome)),
            ResponseTarget::Request(rid) => {
                let (status, version, body) = azure_response(outcome);
                (azure::twin_response(status, &rid, version), body)
            }
        }
    }
}

fn section(view: &TwinView, requested: TwinSection) -> (&str, u64) {
    let found = view.sections.iter().find(|section| section.section == requested);
    found.map_or(("{}", 0), |section| (section.json.as_str(), section.version))
}

fn native_body(outcome: &TwinOutcome<'_>) -> String {
    match outcome {
        TwinOutcome::Twin(view) => {
            let (desired, desired_version) = section(view, TwinSection::Desired);
            let (reported, reported_version) = section(view, TwinSection::Reported);
            format!(
                r#"{{"status":200,"desired":{desired},"reported":{reported},"versions":{{"desired":{desired_version},"reported":{reported_version}}}}}"#,
            )
        }
        TwinOutcome::Reported(Some(version)) => format!(r#"{{"status":204,"version":{version}}}"#),
        TwinOutcome::Reported(None) => r#"{"status":204}"#.to_owned(),
        TwinOutcome::Refused(status, reason) => json!({ "status": status, "error": reason }).to_string(),
    }
}

/// Azure puts status and version in the topic. Errors also have a body, because some clients only check the body.
fn azure_response(outcome: &TwinOutcome<'_>) -> (u16, Option<u64>, String) {
    match outcome {
        TwinOutcome::Twin(view) => {
            let versioned = |requested| {
                let (json, version) = section(view, requested);
                let version = azure::to_azure_version(version);
                let rest = json.trim_start().strip_prefix('{').unwrap_or("}").trim_start();
                let comma = if rest.starts_with('}') { "" } else { "," };
                format!(r#"{{"$version":{version}{comma}{rest}"#)
            };
            let (desired, reported) = (versioned(TwinSection::Desired), versioned(TwinSection::Reported));
            (200, None, format!(r#"{{"desired":{desired},"reported":{reported}}}"#))
        }
        TwinOutcome::Reported(version) => (204, version.map(azure::to_azure_version), String::new()),
        TwinOutcome::Refused(status, reason) => {
            let code = u32::from(*status) * 1000;
            (
                *status,
                None,
                json!({ "errorCode": code, "message": reason }).to_string(),
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use actors::device::SectionView;
    use actors::time::Timestamp;

    use super::*;

    fn lamp() -> DeviceId {
        DeviceId::parse("lamp").expect("valid device ID")
    }

    fn twin(desired: &str) -> TwinView {
        let section = |section, version, json: &str| SectionView {
            section,
            version,
            updated_at: Some(Timestamp(0)),
            json: json.to_owned(),
        };
        TwinView {
            id: lamp(),
            version: 9,
            twin_version: 3,
            sections: [
                section(TwinSection::Tags, 1, r#"{"secret":true}"#),
                section(TwinSection::Desired, 2, desired),
                section(TwinSection::Reported, 0, "{}"),
            ],
            model: None,
        }
    }

    fn answer(dialect: Dialect, outcome: &TwinOutcome<'_>) -> (String, String) {
        dialect.twin_response(dialect.response_target(&lamp(), "7".into()), outcome)
    }

    #[test]
    fn twin_response_omits_tags() {
        let view = twin(r#"{"a":1}"#);
        let (topic, body) = answer(Dialect::Native, &TwinOutcome::Twin(&view));
        assert_eq!(topic, "devices/lamp/twin/res/7");
        assert_eq!(
            body,
            r#"{"status":200,"desired":{"a":1},"reported":{},"versions":{"desired":2,"reported":0}}"#
        );
        let (topic, body) = answer(Dialect::Azure, &TwinOutcome::Twin(&view));
        assert_eq!(topic, "$iothub/twin/res/200/?$rid=7");
        assert_eq!(body, r#"{"desired":{"$version":3,"a":1},"reported":{"$version":1}}"#);
    }

    #[test]
    fn azure_clients_find_status_and_version_in_the_topic() {
        let (topic, body) = answer(Dialect::Azure, &TwinOutcome::Reported(Some(4)));
        assert_eq!(
            (topic.as_str(), body.as_str()),
            ("$iothub/twin/res/204/?$rid=7&$version=5", "")
        );
        let (topic, body) = answer(Dialect::Azure, &TwinOutcome::Refused(412, "moved on".into()));
        assert_eq!(topic, "$iothub/twin/res/412/?$rid=7");
        assert_eq!(body, r#"{"errorCode":412000,"message":"moved on"}"#);
        let desired = Dialect::Azure.desired(&lamp(), 5);
        assert_eq!(desired, "$iothub/twin/PATCH/properties/desired/?$version=6");
        let patch = |dialect: Dialect| dialect.desired_patch(r#"{"$version":5,"a":null}"#.into(), 5);
        assert_eq!(patch(Dialect::Azure), r#"{"$version":6,"a":null}"#);
        assert_eq!(patch(Dialect::Native), r#"{"$version":5,"a":null}"#);
    }

    /// Responses, conditional requests and errors use the same version numbering.
    #[test]
    fn azure_versions_round_trip() {
        let report = |version| format!("$iothub/twin/PATCH/properties/reported/?$rid=7&$version={version}");
        for (client_version, expected) in [(1, 0), (5, 4), (0, u64::MAX)] {
            let topic = Dialect::Azure.parse_publish(&lamp(), &report(client_version));
            let Ok(PublishTopic::TwinReported { if_version, .. }) = topic else {
                panic!("{topic:?}");
            };
            assert_eq!(if_version, Some(expected));
        }
        let stale = Refusal::StaleVersion {
            expected: 4,
            current: 0,
        };
        let text = Dialect::Azure.rejection(&stale);
        assert!(text.contains("version 5") && text.contains("is 1"), "{text}");
    }

    #[test]
    fn message_topic_carries_properties() {
        let message = CloudToDeviceMessage {
            id: "m-1".into(),
            content_type: Some("text/plain".into()),
            properties: vec![("k".into(), "a b".into())],
            body: Vec::new(),
        };
        assert_eq!(Dialect::Native.message(&lamp(), &message), "devices/lamp/messages/m-1");
        assert_eq!(
            Dialect::Azure.message(&lamp(), &message),
            "devices/lamp/messages/devicebound/%24.to=%2Fdevices%2Flamp%2Fmessages%2FdeviceBound&%24.mid=m-1&\
             %24.ct=text%2Fplain&k=a%20b"
        );
    }
}
