//! Tests that log files truncated while the node was stopped are either detected or lose no data, at any truncation
//! point.

use std::fs;
use std::path::Path;
use std::sync::mpsc;

use actors::id::ShardId;
use actors::wire::codec;
use bytes::Bytes;

use crate::node::disk::missing_log_data;
use crate::raft::log::{encode_entry, log_id, watermarks};
use crate::raft::types::{EntryPayload, RaftEntry, RaftPayload, RaftVote};
use crate::storage::segments::{LogOptions, SegmentLog};
use crate::storage::{log_watermark, shard_watermarks, LogOp, LogRecord, LogStore, StorageOpenError};

const SHARDS: u16 = 3;
/// A shard that receives no writes after the first run.
const IDLE_SHARD: ShardId = ShardId(2);

fn open(dir: &Path) -> Result<SegmentLog, StorageOpenError> {
    SegmentLog::open(&dir.join("log"), LogOptions::default(), Box::new(|_| {}))
}

fn write(log: &SegmentLog, op: LogOp) {
    let (tx, rx) = mpsc::channel();
    log.submit(op, Box::new(move |outcome| tx.send(outcome).unwrap()));
    rx.recv().unwrap().unwrap();
}

fn append(log: &SegmentLog, shard: ShardId, term: u64, index: u64) {
    let entry = RaftEntry {
        log_id: log_id(term, index),
        payload: EntryPayload::Normal(RaftPayload(Bytes::from(vec![7; 200]))),
    };
    let entries = vec![encode_entry(&entry)];
    write(
        log,
        LogOp::Append {
            shard,
            first_index: index,
            entries,
        },
    );
}

fn put(log: &SegmentLog, shard: ShardId, record: LogRecord, value: Vec<u8>) {
    write(
        log,
        LogOp::Put {
            shard,
            record,
            value: Bytes::from(value),
        },
    );
}

/// Closes the log and records the watermarks, as a node does at shutdown.
fn stop(dir: &Path, log: &SegmentLog) {
    log.close();
    log_watermark::record(dir, log.durable_changes()).unwrap();
    let shards: Vec<ShardId> = (0..SHARDS).map(ShardId).collect();
    shard_watermarks::record(dir, &watermarks(log, &shards).unwrap()).unwrap();
}

/// Writes a log in three runs with clean shutdowns, one term per run.
fn write_stopped_log(dir: &Path) {
    fs::create_dir_all(dir).unwrap();
    for run in 0..3 {
        let log = open(dir).unwrap();
        assert_eq!(missing_log_data(dir, SHARDS, &log).unwrap(), None);
        for shard in (0..SHARDS)
            .map(ShardId)
            .filter(|shard| run == 0 || *shard != IDLE_SHARD)
        {
            put(
                &log,
                shard,
                LogRecord::Vote,
                codec::encode(&RaftVote::new_committed(run + 1, 1)),
            );
            for index in run * 10..run * 10 + 10 {
                append(&log, shard, run + 1, index);
            }
            put(
                &log,
                shard,
                LogRecord::Committed,
                codec::encode(&Some(log_id(run + 1, run * 10 + 8))),
            );
        }
        stop(dir, &log);
    }
}

fn dump_log(log: &SegmentLog) -> Vec<String> {
    let shards = (0..SHARDS).map(ShardId);
    shards
        .map(|shard| {
            let entries = log.entries(shard, 0..u64::MAX, usize::MAX).unwrap();
            format!("{:?} {entries:?}", log.record(shard, LogRecord::Vote).unwrap())
        })
        .collect()
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &to.join(entry.file_name()));
        } else {
            fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
        }
    }
}

#[test]
fn truncation_of_stopped_log_is_detected() {
    let root = tempfile::tempdir().unwrap();
    let live = root.path().join("live");
    write_stopped_log(&live);
    let intact = root.path().join("whole");
    copy(&live, &intact);
    let all = dump_log(&open(&intact).unwrap());
    let mut detected = 0;
    for file in fs::read_dir(live.join("log")).unwrap() {
        let file = file.unwrap();
        if file.file_type().unwrap().is_dir() {
            continue; // Obsolete files, which are never read.
        }
        let (name, len) = (file.file_name(), file.metadata().unwrap().len());
        let name = name.to_string_lossy().into_owned();
        for truncated_len in (0..len).step_by(997).chain([len.saturating_sub(1)]) {
            let dir = root.path().join("cut");
            copy(&live, &dir);
            let cut = fs::OpenOptions::new()
                .write(true)
                .open(dir.join("log").join(&name))
                .unwrap();
            cut.set_len(truncated_len).unwrap();
            match open(&dir) {
                Err(StorageOpenError::Corrupt { .. }) => detected += 1,
                Err(other) => panic!("{name} truncated to {truncated_len} of {len}: {other}"),
                Ok(log) if missing_log_data(&dir, SHARDS, &log).unwrap().is_some() => detected += 1,
                Ok(log) => assert_eq!(
                    dump_log(&log),
                    all,
                    "truncation of {name} to {truncated_len} of {len} was not detected"
                ),
            }
            fs::remove_dir_all(&dir).unwrap();
        }
    }
    assert!(detected > 100, "{detected}");
}
