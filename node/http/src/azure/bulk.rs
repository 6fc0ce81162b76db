//! Many devices in one request, each on its own: some may be refused while others are done.

use std::collections::{BTreeMap, VecDeque};

use actix_web::HttpResponse;
use actors::device::WriteMode;
use node_base::access::permission::Permission;
use serde::Deserialize;
use serde_json::{json, Value};

use super::super::auth;
use super::super::body::{Body, JSON};
use super::super::context::Context;
use super::super::problem::Problem;
use super::devices::{create, remove, update, DeviceBody};
use super::twins::{change, TwinBody};
use super::{bad, code, no_module, tag, IfMatch};

const DEVICES_MAX: usize = 100;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct One {
    id: String,
    module_id: Option<String>,
    import_mode: Option<String>,
    #[serde(alias = "eTag")]
    etag: Option<String>,
    #[serde(alias = "twinETag")]
    twin_etag: Option<String>,
    #[serde(flatten)]
    device: DeviceBody,
    #[serde(flatten)]
    twin: TwinBody,
}

impl One {
    fn mode(&self) -> String {
        self.import_mode.as_deref().unwrap_or("create").to_ascii_lowercase()
    }

    /// What it takes, beside what the route asks for.
    fn needs(&self) -> &'static [Permission] {
        match self.mode().as_str() {
            "create" if !self.twin.is_empty() => &[Permission::CredentialsManage, Permission::TwinsWrite],
            "create" | "update" | "updateifmatchetag" => &[Permission::CredentialsManage],
            "updatetwin" | "updatetwinifmatchetag" => &[Permission::TwinsWrite],
            _ => &[],
        }
    }
}

pub async fn post(context: Context, body: Body) -> Result<HttpResponse, Problem> {
    let all: Vec<One> = body.json(&[JSON])?;
    if all.len() > DEVICES_MAX {
        return Err(bad(format!("at most {DEVICES_MAX} devices fit into one request")));
    }
    // Before anything is done: a refusal of all of them would hide it.
    for permission in all.iter().flat_map(One::needs) {
        auth::has(&context.principal, *permission)?;
    }
    let errors = apply_all(&context, all).await;
    let mut response = match errors.is_empty() {
        true => HttpResponse::Ok(),
        false => HttpResponse::BadRequest(),
    };
    if !errors.is_empty() {
        // By this some clients know that the body is the answer, and no mere error.
        response.insert_header(("iothub-errorcode", "BulkRegistryOperationFailure"));
    }
    let body = json!({ "isSuccessful": errors.is_empty(), "errors": errors, "warnings": [] });
    let mut response = response.json(body);
    response.extensions_mut().insert(super::OtherDialect);
    Ok(response)
}

/// All entries share one deadline, so devices are handled concurrently. Returns the errors in the order of the entries.
async fn apply_all(context: &Context, all: Vec<One>) -> Vec<Value> {
    let mut devices: VecDeque<Vec<(usize, One)>> = VecDeque::new();
    for (position, one) in all.into_iter().enumerate() {
        match devices.iter_mut().find(|entries| entries[0].1.id == one.id) {
            Some(entries) => entries.push((position, one)),
            None => devices.push_back(vec![(position, one)]),
        }
    }
    let mut errors = BTreeMap::new();
    while !devices.is_empty() {
        // Concurrent creations could exceed the quota together. If the quota is used up, each one is refused.
        let room = device_room(context).await.filter(|room| *room > 0).unwrap_or(u64::MAX);
        let mut creations = 0;
        let fitting = devices.iter().take_while(|entries| {
            creations += u64::from(entries.iter().any(|(_, one)| one.mode() == "create"));
            creations <= room
        });
        let count = fitting.count();
        let batch = devices.drain(..count).map(|entries| apply_in_order(context, entries));
        errors.extend(futures::future::join_all(batch).await.into_iter().flatten());
    }
    errors.into_values().collect()
}

/// How many more devices the tenant may have; `None` without a quota.
async fn device_room(context: &Context) -> Option<u64> {
    let backend = &context.app.backend;
    let quota = backend.tenants().borrow().get(context.tenant)?.quota.devices?;
    let used = backend.uses().await.get(&context.tenant).map_or(0, |used| used.devices);
    Some(quota.saturating_sub(used))
}

/// Returns the errors, each with the position of its entry in the request.
async fn apply_in_order(context: &Context, entries: Vec<(usize, One)>) -> Vec<(usize, Value)> {
    let mut errors = Vec::new();
    for (position, one) in entries {
        let id = one.id.clone();
        if let Err(problem) = done(context, one).await {
            let (_, code) = code(problem.kind);
            let error = json!({ "deviceId": id, "errorCode": code, "errorStatus": problem.detail });
            errors.push((position, error));
        }
    }
    errors
}

async fn done(context: &Context, one: One) -> Result<(), Problem> {
    let device = context.device(&one.id)?;
    // What is meant for a part must not be done to the whole.
    no_module(one.module_id.as_deref())?;
    let matching = |etag: Option<String>| match etag {
        Some(etag) => Ok(tag(&etag)),
        None => Err(bad("this importMode needs an etag")),
    };
    let mode = one.mode();
    match mode.as_str() {
        "create" => {
            create(context, &device, one.device).await?;
            if one.twin.is_empty() {
                return Ok(());
            }
            let written = change(context, &device, one.twin, WriteMode::Merge, &IfMatch::Any).await;
            written.map_err(|mut problem| {
                problem.detail = format!("the device is registered; of its twin: {}", problem.detail);
                problem
            })
        }
        "update" => update(context, &device, one.device, &IfMatch::Any).await.map(drop),
        "updateifmatchetag" => {
            let condition = matching(one.etag)?;
            update(context, &device, one.device, &condition).await.map(drop)
        }
        "delete" => remove(context, &device, &IfMatch::Any).await,
        "deleteifmatchetag" => remove(context, &device, &matching(one.etag)?).await,
        "updatetwin" | "updatetwinifmatchetag" => {
            let condition = match mode.as_str() {
                "updatetwin" => IfMatch::Any,
                _ => matching(one.twin_etag.or(one.etag))?,
            };
            change(context, &device, one.twin, WriteMode::Merge, &condition).await
        }
        other => Err(bad(format!("importMode {other:?} is not known"))),
    }
}
