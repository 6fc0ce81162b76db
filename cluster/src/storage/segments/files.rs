//! The segment files of a log: `NNNNNNNN.log`, numbered consecutively and written in order.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{fallocate, FallocateFlags};

/// Segment size. Only a single write that is larger can exceed it.
pub const SEGMENT_BYTES: usize = 32 << 20;

pub fn path(dir: &Path, segment: u32) -> PathBuf {
    dir.join(format!("{segment:08}.log"))
}

/// The segments in `dir`, in order.
pub fn segments(dir: &Path) -> io::Result<Vec<u32>> {
    let mut found = Vec::new();
    for file in fs::read_dir(dir)? {
        let name = file?.file_name();
        let number: Option<u32> = name.to_str().and_then(|name| name.strip_suffix(".log")?.parse().ok());
        found.extend(number);
    }
    found.sort_unstable();
    Ok(found)
}

/// Creates the file for `segment`, preallocating its space if the disk has enough.
pub fn create(dir: &Path, segment: u32) -> io::Result<File> {
    let file = open(dir, segment)?;
    // Keep the file length, so that everything beyond it is known to be unwritten.
    match fallocate(
        &file,
        FallocateFlags::FALLOC_FL_KEEP_SIZE,
        0,
        SEGMENT_BYTES as libc::off_t,
    ) {
        Ok(()) | Err(Errno::EOPNOTSUPP | Errno::ENOSYS) => Ok(file),
        Err(Errno::ENOSPC) => {
            // A partly failed allocation has filled the disk. Release it: the free space may suffice for votes and for
            // the purges that free more.
            fs::remove_file(path(dir, segment))?;
            open(dir, segment)
        }
        Err(error) => Err(error.into()),
    }
}

pub fn open(dir: &Path, segment: u32) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false);
    options.open(path(dir, segment))
}
