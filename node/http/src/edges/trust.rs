//! Endpoints for the certificate of an edge, and for what it may do on behalf of devices.

use actix_web::{web, HttpResponse};
use node_api::edge_trust::{EdgeTrustBody, EdgeTrustView};
use node_auth::tls::{edge_ca, pem};
use node_base::rfc3339;
use node_edge::EdgeTrustStatus;

use super::hub;
use crate::body::{HttpRequestBody, JSON};
use crate::context::HttpRequestContext;
use crate::problem::{HttpProblem, ProblemKind};

#[utoipa::path(get, path = "/api/v1/edges/{name}/trust", tag = "edges", operation_id = "getEdgeTrust",
    params(("name" = String, Path, description = "Edge")),
    responses((status = 200, description = "The CA that its devices trust, its hosts and its certificate", body = EdgeTrustView),
              (status = 404, description = "The tenant has no such edge"),
              (status = 409, description = "This node is an edge")))]
pub async fn get(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let status = hub(&context)?.trust_status(&context.device(&name)?).await?;
    Ok(HttpResponse::Ok().json(view(name.into_inner(), status)))
}

#[utoipa::path(patch, path = "/api/v1/edges/{name}/trust", tag = "edges", operation_id = "updateEdgeTrust",
    params(("name" = String, Path, description = "Edge")), request_body = EdgeTrustBody,
    responses((status = 200, description = "The change is stored; a connected edge applies it at once", body = EdgeTrustView),
              (status = 404, description = "The tenant has no such edge"),
              (status = 409, description = "This node is an edge, or the cluster is below feature level 3")))]
pub async fn update(
    context: HttpRequestContext,
    name: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let body: EdgeTrustBody = body.object(&[JSON])?;
    let hosts = body.hosts.as_deref().map(edge_ca::canonical_hosts).transpose();
    let hosts = hosts.map_err(|reason| HttpProblem::new(ProblemKind::InvalidBody, reason))?;
    let (hub, edge) = (hub(&context)?, context.device(&name)?);
    hub.change_trust(context.actor(), &edge, (hosts, body.provisions_certificates))
        .await?;
    Ok(HttpResponse::Ok().json(view(name.into_inner(), hub.trust_status(&edge).await?)))
}

fn view(name: String, status: EdgeTrustStatus) -> EdgeTrustView {
    let report = status.report.filter(|report| report.expires_at.is_some());
    EdgeTrustView {
        name,
        ca: pem(&status.root),
        hosts: status.options.hosts,
        provisions_certificates: status.options.provisions_certificates,
        has_site_certificate: status.has_site_certificate,
        certificate_expires_at: report.as_ref().and_then(|it| it.expires_at).map(rfc3339::text),
        site_device_cas: report.map(|it| it.site_device_cas),
    }
}
