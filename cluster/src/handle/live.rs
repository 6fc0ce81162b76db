//! Watching what happens to devices: at this node's replica, or at a peer's.

use std::time::Duration;

use actors::ports::CallError;

use super::Cluster;
use crate::api::{LivePage, LiveQuery};
use crate::requests::devices::ReadLiveEvents;
use crate::shard::live::WAIT_MAX;

/// How much longer than it waits a peer may take to answer.
const GRACE: Duration = Duration::from_secs(2);

impl Cluster {
    /// Fixed when the cluster is created.
    pub fn shard_count(&self) -> u16 {
        self.running.config.shards
    }

    /// The next page of a shard's events: from this node's replica, or from a peer's where none
    /// votes here. `attempt` counts failures in a row, so that another peer is asked.
    ///
    /// # Errors
    /// `NotLeader` or `Unknown`: nobody who has a replica answered; ask again.
    pub async fn live(&self, query: LiveQuery, attempt: usize) -> Result<LivePage, CallError> {
        let node = self.replica_of(query.shard, attempt)?;
        let deadline = Duration::from_millis(query.wait_ms).min(WAIT_MAX) + GRACE;
        self.running.rpc.node(node, ReadLiveEvents(query), deadline).await
    }
}
