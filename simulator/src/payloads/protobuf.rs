//! Encodes JSON as a Protobuf message whose type comes from a descriptor set.
//!
//! It accepts the canonical JSON mapping and the form in which Holdfast shows decoded messages. Fields are written
//! directly, because a `DynamicMessage` writes maps in a random order, and a seed must always give the same bytes.

use base64::prelude::{Engine, BASE64_STANDARD};
use prost::encoding::{encode_key, encode_varint, WireType, MAX_TAG};
use prost::Message as _;
use prost_reflect::prost_types::{Duration, FileDescriptorSet, Timestamp};
use prost_reflect::{DescriptorPool, FieldDescriptor, Kind, MessageDescriptor};
use serde_json::{json, Value};

/// How many names an error lists.
const LISTED_MAX: usize = 20;
const COMPILE_ADVICE: &str = "create it with `protoc --include_imports --descriptor_set_out=FILE.pb FILE.proto`";

#[derive(Clone, Debug)]
pub struct ProtobufEncoder {
    message: MessageDescriptor,
}

impl ProtobufEncoder {
    /// As in a decoder, `message` may omit its package if it is unambiguous, and may be absent if the set has one type.
    pub fn new(descriptor_set: &[u8], message: Option<&str>) -> Result<Self, String> {
        let set = FileDescriptorSet::decode(descriptor_set)
            .map_err(|_| format!("the file is not a descriptor set; {COMPILE_ADVICE}"))?;
        // prost-reflect panics while it reports an unknown syntax.
        let mut syntaxes = set.file.iter().map(|file| file.syntax.as_deref());
        if syntaxes.any(|syntax| !matches!(syntax, None | Some("proto2" | "proto3"))) {
            return Err("editions are not supported; declare the same fields with syntax = \"proto3\"".into());
        }
        let mut pool = DescriptorPool::global();
        pool.decode_file_descriptor_set(descriptor_set)
            .map_err(|error| format!("the descriptor set is invalid: {error}; {COMPILE_ADVICE}"))?;
        let is_own = |it: &MessageDescriptor| !it.is_map_entry() && !it.package_name().starts_with("google.protobuf");
        let own: Vec<_> = pool.all_messages().filter(is_own).collect();
        let name = message.map(|name| name.trim().trim_start_matches('.'));
        let mut candidates = own.iter().filter(|it| name.is_none_or(|name| it.name() == name));
        let only = candidates.next().filter(|_| candidates.next().is_none()).cloned();
        let message = name.and_then(|name| pool.get_message_by_name(name)).or(only);
        message.map(|message| Self { message }).ok_or_else(|| {
            let known = list(own.iter().map(|it| it.full_name().to_owned()));
            format!("set message to one of the types in the descriptor set: {known}")
        })
    }

    /// Appends the message. A member `pad` that the type lacks becomes an unknown field, which decoders skip.
    pub fn encode(&self, json: &Value, out: &mut Vec<u8>) -> Result<(), String> {
        let pad = json.get("pad").and_then(Value::as_str);
        let pad = pad.filter(|_| self.message.get_field_by_name("pad").is_none());
        write_message(&self.message, json, pad.map(|_| "pad"), out)?;
        if let Some(pad) = pad {
            write_bytes(MAX_TAG, pad.as_bytes(), out);
        }
        Ok(())
    }
}

fn list(names: impl Iterator<Item = String>) -> String {
    names.take(LISTED_MAX).collect::<Vec<_>>().join(", ")
}

fn write_message(
    message: &MessageDescriptor,
    json: &Value,
    skipped: Option<&str>,
    out: &mut Vec<u8>,
) -> Result<(), String> {
    let Value::Object(members) = json else {
        let fields = well_known_fields(message, json);
        let fields = fields.ok_or_else(|| mismatch(json, message.full_name()))?;
        return write_message(message, &fields, None, out);
    };
    let mut fields = Vec::with_capacity(members.len());
    for (name, value) in members.iter().filter(|(name, _)| Some(name.as_str()) != skipped) {
        let Some(field) = message
            .get_field_by_name(name)
            .or_else(|| message.get_field_by_json_name(name))
        else {
            let known = list(message.fields().map(|field| field.name().to_owned()));
            return Err(format!("{} has no field {name:?}; it has {known}", message.full_name()));
        };
        fields.extend((!value.is_null()).then_some((field, value)));
    }
    fields.sort_by_key(|(field, _)| field.number());
    for (field, value) in fields {
        write_field(&field, value, out).map_err(|reason| format!("field {}: {reason}", field.name()))?;
    }
    Ok(())
}

/// Converts the short form of a timestamp, a duration or a wrapper to an object with its fields.
fn well_known_fields(message: &MessageDescriptor, json: &Value) -> Option<Value> {
    let (seconds, nanos) = match message.full_name().strip_prefix("google.protobuf.")? {
        "Timestamp" => {
            let at: Timestamp = json.as_str()?.parse().ok()?;
            (at.seconds, at.nanos)
        }
        "Duration" => {
            let text = json.as_str().map_or_else(|| format!("{json}s"), str::to_owned);
            let duration: Duration = text.parse().ok()?;
            (duration.seconds, duration.nanos)
        }
        _ => return message.get_field_by_name("value").map(|_| json!({ "value": json })),
    };
    Some(json!({ "seconds": seconds, "nanos": nanos }))
}

fn write_field(field: &FieldDescriptor, json: &Value, out: &mut Vec<u8>) -> Result<(), String> {
    let (number, kind) = (field.number(), field.kind());
    if field.is_group() {
        return Err("groups are not supported".into());
    }
    if let (true, Kind::Message(entry)) = (field.is_map(), &kind) {
        for (key, value) in json.as_object().ok_or_else(|| mismatch(json, "map"))? {
            let mut bytes = Vec::new();
            write_value(1, &entry.map_entry_key_field().kind(), &key.as_str().into(), &mut bytes)?;
            write_value(2, &entry.map_entry_value_field().kind(), value, &mut bytes)?;
            write_bytes(number, &bytes, out);
        }
        return Ok(());
    }
    if !field.is_list() {
        let start = out.len();
        let is_default = write_value(number, &kind, json, out)?;
        if is_default && !field.supports_presence() {
            out.truncate(start);
        }
        return Ok(());
    }
    let items = json.as_array().ok_or_else(|| mismatch(json, "array"))?;
    if !field.is_packed() || items.is_empty() {
        return items
            .iter()
            .try_for_each(|item| write_value(number, &kind, item, out).map(drop));
    }
    let mut packed = Vec::new();
    for item in items {
        write_bits(kind.wire_type(), scalar_bits(&kind, item)?, &mut packed);
    }
    write_bytes(number, &packed, out);
    Ok(())
}

/// Writes one value with its key. Returns whether it is the default value of its type.
fn write_value(number: u32, kind: &Kind, json: &Value, out: &mut Vec<u8>) -> Result<bool, String> {
    let mut buffer = Vec::new();
    let bytes = match kind {
        Kind::String => json.as_str().ok_or_else(|| mismatch(json, "string"))?.as_bytes(),
        Kind::Bytes => {
            let decoded = json.as_str().map(|text| BASE64_STANDARD.decode_vec(text, &mut buffer));
            decoded
                .and_then(Result::ok)
                .ok_or_else(|| mismatch(json, "base64 string"))?;
            &buffer[..]
        }
        Kind::Message(message) => {
            write_message(message, json, None, &mut buffer)?;
            &buffer[..]
        }
        _ => {
            let bits = scalar_bits(kind, json)?;
            encode_key(number, kind.wire_type(), out);
            write_bits(kind.wire_type(), bits, out);
            return Ok(bits == 0);
        }
    };
    write_bytes(number, bytes, out);
    Ok(bytes.is_empty())
}

/// Returns the value of a varint or of a fixed-size field. Numbers may be strings, as in the keys of a map.
fn scalar_bits(kind: &Kind, json: &Value) -> Result<u64, String> {
    let float = || json.as_f64().or_else(|| json.as_str()?.parse().ok());
    let integer = || {
        let exact = json.as_i64().map(i128::from).or(json.as_u64().map(i128::from));
        let whole = || float().filter(|value| value.fract() == 0.0).map(|value| value as i128);
        exact.or_else(|| json.as_str()?.parse().ok()).or_else(whole)
    };
    let int32 = || Some(i64::from(i32::try_from(integer()?).ok()?));
    let int64 = || i64::try_from(integer()?).ok();
    let zigzag = |value: i64| ((value << 1) ^ (value >> 63)) as u64;
    let bits = match kind {
        Kind::Double => float().map(f64::to_bits),
        Kind::Float => float().map(|value| u64::from((value as f32).to_bits())),
        Kind::Int32 | Kind::Sfixed32 => int32().map(|value| value as u64),
        Kind::Int64 | Kind::Sfixed64 => int64().map(|value| value as u64),
        Kind::Sint32 => int32().map(zigzag),
        Kind::Sint64 => int64().map(zigzag),
        Kind::Uint32 | Kind::Fixed32 => integer().and_then(|value| u32::try_from(value).ok()).map(u64::from),
        Kind::Uint64 | Kind::Fixed64 => integer().and_then(|value| u64::try_from(value).ok()),
        Kind::Bool => json.as_bool().or_else(|| json.as_str()?.parse().ok()).map(u64::from),
        Kind::Enum(values) => {
            let named = json.as_str().and_then(|name| values.get_value_by_name(name));
            let number = named.map(|value| i64::from(value.number())).or_else(int32);
            return number.map(|number| number as u64).ok_or_else(|| {
                let known = list(values.values().map(|value| value.name().to_owned()));
                format!("{}; use {known}", mismatch(json, values.full_name()))
            });
        }
        Kind::String | Kind::Bytes | Kind::Message(_) => None,
    };
    bits.ok_or_else(|| {
        let is_fraction = float().is_some_and(|value| value.fract() != 0.0);
        let advice = if is_fraction {
            "; ${NAME:0} rounds a variable"
        } else {
            ""
        };
        mismatch(json, &format!("{kind:?}")) + advice
    })
}

fn write_bits(wire_type: WireType, bits: u64, out: &mut Vec<u8>) {
    match wire_type {
        WireType::ThirtyTwoBit => out.extend_from_slice(&(bits as u32).to_le_bytes()),
        WireType::SixtyFourBit => out.extend_from_slice(&bits.to_le_bytes()),
        _ => encode_varint(bits, out),
    }
}

fn write_bytes(number: u32, bytes: &[u8], out: &mut Vec<u8>) {
    encode_key(number, WireType::LengthDelimited, out);
    encode_varint(bytes.len() as u64, out);
    out.extend_from_slice(bytes);
}

fn mismatch(json: &Value, expected: &str) -> String {
    let text = node_formats::csv::excerpt(&json.to_string());
    format!("{text} is not a valid {expected}")
}

#[cfg(test)]
mod tests;
