//! Endpoints for alarm notifications that are pending or dead-lettered.

use actix_web::{web, HttpResponse};
use actors::device::Command;
use actors::id::{DeviceKey, ShardId};
use actors::level::Level;
use actors::rules::{NotificationOutcome, PendingNotification, RuleRequest};
use cluster::api::NotificationQuery;
use cluster::requests::alarms::ListNotifications;
use cluster::requests::delivery_errors::ListDeliveryErrors;
use node_api::deliveries::{DeliveryList, DeliveryParams, DeliveryView};
use node_base::rfc3339;

use super::context::{params, HttpRequestContext};
use super::problem::{AccessKind, HttpProblem, ProblemKind};
use super::respond::{bad_param, limit};

const LIMIT_DEFAULT: u32 = 100;

#[utoipa::path(get, path = "/api/v1/deliveries", tag = "alarms", operation_id = "listDeliveries", params(DeliveryParams),
    responses((status = 200, description = "Pending and dead-lettered notifications", body = DeliveryList)))]
pub async fn list(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let params: DeliveryParams = params(&context.request)?;
    let (waiting, dead) = match params.state.as_deref().map(str::trim) {
        None | Some("") => (true, true),
        Some("waiting") => (true, false),
        Some("dead") => (false, true),
        Some(text) => return Err(bad_param("state", text, "waiting, dead")),
    };
    let page_size = limit(params.limit.as_deref(), LIMIT_DEFAULT)? as usize;
    context.reserve_page().await?;
    let mut items = Vec::new();
    for node in context.app.backend.leaders() {
        let mut after = None;
        while items.len() <= page_size {
            let query = NotificationQuery {
                tenant: Some(context.tenant),
                with_dead: dead,
                after: after.take(),
                limit: 1000,
            };
            let page = context.ask(node, ListNotifications(query)).await?;
            for of in page.devices {
                let pending = of.pending.iter().filter(|_| waiting);
                items.extend(pending.map(|pending| view(&of.device, pending, None)));
                let dead_lettered = of.dead.iter().filter(|_| dead);
                items.extend(dead_lettered.map(|dead| {
                    let (at, reason) = (rfc3339::text(dead.died_at), dead.reason.clone());
                    view(&of.device, &dead.notification, Some((at, reason)))
                }));
            }
            after = page.next;
            if after.is_none() {
                break;
            }
        }
    }
    let has_more = items.len() > page_size;
    items.truncate(page_size);
    let backend = &context.app.backend;
    let sender = backend.leader(ShardId::CATALOG);
    if let Some(sender) = sender.filter(|_| waiting && backend.level() >= Level::DEAD_LETTERS) {
        // Ignore a failure: the list is useful without the reasons.
        let errors = context.ask(sender, ListDeliveryErrors(Some(context.tenant))).await;
        let errors = errors.unwrap_or_default().0;
        for item in items.iter_mut().filter(|item| item.reason.is_none()) {
            item.reason = errors.get(&(context.tenant, item.to.clone())).cloned();
        }
    }
    Ok(HttpResponse::Ok().json(DeliveryList { items, has_more }))
}

fn view(device: &DeviceKey, pending: &PendingNotification, dead_lettered: Option<(String, String)>) -> DeliveryView {
    let (dead_lettered_at, reason) = dead_lettered.unzip();
    let state = if dead_lettered_at.is_some() { "dead" } else { "waiting" };
    let notification_id = pending.id(device);
    DeliveryView {
        id: format!("{}:{}", pending.number, device.device),
        notification_id: notification_id.clone(),
        notice: notification_id,
        state: state.to_owned(),
        device: device.device.to_string(),
        rule: pending.rule.to_string(),
        change: pending.change.name().to_owned(),
        to: pending.to.to_string(),
        since: rfc3339::text(pending.at),
        dead_lettered_at: dead_lettered_at.clone(),
        died_at: dead_lettered_at,
        reason,
    }
}

#[utoipa::path(post, path = "/api/v1/deliveries/{id}/replay", tag = "alarms", operation_id = "replayDelivery",
    params(("id" = String, Path, description = "Delivery id, such as `3:pump-7`")),
    responses((status = 204, description = "The notification is retried for as long as a new one would be"),
        (status = 404, description = "There is no such device")))]
pub async fn replay(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    settle(&context, &id, NotificationOutcome::Replayed).await
}

#[utoipa::path(delete, path = "/api/v1/deliveries/{id}", tag = "alarms", operation_id = "dropDelivery",
    params(("id" = String, Path, description = "Delivery id, such as `3:pump-7`")),
    responses((status = 204, description = "The dead-lettered notification is deleted"),
        (status = 404, description = "There is no such device")))]
pub async fn drop_one(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    settle(&context, &id, NotificationOutcome::Dropped).await
}

async fn settle(
    context: &HttpRequestContext,
    id: &str,
    settlement: fn(Vec<u64>) -> NotificationOutcome,
) -> Result<HttpResponse, HttpProblem> {
    let parts = id
        .split_once(':')
        .and_then(|(number, device)| Some((number.parse().ok()?, device)));
    let (number, device) = parts.ok_or_else(|| {
        let detail = format!("there is no delivery {id:?}; `holdfast delivery list` shows them");
        HttpProblem::new(ProblemKind::AlarmNotFound, detail)
    })?;
    let device = context.device(device)?;
    let request = RuleRequest::Settle(settlement(vec![number]));
    context
        .call(&device, Command::Rules(request), AccessKind::Write)
        .await?;
    Ok(HttpResponse::NoContent().finish())
}
