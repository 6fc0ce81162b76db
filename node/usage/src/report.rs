//! The usage of tenants by period, and the reasons why it may be incomplete.

use std::time::Duration;

use actors::id::TenantId;
use actors::restore::RestoreState;
use actors::time::Timestamp;
use actors::usage::HOUR_MS;
use cluster::api::{FailoverUsage, PeriodUsage, UsageReport, USAGE_RETENTION_MS};
use cluster::catalog::TenantRecord;
use cluster::Cluster;
use node_api::stamps::STANDBY_LAG_MAX;
use node_api::usage::{UsageParams, UsageRow, UsageView};
use node_base::rfc3339;

use crate::periods::{PeriodLength, UsageCalendar, ROWS_MAX};
use crate::reads::{describe_missing, tenant_usage};
use crate::UsageParamError;

const NO_DEVICE_COUNT: &str = "some periods have no count of active devices: they begin before the upgrade to feature \
    level 3 or more than 400 days ago, contain the correction of a wrong clock, or end during resharding";

pub struct UsageQuery {
    tenants: Vec<TenantRecord>,
    length: Option<PeriodLength>,
    calendar: UsageCalendar,
    boundaries: Vec<Timestamp>,
    now: Timestamp,
}

impl UsageQuery {
    pub fn parse(params: &UsageParams, tenants: Vec<TenantRecord>, now: Timestamp) -> Result<Self, UsageParamError> {
        let length = PeriodLength::parse(params.by.as_deref().unwrap_or("tenant"))?;
        let calendar = UsageCalendar::new(params.time_zone.as_deref())?;
        Ok(Self {
            boundaries: calendar.boundaries(params, length, now, ROWS_MAX / tenants.len().max(1))?,
            calendar,
            tenants,
            length,
            now,
        })
    }

    /// A shard that does not answer within `shard_timeout` is reported as missing.
    pub async fn read(&self, cluster: &Cluster, shard_timeout: Duration) -> UsageReport {
        let ids: Vec<_> = self.tenants.iter().map(|tenant| tenant.id).collect();
        tenant_usage(cluster, &ids, &self.boundaries, shard_timeout).await
    }

    /// Presents the result of [`Self::read`], with the tenants' current use of their quotas. `standby_lag`
    /// returns the replication lag of a tenant of which this stamp has a complete standby.
    pub async fn view(
        &self,
        cluster: &Cluster,
        report: &UsageReport,
        standby_lag: impl Fn(TenantId) -> Option<Duration>,
    ) -> UsageView {
        let current = cluster.quotas().usage().await;

        let times: Vec<String> = self.boundaries.iter().map(|time| self.calendar.text(*time)).collect();
        let mut items = Vec::new();
        for tenant in &self.tenants {
            for (index, period) in (0..).zip(times.windows(2)) {
                let usage = report.periods.get(&(tenant.id, index)).copied().unwrap_or_default();
                if self.length.is_none() || !usage.is_empty() {
                    items.push(row(&tenant.name, period, &usage));
                }
            }
        }
        let (mut problems, mut warnings) = (self.problems(report), Vec::new());
        if items.iter().any(|it| it.active_devices.is_none()) {
            warnings.push(NO_DEVICE_COUNT.to_owned());
        }
        let restore = cluster.definitions().borrow().restore();
        let (from, to) = (self.boundaries[0], self.boundaries[self.boundaries.len() - 1]);
        warnings.extend(restore_warning(restore, (from, to), self.now));
        for tenant in &self.tenants {
            let periods = report.periods.range((tenant.id, 0)..=(tenant.id, u32::MAX));
            let name = &tenant.name;
            match periods.filter_map(|(_, period)| period.failover).max() {
                None => {}
                Some(FailoverUsage::Recovered) => warnings.push(format!(
                    "tenant {name} failed over in this time; its usage within the replication lag counts at the time \
                     of the recovery, without connected minutes"
                )),
                Some(FailoverUsage::Pending) => problems.push(format!(
                    "tenant {name} failed over in this time; its usage and active devices within the replication lag \
                     are missing unless the other stamp returns"
                )),
                Some(FailoverUsage::Lost) => problems.push(format!(
                    "tenant {name} failed over in this time; some of its usage and active devices within the \
                     replication lag were not recovered"
                )),
            }
        }
        let stamps = cluster.tenants().borrow().stamps().clone();
        let since_end = self.now.0.saturating_sub(to.0);
        for tenant in self.tenants.iter().filter(|it| !stamps.phase(it.id).accepts_writes()) {
            let name = &tenant.name;
            match standby_lag(tenant.id).filter(|lag| is_current(*lag, Duration::from_millis(since_end))) {
                Some(lag) => warnings.push(format!(
                    "tenant {name} is a standby with a lag of {:.1} s; its active stamp reports the same usage",
                    lag.as_secs_f64()
                )),
                None => problems.push(format!(
                    "tenant {name} is not active on this stamp, so its counts may lag"
                )),
            }
        }
        let used = self
            .tenants
            .iter()
            .filter_map(|tenant| Some((tenant, current.get(&tenant.id)?)));
        warnings.extend(used.clone().flat_map(|(tenant, used)| used.quota_warnings(tenant)));
        UsageView {
            from: times[0].clone(),
            to: times[times.len() - 1].clone(),
            time_zone: self.calendar.name().to_owned(),
            as_of: rfc3339::text(self.now),
            complete: problems.is_empty(),
            missing_shards: report.missing_shards.iter().map(|shard| shard.0).collect(),
            problems,
            devices: used.map(|(_, used)| used.devices).sum(),
            warnings,
            items,
        }
    }

    fn problems(&self, report: &UsageReport) -> Vec<String> {
        let from = self.boundaries[0];
        let mut problems = Vec::from_iter(describe_missing(&report.missing_shards));
        if let Some(since) = report.counted_since.filter(|since| from < *since) {
            problems.push(format!(
                "usage is counted only since the upgrade at {}",
                rfc3339::text(since)
            ));
        }
        if from.plus_millis(USAGE_RETENTION_MS + HOUR_MS) < self.now {
            problems.push("usage is retained for 400 days, and the period begins earlier".to_owned());
        }
        if report.periods.values().any(|period| period.is_rounded) {
            problems.push(
                "usage before feature level 3 was metered by the UTC hour, so the periods of that time begin and end up \
                 to 45 minutes early"
                    .to_owned(),
            );
        }
        problems
    }
}

/// Not a problem, because nothing is lost if the original cluster had stopped at the restore point, as for resharding.
fn restore_warning(restore: RestoreState, period: (Timestamp, Timestamp), now: Timestamp) -> Option<String> {
    let point = restore.restored_to.filter(|_| restore.overlaps_outage(period, now))?;
    Some(format!(
        "the cluster was restored from a backup; any usage between {} and {} is missing",
        rfc3339::text(point),
        rfc3339::text(restore.outage_end(now))
    ))
}

/// Whether a standby has the counts of a period. `since_end` is zero for one that is still growing.
pub fn is_current(lag: Duration, since_end: Duration) -> bool {
    lag <= if since_end.is_zero() {
        STANDBY_LAG_MAX
    } else {
        since_end
    }
}

fn row(tenant: &str, period: &[String], usage: &PeriodUsage) -> UsageRow {
    let counts = &usage.counts;
    UsageRow {
        tenant: tenant.to_owned(),
        from: period[0].clone(),
        to: period[1].clone(),
        messages: counts.messages,
        bytes: counts.bytes,
        units_4k: counts.units_4k,
        units_5k: counts.units_5k,
        twin_updates: counts.twin_updates,
        messages_to_devices: counts.messages_to_devices,
        method_calls: counts.method_calls,
        connects: counts.connects,
        connected_minutes: counts.connected_minutes(),
        stored_bytes: counts.stored_bytes,
        archive_bytes: counts.archive_bytes,
        active_devices: usage.active(),
        registered_devices: usage.registered(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_period_that_overlaps_the_gap_of_a_restore_has_a_warning() {
        let restored = RestoreState {
            started_at: Some(Timestamp(30)),
            ..RestoreState::paused(Timestamp(20))
        };
        for (restore, from, to, expected) in [
            (restored, 10, 40, true),
            (restored, 25, 26, true),
            (restored, 10, 20, false),
            (restored, 30, 40, false),
            (RestoreState::default(), 0, 40, false),
        ] {
            let warning = restore_warning(restore, (Timestamp(from), Timestamp(to)), Timestamp(50));
            assert_eq!(warning.is_some(), expected, "{from} to {to}");
        }
    }

    #[test]
    fn a_standby_is_complete_only_if_it_is_current_or_past_the_period() {
        for (lag, since_end, expected) in [(1, 0, true), (31, 0, false), (600, 3600, true), (10, 5, false)] {
            let (lag, since_end) = (Duration::from_secs(lag), Duration::from_secs(since_end));
            assert_eq!(is_current(lag, since_end), expected, "{lag:?}, {since_end:?}");
        }
    }
}
