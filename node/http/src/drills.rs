//! Drill endpoints: list the built-in drills, and start, monitor and stop runs. See `docs/testing/drills.md`.

use actix_web::{web, HttpResponse};
use node_api::drills::{DrillList, DrillRequest, DrillRun, DrillTarget, LoadTestRequest, RunDetail, RunList, RunState};
use node_auth::access::permission::Permission;
use node_runs::{builtin_drills, DrillRunStore, DrillStartError};
use serde_json::{json, Value};

use super::auth;
use super::body::{HttpRequestBody, JSON};
use super::context::HttpRequestContext;
use super::fault_leases::allowed;
use super::node::{blocking, control};
use super::problem::{HttpProblem, ProblemKind};

/// Permissions required to run a drill on this cluster, because it stops nodes and registers devices.
const ON_THIS_CLUSTER: [Permission; 2] = [Permission::ClusterWrite, Permission::DevicesWrite];

#[utoipa::path(get, path = "/api/v1/chaos/drills", tag = "chaos", operation_id = "listDrills",
    responses((status = 200, description = "The drills that the responding node can start", body = DrillList)))]
pub async fn list(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    if allowed(&context).is_err() {
        return Ok(HttpResponse::Ok().json(DrillList::default()));
    }
    let (this_cluster, drills) = with_runs(&context, |runs| (runs.can_target_this_cluster(), builtin_drills())).await?;
    Ok(HttpResponse::Ok().json(DrillList {
        allowed: true,
        this_cluster,
        items: drills.map_err(|error| failed("list the drills", &error))?.to_vec(),
    }))
}

#[utoipa::path(post, path = "/api/v1/chaos/runs", tag = "chaos", operation_id = "startDrill", request_body = DrillRequest,
    responses((status = 201, description = "The drill has started as a process on the responding node's machine", body = DrillRun),
        (status = 403, description = "This node does not allow drills, or `this` was requested without `cluster:write` and `devices:write`"),
        (status = 409, description = "Another run is in progress, or the drill cannot run on this cluster")))]
pub async fn start(context: HttpRequestContext, body: HttpRequestBody) -> Result<HttpResponse, HttpProblem> {
    allowed(&context)?;
    let spec: DrillRequest = body.object(&[JSON])?;
    if spec.on == DrillTarget::This {
        for permission in ON_THIS_CLUSTER {
            auth::require_permission(&context.principal, permission)?;
        }
    }
    launch(&context, json!(spec), move |runs, by| runs.start(spec, by)).await
}

#[utoipa::path(post, path = "/api/v1/chaos/load-tests", tag = "chaos", operation_id = "startLoadTest", request_body = LoadTestRequest,
    responses((status = 201, description = "The load test has started as a process on the responding node's machine", body = DrillRun),
        (status = 403, description = "This node does not allow drills, or the token lacks `cluster:write` or `devices:write`"),
        (status = 409, description = "Another run is in progress, or this is not a local cluster")))]
pub async fn start_load_test(context: HttpRequestContext, body: HttpRequestBody) -> Result<HttpResponse, HttpProblem> {
    allowed(&context)?;
    let spec: LoadTestRequest = body.object(&[JSON])?;
    for permission in ON_THIS_CLUSTER {
        auth::require_permission(&context.principal, permission)?;
    }
    launch(&context, json!(spec), move |runs, by| runs.start_load_test(spec, by)).await
}

async fn launch(
    context: &HttpRequestContext,
    spec_json: Value,
    start: impl FnOnce(DrillRunStore, String) -> Result<DrillRun, DrillStartError> + Send + 'static,
) -> Result<HttpResponse, HttpProblem> {
    let by = context.actor();
    let by = if by.name.is_empty() { by.who } else { by.name };
    let started = with_runs(context, move |runs| start(runs, by)).await?;
    let run = started.map_err(|error| start_problem(&error))?;
    context.audit_change(format!("drill run {}", run.id), &Value::Null, &spec_json);
    let location = format!("/api/v1/chaos/runs/{}", run.id);
    Ok(HttpResponse::Created().insert_header(("Location", location)).json(run))
}

#[utoipa::path(get, path = "/api/v1/chaos/runs", tag = "chaos", operation_id = "listDrillRuns",
    responses((status = 200, description = "Runs started by the responding node or its local cluster", body = RunList)))]
pub async fn runs(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let items = with_runs(&context, |runs| runs.list()).await?;
    Ok(HttpResponse::Ok().json(RunList { items }))
}

#[utoipa::path(get, path = "/api/v1/chaos/runs/{id}", tag = "chaos", operation_id = "getDrillRun",
    params(("id" = String, Path, description = "Number of the run")),
    responses((status = 200, description = "The drill's output so far, and its result once it has finished", body = RunDetail)))]
pub async fn get(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let number: u64 = id.parse().map_err(|_| not_found(&id))?;
    let run: Option<RunDetail> = with_runs(&context, move |runs| runs.get(number)).await?;
    Ok(HttpResponse::Ok().json(run.ok_or_else(|| not_found(&id))?))
}

#[utoipa::path(post, path = "/api/v1/chaos/runs/{id}/stop", tag = "chaos", operation_id = "stopDrillRun",
    params(("id" = String, Path, description = "Number of the run")),
    responses((status = 200, description = "The drill cleans up its faults and stops, unless it has already finished", body = DrillRun)))]
pub async fn stop(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let number: u64 = id.parse().map_err(|_| not_found(&id))?;
    let stopped = with_runs(&context, move |runs| runs.stop(number)).await?;
    let run = stopped.map_err(|error| failed("stop the drill", &error))?;
    let run = run.ok_or_else(|| not_found(&id))?;
    if run.state != RunState::Ended {
        if run.external {
            return Err(HttpProblem::new(
                ProblemKind::ClusterConflict,
                "the run was started on the command line; stop it there",
            ));
        }
        context.audit_change(format!("drill run {number}"), &Value::Null, &json!({ "stopped": true }));
    }
    Ok(HttpResponse::Ok().json(run))
}

#[utoipa::path(get, path = "/api/v1/chaos/runs/{id}/report", tag = "chaos", operation_id = "getRunReport",
    params(("id" = String, Path, description = "Number of the run")),
    responses((status = 200, description = "The self-contained report", content_type = "text/html", body = String),
        (status = 404, description = "The run has no report")))]
pub async fn report(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let number: u64 = id.parse().map_err(|_| not_found(&id))?;
    let missing = || {
        HttpProblem::new(
            ProblemKind::RunNotFound,
            format!("run {number} has no report; it has not finished, or its files were removed"),
        )
    };
    let page = with_runs(&context, move |runs| runs.report(number))
        .await?
        .ok_or_else(missing)?;
    let policy = (
        "Content-Security-Policy",
        "sandbox; default-src 'none'; style-src 'unsafe-inline'",
    );
    Ok(HttpResponse::Ok()
        .content_type("text/html; charset=utf-8")
        .insert_header(policy)
        .body(page))
}

async fn with_runs<T: Send + 'static>(
    context: &HttpRequestContext,
    work: impl FnOnce(DrillRunStore) -> T + Send + 'static,
) -> Result<T, HttpProblem> {
    let control = control(context)?;
    blocking(move || work(DrillRunStore::for_data_dir(&control.start().node.data_dir))).await
}

fn start_problem(error: &DrillStartError) -> HttpProblem {
    let (kind, advice) = match error {
        DrillStartError::Unknown => (ProblemKind::InvalidBody, "GET /api/v1/chaos/drills lists them"),
        DrillStartError::NotLocal => (
            ProblemKind::ClusterConflict,
            "use \"on\":\"own\" for a drill, or the command line",
        ),
        DrillStartError::NeedsOwnCluster => (ProblemKind::ClusterConflict, "use \"on\":\"own\""),
        DrillStartError::LoadOutOfRange => (
            ProblemKind::InvalidBody,
            "use `holdfast sim run SCENARIO` for larger ones",
        ),
        DrillStartError::Busy(_) => (ProblemKind::DrillRunning, "wait for it to finish, or stop it"),
        DrillStartError::System(error) => return failed("start the drill", error),
    };
    HttpProblem::new(kind, format!("{error}; {advice}"))
}

fn not_found(id: &str) -> HttpProblem {
    let detail = format!("there is no run {id:?} on this node; use the node that started it");
    HttpProblem::new(ProblemKind::RunNotFound, detail)
}

fn failed(action: &str, error: &std::io::Error) -> HttpProblem {
    let detail = format!("failed to {action}: {error}; check this node's machine");
    HttpProblem::new(ProblemKind::Internal, detail)
}
