//! Tests that stores wait on a full disk without tearing writes, and resume when space is freed.
//!
//! They use a small tmpfs, which requires permission to mount.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{mpsc, Arc};

use cluster_storage::rocks::{RocksState, StateOptions};
use cluster_storage::segments::{LogOptions, SegmentLog};
use cluster_storage::{LogStore, StateBatch, StateOp, StateStore};

use super::cache;
use super::log_contract::{append, read, write, A};

struct TmpfsDisk(tempfile::TempDir);

impl TmpfsDisk {
    /// Returns `None`, and reports the test as skipped, if this user may not mount.
    fn of(megabytes: u32) -> Option<Self> {
        let dir = tempfile::tempdir().unwrap();
        let mounted = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &format!("size={megabytes}m"), "tmpfs"])
            .arg(dir.path())
            .output();
        if !mounted.as_ref().is_ok_and(|output| output.status.success()) {
            eprintln!("not tested: a full disk needs permission to mount a tmpfs: {mounted:?}");
            return None;
        }
        Some(Self(dir))
    }

    fn path(&self) -> &Path {
        self.0.path()
    }

    fn filler(&self) -> PathBuf {
        self.path().join("filler")
    }

    fn fill(&self) {
        let mut file = std::fs::File::create(self.filler()).unwrap();
        let block = vec![0; 64 << 10];
        while file.write_all(&block).is_ok() {}
        while file.write_all(&[0]).is_ok() {}
    }

    fn empty(&self) {
        std::fs::remove_file(self.filler()).unwrap();
    }
}

impl Drop for TmpfsDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(self.path()).status();
    }
}

/// More than one segment, so that creating the next one hits the full disk.
const ENTRIES: u64 = 90;

fn megabyte(index: u64) -> String {
    format!("{index:04}").repeat(1 << 18)
}

#[test]
fn a_log_on_a_full_disk_waits_and_loses_nothing() {
    let Some(disk) = TmpfsDisk::of(400) else { return };
    let dir = disk.path().join("log");
    let fatal = Arc::new(AtomicUsize::new(0));
    let called = fatal.clone();
    let on_fatal = Box::new(move |_| {
        called.fetch_add(1, Ordering::SeqCst);
    });
    let log = SegmentLog::open(&dir, LogOptions::default(), on_fatal).unwrap();
    write(&log, append(A, 1, &["before"])).unwrap();
    disk.fill();
    let (tx, rx) = mpsc::channel();
    for index in 2..2 + ENTRIES {
        let tx = tx.clone();
        log.submit(
            append(A, index, &[&megabyte(index)]),
            Box::new(move |done| tx.send(done.map_err(|e| e.to_string())).unwrap()),
        );
    }
    let first = rx.recv_timeout(std::time::Duration::from_secs(5));
    let counted = rx.try_iter().count() as u64;
    assert!(
        counted < ENTRIES - 1,
        "{counted} of {ENTRIES} were written on a full disk"
    );
    disk.empty();
    let timeout = std::time::Duration::from_secs(60);
    for _ in counted + u64::from(first.is_ok())..ENTRIES {
        rx.recv_timeout(timeout).unwrap().unwrap();
    }
    drop(log);
    assert_eq!(fatal.load(Ordering::SeqCst), 0);
    let log = SegmentLog::open(&dir, LogOptions::default(), Box::new(|_| {})).unwrap();
    assert_eq!(log.last_index(A).unwrap(), Some(1 + ENTRIES));
    for index in [2, 1 + ENTRIES] {
        let found = log.entries(A, index..index + 1, usize::MAX).unwrap();
        assert!(found[0].1.ends_with(megabyte(index).as_bytes()), "entry {index}");
    }
}

/// Free space smaller than a segment is still used, because votes and purges need it too.
#[test]
fn log_uses_remaining_space() {
    let Some(disk) = TmpfsDisk::of(60) else { return };
    let log = SegmentLog::open(&disk.path().join("log"), LogOptions::default(), Box::new(|_| {})).unwrap();
    disk.fill();
    let filler = std::fs::OpenOptions::new().write(true).open(disk.filler()).unwrap();
    filler.set_len(filler.metadata().unwrap().len() - (20 << 20)).unwrap();
    let (tx, rx) = mpsc::channel();
    for index in 1..=40 {
        let tx = tx.clone();
        log.submit(
            append(A, index, &[&megabyte(index)]),
            Box::new(move |outcome| tx.send(outcome).unwrap()),
        );
    }
    for index in 1..=40 {
        let outcome = rx.recv_timeout(std::time::Duration::from_secs(60));
        outcome
            .unwrap_or_else(|_| panic!("entry {index} was not written in time"))
            .unwrap();
    }
}

#[test]
fn log_without_space_blocks_writes_and_can_be_closed() {
    let root = tempfile::tempdir().unwrap();
    let has_free_space = Arc::new(AtomicBool::new(false));
    let flag = has_free_space.clone();
    let options = LogOptions {
        has_space: Arc::new(move || flag.load(Ordering::SeqCst)),
        ..LogOptions::default()
    };
    let log = SegmentLog::open(root.path(), options, Box::new(|_| {})).unwrap();
    let (tx, rx) = mpsc::channel();
    let done = tx.clone();
    log.submit(
        append(A, 1, &["a"]),
        Box::new(move |outcome| done.send(outcome).unwrap()),
    );
    assert!(rx.recv_timeout(std::time::Duration::from_millis(200)).is_err());
    has_free_space.store(true, Ordering::SeqCst);
    rx.recv().unwrap().unwrap();
    assert_eq!(read(&log, A), "1=a");
    has_free_space.store(false, Ordering::SeqCst);
    log.submit(append(A, 2, &["b"]), Box::new(move |outcome| tx.send(outcome).unwrap()));
    log.close();
    rx.recv().unwrap().unwrap();
}

#[test]
fn state_recovers_after_flush_on_full_disk() {
    let Some(disk) = TmpfsDisk::of(300) else { return };
    let state = RocksState::open(&disk.path().join("state"), StateOptions::new(cache())).unwrap();
    let put = |n: u64| {
        state.write(StateBatch {
            ops: vec![StateOp::Put {
                key: n.to_be_bytes().to_vec(),
                value: vec![7; 1 << 20],
            }],
        })
    };
    (0..8).for_each(|n| put(n).unwrap());
    disk.fill();
    let error = state.flush().unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::StorageFull, "{error}");
    std::thread::scope(|scope| {
        let writing = scope.spawn(|| put(8));
        disk.empty();
        writing.join().unwrap().unwrap();
    });
    state.flush().unwrap();
    for n in 0..=8u64 {
        assert!(state.get(&n.to_be_bytes()).unwrap().is_some(), "{n}");
    }
}
