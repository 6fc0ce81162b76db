//! The location of an object store and the credentials to access it.

use std::fmt;
use std::path::PathBuf;

/// A string that is redacted in logs.
#[derive(Clone, PartialEq, Eq)]
pub struct RedactedString(pub String);

impl fmt::Debug for RedactedString {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[hidden]")
    }
}

/// Location of the object store and how to access it.
#[derive(Clone, Debug, Default)]
pub struct BlobStoreSettings {
    /// An absolute path, `file:///path`, or `s3://bucket/prefix`.
    pub location: String,
    /// For `s3://` only.
    pub s3: S3Settings,
}

/// Connection settings for an S3 bucket. An access key that is not set here is read from environment variables only.
#[derive(Clone, Debug, Default)]
pub struct S3Settings {
    /// URL of the object store. `None` selects the AWS endpoint of the region.
    pub endpoint: Option<String>,
    /// Defaults to `us-east-1`, which object stores without regions expect.
    pub region: Option<String>,
    /// Defaults to `AWS_ACCESS_KEY_ID`.
    pub access_key_id: Option<String>,
    /// Defaults to `AWS_SECRET_ACCESS_KEY`.
    pub secret_access_key: Option<RedactedString>,
    /// Defaults to `AWS_SESSION_TOKEN`, if set.
    pub session_token: Option<RedactedString>,
    /// PEM file with the CA certificates that verify the store's certificate. `None` uses the system's.
    pub ca_file: Option<PathBuf>,
    /// Whether a remote endpoint may use `http://`.
    pub allow_http: bool,
    /// Whether the endpoint's host name already contains the bucket name.
    pub virtual_hosted: bool,
    pub access: node_auth::store_access::StoreAccess,
}
