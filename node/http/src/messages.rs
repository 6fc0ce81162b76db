//! Cloud-to-device message endpoints: send, list and purge messages, manage dead letters and read delivery feedback.

use std::collections::BTreeMap;

use actix_web::{web, HttpResponse};
use actors::device::{CloudToDeviceMessage, Command, CommandResponse};
use base64::engine::general_purpose::STANDARD;
use base64::Engine as _;
use cluster::api::{FeedbackRow, MessageQuery, MessageRow, MessageSelection, MessageState};
use node_base::rfc3339;
use node_base::view::telemetry::{json_body, properties_object, Property};
use rand::Rng as _;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::json;
use serde_json::value::RawValue;
use utoipa::{IntoParams, ToSchema};

use super::body::{HttpRequestBody, JSON};
use super::context::{params, unexpected_reply, HttpRequestContext};
use super::problem::{AccessKind, HttpProblem, ProblemKind};
use super::respond::{limit, number, receipt};
use super::telemetry::{text, ID_HEADER};

const LIMIT_DEFAULT: u32 = 100;

/// A message to queue. Exactly one of `payload` and `payload_base64` is required.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MessageBody {
    /// Any JSON value; the device receives its text verbatim.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<Value>)]
    payload: Option<Box<RawValue>>,
    /// A binary payload in base64.
    payload_base64: Option<String>,
    /// Sent as MQTT 5 user properties. Each value is a string or an array of strings.
    #[serde(default)]
    #[schema(value_type = Object)]
    properties: BTreeMap<String, PropertyValues>,
    /// Sent as the MQTT 5 content type. Defaults to `application/json` for a `payload`.
    content_type: Option<String>,
    /// Time to live in seconds. Defaults to the node's setting (1 hour).
    ttl_secs: Option<u32>,
    /// 1 to 128 characters, from those allowed in device ids. Defaults to the `Idempotency-Key` or a generated id.
    message_id: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(untagged)]
enum PropertyValues {
    One(String),
    Many(Vec<String>),
}

/// Distinguishes `null` from an omitted field.
fn given<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Box<RawValue>>, D::Error> {
    Box::<RawValue>::deserialize(from).map(Some)
}

/// The message is queued on a majority of the replicas.
#[derive(Debug, Serialize, ToSchema)]
pub struct MessageStored {
    pub id: String,
    /// The same as `id`.
    pub message_id: String,
    /// `queued`, or `ended` for a duplicate of a message that has left the queue; see the feedback.
    pub state: &'static str,
    pub enqueued_at: Option<String>,
    pub expires_at: Option<String>,
    /// Null for a duplicate; the first response contained the receipt.
    pub receipt: Option<String>,
    /// The id was already known, so the message was not queued again.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub repeated: bool,
}

/// A queued message or a dead letter. It has either `payload` or `payload_base64`.
#[derive(Debug, Serialize, ToSchema)]
pub struct MessageItem {
    pub id: String,
    /// The same as `id`.
    pub message_id: String,
    /// `queued`, `delivering` (sent to the live connection, not acknowledged yet) or `dead`.
    pub state: &'static str,
    /// Why the message was dead-lettered: `expired`, `max-deliveries`, `rejected` or `purged`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<&'static str>,
    /// Number of delivery attempts.
    pub delivery_count: u16,
    pub enqueued_at: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dead_at: Option<String>,
    pub content_type: Option<String>,
    #[schema(value_type = Object)]
    pub properties: BTreeMap<String, Property>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Value>)]
    pub payload: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload_base64: Option<String>,
    /// Receipt of the write that first queued the message.
    pub receipt: String,
}

/// One page of messages.
#[derive(Debug, Serialize, ToSchema)]
pub struct MessageList {
    pub items: Vec<MessageItem>,
    /// The `cursor` for the next page; null on the last page.
    pub next: Option<u64>,
}

/// The final outcome of a message.
#[derive(Debug, Serialize, ToSchema)]
pub struct FeedbackItem {
    /// Sequence number per device, starting at 1, in order of completion.
    pub seq: u64,
    pub message_id: String,
    /// `completed`, `expired`, `max-deliveries`, `rejected` or `purged`.
    pub outcome: &'static str,
    pub at: String,
    pub enqueued_at: String,
    pub delivery_count: u16,
}

/// One page of feedback.
#[derive(Debug, Serialize, ToSchema)]
pub struct FeedbackList {
    pub items: Vec<FeedbackItem>,
    /// The `after_seq` for the next page; null on the last page.
    pub next: Option<u64>,
}

impl From<MessageRow> for MessageItem {
    fn from(row: MessageRow) -> Self {
        let message = row.message;
        let payload = json_body(message.content_type.as_deref(), &message.body);
        let payload_base64 = payload.is_none().then(|| STANDARD.encode(&message.body));
        let (state, reason, dead_at) = match row.state {
            MessageState::Queued => ("queued", None, None),
            MessageState::Delivering => ("delivering", None, None),
            MessageState::Dead { reason, at } => ("dead", Some(reason.name()), Some(rfc3339::text(at))),
        };
        Self {
            message_id: message.id.clone(),
            id: message.id,
            state,
            reason,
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
}

impl From<FeedbackRow> for FeedbackItem {
    fn from(row: FeedbackRow) -> Self {
        Self {
            seq: row.seq,
            message_id: row.message_id,
            outcome: row.outcome.name(),
            at: rfc3339::text(row.at),
            enqueued_at: rfc3339::text(row.enqueued_at),
            delivery_count: row.deliveries,
        }
    }
}

impl MessageBody {
    /// Returns the message and its time to live.
    fn read(self, key: Option<&str>) -> Result<(CloudToDeviceMessage, Option<u32>), HttpProblem> {
        let (body, default_type) = match (self.payload, self.payload_base64) {
            (Some(json), None) => (json.get().as_bytes().to_vec(), Some(JSON.to_owned())),
            (None, Some(text)) => (decoded(&text)?, None),
            (Some(_), Some(_)) => {
                let detail = "payload and payload_base64 contradict each other; send one";
                return Err(HttpProblem::new(ProblemKind::InvalidBody, detail));
            }
            (None, None) => {
                let detail = "there is no payload; send any JSON value as payload, or bytes as payload_base64";
                return Err(HttpProblem::new(ProblemKind::InvalidBody, detail));
            }
        };
        let mut properties = Vec::new();
        for (name, values) in self.properties {
            match values {
                PropertyValues::One(value) => properties.push((name, value)),
                PropertyValues::Many(values) => {
                    properties.extend(values.into_iter().map(|value| (name.clone(), value)))
                }
            }
        }
        let message = CloudToDeviceMessage {
            id: self.message_id.unwrap_or_else(|| message_id_for(key)),
            content_type: self.content_type.or(default_type),
            properties,
            body,
        };
        Ok((message, self.ttl_secs))
    }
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
    let (message, ttl_secs) = body.object::<MessageBody>(&[JSON])?.read(key.as_deref())?;
    let message_id = message.id.clone();
    let location = format!("{}/{message_id}", context.request.path());
    let command = Command::EnqueueMessage {
        message: Box::new(message),
        ttl_secs,
    };
    enqueue(&context, &device, command, (message_id, location)).await
}

async fn enqueue(
    context: &HttpRequestContext,
    device: &actors::id::DeviceKey,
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
        state: if queued.is_some() { "queued" } else { "ended" },
        enqueued_at: queued.as_ref().map(|queued| rfc3339::text(queued.enqueued_at)),
        expires_at: queued.as_ref().map(|queued| rfc3339::text(queued.expires_at)),
        receipt: reply.receipt.map(|receipt| receipt.to_string()),
        repeated,
    }))
}

/// Pagination parameters for messages.
#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct MessageParams {
    /// The `next` value of the previous page.
    cursor: Option<String>,
    /// 1..=1000, default 100. A page also ends at 4 MiB of payload.
    limit: Option<String>,
    /// Deadline in milliseconds, 100..=60000.
    #[serde(rename = "timeout_ms")]
    _timeout_ms: Option<String>,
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
        items: page.rows.into_iter().map(MessageItem::from).collect(),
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
    Ok(HttpResponse::Ok().json(MessageItem::from(row)))
}

#[utoipa::path(delete, path = "/api/v1/devices/{id}/messages", tag = "messages", operation_id = "purgeMessages",
    params(("id" = String, Path, description = "Device id")),
    responses((status = 200, description = "The number of messages moved from the queue to the dead letters: {\"purged\": 3}", body = Value)))]
pub async fn purge(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let (count, mut response) = remove_messages(&context, &id, Command::PurgeMessages { id: None }).await?;
    Ok(response.json(json!({ "purged": count })))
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
    Ok(response.json(json!({ "purged": count })))
}

#[utoipa::path(delete, path = "/api/v1/devices/{id}/messages/dead", tag = "messages", operation_id = "dropDeadLetters",
    params(("id" = String, Path, description = "Device id")),
    responses((status = 200, description = "The number of dead letters permanently deleted: {\"dropped\": 3}", body = Value)))]
pub async fn drop_dead(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let (count, mut response) = remove_messages(&context, &id, Command::DropDeadLetters { id: None }).await?;
    Ok(response.json(json!({ "dropped": count })))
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
    Ok(response.json(json!({ "dropped": count })))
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

/// Options for replaying a dead letter.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReplayBody {
    /// New time to live in seconds. Defaults to the node's setting (1 hour).
    ttl_secs: Option<u32>,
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

/// Pagination parameters for feedback.
#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct FeedbackParams {
    /// Only feedback with a greater seq. Default 0.
    after_seq: Option<String>,
    /// Alias of `after_seq`.
    cursor: Option<String>,
    /// 1..=1000, default 100.
    limit: Option<String>,
    /// Deadline in milliseconds, 100..=60000.
    #[serde(rename = "timeout_ms")]
    _timeout_ms: Option<String>,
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
        items: page.rows.into_iter().map(FeedbackItem::from).collect(),
        next: page.next,
    }))
}
