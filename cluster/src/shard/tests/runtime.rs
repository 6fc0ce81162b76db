//! Tests of the shard runtime's recovery from internal failures.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{oneshot, watch};

use crate::disk::DiskGuard;
use crate::raft::group::{seeded, RaftGroup};
use crate::shard::presence::GatewayLiveness;
use crate::shard::runtime::{mailbox, ShardEnv, ShardHandle, ShardMsg, ShardRuntime};
use crate::testing::replicas::{cluster_config, TestReplicaSet};
use crate::testing::run;
use crate::transport::testing::{TokioTestClock, LONG};

fn env(group: &RaftGroup, dir: &std::path::Path) -> (Arc<ShardEnv>, watch::Sender<bool>) {
    let (stop, stopped) = watch::channel(false);
    let env = ShardEnv {
        needs_low_disk: Arc::new(|_| false),
        is_disk_low_on: Arc::new(|_| false),
        meters: Arc::new(crate::quota::Meters::new(tokio::time::Instant::now().into_std(), 1)),
        config: cluster_config(group.node),
        clock: Arc::new(TokioTestClock(tokio::time::Instant::now())),
        downlink: Arc::new(|_| {}),
        gateway_liveness: Arc::new(|_| GatewayLiveness::Alive),
        scheduler: Arc::default(),
        expiry_worker: group.shared.background.clone(),
        level: Arc::default(),
        freshness: Arc::default(),
        disk: Arc::new(DiskGuard::read_only(dir.to_owned())),
        memory_pressure: Arc::default(),
        memory_full: Arc::default(),
        role_changed: Arc::new(|_, _| {}),
        on_queue_share_exceeded: Arc::new(|_, _| {}),
        fatal: Arc::new(|reason| panic!("{reason}")),
        stop: stopped,
    };
    (Arc::new(env), stop)
}

/// Waits until the shard completes a barrier.
async fn wait_until_serving(shard: &ShardHandle) {
    let deadline = tokio::time::Instant::now() + LONG;
    loop {
        assert!(
            tokio::time::Instant::now() < deadline,
            "the shard did not respond in time"
        );
        let (tx, rx) = oneshot::channel();
        shard.send(ShardMsg::Barrier(Box::new(move |result| drop(tx.send(result)))));
        if let Ok(Ok(Ok(()))) = tokio::time::timeout(Duration::from_secs(1), rx).await {
            return;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Reply callbacks run in the journal's task, so a panic in one must not stop the shard from serving.
#[test]
fn a_shard_whose_journal_panics_serves_again() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let replicas = TestReplicaSet::start(1).await;
        let group = replicas.leader().await.group.clone();
        let (env, stop) = env(&group, dir.path());
        let (shard, mut rx) = mailbox(group.clone(), 64);
        let running = tokio::task::spawn_local(seeded(1, async move { ShardRuntime::run(group, env, &mut rx).await }));
        wait_until_serving(&shard).await;
        shard.send(ShardMsg::Barrier(Box::new(|_| panic!("intentional test panic"))));
        wait_until_serving(&shard).await;
        stop.send(true).unwrap();
        running.await.unwrap();
    });
}
