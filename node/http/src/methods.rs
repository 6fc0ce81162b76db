//! Method calls to connected devices. Calls are not persisted: a response that misses its request is lost.

use std::time::Duration;

use actix_web::{web, HttpResponse};
use actors::audit::AuditOrigin;
use actors::id::DeviceKey;
use actors::wire::topic::is_method_name;
use cluster::api::METHOD_BYTES_MAX;
use node_analytics::models::validation::DeviceWrite;
use node_api::methods::{MethodRequest, MethodResponse};
use node_api::models::ForceParam;
use serde_json::json;
use serde_json::value::RawValue;

use super::body::{HttpRequestBody, JSON};
use super::context::HttpRequestContext;
use super::problem::{HttpProblem, ProblemKind};

const TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);
const TIMEOUT_MS: std::ops::RangeInclusive<u64> = 1..=300_000;

#[utoipa::path(post, path = "/api/v1/devices/{id}/methods/{name}", tag = "methods", operation_id = "invokeMethod",
    params(("id" = String, Path, description = "Device id"),
        ("name" = String, Path, description = "Method name: 1 to 128 characters, from those allowed in device ids; not `res`"), ForceParam),
    request_body(content = Option<MethodRequest>, content_type = "application/json"),
    responses((status = 200, description = "The device responded; `status` is set by the device", body = MethodResponse),
        (status = 404, description = "`device-not-found`, `not-connected` or `not-subscribed`: the call was not sent"),
        (status = 502, description = "`bad-answer`: the device's response is invalid"),
        (status = 504, description = "`not-delivered`: the call was definitely not sent; `unknown`: it was sent, but no response arrived")))]
pub async fn post(
    context: HttpRequestContext,
    path: web::Path<(String, String)>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let (id, name) = path.into_inner();
    let device = context.device(&id)?;
    let request: MethodRequest = if body.bytes.is_empty() {
        MethodRequest::default()
    } else {
        body.object(&[JSON])?
    };
    let timeout = timeout(request.timeout_ms, context.requested_timeout())?;
    let response = invoke(&context, &device, &name, request.payload, timeout).await?;
    Ok(HttpResponse::Ok().json(response))
}

/// Calls the method once. A missing payload is sent as null.
pub(super) async fn invoke(
    context: &HttpRequestContext,
    device: &DeviceKey,
    name: &str,
    payload: Option<Box<RawValue>>,
    timeout: Duration,
) -> Result<MethodResponse, HttpProblem> {
    if !is_method_name(name) {
        return Err(HttpProblem::new(
            ProblemKind::BadMethodName,
            "a method name must have 1 to 128 characters, from those allowed in device ids, and must not be `res`; \
             nothing was sent",
        ));
    }
    let payload = payload.map_or("null".into(), Box::<str>::from);
    if payload.len() > METHOD_BYTES_MAX {
        return Err(HttpProblem::new(
            ProblemKind::TooLarge,
            format!("the payload is larger than {METHOD_BYTES_MAX} bytes; nothing was sent"),
        )
        .with("max_bytes", METHOD_BYTES_MAX));
    }
    if let Some(validator) = crate::models::validator(context)? {
        let write = DeviceWrite::Method(name, serde_json::from_str(&payload).unwrap_or_default());
        let devices = std::slice::from_ref(&device.device);
        crate::models::findings::report(context, &validator.check_devices(devices, &write).await?);
    }
    let by = AuditOrigin {
        detail: json!({ "method": name, "payload_bytes": payload.len() }).to_string(),
        ..context.actor()
    };
    let call = context
        .app
        .backend
        .invoke(Some(by), device, (name, payload.into()), timeout);
    let response = call.await.map_err(HttpProblem::of_method)?;
    let payload = RawValue::from_string(response.payload).map_err(|error| {
        let detail = format!("internal error: the device's response was corrupted in transit: {error}");
        HttpProblem::new(ProblemKind::Internal, detail)
    })?;
    Ok(MethodResponse {
        status: response.status,
        payload,
    })
}

/// Returns the timeout from the body, else the request's deadline, else the default.
fn timeout(body_ms: Option<u64>, requested: Option<Duration>) -> Result<Duration, HttpProblem> {
    match body_ms {
        None => Ok(requested.unwrap_or(TIMEOUT_DEFAULT)),
        Some(ms) if TIMEOUT_MS.contains(&ms) => Ok(Duration::from_millis(ms)),
        Some(ms) => Err(HttpProblem::new(
            ProblemKind::InvalidBody,
            format!(
                "timeout_ms is {ms} but must be from {} to {}; nothing was sent",
                TIMEOUT_MS.start(),
                TIMEOUT_MS.end()
            ),
        )
        .with("field", "timeout_ms")),
    }
}
