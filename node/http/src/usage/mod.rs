//! Endpoints for metered usage.

pub mod chatty;
mod fields;
pub mod forecast;
mod outliers;
mod periods;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use actix_web::HttpResponse;
use actors::id::{DeviceId, DeviceKey, ShardId, TenantId};
use actors::ports::CallError;
use actors::time::Timestamp;
use actors::usage::{DeviceUsage, HOUR_MS};
use cluster::api::{FoundDevice, UsageCounts, UsageReport, USAGE_RETENTION_MS};
use cluster::catalog::TenantRecord;
use node_api::usage::{UsageParams, UsageRow, UsageView};
use node_base::rfc3339;

use crate::context::{params, HttpRequestContext};
use crate::problem::{AccessKind, HttpProblem, ProblemKind};

/// Tenants times periods in one response.
const ROWS_MAX: usize = 100_000;
/// After this time, a shard counts as missing.
const SHARD_TIMEOUT: Duration = Duration::from_secs(5);
const REPORT_TIMEOUT: Duration = Duration::from_secs(60);

#[utoipa::path(get, path = "/api/v1/usage", tag = "usage", operation_id = "getUsage", params(UsageParams),
    responses((status = 200, description = "The usage of the selected tenant, or of all tenants if a cluster token selects none. Check `complete`", body = UsageView),
        (status = 400, description = "A parameter is invalid, or tenants times periods exceeds 100,000")))]
pub async fn get(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    Ok(HttpResponse::Ok().json(read(&context, &params(&context.request)?).await?))
}

async fn read(context: &HttpRequestContext, query: &UsageParams) -> Result<UsageView, HttpProblem> {
    crate::security::require_level(&context.app)?;
    let cluster = &context.data_services()?.cluster;
    let (now, tenants) = (cluster.clock().now(), visible_tenants(context));
    let length = periods::PeriodLength::parse(query.by.as_deref().unwrap_or("tenant"))?;
    let boundaries = periods::boundaries(query, length, now, ROWS_MAX / tenants.len().max(1))?;
    context.reserve_page().await?;
    let ids: Vec<TenantId> = tenants.iter().map(|tenant| tenant.id).collect();
    let report = within_deadline(
        context,
        node_usage::tenant_usage(cluster, &ids, &boundaries, shard_timeout(context)),
    )
    .await?;
    let current = cluster.quotas().usage().await;

    let times: Vec<String> = boundaries.iter().copied().map(rfc3339::text).collect();
    let mut items = Vec::new();
    for tenant in &tenants {
        for (index, period) in (0..).zip(times.windows(2)) {
            let counts = report.periods.get(&(tenant.id, index)).copied();
            items.extend(
                counts
                    .or(length.is_none().then(UsageCounts::default))
                    .map(|counts| row(&tenant.name, period, &counts)),
            );
        }
    }
    let problems = problems(context, &report, &tenants, boundaries[0], now);
    let used = tenants
        .iter()
        .filter_map(|tenant| Some((tenant, current.get(&tenant.id)?)));
    Ok(UsageView {
        from: times[0].clone(),
        to: times[times.len() - 1].clone(),
        as_of: rfc3339::text(now),
        complete: problems.is_empty(),
        missing_shards: report.missing_shards.iter().map(|shard| shard.0).collect(),
        problems,
        devices: used.clone().map(|(_, used)| used.devices).sum(),
        warnings: used.flat_map(|(tenant, used)| used.quota_warnings(tenant)).collect(),
        items,
    })
}

pub async fn of_devices(
    context: &HttpRequestContext,
    devices: &[FoundDevice],
) -> Result<BTreeMap<DeviceId, DeviceUsage>, HttpProblem> {
    crate::security::require_level(&context.app)?;
    let keys = devices
        .iter()
        .map(|found| DeviceKey::new(context.tenant, found.view.id.clone()));
    let usage = node_usage::device_usage(&context.data_services()?.cluster, keys.collect(), context.remaining());
    context.finish(usage, AccessKind::Read).await
}

/// Sorted by name. A cluster token can select any tenant, so it may also read all at once.
pub fn visible_tenants(context: &HttpRequestContext) -> Vec<TenantRecord> {
    let all = context.app.backend.tenants().borrow().clone();
    let visible = all.all().filter(|tenant| {
        context
            .principal
            .selected_tenant
            .is_none_or(|selected| selected == tenant.id)
    });
    let mut visible: Vec<TenantRecord> = visible.cloned().collect();
    visible.sort_by(|a, b| a.name.cmp(&b.name));
    visible
}

fn problems(
    context: &HttpRequestContext,
    report: &UsageReport,
    tenants: &[TenantRecord],
    from: Timestamp,
    now: Timestamp,
) -> Vec<String> {
    let mut problems = Vec::from_iter(describe_missing(&report.missing_shards));
    if let Some(since) = report.counted_since.filter(|since| from < *since) {
        problems.push(format!(
            "usage is counted only since the upgrade at {}",
            rfc3339::text(since)
        ));
    }
    if from.plus_millis(USAGE_RETENTION_MS + HOUR_MS) < now {
        problems.push("usage is retained for 400 days, and the period begins earlier".to_owned());
    }
    let stamps = context.app.backend.tenants().borrow().stamps().clone();
    let standbys = tenants
        .iter()
        .filter(|tenant| !stamps.phase(tenant.id).accepts_writes());
    problems.extend(standbys.map(|tenant| {
        format!(
            "tenant {} is not active on this stamp, so its counts may lag",
            tenant.name
        )
    }));
    problems
}

fn describe_missing(shards: &BTreeSet<ShardId>) -> Option<String> {
    let names: Vec<String> = shards.iter().map(ShardId::to_string).collect();
    (!names.is_empty()).then(|| format!("these shards did not respond: {}", names.join(", ")))
}

fn shard_timeout(context: &HttpRequestContext) -> Duration {
    context.requested_timeout().map_or(SHARD_TIMEOUT, |timeout| timeout / 2)
}

async fn within_deadline<T>(
    context: &HttpRequestContext,
    report: impl std::future::Future<Output = T>,
) -> Result<T, HttpProblem> {
    let report = tokio::time::timeout(context.requested_timeout().unwrap_or(REPORT_TIMEOUT), report);
    context
        .until_abandoned(report)
        .await?
        .map_err(|_| HttpProblem::of_call(CallError::Unknown, AccessKind::Read))
}

fn bad_parameter(detail: impl Into<String>) -> HttpProblem {
    HttpProblem::new(ProblemKind::BadParameter, detail.into())
}

fn row(tenant: &str, period: &[String], counts: &UsageCounts) -> UsageRow {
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
    }
}
