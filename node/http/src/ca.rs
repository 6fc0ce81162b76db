//! Manages the CA that issues a tenant's device certificates.

use std::ops::RangeInclusive;

use actix_web::HttpResponse;
use cluster::catalog::definitions::DefinitionChange;
use node_api::ca::{DeviceCaBody, DeviceCaView};
use node_base::clock::now;
use node_base::rfc3339;
use node_est::ca::{DeviceCa, DeviceCaError, DAY_SECS};

use crate::body::{HttpRequestBody, JSON};
use crate::context::HttpRequestContext;
use crate::membership::admin;
use crate::problem::{HttpProblem, ProblemKind};

const LIFETIME_SECS: RangeInclusive<u64> = 10..=3650 * DAY_SECS;

#[utoipa::path(get, path = "/api/v1/ca", tag = "enrollments", operation_id = "getDeviceCa",
    responses((status = 200, description = "The tenant's CA", body = DeviceCaView), (status = 404, description = "The tenant has no CA")))]
pub async fn get(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let (ca, _) = read(&context).await?.ok_or_else(missing)?;
    Ok(HttpResponse::Ok().json(view(&context, ca).await))
}

#[utoipa::path(post, path = "/api/v1/ca", tag = "enrollments", operation_id = "createDeviceCa", request_body = DeviceCaBody,
    responses((status = 201, description = "The CA was generated or imported, and EST is enabled", body = DeviceCaView),
        (status = 409, description = "The tenant already has a CA")))]
pub async fn create(context: HttpRequestContext, body: HttpRequestBody) -> Result<HttpResponse, HttpProblem> {
    let body = body.object(&[JSON])?;
    if read(&context).await?.is_some() {
        return Err(HttpProblem::new(
            ProblemKind::Conflict,
            "the tenant already has a CA; replace it with `holdfast ca rotate`",
        ));
    }
    Ok(HttpResponse::Created().json(apply(&context, (new_ca(&context, &body)?, 0), &body).await?))
}

#[utoipa::path(post, path = "/api/v1/ca/rotate", tag = "enrollments", operation_id = "rotateDeviceCa", request_body = DeviceCaBody,
    responses((status = 200, description = "A new CA issues from now on. Existing certificates stay valid", body = DeviceCaView)))]
pub async fn rotate(context: HttpRequestContext, body: HttpRequestBody) -> Result<HttpResponse, HttpProblem> {
    let body = body.object(&[JSON])?;
    let (old, revision) = read(&context).await?.ok_or_else(missing)?;
    let mut ca = new_ca(&context, &body)?;
    ca.succeed(old);
    Ok(HttpResponse::Ok().json(apply(&context, (ca, revision), &body).await?))
}

#[utoipa::path(patch, path = "/api/v1/ca", tag = "enrollments", operation_id = "updateDeviceCa", request_body = DeviceCaBody,
    responses((status = 200, description = "The lifetime or the grace period was changed", body = DeviceCaView)))]
pub async fn update(context: HttpRequestContext, body: HttpRequestBody) -> Result<HttpResponse, HttpProblem> {
    let body: DeviceCaBody = body.object(&[JSON])?;
    if body.certificate.is_some() || body.private_key.is_some() {
        return Err(invalid("to replace the certificate or the key, rotate the CA"));
    }
    Ok(HttpResponse::Ok().json(apply(&context, read(&context).await?.ok_or_else(missing)?, &body).await?))
}

#[utoipa::path(delete, path = "/api/v1/ca", tag = "enrollments", operation_id = "deleteDeviceCa",
    responses((status = 204, description = "EST is disabled. Existing certificates stay valid, but cannot be renewed")))]
pub async fn delete(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    read(&context).await?.ok_or_else(missing)?;
    admin(
        &context,
        Box::new(DefinitionChange::Remove {
            at: DeviceCa::key(context.tenant),
        }),
    )
    .await?;
    Ok(HttpResponse::NoContent().finish())
}

pub(crate) fn missing() -> HttpProblem {
    HttpProblem::new(
        ProblemKind::NotConfigured,
        "the tenant has no CA; create one with `holdfast ca create`",
    )
}

async fn read(context: &HttpRequestContext) -> Result<Option<(DeviceCa, u64)>, HttpProblem> {
    if !context.app.backend.sync_catalog(context.remaining()).await {
        return Err(crate::stale_catalog::not_current());
    }
    Ok(DeviceCa::read(&context.app.backend.definitions(), context.tenant))
}

fn new_ca(context: &HttpRequestContext, body: &DeviceCaBody) -> Result<DeviceCa, HttpProblem> {
    let roots = context.app.backend.key_protection();
    let created = match (&body.certificate, &body.private_key) {
        (None, None) => DeviceCa::generate((context.tenant, &context.tenant_name()), roots, now()),
        (Some(certificate), Some(key)) => DeviceCa::import(context.tenant, (certificate, key), roots, now()),
        _ => return Err(invalid("an import needs both certificate and private_key")),
    };
    created.map_err(|error| match error {
        DeviceCaError::Invalid(reason) => invalid(&reason),
        DeviceCaError::Failed(_) => HttpProblem::new(ProblemKind::Internal, error.to_string()),
    })
}

async fn apply(
    context: &HttpRequestContext,
    (mut ca, revision): (DeviceCa, u64),
    body: &DeviceCaBody,
) -> Result<DeviceCaView, HttpProblem> {
    let settings = &mut ca.summary;
    settings.lifetime_secs = body.lifetime_secs.unwrap_or(settings.lifetime_secs);
    settings.grace_secs = body.grace_secs.unwrap_or(settings.grace_secs);
    if !LIFETIME_SECS.contains(&settings.lifetime_secs) || settings.grace_secs > *LIFETIME_SECS.end() {
        return Err(invalid(
            "the lifetime must be 10 s to 3650 days, and the grace period at most 3650 days",
        ));
    }
    store(context, &ca, revision).await?;
    Ok(view(context, ca).await)
}

async fn store(context: &HttpRequestContext, ca: &DeviceCa, revision: u64) -> Result<(), HttpProblem> {
    let change = ca.put_change(context.tenant, revision);
    admin(context, Box::new(change)).await.map(drop)
}

async fn view(context: &HttpRequestContext, DeviceCa { summary, chain, .. }: DeviceCa) -> DeviceCaView {
    let warning_secs = summary.warning_secs();
    DeviceCaView {
        devices_expiring: node_est::expiry::count(
            &*context.app.backend,
            context.tenant,
            warning_secs,
            context.remaining(),
        )
        .await
        .ok(),
        subject: summary.subject,
        sha256: summary.sha256,
        expires_at: rfc3339::text(summary.expires_at),
        lifetime_secs: summary.lifetime_secs,
        grace_secs: summary.grace_secs,
        est_path: format!("/.well-known/est/{}", context.tenant_name()),
        warning_secs,
        certificate: chain.concat(),
    }
}

fn invalid(reason: &str) -> HttpProblem {
    HttpProblem::new(ProblemKind::InvalidBody, format!("{reason}; nothing was changed"))
}
