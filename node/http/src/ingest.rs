//! Telemetry ingestion over HTTP, for single messages and batches, with the same guarantees as MQTT.
//!
//! The idempotency key of a single message is its message id; a batch has one key for all its messages. A retry gets
//! the same result as the first request. Reusing a key for different messages is a client error.

use std::sync::Arc;
use std::time::{Duration, Instant};

use actix_web::{web, HttpResponse};
use actors::device::{check_telemetry, Command, CommandResponse, TelemetryMessage, WriteOrigin};
use actors::id::{DeviceKey, TenantId};
use actors::payload::accepted_event_times;
use actors::ports::{CallError, CallReply};
use actors::time::Timestamp;
use actors::wire::duration;
use actors::wire::receipt::Receipt;
use base64::engine::general_purpose::STANDARD;
use base64::Engine as _;
use cluster::api::TelemetryQuery;
use cluster::quota::{billable_messages, Meter, QuotaKind};
use node_api::telemetry::{BatchItem, BatchOutcome, BatchStored, TelemetryStored};
use node_base::clock::now;
use node_base::rfc3339;
use serde_json::value::RawValue;

use super::body::{HttpRequestBody, JSON};
use super::context::{unexpected_reply, HttpAppState, HttpRequestContext};
use super::device_auth;
use super::problem::{AccessKind, HttpProblem, ProblemKind};
use super::respond::receipt;
use super::telemetry::{id_header, message, record_ingest_metrics};

/// Marks a response that repeats the result of an earlier request with the same key.
pub const REPLAYED_HEADER: &str = "Idempotency-Replayed";
const NDJSON: &str = "application/x-ndjson";
/// Maximum number of messages per batch.
const BATCH_MAX: usize = 1000;

#[utoipa::path(post, path = "/api/v1/devices/{id}/telemetry", tag = "telemetry", operation_id = "postTelemetry",
    params(("id" = String, Path, description = "Device id"),
        ("Idempotency-Key" = Option<String>, Header, description = "Message id, at most 128 bytes. A retry with the same id is stored once"),
        ("X-Holdfast-Stream" = Option<String>, Header, description = "Stream name: at most 256 bytes of UTF-8, without `+`, `#` and control characters"),
        ("X-Holdfast-Device-Time" = Option<String>, Header, description = "The device's own timestamp: RFC 3339, or milliseconds since the Unix epoch"),
        ("X-Holdfast-Property-{name}" = Option<String>, Header, description = "User properties; names in lower case, at most 64")),
    request_body(content(("application/json"), ("application/octet-stream")), description = "The raw payload"),
    responses((status = 201, description = "Stored on a majority of the replicas", body = TelemetryStored),
        (status = 200, description = "Already stored under this message id; Idempotency-Replayed is true", body = TelemetryStored),
        (status = 422, description = "The key was used for another message"),
        (status = 429, description = "The shard is overloaded, or the tenant has exceeded its rate limit; retry after Retry-After")))]
pub async fn post(
    context: HttpRequestContext,
    id: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let device = context.device(&id)?;
    let telemetry = message(context.headers(), body)?;
    let command = Command::RecordTelemetry {
        origin: WriteOrigin::Operator,
        telemetry: telemetry.clone(),
    };
    let messages = billable_messages(telemetry.body.len());
    let reply = record(&context, &device, (command, messages)).await?;
    let CommandResponse::Telemetry { seq, repeated } = reply.answer else {
        return Err(unexpected_reply(&reply.answer));
    };
    let mut response = if repeated {
        check_matches_stored(&context, &device, seq, &telemetry).await?;
        let mut response = HttpResponse::Ok();
        response.insert_header((REPLAYED_HEADER, "true"));
        response
    } else {
        HttpResponse::Created()
    };
    receipt(&mut response, reply.receipt);
    Ok(response.json(TelemetryStored {
        seq: (seq > 0).then_some(seq),
        receipt: reply.receipt.map(|r| r.to_string()),
        repeated,
    }))
}

/// Charges `messages` to the tenant's quota and runs the command.
pub(super) async fn record(
    context: &HttpRequestContext,
    device: &DeviceKey,
    (command, messages): (Command, u64),
) -> Result<CallReply, HttpProblem> {
    let meter = check_rate_limit(&context.app, device.tenant)?;
    meter.take(messages, Instant::now());
    meter.count(messages);
    let is_tls = context
        .request
        .conn_data::<crate::worker::Encrypted>()
        .is_some_and(|it| it.0);
    meter.slis.listeners.note(if is_tls { "https" } else { "http" });
    let (started, count) = (
        Instant::now(),
        match &command {
            Command::RecordBatch { telemetry, .. } => telemetry.len() as u64,
            _ => 1,
        },
    );
    let services = context.app.config.data_services.as_ref();
    let max_lateness = services.and_then(|it| it.archive.max_lateness());
    let warning = max_lateness.and_then(|max| device_time_warning(&command, now(), max));
    let result = store(context, device, command).await;
    if result.is_ok() {
        super::warnings::set(context, warning.into_iter());
    }
    if result.as_ref().err().is_none_or(crate::slos::is_server_failure) {
        meter.slis.record(
            cluster::slo::SloIndicator::Ingest,
            result
                .is_ok()
                .then(|| started.elapsed() + meter.slis.freeze.wait_before(started)),
            count,
        );
    }
    let answer = result.as_ref().map(|reply| &reply.answer);
    if let (Ok(CommandResponse::Telemetry { seq, .. }), Some(services)) = (answer, services) {
        context
            .app
            .backlogs
            .push(&services.cluster, &meter, (device, *seq), started);
    }
    result
}

/// Reports the device times that the archive will not use. Times in payloads are not read, to keep ingestion cheap.
fn device_time_warning(command: &Command, arrival: Timestamp, max_lateness: Duration) -> Option<String> {
    let messages = match command {
        Command::RecordTelemetry { telemetry, .. } => std::slice::from_ref(telemetry),
        Command::RecordBatch { telemetry, .. } => telemetry.as_slice(),
        _ => return None,
    };
    let accepted = accepted_event_times(arrival, max_lateness.as_millis() as u64);
    let times = messages.iter().filter_map(|message| message.device_time);
    let count = times.filter(|time| !accepted.contains(time)).count();
    (count > 0).then(|| {
        format!(
            "the device time of {count} of {} messages is older than archive.max_lateness ({}) or in the future, so \
             SQL and the archive use the arrival time instead; check the device's clock, or raise \
             archive.max_lateness before you import history",
            messages.len(),
            duration::show(max_lateness)
        )
    })
}

async fn store(context: &HttpRequestContext, device: &DeviceKey, command: Command) -> Result<CallReply, HttpProblem> {
    let _permit = context.acquire_permit(device).await?;
    let timer = crate::device_trace::requests::tracer(&context.request, device).map(|it| it.time(&command));
    let call = context.app.backend.call(device, command, context.remaining());
    let outcome = context.finish(async { Ok(call.await) }, AccessKind::Write).await;
    // A timeout also means that the outcome is unknown.
    let outcome = outcome.unwrap_or(Err(CallError::Unknown));
    if let Some(timer) = timer {
        timer.finish(&outcome);
    }
    record_ingest_metrics(&outcome);
    outcome.map_err(|e| device_auth::write_problem(&context.principal.caller, e))
}

/// Returns the tenant's rate meter if the tenant may send another message now.
pub fn check_rate_limit(app: &HttpAppState, tenant: TenantId) -> Result<Arc<Meter>, HttpProblem> {
    let meter = app.backend.meter(tenant);
    let Some(wait) = meter.wait(Instant::now()) else {
        return Ok(meter);
    };
    meter.refused(QuotaKind::Messages);
    let tenants = app.backend.tenants();
    let quota = tenants.borrow().get(tenant).map(|tenant| tenant.quota);
    let max = quota.and_then(|quota| quota.messages_per_sec).unwrap_or_default();
    Err(HttpProblem::rate_exceeded(max, wait))
}

/// Checks that a retry matches the message stored under `seq`. The check passes if that message is no longer retained
/// or cannot be read: it was acknowledged, and an error would suggest that it was not stored.
async fn check_matches_stored(
    context: &HttpRequestContext,
    device: &DeviceKey,
    seq: u64,
    sent: &TelemetryMessage,
) -> Result<(), HttpProblem> {
    let Some(after_seq) = seq.checked_sub(1) else {
        return Ok(());
    };
    let query = TelemetryQuery {
        after_seq,
        limit: 1,
        ..TelemetryQuery::default()
    };
    let page = context.app.backend.telemetry(device, query, context.remaining());
    let Ok(page) = context.finish(page, AccessKind::Read).await else {
        return Ok(());
    };
    let stored = page.rows.into_iter().find(|row| row.seq == seq);
    match stored.map(|row| row.telemetry) {
        Some(stored) if stored.body != sent.body || stored.stream != sent.stream => Err(HttpProblem::new(
            ProblemKind::KeyReused,
            format!(
                "this Idempotency-Key was already used for a different message (seq {seq}); nothing was stored. Use a \
                 new key for each message"
            ),
        )
        .with("seq", seq)),
        _ => Ok(()),
    }
}

#[utoipa::path(post, path = "/api/v1/devices/{id}/telemetry/batch", tag = "telemetry", operation_id = "postTelemetryBatch",
    params(("id" = String, Path, description = "Device id"),
        ("Idempotency-Key" = Option<String>, Header, description = "Identifies the batch, so that a retry is stored \
             once. Items without a message id get the key, a slash and their zero-based index as id")),
    request_body(content((Vec<BatchItem> = "application/json"), (String = "application/x-ndjson")),
        description = "1 to 1000 messages, as an array or one object per line. They are stored in order, in one commit"),
    responses((status = 200, description = "All messages are stored", body = BatchStored),
        (status = 207, description = "Some messages were rejected; each item has its own status", body = BatchStored),
        (status = 422, description = "The key was used for another batch")))]
pub async fn batch(
    context: HttpRequestContext,
    id: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let device = context.device(&id)?;
    let key = id_header(context.headers())?;
    let items = items(&body)?;
    let read: Vec<Result<TelemetryMessage, String>> = items
        .iter()
        .enumerate()
        .map(|(at, text)| telemetry(text, key.as_deref(), at))
        .collect();
    let valid: Vec<TelemetryMessage> = read.iter().flatten().cloned().collect();
    let (results, at) = if valid.is_empty() {
        (Vec::new(), None)
    } else {
        let messages = valid.iter().map(|message| billable_messages(message.body.len())).sum();
        let command = Command::RecordBatch { telemetry: valid, key };
        let reply = record(&context, &device, (command, messages)).await;
        let reply = reply.map_err(|problem| match problem.kind {
            ProblemKind::MessageIdTaken => batch_key_reused(),
            _ => problem,
        })?;
        let CommandResponse::Batch(results) = reply.answer else {
            return Err(unexpected_reply(&reply.answer));
        };
        (results, reply.receipt)
    };
    let mut results = results.into_iter();
    let outcomes = read.into_iter().enumerate().map(|(index, item)| match item {
        Ok(_) => outcome(results.next().unwrap_or((0, true)), at),
        Err(reason) => {
            crate::rejected_requests::report_batch_item(&context.request, index, &reason);
            BatchOutcome {
                status: ProblemKind::TelemetryInvalid.status(),
                seq: None,
                receipt: None,
                error: Some(reason),
            }
        }
    });
    let items: Vec<BatchOutcome> = outcomes.collect();
    let count = |status| items.iter().filter(|item| item.status == status).count();
    let (stored, repeated) = (count(201), count(200));
    let refused = items.len() - stored - repeated;
    let mut response = if refused == 0 {
        HttpResponse::Ok()
    } else {
        HttpResponse::MultiStatus()
    };
    receipt(&mut response, at);
    Ok(response.json(BatchStored {
        items,
        stored,
        repeated,
        refused,
    }))
}

fn batch_key_reused() -> HttpProblem {
    HttpProblem::new(
        ProblemKind::KeyReused,
        "this Idempotency-Key was already used for a batch with different messages; nothing was stored. Use a new key \
         for each batch, including a batch of corrected messages",
    )
}

fn outcome((seq, repeated): (u64, bool), at: Option<Receipt>) -> BatchOutcome {
    BatchOutcome {
        status: if repeated { 200 } else { 201 },
        seq: (seq > 0).then_some(seq),
        receipt: at.filter(|_| !repeated).map(|at| Receipt { seq, ..at }.to_string()),
        error: None,
    }
}

/// Splits the body into raw items, which are validated individually.
fn items(body: &HttpRequestBody) -> Result<Vec<Box<RawValue>>, HttpProblem> {
    let lines = body.content_type.as_deref().is_some_and(|input| {
        let essence = input.split(';').next().unwrap_or_default().trim();
        essence.eq_ignore_ascii_case(NDJSON)
    });
    let items = if lines {
        let bytes = body.without_bom();
        let text = std::str::from_utf8(&bytes).map_err(|_| bad_batch("the body is not UTF-8"))?;
        let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
        // A line that is not JSON becomes one rejected item, like any other invalid item.
        lines
            .map(|line| serde_json::from_str(line).unwrap_or_else(|_| null()))
            .collect()
    } else {
        body.json::<Vec<Box<RawValue>>>(&[JSON, NDJSON])?
    };
    match items.len() {
        0 => Err(bad_batch("the batch is empty")),
        1..=BATCH_MAX => Ok(items),
        count => Err(HttpProblem::new(
            ProblemKind::TooLarge,
            format!("the batch has {count} messages, but at most {BATCH_MAX} are allowed; nothing was stored"),
        )
        .with("max_items", BATCH_MAX as u64)),
    }
}

fn null() -> Box<RawValue> {
    RawValue::from_string("null".to_owned()).expect("null is JSON")
}

fn bad_batch(reason: &str) -> HttpProblem {
    HttpProblem::new(
        ProblemKind::InvalidBody,
        format!("{reason}; send a JSON array of messages, or one message per line as {NDJSON}"),
    )
}

fn telemetry(text: &RawValue, key: Option<&str>, at: usize) -> Result<TelemetryMessage, String> {
    if !text.get().trim_start().starts_with('{') {
        return Err("the message is not a JSON object".to_owned());
    }
    let item: BatchItem = serde_json::from_str(text.get()).map_err(|e| e.to_string())?;
    let (body, default_type) = match (item.body, item.body_base64) {
        (Some(body), None) => (body.get().as_bytes().to_vec(), Some(JSON.to_owned())),
        (None, Some(base64)) => {
            let bytes = STANDARD
                .decode(base64)
                .map_err(|_| "body_base64 is not base64".to_owned())?;
            (bytes, None)
        }
        _ => return Err("exactly one of body and body_base64 is required".to_owned()),
    };
    let device_time = item.device_time.as_deref().map(|text| {
        rfc3339::parse(text).ok_or_else(|| "device_time is neither RFC 3339 nor milliseconds since 1970".to_owned())
    });
    let properties: Vec<(String, String)> = item.properties.into_iter().collect();
    let of_properties = || actors::event_time::from_properties(&properties).ok().flatten();
    let device_time = device_time.transpose()?.or_else(of_properties);
    let telemetry = TelemetryMessage {
        stream: item.stream,
        content_type: item.content_type.or(default_type),
        properties,
        device_time,
        message_id: item.message_id.or_else(|| key.map(|key| format!("{key}/{at}"))),
        body,
    };
    check_telemetry(&telemetry).map_err(|refusal| refusal.to_string())?;
    Ok(telemetry)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn device_times_that_the_archive_replaces_have_a_warning() {
        let (arrival, max_lateness) = (Timestamp(1_000_000), Duration::from_secs(10));
        let warning = |command: Command| device_time_warning(&command, arrival, max_lateness);
        let at = |time: Option<u64>| TelemetryMessage {
            device_time: time.map(Timestamp),
            ..TelemetryMessage::default()
        };
        let cases = [
            (None, false),
            (Some(990_000), false),
            (Some(989_999), true),
            (Some(1_300_000), false),
            (Some(1_300_001), true),
        ];
        for (time, expected) in cases {
            let (origin, telemetry) = (WriteOrigin::Operator, at(time));
            let text = warning(Command::RecordTelemetry { origin, telemetry });
            assert_eq!(text.is_some(), expected, "{time:?}");
        }
        let telemetry = Vec::from(cases.map(|(time, _)| at(time)));
        let text = warning(Command::RecordBatch { telemetry, key: None }).unwrap();
        assert!(text.contains("2 of 5 messages") && text.contains("(10s)"), "{text}");
    }
}
