//! Tenants, with their quotas and usage.

use serde::{Deserialize, Deserializer, Serialize};
use utoipa::ToSchema;

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewTenant {
    /// 1 to 32 of the characters `a-z`, `0-9` and `-`, starting with a letter. Immutable.
    pub name: String,
    /// Host names that the tenant's devices connect to. At most 16; each must be unique across tenants.
    #[serde(default)]
    pub hosts: Vec<String>,
    /// ID scope for device self-registration: 1 to 64 letters, digits and `-`. Requires a host.
    #[serde(default)]
    pub id_scope: Option<String>,
    #[serde(default)]
    pub quota: QuotaPatch,
}

/// Cluster-wide quotas. Each is 1 to 1,000,000,000, or null for unlimited.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct QuotaPatch {
    /// Registered devices.
    #[serde(default, deserialize_with = "nullable", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u64>)]
    pub devices: Option<Option<u64>>,
    /// MQTT connections of the tenant's devices.
    #[serde(default, deserialize_with = "nullable", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u64>)]
    pub connections: Option<Option<u64>>,
    /// Device messages per second: MQTT publishes and HTTP telemetry messages.
    #[serde(default, deserialize_with = "nullable", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u64>)]
    pub messages_per_sec: Option<Option<u64>>,
}

impl QuotaPatch {
    /// Returns whether the patch changes no quota.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// Changes to a tenant. Omitted fields are unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TenantPatch {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hosts: Option<Vec<String>>,
    /// Null removes the ID scope.
    #[serde(default, deserialize_with = "nullable", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub id_scope: Option<Option<String>>,
    /// `false` disconnects the tenant's devices and rejects its devices and tokens.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub enabled: Option<bool>,
    /// Omitted quotas are unchanged.
    #[serde(default, skip_serializing_if = "QuotaPatch::is_empty")]
    pub quota: QuotaPatch,
}

impl TenantPatch {
    /// Returns whether the patch changes nothing.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct QuotaView {
    pub devices: Option<u64>,
    pub connections: Option<u64>,
    pub messages_per_sec: Option<u64>,
}

/// Current cluster-wide usage of a tenant.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct UseView {
    pub devices: u64,
    pub connections: u64,
    /// Averaged over about one second.
    pub messages_per_sec: f64,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct TenantView {
    pub name: String,
    /// Numeric id; never reused.
    pub id: u32,
    pub enabled: bool,
    pub hosts: Vec<String>,
    pub id_scope: Option<String>,
    pub quota: QuotaView,
    #[serde(rename = "use")]
    pub used: UseView,
    /// Quotas that are at least 80 % used.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// Use in `If-Match`, enclosed in quotes.
    pub etag: String,
    /// Null for the built-in tenant `default`.
    pub created_at: Option<String>,
    pub updated_at: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct TenantList {
    /// Sorted by name.
    pub items: Vec<TenantView>,
}

/// Distinguishes an explicit `null` from an omitted field.
fn nullable<'de, D: Deserializer<'de>, T: Deserialize<'de>>(from: D) -> Result<Option<Option<T>>, D::Error> {
    Option::deserialize(from).map(Some)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn patch_sends_null_to_remove_and_omits_unchanged_fields() {
        let patch = TenantPatch {
            id_scope: Some(None),
            quota: QuotaPatch {
                devices: Some(None),
                connections: Some(Some(5)),
                messages_per_sec: None,
            },
            ..TenantPatch::default()
        };
        let expected = json!({ "id_scope": null, "quota": { "devices": null, "connections": 5 } });
        assert_eq!(serde_json::to_value(patch).unwrap(), expected);
        assert_eq!(serde_json::to_value(TenantPatch::default()).unwrap(), json!({}));
    }
}
