//! Encodes feed records as Kafka record batches.
//!
//! The key is the device ID. The value is the body as the device sent it or, in the changes feed, a JSON object in the
//! format of live events. The headers are the message's properties and its metadata under names that start with `hf-`.

use actors::feed::{DecodedFeedRecord, FeedTopic};
use actors::id::{ShardId, TenantId};
use cluster::api::FeedRun;
use node_live::record::{self, FeedHeader};

const MAGIC: i8 = 2;
/// Byte offsets within a batch: the length field, the CRC field, and the start of the checksummed data.
const LENGTH_AT: usize = 8;
const CRC_AT: usize = 17;
const CHECKED_FROM: usize = 21;

/// The tenant, topic and shard of the records.
#[derive(Clone, Copy, Debug)]
pub struct RecordOrigin {
    pub tenant: TenantId,
    pub topic: FeedTopic,
    pub shard: ShardId,
}

/// Appends the run as one batch. Unreadable and erased records are omitted, like compacted records in Kafka: consumers
/// continue after the batch's last offset.
pub fn append(out: &mut Vec<u8>, source: RecordOrigin, run: &FeedRun) {
    let mut batch = RecordBatchBuilder::default();
    let mut offset_count = 0;
    for (number, bytes) in (0..).zip(actors::feed::split(&run.records)) {
        offset_count = number + 1;
        match DecodedFeedRecord::decode(source.topic, bytes) {
            Ok(record) => batch.add(number, source, &record),
            Err(_) if bytes.is_empty() => {}
            Err(error) => {
                tracing::error!(shard = %source.shard, number = run.first + number as u64, %error, "failed to decode a feed record")
            }
        }
    }
    if offset_count > 0 {
        batch.finish(out, run.first, offset_count);
    }
}

/// Encodes one batch as a producer does; the broker assigns the offsets.
pub fn encode_for_produce<'r>(source: RecordOrigin, records: impl Iterator<Item = &'r DecodedFeedRecord>) -> Vec<u8> {
    let (mut batch, mut offset_count, mut out) = (RecordBatchBuilder::default(), 0, Vec::new());
    for record in records {
        batch.add(offset_count, source, record);
        offset_count += 1;
    }
    batch.finish(&mut out, 0, offset_count);
    out
}

#[derive(Default)]
struct RecordBatchBuilder {
    count: i32,
    base_time: i64,
    max_time: i64,
    records: Vec<u8>,
    /// Buffer for one record until its length is known.
    record_buffer: Vec<u8>,
}

impl RecordBatchBuilder {
    /// `offset_delta` is the record's offset within the run.
    fn add(&mut self, offset_delta: i64, source: RecordOrigin, record: &DecodedFeedRecord) {
        let time = i64::try_from(record.at().0).unwrap_or(i64::MAX);
        if self.count == 0 {
            (self.base_time, self.max_time) = (time, time);
        }
        (self.max_time, self.count) = (self.max_time.max(time), self.count + 1);
        let record_buffer = &mut self.record_buffer;
        record_buffer.clear();
        record_buffer.push(0);
        varint(record_buffer, time - self.base_time);
        varint(record_buffer, offset_delta);
        length_prefixed(record_buffer, record.device().as_str().as_bytes());
        match record {
            DecodedFeedRecord::Telemetry(sent) => {
                length_prefixed(record_buffer, &sent.telemetry.body);
                headers(record_buffer, &record::headers(sent));
            }
            DecodedFeedRecord::Change(_) => {
                let (kind, text) = record::change_to_json(source.shard, source.tenant, record);
                length_prefixed(record_buffer, text.as_bytes());
                headers(record_buffer, &record::json_headers(kind));
            }
        }
        varint(&mut self.records, record_buffer.len() as i64);
        self.records.append(record_buffer);
    }

    /// Appends the finished batch. It spans `offset_count` offsets from `first`, including omitted records.
    fn finish(mut self, out: &mut Vec<u8>, first: u64, offset_count: i64) {
        let start = out.len();
        out.extend_from_slice(&i64::try_from(first).unwrap_or(i64::MAX).to_be_bytes());
        out.extend_from_slice(&[0; 4]);
        out.extend_from_slice(&(-1i32).to_be_bytes());
        out.extend_from_slice(&MAGIC.to_be_bytes());
        out.extend_from_slice(&[0; 4]);
        out.extend_from_slice(&0i16.to_be_bytes());
        out.extend_from_slice(&((offset_count - 1) as i32).to_be_bytes());
        out.extend_from_slice(&self.base_time.to_be_bytes());
        out.extend_from_slice(&self.max_time.to_be_bytes());
        // No producer ID, epoch or sequence.
        out.extend_from_slice(&(-1i64).to_be_bytes());
        out.extend_from_slice(&(-1i16).to_be_bytes());
        out.extend_from_slice(&(-1i32).to_be_bytes());
        out.extend_from_slice(&self.count.to_be_bytes());
        out.append(&mut self.records);
        let length = (out.len() - start - LENGTH_AT - 4) as i32;
        out[start + LENGTH_AT..start + LENGTH_AT + 4].copy_from_slice(&length.to_be_bytes());
        let crc = crc32c::crc32c(&out[start + CHECKED_FROM..]);
        out[start + CRC_AT..start + CRC_AT + 4].copy_from_slice(&crc.to_be_bytes());
    }
}

fn headers(out: &mut Vec<u8>, entries: &[FeedHeader<'_>]) {
    varint(out, entries.len() as i64);
    for (name, value) in entries {
        length_prefixed(out, name.as_bytes());
        length_prefixed(out, value.as_bytes());
    }
}

fn length_prefixed(out: &mut Vec<u8>, bytes: &[u8]) {
    varint(out, bytes.len() as i64);
    out.extend_from_slice(bytes);
}

/// Writes a zigzag-encoded varint.
fn varint(out: &mut Vec<u8>, value: i64) {
    let mut rest = ((value << 1) ^ (value >> 63)) as u64;
    while rest >= 0x80 {
        out.push((rest & 0x7f) as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
}

#[cfg(test)]
mod tests {
    use actors::device::TelemetryMessage;
    use actors::feed::TelemetryRecord;
    use actors::id::DeviceId;
    use actors::time::Timestamp;
    use actors::wire::codec;

    use super::*;

    fn sent(seq: u64, properties: &[(&str, &str)]) -> TelemetryRecord {
        let own = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        TelemetryRecord {
            device: DeviceId::parse("pump").unwrap(),
            seq,
            at: Timestamp(1_000 + seq),
            term: 1,
            index: seq,
            will: false,
            telemetry: TelemetryMessage {
                body: b"21".to_vec(),
                properties: properties.iter().map(own).collect(),
                ..TelemetryMessage::default()
            },
        }
    }

    /// Checks the format byte for byte. `tests/` checks it with real clients.
    #[test]
    fn batch_matches_kafka_format() {
        let mut records = Vec::new();
        for seq in 0..2 {
            actors::feed::append(&mut records, |out| codec::encode_into(out, &sent(seq, &[])));
        }
        let source = RecordOrigin {
            tenant: TenantId::DEFAULT,
            topic: FeedTopic::Telemetry,
            shard: ShardId(3),
        };
        let mut out = vec![9];
        append(&mut out, source, &FeedRun { first: 70, records });
        let batch = &out[1..];
        assert_eq!(&batch[..8], 70i64.to_be_bytes());
        assert_eq!(
            batch.len() - 12,
            i32::from_be_bytes(batch[8..12].try_into().unwrap()) as usize
        );
        assert_eq!(batch[16], 2);
        assert_eq!(crc32c::crc32c(&batch[21..]).to_be_bytes(), batch[17..21]);
        assert_eq!(&batch[23..27], 1i32.to_be_bytes(), "last offset delta");
        assert_eq!(&batch[57..61], 2i32.to_be_bytes(), "record count");
        // Length, attributes, time, offset, key, value, headers.
        let second = &batch[61 + 1 + usize::from(batch[61] / 2)..];
        assert_eq!(
            &second[1..],
            b"\x00\x02\x02\x08pump\x0421\x04\x0ehf-kind\x12telemetry\x0chf-seq\x021"
        );
        assert_eq!(usize::from(second[0] / 2), second.len() - 1);
    }

    /// Otherwise a consumer would fetch the erased offsets forever.
    #[test]
    fn batch_spans_erased_offsets() {
        let mut records = Vec::new();
        actors::feed::append(&mut records, |_| {});
        actors::feed::append(&mut records, |_| {});
        let source = RecordOrigin {
            tenant: TenantId::DEFAULT,
            topic: FeedTopic::Telemetry,
            shard: ShardId(3),
        };
        let mut batch = Vec::new();
        append(&mut batch, source, &FeedRun { first: 70, records });
        assert_eq!(
            (&batch[23..27], &batch[57..]),
            (&1i32.to_be_bytes()[..], &0i32.to_be_bytes()[..])
        );
    }
}
