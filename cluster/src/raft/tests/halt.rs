//! A replica halts at an undecodable entry, and stores no part of it.

use bytes::Bytes;

use crate::payload::{PAYLOAD_DELETE_JOB, PAYLOAD_ERASURE, PAYLOAD_FEED, PAYLOAD_REPLICATION};
use crate::testing::fleet::TestFleet;
use crate::testing::replicas::TestReplicaSet;
use crate::testing::run;

#[test]
fn an_undecodable_entry_halts_its_replica_also_after_a_restart() {
    let valid_item = TestFleet::default().report("lamp", vec![1]);
    let kinds = [
        PAYLOAD_DELETE_JOB,
        PAYLOAD_ERASURE,
        PAYLOAD_FEED,
        PAYLOAD_REPLICATION,
        200,
    ];
    for start in kinds.chunks(1).chain([&valid_item[..]]) {
        run(async {
            let replicas = TestReplicaSet::start(1).await;
            let one = replicas.leader().await;
            let (rows, applied) = (one.rows(), one.group.applied_index());
            let payload = Bytes::from([start, &[u8::MAX; 9]].concat());
            assert!(one.group.propose_and_wait(payload).await.is_err(), "{start:?}");
            one.group.shutdown().await;
            for group in [one.group.clone(), replicas.reopen(one).await] {
                let failure = group.failure().unwrap();
                assert!(
                    failure.contains(&format!("halted: log entry {}", applied + 1)),
                    "{failure}"
                );
                assert!(!group.role().leading && group.barrier().await.is_err() && group.shared.pinned().is_err());
                assert_eq!((group.applied_index(), &one.rows()), (applied, &rows));
            }
        });
    }
}
