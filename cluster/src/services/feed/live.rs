//! Cluster API for watching live device events on a local or remote replica.

use std::time::Duration;

use actors::ports::CallError;

use crate::api::{LivePage, LiveQuery};
use crate::handle::Cluster;
use crate::requests::devices::ReadLiveEvents;
use crate::shard::live::WAIT_MAX;

/// Time allowed for a response in addition to the long-poll time.
const GRACE: Duration = Duration::from_secs(2);

impl Cluster {
    /// Reads the next page of a shard's events from the local replica, or from a peer if there is no local voter.
    /// `attempt` counts consecutive failures and selects a different peer.
    ///
    /// # Errors
    /// `NotLeader` or `Unknown` if no replica responded. The caller should retry.
    pub async fn live(&self, query: LiveQuery, attempt: usize) -> Result<LivePage, CallError> {
        let node = self.replica_of(query.shard, attempt)?;
        let deadline = Duration::from_millis(query.wait_ms).min(WAIT_MAX) + GRACE;
        self.running.rpc.node(node, ReadLiveEvents(query), deadline).await
    }
}
