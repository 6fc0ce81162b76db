//! `holdfast device watch`: streams live device events.

use std::time::Duration;

use base64::prelude::{Engine as _, BASE64_STANDARD};
use clap::Args;
use node_api::events::{EventParams, EventSummary};
use serde::Deserialize as _;
use serde_json::Value;

use super::{client, display_value, ClusterTarget};
use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode};

/// Maximum line length: an event with the largest body, base64-encoded.
const LINE_BYTES_MAX: usize = 4 << 20;
/// Delay before reconnecting.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Read timeout. An idle stream sends a keep-alive every 15 s.
const READ_TIMEOUT: Duration = Duration::from_secs(45);

#[derive(Args, Clone, Debug)]
#[command(
    after_help = "Examples:\n  holdfast device watch --dir /tmp/hf\n  holdfast device watch lamp-1 'pump-*' --kinds \
         telemetry,twin --output json\n\n\
         Runs until interrupted. After a disconnect it resumes where it left off, on another node if necessary. With \
         --output json\neach line is one event. Three kinds describe the stream itself: failover (a shard has a new \
         leader), gap (events\nmay be missing) and missed (events were dropped because the client read too slowly)."
)]
pub struct DeviceWatchArgs {
    /// Device ids, or prefixes that end with * [default: all]
    #[arg(value_name = "ID")]
    ids: Vec<String>,
    /// Only these kinds: telemetry, twin, session, registration, message
    #[arg(long, value_name = "KINDS")]
    kinds: Option<String>,
    /// Only telemetry of these streams
    #[arg(long, value_name = "STREAMS")]
    streams: Option<String>,
    /// Only events that match this expression, such as: body.temperature > 30
    #[arg(long = "where", value_name = "EXPRESSION")]
    condition: Option<String>,
    /// Continue after the event with this id
    #[arg(long, value_name = "ID")]
    after: Option<String>,
    /// Exit after this many events
    #[arg(long, value_name = "N")]
    count: Option<u64>,
    #[command(flatten)]
    target: ClusterTarget,
}

impl DeviceWatchArgs {
    /// # Errors
    /// Returns the failure with its exit code. A lost connection is retried, not reported as a failure.
    pub async fn run(self, output: OutputMode) -> Result<(), CliError> {
        let client = client(&self.target)?;
        let ids = (!self.ids.is_empty()).then(|| self.ids.join(","));
        let params = EventParams {
            devices: ids,
            streams: self.streams.clone(),
            kinds: self.kinds.clone(),
            condition: self.condition.clone(),
            after: None,
        };
        let mut feed = EventStreamPrinter {
            output,
            cursor: self.after.clone(),
            next_cursor: None,
            remaining: self.count,
        };
        let mut is_reported = false;
        loop {
            match client
                .open_events(&params, feed.cursor.as_deref())
                .await
                .map_err(CliError::from)
            {
                Ok(response) => {
                    is_reported = false;
                    let is_done = tokio::select! {
                        is_done = feed.read(response) => is_done,
                        () = client.node_hangs() => false,
                    };
                    if is_done {
                        return Ok(());
                    }
                    eprintln!("the event stream was interrupted; reconnecting");
                }
                Err(failure) if failure.exit != Exit::Unavailable => return Err(failure),
                Err(failure) => {
                    if !std::mem::replace(&mut is_reported, true) {
                        eprintln!("{failure}\nwaiting for a node to respond");
                    }
                }
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

struct EventStreamPrinter {
    output: OutputMode,
    cursor: Option<String>,
    next_cursor: Option<String>,
    remaining: Option<u64>,
}

impl EventStreamPrinter {
    /// Prints incoming events. Returns `true` when the requested count is reached.
    async fn read(&mut self, mut response: reqwest::Response) -> bool {
        let mut buffer = Vec::new();
        self.next_cursor = None;
        loop {
            let chunk = match tokio::time::timeout(READ_TIMEOUT, response.chunk()).await {
                Ok(Ok(Some(chunk))) => chunk,
                _ => return false,
            };
            buffer.extend_from_slice(&chunk);
            while let Some(end) = buffer.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = buffer.drain(..=end).collect();
                if self.line(String::from_utf8_lossy(&line).trim_end()) {
                    return true;
                }
            }
            if buffer.len() > LINE_BYTES_MAX {
                return false;
            }
        }
    }

    /// Handles one line. The cursor advances only after its event is printed, or if the id came without an event.
    fn line(&mut self, line: &str) -> bool {
        if let Some(id) = line.strip_prefix("id: ") {
            self.next_cursor = Some(id.to_owned());
        }
        let Some(text) = line.strip_prefix("data: ") else {
            if line.is_empty() {
                self.cursor = self.next_cursor.take().or(self.cursor.take());
            }
            return false;
        };
        match (self.output, serde_json::from_str::<Value>(text)) {
            (OutputMode::Table, Ok(event)) => output::line(&format_event(&event)),
            _ => output::line(text),
        }
        self.cursor = self.next_cursor.take().or(self.cursor.take());
        if let Some(remaining) = &mut self.remaining {
            *remaining = remaining.saturating_sub(1);
        }
        self.remaining == Some(0)
    }
}

/// Formats an event as one line: time, device, kind, then the fields specific to that kind.
pub fn format_event(event: &Value) -> String {
    let Ok(mut event) = EventSummary::deserialize(event) else {
        return event.to_string();
    };
    show_as_text(&mut event);
    let (time, device) = (event.time.as_deref(), event.device.as_deref());
    let head = format!(
        "{:24}  {:20}  {:12}",
        time.unwrap_or_default(),
        device.unwrap_or_default(),
        event.kind
    );
    let number = |value: Option<u64>| value.map(|value| value.to_string());
    let fields = if event.device.is_some() {
        vec![
            ("seq", number(event.seq)),
            ("stream", event.stream),
            ("section", event.section),
            ("section_version", number(event.section_version)),
            ("change", event.change),
            ("status", event.status),
            ("cause", event.cause),
            ("body", event.body.as_ref().map(display_value)),
            ("body_base64", event.body_base64),
            ("decoded", event.decoded.as_ref().map(display_value)),
        ]
    } else {
        vec![
            ("shard", number(event.shard.map(u64::from))),
            ("term", number(event.term)),
            ("leader", number(event.leader)),
            ("count", number(event.count)),
            ("reason", event.reason),
        ]
    };
    let tail: Vec<String> = fields
        .into_iter()
        .filter_map(|(name, value)| Some(format!("{name}={}", value.filter(|value| !value.is_empty())?)))
        .collect();
    let mut line = format!("{head}  {}", tail.join(" ")).replace('\n', "\\n");
    output::escape_controls(&mut line);
    line
}

/// Shows a payload that is decoded from text as that text, instead of in base64.
fn show_as_text(event: &mut EventSummary) {
    let encoded = event.body_base64.as_ref().filter(|_| event.decoded.is_some());
    let text = encoded.and_then(|it| String::from_utf8(BASE64_STANDARD.decode(it).ok()?).ok());
    if let Some(text) = text.filter(|it| !it.trim_end().contains(char::is_control)) {
        (event.body, event.body_base64) = (Some(text.trim_end().into()), None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_payload_is_shown_as_text() {
        let event = serde_json::json!({"kind": "telemetry", "device": "a", "body_base64": "T04=", "decoded": {}});
        assert!(format_event(&event).ends_with("  body=ON decoded={}"));
    }

    #[test]
    fn text_from_a_device_neither_controls_the_terminal_nor_starts_a_line() {
        let event = serde_json::json!({"kind": "telemetry", "device": "lamp-1", "body": "\u{1b}[2J\r\nON"});
        assert!(format_event(&event).ends_with(r"body=\u{1b}[2J\r\nON"));
    }

    #[test]
    fn event_is_formatted_as_one_line() {
        let event = serde_json::json!({
            "time": "2026-11-25T02:00:00.000Z", "kind": "telemetry", "device": "lamp-1", "seq": 7, "stream": "",
            "body": { "t": 1 },
        });
        assert_eq!(
            format_event(&event),
            "2026-11-25T02:00:00.000Z  lamp-1                telemetry     seq=7 body={\"t\":1}"
        );
    }
}
