//! Endpoints for test runs, and the header that makes a rule, route, job or firmware image belong to one.

use actix_web::{web, HttpResponse};
use actors::audit::AuditOrigin;
use actors::device::{AssignmentChange, Command, DeviceCredentials, NewDevice, RegistrationStatus};
use actors::id::DeviceKey;
use cluster::admin::test_run_detail;
use cluster::catalog::test_runs::run_of_author;
use cluster::catalog::DefinitionKind;
use futures::future::join_all;
use node_api::test_runs::{
    CreateTestDevicesBody, EndTestRunBody, StartTestRunBody, TestDeviceSpec, TestDevicesView, TestFaultsBody,
    TestRunList, TestRunView, TEST_DEVICES_MAX, TEST_RUN_HEADER,
};
use node_auth::access::permission::Permission;
use node_backend::DefinitionWriter;
use node_test_runs::{TestResource, TestRunCaller, TestRunError, TestRunService};

use crate::auth::{forbidden, require_permission};
use crate::body::{HttpRequestBody, JSON};
use crate::context::HttpRequestContext;
use crate::device_imports::{device_id, QUOTA_MARGIN};
use crate::devices::remaining_device_quota;
use crate::problem::{AccessKind, HttpProblem, ProblemKind};
use crate::{credentials, large_body, profiles};

/// The devices that are created concurrently after one check of the run's state.
const ADMITTED_DEVICES_MAX: u64 = 250;

#[utoipa::path(get, path = "/api/v1/test-runs", tag = "test-runs", operation_id = "listTestRuns",
    responses((status = 200, description = "With `cluster:read`, all runs; otherwise the token's own, or those of its tenant", body = TestRunList)))]
pub async fn list(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let runs = service(&context)?.list(&caller(&context)).await;
    Ok(HttpResponse::Ok().json(runs.map_err(problem(&context))?))
}

#[utoipa::path(get, path = "/api/v1/test-runs/{id}", tag = "test-runs", operation_id = "getTestRun",
    params(("id" = String, Path, description = "Test run")),
    responses((status = 200, description = "The run and what it owns", body = TestRunView)))]
pub async fn get(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    show(&context, &id).await
}

#[utoipa::path(put, path = "/api/v1/test-runs/{id}", tag = "test-runs", operation_id = "startTestRun",
    params(("id" = String, Path, description = "8 to 24 random characters from a-z and 0-9")), request_body = StartTestRunBody,
    responses((status = 200, description = "The run has started or resumed, and this token holds its lease", body = TestRunView),
        (status = 403, description = "The token has no write permission, or lacks `permission`"),
        (status = 409, description = "The run is being cleaned up, a limit is reached, or the feature level is too low")))]
pub async fn start(
    context: HttpRequestContext,
    id: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let body: StartTestRunBody = body.object(&[JSON])?;
    let started = service(&context)?.begin(&id, &body, &caller(&context)).await;
    started.map_err(problem(&context))?;
    show(&context, &id).await
}

#[utoipa::path(post, path = "/api/v1/test-runs/{id}/renew", tag = "test-runs", operation_id = "renewTestRun",
    params(("id" = String, Path, description = "Test run")),
    responses((status = 200, description = "The lease starts again", body = TestRunView),
        (status = 409, description = "The run has ended or expired, or another token holds it")))]
pub async fn renew(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let renewed = service(&context)?.renew(&id, &caller(&context)).await;
    renewed.map_err(problem(&context))?;
    show(&context, &id).await
}

#[utoipa::path(post, path = "/api/v1/test-runs/{id}/end", tag = "test-runs", operation_id = "endTestRun",
    params(("id" = String, Path, description = "Test run")), request_body(content = EndTestRunBody, description = "May be empty"),
    responses((status = 200, description = "The cleanup is complete once the state is no longer `cleaning`. Idempotent", body = TestRunView),
        (status = 403, description = "The token does not hold the run, and lacks a permission that the run has used")))]
pub async fn end(
    context: HttpRequestContext,
    id: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let body: EndTestRunBody = if body.bytes.is_empty() {
        EndTestRunBody::default()
    } else {
        body.object(&[JSON])?
    };
    let ended = service(&context)?.end(&id, body.keep_devices, &caller(&context)).await;
    ended.map_err(problem(&context))?;
    show(&context, &id).await
}

#[utoipa::path(post, path = "/api/v1/test-runs/{id}/devices", tag = "test-runs", operation_id = "createTestDevices",
    params(("id" = String, Path, description = "Test run")), request_body = CreateTestDevicesBody,
    responses((status = 200, description = "All devices exist. After an error, some may exist; repeat the request", body = TestDevicesView),
        (status = 409, description = "The run has ended or expired, or another token holds it")))]
pub async fn create_devices(
    context: HttpRequestContext,
    id: web::Path<String>,
    payload: web::Payload,
) -> Result<HttpResponse, HttpProblem> {
    let body: CreateTestDevicesBody = large_body::device_import(&context, payload).await?.object(&[JSON])?;
    if body.devices.len() > TEST_DEVICES_MAX {
        let detail = format!("a request creates at most {TEST_DEVICES_MAX} devices; nothing was done");
        return Err(HttpProblem::new(ProblemKind::InvalidBody, detail));
    }
    let mut names: Vec<&str> = body.devices.iter().filter_map(|spec| spec.profile.as_deref()).collect();
    names.dedup();
    profiles::prepare_assignment(&context, &names).await?;
    names
        .iter()
        .try_for_each(|name| profiles::check_known(&context, name))?;
    let devices = body.devices.into_iter().map(|spec| new_device(&context, &id, spec));
    let mut devices = devices.collect::<Result<Vec<_>, _>>()?.into_iter();
    let summary = serde_json::json!({ "devices": devices.len() });
    context.audit_request(&format!("test run {id}"), &summary);
    // Creations in flight do not count against the quota yet.
    let _exclusive = match remaining_device_quota(&context).await {
        Some(remaining) if remaining < QUOTA_MARGIN => Some(context.app.import_near_quota.lock().await),
        _ => None,
    };
    let mut foreign = Vec::new();
    while devices.len() > 0 {
        acquire(&context, &id, &TestResource::Devices(context.tenant)).await?;
        // If the quota is exhausted, the cluster rejects each creation.
        let remaining = remaining_device_quota(&context).await.filter(|count| *count > 0);
        let count = remaining.unwrap_or(u64::MAX).min(ADMITTED_DEVICES_MAX);
        let creations = devices.by_ref().take(count as usize).map(|(device, command)| {
            let context = &context;
            async move { (context.call(&device, command, AccessKind::Write).await, device) }
        });
        for (result, device) in join_all(creations).await {
            match result {
                Err(problem) if problem.kind == ProblemKind::PreconditionFailed => {
                    foreign.push(device.device.to_string());
                }
                result => drop(result?),
            }
        }
    }
    Ok(HttpResponse::Ok().json(TestDevicesView { foreign }))
}

#[utoipa::path(put, path = "/api/v1/test-runs/{id}/groups/{name}", tag = "test-runs", operation_id = "reserveTestGroup",
    params(("id" = String, Path, description = "Test run"), ("name" = String, Path, description = "Consumer group. It must contain the id of the run")),
    responses((status = 200, description = "The group is deleted when the run ends", body = TestRunView),
        (status = 409, description = "The group exists already, or the run is not running")))]
pub async fn reserve_group(
    context: HttpRequestContext,
    path: web::Path<(String, String)>,
) -> Result<HttpResponse, HttpProblem> {
    let (id, name) = path.into_inner();
    acquire(&context, &id, &TestResource::Group(crate::feeds::key(&context, name)?)).await?;
    show(&context, &id).await
}

#[utoipa::path(delete, path = "/api/v1/test-runs/{id}/groups/{name}", tag = "test-runs", operation_id = "releaseTestGroup",
    params(("id" = String, Path, description = "Test run"), ("name" = String, Path, description = "Consumer group")),
    responses((status = 200, description = "The group no longer belongs to the run, and is not deleted", body = TestRunView)))]
pub async fn release_group(
    context: HttpRequestContext,
    path: web::Path<(String, String)>,
) -> Result<HttpResponse, HttpProblem> {
    let (id, name) = path.into_inner();
    release(&context, &id, &TestResource::Group(crate::feeds::key(&context, name)?)).await
}

#[utoipa::path(put, path = "/api/v1/test-runs/{id}/drains/{node}", tag = "test-runs", operation_id = "drainNodeForTest",
    params(("id" = String, Path, description = "Test run"), ("node" = u64, Path, description = "Node id")),
    responses((status = 200, description = "The node is draining, even if a majority depends on it. It is in `drains` unless it was drained already", body = TestRunView)))]
pub async fn drain(
    context: HttpRequestContext,
    path: web::Path<(String, String)>,
) -> Result<HttpResponse, HttpProblem> {
    let (id, node) = path.into_inner();
    let node = crate::cluster::known_node(&context, &node).await?;
    acquire(&context, &id, &TestResource::Drain(node)).await?;
    show(&context, &id).await
}

#[utoipa::path(delete, path = "/api/v1/test-runs/{id}/drains/{node}", tag = "test-runs", operation_id = "undrainNodeForTest",
    params(("id" = String, Path, description = "Test run"), ("node" = u64, Path, description = "Node id")),
    responses((status = 200, description = "The run's drain has ended. Any other drain is unchanged", body = TestRunView)))]
pub async fn undrain(
    context: HttpRequestContext,
    path: web::Path<(String, String)>,
) -> Result<HttpResponse, HttpProblem> {
    let (id, node) = path.into_inner();
    let node = crate::cluster::known_node(&context, &node).await?;
    release(&context, &id, &TestResource::Drain(node)).await
}

#[utoipa::path(put, path = "/api/v1/test-runs/{id}/faults", tag = "test-runs", operation_id = "setTestFaults",
    params(("id" = String, Path, description = "Test run")), request_body = TestFaultsBody,
    responses((status = 200, description = "The list has been replaced, in any state of the run", body = TestRunView),
        (status = 403, description = "The token does not hold the run, and lacks a permission that the run has used")))]
pub async fn set_faults(
    context: HttpRequestContext,
    id: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let body: TestFaultsBody = body.object(&[JSON])?;
    let stored = service(&context)?
        .set_faults(&id, &body.faults, &caller(&context))
        .await;
    stored.map_err(problem(&context))?;
    show(&context, &id).await
}

/// The author of a new rule, route, job or image. It names the test run in the request's header, if there is one.
pub(super) async fn author(context: &HttpRequestContext, resource: TestResource) -> Result<AuditOrigin, HttpProblem> {
    let mut by = context.actor();
    if let Some(id) = named_run(context)? {
        acquire(context, id, &resource).await?;
        by.detail = test_run_detail(id);
    }
    Ok(by)
}

/// Like [`crate::definitions::writer`], for a rule or route that may belong to a test run.
pub(super) async fn writer<'a>(
    context: &'a HttpRequestContext,
    kind: DefinitionKind,
    name: &str,
) -> Result<DefinitionWriter<'a>, HttpProblem> {
    let mut writer = crate::definitions::writer(context)?;
    let resource = match kind {
        DefinitionKind::Route => TestResource::Route,
        _ => TestResource::RuleOrJob,
    };
    writer.by = author(context, resource).await?;
    // The catalog's leader checks this too, but only after the offsets of a route have been changed.
    let definitions = context.app.backend.definitions();
    match (
        named_run(context)?,
        definitions.get(&(context.tenant, kind, name.to_owned())),
    ) {
        (Some(id), Some(existing)) if run_of_author(&existing.changed_by) != Some(id) => {
            let detail = format!("the {} exists and does not belong to test run {id}", kind.name());
            Err(HttpProblem::new(ProblemKind::PreconditionFailed, detail))
        }
        _ => Ok(writer),
    }
}

fn named_run(context: &HttpRequestContext) -> Result<Option<&str>, HttpProblem> {
    let value = context.headers().get(TEST_RUN_HEADER).map(|value| value.to_str());
    let invalid = |_| {
        HttpProblem::new(
            ProblemKind::BadHeader,
            format!("{TEST_RUN_HEADER} must name a test run"),
        )
    };
    value.transpose().map_err(invalid)
}

fn new_device(
    context: &HttpRequestContext,
    run: &str,
    spec: TestDeviceSpec,
) -> Result<(DeviceKey, Command), HttpProblem> {
    let credentials = match (spec.primary_key, spec.primary_thumbprint) {
        (None, None) => None,
        (key @ Some(_), None) => Some(DeviceCredentials::Keys {
            primary: credentials::key(key, "primary_key")?,
            secondary: credentials::key(None, "secondary_key")?,
        }),
        (None, thumbprint @ Some(_)) => Some(DeviceCredentials::Thumbprints {
            primary: credentials::thumbprint(thumbprint, "primary_thumbprint")?,
            secondary: None,
        }),
        (Some(_), Some(_)) => {
            let detail = "a device has either a key or a thumbprint";
            return Err(HttpProblem::new(ProblemKind::InvalidBody, detail));
        }
    };
    if credentials.is_some() {
        require_permission(&context.principal, Permission::CredentialsManage)?;
    }
    let new = NewDevice {
        status: RegistrationStatus::Enabled,
        gateway: spec.gateway.map(|id| device_id("gateway", &id)).transpose()?,
        credentials: credentials.map(Box::new),
        writes: Vec::new(),
    };
    let assignment = AssignmentChange {
        profile: spec.profile.map(|name| Some(name.into())),
        ..AssignmentChange::default()
    };
    let command = Command::CreateTestDevice(Box::new(new), run.to_owned()).with_assignment(assignment);
    Ok((DeviceKey::new(context.tenant, device_id("id", &spec.id)?), command))
}

async fn acquire(context: &HttpRequestContext, id: &str, resource: &TestResource) -> Result<(), HttpProblem> {
    let acquired = service(context)?.acquire(id, resource, &caller(context)).await;
    acquired.map_err(problem(context))
}

async fn release(context: &HttpRequestContext, id: &str, resource: &TestResource) -> Result<HttpResponse, HttpProblem> {
    let released = service(context)?.release(id, resource, &caller(context)).await;
    released.map_err(problem(context))?;
    show(context, id).await
}

async fn show(context: &HttpRequestContext, id: &str) -> Result<HttpResponse, HttpProblem> {
    let run = service(context)?.get(id, &caller(context)).await;
    Ok(HttpResponse::Ok().json(run.map_err(problem(context))?))
}

fn service(context: &HttpRequestContext) -> Result<&TestRunService, HttpProblem> {
    Ok(&context.data_services()?.test_runs)
}

fn caller(context: &HttpRequestContext) -> TestRunCaller {
    TestRunCaller {
        by: context.actor(),
        confined_to: context.principal.caller.of(),
        permissions: context.principal.permissions,
        deadline: context.client().deadline,
    }
}

fn problem(context: &HttpRequestContext) -> impl FnOnce(TestRunError) -> HttpProblem + '_ {
    move |error| match error {
        TestRunError::Invalid(detail) => HttpProblem::new(ProblemKind::BadParameter, detail),
        TestRunError::NotFound(_) => HttpProblem::new(ProblemKind::TestRunNotFound, error.to_string()),
        TestRunError::Conflict(detail) => HttpProblem::new(ProblemKind::ClusterConflict, detail),
        TestRunError::Forbidden(permission) => forbidden(&context.principal, permission),
        TestRunError::StaleCatalog => crate::stale_catalog::not_current(),
        TestRunError::Call(error) => HttpProblem::of_call(error, AccessKind::Write),
    }
}
