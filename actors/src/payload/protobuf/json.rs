//! Converts a Protobuf message to JSON. Unlike the canonical mapping, it keeps the field names of the `.proto` file,
//! 64-bit integers as numbers, and zero values, because rules compare them.

use base64::prelude::{Engine, BASE64_STANDARD};
use chrono::{DateTime, SecondsFormat};
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, ReflectMessage, Value};
use serde_json::Value as Json;

pub fn fields(message: &DynamicMessage) -> Json {
    let descriptor = message.descriptor();
    let members = descriptor
        .fields()
        .filter_map(|it| field(message, &it).map(|value| (it.name().to_owned(), value)));
    Json::Object(members.collect())
}

/// `None` if the field tracks presence and is not set.
pub fn field(message: &DynamicMessage, field: &FieldDescriptor) -> Option<Json> {
    (!field.supports_presence() || message.has_field(field)).then(|| convert(&message.get_field(field), &field.kind()))
}

fn convert(value: &Value, kind: &Kind) -> Json {
    match value {
        Value::Bool(value) => (*value).into(),
        Value::I32(value) => (*value).into(),
        Value::I64(value) => (*value).into(),
        Value::U32(value) => (*value).into(),
        Value::U64(value) => (*value).into(),
        // Widening would turn 21.3 into 21.299999237060547.
        Value::F32(value) => value.to_string().parse::<f64>().ok().into(),
        Value::F64(value) => (*value).into(),
        Value::String(text) => text.as_str().into(),
        Value::Bytes(bytes) => BASE64_STANDARD.encode(bytes).into(),
        Value::EnumNumber(number) => {
            let known = kind.as_enum().and_then(|values| values.get_value(*number));
            known.map_or((*number).into(), |known| known.name().into())
        }
        Value::Message(message) => nested(message),
        Value::List(items) => items.iter().map(|item| convert(item, kind)).collect(),
        Value::Map(entries) => {
            let kind = kind
                .as_message()
                .map_or(Kind::Bool, |entry| entry.map_entry_value_field().kind());
            let key = |key: Value| {
                key.as_str()
                    .map_or_else(|| convert(&key, &kind).to_string(), str::to_owned)
            };
            Json::Object(
                entries
                    .iter()
                    .map(|(name, value)| (key(name.clone().into()), convert(value, &kind)))
                    .collect(),
            )
        }
    }
}

/// Unwraps the well-known types.
fn nested(message: &DynamicMessage) -> Json {
    let mut json = fields(message);
    let time = |json: &Json| json["seconds"].as_i64().zip(json["nanos"].as_i64());
    match message.descriptor().full_name().strip_prefix("google.protobuf.") {
        Some("Timestamp") => {
            let at = time(&json).and_then(|(seconds, nanos)| DateTime::from_timestamp(seconds, nanos.try_into().ok()?));
            at.map(|at| at.to_rfc3339_opts(SecondsFormat::AutoSi, true)).into()
        }
        Some("Duration") => time(&json)
            .map(|(seconds, nanos)| seconds as f64 + nanos as f64 / 1e9)
            .into(),
        Some("Value") if json.get("null_value").is_some() => Json::Null,
        Some(name) if name == "Struct" || name.ends_with("Value") && name != "EnumValue" => json
            .as_object_mut()
            .and_then(|only| only.values_mut().next())
            .map(Json::take)
            .into(),
        _ => json,
    }
}
