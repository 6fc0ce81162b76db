//! Drills over HTTP: which ones ship, and runs that are started, followed and stopped. See `docs/chaos.md`.

use actix_web::{web, HttpResponse};
use node_base::access::permission::Permission;
use node_base::drills::{shipped, DrillTarget, DrillWish, Run, RunDetail, RunState, Runs, ShippedDrill, StartError};
use serde::Serialize;
use serde_json::{json, Value};
use utoipa::ToSchema;

use super::auth;
use super::body::{Body, JSON};
use super::context::Context;
use super::leases::allowed;
use super::node::{blocking, control};
use super::problem::{Kind, Problem};

/// What a drill does to the cluster that it runs on: it stops nodes and registers devices.
const ON_THIS_CLUSTER: [Permission; 2] = [Permission::ClusterWrite, Permission::DevicesWrite];

#[derive(Debug, Default, Serialize, ToSchema)]
pub struct DrillList {
    /// Whether this node starts any (`chaos.allow_drills`).
    pub allowed: bool,
    /// Whether drills that may run `anywhere` can be started with `"on":"this"`.
    pub this_cluster: bool,
    /// Empty where none is allowed.
    pub items: Vec<ShippedDrill>,
}

#[derive(Debug, Serialize, ToSchema)]
pub struct RunList {
    /// The last ten, the newest first.
    pub items: Vec<Run>,
}

#[utoipa::path(get, path = "/api/v1/chaos/drills", tag = "chaos", operation_id = "listDrills",
    responses((status = 200, description = "The drills that the answering node can start", body = DrillList)))]
pub async fn list(context: Context) -> Result<HttpResponse, Problem> {
    if allowed(&context).is_err() {
        return Ok(HttpResponse::Ok().json(DrillList::default()));
    }
    let (this_cluster, drills) = with_runs(&context, |runs| (runs.reach_this_cluster(), shipped())).await?;
    Ok(HttpResponse::Ok().json(DrillList {
        allowed: true,
        this_cluster,
        items: drills.map_err(|error| failed("list the drills", &error))?.to_vec(),
    }))
}

#[utoipa::path(post, path = "/api/v1/chaos/runs", tag = "chaos", operation_id = "startDrill", request_body = DrillWish,
    responses((status = 201, description = "The drill has begun, as a process on the machine of the answering node", body = Run),
        (status = 403, description = "This node does not allow drills; or `this` without `cluster:write` and `devices:write`"),
        (status = 409, description = "Another run has not ended, or the drill cannot run on this cluster")))]
pub async fn start(context: Context, body: Body) -> Result<HttpResponse, Problem> {
    allowed(&context)?;
    let wish: DrillWish = body.object(&[JSON])?;
    if wish.on == DrillTarget::This {
        for permission in ON_THIS_CLUSTER {
            auth::has(&context.principal, permission)?;
        }
    }
    let (asked, by) = (json!(wish), context.by());
    let by = if by.name.is_empty() { by.who } else { by.name };
    let started = with_runs(&context, move |runs| runs.start(wish, by)).await?;
    let run = started.map_err(|error| refused(&error))?;
    context.note(format!("drill run {}", run.id), &Value::Null, &asked);
    let place = format!("/api/v1/chaos/runs/{}", run.id);
    Ok(HttpResponse::Created().insert_header(("Location", place)).json(run))
}

#[utoipa::path(get, path = "/api/v1/chaos/runs", tag = "chaos", operation_id = "listDrillRuns",
    responses((status = 200, description = "Runs that the answering node, or its local cluster, has started", body = RunList)))]
pub async fn runs(context: Context) -> Result<HttpResponse, Problem> {
    let items = with_runs(&context, |runs| runs.list()).await?;
    Ok(HttpResponse::Ok().json(RunList { items }))
}

#[utoipa::path(get, path = "/api/v1/chaos/runs/{id}", tag = "chaos", operation_id = "getDrillRun",
    params(("id" = String, Path, description = "Number of the run")),
    responses((status = 200, description = "What the drill has said so far, and its result at the end", body = RunDetail)))]
pub async fn get(context: Context, id: web::Path<String>) -> Result<HttpResponse, Problem> {
    let number: u64 = id.parse().map_err(|_| missing(&id))?;
    let run: Option<RunDetail> = with_runs(&context, move |runs| runs.get(number)).await?;
    Ok(HttpResponse::Ok().json(run.ok_or_else(|| missing(&id))?))
}

#[utoipa::path(post, path = "/api/v1/chaos/runs/{id}/stop", tag = "chaos", operation_id = "stopDrillRun",
    params(("id" = String, Path, description = "Number of the run")),
    responses((status = 200, description = "The drill undoes its faults and ends, unless it has ended", body = Run)))]
pub async fn stop(context: Context, id: web::Path<String>) -> Result<HttpResponse, Problem> {
    let number: u64 = id.parse().map_err(|_| missing(&id))?;
    let stopped = with_runs(&context, move |runs| runs.stop(number)).await?;
    let run = stopped.map_err(|error| failed("stop the drill", &error))?;
    let run = run.ok_or_else(|| missing(&id))?;
    if run.state != RunState::Ended {
        context.note(format!("drill run {number}"), &Value::Null, &json!({ "stopped": true }));
    }
    Ok(HttpResponse::Ok().json(run))
}

async fn with_runs<T: Send + 'static>(
    context: &Context,
    work: impl FnOnce(Runs) -> T + Send + 'static,
) -> Result<T, Problem> {
    let control = control(context)?;
    blocking(move || work(Runs::of(&control.start().node.data_dir))).await
}

fn refused(error: &StartError) -> Problem {
    let (kind, advice) = match error {
        StartError::Unknown => (Kind::InvalidBody, "GET /api/v1/chaos/drills lists them"),
        StartError::NeedsOwn | StartError::NotLocal => (Kind::ClusterConflict, "ask for \"on\":\"own\""),
        StartError::Busy(_) => (Kind::DrillRunning, "wait for its end, or stop it"),
        StartError::System(error) => return failed("start the drill", error),
    };
    Problem::new(kind, format!("{error}; {advice}"))
}

fn missing(id: &str) -> Problem {
    let detail = format!("this node knows no run {id:?}; ask the node that started it");
    Problem::new(Kind::RunNotFound, detail)
}

fn failed(what: &str, error: &std::io::Error) -> Problem {
    let detail = format!("failed to {what}: {error}; look at the machine of this node");
    Problem::new(Kind::Internal, detail)
}
