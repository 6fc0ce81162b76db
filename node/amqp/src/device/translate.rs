//! Translates between a device's AMQP messages and the MQTT topics of the Azure IoT Hub dialect.

use actors::event_time::AZURE_TIME_PROPERTY;
use percent_encoding::{percent_decode_str, utf8_percent_encode, AsciiSet, NON_ALPHANUMERIC};

use crate::wire::performative::{described, Error};
use crate::wire::{AmqpBody, AmqpMessage, AmqpProperties, AmqpValue, MalformedAmqp};

/// Percent-encodes every character that could have a meaning in a topic or property bag.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

pub const TWIN_RESPONSES: &str = "$iothub/twin/res/#";
pub const DESIRED: &str = "$iothub/twin/PATCH/properties/desired/#";
pub const METHODS: &str = "$iothub/methods/POST/#";
const TWIN_RESPONSE: &str = "$iothub/twin/res/";
const DESIRED_PATCH: &str = "$iothub/twin/PATCH/properties/desired/";
const METHOD: &str = "$iothub/methods/POST/";

/// The `resource` annotation with which Azure devices subscribe to desired property changes.
const NOTIFICATIONS: &str = "/notifications/twin/properties/desired";

pub fn devicebound(device: &str) -> String {
    format!("devices/{device}/messages/devicebound/#")
}

/// Returns the MQTT topic and payload of a telemetry message.
pub fn telemetry(device: &str, message: AmqpMessage) -> Result<(String, Vec<u8>), MalformedAmqp> {
    // If the creation time is an application property, it enters the property bag with the other properties.
    let created_at = message.annotation(AZURE_TIME_PROPERTY).and_then(AmqpValue::to_text);
    let AmqpProperties {
        message_id,
        user_id,
        correlation_id,
        content_type,
        content_encoding,
        ..
    } = message.properties;
    let system = [
        ("$.mid", message_id.to_text()),
        ("$.uid", user_id.to_text()),
        ("$.cid", correlation_id.to_text()),
        ("$.ct", content_type),
        ("$.ce", content_encoding),
        ("$.ctime", created_at),
    ];
    let system = system
        .into_iter()
        .filter_map(|(name, value)| Some((name.to_owned(), value?)));
    let application = message.application.into_iter();
    let application =
        application.filter_map(|(name, value)| Some((name.to_text()?, value.to_text().unwrap_or_default())));
    let bag: Vec<String> = system
        .chain(application)
        .map(|(name, value)| format!("{}={}", encoded(&name), encoded(&value)))
        .collect();
    let topic = format!("devices/{device}/messages/events/{}", bag.join("&"));
    Ok((topic, message.body.into_bytes()?))
}

/// A twin request, translated to MQTT.
#[derive(Debug, PartialEq, Eq)]
pub enum AmqpTwinRequest {
    Publish(String, Vec<u8>),
    Subscribe,
    Unsubscribe,
}

/// `rid` is the request ID that the response will carry.
pub fn twin(message: AmqpMessage, rid: u64) -> Result<AmqpTwinRequest, MalformedAmqp> {
    let annotated = |name: &str| {
        message
            .annotation(name)
            .and_then(AmqpValue::to_text)
            .unwrap_or_default()
    };
    let (operation, resource) = (annotated("operation"), annotated("resource"));
    Ok(match (operation.as_str(), resource.as_str()) {
        ("GET", _) => AmqpTwinRequest::Publish(format!("$iothub/twin/GET/?$rid={rid}"), Vec::new()),
        ("PATCH", "/properties/reported" | "/properties/reported/") => {
            let topic = format!("$iothub/twin/PATCH/properties/reported/?$rid={rid}");
            AmqpTwinRequest::Publish(topic, message.body.into_bytes()?)
        }
        ("PUT", NOTIFICATIONS) => AmqpTwinRequest::Subscribe,
        ("DELETE", NOTIFICATIONS) => AmqpTwinRequest::Unsubscribe,
        _ => return Err(MalformedAmqp("unknown twin request")),
    })
}

/// Builds the response to a twin request. `correlation` is the device's correlation ID.
pub fn twin_response(correlation: AmqpValue, status: i32, version: Option<i64>, body: Vec<u8>) -> AmqpMessage {
    let mut annotations = vec![(AmqpValue::symbol("status"), AmqpValue::Int(status))];
    annotations.extend(version.map(|version| (AmqpValue::symbol("version"), AmqpValue::Long(version))));
    AmqpMessage {
        annotations,
        properties: AmqpProperties {
            correlation_id: correlation,
            ..AmqpProperties::default()
        },
        body: AmqpBody::Data(body),
        ..AmqpMessage::default()
    }
}

/// Translates a device's method response to an MQTT topic and payload.
pub fn method_response(message: AmqpMessage) -> Result<(String, Vec<u8>), MalformedAmqp> {
    let status = message
        .application_property("IoThub-status")
        .and_then(AmqpValue::to_text);
    let status = status.filter(|status| status.parse::<i32>().is_ok());
    let status = status.ok_or(MalformedAmqp("method response without IoThub-status"))?;
    let rid = match &message.properties.correlation_id {
        // The ID was sent as text; a 16-byte UUID would not convert back to the same text.
        AmqpValue::Uuid(_) | AmqpValue::Null => {
            return Err(MalformedAmqp("method response without a valid correlation ID"))
        }
        rid => rid.to_text().unwrap_or_default(),
    };
    Ok((
        format!("$iothub/methods/res/{status}/?$rid={rid}"),
        message.body.into_bytes()?,
    ))
}

/// A message from the gateway to a device.
#[derive(Debug, PartialEq)]
pub enum DeviceBoundMessage {
    TwinResponse {
        rid: u64,
        status: i32,
        version: Option<i64>,
    },
    Desired(AmqpMessage),
    Method(AmqpMessage),
    Message(AmqpMessage),
}

/// Returns `None` if the topic has no AMQP equivalent.
pub fn from_mqtt(topic: &str, body: Vec<u8>) -> Option<DeviceBoundMessage> {
    if let Some(rest) = topic.strip_prefix(TWIN_RESPONSE) {
        let (status, query) = rest.split_once("/?")?;
        let field = |name: &str| {
            pairs(query)
                .into_iter()
                .find(|(known, _)| known == name)
                .map(|(_, value)| value)
        };
        return Some(DeviceBoundMessage::TwinResponse {
            rid: field("$rid")?.parse().ok()?,
            status: status.parse().ok()?,
            version: field("$version").and_then(|version| version.parse().ok()),
        });
    }
    let with_body = |message: AmqpMessage| AmqpMessage {
        body: AmqpBody::Data(body),
        ..message
    };
    if topic.starts_with(DESIRED_PATCH) {
        return Some(DeviceBoundMessage::Desired(with_body(AmqpMessage::default())));
    }
    if let Some(rest) = topic.strip_prefix(METHOD) {
        let (name, query) = rest.split_once("/?")?;
        let rid = query.strip_prefix("$rid=")?;
        return Some(DeviceBoundMessage::Method(with_body(AmqpMessage {
            properties: AmqpProperties {
                correlation_id: AmqpValue::text(rid),
                ..AmqpProperties::default()
            },
            application: vec![(AmqpValue::text("IoThub-methodname"), AmqpValue::text(name))],
            ..AmqpMessage::default()
        })));
    }
    let (_, bag) = topic.split_once("/messages/devicebound/")?;
    let (mut properties, mut application) = (AmqpProperties::default(), Vec::new());
    for (name, value) in pairs(bag) {
        match name.as_str() {
            "$.to" => properties.to = Some(value),
            "$.mid" => properties.message_id = AmqpValue::Text(value),
            "$.cid" => properties.correlation_id = AmqpValue::Text(value),
            "$.uid" => properties.user_id = AmqpValue::Binary(value.into_bytes()),
            "$.ct" => properties.content_type = Some(value),
            "$.ce" => properties.content_encoding = Some(value),
            _ => application.push((AmqpValue::Text(name), AmqpValue::Text(value))),
        }
    }
    Some(DeviceBoundMessage::Message(with_body(AmqpMessage {
        properties,
        application,
        ..AmqpMessage::default()
    })))
}

fn encoded(text: &str) -> String {
    utf8_percent_encode(text, ENCODED).to_string()
}

fn pairs(bag: &str) -> Vec<(String, String)> {
    let decoded = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
    let pairs = bag.split('&').filter(|pair| !pair.is_empty());
    pairs
        .map(|pair| pair.split_once('=').unwrap_or((pair, "")))
        .map(|(name, value)| (decoded(name), decoded(value)))
        .collect()
}

/// The `rejected` delivery state.
pub fn rejected(error: &Error) -> AmqpValue {
    described(crate::wire::performative::REJECTED, vec![error.value()])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn telemetry_properties_are_encoded_in_the_topic() {
        let message = AmqpMessage {
            properties: AmqpProperties {
                message_id: AmqpValue::text("m/1"),
                content_type: Some("application/json".into()),
                ..AmqpProperties::default()
            },
            application: vec![
                (AmqpValue::text("a&b"), AmqpValue::text("c d")),
                (AmqpValue::text("n"), AmqpValue::Int(-4)),
                (AmqpValue::text("on"), AmqpValue::Bool(true)),
            ],
            body: AmqpBody::Value(AmqpValue::text("21")),
            ..AmqpMessage::default()
        };
        let (topic, body) = telemetry("lamp", message).expect("valid");
        assert_eq!(
            topic,
            "devices/lamp/messages/events/%24.mid=m%2F1&%24.ct=application%2Fjson&a%26b=c%20d&n=-4&on=true"
        );
        assert_eq!(body, b"21");
    }

    #[test]
    fn the_creation_time_may_be_an_annotation_or_an_application_property() {
        let pairs = vec![(
            AmqpValue::symbol(AZURE_TIME_PROPERTY),
            AmqpValue::Timestamp(1_795_000_000_250),
        )];
        for (annotations, application, name) in [
            (pairs.clone(), Vec::new(), "%24.ctime"),
            (Vec::new(), pairs, AZURE_TIME_PROPERTY),
        ] {
            let message = AmqpMessage {
                annotations,
                application,
                body: AmqpBody::Data(Vec::new()),
                ..AmqpMessage::default()
            };
            let (topic, _) = telemetry("lamp", message).expect("valid");
            assert_eq!(topic, format!("devices/lamp/messages/events/{name}=1795000000250"));
        }
    }

    #[test]
    fn twin_requests_are_translated() {
        let request = |operation: &str, resource: &str| {
            let annotations = [("operation", operation), ("resource", resource)];
            let message = AmqpMessage {
                annotations: annotations
                    .map(|(name, value)| (AmqpValue::symbol(name), AmqpValue::text(value)))
                    .into(),
                body: AmqpBody::Data(b"{}".to_vec()),
                ..AmqpMessage::default()
            };
            twin(message, 7)
        };
        let publish = |topic: &str, body: &[u8]| Ok(AmqpTwinRequest::Publish(topic.into(), body.to_vec()));
        assert_eq!(request("GET", ""), publish("$iothub/twin/GET/?$rid=7", b""));
        let reported = publish("$iothub/twin/PATCH/properties/reported/?$rid=7", b"{}");
        assert_eq!(request("PATCH", "/properties/reported"), reported);
        assert_eq!(request("PUT", NOTIFICATIONS), Ok(AmqpTwinRequest::Subscribe));
        assert_eq!(request("DELETE", NOTIFICATIONS), Ok(AmqpTwinRequest::Unsubscribe));
        assert!(request("PATCH", "/tags").is_err());
    }

    #[test]
    fn device_bound_messages_are_translated() {
        let translated = from_mqtt("$iothub/twin/res/204/?$rid=7&$version=5", Vec::new());
        assert_eq!(
            translated,
            Some(DeviceBoundMessage::TwinResponse {
                rid: 7,
                status: 204,
                version: Some(5),
            })
        );
        let Some(DeviceBoundMessage::Method(call)) =
            from_mqtt("$iothub/methods/POST/blink/?$rid=4-1", b"null".to_vec())
        else {
            panic!("a method");
        };
        assert_eq!(
            call.application_property("IoThub-methodname"),
            Some(&AmqpValue::text("blink"))
        );
        assert_eq!(call.properties.correlation_id, AmqpValue::text("4-1"));
        let topic = "devices/lamp/messages/devicebound/%24.mid=m&k%3D=v%2F%26";
        let Some(DeviceBoundMessage::Message(message)) = from_mqtt(topic, b"hi".to_vec()) else {
            panic!("a message");
        };
        assert_eq!(message.properties.message_id, AmqpValue::text("m"));
        assert_eq!(message.application_property("k="), Some(&AmqpValue::text("v/&")));
        assert_eq!(from_mqtt("devices/lamp/telemetry", Vec::new()), None);
    }
}
