//! The two requests whose documented limits exceed `limits.http_body_bytes_max`: a job's device list and a table.
//!
//! They are read after authentication, count against the node's memory for large requests, and are measured before
//! they are parsed into values.

use std::sync::LazyLock;

use actix_web::web;
use actors::rules::Table;
use cluster::catalog::jobs::{LISTED_BYTES_MAX, LISTED_MAX};
use serde::de::IgnoredAny;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::body::{self, Body, BodyLimit};
use super::context::Context;
use super::problem::{Kind, Problem};

static JOB_LIMITS: LazyLock<String> = LazyLock::new(|| {
    let mebibytes = LISTED_BYTES_MAX >> 20;
    format!("a job names at most {LISTED_MAX} devices, with {mebibytes} MiB of ids")
});
static TABLE_LIMITS: LazyLock<String> = LazyLock::new(|| {
    let (rows, mebibytes) = (Table::ROWS_MAX, Table::BYTES_MAX >> 20);
    format!("a table has at most {rows} rows and {mebibytes} MiB")
});

/// Only `devices` may exceed the usual limit.
pub async fn job(context: &Context, payload: web::Payload) -> Result<Body, Problem> {
    #[derive(Deserialize)]
    struct DeviceList<'a> {
        #[serde(borrow)]
        devices: &'a RawValue,
    }
    let body = read(context, payload, LISTED_BYTES_MAX, JOB_LIMITS.as_str()).await?;
    let plain = body.plain();
    let list = serde_json::from_slice::<DeviceList<'_>>(&plain).map_or("", |list| list.devices.get());
    let count = count_items(list.as_bytes());
    if count > LISTED_MAX {
        let detail = format!("devices has {count} ids; a job names at most {LISTED_MAX}; select more with `where`");
        return Err(Problem::new(Kind::InvalidBody, detail));
    }
    let usual = BodyLimit::configured(&context.app);
    if plain.len() - list.len() > usual.bytes {
        return Err(usual.exceeded());
    }
    Ok(body)
}

pub async fn table(context: &Context, payload: web::Payload) -> Result<Body, Problem> {
    let body = read(context, payload, Table::BYTES_MAX, TABLE_LIMITS.as_str()).await?;
    Table::check_rows(count_items(&body.plain())).map_err(|reason| Problem::new(Kind::InvalidBody, reason))?;
    Ok(body)
}

async fn read(
    context: &Context,
    payload: web::Payload,
    content_bytes: usize,
    origin: &'static str,
) -> Result<Body, Problem> {
    // Leaves room for quotes and indentation.
    let bytes = 2 * content_bytes;
    let limit = BodyLimit { bytes, origin };
    let usual = BodyLimit::configured(&context.app).bytes as u64;
    if body::announced_length(&context.request).is_none_or(|length| length > usual) {
        context.page_room().await?;
    }
    body::read(&context.request, payload.into_inner(), limit).await
}

/// Allocates nothing. 0: it is not a JSON array.
fn count_items(json: &[u8]) -> usize {
    serde_json::from_slice::<Vec<IgnoredAny>>(json).map_or(0, |items| items.len())
}
