//! Endpoints for saved dashboards. The node stores them; the console runs their queries with the viewer's permissions.

mod grafana;

use actix_web::http::header::ETAG;
use actix_web::{web, HttpResponse};
use cluster::catalog::{Definition, DefinitionKind};
use node_api::dashboards::{DashboardList, DashboardSpec, DashboardView};
use node_base::rfc3339;
use serde_json::json;

use crate::body::{HttpRequestBody, JSON};
use crate::context::HttpRequestContext;
use crate::definitions::{check_name, define, expected_revision, find, remove};
use crate::etag;
use crate::problem::{HttpProblem, ProblemKind};

const KIND: DefinitionKind = DefinitionKind::Dashboard;

#[utoipa::path(get, path = "/api/v1/dashboards", tag = "console", operation_id = "listDashboards",
    responses((status = 200, description = "The tenant's dashboards, ordered by name", body = DashboardList)))]
pub async fn list(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    context.reserve_page().await?;
    let definitions = context.app.backend.definitions();
    let items = definitions
        .for_tenant(context.tenant, KIND)
        .map(|(name, definition)| view(name, definition));
    Ok(HttpResponse::Ok().json(DashboardList {
        items: items.collect::<Result<_, _>>()?,
    }))
}

#[utoipa::path(get, path = "/api/v1/dashboards/{name}", tag = "console", operation_id = "getDashboard",
    params(("name" = String, Path, description = "Dashboard")),
    responses((status = 200, description = "The dashboard, with its `ETag`", body = DashboardView),
        (status = 404, description = "The tenant has no such dashboard")))]
pub async fn get(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    respond(&name, &*find(&context, KIND, &name)?)
}

#[utoipa::path(get, path = "/api/v1/dashboards/{name}/grafana", tag = "console", operation_id = "exportDashboard",
    params(("name" = String, Path, description = "Dashboard")),
    responses((status = 200, description = "A Grafana dashboard for its PostgreSQL data source", body = Object),
        (status = 404, description = "The tenant has no such dashboard")))]
pub async fn export(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    Ok(HttpResponse::Ok().json(grafana::dashboard(&view(&name, &*find(&context, KIND, &name)?)?)))
}

#[utoipa::path(put, path = "/api/v1/dashboards/{name}", tag = "console", operation_id = "putDashboard",
    params(("name" = String, Path, description = "1 to 64 letters, digits and -._")), request_body = DashboardSpec,
    responses((status = 200, description = "The dashboard is saved", body = DashboardView),
        (status = 409, description = "The limit on dashboards is reached"),
        (status = 412, description = "`If-Match` or `If-None-Match` does not hold")))]
pub async fn put(
    context: HttpRequestContext,
    name: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    check_name(&name)?;
    let spec = DashboardSpec::parse(body.object(&[JSON])?)
        .map_err(|(key, reason)| HttpProblem::new(ProblemKind::InvalidBody, format!("{key}: {reason}")))?;
    let revision = expected_revision(&context, KIND, &name)?;
    respond(
        &name,
        &define(&context, (KIND, name.clone()), json!(spec).to_string(), revision).await?,
    )
}

#[utoipa::path(delete, path = "/api/v1/dashboards/{name}", tag = "console", operation_id = "deleteDashboard",
    params(("name" = String, Path, description = "Dashboard")),
    responses((status = 204, description = "The dashboard is deleted"),
        (status = 404, description = "The tenant has no such dashboard")))]
pub async fn delete(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    remove(&context, (context.tenant, KIND, name.into_inner())).await
}

fn respond(name: &str, definition: &Definition) -> Result<HttpResponse, HttpProblem> {
    Ok(HttpResponse::Ok()
        .insert_header((ETAG, etag::text(definition.revision)))
        .json(view(name, definition)?))
}

fn view(name: &str, definition: &Definition) -> Result<DashboardView, HttpProblem> {
    let unreadable = |error| {
        HttpProblem::new(
            ProblemKind::Internal,
            format!("failed to read dashboard {name}: {error}; replace or delete it"),
        )
    };
    let DashboardSpec { title, panels } = serde_json::from_str(&definition.text).map_err(unreadable)?;
    Ok(DashboardView {
        name: name.to_owned(),
        title,
        panels,
        updated_at: rfc3339::text(definition.changed),
        by: definition.changed_by.clone(),
    })
}
