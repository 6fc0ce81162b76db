//! Counts the telemetry requests that are turned away before their handler, and serves the node's own listener probe
//! (`docs/internals/adr/0148`).

use actix_web::dev::ServiceRequest;
use actix_web::{web, HttpMessage as _, HttpResponse, ResponseError as _};
use actors::id::TenantId;
use cluster::slo::{is_probe_source, PROBE_DEVICE};
use cluster::Cluster;

use crate::context::HttpAppState;
use crate::problem::{HttpProblem, ProblemKind};

/// Marks a request that the metrics omit.
pub struct ProbeRequest;

/// `tenant` is called only if the request counts.
pub fn count_turned_away(request: &ServiceRequest, tenant: impl FnOnce() -> Option<TenantId>) {
    if let Some(((cluster, _), peer)) = telemetry_target(request).zip(request.peer_addr()) {
        let is_tls = request.conn_data::<crate::worker::Encrypted>().is_some_and(|it| it.0);
        cluster.count_turned_away(tenant(), if is_tls { "https" } else { "http" }, peer);
    }
}

/// `None` unless the request is from the probe.
pub async fn answer_probe(request: &ServiceRequest) -> Option<HttpResponse> {
    let (cluster, _) = telemetry_target(request).filter(|(_, device)| *device == PROBE_DEVICE)?;
    is_probe_source(request.peer_addr()?).then_some(())?;
    request.extensions_mut().insert(ProbeRequest);
    Some(
        if cluster.freshness().serves_devices() && cluster.accept_probe().await {
            HttpResponse::Created().finish()
        } else {
            HttpProblem::new(ProblemKind::NoLeader, "the node cannot commit telemetry").error_response()
        },
    )
}

/// The device for which the request sends telemetry, if any tenant has an `ingest` SLO.
fn telemetry_target(request: &ServiceRequest) -> Option<(&Cluster, &str)> {
    let (device, rest) = match crate::webhooks::login::gateway_in(request.path()) {
        Some(gateway) => (gateway, "telemetry"),
        None => request.path().strip_prefix("/api/v1/devices/")?.split_once('/')?,
    };
    let services = request
        .app_data::<web::Data<HttpAppState>>()?
        .config
        .data_services
        .as_ref()?;
    let is_telemetry = request.method() == "POST" && matches!(rest, "telemetry" | "telemetry/batch");
    (is_telemetry && services.cluster.has_ingest_slo()).then_some((&services.cluster, device))
}
