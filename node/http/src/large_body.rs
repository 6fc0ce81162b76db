//! Reads the request bodies whose documented limits exceed `limits.http_body_bytes_max`: a job's device list, a table
//! and a device import.
//!
//! They are read after authentication, count against the node's memory budget for large requests, and are measured
//! before they are parsed.

use std::sync::LazyLock;

use actix_web::web;
use actors::rules::LookupTable;
use cluster::catalog::jobs::{LISTED_BYTES_MAX, LISTED_MAX};
use node_api::device_imports::IMPORT_BYTES_MAX;
use serde::de::IgnoredAny;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::body::{self, BodyLimit, HttpRequestBody};
use super::context::HttpRequestContext;
use super::problem::{HttpProblem, ProblemKind};

/// A factor that allows for quotes and indentation.
const JSON_OVERHEAD: usize = 2;

static JOB_LIMITS: LazyLock<String> = LazyLock::new(|| {
    let mebibytes = LISTED_BYTES_MAX >> 20;
    format!("a job names at most {LISTED_MAX} devices, with {mebibytes} MiB of ids")
});
static TABLE_LIMITS: LazyLock<String> = LazyLock::new(|| {
    let (rows, mebibytes) = (LookupTable::ROWS_MAX, LookupTable::BYTES_MAX >> 20);
    format!("a table has at most {rows} rows and {mebibytes} MiB")
});

/// Reads a job's body. Only `devices` may exceed the normal limit.
pub async fn job(context: &HttpRequestContext, payload: web::Payload) -> Result<HttpRequestBody, HttpProblem> {
    #[derive(Deserialize)]
    struct RawJobDevices<'a> {
        #[serde(borrow)]
        devices: &'a RawValue,
    }
    let body = read(context, payload, LISTED_BYTES_MAX * JSON_OVERHEAD, JOB_LIMITS.as_str()).await?;
    let plain = body.without_bom();
    let list = serde_json::from_slice::<RawJobDevices<'_>>(&plain).map_or("", |list| list.devices.get());
    let count = count_items(list.as_bytes());
    if count > LISTED_MAX {
        let detail = format!("devices has {count} ids; a job names at most {LISTED_MAX}; select more with `where`");
        return Err(HttpProblem::new(ProblemKind::InvalidBody, detail));
    }
    let normal = BodyLimit::configured(&context.app);
    if plain.len() - list.len() > normal.bytes {
        return Err(normal.exceeded());
    }
    Ok(body)
}

pub async fn table(context: &HttpRequestContext, payload: web::Payload) -> Result<HttpRequestBody, HttpProblem> {
    let body = read(
        context,
        payload,
        LookupTable::BYTES_MAX * JSON_OVERHEAD,
        TABLE_LIMITS.as_str(),
    )
    .await?;
    LookupTable::check_rows(count_items(&body.without_bom()))
        .map_err(|reason| HttpProblem::new(ProblemKind::InvalidBody, reason))?;
    Ok(body)
}

pub async fn device_import(
    context: &HttpRequestContext,
    payload: web::Payload,
) -> Result<HttpRequestBody, HttpProblem> {
    read(context, payload, IMPORT_BYTES_MAX, "the limit of a device import").await
}

async fn read(
    context: &HttpRequestContext,
    payload: web::Payload,
    bytes: usize,
    origin: &'static str,
) -> Result<HttpRequestBody, HttpProblem> {
    let limit = BodyLimit { bytes, origin };
    let normal = BodyLimit::configured(&context.app).bytes as u64;
    if body::content_length(&context.request).is_none_or(|length| length > normal) {
        context.reserve_page().await?;
    }
    body::read(&context.request, payload.into_inner(), limit).await
}

/// Counts the items of a JSON array without allocating. Returns 0 for anything else.
fn count_items(json: &[u8]) -> usize {
    serde_json::from_slice::<Vec<IgnoredAny>>(json).map_or(0, |items| items.len())
}
