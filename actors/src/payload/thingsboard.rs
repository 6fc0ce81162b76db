//! Decodes ThingsBoard's telemetry, `{"ts": …, "values": {…}}` or a list of objects, into one reading per object.
//!
//! Its SDKs send a list even for one reading, so the fields would otherwise be reachable only by an index.

use std::sync::LazyLock;

use memchr::memmem::Finder;
use serde_json::Value as Json;

use super::{check_expansion, parse_json, without_bom, DecodedPayload, PayloadError, SenmlReading, ValueBudget};
use crate::device::TelemetryMessage;
use crate::event_time::PLAUSIBLE_EPOCH_MS;
use crate::time::Timestamp;

const TOPICS: [&str; 3] = ["v1/devices/me/telemetry", "v2/t", "v2/t/j"];
pub(super) const VALUES: &str = "values";

static VALUES_KEY: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(b"\"values\""));

/// A flat object on the same topics is plain JSON, unless its keys have no quotes.
pub(super) fn is_thingsboard(message: &TelemetryMessage) -> bool {
    let is_topic = |(name, topic): &(String, String)| name == super::TOPIC_PROPERTY && TOPICS.contains(&topic.as_str());
    message.properties.iter().any(is_topic)
        && match without_bom(&message.body).trim_ascii_start() {
            [b'[', ..] => true,
            [b'{', rest @ ..] => {
                rest.trim_ascii_start().first().is_some_and(is_key_byte) || VALUES_KEY.find(rest).is_some()
            }
            _ => false,
        }
}

pub(super) fn decode(message: &TelemetryMessage) -> Result<DecodedPayload, PayloadError> {
    let body = parse_json(&message.body)
        .or_else(|error| parse_json(&quote_keys(without_bom(&message.body))).map_err(|_| error))?;
    let items = body.as_array().map_or(std::slice::from_ref(&body), Vec::as_slice);
    ValueBudget::default().spend(items.len(), 1)?;
    check_expansion(message, items.len()).map_err(PayloadError)?;
    let reading = |item: &Json| match (time_of(&item["ts"]), &item[VALUES]) {
        (time, values @ Json::Object(_)) if item.get("ts").is_some() => {
            SenmlReading::new(time, None, values.clone(), false)
        }
        _ => SenmlReading::new(None, None, item.clone(), false),
    };
    let mut readings: Vec<_> = items.iter().filter(|item| item.is_object()).map(reading).collect();
    readings.sort_by_key(|reading| (reading.time.is_none(), reading.time));
    Ok(DecodedPayload { body, readings })
}

/// ThingsBoard's examples send `{temperature:25}`.
fn quote_keys(mut rest: &[u8]) -> Vec<u8> {
    let (mut quoted, mut is_in_text) = (Vec::with_capacity(rest.len()), false);
    while let Some(&first) = rest.first() {
        let word = rest.iter().take_while(|byte| !is_in_text && is_key_byte(byte)).count();
        let length = if first == b'\\' { 2 } else { word.max(1) };
        let (token, after) = rest.split_at(length.min(rest.len()));
        let quote = (word > 0 && after.trim_ascii_start().starts_with(b":")).then_some(b'"');
        quoted.extend(quote.iter().chain(token).chain(&quote));
        is_in_text ^= first == b'"';
        rest = after;
    }
    quoted
}

fn is_key_byte(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || b"_-.".contains(byte) || !byte.is_ascii()
}

fn time_of(ts: &Json) -> Option<Timestamp> {
    let at = Timestamp::from_number(ts.to_string().trim_matches('"'))?;
    PLAUSIBLE_EPOCH_MS.contains(&at.0).then_some(at)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;
    use crate::payload::{DecoderSet, TOPIC_PROPERTY};

    fn decoded(topic: &str, body: &str) -> Result<DecodedPayload, PayloadError> {
        let message = TelemetryMessage {
            properties: vec![(TOPIC_PROPERTY.to_owned(), topic.to_owned())],
            body: body.into(),
            ..TelemetryMessage::default()
        };
        DecoderSet::NONE.format_of("d", &message).decode(&message, Timestamp(0))
    }

    #[test]
    fn every_form_has_the_same_fields() {
        let timed = r#"{"ts":1795000000250,"values":{"t":1}}"#;
        let at = Some(1_795_000_000_250);
        for (body, expected) in [
            (r#"{"t":1}"#.to_owned(), vec![(None, 1)]),
            (r#"[{"t":1}]"#.to_owned(), vec![(None, 1)]),
            (r#"{"t":1,"values":{"t":2}}"#.to_owned(), vec![(None, 1)]),
            (r#"{"ts":5000,"values":{"t":1}}"#.to_owned(), vec![(None, 1)]),
            (timed.to_owned(), vec![(at, 1)]),
            (format!(r#"[{{"t":2}},7,{timed}]"#), vec![(at, 1), (None, 2)]),
        ] {
            let payload = decoded(TOPICS[0], &body).unwrap();
            let found = payload
                .items()
                .map(|item| (item.time().map(|at| at.0), item.body()["t"].as_i64().unwrap()));
            assert_eq!(Vec::from_iter(found), expected, "{body}");
        }
        let payload = decoded(TOPICS[0], timed).unwrap();
        let as_sent = [VALUES.to_owned(), "t".to_owned()];
        assert_eq!(payload.items().next().unwrap().get(&as_sent), Some(&json!(1)));
        assert!(decoded("other", timed).unwrap().readings.is_empty());
    }

    #[test]
    fn keys_need_no_quotes() {
        for (body, expected) in [
            ("{temperature:25}", json!({ "temperature": 25 })),
            (
                r#"{ a.b : -1.5, "c": true, é_1:"x\"y:z" }"#,
                json!({ "a.b": -1.5, "c": true, "é_1": "x\"y:z" }),
            ),
            ("[{ts:1795000000250,values:{t:1}}]", json!({ "t": 1 })),
        ] {
            assert_eq!(decoded(TOPICS[0], body).unwrap().readings[0].body, expected, "{body}");
        }
        for (topic, body) in [
            (TOPICS[0], "{t:on}"),
            (TOPICS[0], "{t:21,5}"),
            (TOPICS[0], "{t:\\"),
            ("other", "{t:1}"),
        ] {
            assert!(decoded(topic, body).is_err(), "{body}");
        }
    }

    proptest! {
        #[test]
        fn fuzzed_readings_are_objects(body in r#"\[((\{"ts":(-1|1e99|"x"|1795000000),"values":(\{\}|1)\}|\PC{0,3}),){0,3}1\]"#) {
            let readings = decoded(TOPICS[0], &body).unwrap_or_default().readings;
            prop_assert!(readings.iter().all(|reading| reading.body.is_object()));
        }
    }
}
