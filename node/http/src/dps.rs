//! Azure's Device Provisioning Service over HTTP: `PUT /{scope}/registrations/{id}/register`, then
//! `GET /{scope}/registrations/{id}/operations/{operation}`.

use actix_web::http::header::{HeaderValue, AUTHORIZATION, RETRY_AFTER};
use actix_web::http::StatusCode;
use actix_web::{web, HttpRequest, HttpResponse, ResponseError as _};
use node_auth::provisioning::{DeviceAssignment, Registrant, RegistrationError, RegistrationOperation};
use node_trace::DeviceTracer;
use serde_json::json;

use super::body::HttpRequestBody;
use super::context::HttpAppState;
use super::middleware::OtherDialect;
use super::problem::HttpProblem;
use super::rejected_requests::RejectionDetail;
use super::worker::ClientCertChain;

/// Maximum body size.
const BODY_BYTES_MAX: usize = 16 * 1024;

/// Registers the device and, like Azure, responds with 202 `assigning`, so that the client polls the operation.
pub async fn register(
    app: web::Data<HttpAppState>,
    path: web::Path<(String, String)>,
    request: HttpRequest,
    body: Result<HttpRequestBody, HttpProblem>,
) -> HttpResponse {
    let payload = match body {
        Ok(body) if body.bytes.len() > BODY_BYTES_MAX => {
            return error_response(StatusCode::PAYLOAD_TOO_LARGE, "the body is too large");
        }
        Ok(body) => body.bytes,
        Err(problem) => return error_response(problem.status_code(), &problem.detail),
    };
    let (scope, id) = path.into_inner();
    match attempt(&app, &request, (&scope, &id, &payload), RegistrationOperation::Register).await {
        Ok(registered) => {
            let body = json!({"operationId": registered.operation(), "status": "assigning"});
            dps_response(202, Some(1), &body)
        }
        Err(error) => dps_response(error.status(), error.retry_after(), &error.body()),
    }
}

/// Registration completes synchronously, so polling an operation returns the device's current registration.
pub async fn operation(
    app: web::Data<HttpAppState>,
    path: web::Path<(String, String, String)>,
    request: HttpRequest,
) -> HttpResponse {
    let (scope, id, _) = path.into_inner();
    match attempt(&app, &request, (&scope, &id, &[]), RegistrationOperation::QueryStatus).await {
        Ok(registered) => dps_response(200, None, &registered.body()),
        Err(error) => dps_response(error.status(), error.retry_after(), &error.body()),
    }
}

async fn attempt(
    app: &HttpAppState,
    request: &HttpRequest,
    (scope, id, payload): (&str, &str, &[u8]),
    attempt: RegistrationOperation,
) -> Result<DeviceAssignment, RegistrationError> {
    let registrar = app
        .config
        .registrar
        .as_ref()
        .ok_or(RegistrationError::Unauthenticated)?;
    if !registrar.is_available() {
        return Err(RegistrationError::Unavailable);
    }
    let mut values = request.headers().get_all(AUTHORIZATION);
    let token = values.next().and_then(|value| value.to_str().ok()).unwrap_or_default();
    let scope = registrar.scope(scope);
    let tracer = DeviceTracer::of_registration(scope.as_ref().map(|it| it.tenant), id);
    let tracer = crate::device_trace::requests::attach(request, tracer);
    let refuse = |reason| {
        if let Some(tracer) = &tracer {
            tracer.refused("registration", reason);
        }
        RegistrationError::Unauthenticated
    };
    let scope = scope.ok_or_else(|| refuse("unknown id scope"))?;
    if values.next().is_some() {
        return Err(RegistrationError::Unauthenticated);
    }
    let chain = request.conn_data::<ClientCertChain>().map_or(&[][..], |chain| &chain.0);
    let registrant = Registrant::new(scope, id, token, chain).ok_or_else(|| refuse(Registrant::UNUSABLE))?;
    let registrant = registrant
        .origin(request.peer_addr(), "DPS over HTTP")
        .with_payload(payload);
    registrar.register(&registrant, attempt).await
}

fn error_response(status: StatusCode, message: &str) -> HttpResponse {
    let code = u32::from(status.as_u16()) * 1_000;
    dps_response(
        status.as_u16(),
        None,
        &json!({"errorCode": code, "trackingId": "", "message": message}),
    )
}

fn dps_response(status: u16, retry_after: Option<u32>, body: &serde_json::Value) -> HttpResponse {
    let status = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut response = HttpResponse::build(status);
    if let Some(secs) = retry_after {
        response.insert_header((RETRY_AFTER, HeaderValue::from(secs)));
    }
    let mut response = response.json(body);
    response.extensions_mut().insert(OtherDialect);
    if !status.is_success() {
        let message = body.get("message").unwrap_or(body);
        response.extensions_mut().insert(RejectionDetail(message.to_string()));
    }
    response
}
