//! Fault leases of the responding node. The `cluster` crate defines and validates the faults, so they are untyped here.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

/// Active and past fault leases of the responding node.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct LeasesView {
    /// Whether this node allows fault injection (`chaos.allow_drills`).
    pub allowed: bool,
    pub node: Option<u64>,
    /// Active leases.
    #[schema(value_type = Vec<LeaseListItem>)]
    pub leases: Vec<Value>,
    /// The last 64 ended leases, oldest first. They also have `reason` (`healed` or `expired`) and `ended_ms_ago`.
    #[schema(value_type = Vec<Object>)]
    pub past: Vec<Value>,
}

/// An active lease in a list.
// Mirrors `cluster::faults::LeaseView`; used only for the OpenAPI schema.
#[derive(Debug, ToSchema)]
pub struct LeaseListItem {
    pub id: String,
    pub kind: String,
    #[schema(value_type = Object)]
    pub fault: Value,
    pub seed: u64,
    pub expires_in_ms: u64,
    /// Number of times the fault was triggered.
    pub hits: u64,
}

/// A fault and its duration.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct LeaseBody {
    /// `kind` and its parameters, and a `seed` for random decisions.
    #[schema(value_type = Object)]
    pub fault: Value,
    /// Duration, 100 to 600000. The fault then heals automatically.
    pub ttl_ms: u64,
}

/// An active lease.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = LeaseAnswer)]
pub struct ActiveLeaseView {
    pub id: String,
    pub kind: String,
    pub node: u64,
    #[schema(value_type = Object)]
    pub fault: Value,
    pub seed: u64,
    pub expires_in_ms: u64,
    /// Number of times the fault was triggered.
    pub hits: u64,
}
