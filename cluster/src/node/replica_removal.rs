//! Confirms with the catalog leader that a reassigned shard's replica may be deleted.
//!
//! The first response may be stale on arrival: the shard may have been assigned back, and the replica may have
//! acknowledged entries since. The replica is therefore disconnected from its peers and the leader is asked again. The
//! second response is conclusive, because a group only adds nodes that the catalog names and that respond to it.

use std::future::Future;
use std::time::Duration;

use actors::id::ShardId;

use super::replicas::ReplicaManager;
use crate::raft::group::RaftGroup;
use crate::requests::catalog::GetShardHolders;

/// Timeout for the first check, while the replica is still running.
const FIRST_CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for the second check. Short, because the disconnected replica may still be a voter.
const SECOND_CHECK_TIMEOUT: Duration = Duration::from_millis(500);

impl ReplicaManager {
    /// Returns `true` if the replica is now disconnected and may be deleted. It keeps running if the catalog leader
    /// disagrees or does not respond.
    pub(super) async fn may_remove_replica(&self, group: &RaftGroup) -> bool {
        let shard = group.shard;
        let set_connected = |is_connected: bool| {
            if is_connected {
                self.peers.add(group.clone())
            } else {
                self.peers.remove(shard)
            }
        };
        let first_check = self.is_reassigned(shard, FIRST_CHECK_TIMEOUT);
        let second_check = self.is_reassigned(shard, SECOND_CHECK_TIMEOUT);
        is_removable(first_check, second_check, set_connected).await
    }

    /// Whether the catalog leader confirms that this node no longer holds the shard. A stale local catalog must never
    /// cause a deletion.
    async fn is_reassigned(&self, shard: ShardId, timeout: Duration) -> bool {
        let request = GetShardHolders { shard };
        match self.rpc.leader(ShardId::CATALOG, request, timeout).await {
            Ok(holders) => !holders.is_empty() && !holders.contains(&self.peers.me.node),
            _ => false,
        }
    }
}

async fn is_removable(
    first_check: impl Future<Output = bool>,
    second_check: impl Future<Output = bool>,
    set_connected: impl Fn(bool),
) -> bool {
    if !first_check.await {
        return false;
    }
    set_connected(false);
    let is_confirmed = second_check.await;
    if !is_confirmed {
        set_connected(true);
    }
    is_confirmed
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use super::*;

    /// Simulates a removal, optionally reassigning the shard after the first check. Returns the result and the
    /// connection changes.
    async fn removed(first: bool, assigned_again: bool) -> (bool, Vec<bool>) {
        let (assigned, changes) = (Cell::new(!first), RefCell::new(Vec::new()));
        let first_check = async {
            let is_confirmed = !assigned.get();
            assigned.set(assigned.get() || assigned_again);
            is_confirmed
        };
        let second_check = async {
            assert_eq!(
                *changes.borrow(),
                [false],
                "the second check must run while disconnected"
            );
            !assigned.get()
        };
        let is_confirmed = is_removable(first_check, second_check, |is_connected| {
            changes.borrow_mut().push(is_connected)
        })
        .await;
        (is_confirmed, changes.into_inner())
    }

    #[tokio::test]
    async fn reassigned_replica_is_kept_and_reconnected() {
        assert_eq!(removed(true, true).await, (false, vec![false, true]));
        assert_eq!(removed(true, false).await, (true, vec![false]));
        assert_eq!(
            removed(false, false).await,
            (false, vec![]),
            "the replica was never disconnected"
        );
    }
}
