//! Scheduled jobs: a method or a twin update for all devices that match.
//!
//! That service calls them by names that clients choose. Here the name is the job's, and what was asked for is told
//! again as it came.

use actix_web::{web, HttpRequest, HttpResponse};
use actors::device::jobs::Work;
use actors::device::{JobId, ShareState};
use actors::expr::{Expr, Words};
use actors::id::DeviceId;
use actors::time::Timestamp;
use cluster::admin::{CreateJob, SteerJob, Steering};
use cluster::api::{ShareQuery, ShareTold};
use cluster::catalog::jobs::{Stage, Tally};
use cluster::catalog::plan::{Next, Plan, Target, Wave, WHOLE};
use cluster::catalog::Job;
use node_base::{clock, stamp};
use serde::Deserialize;
use serde_json::{json, Map, Value};

use super::super::body::{Body, JSON};
use super::super::context::{params, Context};
use super::super::jobs::{make, permit};
use super::super::membership::admin;
use super::super::problem::{Ask, Kind, Problem};
use super::bad;

const SECS_DEFAULT: u64 = 3600;
/// Jobs that a list tells.
const LIST_MAX: usize = 100;

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct JobRequest {
    #[serde(rename = "type")]
    kind: String,
    cloud_to_device_method: Option<MethodGiven>,
    update_twin: Option<TwinGiven>,
    query_condition: Option<String>,
    start_time: Option<String>,
    max_execution_time_in_seconds: Option<u64>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct MethodGiven {
    method_name: String,
    payload: Option<Value>,
    response_timeout_in_seconds: Option<u32>,
}

#[derive(Debug, Deserialize)]
struct TwinGiven {
    tags: Option<Value>,
    properties: Option<Properties>,
}

#[derive(Debug, Deserialize)]
struct Properties {
    desired: Option<Value>,
}

/// The same condition in our words; `*`, and nothing, mean all devices.
pub(super) fn condition(text: Option<&str>) -> Result<String, Problem> {
    match text.map(str::trim) {
        None | Some("" | "*") => Ok(String::new()),
        Some(text) => {
            let condition = Expr::parse(text, Words::Azure).map_err(|error| bad(error.to_string()))?;
            Ok(condition.to_string())
        }
    }
}

fn work(request: &JobRequest) -> Result<Work, Problem> {
    let patch = |value: &Option<Value>| value.as_ref().filter(|value| !value.is_null()).map(Value::to_string);
    match (request.kind.as_str(), &request.cloud_to_device_method, &request.update_twin) {
        ("scheduleDeviceMethod", Some(method), _) => Ok(Work::Method {
            name: method.method_name.clone(),
            payload: method.payload.clone().unwrap_or_default().to_string(),
            timeout_secs: method.response_timeout_in_seconds.unwrap_or(30).clamp(5, 300),
        }),
        ("scheduleUpdateTwin", _, Some(twin)) => {
            let desired = twin.properties.as_ref().and_then(|properties| patch(&properties.desired));
            Ok(Work::Twin {
                tags: patch(&twin.tags),
                desired,
            })
        }
        (kind, ..) => Err(bad(format!(
            "{kind:?} with what came is no job: scheduleDeviceMethod needs cloudToDeviceMethod, scheduleUpdateTwin needs \
             updateTwin; import and export are not supported"
        ))),
    }
}

pub async fn put(context: Context, id: web::Path<String>, body: Body) -> Result<HttpResponse, Problem> {
    let asked: Value = body.json(&[JSON])?;
    let request: JobRequest = body.exact_object(&[JSON])?;
    if find(&context, &id).is_some() {
        let detail = format!("there is a job {id} already; choose another id");
        return Err(Problem::new(Kind::ClusterConflict, detail));
    }
    let work = work(&request)?;
    permit(&context, &work)?;
    let now = clock::now();
    let start = request
        .start_time
        .as_deref()
        .filter(|text| !text.is_empty())
        .map(|text| {
            // Some clients write no time zone, and mean UTC.
            let at = stamp::parse(text).or_else(|| stamp::parse(&format!("{text}Z")));
            at.ok_or_else(|| bad(format!("startTime {text:?} is no time")))
        });
    let start = start.transpose()?.filter(|start| *start > now);
    let secs = request
        .max_execution_time_in_seconds
        .filter(|secs| *secs > 0)
        .unwrap_or(SECS_DEFAULT);
    let condition = condition(request.query_condition.as_deref())?;
    make(
        &context,
        CreateJob {
            tenant: context.tenant,
            name: id.to_string(),
            plan: Plan {
                target: Target::Where(condition.clone()),
                work,
                until: start.unwrap_or(now).plus_millis(secs.clamp(60, 90 * 86_400) * 1000),
                silence_secs: 3600,
                // That service is content when the twin is written.
                done_when: Some("true".to_owned()),
                waves: vec![Wave {
                    share: WHOLE,
                    min: 0,
                    rate: None,
                }],
                next: Next {
                    done: WHOLE,
                    soak_secs: 0,
                },
                stop: None,
                window: None,
                start,
            },
            told: json!({ "where": condition, "azure": asked }).to_string(),
            devices: Vec::new(),
            configuration: None,
        },
    )
    .await?;
    get(context, id).await
}

/// The newest of that name which came in this service's words.
fn find(context: &Context, name: &str) -> Option<(JobId, std::sync::Arc<Job>, Map<String, Value>)> {
    let jobs = context.app.backend.jobs();
    let mut named = jobs.of(context.tenant).filter(|(_, job)| job.name == name);
    let found = named.find_map(|(id, job)| Some((id, job.clone(), asked(job)?)));
    drop(named);
    found
}

fn asked(job: &Job) -> Option<Map<String, Value>> {
    let mut told: Value = serde_json::from_str(&job.told).ok()?;
    match told.get_mut("azure").map(Value::take) {
        Some(Value::Object(asked)) => Some(asked),
        _ => None,
    }
}

fn status(job: &Job, now: Timestamp) -> &'static str {
    match job.stage {
        Stage::Ended => "completed",
        Stage::Stopping(_) | Stage::Stopped(_) => "cancelled",
        _ if job.plan.start.is_some_and(|start| now < start) => "scheduled",
        Stage::Addressing => "queued",
        Stage::Running | Stage::Paused => "running",
    }
}

fn told(job: &Job, mut asked: Map<String, Value>, tally: &Tally) -> Value {
    let of = |state| tally.counts.of(state);
    asked.insert("jobId".into(), json!(job.name));
    asked.insert("createdTime".into(), json!(stamp::text(job.created)));
    asked.insert(
        "startTime".into(),
        json!(stamp::text(job.plan.start.unwrap_or(job.created))),
    );
    asked.insert("endTime".into(), json!(job.ended.map(stamp::text)));
    asked.insert("status".into(), json!(status(job, clock::now())));
    asked.insert(
        "deviceJobStatistics".into(),
        json!({
            "deviceCount": tally.counts.all(),
            "succeededCount": of(ShareState::Done),
            "failedCount": of(ShareState::Failed) + of(ShareState::Refused) + of(ShareState::Missed)
                + of(ShareState::Cancelled),
            "runningCount": of(ShareState::Sent) + of(ShareState::Working),
            "pendingCount": of(ShareState::Waiting),
        }),
    );
    Value::Object(asked)
}

fn missing(id: &str) -> Problem {
    Problem::new(Kind::JobNotFound, format!("there is no job {id}"))
}

pub async fn get(context: Context, id: web::Path<String>) -> Result<HttpResponse, Problem> {
    let (number, job, asked) = find(&context, &id).ok_or_else(|| missing(&id))?;
    let tallies = context
        .app
        .backend
        .tallies(vec![((context.tenant, number), job.opened)], context.left());
    let tallies = context.finish(tallies, Ask::Read).await?;
    Ok(HttpResponse::Ok().json(told(&job, asked, &tallies[0])))
}

pub async fn cancel(context: Context, id: web::Path<String>) -> Result<HttpResponse, Problem> {
    let (job, record, _) = find(&context, &id).ok_or_else(|| missing(&id))?;
    permit(&context, &record.plan.work)?;
    if !record.stage.is_over() {
        let steer = SteerJob {
            tenant: context.tenant,
            job,
            steering: Steering::Stop,
        };
        admin(&context, steer).await?;
    }
    get(context, id).await
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ListParams {
    job_type: Option<String>,
    job_status: Option<String>,
}

pub async fn query(context: Context) -> Result<HttpResponse, Problem> {
    let params: ListParams = params(&context.request)?;
    let now = clock::now();
    let same = |wanted: &Option<String>, is: &str| {
        wanted
            .as_deref()
            .is_none_or(|wanted| wanted.is_empty() || wanted.eq_ignore_ascii_case(is))
    };
    let jobs = context.app.backend.jobs();
    let found = jobs
        .of(context.tenant)
        .filter_map(|(id, job)| Some((id, job, asked(job)?)));
    let found = found.filter(|(_, job, asked)| {
        let kind = asked.get("type").and_then(Value::as_str).unwrap_or_default();
        same(&params.job_type, kind) && same(&params.job_status, status(job, now))
    });
    let found: Vec<_> = found.take(LIST_MAX).collect();
    let asks = found
        .iter()
        .map(|(id, job, _)| ((context.tenant, *id), job.opened))
        .collect();
    let tallies = context.app.backend.tallies(asks, context.left());
    let tallies = context.finish(tallies, Ask::Read).await?;
    let items: Vec<Value> = found
        .into_iter()
        .zip(&tallies)
        .map(|((_, job, asked), tally)| told(job, asked, tally))
        .collect();
    Ok(HttpResponse::Ok().json(match reads_results(&context.request) {
        true => json!({ "type": "jobResponse", "items": items }),
        false => json!(items),
    }))
}

/// The SDK for Python reads an object where all others, and the service, have a list.
fn reads_results(request: &HttpRequest) -> bool {
    let agent = request
        .headers()
        .get("user-agent")
        .and_then(|agent| agent.to_str().ok());
    agent.is_some_and(|agent| agent.contains("msrest"))
}

/// `SELECT * FROM devices.jobs WHERE …`: what jobs have come to on each device.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct JobsQuery {
    job: Option<String>,
    device: Option<String>,
    status: Option<String>,
}

const SOURCE: &str = "devices.jobs";

impl JobsQuery {
    /// `None`: the query is about something else.
    pub(super) fn read(text: &str) -> Option<Result<Self, Problem>> {
        let lower = text.to_ascii_lowercase();
        let source = lower.find("from")? + "from".len();
        let rest = lower[source..].trim_start();
        let after = rest.strip_prefix(SOURCE).filter(|after| !after.starts_with('.'))?;
        let condition = text[text.len() - after.len()..].trim();
        Some(match condition.split_at_checked("where".len()) {
            _ if condition.is_empty() => Ok(Self::default()),
            Some((word, condition)) if word.eq_ignore_ascii_case("where") => Self::conditions(condition),
            _ => Err(bad(format!("expected WHERE after {SOURCE}"))),
        })
    }

    fn conditions(text: &str) -> Result<Self, Problem> {
        let mut query = Self::default();
        let mut rest = text.trim();
        while !rest.is_empty() {
            let (name, value, after) = Self::term(rest).ok_or_else(|| {
                bad(format!(
                    "of {SOURCE}, jobId, deviceId and status can be asked, each as {SOURCE}.jobId = 'name', joined by AND"
                ))
            })?;
            let part = match name.as_str() {
                "jobid" => &mut query.job,
                "deviceid" => &mut query.device,
                "status" => &mut query.status,
                _ => {
                    return Err(bad(format!(
                        "{SOURCE} has jobId, deviceId and status to ask for, not {name}"
                    )))
                }
            };
            *part = Some(value);
            rest = match after.split_at_checked("and".len()) {
                Some((word, after)) if word.eq_ignore_ascii_case("and") => after.trim_start(),
                _ if after.is_empty() => after,
                _ => return Err(bad("conditions are joined by AND")),
            };
        }
        Ok(query)
    }

    /// Name, value, and what follows.
    fn term(text: &str) -> Option<(String, String, &str)> {
        let (name, rest) = text.split_once('=')?;
        let name = name.trim().to_ascii_lowercase();
        let name = name
            .strip_prefix(SOURCE)
            .map_or(name.as_str(), |name| name.trim_start_matches('.'));
        let rest = rest.trim_start();
        let quote = rest.chars().next().filter(|quote| ['\'', '"'].contains(quote))?;
        let (value, after) = rest[1..].split_once(quote)?;
        Some((name.to_owned(), value.to_owned(), after.trim_start()))
    }

    /// One page, and where the next one begins.
    pub(super) async fn answer(
        &self,
        context: &Context,
        limit: u32,
        after: Option<&str>,
    ) -> Result<(Vec<Value>, Option<String>), Problem> {
        let wrong = || bad("x-ms-continuation is not of this query");
        let after = after.map(|text| {
            let (job, device) = text.split_once('/').ok_or_else(wrong)?;
            let job: JobId = job.parse().map_err(|()| wrong())?;
            Ok::<_, Problem>((job, DeviceId::parse(device).map_err(|_| wrong())?))
        });
        let after = after.transpose()?;
        let jobs = context.app.backend.jobs();
        let mut items = Vec::new();
        for (id, job) in jobs.of(context.tenant) {
            let Some(asked) = asked(job).filter(|_| self.job.as_ref().is_none_or(|name| *name == job.name)) else {
                continue;
            };
            let begin = match &after {
                Some((last, _)) if id > *last => continue,
                Some((last, device)) if id == *last => Some(device.clone()),
                _ => None,
            };
            let room = limit.saturating_sub(u32::try_from(items.len()).unwrap_or(u32::MAX));
            let query = ShareQuery {
                tenant: context.tenant,
                job: id,
                after: begin,
                whys: Vec::new(),
                limit: room.max(1),
            };
            let page = context.app.backend.shares(query, context.left());
            let page = context.finish(page, Ask::Read).await?;
            let told = page.shares.iter().map(|told| share_told(job, &asked, told));
            items.extend(told.filter(|item| self.fits(item)));
            if let Some(next) = page.next {
                return Ok((items, Some(format!("{id}/{next}"))));
            }
        }
        Ok((items, None))
    }

    fn fits(&self, item: &Value) -> bool {
        let same = |wanted: &Option<String>, name: &str| {
            let is = item[name].as_str().unwrap_or_default();
            wanted.as_ref().is_none_or(|wanted| wanted.eq_ignore_ascii_case(is))
        };
        same(&self.device, "deviceId") && same(&self.status, "status")
    }
}

fn share_told(job: &Job, asked: &Map<String, Value>, told: &ShareTold) -> Value {
    let share = &told.share;
    let status = match share.state() {
        ShareState::Waiting => "pending",
        ShareState::Sent | ShareState::Working => "running",
        ShareState::Done => "completed",
        ShareState::Refused | ShareState::Failed | ShareState::Missed => "failed",
        ShareState::Cancelled => "canceled",
    };
    let is_over = share.state().is_end();
    let why = format!("{}: {}", share.why.name(), share.detail);
    json!({
        "deviceId": told.device.as_str(), "jobId": job.name, "jobType": asked.get("type"), "status": status,
        "createdDateTimeUtc": stamp::text(share.taken_at), "lastUpdatedDateTimeUtc": stamp::text(share.since),
        "startDateTimeUtc": share.begun_at.map(stamp::text),
        "endDateTimeUtc": is_over.then(|| stamp::text(share.since)),
        "error": (status == "failed").then(|| json!({ "code": share.why.name(), "description": why })),
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn queries_of_jobs_are_told_from_those_of_devices() {
        for other in ["SELECT * FROM devices", "SELECT * FROM devices.modules", "nonsense"] {
            assert!(JobsQuery::read(other).is_none(), "{other}");
        }
        let read = |text: &str| JobsQuery::read(text).unwrap();
        assert_eq!(read("SELECT * FROM devices.jobs").unwrap(), JobsQuery::default());
        let asked = "select * from devices.jobs where devices.jobs.jobId = 'my job' AND devices.jobs.status=\"failed\"";
        let expected = JobsQuery {
            job: Some("my job".into()),
            device: None,
            status: Some("failed".into()),
        };
        assert_eq!(read(asked).unwrap(), expected);
        for bad in [
            "where jobId > 'a'",
            "where jobType = 'x'",
            "order by jobId",
            "where jobId = 'a' or status = 'b'",
        ] {
            assert!(read(&format!("SELECT * FROM devices.jobs {bad}")).is_err(), "{bad}");
        }
    }
}
