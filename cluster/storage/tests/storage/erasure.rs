//! The stores can remove deleted data from their files.
#![allow(clippy::disallowed_methods)] // waits for the log's threads in real time

use std::path::Path;
use std::time::{Duration, Instant};

use cluster_storage::rocks::{RocksState, StateOptions};
use cluster_storage::segments::{LogOptions, SegmentLog};
use cluster_storage::{LogRecord, LogStore, StateStore};

use super::log_contract::{append, purge, put, write, A, B};
use super::{cache, state_contract};

/// Has no repetition, so compression leaves it readable.
const SECRET: &str = "q7Zk2Xw9Jv4Rb8Nm";

fn contains_secret(path: &Path) -> bool {
    match path.read_dir() {
        Ok(files) => files.flatten().any(|file| contains_secret(&file.path())),
        Err(_) => String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).contains(SECRET),
    }
}

#[test]
fn a_rewrite_removes_purged_entries_and_keeps_everything_else() {
    let dir = tempfile::tempdir().unwrap();
    let open = || SegmentLog::open(dir.path(), LogOptions::default(), Box::new(|_| {})).unwrap();
    let (log, live, purged) = (open(), "x".repeat(50_000), SECRET.repeat(1 << 16));
    write(&log, put(A, LogRecord::Vote, "vote")).unwrap();
    for index in 1..=40 {
        write(&log, append(A, index, &[&purged])).unwrap();
        write(&log, append(B, index, &[&live])).unwrap();
    }
    write(&log, purge(A, 40)).unwrap();
    assert!(contains_secret(dir.path()));

    log.start_rewrite();
    write(&log, append(B, 41, &[&live])).unwrap();
    let deadline = Instant::now() + Duration::from_secs(120);
    while log.is_rewriting() {
        assert!(Instant::now() < deadline, "the rewrite did not finish");
        std::thread::sleep(Duration::from_millis(20));
    }
    assert!(!contains_secret(dir.path()));
    log.check_files().unwrap();
    drop(log);

    let log = open();
    assert_eq!(log.record(A, LogRecord::Vote).unwrap().unwrap(), "vote");
    let entries = log.entries(B, 0..100, usize::MAX).unwrap();
    assert!(entries.len() == 41 && entries.iter().all(|(_, entry)| *entry == live));
}

#[test]
fn compaction_removes_overwritten_values_once_no_view_reads_them() {
    let dir = tempfile::tempdir().unwrap();
    let state = RocksState::open(dir.path(), StateOptions::new(cache())).unwrap();
    state_contract::write(&state, vec![state_contract::put("k", SECRET)]);
    let view = state.view();
    state_contract::write(&state, vec![state_contract::put("k", "")]);
    let position = state.write_position();
    assert_eq!(state.compact(b"a", b"z").unwrap(), None);
    assert!(state.has_view_before(position) && contains_secret(dir.path()));

    drop(view);
    let _later_view = state.view();
    state.compact(b"a", b"z").unwrap();
    assert!(!state.has_view_before(position) && !contains_secret(dir.path()));
}
