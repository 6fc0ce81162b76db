//! The security settings of each node, and the encryption of its data.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ClusterSecurityView {
    pub nodes: Vec<NodeSecurityView>,
    /// Members that are unreachable, starting or quarantined.
    pub unavailable: Vec<u64>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct NodeSecurityView {
    pub node: u64,
    pub storage: StorageEncryptionView,
    pub settings: SecuritySettingsView,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct StorageEncryptionView {
    /// Whether new data is encrypted.
    pub enabled: bool,
    /// Whether all data is encrypted.
    pub complete: bool,
    pub data_keys: u32,
    pub data_key_created_at: Option<String>,
    /// Check value of the root key that wraps the data keys.
    pub root_key: Option<String>,
    /// When this node began to use that root key.
    pub root_key_since: Option<String>,
    /// The earliest use of that root key that the cluster has recorded. A restore keeps it.
    pub root_key_recorded_since: Option<String>,
    /// Whether that was the first use. If not, the key may be older.
    #[serde(default)]
    pub root_key_first_use_known: bool,
    /// `running`, `completed` or `failed`; null if none has run since the node started.
    pub reencryption: Option<String>,
    /// The current activity, or the error.
    pub reencryption_detail: Option<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct SecuritySettingsView {
    pub cluster_id: String,
    /// The commit that the node was built from, if it is known.
    pub commit: Option<String>,
    pub production: bool,
    /// Client listeners with TLS.
    pub tls_listeners: Vec<String>,
    /// Client listeners without TLS that other hosts can reach.
    pub remote_plaintext_listeners: Vec<String>,
    /// Whether other nodes must use TLS.
    pub peer_tls: bool,
    pub certificates: Vec<NodeCertificateView>,
    /// The check values of the node's root keys. The first one wraps new keys.
    #[serde(default)]
    pub root_keys: Vec<String>,
    /// The provider, if a KMS wraps all root keys.
    pub kms: Option<String>,
    /// Whether new backup data is encrypted; null without backups.
    pub backup_encryption: Option<bool>,
    pub backup_location: Option<String>,
    /// The archive and the upload location, if they are configured.
    pub object_stores: Vec<StoreEncryptionView>,
    pub oidc_issuer: Option<String>,
    /// Whether the configuration contains a token, which never expires.
    pub operator_token: bool,
    pub audit_retention_secs: u64,
    pub telemetry_retention_secs: u64,
    /// The limit of retention by size; null if there is none.
    pub telemetry_retention_bytes: Option<u64>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct NodeCertificateView {
    /// The configuration key that names the file.
    pub key: String,
    pub sha256: String,
    pub expires_at: String,
    pub valid_from: Option<String>,
    /// The earliest expiry among the certificate's issuers that the node has.
    pub issuers_expire_at: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct StoreEncryptionView {
    /// `archive` or `uploads`.
    pub name: String,
    pub server_side_encryption: Option<String>,
}

/// The objects with this cluster's data in the backup store, including those from before a restore.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct BackupEncryptionView {
    pub objects: u64,
    /// Objects that were not read in time. The next request to the same node continues with them.
    pub unchecked: u64,
    pub unencrypted: u64,
    /// The name of the newest unencrypted object.
    pub newest_unencrypted: Option<String>,
}
