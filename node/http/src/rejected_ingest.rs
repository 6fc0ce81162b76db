//! Describes rejected telemetry requests, and clients that reach this port by mistake, for [`node_trace::rejections`].

use actix_web::dev::ServiceResponse;
use actix_web::http::header::UPGRADE;
use actix_web::http::Method;
use actix_web::{web, HttpMessage as _, HttpRequest};
use node_trace::rejections::{report, ClientRejection, RejectedOperation};

use crate::auth::Principal;
use crate::client_address;
use crate::context::HttpAppState;
use crate::problem::{HttpProblem, ProblemKind};

/// Reports a failed request if it was meant to send telemetry.
#[cold]
pub fn report_response(response: &ServiceResponse) {
    let (request, status) = (response.request(), response.status());
    let path = request.path();
    if request.headers().contains_key(UPGRADE) && matches!(path, "/mqtt" | "/$iothub/websocket") {
        let peer = client_address::of(request).map(|client| client.socket());
        return report(|| ClientRejection::connection("websocket_on_http_port").over("http", peer));
    }
    let is_ingest = path.split('/').any(|it| it == "telemetry") || path.contains("/messages/events");
    let is_write = [Method::POST, Method::PUT].contains(request.method());
    if !is_write || !is_ingest && request.match_pattern().is_some() {
        return;
    }
    report(|| {
        let extensions = response.response().extensions();
        let problem = extensions.get::<HttpProblem>();
        let reason = match (status.as_u16(), problem.map(|problem| problem.kind)) {
            (_, Some(ProblemKind::DeviceNotFound)) => "device_not_found",
            (_, Some(ProblemKind::DeviceDisabled)) => "disabled",
            (_, Some(ProblemKind::TenantNotFound)) => "unknown-tenant",
            (401, _) => "http_unauthenticated",
            (403, _) => "http_forbidden",
            (404 | 405, _) => "unknown_path",
            (413, _) => "body_too_large",
            (429, _) => "busy",
            (500.., _) => "unavailable",
            _ => "invalid_request",
        };
        describe(request, reason).detail(problem.map_or("", |problem| &problem.detail))
    });
}

/// Reports the item with this zero-based index of a batch.
#[cold]
pub fn report_batch_item(request: &HttpRequest, index: usize, error: &str) {
    report(|| describe(request, "invalid_request").detail(format!("item {index} of the batch: {error}")));
}

fn describe(request: &HttpRequest, reason: &'static str) -> ClientRejection {
    let path = request.path();
    let id = path.split('/').skip_while(|it| *it != "devices").nth(1);
    let peer = client_address::of(request).map(|client| client.socket());
    let mut rejection = ClientRejection::new(RejectedOperation::Message, reason)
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
