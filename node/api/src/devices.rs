//! The device registry.

use actor_types::id::DeviceId;
use actor_types::registration::RegistrationStatus;
use serde::{Deserialize, Deserializer, Serialize};
use utoipa::{IntoParams, ToSchema};

/// The writable fields of a device.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = DeviceBody)]
pub struct DeviceUpdateBody {
    /// Defaults to `enabled` in a PUT; unchanged if omitted from a PATCH.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<DeviceStatus>)]
    pub status: Option<RegistrationStatus>,
    /// The gateway device that may act for this device. Null, or omitting it from a PUT, means none.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub gateway: Option<Option<DeviceId>>,
    /// The name of the profile that maps the device's own topics. Null removes it. If it is omitted, also from a PUT,
    /// it is unchanged. A change ends the device's connection.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub profile: Option<Option<String>>,
    /// Replaces the device's credentials, and requires the permission `credentials:manage`. It is never returned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub password: Option<crate::credentials::DevicePassword>,
    /// The MQTT user name that identifies the device if its client id does not. It is unique in the tenant. Null removes
    /// the login, also a token. If all login fields are omitted, also from a PUT, the login is unchanged.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub login: Option<Option<String>>,
    /// Instead of `login`: a secret user name that needs no password. It requires the permission `credentials:manage`,
    /// and is never returned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub login_token: Option<LoginToken>,
    /// Instead of `login_token`: the bytes that a backup has for it, with which `holdfast backup restore` registers a
    /// deleted device again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub login_token_hash: Option<Vec<u8>>,
}

/// A secret user name. Neither its `Debug` output nor a parse error contains it.
#[derive(Clone, PartialEq, Eq, Serialize)]
pub struct LoginToken(pub String);

impl<'de> Deserialize<'de> for LoginToken {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer);
        text.map(Self)
            .map_err(|_| serde::de::Error::custom("a login token must be a JSON string"))
    }
}

impl std::fmt::Debug for LoginToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("LoginToken(***)")
    }
}

/// Distinguishes null, which clears the field, from an omitted field, which leaves it unchanged.
fn present<'de, D: Deserializer<'de>, T: Deserialize<'de>>(deserializer: D) -> Result<Option<Option<T>>, D::Error> {
    Option::<T>::deserialize(deserializer).map(Some)
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum DeviceStatus {
    Enabled,
    Disabled,
}

/// A registered device.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Device)]
pub struct DeviceResource {
    pub id: String,
    #[schema(value_type = DeviceStatus)]
    pub status: RegistrationStatus,
    /// Version of the registration; send it quoted in `If-Match`. Device activity does not change it.
    pub etag: String,
    /// Number of events that the device has ever had.
    pub version: u64,
    pub shard: u16,
    /// RFC 3339 with milliseconds in UTC, like all timestamps in this API.
    pub created_at: String,
    pub updated_at: String,
    /// Whether the device was registered automatically by its first connection.
    pub automatic: bool,
    /// The gateway device that may act for this device, or null.
    pub gateway: Option<String>,
    /// The profile that maps the device's own topics, or null.
    pub profile: Option<String>,
    /// The MQTT user name that identifies the device, or null. A token is not shown.
    pub login: Option<String>,
    /// `name`, `token`, or null if the device has no login.
    pub login_type: Option<String>,
    /// How the device authenticates: `none`, `keys`, `thumbprints`, `authority`, `issued` or `revoked`.
    pub credentials: String,
    /// The enrollment group through which the device registered itself; null if it was registered otherwise.
    pub enrollment: Option<String>,
    pub connection: ConnectionState,
    pub telemetry: TelemetryState,
    pub twin_version: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ConnectionState {
    /// `connected` or `disconnected`.
    pub state: String,
    /// The node that holds, or last held, the connection.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<u64>,
    /// When `state` last changed; absent for a device that never connected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub protocol: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub generation: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_alive_secs: Option<u16>,
    /// The gateway device through which the device is connected; absent for a direct connection.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub via: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct TelemetryState {
    /// Seq of the oldest retained row.
    pub first_seq: u64,
    /// Seq of the newest row; 0 before the first.
    pub last_seq: u64,
    pub last_at: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct DeleteParams {
    /// If true, also erase the device's data from feeds, the archive, the audit log and all restores. The response is
    /// sent once the erasure is recorded. Idempotent.
    #[serde(default)]
    pub erase: bool,
    /// Deadline in milliseconds, 100 to 60000.
    pub timeout_ms: Option<String>,
}
