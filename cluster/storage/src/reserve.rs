//! Disk usage levels, and a ballast file that reserves space for when the disk is full.
//!
//! This module only determines the level; callers reject writes.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::fcntl::posix_fallocate;
use nix::sys::statvfs::statvfs;

use super::file;

const FILE: &str = "reserve";
/// Size of the reserve file. On a small disk it is 1/40 of the disk size.
const RESERVE_BYTES: u64 = 64 << 20;

/// Reports the capacity of the disk that holds a directory.
pub trait DiskSpace: Send + Sync {
    fn size(&self, dir: &Path) -> io::Result<u64>;

    fn free(&self, dir: &Path) -> io::Result<u64>;
}

/// The capacity that the file system reports.
pub struct FileSystemSpace;

impl DiskSpace for FileSystemSpace {
    fn size(&self, dir: &Path) -> io::Result<u64> {
        disk_size(dir)
    }

    fn free(&self, dir: &Path) -> io::Result<u64> {
        disk_free(dir)
    }
}

/// Enough for the files that a start writes before the stores can wait for space. The reserve leaves this much free.
pub const START_BYTES_MIN: u64 = 1 << 20;

/// Bytes available to an unprivileged process on the disk of `dir`.
///
/// # Errors
/// `statvfs` failed; treat the disk as full.
pub fn disk_free(dir: &Path) -> io::Result<u64> {
    let disk = statvfs(dir)?;
    Ok(disk.blocks_available().saturating_mul(disk.fragment_size()))
}

/// Total size of the disk of `dir` in bytes.
pub fn disk_size(dir: &Path) -> io::Result<u64> {
    let disk = statvfs(dir)?;
    Ok(disk.blocks().saturating_mul(disk.fragment_size()))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskLevel {
    Ample,
    /// New telemetry is rejected.
    Low,
    /// Only operations that free space or keep the cluster running are accepted.
    Critical,
    /// No writes are accepted.
    Full,
}

/// Free-space thresholds of the levels, in bytes. `critical` is at most `low`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskWatermarks {
    /// Default 512 MiB.
    pub low: u64,
    /// Default 128 MiB.
    pub critical: u64,
    /// Default 16 MiB.
    pub full: u64,
}

impl Default for DiskWatermarks {
    fn default() -> Self {
        Self {
            low: 512 << 20,
            critical: 128 << 20,
            full: 16 << 20,
        }
    }
}

impl DiskWatermarks {
    /// The defaults, capped at 1/10, 1/40 and 1/160 of the disk size.
    pub fn for_disk_of(bytes: u64) -> Self {
        let defaults = Self::default();
        Self {
            low: defaults.low.min(bytes / 10),
            critical: defaults.critical.min(bytes / 40),
            full: defaults.full.min(bytes / 160),
        }
    }

    /// Size of the reserve file in bytes.
    pub fn reserve(&self) -> u64 {
        RESERVE_BYTES.min(self.critical)
    }

    /// Returns the next level, given the current level `now` and `free` bytes. Leaving a level requires 1/8 more than
    /// its threshold, which prevents flapping.
    pub fn level(&self, now: DiskLevel, free: u64) -> DiskLevel {
        let below = |mark: u64, level| {
            let slack = if now >= level { mark / 8 } else { 0 };
            free < mark.saturating_add(slack)
        };
        if below(self.full, DiskLevel::Full) {
            DiskLevel::Full
        } else if below(self.critical, DiskLevel::Critical) {
            DiskLevel::Critical
        } else if below(self.low, DiskLevel::Low) {
            DiskLevel::Low
        } else {
            DiskLevel::Ample
        }
    }
}

/// A file with allocated blocks. Deleting it on a full disk frees enough space to compact and to shut down.
#[derive(Debug)]
pub struct DiskReserve {
    path: PathBuf,
    bytes: u64,
}

impl DiskReserve {
    /// Describes a reserve of `bytes` (0 for none) in `dir`. [`Self::allocate`] creates it.
    pub fn new(dir: &Path, bytes: u64) -> Self {
        Self {
            path: dir.join(FILE),
            bytes,
        }
    }

    /// Deletes the file to free its space.
    pub fn release(&self) -> io::Result<()> {
        match fs::remove_file(&self.path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => file::sync_dir(self.dir()),
        }
    }

    /// Allocates the file, or resizes the one from an earlier run.
    ///
    /// # Errors
    /// Less than [`START_BYTES_MIN`] would remain free; no file is left behind.
    pub fn allocate(&self) -> io::Result<()> {
        if self.bytes == 0 {
            return self.release();
        }
        let mut open = OpenOptions::new();
        let file = open.write(true).create(true).truncate(false).open(&self.path)?;
        let len = libc::off_t::try_from(self.bytes).map_err(io::Error::other)?;
        let allocate = || {
            // Check first, because an allocation that fails partway briefly fills the disk.
            let allocated = file.metadata()?.blocks().saturating_mul(512);
            if disk_free(self.dir())? < self.bytes.saturating_sub(allocated) + START_BYTES_MIN {
                return Err(io::ErrorKind::StorageFull.into());
            }
            file.set_len(self.bytes)?;
            posix_fallocate(&file, 0, len)?;
            file.sync_all()
        };
        if let Err(error) = allocate() {
            self.release()?;
            return Err(error);
        }
        file::sync_dir(self.dir())
    }

    fn dir(&self) -> &Path {
        self.path.parent().expect("the path was joined to a directory")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reserve_holds_real_blocks_until_released() {
        let dir = tempfile::tempdir().unwrap();
        let blocks = || {
            fs::metadata(dir.path().join(FILE))
                .map(|m| m.blocks() * 512)
                .unwrap_or(0)
        };
        let reserve = DiskReserve::new(dir.path(), 1 << 20);
        reserve.allocate().unwrap();
        assert!(blocks() >= 1 << 20);
        reserve.release().unwrap();
        reserve.release().unwrap();
        assert_eq!(blocks(), 0);
        reserve.allocate().unwrap();
        assert!(blocks() >= 1 << 20);
        DiskReserve::new(dir.path(), 0).allocate().unwrap();
        assert_eq!(blocks(), 0);
    }

    #[test]
    fn a_reserve_that_does_not_fit_leaves_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let refusal = DiskReserve::new(dir.path(), 1 << 60).allocate().unwrap_err();
        assert_eq!(refusal.kind(), io::ErrorKind::StorageFull);
        assert!(!dir.path().join(FILE).exists());
    }

    #[test]
    fn levels_follow_the_free_bytes_without_flapping() {
        use DiskLevel::{Ample, Critical, Full, Low};
        let marks = DiskWatermarks {
            low: 800,
            critical: 80,
            full: 8,
        };
        for (now, free, next) in [
            (Ample, 800, Ample),
            (Ample, 799, Low),
            (Low, 800, Low),
            (Low, 899, Low),
            (Low, 900, Ample),
            (Low, 79, Critical),
            (Ample, 79, Critical),
            (Critical, 89, Critical),
            (Critical, 90, Low),
            (Critical, 900, Ample),
            (Critical, 7, Full),
            (Full, 8, Full),
            (Full, 9, Critical),
        ] {
            assert_eq!(marks.level(now, free), next, "{now:?} with {free} free");
        }
    }
}
