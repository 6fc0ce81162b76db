//! Finds the compiled profile of a name: a built-in one, or one that the tenant has stored in the catalog.

mod cache;
mod source;
pub mod views;
mod watch;

use std::sync::Arc;

use actors::id::TenantId;
use cluster::catalog::Definitions;
use node_profiles::Profile;

pub use source::ProfileSource;
pub use watch::ProfileWatch;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProfileLookupError {
    #[error("there is no profile {0:?}; `holdfast profile list` shows them")]
    Unknown(String),
    /// Another version has stored it.
    #[error("failed to read profile {name}: {reason}; replace it with `holdfast profile put FILE`")]
    Unreadable { name: String, reason: String },
}

pub type FoundProfile = Result<Arc<Profile>, ProfileLookupError>;

/// A stored profile is compiled only if it is not in the cache of this process.
pub fn find(definitions: &Definitions, tenant: TenantId, name: &str) -> FoundProfile {
    if let Some(profile) = node_profiles::built_in(name) {
        return Ok(profile.clone());
    }
    match definitions.find::<ProfileSource>(tenant, name) {
        Some(stored) => cache::SHARED.compiled(&stored),
        None => Err(ProfileLookupError::Unknown(name.to_owned())),
    }
}

#[cfg(test)]
mod tests;
