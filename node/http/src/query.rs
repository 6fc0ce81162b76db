//! Questions about many devices: lists by any condition, with the fields that are wanted, and counts.

use std::collections::BTreeMap;
use std::time::Duration;

use actix_web::HttpResponse;
use actors::device::{DeviceView, TwinView};
use actors::expr::{BadExpr, DeviceFacts, Expr, Name, Words};
use actors::id::DeviceKey;
use actors::level::Level;
use actors::wire::receipt::{BadReceipt, Receipt};
use cluster::api::{CountQuery, DeviceCount, ReceiptState, COUNTED_BY_MAX};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::{IntoParams, ToSchema};

use super::body::{Body, JSON};
use super::context::{params, Context};
use super::devices::{self, Device};
use super::problem::{Ask, Kind, Problem};
use super::respond::{bad_param, LIMIT_MAX};
use super::selection::{Selected, Selection};
use super::{cursor, filter};

/// Between looks at a write that is on its way.
const RECEIPT_PAUSE: Duration = Duration::from_millis(50);

/// What to list.
#[derive(Debug, Default, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct ListParams {
    /// A condition, as `tags.site = 'north' AND connected`: see the reference of expressions.
    #[serde(rename = "where")]
    #[param(rename = "where")]
    condition: Option<String>,
    /// Terms joined by `and`: `status=enabled|disabled`, `connected=true|false`, `id=prefix*`,
    /// `gateway=id`, `enrollment=id`.
    filter: Option<String>,
    /// Names of expressions with commas between them, as `id,connected,tags.site`: items hold these fields and no others.
    select: Option<String>,
    /// A receipt: the answer knows of this write.
    after: Option<String>,
    /// 1..=1000, default 100.
    limit: Option<String>,
    /// `next` of the page before, with the same conditions.
    cursor: Option<String>,
    /// Deadline in milliseconds, 100..=60000.
    #[serde(rename = "timeout_ms")]
    _timeout_ms: Option<String>,
}

/// One page of devices, in the order of their ids.
#[derive(Debug, Serialize, ToSchema)]
pub struct DeviceList {
    /// With `select`, objects of the selected fields.
    #[schema(value_type = Vec<Device>)]
    items: Items,
    /// `cursor` of the next page; null on the last.
    next: Option<String>,
    /// The moment of which the page speaks: for each shard in turn, the index of the last log entry that it knows of.
    /// Empty while the cluster is upgraded from 0.1.
    as_of: Vec<u64>,
}

#[derive(Debug, Serialize)]
#[serde(untagged)]
enum Items {
    Devices(Vec<Device>),
    Selected(Vec<Selected>),
}

/// What to ask of all devices.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct QueryBody {
    /// A condition; left out: all devices.
    #[serde(rename = "where")]
    condition: Option<String>,
    /// As the parameter of `GET /api/v1/devices`.
    filter: Option<String>,
    /// Up to three names, as `tags.site`: how many devices there are for each of their values.
    #[serde(default)]
    by: Vec<String>,
    /// Left out: true if `by` is given. If false, the answer is a list as that of `GET /api/v1/devices`.
    count: Option<bool>,
    /// Of a list, as the parameter of `GET /api/v1/devices`; likewise the others.
    select: Option<String>,
    after: Option<String>,
    limit: Option<u32>,
    cursor: Option<String>,
}

/// How many devices there are.
#[derive(Debug, Serialize, ToSchema)]
pub struct Count {
    count: u64,
    /// One object for each value of what was counted by, such as `{"tags.site":"north","count":3}`, the largest first.
    /// A value that a device lacks is null.
    #[schema(value_type = Option<Vec<Object>>)]
    #[serde(skip_serializing_if = "Option::is_none")]
    groups: Option<Vec<Group>>,
    /// Devices beyond the 1,000 groups that are told, and those with values of more than 256 bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    others: Option<u64>,
    /// As in a list of devices.
    as_of: Vec<u64>,
}

#[derive(Debug, Serialize)]
struct Group {
    #[serde(flatten)]
    values: BTreeMap<String, Box<RawValue>>,
    count: u64,
}

#[utoipa::path(get, path = "/api/v1/devices", tag = "devices", operation_id = "listDevices", params(ListParams),
    responses((status = 200, description = "One page, in the order of the ids", body = DeviceList)))]
pub async fn list(context: Context) -> Result<HttpResponse, Problem> {
    let params: ListParams = params(&context.request)?;
    page(&context, &params).await
}

#[utoipa::path(post, path = "/api/v1/query", tag = "devices", operation_id = "queryDevices", request_body = QueryBody,
    responses((status = 200, description = "How many there are, or a `DeviceList`", body = Count)))]
pub async fn post(context: Context, body: Body) -> Result<HttpResponse, Problem> {
    let body: QueryBody = body.object(&[JSON])?;
    if !body.count.unwrap_or(!body.by.is_empty()) {
        if !body.by.is_empty() {
            let detail = "`by` makes groups of a count: leave `count` out, or `by`";
            return Err(Problem::new(Kind::InvalidBody, detail));
        }
        let params = ListParams {
            condition: body.condition,
            filter: body.filter,
            select: body.select,
            after: body.after,
            limit: body.limit.map(|limit| limit.to_string()),
            cursor: body.cursor,
            ..ListParams::default()
        };
        return page(&context, &params).await;
    }
    let of_lists = [
        ("select", body.select.is_some()),
        ("limit", body.limit.is_some()),
        ("cursor", body.cursor.is_some()),
    ];
    if let Some((name, _)) = of_lists.iter().find(|(_, is_given)| *is_given) {
        let detail = format!("`{name}` is for lists, and this is a count: leave one of them out");
        return Err(Problem::new(Kind::InvalidBody, detail));
    }
    let filter = condition(body.filter.as_deref(), body.condition.as_deref())?;
    let by = body
        .by
        .iter()
        .map(|name| counted_by(name))
        .collect::<Result<Vec<_>, _>>()?;
    wait_for(&context, body.after.as_deref()).await?;
    let tally = count(&context, filter, by.clone()).await?;
    Ok(HttpResponse::Ok().json(Count::new(&by, tally)))
}

async fn page(context: &Context, params: &ListParams) -> Result<HttpResponse, Problem> {
    let filter = condition(params.filter.as_deref(), params.condition.as_deref())?;
    let filter = filter.as_ref();
    let selection = params.select.as_deref().map(Selection::parse).transpose();
    let selection = selection.map_err(|error| bad_name("select", &error))?;
    let after = devices::after(context, filter, params.cursor.as_deref())?;
    let limit = devices::limit_of(params.limit.as_deref())?;
    wait_for(context, params.after.as_deref()).await?;
    context.page_room().await?;
    let needs_twin = selection.as_ref().is_some_and(Selection::needs_twin);
    let page = devices::search(context, filter, after, limit, needs_twin).await?;
    let (next, as_of) = (page.next, page.as_of);
    let items = match selection {
        None => {
            let device = |view: &DeviceView| {
                let key = DeviceKey::new(context.tenant, view.id.clone());
                Device::new(view, context.app.backend.shard_of(&key))
            };
            Items::Devices(page.devices.iter().map(|found| device(&found.view)).collect())
        }
        Some(selection) => {
            let mut items = Vec::with_capacity(page.devices.len());
            for found in page.devices {
                let twin: Option<TwinView> = match found.twin {
                    None if needs_twin => devices::twin_of(context, &found.view).await?,
                    twin => twin,
                };
                items.push(selection.of(&found.view, twin.as_ref()));
            }
            Items::Selected(items)
        }
    };
    Ok(HttpResponse::Ok().json(DeviceList {
        items,
        next: next.map(|after| cursor::write(context.tenant, filter, after)),
        as_of,
    }))
}

/// What both say must be true.
fn condition(filter: Option<&str>, condition: Option<&str>) -> Result<Option<Expr>, Problem> {
    let terms = filter::parse(filter.unwrap_or_default()).map_err(bad_filter)?;
    let condition = condition.filter(|text| !text.trim().is_empty());
    let condition = condition.map(|text| Expr::parse(text, Words::Device));
    Ok(match (terms.expr(), condition.transpose().map_err(bad_filter)?) {
        (Some(terms), Some(condition)) => Some(terms.and(condition)),
        (terms, condition) => terms.or(condition),
    })
}

pub(super) fn bad_filter(error: BadExpr) -> Problem {
    Problem::new(Kind::BadFilter, error.to_string()).with("position", error.position as u64)
}

fn bad_name(parameter: &str, error: &BadExpr) -> Problem {
    Problem::new(Kind::BadParameter, format!("{parameter}: {error}"))
        .with("parameter", parameter)
        .with("position", error.position as u64)
}

fn counted_by(text: &str) -> Result<Name, Problem> {
    let mut names = Name::parse_list(text, Words::Device).map_err(|error| bad_name("by", &error))?;
    match names.pop() {
        Some(name) if names.is_empty() && !name.is_document() => Ok(name),
        _ => {
            let detail = format!("by: {text:?} is no single value: name one each, as [\"tags.site\", \"status\"]");
            Err(Problem::new(Kind::BadParameter, detail).with("parameter", "by"))
        }
    }
}

/// Comes back once every answer knows of the write that a receipt names.
async fn wait_for(context: &Context, receipt: Option<&str>) -> Result<(), Problem> {
    let Some(text) = receipt else { return Ok(()) };
    let bad = |why: &str| bad_param("after", text, why);
    let receipt: Receipt = text.parse().map_err(|error: BadReceipt| bad(&error.to_string()))?;
    loop {
        let state = match usize::from(receipt.shard.0) < context.app.shard_count().await {
            true => {
                let state = context.app.backend.receipt(receipt, context.left());
                context.finish(state, Ask::Read).await?
            }
            false => ReceiptState::Absent,
        };
        match state {
            ReceiptState::Committed => return Ok(()),
            ReceiptState::Absent => {
                return Err(bad("the receipt of a write that this cluster has; it has none by this"))
            }
            ReceiptState::Unknown if context.left() <= RECEIPT_PAUSE => {
                let detail = format!("the write {text} is not applied yet; ask again, or without `after`");
                return Err(Problem::new(Kind::Unavailable, detail));
            }
            ReceiptState::Unknown => tokio::time::sleep(RECEIPT_PAUSE).await,
        }
    }
}

/// How many devices fit, counted where they lie; by listing them while the cluster is upgraded from 0.1.
///
/// # Errors
/// As a list; 409 for what nodes of 0.1 cannot tell.
pub(super) async fn count(context: &Context, filter: Option<Expr>, by: Vec<Name>) -> Result<DeviceCount, Problem> {
    if by.len() > COUNTED_BY_MAX {
        let detail = format!("by: devices are counted by up to {COUNTED_BY_MAX} names at once");
        return Err(Problem::new(Kind::BadParameter, detail).with("parameter", "by"));
    }
    super::devices::check_level(context, filter.as_ref().map(Expr::level))?;
    if context.app.backend.level() >= Level::EXPRESSIONS {
        let query = CountQuery {
            tenant: context.tenant,
            after: None,
            filter,
            by,
        };
        let tally = context.app.backend.count_devices(query, context.left());
        return context.finish(tally, Ask::Read).await;
    }
    let (mut tally, mut after) = (DeviceCount::default(), None);
    loop {
        let page = devices::found(context, filter.as_ref(), after, LIMIT_MAX).await?;
        for view in &page.devices {
            let mut facts = DeviceFacts::new(view);
            let mut read = |_| Err(devices::must_upgrade());
            let labels = by.iter().map(|name| facts.ask(&mut read, |facts| name.label(facts)));
            tally.add(labels.collect::<Result<_, _>>()?, 1);
        }
        match page.next {
            Some(next) => after = Some(next),
            None => return Ok(tally),
        }
    }
}

impl Count {
    fn new(by: &[Name], tally: DeviceCount) -> Self {
        let told: u64 = tally.groups.values().sum();
        let group = |(labels, count): (Vec<String>, u64)| {
            let values = by.iter().zip(labels);
            let values =
                values.filter_map(|(name, label)| Some((name.to_string(), RawValue::from_string(label).ok()?)));
            Group {
                values: values.collect(),
                count,
            }
        };
        let mut groups: Vec<Group> = tally.groups.into_iter().map(group).collect();
        // Those of one size stay in the order of their values.
        groups.sort_by_key(|group| std::cmp::Reverse(group.count));
        let is_grouped = !by.is_empty();
        Self {
            count: tally.total,
            groups: is_grouped.then_some(groups),
            others: is_grouped.then_some(tally.total - told),
            as_of: tally.as_of,
        }
    }
}
