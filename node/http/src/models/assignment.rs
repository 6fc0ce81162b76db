//! The endpoint that assigns a model to one page of devices.

use actix_web::{web, HttpResponse};
use actors::expr::{Expr, ExprDialect};
use actors::level::Level;
use cluster::api::DeviceQuery;
use node_analytics::models::assignment::assign;
use node_api::models::{ModelAssignment, ModelAssignmentBody};

use crate::body::{HttpRequestBody, JSON};
use crate::context::HttpRequestContext;
use crate::cursor;
use crate::problem::{HttpProblem, ProblemKind};

const PAGE_DEVICES: u32 = 500;

#[utoipa::path(post, path = "/api/v1/models/{id}/assign", tag = "models", operation_id = "assignModel",
    params(("id" = String, Path, description = "The model's DTMI")), request_body = ModelAssignmentBody,
    responses((status = 200, description = "The result for up to 500 devices. Repeating the request is safe", body = ModelAssignment),
        (status = 404, description = "The tenant has no such model")))]
pub async fn post(
    context: HttpRequestContext,
    id: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let request: ModelAssignmentBody = body.object(&[JSON])?;
    crate::devices::check_level(&context, Some(Level::INSIGHT))?;
    let filter = Expr::parse(&request.condition, ExprDialect::Device).map_err(crate::query::bad_filter)?;
    let (model, filter) = if request.remove {
        (None, filter.and(super::has_model(&id)?))
    } else {
        (Some(super::resolve(&context, &id)?.id.clone()), filter)
    };
    let read_cursor = |text: String| {
        cursor::read(context.tenant, Some(&filter), &text)
            .ok_or_else(|| HttpProblem::new(ProblemKind::InvalidBody, "cursor belongs to another request"))
    };
    let query = DeviceQuery {
        tenant: context.tenant,
        after: request.cursor.map(read_cursor).transpose()?,
        limit: PAGE_DEVICES,
        filter: Some(filter.clone()),
    };
    context.reserve_page().await?;
    let page = context.client().find_devices(query, true).await?;
    let mut result = assign(context.client(), &context.actor(), page.devices, model).await?;
    result.next = page.next.map(|next| cursor::write(context.tenant, Some(&filter), next));
    Ok(HttpResponse::Ok().json(result))
}
