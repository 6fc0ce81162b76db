//! `holdfast device send` and `holdfast device messages`: manage a device's message queue over the HTTP API.

use std::collections::BTreeMap;
use std::path::PathBuf;

use actors::wire::duration;
use base64::engine::general_purpose::STANDARD;
use base64::Engine as _;
use clap::{Args, ValueEnum};
use node_api::client::{ApiClient, ApiResponse};
use node_api::messages::{
    FeedbackItem, FeedbackList, MessageBody, MessageItem, MessageList, MessageStored, ReplayBody,
};
use node_api::telemetry::PropertyValues;
use node_profiles::NAME_PROPERTY;
use serde_json::json;
use serde_json::value::RawValue;

use super::device::{client, display_payload, show_device, DeviceArgs};
use super::failure::{CliError, Exit};
use super::output::{self, OutputMode};

#[derive(Args, Clone, Debug)]
pub struct SendMessageArgs {
    #[command(flatten)]
    one: DeviceArgs,
    /// Name of the command, from which the device's profile builds the topic; sent as the property hf-name
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    name: Option<String>,
    /// Payload as text
    #[arg(
        long,
        value_name = "TEXT",
        conflicts_with = "file",
        required_unless_present = "file",
        allow_negative_numbers = true
    )]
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
    /// Maximum number of results, 1 to 1000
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
    if bytes.len() as u64 > BYTES_MAX {
        Err(std::io::Error::other(
            "it exceeds 2 MiB, the maximum of limits.http_body_bytes_max",
        ))
    } else {
        Ok(bytes)
    }
}

pub async fn send(send: SendMessageArgs, output: OutputMode) -> Result<(), CliError> {
    let bytes = match (&send.file, send.payload) {
        (Some(file), _) => read_payload(file).map_err(|error| {
            CliError::new(Exit::BadInput, format!("{} cannot be read", file.display())).because(error)
        })?,
        (None, text) => text.unwrap_or_default().into_bytes(),
    };
    let is_json = serde_json::from_slice::<serde::de::IgnoredAny>(&bytes).is_ok();
    let content_type = send.content_type.or(is_json.then(|| "application/json".to_owned()));
    let mut properties = group_properties(send.properties);
    if let Some(name) = send.name {
        properties.insert(NAME_PROPERTY.to_owned(), PropertyValues::Many(vec![name]));
    }
    let body = MessageBody {
        payload: None,
        // Sent as bytes so that the device receives the payload unchanged.
        payload_base64: Some(STANDARD.encode(bytes)),
        properties,
        content_type,
        ttl_secs: send.ttl,
        message_id: send.message_id,
    };
    let client = client(&send.one.target)?;
    show_stored(output, &client.send_message(&send.one.id, &body).await?);
    Ok(())
}

/// Groups property values into one array per name.
fn group_properties(properties: Vec<(String, String)>) -> BTreeMap<String, PropertyValues> {
    let mut groups = BTreeMap::<String, Vec<String>>::new();
    for (name, value) in properties {
        groups.entry(name).or_default().push(value);
    }
    groups
        .into_iter()
        .map(|(name, values)| (name, PropertyValues::Many(values)))
        .collect()
}

fn show_stored(output: OutputMode, response: &ApiResponse<MessageStored>) {
    if output == OutputMode::Json {
        return output::json(&response.raw);
    }
    let stored = &response.body;
    let (id, expires) = (&stored.id, stored.expires_at.as_deref().unwrap_or_default());
    output::line(&match (stored.state.as_str(), stored.repeated) {
        ("queued", false) => format!("message {id} is queued until {expires}"),
        ("queued", true) => format!("message {id} was already queued, until {expires}"),
        _ => format!("message {id} was queued earlier and has completed: see `messages … feedback`"),
    });
}

pub async fn queue(queue: MessageQueueArgs, output: OutputMode) -> Result<(), CliError> {
    let (device, limit, cursor) = (queue.id.as_str(), queue.limit, queue.cursor);
    // Created after the arguments are checked, so that a usage error is reported first.
    let connect = || client(&queue.target);
    match queue.action {
        MessageQueueAction::List => show_page(
            output,
            connect()?.queued_messages(device, limit, cursor).await?,
            show_queue,
        ),
        MessageQueueAction::DeadLetters => show_page(
            output,
            connect()?.dead_messages(device, limit, cursor).await?,
            show_dead_letters,
        ),
        MessageQueueAction::Feedback => show_page(
            output,
            connect()?.message_feedback(device, limit, cursor).await?,
            show_feedback,
        ),
        MessageQueueAction::Show => {
            let id = required_message_id(&queue)?;
            show_device(output, &connect()?.message(device, id).await?.raw);
        }
        MessageQueueAction::Purge => {
            let id = selected_message_id(&queue)?;
            let response = connect()?.purge_messages(device, id).await?;
            match output {
                OutputMode::Json => output::json(&response.raw),
                OutputMode::Table => output::line(&format!("{} purged; `replay` requeues them", response.body.purged)),
            }
        }
        MessageQueueAction::Drop => {
            let id = selected_message_id(&queue)?;
            let response = connect()?.drop_dead_messages(device, id).await?;
            output.print_line(&response.raw, &format!("{} dropped", response.body.dropped));
        }
        MessageQueueAction::Replay => match selected_message_id(&queue)? {
            Some(id) => show_stored(output, &replay(&connect()?, &queue, id).await?),
            None => replay_all(&connect()?, &queue, output).await?,
        },
    }
    Ok(())
}

fn required_message_id(queue: &MessageQueueArgs) -> Result<&str, CliError> {
    queue.message_id.as_deref().ok_or_else(|| {
        CliError::new(Exit::Usage, "no message id was specified")
            .advise("pass the message id after the action, or --all for all messages")
    })
}

/// The message id, or `None` for all messages.
fn selected_message_id(queue: &MessageQueueArgs) -> Result<Option<&str>, CliError> {
    if queue.all {
        Ok(None)
    } else {
        required_message_id(queue).map(Some)
    }
}

/// Prints a page. `show_table` prints its rows and returns the cursor of the next page.
fn show_page<T>(output: OutputMode, page: ApiResponse<T>, show_table: fn(T) -> Option<u64>) {
    if output == OutputMode::Json {
        return output::json(&page.raw);
    }
    if let Some(next) = show_table(page.body) {
        output::line(&format!("more results: continue with --cursor {next}"));
    }
}

fn show_queue(page: MessageList) -> Option<u64> {
    let row = |item: MessageItem| {
        vec![
            item.id,
            item.state,
            item.delivery_count.to_string(),
            item.enqueued_at,
            item.expires_at.unwrap_or_default(),
            display_message(item.payload.as_deref(), item.payload_base64.as_deref()),
        ]
    };
    let header = ["id", "state", "delivery_count", "enqueued_at", "expires_at", "payload"];
    output::table(&header, page.items.into_iter().map(row).collect());
    page.next
}

fn show_dead_letters(page: MessageList) -> Option<u64> {
    let row = |item: MessageItem| {
        vec![
            item.id,
            item.reason.unwrap_or_default(),
            item.delivery_count.to_string(),
            item.enqueued_at,
            item.dead_at.unwrap_or_default(),
            display_message(item.payload.as_deref(), item.payload_base64.as_deref()),
        ]
    };
    let header = ["id", "reason", "delivery_count", "enqueued_at", "dead_at", "payload"];
    output::table(&header, page.items.into_iter().map(row).collect());
    page.next
}

fn show_feedback(page: FeedbackList) -> Option<u64> {
    let row = |item: FeedbackItem| {
        vec![
            item.seq.to_string(),
            item.message_id,
            item.outcome,
            item.delivery_count.to_string(),
            item.at,
        ]
    };
    let header = ["seq", "message_id", "outcome", "delivery_count", "at"];
    output::table(&header, page.items.into_iter().map(row).collect());
    page.next
}

async fn replay(
    client: &ApiClient,
    queue: &MessageQueueArgs,
    id: &str,
) -> Result<ApiResponse<MessageStored>, CliError> {
    let body = queue.ttl.map(|secs| ReplayBody { ttl_secs: Some(secs) });
    Ok(client.replay_message(&queue.id, id, body.as_ref()).await?)
}

/// Replays the dead letters that exist at the start, in their original queue order.
async fn replay_all(client: &ApiClient, queue: &MessageQueueArgs, output: OutputMode) -> Result<(), CliError> {
    let mut replayed = Vec::new();
    for item in client.dead_messages(&queue.id, 1000, None).await?.body.items {
        replayed.push(replay(client, queue, &item.id).await?.raw);
    }
    output.print_line(
        &json!({ "items": replayed }),
        &format!("{} queued again", replayed.len()),
    );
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

/// Like [`display_payload`], but decodes printable text, such as the `ON` for a plug.
fn display_message(json: Option<&RawValue>, base64: Option<&str>) -> String {
    let text = base64.and_then(|encoded| String::from_utf8(STANDARD.decode(encoded).ok()?).ok());
    text.map(|text| text.trim_end().to_owned())
        .filter(|text| !text.is_empty() && !text.contains(char::is_control))
        .unwrap_or_else(|| display_payload(json, base64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_printable_text_is_decoded() {
        for (base64, expected) in [("T04=", "ON"), ("T04K", "ON"), ("AAE=", "AAE="), ("/w==", "/w==")] {
            assert_eq!(display_message(None, Some(base64)), expected);
        }
    }
}
