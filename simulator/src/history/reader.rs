//! Reads a history block by block and detects torn or corrupt segments.

use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};

use super::block::{BlockHeader, BlockKind, HEADER_BYTES};
use super::op::{decode, HistoryRecord};
use super::writer::HistorySegmentHeader;
use super::{EXTENSION, FORMAT};

/// How a part ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum HistoryPartEnd {
    /// The part was closed cleanly.
    Closed,
    /// The writer was killed or is still running. In-flight operations are missing.
    Open,
    /// The last block is incomplete. All earlier blocks were read.
    Torn,
}

/// The result of reading one part.
#[derive(Clone, Debug)]
pub struct HistoryPartStatus {
    pub ending: HistoryPartEnd,
    pub records: u64,
    /// Number of leading segments that were deleted to save disk space.
    pub missing_segments: u32,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HistoryPartFiles {
    pub part: String,
    /// Segment files, in order.
    pub segments: Vec<PathBuf>,
}

#[derive(Debug, thiserror::Error)]
pub enum HistoryReadError {
    #[error("{path}: {source}")]
    Io {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("{path} is not a history: {reason}")]
    NotAHistory { path: PathBuf, reason: String },
    /// A corrupt block followed by further blocks, so it is not a torn write from a crash.
    #[error("{path} is corrupt at byte {offset}")]
    Corrupt { path: PathBuf, offset: u64 },
}

/// Lists the parts of a history directory, sorted by name.
pub fn parts(dir: &Path) -> Result<Vec<HistoryPartFiles>, HistoryReadError> {
    let io = |source| HistoryReadError::Io {
        path: dir.to_owned(),
        source,
    };
    let mut names: Vec<PathBuf> = Vec::new();
    for entry in fs::read_dir(dir).map_err(io)? {
        let path = entry.map_err(io)?.path();
        if path.extension().is_some_and(|extension| extension == EXTENSION) {
            names.push(path);
        }
    }
    names.sort();
    let mut found: Vec<HistoryPartFiles> = Vec::new();
    for path in names {
        let stem = path.file_stem().and_then(|stem| stem.to_str()).unwrap_or_default();
        let part = stem.rsplit_once('-').map_or(stem, |(part, _)| part).to_owned();
        match found.last_mut() {
            Some(last) if last.part == part => last.segments.push(path),
            _ => found.push(HistoryPartFiles {
                part,
                segments: vec![path],
            }),
        }
    }
    if found.is_empty() {
        return Err(HistoryReadError::NotAHistory {
            path: dir.to_owned(),
            reason: format!("it contains no *.{EXTENSION} files"),
        });
    }
    Ok(found)
}

/// Reads every record of every part.
///
/// # Errors
/// Fails if a file cannot be read, is not a history segment, or is corrupt before its end.
pub fn read(dir: &Path, mut each: impl FnMut(HistoryRecord)) -> Result<Vec<HistoryPartStatus>, HistoryReadError> {
    parts(dir)?.iter().map(|part| read_part(part, &mut each)).collect()
}

/// Reads every record of one part, in recorded order.
pub fn read_part(
    part: &HistoryPartFiles,
    each: &mut impl FnMut(HistoryRecord),
) -> Result<HistoryPartStatus, HistoryReadError> {
    let mut status = HistoryPartStatus {
        ending: HistoryPartEnd::Open,
        records: 0,
        missing_segments: 0,
    };
    let last = part.segments.len() - 1;
    for (at, path) in part.segments.iter().enumerate() {
        let mut segment = HistorySegmentReader::open(path)?;
        let header = match segment.header()? {
            Some(header) => header,
            // The segment was just created, or was truncated before its header.
            None if at == last => break,
            None => return Err(segment.corruption_error()),
        };
        if at == 0 {
            status.missing_segments = header.segment;
        }
        loop {
            match segment.block()? {
                Some(BlockKind::Records) => status.records += segment.records(each)?,
                Some(BlockKind::End) => {
                    status.ending = HistoryPartEnd::Closed;
                    break;
                }
                Some(BlockKind::Header) => return Err(segment.corruption_error()),
                None if segment.torn && at < last => return Err(segment.corruption_error()),
                None => {
                    if segment.torn {
                        status.ending = HistoryPartEnd::Torn;
                    }
                    break;
                }
            }
        }
    }
    Ok(status)
}

struct HistorySegmentReader<'a> {
    path: &'a Path,
    file: BufReader<File>,
    offset: u64,
    header: [u8; HEADER_BYTES],
    block: Option<BlockHeader>,
    payload: Vec<u8>,
    torn: bool,
}

impl<'a> HistorySegmentReader<'a> {
    fn open(path: &'a Path) -> Result<Self, HistoryReadError> {
        let file = File::open(path).map_err(|source| HistoryReadError::Io {
            path: path.to_owned(),
            source,
        })?;
        Ok(Self {
            path,
            file: BufReader::with_capacity(256 * 1024, file),
            offset: 0,
            header: [0; HEADER_BYTES],
            block: None,
            payload: Vec::new(),
            torn: false,
        })
    }

    /// Returns `None` if the file ends within its first block.
    fn header(&mut self) -> Result<Option<HistorySegmentHeader>, HistoryReadError> {
        let not_a_history = |path: &Path, reason: String| HistoryReadError::NotAHistory {
            path: path.to_owned(),
            reason,
        };
        match self.block() {
            Ok(Some(BlockKind::Header)) => {}
            Ok(None) if self.offset < HEADER_BYTES as u64 || self.block.is_none() && self.has_valid_header() => {
                return Ok(None)
            }
            _ => {
                return Err(not_a_history(
                    self.path,
                    "it does not start with a history header".into(),
                ))
            }
        }
        let header: HistorySegmentHeader =
            serde_json::from_slice(&self.payload).map_err(|error| not_a_history(self.path, error.to_string()))?;
        if header.format != FORMAT {
            let reason = format!(
                "unsupported format {}; this version reads format {FORMAT}",
                header.format
            );
            return Err(not_a_history(self.path, reason));
        }
        Ok(Some(header))
    }

    /// Whether the last bytes read are a valid block header.
    fn has_valid_header(&self) -> bool {
        BlockHeader::read(&self.header).is_some()
    }

    /// Reads the next block. Returns `None` at the end of the file or at a torn block.
    fn block(&mut self) -> Result<Option<BlockKind>, HistoryReadError> {
        let start = self.offset;
        let filled = self.fill_header()?;
        if filled < HEADER_BYTES {
            self.torn = filled > 0;
            return Ok(None);
        }
        let Some(block) = BlockHeader::read(&self.header) else {
            return self.on_invalid_block(start);
        };
        self.payload.resize(block.length as usize, 0);
        let mut payload = std::mem::take(&mut self.payload);
        let filled = self.fill(&mut payload)?;
        self.payload = payload;
        if filled < self.payload.len() {
            self.torn = true;
            return Ok(None);
        }
        if !block.checksum_matches(&self.header, &self.payload) {
            return self.on_invalid_block(start);
        }
        self.block = Some(block);
        Ok(Some(block.kind))
    }

    /// Classifies an invalid block: torn if no block follows it, otherwise corrupt.
    fn on_invalid_block(&mut self, start: u64) -> Result<Option<BlockKind>, HistoryReadError> {
        let mut rest = Vec::new();
        self.file.read_to_end(&mut rest).map_err(|source| self.io(source))?;
        // The remains of a torn write contain no further block magic.
        let magic = [0x48, 0x46, 0x48, 0x42];
        if rest.windows(4).any(|bytes| bytes == magic) {
            self.offset = start;
            return Err(self.corruption_error());
        }
        self.torn = true;
        Ok(None)
    }

    fn records(&mut self, each: &mut impl FnMut(HistoryRecord)) -> Result<u64, HistoryReadError> {
        let block = self.block.expect("a block was just read");
        let (mut rest, mut previous_us) = (self.payload.as_slice(), block.base_us);
        for _ in 0..block.records {
            match decode(&mut rest, &mut previous_us) {
                Some(record) => each(record),
                None => return Err(self.corruption_error()),
            }
        }
        Ok(u64::from(block.records))
    }

    fn fill_header(&mut self) -> Result<usize, HistoryReadError> {
        let mut header = [0u8; HEADER_BYTES];
        let filled = self.fill(&mut header)?;
        self.header = header;
        Ok(filled)
    }

    fn fill(&mut self, buffer: &mut [u8]) -> Result<usize, HistoryReadError> {
        let mut filled = 0;
        while filled < buffer.len() {
            match self.file.read(&mut buffer[filled..]) {
                Ok(0) => break,
                Ok(more) => filled += more,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(source) => return Err(self.io(source)),
            }
        }
        self.offset += filled as u64;
        Ok(filled)
    }

    fn io(&self, source: io::Error) -> HistoryReadError {
        HistoryReadError::Io {
            path: self.path.to_owned(),
            source,
        }
    }

    fn corruption_error(&self) -> HistoryReadError {
        HistoryReadError::Corrupt {
            path: self.path.to_owned(),
            offset: self.offset,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::op::{HistoryOp, SimOpKind};
    use super::super::HistoryWriter;
    use super::*;

    fn op(n: u64) -> HistoryRecord {
        let mut op = HistoryOp::new(3, SimOpKind::Telemetry, n);
        (op.intended_us, op.sent_us, op.done_us) = (n * 1_000, n * 1_000 + 5, n * 1_000 + 900);
        HistoryRecord::Op(op)
    }

    fn write(dir: &Path, count: u64, close: bool) {
        let mut writer = HistoryWriter::create(dir, HistorySegmentHeader::new(1, "a", "t", 1), None).unwrap();
        (1..=count).for_each(|n| writer.record(&op(n)));
        writer.flush();
        if close {
            assert_eq!(writer.close().unwrap(), count);
        }
    }

    fn collect(dir: &Path) -> Result<(Vec<HistoryRecord>, Vec<HistoryPartStatus>), HistoryReadError> {
        let mut found = Vec::new();
        let tails = read(dir, |record| found.push(record))?;
        Ok((found, tails))
    }

    fn segment(dir: &Path) -> PathBuf {
        parts(dir).unwrap()[0].segments[0].clone()
    }

    #[test]
    fn records_round_trip_through_segments() {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path(), 20_000, true);
        let (found, tails) = collect(dir.path()).unwrap();
        assert_eq!(found, (1..=20_000).map(op).collect::<Vec<_>>());
        assert_eq!((tails[0].ending, tails[0].records), (HistoryPartEnd::Closed, 20_000));
        let bytes = fs::metadata(segment(dir.path())).unwrap().len();
        assert!(bytes < 20_000 * 20, "the encoding is too large: {bytes} bytes");
    }

    /// A history truncated at any offset yields a prefix of the records and is reported as torn.
    #[test]
    fn truncation_loses_only_the_tail() {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path(), 20_000, false);
        let path = segment(dir.path());
        let original = fs::read(&path).unwrap();
        let (_, tails) = collect(dir.path()).unwrap();
        assert_eq!(tails[0].ending, HistoryPartEnd::Open);
        for cut in [original.len() - 1, original.len() - 40_000, 66_000, 400] {
            fs::write(&path, &original[..cut]).unwrap();
            let (found, tails) = collect(dir.path()).unwrap();
            assert_eq!(found, (1..=found.len() as u64).map(op).collect::<Vec<_>>());
            assert_eq!(tails[0].ending, HistoryPartEnd::Torn, "cut at {cut}");
        }
    }

    #[test]
    fn corruption_before_the_end_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path(), 20_000, true);
        let path = segment(dir.path());
        let mut bytes = fs::read(&path).unwrap();
        bytes[30_000] ^= 1;
        fs::write(&path, &bytes).unwrap();
        assert!(matches!(collect(dir.path()), Err(HistoryReadError::Corrupt { .. })));
        fs::write(&path, b"something else entirely, and long enough for a header").unwrap();
        assert!(matches!(collect(dir.path()), Err(HistoryReadError::NotAHistory { .. })));
    }
}
