//! Cluster membership: joining and removing nodes, rebalancing replicas, and join tokens.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A node's request to join. Nodes send it themselves; see `cluster.join` in the configuration.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = NewNode)]
pub struct JoinNodeBody {
    /// UUID of the node's data directory, 32 hexadecimal digits. A repeated request with the same UUID gets the same
    /// node id.
    pub uuid: String,
    /// The node id to use, if the node requires a specific one.
    #[serde(default)]
    pub id: Option<u64>,
    pub zone: String,
    pub version: String,
    pub mqtt: String,
    pub http: String,
    pub peer: String,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct AdmittedView {
    pub id: u64,
    pub shards: u16,
    /// The peer addresses of all nodes.
    pub peers: Vec<PeerView>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct PeerView {
    pub id: u64,
    pub peer: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveBody {
    /// The node is permanently down; its replicas are rebuilt from the other nodes.
    #[serde(default)]
    pub dead: bool,
    /// Remove the node even if the other nodes must then delete telemetry to meet `retention.telemetry_bytes`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReplaceBody {
    /// The name or IP address of the new machine, which uses the same ports. By default, the address is unchanged.
    #[serde(default)]
    pub host: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ReplacingView {
    /// The id that the host gets when it starts with an empty disk.
    pub replaced_by: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct RemovingView {
    pub node: u64,
    /// `leaving`; the node is no longer listed once it has left.
    pub state: String,
    /// How the removal affects retention by size.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RebalanceBody {
    /// The new replication factor, 1 to 7. The number of nodes limits the actual replica count.
    #[serde(default)]
    pub replication: Option<u8>,
    /// Add replicas even if the nodes must then delete telemetry to meet `retention.telemetry_bytes`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct RebalancingView {
    /// Number of replicas to move.
    pub replicas: u32,
    /// The replication factor.
    pub replication: u8,
    /// How the new placement affects retention by size.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = TokenBody)]
pub struct JoinTokenBody {
    /// Lifetime of the token, 60 to 604800 seconds. Default: one hour.
    #[serde(default)]
    pub ttl_secs: Option<u64>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = TokenView)]
pub struct JoinTokenView {
    pub id: String,
    /// The secret, returned only when the token is created.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub created_at: Option<String>,
    pub expires_at: String,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = TokenList)]
pub struct JoinTokenList {
    pub items: Vec<JoinTokenView>,
}
