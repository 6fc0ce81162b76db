//! The certificate of an edge, and what the edge may do on behalf of devices.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// An omitted field keeps its value.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct EdgeTrustBody {
    /// Replaces the host names and IP addresses in the edge's certificate; at most 16. Loopback is always included.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hosts: Option<Vec<String>>,
    /// Let the edge register new devices that present a certificate. Upstream cannot verify that they have its key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub provisions_certificates: Option<bool>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct EdgeTrustView {
    pub name: String,
    /// The root certificate in PEM that signs the certificates of this edge, on any hardware.
    pub ca: String,
    /// Provisioned devices are assigned to the first one.
    pub hosts: Vec<String>,
    pub provisions_certificates: bool,
    /// Whether the edge presents a certificate from another CA. Upstream neither renews nor replaces it.
    pub has_site_certificate: bool,
    /// Null until the edge has reported it, like `site_device_cas`.
    pub certificate_expires_at: Option<String>,
    /// The number of device CAs that are configured only on the edge.
    pub site_device_cas: Option<u64>,
}
