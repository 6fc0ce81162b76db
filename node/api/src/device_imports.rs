//! Bulk import and export of device registrations with their credentials, tags and desired properties.

use actor_types::registration::RegistrationStatus;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::{IntoParams, ToSchema};

use crate::devices::DeviceStatus;
use crate::problem::ProblemBody;

pub const IMPORT_DEVICES_MAX: usize = 1_000;
pub const IMPORT_BYTES_MAX: usize = 2 << 20;

/// A device in an import or export. An omitted field keeps its current value.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DeviceRecord {
    pub id: String,
    /// A new device is `enabled` by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<DeviceStatus>)]
    pub status: Option<RegistrationStatus>,
    /// The gateway device that may act for this device.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gateway: Option<String>,
    /// `keys`, `thumbprints` or `authority`. Not needed if a key or a thumbprint is given.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub credentials: Option<String>,
    /// In base64. An omitted key is kept if the device has one, and generated otherwise.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub primary_key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secondary_key: Option<String>,
    /// In hexadecimal.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub primary_thumbprint: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secondary_thumbprint: Option<String>,
    /// A merge patch.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    pub tags: Option<Box<RawValue>>,
    /// A merge patch.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    pub desired: Option<Box<RawValue>>,
}

impl DeviceRecord {
    pub fn has_credentials(&self) -> bool {
        let fields = [
            &self.credentials,
            &self.primary_key,
            &self.secondary_key,
            &self.primary_thumbprint,
            &self.secondary_thumbprint,
        ];
        fields.into_iter().flatten().any(|text| !text.is_empty())
    }
}

/// What an import does with a device that is already registered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum IfExists {
    #[default]
    Skip,
    Update,
    Fail,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DeviceImportBody {
    #[serde(default)]
    pub if_exists: IfExists,
    /// Generate keys for each device that has no credentials, neither in this request nor in the cluster.
    #[serde(default)]
    pub generate_keys: bool,
    /// At most 1,000. An invalid device does not affect the others.
    #[schema(value_type = Vec<DeviceRecord>)]
    pub devices: Vec<Box<RawValue>>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct DeviceImportView {
    /// One result per device, in the order of the request.
    pub results: Vec<DeviceImportResult>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct DeviceImportResult {
    pub result: ImportOutcome,
    /// Present if the result is `failed`. After status 503 or 504, or the type `overloaded`, send the device again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<ProblemBody>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ImportOutcome {
    Created,
    Updated,
    Skipped,
    Failed,
}

#[derive(Clone, Debug, Default, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct DeviceExportParams {
    /// A condition, such as `tags.site = 'north'`. Default: all devices.
    #[serde(rename = "where")]
    #[param(rename = "where")]
    pub condition: Option<String>,
    /// Include keys and thumbprints. Requires the permission `credentials:manage`.
    #[serde(default)]
    pub credentials: bool,
    /// 1 to 1000, default 100.
    pub limit: Option<String>,
    /// The `next` value of the previous page, with the same condition.
    pub cursor: Option<String>,
    /// Deadline in milliseconds, 100 to 60000.
    pub timeout_ms: Option<String>,
}

/// One page of devices, ordered by id.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct DeviceExportPage {
    pub items: Vec<DeviceRecord>,
    /// The `cursor` for the next page; null on the last page.
    pub next: Option<String>,
}
