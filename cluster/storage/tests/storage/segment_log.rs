//! Tests specific to the segment log: group commit, crashes, corruption and segment recycling.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{mpsc, Arc, Barrier, Mutex};
use std::time::Duration;

use cluster_base::fatal::{FatalError, FatalKind};
use cluster_base::faults::DiskFaults;
use cluster_storage::segments::{LogOptions, SegmentLog};
use cluster_storage::{LogRecord, LogStore, StorageOpenError};

use super::log_contract::{append, purge, put, read, truncate, write, A, B};
use super::{copy_dir, corrupt_file, files};

fn open(dir: &Path) -> SegmentLog {
    SegmentLog::open(dir, LogOptions::default(), Box::new(|_| {})).unwrap()
}

log_contract_tests!(open);

/// A disk whose next sync can be blocked or made to fail.
#[derive(Default)]
struct FaultyLogDisk {
    gate: Mutex<Option<(Arc<Barrier>, Arc<Barrier>)>>,
    fail_sync: Mutex<bool>,
    fail_write: Mutex<bool>,
}

impl DiskFaults for FaultyLogDisk {
    fn before_write(&self) -> io::Result<()> {
        if *self.fail_write.lock().unwrap() {
            return Err(io::Error::other("no disk"));
        }
        Ok(())
    }

    fn before_sync(&self) -> io::Result<()> {
        let gate = self.gate.lock().unwrap().take();
        if let Some((reached, resume)) = gate {
            reached.wait();
            resume.wait();
        }
        if *self.fail_sync.lock().unwrap() {
            return Err(io::Error::other("medium error"));
        }
        Ok(())
    }
}

fn open_faulty(dir: &Path, disk: &Arc<FaultyLogDisk>) -> (SegmentLog, Arc<AtomicUsize>) {
    let fatal = Arc::new(AtomicUsize::new(0));
    let called = fatal.clone();
    let options = LogOptions {
        faults: Some(disk.clone()),
        ..LogOptions::default()
    };
    let on_fatal = Box::new(move |_| {
        called.fetch_add(1, Ordering::SeqCst);
    });
    (SegmentLog::open(dir, options, on_fatal).unwrap(), fatal)
}

/// Operations queue up behind a slow sync and share the next one.
#[test]
fn operations_that_wait_for_a_slow_sync_share_the_next_one() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Arc::new(FaultyLogDisk::default());
    let (log, _) = open_faulty(dir.path(), &disk);
    let (reached, resume) = (Arc::new(Barrier::new(2)), Arc::new(Barrier::new(2)));
    *disk.gate.lock().unwrap() = Some((reached.clone(), resume.clone()));
    let (tx, rx) = mpsc::channel();
    let first = tx.clone();
    log.submit(append(A, 1, &["a"]), Box::new(move |_| first.send(0).unwrap()));
    reached.wait();
    std::thread::scope(|scope| {
        for shard in 1..=50 {
            let (log, tx) = (&log, tx.clone());
            scope.spawn(move || {
                for index in 1..=4 {
                    let tx = tx.clone();
                    let op = append(actor_types::id::ShardId(shard), index, &["x"]);
                    log.submit(
                        op,
                        Box::new(move |outcome| {
                            outcome.unwrap();
                            tx.send(u64::from(shard) * 10 + index).unwrap();
                        }),
                    );
                }
            });
        }
    });
    assert!(rx.try_recv().is_err(), "nothing is acknowledged before its sync");
    resume.wait();
    let order: Vec<u64> = rx.iter().take(201).collect();
    assert_eq!(order[0], 0);
    for shard in 1..=50 {
        let own: Vec<u64> = order.iter().copied().filter(|n| n / 10 == shard && *n > 0).collect();
        assert_eq!(own, (1..=4).map(|index| shard * 10 + index).collect::<Vec<_>>());
    }
    let counters = log.counters();
    assert_eq!((counters.fsyncs, counters.ops), (2, 201));
}

#[test]
fn an_idle_log_probes_the_disk_without_changing_its_file() {
    let dir = tempfile::tempdir().unwrap();
    write(&open(dir.path()), append(A, 1, &["a"])).unwrap();
    let segment = || std::fs::read(dir.path().join("00000001.log")).unwrap();
    let before = segment();
    let disk = Arc::new(FaultyLogDisk::default());
    let (reached, resume) = (Arc::new(Barrier::new(2)), Arc::new(Barrier::new(2)));
    *disk.gate.lock().unwrap() = Some((reached.clone(), resume.clone()));
    let options = LogOptions {
        faults: Some(disk.clone()),
        probe_interval: Some(Duration::from_millis(5)),
        ..LogOptions::default()
    };
    let (failed, failures) = mpsc::channel();
    let on_fatal = Box::new(move |fatal: FatalError| failed.send(fatal.to_string()).unwrap());
    let log = SegmentLog::open(dir.path(), options, on_fatal).unwrap();
    reached.wait();
    let age = log.unsynced_age();
    resume.wait();
    assert!(age > Duration::ZERO, "the hung probe is visible");
    assert_eq!((segment(), log.counters().fsyncs), (before, 0));
    write(&log, append(A, 2, &["b"])).unwrap();

    *disk.fail_sync.lock().unwrap() = true;
    let failure = failures.recv_timeout(Duration::from_secs(60)).unwrap();
    assert!(failure.contains("medium error"), "{failure}");
}

#[test]
fn the_first_failed_sync_or_write_is_final_and_announced_once() {
    for fail_write in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let disk = Arc::new(FaultyLogDisk::default());
        let (log, fatal) = open_faulty(dir.path(), &disk);
        write(&log, append(A, 1, &["a"])).unwrap();
        let fault = if fail_write { &disk.fail_write } else { &disk.fail_sync };
        *fault.lock().unwrap() = true;
        write(&log, append(A, 2, &["b"])).unwrap_err();
        *fault.lock().unwrap() = false;
        write(&log, append(A, 3, &["c"])).unwrap_err();
        write(&log, put(B, LogRecord::Vote, "v")).unwrap_err();
        log.entries(A, 0..9, usize::MAX).unwrap_err();
        assert_eq!(fatal.load(Ordering::SeqCst), 1);
    }
}

#[test]
fn acknowledged_operations_are_there_after_a_crash() {
    let root = tempfile::tempdir().unwrap();
    let log = open(&root.path().join("live"));
    for index in 1..=20 {
        write(&log, append(A, index, &["a"])).unwrap();
        write(&log, append(B, index, &["b"])).unwrap();
    }
    write(&log, purge(A, 18)).unwrap();
    write(&log, truncate(B, Some(1))).unwrap();
    write(&log, append(B, 2, &["x"])).unwrap();
    write(&log, put(B, LogRecord::Vote, "v")).unwrap();
    // Nothing is in flight, so the copy equals the files of a killed process.
    copy_dir(&root.path().join("live"), &root.path().join("copy"));
    for dir in ["copy", "live"] {
        if dir == "live" {
            log.close();
            continue;
        }
        let again = open(&root.path().join(dir));
        assert_eq!(read(&again, A), "19=a 20=a");
        assert_eq!(read(&again, B), "1=b 2=x");
        assert_eq!(again.last_index(A).unwrap(), Some(20));
        assert_eq!(again.record(B, LogRecord::Vote).unwrap().unwrap(), "v");
        write(&again, append(A, 22, &["hole"])).unwrap_err();
    }
}

#[test]
fn skip_fsync_options_skip_only_their_syncs() {
    let dir = tempfile::tempdir().unwrap();
    let options = LogOptions {
        skip_fsync: true,
        ..LogOptions::default()
    };
    let log = SegmentLog::open(dir.path(), options, Box::new(|_| {})).unwrap();
    write(&log, append(A, 1, &["a"])).unwrap();
    write(&log, put(A, LogRecord::Committed, "c")).unwrap();
    assert_eq!(log.counters().fsyncs, 0);
    write(&log, put(A, LogRecord::Vote, "v")).unwrap();
    assert_eq!(log.counters().fsyncs, 1);
    drop(log);
    let options = LogOptions {
        skip_vote_fsync: true,
        ..LogOptions::default()
    };
    let log = SegmentLog::open(dir.path(), options, Box::new(|_| {})).unwrap();
    write(&log, put(A, LogRecord::Vote, "w")).unwrap();
    assert_eq!(log.counters().fsyncs, 0);
    write(&log, append(A, 2, &["b"])).unwrap();
    assert_eq!(log.counters().fsyncs, 1);
}

fn is_rejected(dir: &Path) -> bool {
    let outcome = SegmentLog::open(dir, LogOptions::default(), Box::new(|_| {}));
    matches!(outcome, Err(StorageOpenError::Corrupt { .. }))
}

/// A directory with a WAL of 50 acknowledged writes, as a killed process leaves it.
fn killed_copy(root: &Path) -> std::path::PathBuf {
    let log = open(&root.join("live"));
    for index in 1..=50 {
        write(&log, append(A, index, &["some event"])).unwrap();
    }
    let copy = root.join("killed");
    copy_dir(&root.join("live"), &copy);
    copy
}

#[test]
fn mid_wal_corruption_is_rejected() {
    let root = tempfile::tempdir().unwrap();
    let killed_dir = killed_copy(root.path());
    let wal = files(&killed_dir, "log").pop().unwrap();
    let len = std::fs::metadata(&wal).unwrap().len() as usize;
    // One offset within the write of each page except the last.
    for offset in (1..len / 4096 - 1).map(|page| page * 4096 + page) {
        let copy = root.path().join(format!("at-{offset}"));
        copy_dir(&killed_dir, &copy);
        corrupt_file(&copy.join(wal.file_name().unwrap()), offset);
        assert!(is_rejected(&copy), "a flipped bit at {offset} of {len}");
    }
}

#[test]
fn a_torn_last_write_is_dropped() {
    let root = tempfile::tempdir().unwrap();
    let killed_dir = killed_copy(root.path());
    let wal = files(&killed_dir, "log").pop().unwrap();
    let len = std::fs::metadata(&wal).unwrap().len();
    for torn in [1, 5, 20, 40] {
        let copy = root.path().join(format!("torn-{torn}"));
        copy_dir(&killed_dir, &copy);
        let file = std::fs::OpenOptions::new()
            .write(true)
            .open(copy.join(wal.file_name().unwrap()))
            .unwrap();
        file.set_len(len - torn).unwrap();
        let log = open(&copy);
        assert_eq!(log.last_index(A).unwrap(), Some(49), "without the last {torn} bytes");
        write(&log, append(A, 50, &["again"])).unwrap();
    }
}

#[test]
fn log_with_missing_files_is_rejected() {
    let root = tempfile::tempdir().unwrap();
    let killed_dir = killed_copy(root.path());
    std::fs::remove_file(files(&killed_dir, "log").pop().unwrap()).unwrap();
    for dir in [&killed_dir, &root.path().join("empty")] {
        let options = LogOptions {
            must_exist: true,
            ..LogOptions::default()
        };
        let outcome = SegmentLog::open(dir, options, Box::new(|_| {}));
        assert!(matches!(outcome, Err(StorageOpenError::Corrupt { .. })));
    }
}

#[test]
fn a_last_write_that_lost_pages_is_dropped() {
    let root = tempfile::tempdir().unwrap();
    let live = root.path().join("live");
    let log = open(&live);
    write(&log, append(A, 1, &["a"])).unwrap();
    write(&log, append(A, 2, &[&"x".repeat(300_000)])).unwrap();
    let copy = root.path().join("copy");
    copy_dir(&live, &copy);
    let wal = files(&copy, "log").pop().unwrap();
    let mut bytes = std::fs::read(&wal).unwrap();
    bytes[100_000..140_000].fill(0);
    std::fs::write(&wal, bytes).unwrap();
    let log = open(&copy);
    assert_eq!(read(&log, A), "1=a");
    write(&log, append(A, 2, &["b"])).unwrap();
    drop(log);
    assert_eq!(read(&open(&copy), A), "1=a 2=b");
}

/// Writes a log in three runs with clean shutdowns. Returns its number of changes.
fn write_closed_log(dir: &Path) -> u64 {
    for run in 0..3 {
        let log = open(dir);
        for index in 1..=20 {
            let index = run * 20 + index;
            write(&log, append(A, index, &["some event"])).unwrap();
            write(&log, append(B, index, &[&"x".repeat(3_000)])).unwrap();
            write(&log, put(A, LogRecord::Committed, &index.to_string())).unwrap();
        }
        write(&log, put(B, LogRecord::Vote, &format!("vote {run}"))).unwrap();
        write(&log, purge(A, run * 20 + 5)).unwrap();
        write(&log, put(A, LogRecord::Committed, "the last")).unwrap();
        log.close();
        if run == 2 {
            return log.durable_changes();
        }
    }
    unreachable!("the last run returns");
}

/// For any truncation of any file, the log is either rejected or reports fewer changes than it had.
#[test]
fn truncation_of_closed_log_is_detected() {
    let root = tempfile::tempdir().unwrap();
    let live = root.path().join("live");
    let changes_before = write_closed_log(&live);
    let intact = root.path().join("whole");
    copy_dir(&live, &intact);
    assert_eq!(
        open(&intact).durable_changes(),
        changes_before,
        "the count is stable across restarts"
    );
    for (n, file) in files(&live, "log").iter().enumerate() {
        let name = file.file_name().unwrap();
        let len = std::fs::metadata(file).unwrap().len();
        let at = (0..40).map(|cut| len * cut / 40);
        for cut in at
            .chain([1, 30, 60].map(|less| len.saturating_sub(less)))
            .filter(|cut| *cut < len)
        {
            let copy = root.path().join(format!("{n}-{cut}"));
            copy_dir(&live, &copy);
            let opened = std::fs::OpenOptions::new().write(true).open(copy.join(name)).unwrap();
            opened.set_len(cut).unwrap();
            let what = format!("{name:?} truncated to {cut} of {len}");
            match SegmentLog::open(&copy, LogOptions::default(), Box::new(|_| {})) {
                Err(StorageOpenError::Corrupt { .. }) => {}
                Err(other) => panic!("{what}: {other}"),
                Ok(log) => assert!(log.durable_changes() < changes_before, "{what} was not detected"),
            }
            std::fs::remove_dir_all(&copy).unwrap();
        }
    }
}

/// Only synced changes survive a power failure, and only those are counted as durable.
#[test]
fn durable_count_survives_crash() {
    let root = tempfile::tempdir().unwrap();
    let live = root.path().join("live");
    let log = open(&live);
    let mut counted = log.durable_changes();
    for index in 1..=10 {
        write(&log, append(A, index, &["a"])).unwrap();
        assert!(log.durable_changes() > counted);
        counted = log.durable_changes();
        let copy = root.path().join(index.to_string());
        copy_dir(&live, &copy);
        assert!(open(&copy).durable_changes() >= counted);
    }
}

/// A panic exits the process through `fatal`, and no caller is left waiting.
#[test]
fn completion_panic_is_fatal_and_unblocks_callers() {
    let dir = tempfile::tempdir().unwrap();
    let (log, fatal) = open_faulty(dir.path(), &Arc::new(FaultyLogDisk::default()));
    let (tx, rx) = mpsc::channel::<()>();
    log.submit(
        append(A, 1, &["a"]),
        Box::new(move |_| {
            // Blocks until the next operation is queued.
            rx.recv().unwrap_err();
            panic!("intentional test panic");
        }),
    );
    let (answer, answered) = mpsc::channel();
    log.submit(
        append(A, 2, &["b"]),
        Box::new(move |outcome| answer.send(outcome).unwrap()),
    );
    drop(tx);
    answered.recv().unwrap_err();
    log.close();
    assert_eq!(fatal.load(Ordering::SeqCst), 1);
    write(&log, append(A, 3, &["c"])).unwrap_err();
}

/// Appends and purges `megabytes` of entries on shard A, to roll over segments.
fn roll_over(log: &SegmentLog, from: u64, megabytes: u64) {
    let entry = "x".repeat(1 << 20);
    for index in from..from + megabytes {
        write(log, append(A, index, &[&entry])).unwrap();
        write(log, purge(A, index - 1)).unwrap();
    }
}

fn bytes_in(dir: &Path) -> u64 {
    files(dir, "log")
        .iter()
        .map(|file| std::fs::metadata(file).unwrap().len())
        .sum()
}

/// The number of files stays small regardless of throughput, and an idle shard keeps its entries.
#[test]
fn old_segments_are_recycled_without_losing_live_data() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("live");
    let log = open(&dir);
    write(&log, put(B, LogRecord::Vote, "v")).unwrap();
    write(&log, append(B, 7, &["a", "b", "c"])).unwrap();
    write(&log, truncate(B, Some(8))).unwrap();
    roll_over(&log, 1, 600);
    assert!(bytes_in(&dir) < 300 << 20, "{} bytes", bytes_in(&dir));
    assert!(
        files(&dir, "log")[0] > dir.join("00000009.log"),
        "the first segments are gone"
    );
    log.check_files().unwrap();
    let expected = "7=a 8=b";
    assert_eq!(read(&log, B), expected);
    let killed_copy = root.path().join("killed");
    copy_dir(&dir, &killed_copy);
    drop(log);
    for dir in [dir, killed_copy] {
        let log = open(&dir);
        assert_eq!(read(&log, B), expected);
        assert_eq!(log.record(B, LogRecord::Vote).unwrap().unwrap(), "v");
        assert_eq!(log.last_index(A).unwrap(), Some(600));
        roll_over(&log, 601, 40);
    }
}

/// Relocating corrupt data would give it a new checksum and hide it from recovery.
#[test]
fn corrupt_entry_is_not_relocated() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path());
    write(&log, append(B, 1, &["quiet"])).unwrap();
    roll_over(&log, 1, 40);
    let first = dir.path().join("00000001.log");
    let bytes = std::fs::read(&first).unwrap();
    corrupt_file(&first, bytes.windows(5).position(|five| five == b"quiet").unwrap());
    let entry = "x".repeat(1 << 20);
    let failed = (41..400).any(|index| {
        let outcome = write(&log, append(A, index, &[&entry]));
        outcome.and_then(|()| write(&log, purge(A, index - 1))).is_err()
    });
    assert!(failed, "relocated entries were not verified");
    drop(log);
    assert!(is_rejected(dir.path()));
}

/// The oldest file may be recycled while it is being checked.
#[test]
fn file_check_passes_during_recycling() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path());
    std::thread::scope(|scope| {
        let writing = scope.spawn(|| roll_over(&log, 1, 600));
        while !writing.is_finished() {
            log.check_files().unwrap();
        }
    });
}

/// Bytes that this thread has read from disk.
fn read_from_disk() -> u64 {
    let io = std::fs::read_to_string("/proc/thread-self/io").unwrap();
    let line = io.lines().find_map(|line| line.strip_prefix("read_bytes: "));
    line.unwrap().parse().unwrap()
}

/// Recently written data is in the page cache, where it would look intact regardless of the disk's contents.
#[test]
fn file_check_bypasses_page_cache() {
    const MIB: usize = 4;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let log = open(dir.path());
    for index in 0..MIB as u64 {
        write(&log, append(A, index, &["x".repeat(1 << 20).as_str()])).unwrap();
    }
    let before = read_from_disk();
    log.check_files().unwrap();
    let read = read_from_disk() - before;
    let is_in_memory = nix::sys::statfs::statfs(dir.path()).unwrap().filesystem_type() == nix::sys::statfs::TMPFS_MAGIC;
    if is_in_memory {
        return eprintln!("not tested: the files are on a tmpfs");
    }
    assert!(read >= (MIB << 20) as u64, "{read} bytes were read from the disk");
}

/// A failed read means that data is lost; a failed write does not.
#[test]
fn read_error_is_corruption_and_write_error_is_not() {
    struct EioInjector(&'static str, AtomicUsize);
    impl EioInjector {
        fn when(&self, what: &str) -> io::Result<()> {
            if self.0 == what && self.1.load(Ordering::SeqCst) == 1 {
                Err(io::Error::from_raw_os_error(libc::EIO))
            } else {
                Ok(())
            }
        }
    }
    impl DiskFaults for EioInjector {
        fn before_read(&self) -> io::Result<()> {
            self.when("read")
        }
        fn before_write(&self) -> io::Result<()> {
            self.when("write")
        }
        fn before_sync(&self) -> io::Result<()> {
            self.when("sync")
        }
    }
    for (what, expected) in [
        ("read", FatalKind::Corruption),
        ("write", FatalKind::Disk),
        ("sync", FatalKind::Disk),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let disk = Arc::new(EioInjector(what, AtomicUsize::new(0)));
        let options = LogOptions {
            faults: Some(disk.clone()),
            ..LogOptions::default()
        };
        let (tx, ended) = mpsc::channel();
        let on_failed = Box::new(move |fatal: FatalError| tx.send(fatal.kind).unwrap());
        let log = SegmentLog::open(dir.path(), options, on_failed).unwrap();
        write(&log, append(A, 0, &["a"])).unwrap();
        disk.1.store(1, Ordering::SeqCst);
        let kind = match what {
            "read" => FatalError::from_error("read", &log.check_files().unwrap_err()).kind,
            _ => {
                write(&log, append(A, 1, &["b"])).unwrap_err();
                ended.recv().unwrap()
            }
        };
        assert_eq!(kind, expected, "{what}");
    }
}

/// A later write reveals any missing file, including the first, unless it held no live data.
#[test]
fn missing_segment_with_live_data_is_rejected() {
    let root = tempfile::tempdir().unwrap();
    let live = root.path().join("live");
    let log = open(&live);
    write(&log, append(B, 1, &["quiet"])).unwrap();
    roll_over(&log, 1, 100);
    let all = (read(&log, B), read(&log, A));
    drop(log);
    let segments = files(&live, "log");
    let mut detected = 0;
    for missing in &segments[..segments.len() - 1] {
        let copy = root.path().join("copy");
        copy_dir(&live, &copy);
        std::fs::remove_file(copy.join(missing.file_name().unwrap())).unwrap();
        if is_rejected(&copy) {
            detected += 1;
        } else {
            let log = open(&copy);
            assert_eq!((read(&log, B), read(&log, A)), all, "without {missing:?}");
        }
        std::fs::remove_dir_all(&copy).unwrap();
    }
    assert!(detected > 0, "{segments:?}");
}

/// Deleting a whole file in one step would delay syncs.
#[test]
fn obsolete_segments_are_moved_for_deletion() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path());
    let entry = "x".repeat(1 << 20);
    for index in 1..300 {
        write(&log, append(A, index, &[&entry])).unwrap();
    }
    write(&log, purge(A, 299)).unwrap();
    let many = bytes_in(dir.path());
    roll_over(&log, 300, 40);
    assert!(bytes_in(dir.path()) < many / 2);
}
