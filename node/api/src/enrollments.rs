//! Enrollment groups, and the devices that registered themselves through them.

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::{IntoParams, ToSchema};

/// The writable fields of an enrollment group.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = GroupBody)]
pub struct EnrollmentGroupBody {
    /// 16 to 64 bytes in base64; generated if omitted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub primary_key: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secondary_key: Option<String>,
    /// Alternative to keys: one or two root or intermediate CA certificates in PEM format. Devices with a certificate
    /// issued by one of them may register.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub authorities: Vec<String>,
    /// Whether devices may register through this group. Default: `true`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub enabled: Option<bool>,
    /// Whether new devices are disabled until an operator enables them. Default: `false`.
    #[serde(default)]
    pub quarantine: bool,
    /// What happens when a device registers again: `keep` (the default), `reset` or `never`.
    #[serde(default)]
    #[schema(value_type = Option<String>)]
    pub reprovision: ReprovisionMode,
    /// Initial desired properties of a device.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    pub desired: Option<Box<RawValue>>,
    /// Initial tags of a device.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    pub tags: Option<Box<RawValue>>,
    /// Assigns devices to other tenants. Needs the permission `tenants:write`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allocation: Option<AllocationSpec>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AllocationSpec {
    /// `static`, `hashed` or `geolatency`.
    pub policy: String,
    /// 1 to 16 tenants that are active or standby on this stamp.
    pub targets: Vec<AllocationTarget>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AllocationTarget {
    pub tenant: String,
    /// 1 to 1000, default 1.
    pub weight: Option<u32>,
}

/// What happens when a device registers again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ReprovisionMode {
    /// Returns the device's assignment and keeps its twin.
    #[default]
    Keep,
    /// Treats the device as new and resets its twin.
    Reset,
    /// Leaves the device unchanged.
    Never,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Group)]
pub struct EnrollmentGroupView {
    pub id: String,
    /// Only for groups that use keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub primary_key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secondary_key: Option<String>,
    /// CA certificates in PEM format; only for groups that use certificates.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub authorities: Vec<String>,
    pub enabled: bool,
    /// Whether new devices are disabled until an operator enables them.
    pub quarantine: bool,
    pub reprovision: String,
    #[schema(value_type = Object)]
    pub desired: Box<RawValue>,
    #[schema(value_type = Object)]
    pub tags: Box<RawValue>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allocation: Option<AllocationSpec>,
    /// Version of the group; send it quoted in `If-Match`.
    pub etag: String,
    pub created_at: String,
    pub updated_at: String,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct EnrollmentGroupList {
    /// Ordered by id, including secrets.
    pub items: Vec<EnrollmentGroupView>,
}

/// A device that registered itself.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct RegistrationRecord {
    pub device: String,
    /// `disabled` if the device is quarantined or an operator has disabled it.
    pub status: String,
    pub first_at: String,
    /// Time of the latest registration request.
    pub last_at: String,
    /// Number of registration requests.
    pub times: u64,
    /// The device's current credential type.
    pub credentials: String,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct RegistrationList {
    /// Ordered by device id.
    pub items: Vec<RegistrationRecord>,
    /// The `cursor` for the next page; null on the last page.
    pub next: Option<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct RegistrationParams {
    /// 1 to 1000, default 100.
    pub limit: Option<String>,
    /// The `next` value of the previous page.
    pub cursor: Option<String>,
    /// Deadline in milliseconds, 100 to 60000.
    pub timeout_ms: Option<String>,
}

impl EnrollmentGroupView {
    #[must_use]
    pub fn without_keys(self) -> Self {
        Self {
            primary_key: None,
            secondary_key: None,
            ..self
        }
    }
}

/// Fields without a description are those of a group. The keys are the device's own, and are not derived.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct IndividualEnrollmentBody {
    /// Default: the registration id in lowercase.
    pub device_id: Option<String>,
    pub primary_key: Option<String>,
    pub secondary_key: Option<String>,
    /// One or two certificates of the device in PEM, instead of keys.
    pub certificates: Vec<String>,
    pub enabled: Option<bool>,
    pub quarantine: bool,
    #[schema(value_type = Option<String>)]
    pub reprovision: ReprovisionMode,
    #[schema(value_type = Option<Object>)]
    pub desired: Option<Box<RawValue>>,
    #[schema(value_type = Option<Object>)]
    pub tags: Option<Box<RawValue>>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct IndividualEnrollmentView {
    #[serde(flatten)]
    pub enrollment: EnrollmentGroupView,
    pub device_id: String,
    pub certificates: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct IndividualEnrollmentList {
    pub items: Vec<IndividualEnrollmentView>,
    /// The `cursor` for the next page; null on the last page.
    pub next: Option<String>,
}
