//! The endpoint that streams a device trace.

pub mod requests;

use std::convert::Infallible;
use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::time::Duration;

use actix_web::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use actix_web::{web, HttpResponse};
use actors::device::{Command, CommandResponse, CredentialsKind, RegistrationStatus};
use actors::id::DeviceKey;
use actors::level::Level;
use actors::ports::CallError;
use actors::wire::duration;
use futures::StreamExt as _;
use node_api::device_trace::DeviceTraceEvent;
use node_backend::Backend;
use node_base::rfc3339;
use node_trace::{NodeTraceRecord, TraceCollector};
use serde_json::json;
use tokio::sync::mpsc;
use tokio::time::{timeout_at, Instant};

use crate::auth::wait_until_invalid;
use crate::context::{params, HttpAppState, HttpRequestContext};
use crate::problem::{AccessKind, HttpProblem, ProblemKind};
use crate::stale_catalog::lease_expired;

const DURATIONS: std::ops::RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(3600);
/// A trace also starts while the device's shard has no leader.
const STATE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(serde::Deserialize)]
struct TraceParams {
    duration: String,
}

#[utoipa::path(get, path = "/api/v1/devices/{id}/trace", tag = "events", operation_id = "traceDevice",
    params(("id" = String, Path, description = "Device id; the device need not exist"),
        ("duration" = String, Query, description = "How long to trace, from 1s to 1h")),
    responses((status = 200, description = "Server-sent events, from `started` to `ended`", content_type = "text/event-stream", body = DeviceTraceEvent),
        (status = 429, description = "Too many traces are running")))]
pub async fn get(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let device = context.device(&id)?;
    let length = duration::parse(&params::<TraceParams>(&context.request)?.duration);
    let length = length.ok().filter(|length| DURATIONS.contains(length)).ok_or_else(|| {
        HttpProblem::new(
            ProblemKind::BadParameter,
            "the duration of a trace must be from 1s to 1h, such as 5m",
        )
    })?;
    let (backend, caller) = (context.app.backend.clone(), context.principal.caller.clone());
    if backend.level() < Level::DEVICE_TRACES {
        let detail =
            "not every node supports device traces yet; complete the upgrade with `holdfast cluster upgrade --finish`";
        return Err(HttpProblem::new(ProblemKind::ClusterConflict, detail));
    }
    context.audit_request(
        &format!("device {}", device.device),
        &json!({ "trace": duration::show(length) }),
    );
    let state = describe_state(&*backend, &device).await;
    let mut collector = TraceCollector::new(backend.clone(), rand::random(), device, caller.of().is_none());
    let first = collector
        .start(&state)
        .await
        .map_err(|error| HttpProblem::of_call(error, AccessKind::Read))?;
    let (sender, mut receiver) = mpsc::channel(1);
    actix_web::rt::spawn(run(context.app.clone(), collector, Instant::now() + length, sender));
    let unauthorized = async move {
        tokio::select! {
            () = wait_until_invalid(caller.clone(), backend.access(), backend.tenants()) => {}
            () = lease_expired(&caller, backend.clone()) => {}
        }
    };
    let batches = futures::stream::iter([first]).chain(futures::stream::poll_fn(move |cx| receiver.poll_recv(cx)));
    Ok(HttpResponse::Ok()
        .insert_header((CONTENT_TYPE, "text/event-stream"))
        .insert_header((CACHE_CONTROL, "no-store"))
        .insert_header(("X-Accel-Buffering", "no"))
        .streaming(
            batches
                .map(|batch| Ok::<_, Infallible>(encode(batch)))
                .take_until(Box::pin(unauthorized)),
        ))
}

/// A stream without `ended` tells the client to continue at another node.
async fn run(
    app: web::Data<HttpAppState>,
    mut collector: TraceCollector<Arc<dyn Backend>>,
    end: Instant,
    sender: mpsc::Sender<Vec<NodeTraceRecord>>,
) {
    while Instant::now() < end && !app.stopping.load(Ordering::Relaxed) {
        let Ok(Ok(slot)) = timeout_at(end, sender.reserve()).await else {
            break;
        };
        slot.send(collector.collect(end).await);
    }
    let mut last = collector.stop().await;
    if Instant::now() < end {
        last.pop();
    }
    // The client may have disconnected.
    let _ = sender.send(last).await;
}

async fn describe_state(backend: &dyn Backend, device: &DeviceKey) -> String {
    match backend
        .call(device, Command::ReadDevice, STATE_TIMEOUT)
        .await
        .map(|reply| reply.answer)
    {
        Ok(CommandResponse::Device(view)) => match view.connection.filter(|it| it.connected) {
            _ if view.status != RegistrationStatus::Enabled => "the device is disabled".to_owned(),
            Some(connection) => format!("the device is connected to node {}", connection.gateway.node),
            None => match view.credentials {
                CredentialsKind::None => "the device is not connected, and has no credentials",
                CredentialsKind::Issued(None) => "the device is not connected, and its credentials are revoked",
                _ => "the device is not connected",
            }
            .to_owned(),
        },
        Err(CallError::Refused(refusal)) => refusal.to_string(),
        _ => "failed to read the device's state".to_owned(),
    }
}

/// An empty batch becomes a comment, because only a write detects a client that has vanished.
fn encode(batch: Vec<NodeTraceRecord>) -> web::Bytes {
    if batch.is_empty() {
        return web::Bytes::from_static(b":\n\n");
    }
    let events = batch.into_iter().map(|(node, record)| DeviceTraceEvent {
        at: rfc3339::text(record.at),
        node,
        kind: record.kind,
        protocol: record.protocol,
        client: record.client,
        detail: record.detail,
        duration_ms: record.duration.map(|duration| duration.as_micros() as f64 / 1000.0),
    });
    let lines: Vec<String> = events.map(|event| format!("data: {}\n\n", json!(event))).collect();
    lines.concat().into()
}
