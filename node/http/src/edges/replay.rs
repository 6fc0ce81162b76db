//! Asks an edge to offer its parked records again, or to discard them.

use actix_web::{web, HttpResponse};
use node_api::edges::{EdgeReplayView, ReplayEdgeBody};
use node_auth::access::permission::Permission;
use node_edge::protocol::{EdgeError, EdgeOperation, ReplayOutcome};

use crate::body::{HttpRequestBody, JSON};
use crate::context::HttpRequestContext;
use crate::problem::{HttpProblem, ProblemKind};

#[utoipa::path(post, path = "/api/v1/edges/{name}/replay", tag = "edges", operation_id = "replayEdge",
    params(("name" = String, Path, description = "Edge")), request_body = ReplayEdgeBody,
    responses((status = 200, description = "How many records are still parked. Safe to repeat", body = EdgeReplayView),
              (status = 403, description = "`discard` needs the permission data:erase"),
              (status = 404, description = "The tenant has no such edge"),
              (status = 409, description = "The edge is not connected, or does not park records")))]
pub async fn replay(
    context: HttpRequestContext,
    name: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let (services, edge) = (&context.data_services()?.edges, context.device(&name)?);
    let body: ReplayEdgeBody = body.object(&[JSON])?;
    if body.discard && !context.principal.permissions.has(Permission::DataErase) {
        let detail = "discarding parked records needs the permission data:erase";
        return Err(HttpProblem::new(ProblemKind::Forbidden, detail));
    }
    let device = body.device.as_deref().map(|id| context.device(id)).transpose()?;
    let (device, discard) = (device.map(|key| key.device), body.discard);
    context.audit_request(&format!("edge {name}"), &serde_json::json!({ "replay": body }));
    let outcome: ReplayOutcome = match &services.uplink {
        Some(uplink) => {
            let status = uplink.status().await?;
            if status.name != edge.device {
                return Err(EdgeError::NotFound(format!("this edge is not called {name}")).into());
            }
            if !status.is_connected {
                return Err(EdgeError::Invalid("the edge is not connected; try again when it is".to_owned()).into());
            }
            uplink.replay(device.as_ref(), discard).await
        }
        None => {
            services.hub.check_upgraded(&edge).await?;
            services
                .hub
                .operate(&edge, &EdgeOperation::Replay { device, discard })
                .await?
        }
    };
    Ok(HttpResponse::Ok().json(EdgeReplayView {
        name: name.into_inner(),
        offered: outcome.before,
        parked: outcome.after,
        finished: outcome.is_finished,
    }))
}
