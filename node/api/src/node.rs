//! The configuration, reloads and logs of nodes.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::{IntoParams, ToSchema};

/// Every key with its effective value. Secrets are shown as `"[secret]"`.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ConfigView {
    pub file: String,
    /// `key`, `value` as TOML, `source`, `line`, `variable`, `reloadable`. A renamed key is also listed under its
    /// former name, with `alias_of`.
    #[schema(value_type = Vec<Object>)]
    pub settings: Vec<Value>,
}

/// The result of a configuration reload.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ReloadView {
    /// Changes that are now in effect.
    pub changed: Vec<ConfigChangeView>,
    /// Changes that take effect only after a restart.
    pub needs_restart: Vec<ConfigChangeView>,
}

/// The result of a reload of all nodes.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ClusterReloadView {
    /// Whether every listed node has reloaded its file.
    pub complete: bool,
    /// The node that received the request.
    pub answered_by: u64,
    pub nodes: Vec<NodeReloadView>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct NodeReloadView {
    pub node: u64,
    pub result: ReloadOutcome,
    /// Null if the node has reloaded its file.
    pub error: Option<String>,
    pub changed: Vec<ConfigChangeView>,
    pub needs_restart: Vec<ConfigChangeView>,
}

impl NodeReloadView {
    pub fn failed(node: u64, result: ReloadOutcome, error: String) -> Self {
        Self {
            node,
            result,
            error: Some(error),
            changed: Vec::new(),
            needs_restart: Vec::new(),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ReloadOutcome {
    Reloaded,
    /// The file is invalid, and nothing changed.
    Rejected,
    /// The node did not receive the request.
    Unreachable,
    /// The node did not respond in time, and may still reload its file.
    Unknown,
    /// The node runs an older version, which reloads only at its own address.
    Unsupported,
}

#[derive(Clone, Debug, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct ClusterReloadParams {
    /// Only the node with this id.
    pub node: Option<String>,
    /// Deadline in milliseconds, 100 to 60000.
    pub timeout_ms: Option<String>,
}

/// Maximum size of one diagnostic document of a node.
pub const DIAGNOSTIC_BYTES_MAX: usize = 8 << 20;

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = ChangeView)]
pub struct ConfigChangeView {
    pub key: String,
    pub from: String,
    pub to: String,
}

/// The active log filter.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct LogFilterView {
    pub filter: String,
    /// The configured filter (`log.filter`).
    pub configured: String,
    /// When the configured filter is restored. Null if it is active or the override does not expire.
    pub until: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LogFilterBody {
    /// A filter such as `info,cluster=debug`; 1 to 1024 bytes.
    pub filter: String,
    /// Duration of the override, such as `10m`, from 1 s to 1 d; the configured filter is then restored. Default: until
    /// DELETE or a restart.
    #[serde(rename = "for", skip_serializing_if = "Option::is_none")]
    pub lasts: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct LinesParams {
    /// Maximum number of bytes, 1 to 1048576; default 1048576.
    pub bytes: Option<String>,
    /// Deadline in milliseconds, 100 to 60000.
    pub timeout_ms: Option<String>,
}
