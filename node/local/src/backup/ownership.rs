//! Transfers files created by root to the node's user, who could not open them otherwise.

use std::os::unix::fs::{lchown, MetadataExt};
use std::path::Path;
use std::{fs, io};

#[derive(Clone, Copy, Debug)]
pub struct FileOwner {
    uid: u32,
    gid: u32,
}

impl FileOwner {
    /// The owner of `dir`, or else of its parent. `None` if both belong to root, or this process does not run as root.
    pub fn of(dir: &Path) -> Option<Self> {
        if !nix::unistd::geteuid().is_root() {
            return None;
        }
        let mut existing = dir.ancestors().take(2).filter_map(|dir| fs::metadata(dir).ok());
        existing.find(|metadata| metadata.uid() != 0).map(|metadata| Self {
            uid: metadata.uid(),
            gid: metadata.gid(),
        })
    }

    /// Changes the owner of `path` only.
    pub fn assign(self, path: &Path) -> io::Result<()> {
        lchown(path, Some(self.uid), Some(self.gid))
    }

    /// Changes the owner of `dir` if only root can use it, as after its creation by this process.
    pub fn assign_if_private(self, dir: &Path) -> io::Result<()> {
        let metadata = fs::symlink_metadata(dir)?;
        if (metadata.uid(), metadata.mode() & 0o777) == (0, 0o700) {
            self.assign(dir)?;
        }
        Ok(())
    }

    /// Changes the owner of `path` recursively, if it exists. Does not follow symbolic links.
    pub fn assign_all(self, path: &Path) -> io::Result<()> {
        let metadata = match fs::symlink_metadata(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            metadata => metadata?,
        };
        if metadata.is_dir() {
            for entry in fs::read_dir(path)? {
                self.assign_all(&entry?.path())?;
            }
        }
        self.assign(path)
    }
}
