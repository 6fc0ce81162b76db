//! HTTP behaviour while this node's catalog is stale (`docs/internals/adr/0070`). Any response that a newer catalog
//! could contradict is replaced by 503. Diagnostic endpoints stay available.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use actix_web::dev::ServiceRequest;
use actix_web::http::header::AUTHORIZATION;
use actix_web::http::Method;
use cluster::catalog::access;
use node_auth::identity::sas;
use node_backend::NodeStatus;

use super::auth::Caller;
use super::problem::{HttpProblem, ProblemKind};

/// How often a long-lived response checks the lease.
const LEASE_POLL: Duration = Duration::from_millis(500);

/// Paths that stay readable with the tokens that the node knows. They expose no device or tenant data.
const NODE_PATHS: [&str; 5] = [
    "/metrics",
    "/api/v1/node",
    "/api/v1/node/config",
    "/api/v1/node/log",
    "/api/v1/node/log/lines",
];
/// Paths that stay readable unless the node knows that it is lagging, in which case clients should use another node.
const CLUSTER_PATHS: [&str; 2] = ["/api/v1/cluster", "/api/v1/cluster/history"];
const SESSION_PATH: &str = "/api/v1/session";
const FAULT_LEASES_PATH: &str = "/api/v1/chaos/leases";

/// Collections below `/api/v1/` whose items are in the catalog.
const CATALOG_COLLECTIONS: [&str; 17] = [
    "artifacts",
    "configurations",
    "dashboards",
    "decoders",
    "enrollments",
    "erasures",
    "jobs",
    "models",
    "policies",
    "profiles",
    "retention-policies",
    "routes",
    "rules",
    "slos",
    "tables",
    "tenants",
    "tokens",
];

pub fn not_current() -> HttpProblem {
    let detail = "this node's catalog is not current: the node has just started or cannot reach the catalog leader; \
         retry, or use another node";
    HttpProblem::new(ProblemKind::NotReady, detail)
}

/// Whether the request diagnoses the node, or renews or ends an injected fault, which may be the cause.
pub fn is_diagnostic(backend: &dyn NodeStatus, request: &ServiceRequest) -> bool {
    let is_installed = |id: &str| {
        let leases = backend.faults().map(|faults| faults.leases()).unwrap_or_default();
        leases
            .iter()
            .any(|lease| Some(lease.id.as_str()) == id.strip_prefix('/'))
    };
    match request.path().strip_prefix(FAULT_LEASES_PATH) {
        Some(id) if request.method() == Method::PUT => is_installed(id),
        Some(id) => id.is_empty() || is_installed(id),
        None => {
            let path = request.path();
            let is_console = path == SESSION_PATH && !request.headers().contains_key(AUTHORIZATION);
            let is_of_cluster = (is_console || CLUSTER_PATHS.contains(&path)) && backend.serves_devices();
            request.method() == Method::GET && (is_of_cluster || NODE_PATHS.contains(&path))
        }
    }
}

/// Whether the request carries a credential that only the catalog can verify.
pub fn has_catalog_credential(request: &ServiceRequest) -> bool {
    let value = request.headers().get(AUTHORIZATION);
    let Some(value) = value.and_then(|value| value.to_str().ok()) else {
        return false;
    };
    let token = value.split_once(' ').map_or("", |(_, token)| token.trim());
    access::parse(token).is_some() || sas::parse(value).is_some_and(|signature| signature.policy.is_some())
}

/// Whether a 404 for this path would say that the catalog lacks something.
pub fn names_catalog_item(path: &str) -> bool {
    let collection = path.strip_prefix("/api/v1/").and_then(|rest| rest.split_once('/'));
    collection.is_some_and(|(collection, _)| CATALOG_COLLECTIONS.contains(&collection))
}

/// Completes when the catalog lease expires, after which the node could miss the revocation of a long-lived response's
/// credential.
pub async fn lease_expired(caller: &Caller, backend: Arc<dyn NodeStatus>) {
    if *caller == Caller::Config {
        return pending().await;
    }
    while backend.caught_up() {
        tokio::time::sleep(LEASE_POLL).await;
    }
}
