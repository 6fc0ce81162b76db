//! Parses the identity and credentials that a client presents. The device actor verifies the credentials.
//!
//! This module performs no I/O. It is the only place that determines a device client's tenant.

mod auth_failure;
mod authenticator;
pub mod azure;
mod certificate_scope;
pub mod dialect;
mod hub;
mod login;
pub mod policy;
pub mod sas;
pub mod tenant;

pub use auth_failure::{has_expired, AuthFailure};
pub use authenticator::{Authenticator, Certificate, ClaimedIdentity, ConnectClaim, IdentityRejection, SecurityMode};
pub use certificate_scope::CertificateScope;
pub use hub::{EdgeTenant, HubHosts};
pub use tenant::RequestedHosts;

/// The MQTT dialect of a connection, determined by its CONNECT.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Dialect {
    #[default]
    Native,
    Azure,
}
