//! The decisions of the quorum guard, and their wording.

use crate::drill::ShardName;

/// Whether a fault may start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    Inject,
    /// Ask again after the next observation.
    Wait,
}

/// Why all faults must be healed, and no further fault may start.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GuardStop {
    #[error("{failures}, which no fault explains; with the planned faults, {shard} has no in-sync majority")]
    UnplannedFailure { shard: ShardName, failures: String },
    #[error("the nodes did not confirm within {secs} s that {shard} keeps an in-sync majority")]
    Unconfirmed { shard: ShardName, secs: u64 },
    #[error("node {node} was not in sync {secs} s after {fault} was healed, and {shard} needs it for its majority")]
    NotRecovered {
        shard: ShardName,
        node: u64,
        fault: String,
        secs: u64,
    },
    #[error("{shard} has not served for {secs} s although a majority of its replicas can communicate (G6)")]
    Outage { shard: ShardName, secs: u64 },
}
