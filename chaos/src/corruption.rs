//! Corrupts the files of a stopped node.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

/// Files smaller than this hold no data worth corrupting.
const BYTES_MIN: u64 = 512;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FileCorruption {
    BitFlip,
    Truncate,
    Missing,
}

/// Corrupts the largest file in `store` and returns a description of the change.
pub fn corrupt(store: &Path, corruption: FileCorruption) -> io::Result<String> {
    let (path, bytes) = largest(store)?;
    match corruption {
        FileCorruption::BitFlip => flip(&path, bytes)?,
        FileCorruption::Truncate => OpenOptions::new().write(true).open(&path)?.set_len(bytes / 2)?,
        FileCorruption::Missing => fs::remove_file(&path)?,
    }
    let action = match corruption {
        FileCorruption::BitFlip => "bits flipped",
        FileCorruption::Truncate => "truncated to half its size",
        FileCorruption::Missing => "removed",
    };
    Ok(format!("{} ({bytes} bytes): {action}", path.display()))
}

/// Returns the largest SST file, or the largest log file if the store has no SST files yet.
fn largest(store: &Path) -> io::Result<(PathBuf, u64)> {
    let mut candidates: Vec<(bool, u64, PathBuf)> = Vec::new();
    for entry in fs::read_dir(store)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let metadata = entry.metadata()?;
        let is_data_file = name.ends_with(".sst") || name.ends_with(".log");
        if metadata.is_file() && is_data_file && metadata.len() >= BYTES_MIN {
            candidates.push((name.ends_with(".sst"), metadata.len(), entry.path()));
        }
    }
    let best = candidates.into_iter().max();
    let (_, bytes, path) =
        best.ok_or_else(|| io::Error::other(format!("{} contains no file to corrupt", store.display())))?;
    Ok((path, bytes))
}

/// Flips one bit every 200 bytes, except in the first and last 100 bytes, so that any read hits corrupt data.
fn flip(path: &Path, bytes: u64) -> io::Result<()> {
    let file = OpenOptions::new().read(true).write(true).open(path)?;
    let mut at = 100;
    while at + 100 < bytes {
        let mut byte = [0];
        file.read_exact_at(&mut byte, at)?;
        byte[0] ^= 0x10;
        file.write_all_at(&byte, at)?;
        at += 200;
    }
    file.sync_all()
}

/// Copies a directory recursively.
pub fn copy(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let to = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy(&entry.path(), &to)?;
        } else {
            fs::copy(entry.path(), to)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_largest_file_is_corrupted() {
        for corruption in [
            FileCorruption::BitFlip,
            FileCorruption::Truncate,
            FileCorruption::Missing,
        ] {
            let dir = tempfile::tempdir().unwrap();
            let write = |name: &str, bytes: usize| fs::write(dir.path().join(name), vec![7; bytes]).unwrap();
            write("000001.sst", 5_000);
            write("000002.sst", 9_000);
            write("000003.log", 90_000);
            write("IDENTITY", 90_000);
            let description = corrupt(dir.path(), corruption).unwrap();
            assert!(description.contains("000002.sst"), "{description}");
            let now = fs::read(dir.path().join("000002.sst")).unwrap_or_default();
            assert_ne!(now, vec![7; 9_000], "{corruption:?}");
            assert_eq!(fs::read(dir.path().join("000001.sst")).unwrap(), vec![7; 5_000]);
            assert_eq!(fs::read(dir.path().join("000003.log")).unwrap(), vec![7; 90_000]);
        }
        let empty = tempfile::tempdir().unwrap();
        assert!(corrupt(empty.path(), FileCorruption::BitFlip).is_err());
    }
}
