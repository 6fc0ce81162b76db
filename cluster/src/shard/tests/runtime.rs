//! What a shard's task does when a part of it fails.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{oneshot, watch};

use crate::disk::DiskGuard;
use crate::raft::group::{seeded, Group};
use crate::shard::presence::GatewayLife;
use crate::shard::runtime::{mailbox, Runtime, ShardEnv, ShardHandle, ShardMsg};
use crate::testing::replicas::{cluster_config, Replicas};
use crate::testing::run;
use crate::transport::tests::harness::{RuntimeClock, LONG};

fn env(group: &Group, dir: &std::path::Path) -> (Arc<ShardEnv>, watch::Sender<bool>) {
    let (stop, stopped) = watch::channel(false);
    let env = ShardEnv {
        config: cluster_config(group.node),
        clock: Arc::new(RuntimeClock(tokio::time::Instant::now())),
        downlink: Arc::new(|_| {}),
        gateway_life: Arc::new(|_| GatewayLife::Alive),
        scheduler: Arc::default(),
        level: Arc::default(),
        freshness: Arc::default(),
        disk: Arc::new(DiskGuard::watching(dir.to_owned())),
        memory_pressure: Arc::default(),
        memory_full: Arc::default(),
        role_changed: Arc::new(|_, _| {}),
        share_refused: Arc::new(|_, _| {}),
        fatal: Arc::new(|reason| panic!("{reason}")),
        stop: stopped,
    };
    (Arc::new(env), stop)
}

/// Reads behind everything submitted, once the shard lets it.
async fn serves(shard: &ShardHandle) {
    let deadline = tokio::time::Instant::now() + LONG;
    loop {
        assert!(tokio::time::Instant::now() < deadline, "the shard answers nobody");
        let (tx, rx) = oneshot::channel();
        shard.send(ShardMsg::Barrier(Box::new(move |result| drop(tx.send(result)))));
        if let Ok(Ok(Ok(()))) = tokio::time::timeout(Duration::from_secs(1), rx).await {
            return;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Answers are given in the journal's own task: one that panics must not silence every device.
#[test]
fn a_shard_whose_journal_panics_serves_again() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let replicas = Replicas::start(1).await;
        let group = replicas.leader().await.group.clone();
        let (env, stop) = env(&group, dir.path());
        let (shard, mut rx) = mailbox(group.clone(), 64);
        let running = tokio::task::spawn_local(seeded(1, async move { Runtime::run(group, env, &mut rx).await }));
        serves(&shard).await;
        shard.send(ShardMsg::Barrier(Box::new(|_| panic!("the panic of this test"))));
        serves(&shard).await;
        stop.send(true).unwrap();
        running.await.unwrap();
    });
}
