//! Endpoints for a device's messages that were permanently rejected over MQTT or AMQP.

use actix_web::{web, HttpResponse};
use actors::device::{Command, CommandResponse, RejectedMessage, RejectionCommand, RejectionLog};
use actors::level::Level;
use actors::time::Timestamp;
use base64::engine::general_purpose::STANDARD;
use base64::Engine as _;
use node_api::rejections::{RejectedMessageItem, RejectedMessageList, RejectionsCleared};
use node_base::rfc3339;

use super::context::{unexpected_reply, HttpRequestContext};
use super::problem::{AccessKind, HttpProblem, ProblemKind};

fn rejected_item(number: u64, (at, message): (Timestamp, RejectedMessage)) -> RejectedMessageItem {
    // Below feature level 3, a record cannot store QoS 2.
    let qos = if message.reason == "qos2" { 2 } else { message.qos };
    RejectedMessageItem {
        number,
        at: rfc3339::text(at),
        topic: message.topic,
        reason: message.reason,
        detail: message.detail,
        qos,
        payload_bytes: message.payload_bytes,
        payload_start: String::from_utf8_lossy(&message.payload_start).into_owned(),
        payload_start_base64: STANDARD.encode(&message.payload_start),
    }
}

#[utoipa::path(get, path = "/api/v1/devices/{id}/rejected", tag = "messages", operation_id = "listRejectedMessages",
    params(("id" = String, Path, description = "Device id")),
    responses((status = 200, description = "The last 32 messages of the device that were permanently rejected", body = RejectedMessageList)))]
pub async fn list(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let RejectionLog { total, recent, .. } = call(&context, &id, RejectionCommand::Read, AccessKind::Read).await?;
    let numbers = total.saturating_sub(recent.len() as u64) + 1..;
    let items = numbers.zip(recent);
    let items = items.map(|(number, record)| rejected_item(number, record));
    Ok(HttpResponse::Ok().json(RejectedMessageList {
        items: items.collect(),
        total,
    }))
}

#[utoipa::path(delete, path = "/api/v1/devices/{id}/rejected", tag = "messages", operation_id = "clearRejectedMessages",
    params(("id" = String, Path, description = "Device id")),
    responses((status = 200, description = "The list is empty: {\"cleared\": 3}", body = Value)))]
pub async fn clear(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let before = call(&context, &id, RejectionCommand::Clear, AccessKind::Write).await?;
    Ok(HttpResponse::Ok().json(RejectionsCleared {
        cleared: before.recent.len(),
    }))
}

async fn call(
    context: &HttpRequestContext,
    id: &str,
    command: RejectionCommand,
    access: AccessKind,
) -> Result<RejectionLog, HttpProblem> {
    let device = context.device(id)?;
    if context.app.backend.level() < Level::REJECTIONS {
        let detail = "rejected messages are not recorded at this feature level: upgrade all nodes, then run `holdfast \
                      cluster upgrade --finish`";
        return Err(HttpProblem::new(ProblemKind::ClusterConflict, detail));
    }
    match context
        .call(&device, Command::Rejections(command), access)
        .await?
        .answer
    {
        CommandResponse::Rejections(list) => Ok(*list),
        other => Err(unexpected_reply(&other)),
    }
}
