//! Contract tests of the stores, run against every implementation.
#![allow(clippy::unwrap_used)]

/// Generates one test per contract function, given a way to open a store in a new directory.
macro_rules! contract {
    ($contract:ident, $open:expr, [$($test:ident),* $(,)?]) => {$(
        #[test]
        fn $test() {
            let root = tempfile::tempdir().unwrap();
            let count = std::sync::atomic::AtomicU32::new(0);
            crate::$contract::$test(&|| {
                let n = count.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
                Box::new($open(&root.path().join(n.to_string())))
            });
        }
    )*};
}

macro_rules! log_contract_tests {
    ($open:expr) => {
        contract!(
            log_contract,
            $open,
            [
                entries_follow_the_operations,
                records_keep_their_newest_value,
                reads_stay_within_the_range_and_the_bytes,
                non_contiguous_append_fails_permanently,
                completions_run_in_order_of_submission,
                a_completion_may_read_and_submit,
                close_completes_what_is_queued_and_refuses_the_rest,
                retiring_keeps_vote_and_records_log_end,
            ]
        );
    };
}

macro_rules! state_contract_tests {
    ($open:expr) => {
        contract!(
            state_contract,
            $open,
            [
                a_write_is_visible_immediately,
                operations_of_a_batch_act_in_order,
                a_scan_holds_its_range_in_key_order,
                a_view_stays_as_it_was_taken,
                flushing_changes_nothing_that_is_read,
            ]
        );
    };
}

mod erasure;
mod full_disk;
mod log_contract;
mod memory;
mod rocks_state;
mod segment_log;
mod state_contract;

use std::path::Path;

use cluster_storage::rocks::BlockCache;

fn cache() -> BlockCache {
    BlockCache::new(8 << 20)
}

fn copy_dir(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for file in from.read_dir().unwrap() {
        let file = file.unwrap();
        let to = to.join(file.file_name());
        if file.file_type().unwrap().is_dir() {
            copy_dir(&file.path(), &to);
        } else {
            std::fs::copy(file.path(), to).unwrap();
        }
    }
}

/// Flips one bit.
fn corrupt_file(path: &Path, offset: usize) {
    let mut bytes = std::fs::read(path).unwrap();
    bytes[offset] ^= 0x10;
    std::fs::write(path, bytes).unwrap();
}

/// The files of `dir` with that extension, in the order of their numbers.
fn files(dir: &Path, extension: &str) -> Vec<std::path::PathBuf> {
    let all = dir.read_dir().unwrap().map(|file| file.unwrap().path());
    let mut found: Vec<_> = all
        .filter(|path| path.extension().is_some_and(|e| e == extension))
        .collect();
    found.sort();
    found
}
