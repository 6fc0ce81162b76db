//! Method calls to connected devices.

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::ToSchema;

/// Arguments of a method call. Both fields and the body itself are optional.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MethodRequest {
    /// Any JSON value, at most 128 KiB. Default: null.
    #[schema(value_type = Option<Value>)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload: Option<Box<RawValue>>,
    /// Response timeout in milliseconds: 1 to 300000, default 30000.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout_ms: Option<u64>,
}

/// The device's response.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct MethodResponse {
    /// Status set by the device; by convention, 200 means success.
    pub status: i32,
    #[schema(value_type = Value)]
    pub payload: Box<RawValue>,
}
