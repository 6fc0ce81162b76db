//! Simulates power loss: afterwards, a node's directory contains only what it had fsynced.
//!
//! A shim (`powercut/shim.c`, compiled on demand with `cc`) is preloaded into the nodes and maintains a mirror of their
//! durable data. A power cut replaces each data directory with its mirror.
//!
//! Two disk models are supported. One loses all unsynced data. The other keeps a random part: any prefix of appended
//! data, and any subset of overwritten pages, some of them torn at sector boundaries. Unsynced directory entries never
//! survive in either model.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use simulator::payloads::SeededRng;

use crate::preload::{self, PreloadError};

const SOURCE: &str = include_str!("../powercut/shim.c");
/// Mirror object ID of the parent directory of `data`.
const PARENT: u64 = 1;
/// Offset of the "ignore syncs" flag in the shim's control page.
const IGNORE_SYNCS_OFFSET: u64 = 5 * 8;

/// Unit of kernel writeback. Pages reach the disk in any order.
const PAGE: usize = 4096;
/// Unit that a disk writes atomically.
const SECTOR: usize = 512;
/// Fraction of in-flight pages that are torn.
const TORN_FRACTION: f64 = 0.25;

/// The outcome for data that was written but not synced.
#[derive(Clone, Copy, Debug)]
pub enum UnsyncedDataModel {
    Lost,
    /// Each file keeps a random part of it.
    Torn {
        seed: u64,
    },
}

/// Data lost in a power cut.
#[derive(Clone, Copy, Debug, Default)]
pub struct PowerCutLoss {
    /// Appended bytes that were lost.
    pub bytes: u64,
    /// Pages that were overwritten in place but not synced. `pages_lost` counts those that fully or partly reverted.
    pub pages: u64,
    pub pages_lost: u64,
    /// Files and directories whose directory entry was not durable.
    pub names_lost: u64,
    /// Removals and renames that were not durable.
    pub names_returned: u64,
}

/// Counters of one node's shim.
#[derive(Clone, Copy, Debug, Default)]
pub struct ShimCounters {
    pub writes: u64,
    pub file_syncs: u64,
    pub dir_syncs: u64,
    pub bytes: u64,
    /// Calls that the shim could not track. If nonzero, the mirror is unreliable.
    pub problems: u64,
    /// Syncs that reported success without persisting data.
    pub ignored_syncs: u64,
}

#[derive(Debug, thiserror::Error)]
pub enum PowerCutError {
    #[error(transparent)]
    Preload(#[from] PreloadError),
    #[error("node {node}: {reason}")]
    Mirror { node: u64, reason: String },
    #[error("{0}")]
    Disk(#[from] io::Error),
}

/// Compiles the shim into `dir` and returns the environment variables that preload it. Mirrors are stored under
/// `dir/mirror`.
pub fn prepare(dir: &Path) -> Result<Vec<(String, String)>, PowerCutError> {
    let (library, mirrors) = (preload::compile(SOURCE, dir, "shim")?, dir.join("mirror"));
    fs::create_dir(&mirrors)?;
    Ok(vec![
        (preload::VARIABLE.to_owned(), library.display().to_string()),
        ("POWERCUT_MIRROR".to_owned(), mirrors.display().to_string()),
    ])
}

/// Path of a node's mirror, under the directory passed to [`prepare`].
pub fn mirror(dir: &Path, node: u64) -> PathBuf {
    dir.join("mirror").join(format!("node-{node}"))
}

/// Reads the shim's counters.
pub fn read_counters(mirror: &Path) -> io::Result<ShimCounters> {
    let mut page = [0u8; 7 * 8];
    File::open(mirror.join("control"))?.read_exact_at(&mut page, 0)?;
    let number = |at: usize| {
        let mut bytes = [0; 8];
        bytes.copy_from_slice(&page[at * 8..at * 8 + 8]);
        u64::from_ne_bytes(bytes)
    };
    Ok(ShimCounters {
        writes: number(0),
        file_syncs: number(1),
        dir_syncs: number(2),
        bytes: number(3),
        problems: number(4),
        ignored_syncs: number(6),
    })
}

/// Sets whether the node's syncs report success without persisting data. The effect shows at the next power cut.
pub fn set_ignore_syncs(mirror: &Path, ignore: bool) -> io::Result<()> {
    let control = File::options().write(true).open(mirror.join("control"))?;
    control.write_all_at(&u64::from(ignore).to_ne_bytes(), IGNORE_SYNCS_OFFSET)
}

/// Applies a power cut to one stopped node. `dir` contains its `data` directory. With `data_stays`, the directory entry
/// of `data` itself always counts as durable.
///
/// # Errors
/// Fails if the mirror is unreliable or on an I/O error. The directory's contents are then undefined.
pub fn cut(
    node: u64,
    mirror: &Path,
    dir: &Path,
    unsynced: UnsyncedDataModel,
    data_stays: bool,
) -> Result<PowerCutLoss, PowerCutError> {
    let mirror_error = |reason: String| PowerCutError::Mirror { node, reason };
    let counters = read_counters(mirror)
        .map_err(|error| mirror_error(format!("the power-cut library is not preloaded: {error}")))?;
    if counters.problems > 0 {
        let problems = fs::read_to_string(mirror.join("problems")).unwrap_or_default();
        return Err(mirror_error(format!(
            "the power-cut library failed to track some calls: {problems}"
        )));
    }
    let data = dir.join("data");
    let present = files_by_object(mirror, &data);
    let of_data = present
        .iter()
        .find(|(_, path)| **path == data)
        .map(|(object, _)| *object);
    let mut rebuilder = DirectoryRebuilder {
        present,
        rng: match unsynced {
            UnsyncedDataModel::Lost => None,
            UnsyncedDataModel::Torn { seed } => Some(SeededRng::new(seed ^ node)),
        },
        mirror: mirror.to_owned(),
        loss: PowerCutLoss::default(),
    };
    let new = dir.join("data.after-cut");
    fs::create_dir(&new)?;
    rebuilder.directory(PARENT, &new)?;
    if data_stays && !new.join("data").exists() {
        let object = of_data.ok_or_else(|| mirror_error("data directory not found".into()))?;
        rebuilder.present.remove(&object);
        fs::create_dir(new.join("data"))?;
        rebuilder.directory(object, &new.join("data"))?;
    }
    rebuilder.loss.names_lost += rebuilder.present.len() as u64;
    fs::remove_dir_all(&data)?;
    if new.join("data").exists() {
        fs::rename(new.join("data"), &data)?;
    }
    fs::remove_dir(&new)?;
    // Without a mirror, the next process treats all existing data as durable.
    fs::remove_dir_all(mirror)?;
    Ok(rebuilder.loss)
}

impl PowerCutLoss {
    pub fn add(&mut self, other: PowerCutLoss) {
        self.bytes += other.bytes;
        self.pages += other.pages;
        self.pages_lost += other.pages_lost;
        self.names_lost += other.names_lost;
        self.names_returned += other.names_returned;
    }
}

struct DirectoryRebuilder {
    mirror: PathBuf,
    /// Entries that existed before the cut and have not been processed yet.
    present: BTreeMap<u64, PathBuf>,
    rng: Option<SeededRng>,
    loss: PowerCutLoss,
}

impl DirectoryRebuilder {
    /// Writes the durable content of directory `object` into `to`.
    fn directory(&mut self, object: u64, to: &Path) -> io::Result<()> {
        let listing = fs::read_to_string(self.mirror.join("dirs").join(object.to_string())).unwrap_or_default();
        for line in listing.lines() {
            let mut parts = line.splitn(3, ' ');
            let (kind, object, name) = (parts.next(), parts.next(), parts.next());
            let (Some(kind), Some(object), Some(name)) = (kind, object.and_then(|o| o.parse().ok()), name) else {
                return Err(io::Error::other(format!("the mirror is corrupt: {line:?}")));
            };
            let before = self.present.remove(&object);
            let previous_name = before.as_ref().and_then(|path| path.file_name());
            if previous_name.is_none_or(|now| now != name) {
                self.loss.names_returned += 1;
            }
            let path = to.join(name);
            if kind == "d" {
                fs::create_dir(&path)?;
                self.directory(object, &path)?;
            } else {
                self.file(object, before.as_deref(), &path)?;
            }
        }
        Ok(())
    }

    fn file(&mut self, object: u64, before: Option<&Path>, to: &Path) -> io::Result<()> {
        let durable = self.mirror.join("objects").join(object.to_string());
        let mut bytes = fs::read(&durable).unwrap_or_default();
        let written = before.and_then(|path| fs::read(path).ok());
        if let Some(written) = &written {
            let (pages, lost) = tear(&mut bytes, written, self.rng.as_mut());
            self.loss.pages += pages;
            self.loss.pages_lost += lost;
        }
        if let Some(written) = written.filter(|written| written.len() > bytes.len()) {
            let unsynced = written.len() - bytes.len();
            let surviving = self
                .rng
                .as_mut()
                .map_or(0, |rng| rng.below(unsynced as u64 + 1) as usize);
            bytes.extend_from_slice(&written[bytes.len()..][..surviving]);
            self.loss.bytes += (unsynced - surviving) as u64;
        }
        fs::write(to, bytes)
    }
}

/// Applies a random subset of the overwritten pages to `durable`, some only partly. Returns the number of in-flight
/// pages and how many were not completely written.
fn tear(durable: &mut [u8], written: &[u8], mut rng: Option<&mut SeededRng>) -> (u64, u64) {
    let (mut pages, mut lost) = (0, 0);
    for (old, new) in durable.chunks_mut(PAGE).zip(written.chunks(PAGE)) {
        let length = old.len().min(new.len());
        let (old, new) = (&mut old[..length], &new[..length]);
        if old == new {
            continue;
        }
        pages += 1;
        if let Some(rng) = rng.as_deref_mut() {
            let piece = if rng.hit(TORN_FRACTION) { SECTOR } else { PAGE };
            for (old, new) in old.chunks_mut(piece).zip(new.chunks(piece)) {
                if rng.hit(0.5) {
                    old.copy_from_slice(new);
                }
            }
        }
        lost += u64::from(old != new);
    }
    (pages, lost)
}

/// All paths under `data`, by mirror object ID.
fn files_by_object(mirror: &Path, data: &Path) -> BTreeMap<u64, PathBuf> {
    let map = fs::read_to_string(mirror.join("map")).unwrap_or_default();
    let numbers = |line: &str| -> Option<(u64, u64)> {
        let (inode, object) = line.split_once(' ')?;
        Some((inode.parse().ok()?, object.parse().ok()?))
    };
    let objects: BTreeMap<u64, u64> = map.lines().filter_map(numbers).collect();
    let mut found = BTreeMap::new();
    let mut pending = vec![data.to_owned()];
    while let Some(path) = pending.pop() {
        let Ok(metadata) = fs::symlink_metadata(&path) else {
            continue;
        };
        if let Some(object) = objects.get(&metadata.ino()) {
            found.insert(*object, path.clone());
        }
        if metadata.is_dir() {
            let entries = fs::read_dir(&path).into_iter().flatten().flatten();
            pending.extend(entries.map(|entry| entry.path()));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Overwrites every second of 10,000 pages. Each must end up old, new or a mix of whole sectors, and all three
    /// cases must occur.
    #[test]
    fn overwritten_pages_are_kept_lost_or_torn() {
        const PAGES: usize = 10_000;
        let mut disk = vec![1; PAGES * PAGE];
        let mut written = disk.clone();
        for page in written.chunks_mut(PAGE).step_by(2) {
            page.fill(2);
        }
        let (pages, lost) = tear(&mut disk, &written, Some(&mut SeededRng::new(7)));
        assert_eq!(pages as usize, PAGES / 2);
        let (mut old, mut new, mut torn) = (0, 0, 0);
        for (at, page) in disk.chunks(PAGE).enumerate() {
            let is_new = |sector: &[u8]| sector.iter().all(|byte| *byte == 2);
            assert!(page
                .chunks(SECTOR)
                .all(|sector| is_new(sector) || sector.iter().all(|byte| *byte == 1)));
            match page.chunks(SECTOR).filter(|sector| is_new(sector)).count() {
                0 => old += u64::from(at % 2 == 0),
                8 => new += 1,
                _ => torn += 1,
            }
        }
        assert!(old > 1_000 && new > 1_000 && torn > 500, "{old} {new} {torn}");
        assert_eq!(lost, old + torn);
        // The disk model that loses all unsynced data.
        let mut disk = vec![1; PAGE];
        assert_eq!(tear(&mut disk, &written, None), (1, 1));
        assert_eq!(disk, vec![1; PAGE]);
    }
}
