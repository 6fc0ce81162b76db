//! What a device's AMQP messages are called in MQTT, in the dialect of Azure's devices, and the other way round.

use actors::event_time::AZURE_TIME_PROPERTY;
use percent_encoding::{percent_decode_str, utf8_percent_encode, AsciiSet, NON_ALPHANUMERIC};

use crate::wire::performative::{described, Error};
use crate::wire::{Body, Malformed, Message, Properties, Value};

/// Nothing that topics or their readers give a meaning.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

pub const TWIN_ANSWERS: &str = "$iothub/twin/res/#";
pub const DESIRED: &str = "$iothub/twin/PATCH/properties/desired/#";
pub const METHODS: &str = "$iothub/methods/POST/#";
const TWIN_ANSWER: &str = "$iothub/twin/res/";
const DESIRED_PATCH: &str = "$iothub/twin/PATCH/properties/desired/";
const METHOD: &str = "$iothub/methods/POST/";

/// What Azure's devices annotate a twin request with to hear of changes.
const NOTIFICATIONS: &str = "/notifications/twin/properties/desired";

pub fn devicebound(device: &str) -> String {
    format!("devices/{device}/messages/devicebound/#")
}

/// Topic and body of telemetry.
///
/// # Errors
/// The body is not made of bytes or text.
pub fn telemetry(device: &str, message: Message) -> Result<(String, Vec<u8>), Malformed> {
    // As an application property, the creation time reaches the property bag with all others.
    let created_at = message.annotated(AZURE_TIME_PROPERTY).and_then(Value::told);
    let Properties {
        message_id,
        user_id,
        correlation_id,
        content_type,
        content_encoding,
        ..
    } = message.properties;
    let system = [
        ("$.mid", message_id.told()),
        ("$.uid", user_id.told()),
        ("$.cid", correlation_id.told()),
        ("$.ct", content_type),
        ("$.ce", content_encoding),
        ("$.ctime", created_at),
    ];
    let system = system
        .into_iter()
        .filter_map(|(name, value)| Some((name.to_owned(), value?)));
    let own = message.application.into_iter();
    let own = own.filter_map(|(name, value)| Some((name.told()?, value.told().unwrap_or_default())));
    let bag: Vec<String> = system
        .chain(own)
        .map(|(name, value)| format!("{}={}", encoded(&name), encoded(&value)))
        .collect();
    let topic = format!("devices/{device}/messages/events/{}", bag.join("&"));
    Ok((topic, message.body.into_bytes()?))
}

/// What a device asks of its twin.
#[derive(Debug, PartialEq, Eq)]
pub enum TwinAsk {
    Publish(String, Vec<u8>),
    Subscribe,
    Unsubscribe,
}

/// `rid`: under which the answer comes.
///
/// # Errors
/// Nothing like that can be asked.
pub fn twin(message: Message, rid: u64) -> Result<TwinAsk, Malformed> {
    let annotated = |name: &str| message.annotated(name).and_then(Value::told).unwrap_or_default();
    let (operation, resource) = (annotated("operation"), annotated("resource"));
    Ok(match (operation.as_str(), resource.as_str()) {
        ("GET", _) => TwinAsk::Publish(format!("$iothub/twin/GET/?$rid={rid}"), Vec::new()),
        ("PATCH", "/properties/reported" | "/properties/reported/") => {
            let topic = format!("$iothub/twin/PATCH/properties/reported/?$rid={rid}");
            TwinAsk::Publish(topic, message.body.into_bytes()?)
        }
        ("PUT", NOTIFICATIONS) => TwinAsk::Subscribe,
        ("DELETE", NOTIFICATIONS) => TwinAsk::Unsubscribe,
        _ => return Err(Malformed("a twin request that does not exist")),
    })
}

/// An answer to a twin request. `correlation`: as the device wrote it.
pub fn twin_answer(correlation: Value, status: i32, version: Option<i64>, body: Vec<u8>) -> Message {
    let mut annotations = vec![(Value::symbol("status"), Value::Int(status))];
    annotations.extend(version.map(|version| (Value::symbol("version"), Value::Long(version))));
    Message {
        annotations,
        properties: Properties {
            correlation_id: correlation,
            ..Properties::default()
        },
        body: Body::Data(body),
        ..Message::default()
    }
}

/// The answer of a method, as the device's message has it.
///
/// # Errors
/// It lacks a status, or says which call it answers in no way that is understood.
pub fn method_answer(message: Message) -> Result<(String, Vec<u8>), Malformed> {
    let status = message.asked("IoThub-status").and_then(Value::told);
    let status = status.filter(|status| status.parse::<i32>().is_ok());
    let status = status.ok_or(Malformed("an answer without IoThub-status"))?;
    let rid = match &message.properties.correlation_id {
        // As it was told: its text in 16 bytes would be another one.
        Value::Uuid(_) | Value::Null => return Err(Malformed("an answer to no call")),
        rid => rid.told().unwrap_or_default(),
    };
    Ok((
        format!("$iothub/methods/res/{status}/?$rid={rid}"),
        message.body.into_bytes()?,
    ))
}

/// What the gateway sends to a device.
#[derive(Debug, PartialEq)]
pub enum Down {
    TwinAnswer {
        rid: u64,
        status: i32,
        version: Option<i64>,
    },
    Desired(Message),
    Method(Message),
    Message(Message),
}

/// `None`: it means nothing here.
pub fn down(topic: &str, body: Vec<u8>) -> Option<Down> {
    if let Some(rest) = topic.strip_prefix(TWIN_ANSWER) {
        let (status, query) = rest.split_once("/?")?;
        let field = |name: &str| {
            pairs(query)
                .into_iter()
                .find(|(known, _)| known == name)
                .map(|(_, value)| value)
        };
        return Some(Down::TwinAnswer {
            rid: field("$rid")?.parse().ok()?,
            status: status.parse().ok()?,
            version: field("$version").and_then(|version| version.parse().ok()),
        });
    }
    let with_body = |message: Message| Message {
        body: Body::Data(body),
        ..message
    };
    if topic.starts_with(DESIRED_PATCH) {
        return Some(Down::Desired(with_body(Message::default())));
    }
    if let Some(rest) = topic.strip_prefix(METHOD) {
        let (name, query) = rest.split_once("/?")?;
        let rid = query.strip_prefix("$rid=")?;
        return Some(Down::Method(with_body(Message {
            properties: Properties {
                correlation_id: Value::text(rid),
                ..Properties::default()
            },
            application: vec![(Value::text("IoThub-methodname"), Value::text(name))],
            ..Message::default()
        })));
    }
    let (_, bag) = topic.split_once("/messages/devicebound/")?;
    let (mut properties, mut application) = (Properties::default(), Vec::new());
    for (name, value) in pairs(bag) {
        match name.as_str() {
            "$.to" => properties.to = Some(value),
            "$.mid" => properties.message_id = Value::Text(value),
            "$.cid" => properties.correlation_id = Value::Text(value),
            "$.uid" => properties.user_id = Value::Binary(value.into_bytes()),
            "$.ct" => properties.content_type = Some(value),
            "$.ce" => properties.content_encoding = Some(value),
            _ => application.push((Value::Text(name), Value::Text(value))),
        }
    }
    Some(Down::Message(with_body(Message {
        properties,
        application,
        ..Message::default()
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

/// The state of a message that was refused.
pub fn rejected(error: &Error) -> Value {
    described(crate::wire::performative::REJECTED, vec![error.value()])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn telemetry_says_in_its_topic_what_describes_it() {
        let message = Message {
            properties: Properties {
                message_id: Value::text("m/1"),
                content_type: Some("application/json".into()),
                ..Properties::default()
            },
            application: vec![
                (Value::text("a&b"), Value::text("c d")),
                (Value::text("n"), Value::Int(-4)),
                (Value::text("on"), Value::Bool(true)),
            ],
            body: Body::Value(Value::text("21")),
            ..Message::default()
        };
        let (topic, body) = telemetry("lamp", message).expect("lawful");
        assert_eq!(
            topic,
            "devices/lamp/messages/events/%24.mid=m%2F1&%24.ct=application%2Fjson&a%26b=c%20d&n=-4&on=true"
        );
        assert_eq!(body, b"21");
    }

    #[test]
    fn the_creation_time_may_be_an_annotation_or_an_application_property() {
        let pairs = vec![(Value::symbol(AZURE_TIME_PROPERTY), Value::Timestamp(1_795_000_000_250))];
        for (annotations, application, name) in [
            (pairs.clone(), Vec::new(), "%24.ctime"),
            (Vec::new(), pairs, AZURE_TIME_PROPERTY),
        ] {
            let message = Message {
                annotations,
                application,
                body: Body::Data(Vec::new()),
                ..Message::default()
            };
            let (topic, _) = telemetry("lamp", message).expect("valid");
            assert_eq!(topic, format!("devices/lamp/messages/events/{name}=1795000000250"));
        }
    }

    #[test]
    fn what_a_device_asks_of_its_twin() {
        let ask = |operation: &str, resource: &str| {
            let annotations = [("operation", operation), ("resource", resource)];
            let message = Message {
                annotations: annotations
                    .map(|(name, value)| (Value::symbol(name), Value::text(value)))
                    .into(),
                body: Body::Data(b"{}".to_vec()),
                ..Message::default()
            };
            twin(message, 7)
        };
        let publish = |topic: &str, body: &[u8]| Ok(TwinAsk::Publish(topic.into(), body.to_vec()));
        assert_eq!(ask("GET", ""), publish("$iothub/twin/GET/?$rid=7", b""));
        let reported = publish("$iothub/twin/PATCH/properties/reported/?$rid=7", b"{}");
        assert_eq!(ask("PATCH", "/properties/reported"), reported);
        assert_eq!(ask("PUT", NOTIFICATIONS), Ok(TwinAsk::Subscribe));
        assert_eq!(ask("DELETE", NOTIFICATIONS), Ok(TwinAsk::Unsubscribe));
        assert!(ask("PATCH", "/tags").is_err());
    }

    #[test]
    fn what_comes_for_a_device() {
        let told = down("$iothub/twin/res/204/?$rid=7&$version=5", Vec::new());
        assert_eq!(
            told,
            Some(Down::TwinAnswer {
                rid: 7,
                status: 204,
                version: Some(5),
            })
        );
        let Some(Down::Method(call)) = down("$iothub/methods/POST/blink/?$rid=4-1", b"null".to_vec()) else {
            panic!("a method");
        };
        assert_eq!(call.asked("IoThub-methodname"), Some(&Value::text("blink")));
        assert_eq!(call.properties.correlation_id, Value::text("4-1"));
        let topic = "devices/lamp/messages/devicebound/%24.mid=m&k%3D=v%2F%26";
        let Some(Down::Message(message)) = down(topic, b"hi".to_vec()) else {
            panic!("a message");
        };
        assert_eq!(message.properties.message_id, Value::text("m"));
        assert_eq!(message.asked("k="), Some(&Value::text("v/&")));
        assert_eq!(down("devices/lamp/telemetry", Vec::new()), None);
    }
}
