//! Job endpoints. A job runs an action on many devices in rate-limited waves and records an outcome and reason for each
//! device.

mod view;

use std::str::FromStr as _;
use std::sync::Arc;
use std::time::Duration;

use actix_web::{web, HttpResponse};
use actors::device::jobs::JobAction;
use actors::device::{Command, CommandResponse, DeviceView, ExecutionReason, ExecutionState, JobId};
use actors::id::{DeviceId, DeviceKey, ImageId};
use actors::time::Timestamp;
use cluster::admin::{ControlJob, CreateJob, JobControlAction, JobCreated};
use cluster::api::{DeviceQuery, JobExecutionQuery};
use cluster::catalog::jobs::{JobStage, JobTallies};
use cluster::catalog::plan::{condition, JobTarget};
use cluster::catalog::JobRecord;
use futures::{StreamExt as _, TryStreamExt as _};
use node_analytics::models::validation::{DeviceWrite, ModelFindings};
use node_api::artifacts::LinkView;
use node_api::job_spec::JobSpec;
use node_api::jobs::{
    ExecutionListParams, JobCreateParams, JobDryRun, JobExecutionList, JobGetParams, JobList, JobListParams,
    JobRetryBody, JobView,
};
use node_base::clock;
use node_jobs::{amounts, plan_job, required_permission, ImageLinkInfo, InvalidJob};
use serde_json::Value;
use tokio::time::Instant;

use super::artifacts;
use super::body::{HttpRequestBody, JSON};
use super::context::{params, HttpRequestContext};
use super::membership::admin;
use super::problem::{AccessKind, HttpProblem, ProblemKind};
use super::query::bad_filter;
use super::respond::{bad_param, limit};

const LIMIT_DEFAULT: u32 = 20;
const EXECUTIONS_LIMIT_DEFAULT: u32 = 100;
/// Number of device ids in a dry run's sample.
const SAMPLE: usize = 10;
const UNKNOWN_LISTED_MAX: usize = 100;
/// Maximum number of concurrent device reads.
const CONCURRENT_READS: usize = 64;
/// How long partial counts wait for a shard. Longer than a leader election.
const PARTIAL_DEADLINE: Duration = Duration::from_secs(3);

#[utoipa::path(post, path = "/api/v1/jobs", tag = "jobs", operation_id = "createJob", params(JobCreateParams),
    request_body = JobSpec,
    responses((status = 201, description = "The job has started", body = JobView),
        (status = 200, description = "With `dry_run`: the devices that the job would target", body = JobDryRun),
        (status = 409, description = "The tenant already has 64 running jobs, or a node runs an older version")))]
pub async fn create(context: HttpRequestContext, payload: web::Payload) -> Result<HttpResponse, HttpProblem> {
    let body = super::large_body::job(&context, payload).await?;
    let params: JobCreateParams = params(&context.request)?;
    let input: JobSpec = body.exact_object(&[JSON])?;
    if let Some(slo) = &input.slo {
        let unknown =
            |problem: HttpProblem| HttpProblem::new(ProblemKind::InvalidBody, format!("slo: {}", problem.detail));
        crate::definitions::find::<cluster::slo::Objective>(&context, slo).map_err(unknown)?;
    }
    let link = |id, until| match artifacts::link(&context, id, until) {
        Ok(LinkView { url, size, .. }) => Ok(ImageLinkInfo { url, size }),
        Err(problem) => Err(InvalidJob::Image(problem.detail)),
    };
    let job = plan_job(input, context.tenant, clock::now(), &link)?;
    authorize_work(&context, &job.plan.work)?;
    if params.dry_run {
        crate::models::findings::warn(&context, &check_models(&context, &job).await?);
        return Ok(HttpResponse::Ok().json(run_dry_run(&context, &job).await?));
    }
    created_response(&context, job).await
}

impl From<InvalidJob> for HttpProblem {
    fn from(invalid: InvalidJob) -> Self {
        match invalid {
            InvalidJob::Invalid(detail) => Self::new(ProblemKind::InvalidBody, detail),
            InvalidJob::Condition(error) => bad_filter(error),
            InvalidJob::DeviceId(detail) => Self::new(ProblemKind::BadDeviceId, detail),
            InvalidJob::MethodName(detail) => Self::new(ProblemKind::BadMethodName, detail),
            InvalidJob::Image(detail) => Self::new(ProblemKind::ArtifactNotFound, detail),
        }
    }
}

/// Checks that the caller has the permission needed to perform the job's action directly.
pub(super) fn authorize_work(context: &HttpRequestContext, work: &JobAction) -> Result<(), HttpProblem> {
    let needed = required_permission(work);
    if context.principal.permissions.has(needed) {
        return Ok(());
    }
    let detail = format!("the token lacks {}, which this job needs", needed.name());
    Err(HttpProblem::new(ProblemKind::Forbidden, detail))
}

async fn check_models(context: &HttpRequestContext, job: &CreateJob) -> Result<ModelFindings, HttpProblem> {
    let target = &job.plan.target;
    let (Some(write), JobTarget::Where(_) | JobTarget::Devices(_)) = (DeviceWrite::of_job(&job.plan.work), target)
    else {
        return Ok(ModelFindings::default());
    };
    match (crate::models::validator(context)?, target) {
        (Some(validator), JobTarget::Where(condition)) => Ok(validator.check_fleet(condition, &write).await?),
        (Some(validator), _) => Ok(validator.check_devices(&job.devices, &write).await?),
        (None, _) => Ok(ModelFindings::default()),
    }
}

/// Creates the job and returns its initial state.
pub(super) async fn create_job(context: &HttpRequestContext, job: CreateJob) -> Result<JobView, HttpProblem> {
    crate::models::findings::report(context, &check_models(context, &job).await?);
    // A configuration outlives its job, so a test run cannot own it.
    let by = match job.configuration {
        Some(_) => context.actor(),
        None => crate::test_runs::author(context, node_test_runs::TestResource::RuleOrJob).await?,
    };
    let JobCreated(id) = crate::membership::admin_as(context, by, Box::new(job)).await?;
    job_view(context, id).await
}

async fn created_response(context: &HttpRequestContext, job: CreateJob) -> Result<HttpResponse, HttpProblem> {
    let view = create_job(context, job).await?;
    let location = format!("/api/v1/jobs/{}", view.id);
    Ok(HttpResponse::Created().insert_header(("Location", location)).json(view))
}

async fn run_dry_run(context: &HttpRequestContext, job: &CreateJob) -> Result<JobDryRun, HttpProblem> {
    let mut report = JobDryRun {
        unknown_count: Some(0),
        ..JobDryRun::default()
    };
    let mut count = |view: &DeviceView| {
        report.targeted += 1;
        report.addressed = report.targeted;
        report.unreachable_now += u64::from(!view.connection.as_ref().is_some_and(|c| c.connected));
        if report.sample.len() < SAMPLE {
            report.sample.push(view.id.to_string());
        }
    };
    let JobTarget::Where(text) = &job.plan.target else {
        let reads = futures::stream::iter(&job.devices).map(|id| read_device(context, id));
        let mut reads = std::pin::pin!(reads.buffered(CONCURRENT_READS));
        let (mut unknown, mut unknown_count) = (Vec::new(), 0);
        while let Some((id, view)) = reads.try_next().await? {
            unknown_count += u64::from(view.is_none());
            match view {
                Some(view) => count(&view),
                None if unknown.len() < UNKNOWN_LISTED_MAX => unknown.push(id.to_string()),
                None => {}
            }
        }
        (report.unknown, report.unknown_count) = (unknown, Some(unknown_count));
        return Ok(report);
    };
    let filter = condition(text).map_err(|error| HttpProblem::new(ProblemKind::BadFilter, error))?;
    super::devices::check_level(context, filter.as_ref().map(actors::expr::Expr::level))?;
    let mut after = None;
    loop {
        let query = DeviceQuery {
            tenant: context.tenant,
            after,
            limit: 1000,
            filter: filter.clone(),
        };
        let page = context.app.backend.find_devices(query, false, context.remaining());
        let page = context.finish(page, AccessKind::Read).await?;
        page.devices.iter().for_each(|found| count(&found.view));
        match page.next {
            Some(next) => after = Some(next),
            None => return Ok(report),
        }
    }
}

async fn read_device<'a>(
    context: &HttpRequestContext,
    id: &'a DeviceId,
) -> Result<(&'a DeviceId, Option<Box<DeviceView>>), HttpProblem> {
    let key = DeviceKey::new(context.tenant, id.clone());
    match context.call(&key, Command::ReadDevice, AccessKind::Read).await {
        Ok(reply) => match reply.answer {
            CommandResponse::Device(view) => Ok((id, Some(view))),
            _ => Ok((id, None)),
        },
        Err(problem) if problem.kind == ProblemKind::DeviceNotFound => Ok((id, None)),
        Err(problem) => Err(problem),
    }
}

pub(crate) fn not_found(id: &str) -> HttpProblem {
    HttpProblem::new(ProblemKind::JobNotFound, format!("there is no job {id}"))
}

/// Looks up a job, waiting briefly in case it was just created at another node.
async fn find(context: &HttpRequestContext, text: &str) -> Result<(JobId, Arc<JobRecord>), HttpProblem> {
    const WAIT_MAX: Duration = Duration::from_secs(1);
    const POLL_INTERVAL: Duration = Duration::from_millis(5);
    let id = JobId::from_str(text).map_err(|()| not_found(text))?;
    let until = Instant::now() + WAIT_MAX.min(context.remaining());
    while id > context.app.backend.jobs().last && Instant::now() < until {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let job = context.app.backend.jobs().job((context.tenant, id)).cloned();
    job.map(|job| (id, job)).ok_or_else(|| not_found(text))
}

/// The job after a change. The change has taken effect, so a missing shard is no reason to fail the request.
pub(super) async fn job_view(context: &HttpRequestContext, id: JobId) -> Result<JobView, HttpProblem> {
    let (id, job) = find(context, &id.to_string()).await?;
    let mut views = views(context, vec![(id, job)], true).await?;
    views.pop().ok_or_else(|| not_found(&id.to_string()))
}

/// Explains the state of a job whose counts cannot be read.
fn without_counts(id: JobId, stage: JobStage) -> String {
    format!(
        "job {id} is {}, but its counts are unavailable because a shard does not answer. Add `partial=true` for the \
         counts of the other shards, and see `holdfast cluster status`",
        stage.as_str()
    )
}

/// `allows_partial`: a shard that does not answer is left out, instead of failing the request.
async fn views(
    context: &HttpRequestContext,
    jobs: Vec<(JobId, Arc<JobRecord>)>,
    allows_partial: bool,
) -> Result<Vec<JobView>, HttpProblem> {
    let requests = jobs
        .iter()
        .map(|(id, job)| ((context.tenant, *id), job.opened))
        .collect();
    let backend = &context.app.backend;
    let counted = if allows_partial {
        backend
            .partial_tallies(requests, context.remaining().min(PARTIAL_DEADLINE))
            .await
    } else {
        JobTallies {
            tallies: context
                .finish(backend.job_counts(requests, context.remaining()), AccessKind::Read)
                .await?,
            missing: Vec::new(),
            shard_count: backend.shard_count(),
        }
    };
    let views = jobs.iter().zip(&counted.tallies);
    let restore = context.app.backend.definitions().restore();
    let is_enabled = context.app.backend.tenants().borrow().is_enabled(context.tenant);
    let hold = match (is_enabled, context.app.backend.caught_up()) {
        (false, _) => Some("its tenant is disabled; the job continues when the tenant is enabled"),
        (true, false) => Some(
            "this node cannot confirm that its catalog is current, so its shards start no executions; see \
                 `holdfast status`",
        ),
        (true, true) => None,
    };
    let views = views.map(|((id, job), tally)| {
        let mut view = view::from_record(*id, job, tally);
        if let Some(reason) = hold.filter(|_| matches!(job.stage, JobStage::Addressing | JobStage::Running)) {
            view.state = "held".to_owned();
            view::set_reason(&mut view, reason.to_owned());
        }
        if job.is_paused_by(restore) && job.stage != JobStage::Paused {
            view.state = "paused".to_owned();
            view::set_reason(&mut view, super::restore::JOB_PAUSED.to_owned());
        }
        view::mark_partial(&mut view, job, tally, &counted);
        view
    });
    Ok(views.collect())
}

#[utoipa::path(get, path = "/api/v1/jobs/{id}", tag = "jobs", operation_id = "getJob",
    params(("id" = String, Path, description = "Job id, such as `j-17`"), JobGetParams),
    responses((status = 200, description = "The job and its device counts by state", body = JobView)))]
pub async fn get(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let JobGetParams { partial } = params(&context.request)?;
    let (id, job) = find(&context, &id).await?;
    let stage = job.stage;
    let mut views = views(&context, vec![(id, job)], partial).await.map_err(|mut problem| {
        if problem.kind != ProblemKind::Overloaded {
            problem.detail = without_counts(id, stage);
        }
        problem
    })?;
    Ok(HttpResponse::Ok().json(views.pop().ok_or_else(|| not_found(&id.to_string()))?))
}

#[utoipa::path(get, path = "/api/v1/jobs", tag = "jobs", operation_id = "listJobs", params(JobListParams),
    responses((status = 200, description = "Jobs, newest first; the last 1,000 are retained", body = JobList)))]
pub async fn list(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let params: JobListParams = params(&context.request)?;
    let limit = limit(params.limit.as_deref(), LIMIT_DEFAULT)? as usize;
    let cursor = params.cursor.as_deref().filter(|text| !text.is_empty());
    let before = cursor.map(|text| {
        JobId::from_str(text).map_err(|()| bad_param("cursor", text, "the `next` value of the previous page"))
    });
    let before = before.transpose()?;
    let jobs = context.app.backend.jobs();
    let older = jobs
        .for_tenant(context.tenant)
        .filter(|(id, _)| before.is_none_or(|before| *id < before));
    let mut page: Vec<_> = older.take(limit + 1).map(|(id, job)| (id, job.clone())).collect();
    let more = page.len() > limit;
    page.truncate(limit);
    let next = page.last().filter(|_| more).map(|(id, _)| id.to_string());
    let items = views(&context, page, params.partial).await?;
    Ok(HttpResponse::Ok().json(JobList { items, next }))
}

#[utoipa::path(get, path = "/api/v1/jobs/{id}/devices", tag = "jobs", operation_id = "listJobDevices",
    params(("id" = String, Path, description = "Job id, such as `j-17`"), ExecutionListParams),
    responses((status = 200, description = "The job's execution on each device, ordered by device id", body = JobExecutionList)))]
pub async fn devices(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let params: ExecutionListParams = params(&context.request)?;
    let (job, _) = find(&context, &id).await?;
    let cursor = params.cursor.as_deref().filter(|text| !text.is_empty());
    let after = cursor.map(|text| {
        DeviceId::parse(text).map_err(|_| bad_param("cursor", text, "the `next` value of the previous page"))
    });
    let query = JobExecutionQuery {
        tenant: context.tenant,
        job,
        after: after.transpose()?,
        reasons: reasons(params.state.as_deref(), params.why.as_deref())?,
        limit: limit(params.limit.as_deref(), EXECUTIONS_LIMIT_DEFAULT)?,
    };
    context.reserve_page().await?;
    let page = context.app.backend.job_executions(query, context.remaining());
    let page = context.finish(page, AccessKind::Read).await?;
    Ok(HttpResponse::Ok().json(JobExecutionList {
        items: page.executions.into_iter().map(view::execution).collect(),
        next: page.next.map(|id| id.to_string()),
    }))
}

fn words(text: Option<&str>) -> Vec<&str> {
    let words = text.unwrap_or_default().split(',').map(str::trim);
    words.filter(|word| !word.is_empty()).collect()
}

/// Returns the reasons that match the given state and reason names. An empty result means no filter.
fn reasons(states: Option<&str>, reason_filter: Option<&str>) -> Result<Vec<ExecutionReason>, HttpProblem> {
    let (states, reason_filter) = (words(states), words(reason_filter));
    if let Some(bad) = states
        .iter()
        .find(|word| !ExecutionState::ALL.iter().any(|state| state.name() == **word))
    {
        let known = ExecutionState::ALL.map(ExecutionState::name).join(", ");
        return Err(bad_param("state", bad, &known));
    }
    if let Some(bad) = reason_filter
        .iter()
        .find(|word| !ExecutionReason::ALL.iter().any(|why| why.name() == **word))
    {
        let mut known: Vec<&str> = ExecutionReason::ALL.iter().map(|why| why.name()).collect();
        known.sort_unstable();
        known.dedup();
        return Err(bad_param("why", bad, &known.join(", ")));
    }
    if states.is_empty() && reason_filter.is_empty() {
        return Ok(Vec::new());
    }
    let fits = |why: &&ExecutionReason| {
        (states.is_empty() || states.contains(&why.state().name()))
            && (reason_filter.is_empty() || reason_filter.contains(&why.name()))
    };
    let fitting: Vec<ExecutionReason> = ExecutionReason::ALL.iter().filter(fits).copied().collect();
    if fitting.is_empty() {
        Err(bad_param(
            "why",
            &reason_filter.join(","),
            "a reason that these states can have",
        ))
    } else {
        Ok(fitting)
    }
}

async fn control_job(
    context: HttpRequestContext,
    id: &str,
    action: JobControlAction,
) -> Result<HttpResponse, HttpProblem> {
    let (job, record) = find(&context, id).await?;
    authorize_work(&context, &record.plan.work)?;
    let tenant = context.tenant;
    admin(&context, ControlJob { tenant, job, action }).await?;
    Ok(HttpResponse::Ok().json(job_view(&context, job).await?))
}

#[utoipa::path(post, path = "/api/v1/jobs/{id}/pause", tag = "jobs", operation_id = "pauseJob",
    params(("id" = String, Path, description = "Job id, such as `j-17`")),
    responses((status = 200, description = "No new executions start until the job is resumed", body = JobView)))]
pub async fn pause(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    control_job(context, &id, JobControlAction::Pause).await
}

#[utoipa::path(post, path = "/api/v1/jobs/{id}/resume", tag = "jobs", operation_id = "resumeJob",
    params(("id" = String, Path, description = "Job id, such as `j-17`")),
    responses((status = 200, description = "The job is resumed", body = JobView)))]
pub async fn resume(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    control_job(context, &id, JobControlAction::Resume).await
}

#[utoipa::path(post, path = "/api/v1/jobs/{id}/advance", tag = "jobs", operation_id = "advanceJob",
    params(("id" = String, Path, description = "Job id, such as `j-17`")),
    responses((status = 200, description = "The next wave opens, regardless of the results of the current one", body = JobView)))]
pub async fn advance(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    control_job(context, &id, JobControlAction::Advance).await
}

#[utoipa::path(post, path = "/api/v1/jobs/{id}/stop", tag = "jobs", operation_id = "stopJob",
    params(("id" = String, Path, description = "Job id, such as `j-17`")),
    responses((status = 200, description = "All unfinished executions are cancelled", body = JobView)))]
pub async fn stop(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    control_job(context, &id, JobControlAction::Stop).await
}

/// Returns the same action with a new download link, because a link expires with its job. Fails if the image was
/// deleted.
fn with_new_link(context: &HttpRequestContext, work: JobAction, until: Timestamp) -> Result<JobAction, HttpProblem> {
    let JobAction::Firmware {
        version,
        settings,
        soak_secs,
    } = work
    else {
        return Ok(work);
    };
    let mut order: Value = serde_json::from_str(&settings).unwrap_or_default();
    if let Some(id) = order["sha256"].as_str().and_then(ImageId::parse) {
        order["url"] = artifacts::link(context, id, until)?.url.into();
    }
    Ok(JobAction::Firmware {
        version,
        settings: order.to_string(),
        soak_secs,
    })
}

#[utoipa::path(post, path = "/api/v1/jobs/{id}/retry", tag = "jobs", operation_id = "retryJob",
    params(("id" = String, Path, description = "Job id, such as `j-17`")), request_body = JobRetryBody,
    responses((status = 201, description = "A new job that targets exactly those devices", body = JobView),
        (status = 404, description = "The job or its firmware image does not exist"),
        (status = 409, description = "The job rolls out a configuration; put the configuration again")))]
pub async fn retry(
    context: HttpRequestContext,
    id: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let input: JobRetryBody = if body.bytes.is_empty() {
        JobRetryBody::default()
    } else {
        body.object(&[JSON])?
    };
    let (original, record) = find(&context, &id).await?;
    let states = if input.states.is_empty() {
        "missed,refused,failed,cancelled".to_owned()
    } else {
        input.states.join(",")
    };
    let reason_filter = reasons(Some(&states), None)?;
    if let Some(open) = reason_filter.iter().find(|why| !why.state().is_terminal()) {
        let detail = format!(
            "devices in state {} have not finished; wait, or stop the job first",
            open.state().name()
        );
        return Err(HttpProblem::new(ProblemKind::InvalidBody, detail));
    }
    authorize_work(&context, &record.plan.work)?;
    let until = amounts::until(input.until.as_deref().unwrap_or("7d"), clock::now());
    let mut plan = record.plan.clone();
    plan.until = until.map_err(|error| HttpProblem::new(ProblemKind::InvalidBody, error))?;
    if plan.work == JobAction::Configure {
        let detail =
            format!("job {original} rolls out a configuration and cannot be retried; put the configuration again");
        return Err(HttpProblem::new(ProblemKind::ClusterConflict, detail));
    }
    if let Some(start) = plan.start.filter(|start| *start >= plan.until) {
        let detail = format!("the retry keeps the start of job {original}, {start}; give a later `until`");
        return Err(HttpProblem::new(ProblemKind::InvalidBody, detail));
    }
    plan.target = JobTarget::Retry {
        job: original,
        reasons: reason_filter,
    };
    let mut spec: Value = serde_json::from_str(&record.request_json).unwrap_or_default();
    // A URL provided by the operator is not renewed.
    if spec["do"]["firmware"]["url"].is_null() {
        plan.work = with_new_link(&context, plan.work, plan.until)?;
    }
    spec["where"] = format!("{states} of {original}").into();
    let job = CreateJob {
        tenant: context.tenant,
        name: format!("{} (again)", record.name.trim_end_matches(" (again)")),
        plan,
        spec_json: spec.to_string(),
        devices: Vec::new(),
        configuration: None,
    };
    created_response(&context, job).await
}
