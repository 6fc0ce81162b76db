//! The MQTT topics of Azure IoT Hub devices, as used by its SDKs.
//!
//! This module only parses and builds topic names, and maps them to the commands of [`super::topic`]. `$iothub/…`
//! topics are scoped to the connection, so they contain no device id.

use super::topic::{self, percent_decode_lenient, percent_encoded, PublishTopic, TopicError};
use crate::id::DeviceId;

/// Topic prefix of all desired property patches.
pub const DESIRED: &str = "$iothub/twin/PATCH/properties/desired/";
const TWIN_GET: &str = "$iothub/twin/GET/";
const TWIN_REPORTED: &str = "$iothub/twin/PATCH/properties/reported/";
const TWIN_RESPONSE: &str = "$iothub/twin/res/";
const METHOD_CALL: &str = "$iothub/methods/POST/";
const METHOD_RESPONSE: &str = "$iothub/methods/res/";

/// Parses the topic of a message published by the device `own`.
pub fn parse_publish(own: &DeviceId, name: &str) -> Result<PublishTopic, TopicError> {
    if name.contains(['+', '#']) {
        return Err(TopicError::Wildcard);
    }
    if name.len() > topic::TOPIC_LEN_MAX {
        return Err(TopicError::Invalid);
    }
    if let Some(query) = name.strip_prefix(TWIN_GET) {
        let rid = Some(AzureTopicQuery::parse(query)?.rid);
        return Ok(PublishTopic::TwinGet { rid });
    }
    if let Some(query) = name.strip_prefix(TWIN_REPORTED) {
        let AzureTopicQuery { rid, version } = AzureTopicQuery::parse(query)?;
        return Ok(PublishTopic::TwinReported {
            rid: Some(rid),
            if_version: version.map(from_azure_version),
        });
    }
    if let Some(rest) = name.strip_prefix(METHOD_RESPONSE) {
        let (status, query) = rest.split_once('/').ok_or(TopicError::Invalid)?;
        return Ok(PublishTopic::MethodResponse {
            rid: AzureTopicQuery::parse(query)?.rid,
            status: Some(status.parse().map_err(|_| TopicError::Invalid)?),
        });
    }
    if name.starts_with('$') {
        return Err(TopicError::Unknown);
    }
    match topic::parse_publish(own, name)? {
        telemetry @ PublishTopic::AzureTelemetry { .. } => Ok(telemetry),
        _ => Err(TopicError::Unknown),
    }
}

/// Checks that `own` may subscribe to `filter`: one of the IoT Hub filters, or the calls of a single method.
pub fn check_filter(own: &DeviceId, filter: &str) -> Result<(), TopicError> {
    let known = [TWIN_RESPONSE, DESIRED, METHOD_CALL];
    match filter.strip_suffix('#') {
        Some(rest) if known.contains(&rest) => Ok(()),
        Some(rest) if rest.strip_suffix('/') == Some(devicebound(own).as_str()) => Ok(()),
        // Module clients subscribe to their inputs, although only IoT Edge sends to them.
        Some(rest) if own.module().is_some() && rest == format!("devices/{own}/inputs/") => Ok(()),
        Some(rest) if is_one_method(rest) => Ok(()),
        _ if topic::owner(filter).is_some_and(|id| id != *own) => Err(TopicError::Foreign),
        _ => Err(TopicError::Unknown),
    }
}

fn is_one_method(filter: &str) -> bool {
    let name = filter.strip_prefix(METHOD_CALL).and_then(|rest| rest.strip_suffix('/'));
    name.is_some_and(topic::is_method_name)
}

/// Converts a section version to Azure's numbering, which starts at 1 even for a section that was never written. Some
/// SDKs interpret 0 as a section without a listener.
pub fn to_azure_version(version: u64) -> u64 {
    version.wrapping_add(1)
}

/// The inverse of [`to_azure_version`]. 0 maps to a version that no section ever has.
pub fn from_azure_version(azure_version: u64) -> u64 {
    azure_version.wrapping_sub(1)
}

/// Topic of the response to a twin request. `version` is set after a write.
pub fn twin_response(status: u16, rid: &str, version: Option<u64>) -> String {
    match version {
        Some(version) => format!("{TWIN_RESPONSE}{status}/?$rid={rid}&$version={version}"),
        None => format!("{TWIN_RESPONSE}{status}/?$rid={rid}"),
    }
}

/// Topic of a desired property patch.
pub fn twin_desired(version: u64) -> String {
    format!("{DESIRED}?$version={version}")
}

/// Topic of a method call.
pub fn method_call(name: &str, rid: &str) -> String {
    format!("{METHOD_CALL}{name}/?$rid={rid}")
}

/// Topic of a cloud-to-device message, including its properties. Names and values are percent-encoded because the SDKs
/// split at the raw separator characters.
pub fn message<'p>(id: &DeviceId, properties: impl IntoIterator<Item = (&'p str, &'p str)>) -> String {
    let mut name = devicebound(id);
    for (index, (key, value)) in properties.into_iter().enumerate() {
        name.push(if index == 0 { '/' } else { '&' });
        name.push_str(&percent_encoded(key));
        name.push('=');
        name.push_str(&percent_encoded(value));
    }
    name
}

/// The filter that a device subscribes to for provisioning responses.
pub const REGISTRATION_FILTER: &str = "$dps/registrations/res/#";

/// A request to the Device Provisioning Service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RegistrationRequestKind {
    Register,
    Status,
}

/// Parses a provisioning topic into the request and its id; `None` for any other topic.
pub fn parse_registration(name: &str) -> Option<(RegistrationRequestKind, String)> {
    let rest = name.strip_prefix("$dps/registrations/")?;
    let (request, query) = match rest.split_once("/?")? {
        ("PUT/iotdps-register", query) => (RegistrationRequestKind::Register, query),
        ("GET/iotdps-get-operationstatus", query) => (RegistrationRequestKind::Status, query),
        _ => return None,
    };
    let rid = query.split('&').find_map(|pair| pair.strip_prefix("$rid="))?;
    Some((request, topic::parse_rid(rid).ok()?))
}

/// Topic of a provisioning response. Clients rely on it containing exactly two `$`.
pub fn registration_response(status: u16, rid: &str, retry_after: Option<u32>) -> String {
    match retry_after {
        Some(secs) => format!("$dps/registrations/res/{status}/?$rid={rid}&retry-after={secs}"),
        None => format!("$dps/registrations/res/{status}/?$rid={rid}"),
    }
}

fn devicebound(id: &DeviceId) -> String {
    format!("devices/{id}/messages/devicebound")
}

/// `?$rid=…&$version=…`
struct AzureTopicQuery {
    rid: String,
    version: Option<u64>,
}

impl AzureTopicQuery {
    fn parse(text: &str) -> Result<Self, TopicError> {
        let pairs = text.strip_prefix('?').ok_or(TopicError::Invalid)?;
        let (mut rid, mut version) = (None, None);
        for pair in pairs.split('&') {
            let (key, value) = pair.split_once('=').ok_or(TopicError::Invalid)?;
            match percent_decode_lenient(key).as_str() {
                "$rid" if rid.is_none() => rid = Some(topic::parse_rid(value)?),
                "$version" if version.is_none() => {
                    version = Some(value.parse().map_err(|_| TopicError::Invalid)?);
                }
                _ => return Err(TopicError::Invalid),
            }
        }
        let rid = rid.ok_or(TopicError::Invalid)?;
        Ok(Self { rid, version })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn own() -> DeviceId {
        DeviceId::parse("lamp").unwrap()
    }

    /// Checks a row of the form `topic -> meaning` for the device `lamp`.
    fn check(row: &str) {
        let (name, expected) = row.split_once(" -> ").unwrap();
        let got = match parse_publish(&own(), name) {
            Ok(PublishTopic::TwinGet { rid: Some(rid) }) => format!("get {rid}"),
            Ok(PublishTopic::TwinReported {
                rid: Some(rid),
                if_version,
            }) => format!("report {rid} {if_version:?}"),
            Ok(PublishTopic::MethodResponse {
                rid,
                status: Some(status),
            }) => format!("answer {rid} {status}"),
            Ok(PublishTopic::AzureTelemetry { properties }) => {
                format!("telemetry {:?} {:?}", properties.message_id, properties.properties)
            }
            Ok(other) => panic!("{other:?}"),
            Err(error) => format!("{error:?}"),
        };
        assert_eq!(got, expected, "{name}");
    }

    #[test]
    fn publish_topics_are_parsed() {
        check("$iothub/twin/GET/?$rid=1-2 -> get 1-2");
        check("$iothub/twin/GET/?%24rid=a -> get a");
        check("$iothub/twin/PATCH/properties/reported/?$rid=7 -> report 7 None");
        check("$iothub/twin/PATCH/properties/reported/?$rid=7&$version=3 -> report 7 Some(2)");
        check("$iothub/methods/res/200/?$rid=4-1 -> answer 4-1 200");
        check("$iothub/methods/res/-5/?$rid=4-1 -> answer 4-1 -5");
        check("devices/lamp/messages/events/ -> telemetry None []");
        check("devices/lamp/messages/events/a=b&%24.mid=m%2F1 -> telemetry Some(\"m/1\") [(\"a\", \"b\")]");
        // Topics of another dialect, unknown topics, topics of other devices, and malformed topics.
        check("devices/lamp/telemetry -> Unknown");
        check("devices/lamp/twin/get/1 -> Unknown");
        check("devices/desk/messages/events/ -> Foreign");
        check("$iothub/twin/POST/?$rid=1 -> Unknown");
        check("$iothub/twin/GET/ -> Invalid");
        check("$iothub/twin/GET/?$rid= -> Invalid");
        check("$iothub/twin/GET/?$rid=1&$rid=2 -> Invalid");
        check("$iothub/twin/GET/?$rid=1/2 -> Invalid");
        check("$iothub/twin/PATCH/properties/reported/?$rid=7&$version=x -> Invalid");
        check("$iothub/methods/res/?$rid=1 -> Invalid");
        check("$iothub/methods/res/ok/?$rid=1 -> Invalid");
        check("$iothub/methods/res/99999999999/?$rid=1 -> Invalid");
        check("$iothub/twin/GET/?$rid=+ -> Wildcard");
    }

    #[test]
    fn subscription_filters_are_checked() {
        for allowed in [
            "$iothub/twin/res/#",
            "$iothub/twin/PATCH/properties/desired/#",
            "$iothub/methods/POST/#",
            "$iothub/methods/POST/reboot/#",
            "devices/lamp/messages/devicebound/#",
        ] {
            assert_eq!(check_filter(&own(), allowed), Ok(()), "{allowed}");
        }
        for forbidden in [
            "#",
            "$iothub/#",
            "$iothub/twin/res/",
            "$iothub/methods/POST/reboot",
            "$iothub/methods/POST/+/#",
            "$iothub/methods/POST/a/b/#",
            "devices/lamp/#",
            "devices/lamp/messages/devicebound/",
            "devices/+/messages/devicebound/#",
            "devices/lamp/telemetry",
            "",
        ] {
            assert_eq!(check_filter(&own(), forbidden), Err(TopicError::Unknown), "{forbidden}");
        }
        let foreign = check_filter(&own(), "devices/desk/messages/devicebound/#");
        assert_eq!(foreign, Err(TopicError::Foreign));
    }

    #[test]
    fn provisioning_topics_are_parsed() {
        let register = "$dps/registrations/PUT/iotdps-register/?$rid=7";
        assert_eq!(
            parse_registration(register),
            Some((RegistrationRequestKind::Register, "7".into()))
        );
        let status = "$dps/registrations/GET/iotdps-get-operationstatus/?$rid=8&operationId=5.1";
        assert_eq!(
            parse_registration(status),
            Some((RegistrationRequestKind::Status, "8".into()))
        );
        for other in [
            "$dps/registrations/PUT/iotdps-register/",
            "$dps/registrations/x/?$rid=1",
            "devices/a/telemetry",
        ] {
            assert_eq!(parse_registration(other), None, "{other}");
        }
        let response = registration_response(429, "7", Some(3));
        assert_eq!(response, "$dps/registrations/res/429/?$rid=7&retry-after=3");
        assert!(topic::filter_matches(REGISTRATION_FILTER, &response));
    }

    #[test]
    fn outbound_topics_match_subscription_filters() {
        assert_eq!(
            twin_response(204, "7", Some(3)),
            "$iothub/twin/res/204/?$rid=7&$version=3"
        );
        let message = message(&own(), [("$.mid", "a b"), ("k=", "v/&")]);
        assert_eq!(message, "devices/lamp/messages/devicebound/%24.mid=a%20b&k%3D=v%2F%26");
        for (filter, name) in [
            ("$iothub/twin/res/#", twin_response(200, "1", None)),
            ("$iothub/twin/PATCH/properties/desired/#", twin_desired(4)),
            ("$iothub/methods/POST/#", method_call("blink", "1-1")),
            ("devices/lamp/messages/devicebound/#", message),
        ] {
            assert!(topic::filter_matches(filter, &name), "{filter} {name}");
        }
    }
}
