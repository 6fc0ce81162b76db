//! Reloads all nodes and reads the diagnostics of any node over the peer network, and answers these requests of peers.

use std::sync::Arc;
use std::time::Duration;

use actix_web::{web, HttpResponse};
use actors::id::NodeId;
use actors::level::Level;
use actors::ports::CallError;
use cluster::api::ClusterNodeStatus;
use cluster::requests::control::{ControlCall, ControlNode, ControlReply};
use cluster::task_panics::report_panic;
use futures::StreamExt as _;
use node_api::node::{
    ClusterReloadParams, ClusterReloadView, NodeReloadView, ReloadOutcome, ReloadView, DIAGNOSTIC_BYTES_MAX,
};
use node_auth::access::permission::Permission;
use node_base::observe::recent::RECENT_BYTES_MAX;
use node_config::control::Control;
use serde_json::{json, Value};

use crate::auth::require_permission;
use crate::context::{params, HttpAppState, HttpRequestContext};
use crate::node;
use crate::problem::{HttpProblem, ProblemKind};
use crate::respond::bad_param;

/// How long a peer has to respond, unless the client sets a deadline.
const NODE_TIMEOUT: Duration = Duration::from_secs(5);
/// A request that is stuck on a hung disk frees its slot after this time.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);
/// The limit for requests in progress, and for queued ones.
const REQUESTS_MAX: usize = 8;
const OLDER_VERSION: &str = "the node runs an older version, which accepts this request only at its own address";

#[utoipa::path(post, path = "/api/v1/cluster/reload", tag = "cluster", operation_id = "reloadCluster", params(ClusterReloadParams),
    responses((status = 200, description = "The result of each node. The reload succeeded only if `complete` is true", body = ClusterReloadView)))]
pub async fn reload(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let params: ClusterReloadParams = params(&context.request)?;
    let status = crate::cluster::status(&context).await?;
    let only = params
        .node
        .map(|id| crate::cluster::find_node(&status, &id))
        .transpose()?;
    let members = status
        .nodes
        .iter()
        .filter(|member| only.is_none_or(|id| id == member.id));
    let nodes = futures::future::join_all(members.map(|member| reload_member(&context, member))).await;
    let complete = !nodes.is_empty() && nodes.iter().all(|it| it.result == ReloadOutcome::Reloaded);
    Ok(HttpResponse::Ok().json(ClusterReloadView {
        complete,
        answered_by: context.app.backend.node(),
        nodes,
    }))
}

async fn reload_member(context: &HttpRequestContext, member: &ClusterNodeStatus) -> NodeReloadView {
    let node = member.id;
    let reply = call(context, node, (&member.version, member.level), ControlNode::Reload).await;
    let parse = |text: String| serde_json::from_str(&text).map_err(|error| (ReloadOutcome::Unknown, error.to_string()));
    let view = match reply.and_then(parse) {
        Ok(ReloadView { changed, needs_restart }) => NodeReloadView {
            node,
            result: ReloadOutcome::Reloaded,
            error: None,
            changed,
            needs_restart,
        },
        Err((result, error)) => NodeReloadView::failed(node, result, error),
    };
    let keys: Vec<&str> = view.changed.iter().map(|change| change.key.as_str()).collect();
    let after = json!({ "node": node, "result": view.result, "changed": keys });
    context.audit_change("configuration".into(), &Value::Null, &after);
    view
}

#[utoipa::path(get, path = "/api/v1/cluster/nodes/{id}/diagnostics/{name}", tag = "cluster", operation_id = "getNodeDiagnostics",
    params(("id" = u64, Path, description = "Node id"),
        ("name" = String, Path, description = "cluster.json, node.json, config.json, log-filter.json, recent.log or metrics.txt")),
    responses((status = 200, description = "A document of the support bundle, without secrets", content_type = "text/plain", body = String),
        (status = 409, description = "The node runs an older version")))]
pub async fn diagnostics(
    context: HttpRequestContext,
    path: web::Path<(String, String)>,
) -> Result<HttpResponse, HttpProblem> {
    let (id, name) = path.into_inner();
    match name.as_str() {
        "cluster.json" => require_permission(&context.principal, Permission::ClusterRead)?,
        "metrics.txt" => require_permission(&context.principal, Permission::MetricsRead)?,
        "node.json" | "config.json" | "log-filter.json" | "recent.log" => {}
        _ => return Err(bad_param("name", &name, "the name of a document, such as node.json")),
    }
    let catalog = context.app.backend.catalog();
    let member = catalog.present().find(|(node, _)| node.to_string() == id);
    let (node, record) =
        member.ok_or_else(|| HttpProblem::new(ProblemKind::NodeNotFound, format!("there is no node {id}")))?;
    context.reserve_page().await?;
    match call(
        &context,
        node,
        Level::split_version(&record.version),
        ControlNode::ReadDiagnostics(name),
    )
    .await
    {
        Ok(text) => Ok(HttpResponse::Ok().content_type("text/plain; charset=utf-8").body(text)),
        Err((ReloadOutcome::Unsupported, reason)) => Err(HttpProblem::new(ProblemKind::ClusterConflict, reason)),
        Err((_, reason)) => Err(HttpProblem::new(ProblemKind::Unavailable, reason)),
    }
}

async fn call(
    context: &HttpRequestContext,
    node: NodeId,
    (version, level): (&str, Level),
    request: ControlNode,
) -> Result<String, (ReloadOutcome, String)> {
    let unreachable = || {
        (
            ReloadOutcome::Unreachable,
            "the node is down, starting or cut off".to_owned(),
        )
    };
    let backend = &context.app.backend;
    if node != backend.node() && level < Level::NODE_CONTROL {
        // A node that has never started has no version.
        return Err(if version.is_empty() {
            unreachable()
        } else {
            (ReloadOutcome::Unsupported, OLDER_VERSION.to_owned())
        });
    }
    let timeout = context
        .requested_timeout()
        .unwrap_or(NODE_TIMEOUT)
        .min(context.remaining());
    match backend
        .ask(node, request.into(), timeout)
        .await
        .map(ControlReply::try_from)
    {
        Ok(Ok(ControlReply(reply))) => reply.map_err(|reason| (ReloadOutcome::Rejected, reason)),
        Err(CallError::NotLeader { .. }) => Err(unreachable()),
        Err(CallError::Overloaded { .. }) => Err((
            ReloadOutcome::Unreachable,
            "the node is busy with earlier requests".to_owned(),
        )),
        _ => Err((ReloadOutcome::Unknown, "the node did not respond in time".to_owned())),
    }
}

/// Answers the requests of peers on the current thread.
pub(crate) fn serve_peers(app: web::Data<HttpAppState>, control: Arc<Control>) {
    let Some(cluster) = control.cluster.get() else { return };
    let (queue, mut calls) = tokio::sync::mpsc::channel(REQUESTS_MAX);
    cluster.set_control_queue(queue);
    actix_web::rt::spawn(report_panic("the node control handler", async move {
        let (app, control) = (&app, &control);
        let respond = |(request, sender): ControlCall| async move {
            if let Ok(Ok(reply)) = tokio::time::timeout(ANSWER_TIMEOUT, answer(app, control.clone(), request)).await {
                let _ = sender.send(reply);
            }
        };
        futures::stream::poll_fn(|context| calls.poll_recv(context))
            .for_each_concurrent(REQUESTS_MAX, respond)
            .await;
    }));
}

async fn answer(app: &HttpAppState, control: Arc<Control>, request: ControlNode) -> Result<ControlReply, HttpProblem> {
    let name = match request {
        ControlNode::ReadDiagnostics(name) => name,
        ControlNode::Reload => {
            let result = node::reload_file(control).await?;
            let text = result.map(|it| json!(node::reload_view(it)).to_string());
            return Ok(ControlReply(text.map_err(|error| error.to_string())));
        }
    };
    let text = match name.as_str() {
        "cluster.json" => {
            let view = crate::cluster::complete_view(app, app.backend.status().await, NODE_TIMEOUT).await;
            json!(view).to_string()
        }
        "node.json" => node::facts(app, control).await?.to_string(),
        "config.json" => json!(node::blocking(move || node::config_view(&control)).await?).to_string(),
        "log-filter.json" => json!(node::log_filter_view(control.log.view())).to_string(),
        "recent.log" => String::from_utf8_lossy(control.log.recent(RECENT_BYTES_MAX).as_ref()).into_owned(),
        "metrics.txt" => app.metrics.render(),
        _ => return Ok(ControlReply(Err(format!("the node has no document {name}")))),
    };
    Ok(ControlReply(match text.len() {
        0..=DIAGNOSTIC_BYTES_MAX => Ok(text),
        _ => Err(format!("the document exceeds {DIAGNOSTIC_BYTES_MAX} bytes")),
    }))
}
