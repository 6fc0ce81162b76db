//! Enables metering after an upgrade, and records heartbeats and the sizes of archives.

use std::collections::BTreeMap;
use std::time::Duration;

use actors::id::{ShardId, TenantId};
use actors::level::Level;
use cluster::api::UsageEvent;
use cluster::replica::LocalShard;
use cluster::requests::usage::RecordUsage;
use cluster::Cluster;
use futures::future::join_all;
use tokio::time::{timeout, Instant};

const INTERVAL: Duration = Duration::from_secs(30);
/// The interval during an upgrade and shortly after it.
const UPGRADE_INTERVAL: Duration = Duration::from_millis(500);
const DEADLINE: Duration = Duration::from_secs(5);

/// Runs the recorder until the node stops. Call it once, and not on a quarantined node.
pub fn start(cluster: &Cluster) {
    cluster.start_service("the usage recorder", run);
}

/// A failed step is repeated in the next round.
async fn run(cluster: Cluster) {
    let mut archive_sizes = BTreeMap::new();
    let mut upgraded_at = Instant::now();
    loop {
        let interval = if upgraded_at.elapsed() < DEADLINE {
            UPGRADE_INTERVAL
        } else {
            INTERVAL
        };
        let level = cluster.level();
        if level < Level::DEVICE_COUNTS {
            let _ = timeout(interval, cluster.wait_for_level(Level(level.0 + 1))).await;
            cluster::aligned_tick::sleep(UPGRADE_INTERVAL).await;
        } else {
            cluster::aligned_tick::sleep(interval).await;
        }
        if cluster.level() != level {
            upgraded_at = Instant::now();
        }
        if cluster.level() < Level::METERING {
            continue;
        }
        let led = cluster.led_shards();
        join_all(led.map(|replica| timeout(DEADLINE, maintain(&cluster, replica)))).await;
        let _ = timeout(DEADLINE, record_archive_sizes(&cluster, &mut archive_sizes)).await;
    }
}

async fn maintain(cluster: &Cluster, replica: LocalShard<'_>) {
    let at = cluster.clock().now();
    let _ = replica.enable_metering(at).await;
    // A row that is not written back yet causes at most a needless heartbeat.
    let due = replica.heartbeats_due(at).unwrap_or_default();
    let active = due
        .into_iter()
        .filter(|tenant| cluster.freshness().writes.is_open(*tenant));
    join_all(active.map(|tenant| replica.record_usage(tenant, at, UsageEvent::Heartbeat))).await;
}

async fn record_archive_sizes(cluster: &Cluster, recorded: &mut BTreeMap<TenantId, u64>) {
    recorded.retain(|tenant, _| cluster.meters().existing(*tenant).is_some());
    for (tenant, meter) in cluster.meters().all() {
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
        let shard = ShardId(0);
        let event = UsageEvent::ArchiveSize { bytes: bytes as i64 };
        let request = RecordUsage {
            shard,
            tenant,
            at: cluster.clock().now(),
            event,
        };
        if recorded.get(&tenant) != Some(&bytes) && cluster.rpc().leader(shard, request, DEADLINE).await.is_ok() {
            recorded.insert(tenant, bytes);
        }
    }
}
