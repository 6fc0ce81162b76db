//! The results with which each node has probed the KMS, the identity provider and the object stores.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::health::HealthIssue;

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct DependencyList {
    /// One result for each node and each dependency that the node is configured with.
    pub items: Vec<DependencyView>,
    /// Members without results: they are unreachable, are starting, or run an older version.
    pub unavailable: Vec<u64>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct DependencyView {
    pub node: u64,
    pub dependency: DependencyKind,
    pub state: DependencyState,
    /// What the probe has verified, or the problem.
    pub detail: String,
    /// Null before the first result.
    pub checked_at: Option<String>,
    /// The encryption that an object store confirmed for the probe's upload.
    pub server_side_encryption: Option<String>,
    /// Whether the store's directory is not the one that holds the cluster's data, for example because it is unmounted.
    #[serde(default)]
    pub marker_missing: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum DependencyKind {
    Kms,
    Oidc,
    Backup,
    Archive,
    Uploads,
    /// The node's own listeners for devices, while an `ingest` SLO exists.
    Listeners,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum DependencyState {
    Ok,
    /// It works, but an operator must act, for example before a token expires.
    Warning,
    /// There is no current result.
    Unknown,
    Failed,
}

#[derive(Clone, Debug, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct DependencyParams {
    /// Probe now, and wait for the results until shortly before the deadline. Default: return the latest results.
    pub probe: Option<bool>,
    /// Deadline in milliseconds, 100 to 60000.
    pub timeout_ms: Option<String>,
}

impl DependencyKind {
    pub fn name(self) -> &'static str {
        match self {
            Self::Kms => "kms",
            Self::Oidc => "oidc",
            Self::Backup => "backup",
            Self::Archive => "archive",
            Self::Uploads => "uploads",
            Self::Listeners => "listeners",
        }
    }

    pub fn title(self) -> &'static str {
        match self {
            Self::Kms => "the KMS",
            Self::Oidc => "the identity provider",
            Self::Backup => "the backup store",
            Self::Archive => "the archive store",
            Self::Uploads => "the store for uploads",
            Self::Listeners => "the device listeners",
        }
    }

    fn advice(self) -> String {
        match self {
            Self::Kms => "a node cannot restart without the KMS; check it, the token and [security.kms]".to_owned(),
            Self::Oidc => "sign-ins need it; check the provider, the client secret and [oidc]".to_owned(),
            Self::Listeners => "devices cannot send there; check the node's limits, certificate and log".to_owned(),
            _ => format!("check the store, its credentials and [{}]", self.name()),
        }
    }
}

impl DependencyState {
    pub fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Warning => "warning",
            Self::Unknown => "unknown",
            Self::Failed => "failed",
        }
    }
}

impl DependencyList {
    /// One issue for each dependency and state, with the detail of the first node.
    pub fn health_issues(&self) -> Vec<HealthIssue> {
        let mut groups = BTreeMap::new();
        for it in &self.items {
            let (_, nodes) = groups
                .entry((it.dependency, it.state, it.marker_missing))
                .or_insert((&it.detail, Vec::new()));
            nodes.push(it.node);
        }
        let mut issues = Vec::new();
        for ((kind, state, is_marker_missing), (detail, nodes)) in groups {
            let outcome = match state {
                DependencyState::Ok => continue,
                DependencyState::Warning => "has a warning",
                DependencyState::Unknown => "has no result",
                DependencyState::Failed => "failed",
            };
            // Backups and the archive catch up after an outage, and report by themselves if they fall behind.
            let catches_up = matches!(kind, DependencyKind::Backup | DependencyKind::Archive);
            issues.push(HealthIssue {
                serious: state == DependencyState::Failed && (is_marker_missing || !catches_up),
                what: format!(
                    "the probe of {} {outcome} on {}: {detail}",
                    kind.title(),
                    node_list(&nodes)
                ),
                advice: kind.advice(),
                since: None,
            });
        }
        issues.extend((!self.unavailable.is_empty()).then(|| HealthIssue {
            what: format!("there are no dependency probes from {}", node_list(&self.unavailable)),
            advice: "check the nodes, then run `holdfast cluster dependencies`".to_owned(),
            ..HealthIssue::default()
        }));
        issues
    }
}

fn node_list(nodes: &[u64]) -> String {
    let names: Vec<_> = nodes.iter().map(|node| format!("node {node}")).collect();
    names.join(", ")
}
