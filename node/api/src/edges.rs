//! Edge nodes: their enrollment, status, conflicts and modules.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use crate::edge_settings::{EdgeSettingsView, ModuleLogRequest};
use crate::unevaluated::UnevaluatedView;

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateEdgeBody {
    /// 1 to 64 letters, digits and -._; it is also the id of the device that represents the edge.
    pub name: String,
    /// Issue a token although the edge is enrolled. Its key stays valid until the token is used.
    #[serde(default)]
    pub replace: bool,
    /// Let its devices also connect upstream. Default: false, or the setting of the existing edge.
    #[serde(default)]
    pub allow_direct: Option<bool>,
    /// Lifetime of the token, 1 to 7776000 seconds. Default 604800 (7 days).
    #[serde(default)]
    pub ttl_secs: Option<u64>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct EdgeTokenView {
    pub name: String,
    /// For `holdfast edge init`; valid once.
    pub token: String,
    pub expires_at: String,
    /// Whether the edge's current machine has a certificate from a CA on site, which new hardware does not get.
    #[serde(default)]
    pub has_site_certificate: bool,
}

#[derive(Clone, Debug, Default, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub struct EdgeStatusParams {
    /// Make the edge and upstream exchange the status now, instead of within 30 s. A later response shows the result.
    pub refresh: Option<bool>,
}

/// Upstream, the figures are those of the last contact.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct EdgeView {
    pub name: String,
    /// `pending` (not enrolled), `connected`, `disconnected` or `revoked`. The edge itself reports `denied` instead of
    /// `revoked`, with the reason among its problems.
    pub state: String,
    pub connected: bool,
    /// Whether it had applied all upstream changes as of its last contact.
    pub synchronized: bool,
    pub last_contact: Option<String>,
    /// Null on the edge.
    pub allow_direct: Option<bool>,
    pub version: Option<String>,
    /// Null until the edge has connected or has been given settings.
    #[serde(default)]
    pub settings: Option<EdgeSettingsView>,
    /// Devices that the edge has.
    pub devices: u64,
    /// Null until the edge has connected.
    pub backlog: Option<EdgeBacklogView>,
    /// Messages that upstream has confirmed, including rejected and resent ones.
    pub uploaded: u64,
    /// Low-priority messages, QoS 0 messages and wills that were dropped because the buffer or the disk was full.
    pub dropped: u64,
    /// Buffered messages and state changes that were lost to damage on the edge's disk.
    #[serde(default)]
    pub damaged: u64,
    /// An upper bound of the confirmed records that upstream has lost in a restore or failover, and that the edge no
    /// longer had.
    #[serde(default)]
    pub lost_in_restore: u64,
    /// Records that upstream did not accept when they were first uploaded. They were parked or discarded.
    pub rejected: u64,
    /// Refused records that the edge keeps, and offers again when their device changes.
    #[serde(default)]
    pub parked: u64,
    /// The ten devices with the most parked records.
    #[serde(default)]
    pub parked_devices: Vec<EdgeParkedView>,
    /// Records that were invalid, or that an operator has discarded.
    #[serde(default)]
    pub discarded: u64,
    /// Records that were not stored, because an erasure selects them.
    #[serde(default)]
    pub erased: u64,
    pub modules: Vec<EdgeModuleView>,
    pub problems: Vec<String>,
    /// The rules that have a fault on this edge.
    #[serde(default)]
    pub rules: Vec<EdgeRuleView>,
    /// The number of conflicts. Only upstream, in the response for one edge.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conflicts: Option<u64>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct EdgeParkedView {
    pub device: String,
    pub records: u64,
    /// Completes the sentence "The device …".
    pub reason: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReplayEdgeBody {
    /// Default: all devices.
    #[serde(default)]
    pub device: Option<String>,
    /// Delete the records that upstream still refuses.
    #[serde(default)]
    pub discard: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct EdgeReplayView {
    pub name: String,
    /// The records that were parked before the request.
    pub offered: u64,
    /// The records that are still parked.
    pub parked: u64,
    /// False if the edge is still working on it after 8 s. It continues.
    pub finished: bool,
}

/// What has gone wrong with a rule on an edge. A count that keeps growing may be up to 15 minutes old.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct EdgeRuleView {
    pub name: String,
    /// Since the edge has started, or the rule was edited.
    pub unevaluated: Vec<UnevaluatedView>,
    /// Whether the evaluation has failed, so that the edge no longer runs the rule.
    pub disabled: bool,
    /// Notifications and method calls that have failed, and that the edge retries.
    pub retrying_notifications: u64,
    /// Notifications and method calls that the edge has given up on.
    pub failed_notifications: u64,
    /// Why one of either kind failed.
    pub error: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct EdgeBacklogView {
    /// Messages and state changes that upstream has not confirmed.
    pub messages: u64,
    pub bytes: u64,
    /// `edge.buffer_bytes`, or less if the disk is too small for that.
    pub limit_bytes: u64,
    /// `edge.buffer_bytes`.
    #[serde(default)]
    pub configured_limit_bytes: u64,
    pub oldest_unsent_at: Option<String>,
    /// `messages` for `state`, `high`, `normal` and `low`.
    pub by_priority: BTreeMap<String, u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EdgeModuleStatus {
    /// `pending`, `starting`, `running`, `backoff`, `rolled-back`, `rejected` or `unknown`.
    pub state: String,
    /// The artifact that runs.
    pub sha256: Option<String>,
    pub restarts: u64,
    /// Only in the agent's report: the number in `desired.module_attempts` to which the state belongs, or 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempt: Option<u64>,
    pub error: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct EdgeModuleView {
    pub name: String,
    pub healthy: bool,
    #[serde(flatten)]
    pub status: EdgeModuleStatus,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct EdgeList {
    /// Whether this node is an edge. It is then the only item.
    pub is_edge: bool,
    pub items: Vec<EdgeView>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct EdgeRevocationView {
    pub name: String,
    /// The devices whose symmetric keys the edge may have.
    pub keys_to_rotate: Vec<String>,
}

/// A value that a rule wrote on the edge, and that upstream did not apply; or a reported property from the edge's
/// backlog that replaced a value that may be newer.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct EdgeConflictView {
    pub device: String,
    /// Such as `desired.valve`.
    pub path: String,
    /// When it was written on the edge.
    pub at: String,
    pub edge_value: Value,
    /// The value that was kept; for a reported property, the one that was replaced.
    pub upstream_value: Value,
    pub reason: String,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct EdgeConflictList {
    pub total: u64,
    /// The newest 1,000, newest first.
    pub items: Vec<EdgeConflictView>,
}

/// The agent's report, which becomes the reported properties of the edge.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ModuleReportBody {
    /// The specification of each healthy module. It completes the job that wrote it.
    pub modules: BTreeMap<String, Value>,
    /// The specifications that were rejected or did not become healthy. Each fails the job that wrote it.
    pub failed_modules: BTreeMap<String, Value>,
    /// For each of those, the last specification that was healthy, if there is one.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub last_healthy_modules: BTreeMap<String, Value>,
    pub module_status: BTreeMap<String, EdgeModuleStatus>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct DesiredModulesView {
    /// `desired.modules` of the edge.
    #[serde(default)]
    pub modules: BTreeMap<String, Value>,
    /// `desired.module_attempts`. A new number starts a module again that has failed.
    #[serde(default)]
    pub attempts: BTreeMap<String, u64>,
    #[serde(default)]
    pub log_requests: Vec<ModuleLogRequest>,
}
