//! Who belongs to the cluster and where replicas shall be: nodes come and go, replicas move.
//!
//! Each call only starts something; `GET /api/v1/cluster` shows how far it is.

use actix_web::{web, HttpMessage as _, HttpResponse};
use actors::id::NodeId;
use cluster::admin::{
    AdminRejection, AdminRejectionKind, AdminRequest, AnyAdminRequest, AnyAdminResponse, CreateToken, NodeJoinRequest,
    NodeRemovalStarted, RebalanceReplicas, RebalanceStarted, RemoveNode, RevokeToken, TokenCreated,
};
use node_base::rfc3339;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::auth::JoinBearer;
use super::body::{HttpRequestBody, JSON};
use super::context::HttpRequestContext;
use super::problem::{AccessKind, HttpProblem, ProblemKind};

/// A node that asks to be let in. Nodes send it themselves; see `cluster.join` in the configuration.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = NewNode)]
pub struct JoinNodeBody {
    /// Of its data directory: asked for again with the same, it gets the same id. 32 hexadecimal digits.
    uuid: String,
    /// The only id it will take.
    #[serde(default)]
    id: Option<u64>,
    zone: String,
    version: String,
    mqtt: String,
    http: String,
    peer: String,
}

#[derive(Debug, Serialize, ToSchema)]
pub struct AdmittedView {
    pub id: u64,
    pub shards: u16,
    /// Everybody's peer address.
    pub peers: Vec<PeerView>,
}

#[derive(Debug, Serialize, ToSchema)]
pub struct PeerView {
    pub id: u64,
    pub peer: String,
}

#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveBody {
    /// The node does not run and never will: its replicas are made anew from the others.
    #[serde(default)]
    dead: bool,
}

#[derive(Debug, Serialize, ToSchema)]
pub struct RemovingView {
    pub node: u64,
    /// `leaving`; the node is no longer listed once it has left.
    pub state: &'static str,
}

#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RebalanceBody {
    /// Replicas each shard shall have from now on, 1 to 7; as many as there are nodes for.
    #[serde(default)]
    replication: Option<u8>,
}

#[derive(Debug, Serialize, ToSchema)]
pub struct RebalancingView {
    /// Replicas that are to be moved.
    pub replicas: u32,
    /// Replicas each shard shall have.
    pub replication: u8,
}

#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TokenBody {
    /// How long it admits nodes, 60 to 604800 seconds. Default one hour.
    #[serde(default)]
    ttl_secs: Option<u64>,
}

#[derive(Debug, Serialize, ToSchema)]
pub struct TokenView {
    pub id: String,
    /// Shown once, when it is made.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub created_at: Option<String>,
    pub expires_at: String,
}

#[derive(Debug, Serialize, ToSchema)]
pub struct TokenList {
    pub items: Vec<TokenView>,
}

const TOKEN_LIFE_SECS: u64 = 3_600;

#[utoipa::path(post, path = "/api/v1/cluster/nodes", tag = "cluster", operation_id = "addNode", request_body = JoinNodeBody,
    responses((status = 201, description = "Let in under this id; the operator's token or a join token vouches for it", body = AdmittedView),
        (status = 403, description = "The join token admits nobody"), (status = 409, description = "Its id or an address is taken")))]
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
    responses((status = 202, description = "Its replicas move away. Repeating it changes nothing", body = RemovingView),
        (status = 409, description = "Too few nodes would be left, or it is up and was called dead, or down and was not")))]
pub async fn remove(
    context: HttpRequestContext,
    id: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let RemoveBody { dead } = optional(&body)?;
    let node: NodeId = id
        .parse()
        .map_err(|_| HttpProblem::new(ProblemKind::NodeNotFound, format!("there is no node {id}")))?;
    let NodeRemovalStarted { node } = admin(&context, RemoveNode { node, dead }).await?;
    Ok(HttpResponse::Accepted().json(RemovingView { node, state: "leaving" }))
}

#[utoipa::path(post, path = "/api/v1/cluster/rebalance", tag = "cluster", operation_id = "rebalance",
    request_body(content = RebalanceBody, description = "May be empty"),
    responses((status = 202, description = "Replicas move until they are even; see GET /api/v1/cluster", body = RebalancingView)))]
pub async fn rebalance(context: HttpRequestContext, body: HttpRequestBody) -> Result<HttpResponse, HttpProblem> {
    let RebalanceBody { replication } = optional(&body)?;
    let RebalanceStarted { replicas, replication } = admin(&context, RebalanceReplicas { replication }).await?;
    Ok(HttpResponse::Accepted().json(RebalancingView { replicas, replication }))
}

#[utoipa::path(post, path = "/api/v1/cluster/tokens", tag = "cluster", operation_id = "createJoinToken",
    request_body(content = TokenBody, description = "May be empty"),
    responses((status = 201, description = "A token that lets nodes join; it cannot be shown again", body = TokenView)))]
pub async fn create_token(context: HttpRequestContext, body: HttpRequestBody) -> Result<HttpResponse, HttpProblem> {
    let TokenBody { ttl_secs } = optional(&body)?;
    let life_ms = ttl_secs.unwrap_or(TOKEN_LIFE_SECS).saturating_mul(1_000);
    let TokenCreated { id, token, expires } = admin(&context, CreateToken { life_ms }).await?;
    Ok(HttpResponse::Created().json(TokenView {
        id,
        token: Some(token),
        created_at: None,
        expires_at: rfc3339::text(expires),
    }))
}

#[utoipa::path(get, path = "/api/v1/cluster/tokens", tag = "cluster", operation_id = "listJoinTokens",
    responses((status = 200, description = "Without the tokens themselves", body = TokenList)))]
pub async fn list_tokens(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let status = context.app.backend.status();
    let status = context.finish(async { Ok(status.await) }, AccessKind::Read).await?;
    let items = status.tokens.into_iter().map(|token| TokenView {
        id: token.id,
        token: None,
        created_at: Some(rfc3339::text(token.created)),
        expires_at: rfc3339::text(token.expires),
    });
    Ok(HttpResponse::Ok().json(TokenList { items: items.collect() }))
}

#[utoipa::path(delete, path = "/api/v1/cluster/tokens/{id}", tag = "cluster", operation_id = "revokeJoinToken",
    params(("id" = String, Path, description = "Token id")),
    responses((status = 204, description = "It admits nobody any more")))]
pub async fn revoke_token(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    admin(&context, RevokeToken { id: id.into_inner() }).await?;
    Ok(HttpResponse::NoContent().finish())
}

/// Asks whoever leads the catalog.
pub(super) async fn admin<R: AdminRequest>(
    context: &HttpRequestContext,
    request: R,
) -> Result<R::Response, HttpProblem> {
    let admin_request = request.into();
    let not_found_kind = match admin_request {
        AnyAdminRequest::Remove(_) => ProblemKind::NodeNotFound,
        AnyAdminRequest::PutEnrollment(_)
        | AnyAdminRequest::DropEnrollment(_)
        | AnyAdminRequest::ReadEnrollments(_) => ProblemKind::EnrollmentNotFound,
        AnyAdminRequest::SteerJob(_) => ProblemKind::JobNotFound,
        AnyAdminRequest::CreateJob(_) => ProblemKind::ConfigurationNotFound,
        AnyAdminRequest::ChangeTenant(_) => ProblemKind::TenantNotFound,
        AnyAdminRequest::ChangePolicy(_) | AnyAdminRequest::ReadPolicy(_) => ProblemKind::PolicyNotFound,
        AnyAdminRequest::ChangeImage(_) => ProblemKind::ArtifactNotFound,
        AnyAdminRequest::ChangeDefinition(_) => ProblemKind::RouteNotFound,
        _ => ProblemKind::TokenNotFound,
    };
    let call = context
        .app
        .backend
        .admin(Some(context.actor()), admin_request, context.remaining());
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

/// The catalog answered a question that was not asked.
pub(super) fn unexpected_response(response: &AnyAdminResponse) -> HttpProblem {
    let response = std::mem::discriminant(response);
    tracing::error!(done = ?response, "the answer does not fit the question");
    HttpProblem::new(
        ProblemKind::Internal,
        "the catalog gave an answer of another kind; report it",
    )
}
