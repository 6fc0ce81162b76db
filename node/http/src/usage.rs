//! Endpoints for metered usage.

use std::collections::BTreeMap;
use std::time::Duration;

use actix_web::HttpResponse;
use actors::id::{DeviceId, DeviceKey};
use actors::ports::CallError;
use actors::usage::DeviceUsage;
use cluster::api::FoundDevice;
use cluster::catalog::stamps::ReplicationPhase;
use cluster::catalog::TenantRecord;
use node_api::usage::{ChattyParams, ChattyReport, ForecastParams, ForecastView, UsageParams, UsageView};
use node_usage::{ChattyQuery, UsageParamError, UsageQuery};

use crate::context::{params, HttpRequestContext};
use crate::problem::{AccessKind, HttpProblem, ProblemKind};
use crate::respond::bad_param;

/// After this time, a shard counts as missing.
const SHARD_TIMEOUT: Duration = Duration::from_secs(5);
const REPORT_TIMEOUT: Duration = Duration::from_secs(60);

impl From<UsageParamError> for HttpProblem {
    fn from(error: UsageParamError) -> Self {
        Self::new(ProblemKind::BadParameter, error.to_string())
    }
}

#[utoipa::path(get, path = "/api/v1/usage", tag = "usage", operation_id = "getUsage", params(UsageParams),
    responses((status = 200, description = "The usage of the selected tenant, or of all tenants if a cluster token selects none. Check `complete`", content((UsageView = "application/json"), (String = "text/csv"))),
        (status = 400, description = "A parameter is invalid, or tenants times periods exceeds 100,000")))]
pub async fn get(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let query: UsageParams = params(&context.request)?;
    match query.format.as_deref() {
        None | Some("json") => Ok(HttpResponse::Ok().json(read(&context, &query).await?)),
        Some("csv") => {
            let csv = node_usage::to_csv(&read(&context, &query).await?);
            let media_type = node_formats::csv::output::MEDIA_TYPE;
            Ok(HttpResponse::Ok().content_type(media_type).body(csv))
        }
        Some(other) => Err(bad_param("format", other, "json or csv")),
    }
}

#[utoipa::path(get, path = "/api/v1/usage/chatty", tag = "usage", operation_id = "getChattyDevices", params(ChattyParams),
    responses((status = 200, description = "Outliers, reconnect loops and steady fields of the tenant. Check `complete`", body = ChattyReport)))]
pub async fn chatty(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    crate::security::require_level(&context.app)?;
    let query = ChattyQuery::parse(context.tenant, &params(&context.request)?)?;
    context.reserve_page().await?;
    let report = query.analyze(&context.data_services()?.cluster, shard_timeout(&context));
    Ok(HttpResponse::Ok().json(within_deadline(&context, report).await?))
}

#[utoipa::path(get, path = "/api/v1/usage/forecast", tag = "usage", operation_id = "getForecast", params(ForecastParams),
    responses((status = 200, description = "A forecast from the usage of the last seven days", body = ForecastView)))]
pub async fn forecast(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let query: ForecastParams = params(&context.request)?;
    let devices = query
        .devices
        .map(|text| whole_number("devices", &text, 1..=100_000_000))
        .transpose()?;
    let growth = query
        .growth
        .map_or(Ok(0.0), |text| whole_number("growth", &text, 0..=40))?
        / 100.0;
    let period = UsageParams {
        from: Some("-7d".to_owned()),
        by: Some("hour".to_owned()),
        ..UsageParams::default()
    };
    let hourly = read(&context, &period).await?;
    context.release_page();
    let (wait, period) = node_cost::MeteredUsage::second_request(&hourly);
    context.until_abandoned(tokio::time::sleep(wait)).await?;
    let total = read(&context, &period).await?;
    Ok(HttpResponse::Ok().json(node_cost::forecast_view(
        &node_cost::MeteredUsage { hourly, total },
        devices,
        growth,
        node_base::clock::now(),
    )))
}

async fn read(context: &HttpRequestContext, query: &UsageParams) -> Result<UsageView, HttpProblem> {
    crate::security::require_level(&context.app)?;
    let cluster = &context.data_services()?.cluster;
    let query = UsageQuery::parse(query, visible_tenants(context), cluster.clock().now())?;
    context.reserve_page().await?;
    let report = within_deadline(context, query.read(cluster, shard_timeout(context))).await?;
    let service = &context.data_services()?.stamps;
    let stamps = service.stamps();
    let standby_lag = |tenant| {
        let record = stamps.tenants.get(&tenant);
        service.lag(tenant, record.filter(|it| it.phase == ReplicationPhase::Standby)?)
    };
    Ok(query.view(cluster, &report, standby_lag).await)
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

fn whole_number(name: &str, text: &str, range: std::ops::RangeInclusive<u32>) -> Result<f64, HttpProblem> {
    let number = text.parse().ok().filter(|number| range.contains(number));
    number.map(f64::from).ok_or_else(|| {
        bad_param(
            name,
            text,
            &format!("a whole number from {} to {}", range.start(), range.end()),
        )
    })
}
