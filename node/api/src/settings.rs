//! Settings of the cluster and its tenants. Values are TOML text as in `node.toml`, such as `"30d"` with its quotes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct SettingList {
    /// Null for the settings of the cluster.
    pub tenant: Option<String>,
    /// Increases with every change; 0 before the first. The cluster and each tenant count separately.
    pub version: u64,
    /// Sorted by key.
    pub items: Vec<SharedSettingView>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct SharedSettingView {
    /// The current name, also if the request used a former one.
    pub key: String,
    pub scope: SettingScope,
    /// Null if the key is not set and has no default.
    pub value: Option<String>,
    pub default: Option<String>,
    pub source: SettingSource,
    /// For a tenant: the other stamp whose longer value applies instead of that of `source`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stamp: Option<String>,
    /// Whether a change takes effect without a restart.
    pub reloadable: bool,
    /// What the file and variables of each node say, including nodes that are down. Empty for a tenant.
    pub nodes: Vec<NodeSettingView>,
}

/// Who can have a value of their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum SettingScope {
    Cluster,
    /// A tenant's value overrides that of the cluster.
    Tenant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum SettingSource {
    Default,
    /// The files and variables of the nodes.
    Files,
    /// Set for the cluster.
    Cluster,
    /// Set for the tenant.
    Tenant,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct NodeSettingView {
    pub node: u64,
    /// Null if neither the file nor a variable sets the key.
    pub file_value: Option<String>,
    /// Whether the node's file asks for another value than the one that applies.
    pub differs: bool,
    /// Whether the node uses a previous value until it restarts.
    pub needs_restart: bool,
}

/// Changes several keys atomically.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SettingsPatch {
    /// New values by key. The quotes of a string are optional. Null resets a key, so that it follows the files again,
    /// or for a tenant the cluster.
    pub values: BTreeMap<String, Option<String>>,
    /// Also resets every key that is set and is not in `values`.
    pub prune: bool,
    /// Validates and reports the change without making it.
    pub dry_run: bool,
    /// Confirms a change that deletes data.
    pub confirm: bool,
    /// Fails with 412 unless the settings have this version.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub if_version: Option<u64>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct SettingsPatchResult {
    /// False for a dry run, and if there was nothing to change.
    pub applied: bool,
    /// The version after the request.
    pub version: u64,
    /// Omits keys that are already set to the requested value.
    pub changes: Vec<SettingChangeView>,
    /// If there are any, the change needs `confirm`.
    pub deletions: Vec<SettingDeletion>,
    /// Changed keys that take effect on each node when it restarts.
    pub needs_restart: Vec<String>,
    /// Why a shorter retention does not apply to some tenants.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SettingChangeView {
    pub key: String,
    /// The value that applied before.
    pub from: Option<String>,
    /// The value that applies afterwards. Equal to `from` if only the source changes.
    pub to: Option<String>,
    pub reset: bool,
}

/// The stored data that a shorter retention deletes.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct SettingDeletion {
    pub key: String,
    /// Stored items beyond the new limit or, if there are none, those that exceed it within an hour. Null if they
    /// could not be counted.
    pub count: Option<u64>,
    /// What is counted, such as `telemetry messages`.
    pub unit: String,
    /// A sentence for display, which also says if the count is incomplete.
    pub detail: String,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct SettingsHistory {
    /// Newest first. Older changes remain in the audit log.
    pub items: Vec<SettingsRevisionView>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct SettingsRevisionView {
    pub version: u64,
    pub at: String,
    /// The token that made the change.
    pub by: String,
    pub changes: Vec<SettingChangeView>,
}

#[derive(Clone, Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct SettingsHistoryParams {
    /// Only the changes of this key.
    pub key: Option<String>,
    /// Deadline in milliseconds.
    pub timeout_ms: Option<String>,
}
