//! Cloud-to-device message endpoints: send, list and purge messages, manage dead letters and read delivery feedback.

use std::sync::Arc;
use std::time::Duration;

use actix_web::{web, HttpResponse};
use actors::device::{CloudToDeviceMessage, Command, CommandResponse, DeviceView};
use actors::id::DeviceKey;
use actors::level::Level;
use base64::engine::general_purpose::STANDARD;
use base64::Engine as _;
use cluster::api::{FeedbackRow, MessageQuery, MessageRow, MessageSelection, MessageState};
use node_api::messages::{
    FeedbackItem, FeedbackList, FeedbackParams, MessageBody, MessageItem, MessageList, MessageParams, MessageStored,
    MessagesDropped, MessagesPurged, ReplayBody,
};
use node_api::telemetry::PropertyValues;
use node_base::rfc3339;
use node_live::telemetry::{json_body, properties_object};
use node_profiles::{DownlinkKind, Profile, NAME_PROPERTY};
use rand::Rng as _;

use super::body::{HttpRequestBody, JSON};
use super::context::{params, unexpected_reply, HttpRequestContext};
use super::problem::{AccessKind, HttpProblem, ProblemKind};
use super::respond::{limit, number, receipt};
use super::telemetry::{text, ID_HEADER};

const LIMIT_DEFAULT: u32 = 100;
/// The gateway may be on an unavailable shard, and is read only for a warning.
const GATEWAY_READ_TIMEOUT: Duration = Duration::from_millis(250);

fn message_item(row: MessageRow) -> MessageItem {
    let message = row.message;
    let payload = json_body(message.content_type.as_deref(), &message.body);
    let payload_base64 = payload.is_none().then(|| STANDARD.encode(&message.body));
    let (state, reason, dead_at) = match row.state {
        MessageState::Queued => ("queued", None, None),
        MessageState::Delivering => ("delivering", None, None),
        MessageState::Dead { reason, at } => ("dead", Some(reason.name()), Some(rfc3339::text(at))),
    };
    MessageItem {
        message_id: message.id.clone(),
        id: message.id,
        state: state.to_owned(),
        reason: reason.map(str::to_owned),
        delivery_count: row.deliveries,
        enqueued_at: rfc3339::text(row.enqueued_at),
        expires_at: row.expires_at.map(rfc3339::text),
        dead_at,
        content_type: message.content_type,
        properties: properties_object(message.properties),
        payload,
        payload_base64,
        receipt: row.receipt.to_string(),
    }
}

fn feedback_item(row: FeedbackRow) -> FeedbackItem {
    FeedbackItem {
        seq: row.seq,
        message_id: row.message_id,
        outcome: row.outcome.name().to_owned(),
        at: rfc3339::text(row.at),
        enqueued_at: rfc3339::text(row.enqueued_at),
        delivery_count: row.deliveries,
    }
}

/// Returns the message and its time to live.
fn read_message(request: MessageBody, key: Option<&str>) -> Result<(CloudToDeviceMessage, Option<u32>), HttpProblem> {
    let (body, default_type) = match (request.payload, request.payload_base64) {
        (Some(json), None) => (json.get().as_bytes().to_vec(), Some(JSON.to_owned())),
        (None, Some(text)) => (decoded(&text)?, None),
        (Some(_), Some(_)) => {
            let detail = "payload and payload_base64 contradict each other; send one";
            return Err(HttpProblem::new(ProblemKind::InvalidBody, detail));
        }
        (None, None) => {
            let detail = "the payload is missing; send any JSON value as payload, or bytes as payload_base64";
            return Err(HttpProblem::new(ProblemKind::InvalidBody, detail));
        }
    };
    let mut properties = Vec::new();
    for (name, values) in request.properties {
        match values {
            PropertyValues::One(value) => properties.push((name, value)),
            PropertyValues::Many(values) => properties.extend(values.into_iter().map(|value| (name.clone(), value))),
        }
    }
    let message = CloudToDeviceMessage {
        id: request.message_id.unwrap_or_else(|| message_id_for(key)),
        content_type: request.content_type.or(default_type),
        properties,
        body,
    };
    Ok((message, request.ttl_secs))
}

fn decoded(text: &str) -> Result<Vec<u8>, HttpProblem> {
    let bytes = STANDARD.decode(text);
    bytes.map_err(|error| {
        HttpProblem::new(
            ProblemKind::InvalidBody,
            format!("payload_base64 is not valid base64: {error}"),
        )
    })
}

/// Derives the message id from an idempotency key. A key that is not a valid id is hashed, so that a retry always gets
/// the same id.
fn message_id_for(key: Option<&str>) -> String {
    match key {
        Some(key) if actors::id::DeviceId::parse(key).is_ok() => key.to_owned(),
        Some(key) => format!("key-{:032x}", xxhash_rust::xxh3::xxh3_128(key.as_bytes())),
        None => format!("{:032x}", rand::rng().random::<u128>()),
    }
}

#[utoipa::path(post, path = "/api/v1/devices/{id}/messages", tag = "messages", operation_id = "sendMessage",
    params(("id" = String, Path, description = "Device id"),
        ("Idempotency-Key" = Option<String>, Header, description = "Used as the message id if the body has none, so that a retry is queued once")),
    request_body(content = MessageBody),
    responses((status = 201, description = "Queued on a majority of the replicas", body = MessageStored),
        (status = 200, description = "Already queued under this message id", body = MessageStored)))]
pub async fn send(
    context: HttpRequestContext,
    id: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let device = context.device(&id)?;
    let key = text(context.headers(), ID_HEADER)?;
    let (message, ttl_secs) = read_message(body.object(&[JSON])?, key.as_deref())?;
    check_renderable(&context, &device, &message).await?;
    let message_id = message.id.clone();
    let location = format!("{}/{message_id}", context.request.path());
    let command = Command::EnqueueMessage {
        message: Box::new(message),
        ttl_secs,
    };
    enqueue(&context, &device, command, (message_id, location)).await
}

/// Refuses a message for which the device's own profile has no topic. The device actor checks those of Sparkplug B.
async fn check_renderable(
    context: &HttpRequestContext,
    device: &DeviceKey,
    message: &CloudToDeviceMessage,
) -> Result<(), HttpProblem> {
    if context.app.backend.level() < Level::PROFILES {
        return Ok(());
    }
    let reply = context.call(device, Command::ReadDevice, AccessKind::Read).await?;
    let CommandResponse::Device(view) = &reply.answer else {
        return Err(unexpected_reply(&reply.answer));
    };
    let Some(profile) = templated_profile(context, device, view) else {
        warn_if_unreachable(context, device, view).await;
        return Ok(());
    };
    let name = message.properties.iter().find(|(key, _)| key == NAME_PROPERTY);
    let checked = profile.check_message_name(&device.device, name.map(|(_, name)| name.as_str()));
    checked.map_err(|error| HttpProblem::new(ProblemKind::MessageInvalid, format!("{error}; nothing was queued")))
}

/// The profile of a device, unless it is Sparkplug B, which has no templates.
fn templated_profile(context: &HttpRequestContext, device: &DeviceKey, view: &DeviceView) -> Option<Arc<Profile>> {
    let definitions = context.app.backend.definitions();
    let profile = node_profile_catalog::find(&definitions, device.tenant, view.profile_name()?).ok();
    profile.filter(|it| !it.is_sparkplug())
}

/// Warns about a child that has never connected, if its gateway's profile has no topic for it, as with a webhook. The
/// message is queued, because the child may yet connect by itself.
async fn warn_if_unreachable(context: &HttpRequestContext, device: &DeviceKey, view: &DeviceView) {
    let Some(id) = view.gateway.as_ref().filter(|_| view.connection.is_none()) else {
        return;
    };
    let gateway = DeviceKey {
        tenant: device.tenant,
        device: id.clone(),
    };
    let read = context.call(&gateway, Command::ReadDevice, AccessKind::Read);
    let Ok(Ok(reply)) = tokio::time::timeout(GATEWAY_READ_TIMEOUT, read).await else {
        return;
    };
    let CommandResponse::Device(view) = &reply.answer else {
        return;
    };
    if templated_profile(context, &gateway, view).is_some_and(|it| !it.sends(DownlinkKind::Message, true)) {
        let text =
            format!("the gateway {id} cannot deliver this message: its profile has no topic in [messages] for a child");
        crate::warnings::set(context, std::iter::once(text));
    }
}

async fn enqueue(
    context: &HttpRequestContext,
    device: &DeviceKey,
    command: Command,
    (message_id, location): (String, String),
) -> Result<HttpResponse, HttpProblem> {
    let reply = context.call(device, command, AccessKind::Write).await?;
    let CommandResponse::MessageQueued { queued, repeated } = reply.answer else {
        return Err(unexpected_reply(&reply.answer));
    };
    let mut response = if repeated {
        HttpResponse::Ok()
    } else {
        HttpResponse::Created()
    };
    receipt(&mut response, reply.receipt);
    response.insert_header(("Location", location));
    Ok(response.json(MessageStored {
        id: message_id.clone(),
        message_id,
        state: if queued.is_some() { "queued" } else { "ended" }.to_owned(),
        enqueued_at: queued.as_ref().map(|queued| rfc3339::text(queued.enqueued_at)),
        expires_at: queued.as_ref().map(|queued| rfc3339::text(queued.expires_at)),
        receipt: reply.receipt.map(|receipt| receipt.to_string()),
        repeated,
    }))
}

#[utoipa::path(get, path = "/api/v1/devices/{id}/messages", tag = "messages", operation_id = "listMessages",
    params(("id" = String, Path, description = "Device id"), MessageParams),
    responses((status = 200, description = "The queue, in the order of delivery", body = MessageList)))]
pub async fn list(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    page(&context, &id, MessageSelection::Queue).await
}

#[utoipa::path(get, path = "/api/v1/devices/{id}/messages/dead", tag = "messages", operation_id = "listDeadLetters",
    params(("id" = String, Path, description = "Device id"), MessageParams),
    responses((status = 200, description = "Dead letters, in the order in which they were queued", body = MessageList)))]
pub async fn list_dead(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    page(&context, &id, MessageSelection::Dead).await
}

async fn page(context: &HttpRequestContext, id: &str, which: MessageSelection) -> Result<HttpResponse, HttpProblem> {
    let device = context.device(id)?;
    let params: MessageParams = params(&context.request)?;
    let query = MessageQuery {
        which,
        after_number: number("cursor", params.cursor.as_deref())?.unwrap_or(0),
        limit: limit(params.limit.as_deref(), LIMIT_DEFAULT)?,
    };
    context.reserve_page().await?;
    let page = context.app.backend.messages(&device, query, context.remaining());
    let page = context.finish(page, AccessKind::Read).await?;
    Ok(HttpResponse::Ok().json(MessageList {
        items: page.rows.into_iter().map(message_item).collect(),
        next: page.next,
    }))
}

#[utoipa::path(get, path = "/api/v1/devices/{id}/messages/{message_id}", tag = "messages", operation_id = "getMessage",
    params(("id" = String, Path, description = "Device id"), ("message_id" = String, Path, description = "Message id")),
    responses((status = 200, description = "The queued or dead-lettered message", body = MessageItem)))]
pub async fn get(context: HttpRequestContext, path: web::Path<(String, String)>) -> Result<HttpResponse, HttpProblem> {
    let (id, message_id) = path.into_inner();
    let device = context.device(&id)?;
    let query = MessageQuery {
        which: MessageSelection::Id(message_id),
        after_number: 0,
        limit: 1,
    };
    let page = context.app.backend.messages(&device, query, context.remaining());
    let found = context.finish(page, AccessKind::Read).await?.rows.pop();
    let row =
        found.ok_or_else(|| HttpProblem::of_refusal(actors::device::Refusal::MessageNotFound, AccessKind::Read))?;
    Ok(HttpResponse::Ok().json(message_item(row)))
}

#[utoipa::path(delete, path = "/api/v1/devices/{id}/messages", tag = "messages", operation_id = "purgeMessages",
    params(("id" = String, Path, description = "Device id")),
    responses((status = 200, description = "The number of messages moved from the queue to the dead letters: {\"purged\": 3}", body = Value)))]
pub async fn purge(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let (count, mut response) = remove_messages(&context, &id, Command::PurgeMessages { id: None }).await?;
    Ok(response.json(MessagesPurged { purged: count }))
}

#[utoipa::path(delete, path = "/api/v1/devices/{id}/messages/{message_id}", tag = "messages", operation_id = "purgeMessage",
    params(("id" = String, Path, description = "Device id"), ("message_id" = String, Path, description = "Message id")),
    responses((status = 200, description = "The message is now a dead letter: {\"purged\": 1}", body = Value)))]
pub async fn purge_one(
    context: HttpRequestContext,
    path: web::Path<(String, String)>,
) -> Result<HttpResponse, HttpProblem> {
    let (id, message_id) = path.into_inner();
    let command = Command::PurgeMessages { id: Some(message_id) };
    let (count, mut response) = remove_messages(&context, &id, command).await?;
    Ok(response.json(MessagesPurged { purged: count }))
}

#[utoipa::path(delete, path = "/api/v1/devices/{id}/messages/dead", tag = "messages", operation_id = "dropDeadLetters",
    params(("id" = String, Path, description = "Device id")),
    responses((status = 200, description = "The number of dead letters permanently deleted: {\"dropped\": 3}", body = Value)))]
pub async fn drop_dead(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let (count, mut response) = remove_messages(&context, &id, Command::DropDeadLetters { id: None }).await?;
    Ok(response.json(MessagesDropped { dropped: count }))
}

#[utoipa::path(delete, path = "/api/v1/devices/{id}/messages/dead/{message_id}", tag = "messages", operation_id = "dropDeadLetter",
    params(("id" = String, Path, description = "Device id"), ("message_id" = String, Path, description = "Message id")),
    responses((status = 200, description = "The dead letter is permanently deleted: {\"dropped\": 1}", body = Value)))]
pub async fn drop_dead_one(
    context: HttpRequestContext,
    path: web::Path<(String, String)>,
) -> Result<HttpResponse, HttpProblem> {
    let (id, message_id) = path.into_inner();
    let command = Command::DropDeadLetters { id: Some(message_id) };
    let (count, mut response) = remove_messages(&context, &id, command).await?;
    Ok(response.json(MessagesDropped { dropped: count }))
}

async fn remove_messages(
    context: &HttpRequestContext,
    id: &str,
    command: Command,
) -> Result<(u32, actix_web::HttpResponseBuilder), HttpProblem> {
    let device = context.device(id)?;
    let reply = context.call(&device, command, AccessKind::Write).await?;
    let CommandResponse::MessagesEnded { count } = reply.answer else {
        return Err(unexpected_reply(&reply.answer));
    };
    let mut response = HttpResponse::Ok();
    receipt(&mut response, reply.receipt);
    Ok((count, response))
}

#[utoipa::path(post, path = "/api/v1/devices/{id}/messages/dead/{message_id}/replay", tag = "messages", operation_id = "replayMessage",
    params(("id" = String, Path, description = "Device id"), ("message_id" = String, Path, description = "Message id")),
    request_body(content = ReplayBody, description = "May be empty"),
    responses((status = 201, description = "The message is appended to the queue under the same id, as if it were new", body = MessageStored),
        (status = 200, description = "The message was already in the queue", body = MessageStored)))]
pub async fn replay(
    context: HttpRequestContext,
    path: web::Path<(String, String)>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let (id, message_id) = path.into_inner();
    let device = context.device(&id)?;
    let body: ReplayBody = if body.bytes.is_empty() {
        ReplayBody::default()
    } else {
        body.object(&[JSON])?
    };
    let command = Command::ReplayMessage {
        id: message_id.clone(),
        ttl_secs: body.ttl_secs,
    };
    let location = format!("/api/v1/devices/{id}/messages/{message_id}");
    enqueue(&context, &device, command, (message_id, location)).await
}

#[utoipa::path(get, path = "/api/v1/devices/{id}/messages/feedback", tag = "messages", operation_id = "messageFeedback",
    params(("id" = String, Path, description = "Device id"), FeedbackParams),
    responses((status = 200, description = "Message outcomes in order of completion", body = FeedbackList)))]
pub async fn feedback(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let device = context.device(&id)?;
    let params: FeedbackParams = params(&context.request)?;
    let after_seq = match (&params.after_seq, &params.cursor) {
        (Some(seq), _) => number("after_seq", Some(seq))?,
        (None, cursor) => number("cursor", cursor.as_deref())?,
    };
    let page = (after_seq.unwrap_or(0), limit(params.limit.as_deref(), LIMIT_DEFAULT)?);
    let page = context.app.backend.feedback(&device, page, context.remaining());
    let page = context.finish(page, AccessKind::Read).await?;
    Ok(HttpResponse::Ok().json(FeedbackList {
        items: page.rows.into_iter().map(feedback_item).collect(),
        next: page.next,
    }))
}
