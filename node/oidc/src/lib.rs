//! Single sign-on with OpenID Connect: the authorization code flow with PKCE, and the device flow
//! (`docs/internals/adr/0100`). This crate establishes who a person is and which role applies. `node/http` then issues
//! an API token.

mod client;
mod device_flow;
mod id_token;
mod person;
mod probe;
mod provider;
mod signature;

pub use device_flow::{DeviceAuthorization, DeviceFlowState};
pub use person::Person;
pub use provider::{AuthorizationState, OidcProvider};

/// No message contains a token or a secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OidcError {
    #[error("the identity provider is unavailable: {0}")]
    Unavailable(String),
    #[error("the identity provider rejected the sign-in: {0}")]
    Rejected(String),
    /// The client's id, secret or type is wrong, so all its sign-ins fail.
    #[error("the identity provider rejected the client: {0}")]
    InvalidClient(String),
    #[error("the ID token is invalid: {0}")]
    InvalidToken(String),
    /// The person has not completed the device flow yet.
    #[error("the sign-in is not complete yet")]
    Pending { slow_down: bool },
}
