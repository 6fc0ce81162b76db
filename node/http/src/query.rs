//! Device queries: list devices by condition with selected fields, and count them.

use std::time::Duration;

use actix_web::HttpResponse;
use actors::device::{DeviceView, TwinView};
use actors::expr::{DeviceFacts, Expr, ExprDialect, ExprParseError, FieldPath};
use actors::id::DeviceKey;
use actors::level::Level;
use actors::wire::receipt::{InvalidReceipt, Receipt};
use cluster::api::{CountQuery, DeviceCount, ReceiptState, GROUP_BY_MAX};
use node_api::query::{
    DeviceCountGroup, DeviceCountView, DeviceListItems, DeviceListParams, DeviceListView, QueryBody, SelectedFields,
};
use serde_json::value::RawValue;

use super::body::{HttpRequestBody, JSON};
use super::context::{params, HttpRequestContext};
use super::problem::{AccessKind, HttpProblem, ProblemKind};
use super::respond::{bad_param, LIMIT_MAX};
use super::selection::FieldSelection;
use super::{cursor, device_order, devices, filter};

/// Interval for polling a write that has not been applied yet.
const RECEIPT_POLL_INTERVAL: Duration = Duration::from_millis(50);

#[utoipa::path(get, path = "/api/v1/devices", tag = "devices", operation_id = "listDevices", params(DeviceListParams),
    responses((status = 200, description = "One page of devices, ordered by id", body = DeviceListView)))]
pub async fn list(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let params: DeviceListParams = params(&context.request)?;
    page(&context, &params).await
}

#[utoipa::path(post, path = "/api/v1/query", tag = "devices", operation_id = "queryDevices", request_body = QueryBody,
    responses((status = 200, description = "A count, or a `DeviceList`", body = DeviceCountView)))]
pub async fn post(context: HttpRequestContext, body: HttpRequestBody) -> Result<HttpResponse, HttpProblem> {
    let body: QueryBody = body.object(&[JSON])?;
    if !body.count.unwrap_or(!body.by.is_empty()) {
        if !body.by.is_empty() {
            let detail = "`by` applies only to counts: omit `count` or `by`";
            return Err(HttpProblem::new(ProblemKind::InvalidBody, detail));
        }
        let params = DeviceListParams {
            condition: body.condition,
            filter: body.filter,
            select: body.select,
            after: body.after,
            limit: body.limit.map(|limit| limit.to_string()),
            cursor: body.cursor,
            ..DeviceListParams::default()
        };
        return page(&context, &params).await;
    }
    let list_only = [
        ("select", body.select.is_some()),
        ("limit", body.limit.is_some()),
        ("cursor", body.cursor.is_some()),
    ];
    if let Some((name, _)) = list_only.iter().find(|(_, is_given)| *is_given) {
        let detail = format!("`{name}` is for lists, but this query is a count: omit one of them");
        return Err(HttpProblem::new(ProblemKind::InvalidBody, detail));
    }
    let filter = condition(body.filter.as_deref(), body.condition.as_deref())?;
    let by = body
        .by
        .iter()
        .map(|name| parse_group_field(name))
        .collect::<Result<Vec<_>, _>>()?;
    wait_for_receipt(&context, body.after.as_deref()).await?;
    let tally = count(&context, filter, by.clone()).await?;
    Ok(HttpResponse::Ok().json(count_view(&by, tally)))
}

async fn page(context: &HttpRequestContext, params: &DeviceListParams) -> Result<HttpResponse, HttpProblem> {
    let filter = condition(params.filter.as_deref(), params.condition.as_deref())?;
    let filter = filter.as_ref();
    let selection = params.select.as_deref().map(FieldSelection::parse).transpose();
    let selection = selection.map_err(|error| bad_name("select", &error))?;
    let selection = selection.map(|selection| selection.with_last_seen(params.last_seen));
    let after = devices::after(context, filter, params.cursor.as_deref())?;
    let limit = devices::limit_of(params.limit.as_deref())?;
    wait_for_receipt(context, params.after.as_deref()).await?;
    context.reserve_page().await?;
    if let Some(sort) = &params.sort {
        let selection = selection
            .filter(|_| after.is_none())
            .ok_or_else(|| bad_param("sort", sort, "used with `select` and without `cursor`"))?;
        return Ok(HttpResponse::Ok().json(device_order::list(context, sort, filter, &selection, limit).await?));
    }
    let needs_twin = selection.as_ref().is_some_and(FieldSelection::needs_twin);
    let page = devices::search(context, filter, after, limit, needs_twin).await?;
    let (next, as_of) = (page.next, page.as_of);
    let items = match selection {
        None => {
            let device = |view: &DeviceView| {
                let key = DeviceKey::new(context.tenant, view.id.clone());
                devices::device_resource(view, context.app.backend.shard_of(&key))
            };
            DeviceListItems::Devices(page.devices.iter().map(|found| device(&found.view)).collect())
        }
        Some(selection) => {
            let mut items = Vec::with_capacity(page.devices.len());
            let usage = if selection.needs_usage() {
                crate::usage::of_devices(context, &page.devices).await?
            } else {
                Default::default()
            };
            for found in page.devices {
                let twin: Option<TwinView> = match found.twin {
                    None if needs_twin => devices::twin_of(context, &found.view).await?,
                    twin => twin,
                };
                items.push(selection.project(
                    &found.view,
                    twin.as_ref(),
                    usage.get(&found.view.id).copied().unwrap_or_default(),
                ));
            }
            DeviceListItems::Selected(items)
        }
    };
    Ok(HttpResponse::Ok().json(DeviceListView {
        items,
        next: next.map(|after| cursor::write(context.tenant, filter, after)),
        as_of,
    }))
}

/// Combines both parameters with AND.
pub(super) fn condition(filter: Option<&str>, condition: Option<&str>) -> Result<Option<Expr>, HttpProblem> {
    let terms = filter::parse(filter.unwrap_or_default()).map_err(bad_filter)?;
    let condition = condition.filter(|text| !text.trim().is_empty());
    let condition = condition.map(|text| Expr::parse(text, ExprDialect::Device));
    Ok(match (terms.expr(), condition.transpose().map_err(bad_filter)?) {
        (Some(terms), Some(condition)) => Some(terms.and(condition)),
        (terms, condition) => terms.or(condition),
    })
}

pub(super) fn bad_filter(error: ExprParseError) -> HttpProblem {
    HttpProblem::new(ProblemKind::BadFilter, error.to_string()).with("position", error.position as u64)
}

pub(super) fn bad_name(parameter: &str, error: &ExprParseError) -> HttpProblem {
    HttpProblem::new(ProblemKind::BadParameter, format!("{parameter}: {error}"))
        .with("parameter", parameter)
        .with("position", error.position as u64)
}

fn parse_group_field(text: &str) -> Result<FieldPath, HttpProblem> {
    let mut names = FieldPath::parse_list(text, ExprDialect::Device).map_err(|error| bad_name("by", &error))?;
    match names.pop() {
        Some(name) if names.is_empty() && !name.is_document() => Ok(name),
        _ => {
            let detail = format!(
                "by: {text:?} is not a single value: use one field per entry, such as [\"tags.site\", \"status\"]"
            );
            Err(HttpProblem::new(ProblemKind::BadParameter, detail).with("parameter", "by"))
        }
    }
}

/// Waits until reads reflect the write that the receipt identifies.
async fn wait_for_receipt(context: &HttpRequestContext, receipt: Option<&str>) -> Result<(), HttpProblem> {
    let Some(text) = receipt else { return Ok(()) };
    let bad = |expected: &str| bad_param("after", text, expected);
    let receipt: Receipt = text.parse().map_err(|error: InvalidReceipt| bad(&error.to_string()))?;
    loop {
        let state = if usize::from(receipt.shard.0) < context.app.shard_count().await {
            let state = context
                .app
                .backend
                .receipt(context.tenant, receipt, context.remaining());
            context.finish(state, AccessKind::Read).await?
        } else {
            ReceiptState::Absent
        };
        match state {
            ReceiptState::Committed | ReceiptState::Recovered => return Ok(()),
            ReceiptState::Unreplicated => {
                let detail = format!(
                    "the write {text} was not replicated before a failover, and is not recovered yet; omit `after`"
                );
                return Err(HttpProblem::new(ProblemKind::Unavailable, detail));
            }
            ReceiptState::Absent => {
                return Err(bad("the receipt of a write in this cluster; no write has this receipt"))
            }
            ReceiptState::Unknown if context.remaining() <= RECEIPT_POLL_INTERVAL => {
                let detail = format!("the write {text} is not applied yet; retry, or omit `after`");
                return Err(HttpProblem::new(ProblemKind::Unavailable, detail));
            }
            ReceiptState::Unknown => tokio::time::sleep(RECEIPT_POLL_INTERVAL).await,
        }
    }
}

/// Counts matching devices in their shards or, during an upgrade from 0.1, by listing them.
///
/// # Errors
/// Fails like a list, and with 409 for queries that 0.1 nodes do not support.
pub(super) async fn count(
    context: &HttpRequestContext,
    filter: Option<Expr>,
    by: Vec<FieldPath>,
) -> Result<DeviceCount, HttpProblem> {
    if by.len() > GROUP_BY_MAX {
        let detail = format!("by: devices can be grouped by at most {GROUP_BY_MAX} fields");
        return Err(HttpProblem::new(ProblemKind::BadParameter, detail).with("parameter", "by"));
    }
    super::devices::check_level(context, filter.as_ref().map(Expr::level))?;
    devices::check_level(
        context,
        by.iter().any(FieldPath::is_search_only).then_some(Level::SECURITY),
    )?;
    let filter = filter.map(|filter| devices::restrict(context, filter));
    if context.app.backend.level() >= Level::EXPRESSIONS {
        let query = CountQuery::new(context.tenant, filter, by);
        let tally = context.app.backend.count_devices(query, context.remaining());
        return context.finish(tally, AccessKind::Read).await;
    }
    let (mut tally, mut after) = (DeviceCount::default(), None);
    loop {
        let page = devices::find_page(context, filter.as_ref(), after, LIMIT_MAX).await?;
        for view in &page.devices {
            let mut facts = DeviceFacts::new(view);
            let mut read = |_| Err(devices::upgrade_required());
            let labels = by
                .iter()
                .map(|name| facts.evaluate_lazily(&mut read, |facts| name.label(facts)));
            tally.add(labels.collect::<Result<_, _>>()?, 1);
        }
        match page.next {
            Some(next) => after = Some(next),
            None => return Ok(tally),
        }
    }
}

fn count_view(by: &[FieldPath], tally: DeviceCount) -> DeviceCountView {
    let grouped: u64 = tally.groups.values().sum();
    let group = |(labels, count): (Vec<String>, u64)| {
        let values = by.iter().zip(labels);
        let values = values.filter_map(|(name, label)| {
            let value = RawValue::from_string(label).ok()?;
            Some((name.to_string(), SelectedFields::Value(Some(value))))
        });
        DeviceCountGroup {
            values: values.collect(),
            count,
        }
    };
    let mut groups: Vec<DeviceCountGroup> = tally.groups.into_iter().map(group).collect();
    // The sort is stable, so groups of equal size stay ordered by value.
    groups.sort_by_key(|group| std::cmp::Reverse(group.count));
    let is_grouped = !by.is_empty();
    DeviceCountView {
        count: tally.total,
        groups: is_grouped.then_some(groups),
        others: is_grouped.then_some(tally.total - grouped),
        as_of: tally.as_of,
    }
}
