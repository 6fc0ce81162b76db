//! Firmware image files, each named by the SHA-256 of its contents. A file gets its final name only after it is fully
//! on disk and its digest is verified, so a named file is always complete.
//!
//! This module does not know which images should exist.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use actors::id::ImageId;
use sha2::{Digest as _, Sha256};

use crate::storage::file::sync_dir;

/// Subdirectory of the data directory.
pub const DIRECTORY: &str = "images";
/// Suffix of a partially fetched file.
const FETCH_SUFFIX: &str = ".part";
/// Suffix of an upload in progress. A leftover one is incomplete.
const UPLOAD_SUFFIX: &str = ".upload";
/// Maximum number of unsynced bytes. More would delay the log's next fsync.
const UNSYNCED_BYTES_MAX: u64 = 4 << 20;

#[derive(Clone, Debug)]
pub struct ImageFiles {
    dir: PathBuf,
}

/// A file that is being written.
#[derive(Debug)]
pub struct PartialImage {
    path: PathBuf,
    file: File,
    digest: Sha256,
    bytes: u64,
    unsynced: u64,
}

impl ImageFiles {
    /// Opens the directory and deletes incomplete uploads. Returns the complete files with their sizes.
    pub fn open(data_dir: &Path) -> io::Result<(Self, BTreeMap<ImageId, u64>)> {
        let dir = data_dir.join(DIRECTORY);
        fs::create_dir_all(&dir)?;
        let mut complete = BTreeMap::new();
        for entry in dir.read_dir()? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.ends_with(UPLOAD_SUFFIX) {
                fs::remove_file(entry.path())?;
            } else if let Some(id) = ImageId::parse(&name) {
                complete.insert(id, entry.metadata()?.len());
            }
        }
        Ok((Self { dir }, complete))
    }

    /// Starts an upload, whose digest is only known at the end. `number` distinguishes concurrent uploads.
    pub fn start_upload(&self, number: u64) -> io::Result<PartialImage> {
        let path = self.dir.join(format!("{number}{UPLOAD_SUFFIX}"));
        PartialImage::open(path, OpenOptions::new().write(true).create(true).truncate(true))
    }

    /// Resumes a partially fetched file.
    pub fn resume(&self, id: ImageId) -> io::Result<PartialImage> {
        let path = self.path(id, FETCH_SUFFIX);
        let mut part = PartialImage::open(path, OpenOptions::new().read(true).append(true).create(true))?;
        let mut buffer = vec![0; 1 << 20];
        loop {
            match part.file.read(&mut buffer)? {
                0 => return Ok(part),
                read => {
                    part.digest.update(&buffer[..read]);
                    part.bytes += read as u64;
                }
            }
        }
    }

    /// Renames a finished file to its final name.
    ///
    /// # Errors
    /// A disk operation failed; the image is then not stored.
    pub fn commit(&self, path: &Path, id: ImageId) -> io::Result<()> {
        fs::rename(path, self.path(id, ""))?;
        sync_dir(&self.dir)
    }

    /// Reads `bytes` bytes from `offset`, or fewer at the end of the file.
    pub fn read(&self, id: ImageId, offset: u64, bytes: usize) -> io::Result<Vec<u8>> {
        let file = File::open(self.path(id, ""))?;
        let left = file.metadata()?.len().saturating_sub(offset);
        let mut read = vec![0; bytes.min(usize::try_from(left).unwrap_or(usize::MAX))];
        file.read_exact_at(&mut read, offset)?;
        Ok(read)
    }

    /// # Errors
    /// A disk operation failed. A missing file is not an error.
    pub fn remove(&self, id: ImageId) -> io::Result<()> {
        remove(&self.path(id, ""))
    }

    /// Deletes the partial files of all images that are no longer needed.
    pub fn remove_partials(&self, is_needed: impl Fn(ImageId) -> bool) -> io::Result<()> {
        for entry in self.dir.read_dir()? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            let part = name.strip_suffix(FETCH_SUFFIX).and_then(ImageId::parse);
            if part.is_some_and(|id| !is_needed(id)) {
                remove(&entry.path())?;
            }
        }
        Ok(())
    }

    /// Deletes a partial file. A missing file is not an error.
    pub fn discard(path: &Path) -> io::Result<()> {
        remove(path)
    }

    fn path(&self, id: ImageId, suffix: &str) -> PathBuf {
        self.dir.join(format!("{}{suffix}", id.digits()))
    }
}

impl PartialImage {
    fn open(path: PathBuf, options: &OpenOptions) -> io::Result<Self> {
        let file = options.open(&path)?;
        Ok(Self {
            path,
            file,
            digest: Sha256::new(),
            bytes: 0,
            unsynced: 0,
        })
    }

    /// Number of bytes written so far.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)?;
        self.digest.update(bytes);
        self.bytes += bytes.len() as u64;
        self.unsynced += bytes.len() as u64;
        if self.unsynced >= UNSYNCED_BYTES_MAX {
            self.file.sync_data()?;
            self.unsynced = 0;
        }
        Ok(())
    }

    /// Syncs the file and returns the digest of its contents.
    pub fn finish(&mut self) -> io::Result<ImageId> {
        self.file.sync_all()?;
        Ok(ImageId(self.digest.clone().finalize().into()))
    }
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digest(bytes: &[u8]) -> ImageId {
        ImageId(Sha256::digest(bytes).into())
    }

    #[test]
    fn file_is_named_only_when_complete() {
        let dir = tempfile::tempdir().unwrap();
        let (files, complete) = ImageFiles::open(dir.path()).unwrap();
        assert!(complete.is_empty());
        let mut part = files.start_upload(1).unwrap();
        part.write(b"firm").unwrap();
        // Reopen, as after a crash during the upload.
        let (files, complete) = ImageFiles::open(dir.path()).unwrap();
        assert!(complete.is_empty() && !part.path().exists());

        let mut part = files.start_upload(2).unwrap();
        part.write(b"firm").unwrap();
        part.write(b"ware").unwrap();
        let id = part.finish().unwrap();
        assert_eq!(id, digest(b"firmware"));
        files.commit(part.path(), id).unwrap();
        assert_eq!(ImageFiles::open(dir.path()).unwrap().1, BTreeMap::from([(id, 8)]));
        for (offset, bytes, expected) in [(0, 4, &b"firm"[..]), (6, 9, b"re"), (8, 1, b""), (99, 1, b"")] {
            assert_eq!(files.read(id, offset, bytes).unwrap(), expected);
        }
        files.remove(id).unwrap();
        files.remove(id).unwrap();
        assert!(files.read(id, 0, 1).is_err());
    }

    #[test]
    fn partial_file_resumes_until_no_longer_needed() {
        let dir = tempfile::tempdir().unwrap();
        let (files, _) = ImageFiles::open(dir.path()).unwrap();
        let id = digest(b"firmware");
        files.resume(id).unwrap().write(b"firm").unwrap();
        let (files, complete) = ImageFiles::open(dir.path()).unwrap();
        assert!(complete.is_empty());
        let mut part = files.resume(id).unwrap();
        assert_eq!(part.bytes(), 4);
        part.write(b"ware").unwrap();
        assert_eq!(part.finish().unwrap(), id);
        files.remove_partials(|known| known == id).unwrap();
        assert_eq!(files.resume(id).unwrap().bytes(), 8);
        files.remove_partials(|_| false).unwrap();
        assert_eq!(files.resume(id).unwrap().bytes(), 0);
    }
}
