//! Messages on their way to a worker (`docs/internals/adr/0132`).
//!
//! JSON messages travel as the shards store them, in compressed packs of one device each. The node has already decided
//! everything about them that is not in those bytes. Other messages travel as rows.

use std::borrow::Cow;
use std::io;
use std::ops::{Range, RangeInclusive};

use serde::{Deserialize, Serialize};

use crate::row::{BorrowedRow, MessageRow};

/// A sequence of [`ChunkEntry`]s, each with the number of its partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowChunk(#[serde(with = "serde_bytes")] Vec<u8>);

#[derive(Debug, Serialize, Deserialize)]
pub enum ChunkEntry<'a> {
    Run(#[serde(borrow)] PackRun<'a>),
    Row(#[serde(borrow)] BorrowedRow<'a>),
}

/// Messages of one device with consecutive seqs.
#[derive(Debug, Serialize, Deserialize)]
pub struct PackRun<'a> {
    pub device: &'a str,
    pub component: Option<&'a str>,
    pub seqs: RangeInclusive<u64>,
    pub time: RangeInclusive<i64>,
    /// The `time` and `device_time` of each message. Empty if all have only their arrival time, in ascending order.
    pub times: Cow<'a, [(i64, Option<i64>)]>,
    #[serde(with = "serde_bytes")]
    pub pack: &'a [u8],
    /// Whether `pack` is an LZ4 block after its original length (`u32`, little-endian).
    pub is_compressed: bool,
    /// Where the [`StoredMessage`]s are in the original pack.
    pub messages: Range<usize>,
}

/// A message in a pack. The fields are those of a telemetry feed record after its device and seq.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct StoredMessage<'a> {
    pub at: u64,
    pub term: u64,
    pub index: u64,
    pub will: bool,
    pub stream: &'a str,
    pub content_type: Option<&'a str>,
    pub properties: Vec<(&'a str, &'a str)>,
    pub device_time: Option<u64>,
    pub message_id: Option<&'a str>,
    #[serde(with = "serde_bytes")]
    pub body: &'a [u8],
}

impl RowChunk {
    pub fn of_rows<'a>(rows: impl IntoIterator<Item = &'a (u32, MessageRow)>) -> Self {
        let mut chunk = Self::default();
        for (partition, row) in rows {
            chunk.push(*partition, &ChunkEntry::Row(row.into()));
        }
        chunk
    }

    pub fn push(&mut self, partition: u32, entry: &ChunkEntry<'_>) {
        encode(&(partition, entry), &mut self.0);
    }

    pub fn bytes(&self) -> &[u8] {
        &self.0
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl<'a> ChunkEntry<'a> {
    /// Removes the first entry from the rest of [`RowChunk::bytes`], and returns it with its partition.
    pub fn take(bytes: &mut &'a [u8]) -> io::Result<(u32, Self)> {
        take(bytes)
    }
}

impl<'a> PackRun<'a> {
    /// Converts the run's message with this seq.
    pub fn row(&self, seq: u64, message: StoredMessage<'a>) -> BorrowedRow<'a> {
        let enqueued_at = message.at.cast_signed();
        let times = self.times.get((seq - self.seqs.start()) as usize);
        let (time, device_time) = times.copied().unwrap_or((enqueued_at, None));
        BorrowedRow {
            device: self.device,
            seq,
            time,
            enqueued_at,
            device_time,
            stream: message.stream,
            content_type: message.content_type,
            message_id: message.message_id,
            properties: message.properties,
            payload: message.body,
            item: 0,
            decoded: None,
            component: self.component,
        }
    }
}

impl<'a> StoredMessage<'a> {
    /// Removes the first message from `bytes`.
    pub fn take(bytes: &mut &'a [u8]) -> io::Result<Self> {
        take(bytes)
    }

    pub fn append_to(&self, pack: &mut Vec<u8>) {
        encode(self, pack);
    }
}

fn encode(value: &impl Serialize, out: &mut Vec<u8>) {
    bincode::serde::encode_into_std_write(value, out, bincode::config::standard())
        .expect("serializing to memory cannot fail");
}

fn take<'a, T: Deserialize<'a>>(bytes: &mut &'a [u8]) -> io::Result<T> {
    let decoded = bincode::serde::borrow_decode_from_slice(bytes, bincode::config::standard());
    let (value, used) = decoded.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error.to_string()))?;
    *bytes = &bytes[used..];
    Ok(value)
}
