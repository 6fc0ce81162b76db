//! The lag of the consumer groups that this node coordinates. Each group has one coordinator, so no group is counted
//! twice in a cluster.

use std::collections::{BTreeMap, BTreeSet};

use actors::feed::{FeedId, Topic};
use actors::id::ShardId;

use super::Cluster;
use crate::api::{FeedFrom, FeedGroup, FeedGroupKey, FeedPage, FeedQuery, FEED_GAP_MIN};

/// One consumer group on one topic, summed over its shards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerLag {
    pub group: FeedGroupKey,
    pub topic: Topic,
    /// Records after the committed offsets.
    pub records: u64,
    /// The part of `records` that retention has deleted.
    pub expired: u64,
}

type Bounds = BTreeMap<(FeedId, ShardId), FeedPage>;

impl Cluster {
    /// Proposes nothing and reads nothing while there are no groups. Shards that do not answer are left out of the sums.
    pub async fn consumer_lag(&self) -> Vec<ConsumerLag> {
        let groups = self.coordinated_groups();
        let partitions: BTreeSet<(FeedId, ShardId)> = groups
            .iter()
            .flat_map(|(key, group)| {
                let tenant = key.tenant;
                let partitions = group.cursors.keys();
                partitions.map(move |&(topic, shard)| (FeedId { tenant, topic }, shard))
            })
            .collect();
        let reads = partitions.into_iter().map(|(feed, shard)| async move {
            let query = FeedQuery {
                shard,
                feed,
                from: FeedFrom::Oldest,
                bytes_max: 0,
                wait_ms: 0,
            };
            Some(((feed, shard), self.feed(query, 0).await.ok()?))
        });
        let bounds: Bounds = futures::future::join_all(reads).await.into_iter().flatten().collect();
        let is_restored = self.definitions().borrow().restore_revision().is_some();
        let mut lags = Vec::new();
        for (key, group) in &groups {
            for mut found in Topic::ALL
                .into_iter()
                .filter_map(|topic| lag(key, group, topic, &bounds))
            {
                if is_restored {
                    // Without the size of a gap the lag is unknown.
                    let Some(gaps) = self.restore_gaps(&found, group, &bounds).await else {
                        continue;
                    };
                    found.records = found.records.saturating_sub(gaps);
                }
                lags.push(found);
            }
        }
        lags
    }

    /// The offsets that restores have skipped among those which the group has not read.
    async fn restore_gaps(&self, lag: &ConsumerLag, group: &FeedGroup, bounds: &Bounds) -> Option<u64> {
        let (tenant, topic) = (lag.group.tenant, lag.topic);
        let (feed, mut gaps) = (FeedId { tenant, topic }, 0);
        for (&(_, shard), cursor) in group.cursors.iter().filter(|((of, _), _)| *of == topic) {
            let Some(page) = bounds.get(&(feed, shard)) else {
                continue;
            };
            let first = cursor.next.max(page.oldest);
            if page.end.saturating_sub(first) >= FEED_GAP_MIN {
                let query = FeedQuery {
                    shard,
                    feed,
                    from: FeedFrom::Backlog(first),
                    bytes_max: 0,
                    wait_ms: 0,
                };
                gaps += self.feed(query, 0).await.ok()?.from.saturating_sub(first);
            }
        }
        Some(gaps)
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

/// `None`: the group has no offset in this topic whose shard answered.
fn lag(key: &FeedGroupKey, group: &FeedGroup, topic: Topic, bounds: &Bounds) -> Option<ConsumerLag> {
    let tenant = key.tenant;
    let cursors = group.cursors.iter().filter(|((of, _), _)| *of == topic);
    let (records, expired) = cursors
        .filter_map(|((_, shard), cursor)| {
            let page = bounds.get(&(FeedId { tenant, topic }, *shard))?;
            Some((
                page.end.saturating_sub(cursor.next),
                page.oldest.saturating_sub(cursor.next),
            ))
        })
        .reduce(|sum, shard| (sum.0.saturating_add(shard.0), sum.1.saturating_add(shard.1)))?;
    Some(ConsumerLag {
        group: key.clone(),
        topic,
        records,
        expired,
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use actors::id::TenantId;

    use super::*;
    use crate::api::FeedCursor;

    #[test]
    fn lag_and_expired_records_are_summed_over_shards() {
        let (tenant, topic) = (TenantId::DEFAULT, Topic::Telemetry);
        let key = FeedGroupKey {
            tenant,
            name: "billing".into(),
        };
        let (mut group, mut bounds) = (FeedGroup::default(), Bounds::new());
        for (shard, next, oldest, end) in [(0, 5, 0, 8), (1, 2, 6, 10), (2, 9, 0, 7)] {
            let note = String::new();
            group.cursors.insert((topic, ShardId(shard)), FeedCursor { next, note });
            let page = FeedPage {
                oldest,
                end,
                ..FeedPage::default()
            };
            bounds.insert((FeedId { tenant, topic }, ShardId(shard)), page);
        }
        let found = lag(&key, &group, topic, &bounds).unwrap();
        assert_eq!((found.records, found.expired), (11, 4));
        assert_eq!(lag(&key, &group, Topic::Changes, &bounds), None);
        assert_eq!(
            lag(&key, &group, topic, &Bounds::new()),
            None,
            "unknown lag is not zero"
        );
    }
}
