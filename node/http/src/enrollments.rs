//! Enrollment group endpoints. Enrollment groups determine which devices may register themselves.

use actix_web::http::header::{HeaderValue, CACHE_CONTROL, ETAG};
use actix_web::{web, HttpResponse};
use actors::device::{
    check_section_write, DeviceView, Policy, RegistrationStatus, SecretKey, SectionWrite, TwinSection,
};
use actors::expr::DeviceFilters;
use base64::Engine as _;
use cluster::admin::{DeleteEnrollment, Enrollments, PutEnrollment, ReadEnrollments};
use cluster::catalog::{EnrollmentGroup, Reprovision, AUTHORITIES_MAX, AUTHORITY_BYTES_MAX};
use node_api::enrollments::{
    EnrollmentGroupBody, EnrollmentGroupList, EnrollmentGroupView, RegistrationList, RegistrationParams,
    RegistrationRecord, ReprovisionMode,
};
use node_auth::provisioning::allocation::Allocation;
use node_auth::tls;
use node_backend::RevisionCondition;
use node_base::rfc3339;
use serde_json::value::RawValue;

use super::body::{HttpRequestBody, JSON};
use super::context::{params, HttpRequestContext};
use super::credentials::key;
use super::definitions::{writer, ConditionHeaders};
use super::etag::{self, IfMatchHeader};
use super::membership::{admin, unexpected_response};
use super::problem::{HttpProblem, ProblemKind};
use super::{allocations, cursor, devices, stale_catalog};

/// How long a request waits for this node to receive the latest allocation policies.
const SYNC_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(2);

#[utoipa::path(put, path = "/api/v1/enrollments/{id}", tag = "enrollments", operation_id = "putEnrollment",
    params(("id" = String, Path, description = "Group id"),
        ("If-Match" = Option<String>, Header, description = "The etag the group must have"),
        ("If-None-Match" = Option<String>, Header, description = "* : the group must not exist yet")),
    request_body(content = EnrollmentGroupBody, description = "May be empty"),
    responses((status = 200, description = "The group is created or replaced. It takes effect on each node once replicated", body = EnrollmentGroupView)))]
pub async fn put(
    context: HttpRequestContext,
    id: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let body: EnrollmentGroupBody = if body.bytes.is_empty() {
        EnrollmentGroupBody::default()
    } else {
        body.object(&[JSON])?
    };
    let if_version = match (
        etag::if_match(context.headers())?,
        etag::must_be_absent(context.headers())?,
    ) {
        (IfMatchHeader::Version(version), false) => Some(version),
        (IfMatchHeader::Absent, true) => Some(0),
        (IfMatchHeader::Absent, false) => None,
        _ => {
            return Err(HttpProblem::new(
                ProblemKind::BadHeader,
                "send If-Match with one etag, or If-None-Match: *, or neither",
            ))
        }
    };
    context.app.backend.sync_catalog(SYNC_TIMEOUT).await;
    let allocation = body
        .allocation
        .clone()
        .map(|spec| allocations::validate(&context, spec))
        .transpose()?;
    let group = to_group(body)?;
    let put = |group, if_version| PutEnrollment {
        tenant: context.tenant,
        id: id.to_string(),
        group: Box::new(group),
        if_version,
    };
    if allocations::read(&context, &id).is_ok_and(|stored| stored == allocation) {
        return one(admin(&context, put(group, if_version)).await?, allocation);
    }
    // The group is disabled while its policy changes, so that no device registers under the wrong one.
    let disabled = admin(
        &context,
        put(
            EnrollmentGroup {
                enabled: false,
                ..group.clone()
            },
            if_version,
        ),
    )
    .await?;
    allocations::store(&context, &id, allocation.as_ref()).await?;
    let version = disabled.first().map(|(_, group)| group.version);
    one(admin(&context, put(group, version)).await?, allocation)
}

#[utoipa::path(get, path = "/api/v1/enrollments", tag = "enrollments", operation_id = "listEnrollments",
    responses((status = 200, description = "All groups, secrets included", body = EnrollmentGroupList)))]
pub async fn list(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let tenant = context.tenant;
    let groups = admin(&context, ReadEnrollments { tenant, id: None }).await?;
    let items = groups
        .iter()
        .map(|(id, group)| group_view(id.clone(), group, allocations::read_or_skip(&context, id)))
        .collect();
    Ok(HttpResponse::Ok()
        .insert_header((CACHE_CONTROL, HeaderValue::from_static("no-store")))
        .json(EnrollmentGroupList { items }))
}

#[utoipa::path(get, path = "/api/v1/enrollments/{id}", tag = "enrollments", operation_id = "getEnrollment",
    params(("id" = String, Path, description = "Group id")),
    responses((status = 200, description = "The group, secrets included", body = EnrollmentGroupView)))]
pub async fn get(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let request = ReadEnrollments {
        tenant: context.tenant,
        id: Some(id.to_string()),
    };
    context.app.backend.sync_catalog(SYNC_TIMEOUT).await;
    one(
        admin(&context, request).await?,
        allocations::read_or_skip(&context, &id),
    )
}

#[utoipa::path(delete, path = "/api/v1/enrollments/{id}", tag = "enrollments", operation_id = "deleteEnrollment",
    params(("id" = String, Path, description = "Group id"), ConditionHeaders),
    responses((status = 204, description = "The group is deleted. Devices that registered through it remain")))]
pub async fn delete(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    if let Some(condition) = writer(&context)?.condition {
        if !context.app.backend.sync_catalog(context.remaining()).await {
            return Err(stale_catalog::not_current());
        }
        let catalog = context.app.backend.catalog();
        let group = catalog.enrollments.get(&(context.tenant, id.to_string()));
        let is_met = match condition {
            RevisionCondition::Exists => group.is_some(),
            RevisionCondition::Equals(version) => version == group.map_or(0, |group| group.version),
        };
        if !is_met {
            let detail = format!("enrollment group {id} does not match the precondition; read it again");
            return Err(HttpProblem::new(ProblemKind::PreconditionFailed, detail));
        }
    }
    remove(&context, &id).await?;
    Ok(HttpResponse::NoContent().finish())
}

pub(crate) async fn remove(context: &HttpRequestContext, id: &str) -> Result<(), HttpProblem> {
    admin(
        context,
        DeleteEnrollment {
            tenant: context.tenant,
            id: id.to_owned(),
        },
    )
    .await?;
    allocations::store(context, id, None).await
}

#[utoipa::path(get, path = "/api/v1/enrollments/{id}/registrations", tag = "enrollments", operation_id = "listRegistrations",
    params(("id" = String, Path, description = "Group id; it may have been deleted since"), RegistrationParams),
    responses((status = 200, description = "Devices whose latest registration used this group", body = RegistrationList)))]
pub async fn registrations(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let params: RegistrationParams = params(&context.request)?;
    let terms = DeviceFilters {
        enrolled: Some(id.into_inner()),
        ..DeviceFilters::default()
    };
    let filter = terms.expr();
    let page = devices::page(
        &context,
        filter.as_ref(),
        params.limit.as_deref(),
        params.cursor.as_deref(),
    )
    .await?;
    let record = |view: &DeviceView| {
        let enrolled = view.enrolled.as_ref()?;
        let status = match view.status {
            RegistrationStatus::Enabled => "enabled",
            RegistrationStatus::Disabled => "disabled",
        };
        Some(RegistrationRecord {
            device: view.id.to_string(),
            status: status.to_owned(),
            first_at: rfc3339::text(enrolled.first_at),
            last_at: rfc3339::text(enrolled.last_at),
            times: enrolled.times,
            credentials: view.credentials.name().to_owned(),
        })
    };
    Ok(HttpResponse::Ok().json(RegistrationList {
        items: page.devices.iter().filter_map(record).collect(),
        next: page
            .next
            .map(|after| cursor::write(context.tenant, filter.as_ref(), after)),
    }))
}

/// Validates CA certificates and returns them in DER format.
fn authorities(input: &[String]) -> Result<Vec<Vec<u8>>, HttpProblem> {
    const FIELD: &str = "authorities";
    if input.len() > AUTHORITIES_MAX {
        return Err(invalid_field(
            FIELD,
            &format!("has more than {AUTHORITIES_MAX} certificates"),
        ));
    }
    let one = |pem: &String| {
        let found =
            tls::certificates_in(pem).map_err(|reason| invalid_field(FIELD, &format!("has an entry that {reason}")))?;
        let Ok([certificate]) = <[_; 1]>::try_from(found) else {
            return Err(invalid_field(
                FIELD,
                "has an entry with several certificates; send each as a separate entry",
            ));
        };
        if certificate.len() > AUTHORITY_BYTES_MAX {
            let reason = format!("has a certificate of more than {AUTHORITY_BYTES_MAX} bytes");
            return Err(invalid_field(FIELD, &reason));
        }
        tls::check_roots(std::slice::from_ref(&certificate)).map_err(|reason| invalid_field(FIELD, &reason))?;
        Ok(certificate.to_vec())
    };
    input.iter().map(one).collect()
}

pub(crate) fn invalid_field(field: &'static str, reason: &str) -> HttpProblem {
    HttpProblem::new(
        ProblemKind::InvalidBody,
        format!("{field} {reason}; nothing was changed"),
    )
    .with("field", field)
}

/// Validates a JSON object as a twin section.
fn section(input: Option<Box<RawValue>>, field: &'static str) -> Result<String, HttpProblem> {
    let json = input.map_or("{}".to_owned(), |input| input.get().to_owned());
    let write = SectionWrite::replace(TwinSection::Desired, json);
    match check_section_write(&write, &Policy::default()) {
        Ok(_) => Ok(write.json),
        Err(refusal) => {
            let detail = format!("{field} is not a valid twin section: {refusal}; nothing was changed");
            Err(HttpProblem::new(ProblemKind::InvalidBody, detail).with("field", field))
        }
    }
}

fn one(groups: Enrollments, allocation: Option<Allocation>) -> Result<HttpResponse, HttpProblem> {
    match &groups[..] {
        [(id, group)] => Ok(HttpResponse::Ok()
            .insert_header((ETAG, etag::text(group.version)))
            .insert_header((CACHE_CONTROL, HeaderValue::from_static("no-store")))
            .json(group_view(id.clone(), group, allocation))),
        _ => Err(unexpected_response(&groups.into())),
    }
}

pub(crate) fn group_view(id: String, group: &EnrollmentGroup, allocation: Option<Allocation>) -> EnrollmentGroupView {
    let text = |key: &SecretKey| (!key.0.is_empty()).then(|| base64::engine::general_purpose::STANDARD.encode(&key.0));
    let json = |text: &str| RawValue::from_string(text.to_owned()).unwrap_or_else(|_| RawValue::NULL.to_owned());
    let reprovision = match group.reprovision {
        Reprovision::Keep => "keep",
        Reprovision::Reset => "reset",
        Reprovision::Never => "never",
    };
    EnrollmentGroupView {
        id,
        primary_key: text(&group.primary),
        secondary_key: text(&group.secondary),
        authorities: group.authorities.iter().map(|der| tls::pem(der)).collect(),
        enabled: group.enabled,
        quarantine: group.quarantine,
        reprovision: reprovision.to_owned(),
        desired: json(&group.desired),
        tags: json(&group.tags),
        allocation: allocation.map(allocations::view),
        etag: group.version.to_string(),
        created_at: rfc3339::text(group.created),
        updated_at: rfc3339::text(group.updated),
    }
}

pub(crate) fn to_group(body: EnrollmentGroupBody) -> Result<EnrollmentGroup, HttpProblem> {
    let authorities = authorities(&body.authorities)?;
    let group_key = |field: &'static str, input: Option<String>| match (authorities.is_empty(), input) {
        (true, input) => key(input, field),
        (false, None) => Ok(SecretKey(Vec::new())),
        (false, Some(_)) => Err(invalid_field(
            field,
            "cannot be combined with authorities: a group uses either keys or authorities",
        )),
    };
    Ok(EnrollmentGroup {
        primary: group_key("primary_key", body.primary_key)?,
        secondary: group_key("secondary_key", body.secondary_key)?,
        enabled: body.enabled.unwrap_or(true),
        quarantine: body.quarantine,
        reprovision: match body.reprovision {
            ReprovisionMode::Keep => Reprovision::Keep,
            ReprovisionMode::Reset => Reprovision::Reset,
            ReprovisionMode::Never => Reprovision::Never,
        },
        desired: section(body.desired, "desired")?,
        tags: section(body.tags, "tags")?,
        version: 0,
        created: Default::default(),
        updated: Default::default(),
        authorities,
    })
}
