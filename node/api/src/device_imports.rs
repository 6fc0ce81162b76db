//! Bulk import and export of device registrations with their credentials, tags and desired properties.

use actor_types::registration::RegistrationStatus;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::{IntoParams, ToSchema};

use crate::credentials::{DevicePassword, IssuedCertificateView};
use crate::devices::{DeviceStatus, LoginToken};
use crate::problem::ProblemBody;

pub const IMPORT_DEVICES_MAX: usize = 1_000;
pub const IMPORT_BYTES_MAX: usize = 2 << 20;

/// A device or a module in an import or export. An omitted field keeps its current value.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DeviceRecord {
    /// The id of a module is `DEVICE/modules/MODULE`.
    pub id: String,
    /// A new device is `enabled` by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<DeviceStatus>)]
    pub status: Option<RegistrationStatus>,
    /// The gateway device that may act for this device.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gateway: Option<String>,
    /// The profile that maps the device's own topics.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub profile: Option<String>,
    /// The MQTT user name that identifies the device if its client id does not.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub login: Option<String>,
    /// Instead of `login`: a secret user name that needs no password. Only in imports.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub login_token: Option<LoginToken>,
    /// `keys`, `password`, `thumbprints` or `authority`. Not needed if a key, a password or a thumbprint is given.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub credentials: Option<String>,
    /// In base64. An omitted key is kept if the device has one, and generated otherwise.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub primary_key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secondary_key: Option<String>,
    /// Only in imports.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub password: Option<DevicePassword>,
    /// The salted hash that an export contains instead of the password.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password_hash: Option<String>,
    /// In hexadecimal.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub primary_thumbprint: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secondary_thumbprint: Option<String>,
    /// The certificates that a tenant's CA has issued, the oldest first. The other credentials are then valid only
    /// until the device uses a certificate. An empty list revokes the device.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificates: Option<Vec<IssuedCertificateView>>,
    /// A merge patch.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    pub tags: Option<Box<RawValue>>,
    /// A merge patch.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    pub desired: Option<Box<RawValue>>,
    /// Applies if the request has no `if_exists`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub if_exists: Option<IfExists>,
    /// Fail instead of creating the device.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub must_exist: bool,
}

impl DeviceRecord {
    pub fn has_credentials(&self) -> bool {
        let fields = [
            &self.credentials,
            &self.primary_key,
            &self.secondary_key,
            &self.password_hash,
            &self.primary_thumbprint,
            &self.secondary_thumbprint,
        ];
        self.certificates.is_some()
            || self.password.is_some()
            || fields.into_iter().flatten().any(|text| !text.is_empty())
    }
}

/// Whether the id is that of a module. It need not be valid.
pub fn is_module_id(id: &str) -> bool {
    id.contains("/modules/")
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
    /// Default: that of each device, or else `skip`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub if_exists: Option<IfExists>,
    /// Generate keys for each device that has no credentials, neither in this request nor in the cluster.
    #[serde(default)]
    pub generate_keys: bool,
    /// Return the results without changing anything.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
    /// For a dry run of several requests.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub earlier: Option<EarlierDryRuns>,
    /// At most 1,000 devices and modules. An invalid one does not affect the others. Modules are imported last.
    #[schema(value_type = Vec<DeviceRecord>)]
    pub devices: Vec<Box<RawValue>>,
}

/// What the earlier requests of a dry run would have created.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct EarlierDryRuns {
    /// The number of devices, which count against the quota.
    pub created: u64,
    /// The ids of those devices that have modules in this request.
    pub devices: Vec<String>,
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
    /// What was not applied, or remains to be done.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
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
    /// A condition, such as `tags.site = 'north'`. Default: all devices. It selects a module by its device.
    #[serde(rename = "where")]
    #[param(rename = "where")]
    pub condition: Option<String>,
    /// Include keys and thumbprints. Requires the permission `credentials:manage`.
    #[serde(default)]
    pub credentials: bool,
    /// Include modules, and with `credentials` also issued certificates. Clients of earlier versions cannot read those.
    #[serde(default)]
    pub complete: bool,
    /// 1 to 1000, default 100.
    pub limit: Option<String>,
    /// The `next` value of the previous page, with the same condition.
    pub cursor: Option<String>,
    /// Deadline in milliseconds, 100 to 60000.
    pub timeout_ms: Option<String>,
}

/// One page of devices and modules. A module follows its device, though not always on the same page.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct DeviceExportPage {
    pub items: Vec<DeviceRecord>,
    #[serde(default)]
    pub omitted: ExportOmissions,
    /// The `cursor` for the next page; null on the last page.
    pub next: Option<String>,
}

/// How many of the exported devices and modules have something that their records lack.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ExportOmissions {
    /// Keys, thumbprints or issued certificates that were not requested.
    pub credentials: u64,
    pub reported_properties: u64,
    /// An assigned or announced model.
    pub models: u64,
    /// The membership in an enrollment group.
    pub enrollments: u64,
    /// Only their hashes are stored.
    #[serde(default)]
    pub login_tokens: u64,
}

impl std::ops::AddAssign for ExportOmissions {
    fn add_assign(&mut self, other: Self) {
        self.credentials += other.credentials;
        self.reported_properties += other.reported_properties;
        self.models += other.models;
        self.login_tokens += other.login_tokens;
        self.enrollments += other.enrollments;
    }
}
