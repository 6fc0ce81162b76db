//! Device registry endpoints (create, read, update, delete) and helpers for listing devices.

use actix_web::http::header::ETAG;
use actix_web::{web, HttpResponse};
use actors::device::{AssignmentChange, Command, CommandResponse, DeviceView, Login, Precondition, Refusal, TwinView};
use actors::expr::Expr;
use actors::id::{DeviceId, DeviceKey, ShardId};
use actors::level::Level;
use actors::ports::{CallError, CallReply};
use cluster::api::{DevicePage, DeviceQuery, FoundPage};
use node_api::devices::{ConnectionState, DeleteParams, DeviceResource, DeviceUpdateBody, TelemetryState};
use node_api::erasures::ErasureView;
use node_auth::access::permission::Permission;
use node_base::rfc3339;

use super::body::{HttpRequestBody, JSON, MERGE_PATCH};
use super::context::{params, unexpected_reply, HttpRequestContext};
use super::etag::{self, IfMatchHeader};
use super::problem::{AccessKind, HttpProblem, ProblemKind};
use super::respond::{limit, receipt};
use super::{backups, cursor, erasures, profiles};

/// Default page size.
const LIMIT_DEFAULT: u32 = 100;

pub(super) fn device_resource(view: &DeviceView, shard: ShardId) -> DeviceResource {
    DeviceResource {
        id: view.id.to_string(),
        status: view.status,
        etag: view.etag.to_string(),
        version: view.version,
        shard: shard.0,
        created_at: rfc3339::text(view.created_at),
        updated_at: rfc3339::text(view.updated_at),
        automatic: view.automatic,
        gateway: view.gateway.as_ref().map(ToString::to_string),
        profile: view.profile_name().map(str::to_owned),
        login: view.login().and_then(Login::as_name).map(str::to_owned),
        login_type: view
            .login()
            .map(|it| if it.is_token() { "token" } else { "name" }.to_owned()),
        credentials: view.credentials.name().to_owned(),
        enrollment: view.enrolled.as_ref().map(|enrolled| enrolled.group.clone()),
        connection: connection_state(view),
        telemetry: TelemetryState {
            first_seq: view.first_seq,
            last_seq: view.last_seq,
            last_at: view.last_telemetry_at.map(rfc3339::text),
        },
        twin_version: view.twin_version,
    }
}

fn connection_state(view: &DeviceView) -> ConnectionState {
    let connection = view.connection.as_ref();
    let connected = connection.is_some_and(|c| c.connected);
    ConnectionState {
        state: if connected { "connected" } else { "disconnected" }.to_owned(),
        node: connection.map(|c| c.gateway.node),
        since: connection.map(|c| rfc3339::text(c.since)),
        protocol: connection.map(|c| protocol_name(c.protocol)),
        generation: connection.map(|c| c.generation),
        keep_alive_secs: connection.map(|c| c.keep_alive_secs),
        via: connection.and_then(|c| c.via.as_ref()).map(ToString::to_string),
    }
}

fn protocol_name(level: u8) -> String {
    match level {
        3 => "mqtt-3.1".into(),
        4 => "mqtt-3.1.1".into(),
        5 => "mqtt-5.0".into(),
        other => format!("mqtt-level-{other}"),
    }
}

#[utoipa::path(put, path = "/api/v1/devices/{id}", tag = "devices", operation_id = "putDevice",
    params(("id" = String, Path, description = "Device id"),
        ("If-Match" = Option<String>, Header, description = "The etag the registration must have, or *"),
        ("If-None-Match" = Option<String>, Header, description = "* : the device must not exist yet")),
    request_body(content = DeviceUpdateBody, description = "May be empty"),
    responses((status = 200, description = "Replaced", body = DeviceResource), (status = 201, description = "Created", body = DeviceResource)))]
pub async fn put(
    context: HttpRequestContext,
    id: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let device = context.device(&id)?;
    let body: DeviceUpdateBody = if body.bytes.is_empty() {
        DeviceUpdateBody::default()
    } else {
        body.object(&[JSON])?
    };
    let assignment = assignment(&context, &body).await?;
    let credentials = crate::passwords::of_registration(&context, &device, body.password.as_ref()).await?;
    let put = |condition| {
        let command = Command::PutDevice {
            status: body.status.unwrap_or_default(),
            condition,
            gateway: body.gateway.clone().flatten(),
            credentials: credentials.clone(),
        };
        command.with_assignment(assignment.clone())
    };
    let (reply, created) = match put_condition(&context)? {
        Precondition::None => create_or_replace(&context, &device, put).await?,
        condition => {
            let created = condition == Precondition::Absent;
            let command = put(condition);
            (context.call(&device, command, AccessKind::Put).await?, created)
        }
    };
    let mut response = if created {
        HttpResponse::Created()
    } else {
        HttpResponse::Ok()
    };
    if created {
        response.insert_header(("Location", context.request.path().to_owned()));
    }
    device_response(&context, &device, response, reply)
}

async fn assignment(context: &HttpRequestContext, body: &DeviceUpdateBody) -> Result<AssignmentChange, HttpProblem> {
    let mut change = AssignmentChange {
        profile: None,
        login: crate::logins::of_registration(context, body).await?,
    };
    match &body.profile {
        Some(Some(name)) => {
            profiles::prepare_assignment(context, &[name.as_str()]).await?;
            profiles::check_known(context, name)?;
            change.profile = Some(Some(name.as_str().into()));
        }
        // Below the level, no device has a profile.
        Some(None) if context.app.backend.level() >= Level::PROFILES => change.profile = Some(None),
        Some(None) | None => {}
    }
    Ok(change)
}

/// Creates or replaces a device and returns whether it was created. Creation is tried first and fails without side
/// effects if the device exists. Concurrent creates and deletes can make both attempts fail, hence the retries.
async fn create_or_replace(
    context: &HttpRequestContext,
    device: &DeviceKey,
    put: impl Fn(Precondition) -> Command,
) -> Result<(CallReply, bool), HttpProblem> {
    const ATTEMPTS_MAX: usize = 3;
    for _ in 0..ATTEMPTS_MAX {
        for (condition, created) in [(Precondition::Absent, true), (Precondition::Exists, false)] {
            let command = context.audited(put(condition));
            let call = context.app.backend.call(device, command, context.remaining());
            let call = async {
                match call.await {
                    Err(CallError::Refused(Refusal::AlreadyRegistered | Refusal::NotRegistered)) => Ok(None),
                    other => other.map(Some),
                }
            };
            if let Some(reply) = context.finish(call, AccessKind::Put).await? {
                return Ok((reply, created));
            }
        }
    }
    Err(HttpProblem::new(
        ProblemKind::Conflict,
        "the write failed because the device was concurrently created and deleted; nothing was written; retry",
    ))
}

/// Returns how many more devices the tenant may create, or `None` without a quota.
pub(super) async fn remaining_device_quota(context: &HttpRequestContext) -> Option<u64> {
    let backend = &context.app.backend;
    let quota = backend.tenants().borrow().get(context.tenant)?.quota.devices?;
    let used = backend
        .tenant_usage()
        .await
        .get(&context.tenant)
        .map_or(0, |used| used.devices);
    Some(quota.saturating_sub(used))
}

fn put_condition(context: &HttpRequestContext) -> Result<Precondition, HttpProblem> {
    let condition = if_match(context)?;
    if !etag::must_be_absent(context.headers())? {
        return Ok(condition);
    }
    if condition != Precondition::None {
        return Err(HttpProblem::new(
            ProblemKind::BadHeader,
            "If-Match and If-None-Match contradict each other; send one",
        ));
    }
    Ok(Precondition::Absent)
}

pub(super) fn if_match(context: &HttpRequestContext) -> Result<Precondition, HttpProblem> {
    Ok(match etag::if_match(context.headers())? {
        IfMatchHeader::Absent => Precondition::None,
        IfMatchHeader::Any => Precondition::Exists,
        IfMatchHeader::Version(etag) => Precondition::Etag(etag),
    })
}

#[utoipa::path(get, path = "/api/v1/devices/{id}", tag = "devices", operation_id = "getDevice",
    params(("id" = String, Path, description = "Device id")),
    responses((status = 200, description = "The device. ETag is the version of its registration", body = DeviceResource)))]
pub async fn get(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let device = context.device(&id)?;
    let reply = context.call(&device, Command::ReadDevice, AccessKind::Read).await?;
    device_response(&context, &device, HttpResponse::Ok(), reply)
}

#[utoipa::path(patch, path = "/api/v1/devices/{id}", tag = "devices", operation_id = "patchDevice",
    params(("id" = String, Path, description = "Device id"),
        ("If-Match" = Option<String>, Header, description = "The etag the registration must have, or *")),
    request_body(content((DeviceUpdateBody = "application/merge-patch+json"), (DeviceUpdateBody = "application/json"))),
    responses((status = 200, description = "The device after the change", body = DeviceResource)))]
pub async fn patch(
    context: HttpRequestContext,
    id: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let device = context.device(&id)?;
    let body: DeviceUpdateBody = body.object(&[MERGE_PATCH, JSON])?;
    let assignment = assignment(&context, &body).await?;
    let credentials = crate::passwords::of_registration(&context, &device, body.password.as_ref()).await?;
    let command = Command::PatchDevice {
        status: body.status,
        condition: if_match(&context)?,
        gateway: body.gateway,
        credentials,
    };
    let command = command.with_assignment(assignment);
    let reply = context.call(&device, command, AccessKind::Write).await?;
    device_response(&context, &device, HttpResponse::Ok(), reply)
}

#[utoipa::path(delete, path = "/api/v1/devices/{id}", tag = "devices", operation_id = "deleteDevice",
    params(("id" = String, Path, description = "Device id"),
        ("If-Match" = Option<String>, Header, description = "The etag the registration must have, or *"),
        ("Prefer" = Option<String>, Header, description = "With `erase`: `wait=SECONDS`, at most 60, waits until the data is unreadable and returns the report"),
        DeleteParams),
    responses((status = 204, description = "The device is deleted with its twin and telemetry; with `erase`, `Location` is the erasure of its remaining data. Without the permission `data:erase` there is none, and the device is only excluded from restores"),
        (status = 200, description = "With `Prefer`: the erasure, which may still be running", body = ErasureView)))]
pub async fn delete(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let device = context.device(&id)?;
    let params: DeleteParams = params(&context.request)?;
    let condition = if_match(&context)?;
    // Without the permission or the feature level of erasures, the device is only excluded from restores.
    let may_erase = context.principal.permissions.has(Permission::DataErase);
    let erasures = erasures::service(&context)
        .ok()
        .filter(|service| params.erase && may_erase && service.is_supported());
    if params.erase && erasures.is_none() {
        // Check before deleting, so that the request is not left half done.
        backups::service(&context)?;
    }
    // An erasure finds the modules by itself.
    let modules = if params.erase && erasures.is_none() {
        modules(&context, &device).await?
    } else {
        Default::default()
    };
    let edges = match erasures {
        Some(service) => service.edge_copies(device.tenant, vec![device.device.clone()]).await?,
        None => None,
    };
    let call = context.call(&device, Command::DeleteDevice { condition }, AccessKind::Write);
    let deleted = match call.await {
        // Allow an interrupted erasure to be repeated.
        Err(problem) if params.erase && problem.kind == ProblemKind::DeviceNotFound => None,
        deleted => deleted?.receipt,
    };
    let mut response = HttpResponse::NoContent();
    receipt(&mut response, deleted);
    for module in modules.into_ids() {
        backups::erase(&context, DeviceKey::new(context.tenant, module)).await?;
    }
    if let Some(service) = erasures {
        let erasure = service.erase_deleted(device, edges, context.actor()).await?;
        return Ok(erasures::respond_to_delete(&context, service, response, erasure).await);
    }
    if params.erase {
        backups::erase(&context, device).await?;
    }
    Ok(response.finish())
}

fn device_response(
    context: &HttpRequestContext,
    device: &DeviceKey,
    mut response: actix_web::HttpResponseBuilder,
    reply: CallReply,
) -> Result<HttpResponse, HttpProblem> {
    let CommandResponse::Device(view) = &reply.answer else {
        return Err(unexpected_reply(&reply.answer));
    };
    receipt(&mut response, reply.receipt);
    response.insert_header((ETAG, etag::text(view.etag)));
    Ok(response.json(device_resource(view, context.app.backend.shard_of(device))))
}

/// Returns the page of matching devices after the cursor.
pub(super) async fn page(
    context: &HttpRequestContext,
    filter: Option<&Expr>,
    page_size: Option<&str>,
    cursor: Option<&str>,
) -> Result<DevicePage, HttpProblem> {
    let after = after(context, filter, cursor)?;
    let limit = limit_of(page_size)?;
    context.reserve_page().await?;
    find_page(context, filter, after, limit).await
}

/// Returns the device after which a page starts, or `None` for the first page.
pub(super) fn after(
    context: &HttpRequestContext,
    filter: Option<&Expr>,
    cursor: Option<&str>,
) -> Result<Option<DeviceId>, HttpProblem> {
    let Some(text) = cursor.filter(|text| !text.is_empty()) else {
        return Ok(None);
    };
    let after = cursor::read(context.tenant, filter, text).ok_or_else(|| {
        HttpProblem::new(
            ProblemKind::BadCursor,
            "invalid cursor: use the `next` value of the previous page with the same filter, or start again without a \
             cursor",
        )
    })?;
    Ok(Some(after))
}

pub(super) fn limit_of(text: Option<&str>) -> Result<u32, HttpProblem> {
    limit(text, LIMIT_DEFAULT)
}

/// Returns one page of matching devices. A caller that responds with it must reserve memory first.
pub(super) async fn find_page(
    context: &HttpRequestContext,
    filter: Option<&Expr>,
    after: Option<DeviceId>,
    limit: u32,
) -> Result<DevicePage, HttpProblem> {
    let page = search(context, filter, after, limit, false).await?;
    Ok(page.into())
}

/// Like [`find_page`], optionally with twins. Nodes of version 0.1 return no twins; see [`twin_of`].
pub(super) async fn search(
    context: &HttpRequestContext,
    filter: Option<&Expr>,
    after: Option<DeviceId>,
    limit: u32,
    with_twins: bool,
) -> Result<FoundPage, HttpProblem> {
    let query = DeviceQuery {
        tenant: context.tenant,
        after,
        limit,
        filter: filter.cloned().map(|filter| restrict(context, filter)),
    };
    check_level(context, filter.map(Expr::level))?;
    if context.app.backend.level() < Level::EXPRESSIONS && query.to_list().is_none() {
        return Err(upgrade_required());
    }
    let page = context.app.backend.find_devices(query, with_twins, context.remaining());
    context.finish(page, AccessKind::Read).await
}

/// Hides individual enrollments from callers who may not read them.
pub(super) fn restrict(context: &HttpRequestContext, filter: Expr) -> Expr {
    if filter.names_identity_kind() && !context.principal.permissions.has(Permission::CredentialsManage) {
        filter.and(
            Expr::parse("identity != 'enrollment'", actors::expr::ExprDialect::Device)
                .expect("the expression is valid"),
        )
    } else {
        filter
    }
}

/// Rejects an expression of this level while some node may be unable to parse it.
pub(super) fn check_level(context: &HttpRequestContext, needed: Option<Level>) -> Result<(), HttpProblem> {
    match needed.filter(|needed| context.app.backend.level() < *needed) {
        Some(needed) => Err(HttpProblem::new(
            ProblemKind::ClusterConflict,
            actors::expr::upgrade_needed(needed),
        )),
        None => Ok(()),
    }
}

pub(super) fn upgrade_required() -> HttpProblem {
    let detail = "some nodes may run a version that does not support this condition: upgrade all nodes, then run \
         `holdfast cluster upgrade --finish`. Until then, lists support only id=prefix*, status, connected, gateway \
         and enrollment";
    HttpProblem::new(ProblemKind::ClusterConflict, detail)
}

/// Reads the twin of a device that a search returned without one. Returns `None` if the device was deleted in the
/// meantime.
pub(super) async fn twin_of(context: &HttpRequestContext, view: &DeviceView) -> Result<Option<TwinView>, HttpProblem> {
    let device = DeviceKey::new(context.tenant, view.id.clone());
    match context.call(&device, Command::ReadTwin, AccessKind::Read).await {
        Ok(CallReply {
            answer: CommandResponse::Twin(twin),
            ..
        }) => Ok(Some(*twin)),
        Ok(reply) => Err(unexpected_reply(&reply.answer)),
        Err(problem) if problem.kind == ProblemKind::DeviceNotFound => Ok(None),
        Err(problem) => Err(problem),
    }
}

pub(super) async fn modules(
    context: &HttpRequestContext,
    device: &DeviceKey,
) -> Result<cluster::requests::devices::ModuleList, HttpProblem> {
    context
        .finish(
            context.app.backend.modules(device, context.remaining()),
            AccessKind::Read,
        )
        .await
}
