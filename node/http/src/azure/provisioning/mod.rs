//! The service API of Azure's Device Provisioning Service: enrollments, enrollment groups and registration states.

mod document;
pub mod groups;
pub mod individuals;
pub mod registrations;

use actix_web::http::header::{CACHE_CONTROL, ETAG};
use actix_web::HttpResponse;
use serde::Deserialize;
use serde_json::{json, Value};

use super::{etag_mismatch, invalid_body, AzureIfMatch};
use crate::body::{HttpRequestBody, JSON};
use crate::context::HttpRequestContext;
use crate::problem::{HttpProblem, ProblemKind};
use document::AzureEnrollment;

const BULK_MAX: usize = 100;
const PAGE_DEFAULT: u32 = 100;
const CONTINUATION: &str = "x-ms-continuation";

fn respond(document: &Value) -> HttpResponse {
    let mut response = HttpResponse::Ok();
    if let Some(etag) = document["etag"].as_str() {
        response.insert_header((ETAG, format!("\"{etag}\"")));
    }
    response.insert_header((CACHE_CONTROL, "no-store")).json(document)
}

fn check_etag(condition: &AzureIfMatch, current: &str) -> Result<(), HttpProblem> {
    match condition {
        AzureIfMatch::Tag(tag) if tag != current => Err(etag_mismatch()),
        _ => Ok(()),
    }
}

/// The version that a PUT replaces; 0 to create. As in Azure, only a request with `If-Match` updates.
fn expected_version(condition: &AzureIfMatch, current: Option<&str>) -> Result<u64, HttpProblem> {
    match (condition, current) {
        (AzureIfMatch::Absent | AzureIfMatch::Any, None) => Ok(0),
        (AzureIfMatch::Tag(_), None) => Err(HttpProblem::new(
            ProblemKind::EnrollmentNotFound,
            "the enrollment does not exist",
        )),
        (AzureIfMatch::Absent, Some(_)) => Err(HttpProblem::new(
            ProblemKind::Conflict,
            "the enrollment already exists; send If-Match to update it",
        )),
        (_, Some(current)) => check_etag(condition, current).and(current.parse().map_err(|_| etag_mismatch())),
    }
}

/// Returns the page size and the continuation token. A condition is rejected, because ignoring it would mislead.
fn paging<'a>(context: &'a HttpRequestContext, body: &HttpRequestBody) -> Result<(u32, Option<&'a str>), HttpProblem> {
    let query: Value =
        serde_json::from_slice(&body.bytes).unwrap_or_else(|_| String::from_utf8_lossy(&body.bytes).into());
    let query = query["query"]
        .as_str()
        .or(query.as_str())
        .unwrap_or_default()
        .to_ascii_lowercase();
    if !matches!(
        query.split_whitespace().collect::<Vec<_>>()[..],
        [] | ["*"] | ["select", "*"] | ["select", "*", "from", _]
    ) {
        return Err(invalid_body(
            "only the query `SELECT * FROM …` is supported, without conditions",
        ));
    }
    let header = |name| {
        context
            .headers()
            .get(name)
            .and_then(|value| value.to_str().ok())
            .filter(|text| !text.is_empty())
    };
    let count = header("x-ms-max-item-count")
        .and_then(|text| text.parse().ok())
        .filter(|count| *count > 0);
    Ok((count.unwrap_or(PAGE_DEFAULT).min(1_000), header(CONTINUATION)))
}

fn page(kind: &'static str, items: &[Value], next: Option<String>) -> HttpResponse {
    let mut response = HttpResponse::Ok();
    if let Some(next) = next {
        response.insert_header((CONTINUATION, next));
    }
    response.insert_header(("x-ms-item-type", kind)).json(items)
}

#[derive(Deserialize)]
struct BulkEnrollmentBody {
    mode: String,
    #[serde(alias = "enrollmentGroups")]
    enrollments: Vec<AzureEnrollment>,
}

/// Applies each item separately. `apply` receives no document for a deletion.
async fn bulk(
    body: &HttpRequestBody,
    id_field: &str,
    apply: impl AsyncFn(&str, Option<AzureEnrollment>, AzureIfMatch) -> Result<(), HttpProblem>,
) -> Result<HttpResponse, HttpProblem> {
    let BulkEnrollmentBody { mode, enrollments } = body.object(&[JSON])?;
    if enrollments.len() > BULK_MAX {
        return Err(invalid_body(format!(
            "a bulk operation has at most {BULK_MAX} enrollments"
        )));
    }
    let (mode, mut errors) = (mode.to_ascii_lowercase(), Vec::new());
    for item in enrollments {
        let condition = match mode.as_str() {
            "create" => AzureIfMatch::Absent,
            "update" | "delete" => AzureIfMatch::Any,
            "updateifmatchetag" => super::tag(item.etag.as_deref().unwrap_or_default()),
            _ => return Err(invalid_body("mode must be create, update, updateIfMatchETag or delete")),
        };
        let id = item.id.clone().unwrap_or_default();
        if let Err(problem) = apply(&id, (mode != "delete").then_some(item), condition).await {
            let code = u32::from(super::code(problem.kind).0) * 1_000;
            errors.push(json!({ id_field: id, "errorCode": code, "errorStatus": problem.detail }));
        }
    }
    Ok(HttpResponse::Ok().json(json!({ "isSuccessful": errors.is_empty(), "errors": errors })))
}
