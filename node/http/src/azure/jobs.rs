//! Azure's scheduled jobs: a method call or twin update for all matching devices.
//!
//! Azure clients choose the job id, which becomes the native job's name. The original request is stored and echoed in
//! responses.

use actix_web::{web, HttpRequest, HttpResponse};
use actors::device::jobs::JobAction;
use actors::device::{ExecutionState, JobId};
use actors::expr::{Expr, ExprDialect};
use actors::id::DeviceId;
use actors::time::Timestamp;
use cluster::admin::{ControlJob, CreateJob, JobControlAction};
use cluster::api::{JobExecutionEntry, JobExecutionQuery};
use cluster::catalog::jobs::{JobStage, JobTotals};
use cluster::catalog::plan::{JobPlan, JobTarget, Wave, WaveAdvancePolicy, PPM_SCALE};
use cluster::catalog::JobRecord;
use node_base::{clock, rfc3339};
use serde::Deserialize;
use serde_json::{json, Map, Value};

use super::super::body::{HttpRequestBody, JSON};
use super::super::context::{params, HttpRequestContext};
use super::super::jobs::{authorize_work, create_job};
use super::super::membership::admin;
use super::super::problem::{AccessKind, HttpProblem, ProblemKind};
use super::invalid_body;
use crate::jobs::not_found;

const SECS_DEFAULT: u64 = 3600;
/// Maximum number of jobs in a list.
const LIST_MAX: usize = 100;

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct JobRequest {
    #[serde(rename = "type")]
    kind: String,
    cloud_to_device_method: Option<AzureJobMethod>,
    update_twin: Option<AzureJobTwin>,
    query_condition: Option<String>,
    start_time: Option<String>,
    max_execution_time_in_seconds: Option<u64>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct AzureJobMethod {
    method_name: String,
    payload: Option<Value>,
    response_timeout_in_seconds: Option<u32>,
}

#[derive(Debug, Deserialize)]
struct AzureJobTwin {
    tags: Option<Value>,
    properties: Option<AzureJobTwinProperties>,
}

#[derive(Debug, Deserialize)]
struct AzureJobTwinProperties {
    desired: Option<Value>,
}

/// Translates an Azure condition to the native syntax. `*` and an empty condition match all devices.
pub(super) fn condition(text: Option<&str>) -> Result<String, HttpProblem> {
    match text.map(str::trim) {
        None | Some("" | "*") => Ok(String::new()),
        Some(text) => {
            let condition = Expr::parse(text, ExprDialect::Azure).map_err(|error| invalid_body(error.to_string()))?;
            Ok(condition.to_string())
        }
    }
}

fn work(request: &JobRequest) -> Result<JobAction, HttpProblem> {
    let patch = |value: &Option<Value>| value.as_ref().filter(|value| !value.is_null()).map(Value::to_string);
    match (
        request.kind.as_str(),
        &request.cloud_to_device_method,
        &request.update_twin,
    ) {
        ("scheduleDeviceMethod", Some(method), _) => Ok(JobAction::Method {
            name: method.method_name.clone(),
            payload: method.payload.clone().unwrap_or_default().to_string(),
            timeout_secs: method.response_timeout_in_seconds.unwrap_or(30).clamp(5, 300),
        }),
        ("scheduleUpdateTwin", _, Some(twin)) => {
            let desired = twin
                .properties
                .as_ref()
                .and_then(|properties| patch(&properties.desired));
            Ok(JobAction::Twin {
                tags: patch(&twin.tags),
                desired,
            })
        }
        (kind, ..) => Err(invalid_body(format!(
            "invalid job of type {kind:?}: scheduleDeviceMethod needs cloudToDeviceMethod, scheduleUpdateTwin needs \
             updateTwin; import and export are not supported"
        ))),
    }
}

pub async fn put(
    context: HttpRequestContext,
    id: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let azure_request: Value = body.json(&[JSON])?;
    let request: JobRequest = body.exact_object(&[JSON])?;
    if find(&context, &id).is_some() {
        let detail = format!("job {id} already exists; choose another id");
        return Err(HttpProblem::new(ProblemKind::ClusterConflict, detail));
    }
    let work = work(&request)?;
    authorize_work(&context, &work)?;
    let now = clock::now();
    let start = request
        .start_time
        .as_deref()
        .filter(|text| !text.is_empty())
        .map(|text| {
            // Some clients omit the time zone and mean UTC.
            let at = rfc3339::parse(text).or_else(|| rfc3339::parse(&format!("{text}Z")));
            at.ok_or_else(|| invalid_body(format!("startTime {text:?} is not a valid timestamp")))
        });
    let start = start.transpose()?.filter(|start| *start > now);
    let secs = request
        .max_execution_time_in_seconds
        .filter(|secs| *secs > 0)
        .unwrap_or(SECS_DEFAULT);
    let condition = condition(request.query_condition.as_deref())?;
    create_job(
        &context,
        CreateJob {
            tenant: context.tenant,
            name: id.to_string(),
            plan: JobPlan {
                target: JobTarget::Where(condition.clone()),
                work,
                until: start.unwrap_or(now).plus_millis(secs.clamp(60, 90 * 86_400) * 1000),
                silence_secs: 3600,
                // In Azure, an execution succeeds as soon as the twin is written.
                done_when: Some("true".to_owned()),
                waves: vec![Wave {
                    share: PPM_SCALE,
                    min: 0,
                    rate: None,
                }],
                next: WaveAdvancePolicy {
                    done: PPM_SCALE,
                    soak_secs: 0,
                },
                stop: None,
                window: None,
                start,
            },
            spec_json: json!({ "where": condition, "azure": azure_request }).to_string(),
            devices: Vec::new(),
            configuration: None,
        },
    )
    .await?;
    get(context, id).await
}

/// Finds the newest job with this name that was created through the Azure API.
fn find(context: &HttpRequestContext, name: &str) -> Option<(JobId, std::sync::Arc<JobRecord>, Map<String, Value>)> {
    let jobs = context.app.backend.jobs();
    let mut named = jobs.for_tenant(context.tenant).filter(|(_, job)| job.name == name);
    let found = named.find_map(|(id, job)| Some((id, job.clone(), azure_request(job)?)));
    drop(named);
    found
}

fn azure_request(job: &JobRecord) -> Option<Map<String, Value>> {
    let mut spec: Value = serde_json::from_str(&job.request_json).ok()?;
    match spec.get_mut("azure").map(Value::take) {
        Some(Value::Object(azure_request)) => Some(azure_request),
        _ => None,
    }
}

fn status(job: &JobRecord, now: Timestamp) -> &'static str {
    match job.stage {
        JobStage::Ended => "completed",
        JobStage::Stopping(_) | JobStage::Stopped(_) => "cancelled",
        _ if job.plan.start.is_some_and(|start| now < start) => "scheduled",
        JobStage::Addressing => "queued",
        JobStage::Running | JobStage::Paused | JobStage::PausedBySlo => "running",
    }
}

fn job_json(job: &JobRecord, mut azure_request: Map<String, Value>, tally: &JobTotals) -> Value {
    let of = |state| tally.counts.in_state(state);
    azure_request.insert("jobId".into(), json!(job.name));
    azure_request.insert("createdTime".into(), json!(rfc3339::text(job.created)));
    azure_request.insert(
        "startTime".into(),
        json!(rfc3339::text(job.plan.start.unwrap_or(job.created))),
    );
    azure_request.insert("endTime".into(), json!(job.ended.map(rfc3339::text)));
    azure_request.insert("status".into(), json!(status(job, clock::now())));
    azure_request.insert(
        "deviceJobStatistics".into(),
        json!({
            "deviceCount": tally.counts.total(),
            "succeededCount": of(ExecutionState::Done),
            "failedCount": of(ExecutionState::Failed) + of(ExecutionState::Refused) + of(ExecutionState::Missed)
                + of(ExecutionState::Cancelled),
            "runningCount": of(ExecutionState::Sent) + of(ExecutionState::Working),
            "pendingCount": of(ExecutionState::Waiting),
        }),
    );
    Value::Object(azure_request)
}

pub async fn get(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let (number, job, azure_request) = find(&context, &id).ok_or_else(|| not_found(&id))?;
    let tallies = context
        .app
        .backend
        .job_counts(vec![((context.tenant, number), job.opened)], context.remaining());
    let tallies = context.finish(tallies, AccessKind::Read).await?;
    Ok(HttpResponse::Ok().json(job_json(&job, azure_request, &tallies[0])))
}

pub async fn cancel(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let (job, record, _) = find(&context, &id).ok_or_else(|| not_found(&id))?;
    authorize_work(&context, &record.plan.work)?;
    if !record.stage.is_finished() {
        let steer = ControlJob {
            tenant: context.tenant,
            job,
            action: JobControlAction::Stop,
        };
        admin(&context, steer).await?;
    }
    get(context, id).await
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct AzureJobListParams {
    job_type: Option<String>,
    job_status: Option<String>,
}

pub async fn query(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let params: AzureJobListParams = params(&context.request)?;
    let now = clock::now();
    let same = |expected: &Option<String>, is: &str| {
        expected
            .as_deref()
            .is_none_or(|expected| expected.is_empty() || expected.eq_ignore_ascii_case(is))
    };
    let jobs = context.app.backend.jobs();
    let found = jobs
        .for_tenant(context.tenant)
        .filter_map(|(id, job)| Some((id, job, azure_request(job)?)));
    let found = found.filter(|(_, job, original)| {
        let kind = original.get("type").and_then(Value::as_str).unwrap_or_default();
        same(&params.job_type, kind) && same(&params.job_status, status(job, now))
    });
    let found: Vec<_> = found.take(LIST_MAX).collect();
    let requests = found
        .iter()
        .map(|(id, job, _)| ((context.tenant, *id), job.opened))
        .collect();
    let tallies = context.app.backend.job_counts(requests, context.remaining());
    let tallies = context.finish(tallies, AccessKind::Read).await?;
    let items: Vec<Value> = found
        .into_iter()
        .zip(&tallies)
        .map(|((_, job, original), tally)| job_json(job, original, tally))
        .collect();
    Ok(HttpResponse::Ok().json(if expects_object(&context.request) {
        json!({ "type": "jobResponse", "items": items })
    } else {
        json!(items)
    }))
}

/// The Python SDK expects an object, whereas Azure returns a list and all other SDKs expect one.
fn expects_object(request: &HttpRequest) -> bool {
    let agent = request
        .headers()
        .get("user-agent")
        .and_then(|agent| agent.to_str().ok());
    agent.is_some_and(|agent| agent.contains("msrest"))
}

/// A query of job executions: `SELECT * FROM devices.jobs WHERE …`.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct JobsQuery {
    job: Option<String>,
    device: Option<String>,
    status: Option<String>,
}

const SOURCE: &str = "devices.jobs";

impl JobsQuery {
    /// Returns `None` if the query is not about `devices.jobs`.
    pub(super) fn read(text: &str) -> Option<Result<Self, HttpProblem>> {
        let lower = text.to_ascii_lowercase();
        let source = lower.find("from")? + "from".len();
        let rest = lower[source..].trim_start();
        let after = rest.strip_prefix(SOURCE).filter(|after| !after.starts_with('.'))?;
        let condition = text[text.len() - after.len()..].trim();
        Some(match condition.split_at_checked("where".len()) {
            _ if condition.is_empty() => Ok(Self::default()),
            Some((word, condition)) if word.eq_ignore_ascii_case("where") => Self::conditions(condition),
            _ => Err(invalid_body(format!("expected WHERE after {SOURCE}"))),
        })
    }

    fn conditions(text: &str) -> Result<Self, HttpProblem> {
        let mut query = Self::default();
        let mut rest = text.trim();
        while !rest.is_empty() {
            let (name, value, after) = Self::term(rest).ok_or_else(|| {
                invalid_body(format!(
                    "conditions on {SOURCE} must have the form {SOURCE}.jobId = 'name', use jobId, deviceId or \
                     status, and be joined by AND"
                ))
            })?;
            let part = match name.as_str() {
                "jobid" => &mut query.job,
                "deviceid" => &mut query.device,
                "status" => &mut query.status,
                _ => {
                    return Err(invalid_body(format!(
                        "{SOURCE} can be filtered by jobId, deviceId and status, not by {name}"
                    )))
                }
            };
            *part = Some(value);
            rest = match after.split_at_checked("and".len()) {
                Some((word, after)) if word.eq_ignore_ascii_case("and") => after.trim_start(),
                _ if after.is_empty() => after,
                _ => return Err(invalid_body("conditions must be joined by AND")),
            };
        }
        Ok(query)
    }

    /// Parses `name = 'value'` and returns the name, the value and the remaining text.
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

    /// Returns one page and the continuation token for the next.
    pub(super) async fn execute(
        &self,
        context: &HttpRequestContext,
        limit: u32,
        after: Option<&str>,
    ) -> Result<(Vec<Value>, Option<String>), HttpProblem> {
        let wrong = || invalid_body("x-ms-continuation does not belong to this query");
        let after = after.map(|text| {
            let (job, device) = text.split_once('/').ok_or_else(wrong)?;
            let job: JobId = job.parse().map_err(|()| wrong())?;
            Ok::<_, HttpProblem>((job, DeviceId::parse(device).map_err(|_| wrong())?))
        });
        let after = after.transpose()?;
        let jobs = context.app.backend.jobs();
        let mut items = Vec::new();
        // The continuation token of the last execution that was read.
        let mut position = None;
        for (id, job) in jobs.for_tenant(context.tenant) {
            let Some(original) = azure_request(job).filter(|_| self.job.as_ref().is_none_or(|name| *name == job.name))
            else {
                continue;
            };
            let start_after = match &after {
                Some((last, _)) if id > *last => continue,
                Some((last, device)) if id == *last => Some(device.clone()),
                _ => None,
            };
            let remaining = limit.saturating_sub(u32::try_from(items.len()).unwrap_or(u32::MAX));
            if remaining == 0 {
                return Ok((items, position));
            }
            let query = JobExecutionQuery {
                tenant: context.tenant,
                job: id,
                after: start_after,
                reasons: Vec::new(),
                limit: remaining,
            };
            let page = context.app.backend.job_executions(query, context.remaining());
            let page = context.finish(page, AccessKind::Read).await?;
            let executions = page
                .executions
                .iter()
                .map(|executions| execution_json(job, &original, executions));
            items.extend(executions.filter(|item| self.matches_item(item)));
            if let Some(last) = page.executions.last() {
                position = Some(format!("{id}/{}", last.device));
            }
            if let Some(next) = page.next {
                return Ok((items, Some(format!("{id}/{next}"))));
            }
        }
        Ok((items, None))
    }

    fn matches_item(&self, item: &Value) -> bool {
        let same = |expected: &Option<String>, name: &str| {
            let is = item[name].as_str().unwrap_or_default();
            expected
                .as_ref()
                .is_none_or(|expected| expected.eq_ignore_ascii_case(is))
        };
        same(&self.device, "deviceId") && same(&self.status, "status")
    }
}

fn execution_json(job: &JobRecord, azure_request: &Map<String, Value>, entry: &JobExecutionEntry) -> Value {
    let execution = &entry.execution;
    let status = match execution.state() {
        ExecutionState::Waiting => "pending",
        ExecutionState::Sent | ExecutionState::Working => "running",
        ExecutionState::Done => "completed",
        ExecutionState::Refused | ExecutionState::Failed | ExecutionState::Missed => "failed",
        ExecutionState::Cancelled => "canceled",
    };
    let is_over = execution.state().is_terminal();
    let description = format!("{}: {}", execution.reason.name(), execution.detail);
    json!({
        "deviceId": entry.device.as_str(), "jobId": job.name, "jobType": azure_request.get("type"), "status": status,
        "createdDateTimeUtc": rfc3339::text(execution.assigned_at), "lastUpdatedDateTimeUtc": rfc3339::text(execution.since),
        "startDateTimeUtc": execution.started_at.map(rfc3339::text),
        "endDateTimeUtc": is_over.then(|| rfc3339::text(execution.since)),
        "error": (status == "failed").then(|| json!({ "code": execution.reason.name(), "description": description })),
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn job_queries_are_distinguished_from_device_queries() {
        for other in ["SELECT * FROM devices", "SELECT * FROM devices.modules", "nonsense"] {
            assert!(JobsQuery::read(other).is_none(), "{other}");
        }
        let read = |text: &str| JobsQuery::read(text).unwrap();
        assert_eq!(read("SELECT * FROM devices.jobs").unwrap(), JobsQuery::default());
        let azure_request =
            "select * from devices.jobs where devices.jobs.jobId = 'my job' AND devices.jobs.status=\"failed\"";
        let expected = JobsQuery {
            job: Some("my job".into()),
            device: None,
            status: Some("failed".into()),
        };
        assert_eq!(read(azure_request).unwrap(), expected);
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
