//! Exports history records as JSON for analysis with external tools.

use actor_types::id::ShardId;
use actor_types::wire::receipt::Receipt;
use serde_json::{json, Value};

use super::op::{ConnectionEventKind, HistoryOp, HistoryRecord, SimOpKind, SimOpOutcome};

/// Returns one line of an export. `device` is the ID of the record's subject. Times are µs since the start of the run,
/// and empty fields are omitted.
pub fn entry(record: &HistoryRecord, device: &str) -> Value {
    match record {
        HistoryRecord::ConnectionEvent(note) => {
            let event = match note.kind {
                ConnectionEventKind::Connected => "connected",
                ConnectionEventKind::Lost => "lost",
                ConnectionEventKind::Left => "left",
                ConnectionEventKind::ConnectFailed => "connect_failed",
                ConnectionEventKind::RivalAsked => "rival_asked",
                ConnectionEventKind::RivalConnected => "rival_connected",
            };
            json!({ "kind": "connection", "device": device, "what": event, "at_us": note.at_us, "code": note.code })
        }
        HistoryRecord::Op(op) => operation(op, device),
    }
}

fn operation(op: &HistoryOp, device: &str) -> Value {
    let (outcome, code) = match op.outcome {
        SimOpOutcome::Ok => ("ok", None),
        SimOpOutcome::Refused(code) => ("refused", Some(code)),
        SimOpOutcome::Unknown => ("unknown", None),
        SimOpOutcome::Dropped => ("dropped", None),
    };
    let mut entry = json!({
        "kind": op.kind,
        "device": device,
        "n": op.n,
        "intended_us": op.intended_us,
        "sent_us": op.sent_us,
        "done_us": op.done_us,
        "sends": op.sends,
        "outcome": outcome,
    });
    let mut put = |name: &str, value: Value| entry[name] = value;
    if let Some(code) = code {
        put("code", json!(code));
    }
    if op.version > 0 {
        let is_telemetry = matches!(op.kind, SimOpKind::Telemetry | SimOpKind::Repeat);
        put(if is_telemetry { "seq" } else { "version" }, json!(op.version));
    }
    if op.other > 0 {
        put("reported_version", json!(op.other));
    }
    if let Some(position) = op.position {
        let receipt = Receipt {
            shard: ShardId(position.shard),
            term: position.term,
            index: position.index,
            seq: op.version,
        };
        put("receipt", json!(receipt.to_string()));
    }
    if op.digest != 0 {
        put("crc32c", json!(op.digest));
    }
    for (name, is_set) in [
        ("has_id", op.has_id),
        ("disordered", op.acked_out_of_order),
        ("unconfirmed", op.unconfirmed),
    ] {
        if is_set {
            put(name, json!(true));
        }
    }
    entry
}
