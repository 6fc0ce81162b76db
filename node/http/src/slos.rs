//! Endpoints for service level objectives, and the counting of HTTP requests for them.

use std::time::Duration;

use actix_web::dev::ServiceResponse;
use actix_web::{web, HttpMessage, HttpResponse};
use actors::level::Level;
use cluster::catalog::{DefinitionDraft, DefinitionKind, StoredDefinition};
use cluster::slo::{BurnLevel, Objective, SloIndicator, SloStatus, HISTORY_SHARD};
use node_api::slos::{SloList, SloListParams, SloPeriodParams, SloSpec, SloView, READ_ONLY_FIELDS};
use node_slo::{edit_warnings, view, PeriodReport, SloPeriod};
use serde_json::{Map, Value};

use crate::auth::Principal;
use crate::body::{HttpRequestBody, JSON};
use crate::context::{params, HttpAppState, HttpRequestContext};
use crate::definitions::{find, or_skip, remove, tagged, writer, ConditionHeaders};
use crate::problem::{AccessKind, HttpProblem, ProblemKind};

/// Parts of routes whose duration the caller determines. Only their failures are bad.
const UNTIMED_ROUTES: [&str; 12] = [
    "/sql",
    "/test",
    "/usage",
    "/report",
    "/draft",
    "/feeds",
    "/artifacts",
    "/backup",
    "/archive",
    "/erasures",
    "/device-",
    "/cluster/",
];

#[utoipa::path(get, path = "/api/v1/slos", tag = "usage", operation_id = "listSlos", params(SloListParams),
    responses((status = 200, description = "The SLOs with their status", body = SloList)))]
pub async fn list(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let query: SloListParams = params(&context.request)?;
    let mut tenants = crate::usage::visible_tenants(&context);
    tenants.retain(|tenant| query.all_tenants || tenant.id == context.tenant);
    let (cluster, definitions) = (&context.data_services()?.cluster, context.app.backend.definitions());
    let statuses = cluster.slo_status(
        |id, _| tenants.iter().any(|tenant| tenant.id == id),
        context.remaining(),
    );
    let (statuses, mut items) = (context.finish(statuses, AccessKind::Read).await?, Vec::new());
    let period = SloPeriodParams {
        month: query.month,
        time_zone: query.time_zone,
        ..SloPeriodParams::default()
    };
    for tenant in &tenants {
        for stored in definitions.list(tenant.id) {
            let status = statuses.get(&(tenant.id, stored.name.clone()));
            if let Some(view) = or_skip(view(&tenant.name, &stored, status, cluster.clock().now())) {
                items.push(for_period(&context, &stored, view, &period).await?);
            }
        }
    }
    Ok(HttpResponse::Ok().json(SloList { items }))
}

#[utoipa::path(get, path = "/api/v1/slos/{name}", tag = "usage", operation_id = "getSlo",
    params(("name" = String, Path, description = "SLO"), SloPeriodParams),
    responses((status = 200, description = "The SLO with its status. For a period, check `period.complete`", body = SloView),
        (status = 404, description = "The tenant has no such SLO")))]
pub async fn get(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let stored = find(&context, &name)?;
    let status = read_status(&context, &name).await?;
    let now = node_base::clock::now();
    let view = view(&context.tenant_name(), &stored, status.as_ref(), now)?;
    Ok(tagged(&stored).json(for_period(&context, &stored, view, &params(&context.request)?).await?))
}

#[utoipa::path(put, path = "/api/v1/slos/{name}", tag = "usage", operation_id = "putSlo",
    params(("name" = String, Path, description = "1 to 64 letters, digits and -._"), ConditionHeaders), request_body = SloSpec,
    responses((status = 200, description = "The SLO is counted. A change of indicator, threshold, where or timeslice_target starts a new budget, keeps the earlier counts, and says so in `warnings`", body = SloView),
        (status = 409, description = "The limit on SLOs is reached, or the earlier counts cannot be kept before an upgrade is finished")))]
pub async fn put(
    context: HttpRequestContext,
    name: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    DefinitionKind::Slo.check_name(&name)?;
    let mut fields: Map<String, Value> = body.exact_object(&[JSON])?;
    fields.retain(|key, _| !READ_ONLY_FIELDS.contains(&key.as_str()));
    let mut objective =
        Objective::parse(&fields).map_err(|error| HttpProblem::new(ProblemKind::InvalidBody, error.to_string()))?;
    let alarm = crate::rules::read(&name, &objective.alarm_rule(BurnLevel::Fast))?;
    crate::rules::check(&context, alarm.as_ref())?;
    let now = context.data_services()?.cluster.clock().now();
    let writer = writer(&context)?;
    let expected = writer.check::<Objective>(&name).await?;
    let known = find::<Objective>(&context, &name).ok();
    let previous = known.as_ref().and_then(|known| known.read_or_skip());
    let dropped = objective.succeed(previous.clone(), now);
    if objective.created != objective.since && context.app.backend.level() < Level::SLO_PERIODS {
        let detail = format!(
            "this edit changes what is measured, and would delete the counts; to keep them, finish the upgrade with \
             `holdfast cluster upgrade --finish`; to discard them, run `holdfast slo delete {name}` first"
        );
        return Err(HttpProblem::new(ProblemKind::ClusterConflict, detail));
    }
    if previous.as_ref().is_some_and(|it| it.since != objective.since) {
        crate::standby_level::require(&context, "keeping an SLO's earlier counts", Level::SLO_PERIODS).await?;
    }
    let warnings = previous.map(|previous| edit_warnings(&name, &previous, &objective, &dropped));
    // The condition keeps a stale catalog from discarding the counts.
    let revision = expected.unwrap_or(known.map_or(0, |known| known.record.revision));
    let (draft, _) = DefinitionDraft::parse(&name, objective.to_json().to_string())?;
    let stored = writer.commit(draft, Some(revision)).await?;
    let status = read_status(&context, &name).await.ok().flatten();
    Ok(tagged(&stored).json(SloView {
        warnings: warnings.unwrap_or_default(),
        ..view(&context.tenant_name(), &stored, status.as_ref(), now)?
    }))
}

#[utoipa::path(delete, path = "/api/v1/slos/{name}", tag = "usage", operation_id = "deleteSlo",
    params(("name" = String, Path, description = "SLO"), ConditionHeaders),
    responses((status = 204, description = "The SLO and its counts are deleted. Its alarms clear, and its jobs resume"),
        (status = 404, description = "The tenant has no such SLO")))]
pub async fn delete(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    remove::<Objective>(&context, &name).await
}

/// Whether the cluster is at fault, as opposed to the request, a quota or a device.
pub fn is_server_failure(problem: &HttpProblem) -> bool {
    problem.kind == ProblemKind::Overloaded || matches!(problem.kind.status(), 500 | 503 | 504 | 507)
}

/// Counts an authenticated request for the indicator `api`. Telemetry belongs to `ingest`, and the outcome of a method
/// call depends on the device.
pub fn count_request(response: &ServiceResponse, route: &str, elapsed: Duration) {
    let request = response.request();
    let tenant = request
        .extensions()
        .get::<Principal>()
        .map(|principal| principal.tenant);
    let Some((tenant, app)) = tenant.zip(request.app_data::<web::Data<HttpAppState>>()) else {
        return;
    };
    let slis = &app.backend.meter(tenant).slis;
    if !slis.is_counting(SloIndicator::Api)
        || route.contains("/methods")
        || request.method() == "POST" && (route.contains("/telemetry") || route.ends_with("/events"))
    {
        return;
    }
    // A standby's counts would be added at once when it becomes active.
    if !app.backend.tenants().borrow().stamps().phase(tenant).accepts_writes() {
        return;
    }
    let has_failed = response
        .response()
        .extensions()
        .get::<HttpProblem>()
        .map_or(matches!(response.status().as_u16(), 500 | 503 | 504), is_server_failure);
    let waits = request.query_string().split('&').any(|pair| pair.starts_with("wait"));
    let latency = if waits || UNTIMED_ROUTES.iter().any(|part| route.contains(part)) {
        Duration::ZERO
    } else {
        elapsed
    };
    slis.record(SloIndicator::Api, (!has_failed).then_some(latency), 1);
}

/// Replaces the counts of the window if the parameters name a period.
async fn for_period(
    context: &HttpRequestContext,
    stored: &StoredDefinition<Objective>,
    mut view: SloView,
    params: &SloPeriodParams,
) -> Result<SloView, HttpProblem> {
    let cluster = &context.data_services()?.cluster;
    let Some(objective) = stored.read_or_skip() else {
        return Ok(view);
    };
    let now = cluster.clock().now();
    let period = SloPeriod::parse(params, &objective, now);
    let Some(period) = period.map_err(|reason| HttpProblem::new(ProblemKind::BadParameter, reason))? else {
        return Ok(view);
    };
    if cluster.level() < Level::SLO_PERIODS {
        let detail =
            "periods require all nodes to be upgraded; finish the upgrade with `holdfast cluster upgrade --finish`";
        return Err(HttpProblem::new(ProblemKind::ClusterConflict, detail));
    }
    let report = PeriodReport::new(&(stored.tenant, stored.name.clone()), &objective, period, now);
    let totals = cluster
        .rpc()
        .leader(HISTORY_SHARD, report.request.clone(), context.remaining());
    report.fill(&mut view, &context.finish(totals, AccessKind::Read).await?);
    Ok(view)
}

async fn read_status(context: &HttpRequestContext, name: &str) -> Result<Option<SloStatus>, HttpProblem> {
    let statuses = context.data_services()?.cluster.slo_status(
        |tenant, slo| (tenant, slo) == (context.tenant, name),
        context.remaining(),
    );
    Ok(context.finish(statuses, AccessKind::Read).await?.into_values().next())
}
