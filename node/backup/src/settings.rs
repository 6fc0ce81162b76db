//! What backups have to be told: the configuration fills these types, and knows their keys.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

/// The default of `backup.keep`.
pub const RETENTION_DEFAULT: Duration = Duration::from_secs(35 * 24 * 3600);

/// Text that is in no log.
#[derive(Clone, PartialEq, Eq)]
pub struct RedactedString(pub String);

impl fmt::Debug for RedactedString {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[hidden]")
    }
}

/// Where backups lie.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BlobStoreSettings {
    /// An absolute path, `file:///path`, or `s3://bucket/prefix`.
    pub location: String,
    /// For `s3://` only.
    pub s3: S3Settings,
}

/// How to reach a bucket. Credentials that are not here come from the environment, and from nowhere else.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct S3Settings {
    /// URL of the store. `None`: Amazon's of the region.
    pub endpoint: Option<String>,
    /// Default `us-east-1`, which stores without regions expect.
    pub region: Option<String>,
    /// Else `AWS_ACCESS_KEY_ID`.
    pub access_key_id: Option<String>,
    /// Else `AWS_SECRET_ACCESS_KEY`.
    pub secret_access_key: Option<RedactedString>,
    /// Else `AWS_SESSION_TOKEN`, if there is one.
    pub session_token: Option<RedactedString>,
    /// PEM file with the roots that the store's certificate is checked against. `None`: the system's.
    pub ca_file: Option<PathBuf>,
    /// Whether an endpoint on another machine may be `http://`.
    pub allow_http: bool,
    /// Whether the endpoint's name already contains the bucket's.
    pub virtual_hosted: bool,
}

/// How a node writes its part of the backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupWriterSettings {
    /// Between two writes of what is new. Default 10 s.
    pub interval: Duration,
    /// How far back every moment can be restored. Default 35 days.
    pub retention: Duration,
    /// Where objects wait for a depot that takes none.
    pub spool_dir: PathBuf,
    /// Bytes that may wait there; then the oldest go, and new bases are made. Default 1 GiB.
    pub spool_bytes_max: u64,
    /// Bytes a second of a base that is sent. Default 32 MiB.
    pub full_backup_bytes_per_second: u64,
    /// The backups that this node's state was restored from; see [`crate::lineage`].
    pub ancestors: Vec<String>,
    /// The check values of the root keys that this node has.
    pub root_keys: Vec<String>,
    /// Whether the backups of stopped clusters in the same store go unreported.
    pub ignore_other_clusters: bool,
}

impl BackupWriterSettings {
    pub fn new(spool_dir: PathBuf) -> Self {
        Self {
            interval: Duration::from_secs(10),
            retention: RETENTION_DEFAULT,
            spool_dir,
            spool_bytes_max: 1 << 30,
            full_backup_bytes_per_second: 32 << 20,
            ancestors: Vec::new(),
            root_keys: Vec::new(),
            ignore_other_clusters: false,
        }
    }
}
