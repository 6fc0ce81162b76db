//! `holdfast device send` and `holdfast device messages`: manage a device's message queue over the HTTP API.

use std::path::PathBuf;

use actors::wire::duration;
use base64::engine::general_purpose::STANDARD;
use base64::Engine as _;
use clap::{Args, ValueEnum};
use reqwest::Method;
use serde_json::{json, Map, Value};

use super::device::{call, device_path, escape, query, show_rows, DeviceArgs, JSON};
use super::failure::{CliError, Exit};
use super::output::{self, OutputMode};

#[derive(Args, Clone, Debug)]
pub struct SendMessageArgs {
    #[command(flatten)]
    one: DeviceArgs,
    /// Payload as text
    #[arg(long, value_name = "TEXT", conflicts_with = "file", required_unless_present = "file")]
    payload: Option<String>,
    /// Read the payload from a file instead
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Content type [default: application/json if the payload is JSON]
    #[arg(long, value_name = "TYPE")]
    content_type: Option<String>,
    /// Message property, delivered with MQTT 5; may be repeated
    #[arg(long = "property", value_name = "NAME=VALUE", value_parser = property)]
    properties: Vec<(String, String)>,
    /// Time until the message expires if undelivered, such as 30s or 2h
    #[arg(long, value_name = "TIME", value_parser = ttl_secs)]
    ttl: Option<u32>,
    /// Message id; a message sent again with the same id is queued only once
    #[arg(long, value_name = "ID")]
    message_id: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum MessageQueueAction {
    /// List queued and in-flight messages
    List,
    /// Show one message
    #[value(alias = "get")]
    Show,
    /// List dead letters with their reasons
    #[value(alias = "dead")]
    DeadLetters,
    /// List the outcomes of completed messages
    Feedback,
    /// Requeue dead letters
    Replay,
    /// Remove messages from the queue; they become dead letters
    Purge,
    /// Delete dead letters permanently
    Drop,
}

#[derive(Args, Clone, Debug)]
pub struct MessageQueueArgs {
    /// Device id
    #[arg(value_name = "ID")]
    id: String,
    /// Action to perform
    #[arg(value_enum, default_value = "list")]
    action: MessageQueueAction,
    /// Message id, for show, replay, purge and drop
    #[arg(value_name = "MESSAGE_ID")]
    message_id: Option<String>,
    /// Apply to all messages, for replay, purge and drop
    #[arg(long, conflicts_with = "message_id")]
    all: bool,
    /// With replay: new time until the message expires
    #[arg(long, value_name = "TIME", value_parser = ttl_secs)]
    ttl: Option<u32>,
    /// Maximum number of results, 1..=1000
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=1000))]
    limit: u32,
    /// Continue after an earlier page
    #[arg(long, value_name = "NUMBER")]
    cursor: Option<u64>,
    #[command(flatten)]
    target: super::device::ClusterTarget,
}

/// Reads a payload file, rejecting an oversized one without loading all of it.
fn read_payload(path: &std::path::Path) -> std::io::Result<Vec<u8>> {
    use std::io::Read as _;
    const BYTES_MAX: u64 = 2 << 20;
    let mut bytes = Vec::new();
    std::fs::File::open(path)?.take(BYTES_MAX + 1).read_to_end(&mut bytes)?;
    match bytes.len() as u64 > BYTES_MAX {
        true => Err(std::io::Error::other(
            "it exceeds 2 MiB, the maximum of limits.http_body_bytes_max",
        )),
        false => Ok(bytes),
    }
}

/// # Errors
/// Returns the failure with its exit code.
pub async fn send(send: SendMessageArgs, output: OutputMode) -> Result<(), CliError> {
    let bytes = match (&send.file, send.payload) {
        (Some(file), _) => read_payload(file).map_err(|error| {
            CliError::new(Exit::BadInput, format!("{} cannot be read", file.display())).because(error)
        })?,
        (None, text) => text.unwrap_or_default().into_bytes(),
    };
    let is_json = serde_json::from_slice::<serde::de::IgnoredAny>(&bytes).is_ok();
    let content_type = send.content_type.or(is_json.then(|| JSON.to_owned()));
    let mut body = Map::new();
    // Sent as bytes so that the device receives the payload unchanged.
    body.insert("payload_base64".into(), STANDARD.encode(bytes).into());
    body.extend(content_type.map(|text| ("content_type".to_owned(), text.into())));
    body.extend(send.ttl.map(|secs| ("ttl_secs".to_owned(), secs.into())));
    body.extend(send.message_id.map(|id| ("message_id".to_owned(), id.into())));
    body.insert("properties".into(), group_properties(send.properties));
    let path = device_path(&send.one.id, "/messages");
    let body = Some((JSON, Value::Object(body)));
    let response = call(&send.one.target, Method::POST, &path, vec![], body).await?.body;
    show_stored(output, &response);
    Ok(())
}

/// Groups property values into one array per name.
fn group_properties(properties: Vec<(String, String)>) -> Value {
    let mut object = Map::new();
    for (name, value) in properties {
        let values = object.entry(name).or_insert_with(|| json!([]));
        if let Value::Array(values) = values {
            values.push(value.into());
        }
    }
    Value::Object(object)
}

fn show_stored(output: OutputMode, response: &Value) {
    if output == OutputMode::Json {
        return output::json(response);
    }
    let text = |name: &str| {
        response
            .get(name)
            .and_then(Value::as_str)
            .unwrap_or_default()
            .to_owned()
    };
    let (id, expires) = (text("id"), text("expires_at"));
    output::line(&match (text("state").as_str(), response.get("repeated").is_some()) {
        ("queued", false) => format!("message {id} is queued until {expires}"),
        ("queued", true) => format!("message {id} was already queued, until {expires}"),
        _ => format!("message {id} was queued earlier and has completed: see `messages … feedback`"),
    });
}

/// # Errors
/// Returns the failure with its exit code.
pub async fn queue(queue: MessageQueueArgs, output: OutputMode) -> Result<(), CliError> {
    match queue.action {
        MessageQueueAction::List => page(&queue, "", output).await,
        MessageQueueAction::DeadLetters => page(&queue, "/dead", output).await,
        MessageQueueAction::Feedback => page(&queue, "/feedback", output).await,
        MessageQueueAction::Show => {
            let id = required_message_id(&queue)?;
            let response = call(&queue.target, Method::GET, &path(&queue, "", Some(id)), vec![], None).await?;
            super::device::show_device(output, &response.body);
            Ok(())
        }
        MessageQueueAction::Purge => delete_messages(&queue, "", output).await,
        MessageQueueAction::Drop => delete_messages(&queue, "/dead", output).await,
        MessageQueueAction::Replay if queue.all => replay_all(&queue, output).await,
        MessageQueueAction::Replay => {
            let response = replay(&queue, required_message_id(&queue)?).await?;
            show_stored(output, &response);
            Ok(())
        }
    }
}

fn path(queue: &MessageQueueArgs, list: &str, message_id: Option<&str>) -> String {
    let message = message_id.map(|id| format!("/{}", escape(id))).unwrap_or_default();
    device_path(&queue.id, &format!("/messages{list}{message}"))
}

fn required_message_id(queue: &MessageQueueArgs) -> Result<&str, CliError> {
    queue.message_id.as_deref().ok_or_else(|| {
        CliError::new(Exit::Usage, "no message id was specified")
            .advise("pass the message id after the action, or --all for all messages")
    })
}

async fn page(queue: &MessageQueueArgs, list: &str, output: OutputMode) -> Result<(), CliError> {
    let parameters = query(&[
        ("limit", Some(queue.limit.to_string())),
        ("cursor", queue.cursor.map(|cursor| cursor.to_string())),
    ]);
    let path = format!("{}{parameters}", path(queue, list, None));
    let page = call(&queue.target, Method::GET, &path, vec![], None).await?.body;
    if output == OutputMode::Json {
        output::json(&page);
        return Ok(());
    }
    let payload = Some(("/payload", "payload"));
    match queue.action {
        MessageQueueAction::Feedback => {
            show_rows(&page, &["seq", "message_id", "outcome", "delivery_count", "at"], None)
        }
        MessageQueueAction::DeadLetters => show_rows(
            &page,
            &["id", "reason", "delivery_count", "enqueued_at", "dead_at"],
            payload,
        ),
        _ => show_rows(
            &page,
            &["id", "state", "delivery_count", "enqueued_at", "expires_at"],
            payload,
        ),
    }
    if let Some(next) = page.get("next").filter(|next| !next.is_null()) {
        output::line(&format!("more results: continue with --cursor {next}"));
    }
    Ok(())
}

async fn delete_messages(queue: &MessageQueueArgs, list: &str, output: OutputMode) -> Result<(), CliError> {
    let id = if queue.all {
        None
    } else {
        Some(required_message_id(queue)?)
    };
    let response = call(&queue.target, Method::DELETE, &path(queue, list, id), vec![], None).await?;
    let count = |name: &str| response.body.get(name).and_then(Value::as_u64);
    match (output, count("purged"), count("dropped")) {
        (OutputMode::Json, ..) => output::json(&response.body),
        (_, Some(purged), _) => output::line(&format!("{purged} purged; `replay` requeues them")),
        (_, _, dropped) => output::line(&format!("{} dropped", dropped.unwrap_or(0))),
    }
    Ok(())
}

async fn replay(queue: &MessageQueueArgs, id: &str) -> Result<Value, CliError> {
    let body = queue.ttl.map(|secs| (JSON, json!({ "ttl_secs": secs })));
    let path = format!("{}/replay", path(queue, "/dead", Some(id)));
    Ok(call(&queue.target, Method::POST, &path, vec![], body).await?.body)
}

/// Replays the dead letters that exist at the start, in their original queue order.
async fn replay_all(queue: &MessageQueueArgs, output: OutputMode) -> Result<(), CliError> {
    let list = format!("{}?limit=1000", path(queue, "/dead", None));
    let page = call(&queue.target, Method::GET, &list, vec![], None).await?.body;
    let items = page.get("items").and_then(Value::as_array).cloned().unwrap_or_default();
    let mut replayed = Vec::new();
    for id in items.iter().filter_map(|item| item.get("id").and_then(Value::as_str)) {
        replayed.push(replay(queue, id).await?);
    }
    match output {
        OutputMode::Json => output::json(&json!({ "items": replayed })),
        OutputMode::Table => output::line(&format!("{} queued again", replayed.len())),
    }
    Ok(())
}

fn property(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => Err("must be NAME=VALUE".to_owned()),
    }
}

fn ttl_secs(text: &str) -> Result<u32, String> {
    let secs = match text.parse::<u64>() {
        Ok(secs) => secs,
        Err(_) => duration::parse(text)?.as_millis().div_ceil(1000) as u64,
    };
    u32::try_from(secs).map_err(|_| "is too long".to_owned())
}
