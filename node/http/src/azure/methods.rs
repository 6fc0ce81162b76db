//! Azure's direct methods: calls a method on a device, optionally waiting for it to connect.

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

/// Allowed ranges of the response timeout and the connect timeout.
const RESPONSE_SECS: std::ops::RangeInclusive<u64> = 5..=300;
const CONNECT_SECS: std::ops::RangeInclusive<u64> = 0..=300;
const RESPONSE_SECS_DEFAULT: u64 = 30;
/// Respond this much before the timeout, because some clients give up exactly when both timeouts have elapsed.
const TIMEOUT_MARGIN: Duration = Duration::from_millis(500);
/// Interval for polling a device that is not yet connected.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const BACKOFF_MAX: Duration = Duration::from_secs(15);
/// Timeout of one poll.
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
            "responseTimeoutInSeconds must be from {} to {} and connectTimeoutInSeconds from {} to {}",
            RESPONSE_SECS.start(),
            RESPONSE_SECS.end(),
            CONNECT_SECS.start(),
            CONNECT_SECS.end()
        )));
    }
    let timeout = Duration::from_secs(response) - TIMEOUT_MARGIN;
    let until = Instant::now() + Duration::from_secs(connect);
    let mut backoff = POLL_INTERVAL;
    loop {
        wait_for(&context, &device, until).await;
        let result = invoke(&context, &device, &call.method_name, call.payload.clone(), timeout).await;
        match result {
            // The device may not have subscribed yet.
            Err(problem)
                if matches!(problem.kind, ProblemKind::NotConnected | ProblemKind::NotSubscribed)
                    && Instant::now() < until =>
            {
                // Back off, because each attempt is recorded in the audit log.
                sleep(backoff).await;
                backoff = (backoff * 2).min(BACKOFF_MAX);
            }
            result => return Ok(HttpResponse::Ok().json(result?)),
        }
    }
}

/// Waits until the device is connected or `until` has passed. Errors are left for the method call to report.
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
