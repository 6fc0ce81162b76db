//! Imports a batch of devices and modules. Each has its own result, and a new one is created in a single commit.

mod credentials;
mod device;
mod dry_run;

use std::collections::{BTreeMap, HashSet};

use actix_web::{web, HttpResponse};
use actors::device::Command;
use actors::id::{DeviceId, DeviceKey};
use actors::level::Level;
use futures::StreamExt as _;
use node_api::device_imports::{
    is_module_id, DeviceImportBody, DeviceImportResult, DeviceImportView, DeviceRecord, ImportOutcome,
    IMPORT_DEVICES_MAX,
};
use node_auth::access::permission::Permission;
use node_base::observe::metrics::names::IMPORTED_DEVICES;
use serde_json::json;
use serde_json::value::RawValue;

use self::device::{DeviceImporter, DeviceOutcome};
use self::dry_run::ImportDryRun;
use super::auth::require_permission;
use super::body::JSON;
use super::context::HttpRequestContext;
use super::devices::remaining_device_quota;
use super::problem::{AccessKind, HttpProblem, ProblemKind};
use super::{large_body, logins, profiles};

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
    let named = records.iter().flatten().filter_map(|record| record.profile.as_deref());
    profiles::prepare_assignment(&context, &Vec::from_iter(named)).await?;
    let has_password = |record: &DeviceRecord| record.password.is_some() || record.password_hash.is_some();
    if records.iter().flatten().any(has_password) {
        crate::passwords::require_level(&context).await?;
    }
    let has_token = records.iter().flatten().any(|it| it.login_token.is_some());
    if has_token || records.iter().flatten().any(|it| it.login.is_some()) {
        logins::prepare(&context, has_token).await?;
    }
    let dry_run = if body.dry_run {
        Some(ImportDryRun::new(&context, body.earlier.clone().unwrap_or_default()).await)
    } else {
        // A record for each new device would evict the audit history. Changes of existing devices have their own.
        let summary = json!({"devices": records.len(), "if_exists": body.if_exists.unwrap_or_default()});
        context.audit_request("device import", &summary);
        None
    };
    let importer = DeviceImporter {
        context: &context,
        options: &body,
        dry_run,
    };
    let results: Vec<_> = import_all(&importer, records).await.map(result).collect();
    if !body.dry_run {
        count_results(&results);
    }
    Ok(HttpResponse::Ok().json(DeviceImportView { results }))
}

fn result(outcome: DeviceOutcome) -> DeviceImportResult {
    let (result, warning) = *outcome.as_ref().unwrap_or(&(ImportOutcome::Failed, None));
    DeviceImportResult {
        result,
        error: outcome
            .err()
            .and_then(|problem| serde_json::from_value(problem.to_json()).ok()),
        warning: warning.map(str::to_owned),
    }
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

/// Returns the outcomes in the order of the records. Modules follow all devices, and those of one device are imported
/// in turn, because their limit is checked before each creation.
async fn import_all(
    importer: &DeviceImporter<'_>,
    records: Vec<Result<DeviceRecord, HttpProblem>>,
) -> impl Iterator<Item = DeviceOutcome> {
    let (mut outcomes, mut devices, mut modules) = (BTreeMap::new(), Vec::new(), BTreeMap::<_, Vec<_>>::new());
    for (position, record) in records.into_iter().enumerate() {
        match record {
            Err(problem) => drop(outcomes.insert(position, Err(problem))),
            Ok(record) if is_module_id(&record.id) => {
                let owner = record.id.split('/').next().unwrap_or_default().to_owned();
                modules.entry(owner).or_default().push((position, record));
            }
            Ok(record) => devices.push((position, record)),
        }
    }
    outcomes.extend(import_devices(importer, devices).await);
    let of_one_device = |records: Vec<(usize, DeviceRecord)>| async move {
        let mut outcomes = Vec::new();
        for (position, record) in records {
            outcomes.push((position, importer.import(&record).await));
        }
        outcomes
    };
    let groups = futures::stream::iter(modules.into_values()).map(of_one_device);
    outcomes.extend(groups.buffer_unordered(CONCURRENT_DEVICES).concat().await);
    outcomes.into_values()
}

/// Creations in flight do not count against the device quota yet. Close to the quota, a node therefore runs one import
/// at a time, in groups that fit.
async fn import_devices(
    importer: &DeviceImporter<'_>,
    records: Vec<(usize, DeviceRecord)>,
) -> Vec<(usize, DeviceOutcome)> {
    let context = importer.context;
    let remaining = remaining_device_quota(context).await;
    let guard = if importer.dry_run.is_none() && remaining.is_some_and(|remaining| remaining < QUOTA_MARGIN) {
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
            .map(|(position, record)| async move { (position, importer.import(&record).await) })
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

async fn is_registered(context: &HttpRequestContext, device: &DeviceKey) -> Result<bool, HttpProblem> {
    match context.call(device, Command::ReadDevice, AccessKind::Read).await {
        Ok(_) => Ok(true),
        Err(problem) if problem.kind == ProblemKind::DeviceNotFound => Ok(false),
        Err(problem) => Err(problem),
    }
}

pub(super) fn device_id(field: &str, text: &str) -> Result<DeviceId, HttpProblem> {
    DeviceId::parse(text).map_err(|error| HttpProblem::new(ProblemKind::BadDeviceId, format!("{field}: {error}")))
}

fn invalid(detail: impl Into<String>) -> HttpProblem {
    HttpProblem::new(ProblemKind::InvalidBody, detail)
}
