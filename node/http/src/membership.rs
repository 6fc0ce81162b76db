//! Cluster membership endpoints: add and remove nodes, rebalance replicas and manage join tokens.
//!
//! Membership changes are asynchronous; `GET /api/v1/cluster` shows their progress.

use actix_web::{web, HttpMessage as _, HttpResponse};
use actors::id::NodeId;
use cluster::admin::{
    AdminRejection, AdminRejectionKind, AdminRequest, AnyAdminRequest, AnyAdminResponse, CreateToken, NodeJoinRequest,
    NodeRemovalStarted, RebalanceReplicas, RebalanceStarted, RemoveNode, ReplaceNode, RevokeToken, TokenCreated,
    REPLICATION_RANGE,
};
use cluster::RetentionForecast;
use node_api::membership::{
    AdmittedView, JoinNodeBody, JoinTokenBody, JoinTokenList, JoinTokenView, PeerView, RebalanceBody, RebalancingView,
    RemoveBody, RemovingView, ReplaceBody, ReplacingView,
};
use node_base::rfc3339;
use serde::de::DeserializeOwned;

use super::auth::JoinBearer;
use super::body::{HttpRequestBody, JSON};
use super::context::HttpRequestContext;
use super::problem::{AccessKind, HttpProblem, ProblemKind};

const TOKEN_LIFE_SECS: u64 = 3_600;

#[utoipa::path(post, path = "/api/v1/cluster/nodes", tag = "cluster", operation_id = "addNode", request_body = JoinNodeBody,
    responses((status = 201, description = "The node is admitted with this id. Requires the operator's token or a join token", body = AdmittedView),
        (status = 403, description = "The join token is not valid"), (status = 409, description = "The node's id or one of its addresses is already in use")))]
pub async fn add(context: HttpRequestContext, body: HttpRequestBody) -> Result<HttpResponse, HttpProblem> {
    let new: JoinNodeBody = body.object(&[JSON])?;
    let uuid = u128::from_str_radix(&new.uuid, 16).unwrap_or(0);
    let token = context
        .request
        .extensions()
        .get::<JoinBearer>()
        .map(|bearer| bearer.0.clone());
    let admin_request = NodeJoinRequest {
        uuid,
        wanted: new.id,
        zone: new.zone,
        version: new.version,
        mqtt: new.mqtt,
        http: new.http,
        peer: new.peer,
        token,
    };
    let admitted = admin(&context, admin_request).await?;
    let peers = admitted.peers.into_iter().map(|(id, peer)| PeerView { id, peer });
    Ok(HttpResponse::Created().json(AdmittedView {
        id: admitted.node,
        shards: admitted.shards,
        peers: peers.collect(),
    }))
}

#[utoipa::path(post, path = "/api/v1/cluster/nodes/{id}/remove", tag = "cluster", operation_id = "removeNode",
    params(("id" = u64, Path, description = "Node id")), request_body(content = RemoveBody, description = "May be empty"),
    responses((status = 202, description = "The node's replicas are being moved to other nodes. Idempotent", body = RemovingView),
        (status = 409, description = "Too few nodes would remain, `dead` does not match whether the node is down, or telemetry would be deleted and `force` is not set")))]
pub async fn remove(
    context: HttpRequestContext,
    id: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let RemoveBody { dead, force } = optional(&body)?;
    let node = parse_node(&id)?;
    let forecast = match context.data_services() {
        Ok(services) => services.cluster.forecast_removal(node).await,
        Err(_) => None,
    };
    let warnings = retention_warnings(forecast, force).map_err(|effect| {
        let detail = format!(
            "node {node} was not removed: {effect}. Raise the limit or add a node first, or accept the loss with \
             --force of `holdfast cluster remove` (`force` in the API)"
        );
        HttpProblem::new(ProblemKind::RemovalDeletesTelemetry, detail)
    })?;
    let NodeRemovalStarted { node } = admin(&context, RemoveNode { node, dead }).await?;
    Ok(HttpResponse::Accepted().json(RemovingView {
        node,
        state: "leaving".to_owned(),
        warnings,
    }))
}

#[utoipa::path(post, path = "/api/v1/cluster/nodes/{id}/replace", tag = "cluster", operation_id = "replaceNode",
    params(("id" = u64, Path, description = "Node id")), request_body(content = ReplaceBody, description = "May be empty"),
    responses((status = 202, description = "The node's host may rejoin with an empty disk, even at a new address or after a removal. Idempotent until it does", body = ReplacingView),
        (status = 409, description = "The node is running, one of its groups has no majority, or the feature level is below 3")))]
pub async fn replace(
    context: HttpRequestContext,
    id: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let ReplaceBody { host } = optional(&body)?;
    let node = parse_node(&id)?;
    let replaced_by = admin(&context, ReplaceNode { node, host }).await?.node;
    Ok(HttpResponse::Accepted().json(ReplacingView { replaced_by }))
}

fn parse_node(id: &str) -> Result<NodeId, HttpProblem> {
    id.parse()
        .map_err(|_| HttpProblem::new(ProblemKind::NodeNotFound, format!("there is no node {id}")))
}

#[utoipa::path(post, path = "/api/v1/cluster/rebalance", tag = "cluster", operation_id = "rebalance",
    request_body(content = RebalanceBody, description = "May be empty"),
    responses((status = 202, description = "Replicas are moved until they are evenly distributed; see GET /api/v1/cluster", body = RebalancingView),
        (status = 409, description = "Additional replicas would delete telemetry, and `force` is not set")))]
pub async fn rebalance(context: HttpRequestContext, body: HttpRequestBody) -> Result<HttpResponse, HttpProblem> {
    let RebalanceBody { replication, force } = optional(&body)?;
    // The catalog rejects any other factor.
    let is_valid = replication.is_none_or(|it| REPLICATION_RANGE.contains(&it));
    let forecast = match context.data_services() {
        Ok(services) if is_valid => services.cluster.forecast_rebalance(replication).await,
        _ => None,
    };
    let warnings = retention_warnings(forecast, force).map_err(|effect| {
        let detail = format!(
            "no replicas were moved: {effect}. Raise the limit and run `holdfast cluster rebalance`, or accept the loss \
             with its --force (`force` in the API)"
        );
        HttpProblem::new(ProblemKind::RebalanceDeletesTelemetry, detail)
    })?;
    let RebalanceStarted { replicas, replication } = admin(&context, RebalanceReplicas { replication }).await?;
    Ok(HttpResponse::Accepted().json(RebalancingView {
        replicas,
        replication,
        warnings,
    }))
}

/// The warnings for a change of the placement. The error is the effect for which the change is refused.
fn retention_warnings(forecast: Option<RetentionForecast>, force: bool) -> Result<Vec<String>, String> {
    match forecast {
        Some(RetentionForecast::Deletes(effect)) if !force => Err(effect),
        Some(RetentionForecast::Deletes(warning) | RetentionForecast::Warning(warning)) => Ok(vec![warning]),
        None => Ok(Vec::new()),
    }
}

#[utoipa::path(post, path = "/api/v1/cluster/tokens", tag = "cluster", operation_id = "createJoinToken",
    request_body(content = JoinTokenBody, description = "May be empty"),
    responses((status = 201, description = "A join token. Its secret cannot be shown again", body = JoinTokenView)))]
pub async fn create_token(context: HttpRequestContext, body: HttpRequestBody) -> Result<HttpResponse, HttpProblem> {
    let JoinTokenBody { ttl_secs } = optional(&body)?;
    let life_ms = ttl_secs.unwrap_or(TOKEN_LIFE_SECS).saturating_mul(1_000);
    let TokenCreated { id, token, expires } = admin(&context, CreateToken { life_ms }).await?;
    Ok(HttpResponse::Created().json(JoinTokenView {
        id,
        token: Some(token),
        created_at: None,
        expires_at: rfc3339::text(expires),
    }))
}

#[utoipa::path(get, path = "/api/v1/cluster/tokens", tag = "cluster", operation_id = "listJoinTokens",
    responses((status = 200, description = "Join tokens, without their secrets", body = JoinTokenList)))]
pub async fn list_tokens(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let status = context.app.backend.status();
    let status = context.finish(async { Ok(status.await) }, AccessKind::Read).await?;
    let items = status.tokens.into_iter().map(|token| JoinTokenView {
        id: token.id,
        token: None,
        created_at: Some(rfc3339::text(token.created)),
        expires_at: rfc3339::text(token.expires),
    });
    Ok(HttpResponse::Ok().json(JoinTokenList { items: items.collect() }))
}

#[utoipa::path(delete, path = "/api/v1/cluster/tokens/{id}", tag = "cluster", operation_id = "revokeJoinToken",
    params(("id" = String, Path, description = "Token id")),
    responses((status = 204, description = "The token is revoked")))]
pub async fn revoke_token(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    admin(&context, RevokeToken { id: id.into_inner() }).await?;
    Ok(HttpResponse::NoContent().finish())
}

/// Sends an admin request to the catalog leader.
pub(super) async fn admin<R: AdminRequest>(
    context: &HttpRequestContext,
    request: R,
) -> Result<R::Response, HttpProblem> {
    admin_as(context, context.actor(), request).await
}

pub(super) async fn admin_as<R: AdminRequest>(
    context: &HttpRequestContext,
    by: actors::audit::AuditOrigin,
    request: R,
) -> Result<R::Response, HttpProblem> {
    let admin_request = request.into();
    let not_found_kind = match admin_request {
        AnyAdminRequest::Remove(_) | AnyAdminRequest::Replace(_) => ProblemKind::NodeNotFound,
        AnyAdminRequest::PutEnrollment(_)
        | AnyAdminRequest::DropEnrollment(_)
        | AnyAdminRequest::ReadEnrollments(_) => ProblemKind::EnrollmentNotFound,
        AnyAdminRequest::SteerJob(_) => ProblemKind::JobNotFound,
        AnyAdminRequest::CreateJob(_) => ProblemKind::ConfigurationNotFound,
        AnyAdminRequest::ChangeTenant(_) => ProblemKind::TenantNotFound,
        AnyAdminRequest::ChangePolicy(_) | AnyAdminRequest::ReadPolicy(_) => ProblemKind::PolicyNotFound,
        AnyAdminRequest::ChangeImage(_) => ProblemKind::ArtifactNotFound,
        _ => ProblemKind::TokenNotFound,
    };
    let call = context.app.backend.admin(Some(by), admin_request, context.remaining());
    let response = context.finish(call, AccessKind::Write).await?;
    let response = response.map_err(|denied| problem(denied, not_found_kind))?;
    response.try_into().map_err(|other| unexpected_response(&other))
}

pub(super) fn problem(denied: AdminRejection, not_found_kind: ProblemKind) -> HttpProblem {
    let kind = match denied.kind {
        AdminRejectionKind::NotFound => not_found_kind,
        AdminRejectionKind::Stale => ProblemKind::PreconditionFailed,
        AdminRejectionKind::Conflict => ProblemKind::ClusterConflict,
        AdminRejectionKind::Forbidden => ProblemKind::JoinRefused,
        AdminRejectionKind::Invalid => ProblemKind::InvalidBody,
    };
    HttpProblem::new(kind, denied.reason)
}

fn optional<T: DeserializeOwned + Default>(body: &HttpRequestBody) -> Result<T, HttpProblem> {
    if body.bytes.is_empty() {
        return Ok(T::default());
    }
    body.object(&[JSON])
}

/// Logs and reports a catalog response whose type does not match the request.
pub(super) fn unexpected_response(response: &AnyAdminResponse) -> HttpProblem {
    let response = std::mem::discriminant(response);
    tracing::error!(done = ?response, "unexpected response type for the admin request");
    HttpProblem::new(
        ProblemKind::Internal,
        "the catalog returned an unexpected response; report this as a bug",
    )
}
