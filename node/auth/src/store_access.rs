//! The source of an object store's credentials, and the encryption that the store is asked to apply.

use std::fmt;
use std::path::PathBuf;
use std::sync::{Arc, PoisonError, RwLock};

/// Only `Static` works without a network request, so the others are never used unless they are configured.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CredentialSource {
    #[default]
    Static,
    /// STS `AssumeRoleWithWebIdentity`.
    WebIdentity,
    /// The instance metadata service, version 2.
    InstanceRole,
}

#[derive(Clone, Debug, Default)]
pub struct StoreAccess {
    pub source: CredentialSource,
    /// Defaults to `AWS_ROLE_ARN`.
    pub role_arn: Option<String>,
    /// Defaults to `AWS_WEB_IDENTITY_TOKEN_FILE`.
    pub token_file: Option<PathBuf>,
    /// The URL of STS or of the metadata service.
    pub endpoint: Option<String>,
    /// The value of `x-amz-server-side-encryption`.
    pub server_side_encryption: Option<String>,
    pub kms_key_id: Option<String>,
    pub reloaded: ReloadedAccessKey,
}

/// The id and the secret of the access key from the latest configuration reload. Clones share it.
#[derive(Clone, Default)]
pub struct ReloadedAccessKey(Arc<RwLock<Option<(String, String)>>>);

impl ReloadedAccessKey {
    pub fn get(&self) -> Option<(String, String)> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub fn set(&self, key: (String, String)) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = Some(key);
    }
}

impl fmt::Debug for ReloadedAccessKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[secret]")
    }
}
