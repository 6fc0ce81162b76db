//! Endpoints for retention policies, which decide how long archived telemetry and its rollups are kept.

use std::cmp::Reverse;

use actix_web::{web, HttpResponse};
use cluster::catalog::{DefinitionDraft, StoredDefinition};
use node_api::retention::{
    ExpiryPreview, RetentionPolicyList, RetentionPolicySpec, RetentionPolicyView, RetentionPutParams,
};
use node_archive::{PolicyOptions, RetentionPolicy};
use node_base::rfc3339;
use serde_json::json;

use super::archive;
use super::body::{HttpRequestBody, JSON};
use super::context::{params, HttpRequestContext};
use super::definitions::{all, find, remove, tagged, writer, ConditionHeaders};
use super::problem::{HttpProblem, ProblemKind};

#[utoipa::path(get, path = "/api/v1/retention-policies", tag = "archive", operation_id = "listRetentionPolicies",
    responses((status = 200, description = "All retention policies of the tenant", body = RetentionPolicyList)))]
pub async fn list(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let mut items = all(&context).iter().map(view).collect::<Result<Vec<_>, _>>()?;
    // The sort is stable, and the definitions are ordered by name.
    items.sort_by_key(|item| (item.name == "default", Reverse(item.priority), item.condition.is_none()));
    Ok(HttpResponse::Ok().json(RetentionPolicyList { items }))
}

#[utoipa::path(get, path = "/api/v1/retention-policies/{name}", tag = "archive", operation_id = "getRetentionPolicy",
    params(("name" = String, Path, description = "Retention policy")),
    responses((status = 200, description = "The policy", body = RetentionPolicyView)))]
pub async fn get(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let stored = find(&context, &name)?;
    Ok(tagged(&stored).json(view(&stored)?))
}

#[utoipa::path(put, path = "/api/v1/retention-policies/{name}", tag = "archive", operation_id = "putRetentionPolicy",
    params(("name" = String, Path, description = "1 to 64 letters, digits and -._; `default` applies to messages that match no other policy"), ConditionHeaders,
        RetentionPutParams),
    request_body = RetentionPolicySpec,
    responses((status = 200, description = "The policy is saved, unless `dry_run=true`. `remains` says where the messages stay for longer. A preview has no deadline", body = RetentionPolicyView),
        (status = 409, description = "The change shortens retention and needs `confirm=true` (the problem's `expires` has what would be deleted), or the limit on policies is reached")))]
pub async fn put(
    context: HttpRequestContext,
    name: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let RetentionPutParams {
        confirm,
        archived,
        dry_run,
        ..
    } = params(&context.request)?;
    let spec: RetentionPolicySpec = body.object(&[JSON])?;
    let (draft, policy) = DefinitionDraft::parse(&name, json!(spec).to_string())?;
    let archive = archive::service(&context)?;
    // The preview compares with the stored policy, which may just have changed at another node.
    if !context.app.backend.sync_catalog(context.remaining()).await {
        return Err(super::stale_catalog::not_current());
    }
    let writer = writer(&context)?;
    let expected = writer.check::<RetentionPolicy>(&name).await?;
    let previewed = find::<RetentionPolicy>(&context, &name).map_or(0, |stored| stored.record.revision);
    let options = PolicyOptions {
        includes_archived: archived,
        is_dry_run: dry_run,
        count_timeout: (confirm && !dry_run).then(|| context.remaining() / 2),
    };
    let preview = archive.preview_policy(context.tenant, policy, options);
    let preview = context.until_abandoned(preview).await??;
    super::warnings::set(&context, preview.warnings.iter().cloned());
    let (expires, remains) = (preview.expires, preview.remains.clone());
    if dry_run {
        return Ok(HttpResponse::Ok().json(RetentionPolicyView {
            expires: Some(expires),
            remains,
            ..view_of(&name, spec)
        }));
    }
    if expires.shortens && !confirm {
        return Err(confirmation_required(&name, expires).with("remains", json!(remains)));
    }
    let stored = writer.commit(draft, expected.or(Some(previewed))).await?;
    if archived {
        context.audit_request(
            "archive",
            &json!({ "requested": "apply retention policy", "policy": *name }),
        );
    }
    archive.apply_policy(context.tenant, preview).await?;
    Ok(tagged(&stored).json(RetentionPolicyView {
        expires: expires.shortens.then_some(expires),
        remains,
        ..view(&stored)?
    }))
}

#[utoipa::path(delete, path = "/api/v1/retention-policies/{name}", tag = "archive", operation_id = "deleteRetentionPolicy",
    params(("name" = String, Path, description = "Retention policy"), ConditionHeaders),
    responses((status = 204, description = "The policy is deleted. Its files are kept and no longer expire")))]
pub async fn delete(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    remove::<RetentionPolicy>(&context, &name).await
}

fn view(stored: &StoredDefinition<RetentionPolicy>) -> Result<RetentionPolicyView, HttpProblem> {
    Ok(RetentionPolicyView {
        updated_at: rfc3339::text(stored.record.changed),
        by: stored.record.changed_by.clone(),
        ..view_of(&stored.name, stored.fields()?)
    })
}

/// A policy that is not stored has no time and no author.
fn view_of(name: &str, spec: RetentionPolicySpec) -> RetentionPolicyView {
    RetentionPolicyView {
        name: name.to_owned(),
        condition: spec.condition,
        priority: spec.priority.unwrap_or(0),
        keep: spec.keep.unwrap_or_else(|| "forever".to_owned()),
        time_field: spec.time_field.unwrap_or_else(|| "device".to_owned()),
        rollups: spec.rollups,
        updated_at: String::new(),
        by: String::new(),
        device_history: spec.device_history,
        expires: None,
        remains: Vec::new(),
    }
}

fn confirmation_required(name: &str, preview: ExpiryPreview) -> HttpProblem {
    let detail = format!(
        "this shortens the retention of policy {name:?}: {preview} would be deleted now, and the rest expires \
         earlier; nothing was changed, repeat with confirm=true"
    );
    HttpProblem::new(ProblemKind::ConfirmationRequired, detail).with("expires", json!(preview))
}
