//! Log recovery: scans all writes and distinguishes a torn last write from corruption.
//!
//! Each write records up to where the log was durable before it. Unreadable data is corrupt if any later valid write
//! declares it durable. Otherwise it was never acknowledged and is truncated.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use cluster_base::fatal::is_corruption;

use super::batch::{self, DecodedWrite, LogMark, SegmentPosition, PAGE};
use super::files::{SegmentDirectory, SegmentFile};
use super::index::SegmentIndex;
use super::overlay;
use crate::corruption_detection::unreadable;
use crate::StorageOpenError;

/// The log state reconstructed by recovery.
#[derive(Debug, Default)]
pub struct RecoveredLog {
    pub index: SegmentIndex,
    /// The position of the next write and the total number of changes.
    pub end: LogMark,
}

/// Reads the log in `dir` and truncates a torn last write. Returns `None` if there is no log.
///
/// # Errors
/// `Corrupt` if durable data cannot be read; nothing was changed.
pub fn recover(dir: &dyn SegmentDirectory, salt: u32) -> Result<Option<RecoveredLog>, StorageOpenError> {
    let disk = |source| StorageOpenError::Disk {
        dir: dir.path().to_owned(),
        source,
    };
    let corrupt = |reason: io::Error| StorageOpenError::Corrupt {
        dir: dir.path().to_owned(),
        reason: reason.to_string(),
    };
    let segments = dir.segments().map_err(disk)?;
    let Some(first) = segments.first() else { return Ok(None) };
    let mut scan = RecoveryScan::new(*first, salt);
    for segment in &segments {
        let bytes = dir.read(*segment).map_err(unreadable);
        let bytes = bytes.map_err(|error| {
            if is_corruption(&error) {
                corrupt(error)
            } else {
                disk(error)
            }
        })?;
        scan.segment(*segment, &bytes);
    }
    scan.ensure_no_loss().map_err(corrupt)?;
    scan.truncate_tail(dir, &segments).map_err(disk)?;
    Ok(Some(scan.recovered))
}

/// Verifies the files of a running log up to the durable position `synced`.
pub fn check(files: &BTreeMap<u32, Arc<dyn SegmentFile>>, synced: SegmentPosition, salt: u32) -> io::Result<()> {
    let Some(first) = files.keys().next() else {
        return Ok(());
    };
    let mut scan = RecoveryScan::new(*first, salt);
    // Data beyond `synced` is being written concurrently, so a later write may be visible before an earlier one.
    for (segment, file) in files.range(..=synced.segment) {
        let len = if *segment == synced.segment {
            u64::from(synced.offset)
        } else {
            file.size()?
        };
        file.drop_page_cache(len);
        let mut bytes = vec![0; len as usize];
        file.read_at(&mut bytes, 0).map_err(unreadable)?;
        scan.segment(*segment, &bytes);
    }
    scan.lost |= scan.recovered.end.up_to < synced;
    scan.ensure_no_loss()
}

struct RecoveryScan {
    salt: u32,
    recovered: RecoveredLog,
    /// The durable position recorded by the last recovered write.
    confirmed_durable: SegmentPosition,
    /// Some durable data lies beyond the recovered end.
    lost: bool,
    /// Valid writes after a torn one. They must be erased, or they would reappear once new writes fill the gap.
    stale: Vec<SegmentPosition>,
}

impl RecoveryScan {
    fn new(first: u32, salt: u32) -> Self {
        let mut recovered = RecoveredLog::default();
        recovered.end.up_to.segment = first;
        Self {
            salt,
            recovered,
            confirmed_durable: SegmentPosition::default(),
            lost: false,
            stale: Vec::new(),
        }
    }

    fn segment(&mut self, segment: u32, bytes: &[u8]) {
        let mut offset = 0;
        while (offset as usize) < bytes.len() {
            let at = SegmentPosition { segment, offset };
            match batch::read(bytes, at, self.salt) {
                Some(write) => {
                    offset = write.end;
                    self.write(at, write);
                }
                None => offset += PAGE as u32,
            }
        }
    }

    fn write(&mut self, at: SegmentPosition, write: DecodedWrite) {
        let end = self.recovered.end.up_to;
        // A segment is fully durable before the next one starts.
        let follows = at == end || at.offset == 0 && write.mark.up_to == end;
        if follows && !self.lost && self.stale.is_empty() {
            self.recovered.end = LogMark {
                up_to: SegmentPosition {
                    offset: write.end,
                    ..at
                },
                changes: write.mark.changes + write.changes.len() as u64,
            };
            self.confirmed_durable = write.mark.up_to;
            write
                .changes
                .into_iter()
                .for_each(|change| self.recovered.index.apply(change));
        } else if write.mark.up_to > end {
            self.lost = true;
        } else {
            self.stale.push(at);
        }
    }

    fn ensure_no_loss(&self) -> io::Result<()> {
        if self.lost {
            let SegmentPosition { segment, offset } = self.recovered.end.up_to;
            let text = format!("segment {segment:08} cannot be read at byte {offset}, which was durable");
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        match self.recovered.index.first_missing() {
            Some((shard, index)) => Err(overlay::missing_entry(shard, index)),
            None => Ok(()),
        }
    }

    /// Erases everything after the end that could pass as a write, and makes the rest durable.
    fn truncate_tail(&self, dir: &dyn SegmentDirectory, segments: &[u32]) -> io::Result<()> {
        let last = self.recovered.end.up_to.segment;
        let file = dir.open(last)?;
        self.rewrite_unconfirmed_tail(&*file)?;
        for at in self.stale.iter().filter(|at| at.segment == last) {
            file.write_at(&[0; PAGE], at.offset.into())?;
        }
        for unused in segments.iter().filter(|segment| **segment > last) {
            dir.remove(*unused)?;
        }
        file.sync()?;
        dir.sync()
    }

    /// Rewrites the tail that no later write declares durable. After a failed sync, the kernel still serves the pages
    /// it could not write, and later syncs do not retry them.
    fn rewrite_unconfirmed_tail(&self, last: &dyn SegmentFile) -> io::Result<()> {
        let end = self.recovered.end.up_to;
        let from = if self.confirmed_durable.segment == end.segment {
            self.confirmed_durable.offset
        } else {
            0
        };
        let mut bytes = vec![0; (end.offset - from) as usize];
        last.read_at(&mut bytes, from.into())?;
        last.write_at(&bytes, from.into())
    }
}

#[cfg(test)]
#[path = "recover_tests.rs"]
mod tests;
