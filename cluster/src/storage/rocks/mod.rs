//! The state store on RocksDB.

mod on_disk;
mod properties;
mod state;

use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::{Arc, Once};

use nix::sys::resource::{getrlimit, Resource};
use rocksdb::{BlockBasedOptions, Cache, Env, ErrorKind, Options};

use super::corruption_detection::{unreadable, unreadable_from_text};
use super::fault::DiskFaults;
use super::StorageOpenError;
use crate::fatal::is_corruption;

pub use state::{RocksState, StateOptions};

/// Files one instance keeps open. A node may hold 20,000 descriptors, mostly for devices.
const OPEN_FILES_MAX: i32 = 512;
/// Threads that flush and compact: one each, shared by the stores of a process.
const BACKGROUND_JOBS: i32 = 2;
/// How much those yield to the threads that serve devices, who would wait a tenth of a second for a
/// flush on a machine with few cores. Not so much that a busy machine never flushes.
const BACKGROUND_NICE: i32 = 10;

/// Flushes and compactions write no faster than this, so that syncs of the log get their turn.
/// RocksDB goes down to a twentieth by itself when there is little to write.
const TABLE_BYTES_PER_SECOND: i64 = 1 << 30;

/// Uncompressed blocks in memory.
#[derive(Clone)]
pub struct BlockCache(Cache);

impl BlockCache {
    pub fn new(bytes: usize) -> Self {
        Self(Cache::new_lru_cache(bytes))
    }

    pub fn bytes_used(&self) -> usize {
        self.0.get_usage()
    }
}

/// Options for a store in `dir`, whatever it holds.
fn base_options(cache: &BlockCache, dir: &Path) -> Options {
    start_background();
    // From the text first: options made of text forget the cache they were given before. A flush at
    // shutdown would only hide whether the log can replay what was not flushed.
    let mut options = Options::default()
        .get_options_from_string("avoid_flush_during_shutdown=true")
        .expect("the option text is a constant");
    options.create_if_missing(true);
    options.set_paranoid_checks(true);
    options.set_max_open_files(open_files());
    options.set_max_background_jobs(BACKGROUND_JOBS);
    options.set_bytes_per_sync(1 << 20);
    // Tables past the page cache: without a copy, and without dirty pages that the file system
    // writes before it lets a sync of the log return.
    options.set_use_direct_io_for_flush_and_compaction(supports_direct_io(dir));
    options.set_level_compaction_dynamic_level_bytes(true);
    options.set_skip_stats_update_on_db_open(true);
    options.set_stats_dump_period_sec(0);
    options.set_stats_persist_period_sec(0);
    options.set_keep_log_file_num(4);
    options.set_max_log_file_size(4 << 20);
    options.set_auto_tuned_ratelimiter(TABLE_BYTES_PER_SECOND, 10_000, 10);
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(&cache.0);
    table.set_cache_index_and_filter_blocks(true);
    table.set_pin_l0_filter_and_index_blocks_in_cache(true);
    table.set_bloom_filter(10.0, false);
    table.set_format_version(6);
    options.set_block_based_table_factory(&table);
    options
}

/// Fewer where the process may not open many.
fn open_files() -> i32 {
    let (allowed, _) = getrlimit(Resource::RLIMIT_NOFILE).unwrap_or_default();
    i32::try_from(allowed / 8).unwrap_or(i32::MAX).clamp(16, OPEN_FILES_MAX)
}

/// Starts the threads that flush and compact, once per process. RocksDB offers no name for their
/// politeness between none and the utmost, but threads inherit it from who starts them.
fn start_background() {
    static STARTED: Once = Once::new();
    STARTED.call_once(|| {
        let starter = std::thread::spawn(|| {
            if let Err(error) = rustix::process::nice(BACKGROUND_NICE) {
                tracing::warn!(%error, "flushes and compactions run at the priority of everything else");
            }
            let mut env = Env::new()?;
            env.set_high_priority_background_threads(BACKGROUND_JOBS / 2);
            env.set_background_threads(BACKGROUND_JOBS / 2);
            Ok::<_, rocksdb::Error>(())
        });
        if !matches!(starter.join(), Ok(Ok(()))) {
            tracing::warn!("flushes and compactions start when they are first needed");
        }
    });
}

/// Whether files in `dir`, which need not exist yet, can be written past the page cache. Tried with
/// a file without a name; where that is not known, nothing is lost but speed.
fn supports_direct_io(dir: &Path) -> bool {
    let ancestor = dir.ancestors().find(|ancestor| ancestor.is_dir());
    ancestor.is_some_and(|ancestor| {
        OpenOptions::new()
            .write(true)
            .custom_flags(libc::O_TMPFILE | libc::O_DIRECT)
            .open(ancestor)
            .is_ok()
    })
}

/// An instance whose `CURRENT` is gone would be created anew, over what it had promised.
fn reject_missing_current(dir: &Path, must_exist: bool) -> Result<(), StorageOpenError> {
    let lacks_current = !dir.join("CURRENT").exists();
    let holds_files = dir.read_dir().is_ok_and(|mut files| files.next().is_some());
    if lacks_current && (must_exist || holds_files && !has_no_data_files(dir)) {
        return Err(StorageOpenError::Corrupt {
            dir: dir.to_owned(),
            reason: "the file CURRENT is missing".into(),
        });
    }
    Ok(())
}

/// Whether a first open ended so early that nothing can have been promised.
fn has_no_data_files(dir: &Path) -> bool {
    let Ok(files) = dir.read_dir() else { return false };
    files.flatten().all(|file| {
        let name = file.file_name();
        let name = name.to_string_lossy();
        !(name.ends_with(".sst") || name.ends_with(".log"))
    })
}

fn open_error(dir: &Path, error: &rocksdb::Error) -> StorageOpenError {
    let dir = dir.to_owned();
    match error.kind() {
        ErrorKind::Corruption | ErrorKind::InvalidArgument | ErrorKind::NotSupported => StorageOpenError::Corrupt {
            dir,
            reason: error.to_string(),
        },
        // A file that the manifest names, or one that the disk does not give back.
        ErrorKind::IOError if is_corruption(&io_error(error)) => StorageOpenError::Corrupt {
            dir,
            reason: error.to_string(),
        },
        _ => StorageOpenError::Disk {
            dir,
            source: io_error(error),
        },
    }
}

fn before_read(faults: &Option<Arc<dyn DiskFaults>>) -> io::Result<()> {
    faults
        .as_ref()
        .map_or(Ok(()), |faults| faults.before_read())
        .map_err(unreadable)
}

/// Whether the disk did not give back what was asked of it, as in "IO error: While pread offset 0 len 4096:
/// /data/state/000012.sst: Input/output error". Compactions and flushes tell of it at the next write.
fn is_read_failure(text: &str) -> bool {
    let operation = text.strip_prefix("IO error: ").and_then(|rest| rest.split(": ").next());
    text.contains("Input/output error") && operation.is_some_and(|operation| operation.contains("read"))
}

fn io_error(error: &rocksdb::Error) -> io::Error {
    let text = error.to_string();
    if is_read_failure(&text) {
        return unreadable_from_text(text);
    }
    let kind = match error.kind() {
        ErrorKind::Corruption => io::ErrorKind::InvalidData,
        _ if text.contains("No space left on device") => io::ErrorKind::StorageFull,
        _ => io::ErrorKind::Other,
    };
    io::Error::new(kind, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Bytes that cannot be read are damaged; those that cannot be written are not there yet.
    #[test]
    fn read_failure_is_distinguished_from_write_failure() {
        let of = |operation: &str| format!("IO error: {operation}: /threads/state/000012.sst: Input/output error");
        for operation in [
            "While pread offset 0 len 4096",
            "While reading file sequentially",
            "While open a file for random read",
        ] {
            assert!(is_read_failure(&of(operation)), "{operation}");
        }
        for operation in [
            "While appending to file",
            "While pwrite to file at offset 0",
            "While fdatasync",
            "While fsync",
        ] {
            assert!(!is_read_failure(&of(operation)), "{operation}");
        }
        assert!(!is_read_failure(
            "IO error: While pread offset 0 len 5: x: Too many open files"
        ));
    }
}
