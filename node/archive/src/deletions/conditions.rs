//! Evaluates the conditions of erasures and policy changes on archived rows.
//!
//! A file can still have the values of a decoder that has since been corrected. Its payloads are therefore decoded
//! again, so that a deletion selects the same messages in it as in the shards and in the rewritten files.

use std::ops::Range;

use actors::device::TelemetryMessage;
use actors::expr::Expr;
use actors::payload::{archived_pack, DecoderSet, MessageFields, PayloadItem};
use actors::time::Timestamp;
use cluster::ErasureMatcher;
use serde_json::Value;
use worker_protocol::row::MessageRow;

/// Whether the message may have other rows.
pub(super) fn is_pack_row(row: &MessageRow) -> bool {
    let is_reading = |json| row.item > 0 || archived_pack(&message_of(row), time(row.enqueued_at), json).is_some();
    row.decoded.as_deref().is_some_and(is_reading)
}

pub(super) fn is_erased(matcher: &ErasureMatcher, decoders: &DecoderSet, range: &Range<i64>, row: &MessageRow) -> bool {
    let (device, stored_at) = (row.device.as_str(), time(row.enqueued_at));
    let is_covered = matcher.cutoff(device).is_some_and(|until| stored_at <= until);
    if !is_covered || matcher.is_whole_device() {
        return is_covered;
    }
    // The `time` column decides, even if the retention policy has changed since.
    let (is_in_range, mut message) = (range.contains(&row.time), message_of(row));
    let is_final = |_: &&String| current_body(decoders, row, &message).is_none();
    let Some(json) = row.decoded.as_ref().filter(is_final) else {
        return is_in_range && matcher.matches(device, stored_at, &message, Some(time(row.time)));
    };
    if is_in_range && matcher.matches_decoded(device, stored_at, &message, (time(row.time), json)) {
        return true;
    }
    // Only a pack's first row has the full names and the records. Its device time is that of its reading.
    message.device_time = None;
    matcher.matches_pack(device, stored_at, &message, json)
}

pub(super) fn any_reading_satisfies(row: &MessageRow, decoders: &DecoderSet, condition: &Option<Expr>) -> bool {
    let message = message_of(row);
    let satisfies = |item: Option<PayloadItem<'_>>| MessageFields::new(&row.device, &message, item).satisfy(condition);
    if let Some(body) = current_body(decoders, row, &message) {
        return satisfies(Some(PayloadItem::Body(&body)));
    }
    let Some(json) = &row.decoded else {
        return satisfies(None);
    };
    match archived_pack(&message, time(row.enqueued_at), json) {
        Some(pack) if json.starts_with('{') => pack.items().any(|item| satisfies(Some(item))),
        _ => satisfies(Some(PayloadItem::Body(&serde_json::from_str(json).unwrap_or_default()))),
    }
}

/// `None` if the row's own values count: no decoder can read the payload, or the message is a pack.
fn current_body(decoders: &DecoderSet, row: &MessageRow, message: &TelemetryMessage) -> Option<Value> {
    decoders.decoder_of(&row.device, message).filter(|_| row.item == 0)?;
    match decoders.format_of(&row.device, message) {
        format if format.has_readings() => None,
        format => Some(format.decode(message, time(row.enqueued_at)).ok()?.body),
    }
}

fn time(millis: i64) -> Timestamp {
    Timestamp(millis.max(0) as u64)
}

fn message_of(row: &MessageRow) -> TelemetryMessage {
    TelemetryMessage {
        stream: row.stream.clone(),
        content_type: row.content_type.clone(),
        properties: row.properties.clone(),
        device_time: row.device_time.map(time),
        message_id: row.message_id.clone(),
        body: row.payload.clone(),
    }
}
