//! Bulk registry operations. Each device is handled independently, so some may fail while others succeed.

use std::collections::{BTreeMap, VecDeque};

use actix_web::HttpResponse;
use actors::device::WriteMode;
use node_auth::access::permission::Permission;
use serde::Deserialize;
use serde_json::{json, Value};

use super::super::auth;
use super::super::body::{HttpRequestBody, JSON};
use super::super::context::HttpRequestContext;
use super::super::devices::remaining_device_quota;
use super::super::problem::HttpProblem;
use super::devices::{create, remove, update, AzureDeviceBody};
use super::twins::{change, AzureTwinBody};
use super::{code, invalid_body, tag, AzureIfMatch};

const DEVICES_MAX: usize = 100;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct BulkEntry {
    id: String,
    module_id: Option<String>,
    import_mode: Option<String>,
    #[serde(alias = "eTag")]
    etag: Option<String>,
    #[serde(alias = "twinETag")]
    twin_etag: Option<String>,
    #[serde(flatten)]
    device: AzureDeviceBody,
    #[serde(flatten)]
    twin: AzureTwinBody,
}

impl BulkEntry {
    fn mode(&self) -> String {
        self.import_mode.as_deref().unwrap_or("create").to_ascii_lowercase()
    }

    /// Returns the permissions required in addition to the route's.
    fn required_permissions(&self) -> &'static [Permission] {
        match self.mode().as_str() {
            "create" if !self.twin.is_empty() => &[Permission::CredentialsManage, Permission::TwinsWrite],
            "create" | "update" | "updateifmatchetag" => &[Permission::CredentialsManage],
            "updatetwin" | "updatetwinifmatchetag" => &[Permission::TwinsWrite],
            _ => &[],
        }
    }
}

pub async fn post(context: HttpRequestContext, body: HttpRequestBody) -> Result<HttpResponse, HttpProblem> {
    let all: Vec<BulkEntry> = body.json(&[JSON])?;
    if all.len() > DEVICES_MAX {
        return Err(invalid_body(format!(
            "a request may contain at most {DEVICES_MAX} devices"
        )));
    }
    // Check permissions before any change: a 403 for the entire request would hide partial changes.
    for permission in all.iter().flat_map(BulkEntry::required_permissions) {
        auth::require_permission(&context.principal, *permission)?;
    }
    let errors = apply_all(&context, all).await;
    let mut response = if errors.is_empty() {
        HttpResponse::Ok()
    } else {
        HttpResponse::BadRequest()
    };
    if !errors.is_empty() {
        // Some clients need this header to parse the body as a bulk result instead of an error.
        response.insert_header(("iothub-errorcode", "BulkRegistryOperationFailure"));
    }
    let body = json!({ "isSuccessful": errors.is_empty(), "errors": errors, "warnings": [] });
    let mut response = response.json(body);
    response.extensions_mut().insert(super::OtherDialect);
    Ok(response)
}

/// All entries share one deadline, so devices are handled concurrently. Returns the errors in the order of the entries.
async fn apply_all(context: &HttpRequestContext, all: Vec<BulkEntry>) -> Vec<Value> {
    let mut devices: VecDeque<Vec<(usize, BulkEntry)>> = VecDeque::new();
    for (position, entry) in all.into_iter().enumerate() {
        match devices.iter_mut().find(|entries| entries[0].1.id == entry.id) {
            Some(entries) => entries.push((position, entry)),
            None => devices.push_back(vec![(position, entry)]),
        }
    }
    let mut errors = BTreeMap::new();
    while !devices.is_empty() {
        // Concurrent creations could exceed the quota together. If the quota is exhausted, each one is rejected.
        let remaining = remaining_device_quota(context)
            .await
            .filter(|remaining| *remaining > 0)
            .unwrap_or(u64::MAX);
        let mut creations = 0;
        let fitting = devices.iter().take_while(|entries| {
            creations += u64::from(entries.iter().any(|(_, entry)| entry.mode() == "create"));
            creations <= remaining
        });
        let count = fitting.count();
        let batch = devices.drain(..count).map(|entries| apply_in_order(context, entries));
        errors.extend(futures::future::join_all(batch).await.into_iter().flatten());
    }
    errors.into_values().collect()
}

/// Returns the errors, each with the position of its entry in the request.
async fn apply_in_order(context: &HttpRequestContext, entries: Vec<(usize, BulkEntry)>) -> Vec<(usize, Value)> {
    let mut errors = Vec::new();
    for (position, entry) in entries {
        let id = entry.id.clone();
        if let Err(problem) = apply_entry(context, entry).await {
            let (_, code) = code(problem.kind);
            let error = json!({ "deviceId": id, "errorCode": code, "errorStatus": problem.detail });
            errors.push((position, error));
        }
    }
    errors
}

async fn apply_entry(context: &HttpRequestContext, entry: BulkEntry) -> Result<(), HttpProblem> {
    let module = entry.module_id.as_ref().filter(|id| !id.is_empty());
    let device =
        context.device(&module.map_or_else(|| entry.id.clone(), |module| format!("{}/modules/{module}", entry.id)))?;
    let matching = |etag: Option<String>| match etag {
        Some(etag) => Ok(tag(&etag)),
        None => Err(invalid_body("this importMode needs an etag")),
    };
    let mode = entry.mode();
    match mode.as_str() {
        "create" => {
            create(context, &device, entry.device).await?;
            if entry.twin.is_empty() {
                return Ok(());
            }
            let written = change(context, &device, entry.twin, WriteMode::Merge, &AzureIfMatch::Any).await;
            written.map_err(|mut problem| {
                problem.detail = format!(
                    "the device was registered, but writing its twin failed: {}",
                    problem.detail
                );
                problem
            })
        }
        "update" => update(context, &device, entry.device, &AzureIfMatch::Any)
            .await
            .map(drop),
        "updateifmatchetag" => {
            let condition = matching(entry.etag)?;
            update(context, &device, entry.device, &condition).await.map(drop)
        }
        "delete" => remove(context, &device, &AzureIfMatch::Any).await,
        "deleteifmatchetag" => remove(context, &device, &matching(entry.etag)?).await,
        "updatetwin" | "updatetwinifmatchetag" => {
            let condition = match mode.as_str() {
                "updatetwin" => AzureIfMatch::Any,
                _ => matching(entry.twin_etag.or(entry.etag))?,
            };
            change(context, &device, entry.twin, WriteMode::Merge, &condition).await
        }
        other => Err(invalid_body(format!("unknown importMode {other:?}"))),
    }
}
