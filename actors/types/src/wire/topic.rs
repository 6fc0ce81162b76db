//! Parses and builds the MQTT topics of the native dialect, and Azure's telemetry topic.
//!
//! This module handles names only; payloads and authorization are checked elsewhere. A device may use only topics under
//! its own `devices/{id}/`.

use crate::id::{DeviceId, ImageId};

/// Maximum length of a topic or filter, in bytes.
pub const TOPIC_LEN_MAX: usize = 1024;
/// Maximum length of a stream name, in bytes.
pub const STREAM_LEN_MAX: usize = 256;
/// Mosquitto disconnects a client that publishes to a topic with more than 200 levels, such as a route.
const STREAM_SLASHES_MAX: usize = 128;
/// The maximum length of a stream name below [`crate::level::Level::NESTED_STREAMS`].
const FLAT_STREAM_LEN_MAX: usize = 64;
/// Maximum length of a method name, in characters.
pub const METHOD_LEN_MAX: usize = 128;
/// Maximum length of a request id, in bytes.
pub const RID_LEN_MAX: usize = 128;
/// Maximum number of entries in an Azure property bag.
pub const PROPERTY_COUNT_MAX: usize = 64;

/// A topic that a device may publish to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PublishTopic {
    /// `stream` is empty for the default stream.
    Telemetry {
        stream: String,
    },
    AzureTelemetry {
        properties: PropertyBag,
    },
    /// Without a request id, the response goes to the request's MQTT response topic.
    TwinGet {
        rid: Option<String>,
    },
    TwinReported {
        rid: Option<String>,
        /// The version that the reported section must have.
        if_version: Option<u64>,
    },
    /// Requests a chunk of a firmware image.
    ArtifactGet {
        id: ImageId,
        rid: String,
    },
    /// `rid` is empty on `methods/res`, where the correlation data identifies the call.
    MethodResponse {
        rid: String,
        /// Set if the status is in the topic instead of the payload.
        status: Option<i32>,
    },
}

/// The decoded properties that Azure clients append to the telemetry topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PropertyBag {
    /// `$.mid`
    pub message_id: Option<String>,
    /// `$.ct`
    pub content_type: Option<String>,
    /// `$.ce`
    pub content_encoding: Option<String>,
    /// `$.ctime`, as sent
    pub created_at: Option<String>,
    /// All other properties, in order. Names may repeat, and unknown `$.x` names are preserved.
    pub properties: Vec<(String, String)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TopicError {
    /// A wildcard in a publish, or in a filter that would match topics outside the device's own tree.
    #[error("a wildcard is not allowed here")]
    Wildcard,
    #[error("the topic belongs to another device")]
    Foreign,
    #[error("no such topic in this dialect")]
    Unknown,
    /// The topic is empty, is too long, contains U+0000, or has an invalid level.
    #[error("the topic is malformed")]
    Invalid,
    #[error("shared subscriptions are not supported")]
    Shared,
}

/// Parses the topic of a message published by the device `own`.
///
/// # Errors
/// The error variant determines the MQTT reason code.
pub fn parse_publish(own: &DeviceId, topic: &str) -> Result<PublishTopic, TopicError> {
    check_text(topic)?;
    if topic.contains(['+', '#']) {
        return Err(TopicError::Wildcard);
    }
    let rest = strip_device_prefix(own, topic)?;
    if rest == "telemetry" {
        return Ok(PublishTopic::Telemetry { stream: String::new() });
    }
    if let Some(stream) = rest.strip_prefix("telemetry/") {
        return if is_stream_name(stream) {
            Ok(PublishTopic::Telemetry {
                stream: stream.to_owned(),
            })
        } else {
            Err(TopicError::Invalid)
        };
    }
    match rest {
        "twin/get" => return Ok(PublishTopic::TwinGet { rid: None }),
        "twin/reported" => return Ok(reported(None)),
        _ => {}
    }
    if let Some(rid) = rest.strip_prefix("twin/get/") {
        let rid = Some(parse_rid(rid)?);
        return Ok(PublishTopic::TwinGet { rid });
    }
    if let Some(rid) = rest.strip_prefix("twin/reported/") {
        return Ok(reported(Some(parse_rid(rid)?)));
    }
    if let Some(rest) = rest.strip_prefix("artifacts/") {
        let (id, rid) = rest.split_once("/get/").ok_or(TopicError::Unknown)?;
        return Ok(PublishTopic::ArtifactGet {
            id: ImageId::parse(id).ok_or(TopicError::Invalid)?,
            rid: parse_rid(rid)?,
        });
    }
    if rest == "methods/res" {
        return Ok(method_response_topic(String::new()));
    }
    if let Some(rid) = rest.strip_prefix("methods/res/") {
        return Ok(method_response_topic(parse_rid(rid)?));
    }
    match rest.strip_prefix("messages/events") {
        Some("") => Ok(PublishTopic::AzureTelemetry {
            properties: PropertyBag::default(),
        }),
        Some(bag) if bag.starts_with('/') => Ok(PublishTopic::AzureTelemetry {
            properties: parse_property_bag(&bag[1..])?,
        }),
        _ => Err(TopicError::Unknown),
    }
}

fn reported(rid: Option<String>) -> PublishTopic {
    PublishTopic::TwinReported { rid, if_version: None }
}

fn method_response_topic(rid: String) -> PublishTopic {
    PublishTopic::MethodResponse { rid, status: None }
}

/// Checks that `own` may subscribe to `filter`, which must be a valid filter under its own tree.
///
/// # Errors
/// The error variant determines the MQTT reason code.
pub fn check_filter(own: &DeviceId, filter: &str) -> Result<(), TopicError> {
    check_text(filter)?;
    if filter == "$share" || filter.starts_with("$share/") {
        return Err(TopicError::Shared);
    }
    let mut levels = filter.split('/').peekable();
    while let Some(level) = levels.next() {
        let wild = level.contains(['+', '#']);
        let is_valid = level == "+" || (level == "#" && levels.peek().is_none());
        if wild && !is_valid {
            return Err(TopicError::Invalid);
        }
    }
    let mut head = filter.split('/');
    let (root, id) = (head.next(), head.next());
    let is_wild = |level: Option<&str>| matches!(level, Some("+" | "#"));
    if is_wild(root) || (root == Some("devices") && is_wild(id)) {
        return Err(TopicError::Wildcard);
    }
    strip_device_prefix(own, filter).map(drop)
}

/// Checks that `topic` has no wildcards and is under the tree of `own`.
///
/// # Errors
/// The error variant determines the MQTT reason code.
pub fn check_own_topic(own: &DeviceId, topic: &str) -> Result<(), TopicError> {
    check_text(topic)?;
    if topic.contains(['+', '#']) {
        return Err(TopicError::Wildcard);
    }
    strip_device_prefix(own, topic).map(drop)
}

/// Whether `topic` matches a valid `filter` by the MQTT rules.
pub fn filter_matches(filter: &str, topic: &str) -> bool {
    if topic.starts_with('$') && filter.starts_with(['+', '#']) {
        return false;
    }
    let (mut filter, mut topic) = (filter.split('/'), topic.split('/'));
    loop {
        match (filter.next(), topic.next()) {
            // `a/#` also matches `a`.
            (Some("#"), _) => return true,
            (Some("+"), Some(_)) => {}
            (Some(expected_level), Some(level)) if expected_level == level => {}
            (None, None) => return true,
            _ => return false,
        }
    }
}

/// Whether `text` has 1 to 256 bytes and can end the topic that MQTT consumers receive: it has no wildcards, control
/// characters or Unicode noncharacters. It is never normalized: `/a`, `a` and `a/` are three streams.
#[inline]
pub fn is_stream_name(text: &str) -> bool {
    (1..=STREAM_LEN_MAX).contains(&text.len()) && !text.contains(is_forbidden_in_stream) && !is_too_deep(text)
}

fn is_too_deep(text: &str) -> bool {
    text.len() > STREAM_SLASHES_MAX && text.matches('/').count() > STREAM_SLASHES_MAX
}

fn is_forbidden_in_stream(character: char) -> bool {
    let code = u32::from(character);
    matches!(character, '+' | '#')
        || character.is_control()
        || matches!(code, 0xfdd0..=0xfdef)
        || code & 0xfffe == 0xfffe
}

/// A substitute for a stream name that [`is_flat_stream`] rejects. Different streams remain different.
pub fn flat_stream_of(stream: &str) -> String {
    let replace = |it: char| if it.is_ascii_alphanumeric() { it } else { '_' };
    let start: String = stream.chars().take(FLAT_STREAM_LEN_MAX - 9).map(replace).collect();
    format!("{start}-{:08x}", name_hash(stream))
}

/// FNV-1a. The result is stored, so it must never change.
fn name_hash(name: &str) -> u32 {
    let step = |hash: u32, byte: u8| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    name.bytes().fold(0x811c_9dc5, step)
}

/// Whether nodes below [`crate::level::Level::NESTED_STREAMS`] accept the stream: it is the default stream, or has up
/// to 64 of the characters allowed in device ids.
pub fn is_flat_stream(text: &str) -> bool {
    text.is_empty() || (text.len() <= FLAT_STREAM_LEN_MAX && DeviceId::parse(text).is_ok())
}

/// The device whose tree contains a topic or filter, if any.
pub fn owner(topic: &str) -> Option<DeviceId> {
    let (id, _) = topic.strip_prefix("devices/")?.split_once('/')?;
    DeviceId::parse(id).ok()
}

/// If `filter` is a marker for a child of the gateway device `own`, returns that child. A marker matches no published
/// topic; the child's real subscriptions are in the child's session.
pub fn marked_child(own: &DeviceId, filter: &str) -> Option<DeviceId> {
    let child = owner(filter)?;
    (child != *own && filter == tree(&child)).then_some(child)
}

/// Whether this is the topic on which a Mosquitto bridge publishes its connection state. That state is meant for peer
/// brokers, which do not exist here.
pub fn is_bridge_state(topic: &str) -> bool {
    topic.starts_with("$SYS/broker/connection/")
}

/// Whether `filter` is a marker: a filter that a session stores only to record the device that it names. It matches no
/// published topic.
pub fn is_marker(filter: &str) -> bool {
    owner(filter).is_some_and(|device| filter == tree(&device))
}

/// The prefix of all topics of a device.
pub fn tree(id: &DeviceId) -> String {
    format!("devices/{id}/")
}

/// Whether `text` has 1 to 128 of the characters allowed in device ids and is not `res`, which is reserved for
/// responses.
pub fn is_method_name(text: &str) -> bool {
    text.len() <= METHOD_LEN_MAX && DeviceId::parse(text).is_ok() && text != "res"
}

/// Device to cloud: telemetry. An empty `stream` selects the default stream.
pub fn telemetry(id: &DeviceId, stream: &str) -> String {
    match stream {
        "" => format!("devices/{id}/telemetry"),
        stream => format!("devices/{id}/telemetry/{stream}"),
    }
}

/// Device to cloud: a request for the twin.
pub fn twin_get(id: &DeviceId, rid: &str) -> String {
    format!("devices/{id}/twin/get/{rid}")
}

/// Device to cloud: a patch of the reported properties.
pub fn twin_reported(id: &DeviceId, rid: &str) -> String {
    format!("devices/{id}/twin/reported/{rid}")
}

/// Cloud to device: the response to `twin/get` and `twin/reported`.
pub fn twin_response(id: &DeviceId, rid: &str) -> String {
    format!("devices/{id}/twin/res/{rid}")
}

/// Cloud to device: a patch of the desired properties.
pub fn twin_desired(id: &DeviceId) -> String {
    format!("devices/{id}/twin/desired")
}

/// Device to cloud: a request for a chunk of a firmware image.
pub fn artifact_get(id: &DeviceId, image: ImageId, rid: &str) -> String {
    format!("devices/{id}/artifacts/{}/get/{rid}", image.digits())
}

/// Cloud to device: a chunk of a firmware image.
pub fn artifact_piece(id: &DeviceId, image: ImageId, rid: &str) -> String {
    format!("devices/{id}/artifacts/{}/piece/{rid}", image.digits())
}

/// Cloud to device: the reason why a chunk request failed.
pub fn artifact_error(id: &DeviceId, image: ImageId, rid: &str) -> String {
    format!("devices/{id}/artifacts/{}/error/{rid}", image.digits())
}

/// The topics of a cloud-to-device message in both dialects.
pub fn message_in_all_dialects(id: &DeviceId, message_id: &str) -> [String; 2] {
    [
        message(id, message_id),
        super::azure::message(id, [("$.mid", message_id)]),
    ]
}

/// The topics for changes to `desired` in both dialects.
pub fn twin_desired_in_all_dialects(id: &DeviceId) -> [String; 2] {
    [twin_desired(id), super::azure::DESIRED.to_owned()]
}

/// Cloud to device: a method call.
pub fn method_call(id: &DeviceId, name: &str, rid: &str) -> String {
    format!("devices/{id}/methods/{name}/{rid}")
}

/// Device to cloud: the response to a method call.
pub fn method_response(id: &DeviceId, rid: &str) -> String {
    format!("devices/{id}/methods/res/{rid}")
}

/// Cloud to device: a queued message.
pub fn message(id: &DeviceId, message_id: &str) -> String {
    format!("devices/{id}/messages/{message_id}")
}

fn check_text(text: &str) -> Result<(), TopicError> {
    if text.is_empty() || text.len() > TOPIC_LEN_MAX || text.contains('\0') {
        return Err(TopicError::Invalid);
    }
    Ok(())
}

/// The part of `topic` after `devices/{own}/`.
fn strip_device_prefix<'t>(own: &DeviceId, topic: &'t str) -> Result<&'t str, TopicError> {
    let below = topic.strip_prefix("devices/").ok_or(TopicError::Unknown)?;
    match below.strip_prefix(own.as_str()) {
        Some("") => Err(TopicError::Unknown),
        rest => rest.and_then(|rest| rest.strip_prefix('/')).ok_or(TopicError::Foreign),
    }
}

pub(super) fn parse_rid(text: &str) -> Result<String, TopicError> {
    if text.is_empty() || text.len() > RID_LEN_MAX || text.contains('/') {
        return Err(TopicError::Invalid);
    }
    Ok(text.to_owned())
}

/// Parses `key=value&key=value`. Keys and values are percent-encoded, or raw if the client does not encode them. Some
/// clients add a leading `?` or a trailing `/`.
fn parse_property_bag(text: &str) -> Result<PropertyBag, TopicError> {
    let text = text.strip_suffix('/').unwrap_or(text);
    let text = text.strip_prefix('?').unwrap_or(text);
    let mut bag = PropertyBag::default();
    for (index, pair) in text.split('&').filter(|pair| !pair.is_empty()).enumerate() {
        if index >= PROPERTY_COUNT_MAX {
            return Err(TopicError::Invalid);
        }
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        let (key, value) = (percent_decode_lenient(key), percent_decode_lenient(value));
        match key.as_str() {
            "" => return Err(TopicError::Invalid),
            "$.mid" => bag.message_id = Some(value).filter(|id| !id.is_empty()),
            "$.ct" => bag.content_type = Some(value),
            "$.ce" => bag.content_encoding = Some(value),
            "$.ctime" => bag.created_at = Some(value),
            _ => bag.properties.push((key, value)),
        }
    }
    Ok(bag)
}

/// Encodes everything except letters, digits and `-._~` as `%XX`.
pub(super) fn percent_encoded(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for byte in text.bytes() {
        match byte {
            b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.' | b'_' | b'~' => out.push(char::from(byte)),
            other => out.push_str(&format!("%{other:02X}")),
        }
    }
    out
}

/// Lenient percent-decoding: a `%` sequence that does not decode to valid text is preserved. `+` stays a plus sign.
pub(super) fn percent_decode_lenient(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(at) = rest.find('%') {
        out.push_str(&rest[..at]);
        rest = &rest[at..];
        let encoded = encoded_bytes(rest);
        if encoded.is_empty() {
            out.push('%');
            rest = &rest[1..];
            continue;
        }
        for chunk in encoded.utf8_chunks() {
            // Properties must not contain U+0000, so it stays encoded.
            let plain = chunk.valid().split('\0').map(str::to_owned).collect::<Vec<_>>();
            out.push_str(&plain.join("%00"));
            for byte in chunk.invalid() {
                out.push_str(&format!("%{byte:02X}"));
            }
        }
        rest = &rest[3 * encoded.len()..];
    }
    out.push_str(rest);
    out
}

/// Decodes the leading run of `%XX` sequences.
fn encoded_bytes(text: &str) -> Vec<u8> {
    let digit = |byte: u8| char::from(byte).to_digit(16).and_then(|digit| u8::try_from(digit).ok());
    let byte = |three: &[u8]| match three {
        [b'%', high, low] => Some(digit(*high)? << 4 | digit(*low)?),
        _ => None,
    };
    text.as_bytes().chunks(3).map_while(byte).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn own() -> DeviceId {
        DeviceId::parse("lamp").expect("a valid id")
    }

    /// Checks a row of the form `topic -> meaning` for the device `lamp`.
    fn check(row: &str) {
        let (topic, expected) = row.rsplit_once(" -> ").expect("a row has an arrow");
        let got = match parse_publish(&own(), topic) {
            Ok(PublishTopic::Telemetry { stream }) => format!("telemetry [{stream}]"),
            Ok(PublishTopic::TwinGet { rid }) => format!("get {}", rid.unwrap_or_default()),
            Ok(PublishTopic::TwinReported { rid, .. }) => format!("reported {}", rid.unwrap_or_default()),
            Ok(PublishTopic::ArtifactGet { id, rid }) => format!("piece {} {rid}", id.0[31]),
            Ok(PublishTopic::MethodResponse { rid, .. }) => format!("answer [{rid}]"),
            Ok(PublishTopic::AzureTelemetry { properties: p }) => {
                let mut text = "azure".to_owned();
                let named = [
                    ("mid", p.message_id),
                    ("ct", p.content_type),
                    ("ce", p.content_encoding),
                ];
                for (name, value) in named.iter().chain(&[("ctime", p.created_at)]) {
                    if let Some(value) = value {
                        text += &format!(" {name}={value}");
                    }
                }
                for (key, value) in p.properties {
                    text += &format!(" ({key}={value})");
                }
                text
            }
            Err(error) => format!("{error:?}"),
        };
        assert_eq!(got, expected, "{topic}");
    }

    #[test]
    fn a_device_publishes_to_its_own_topics_only() {
        check("devices/lamp/telemetry -> telemetry []");
        check("devices/lamp/telemetry/door -> telemetry [door]");
        check("devices/lamp/telemetry/ -> Invalid");
        check("devices/lamp/telemetry/a/b -> telemetry [a/b]");
        check("devices/lamp/telemetry//$SYS//Küche 50%/ -> telemetry [/$SYS//Küche 50%/]");
        for forbidden in ['\n', '\u{7f}', '\u{85}', '\u{fdd0}', '\u{ffff}'] {
            check(&format!("devices/lamp/telemetry/a{forbidden}b -> Invalid"));
        }
        check("devices/lamp/twin/get/7 -> get 7");
        check("devices/lamp/twin/get/ -> Invalid");
        check("devices/lamp/twin/get/7/8 -> Invalid");
        check("devices/lamp/twin/get -> get ");
        check("devices/lamp/twin/reported -> reported ");
        check("devices/lamp/twin/getx -> Unknown");
        check("devices/lamp/twin/reported/a-b -> reported a-b");
        check("devices/lamp/twin/desired -> Unknown");
        check("devices/lamp/methods/res/3-1 -> answer [3-1]");
        check("devices/lamp/methods/res -> answer []");
        check("devices/lamp/methods/res/ -> Invalid");
        check("devices/lamp/methods/reboot/3-1 -> Unknown");
        let image = "07".repeat(32);
        check(&format!("devices/lamp/artifacts/{image}/get/a1 -> piece 7 a1"));
        check(&format!("devices/lamp/artifacts/{image}/get/ -> Invalid"));
        check(&format!("devices/lamp/artifacts/{image}/piece/a1 -> Unknown"));
        check("devices/lamp/artifacts/07/get/a1 -> Invalid");
        check("devices/lamp/telemetr -> Unknown");
        check("devices/lamp/ -> Unknown");
        check("devices/lamp -> Unknown");
        check("devices/lampe/telemetry -> Foreign");
        check("devices/LAMP/telemetry -> Foreign");
        check("devices//telemetry -> Foreign");
        check("/devices/lamp/telemetry -> Unknown");
        check("devices/lamp/telemetry/+ -> Wildcard");
        check("devices/lamp/# -> Wildcard");
        check("# -> Wildcard");
        check("$SYS/broker -> Unknown");
        check("devices/lamp/telemetry\0 -> Invalid");
        check(" -> Invalid");
        let long = |extra: usize| "x".repeat(TOPIC_LEN_MAX + extra);
        assert_eq!(parse_publish(&own(), &long(0)), Err(TopicError::Unknown));
        assert_eq!(parse_publish(&own(), &long(1)), Err(TopicError::Invalid));
        let stream = |len| parse_publish(&own(), &telemetry(&own(), &"s".repeat(len)));
        assert!(stream(256).is_ok());
        assert!(is_stream_name(&"a/".repeat(128)) && !is_stream_name(&"/".repeat(129)));
        assert_eq!(stream(257), Err(TopicError::Invalid));
    }

    #[test]
    fn azure_property_bags_are_decoded() {
        check("devices/lamp/messages/events -> azure");
        check("devices/lamp/messages/events/ -> azure");
        check("devices/lamp/messages/events/?a=1/ -> azure (a=1)");
        check(
            "devices/lamp/messages/events/%24.mid=m%2F1&%24.ct=application%2Fjson&$.ce=utf-8&a=b%20c&a -> azure \
             mid=m/1 ct=application/json ce=utf-8 (a=b c) (a=)",
        );
        check("devices/lamp/messages/events/$.ctime=2024-01-01T00%3A00%3A00Z&$.cid=7 -> azure ctime=2024-01-01T00:00:00Z ($.cid=7)");
        check("devices/lamp/messages/events/a=%C3%A4 -> azure (a=ä)");
        check("devices/lamp/messages/events/a=%+1 -> Wildcard");
        check("devices/lamp/messages/events/=1 -> Invalid");
        check("devices/lamp/messages/eventsx -> Unknown");
        let bag = |count: usize| format!("devices/lamp/messages/events/{}", vec!["a=1"; count].join("&"));
        assert!(parse_publish(&own(), &bag(PROPERTY_COUNT_MAX)).is_ok());
        assert_eq!(
            parse_publish(&own(), &bag(PROPERTY_COUNT_MAX + 1)),
            Err(TopicError::Invalid)
        );
    }

    /// Azure's C SDK does not encode the property values that an application sets.
    #[test]
    fn invalid_percent_sequences_are_preserved() {
        for (raw, decoded) in [
            ("50%", "50%"),
            ("%", "%"),
            ("%%41", "%A"),
            ("%4", "%4"),
            ("100%xy%20", "100%xy "),
            ("%C3%A4%C3", "ä%C3"),
            ("%ff", "%FF"),
            ("a%00b", "a%00b"),
            ("5%ä", "5%ä"),
            ("%e2%82%ac", "€"),
        ] {
            let topic = format!("devices/lamp/messages/events/level={raw}");
            let Ok(PublishTopic::AzureTelemetry { properties }) = parse_publish(&own(), &topic) else {
                panic!("{topic} was rejected");
            };
            assert_eq!(
                properties.properties,
                [("level".to_owned(), decoded.to_owned())],
                "{raw}"
            );
        }
    }

    #[test]
    fn filters_are_confined_to_the_device_tree() {
        let check = |filter: &str, expected| assert_eq!(check_filter(&own(), filter), expected, "{filter}");
        check("devices/lamp/#", Ok(()));
        check("devices/lamp/+/res/#", Ok(()));
        check("devices/lamp/twin/desired", Ok(()));
        check("devices/lamp/a#", Err(TopicError::Invalid));
        check("devices/lamp/#/a", Err(TopicError::Invalid));
        check("devices/lamp/a+/b", Err(TopicError::Invalid));
        check("", Err(TopicError::Invalid));
        check("#", Err(TopicError::Wildcard));
        check("+/lamp/#", Err(TopicError::Wildcard));
        check("devices/#", Err(TopicError::Wildcard));
        check("devices/+/telemetry", Err(TopicError::Wildcard));
        check("devices/other/#", Err(TopicError::Foreign));
        check("devices/lamp", Err(TopicError::Unknown));
        check("$SYS/#", Err(TopicError::Unknown));
        check("$share/g/devices/lamp/#", Err(TopicError::Shared));
    }

    #[test]
    fn filters_match_by_mqtt_rules() {
        let check = |filter, topic, expected| assert_eq!(filter_matches(filter, topic), expected, "{filter} {topic}");
        check("a/b", "a/b", true);
        check("a/b", "a/b/c", false);
        check("a/b/c", "a/b", false);
        check("a/+", "a/b", true);
        check("a/+", "a", false);
        check("a/+", "a/", true);
        check("a/#", "a", true);
        check("a/#", "a/b/c", true);
        check("a/#", "ab", false);
        check("+/b", "/b", true);
        check("#", "$SYS/x", false);
        check("+/x", "$SYS/x", false);
        check("$SYS/#", "$SYS/x", true);
    }

    #[test]
    fn method_names_are_one_level_and_not_res() {
        let rows = [
            ("reboot", true),
            ("a.b-c:d", true),
            ("thermostat1*getMaxMinReport", true),
            ("res", false),
            ("", false),
            ("a/b", false),
            ("a+", false),
            ("#", false),
        ];
        for (name, expected) in rows {
            assert_eq!(is_method_name(name), expected, "{name}");
        }
        assert!(is_method_name(&"m".repeat(128)) && !is_method_name(&"m".repeat(129)));
    }

    #[test]
    fn built_topics_round_trip() {
        let id = own();
        assert!(matches!(
            parse_publish(&id, &twin_get(&id, "1")),
            Ok(PublishTopic::TwinGet { .. })
        ));
        assert!(matches!(
            parse_publish(&id, &twin_reported(&id, "1")),
            Ok(PublishTopic::TwinReported { .. })
        ));
        let image = ImageId([7; 32]);
        assert!(matches!(
            parse_publish(&id, &artifact_get(&id, image, "1")),
            Ok(PublishTopic::ArtifactGet { .. })
        ));
        let down = [
            artifact_piece(&id, image, "1"),
            artifact_error(&id, image, "1"),
            twin_response(&id, "1"),
            twin_desired(&id),
            method_call(&id, "reboot", "1"),
            method_response(&id, "1"),
            message(&id, "m"),
        ];
        for topic in down {
            assert!(filter_matches("devices/lamp/#", &topic), "{topic}");
        }
    }
}
