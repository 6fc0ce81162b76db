//! The lag of the consumer groups that this node coordinates. Each group has one coordinator, so no group is counted
//! twice in a cluster.

use std::collections::{BTreeMap, BTreeSet};

use actors::feed::{FeedId, Topic};
use actors::id::ShardId;

use super::Cluster;
use crate::api::{partition_lag, FeedFrom, FeedGroup, FeedGroupKey, FeedPage, FeedQuery, FEED_GAP_MIN};

/// One consumer group on one topic, summed over its shards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerLag {
    pub group: FeedGroupKey,
    pub topic: Topic,
    /// Records after the committed offsets.
    pub records: u64,
    /// Records after the committed offsets that retention has deleted.
    pub expired: u64,
}

impl Cluster {
    /// Proposes nothing, and reads nothing while there are no groups. Shards that do not answer are left out of the sums.
    pub async fn consumer_lag(&self) -> Vec<ConsumerLag> {
        let groups = self.coordinated_groups();
        let has_gaps = self.definitions().borrow().restore_revision().is_some();
        let mut partitions = BTreeSet::new();
        for (key, group) in &groups {
            let tenant = key.tenant;
            partitions.extend(
                group
                    .cursors
                    .keys()
                    .map(|&(topic, shard)| (FeedId { tenant, topic }, shard)),
            );
        }
        let reads = partitions.into_iter().map(|partition| async move {
            let page = self.feed(position(partition, FeedFrom::Oldest), 0).await.ok()?;
            Some((partition, page))
        });
        let pages = futures::future::join_all(reads).await;
        let bounds: BTreeMap<(FeedId, ShardId), FeedPage> = pages.into_iter().flatten().collect();
        let mut lags = Vec::new();
        for (key, group) in &groups {
            let tenant = key.tenant;
            let mut sums = BTreeMap::<Topic, (u64, u64)>::new();
            for (&(topic, shard), cursor) in &group.cursors {
                let partition = (FeedId { tenant, topic }, shard);
                let Some(page) = bounds.get(&partition) else { continue };
                let read = |from| self.feed(position(partition, from), 0);
                if let Some(lag) = partition_lag((cursor.next, page.end), has_gaps, read).await {
                    let sum = sums.entry(topic).or_default();
                    sum.0 += lag;
                    sum.1 += expired(cursor.next, page.oldest, has_gaps);
                }
            }
            lags.extend(sums.into_iter().map(|(topic, (records, expired))| ConsumerLag {
                group: key.clone(),
                topic,
                records,
                expired,
            }));
        }
        lags
    }

    fn coordinated_groups(&self) -> Vec<(FeedGroupKey, FeedGroup)> {
        let tenants = self.tenants().borrow().clone();
        let mut groups = Vec::new();
        for replica in self.running.peers.groups() {
            if replica.shard != ShardId::CATALOG && replica.leads() {
                groups.extend(tenants.all().flat_map(|tenant| replica.shared.feed_groups(tenant.id)));
            }
        }
        for (_, group) in &mut groups {
            group.remove_unset_cursors();
        }
        groups
    }
}

/// A query for positions only.
fn position((feed, shard): (FeedId, ShardId), from: FeedFrom) -> FeedQuery {
    FeedQuery {
        shard,
        feed,
        from,
        bytes_max: 0,
        wait_ms: 0,
    }
}

/// Deleted records cannot be told from the gap that a restore leaves, so the count is capped in a restored cluster.
fn expired(next: u64, oldest: u64, has_gaps: bool) -> u64 {
    let distance = oldest.saturating_sub(next);
    match has_gaps {
        true => distance.min(FEED_GAP_MIN),
        false => distance,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_between_the_offset_and_the_oldest_record_are_expired() {
        assert_eq!(expired(5, 0, false), 0);
        assert_eq!(expired(2, 6, false), 4);
        assert_eq!(expired(2, 6, true), 4);
        assert_eq!(expired(2, 1 << 50, true), FEED_GAP_MIN);
    }
}
