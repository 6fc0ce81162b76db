//! Direct methods.

use std::time::Duration;

use actix_web::{web, HttpResponse};
use actors::device::{Command, CommandResponse};
use actors::id::DeviceKey;
use serde::Deserialize;
use serde_json::value::RawValue;
use tokio::time::{sleep, Instant};

use super::super::body::{HttpRequestBody, JSON};
use super::super::context::HttpRequestContext;
use super::super::methods::invoke;
use super::super::problem::{HttpProblem, ProblemKind};
use super::invalid_body;

/// How long the device may take to answer, and to connect.
const RESPONSE_SECS: std::ops::RangeInclusive<u64> = 5..=300;
const CONNECT_SECS: std::ops::RangeInclusive<u64> = 0..=300;
const RESPONSE_SECS_DEFAULT: u64 = 30;
/// Some clients give up when both times are over: what is said a little earlier reaches them.
const TIMEOUT_MARGIN: Duration = Duration::from_millis(500);
/// Between two looks for a device that is not connected yet.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const BACKOFF_MAX: Duration = Duration::from_secs(15);
/// For one look.
const POLL_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct AzureMethodCall {
    method_name: String,
    payload: Option<Box<RawValue>>,
    response_timeout_in_seconds: Option<u64>,
    connect_timeout_in_seconds: Option<u64>,
}

pub async fn post(
    context: HttpRequestContext,
    id: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let device = context.device(&id)?;
    let call: AzureMethodCall = body.object(&[JSON])?;
    let response = call.response_timeout_in_seconds.unwrap_or(RESPONSE_SECS_DEFAULT);
    let connect = call.connect_timeout_in_seconds.unwrap_or(0);
    if !RESPONSE_SECS.contains(&response) || !CONNECT_SECS.contains(&connect) {
        return Err(invalid_body(format!(
            "responseTimeoutInSeconds lies in {RESPONSE_SECS:?}, connectTimeoutInSeconds in {CONNECT_SECS:?}"
        )));
    }
    let timeout = Duration::from_secs(response) - TIMEOUT_MARGIN;
    let until = Instant::now() + Duration::from_secs(connect);
    let mut backoff = POLL_INTERVAL;
    loop {
        wait_for(&context, &device, until).await;
        let result = invoke(&context, &device, &call.method_name, call.payload.clone(), timeout).await;
        match result {
            // It may not have subscribed yet.
            Err(problem)
                if matches!(problem.kind, ProblemKind::NotConnected | ProblemKind::NotSubscribed)
                    && Instant::now() < until =>
            {
                // Each attempt is recorded in the audit log.
                sleep(backoff).await;
                backoff = (backoff * 2).min(BACKOFF_MAX);
            }
            result => return Ok(HttpResponse::Ok().json(result?)),
        }
    }
}

/// Until the device is connected, or the time is over; what then is wrong, the call itself says.
async fn wait_for(context: &HttpRequestContext, device: &DeviceKey, until: Instant) {
    while Instant::now() < until {
        let polled = context
            .app
            .backend
            .call(device, Command::ReadDevice, POLL_TIMEOUT)
            .await;
        match polled.map(|reply| reply.answer) {
            Ok(CommandResponse::Device(view)) if !view.connection.as_ref().is_some_and(|c| c.connected) => {
                sleep(POLL_INTERVAL).await
            }
            _ => return,
        }
    }
}
