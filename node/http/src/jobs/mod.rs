//! Jobs: work for many devices, with waves, limits and an explained end for each.

mod view;

use std::str::FromStr as _;
use std::sync::Arc;
use std::time::Duration;

use actix_web::{web, HttpResponse};
use actors::device::jobs::Work;
use actors::device::{Answer, Command, DeviceView, JobId, ShareState, Why};
use actors::id::{DeviceId, DeviceKey, ImageId};
use actors::time::Timestamp;
use cluster::admin::{CreateJob, JobCreated, SteerJob, Steering};
use cluster::api::{DeviceQuery, ShareQuery};
use cluster::catalog::jobs::{JobTallies, Stage};
use cluster::catalog::plan::{condition, Target};
use cluster::catalog::Job;
use futures::{StreamExt as _, TryStreamExt as _};
use node_base::clock;
use node_base::jobs::{amounts, needs, JobGiven, Linked, Mistake};
use serde::Deserialize;
use serde_json::Value;
use tokio::time::Instant;
use utoipa::{IntoParams, ToSchema};

pub use view::{JobList, JobView, Rehearsal, ShareList};

use super::artifacts;
use super::body::{Body, JSON};
use super::context::{params, Context};
use super::membership::admin;
use super::problem::{Ask, Kind, Problem};
use super::query::bad_filter;
use super::respond::{bad_param, limit};

const LIMIT_DEFAULT: u32 = 20;
const SHARES_DEFAULT: u32 = 100;
/// Devices of a rehearsal that are named.
const SAMPLE: usize = 10;
const UNKNOWN_TOLD: usize = 100;
/// Devices that are looked at at once.
const READS: usize = 64;
/// How long partial counts wait for a shard. Longer than a leader election.
const PARTIAL_DEADLINE: Duration = Duration::from_secs(3);

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct CreateParams {
    /// `true`: nothing is done; the answer says whom the job would address.
    #[serde(default)]
    dry_run: bool,
    /// Deadline in milliseconds, 100..=60000.
    #[serde(rename = "timeout_ms")]
    _timeout_ms: Option<String>,
}

#[utoipa::path(post, path = "/api/v1/jobs", tag = "jobs", operation_id = "createJob", params(CreateParams),
    request_body = JobGiven,
    responses((status = 201, description = "It has begun", body = JobView),
        (status = 200, description = "With `dry_run`: whom it would address", body = Rehearsal),
        (status = 409, description = "64 jobs of the tenant run already, or a node is of an older version")))]
pub async fn create(context: Context, payload: web::Payload) -> Result<HttpResponse, Problem> {
    let body = super::large_body::job(&context, payload).await?;
    let params: CreateParams = params(&context.request)?;
    let given: JobGiven = body.exact_object(&[JSON])?;
    let link = |id, until| match artifacts::link(&context, id, until) {
        Ok(artifacts::LinkView { url, size, .. }) => Ok(Linked { url, size }),
        Err(problem) => Err(Mistake::Image(problem.detail)),
    };
    let job = given.read(context.tenant, clock::now(), &link)?;
    permit(&context, &job.plan.work)?;
    if params.dry_run {
        return Ok(HttpResponse::Ok().json(rehearse(&context, &job).await?));
    }
    begin(&context, job).await
}

impl From<Mistake> for Problem {
    fn from(mistake: Mistake) -> Self {
        match mistake {
            Mistake::Invalid(detail) => Self::new(Kind::InvalidBody, detail),
            Mistake::Condition(error) => bad_filter(error),
            Mistake::DeviceId(detail) => Self::new(Kind::BadDeviceId, detail),
            Mistake::MethodName(detail) => Self::new(Kind::BadMethodName, detail),
            Mistake::Image(detail) => Self::new(Kind::ArtifactNotFound, detail),
        }
    }
}

/// Who makes or steers a job needs whatever one needs to do the same by hand.
pub(super) fn permit(context: &Context, work: &Work) -> Result<(), Problem> {
    let needed = needs(work);
    if context.principal.permissions.has(needed) {
        return Ok(());
    }
    let detail = format!("the token lacks {}, which this job needs", needed.name());
    Err(Problem::new(Kind::Forbidden, detail))
}

/// Makes the job, and tells what it is like at its beginning.
pub(super) async fn make(context: &Context, job: CreateJob) -> Result<JobView, Problem> {
    let JobCreated(id) = admin(context, Box::new(job)).await?;
    told(context, id).await
}

async fn begin(context: &Context, job: CreateJob) -> Result<HttpResponse, Problem> {
    let view = make(context, job).await?;
    let place = format!("/api/v1/jobs/{}", view.id);
    Ok(HttpResponse::Created().insert_header(("Location", place)).json(view))
}

async fn rehearse(context: &Context, job: &CreateJob) -> Result<Rehearsal, Problem> {
    let mut rehearsal = Rehearsal::default();
    let mut count = |view: &DeviceView| {
        rehearsal.addressed += 1;
        rehearsal.unreachable_now += u64::from(!view.connection.as_ref().is_some_and(|c| c.connected));
        if rehearsal.sample.len() < SAMPLE {
            rehearsal.sample.push(view.id.to_string());
        }
    };
    let Target::Where(text) = &job.plan.target else {
        let reads = futures::stream::iter(&job.devices).map(|id| look(context, id));
        let mut reads = std::pin::pin!(reads.buffered(READS));
        let (mut unknown, mut unknown_count) = (Vec::new(), 0);
        while let Some((id, view)) = reads.try_next().await? {
            unknown_count += u64::from(view.is_none());
            match view {
                Some(view) => count(&view),
                None if unknown.len() < UNKNOWN_TOLD => unknown.push(id.to_string()),
                None => {}
            }
        }
        (rehearsal.unknown, rehearsal.unknown_count) = (unknown, unknown_count);
        return Ok(rehearsal);
    };
    let filter = condition(text).map_err(|error| Problem::new(Kind::BadFilter, error))?;
    super::devices::check_level(context, filter.as_ref().map(actors::expr::Expr::level))?;
    let mut after = None;
    loop {
        let query = DeviceQuery {
            tenant: context.tenant,
            after,
            limit: 1000,
            filter: filter.clone(),
        };
        let page = context.app.backend.find_devices(query, false, context.left());
        let page = context.finish(page, Ask::Read).await?;
        page.devices.iter().for_each(|found| count(&found.view));
        match page.next {
            Some(next) => after = Some(next),
            None => return Ok(rehearsal),
        }
    }
}

async fn look<'a>(context: &Context, id: &'a DeviceId) -> Result<(&'a DeviceId, Option<Box<DeviceView>>), Problem> {
    let key = DeviceKey::new(context.tenant, id.clone());
    match context.call(&key, Command::ReadDevice, Ask::Read).await {
        Ok(reply) => match reply.answer {
            Answer::Device(view) => Ok((id, Some(view))),
            _ => Ok((id, None)),
        },
        Err(problem) if problem.kind == Kind::DeviceNotFound => Ok((id, None)),
        Err(problem) => Err(problem),
    }
}

fn missing(id: &str) -> Problem {
    Problem::new(
        Kind::JobNotFound,
        format!("there is no job {id}; `holdfast job list` shows all"),
    )
}

/// A job that was made at another node may not be known here for a moment.
async fn find(context: &Context, text: &str) -> Result<(JobId, Arc<Job>), Problem> {
    const PATIENCE: Duration = Duration::from_secs(1);
    const PAUSE: Duration = Duration::from_millis(5);
    let id = JobId::from_str(text).map_err(|()| missing(text))?;
    let until = Instant::now() + PATIENCE.min(context.left());
    while id > context.app.backend.jobs().last && Instant::now() < until {
        tokio::time::sleep(PAUSE).await;
    }
    let job = context.app.backend.jobs().job((context.tenant, id)).cloned();
    job.map(|job| (id, job)).ok_or_else(|| missing(text))
}

/// The job after a change. The change has taken effect, so a missing shard is no reason to fail the request.
pub(super) async fn told(context: &Context, id: JobId) -> Result<JobView, Problem> {
    let (id, job) = find(context, &id.to_string()).await?;
    let mut views = views(context, vec![(id, job)], true).await?;
    views.pop().ok_or_else(|| missing(&id.to_string()))
}

/// Explains the state of a job whose counts cannot be read.
fn without_counts(id: JobId, stage: Stage) -> String {
    format!(
        "job {id} is {}, but its counts are unavailable because a shard does not answer. Add `partial=true` for the \
         counts of the other shards, and see `holdfast cluster status`",
        stage.told()
    )
}

/// `allows_partial`: a shard that does not answer is left out, instead of failing the request.
async fn views(context: &Context, jobs: Vec<(JobId, Arc<Job>)>, allows_partial: bool) -> Result<Vec<JobView>, Problem> {
    let asked = jobs
        .iter()
        .map(|(id, job)| ((context.tenant, *id), job.opened))
        .collect();
    let backend = &context.app.backend;
    let counted = if allows_partial {
        backend
            .partial_tallies(asked, context.left().min(PARTIAL_DEADLINE))
            .await
    } else {
        JobTallies {
            tallies: context
                .finish(backend.tallies(asked, context.left()), Ask::Read)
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
        (true, false) => {
            Some("this node cannot confirm the catalog, so its shards start no device; see `holdfast cluster status`")
        }
        (true, true) => None,
    };
    let views = views.map(|((id, job), tally)| {
        let mut view = JobView::new(*id, job, tally);
        if let Some(reason) = hold.filter(|_| matches!(job.stage, Stage::Addressing | Stage::Running)) {
            (view.state, view.why) = ("held", reason.to_owned());
        }
        if job.is_held_by(restore) && job.stage != Stage::Paused {
            (view.state, view.why) = ("paused", super::restore::JOB_PAUSED.to_owned());
        }
        view.mark_partial(job, tally, &counted);
        view
    });
    Ok(views.collect())
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct GetParams {
    /// `true`: while a shard is unavailable, answer with the counts of the other shards instead of 503.
    #[serde(default)]
    partial: bool,
}

#[utoipa::path(get, path = "/api/v1/jobs/{id}", tag = "jobs", operation_id = "getJob",
    params(("id" = String, Path, description = "Job, as `j-17`"), GetParams),
    responses((status = 200, description = "The job, and how many devices are in which state", body = JobView)))]
pub async fn get(context: Context, id: web::Path<String>) -> Result<HttpResponse, Problem> {
    let GetParams { partial } = params(&context.request)?;
    let (id, job) = find(&context, &id).await?;
    let stage = job.stage;
    let mut views = views(&context, vec![(id, job)], partial).await.map_err(|mut problem| {
        if problem.kind != Kind::Overloaded {
            problem.detail = without_counts(id, stage);
        }
        problem
    })?;
    Ok(HttpResponse::Ok().json(views.pop().ok_or_else(|| missing(&id.to_string()))?))
}

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct ListParams {
    /// 1..=1000, default 20.
    limit: Option<String>,
    /// `next` of the page before.
    cursor: Option<String>,
    /// `true`: while a shard is unavailable, answer with the counts of the other shards instead of 503.
    #[serde(default)]
    partial: bool,
    /// Deadline in milliseconds, 100..=60000.
    #[serde(rename = "timeout_ms")]
    _timeout_ms: Option<String>,
}

#[utoipa::path(get, path = "/api/v1/jobs", tag = "jobs", operation_id = "listJobs", params(ListParams),
    responses((status = 200, description = "The newest first; the last 1,000 are kept", body = JobList)))]
pub async fn list(context: Context) -> Result<HttpResponse, Problem> {
    let params: ListParams = params(&context.request)?;
    let limit = limit(params.limit.as_deref(), LIMIT_DEFAULT)? as usize;
    let cursor = params.cursor.as_deref().filter(|text| !text.is_empty());
    let before =
        cursor.map(|text| JobId::from_str(text).map_err(|()| bad_param("cursor", text, "`next` of the page before")));
    let before = before.transpose()?;
    let jobs = context.app.backend.jobs();
    let older = jobs
        .of(context.tenant)
        .filter(|(id, _)| before.is_none_or(|before| *id < before));
    let mut page: Vec<_> = older.take(limit + 1).map(|(id, job)| (id, job.clone())).collect();
    let more = page.len() > limit;
    page.truncate(limit);
    let next = page.last().filter(|_| more).map(|(id, _)| id.to_string());
    let items = views(&context, page, params.partial).await?;
    Ok(HttpResponse::Ok().json(JobList { items, next }))
}

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct SharesParams {
    /// States, joined by commas: `missed,failed`.
    state: Option<String>,
    /// Reasons, joined by commas: `offline`.
    why: Option<String>,
    /// 1..=1000, default 100.
    limit: Option<String>,
    /// `next` of the page before, with the same states and reasons.
    cursor: Option<String>,
    /// Deadline in milliseconds, 100..=60000.
    #[serde(rename = "timeout_ms")]
    _timeout_ms: Option<String>,
}

#[utoipa::path(get, path = "/api/v1/jobs/{id}/devices", tag = "jobs", operation_id = "listJobDevices",
    params(("id" = String, Path, description = "Job, as `j-17`"), SharesParams),
    responses((status = 200, description = "What has become of each device, in the order of the ids", body = ShareList)))]
pub async fn devices(context: Context, id: web::Path<String>) -> Result<HttpResponse, Problem> {
    let params: SharesParams = params(&context.request)?;
    let (job, _) = find(&context, &id).await?;
    let cursor = params.cursor.as_deref().filter(|text| !text.is_empty());
    let after =
        cursor.map(|text| DeviceId::parse(text).map_err(|_| bad_param("cursor", text, "`next` of the page before")));
    let query = ShareQuery {
        tenant: context.tenant,
        job,
        after: after.transpose()?,
        whys: reasons(params.state.as_deref(), params.why.as_deref())?,
        limit: limit(params.limit.as_deref(), SHARES_DEFAULT)?,
    };
    context.page_room().await?;
    let page = context.app.backend.shares(query, context.left());
    let page = context.finish(page, Ask::Read).await?;
    Ok(HttpResponse::Ok().json(ShareList {
        items: page.shares.into_iter().map(Into::into).collect(),
        next: page.next.map(|id| id.to_string()),
    }))
}

fn words(text: Option<&str>) -> Vec<&str> {
    let words = text.unwrap_or_default().split(',').map(str::trim);
    words.filter(|word| !word.is_empty()).collect()
}

/// Reasons of these states that are called so; none: all.
fn reasons(states: Option<&str>, whys: Option<&str>) -> Result<Vec<Why>, Problem> {
    let (states, whys) = (words(states), words(whys));
    if let Some(bad) = states
        .iter()
        .find(|word| !ShareState::ALL.iter().any(|state| state.name() == **word))
    {
        let known = ShareState::ALL.map(ShareState::name).join(", ");
        return Err(bad_param("state", bad, &known));
    }
    if let Some(bad) = whys
        .iter()
        .find(|word| !Why::ALL.iter().any(|why| why.name() == **word))
    {
        let mut known: Vec<&str> = Why::ALL.iter().map(|why| why.name()).collect();
        known.sort_unstable();
        known.dedup();
        return Err(bad_param("why", bad, &known.join(", ")));
    }
    if states.is_empty() && whys.is_empty() {
        return Ok(Vec::new());
    }
    let fits = |why: &&Why| {
        (states.is_empty() || states.contains(&why.state().name())) && (whys.is_empty() || whys.contains(&why.name()))
    };
    let fitting: Vec<Why> = Why::ALL.iter().filter(fits).copied().collect();
    match fitting.is_empty() {
        true => Err(bad_param("why", &whys.join(","), "a reason that these states can have")),
        false => Ok(fitting),
    }
}

async fn steer(context: Context, id: &str, steering: Steering) -> Result<HttpResponse, Problem> {
    let (job, record) = find(&context, id).await?;
    permit(&context, &record.plan.work)?;
    let tenant = context.tenant;
    admin(&context, SteerJob { tenant, job, steering }).await?;
    Ok(HttpResponse::Ok().json(told(&context, job).await?))
}

#[utoipa::path(post, path = "/api/v1/jobs/{id}/pause", tag = "jobs", operation_id = "pauseJob",
    params(("id" = String, Path, description = "Job, as `j-17`")),
    responses((status = 200, description = "No device begins until it is resumed", body = JobView)))]
pub async fn pause(context: Context, id: web::Path<String>) -> Result<HttpResponse, Problem> {
    steer(context, &id, Steering::Pause).await
}

#[utoipa::path(post, path = "/api/v1/jobs/{id}/resume", tag = "jobs", operation_id = "resumeJob",
    params(("id" = String, Path, description = "Job, as `j-17`")),
    responses((status = 200, description = "It goes on", body = JobView)))]
pub async fn resume(context: Context, id: web::Path<String>) -> Result<HttpResponse, Problem> {
    steer(context, &id, Steering::Resume).await
}

#[utoipa::path(post, path = "/api/v1/jobs/{id}/advance", tag = "jobs", operation_id = "advanceJob",
    params(("id" = String, Path, description = "Job, as `j-17`")),
    responses((status = 200, description = "The next wave opens, whatever the last one has come to", body = JobView)))]
pub async fn advance(context: Context, id: web::Path<String>) -> Result<HttpResponse, Problem> {
    steer(context, &id, Steering::Advance).await
}

#[utoipa::path(post, path = "/api/v1/jobs/{id}/stop", tag = "jobs", operation_id = "stopJob",
    params(("id" = String, Path, description = "Job, as `j-17`")),
    responses((status = 200, description = "Every device that has not ended is cancelled", body = JobView)))]
pub async fn stop(context: Context, id: web::Path<String>) -> Result<HttpResponse, Problem> {
    steer(context, &id, Steering::Stop).await
}

/// The same work with a new download link, because a link ends with its job. Fails if the image was removed.
fn renewed(context: &Context, work: Work, until: Timestamp) -> Result<Work, Problem> {
    let Work::Firmware {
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
    Ok(Work::Firmware {
        version,
        settings: order.to_string(),
        soak_secs,
    })
}

#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RetryGiven {
    /// Whom to try again: `missed`, `refused`, `failed`, `cancelled` or `done`. Default: all but `done`.
    #[serde(default)]
    states: Vec<String>,
    /// When its time is up; default `7d`.
    until: Option<String>,
}

#[utoipa::path(post, path = "/api/v1/jobs/{id}/retry", tag = "jobs", operation_id = "retryJob",
    params(("id" = String, Path, description = "Job, as `j-17`")), request_body = RetryGiven,
    responses((status = 201, description = "A new job of exactly those devices", body = JobView),
        (status = 404, description = "The job or its firmware image does not exist"),
        (status = 409, description = "The job rolls out a configuration; put the configuration again")))]
pub async fn retry(context: Context, id: web::Path<String>, body: Body) -> Result<HttpResponse, Problem> {
    let given: RetryGiven = match body.bytes.is_empty() {
        true => RetryGiven {
            states: Vec::new(),
            until: None,
        },
        false => body.object(&[JSON])?,
    };
    let (former, record) = find(&context, &id).await?;
    let states = match given.states.is_empty() {
        true => "missed,refused,failed,cancelled".to_owned(),
        false => given.states.join(","),
    };
    let whys = reasons(Some(&states), None)?;
    if let Some(open) = whys.iter().find(|why| !why.state().is_end()) {
        let detail = format!(
            "{} devices have not ended; stop the job first, or wait",
            open.state().name()
        );
        return Err(Problem::new(Kind::InvalidBody, detail));
    }
    permit(&context, &record.plan.work)?;
    let until = amounts::until(given.until.as_deref().unwrap_or("7d"), clock::now());
    let mut plan = record.plan.clone();
    plan.until = until.map_err(|error| Problem::new(Kind::InvalidBody, error))?;
    if plan.work == Work::Configure {
        let detail =
            format!("job {former} rolls out a configuration and cannot be retried; put the configuration again");
        return Err(Problem::new(Kind::ClusterConflict, detail));
    }
    if let Some(start) = plan.start.filter(|start| *start >= plan.until) {
        let detail = format!("the retry keeps the start of job {former}, {start}; give a later `until`");
        return Err(Problem::new(Kind::InvalidBody, detail));
    }
    plan.target = Target::Again { job: former, whys };
    let mut told: Value = serde_json::from_str(&record.told).unwrap_or_default();
    // A URL that the operator gave stays as it is.
    if told["do"]["firmware"]["url"].is_null() {
        plan.work = renewed(&context, plan.work, plan.until)?;
    }
    told["where"] = format!("{states} of {former}").into();
    let job = CreateJob {
        tenant: context.tenant,
        name: format!("{} (again)", record.name.trim_end_matches(" (again)")),
        plan,
        told: told.to_string(),
        devices: Vec::new(),
        configuration: None,
    };
    begin(&context, job).await
}
