//! Shared access policies, with which applications that use an Azure IoT Hub SDK authenticate.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A new policy. Omitted keys are generated.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewPolicy {
    /// `RegistryRead`, `RegistryReadWrite`, `ServiceConnect`, `DeviceConnect`. Required, except for the names of
    /// Azure's default policies: `iothubowner`, `service`, `device`, `registryRead`, `registryReadWrite`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rights: Vec<String>,
    /// 16 to 64 bytes in base64, such as the key of a hub that is being migrated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub primary_key: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secondary_key: Option<String>,
}

/// A shared access policy.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct PolicyView {
    pub name: String,
    pub rights: Vec<String>,
    /// The permissions that the rights grant.
    pub permissions: Vec<String>,
    pub created_at: String,
    pub created_by: String,
    /// When one of its keys last changed.
    pub updated_at: String,
    #[serde(flatten)]
    pub secrets: Option<PolicySecrets>,
}

/// Returned when the policy is created or a key is rotated, and by `…/keys`.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct PolicySecrets {
    pub primary_key: String,
    pub secondary_key: String,
    /// For applications that use an Azure service SDK; null if the hub has no host name.
    pub connection_string: Option<String>,
    pub secondary_connection_string: Option<String>,
    /// For applications that read the hub's event hub, which is named `telemetry`.
    pub event_hub_connection_string: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct PolicyList {
    pub items: Vec<PolicyView>,
}
