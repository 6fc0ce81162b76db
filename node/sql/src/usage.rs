//! Reads the tables `usage`, `usage_1d` and `usage_1mo`: one row for each period with usage or devices.

use std::time::Duration;

use actors::id::TenantId;
use actors::usage::HOUR_MS;
use cluster::api::USAGE_RETENTION_MS;
use cluster::Cluster;
use node_usage::{PeriodLength, UsageCalendar};
use worker_protocol::sql::{RecordTable, RecordValue, SqlError, SqlErrorKind};

use crate::source::unavailable;

const SHARD_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) fn period_of(table: RecordTable) -> Option<PeriodLength> {
    match table {
        RecordTable::Usage => Some(PeriodLength::Hour),
        RecordTable::DailyUsage => Some(PeriodLength::Day),
        RecordTable::MonthlyUsage => Some(PeriodLength::Month),
        RecordTable::Devices | RecordTable::Alarms | RecordTable::JobExecutions => None,
    }
}

/// Hours are those of UTC; days and months follow `time_zone`. Fails if a shard does not respond, because a sum could not show that it is incomplete.
pub(crate) async fn rows(
    cluster: &Cluster,
    (tenant, standby_lag): (TenantId, Option<Duration>),
    length: PeriodLength,
    time_zone: Option<&str>,
) -> Result<Vec<Vec<RecordValue>>, SqlError> {
    if cluster.level() < actors::level::Level::METERING {
        return Err(unavailable(
            "usage is not metered until `holdfast cluster upgrade --finish`",
        ));
    }
    let now = cluster.clock().now();
    let calendar = UsageCalendar::new(time_zone.filter(|_| !matches!(length, PeriodLength::Hour)));
    let calendar = calendar.map_err(|error| SqlErrorKind::Invalid.error(error.to_string()))?;
    let times = calendar.covering(length, now.minus_millis(USAGE_RETENTION_MS), now);
    let report = node_usage::tenant_usage(cluster, &[tenant], &times, SHARD_TIMEOUT).await;
    if let Some(shard) = report.missing_shards.first() {
        return Err(unavailable(format!(
            "failed to read usage: shard {shard} did not respond"
        )));
    }
    let name = cluster.tenant_name(tenant).unwrap_or_default();
    let complete_from = now.minus_millis(USAGE_RETENTION_MS + HOUR_MS);
    let complete_from = complete_from.max(report.counted_since.unwrap_or_default());
    let restore = cluster.definitions().borrow().restore();
    let periods = report.periods.into_iter().filter(|(_, period)| !period.is_empty());
    let rows = periods.map(|((_, index), period)| {
        let (start, it) = (times[index as usize], period.counts);
        let mut row = vec![RecordValue::Text(name.clone())];
        row.extend([start.0 as i64, it.messages, it.bytes, it.units_4k, it.units_5k].map(RecordValue::Integer));
        row.extend([it.twin_updates, it.messages_to_devices, it.method_calls, it.connects].map(RecordValue::Integer));
        row.push(RecordValue::Double(it.connected_minutes()));
        row.extend([it.stored_bytes, it.archive_bytes].map(RecordValue::Integer));
        row.extend([period.active(), period.registered()].map(|it| it.map_or(RecordValue::Null, RecordValue::Integer)));
        let end = times[index as usize + 1];
        let since_end = Duration::from_millis(now.0.saturating_sub(end.0));
        let is_behind = standby_lag.is_some_and(|lag| !node_usage::is_current(lag, since_end));
        let lacks_writes = is_behind || period.lacks_unreplicated() || restore.overlaps_outage((start, end), now);
        row.push(RecordValue::Boolean(
            start >= complete_from && !period.is_rounded && !lacks_writes,
        ));
        row
    });
    Ok(rows.collect())
}
