//! The lag of the consumer groups that this node coordinates, and of the readers without commits that it serves.

use std::collections::{BTreeMap, BTreeSet};

use actors::feed::{FeedId, FeedTopic};
use actors::id::{ShardId, ShardMap};
use actors::ports::CallError;

use crate::active_consumers::{ActiveConsumers, ConsumerPosition};
use crate::api::{expired_records, partition_lag, FeedGroupKey, FeedPage, FeedPartition, FeedQuery, FeedStart};
use crate::handle::Cluster;

/// The next offset of each group in each of its partitions; `None`: it has committed none.
type Offsets = BTreeMap<FeedGroupKey, BTreeMap<FeedPartition, Option<u64>>>;

/// One consumer group on one topic, summed over its shards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerLag {
    pub group: FeedGroupKey,
    pub topic: FeedTopic,
    /// Records after the committed offsets.
    pub records: u64,
    /// Records after the committed offsets that retention has deleted.
    pub expired: u64,
}

impl Cluster {
    pub fn active_consumers(&self) -> ActiveConsumers {
        self.running.service.active_consumers.clone()
    }

    /// Proposes nothing, and reads nothing while there are no groups. Shards that do not answer are left out of the sums.
    pub async fn consumer_lag(&self) -> Vec<ConsumerLag> {
        let groups = self.consumer_offsets();
        let has_gaps = self.definitions().borrow().restore_revision().is_some()
            || self.tenants().borrow().stamps().may_have_gaps();
        let bounds = self.feed_bounds(&groups).await;
        let mut lags = Vec::new();
        for (key, group) in &groups {
            let tenant = key.tenant;
            let mut sums = BTreeMap::<FeedTopic, (u64, u64)>::new();
            for (&(topic, shard), next) in group {
                let partition = (FeedId { tenant, topic }, shard);
                let Some(page) = bounds.get(&partition) else { continue };
                let next = next.unwrap_or(page.oldest);
                let read = |from| self.feed(position(partition, from), 0);
                if let Some(lag) = partition_lag((next, page.end), has_gaps, read).await {
                    let sum = sums.entry(topic).or_default();
                    sum.0 += lag;
                    sum.1 += expired_records(next, page.oldest, has_gaps);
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

    /// Reads each partition at its lowest offset, which needs no store access if all its groups have caught up.
    async fn feed_bounds(&self, groups: &Offsets) -> BTreeMap<(FeedId, ShardId), FeedPage> {
        let mut shards = BTreeMap::<ShardId, BTreeMap<FeedId, Option<u64>>>::new();
        for (key, group) in groups {
            let tenant = key.tenant;
            for (&(topic, shard), &next) in group {
                let feeds = shards.entry(shard).or_default();
                let lowest = feeds.entry(FeedId { tenant, topic }).or_insert(next);
                *lowest = next.min(*lowest);
            }
        }
        // One read per shard at a time, so that consumers do not wait behind the reads for all tenants.
        let reads = shards.into_iter().map(|(shard, feeds)| async move {
            let mut pages = Vec::new();
            for (feed, lowest) in feeds {
                let from = lowest.map_or(FeedStart::Oldest, FeedStart::Number);
                match self.feed(position((feed, shard), from), 0).await {
                    Ok(page) => pages.push(((feed, shard), page)),
                    // The shard is unavailable, so each further read would time out too.
                    Err(CallError::NotLeader { .. } | CallError::Unknown) => break,
                    Err(_) => {}
                }
                tokio::task::yield_now().await;
            }
            pages
        });
        futures::future::join_all(reads).await.into_iter().flatten().collect()
    }

    fn consumer_offsets(&self) -> Offsets {
        let tenants = self.tenants().borrow().clone();
        let (mut offsets, mut led) = (Offsets::new(), BTreeSet::new());
        for replica in self.running.peers.groups() {
            if replica.shard == ShardId::CATALOG || !replica.leads() {
                continue;
            }
            led.insert(replica.shard);
            for (key, mut group) in tenants.all().flat_map(|tenant| replica.shared.feed_groups(tenant.id)) {
                group.remove_unset_cursors();
                let cursors = group.cursors.into_iter();
                offsets.insert(key, cursors.map(|(part, cursor)| (part, Some(cursor.next))).collect());
            }
        }
        let mut active = self.active_consumers().snapshot();
        // Only the coordinator knows which partitions have commits.
        active.retain(|(key, position)| {
            matches!(position, ConsumerPosition::Reading(..)) || led.contains(&self.shard_of_group(key))
        });
        add_active(&mut offsets, active, self.shard_count());
        offsets
    }
}

/// Adds the subscribed partitions that have no commit. The slowest reader of a partition replaces its stored offset.
fn add_active(offsets: &mut Offsets, active: Vec<(FeedGroupKey, ConsumerPosition)>, shards: u16) {
    let mut slowest = BTreeMap::<(FeedGroupKey, FeedPartition), u64>::new();
    for (key, position) in active {
        match position {
            ConsumerPosition::Subscribed(topics) => {
                let group = offsets.entry(key).or_default();
                for topic in topics {
                    for shard in ShardMap::new(shards).shards() {
                        group.entry((topic, shard)).or_default();
                    }
                }
            }
            ConsumerPosition::Reading(part, next) => {
                let lowest = slowest.entry((key, part)).or_insert(next);
                *lowest = next.min(*lowest);
            }
        }
    }
    for ((key, part), next) in slowest {
        offsets.entry(key).or_default().insert(part, Some(next));
    }
}

/// A query for positions only.
fn position((feed, shard): (FeedId, ShardId), from: FeedStart) -> FeedQuery {
    FeedQuery {
        shard,
        feed,
        from,
        bytes_max: 0,
        wait_ms: 0,
    }
}

#[cfg(test)]
mod tests {
    use actors::id::TenantId;

    use super::*;
    use crate::api::FEED_GAP_MIN;

    #[test]
    fn active_consumers_add_to_the_committed_offsets_until_they_leave() {
        let key = |name: &str| FeedGroupKey {
            tenant: TenantId(1),
            name: name.to_owned(),
        };
        let part = |shard| (FeedTopic::Telemetry, ShardId(shard));
        let registry = ActiveConsumers::default();
        let _member = registry.register(key("kafka"), ConsumerPosition::Subscribed(vec![FeedTopic::Telemetry]));
        let reader = |next| registry.register(key("hub"), ConsumerPosition::Reading(part(0), next));
        let (slow, _fast, gone) = (reader(2), reader(9), reader(0));
        slow.update(ConsumerPosition::Reading(part(0), 5));
        drop(gone);
        let committed = BTreeMap::from([(part(0), Some(3))]);
        let mut offsets = Offsets::from([(key("kafka"), committed.clone()), (key("hub"), committed)]);
        add_active(&mut offsets, registry.snapshot(), 2);
        assert_eq!(
            offsets[&key("kafka")],
            BTreeMap::from([(part(0), Some(3)), (part(1), None)])
        );
        assert_eq!(offsets[&key("hub")], BTreeMap::from([(part(0), Some(5))]));
    }

    #[test]
    fn records_between_the_offset_and_the_oldest_record_are_expired() {
        assert_eq!(expired_records(5, 0, false), 0);
        assert_eq!(expired_records(2, 6, false), 4);
        assert_eq!(expired_records(2, 6, true), 4);
        assert_eq!(expired_records(2, 1 << 50, true), FEED_GAP_MIN);
    }
}
