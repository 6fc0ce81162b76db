//! Enrollment group endpoints. Enrollment groups determine which devices may register themselves.

use actix_web::http::header::{HeaderValue, CACHE_CONTROL, ETAG};
use actix_web::{web, HttpResponse};
use actors::device::{
    check_section_write, DeviceView, Policy, RegistrationStatus, SecretKey, SectionWrite, TwinSection, WriteMode,
};
use actors::expr::DeviceFilters;
use base64::Engine as _;
use cluster::admin::{DeleteEnrollment, Enrollments, PutEnrollment, ReadEnrollments};
use cluster::catalog::{EnrollmentGroup, Reprovision, AUTHORITIES_MAX, AUTHORITY_BYTES_MAX};
use node_base::rfc3339;
use node_base::tls;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::{IntoParams, ToSchema};

use super::body::{HttpRequestBody, JSON};
use super::context::{params, HttpRequestContext};
use super::credentials::key;
use super::etag::{self, IfMatchHeader};
use super::membership::{admin, unexpected_response};
use super::problem::{HttpProblem, ProblemKind};
use super::{cursor, devices};

/// The writable fields of an enrollment group.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = GroupBody)]
pub struct EnrollmentGroupBody {
    /// 16 to 64 bytes in base64; generated if omitted.
    #[serde(default)]
    primary_key: Option<String>,
    #[serde(default)]
    secondary_key: Option<String>,
    /// Alternative to keys: one or two root or intermediate CA certificates in PEM format. Devices with a certificate
    /// issued by one of them may register.
    #[serde(default)]
    authorities: Vec<String>,
    /// Whether devices may register through this group. Default: `true`.
    #[serde(default)]
    enabled: Option<bool>,
    /// Whether new devices are disabled until an operator enables them. Default: `false`.
    #[serde(default)]
    quarantine: bool,
    /// What happens when a device registers again: `keep` (the default), `reset` or `never`.
    #[serde(default)]
    #[schema(value_type = Option<String>)]
    reprovision: Reprovision,
    /// Initial desired properties of a device.
    #[serde(default)]
    #[schema(value_type = Option<Object>)]
    desired: Option<Box<RawValue>>,
    /// Initial tags of a device.
    #[serde(default)]
    #[schema(value_type = Option<Object>)]
    tags: Option<Box<RawValue>>,
}

#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Group)]
pub struct EnrollmentGroupView {
    pub id: String,
    /// Only for groups that use keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub primary_key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secondary_key: Option<String>,
    /// CA certificates in PEM format; only for groups that use certificates.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub authorities: Vec<String>,
    pub enabled: bool,
    /// Whether new devices are disabled until an operator enables them.
    pub quarantine: bool,
    #[schema(value_type = String)]
    pub reprovision: Reprovision,
    #[schema(value_type = Object)]
    pub desired: Box<RawValue>,
    #[schema(value_type = Object)]
    pub tags: Box<RawValue>,
    /// Version of the group; send it quoted in `If-Match`.
    pub etag: String,
    pub created_at: String,
    pub updated_at: String,
}

#[derive(Debug, Serialize, ToSchema)]
#[schema(as = GroupList)]
pub struct EnrollmentGroupList {
    /// Ordered by id, including secrets.
    pub items: Vec<EnrollmentGroupView>,
}

impl EnrollmentGroupView {
    fn new(id: String, group: &EnrollmentGroup) -> Self {
        let text =
            |key: &SecretKey| (!key.0.is_empty()).then(|| base64::engine::general_purpose::STANDARD.encode(&key.0));
        let json = |text: &str| RawValue::from_string(text.to_owned()).unwrap_or_else(|_| RawValue::NULL.to_owned());
        Self {
            id,
            primary_key: text(&group.primary),
            secondary_key: text(&group.secondary),
            authorities: group.authorities.iter().map(|der| tls::pem(der)).collect(),
            enabled: group.enabled,
            quarantine: group.quarantine,
            reprovision: group.reprovision,
            desired: json(&group.desired),
            tags: json(&group.tags),
            etag: group.version.to_string(),
            created_at: rfc3339::text(group.created),
            updated_at: rfc3339::text(group.updated),
        }
    }
}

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
    let authorities = authorities(&body.authorities)?;
    let group_key = |field: &'static str, input: Option<String>| match (authorities.is_empty(), input) {
        (true, input) => key(input, field),
        (false, None) => Ok(SecretKey(Vec::new())),
        (false, Some(_)) => Err(invalid_field(
            field,
            "cannot be combined with authorities: a group uses either keys or authorities",
        )),
    };
    let group = EnrollmentGroup {
        primary: group_key("primary_key", body.primary_key)?,
        secondary: group_key("secondary_key", body.secondary_key)?,
        enabled: body.enabled.unwrap_or(true),
        quarantine: body.quarantine,
        reprovision: body.reprovision,
        desired: section(body.desired, "desired")?,
        tags: section(body.tags, "tags")?,
        version: 0,
        created: Default::default(),
        updated: Default::default(),
        authorities,
    };
    let request = PutEnrollment {
        tenant: context.tenant,
        id: id.into_inner(),
        group: Box::new(group),
        if_version,
    };
    one(admin(&context, request).await?)
}

#[utoipa::path(get, path = "/api/v1/enrollments", tag = "enrollments", operation_id = "listEnrollments",
    responses((status = 200, description = "All groups, secrets included", body = EnrollmentGroupList)))]
pub async fn list(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let tenant = context.tenant;
    let groups = admin(&context, ReadEnrollments { tenant, id: None }).await?;
    let items = groups
        .iter()
        .map(|(id, group)| EnrollmentGroupView::new(id.clone(), group));
    let items = items.collect();
    Ok(HttpResponse::Ok()
        .insert_header((CACHE_CONTROL, HeaderValue::from_static("no-store")))
        .json(EnrollmentGroupList { items }))
}

#[utoipa::path(get, path = "/api/v1/enrollments/{id}", tag = "enrollments", operation_id = "getEnrollment",
    params(("id" = String, Path, description = "Group id")),
    responses((status = 200, description = "The group, secrets included", body = EnrollmentGroupView)))]
pub async fn get(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let (tenant, id) = (context.tenant, Some(id.into_inner()));
    one(admin(&context, ReadEnrollments { tenant, id }).await?)
}

#[utoipa::path(delete, path = "/api/v1/enrollments/{id}", tag = "enrollments", operation_id = "deleteEnrollment",
    params(("id" = String, Path, description = "Group id")),
    responses((status = 204, description = "The group is deleted. Devices that registered through it remain")))]
pub async fn delete(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let (tenant, id) = (context.tenant, id.into_inner());
    admin(&context, DeleteEnrollment { tenant, id }).await?;
    Ok(HttpResponse::NoContent().finish())
}

/// A device that registered itself.
#[derive(Debug, Serialize, ToSchema)]
pub struct RegistrationRecord {
    pub device: String,
    /// `disabled` if the device is quarantined or an operator has disabled it.
    #[schema(value_type = String)]
    pub status: RegistrationStatus,
    pub first_at: String,
    /// Time of the latest registration request.
    pub last_at: String,
    /// Number of registration requests.
    pub times: u64,
    /// The device's current credential type.
    pub credentials: &'static str,
}

#[derive(Debug, Serialize, ToSchema)]
pub struct RegistrationList {
    /// Ordered by device id.
    pub items: Vec<RegistrationRecord>,
    /// The `cursor` for the next page; null on the last page.
    pub next: Option<String>,
}

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct RegistrationParams {
    /// 1..=1000, default 100.
    limit: Option<String>,
    /// The `next` value of the previous page.
    cursor: Option<String>,
    /// Deadline in milliseconds, 100..=60000.
    #[serde(rename = "timeout_ms")]
    _timeout_ms: Option<String>,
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
        Some(RegistrationRecord {
            device: view.id.to_string(),
            status: view.status,
            first_at: rfc3339::text(enrolled.first_at),
            last_at: rfc3339::text(enrolled.last_at),
            times: enrolled.times,
            credentials: view.credentials.name(),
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

fn invalid_field(field: &'static str, reason: &str) -> HttpProblem {
    HttpProblem::new(
        ProblemKind::InvalidBody,
        format!("{field} {reason}; nothing was changed"),
    )
    .with("field", field)
}

/// Validates a JSON object as a twin section.
fn section(input: Option<Box<RawValue>>, field: &'static str) -> Result<String, HttpProblem> {
    let json = input.map_or("{}".to_owned(), |input| input.get().to_owned());
    let write = SectionWrite {
        section: TwinSection::Desired,
        mode: WriteMode::Replace,
        json,
    };
    match check_section_write(&write, &Policy::default()) {
        Ok(_) => Ok(write.json),
        Err(refusal) => {
            let detail = format!("{field} is not a valid twin section: {refusal}; nothing was changed");
            Err(HttpProblem::new(ProblemKind::InvalidBody, detail).with("field", field))
        }
    }
}

fn one(groups: Enrollments) -> Result<HttpResponse, HttpProblem> {
    match &groups[..] {
        [(id, group)] => Ok(HttpResponse::Ok()
            .insert_header((ETAG, etag::text(group.version)))
            .insert_header((CACHE_CONTROL, HeaderValue::from_static("no-store")))
            .json(EnrollmentGroupView::new(id.clone(), group))),
        _ => Err(unexpected_response(&groups.into())),
    }
}
