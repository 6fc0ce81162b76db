//! Detects that the active stamp has lost writes that its standby has, because its disks were reset to a snapshot.
//!
//! New writes would reuse the log positions of the lost ones. A restarted stamp therefore compares positions before it
//! asks for its first lease, and stays closed if the standby is ahead.

use std::collections::BTreeSet;

use actors::id::{ShardId, ShardMap, TenantId};
use cluster::catalog::stamps::{ReplicationPhase, Stamps, TenantReplication};

use crate::leases::LEASE;
use crate::protocol::{LinkRequest, StampStatus, TenantShards, TenantStatus};
use crate::{lock, StampService};

/// `own` must have been read after `theirs`.
pub(crate) fn is_standby_ahead(record: &TenantReplication, own: &TenantShards, theirs: &TenantStatus) -> bool {
    let sources = ShardMap::new(own.len() as u16);
    let mut followers = (0..).map(ShardId).zip(&theirs.shards);
    let is_following = theirs.record.phase.is_follower() && theirs.record.epoch == record.epoch;
    is_following
        && followers.any(|(shard, follower)| {
            let source = own
                .get(usize::from(sources.ancestor_of(shard).0))
                .and_then(Option::as_ref);
            follower.as_ref().zip(source).is_some_and(|(follower, source)| {
                follower.copy.is_none()
                    && follower.end.timeline == source.end.timeline
                    && follower.end.offset > source.end.offset
            })
        })
}

/// Part of the protocol: nodes of other versions recognize this text in a report.
pub(crate) fn problem(peer: &str) -> String {
    format!(
        "stamp {peer} has writes that this stamp has lost, as after restoring its disks from a snapshot. To keep them, \
         run `holdfast tenant failover NAME` there; to discard them, run `holdfast tenant replicate NAME --stop` here"
    )
}

impl StampService {
    /// The tenants without a lease that must not get one from `grantor`. Only a witness grants one without a
    /// comparison, and only if none has found a rollback. With `needs_all_shards`, a tenant also waits for its own
    /// shards to have leaders.
    pub(crate) async fn rolled_back(
        &self,
        (stamps, grantor): (&Stamps, &str),
        candidates: &[(&TenantId, &TenantReplication)],
        needs_all_shards: bool,
    ) -> BTreeSet<TenantId> {
        let writes = &self.cluster.freshness().writes;
        let is_closed = |(tenant, record): &&(&TenantId, &TenantReplication)| {
            record.phase == ReplicationPhase::Active && writes.remaining(**tenant, record.epoch).is_none()
        };
        let closed: Vec<_> = candidates.iter().filter(is_closed).collect();
        let peers: BTreeSet<&String> = closed.iter().map(|(_, record)| &record.peer).collect();
        let mut held_back = BTreeSet::new();
        for peer in peers {
            let request = LinkRequest::Status {
                version: stamps.version,
                shards: self.cluster.shard_count(),
            };
            let is_grantor = peer == grantor;
            let patience = if is_grantor { LEASE } else { LEASE / 4 };
            let status = tokio::time::timeout(patience, self.call_peer::<StampStatus>(peer, request));
            let status = status.await.ok().and_then(Result::ok);
            let survey = self.survey().await;
            for (tenant, record) in closed.iter().filter(|(_, record)| record.peer == *peer) {
                let own = survey.of(**tenant);
                let theirs = status.as_ref().and_then(|it| it.tenants.get(tenant));
                if theirs.is_some_and(|theirs| is_standby_ahead(record, &own, theirs)) {
                    lock(&self.rollbacks).insert(**tenant, record.revision);
                }
                let is_unanswered = status.is_none() || theirs.is_some_and(|it| it.shards.iter().any(Option::is_none));
                let is_unknown = (is_grantor && is_unanswered) || (needs_all_shards && own.iter().any(Option::is_none));
                if is_unknown || lock(&self.rollbacks).get(tenant) == Some(&record.revision) {
                    held_back.insert(**tenant);
                }
            }
        }
        held_back
    }
}
