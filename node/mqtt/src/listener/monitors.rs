//! The tasks that apply changes of the cluster to the open connections.

use std::collections::HashMap;
use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::time::Duration;

use actors::id::{DeviceKey, NodeId, ShardId};

use crate::mailbox::ConnectionStop;
use crate::metrics;
use crate::shared::GatewayContext;

/// Interval between updates of the load gauges.
const LOAD_POLL: Duration = Duration::from_millis(500);
/// Interval between checks whether a draining node may close its connections.
pub(super) const DRAIN_POLL: Duration = Duration::from_millis(100);
/// How often the catalog lease is checked, and how long connections outlast it.
const CATALOG_POLL: Duration = Duration::from_secs(1);
const CATALOG_GRACE: Duration = Duration::from_secs(10);
/// How long before a change of leaders the devices of the former leader may have lost their connections.
const FAILOVER_TIME: Duration = Duration::from_secs(2);

/// Notifies sessions when their shard has a new leader or term, so that they announce themselves and resend pending
/// commands. Sessions whose downlinks were lost are notified too, as soon as their shard has a leader.
pub(super) async fn watch_leaders(shared: Arc<GatewayContext>) {
    let mut changes = shared.devices.leadership_changes();
    let mut misses = shared.registry.subscribe_missed();
    let mut known: HashMap<ShardId, (NodeId, u64)> = HashMap::new();
    loop {
        let devices = &*shared.devices;
        // Read once per shard, so that a change during the scan reaches all of its sessions in the next one.
        let mut seen = HashMap::new();
        shared.registry.leader_changed(|key: &DeviceKey| {
            let shard = devices.shard_of(key);
            let current = seen
                .entry(shard)
                .or_insert_with(|| devices.leader(shard).zip(devices.leader_term(shard)));
            current.is_some() && known.get(&shard) != current.as_ref()
        });
        known.extend(seen.into_iter().filter_map(|(shard, current)| Some((shard, current?))));
        tokio::select! {
            changed = changes.changed() => if changed.is_err() { return },
            _ = misses.changed() => {
                let lost = shared.registry.take_missed();
                known.retain(|_, (leader, _)| !lost.contains(leader));
            }
        }
    }
}

/// Suspends the pacing of connections when a node stops leading shards, or a tenant changes its active stamp.
pub(super) async fn watch_failovers(shared: Arc<GatewayContext>) {
    let (mut leaders, mut tenants) = (shared.devices.leadership_changes(), shared.devices.tenants());
    let current = || {
        let stamps = shared.devices.tenants().borrow().stamps().clone();
        let epochs: u64 = stamps.tenants.values().map(|record| record.epoch).sum();
        (shared.devices.leading_nodes(), epochs)
    };
    let mut before = current();
    loop {
        tokio::select! {
            Ok(()) = leaders.changed() => {}
            Ok(()) = tenants.changed() => {}
            else => return,
        }
        let now = current();
        if !before.0.is_subset(&now.0) || before.1 < now.1 {
            shared.pacer.suspend_for_failover();
            if let Some(cluster) = shared.devices.ingest_slos() {
                cluster.meters().note_disruption(FAILOVER_TIME);
            }
        }
        before = now;
    }
}

/// Updates the load gauges and the pacing of connections.
pub(super) async fn watch_load(shared: Arc<GatewayContext>) {
    while shared.stopping() != Some(ConnectionStop::ShuttingDown) {
        metrics::load(shared.limiters.waiting(), shared.buffered.load(Ordering::Relaxed));
        metrics::paced_rate(shared.pacer.adjust(shared.limiters.latency_totals()));
        shared.report_share_refusals();
        tokio::time::sleep(LOAD_POLL).await;
    }
}

/// Closes the sessions of tenants that are disabled or have moved to another stamp, for as long as the node runs.
pub(super) async fn watch_tenants(shared: Arc<GatewayContext>) {
    let mut changes = shared.devices.tenants();
    while changes.changed().await.is_ok() {
        let tenants = changes.borrow_and_update().clone();
        shared
            .registry
            .stop_tenants(|tenant| !tenants.is_enabled(tenant), ConnectionStop::Disabled);
        shared.registry.stop_tenants(
            |tenant| tenants.stamps().redirect(tenant).is_some(),
            ConnectionStop::Redirected,
        );
    }
}

/// Closes the sessions of devices that authenticated with a policy key that no longer exists.
pub(super) async fn watch_policies(shared: Arc<GatewayContext>) {
    let mut changes = shared.devices.access();
    while changes.changed().await.is_ok() {
        let access = changes.borrow_and_update().clone();
        shared
            .registry
            .stop_revoked(|tenant, by| by.is_valid(&access, tenant), ConnectionStop::Disabled);
    }
}

/// Closes the connections that a catalog change could have ended without this node's knowledge: those of policies
/// when the lease has expired, and all when the node is behind. A short gap closes none, because a fleet would reconnect.
pub(super) async fn watch_catalog(shared: Arc<GatewayContext>) {
    let mut current_at = tokio::time::Instant::now();
    while shared.stopping() != Some(ConnectionStop::ShuttingDown) {
        cluster::aligned_tick::sleep(CATALOG_POLL).await;
        if shared.devices.caught_up() {
            current_at = tokio::time::Instant::now();
        } else if current_at.elapsed() >= CATALOG_GRACE {
            if shared.devices.serves_devices() {
                shared.registry.stop_revoked(|_, _| false, ConnectionStop::Draining)
            } else {
                shared.registry.stop(ConnectionStop::Draining)
            }
        }
    }
}

/// Closes the connections once a draining node leads no shard.
pub(super) async fn watch_drain(shared: Arc<GatewayContext>) {
    while shared.stopping() != Some(ConnectionStop::ShuttingDown) {
        if shared.devices.drained() {
            shared.registry.stop(ConnectionStop::Draining);
        }
        tokio::time::sleep(DRAIN_POLL).await;
    }
}
