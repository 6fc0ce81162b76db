//! Atomic replacement of small files: after a crash, either the old or the new version exists.

use std::fs::{self, File};
use std::io::{self, Write};
use std::ops::Range;
use std::path::Path;

use super::corruption_detection::unreadable;
use super::sealed;
use super::segments::SegmentFile;

const PAGE_BYTES: usize = 4096;

/// Extension of a file that is being written. A leftover one is incomplete.
pub const TEMP_EXTENSION: &str = "tmp";

/// Durably replaces the file with the sealed form of `body`.
pub fn replace(path: &Path, body: &[u8]) -> io::Result<()> {
    replace_raw(path, &sealed::seal_raw(body))
}

pub fn replace_raw(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temp_path = path.with_extension(TEMP_EXTENSION);
    let mut file = File::create(&temp_path)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    drop(file);
    fs::rename(&temp_path, path)?;
    sync_dir(path.parent().unwrap_or(Path::new(".")))
}

/// Returns the body, or `None` if the file does not exist.
pub fn read(path: &Path) -> io::Result<Option<Vec<u8>>> {
    match fs::read(path) {
        Ok(bytes) => sealed::open_raw(&bytes).map(|body| Some(body.to_vec())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(unreadable(error)),
    }
}

/// Reads a range of a file. Pages that cannot be read are zeros, which no checksum accepts.
pub fn read_intact_pages(file: &dyn SegmentFile, range: Range<usize>) -> Vec<u8> {
    let mut bytes = vec![0; range.len()];
    if file.read_at(&mut bytes, range.start as u64).is_ok() {
        return bytes;
    }
    let mut at = range.start;
    while at < range.end {
        let end = range.end.min((at + 1).next_multiple_of(PAGE_BYTES));
        let page = &mut bytes[at - range.start..end - range.start];
        if file.read_at(page, at as u64).is_err() {
            page.fill(0);
        }
        at = end;
    }
    bytes
}

/// Makes the names in a directory durable.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}
