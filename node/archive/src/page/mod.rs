//! Turns a page of stored messages into chunks for a worker (`docs/internals/adr/0132`).
//!
//! Policies and event times are decided here for every message. A JSON message is only inspected, without allocating,
//! and stays in its compressed pack. A message that a decoder applies to becomes rows.

#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::collections::VecDeque;
use std::io;
use std::ops::Range;

use actors::device::TelemetryMessage;
use actors::feed::{self, TelemetryRecord};
use actors::id::DeviceId;
use actors::time::Timestamp;
use actors::wire::codec::{self, FieldReader};
use cluster::api::PackSlice;
use cluster::storage::compression;
use worker_protocol::pack::{ChunkEntry, PackRun, RowChunk, StoredMessage};
use worker_protocol::row::MessageRow;

use crate::error::{ArchiveError, Result};
use crate::policy::{MessagePlacement, PolicySet};

/// A chunk ends after the pack that reaches either limit. Decoding can multiply the size of a page.
pub(crate) const CHUNK_BYTES: usize = 4 << 20;
const CHUNK_ROWS: usize = 4096;
/// Approximate size of a row's fixed columns, and of a worker's index entry.
const ROW_OVERHEAD_BYTES: usize = 64;

/// Messages of one shard, in no particular order.
#[derive(Default)]
pub(crate) struct MessagePage {
    packs: VecDeque<PackSlice>,
    /// See [`feed::split`].
    records: Vec<u8>,
    converted_bytes: usize,
}

/// Selects the rows that a worker gets.
pub(crate) trait RowRouter {
    /// The partition of a row. `None` omits it.
    fn route(&mut self, placement: MessagePlacement) -> Option<u32>;

    fn wants_device(&self, _device: &str) -> bool {
        true
    }

    /// Whether the device's messages must pass [`Self::keeps`], which is slower.
    fn inspects(&self, _device: &str) -> bool {
        false
    }

    /// Gets all rows of one message.
    fn keeps(&self, _rows: &[MessageRow]) -> bool {
        true
    }
}

#[derive(Default)]
pub(crate) struct ConvertedChunk {
    pub chunk: RowChunk,
    pub rows: usize,
    /// Of all rows that were read, uncompressed.
    pub row_bytes: usize,
    entries: usize,
}

/// Consecutive messages of one device.
struct MessageSlice<'a> {
    device: &'a str,
    first_seq: u64,
    pack: &'a [u8],
    messages: Range<usize>,
    /// The pack as an LZ4 block.
    compressed: Option<&'a [u8]>,
}

struct ChunkWriter<'a, R> {
    policies: &'a PolicySet,
    router: &'a mut R,
    output: ConvertedChunk,
    /// The current message. Its buffers are reused.
    message: TelemetryMessage,
    run: OpenRun,
}

/// The latest messages of the current slice, which have the same partition and component.
#[derive(Default)]
struct OpenRun {
    partition: u32,
    component: Option<String>,
    first_seq: u64,
    messages: Range<usize>,
    times: Vec<(i64, Option<i64>)>,
    has_only_arrival_times: bool,
}

impl MessagePage {
    pub fn new(packs: Vec<PackSlice>, records: Vec<u8>) -> Self {
        Self {
            packs: packs.into(),
            records,
            converted_bytes: 0,
        }
    }

    pub fn of_records<'a>(records: impl IntoIterator<Item = &'a TelemetryRecord>) -> Self {
        let mut bytes = Vec::new();
        for record in records {
            feed::append(&mut bytes, |out| codec::encode_into(out, record));
        }
        Self::new(Vec::new(), bytes)
    }

    /// `other` must still have all of its messages.
    pub fn append(&mut self, other: Self) {
        self.packs.extend(other.packs);
        self.records.extend(other.records);
    }

    pub fn stored_bytes(&self) -> usize {
        self.packs.iter().map(|pack| pack.stored.len()).sum::<usize>() + self.records.len()
    }

    pub fn is_empty(&self) -> bool {
        self.packs.is_empty() && self.converted_bytes == self.records.len()
    }

    /// Removes some of the messages. The chunk is empty if `router` omits them all.
    pub fn next_chunk(&mut self, policies: &PolicySet, router: &mut impl RowRouter) -> Result<ConvertedChunk> {
        let mut writer = ChunkWriter {
            policies,
            router,
            output: ConvertedChunk::default(),
            message: TelemetryMessage::default(),
            run: OpenRun::default(),
        };
        while !self.is_empty() && writer.output.rows < CHUNK_ROWS && writer.output.row_bytes < CHUNK_BYTES {
            let written = match self.packs.pop_front() {
                Some(pack) => writer.write_pack(&pack),
                None => self.next_record().and_then(|record| writer.write_record(record)),
            };
            written
                .map_err(|error| ArchiveError::Unavailable(format!("failed to decode stored telemetry: {error}")))?;
        }
        Ok(writer.output)
    }

    fn next_record(&mut self) -> io::Result<&[u8]> {
        let rest = &self.records[self.converted_bytes..];
        self.converted_bytes += feed::prefix(rest, 1, usize::MAX).0;
        feed::split(rest).next().ok_or_else(invalid)
    }
}

impl ConvertedChunk {
    /// What a worker needs to hold the chunk.
    pub fn memory_bytes(&self) -> usize {
        self.chunk.bytes().len() + self.entries * ROW_OVERHEAD_BYTES
    }

    fn push(&mut self, partition: u32, entry: &ChunkEntry<'_>, rows: usize) {
        self.chunk.push(partition, entry);
        self.entries += 1;
        self.rows += rows;
    }
}

impl<R: RowRouter> ChunkWriter<'_, R> {
    fn write_pack(&mut self, slice: &PackSlice) -> io::Result<()> {
        let device = str::from_utf8(&slice.device).map_err(|_| invalid())?;
        if !self.router.wants_device(device) {
            return Ok(());
        }
        self.write(&MessageSlice {
            device,
            first_seq: slice.first_seq,
            pack: &compression::decompress(Cow::Borrowed(&slice.stored[..]))?,
            messages: slice.messages.clone(),
            compressed: slice.stored.strip_prefix(&[compression::MARKER]),
        })
    }

    fn write_record(&mut self, record: &[u8]) -> io::Result<()> {
        let mut fields = FieldReader(record);
        let (device, first_seq) = fields.text().zip(fields.number()).ok_or_else(invalid)?;
        if fields.0.is_empty() {
            return Err(invalid());
        }
        if !self.router.wants_device(device) {
            return Ok(());
        }
        self.write(&MessageSlice {
            device,
            first_seq,
            pack: fields.0,
            messages: 0..fields.0.len(),
            compressed: None,
        })
    }

    fn write(&mut self, slice: &MessageSlice<'_>) -> io::Result<()> {
        let (mut rest, mut seq) = (
            slice.pack.get(slice.messages.clone()).ok_or_else(invalid)?,
            slice.first_seq,
        );
        let is_inspected = self.router.inspects(slice.device);
        while !rest.is_empty() {
            let start = slice.messages.end - rest.len();
            let stored = StoredMessage::take(&mut rest)?;
            let bytes = start..slice.messages.end - rest.len();
            copy_message(&stored, &mut self.message);
            let placement = self.policies.place(slice.device, &self.message, Timestamp(stored.at));
            match placement.filter(|_| !is_inspected) {
                Some(placement) => self.extend_run(slice, seq, bytes, placement),
                None => {
                    self.close_run(slice);
                    self.write_rows(slice.device, seq, &stored)?;
                }
            }
            seq += 1;
        }
        self.close_run(slice);
        Ok(())
    }

    fn extend_run(&mut self, slice: &MessageSlice<'_>, seq: u64, bytes: Range<usize>, placement: MessagePlacement) {
        self.output.row_bytes += bytes.len() + ROW_OVERHEAD_BYTES;
        let Some(partition) = self.router.route(placement) else {
            return self.close_run(slice);
        };
        let is_same = partition == self.run.partition
            && self.policies.component(&self.message, None) == self.run.component.as_deref();
        if !is_same || self.run.times.is_empty() {
            self.close_run(slice);
            self.run.component = self.policies.component(&self.message, None).map(str::to_owned);
            (self.run.partition, self.run.first_seq) = (partition, seq);
            (self.run.messages.start, self.run.has_only_arrival_times) = (bytes.start, true);
        }
        let times = (placement.time, placement.device_time);
        self.run.has_only_arrival_times &= times == (placement.enqueued_at, None);
        self.run.times.push(times);
        self.run.messages.end = bytes.end;
    }

    fn close_run(&mut self, slice: &MessageSlice<'_>) {
        let run = &mut self.run;
        let times = run.times.iter().map(|(time, _)| *time);
        let Some((time_min, time_max)) = times.clone().min().zip(times.clone().max()) else {
            return;
        };
        // A worker decompresses the whole pack for each of its runs.
        let compressed = slice.compressed.filter(|_| run.messages.len() * 2 > slice.pack.len());
        let is_plain = run.has_only_arrival_times && times.is_sorted();
        let entry = ChunkEntry::Run(PackRun {
            device: slice.device,
            component: run.component.as_deref(),
            seqs: run.first_seq..=run.first_seq + run.times.len() as u64 - 1,
            time: time_min..=time_max,
            times: Cow::Borrowed(if is_plain { &[] } else { &run.times[..] }),
            pack: compressed.unwrap_or(&slice.pack[run.messages.clone()]),
            is_compressed: compressed.is_some(),
            messages: compressed.map_or(0..run.messages.len(), |_| run.messages.clone()),
        });
        self.output.push(run.partition, &entry, run.times.len());
        drop(entry);
        run.times.clear();
    }

    fn write_rows(&mut self, device: &str, seq: u64, stored: &StoredMessage<'_>) -> io::Result<()> {
        let record = TelemetryRecord {
            device: DeviceId::parse_stored(device).map_err(|_| invalid())?,
            seq,
            at: Timestamp(stored.at),
            term: stored.term,
            index: stored.index,
            will: stored.will,
            telemetry: std::mem::take(&mut self.message),
        };
        let (mut placements, mut rows) = (Vec::new(), Vec::new());
        self.policies.expand(record, |message| {
            self.output.row_bytes += message.row.bytes() + ROW_OVERHEAD_BYTES;
            placements.push(message.placement());
            rows.push(message.row);
        });
        if self.router.keeps(&rows) {
            for (placement, row) in placements.into_iter().zip(&rows) {
                if let Some(partition) = self.router.route(placement) {
                    self.output.push(partition, &ChunkEntry::Row(row.into()), 1);
                }
            }
        }
        Ok(())
    }
}

fn copy_message(from: &StoredMessage<'_>, to: &mut TelemetryMessage) {
    let copy_optional = |from: Option<&str>, to: &mut Option<String>| match from {
        Some(text) => text.clone_into(to.get_or_insert_default()),
        None => *to = None,
    };
    let TelemetryMessage {
        stream,
        content_type,
        properties,
        device_time,
        message_id,
        body,
    } = to;
    from.stream.clone_into(stream);
    copy_optional(from.content_type, content_type);
    properties.resize_with(from.properties.len(), Default::default);
    for (&(name, value), property) in from.properties.iter().zip(properties) {
        name.clone_into(&mut property.0);
        value.clone_into(&mut property.1);
    }
    *device_time = from.device_time.map(Timestamp);
    copy_optional(from.message_id, message_id);
    from.body.clone_into(body);
}

fn invalid() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "a record is truncated")
}
