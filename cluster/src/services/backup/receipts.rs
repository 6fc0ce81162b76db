//! Extracts the receipts of the telemetry messages in a log entry.

use actors::device::Event;
use actors::id::{DeviceKey, ShardId};
use actors::wire::receipt::Receipt;

use super::PlainLogEntry;
use crate::payload::PAYLOAD_APP;
use crate::shard::batch;

/// The telemetry messages in the entry, in order, each as its device and the receipt that its sender received.
pub fn receipts_of(shard: ShardId, entry: &PlainLogEntry) -> std::vec::IntoIter<(DeviceKey, Receipt)> {
    let payload = entry.payload.as_deref().unwrap_or_default();
    let mut receipts = Vec::new();
    if shard == ShardId::CATALOG || payload.first() != Some(&PAYLOAD_APP) {
        return receipts.into_iter();
    }
    for item in batch::items(&payload[1..]).flatten() {
        for event in &item.events {
            if let Event::TelemetryRecorded(recorded) = event {
                let receipt = Receipt {
                    shard,
                    term: entry.term,
                    index: entry.index,
                    seq: recorded.seq,
                };
                receipts.push((item.key.clone(), receipt));
            }
        }
    }
    receipts.into_iter()
}
