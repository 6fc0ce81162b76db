//! The part of the [`crate::protocol`] that concerns the trust between an edge and its devices
//! (`docs/internals/adr/0144`).
//!
//! An upstream that does not support these requests responds with [`crate::protocol::EdgeError::Invalid`].

use actors::id::DeviceId;
use actors::time::Timestamp;
use node_auth::provisioning::forwarding::{ForwardedClient, ForwardedRegistration};
use serde::{Deserialize, Serialize};

use crate::protocol::Enrollment;

/// Each variant names the `T` of its response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TrustRequest {
    /// [`CertifiedEnrollment`]. Like [`crate::protocol::EdgeRequest::Enroll`]; the token also approves the hosts.
    Enroll {
        token: [u8; 32],
        hosts: Vec<String>,
        public_key: Vec<u8>,
    },
    /// `Option<TrustSettings>`; `None` if they have this digest.
    Settings { digest: u64 },
    /// `Vec<u8>`: a server certificate in DER for this `SubjectPublicKeyInfo` and the approved hosts.
    Certify { public_key: Vec<u8> },
    /// `Result<(DeviceAssignment, DeviceAccess), RegistrationError>`.
    Register(Box<ForwardedRegistration>),
    /// `Result<EstResponse, EstFailure>`.
    Est(Box<EstRequest>),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertifiedEnrollment {
    pub enrollment: Enrollment,
    pub settings: TrustSettings,
    /// In DER.
    pub certificate: Vec<u8>,
    /// Whether the previous machine presented a certificate that [`TrustSettings::root`] has not signed.
    pub changes_root: bool,
}

/// What decides whether a device may connect, besides its own status and credentials.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrustSettings {
    /// As in [`Enrollment`].
    pub is_production: bool,
    pub device_ca: Option<String>,
    /// The certificate of the edge's CA, in DER.
    pub root: Vec<u8>,
    /// The approved names and addresses of the edge.
    pub hosts: Vec<String>,
}

/// Part of the edge's status report, as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TrustReport {
    /// Of the certificate that the edge presents, like `expires_at`. Empty without TLS.
    pub issuer: String,
    pub expires_at: Option<Timestamp>,
    /// The device CAs that only the edge's configuration has.
    pub site_device_cas: u64,
}

/// The credentials that a mirror must have before its device learns of them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceAccess {
    pub device: DeviceId,
    /// See [`cluster::api::ScopeEntry::access`].
    pub digest: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EstRequest {
    /// The tenant in the path.
    pub tenant: Option<String>,
    /// `None` for `cacerts`.
    pub enrollment: Option<EstEnrollment>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EstEnrollment {
    pub client: ForwardedClient,
    /// The certificate request as sent.
    pub body: Vec<u8>,
    pub is_renewal: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EstResponse {
    /// In DER.
    pub certificates: Vec<Vec<u8>>,
    /// Set if a certificate was issued.
    pub access: Option<DeviceAccess>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EstFailure {
    NoCa,
    Unauthenticated,
    Forbidden(String),
    /// With the seconds to wait.
    RateLimited(u64),
    Unavailable(String),
}
