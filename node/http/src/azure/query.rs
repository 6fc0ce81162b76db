//! Azure's device queries and registry statistics.

use actix_web::http::header::HeaderName;
use actix_web::HttpResponse;
use actors::device::RegistrationStatus;
use actors::expr::{DeviceFilters, Expr, FieldPath, NameRoot};
use actors::id::DeviceId;
use cluster::api::{DeviceCount, FoundDevice};
use futures::{StreamExt as _, TryStreamExt as _};
use serde::Deserialize;
use serde_json::value::{to_raw_value, RawValue};
use serde_json::{json, Map, Value};

use super::super::body::{HttpRequestBody, JSON};
use super::super::context::HttpRequestContext;
use super::super::devices::{search, twin_of};
use super::super::problem::HttpProblem;
use super::super::{cursor, query};
use super::jobs::JobsQuery;
use super::select::{self, GroupColumn, Select};
use super::{invalid_body, twins};

const MAX_ITEM_COUNT: HeaderName = HeaderName::from_static("x-ms-max-item-count");
const CONTINUATION: HeaderName = HeaderName::from_static("x-ms-continuation");
const ITEM_TYPE: HeaderName = HeaderName::from_static("x-ms-item-type");
/// Maximum number of twins per page.
const PAGE_MAX: u32 = 100;
/// A page ends after this many bytes, because per-property metadata can make even small twins large.
const PAGE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum number of concurrent twin reads when the search results do not include the twins.
const CONCURRENT_READS: usize = 16;

#[derive(Debug, Deserialize)]
struct AzureQueryBody {
    query: String,
}

/// Returns one page of twins or selected fields, ordered by device id, or the counts of an aggregate query.
pub async fn post(context: HttpRequestContext, body: HttpRequestBody) -> Result<HttpResponse, HttpProblem> {
    let query: AzureQueryBody = body.object(&[JSON])?;
    if let Some(jobs) = JobsQuery::read(&query.query) {
        return query_jobs(&context, &jobs?).await;
    }
    let select::AzureDeviceQuery {
        select,
        top,
        of_modules,
        filter,
    } = select::read(&query.query).map_err(invalid_body)?;
    let is_empty = of_modules && crate::security::require_level(&context.app).is_err();
    let filter = filter
        .into_iter()
        .chain(of_modules.then(|| Expr::of_kind(actors::id::IdentityKind::Module)))
        .reduce(Expr::and);
    if let Select::Groups { by, columns } = select {
        let tally = if is_empty {
            DeviceCount::default()
        } else {
            query::count(&context, filter, by.clone()).await?
        };
        let groups = groups(&by, &columns, tally)?;
        return Ok(HttpResponse::Ok().insert_header((ITEM_TYPE, "Raw")).json(groups));
    }
    let header = |name: HeaderName| context.headers().get(name).and_then(|value| value.to_str().ok());
    let count = header(MAX_ITEM_COUNT)
        .and_then(|text| text.parse().ok())
        .unwrap_or(PAGE_MAX);
    let filter = filter.as_ref();
    let (left, after) = match header(CONTINUATION).filter(|text| !text.is_empty()) {
        None => (top, None),
        Some(text) => {
            let position = parse_continuation(&context, filter, text);
            position.ok_or_else(|| invalid_body("x-ms-continuation does not belong to this query"))?
        }
    };
    let mut response = HttpResponse::Ok();
    response.insert_header((ITEM_TYPE, if matches!(select, Select::All) { "Twin" } else { "Raw" }));
    if is_empty {
        return Ok(response.json(json!([])));
    }
    context.reserve_page().await?;
    let count = count.clamp(1, PAGE_MAX).min(left.unwrap_or(PAGE_MAX));
    let page = search(&context, filter, after, count, true).await?;
    let reads = futures::stream::iter(page.devices).map(|found| twin(&context, &select, found));
    let mut reads = std::pin::pin!(reads.buffered(CONCURRENT_READS));
    let (mut twins, mut next, mut last) = (Vec::new(), page.next, None);
    let mut bytes = 0;
    while let Some((id, twin)) = reads.try_next().await? {
        if bytes > PAGE_BYTES_MAX {
            next = last;
            break;
        }
        bytes += twin.as_ref().map_or(0, |twin| twin.get().len());
        twins.extend(twin);
        last = Some(id);
    }
    let returned = u32::try_from(twins.len()).unwrap_or(u32::MAX);
    let left = left.map(|left| left.saturating_sub(returned));
    if let Some(next) = next.filter(|_| left != Some(0)) {
        let next = cursor::write(context.tenant, filter, next);
        let next = left.map_or_else(|| next.clone(), |left| format!("{left}.{next}"));
        response.insert_header((CONTINUATION, next));
    }
    Ok(response.json(twins))
}

/// Parses a continuation token into the remaining `TOP` count, if any, and the device after which the page starts.
fn parse_continuation(
    context: &HttpRequestContext,
    filter: Option<&Expr>,
    text: &str,
) -> Option<(Option<u32>, Option<DeviceId>)> {
    let (left, text) = match text.split_once('.') {
        Some((left, text)) => (Some(left.parse().ok()?), text),
        None => (None, text),
    };
    Some((left, Some(cursor::read(context.tenant, filter, text)?)))
}

async fn query_jobs(context: &HttpRequestContext, jobs: &JobsQuery) -> Result<HttpResponse, HttpProblem> {
    let header = |name: HeaderName| context.headers().get(name).and_then(|value| value.to_str().ok());
    let count = header(MAX_ITEM_COUNT)
        .and_then(|text| text.parse().ok())
        .unwrap_or(PAGE_MAX);
    let after = header(CONTINUATION).filter(|text| !text.is_empty());
    context.reserve_page().await?;
    let (items, next) = jobs.execute(context, count.clamp(1, PAGE_MAX), after).await?;
    let mut response = HttpResponse::Ok();
    response.insert_header((ITEM_TYPE, "DeviceJob"));
    if let Some(next) = next {
        response.insert_header((CONTINUATION, next));
    }
    Ok(response.json(items))
}

/// Returns the twin serialized, which needs much less memory than the parsed value, or `None` if the device was deleted
/// in the meantime.
async fn twin(
    context: &HttpRequestContext,
    select: &Select,
    found: FoundDevice,
) -> Result<(DeviceId, Option<Box<RawValue>>), HttpProblem> {
    let FoundDevice { view, twin } = found;
    let twin = match twin {
        None => twin_of(context, &view).await?,
        twin => twin,
    };
    let json = twin.map(|twin| twins::twin_json(&view, &twin)).transpose()?;
    let json = json.map(|json| to_raw_value(&select.project(json)).expect("a JSON value always serializes"));
    Ok((view.id, json))
}

/// Builds the rows of an aggregate query. A value that a group's devices lack is omitted.
fn groups(
    by: &[FieldPath],
    columns: &[(GroupColumn, String)],
    mut tally: DeviceCount,
) -> Result<Vec<Map<String, Value>>, HttpProblem> {
    if by.is_empty() {
        tally.groups.insert(Vec::new(), tally.total);
    }
    if tally.groups.values().sum::<u64>() < tally.total {
        return Err(invalid_body(
            "this query has more than 1,000 groups, or values of more than 256 bytes",
        ));
    }
    let row = |(labels, count): (Vec<String>, u64)| {
        let cell = |(column, name): &(GroupColumn, String)| {
            let value = match column {
                GroupColumn::Count => count.into(),
                GroupColumn::Value(index) => to_azure_value(&by[*index], labels.get(*index)?)?,
            };
            Some((name.clone(), value))
        };
        columns.iter().filter_map(cell).collect()
    };
    Ok(tally.groups.into_iter().map(row).collect())
}

fn to_azure_value(name: &FieldPath, label: &str) -> Option<Value> {
    match (name.root, serde_json::from_str(label).ok()?) {
        (_, Value::Null) => None,
        (NameRoot::Connected, Value::Bool(true)) => Some("Connected".into()),
        (NameRoot::Connected, _) => Some("Disconnected".into()),
        (_, value) => Some(value),
    }
}

pub async fn devices(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let status = FieldPath {
        root: NameRoot::Status,
        steps: Vec::new(),
    };
    let tally = query::count(&context, None, vec![status]).await?;
    let enabled = tally
        .groups
        .get(&vec![json!(RegistrationStatus::Enabled).to_string()])
        .copied();
    let enabled = enabled.unwrap_or_default();
    Ok(HttpResponse::Ok().json(json!({
        "totalDeviceCount": tally.total, "enabledDeviceCount": enabled, "disabledDeviceCount": tally.total - enabled,
    })))
}

pub async fn service(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let terms = DeviceFilters {
        connected: Some(true),
        ..DeviceFilters::default()
    };
    let tally = query::count(&context, terms.expr(), Vec::new()).await?;
    Ok(HttpResponse::Ok().json(json!({ "connectedDeviceCount": tally.total })))
}
