//! Endpoints for saved dashboards. The node stores them; the console runs their queries with the viewer's permissions.

mod grafana;

use actix_web::{web, HttpResponse};
use cluster::catalog::{
    DefinitionDraft, DefinitionKind, DefinitionSource, DefinitionType, InvalidDefinition, StoredDefinition,
    UnreadableDefinition,
};
use node_api::dashboards::{DashboardList, DashboardSpec, DashboardView};
use node_base::rfc3339;
use serde_json::json;

use crate::body::{HttpRequestBody, JSON};
use crate::context::HttpRequestContext;
use crate::definitions::{all, find, or_skip, remove, tagged, writer, ConditionHeaders};
use crate::problem::{HttpProblem, ProblemKind};

struct Dashboard(DashboardSpec);

impl DefinitionType for Dashboard {
    const KIND: DefinitionKind = DefinitionKind::Dashboard;

    fn parse(source: DefinitionSource<'_>) -> Result<Self, InvalidDefinition> {
        source.json().map(Self)
    }
}

#[utoipa::path(get, path = "/api/v1/dashboards", tag = "console", operation_id = "listDashboards",
    responses((status = 200, description = "The tenant's dashboards, ordered by name", body = DashboardList)))]
pub async fn list(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    context.reserve_page().await?;
    let items = all(&context).iter().map(view).filter_map(or_skip).collect();
    Ok(HttpResponse::Ok().json(DashboardList { items }))
}

#[utoipa::path(get, path = "/api/v1/dashboards/{name}", tag = "console", operation_id = "getDashboard",
    params(("name" = String, Path, description = "Dashboard")),
    responses((status = 200, description = "The dashboard, with its `ETag`", body = DashboardView),
        (status = 404, description = "The tenant has no such dashboard")))]
pub async fn get(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    respond(&find(&context, &name)?)
}

#[utoipa::path(get, path = "/api/v1/dashboards/{name}/grafana", tag = "console", operation_id = "exportDashboard",
    params(("name" = String, Path, description = "Dashboard")),
    responses((status = 200, description = "A Grafana dashboard for its PostgreSQL data source", body = Object),
        (status = 404, description = "The tenant has no such dashboard")))]
pub async fn export(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    Ok(HttpResponse::Ok().json(grafana::dashboard(&view(&find(&context, &name)?)?)))
}

#[utoipa::path(put, path = "/api/v1/dashboards/{name}", tag = "console", operation_id = "putDashboard",
    params(("name" = String, Path, description = "1 to 64 letters, digits and -._"), ConditionHeaders), request_body = DashboardSpec,
    responses((status = 200, description = "The dashboard is saved", body = DashboardView),
        (status = 409, description = "The limit on dashboards is reached"),
        (status = 412, description = "`If-Match` or `If-None-Match` does not hold")))]
pub async fn put(
    context: HttpRequestContext,
    name: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    Dashboard::KIND.check_name(&name)?;
    let spec = DashboardSpec::parse(body.object(&[JSON])?)
        .map_err(|(key, reason)| HttpProblem::new(ProblemKind::InvalidBody, format!("{key}: {reason}")))?;
    let (draft, _) = DefinitionDraft::parse(&name, json!(spec).to_string())?;
    respond(&writer(&context)?.put(draft).await?)
}

#[utoipa::path(delete, path = "/api/v1/dashboards/{name}", tag = "console", operation_id = "deleteDashboard",
    params(("name" = String, Path, description = "Dashboard"), ConditionHeaders),
    responses((status = 204, description = "The dashboard is deleted"),
        (status = 404, description = "The tenant has no such dashboard")))]
pub async fn delete(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    remove::<Dashboard>(&context, &name).await
}

fn respond(stored: &StoredDefinition<Dashboard>) -> Result<HttpResponse, HttpProblem> {
    Ok(tagged(stored).json(view(stored)?))
}

fn view(stored: &StoredDefinition<Dashboard>) -> Result<DashboardView, UnreadableDefinition> {
    let DashboardSpec { title, panels } = stored.read()?.0;
    Ok(DashboardView {
        name: stored.name.clone(),
        title,
        panels,
        updated_at: rfc3339::text(stored.record.changed),
        by: stored.record.changed_by.clone(),
    })
}
