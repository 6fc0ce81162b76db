//! Tests that recovery distinguishes corruption from torn writes.

use std::fs;
use std::os::unix::fs::FileExt;
use std::sync::mpsc;

use actor_types::id::ShardId;
use bytes::Bytes;

use super::super::files::{self, LogDirectory};
use super::*;
use crate::segments::{LogOptions, SegmentLog};
use crate::{LogOp, LogRecord, LogStore};

const SALT: u32 = 77;

#[derive(Debug, PartialEq)]
enum ScanOutcome {
    Intact,
    /// Truncated at this byte.
    Torn(usize),
    Corrupt,
}

/// A segment produced by writing operations one at a time, with the offset of each.
struct TestSegment {
    bytes: Vec<u8>,
    offsets: Vec<usize>,
}

impl TestSegment {
    fn of(ops: Vec<LogOp>) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let options = LogOptions {
            salt: SALT,
            ..LogOptions::default()
        };
        let log = SegmentLog::open(dir.path(), options, Box::new(|_| {})).unwrap();
        let file = files::path(dir.path(), 1);
        let mut offsets = Vec::new();
        for op in ops {
            offsets.push(fs::metadata(&file).unwrap().len() as usize);
            let (tx, rx) = mpsc::channel();
            log.submit(op, Box::new(move |outcome| tx.send(outcome).unwrap()));
            rx.recv().unwrap().unwrap();
        }
        Self {
            bytes: fs::read(&file).unwrap(),
            offsets,
        }
    }

    fn outcome(&self, change: impl FnOnce(&mut Vec<u8>)) -> ScanOutcome {
        let mut bytes = self.bytes.clone();
        change(&mut bytes);
        let mut scan = RecoveryScan::new(1, SALT);
        scan.segment(1, &bytes);
        let end = scan.recovered.end.up_to.offset as usize;
        match scan.lost {
            true => ScanOutcome::Corrupt,
            false if end == self.bytes.len() => ScanOutcome::Intact,
            false => ScanOutcome::Torn(end),
        }
    }
}

fn append(index: u64, bytes: usize) -> LogOp {
    LogOp::Append {
        shard: ShardId(1),
        first_index: index,
        entries: vec![Bytes::from(vec![b'x'; bytes])],
    }
}

fn committed() -> LogOp {
    LogOp::Put {
        shard: ShardId(1),
        record: LogRecord::Committed,
        value: Bytes::from_static(b"7"),
    }
}

/// A flipped bit before the last write, including in lengths and positions, is corruption, because the next write
/// declares it durable. In the last write it is indistinguishable from a torn write.
#[test]
fn flipped_bits_are_detected_and_only_last_write_is_dropped() {
    let segment = TestSegment::of((1..=6).map(|index| append(index, 40)).collect());
    assert_eq!(segment.outcome(|_| ()), ScanOutcome::Intact);
    let last = segment.offsets[5];
    // The first page holds only a header, and padding is not checksummed.
    let is_checksummed = |byte: &usize| byte % PAGE < if *byte < PAGE { 32 } else { 32 + 15 + 4 + 45 };
    for byte in (0..segment.bytes.len()).filter(is_checksummed) {
        let expected = if byte < last {
            ScanOutcome::Corrupt
        } else {
            ScanOutcome::Torn(last)
        };
        for bit in 0..8 {
            let outcome = segment.outcome(|bytes| bytes[byte] ^= 1 << bit);
            assert_eq!(outcome, expected, "bit {bit} of byte {byte}");
        }
    }
}

#[test]
fn truncated_write_is_torn_at_its_start() {
    let segment = TestSegment::of(vec![append(1, 40), append(2, 100_000)]);
    for len in (segment.offsets[1]..segment.bytes.len()).step_by(997) {
        let outcome = segment.outcome(|bytes| bytes.truncate(len));
        assert_eq!(outcome, ScanOutcome::Torn(segment.offsets[1]), "{len} bytes");
    }
}

/// Pages of one write reach the disk in any order.
#[test]
fn missing_page_is_torn_in_last_write_and_corrupt_earlier() {
    let segment = TestSegment::of(vec![append(1, 40), append(2, 200_000), append(3, 200_000)]);
    for page in 0..segment.bytes.len() / PAGE {
        let zeroed = page * PAGE..(page + 1) * PAGE;
        let outcome = segment.outcome(|bytes| bytes[zeroed.clone()].fill(0));
        let expected = if zeroed.start >= segment.offsets[2] {
            ScanOutcome::Torn(segment.offsets[2])
        } else {
            ScanOutcome::Corrupt
        };
        assert_eq!(outcome, expected, "page {page}");
    }
}

/// Covers zeros and leftovers from an earlier use of the file.
#[test]
fn data_after_last_write_is_ignored() {
    let segment = TestSegment::of(vec![append(1, 40), append(2, 40)]);
    let older = segment.bytes.clone();
    assert_eq!(segment.outcome(|bytes| bytes.resize(100_000, 0)), ScanOutcome::Intact);
    assert_eq!(segment.outcome(|bytes| bytes.extend(older)), ScanOutcome::Intact);
}

/// A commit record is written without a sync, so only the second write after it declares it durable.
#[test]
fn unsynced_write_is_confirmed_only_after_next_sync() {
    let corrupted = |segment: &TestSegment| segment.outcome(|bytes| bytes[segment.offsets[1] + 20] ^= 1);
    let segment = TestSegment::of(vec![append(1, 40), committed(), append(2, 40)]);
    assert_eq!(corrupted(&segment), ScanOutcome::Torn(segment.offsets[1]));
    let segment = TestSegment::of(vec![append(1, 40), committed(), append(2, 40), append(3, 40)]);
    assert_eq!(corrupted(&segment), ScanOutcome::Corrupt);
}

/// A running log is read while it grows, so a write may be visible before the preceding one.
#[test]
fn concurrent_writes_are_not_reported_as_corrupt() {
    let dir = tempfile::tempdir().unwrap();
    let segment = TestSegment::of((1..=4).map(|index| append(index, 40)).collect());
    let mut bytes = segment.bytes.clone();
    bytes[segment.offsets[1] + 20] ^= 1;
    fs::write(files::path(dir.path(), 1), bytes).unwrap();
    let files = BTreeMap::from([(1, LogDirectory::new(dir.path(), u64::MAX).open(1).unwrap())]);
    let checked = |offsets: usize| {
        let offset = segment.offsets[offsets] as u32;
        check(&files, SegmentPosition { segment: 1, offset }, SALT)
    };
    checked(1).unwrap();
    checked(2).unwrap_err();
}

/// After a failed sync, the kernel serves bytes that are not on disk.
#[test]
fn unconfirmed_tail_is_rewritten() {
    let dir = tempfile::tempdir().unwrap();
    let file = files::path(dir.path(), 1);
    let segment = TestSegment::of(vec![append(1, 40), append(2, 40)]);
    fs::write(&file, &segment.bytes).unwrap();
    let long_ago = std::time::SystemTime::UNIX_EPOCH;
    files::open(dir.path(), 1).unwrap().set_modified(long_ago).unwrap();
    recover(&LogDirectory::new(dir.path(), u64::MAX), SALT).unwrap();
    assert_ne!(fs::metadata(&file).unwrap().modified().unwrap(), long_ago);
    assert_eq!(fs::read(&file).unwrap(), segment.bytes);
}

/// A valid write after a torn one must not reappear once the gap is filled.
#[test]
fn truncated_writes_do_not_reappear() {
    let dir = tempfile::tempdir().unwrap();
    let file = files::path(dir.path(), 1);
    let segment = TestSegment::of(vec![append(1, 40), committed(), committed()]);
    let mut bytes = segment.bytes.clone();
    bytes[segment.offsets[1] + 20] ^= 1;
    fs::write(&file, bytes).unwrap();
    let found = recover(&LogDirectory::new(dir.path(), u64::MAX), SALT)
        .unwrap()
        .unwrap();
    assert_eq!(found.end.up_to.offset as usize, segment.offsets[1]);
    // Fill the gap with the original write.
    let original = &segment.bytes[segment.offsets[1]..segment.offsets[2]];
    files::open(dir.path(), 1)
        .unwrap()
        .write_all_at(original, segment.offsets[1] as u64)
        .unwrap();
    let found = recover(&LogDirectory::new(dir.path(), u64::MAX), SALT)
        .unwrap()
        .unwrap();
    assert_eq!(found.end.up_to.offset as usize, segment.offsets[2]);
}
