//! Device queries: lists with selected fields, and counts.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;
use utoipa::{IntoParams, ToSchema};

use crate::devices::DeviceResource;

/// Parameters of a device list.
#[derive(Clone, Debug, Default, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct DeviceListParams {
    /// A condition, such as `tags.site = 'north' AND connected`; see the expression reference.
    #[serde(rename = "where")]
    #[param(rename = "where")]
    pub condition: Option<String>,
    /// Terms joined by `and`: `status=enabled|disabled`, `connected=true|false`, `id=prefix*`,
    /// `gateway=id`, `enrollment=id`.
    pub filter: Option<String>,
    /// Comma-separated field names, such as `id,connected,tags.site`. Items contain only these fields.
    pub select: Option<String>,
    /// With `select`: adds `last_seen`, the time of the device's latest telemetry message, or null.
    #[serde(default)]
    pub last_seen: bool,
    /// With `select`: a field or `last_seen`, with the prefix `-` for descending order. Reads all matching devices and
    /// returns the first `limit`, without a cursor. Missing values come last.
    pub sort: Option<String>,
    /// A receipt. The response will reflect that write.
    pub after: Option<String>,
    /// 1 to 1000, default 100.
    pub limit: Option<String>,
    /// The `next` value of the previous page, with the same conditions.
    pub cursor: Option<String>,
    /// Deadline in milliseconds, 100 to 60000.
    pub timeout_ms: Option<String>,
}

/// One page of devices, ordered by id.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = DeviceList)]
pub struct DeviceListView {
    /// With `select`, objects of the selected fields.
    #[schema(value_type = Vec<DeviceResource>)]
    pub items: DeviceListItems,
    /// The `cursor` for the next page; null on the last page.
    pub next: Option<String>,
    /// For each shard in order, the index of the last log entry that the page reflects. Empty during an upgrade from
    /// 0.1.
    #[serde(default)]
    #[schema(required = true)]
    pub as_of: Vec<u64>,
}

/// The items of a device list. An empty list is read as `Devices`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub enum DeviceListItems {
    Devices(Vec<DeviceResource>),
    Selected(Vec<SelectedFields>),
}

/// The selected fields of a device. Numbers keep their original text.
#[derive(Clone, Debug, Serialize)]
#[serde(untagged)]
pub enum SelectedFields {
    Value(Option<Box<RawValue>>),
    Object(BTreeMap<String, SelectedFields>),
}

/// Reads the fields as one JSON value: the text does not show where the selection ends and a selected object starts.
impl<'de> Deserialize<'de> for SelectedFields {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // `RawValue` itself cannot be read inside an untagged enum or a flattened map.
        let value = serde_json::Value::deserialize(deserializer)?;
        let raw = serde_json::value::to_raw_value(&value).map_err(serde::de::Error::custom)?;
        Ok(Self::Value(Some(raw)))
    }
}

impl SelectedFields {
    /// The fields as a JSON document.
    pub fn to_json(&self) -> serde_json::Value {
        serde_json::to_value(self).unwrap_or_default()
    }
}

/// A query over all devices.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct QueryBody {
    /// A condition. Default: all devices.
    #[serde(rename = "where")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub condition: Option<String>,
    /// Same as the parameter of `GET /api/v1/devices`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub filter: Option<String>,
    /// Up to three fields to group the count by, such as `tags.site`.
    #[serde(default)]
    pub by: Vec<String>,
    /// Defaults to true if `by` is given. If false, the response is a list like that of `GET /api/v1/devices`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub count: Option<bool>,
    /// `select`, `after`, `limit` and `cursor` work like the parameters of `GET /api/v1/devices`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub select: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// A device count.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Count)]
pub struct DeviceCountView {
    pub count: u64,
    /// One object per group, such as `{"tags.site":"north","count":3}`, largest first. A missing value is null.
    #[schema(value_type = Option<Vec<Object>>)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub groups: Option<Vec<DeviceCountGroup>>,
    /// Number of devices outside the 1,000 returned groups, or with values of more than 256 bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub others: Option<u64>,
    /// Same as in a device list.
    pub as_of: Vec<u64>,
}

/// The number of devices that have the same values, by field name.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DeviceCountGroup {
    #[serde(flatten)]
    pub values: BTreeMap<String, SelectedFields>,
    pub count: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_of_version_0_1_has_no_log_positions() {
        let list: DeviceListView = serde_json::from_str(r#"{"items":[],"next":null}"#).unwrap();
        assert!(list.as_of.is_empty());
    }
}
