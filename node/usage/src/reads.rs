//! Reads usage from the leaders of all shards.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use actors::expr::FieldPath;
use actors::id::{DeviceId, DeviceKey, ShardId, TenantId};
use actors::level::Level;
use actors::ports::CallError;
use actors::time::Timestamp;
use actors::usage::{DeviceUsage, HOUR_MS};
use cluster::api::{DeviceUsageRow, PeriodUsage, UsageCounts, UsageReport, USAGE_RETENTION_MS};
use cluster::requests::usage::{DeviceUsagePage, ReadDeviceUsage, ReadUsage, ReadUsageWithDevices, ScanDeviceUsage};
use cluster::Cluster;
use futures::stream::{FuturesUnordered, StreamExt as _};

/// Bounds the responses of all shards to one round of requests.
const ROUND_ROWS_MAX: usize = 100_000;
const SCAN_CONCURRENCY: usize = 16;

/// The usage between consecutive `boundaries`, which are ascending quarter-hours. A shard that does not answer a
/// request within `timeout` is reported as missing.
pub async fn tenant_usage(
    cluster: &Cluster,
    tenants: &[TenantId],
    boundaries: &[Timestamp],
    timeout: Duration,
) -> UsageReport {
    let mut report: UsageReport = UsageReport::default();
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
            let parts = read_shards(cluster, &shards, (tenants, boundaries), timeout).await;
            for (shard, part) in shards.into_iter().zip(parts) {
                let Some(part) = part else {
                    report.missing_shards.insert(shard);
                    continue;
                };
                report.counted_since = report.counted_since.max(part.counted_since);
                for ((tenant, index), period) in part.periods {
                    report
                        .periods
                        .entry((tenant, first as u32 + index))
                        .or_default()
                        .add(&period);
                }
            }
        }
    }
    let known_from = now.minus_millis(USAGE_RETENTION_MS + HOUR_MS);
    let known_from = known_from.max(report.counted_since.unwrap_or_default());
    for ((_, index), period) in &mut report.periods {
        period.counts = period.counts.non_negative();
        period.lacks_active_devices |= boundaries[*index as usize] < known_from;
        period.lacks_registered_devices |= boundaries[*index as usize + 1] < known_from;
    }
    report
}

/// `None` for a shard that did not answer.
async fn read_shards(
    cluster: &Cluster,
    shards: &[ShardId],
    (tenants, boundaries): (&[TenantId], &[Timestamp]),
    timeout: Duration,
) -> Vec<Option<UsageReport>> {
    let now = cluster.clock().now();
    let request = |shard: ShardId, boundaries: &[Timestamp]| ReadUsage {
        shard,
        tenants: tenants.to_vec(),
        boundaries: boundaries.to_vec(),
        now,
    };
    if cluster.level() >= Level::DEVICE_COUNTS {
        let requests = shards
            .iter()
            .map(|it| (*it, ReadUsageWithDevices(request(*it, boundaries))));
        let parts = cluster
            .rpc()
            .each_leader(Vec::from_iter(requests).into_iter(), timeout)
            .await;
        return parts.into_iter().map(Result::ok).collect();
    }
    let hours = Vec::from_iter(boundaries.iter().map(|time| Timestamp(time.0 / HOUR_MS * HOUR_MS)));
    let requests = Vec::from_iter(shards.iter().map(|it| (*it, request(*it, &hours))));
    let parts = cluster.rpc().each_leader(requests.into_iter(), timeout).await;
    let without_devices = |part: UsageReport<UsageCounts>| {
        let keys = tenants
            .iter()
            .flat_map(|tenant| (0..hours.len() - 1).map(move |index| (*tenant, index)));
        let periods = keys.map(|(tenant, index)| {
            let key = (tenant, index as u32);
            let period = PeriodUsage {
                counts: part.periods.get(&key).copied().unwrap_or_default(),
                lacks_active_devices: true,
                lacks_registered_devices: true,
                is_rounded: hours[index..=index + 1] != boundaries[index..=index + 1],
                ..PeriodUsage::default()
            };
            (key, period)
        });
        UsageReport {
            periods: periods.collect(),
            counted_since: part.counted_since,
            missing_shards: BTreeSet::new(),
        }
    };
    parts.into_iter().map(|part| part.ok().map(&without_devices)).collect()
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
