//! Asks the catalog's leader whether a replica may be deleted once its shard is assigned to other nodes.
//!
//! Its answer may be old when it arrives: the shard may be this node's again, and the replica may have
//! acknowledged entries since. So the leader is asked once more when the replica hears its peers no
//! longer. That answer knows of all that the replica was part of, and it cannot become part of anything
//! new meanwhile: a group takes in only whom the catalog has named, and who has answered it.

use std::future::Future;
use std::time::Duration;

use actors::id::ShardId;

use super::replicas::ReplicaManager;
use crate::raft::group::RaftGroup;
use crate::requests::catalog::GetShardHolders;

/// How long the catalog's leader may take to say it while the replica goes on …
const FIRST_CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// … and while it hears nobody: it may be a voter after all, and missed.
const SECOND_CHECK_TIMEOUT: Duration = Duration::from_millis(500);

impl ReplicaManager {
    /// `false`: the replica goes on; whoever could say that it may go does not answer, or says otherwise.
    /// `true`: it hears its peers no more, and may be wiped.
    pub(super) async fn may_remove_replica(&self, group: &RaftGroup) -> bool {
        let shard = group.shard;
        let set_connected = |is_connected: bool| match is_connected {
            true => self.peers.add(group.clone()),
            false => self.peers.remove(shard),
        };
        let first_check = self.is_reassigned(shard, FIRST_CHECK_TIMEOUT);
        let second_check = self.is_reassigned(shard, SECOND_CHECK_TIMEOUT);
        is_removable(first_check, second_check, set_connected).await
    }

    /// The catalog's leader says, now, that this node shall not have the shard. A copy of the
    /// catalog that is out of date must never cost a replica.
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

    /// What becomes of a replica whose node is asked for again, or not, just after the first answer; and
    /// what it was told to do.
    async fn removed(first: bool, assigned_again: bool) -> (bool, Vec<bool>) {
        let (assigned, changes) = (Cell::new(!first), RefCell::new(Vec::new()));
        let first_check = async {
            let is_confirmed = !assigned.get();
            assigned.set(assigned.get() || assigned_again);
            is_confirmed
        };
        let second_check = async {
            assert_eq!(*changes.borrow(), [false], "asked while it still hears");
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
        assert_eq!(removed(false, false).await, (false, vec![]), "it was not disturbed");
    }
}
