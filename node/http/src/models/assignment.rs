//! Endpoints that assign a model to one page of devices, and manage standing assignments.

use actix_web::{web, HttpResponse};
use actors::expr::{Expr, ExprDialect};
use actors::level::Level;
use actors::payload::StandingAssignment;
use cluster::api::DeviceQuery;
use cluster::catalog::{DefinitionDraft, StoredDefinition};
use node_analytics::models::assignment::{assign, AssignmentAction};
use node_api::models::{
    ModelAssignment, ModelAssignmentBody, ModelEnforcement, StandingAssignmentList, StandingAssignmentView,
};
use node_base::rfc3339;
use serde_json::json;

use crate::body::{HttpRequestBody, JSON};
use crate::context::HttpRequestContext;
use crate::cursor;
use crate::definitions::{all, find, remove};
use crate::problem::{HttpProblem, ProblemKind};

const PAGE_DEVICES: u32 = 500;

#[utoipa::path(post, path = "/api/v1/models/{id}/assign", tag = "models", operation_id = "assignModel",
    params(("id" = String, Path, description = "The model's DTMI")), request_body = ModelAssignmentBody,
    responses((status = 200, description = "The result for up to 500 devices. Repeating the request is safe", body = ModelAssignment),
        (status = 404, description = "The tenant has no such model"),
        (status = 409, description = "With `standing`: the tenant has 100 such assignments, or a node runs an older version")))]
pub async fn post(
    context: HttpRequestContext,
    id: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let request: ModelAssignmentBody = body.object(&[JSON])?;
    crate::devices::check_level(&context, Some(Level::INSIGHT))?;
    let filter = Expr::parse(&request.condition, ExprDialect::Device).map_err(crate::query::bad_filter)?;
    let action = match (request.remove, request.standing) {
        (true, _) => AssignmentAction::Remove,
        (false, true) => AssignmentAction::Standing,
        (false, false) => AssignmentAction::Explicit,
    };
    if action != AssignmentAction::Remove {
        super::resolve(&context, &id)?;
    }
    let (name, is_first_page) = (StandingAssignment::id_of(&filter), request.cursor.is_none());
    let filter = match action {
        AssignmentAction::Remove => {
            remove_standing(&context, &name, &id).await?;
            filter.and(super::has_model(&id)?)
        }
        AssignmentAction::Standing if is_first_page => {
            put_standing(&context, &name, &id, &filter).await?;
            filter
        }
        AssignmentAction::Standing => {
            crate::devices::check_level(&context, Some(Level::MODEL_ADOPTION))?;
            filter
        }
        AssignmentAction::Explicit => filter,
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
    let mut result = assign(context.client(), &context.actor(), page.devices, &id, action).await?;
    let gains_devices =
        action == AssignmentAction::Standing || action == AssignmentAction::Explicit && result.changed > 0;
    if gains_devices && super::enforcement_of(&context, &id) == ModelEnforcement::Enforce {
        result.warnings.push(format!(
            "{id} is enforced, so desired properties, method calls, jobs and configurations that it does not declare \
             now fail for these devices; to accept and report them, run `holdfast model set '{id}' --enforcement report`"
        ));
    }
    result.next = page.next.map(|next| cursor::write(context.tenant, Some(&filter), next));
    Ok(HttpResponse::Ok().json(result))
}

#[utoipa::path(get, path = "/api/v1/model-assignments", tag = "models", operation_id = "listModelAssignments",
    responses((status = 200, description = "The standing assignments of the tenant", body = StandingAssignmentList)))]
pub async fn list(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let mut stored = all::<StandingAssignment>(&context);
    stored.sort_by_cached_key(|it| std::cmp::Reverse(it.read().map_or(0, |it| it.rank)));
    let view = |stored: StoredDefinition<StandingAssignment>| {
        let assignment = stored.read_or_skip()?;
        Some(StandingAssignmentView {
            model: assignment.model,
            condition: assignment.condition.to_string(),
            updated_at: rfc3339::text(stored.record.changed),
            by: stored.record.changed_by.clone(),
            id: stored.name,
        })
    };
    let items = stored.into_iter().filter_map(view).collect();
    Ok(HttpResponse::Ok().json(StandingAssignmentList { items }))
}

#[utoipa::path(delete, path = "/api/v1/model-assignments/{id}", tag = "models", operation_id = "deleteModelAssignment",
    params(("id" = String, Path, description = "Standing assignment")),
    responses((status = 204, description = "The assignment is deleted. Its devices lose the model in the background"),
        (status = 404, description = "The tenant has no such assignment")))]
pub async fn delete(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    remove::<StandingAssignment>(&context, &id).await
}

/// A replaced assignment keeps its rank, so that a new version of a model takes no devices from newer conditions.
async fn put_standing(context: &HttpRequestContext, id: &str, model: &str, filter: &Expr) -> Result<(), HttpProblem> {
    if !context.app.backend.sync_catalog(context.remaining()).await {
        return Err(crate::stale_catalog::not_current());
    }
    let known = find::<StandingAssignment>(context, id).ok();
    let mut fields = json!({ "model": model, "where": filter.to_string() });
    match known.and_then(|it| it.read_or_skip()) {
        Some(known) if known.model == model => return Ok(()),
        Some(known) => fields["rank"] = known.rank.into(),
        None => {}
    }
    crate::standby_level::require(context, "a standing assignment", Level::MODEL_ADOPTION).await?;
    let (draft, _) = DefinitionDraft::<StandingAssignment>::parse(id, fields.to_string())?;
    super::unconditional_writer(context).put(draft).await?;
    Ok(())
}

/// Deletes the standing assignment with this id, if it assigns `model`.
async fn remove_standing(context: &HttpRequestContext, id: &str, model: &str) -> Result<(), HttpProblem> {
    let stored = find::<StandingAssignment>(context, id)
        .ok()
        .and_then(|it| it.read_or_skip());
    if stored.is_some_and(|it| it.model == model) {
        let (writer, backend) = (super::unconditional_writer(context), &context.app.backend);
        writer.remove::<StandingAssignment>(id).await?;
        backend.sync_catalog(context.remaining()).await;
        writer.await_leaders(backend.definitions().version).await;
    }
    Ok(())
}
