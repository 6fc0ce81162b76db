//! The API of a node that is an edge: the endpoint of the module agent, and the routes that only upstream accepts.

use actix_web::dev::ServiceRequest;
use actix_web::{web, HttpResponse};
use actors::device::TwinSection;
use node_api::edge_settings::ModuleLogRequest;
use node_api::edges::{DesiredModulesView, ModuleReportBody};
use node_edge::remote::LogSource;
use serde_json::Value;

use crate::body::{HttpRequestBody, JSON};
use crate::context::{HttpAppState, HttpRequestContext};
use crate::problem::{HttpProblem, ProblemKind};

/// Routes that change what upstream owns, or that need more than one node or tenant. Device actors reject the others.
const UPSTREAM_ROUTES: [&str; 28] = [
    "/api/v1/test-runs/{id}",
    "/api/v1/models/{id}",
    "/api/v1/models/{id}/assign",
    "/api/v1/models/{id}/settings",
    "/api/v1/model-assignments/{id}",
    "/api/v1/decoders/{name}",
    "/api/v1/profiles/{name}",
    "/api/v1/ca",
    "/api/v1/individual-enrollments/{id}",
    "/enrollments",
    "/enrollments/",
    "/enrollments/{id}",
    "/enrollmentGroups",
    "/enrollmentGroups/",
    "/enrollmentGroups/{id}",
    "/api/v1/rules/{name}",
    "/api/v1/tables/{name}",
    "/api/v1/jobs",
    "/api/v1/configurations/{id}",
    "/api/v1/enrollments/{id}",
    "/api/v1/artifacts",
    "/api/v1/tenants",
    "/api/v1/stamps",
    "/api/v1/stamps/invitations",
    "/api/v1/cluster/nodes",
    "/api/v1/cluster/tokens",
    "/jobs/v2/{id}",
    "/configurations/{id}",
];

pub fn managed_upstream() -> HttpProblem {
    HttpProblem::new(
        ProblemKind::ClusterConflict,
        "this node is an edge; send the request to its upstream cluster",
    )
}

/// # Errors
/// 409 if this node is an edge, and the request must go upstream.
pub fn check_route(request: &ServiceRequest) -> Result<(), HttpProblem> {
    let services = request
        .app_data::<web::Data<HttpAppState>>()
        .and_then(|app| app.config.data_services.as_ref());
    let is_local_write = services.is_some_and(|it| it.edges.uplink.is_some()) && !request.method().is_safe();
    if is_local_write
        && request
            .match_pattern()
            .is_some_and(|route| UPSTREAM_ROUTES.contains(&route.as_str()))
    {
        Err(managed_upstream())
    } else {
        Ok(())
    }
}

#[utoipa::path(put, path = "/api/v1/node/modules", tag = "edges", operation_id = "reportModules",
    request_body = ModuleReportBody,
    responses((status = 200, description = "The modules that the agent is to run", body = DesiredModulesView),
              (status = 409, description = "This node is not an edge, or desired.modules is not an object")))]
pub async fn report_modules(context: HttpRequestContext, body: HttpRequestBody) -> Result<HttpResponse, HttpProblem> {
    let conflict = |detail| HttpProblem::new(ProblemKind::ClusterConflict, detail);
    let uplink = context
        .data_services()?
        .edges
        .uplink
        .as_ref()
        .ok_or_else(|| conflict("this node is not an edge"))?;
    let report: ModuleReportBody = body.object(&[JSON])?;
    let state = uplink.report_modules(serde_json::json!(report).to_string()).await?;
    let desired = state.twin.section(TwinSection::Desired).json.as_deref();
    let desired: Value = serde_json::from_str(desired.unwrap_or("{}")).unwrap_or_default();
    let modules = desired.get("modules").cloned().map(serde_json::from_value).transpose();
    let modules = modules.map_err(|_| conflict("desired.modules must be an object with one member per module"))?;
    let attempts = desired["module_attempts"].as_object().into_iter().flatten();
    let log_requests = uplink.agent_queries().into_iter().map(|(id, query)| ModuleLogRequest {
        id,
        module: match query.source {
            LogSource::Module(name) => Some(name),
            LogSource::Node | LogSource::Agent => None,
        },
        previous: query.is_previous,
        lines: query.lines,
    });
    Ok(HttpResponse::Ok().json(DesiredModulesView {
        modules: modules.unwrap_or_default(),
        attempts: attempts
            .filter_map(|(name, it)| Some((name.clone(), it.as_u64()?)))
            .collect(),
        log_requests: log_requests.collect(),
    }))
}
