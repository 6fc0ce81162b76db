//! The Azure IoT Hub service API, as called by Azure's service SDKs.
//!
//! Each handler parses an Azure request, runs the same commands as the native API and responds in Azure's format.
//! Unsupported paths get 501, so that clients do not mistake them for a missing device.

pub mod bulk;
pub mod configurations;
pub mod devices;
pub mod jobs;
pub mod methods;
pub mod provisioning;
pub mod query;
mod select;
pub mod twins;

use actix_web::body::{BoxBody, MessageBody};
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::http::header::{HeaderMap, IF_MATCH, RETRY_AFTER};
use actix_web::http::StatusCode;
use actix_web::middleware::Next;
use actix_web::{Error, HttpRequest, HttpResponse};
use node_base::observe::trace;
use serde_json::json;

use super::middleware::OtherDialect;
use super::problem::{HttpProblem, ProblemKind};

/// Middleware that converts problem documents to Azure's error format.
pub async fn convert_errors(
    request: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
) -> Result<ServiceResponse<BoxBody>, Error> {
    let response = next.call(request).await?.map_into_boxed_body();
    let problem = response.response().extensions().get::<HttpProblem>().cloned();
    let is_module = response.request().path().contains("/modules/");
    Ok(match problem {
        Some(HttpProblem {
            kind: ProblemKind::DeviceNotFound,
            ..
        }) if is_module => response.into_response(error(
            StatusCode::NOT_FOUND,
            "ModuleNotFound",
            "the module or its device does not exist",
        )),
        Some(HttpProblem {
            kind: ProblemKind::Conflict,
            ..
        }) if is_module => response.into_response(error(
            StatusCode::CONFLICT,
            "ModuleAlreadyExistsOnDevice",
            "the module already exists",
        )),
        Some(problem) => response.into_response(problem_response(&problem)),
        None => response,
    })
}

/// Returns whether an unrouted request was meant for the Azure API, whose clients send `api-version`.
pub fn is_azure_request(request: &HttpRequest) -> bool {
    request.query_string().contains("api-version=") && !request.path().starts_with("/api/")
}

/// Returns whether a POST is overridden to PATCH, for clients that cannot send PATCH. No other method override is
/// accepted.
pub fn is_patch(request: &HttpRequest) -> bool {
    let mut overrides = request.headers().get_all("X-HTTP-Method-Override");
    let is_patch = overrides
        .next()
        .is_some_and(|overrides| overrides.as_bytes().eq_ignore_ascii_case(b"PATCH"));
    is_patch && overrides.next().is_none()
}

/// Returns the 501 response for an unsupported Azure path.
pub fn not_implemented(request: &HttpRequest) -> HttpResponse {
    let operation = format!("{} {}", request.method(), request.path());
    let text = format!(
        "{operation} is not supported; see docs/devices/migrate-from-azure.md for supported operations and alternatives"
    );
    error(StatusCode::NOT_IMPLEMENTED, "NotImplemented", &text)
}

fn problem_response(problem: &HttpProblem) -> HttpResponse {
    let (status, code) = code(problem.kind);
    let status = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut response = error(status, code, &problem.detail);
    if let Some(secs) = problem.retry_after_secs() {
        response.headers_mut().insert(RETRY_AFTER, secs.into());
    }
    response.extensions_mut().insert(problem.clone());
    response
}

/// Builds an Azure error response. Clients read the code between the first `:` and the first `;`.
fn error(status: StatusCode, code: &'static str, text: &str) -> HttpResponse {
    let trace = trace::current().map(|trace| trace.trace_id_text());
    let body = json!({
        "Message": format!("ErrorCode:{code};{}", text.replace(';', ",")),
        "ExceptionMessage": format!("Tracking ID:{}", trace.unwrap_or_default()),
    });
    let mut response = HttpResponse::build(status)
        .insert_header(("iothub-errorcode", code))
        .json(body);
    response.extensions_mut().insert(OtherDialect);
    response
}

fn code(kind: ProblemKind) -> (u16, &'static str) {
    match kind {
        ProblemKind::Unauthenticated | ProblemKind::Forbidden => (401, "IotHubUnauthorizedAccess"),
        ProblemKind::EnrollmentNotFound => (404, "NotFound"),
        ProblemKind::DeviceNotFound => (404, "DeviceNotFound"),
        ProblemKind::NotConnected | ProblemKind::NotSubscribed | ProblemKind::DeviceDisabled => {
            (404, "DeviceNotOnline")
        }
        ProblemKind::Conflict => (409, "DeviceAlreadyExists"),
        ProblemKind::PreconditionFailed => (412, "PreconditionFailed"),
        ProblemKind::Overloaded | ProblemKind::MessageQueueFull | ProblemKind::QuotaExceeded => {
            (429, "ThrottlingException")
        }
        ProblemKind::NotDelivered | ProblemKind::Unknown => (504, "GatewayTimeout"),
        other => match other.status() {
            status @ 400..=499 => (status, "ArgumentInvalid"),
            503 => (503, "ServiceUnavailable"),
            status => (status, "ServerError"),
        },
    }
}

/// A parsed `If-Match` header. Clients send the etag with or without quotes.
#[derive(Clone, Debug, PartialEq, Eq)]
enum AzureIfMatch {
    Absent,
    Any,
    Tag(String),
}

fn if_match(headers: &HeaderMap) -> AzureIfMatch {
    let Some(value) = headers.get(IF_MATCH) else {
        return AzureIfMatch::Absent;
    };
    // A value that is not text matches no etag.
    tag(value.to_str().unwrap_or("?"))
}

fn tag(text: &str) -> AzureIfMatch {
    let text = text.trim();
    let text = text.strip_prefix("W/").unwrap_or(text);
    let bare = text.strip_prefix('"').and_then(|text| text.strip_suffix('"'));
    match bare.unwrap_or(text) {
        "*" => AzureIfMatch::Any,
        tag => AzureIfMatch::Tag(tag.to_owned()),
    }
}

fn etag_mismatch() -> HttpProblem {
    HttpProblem::new(
        ProblemKind::PreconditionFailed,
        "If-Match does not match the current etag; read the resource again",
    )
}

fn check_module(device: &actors::id::DeviceKey, named: Option<&str>) -> Result<(), HttpProblem> {
    match named.filter(|named| !named.is_empty() && Some(*named) != device.device.module()) {
        None => Ok(()),
        Some(module) => Err(invalid_body(format!(
            "the body names the module {module:?}, but the path does not; nothing was changed"
        ))),
    }
}

/// Splits the id of a module into `deviceId` and `moduleId`.
fn with_ids(id: &actors::id::DeviceId, mut document: serde_json::Value) -> serde_json::Value {
    document["deviceId"] = id.owner().into();
    if let Some(module) = id.module() {
        document["moduleId"] = module.into();
    }
    document
}

fn invalid_body(detail: impl Into<String>) -> HttpProblem {
    HttpProblem::new(ProblemKind::InvalidBody, detail)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn etags_parse_with_and_without_quotes() {
        for star in ["*", "\"*\"", " W/\"*\" "] {
            assert_eq!(tag(star), AzureIfMatch::Any, "{star}");
        }
        for seven in ["7", "\"7\"", "W/\"7\""] {
            assert_eq!(tag(seven), AzureIfMatch::Tag("7".into()), "{seven}");
        }
    }
}
