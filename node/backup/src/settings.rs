//! Backup settings. The configuration module maps its keys to these types.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

/// The default of `backup.retention`.
pub const RETENTION_DEFAULT: Duration = Duration::from_secs(35 * 24 * 3600);

/// A string that is redacted in logs.
#[derive(Clone, PartialEq, Eq)]
pub struct RedactedString(pub String);

impl fmt::Debug for RedactedString {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[hidden]")
    }
}

/// Location of the backup store and how to access it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BlobStoreSettings {
    /// An absolute path, `file:///path`, or `s3://bucket/prefix`.
    pub location: String,
    /// For `s3://` only.
    pub s3: S3Settings,
}

/// Connection settings for an S3 bucket. Credentials that are not set here are read from environment variables only.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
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
}

/// Settings of a node's backup writer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupWriterSettings {
    /// Interval between incremental backups. Default 10 s.
    pub interval: Duration,
    /// Retention period for point-in-time restore. Default 35 days.
    pub retention: Duration,
    /// Directory that buffers objects while uploads fail.
    pub spool_dir: PathBuf,
    /// Size limit of the spool. Beyond it, the oldest objects are dropped and new full backups are taken. Default 1
    /// GiB.
    pub spool_bytes_max: u64,
    /// Upload rate limit for full backups. Default 32 MiB per second.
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
