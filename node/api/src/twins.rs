//! Device twins.

use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;
use utoipa::ToSchema;

/// The sections to write. `reported` is written only by the device and is rejected here.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = TwinBody)]
pub struct TwinUpdateBody {
    #[serde(default, deserialize_with = "given", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Object, required = false)]
    pub tags: Option<Box<RawValue>>,
    #[serde(default, deserialize_with = "given", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Object, required = false)]
    pub desired: Option<Box<RawValue>>,
    #[serde(default, deserialize_with = "given", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Object, required = false, read_only)]
    pub reported: Option<Box<RawValue>>,
}

/// Preserves an explicit `null`, as distinct from an omitted field.
pub(crate) fn given<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Box<RawValue>>, D::Error> {
    Box::<RawValue>::deserialize(deserializer).map(Some)
}

/// The twin of a device.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Twin)]
pub struct TwinResponse {
    /// The id of the model that the device has announced or was assigned.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub model: Option<String>,
    pub id: String,
    /// Incremented on every change of any section; the ETag of the twin.
    pub version: u64,
    #[schema(value_type = Object)]
    pub tags: Box<RawValue>,
    #[schema(value_type = Object)]
    pub desired: Box<RawValue>,
    #[schema(value_type = Object)]
    pub reported: Box<RawValue>,
    pub versions: SectionVersions,
    pub updated_at: SectionTimes,
}

/// The ETag of each section.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct SectionVersions {
    pub tags: u64,
    pub desired: u64,
    pub reported: u64,
}

/// When each section last changed; null before its first change.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct SectionTimes {
    pub tags: Option<String>,
    pub desired: Option<String>,
    pub reported: Option<String>,
}

/// Result of a twin update.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct TwinWritten {
    pub id: String,
    /// Version of the entire twin.
    pub version: u64,
    pub versions: SectionVersions,
}

/// Query parameter of a twin write.
#[derive(Clone, Debug, Deserialize)]
pub struct OverrideParam {
    #[serde(rename = "override")]
    pub overrides: Option<String>,
}
