//! Commits the offsets of a shared subscription without overwriting an operator's reset or another member's claim.

use std::collections::BTreeMap;

use actors::ports::CallError;
use cluster::api::{ConditionalCommit, FeedCursor, FeedGroup, FeedGroupKey, FeedPartition};
use node_backend::Backend;

use super::super::claims::PartitionClaim;
use super::DEADLINE;

/// A conflict in one partition rejects the entire commit, so the other partitions are committed again.
const ATTEMPTS_MAX: u32 = 3;

type Cursors = BTreeMap<FeedPartition, FeedCursor>;

/// The stored offsets that a member may replace.
pub(super) enum CommitCondition {
    /// Those that have not changed since this poll.
    UnchangedSince(FeedGroup),
    /// Those that this member has claimed. A reset removes the claim.
    ClaimedBy(u64),
}

impl CommitCondition {
    /// Returns a commit of the `cursors` whose offset in `stored` meets the condition.
    fn select(&self, stored: &FeedGroup, mut cursors: Cursors) -> ConditionalCommit {
        cursors.retain(|partition, _| {
            let current = stored.cursors.get(partition);
            match self {
                Self::UnchangedSince(polled) => current == polled.cursors.get(partition),
                Self::ClaimedBy(member) => current
                    .and_then(|cursor| PartitionClaim::read(&cursor.metadata))
                    .is_some_and(|claim| claim.owner == *member),
            }
        });
        ConditionalCommit::new(stored, cursors)
    }
}

/// Commits the `cursors` that meet the condition. Returns `false` if every attempt was rejected.
pub(super) async fn commit(
    backend: &dyn Backend,
    group: FeedGroupKey,
    cursors: Cursors,
    condition: CommitCondition,
) -> Result<bool, CallError> {
    for attempt in 0..ATTEMPTS_MAX {
        let stored = match &condition {
            CommitCondition::UnchangedSince(polled) if attempt == 0 => polled.clone(),
            _ => backend.feed_group(group.clone(), DEADLINE).await?.unwrap_or_default(),
        };
        let selected = condition.select(&stored, cursors.clone());
        if selected.cursors.is_empty() {
            return Ok(true);
        }
        let result = backend
            .commit_offsets_if_unchanged(group.clone(), selected, DEADLINE)
            .await?;
        if result.is_ok() {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use actors::feed::FeedTopic;
    use actors::id::ShardId;
    use actors::time::Timestamp;

    use super::*;

    const RESET: FeedPartition = (FeedTopic::Telemetry, ShardId(0));
    const TAKEN: FeedPartition = (FeedTopic::Telemetry, ShardId(1));
    const KEPT: FeedPartition = (FeedTopic::Telemetry, ShardId(2));

    fn claimed(next: u64, member: u64) -> FeedCursor {
        FeedCursor {
            next,
            metadata: PartitionClaim::new(member, Timestamp(0)).to_string(),
        }
    }

    #[test]
    fn commit_does_not_undo_a_reset_or_another_claim() {
        let all = |next: u64| Cursors::from([RESET, TAKEN, KEPT].map(|partition| (partition, claimed(next, 1))));
        let polled = FeedGroup {
            cursors: all(5),
            ..FeedGroup::default()
        };
        let mut stored = polled.clone();
        stored.cursors.insert(RESET, FeedCursor::default());
        stored.cursors.insert(TAKEN, claimed(5, 2));
        for condition in [CommitCondition::UnchangedSince(polled), CommitCondition::ClaimedBy(1)] {
            let selected = condition.select(&stored, all(9));
            assert_eq!(selected.cursors, Cursors::from([(KEPT, claimed(9, 1))]));
            assert_eq!(selected.expected, Cursors::from([(KEPT, claimed(5, 1))]));
            let deleted = FeedGroup::default();
            assert!(condition.select(&deleted, all(9)).cursors.is_empty());
        }
    }
}
