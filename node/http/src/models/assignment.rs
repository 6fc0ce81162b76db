//! Assigns a model to devices that announce none.

use actix_web::{web, HttpResponse};
use actors::device::{Command, CommandResponse};
use actors::expr::{Expr, ExprDialect};
use actors::id::DeviceKey;
use actors::level::Level;
use cluster::api::DeviceQuery;
use futures::StreamExt;
use node_api::models::{ModelAssignment, ModelAssignmentBody};

use crate::body::{HttpRequestBody, JSON};
use crate::context::{unexpected_reply, HttpRequestContext};
use crate::cursor;
use crate::problem::{AccessKind, HttpProblem, ProblemKind};

const PAGE_DEVICES: u32 = 500;
const CONCURRENT_WRITES: usize = 64;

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
    let (model, filter) = match request.remove {
        true => (None, filter.and(super::has_model(&id)?)),
        false => (Some(super::resolve(&context, &id)?.id.clone()), filter),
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
    let page = context
        .finish(
            context.app.backend.find_devices(query, true, context.remaining()),
            AccessKind::Read,
        )
        .await?;
    let (unchanged, others): (Vec<_>, Vec<_>) = page
        .devices
        .into_iter()
        .partition(|found| found.twin.as_ref().is_some_and(|twin| twin.model == model));
    let mut result = ModelAssignment {
        unchanged: unchanged.len() as u64,
        next: page.next.map(|next| cursor::write(context.tenant, Some(&filter), next)),
        ..ModelAssignment::default()
    };

    let keys: Vec<_> = others
        .into_iter()
        .map(|found| DeviceKey::new(context.tenant, found.view.id))
        .collect();
    let writes = futures::stream::iter(&keys)
        .map(|key| context.call(key, Command::AssignModel(model.clone()), AccessKind::Write));
    let mut writes = writes.buffer_unordered(CONCURRENT_WRITES);
    while let Some(reply) = writes.next().await {
        match reply.map(|reply| reply.answer) {
            Ok(CommandResponse::Twin(twin)) if twin.model == model => result.changed += 1,
            Ok(CommandResponse::Twin(_)) => result.announced += 1,
            Ok(other) => return Err(unexpected_reply(&other)),
            Err(problem) if problem.kind == ProblemKind::DeviceNotFound => {}
            Err(problem) => return Err(problem),
        }
    }
    Ok(HttpResponse::Ok().json(result))
}
