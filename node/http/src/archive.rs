//! Endpoints for a tenant's Parquet archive. Operations on files have no deadline, because they can take minutes.

use actix_web::HttpResponse;
use node_api::archive::{ArchiveAdoptParams, ArchiveStatus, ArchiveVerification, ArchiveWork, DiscardFileBody};
use node_archive::{Archive, ArchiveError};
use node_auth::access::permission::Permission;
use serde_json::json;

use super::auth::require_permission;
use super::body::{HttpRequestBody, JSON};
use super::context::{params, HttpRequestContext};
use super::problem::HttpProblem;

pub fn service(context: &HttpRequestContext) -> Result<&Archive, HttpProblem> {
    Ok(&context.data_services()?.archive)
}

#[utoipa::path(get, path = "/api/v1/archive", tag = "archive", operation_id = "getArchive",
    responses((status = 200, description = "The state, size, lag and columns of the tenant's archive", body = ArchiveStatus)))]
pub async fn status(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    respond(&context, service(&context)?.status(context.tenant)).await
}

#[utoipa::path(post, path = "/api/v1/archive/flush", tag = "archive", operation_id = "flushArchive",
    responses((status = 200, description = "Everything that was acknowledged before the request is archived. Has no deadline", body = ArchiveWork),
        (status = 409, description = "The archive is not configured, or paused")))]
pub async fn flush(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let archive = service(&context)?;
    context.audit_request("archive", &json!({ "requested": "flush" }));
    respond(&context, archive.flush(context.tenant)).await
}

#[utoipa::path(post, path = "/api/v1/archive/compact", tag = "archive", operation_id = "compactArchive",
    responses((status = 200, description = "Files are rolled up, expired and merged. Has no deadline", body = ArchiveWork),
        (status = 409, description = "The archive is not configured, or paused")))]
pub async fn compact(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let archive = service(&context)?;
    context.audit_request("archive", &json!({ "requested": "compact" }));
    respond(&context, archive.compact(context.tenant)).await
}

#[utoipa::path(post, path = "/api/v1/archive/verify", tag = "archive", operation_id = "verifyArchive",
    responses((status = 200, description = "Every file was read; `damaged` lists those that differ from the manifest. Has no deadline", body = ArchiveVerification),
        (status = 409, description = "The archive is not configured")))]
pub async fn verify(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    respond(&context, service(&context)?.verify(context.tenant)).await
}

#[utoipa::path(post, path = "/api/v1/archive/adopt", tag = "archive", operation_id = "adoptArchive",
    params(ArchiveAdoptParams),
    responses((status = 200, description = "This cluster is now the only writer of the tenant's archive, and repeats its erasures there. The policies in `held_expiry` expire nothing until `confirm_expiry=true`. Has no deadline", body = ArchiveStatus),
        (status = 409, description = "The archive is not configured, or its location is empty or may contain erased or doubled rows, and `confirm=true` is missing")))]
pub async fn adopt(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let ArchiveAdoptParams {
        confirm,
        confirm_expiry,
        ..
    } = params(&context.request)?;
    let services = context.data_services()?;
    if confirm_expiry {
        require_permission(&context.principal, Permission::DataErase)?;
    }
    let request = json!({ "requested": "adopt", "confirm": confirm, "confirm_expiry": confirm_expiry });
    context.audit_request("archive", &request);
    let adoption = services.erasures.adopt_archive(context.tenant, confirm, confirm_expiry);
    let is_deleted = || context.app.backend.tenants().borrow().get(context.tenant).is_none();
    let status = match adoption.await {
        // A test run's cleanup deletes its tenant as soon as the pause ends, which can be before this response.
        Err(_) if context.tenant.is_temporary() && is_deleted() => ArchiveStatus {
            reason: Some("the test run's cleanup has deleted the tenant".to_owned()),
            ..ArchiveStatus::default()
        },
        status => status?,
    };
    Ok(HttpResponse::Ok().json(status))
}

#[utoipa::path(post, path = "/api/v1/archive/discard", tag = "archive", operation_id = "discardArchiveFile",
    request_body = DiscardFileBody,
    responses((status = 200, description = "The damaged file and its rows are removed. An intact file is refused", body = ArchiveWork),
        (status = 409, description = "The archive is not configured, or paused")))]
pub async fn discard(context: HttpRequestContext, body: HttpRequestBody) -> Result<HttpResponse, HttpProblem> {
    let DiscardFileBody { path } = body.object(&[JSON])?;
    let archive = service(&context)?;
    context.audit_request("archive", &json!({ "requested": "discard", "path": path }));
    respond(&context, archive.discard(context.tenant, path)).await
}

async fn respond<T: serde::Serialize>(
    context: &HttpRequestContext,
    operation: impl std::future::Future<Output = Result<T, ArchiveError>>,
) -> Result<HttpResponse, HttpProblem> {
    Ok(HttpResponse::Ok().json(context.until_abandoned(operation).await??))
}
