//! Azure's Device Provisioning Service over HTTP: `PUT /{scope}/registrations/{id}/register`, then
//! `GET /{scope}/registrations/{id}/operations/{operation}`.

use actix_web::http::header::{HeaderValue, AUTHORIZATION, RETRY_AFTER};
use actix_web::http::StatusCode;
use actix_web::{web, HttpRequest, HttpResponse, ResponseError as _};
use node_base::provisioning::{Attempt, Registered, Registrant, Unregistered};
use serde_json::json;

use super::around::OtherDialect;
use super::body::Body;
use super::context::App;
use super::problem::Problem;
use super::worker::Chain;

/// Longest body.
const BODY_BYTES_MAX: usize = 16 * 1024;

/// Registers, and answers as the service does: it is being done, ask again.
pub async fn register(
    app: web::Data<App>,
    path: web::Path<(String, String)>,
    request: HttpRequest,
    body: Result<Body, Problem>,
) -> HttpResponse {
    let said = match body {
        Ok(body) if body.bytes.len() > BODY_BYTES_MAX => {
            return refused(StatusCode::PAYLOAD_TOO_LARGE, "the body is too large");
        }
        Ok(body) => body.bytes,
        Err(problem) => return refused(problem.status_code(), &problem.detail),
    };
    let (scope, id) = path.into_inner();
    match attempt(&app, &request, (&scope, &id, &said), Attempt::Register).await {
        Ok(registered) => {
            let body = json!({"operationId": registered.operation(), "status": "assigning"});
            told(202, Some(1), &body)
        }
        Err(why) => told(why.status(), why.retry_after(), &why.body()),
    }
}

/// An operation is over when it is answered: asking for it tells what the device is by now.
pub async fn operation(
    app: web::Data<App>,
    path: web::Path<(String, String, String)>,
    request: HttpRequest,
) -> HttpResponse {
    let (scope, id, _) = path.into_inner();
    match attempt(&app, &request, (&scope, &id, &[]), Attempt::Look).await {
        Ok(registered) => told(200, None, &registered.body()),
        Err(why) => told(why.status(), why.retry_after(), &why.body()),
    }
}

async fn attempt(
    app: &App,
    request: &HttpRequest,
    (scope, id, said): (&str, &str, &[u8]),
    attempt: Attempt,
) -> Result<Registered, Unregistered> {
    let registrar = app.config.registrar.as_ref().ok_or(Unregistered::NotProven)?;
    if !registrar.is_available() {
        return Err(Unregistered::NotNow);
    }
    let mut values = request.headers().get_all(AUTHORIZATION);
    let token = values.next().and_then(|value| value.to_str().ok()).unwrap_or_default();
    let scope = registrar.scope(scope).ok_or(Unregistered::NotProven)?;
    if values.next().is_some() {
        return Err(Unregistered::NotProven);
    }
    let chain = request.conn_data::<Chain>().map_or(&[][..], |chain| &chain.0);
    let registrant = Registrant::new(scope, id, token, chain).ok_or(Unregistered::NotProven)?;
    let registrant = registrant.came(request.peer_addr(), "DPS over HTTP").says(said);
    registrar.register(&registrant, attempt).await
}

fn refused(status: StatusCode, message: &str) -> HttpResponse {
    let code = u32::from(status.as_u16()) * 1_000;
    told(
        status.as_u16(),
        None,
        &json!({"errorCode": code, "trackingId": "", "message": message}),
    )
}

fn told(status: u16, retry_after: Option<u32>, body: &serde_json::Value) -> HttpResponse {
    let status = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut response = HttpResponse::build(status);
    if let Some(secs) = retry_after {
        response.insert_header((RETRY_AFTER, HeaderValue::from(secs)));
    }
    let mut response = response.json(body);
    response.extensions_mut().insert(OtherDialect);
    response
}
