//! Fault lease endpoints of the responding node: install, list and heal. See `docs/reference/chaos-leases.md`.

use std::sync::Arc;

use actix_web::{web, HttpResponse};
use cluster::faults::{Faults, LeaseInstallError, LeaseRequest};
use node_api::leases::{ActiveLeaseView, LeaseBody, LeasesView};
use serde_json::{json, Value};

use super::body::{HttpRequestBody, JSON};
use super::context::HttpRequestContext;
use super::problem::{HttpProblem, ProblemKind};

pub(super) fn allowed(context: &HttpRequestContext) -> Result<Arc<Faults>, HttpProblem> {
    let faults = context.app.backend.faults().filter(|faults| faults.allowed());
    faults.ok_or_else(|| {
        HttpProblem::new(
            ProblemKind::DrillsNotAllowed,
            "fault injection is disabled on this node; set chaos.allow_drills = true in its configuration and restart \
             it, or pass --allow-drills to `holdfast dev` or `holdfast cluster up`",
        )
    })
}

/// Describes a lease for the audit log, using only fields that do not change during its lifetime.
fn audit_details(faults: &Faults, id: &str) -> Value {
    let lease = faults.leases().into_iter().find(|lease| lease.id == id);
    json!(lease.map(|lease| json!({ "fault": lease.fault, "seed": lease.seed })))
}

#[utoipa::path(get, path = "/api/v1/chaos/leases", tag = "chaos", operation_id = "listFaultLeases",
    responses((status = 200, description = "Fault leases of the responding node", body = LeasesView)))]
pub async fn list(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let Some(faults) = context.app.backend.faults().filter(|faults| faults.allowed()) else {
        return Ok(HttpResponse::Ok().json(LeasesView {
            allowed: false,
            node: None,
            leases: Vec::new(),
            past: Vec::new(),
        }));
    };
    Ok(HttpResponse::Ok().json(LeasesView {
        allowed: true,
        node: Some(faults.node()),
        leases: faults.leases().iter().map(|lease| json!(lease)).collect(),
        past: faults.past().iter().map(|lease| json!(lease)).collect(),
    }))
}

#[utoipa::path(put, path = "/api/v1/chaos/leases/{id}", tag = "chaos", operation_id = "putFaultLease",
    params(("id" = String, Path, description = "Lease id (1 to 64 letters, digits and . _ -); sending the same fault \
         again renews the lease, and a different fault replaces it")),
    request_body(content = LeaseBody),
    responses((status = 200, description = "The fault is active on the responding node until it is healed or expires", body = ActiveLeaseView),
        (status = 403, description = "This node does not allow drills"),
        (status = 409, description = "64 leases are already installed")))]
pub async fn put(
    context: HttpRequestContext,
    id: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let faults = allowed(&context)?;
    let body: Value = body.json(&[JSON])?;
    let previous = audit_details(&faults, &id);
    let installed = LeaseRequest::parse(&body)
        .map_err(LeaseInstallError::Bad)
        .and_then(|spec| faults.install(&id, spec));
    let lease = installed.map_err(|error| match error {
        LeaseInstallError::NotAllowed => HttpProblem::new(ProblemKind::DrillsNotAllowed, error.to_string()),
        LeaseInstallError::Full => HttpProblem::new(ProblemKind::LeasesFull, format!("{error}; heal some first")),
        LeaseInstallError::Bad(bad) => HttpProblem::new(ProblemKind::BadFault, bad.to_string()).with("key", bad.key),
    })?;
    context.audit_change(format!("lease {id}"), &previous, &audit_details(&faults, &id));
    Ok(HttpResponse::Ok().json(ActiveLeaseView {
        fault: json!(lease.fault),
        id: lease.id,
        kind: lease.kind.to_owned(),
        node: faults.node(),
        seed: lease.seed,
        expires_in_ms: lease.expires_in_ms,
        hits: lease.hits,
    }))
}

#[utoipa::path(delete, path = "/api/v1/chaos/leases/{id}", tag = "chaos", operation_id = "healFaultLease",
    params(("id" = String, Path, description = "Lease id")),
    responses((status = 204, description = "The lease is healed, or did not exist")))]
pub async fn heal(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    if let Some(faults) = context.app.backend.faults() {
        let previous = audit_details(&faults, &id);
        faults.heal(&id);
        if !previous.is_null() {
            context.audit_change(format!("lease {id}"), &previous, &Value::Null);
        }
    }
    Ok(HttpResponse::NoContent().finish())
}

#[utoipa::path(delete, path = "/api/v1/chaos/leases", tag = "chaos", operation_id = "healAllFaultLeases",
    responses((status = 204, description = "All leases of this node are healed")))]
pub async fn heal_all(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    if let Some(faults) = context.app.backend.faults() {
        let ids: Vec<String> = faults.leases().into_iter().map(|lease| lease.id).collect();
        faults.heal_all();
        if !ids.is_empty() {
            context.audit_change("leases".into(), &json!(ids), &Value::Null);
        }
    }
    Ok(HttpResponse::NoContent().finish())
}
