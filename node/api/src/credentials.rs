//! Credentials of a device: symmetric keys, a password, certificate thumbprints or CA-signed certificates.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Credentials of a device, by kind.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(tag = "type", rename_all = "lowercase", deny_unknown_fields)]
pub enum CredentialsBody {
    /// No credentials. In production mode, such a device is rejected.
    None {},
    /// Symmetric keys, each 16 to 64 bytes in base64. A key omitted from a PUT is generated.
    Keys {
        #[serde(default)]
        primary_key: Option<String>,
        #[serde(default)]
        secondary_key: Option<String>,
    },
    /// SHA-1 or SHA-256 of a certificate's DER encoding, in hexadecimal.
    Thumbprints {
        #[serde(default)]
        primary_thumbprint: Option<String>,
        #[serde(default)]
        secondary_thumbprint: Option<String>,
    },
    /// A certificate for the device's id, issued by a CA that the nodes trust for devices.
    Authority {},
    /// Certificates from the tenant's CA, the oldest first. An empty list revokes them.
    Issued { certificates: Vec<IssuedCertificateView> },
    /// A password. A PUT has one of the two fields, and a response has neither.
    Password {
        #[serde(default, skip_serializing_if = "Option::is_none")]
        #[schema(value_type = Option<String>)]
        password: Option<DevicePassword>,
        /// As an export contains it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        password_hash: Option<String>,
    },
}

pub const PASSWORD_BYTES_MAX: usize = 1024;

/// The password of a device. Neither its `Debug` output nor a parse error contains it.
#[derive(Clone, PartialEq, Eq, Serialize)]
pub struct DevicePassword(pub String);

impl DevicePassword {
    /// # Errors
    /// Why no device could log in with it, as the rest of a sentence about the password.
    pub fn check(&self) -> Result<(), String> {
        match self.0.len() {
            0 => Err("is empty".to_owned()),
            bytes if bytes > PASSWORD_BYTES_MAX => Err(format!("has more than {PASSWORD_BYTES_MAX} bytes")),
            _ if self.0.contains(['\n', '\r', '\0']) => Err("contains a line break or a zero byte".to_owned()),
            _ => Ok(()),
        }
    }
}

impl<'de> Deserialize<'de> for DevicePassword {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer);
        text.map(Self)
            .map_err(|_| serde::de::Error::custom("a password must be a JSON string"))
    }
}

impl std::fmt::Debug for DevicePassword {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Password(***)")
    }
}

/// The keys in a [`CredentialsBody`] response. Unlike that type, it accepts the kinds and fields of newer nodes.
#[derive(Clone, Debug, Deserialize)]
pub struct DeviceKeysView {
    /// In base64; `None` unless the device authenticates with keys.
    pub primary_key: Option<String>,
    pub secondary_key: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RotateBody {
    /// The key to replace. The other key stays valid.
    #[serde(rename = "key")]
    pub which: RotatedKey,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[schema(as = Which)]
pub enum RotatedKey {
    Primary,
    Secondary,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct IssuedCertificateView {
    /// SHA-256, in hexadecimal.
    pub thumbprint: String,
    pub expires_at: String,
}
