//! Renames the streams that an upstream below [`actors::level::Level::NESTED_STREAMS`] would discard as invalid.

use actors::edge::{EdgeRecord, RecordBody};
use actors::feed;
use actors::wire::codec;
use actors::wire::topic::{flat_stream_of, is_flat_stream};

use crate::protocol::UploadRow;

/// The records keep their numbers.
pub(super) fn with_flat_streams(upload: &UploadRow) -> UploadRow {
    let mut flat = upload.clone();
    flat.row.records.clear();
    for bytes in feed::split(&upload.row.records) {
        feed::append(&mut flat.row.records, |out| match renamed(bytes) {
            Some(record) => codec::encode_into(out, &record),
            None => out.extend_from_slice(bytes),
        });
    }
    flat
}

fn renamed(bytes: &[u8]) -> Option<EdgeRecord> {
    let mut record = codec::decode::<EdgeRecord>(bytes).ok()?;
    match &mut record.body {
        RecordBody::Telemetry(message) if !is_flat_stream(&message.stream) => {
            message.stream = flat_stream_of(&message.stream)
        }
        _ => return None,
    }
    Some(record)
}

#[cfg(test)]
mod tests {
    use actors::device::TelemetryMessage;
    use actors::edge::EdgeQueue;
    use actors::id::DeviceId;
    use actors::time::Timestamp;

    use super::*;
    use crate::protocol::OutboxRow;

    #[test]
    fn every_message_reaches_an_older_upstream_in_its_own_stream() {
        let mut row = OutboxRow::default();
        for stream in ["door", "a/b", "a b", &"ü".repeat(128)] {
            let record = EdgeRecord {
                device: DeviceId::parse("plug").unwrap(),
                at: Timestamp(9),
                body: RecordBody::Telemetry(TelemetryMessage {
                    stream: stream.to_owned(),
                    ..TelemetryMessage::default()
                }),
            };
            feed::append(&mut row.records, |out| codec::encode_into(out, &record));
        }
        let (queue, correction_ms) = (EdgeQueue::Normal, 0);
        let flat = with_flat_streams(&UploadRow {
            queue,
            correction_ms,
            row,
        });
        let stream_of = |bytes| match codec::decode::<EdgeRecord>(bytes).unwrap().body {
            RecordBody::Telemetry(message) => message.stream,
            RecordBody::State(_) => unreachable!("no state was buffered"),
        };
        let streams: Vec<String> = feed::split(&flat.row.records).map(stream_of).collect();
        assert!(streams.iter().all(|it| is_flat_stream(it)), "{streams:?}");
        assert!(streams.len() == 4 && streams[0] == "door" && streams[1] != streams[2]);
    }
}
