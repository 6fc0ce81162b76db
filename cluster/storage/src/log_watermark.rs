//! Records, in a small file outside the log, how many log changes are known to be durable. A log that has fewer when it
//! is reopened has lost acknowledged data.
//!
//! The log's own checksums cannot detect a missing tail.

use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::{file, sealed};

/// Name of the file.
pub const FILE: &str = "written";

/// Fixed length, so that the file can be overwritten in place.
fn body(changes: u64) -> [u8; 8] {
    changes.to_le_bytes()
}

/// # Errors
/// A disk read failed. A corrupt file is treated as missing, because it only provides an extra check.
pub fn read(dir: &Path) -> io::Result<u64> {
    match file::read(&dir.join(FILE)) {
        Ok(Some(body)) => Ok(body.try_into().map_or(0, u64::from_le_bytes)),
        Ok(None) => Ok(0),
        Err(error) if error.kind() == io::ErrorKind::InvalidData => Ok(0),
        Err(error) => Err(error),
    }
}

/// Durably records the value of [`super::LogStore::durable_changes`].
///
/// # Errors
/// The disk write failed; the previous file remains.
pub fn record(dir: &Path, changes: u64) -> io::Result<()> {
    file::replace(&dir.join(FILE), &body(changes))
}

/// Like [`record`], but without a sync, which is enough to survive a process kill. After a power failure the file holds
/// this or the previous value, and both are valid lower bounds.
pub fn record_unsynced(dir: &Path, changes: u64) -> io::Result<()> {
    if changes == read(dir)? {
        return Ok(());
    }
    // Overwriting in place is safe, because the few bytes fit in one sector.
    match OpenOptions::new().write(true).open(dir.join(FILE)) {
        Ok(file) => file.write_all_at(&sealed::seal_raw(&body(changes)), 0),
        Err(error) if error.kind() == io::ErrorKind::NotFound => record(dir, changes),
        Err(error) => Err(error),
    }
}

/// Describes the data loss of a newly opened log, if there is any.
pub fn detect_loss(dir: &Path, found: u64) -> io::Result<Option<String>> {
    let known = read(dir)?;
    Ok((found < known).then(|| {
        format!(
            "the log ends after {found} changes, but {known} were durably written: its end was lost, or it was \
             replaced with an older copy"
        )
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_below_watermark_is_reported_as_lost() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(detect_loss(dir.path(), 0).unwrap(), None, "nothing is recorded yet");
        record(dir.path(), 90).unwrap();
        for (found, is_lost) in [(90, false), (91, false), (89, true), (0, true)] {
            assert_eq!(detect_loss(dir.path(), found).unwrap().is_some(), is_lost, "{found}");
        }
        record(dir.path(), 95).unwrap();
        assert!(detect_loss(dir.path(), 94).unwrap().is_some());
    }

    #[test]
    fn in_place_update_overwrites_any_contents() {
        let dir = tempfile::tempdir().unwrap();
        for changes in [7, u64::MAX, 1 << 40, 3] {
            record_unsynced(dir.path(), changes).unwrap();
            assert_eq!(read(dir.path()).unwrap(), changes);
        }
        std::fs::write(dir.path().join(FILE), b"nonsense").unwrap();
        record_unsynced(dir.path(), 90).unwrap();
        assert_eq!(read(dir.path()).unwrap(), 90);
    }

    #[test]
    fn corrupt_file_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        record(dir.path(), 90).unwrap();
        std::fs::write(dir.path().join(FILE), b"nonsense").unwrap();
        assert_eq!(read(dir.path()).unwrap(), 0);
        record(dir.path(), 91).unwrap();
        assert_eq!(read(dir.path()).unwrap(), 91);
    }
}
