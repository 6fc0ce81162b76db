//! Enables metering after an upgrade, and records heartbeats and the sizes of archives.

use std::collections::BTreeMap;
use std::time::Duration;

use actors::id::{ShardId, TenantId};
use actors::level::Level;
use futures::future::join_all;
use tokio::time::{timeout, Instant};

use crate::api::UsageEvent;
use crate::feed::FeedChange;
use crate::handle::Cluster;
use crate::raft::group::RaftGroup;
use crate::requests::usage::RecordUsage;
use crate::shard::metering::query::heartbeats_due;

const INTERVAL: Duration = Duration::from_secs(30);
/// The interval during an upgrade and shortly after it.
const UPGRADE_INTERVAL: Duration = Duration::from_millis(500);
const DEADLINE: Duration = Duration::from_secs(5);

/// A failed step is repeated in the next round.
pub async fn run(cluster: Cluster) {
    let (mut archive_sizes, mut upgraded_at) = (BTreeMap::new(), Instant::now());
    loop {
        crate::aligned_tick::sleep(if upgraded_at.elapsed() < DEADLINE {
            UPGRADE_INTERVAL
        } else {
            INTERVAL
        })
        .await;
        if cluster.level() < Level::METERING {
            upgraded_at = Instant::now();
            continue;
        }
        let handles = cluster.running.router.handles();
        let led = handles.iter().filter(|handle| handle.group.role().leading);
        join_all(led.map(|handle| timeout(DEADLINE, maintain(&cluster, &handle.group)))).await;
        let _ = timeout(DEADLINE, record_archive_sizes(&cluster, &mut archive_sizes)).await;
    }
}

async fn maintain(cluster: &Cluster, group: &RaftGroup) {
    let (at, shared) = (cluster.clock().now(), &group.shared);
    if !shared.is_metered() {
        let _ = group.change_feeds(&FeedChange::EnableMetering(at)).await;
    }
    // A row that is not written back yet causes at most a needless heartbeat.
    let due = heartbeats_due(&*shared.store.view(), shared.space(), at).unwrap_or_default();
    let active = due
        .into_iter()
        .filter(|tenant| cluster.freshness().writes.is_open(*tenant));
    join_all(active.map(async |tenant| {
        group
            .change_feeds(&FeedChange::Usage {
                tenant,
                at,
                event: UsageEvent::Heartbeat,
            })
            .await
    }))
    .await;
}

async fn record_archive_sizes(cluster: &Cluster, recorded: &mut BTreeMap<TenantId, u64>) {
    for (tenant, meter) in cluster.running.service.meters.all() {
        let Some(bytes) = meter
            .slis
            .gauges()
            .archive_bytes
            .filter(|_| cluster.freshness().writes.is_open(tenant))
        else {
            recorded.remove(&tenant);
            continue;
        };
        // The first shard keeps its rows when a tenant is resharded.
        let (shard, event) = (ShardId(0), UsageEvent::ArchiveSize { bytes: bytes as i64 });
        let request = RecordUsage {
            shard,
            tenant,
            at: cluster.clock().now(),
            event,
        };
        if recorded.get(&tenant) != Some(&bytes) && cluster.running.rpc.leader(shard, request, DEADLINE).await.is_ok() {
            recorded.insert(tenant, bytes);
        }
    }
}
