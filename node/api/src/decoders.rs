//! Payload decoders: `/api/v1/decoders`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::models::SampleCoverage;
use crate::telemetry::DecodedView;

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct DecoderBody {
    /// `cbor`, `senml`, `protobuf`, `text`, `influx` or `json`.
    pub format: String,
    /// A condition on `device`, `stream`, `content_type` and `properties`. Default: all messages.
    #[serde(rename = "where")]
    pub condition: Option<String>,
    /// For Protobuf: a `FileDescriptorSet` in base64. Lists omit it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub descriptor: Option<String>,
    /// For Protobuf: the message type, such as `acme.Reading`.
    pub message: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct DecoderView {
    pub name: String,
    #[serde(flatten)]
    pub decoder: DecoderBody,
    pub updated_at: String,
    pub by: String,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct DecoderList {
    pub items: Vec<DecoderView>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct DecoderTestView {
    #[serde(flatten)]
    pub coverage: SampleCoverage,
    pub decoded: u64,
    pub failed: u64,
    /// Messages that satisfy the condition, but whose content type or another decoder takes precedence.
    pub overridden: u64,
    /// The first 5 decoded messages, and the first message with each of up to 20 errors.
    pub examples: Vec<DecoderExample>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct DecoderExample {
    pub device: String,
    pub seq: u64,
    #[serde(flatten)]
    pub result: DecodedView,
}
