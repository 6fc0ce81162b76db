//! Describes the rejected requests of devices and subscribers, and clients that reach this port by mistake, for
//! [`node_trace::rejections`].

use actix_web::dev::ServiceResponse;
use actix_web::http::header::{AUTHORIZATION, SEC_WEBSOCKET_PROTOCOL, UPGRADE};
use actix_web::http::Method;
use actix_web::{web, HttpMessage as _, HttpRequest};
use node_trace::rejections::{report, ClientRejection, RejectedOperation};

use crate::auth::Principal;
use crate::client_address;
use crate::context::HttpAppState;
use crate::problem::{HttpProblem, ProblemKind};

/// The message of an error response that is not a problem document.
pub struct RejectionDetail(pub String);

/// The requests that devices and subscribers make. The other requests of the API are those of operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClientRequest {
    Telemetry,
    Subscription,
    Registration,
    CertificateEnrollment,
    FileTransfer,
}

impl ClientRequest {
    /// `route` is the matched pattern, or `none`.
    fn of(method: &Method, route: &str, path: &str) -> Option<Self> {
        let is_write = [Method::POST, Method::PUT].contains(method);
        let starts = |prefix: &str| route.starts_with(prefix);
        Some(match route {
            // Azure devices poll for their messages.
            "none" if is_write || path.starts_with("/devices/") => Self::Telemetry,
            _ if is_write && (starts("/api/v1/devices/{id}/telemetry") || starts("/api/v1/ingest/")) => Self::Telemetry,
            _ if starts("/api/v1/events") || starts("/api/v1/feeds/") => Self::Subscription,
            _ if starts("/{scope}/registrations/") => Self::Registration,
            _ if starts("/.well-known/est/") => Self::CertificateEnrollment,
            _ if starts("/devices/{id}/files") || starts("/uploads/") || starts("/artifacts/") => Self::FileTransfer,
            _ => return None,
        })
    }
}

/// Reports a request of a device or a subscriber that has failed, and an MQTT client that has reached this port.
pub fn report_response(response: &ServiceResponse, route: &str) {
    let (request, status) = (response.request(), response.status().as_u16());
    // Such a client may request `/`, which succeeds.
    if status != 101 && is_device_websocket(request) {
        let peer = client_address::of(request).map(|client| client.socket());
        return report(|| ClientRejection::connection("websocket_on_http_port").over("http", peer));
    }
    if status < 400 {
        return;
    }
    let Some(kind) = ClientRequest::of(request.method(), route, request.path()) else {
        return;
    };
    // EST clients send credentials only after a challenge.
    if kind == ClientRequest::CertificateEnrollment && status == 401 && !request.headers().contains_key(AUTHORIZATION) {
        return;
    }
    report(|| {
        let extensions = response.response().extensions();
        let problem = extensions.get::<HttpProblem>();
        let detail = extensions.get::<RejectionDetail>().map(|detail| &detail.0);
        let detail = problem.map(|problem| &problem.detail).or(detail);
        let operation = match kind {
            ClientRequest::Telemetry => RejectedOperation::Message,
            ClientRequest::Subscription => RejectedOperation::Subscription,
            _ => RejectedOperation::Request,
        };
        let reason = reason(kind, status, problem.map(|problem| problem.kind));
        describe(request, operation, reason).detail(detail.map_or("", String::as_str))
    });
}

fn is_device_websocket(request: &HttpRequest) -> bool {
    let headers = request.headers();
    if !headers.contains_key(UPGRADE) {
        return false;
    }
    let offered = headers.get(SEC_WEBSOCKET_PROTOCOL).and_then(|it| it.to_str().ok());
    let offered = offered.unwrap_or_default().to_ascii_lowercase();
    offered.contains("mqtt") || offered.contains("amqp") || matches!(request.path(), "/mqtt" | "/$iothub/websocket")
}

fn reason(request: ClientRequest, status: u16, problem: Option<ProblemKind>) -> &'static str {
    match (request, status, problem) {
        (_, _, Some(ProblemKind::DeviceNotFound)) => "device_not_found",
        (_, _, Some(ProblemKind::DeviceDisabled)) => "disabled",
        (_, _, Some(ProblemKind::TenantNotFound)) => "unknown-tenant",
        (_, 413, _) => "body_too_large",
        (_, 429, _) => "busy",
        (ClientRequest::Telemetry, 404 | 405 | 501, _) => "unknown_path",
        (_, 500.., _) => "unavailable",
        (ClientRequest::Registration, ..) => "registration_failed",
        (ClientRequest::CertificateEnrollment, ..) => "certificate_enrollment_failed",
        (ClientRequest::FileTransfer, ..) => "file_transfer_failed",
        (_, 401, _) => "http_unauthenticated",
        (_, 403, _) => "http_forbidden",
        _ => "invalid_request",
    }
}

/// Reports the item with this zero-based index of a batch.
#[cold]
pub fn report_batch_item(request: &HttpRequest, index: usize, error: &str) {
    report(|| {
        describe(request, RejectedOperation::Message, "invalid_request")
            .detail(format!("item {index} of the batch: {error}"))
    });
}

fn describe(request: &HttpRequest, operation: RejectedOperation, reason: &'static str) -> ClientRejection {
    let path = request.path();
    let id = path
        .split('/')
        .skip_while(|it| !matches!(*it, "devices" | "registrations"))
        .nth(1);
    let peer = client_address::of(request).map(|client| client.socket());
    let mut rejection = ClientRejection::new(operation, reason)
        .over("http", peer)
        .client(&percent_encoding::percent_decode_str(id.unwrap_or_default()).decode_utf8_lossy())
        .subject(path);
    rejection.tenant = tenant_name(request).unwrap_or_default();
    rejection
}

fn tenant_name(request: &HttpRequest) -> Option<String> {
    let tenant = request.extensions().get::<Principal>()?.tenant;
    let tenants = request.app_data::<web::Data<HttpAppState>>()?.backend.tenants();
    let name = tenants.borrow().get(tenant).map(|record| record.name.clone());
    name
}
