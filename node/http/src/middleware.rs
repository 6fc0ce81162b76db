//! Middleware for every request: adds tracing and metrics, audits denied requests, and converts errors to problem
//! documents.

use std::panic::AssertUnwindSafe;
use std::time::Instant;

use actix_web::body::{BoxBody, MessageBody};
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::error::InternalError;
use actix_web::http::header::{HeaderMap, HeaderName, HeaderValue, AUTHORIZATION, CONTENT_TYPE};
use actix_web::middleware::Next;
use actix_web::{web, Error, HttpMessage as _, HttpResponse, ResponseError as _};
use cluster::audit::{AuditRecordKind as AuditKind, CLUSTER};
use cluster::catalog::access;
use futures::FutureExt as _;
use node_auth::identity::sas;
use node_base::audit::AuditDetails;
use node_base::clock::now;
use node_base::observe::metrics::names;
use node_base::observe::trace::{self, TraceContext};
use serde_json::json;
use tracing::Instrument as _;

use super::auth::Principal;
use super::context::{audit_actor, HttpAppState};
use super::header_timeout::{HeaderTracker, TrackedResponseBody};
use super::problem::{HttpProblem, ProblemKind, PROBLEM_JSON};
use super::response_budget;

const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
const TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");
/// Longer ids are replaced by the trace id.
const REQUEST_ID_BYTES_MAX: usize = 128;

/// Marks a response whose error body uses another API's format and must not be converted.
pub struct OtherDialect;

/// Runs a request in its trace and adds the request id and trace context to the response.
///
/// # Errors
/// Any returned error already contains the complete response.
pub async fn request_middleware(
    mut request: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
) -> Result<ServiceResponse<TrackedResponseBody>, Error> {
    let served = request.conn_data::<HeaderTracker>().map(HeaderTracker::complete);
    let client = crate::client_address::resolve(&mut request).map(|client| tracing::field::display(client.ip()));
    let started = Instant::now();
    let trace = TraceContext::from_headers(request.headers().get(TRACEPARENT).and_then(|v| v.to_str().ok()));
    let id = request_id(request.headers(), &trace);
    let method = request.method().clone();
    // Use the error level, so that every log line that passes the filter includes the trace id.
    let span = tracing::error_span!("http", %method, path = request.path(), client, trace_id = %trace.trace_id_text());
    let inner = AssertUnwindSafe(next.call(request)).catch_unwind();
    let outcome = trace::scope(trace, inner).instrument(span.clone()).await;
    let _entered = span.enter();
    let finished = match outcome {
        Ok(Ok(response)) => Ok(response_budget::attach_reservation(as_problem(
            response.map_into_boxed_body(),
        ))),
        Ok(Err(error)) => Err(error_response(&error)),
        Err(_) => Err(panic_response()),
    };
    match finished {
        Ok(mut response) => {
            let route = response.request().match_pattern().unwrap_or_else(|| "none".into());
            if matches!(response.status().as_u16(), 401 | 403) {
                audit_denial(&response, format!("{method} {route}"));
            }
            crate::rejected_requests::report_response(&response, &route);
            if node_trace::is_active() {
                crate::device_trace::requests::record_response(&response, &route, started.elapsed());
            }
            crate::slos::count_request(&response, &route, started.elapsed());
            if !response
                .request()
                .extensions()
                .contains::<crate::ingest_slo::ProbeRequest>()
            {
                record_metrics(method.as_str(), route, response.status().as_u16(), started);
            }
            crate::warnings::add_headers(&mut response);
            set_trace_headers(response.headers_mut(), &id, &trace);
            Ok(response.map_body(|_, body| TrackedResponseBody::new(body, served)))
        }
        Err(mut response) => {
            record_metrics(method.as_str(), "none".into(), response.status().as_u16(), started);
            set_trace_headers(response.headers_mut(), &id, &trace);
            Err(InternalError::from_response("finished", response).into())
        }
    }
}

fn request_id(headers: &HeaderMap, trace: &TraceContext) -> HeaderValue {
    let provided = headers.get(REQUEST_ID).filter(|id| {
        let bytes = id.as_bytes();
        (1..=REQUEST_ID_BYTES_MAX).contains(&bytes.len()) && bytes.iter().all(u8::is_ascii_graphic)
    });
    let generate = || HeaderValue::from_str(&trace.trace_id_text()).expect("hexadecimal digits");
    provided.cloned().unwrap_or_else(generate)
}

fn set_trace_headers(headers: &mut HeaderMap, id: &HeaderValue, trace: &TraceContext) {
    headers.insert(REQUEST_ID, id.clone());
    headers.insert(
        TRACEPARENT,
        HeaderValue::from_str(&trace.to_traceparent()).expect("hexadecimal digits"),
    );
}

/// Records an authentication or authorization failure in the audit log.
fn audit_denial(response: &ServiceResponse<BoxBody>, operation: String) {
    let request = response.request();
    let Some(app) = request.app_data::<web::Data<HttpAppState>>() else {
        return;
    };
    if request
        .extensions()
        .contains::<crate::webhooks::login::AuditedRefusal>()
    {
        return;
    }
    let principal = request.extensions().get::<Principal>().cloned();
    let by = audit_actor(request, app, principal.as_ref(), operation);
    let kind = response
        .response()
        .extensions()
        .get::<HttpProblem>()
        .map(|problem| problem.kind);
    let status = response.status().as_u16();
    // An unauthenticated caller's claimed identity is unverified, so record it as the object, not as the actor.
    let object = match &principal {
        Some(_) => request.path().to_owned(),
        None => claimed_identity(request.headers())
            .or_else(|| crate::est::claimed_device(request))
            .unwrap_or_default(),
    };
    let details = AuditDetails {
        object,
        before: String::new(),
        after: json!({ "refused": kind.map(ProblemKind::name), "status": status }).to_string(),
    };
    let tenant = principal
        .and_then(|principal| principal.selected_tenant)
        .unwrap_or(CLUSTER);
    app.config.audit.note((tenant, AuditKind::Refused), by, details, now());
}

/// Returns the token, policy or device that a request claims, without verifying it.
fn claimed_identity(headers: &HeaderMap) -> Option<String> {
    let text = headers.get(AUTHORIZATION)?.to_str().ok()?;
    if let Some(signed) = sas::parse(text) {
        return match &signed.policy {
            Some(policy) => Some(format!("policy {policy}")),
            None => signed.device().map(|(_, device)| format!("device {device}")),
        };
    }
    let (_, token) = text.split_once(' ')?;
    let (id, _) = access::parse(token.trim())?;
    Some(format!("token {id}"))
}

/// Converts an error response generated by the HTTP library to a problem document.
fn as_problem(response: ServiceResponse<BoxBody>) -> ServiceResponse<BoxBody> {
    let is_error = response.status().is_client_error() || response.status().is_server_error();
    let is_foreign = response.response().extensions().contains::<OtherDialect>();
    if !is_error || is_foreign || response.headers().get(CONTENT_TYPE).is_some_and(|t| t == PROBLEM_JSON) {
        return response;
    }
    let problem = HttpProblem::of_status(response.status());
    response.into_response(problem.error_response())
}

fn error_response(error: &Error) -> HttpResponse {
    HttpProblem::of_status(error.as_response_error().status_code()).error_response()
}

fn panic_response() -> HttpResponse {
    tracing::error!("a request handler panicked");
    let detail =
        "internal error while handling the request; a write may or may not have been committed; report this as a bug";
    HttpProblem::new(ProblemKind::Internal, detail).error_response()
}

fn record_metrics(method: &str, route: String, status: u16, started: Instant) {
    // Map unknown methods to one label to limit cardinality.
    let method = match method {
        "GET" => "GET",
        "PUT" => "PUT",
        "POST" => "POST",
        "PATCH" => "PATCH",
        "DELETE" => "DELETE",
        _ => "other",
    };
    let elapsed = started.elapsed();
    tracing::debug!(
        method,
        route,
        status,
        elapsed_us = elapsed.as_micros() as u64,
        "request completed"
    );
    metrics::histogram!(names::HTTP_REQUEST_SECONDS, "route" => route.clone()).record(elapsed.as_secs_f64());
    metrics::counter!(names::HTTP_REQUESTS, "method" => method, "route" => route, "status" => status.to_string())
        .increment(1);
}
