//! A file in the data directory that names the backup which the node writes.
//!
//! Commands on the same machine use it to select that backup among several under one prefix.

use std::path::Path;
use std::{fs, io};

use crate::layout::BackupHistory;

/// Hidden, so that every release ignores it when it opens the directory.
pub const FILE: &str = ".backup-name";

pub fn read(data_dir: &Path) -> Option<String> {
    let text = fs::read_to_string(data_dir.join(FILE)).ok()?;
    // A file without a trailing newline is truncated.
    text.strip_suffix('\n').map(str::to_owned)
}

pub fn write(data_dir: &Path, history: &BackupHistory) -> io::Result<()> {
    fs::write(data_dir.join(FILE), format!("{}\n", history.folder))
}
