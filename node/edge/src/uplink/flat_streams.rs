//! Renames the streams that an upstream below [`actors::level::Level::NESTED_STREAMS`] would discard as invalid.

use std::time::Duration;

use actors::edge::{EdgeRecord, RecordBody};
use actors::feed;
use actors::wire::codec;
use actors::wire::topic::{flat_stream_of, is_flat_stream};
use tokio::time::Instant;

use crate::protocol::UploadRow;

/// How long the problem outlasts the last renamed message, so that it is steady for devices that send rarely.
const PROBLEM_DURATION: Duration = Duration::from_secs(3_600);

/// The last substitute name that was uploaded, and when.
#[derive(Default)]
pub(super) struct SubstituteStreams(Option<(String, Instant)>);

impl SubstituteStreams {
    /// Logs only when the problem begins.
    pub fn note(&mut self, stream: &str, now: Instant) {
        let substitute = flat_stream_of(stream);
        if self.problem(now).is_none() {
            tracing::warn!(
                %stream,
                %substitute,
                "uploading streams under substitute names, because upstream does not accept theirs; upgrade upstream"
            );
        }
        self.0 = Some((substitute, now));
    }

    pub fn clear(&mut self) {
        self.0 = None;
    }

    pub fn problem(&self, now: Instant) -> Option<String> {
        let (substitute, at) = self.0.as_ref()?;
        (now < *at + PROBLEM_DURATION).then(|| {
            format!(
                "upstream does not accept some stream names, so it stores their messages under substitute names such \
                 as {substitute}; upgrade upstream to feature level 3"
            )
        })
    }
}

/// The records keep their numbers. Sets `last_renamed` to the original name of the last stream that is renamed.
pub(super) fn with_flat_streams(upload: &UploadRow, last_renamed: &mut Option<String>) -> UploadRow {
    let mut flat = upload.clone();
    flat.row.records.clear();
    for bytes in feed::split(&upload.row.records) {
        let record = renamed(bytes, last_renamed);
        feed::append(&mut flat.row.records, |out| match &record {
            Some(record) => codec::encode_into(out, record),
            None => out.extend_from_slice(bytes),
        });
    }
    flat
}

fn renamed(bytes: &[u8], original: &mut Option<String>) -> Option<EdgeRecord> {
    let mut record = codec::decode::<EdgeRecord>(bytes).ok()?;
    match &mut record.body {
        RecordBody::Telemetry(message) if !is_flat_stream(&message.stream) => {
            let substitute = flat_stream_of(&message.stream);
            *original = Some(std::mem::replace(&mut message.stream, substitute));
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
    fn substitute_names_are_a_problem_while_they_are_uploaded() {
        let (mut streams, now) = (SubstituteStreams::default(), Instant::now());
        assert_eq!(streams.problem(now), None);
        streams.note("a/b", now);
        assert!(streams.problem(now).unwrap().contains(&flat_stream_of("a/b")));
        assert_eq!(streams.problem(now + PROBLEM_DURATION), None);
        streams.clear();
        assert_eq!(streams.problem(now), None);
    }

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
        let upload = UploadRow {
            queue,
            correction_ms,
            row,
        };
        let mut last_renamed = None;
        let flat = with_flat_streams(&upload, &mut last_renamed);
        assert_eq!(last_renamed, Some("ü".repeat(128)));
        let stream_of = |bytes| match codec::decode::<EdgeRecord>(bytes).unwrap().body {
            RecordBody::Telemetry(message) => message.stream,
            RecordBody::State(_) => unreachable!("no state was buffered"),
        };
        let streams: Vec<String> = feed::split(&flat.row.records).map(stream_of).collect();
        assert!(streams.iter().all(|it| is_flat_stream(it)), "{streams:?}");
        assert!(streams.len() == 4 && streams[0] == "door" && streams[1] != streams[2]);
    }
}
