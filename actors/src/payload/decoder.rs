//! Decoder definitions, and the choice of a format for a message.

use std::sync::Arc;

use base64::prelude::{Engine, BASE64_STANDARD};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{
    influx, is_json, is_through_profile, sparkplug, without_bom, MessageFields, PayloadFormat, ProtobufSchema,
};
use crate::device::TelemetryMessage;
use crate::expr::{Expr, ExprDialect};

/// What a decoder's condition can use. The twin changes, so it could not select the format of a stored message.
const CONDITION_FIELDS: [&str; 4] = ["device", "stream", "content_type", "properties"];

/// A decoder as the catalog stores it, in JSON.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DecoderSpec {
    pub format: String,
    #[serde(rename = "where")]
    pub condition: Option<String>,
    /// A `FileDescriptorSet` in base64.
    pub descriptor: Option<String>,
    pub message: Option<String>,
}

#[derive(Debug)]
pub struct PayloadDecoder {
    pub name: String,
    condition: Option<Expr>,
    /// The condition names the content type, so the decoder overrides it.
    overrides_content_type: bool,
    codec: PayloadCodec,
    /// Of the name and the definition.
    hash: u64,
}

#[derive(Debug)]
enum PayloadCodec {
    Schemaless(PayloadFormat<'static>),
    Protobuf(ProtobufSchema),
}

/// The decoders of a tenant.
#[derive(Clone, Debug, Default)]
pub struct DecoderSet(Vec<Arc<PayloadDecoder>>);

impl PayloadDecoder {
    /// Compiles a [`DecoderSpec`].
    pub fn parse(name: &str, text: &str) -> Result<Self, String> {
        let spec: DecoderSpec = serde_json::from_str(text).map_err(|error| error.to_string())?;
        let codec = match spec
            .format
            .trim()
            .to_ascii_lowercase()
            .replace(['+', '_'], "-")
            .as_str()
        {
            "protobuf" | "proto" => {
                let descriptor = spec
                    .descriptor
                    .as_ref()
                    .ok_or("the format protobuf needs a descriptor set")?;
                let descriptor = BASE64_STANDARD.decode(descriptor.split_whitespace().collect::<String>());
                let descriptor = descriptor.map_err(|_| "descriptor is not base64")?;
                PayloadCodec::Protobuf(ProtobufSchema::new(&descriptor, spec.message.as_deref())?)
            }
            "json" => PayloadCodec::Schemaless(PayloadFormat::Json),
            "cbor" => PayloadCodec::Schemaless(PayloadFormat::Cbor),
            "senml" | "senml-json" | "senml-cbor" => PayloadCodec::Schemaless(PayloadFormat::Senml),
            "text" => PayloadCodec::Schemaless(PayloadFormat::Text),
            "influx" => PayloadCodec::Schemaless(PayloadFormat::Influx),
            other => {
                return Err(format!(
                    "format must be cbor, senml, protobuf, text, influx or json, not {other:?}"
                ))
            }
        };
        if matches!(codec, PayloadCodec::Schemaless(_)) && spec.descriptor.or(spec.message).is_some() {
            return Err("descriptor and message belong to the format protobuf".to_owned());
        }
        let condition = spec.condition.as_deref().map(parse_condition).transpose()?;
        let overrides_content_type = condition
            .iter()
            .flat_map(Expr::names)
            .any(|name| name.steps == ["content_type"]);
        Ok(Self {
            name: name.to_owned(),
            condition,
            overrides_content_type,
            codec,
            hash: xxh3_64_with_seed(text.as_bytes(), xxh3_64_with_seed(name.as_bytes(), 0)),
        })
    }

    pub fn format(&self) -> PayloadFormat<'_> {
        match &self.codec {
            PayloadCodec::Schemaless(format) => *format,
            PayloadCodec::Protobuf(schema) => PayloadFormat::Protobuf(schema),
        }
    }

    /// Whether the message satisfies the condition. Its content type or another decoder may still take precedence.
    pub fn selects(&self, device: &str, message: &TelemetryMessage) -> bool {
        MessageFields::new(device, message, None).satisfy(&self.condition)
    }
}

fn parse_condition(text: &str) -> Result<Expr, String> {
    let unsupported = |name: &dyn std::fmt::Display| {
        format!(
            "where: a decoder cannot use {name}; use {}, as in stream = 'meter' or device LIKE 'meter-%'",
            CONDITION_FIELDS.join(", ")
        )
    };
    let condition = Expr::parse(text, ExprDialect::Event).map_err(|error| {
        let names = Expr::parse(text, ExprDialect::Rule)
            .map(|rule| rule.names())
            .unwrap_or_default();
        let of_device = names.iter().find(|name| name.root != crate::expr::NameRoot::Event);
        of_device.map_or_else(|| format!("where: {error}"), |name| unsupported(name))
    })?;
    match condition
        .names()
        .iter()
        .find(|name| !CONDITION_FIELDS.contains(&name.steps[0].as_str()))
    {
        Some(name) => Err(unsupported(name)),
        None => Ok(condition),
    }
}

impl FromIterator<Arc<PayloadDecoder>> for DecoderSet {
    fn from_iter<I: IntoIterator<Item = Arc<PayloadDecoder>>>(decoders: I) -> Self {
        let mut all = Vec::from_iter(decoders);
        all.sort_by_cached_key(|decoder| (decoder.condition.is_none(), decoder.name.clone()));
        Self(all)
    }
}

impl DecoderSet {
    /// Only the message selects its format.
    pub const NONE: &'static Self = &Self(Vec::new());

    /// In order of precedence: those with a condition first, then by name.
    pub fn all(&self) -> &[Arc<PayloadDecoder>] {
        &self.0
    }

    /// Changes with the decoders' names and definitions, and is 0 without decoders. The archive stores it.
    pub fn fingerprint(&self) -> u64 {
        let hashes = self.0.iter().map(|decoder| decoder.hash.to_be_bytes());
        hashes.fold(0, |all, one| xxh3_64_with_seed(&one, all))
    }

    pub fn format_of(&self, device: &str, message: &TelemetryMessage) -> PayloadFormat<'_> {
        let configured = self.decoder_of(device, message).map(PayloadDecoder::format);
        configured
            .or_else(|| declared_format(message))
            .or_else(|| is_through_profile(message).then(|| detected_format(message)))
            .unwrap_or(PayloadFormat::Json)
    }

    /// Like [`Self::format_of`], for a message that may be a will. An empty will has no values, although Protobuf would
    /// decode it as zeros.
    pub fn format_of_stored(&self, device: &str, message: &TelemetryMessage, is_will: bool) -> PayloadFormat<'_> {
        if is_will && message.body.is_empty() {
            return PayloadFormat::Json;
        }
        self.format_of(device, message)
    }

    /// The first decoder that selects the message and does not contradict its content type.
    pub fn decoder_of(&self, device: &str, message: &TelemetryMessage) -> Option<&PayloadDecoder> {
        if self.0.is_empty() || sparkplug::is_sparkplug(message) {
            return None;
        }
        self.0.iter().map(Arc::as_ref).find(|decoder| {
            // SenML is also JSON or CBOR.
            let agrees = |declared: PayloadFormat<'_>| {
                [declared.name(), PayloadFormat::Senml.name()].contains(&decoder.format().name())
            };
            decoder.selects(device, message)
                && (decoder.overrides_content_type || declared_format(message).is_none_or(agrees))
        })
    }
}

/// Devices with a profile mix JSON and text, and rarely send a content type. Native messages are never detected, so that
/// stored ones keep their values.
fn detected_format(message: &TelemetryMessage) -> PayloadFormat<'static> {
    let bytes = message.body.as_slice();
    match without_bom(bytes).trim_ascii_start() {
        _ if bytes.is_empty() => PayloadFormat::Json,
        _ if super::thingsboard::is_thingsboard(message) => PayloadFormat::ThingsBoard,
        [b'{', ..] => PayloadFormat::Json,
        [b'[', ..] if is_json(bytes) => PayloadFormat::Json,
        _ if influx::is_line_protocol(bytes) => PayloadFormat::Influx,
        _ => PayloadFormat::Text,
    }
}

fn declared_format(message: &TelemetryMessage) -> Option<PayloadFormat<'static>> {
    if sparkplug::is_sparkplug(message) {
        return Some(PayloadFormat::Sparkplug);
    }
    let essence = message.content_type.as_deref()?.split(';').next()?.trim().as_bytes();
    let ends_with =
        |suffix: &&str| essence[essence.len().saturating_sub(suffix.len())..].eq_ignore_ascii_case(suffix.as_bytes());
    let formats: [(&[&str], _); 6] = [
        (&["/json"], PayloadFormat::Json),
        (
            &["/senml+json", "/senml+cbor", "/sensml+json", "/sensml+cbor"],
            PayloadFormat::Senml,
        ),
        (&["/cbor", "+cbor"], PayloadFormat::Cbor),
        (&["+json"], PayloadFormat::Json),
        // `text/plain` is not listed: clients also send JSON with it.
        (&["/vnd.holdfast.value"], PayloadFormat::Text),
        (&["/vnd.influx.line-protocol"], PayloadFormat::Influx),
    ];
    formats
        .into_iter()
        .find(|(suffixes, _)| suffixes.iter().any(ends_with))
        .map(|(_, format)| format)
}
