//! Tests fault leases against the real log store.

use std::sync::{mpsc, Arc};

use serde_json::{json, Value};

use crate::faults::{Faults, LeaseRequest};
use crate::storage::segments::{LogOptions, SegmentLog};
use crate::storage::{LogOp, LogRecord, LogStore};
use crate::transport::testing::{eventually, TokioTestClock, LONG};

fn install(faults: &Arc<Faults>, id: &str, fault: Value) {
    let request = LeaseRequest::parse(&json!({ "fault": fault, "ttl_ms": 60_000 })).unwrap();
    faults.install(id, request).unwrap();
}

/// The real log store is affected by disk faults and recovers when they end.
#[tokio::test]
async fn log_store_observes_disk_faults() {
    let dir = tempfile::tempdir().unwrap();
    let faults = Faults::new(1, true, Arc::new(TokioTestClock(tokio::time::Instant::now())));
    let (fatal_tx, fatal) = mpsc::channel();
    let options = LogOptions {
        faults: Some(faults.clone()),
        ..LogOptions::default()
    };
    let log = SegmentLog::open(
        dir.path(),
        options,
        Box::new(move |reason| fatal_tx.send(reason).unwrap()),
    )
    .unwrap();
    let write = || {
        let (tx, rx) = mpsc::channel();
        let op = LogOp::Put {
            shard: actors::id::ShardId(0),
            record: LogRecord::Vote,
            value: bytes::Bytes::from_static(b"vote"),
        };
        log.submit(op, Box::new(move |result| tx.send(result).unwrap()));
        rx
    };
    write().recv_timeout(LONG).unwrap().unwrap();
    install(&faults, "stall", json!({ "kind": "disk.stall", "on": "sync" }));
    let stalled = write();
    eventually("the sync is stuck", || faults.leases()[0].hits == 1).await;
    assert!(stalled.try_recv().is_err());
    faults.heal("stall");
    stalled.recv_timeout(LONG).unwrap().unwrap();

    install(&faults, "eio", json!({ "kind": "disk.eio", "on": "read" }));
    assert!(log.record(actors::id::ShardId(0), LogRecord::Vote).is_err());
    faults.heal("eio");
    assert!(log.record(actors::id::ShardId(0), LogRecord::Vote).unwrap().is_some());

    install(&faults, "once", json!({ "kind": "disk.sync_fails_once" }));
    write().recv_timeout(LONG).unwrap().unwrap_err();
    fatal.recv_timeout(LONG).expect("a failed sync ends the process");
    write().recv_timeout(LONG).unwrap().expect_err("later writes also fail");
}
