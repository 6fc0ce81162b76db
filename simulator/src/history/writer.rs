//! Writes one part of a history from one thread, using one block of memory.
//!
//! Records reach the operating system when a block fills or `flush` is called, and then survive a process crash.
//! Segments are synced to disk when closed. After a failed write, the writer discards further records and reports the
//! failure, because a gap in the history would cause false violations.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::block::{encode_block, BlockKind};
use super::op::{encode, HistoryRecord};
use super::{EXTENSION, FORMAT};

/// A block is written when it reaches this many bytes.
const BLOCK_BYTES: usize = 64 * 1024;
/// A segment is closed when it reaches this many bytes.
const SEGMENT_BYTES: u64 = 64 << 20;

/// Contents of the first block of each segment.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct HistorySegmentHeader {
    pub format: u32,
    pub run: u32,
    pub part: String,
    /// Index of the segment within its part, starting at 0.
    pub segment: u32,
    pub scenario: String,
    pub seed: u64,
}

impl HistorySegmentHeader {
    pub fn new(run: u32, part: &str, scenario: &str, seed: u64) -> Self {
        Self {
            format: FORMAT,
            run,
            part: part.to_owned(),
            segment: 0,
            scenario: scenario.to_owned(),
            seed,
        }
    }
}

pub struct HistoryWriter {
    dir: PathBuf,
    header: HistorySegmentHeader,
    file: File,
    written: u64,
    block: Vec<u8>,
    base_us: u64,
    previous_us: u64,
    in_block: u32,
    records: u64,
    /// Closed segments that are still on disk, oldest first, with their sizes.
    closed: Vec<(PathBuf, u64)>,
    bytes_max: Option<u64>,
    failed: Option<String>,
    scratch: Vec<u8>,
}

impl HistoryWriter {
    /// Creates a part. When its segments exceed `bytes_max`, the oldest are deleted.
    pub fn create(dir: &Path, header: HistorySegmentHeader, bytes_max: Option<u64>) -> io::Result<Self> {
        fs::create_dir_all(dir)?;
        let mut writer = Self {
            file: open(dir, &header)?,
            dir: dir.to_owned(),
            header,
            written: 0,
            block: Vec::with_capacity(BLOCK_BYTES + 256),
            base_us: 0,
            previous_us: 0,
            in_block: 0,
            records: 0,
            closed: Vec::new(),
            bytes_max,
            failed: None,
            scratch: Vec::new(),
        };
        writer.put_header()?;
        Ok(writer)
    }

    /// Appends a record. After a write failure, records are discarded; see [`HistoryWriter::failure`].
    pub fn record(&mut self, record: &HistoryRecord) {
        if self.failed.is_some() {
            return;
        }
        if self.in_block == 0 {
            let at = match record {
                HistoryRecord::Op(op) => op.done_us,
                HistoryRecord::ConnectionEvent(note) => note.at_us,
            };
            (self.base_us, self.previous_us) = (at, at);
        }
        encode(record, &mut self.previous_us, &mut self.block);
        (self.in_block, self.records) = (self.in_block + 1, self.records + 1);
        if self.block.len() >= BLOCK_BYTES {
            self.flush();
        }
    }

    /// Writes the buffered records to the operating system.
    pub fn flush(&mut self) {
        if self.in_block == 0 || self.failed.is_some() {
            return;
        }
        let block = std::mem::take(&mut self.block);
        let result = self.put(BlockKind::Records, self.in_block, &block).and_then(|()| {
            if self.written >= SEGMENT_BYTES {
                self.next_segment()?;
            }
            Ok(())
        });
        self.block = block;
        self.block.clear();
        self.in_block = 0;
        if let Err(error) = result {
            self.failed = Some(error.to_string());
        }
    }

    pub fn records(&self) -> u64 {
        self.records
    }

    /// The write error that stopped recording, if any.
    pub fn failure(&self) -> Option<&str> {
        self.failed.as_deref()
    }

    /// Closes the part cleanly.
    ///
    /// # Errors
    /// Fails if this or any earlier write failed.
    pub fn close(mut self) -> io::Result<u64> {
        self.flush();
        if let Some(failed) = self.failed {
            return Err(io::Error::other(failed));
        }
        let end = serde_json::json!({ "records": self.records });
        self.put(BlockKind::End, 0, end.to_string().as_bytes())?;
        self.file.sync_data()?;
        Ok(self.records)
    }

    fn put_header(&mut self) -> io::Result<()> {
        let text = serde_json::to_vec(&self.header).map_err(io::Error::other)?;
        self.put(BlockKind::Header, 0, &text)
    }

    fn put(&mut self, kind: BlockKind, records: u32, payload: &[u8]) -> io::Result<()> {
        self.scratch.clear();
        encode_block(kind, records, self.base_us, payload, &mut self.scratch);
        self.file.write_all(&self.scratch)?;
        self.written += self.scratch.len() as u64;
        Ok(())
    }

    fn next_segment(&mut self) -> io::Result<()> {
        self.file.sync_data()?;
        self.closed.push((path(&self.dir, &self.header), self.written));
        self.header.segment += 1;
        self.file = open(&self.dir, &self.header)?;
        self.written = 0;
        self.put_header()?;
        while let Some(bytes_max) = self.bytes_max {
            let retained_bytes: u64 = self.closed.iter().map(|(_, size)| size).sum();
            if retained_bytes + SEGMENT_BYTES <= bytes_max || self.closed.is_empty() {
                break;
            }
            let (oldest, _) = self.closed.remove(0);
            fs::remove_file(oldest)?;
        }
        Ok(())
    }
}

fn path(dir: &Path, header: &HistorySegmentHeader) -> PathBuf {
    dir.join(format!("{}-{:06}.{EXTENSION}", header.part, header.segment))
}

fn open(dir: &Path, header: &HistorySegmentHeader) -> io::Result<File> {
    File::options().write(true).create_new(true).open(path(dir, header))
}
