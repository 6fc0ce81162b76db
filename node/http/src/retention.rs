//! Endpoints for retention policies, which decide how long archived telemetry and its rollups are kept.

use std::cmp::Reverse;

use actix_web::{web, HttpResponse};
use actors::time::Timestamp;
use cluster::catalog::{Definition, DefinitionChange, DefinitionKind};
use node_api::retention::{
    ExpiryPreview, RetentionPolicyList, RetentionPolicySpec, RetentionPolicyView, RetentionPutParams,
};
use node_archive::{ArchiveError, RetentionPolicy};
use node_base::rfc3339;
use serde_json::json;

use super::archive;
use super::body::{HttpRequestBody, JSON};
use super::context::{params, HttpRequestContext};
use super::membership::admin;
use super::problem::{HttpProblem, ProblemKind};

const KIND: DefinitionKind = DefinitionKind::RetentionPolicy;

#[utoipa::path(get, path = "/api/v1/retention-policies", tag = "archive", operation_id = "listRetentionPolicies",
    responses((status = 200, description = "All retention policies of the tenant", body = RetentionPolicyList)))]
pub async fn list(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let definitions = context.app.backend.definitions();
    let policies = definitions.for_tenant(context.tenant, KIND);
    let items = policies.map(|(name, definition)| view(name, definition));
    let mut items = items.collect::<Result<Vec<_>, _>>()?;
    // The sort is stable, and the definitions are ordered by name.
    items.sort_by_key(|item| (item.name == "default", Reverse(item.priority), item.condition.is_none()));
    Ok(HttpResponse::Ok().json(RetentionPolicyList { items }))
}

#[utoipa::path(get, path = "/api/v1/retention-policies/{name}", tag = "archive", operation_id = "getRetentionPolicy",
    params(("name" = String, Path, description = "Retention policy")),
    responses((status = 200, description = "The policy", body = RetentionPolicyView)))]
pub async fn get(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let definitions = context.app.backend.definitions();
    let definition = definitions.get(&(context.tenant, KIND, name.to_string()));
    Ok(HttpResponse::Ok().json(view(&name, definition.ok_or_else(|| not_found(&name))?)?))
}

#[utoipa::path(put, path = "/api/v1/retention-policies/{name}", tag = "archive", operation_id = "putRetentionPolicy",
    params(("name" = String, Path, description = "1 to 64 letters, digits and -._; `default` applies to messages that match no other policy"),
        RetentionPutParams),
    request_body = RetentionPolicySpec,
    responses((status = 200, description = "The policy is saved. It applies only to the archive, also if that is enabled later", body = RetentionPolicyView),
        (status = 409, description = "The change shortens retention and needs `confirm=true` (the problem's `expires` has what would be deleted), or the limit on policies is reached")))]
pub async fn put(
    context: HttpRequestContext,
    name: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let RetentionPutParams { confirm, .. } = params(&context.request)?;
    let spec: RetentionPolicySpec = body.object(&[JSON])?;
    let policy = RetentionPolicy::parse(&name, &spec).map_err(ArchiveError::Invalid)?;
    let at = (context.tenant, KIND, name.to_string());
    let archive = archive::service(&context)?;
    // The preview compares with the stored policy, which may just have changed at another node.
    if !context.app.backend.sync_catalog(context.remaining()).await {
        return Err(super::stale_catalog::not_current());
    }
    let revision = context
        .app
        .backend
        .definitions()
        .get(&at)
        .map_or(0, |stored| stored.revision);
    let preview = archive.expiry_preview(context.tenant, &name, &policy).await?;
    if preview.shortens && !confirm {
        return Err(confirmation_required(&name, preview));
    }
    let change = DefinitionChange::Put {
        at,
        text: json!(spec).to_string(),
        changed: Timestamp(0),
        changed_by: String::new(),
        if_revision: Some(revision),
    };
    let definition = admin(&context, Box::new(change)).await?.definition;
    Ok(HttpResponse::Ok().json(RetentionPolicyView {
        expires: preview.shortens.then_some(preview),
        ..view(&name, &definition)?
    }))
}

#[utoipa::path(delete, path = "/api/v1/retention-policies/{name}", tag = "archive", operation_id = "deleteRetentionPolicy",
    params(("name" = String, Path, description = "Retention policy")),
    responses((status = 204, description = "The policy is deleted. Its files are kept and no longer expire")))]
pub async fn delete(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let at = (context.tenant, KIND, name.to_string());
    if context.app.backend.definitions().get(&at).is_none() {
        return Err(not_found(&name));
    }
    admin(&context, Box::new(DefinitionChange::Remove { at })).await?;
    Ok(HttpResponse::NoContent().finish())
}

fn view(name: &str, definition: &Definition) -> Result<RetentionPolicyView, HttpProblem> {
    let spec: RetentionPolicySpec = serde_json::from_str(&definition.text).map_err(|error| {
        let detail = format!("failed to read retention policy {name:?}: {error}");
        HttpProblem::new(ProblemKind::Internal, detail)
    })?;
    Ok(RetentionPolicyView {
        name: name.to_owned(),
        condition: spec.condition,
        priority: spec.priority.unwrap_or(0),
        keep: spec.keep.unwrap_or_else(|| "forever".to_owned()),
        time_field: spec.time_field.unwrap_or_else(|| "device".to_owned()),
        rollups: spec.rollups,
        updated_at: rfc3339::text(definition.changed),
        by: definition.changed_by.clone(),
        expires: None,
    })
}

fn confirmation_required(name: &str, preview: ExpiryPreview) -> HttpProblem {
    let detail = format!(
        "this shortens the retention of policy {name:?}: {preview} would be deleted now, and the rest expires \
         earlier; nothing was changed, repeat with confirm=true"
    );
    HttpProblem::new(ProblemKind::ConfirmationRequired, detail).with("expires", json!(preview))
}

fn not_found(name: &str) -> HttpProblem {
    let detail = format!("there is no retention policy {name:?}");
    HttpProblem::new(ProblemKind::RetentionPolicyNotFound, detail)
}
