//! The identity that a client claims, and the proof that it brings; the device's actor checks the proof.
//!
//! Pure: texts in, names and proofs out. The tenant comes from here and from nowhere else.

mod auth_failure;
mod authenticator;
pub mod azure;
pub mod dialect;
mod hub;
pub mod policy;
pub mod sas;
pub mod tenant;

pub use auth_failure::{has_expired, AuthFailure};
pub use authenticator::{Authenticator, Certificate, ClaimedIdentity, ConnectClaim, IdentityRejection, SecurityMode};
pub use hub::HubHosts;
pub use tenant::RequestedHosts;

/// The dialect a connection speaks; fixed by its CONNECT.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Dialect {
    #[default]
    Native,
    Azure,
}
