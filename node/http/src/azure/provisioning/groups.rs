//! `/enrollmentGroups`. A group's quarantine and allocation, which Azure cannot express, are left unchanged.

use actix_web::{web, HttpResponse};
use cluster::admin::{PutEnrollment, ReadEnrollments};
use node_api::enrollments::EnrollmentGroupView;
use serde_json::Value;

use super::document::{self, AzureEnrollment};
use super::{check_etag, expected_version, paging, respond};
use crate::azure::{if_match, AzureIfMatch};
use crate::body::{HttpRequestBody, JSON};
use crate::context::HttpRequestContext;
use crate::enrollments::{self as native, group_view};
use crate::membership::admin;
use crate::problem::{HttpProblem, ProblemKind};

const CERTIFICATES: &str = "signingCertificates";

pub async fn put(
    context: HttpRequestContext,
    id: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let stored = store(&context, &id, body.object(&[JSON])?, if_match(context.headers())).await?;
    Ok(respond(&to_json(stored)))
}

pub async fn get(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    Ok(respond(&to_json(read(&context, &id).await?.without_keys())))
}

pub async fn attestation(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    Ok(respond(&to_json(read(&context, &id).await?)["attestation"]))
}

pub async fn delete(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    check_etag(&if_match(context.headers()), &read(&context, &id).await?.etag)?;
    native::remove(&context, &id).await?;
    Ok(HttpResponse::NoContent().finish())
}

pub async fn query(context: HttpRequestContext, body: HttpRequestBody) -> Result<HttpResponse, HttpProblem> {
    let (limit, after) = paging(&context, &body)?;
    let mut groups = admin(
        &context,
        ReadEnrollments {
            tenant: context.tenant,
            id: None,
        },
    )
    .await?;
    groups.retain(|(id, _)| Some(id.as_str()) > after);
    let next = groups.get(limit as usize).map(|_| groups[limit as usize - 1].0.clone());
    let items = groups
        .into_iter()
        .take(limit as usize)
        .map(|(id, group)| to_json(group_view(id, &group, None).without_keys()));
    Ok(super::page("EnrollmentGroup", &Vec::from_iter(items), next))
}

pub async fn bulk(context: HttpRequestContext, body: HttpRequestBody) -> Result<HttpResponse, HttpProblem> {
    super::bulk(
        &body,
        "enrollmentGroupId",
        async |id, document, condition| match document {
            Some(document) => store(&context, id, document, condition).await.map(drop),
            None => native::remove(&context, id).await,
        },
    )
    .await
}

async fn store(
    context: &HttpRequestContext,
    id: &str,
    document: AzureEnrollment,
    condition: AzureIfMatch,
) -> Result<EnrollmentGroupView, HttpProblem> {
    document.check(context, id)?;
    let current = match read(context, id).await {
        Err(problem) if problem.kind == ProblemKind::EnrollmentNotFound => None,
        current => Some(current?),
    };
    // Such a group registers devices in other tenants.
    context.app.backend.sync_catalog(context.remaining()).await;
    if crate::allocations::exists(context, id) {
        crate::auth::require_permission(
            &context.principal,
            node_auth::access::permission::Permission::TenantsWrite,
        )?;
    }
    let if_version = Some(expected_version(
        &condition,
        current.as_ref().map(|it| it.etag.as_str()),
    )?);
    let group = Box::new(native::to_group(document.to_body(CERTIFICATES, current.as_ref())?)?);
    only(
        admin(
            context,
            PutEnrollment {
                tenant: context.tenant,
                id: id.to_owned(),
                group,
                if_version,
            },
        )
        .await?,
    )
}

async fn read(context: &HttpRequestContext, id: &str) -> Result<EnrollmentGroupView, HttpProblem> {
    only(
        admin(
            context,
            ReadEnrollments {
                tenant: context.tenant,
                id: Some(id.to_owned()),
            },
        )
        .await?,
    )
}

fn only(mut groups: cluster::admin::Enrollments) -> Result<EnrollmentGroupView, HttpProblem> {
    let (id, group) = groups
        .pop()
        .ok_or_else(|| crate::membership::unexpected_response(&groups.into()))?;
    Ok(group_view(id, &group, None))
}

fn to_json(view: EnrollmentGroupView) -> Value {
    let mut document = document::to_json(&view, CERTIFICATES);
    document["enrollmentGroupId"] = view.id.into();
    document
}
