//! Endpoints for edge nodes. Upstream they manage the tenant's edges; an edge lists only itself.

pub mod local;
pub mod remote;
pub mod replay;
pub mod rule_health;
pub mod trust;
mod view;

use std::sync::Arc;

use actix_web::http::header::CACHE_CONTROL;
use actix_web::{web, HttpResponse};
use actors::edge::EdgeOptions;
use node_api::edges::{
    CreateEdgeBody, EdgeConflictList, EdgeList, EdgeRevocationView, EdgeStatusParams, EdgeTokenView, EdgeView,
};
use node_base::clock::now;
use node_base::{random, rfc3339};
use node_edge::protocol::EdgeError;
use node_edge::{EdgeHub, EdgeInvitation, EdgeUplink};
use node_link::edge::{EdgeAccess, SecretKind, UplinkServer};

use super::body::{HttpRequestBody, JSON};
use super::context::HttpRequestContext;
use super::definitions::{find, tagged, writer, ConditionHeaders};
use super::problem::{HttpProblem, ProblemKind};

const TOKEN_TTL_SECS: u64 = 7 * 86_400;
const TOKEN_TTL_SECS_MAX: u64 = 90 * 86_400;
const CONFLICTS_MAX: usize = 1_000;

#[derive(Clone)]
pub struct EdgeServices {
    pub hub: Arc<EdgeHub>,
    pub server: UplinkServer,
    /// Set if this node is an edge.
    pub uplink: Option<Arc<EdgeUplink>>,
}

impl From<EdgeError> for HttpProblem {
    fn from(error: EdgeError) -> Self {
        match error {
            EdgeError::Denied(detail) | EdgeError::Invalid(detail) => Self::new(ProblemKind::ClusterConflict, detail),
            EdgeError::NotFound(detail) => Self::new(ProblemKind::EdgeNotFound, detail),
            EdgeError::Unavailable(detail) => Self::new(ProblemKind::NotReady, detail),
        }
    }
}

fn hub(context: &HttpRequestContext) -> Result<&EdgeHub, HttpProblem> {
    let services = &context.data_services()?.edges;
    services
        .uplink
        .as_ref()
        .map_or(Ok(&services.hub), |_| Err(local::managed_upstream()))
}

#[utoipa::path(get, path = "/api/v1/edges", tag = "edges", operation_id = "listEdges",
    responses((status = 200, description = "All edges of the tenant", body = EdgeList)))]
pub async fn list(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let EdgeServices { hub, uplink, .. } = &context.data_services()?.edges;
    let items = match uplink {
        Some(uplink) => vec![view::of_uplink(uplink.status().await?)],
        None => hub
            .statuses(hub.names(context.tenant))
            .await?
            .into_iter()
            .map(view::of_edge)
            .collect(),
    };
    Ok(HttpResponse::Ok().json(EdgeList {
        is_edge: uplink.is_some(),
        items,
    }))
}

#[utoipa::path(get, path = "/api/v1/edges/{name}", tag = "edges", operation_id = "getEdge",
    params(("name" = String, Path, description = "Edge"), EdgeStatusParams),
    responses((status = 200, description = "Its connection, backlog and modules", body = EdgeView),
              (status = 404, description = "The tenant has no such edge")))]
pub async fn get(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let (EdgeServices { hub, uplink, .. }, edge) = (&context.data_services()?.edges, context.device(&name)?);
    let params: EdgeStatusParams = super::context::params(&context.request)?;
    match uplink {
        _ if params.refresh != Some(true) => {}
        Some(uplink) => uplink.poll_now(),
        None => hub.request_report(&edge).await,
    }
    // An edge does not store its own definition.
    let mut response = find::<EdgeOptions>(&context, &name).map_or_else(|_| HttpResponse::Ok(), |it| tagged(&it));
    let found = match uplink {
        Some(uplink) => Some(view::of_uplink(uplink.status().await?)).filter(|own| own.name == *name),
        None => {
            let conflicts = Some(
                hub.devices(&edge)
                    .await?
                    .iter()
                    .map(|it| it.conflicts.len() as u64)
                    .sum(),
            );
            hub.statuses(vec![edge]).await?.pop().map(|status| EdgeView {
                conflicts,
                ..view::of_edge(status)
            })
        }
    };
    Ok(response.json(found.ok_or_else(|| EdgeError::NotFound(format!("this edge is not called {name}")))?))
}

#[utoipa::path(post, path = "/api/v1/edges", tag = "edges", operation_id = "createEdge", request_body = CreateEdgeBody,
    responses((status = 201, description = "The one-time token; it replaces an earlier one", body = EdgeTokenView),
              (status = 409, description = "A device has this name, the edge is enrolled, or a limit is reached")))]
pub async fn create(context: HttpRequestContext, body: HttpRequestBody) -> Result<HttpResponse, HttpProblem> {
    let body: CreateEdgeBody = body.object(&[JSON])?;
    let ttl_secs = body.ttl_secs.unwrap_or(TOKEN_TTL_SECS);
    if !(1..=TOKEN_TTL_SECS_MAX).contains(&ttl_secs) {
        return Err(HttpProblem::new(
            ProblemKind::InvalidBody,
            "the token's lifetime must be 1 second to 90 days",
        ));
    }
    cluster::catalog::DefinitionKind::Edge.check_name(&body.name)?;
    let (edge, expires_at) = (context.device(&body.name)?, now().plus_millis(ttl_secs * 1_000));
    let (mut token, mut key) = ([0; 32], [0; 32]);
    random::fill(&mut token)
        .and(random::fill(&mut key))
        .map_err(|error| HttpProblem::new(ProblemKind::Internal, error.to_string()))?;
    let options = body.allow_direct.map(|allow_direct| EdgeOptions { allow_direct });
    let invitation = EdgeInvitation {
        options,
        may_replace: body.replace,
        expires_at,
        token,
        key,
    };
    let seed = hub(&context)?.create(context.actor(), &edge, invitation).await?;
    let trust = hub(&context)?.trust_status(&edge).await;
    Ok(HttpResponse::Created()
        .insert_header((CACHE_CONTROL, "no-store"))
        .json(EdgeTokenView {
            name: body.name,
            has_site_certificate: trust.is_ok_and(|it| it.has_site_certificate),
            token: EdgeAccess::new(edge, &seed, token).to_text(SecretKind::Token),
            expires_at: rfc3339::text(expires_at),
        }))
}

#[utoipa::path(post, path = "/api/v1/edges/{name}/revoke", tag = "edges", operation_id = "revokeEdge",
    params(("name" = String, Path, description = "Edge")),
    responses((status = 200, description = "Its key and token are invalid. Safe to repeat", body = EdgeRevocationView),
              (status = 404, description = "The tenant has no such edge")))]
pub async fn revoke(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let exposed = hub(&context)?.revoke(context.actor(), &context.device(&name)?).await?;
    Ok(HttpResponse::Ok().json(EdgeRevocationView {
        name: name.into_inner(),
        keys_to_rotate: exposed.iter().map(ToString::to_string).collect(),
    }))
}

#[utoipa::path(delete, path = "/api/v1/edges/{name}", tag = "edges", operation_id = "deleteEdge",
    params(("name" = String, Path, description = "Edge"), ConditionHeaders),
    responses((status = 204, description = "The edge and the device that represents it are deleted"),
              (status = 404, description = "The tenant has no such edge"),
              (status = 409, description = "The edge is not revoked, or still has devices")))]
pub async fn delete(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let hub = hub(&context)?;
    let edge = context.device(&name)?;
    writer(&context)?.check::<EdgeOptions>(edge.device.as_str()).await?;
    hub.delete(context.actor(), &edge).await?;
    Ok(HttpResponse::NoContent().finish())
}

#[utoipa::path(get, path = "/api/v1/edges/{name}/conflicts", tag = "edges", operation_id = "listEdgeConflicts",
    params(("name" = String, Path, description = "Edge")),
    responses((status = 200, description = "Twin values on which the edge and upstream conflicted", body = EdgeConflictList),
              (status = 404, description = "The tenant has no such edge")))]
pub async fn conflicts(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let devices = hub(&context)?.devices(&context.device(&name)?).await?;
    let mut all: Vec<_> = devices
        .iter()
        .flat_map(|it| it.conflicts.iter().map(|conflict| (&it.entry.device, conflict)))
        .collect();
    all.sort_by_key(|(_, conflict)| std::cmp::Reverse(conflict.at));
    Ok(HttpResponse::Ok().json(EdgeConflictList {
        total: all.len() as u64,
        items: all.into_iter().take(CONFLICTS_MAX).map(view::of_conflict).collect(),
    }))
}
