//! `/enrollments`: individual enrollments.

use actix_web::{web, HttpResponse};
use actors::device::Precondition;
use node_api::enrollments::{
    EnrollmentGroupBody, EnrollmentGroupView, IndividualEnrollmentBody, IndividualEnrollmentView,
};
use serde_json::Value;

use super::document::{self, AzureEnrollment};
use super::{check_etag, expected_version, paging, respond};
use crate::azure::{if_match, AzureIfMatch};
use crate::body::{HttpRequestBody, JSON};
use crate::context::HttpRequestContext;
use crate::individual_enrollments as native;
use crate::problem::HttpProblem;

const CERTIFICATES: &str = "clientCertificates";

pub async fn put(
    context: HttpRequestContext,
    id: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    Ok(respond(&to_json(
        store(&context, &id, body.object(&[JSON])?, if_match(context.headers())).await?,
    )))
}

pub async fn get(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let found = native::read(&context, &id)
        .await?
        .ok_or_else(|| native::not_found(&id))?;
    let device = super::registrations::registered(&context, &found.device_id).await?;
    let mut document = to_json(IndividualEnrollmentView {
        enrollment: found.enrollment.without_keys(),
        ..found
    });
    document["registrationState"] = device
        .map(|it| super::registrations::to_json(&context, &id, &it))
        .into();
    Ok(respond(&document))
}

pub async fn attestation(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    Ok(respond(
        &to_json(native::read_keys(&context, &id).await?)["attestation"],
    ))
}

pub async fn delete(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    remove(&context, &id, if_match(context.headers()))
        .await
        .map(|()| HttpResponse::NoContent().finish())
}

pub async fn query(context: HttpRequestContext, body: HttpRequestBody) -> Result<HttpResponse, HttpProblem> {
    let (limit, from) = paging(&context, &body)?;
    let list = native::page(&context, limit, from).await?;
    Ok(super::page(
        "Enrollment",
        &Vec::from_iter(list.items.into_iter().map(to_json)),
        list.next,
    ))
}

pub async fn bulk(context: HttpRequestContext, body: HttpRequestBody) -> Result<HttpResponse, HttpProblem> {
    super::bulk(
        &body,
        "registrationId",
        async |id, document, condition| match document {
            Some(document) => store(&context, id, document, condition).await.map(drop),
            None => remove(&context, id, condition).await,
        },
    )
    .await
}

async fn store(
    context: &HttpRequestContext,
    id: &str,
    document: AzureEnrollment,
    condition: AzureIfMatch,
) -> Result<IndividualEnrollmentView, HttpProblem> {
    document.check(context, id)?;
    let current = native::read(context, id).await?.map(as_group);
    let condition = match expected_version(&condition, current.as_ref().map(|it| it.etag.as_str()))? {
        0 => Precondition::Absent,
        etag => Precondition::Etag(etag),
    };
    let EnrollmentGroupBody {
        primary_key,
        secondary_key,
        authorities: certificates,
        enabled,
        quarantine,
        reprovision,
        desired,
        tags,
        ..
    } = document.to_body(CERTIFICATES, current.as_ref())?;
    let device_id = document.device_id.filter(|id| !id.is_empty());
    let body = IndividualEnrollmentBody {
        device_id,
        primary_key,
        secondary_key,
        certificates,
        enabled,
        quarantine,
        reprovision,
        desired,
        tags,
    };
    native::store(context, id, body, condition).await
}

async fn remove(context: &HttpRequestContext, id: &str, condition: AzureIfMatch) -> Result<(), HttpProblem> {
    let etag = native::read(context, id)
        .await?
        .ok_or_else(|| native::not_found(id))?
        .enrollment
        .etag;
    check_etag(&condition, &etag)?;
    native::remove(
        context,
        id,
        etag.parse().map_or(Precondition::Exists, Precondition::Etag),
    )
    .await
}

fn as_group(view: IndividualEnrollmentView) -> EnrollmentGroupView {
    EnrollmentGroupView {
        authorities: view.certificates,
        ..view.enrollment
    }
}

fn to_json(view: IndividualEnrollmentView) -> Value {
    let (device, view) = (view.device_id.clone(), as_group(view));
    let mut document = document::to_json(&view, CERTIFICATES);
    (document["registrationId"], document["deviceId"]) = (view.id.into(), device.into());
    document
}
