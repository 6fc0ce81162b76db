//! The caller's session, and sign-in links for the web console.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The authenticated caller and its permissions.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct SessionView {
    /// The caller's identity, as recorded in the audit log.
    pub who: String,
    /// Token name; empty for the token from the node configuration.
    pub name: String,
    pub role: Option<String>,
    pub permissions: Vec<String>,
    /// The tenant that the token is restricted to; null if it is valid for all tenants.
    pub tenant: Option<String>,
    /// For a token of all tenants: the tenant of requests that name none, unless that is `default`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub implicit_tenant: Option<String>,
    /// Version of the responding node.
    pub version: String,
    /// `console.cluster_name`, or else `cluster.id`.
    pub cluster: Option<String>,
    /// `console.tile_url` and `console.tile_attribution`.
    pub tile_url: Option<String>,
    pub tile_attribution: Option<String>,
    /// Session expiry time; null without a session.
    pub until: Option<String>,
}

/// A single-use link that signs in with the token that created it.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct SignInLink {
    pub url: String,
    /// Expiry time of the link.
    pub until: String,
}
