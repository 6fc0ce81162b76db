//! Reads the table `usage`: one row for each hour in which the tenant had any.

use std::time::Duration;

use actors::id::TenantId;
use actors::time::Timestamp;
use actors::usage::HOUR_MS;
use cluster::api::USAGE_RETENTION_MS;
use cluster::Cluster;
use worker_protocol::sql::{RecordValue, SqlError};

use crate::source::unavailable;

const SHARD_TIMEOUT: Duration = Duration::from_secs(10);

/// Fails if a shard does not respond, because a sum could not show that it is incomplete.
pub(crate) async fn rows(cluster: &Cluster, tenant: TenantId) -> Result<Vec<Vec<RecordValue>>, SqlError> {
    if cluster.level() < actors::level::Level::METERING {
        return Err(unavailable(
            "usage is not metered until `holdfast cluster upgrade --finish`",
        ));
    }
    let now = cluster.clock().now();
    let hours = now.minus_millis(USAGE_RETENTION_MS).0 / HOUR_MS..=now.0 / HOUR_MS + 1;
    let hours: Vec<_> = hours.map(|hour| Timestamp(hour * HOUR_MS)).collect();
    let report = node_usage::tenant_usage(cluster, &[tenant], &hours, SHARD_TIMEOUT).await;
    if let Some(shard) = report.missing_shards.first() {
        return Err(unavailable(format!(
            "failed to read usage: shard {shard} did not respond"
        )));
    }
    let name = cluster.tenant_name(tenant).unwrap_or_default();
    let rows = report.periods.into_iter().map(|((_, index), it)| {
        let (hour, mut row) = (hours[index as usize], vec![RecordValue::Text(name.clone())]);
        row.extend([hour.0 as i64, it.messages, it.bytes, it.units_4k, it.units_5k].map(RecordValue::Integer));
        row.extend([it.twin_updates, it.messages_to_devices, it.method_calls, it.connects].map(RecordValue::Integer));
        row.push(RecordValue::Double(it.connected_minutes()));
        row.extend([it.stored_bytes, it.archive_bytes].map(RecordValue::Integer));
        row
    });
    Ok(rows.collect())
}
