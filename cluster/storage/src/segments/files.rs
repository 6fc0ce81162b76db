//! The segment files of a log: `NNNNNNNN.log`, numbered consecutively and written in order. The log reaches them only
//! through the traits in this module, so that a simulated disk can delay, lose and tear its writes.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nix::errno::Errno;
use nix::fcntl::{fallocate, posix_fadvise, FallocateFlags, PosixFadviseAdvice};

use super::shredder::SPENT;
use crate::file::sync_dir;

/// Limits for the size of a segment file. Only a single write that is larger can exceed that size.
const SEGMENT_BYTES_MIN: u64 = 2 << 20;
const SEGMENT_BYTES_MAX: u64 = 32 << 20;

/// An open segment. Every method fails as the corresponding system call does.
pub trait SegmentFile: Send + Sync {
    fn size(&self) -> io::Result<u64>;

    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()>;

    /// The bytes are readable at once, but durable only after [`Self::sync`].
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Makes the contents and the size durable.
    fn sync(&self) -> io::Result<()>;

    /// Makes the next read of the first `len` bytes come from the device. Best effort.
    fn drop_page_cache(&self, len: u64);
}

/// The directory of a log. Changes to its names are durable only after [`Self::sync`]. Every method fails as the
/// corresponding system call does.
pub trait SegmentDirectory: Send + Sync {
    /// For error messages.
    fn path(&self) -> &Path;

    /// The size at which the writer starts a new segment.
    fn segment_bytes(&self) -> usize;

    /// The segment numbers, in order.
    fn segments(&self) -> io::Result<Vec<u32>>;

    /// The contents of a segment.
    fn read(&self, segment: u32) -> io::Result<Vec<u8>>;

    /// Opens a segment, creating it if it is missing.
    fn open(&self, segment: u32) -> io::Result<Arc<dyn SegmentFile>>;

    /// Like [`Self::open`], but preallocates the segment's space if the disk has enough.
    fn create(&self, segment: u32) -> io::Result<Arc<dyn SegmentFile>>;

    /// Renames a segment. The file retains its contents and stays open.
    fn rename(&self, from: u32, to: u32) -> io::Result<()>;

    fn remove(&self, segment: u32) -> io::Result<()>;

    /// Like [`Self::remove`], but may free the space later.
    fn discard(&self, segment: u32) -> io::Result<()>;

    fn sync(&self) -> io::Result<()>;
}

impl SegmentFile for File {
    fn size(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        self.read_exact_at(bytes, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.write_all_at(bytes, offset)
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_data()
    }

    fn drop_page_cache(&self, len: u64) {
        let advice = PosixFadviseAdvice::POSIX_FADV_DONTNEED;
        if let Err(error) = posix_fadvise(self, 0, len as libc::off_t, advice) {
            tracing::debug!(%error, "failed to drop the page cache; verifying the log from memory");
        }
    }
}

/// A log directory in the file system.
pub struct LogDirectory {
    path: PathBuf,
    segment_bytes: usize,
}

impl LogDirectory {
    /// On a small disk, allocating a full-size segment would jump past the watermarks.
    pub fn new(path: &Path, disk_bytes: u64) -> Self {
        let segment_bytes = (disk_bytes / 128)
            .clamp(SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX)
            .next_power_of_two() as usize;
        Self {
            path: path.to_owned(),
            segment_bytes,
        }
    }
}

impl SegmentDirectory for LogDirectory {
    fn path(&self) -> &Path {
        &self.path
    }

    fn segment_bytes(&self) -> usize {
        self.segment_bytes
    }

    fn segments(&self) -> io::Result<Vec<u32>> {
        let mut found = Vec::new();
        for file in fs::read_dir(&self.path)? {
            let name = file?.file_name();
            let number: Option<u32> = name.to_str().and_then(|name| name.strip_suffix(".log")?.parse().ok());
            found.extend(number);
        }
        found.sort_unstable();
        Ok(found)
    }

    fn read(&self, segment: u32) -> io::Result<Vec<u8>> {
        fs::read(path(&self.path, segment))
    }

    fn open(&self, segment: u32) -> io::Result<Arc<dyn SegmentFile>> {
        Ok(Arc::new(open(&self.path, segment)?))
    }

    fn create(&self, segment: u32) -> io::Result<Arc<dyn SegmentFile>> {
        let file = open(&self.path, segment)?;
        // Keep the file length, so that everything beyond it is known to be unwritten.
        match fallocate(
            &file,
            FallocateFlags::FALLOC_FL_KEEP_SIZE,
            0,
            self.segment_bytes as libc::off_t,
        ) {
            Ok(()) | Err(Errno::EOPNOTSUPP | Errno::ENOSYS) => Ok(Arc::new(file)),
            Err(Errno::ENOSPC) => {
                // A partly failed allocation has filled the disk. Release it: the free space may suffice for votes and
                // for the purges that free more.
                self.remove(segment)?;
                self.open(segment)
            }
            Err(error) => Err(error.into()),
        }
    }

    fn rename(&self, from: u32, to: u32) -> io::Result<()> {
        fs::rename(path(&self.path, from), path(&self.path, to))
    }

    fn remove(&self, segment: u32) -> io::Result<()> {
        fs::remove_file(path(&self.path, segment))
    }

    fn discard(&self, segment: u32) -> io::Result<()> {
        fs::rename(
            path(&self.path, segment),
            self.path.join(SPENT).join(segment.to_string()),
        )
    }

    fn sync(&self) -> io::Result<()> {
        sync_dir(&self.path)
    }
}

pub fn path(dir: &Path, segment: u32) -> PathBuf {
    dir.join(format!("{segment:08}.log"))
}

pub fn open(dir: &Path, segment: u32) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false);
    options.open(path(dir, segment))
}
