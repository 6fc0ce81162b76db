//! Payload formats, and the conversion of a rendered template or a replayed row to the bytes that a device sends.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::protobuf::ProtobufEncoder;
use super::template::{PayloadInputs, PayloadTemplate};
use super::{cbor, raw};

/// Padding changes the length prefixes, so the size may need a second correction.
const PAD_ATTEMPTS: usize = 4;

/// The encoding of payloads on the wire.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[schemars(rename = "Format")]
pub enum SimPayloadFormat {
    /// The text of the template, such as JSON.
    #[default]
    Text,
    /// The same as `text`, with the content type `application/json`.
    Json,
    /// The template is JSON, which is sent as CBOR.
    Cbor,
    /// The template is JSON, which is sent as a Protobuf message. Requires `descriptor`.
    Protobuf,
    /// The template consists of hexadecimal digits and binary fields, such as `01 ${n:u16} ${t:f32le}`.
    Bytes,
}

impl SimPayloadFormat {
    pub fn default_content_type(self) -> Option<&'static str> {
        match self {
            Self::Text => None,
            Self::Json => Some("application/json"),
            Self::Cbor => Some("application/cbor"),
            Self::Protobuf => Some("application/x-protobuf"),
            Self::Bytes => Some("application/octet-stream"),
        }
    }
}

/// Converts text to a binary payload.
#[derive(Clone, Debug)]
pub enum SimPayloadEncoder {
    Cbor,
    Protobuf(ProtobufEncoder),
    /// For the rows of a trace. A template renders bytes directly.
    Hex,
    /// The descriptor is not loaded or is invalid, for this reason.
    Unavailable(String),
}

impl SimPayloadEncoder {
    /// Renders and encodes a template. `${pad}` brings the encoded payload, not the text, to its size.
    pub fn render(
        &self,
        template: &PayloadTemplate,
        inputs: &PayloadInputs<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), String> {
        let (start, mut attempt) = (out.len(), *inputs);
        for _ in 0..PAD_ATTEMPTS {
            out.truncate(start);
            template.write(&attempt, out);
            let text_bytes = out.len() - start;
            self.encode(out, start)?;
            let bytes = out.len() - start;
            let is_smallest = bytes > inputs.size && text_bytes > attempt.size;
            if !template.has_pad() || bytes == inputs.size || is_smallest {
                break;
            }
            attempt.size = (text_bytes + inputs.size).saturating_sub(bytes);
        }
        Ok(())
    }

    /// Replaces the text in `out[start..]` with its encoding.
    ///
    /// # Errors
    /// Returns the reason if the text does not fit the format. The content of `out[start..]` is then unspecified.
    pub fn encode(&self, out: &mut Vec<u8>, start: usize) -> Result<(), String> {
        match self {
            Self::Cbor => cbor::encode(&take_json(out, start)?, out),
            Self::Protobuf(encoder) => encoder.encode(&take_json(out, start)?, out),
            Self::Hex => {
                let bytes = raw::parse_hex(&String::from_utf8_lossy(&out[start..]))?;
                out.truncate(start);
                out.extend_from_slice(&bytes);
                Ok(())
            }
            Self::Unavailable(reason) => Err(reason.clone()),
        }
    }
}

fn take_json(out: &mut Vec<u8>, start: usize) -> Result<serde_json::Value, String> {
    let json = serde_json::from_slice(&out[start..]).map_err(|error| {
        let text = node_formats::csv::excerpt(&String::from_utf8_lossy(&out[start..]));
        format!("the format needs JSON, but {text} is not: {error}")
    });
    out.truncate(start);
    json
}
