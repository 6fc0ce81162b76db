//! Rejects producers with a non-retriable error. Only devices write to the topics.

use super::error::KafkaErrorCode;
use super::wire::{KafkaReader, KafkaWriter, MalformedKafkaRequest};

const REJECTION_MESSAGE: &str =
    "these topics are read-only and contain device data; send telemetry over MQTT, or with POST \
     /api/v1/devices/ID/telemetry";

/// Returns `None` if the client expects no response (`acks=0`).
pub fn reject(version: i16, reader: &mut KafkaReader<'_>) -> Result<Option<KafkaWriter>, MalformedKafkaRequest> {
    reader.text_or_none()?;
    let (acks, _timeout) = (reader.i16()?, reader.i32()?);
    let topics = reader.list(|reader| {
        let partition = |reader: &mut KafkaReader<'_>| {
            let partition = reader.i32()?;
            reader.bytes_or_none()?;
            Ok(partition)
        };
        Ok((reader.text()?, reader.list(partition)?))
    })?;
    let mut out = KafkaWriter::default();
    out.list(topics, |out, (name, partitions)| {
        out.text(&name);
        out.list(partitions, |out, partition| {
            out.i32(partition);
            out.i16(KafkaErrorCode::TopicAuthorizationFailed as i16);
            out.i64(-1);
            out.i64(-1);
            if version >= 5 {
                out.i64(-1);
            }
            if version >= 8 {
                out.list([], |_, ()| {});
                out.text_or_none(Some(REJECTION_MESSAGE));
            }
        });
    });
    out.i32(0);
    Ok((acks != 0).then_some(out))
}

/// Rejects InitProducerId, which producers send first.
pub fn reject_producer_id() -> KafkaWriter {
    let mut out = KafkaWriter::default();
    out.i32(0);
    out.i16(KafkaErrorCode::ClusterAuthorizationFailed as i16);
    out.i64(-1);
    out.i16(-1);
    out
}
