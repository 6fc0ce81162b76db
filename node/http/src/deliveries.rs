//! Notices of alarms that somebody has still to get, and those that nobody took.

use actix_web::{web, HttpResponse};
use actors::device::Command;
use actors::id::{DeviceKey, ShardId};
use actors::level::Level;
use actors::rules::{Owed, RuleAsk, Settled};
use cluster::api::NoticeQuery;
use cluster::requests::alarms::ListNotices;
use cluster::requests::delivery_errors::ListDeliveryErrors;
use node_base::stamp;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::context::{params, Context};
use super::problem::{Ask, Kind, Problem};
use super::respond::{bad_param, limit};

const LIMIT_DEFAULT: u32 = 100;

#[derive(Debug, Serialize, ToSchema)]
pub struct DeliveryView {
    /// A number and the device, as `3:pump-7`.
    pub id: String,
    /// What the receiver finds as `webhook-id`, `Message-ID` or `notice`.
    pub notice: String,
    /// `waiting` or `dead`.
    pub state: &'static str,
    pub device: String,
    pub rule: String,
    /// `raised`, `cleared`, `woke` or `reminded`.
    pub change: &'static str,
    /// Kind and name of a destination, as `webhook/pager`; a job, as `job/3fa9…`; empty: a method of the device;
    /// `device/action`: a device action that waits for the resume after a restore.
    pub to: String,
    pub since: String,
    pub died_at: Option<String>,
    /// Why it is dead, or why the last attempt at its destination failed.
    pub reason: Option<String>,
}

#[derive(Debug, Serialize, ToSchema)]
pub struct DeliveryList {
    /// The longest waiting first, within each shard.
    pub items: Vec<DeliveryView>,
    /// There are others.
    pub has_more: bool,
}

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct DeliveryParams {
    /// `waiting` or `dead`. Default: both.
    state: Option<String>,
    /// 1..=1000, default 100.
    limit: Option<String>,
    /// Deadline in milliseconds, 100..=60000.
    #[serde(rename = "timeout_ms")]
    _timeout_ms: Option<String>,
}

#[utoipa::path(get, path = "/api/v1/deliveries", tag = "alarms", operation_id = "listDeliveries", params(DeliveryParams),
    responses((status = 200, description = "Notices that did not arrive yet, or never will", body = DeliveryList)))]
pub async fn list(context: Context) -> Result<HttpResponse, Problem> {
    let params: DeliveryParams = params(&context.request)?;
    let (waiting, dead) = match params.state.as_deref().map(str::trim) {
        None | Some("") => (true, true),
        Some("waiting") => (true, false),
        Some("dead") => (false, true),
        Some(text) => return Err(bad_param("state", text, "waiting, dead")),
    };
    let most = limit(params.limit.as_deref(), LIMIT_DEFAULT)? as usize;
    context.page_room().await?;
    let mut items = Vec::new();
    for node in context.app.backend.leaders() {
        let mut after = None;
        while items.len() <= most {
            let query = NoticeQuery {
                tenant: Some(context.tenant),
                with_dead: dead,
                after: after.take(),
                limit: 1000,
            };
            let page = context.ask(node, ListNotices(query)).await?;
            for of in page.devices {
                let owed = of.owed.iter().filter(|_| waiting);
                items.extend(owed.map(|owed| view(&of.device, owed, None)));
                let died = of.dead.iter().filter(|_| dead);
                items.extend(died.map(|dead| {
                    let (at, reason) = (stamp::text(dead.died_at), dead.reason.clone());
                    view(&of.device, &dead.owed, Some((at, reason)))
                }));
            }
            after = page.next;
            if after.is_none() {
                break;
            }
        }
    }
    let has_more = items.len() > most;
    items.truncate(most);
    let backend = &context.app.backend;
    let sender = backend.leader(ShardId::CATALOG);
    if let Some(sender) = sender.filter(|_| waiting && backend.level() >= Level::DEAD_LETTERS) {
        // The list is useful without the reasons.
        let errors = context.ask(sender, ListDeliveryErrors(Some(context.tenant))).await;
        let errors = errors.unwrap_or_default().0;
        for item in items.iter_mut().filter(|item| item.reason.is_none()) {
            item.reason = errors.get(&(context.tenant, item.to.clone())).cloned();
        }
    }
    Ok(HttpResponse::Ok().json(DeliveryList { items, has_more }))
}

fn view(device: &DeviceKey, owed: &Owed, died: Option<(String, String)>) -> DeliveryView {
    let (died_at, reason) = died.unzip();
    DeliveryView {
        id: format!("{}:{}", owed.number, device.device),
        notice: owed.id(device),
        state: if died_at.is_some() { "dead" } else { "waiting" },
        device: device.device.to_string(),
        rule: owed.rule.to_string(),
        change: owed.change.name(),
        to: owed.to.to_string(),
        since: stamp::text(owed.at),
        died_at,
        reason,
    }
}

#[utoipa::path(post, path = "/api/v1/deliveries/{id}/replay", tag = "alarms", operation_id = "replayDelivery",
    params(("id" = String, Path, description = "As lists have it: `3:pump-7`")),
    responses((status = 204, description = "It is tried again, for as long as a new one"),
        (status = 404, description = "There is no such device")))]
pub async fn replay(context: Context, id: web::Path<String>) -> Result<HttpResponse, Problem> {
    settle(&context, &id, Settled::Replayed).await
}

#[utoipa::path(delete, path = "/api/v1/deliveries/{id}", tag = "alarms", operation_id = "dropDelivery",
    params(("id" = String, Path, description = "As lists have it: `3:pump-7`")),
    responses((status = 204, description = "A dead one is forgotten"),
        (status = 404, description = "There is no such device")))]
pub async fn drop_one(context: Context, id: web::Path<String>) -> Result<HttpResponse, Problem> {
    settle(&context, &id, Settled::Dropped).await
}

async fn settle(context: &Context, id: &str, how: fn(Vec<u64>) -> Settled) -> Result<HttpResponse, Problem> {
    let parts = id
        .split_once(':')
        .and_then(|(number, device)| Some((number.parse().ok()?, device)));
    let (number, device) = parts.ok_or_else(|| {
        let detail = format!("there is no delivery {id:?}; `holdfast delivery list` shows them");
        Problem::new(Kind::AlarmNotFound, detail)
    })?;
    let device = context.device(device)?;
    let ask = RuleAsk::Settle(how(vec![number]));
    context.call(&device, Command::Rules(ask), Ask::Write).await?;
    Ok(HttpResponse::NoContent().finish())
}
