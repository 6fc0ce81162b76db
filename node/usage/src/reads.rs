//! Reads usage from the leaders of all shards.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use actors::expr::FieldPath;
use actors::id::{DeviceId, DeviceKey, ShardId, TenantId};
use actors::ports::CallError;
use actors::time::Timestamp;
use actors::usage::DeviceUsage;
use cluster::api::{DeviceUsageRow, UsageReport};
use cluster::requests::usage::{DeviceUsagePage, ReadDeviceUsage, ReadUsage, ScanDeviceUsage};
use cluster::Cluster;
use futures::stream::{FuturesUnordered, StreamExt as _};

/// Bounds the responses of all shards to one round of requests.
const ROUND_ROWS_MAX: usize = 100_000;
const SCAN_CONCURRENCY: usize = 16;

/// The usage between consecutive `boundaries`, which are ascending whole hours. A shard that does not answer a
/// request within `timeout` is reported as missing.
pub async fn tenant_usage(
    cluster: &Cluster,
    tenants: &[TenantId],
    boundaries: &[Timestamp],
    timeout: Duration,
) -> UsageReport {
    let mut report = UsageReport::default();
    let now = cluster.clock().now();
    let rows = ROUND_ROWS_MAX / usize::from(cluster.shard_count());
    let periods = boundaries.len().saturating_sub(1);
    for first in (0..periods).step_by(rows) {
        let boundaries = &boundaries[first..=periods.min(first + rows)];
        for tenants in tenants.chunks(rows / (boundaries.len() - 1)) {
            let shards: Vec<_> = cluster
                .shard_map()
                .shards()
                .filter(|shard| !report.missing_shards.contains(shard))
                .collect();
            let request = |shard| {
                (
                    shard,
                    ReadUsage {
                        shard,
                        tenants: tenants.to_vec(),
                        boundaries: boundaries.to_vec(),
                        now,
                    },
                )
            };
            let requests: Vec<_> = shards.iter().copied().map(request).collect();
            for (shard, part) in shards
                .into_iter()
                .zip(cluster.rpc().each_leader(requests.into_iter(), timeout).await)
            {
                let Ok(part) = part else {
                    report.missing_shards.insert(shard);
                    continue;
                };
                report.counted_since = report.counted_since.max(part.counted_since);
                for ((tenant, index), counts) in part.periods {
                    report
                        .periods
                        .entry((tenant, first as u32 + index))
                        .or_default()
                        .add(&counts);
                }
            }
        }
    }
    report
        .periods
        .values_mut()
        .for_each(|counts| *counts = counts.non_negative());
    report
}

/// The recent usage of a page of one tenant's devices.
pub async fn device_usage(
    cluster: &Cluster,
    devices: Vec<DeviceKey>,
    timeout: Duration,
) -> Result<BTreeMap<DeviceId, DeviceUsage>, CallError> {
    let mut by_shard = BTreeMap::<ShardId, Vec<DeviceKey>>::new();
    devices
        .into_iter()
        .for_each(|key| by_shard.entry(cluster.shard_of(&key)).or_default().push(key));
    let requests = by_shard
        .into_iter()
        .map(|(shard, devices)| (shard, ReadDeviceUsage { shard, devices }));
    Ok(cluster
        .rpc()
        .all_leaders(requests, timeout)
        .await?
        .into_iter()
        .flatten()
        .collect())
}

/// Visits the recently active devices of a tenant, and returns the shards that did not answer within `timeout`.
pub async fn scan_device_usage(
    cluster: &Cluster,
    tenant: TenantId,
    by: &FieldPath,
    timeout: Duration,
    mut visit: impl FnMut(DeviceUsageRow),
) -> BTreeSet<ShardId> {
    let now = cluster.clock().now();
    let mut shards = cluster.shard_map().shards();
    let mut missing = BTreeSet::new();
    let read = async |shard, after| -> (ShardId, Result<DeviceUsagePage, CallError>) {
        let request = ScanDeviceUsage {
            shard,
            tenant,
            by: by.to_string(),
            after,
            now,
        };
        (shard, cluster.rpc().leader(shard, request, timeout).await)
    };
    let mut pages: FuturesUnordered<_> = shards
        .by_ref()
        .take(SCAN_CONCURRENCY)
        .map(|shard| read(shard, None))
        .collect();
    while let Some((shard, page)) = pages.next().await {
        missing.extend(page.is_err().then_some(shard));
        let (devices, next) = page.map(|page| (page.devices, page.next)).unwrap_or_default();
        devices.into_iter().for_each(&mut visit);
        match next {
            Some(_) => pages.push(read(shard, next)),
            None => pages.extend(shards.next().map(|shard| read(shard, None))),
        }
    }
    missing
}

pub fn describe_missing(shards: &BTreeSet<ShardId>) -> Option<String> {
    let names: Vec<String> = shards.iter().map(ShardId::to_string).collect();
    (!names.is_empty()).then(|| format!("these shards did not respond: {}", names.join(", ")))
}
