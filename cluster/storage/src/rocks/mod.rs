//! The state store on RocksDB.

mod batch;
mod empty_kinds;
mod on_disk;
mod properties;
mod salvage;
mod space;
mod state;
mod table_blocks;
mod table_keys;
mod table_load;

use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use cluster_base::fatal::is_corruption;
use cluster_base::faults::DiskFaults;
use nix::sys::resource::{getrlimit, Resource};
use rocksdb::{BlockBasedOptions, Cache, Env, ErrorKind, Options};

use self::space::LevelSizes;
use super::corruption_detection::{unreadable, unreadable_from_text};
use super::StorageOpenError;

pub use state::{RocksState, StateAccess, StateOptions};

/// See [`StateOptions::open_files_max`].
const DEFAULT_OPEN_FILES_MAX: u64 = 512;
/// Nice value of the background threads. On a machine with few cores, a flush would otherwise delay devices by 100 ms.
/// It is low enough that a busy machine still flushes.
const BACKGROUND_NICE: i32 = 10;

/// Rate limit for flushes and compactions, so that log syncs are not starved. RocksDB lowers it automatically, down to
/// 1/20, when there is little to write.
const TABLE_BYTES_PER_SECOND: i64 = 1 << 30;
/// The files of earlier versions have one index block of up to several megabytes. If it does not fit into its shard of the
/// cache, every read loads it again.
const CACHE_SHARD_BYTES_MIN: usize = 32 << 20;

/// Uncompressed blocks in memory.
#[derive(Clone)]
pub struct BlockCache(Cache);

impl BlockCache {
    pub fn new(bytes: usize) -> Self {
        let mut options = rocksdb::LruCacheOptions::default();
        options.set_capacity(bytes);
        options.set_num_shard_bits((bytes / CACHE_SHARD_BYTES_MIN).clamp(1, 64).ilog2() as i32);
        Self(Cache::new_lru_cache_opts(&options))
    }
}

/// Returns the base options for a store in `dir`.
fn base_options(state: &StateOptions, dir: &Path) -> Options {
    let compactions = LevelSizes::new(state.disk_bytes, state.compaction_threads).compactions;
    start_background(compactions);
    // Parse the option string first, because that discards a previously set cache. A flush at shutdown would only hide
    // failures to replay unflushed state from the log.
    let text =
        format!("avoid_flush_during_shutdown=true;max_background_flushes=1;max_background_compactions={compactions}");
    let mut options = Options::default()
        .get_options_from_string(text)
        .expect("RocksDB knows these options");
    options.create_if_missing(true);
    options.set_paranoid_checks(true);
    let open_files = state.open_files_max.map_or_else(default_open_files, u64::from);
    options.set_max_open_files(i32::try_from(open_files).unwrap_or(i32::MAX));
    options.set_bytes_per_sync(1 << 20);
    // Write tables with direct I/O. This avoids a copy, and avoids dirty pages that the file system would write before
    // a log sync returns.
    options.set_use_direct_io_for_flush_and_compaction(supports_direct_io(dir));
    options.set_level_compaction_dynamic_level_bytes(true);
    options.set_skip_stats_update_on_db_open(true);
    options.set_stats_dump_period_sec(0);
    options.set_stats_persist_period_sec(0);
    options.set_keep_log_file_num(4);
    options.set_max_log_file_size(4 << 20);
    options.set_auto_tuned_ratelimiter(TABLE_BYTES_PER_SECOND, 10_000, 10);
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(&state.cache.0);
    table.set_cache_index_and_filter_blocks(true);
    table.set_pin_l0_filter_and_index_blocks_in_cache(true);
    // Indexes and filters take over 1 % of the data, and so outgrow the cache. A miss must load kilobytes, not megabytes.
    table.set_index_type(rocksdb::BlockBasedIndexType::TwoLevelIndexSearch);
    table.set_partition_filters(true);
    // Neighboring keys share most of their bytes. Opening a file loads its whole index into the cache.
    table.set_index_block_restart_interval(16);
    table.set_pin_top_level_index_and_filter(true);
    // Twice the default: compactions have a cost per block, and messages compress better.
    table.set_block_size(8 << 10);
    table.set_bloom_filter(10.0, false);
    table.set_format_version(6);
    options.set_block_based_table_factory(&table);
    options
}

/// Returns the open file limit, which is lower if the process has a low descriptor limit.
fn default_open_files() -> u64 {
    let (allowed, _) = getrlimit(Resource::RLIMIT_NOFILE).unwrap_or_default();
    (allowed / 8).clamp(16, DEFAULT_OPEN_FILES_MAX)
}

/// Starts the flush thread and the missing compaction threads, which all stores of the process share. RocksDB only
/// offers normal or lowest priority, so they inherit the intended nice value from the thread that starts them.
fn start_background(compactions: u16) {
    static STARTED: Mutex<u16> = Mutex::new(0);
    let mut running = STARTED.lock().unwrap_or_else(PoisonError::into_inner);
    if compactions > *running {
        *running = compactions;
        let starter = std::thread::spawn(move || {
            if let Err(error) = rustix::process::nice(BACKGROUND_NICE) {
                tracing::warn!(%error, "failed to lower the priority of flush and compaction threads");
            }
            let mut env = Env::new()?;
            env.set_high_priority_background_threads(1);
            env.set_background_threads(i32::from(compactions));
            Ok::<_, rocksdb::Error>(())
        });
        if !matches!(starter.join(), Ok(Ok(()))) {
            tracing::warn!("failed to start flush and compaction threads; they will start on demand");
        }
    }
}

/// Whether `dir`, which need not exist yet, supports direct I/O. Probes with an unnamed temporary file; a false
/// negative only costs performance.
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

/// Rejects an instance without `CURRENT`, which RocksDB would recreate over the existing data.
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

/// Whether the first open was interrupted before any data could be stored.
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
        // A file listed in the manifest is missing, or the disk cannot read it.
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

/// Whether the error is a failed disk read, as in "IO error: While pread offset 0 len 4096: /data/state/000012.sst:
/// Input/output error". Compactions and flushes report these at the next write.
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
    use rocksdb::perf::{set_perf_stats, PerfContext, PerfMetric, PerfStatsLevel};

    use super::*;
    use crate::{StateBatch, StateOp, StateStore};

    /// A failed read counts as corruption; a failed write does not.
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

    #[test]
    fn limits_reach_rocksdb_and_compactions_fit_the_disk() {
        for (disk_gib, compactions) in [(1_u64, 1), (128, 2), (1_024, 3)] {
            let dir = tempfile::tempdir().unwrap();
            let options = StateOptions {
                disk_bytes: disk_gib << 30,
                compaction_threads: 3,
                open_files_max: Some(77),
                ..StateOptions::new(BlockCache::new(64 << 10))
            };
            drop(RocksState::open(dir.path(), options).unwrap());
            let mut files = dir.path().read_dir().unwrap().flatten();
            let file = files.find(|file| file.file_name().to_string_lossy().starts_with("OPTIONS-"));
            let text = std::fs::read_to_string(file.unwrap().path()).unwrap();
            assert!(text.contains(&format!("max_background_compactions={compactions}\n")));
            assert!(text.contains("max_open_files=77\n"));
        }
    }

    #[test]
    fn a_read_loads_little_if_the_indexes_exceed_the_cache() {
        let dir = tempfile::tempdir().unwrap();
        let state = RocksState::open(dir.path(), StateOptions::new(BlockCache::new(64 << 10))).unwrap();
        let ops = (0..200_000u32).map(|number| StateOp::Put {
            key: number.to_be_bytes().into(),
            value: vec![7; 100],
        });
        state.write(StateBatch { ops: ops.collect() }).unwrap();
        // The index of a file in level 0 is pinned.
        state.compact(&[], &[u8::MAX]).unwrap();
        set_perf_stats(PerfStatsLevel::EnableCount);
        let mut counters = PerfContext::default();
        counters.reset();
        assert!(state.get(&123_456u32.to_be_bytes()).unwrap().is_some());
        let bytes = counters.metric(PerfMetric::BlockReadByte);
        assert!((1..32 << 10).contains(&bytes), "{bytes}");
    }
}
