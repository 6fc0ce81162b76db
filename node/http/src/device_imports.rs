//! Imports a batch of devices. Each device has its own result, and a new one is created in a single commit.

use std::collections::HashSet;

use actix_web::{web, HttpResponse};
use actors::device::{
    Command, CommandResponse, DeviceCredentials, NewDevice, Precondition, SecretKey, SectionWrite, TwinSection,
    WriteMode, WriteOrigin,
};
use actors::id::{DeviceId, DeviceKey};
use actors::level::Level;
use futures::StreamExt as _;
use node_api::device_imports::{
    DeviceImportBody, DeviceImportResult, DeviceImportView, DeviceRecord, IfExists, ImportOutcome, IMPORT_DEVICES_MAX,
};
use node_auth::access::permission::Permission;
use node_base::observe::metrics::names::IMPORTED_DEVICES;
use serde_json::value::RawValue;
use serde_json::{json, Value};

use super::auth::require_permission;
use super::body::JSON;
use super::context::{unexpected_reply, HttpRequestContext};
use super::credentials::{key, read_unaudited, thumbprint};
use super::devices::remaining_device_quota;
use super::problem::{AccessKind, HttpProblem, ProblemKind};
use super::{large_body, twin};

/// Per request.
const CONCURRENT_DEVICES: usize = 256;
/// Exceeds the devices in the concurrent requests of `holdfast device import`.
pub(super) const QUOTA_MARGIN: u64 = 8 * IMPORT_DEVICES_MAX as u64;

#[utoipa::path(post, path = "/api/v1/device-imports", tag = "devices", operation_id = "importDevices",
    request_body(content = DeviceImportBody, description = "At most 2 MiB. Credentials also require the permission `credentials:manage`; tags and desired properties require `twins:write`"),
    responses((status = 200, description = "The result of each device; some may have failed", body = DeviceImportView)))]
pub async fn post(context: HttpRequestContext, payload: web::Payload) -> Result<HttpResponse, HttpProblem> {
    let body: DeviceImportBody = large_body::device_import(&context, payload).await?.object(&[JSON])?;
    if body.devices.len() > IMPORT_DEVICES_MAX {
        let detail = format!("an import has at most {IMPORT_DEVICES_MAX} devices per request; nothing was done");
        return Err(invalid(detail));
    }
    if context.app.backend.level() < Level::DEVICE_IMPORT {
        let detail = "imports need a finished upgrade: upgrade all nodes, then run `holdfast cluster upgrade --finish`";
        return Err(HttpProblem::new(ProblemKind::ClusterConflict, detail));
    }
    let mut ids = HashSet::new();
    let records: Vec<_> = body.devices.iter().map(|json| parse(json, &mut ids)).collect();
    // Before any change, because a 403 for the entire request would hide partial changes.
    for record in records.iter().flatten() {
        if record.has_credentials() || body.generate_keys {
            require_permission(&context.principal, Permission::CredentialsManage)?;
        }
        if record.tags.is_some() || record.desired.is_some() {
            require_permission(&context.principal, Permission::TwinsWrite)?;
        }
    }
    // A record for each new device would evict the tenant's audit history. Changes of existing devices have their own.
    let summary = json!({"devices": records.len(), "if_exists": body.if_exists});
    context.audit_request("device import", &summary);
    let outcomes = import_all(&context, records, &body).await;
    let result = |outcome: Result<ImportOutcome, HttpProblem>| DeviceImportResult {
        result: *outcome.as_ref().unwrap_or(&ImportOutcome::Failed),
        error: outcome
            .err()
            .and_then(|problem| serde_json::from_value(problem.to_json()).ok()),
    };
    let results: Vec<_> = outcomes.into_iter().map(result).collect();
    count_results(&results);
    Ok(HttpResponse::Ok().json(DeviceImportView { results }))
}

fn count_results(results: &[DeviceImportResult]) {
    for (outcome, label) in [
        (ImportOutcome::Created, "created"),
        (ImportOutcome::Updated, "updated"),
        (ImportOutcome::Skipped, "skipped"),
        (ImportOutcome::Failed, "failed"),
    ] {
        let count = results.iter().filter(|it| it.result == outcome).count();
        metrics::counter!(IMPORTED_DEVICES, "result" => label).increment(count as u64);
    }
}

/// Creations in flight do not count against the device quota yet. Close to the quota, a node therefore runs one import
/// at a time, in groups that fit.
async fn import_all(
    context: &HttpRequestContext,
    records: Vec<Result<DeviceRecord, HttpProblem>>,
    options: &DeviceImportBody,
) -> Vec<Result<ImportOutcome, HttpProblem>> {
    let remaining = remaining_device_quota(context).await;
    let guard = if remaining.is_some_and(|remaining| remaining < QUOTA_MARGIN) {
        Some(context.app.import_near_quota.lock().await)
    } else {
        None
    };
    let (mut records, mut outcomes) = (records.into_iter(), Vec::new());
    while records.len() > 0 {
        let remaining = if guard.is_some() && !context.remaining().is_zero() {
            remaining_device_quota(context).await
        } else {
            None
        };
        // If the quota is exhausted, the cluster rejects each creation.
        let count = remaining
            .filter(|count| *count > 0)
            .map_or(usize::MAX, |count| count as usize);
        let group = futures::stream::iter(records.by_ref().take(count))
            .map(|record| async move { import(context, &record?, options).await })
            .buffered(CONCURRENT_DEVICES);
        outcomes.extend(group.collect::<Vec<_>>().await);
    }
    outcomes
}

fn parse(json: &RawValue, ids: &mut HashSet<String>) -> Result<DeviceRecord, HttpProblem> {
    // Serde would also accept an array.
    if !json.get().starts_with('{') {
        return Err(invalid("a device must be a JSON object"));
    }
    let record: DeviceRecord = serde_json::from_str(json.get()).map_err(|error| invalid(error.to_string()))?;
    if ids.insert(record.id.clone()) {
        Ok(record)
    } else {
        Err(invalid("an earlier device of this request has the same id"))
    }
}

async fn import(
    context: &HttpRequestContext,
    record: &DeviceRecord,
    options: &DeviceImportBody,
) -> Result<ImportOutcome, HttpProblem> {
    let device = DeviceKey::new(context.tenant, device_id("id", &record.id)?);
    let gateway = record.gateway.as_deref().map(|id| device_id("gateway", id));
    let sections = [
        (TwinSection::Tags, &record.tags),
        (TwinSection::Desired, &record.desired),
    ];
    let writes = sections
        .into_iter()
        .filter_map(|(section, json)| Some(twin::write(section, WriteMode::Merge, json.as_deref()?)));
    let new = NewDevice {
        status: record.status.unwrap_or_default(),
        gateway: gateway.transpose()?,
        credentials: credentials(record, None, options.generate_keys)?,
        writes: writes.collect(),
    };
    if context.remaining().is_zero() {
        let detail = "the request's deadline passed before this device was imported; send it again";
        return Err(HttpProblem::new(ProblemKind::Overloaded, detail));
    }
    let command = Command::CreateDevice(Box::new(new.clone()));
    match context.call(&device, command, AccessKind::Write).await {
        Ok(_) => Ok(ImportOutcome::Created),
        Err(problem) if problem.kind != ProblemKind::PreconditionFailed => Err(problem),
        Err(_) => match options.if_exists {
            IfExists::Skip => Ok(ImportOutcome::Skipped),
            IfExists::Fail => Err(HttpProblem::new(
                ProblemKind::PreconditionFailed,
                "the device is already registered",
            )),
            IfExists::Update => update(context, &device, record, new, options.generate_keys).await,
        },
    }
}

/// Writes only what differs, so that a repeated import neither replaces keys nor notifies devices.
async fn update(
    context: &HttpRequestContext,
    device: &DeviceKey,
    record: &DeviceRecord,
    NewDevice {
        gateway, mut writes, ..
    }: NewDevice,
    generate_keys: bool,
) -> Result<ImportOutcome, HttpProblem> {
    let current = if record.has_credentials() || generate_keys {
        read_unaudited(context, device).await?
    } else {
        None
    };
    let credentials =
        credentials(record, current.as_ref(), generate_keys)?.filter(|new| Some(&**new) != current.as_ref());
    if let Some(credentials) = &credentials {
        let checked = credentials.check();
        checked.map_err(|refusal| HttpProblem::of_refusal(refusal, AccessKind::Write))?;
    }
    if !writes.is_empty() {
        let twin = context.client().twin(device).await?;
        writes.retain(|write| !is_applied(write, &twin.sections[write.section as usize].json));
    }
    if !writes.is_empty() {
        let command = Command::UpdateTwin {
            origin: WriteOrigin::Operator,
            writes,
            condition: None,
        };
        context.call(device, command, AccessKind::Write).await?;
    }
    let command = Command::PatchDevice {
        status: record.status,
        condition: Precondition::None,
        gateway: gateway.map(Some),
        credentials,
    };
    match context.call(device, command, AccessKind::Write).await?.answer {
        CommandResponse::Device(_) => Ok(ImportOutcome::Updated),
        other => Err(unexpected_reply(&other)),
    }
}

/// Whether the merge patch would leave the section unchanged.
fn is_applied(write: &SectionWrite, section: &str) -> bool {
    fn contains(current: &Value, patch: &Value) -> bool {
        match patch.as_object() {
            Some(fields) => current.is_object() && fields.iter().all(|(name, value)| contains(&current[name], value)),
            None => current == patch,
        }
    }
    // Numbers beyond 64 bits could differ in digits that parsing drops.
    let exact = |json: &str| {
        node_api::json_numbers::check(json)
            .ok()
            .and(serde_json::from_str(json).ok())
    };
    let documents: Option<(Value, Value)> = exact(section).zip(exact(&write.json));
    documents.is_some_and(|(current, patch)| patch.is_object() && contains(&current, &patch))
}

/// The credentials that the record asks for. An omitted key or thumbprint is taken from `current`.
fn credentials(
    record: &DeviceRecord,
    current: Option<&DeviceCredentials>,
    generate_keys: bool,
) -> Result<Option<Box<DeviceCredentials>>, HttpProblem> {
    let given = |text: &Option<String>| text.clone().filter(|text| !text.is_empty());
    let keys = (given(&record.primary_key), given(&record.secondary_key));
    let thumbprints = (given(&record.primary_thumbprint), given(&record.secondary_thumbprint));
    let (has_keys, has_thumbprints) = (keys != (None, None), thumbprints != (None, None));
    let credentials = match (given(&record.credentials).as_deref(), has_keys, has_thumbprints) {
        (None, false, false) if !generate_keys || current.is_some() => return Ok(None),
        (Some("authority"), false, false) => DeviceCredentials::Authority,
        (None | Some("keys"), _, false) => {
            let (primary, secondary) = match current {
                Some(DeviceCredentials::Keys { primary, secondary }) => (Some(primary), Some(secondary)),
                _ => (None, None),
            };
            let choose = |text: Option<String>, kept: Option<&SecretKey>, field| match kept.filter(|_| text.is_none()) {
                Some(kept) => Ok(kept.clone()),
                None => key(text, field),
            };
            DeviceCredentials::Keys {
                primary: choose(keys.0, primary, "primary_key")?,
                secondary: choose(keys.1, secondary, "secondary_key")?,
            }
        }
        (None | Some("thumbprints"), false, _) => {
            let (primary, secondary) = match current {
                Some(DeviceCredentials::Thumbprints { primary, secondary }) => (primary.clone(), secondary.clone()),
                _ => (None, None),
            };
            DeviceCredentials::Thumbprints {
                primary: thumbprint(thumbprints.0, "primary_thumbprint")?.or(primary),
                secondary: thumbprint(thumbprints.1, "secondary_thumbprint")?.or(secondary),
            }
        }
        (None | Some("keys" | "thumbprints" | "authority"), ..) => {
            return Err(invalid(
                "a device has one kind of credentials: keys, thumbprints or authority",
            ))
        }
        (Some(_), ..) => return Err(invalid("credentials must be keys, thumbprints, authority or empty")),
    };
    Ok(Some(Box::new(credentials)))
}

pub(super) fn device_id(field: &str, text: &str) -> Result<DeviceId, HttpProblem> {
    DeviceId::parse(text).map_err(|error| HttpProblem::new(ProblemKind::BadDeviceId, format!("{field}: {error}")))
}

fn invalid(detail: impl Into<String>) -> HttpProblem {
    HttpProblem::new(ProblemKind::InvalidBody, detail)
}
