#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // real processes
//! Injects catalogued faults into a real cluster one at a time, and checks that each is installed, takes effect and is
//! healed.

use std::collections::BTreeSet;
use std::time::Duration;

use chaos::process::ProcessHandle;
use holdfast_tests::harness::{eventually, TestCluster};
use holdfast_tests::injector::FaultInjector;
use serde_json::Value;

const DEADLINE: Duration = Duration::from_secs(120);

/// Waits until all nodes are up and every shard has a leader and no fault.
fn wait_healthy(cluster: &mut TestCluster, after: &str) {
    eventually(&format!("the cluster is healthy after {after}"), DEADLINE, || {
        cluster.reload();
        for id in cluster.ids() {
            let status = cluster.status_of(id)?;
            let bad = status.nodes.iter().find(|node| node.state != "up");
            if let Some(bad) = bad {
                return Err(format!("{bad:?}"));
            }
            if let Some(shard) = status
                .shards
                .iter()
                .find(|shard| shard.leader.is_none() || shard.fault.is_some())
            {
                return Err(format!("{shard:?}"));
            }
        }
        Ok(())
    });
}

/// Node and cluster state observed during a fault.
#[derive(Default)]
struct FaultObservations {
    pids: BTreeSet<u32>,
    was_stopped: bool,
    drained: BTreeSet<u64>,
}

/// Polls node `victim` and the cluster status while a fault is injected.
fn observe_during(
    cluster: &mut TestCluster,
    victim: u64,
    inject: impl FnOnce() -> Value + Send,
) -> (Value, FaultObservations) {
    let mut observed = FaultObservations::default();
    std::thread::scope(|scope| {
        let injected = scope.spawn(inject);
        while !injected.is_finished() {
            cluster.reload();
            if let Some(pid) = cluster.node(victim).pid {
                observed.pids.insert(pid);
                observed.was_stopped |= ProcessHandle::from_pid(pid).is_ok_and(|process| process.is_stopped());
            }
            let other = if victim == 3 { 1 } else { 3 };
            let nodes = cluster.status_of(other).map(|status| status.nodes).unwrap_or_default();
            let draining = nodes.iter().filter(|node| node.state == "draining");
            observed.drained.extend(draining.map(|node| node.id));
            std::thread::sleep(Duration::from_millis(50));
        }
        (injected.join().unwrap(), observed)
    })
}

#[track_caller]
fn assert_installed_and_healed(result: &Value, fault: &str, expected: &str) {
    assert_eq!(result["outcome"], "installed", "{fault}: {result:#}");
    assert!(
        result["why"].as_str().unwrap().contains(expected),
        "{fault}: {result:#}"
    );
    assert_eq!(result["healed"], true, "{fault}: {result:#}");
}

/// These faults have several steps, so checking only the first step is not enough.
#[test]
fn multi_step_faults_continue_until_healed() {
    type EffectCheck = fn(&FaultObservations) -> bool;
    let mut cluster = TestCluster::up(3);
    let injector = FaultInjector::new(&cluster);
    let rows: [(&str, u64, u32, &str, EffectCheck); 4] = [
        ("process.crash_loop", 1, 12, "kill -9", |observed| {
            observed.pids.len() >= 3
        }),
        ("process.slow_start", 2, 8, "kill -9", |observed| {
            observed.pids.len() == 2 && observed.was_stopped
        }),
        ("operator.leader_shuffle", 3, 9, "is drained", |observed| {
            observed.drained.len() >= 2
        }),
        ("operator.upgrade", 1, 1, "the same binary", |observed| {
            observed.pids.len() == 2
        }),
    ];
    for (fault, node, seconds, expected, took_effect) in rows {
        let on = format!("node:{node}");
        let (result, observed) = observe_during(&mut cluster, node, || injector.inject(fault, &on, seconds, &[]));
        assert_installed_and_healed(&result, fault, expected);
        let FaultObservations {
            pids,
            was_stopped,
            drained,
        } = &observed;
        assert!(
            took_effect(&observed),
            "{fault}: pids {pids:?}, stopped {was_stopped}, drained {drained:?}"
        );
        wait_healthy(&mut cluster, fault);
    }
    assert!(injector.journals().is_empty(), "a journal was not removed");
    cluster.assert_digests_agree(DEADLINE);
}

/// Columns: fault, target, duration in seconds, expected description.
#[test]
fn process_and_operator_faults_apply_and_heal() {
    let mut cluster = TestCluster::up(3);
    let injector = FaultInjector::new(&cluster);
    let rows = [
        ("process.kill", "busiest", 2, "kill -9"),
        ("process.stop", "node:1", 2, "graceful stop"),
        ("process.pause", "catalog", 2, "SIGSTOP"),
        ("process.double_start", "node:2", 1, "refused to start"),
        ("process.empty_disk", "node:3", 2, "empty directory"),
        ("operator.drain", "idlest", 2, "is drained"),
        ("operator.scrub", "all", 1, "are scrubbing their data"),
        ("operator.snapshot_purge", "busiest", 3, "purges its log"),
        ("certificate.rotate", "all", 1, "from a new root CA"),
        ("certificate.foreign", "node:1", 3, "untrusted certificate"),
    ];
    for (fault, on, seconds, expected) in rows {
        let result = injector.inject(fault, on, seconds, &[]);
        assert_installed_and_healed(&result, fault, expected);
        wait_healthy(&mut cluster, fault);
    }
    assert!(injector.journals().is_empty(), "a journal was not removed");
    cluster.assert_digests_agree(DEADLINE);
}

/// An inapplicable fault is skipped with a reason and changes nothing.
#[test]
fn inapplicable_faults_are_skipped_with_reason() {
    let mut cluster = TestCluster::up(3);
    let injector = FaultInjector::new(&cluster);
    for (fault, reason) in [
        ("power.cut", "cluster.power"),
        ("disk.fill", "small disk"),
        ("client.latency", "proxy"),
        ("packet.loss", "cluster.network"),
        ("operator.remove_readd", "three"),
    ] {
        let result = injector.inject(fault, "node:1", 1, &[]);
        assert_eq!(result["outcome"], "skipped", "{fault}: {result:#}");
        assert!(result["why"].as_str().unwrap().contains(reason), "{fault}: {result:#}");
    }
    assert_eq!(cluster.running(), cluster.ids());
    wait_healthy(&mut cluster, "the skipped faults");
}

/// A node whose disk is rolled back to an older copy is replaced, and the cluster recovers.
#[test]
fn disk_rollback_affects_only_that_node() {
    let mut cluster = TestCluster::up(4);
    let injector = FaultInjector::new(&cluster);
    let result = injector.inject("file.old_copy", "node:2", 2, &[]);
    assert_installed_and_healed(&result, "file.old_copy", "s ago");
    wait_healthy(&mut cluster, "an older copy");
    assert_eq!(cluster.ids().len(), 4);
    cluster.assert_digests_agree(DEADLINE);
}

/// A removed node is replaced under a new id. A rebalance requested while a node is being added may be accepted or
/// rejected; the cluster is healthy afterwards in both cases.
#[test]
fn membership_faults_leave_a_healthy_cluster() {
    let mut cluster = TestCluster::up(4);
    let injector = FaultInjector::new(&cluster);
    for (fault, on, expected, nodes) in [
        ("operator.remove_readd", "node:2", "; ", 4),
        ("operator.two_changes", "all", "the concurrent rebalance was", 5),
    ] {
        let result = injector.inject(fault, on, 1, &[]);
        assert_installed_and_healed(&result, fault, expected);
        wait_healthy(&mut cluster, fault);
        assert_eq!(cluster.ids().len(), nodes, "{fault}");
        assert!(!cluster.ids().contains(&2), "node 2 is still a member");
    }
    cluster.assert_digests_agree(DEADLINE);
}
