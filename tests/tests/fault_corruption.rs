#![allow(clippy::unwrap_used)]
//! Corrupts one node's data directory: flipped bytes, truncated files, a wiped directory, or a rollback to an older
//! copy. The node reports the corruption and never counts towards a quorum, the others keep serving, no acknowledged
//! write is lost, and all replicas converge.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use chaos::corruption::copy;
use holdfast_tests::harness::{eventually, eventually_exceeds, eventually_true, HarnessNodeStatus, TestCluster};
use holdfast_tests::workload::{Workload, WorkloadPlan};

const ACKS_PER_STEP: u64 = 400;
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(90);
const STATUS_TIMEOUT: Duration = Duration::from_secs(30);
const VICTIM: u64 = 2;
/// What `cluster start` prints for a quarantined node.
const QUARANTINED: &str = "is running but quarantined";

/// Whether `cluster start` reports the victim as ready, or as serving while it rebuilds its state.
fn reports_serving(output: &str) -> bool {
    output.contains(&format!("node {VICTIM} is ready")) || output.contains("serves the data it has")
}

/// Starts a cluster that flushes its state and purges its log every second.
fn cluster() -> TestCluster {
    TestCluster::up_with(3, &[("HOLDFAST_STORAGE_FLUSH_INTERVAL", "1s")])
}

fn data(cluster: &TestCluster, id: u64) -> PathBuf {
    cluster.node(id).dir.join("data")
}

fn files(dir: &Path, end: &str) -> Vec<PathBuf> {
    let found = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let named = |path: &PathBuf| {
        path.file_name()
            .is_some_and(|name| name.to_string_lossy().ends_with(end))
    };
    let mut found: Vec<PathBuf> = found.filter(named).collect();
    found.sort_by_key(|path| fs::metadata(path).unwrap().len());
    found
}

/// Corrupts every 200th byte of the file, except in the first and last 100 bytes.
fn flip(file: &Path) {
    let mut bytes = fs::read(file).unwrap();
    assert!(
        bytes.len() > 400,
        "{} is too short to corrupt in the middle",
        file.display()
    );
    let end = bytes.len() - 100;
    for at in (100..end).step_by(200) {
        bytes[at] ^= 0x55;
    }
    fs::write(file, bytes).unwrap();
}

fn manifest(state: &Path) -> PathBuf {
    let files = fs::read_dir(state).unwrap().map(|entry| entry.unwrap().path());
    let manifests = files.filter(|path| path.to_string_lossy().contains("MANIFEST"));
    manifests.max().unwrap()
}

/// Returns the victim's status as reported by node 1.
fn victim_status(cluster: &TestCluster) -> Result<HarnessNodeStatus, String> {
    let status = cluster.status_of(1)?;
    let victim = status.nodes.into_iter().find(|node| node.id == VICTIM);
    victim.ok_or_else(|| "node 1 does not know the victim".to_owned())
}

#[track_caller]
fn wait_for_state(cluster: &TestCluster, state: &str) -> HarnessNodeStatus {
    eventually(&format!("the victim is {state}"), STATUS_TIMEOUT, || {
        let node = victim_status(cluster)?;
        if node.state == state {
            Ok(node)
        } else {
            Err(format!("{node:?}\n{}", cluster.log_tail(VICTIM)))
        }
    })
}

/// The node rebuilds corrupt applied state automatically, under load, and reports the repair.
#[test]
fn corrupt_state_is_rebuilt_automatically() {
    let mut cluster = cluster();
    let work = Workload::start(&cluster, WorkloadPlan::paced("state"));
    work.wait_for_acks(ACKS_PER_STEP);
    wait_log_purged(&cluster, &work);
    let state = data(&cluster, VICTIM).join("state");
    for damage in ["flipped", "manifest", "missing"] {
        println!("corruption: {damage}");
        work.wait_for_acks(ACKS_PER_STEP);
        cluster.stop(VICTIM);
        match damage {
            "flipped" => files(&state, ".sst").iter().for_each(|file| flip(file)),
            "manifest" => {
                let manifest = manifest(&state);
                fs::write(&manifest, &fs::read(&manifest).unwrap()[..40]).unwrap();
            }
            _ => fs::remove_dir_all(&state).unwrap(),
        }
        cluster.start(VICTIM);
        work.wait_for_acks(ACKS_PER_STEP);
        let healed = eventually("the victim has recovered", CONVERGENCE_TIMEOUT, || {
            let node = victim_status(&cluster)?;
            let healed = node.state == "up" && rebuilt_replicas(&cluster) > 0.0;
            healed
                .then_some(node.clone())
                .ok_or(format!("{node:?}\n{}", cluster.log_tail(VICTIM)))
        });
        // Missing state is not reported as corruption, although an earlier report may persist.
        assert!(healed.repaired.is_some() || damage == "missing", "{healed:?}");
        cluster.assert_digests_agree(CONVERGENCE_TIMEOUT);
    }
    work.finish_and_verify(&cluster);
    cluster.assert_digests_agree(CONVERGENCE_TIMEOUT);
}

/// With two nodes each shard has one replica, so lost state cannot be rebuilt. The node leaves the corrupt state in
/// place, reports it and exits.
#[test]
fn sole_corrupt_replica_is_left_in_place() {
    let mut cluster = TestCluster::up(2);
    cluster.stop(VICTIM);
    let state = data(&cluster, VICTIM).join("state");
    let manifest = manifest(&state);
    let intact = fs::read(&manifest).unwrap();
    fs::write(&manifest, &intact[..40]).unwrap();
    cluster.try_start_all().unwrap_err();
    assert!(
        cluster.log_contains(VICTIM, "is corrupt"),
        "{}",
        cluster.log_tail(VICTIM)
    );
    assert!(!data(&cluster, VICTIM).join("state.damaged-1").exists());
    fs::write(&manifest, &intact).unwrap();
    cluster.start_all();
    assert_eq!(wait_for_state(&cluster, "up").repaired, None);
}

fn rebuilt_replicas(cluster: &TestCluster) -> f64 {
    cluster.counter(VICTIM, "holdfast_replicas_rebuilt_total")
}

fn plan(prefix: &str) -> WorkloadPlan {
    WorkloadPlan {
        payload_bytes: 64,
        ..WorkloadPlan::busy(prefix)
    }
}

/// Waits until the victim has purged the start of every loaded shard's log, so that its state store holds the only
/// local copy of that data.
fn wait_log_purged(cluster: &TestCluster, work: &Workload) {
    let shards = work.shards();
    eventually_exceeds("every log grows", 800, || {
        let status = cluster.status_of(VICTIM)?;
        let applied = shards.iter().map(|shard| status.shards[*shard].applied);
        Ok(applied.min().unwrap_or(0))
    });
    let flushes = cluster.counter(VICTIM, "holdfast_state_flushes_total");
    eventually("the victim flushes its state twice", Duration::from_secs(60), || {
        let now = cluster.counter(VICTIM, "holdfast_state_flushes_total");
        (now > flushes + 1.0)
            .then_some(())
            .ok_or_else(|| format!("{now} flushes"))
    });
}

/// A corrupt Raft log is not repaired in place. The node is quarantined and does not count towards the quorum, so
/// writes stop when a second node fails. One command replaces it.
#[test]
fn corrupt_log_quarantines_the_node() {
    let mut cluster = cluster();
    let work = Workload::start(&cluster, plan("log"));
    work.wait_for_acks(ACKS_PER_STEP);
    cluster.kill(VICTIM);
    let log = data(&cluster, VICTIM).join("log");
    flip(files(&log, ".log").last().unwrap());
    cluster.start(VICTIM);
    let damaged = wait_for_state(&cluster, "damaged");
    assert!(damaged.fault.is_some(), "{damaged:?}");
    work.wait_for_acks(ACKS_PER_STEP);
    let ready: Result<serde_json::Value, String> = cluster.get(VICTIM, "/readyz");
    assert!(ready.unwrap_err().contains("503"));
    cluster.kill(3);
    // With one intact node of three, no shard can commit.
    for shard in 0..4 {
        let path = format!("/api/v1/cluster/shards/{shard}/digest?timeout_ms=1500");
        let marked: Result<serde_json::Value, String> = cluster.get(1, &path);
        assert!(marked.is_err(), "shard {shard} committed a marker: {marked:?}");
    }
    let acknowledged = work.acknowledged();
    cluster.stop(VICTIM);
    cluster.start(VICTIM);
    wait_for_state(&cluster, "damaged");
    assert_eq!(
        work.acknowledged(),
        acknowledged,
        "writes were acknowledged without a quorum"
    );
    cluster.start(3);
    work.wait_for_acks(ACKS_PER_STEP);
    assert_eq!(victim_status(&cluster).unwrap().leads, 0);
    // One command replaces the node with a new id, under load.
    cluster.command(&["cluster", "repair", &VICTIM.to_string()]);
    cluster.reload();
    assert_eq!(cluster.ids(), [1, 3, 4]);
    work.wait_for_acks(ACKS_PER_STEP);
    cluster.command(&["cluster", "status"]);
    work.finish_and_verify(&cluster);
    cluster.assert_digests_agree(CONVERGENCE_TIMEOUT);
}

/// Data loss that checksums cannot detect: an older copy, a missing identity, a missing log.
#[test]
fn incomplete_data_directory_quarantines_the_node() {
    let mut cluster = cluster();
    let work = Workload::start(&cluster, WorkloadPlan::paced("older"));
    work.wait_for_acks(ACKS_PER_STEP);
    cluster.stop(VICTIM);
    let data = data(&cluster, VICTIM);
    let (older, newer) = (data.with_extension("older"), data.with_extension("newer"));
    copy(&data, &older).unwrap();
    cluster.start(VICTIM);
    work.wait_for_acks(ACKS_PER_STEP);
    cluster.stop(VICTIM);
    copy(&data, &newer).unwrap();
    for damage in ["older", "identity", "log files"] {
        println!("corruption: {damage}");
        fs::remove_dir_all(&data).unwrap();
        match damage {
            "older" => copy(&older, &data).unwrap(),
            _ => copy(&newer, &data).unwrap(),
        }
        match damage {
            "identity" => fs::remove_file(data.join("identity")).unwrap(),
            "log files" => fs::remove_dir_all(data.join("log")).unwrap(),
            _ => {}
        }
        cluster.start(VICTIM);
        wait_for_state(&cluster, "damaged");
        work.wait_for_acks(ACKS_PER_STEP / 4);
        cluster.stop(VICTIM);
    }
    // With the intact directory restored, no repair is needed.
    fs::remove_dir_all(&data).unwrap();
    copy(&newer, &data).unwrap();
    cluster.start(VICTIM);
    wait_for_state(&cluster, "up");
    work.finish_and_verify(&cluster);
    cluster.assert_digests_agree(CONVERGENCE_TIMEOUT);
}

/// Truncation of a file: keep a fraction in thousandths, or remove a number of bytes.
enum FileTruncation {
    Keep(u64),
    Remove(u64),
}

fn truncate(file: &Path, truncation: &FileTruncation) {
    let len = fs::metadata(file).unwrap().len();
    let new_len = match truncation {
        FileTruncation::Keep(thousandths) => len * thousandths / 1_000,
        FileTruncation::Remove(bytes) => len.saturating_sub(*bytes),
    };
    assert!(new_len < len, "{} is too short to truncate", file.display());
    let opened = fs::OpenOptions::new().write(true).open(file).unwrap();
    opened.set_len(new_len).unwrap();
}

/// A log file is truncated after a clean stop. Even with valid checksums, the node knows how much it had written and
/// quarantines itself.
#[test]
fn truncated_log_quarantines_the_node() {
    let mut cluster = cluster();
    let work = Workload::start(&cluster, plan("cut"));
    work.wait_for_acks(ACKS_PER_STEP);
    // Restart, so that the log contains data from two runs.
    cluster.stop(VICTIM);
    cluster.start(VICTIM);
    work.wait_for_acks(ACKS_PER_STEP);
    let data = data(&cluster, VICTIM);
    eventually(
        "the victim's log is long enough to truncate",
        CONVERGENCE_TIMEOUT,
        || {
            let written: u64 = files(&data.join("log"), ".log")
                .iter()
                .map(|wal| fs::metadata(wal).map_or(0, |wal| wal.len()))
                .sum();
            (written > 10_000).then_some(()).ok_or(format!("{written} bytes"))
        },
    );
    cluster.stop(VICTIM);
    let intact = data.with_extension("whole");
    copy(&data, &intact).unwrap();
    let cuts = [
        (".log", FileTruncation::Keep(500)),
        (".log", FileTruncation::Keep(0)),
        (".log", FileTruncation::Keep(990)),
        (".log", FileTruncation::Remove(1)),
    ];
    for (name, truncation) in cuts {
        fs::remove_dir_all(&data).unwrap();
        copy(&intact, &data).unwrap();
        let log = data.join("log");
        let named = |path: &PathBuf| path.file_name().unwrap().to_string_lossy().contains(name);
        let found: Vec<PathBuf> = files(&log, "").into_iter().filter(named).collect();
        assert!(!found.is_empty(), "there is no {name} in the log");
        for file in &found {
            println!("truncating: {}", file.display());
            truncate(file, &truncation);
        }
        let output = cluster.command_output(&["cluster", "start", &VICTIM.to_string()]);
        cluster.reload();
        assert!(output.contains(QUARANTINED) && !reports_serving(&output), "{output}");
        wait_for_state(&cluster, "damaged");
        work.wait_for_acks(ACKS_PER_STEP / 4);
        cluster.stop(VICTIM);
    }
    fs::remove_dir_all(&data).unwrap();
    copy(&intact, &data).unwrap();
    let output = cluster.command_output(&["cluster", "start", &VICTIM.to_string()]);
    cluster.reload();
    assert!(reports_serving(&output), "{output}");
    wait_for_state(&cluster, "up");
    work.finish_and_verify(&cluster);
    cluster.assert_digests_agree(CONVERGENCE_TIMEOUT);
}

/// The first node of a scaled-out cluster still has a single-node configuration. After losing its disk it must not
/// bootstrap a new cluster.
#[test]
fn wiped_first_node_does_not_bootstrap_again() {
    let mut cluster = TestCluster::up(1);
    cluster.command(&["cluster", "add", "--nodes", "2"]);
    cluster.reload();
    let work = Workload::start(&cluster, WorkloadPlan::paced("first"));
    work.wait_for_acks(ACKS_PER_STEP);
    cluster.stop(1);
    fs::remove_dir_all(data(&cluster, 1)).unwrap();
    cluster.start(1);
    work.wait_for_acks(ACKS_PER_STEP);
    cluster.command(&["cluster", "repair", "1"]);
    cluster.reload();
    assert_eq!(cluster.ids(), [1, 2, 3]);
    eventually("the host has rejoined", STATUS_TIMEOUT, || {
        cluster.try_command(&["cluster", "status"])
    });
    let shards = cluster.status_of(2).unwrap().shards;
    assert!(
        shards.iter().all(|shard| shard.voters.contains(&1_000_001)),
        "{shards:?}"
    );
    work.finish_and_verify(&cluster);
    cluster.assert_digests_agree(CONVERGENCE_TIMEOUT);
}

/// Starts node 1 and returns the command's output, asserting that the node acknowledges no write meanwhile.
fn start_and_assert_no_acks(cluster: &TestCluster) -> String {
    let http = cluster.api(1);
    let (stop_tx, stop_rx) = mpsc::channel::<()>();
    std::thread::scope(|scope| {
        let writing = scope.spawn(move || {
            while stop_rx.recv_timeout(Duration::from_millis(20)) == Err(RecvTimeoutError::Timeout) {
                let path = "/api/v1/devices/written-to-a-copy";
                let response = http.try_send(reqwest::Method::PUT, path, &[], b"{}".to_vec());
                assert!(
                    response.as_ref().is_none_or(|response| response.status >= 300),
                    "{response:?}"
                );
            }
        });
        let output = cluster.command_output(&["cluster", "start", "1"]);
        drop(stop_tx);
        writing.join().unwrap();
        output
    })
}

/// Rolls the first node's disk back to before the scale-out, when it was the only voter. One copy predates its last
/// start. The other is a snapshot of the running node, so starting from it looks like a normal restart.
#[test]
fn disk_copy_from_before_scale_out_acknowledges_nothing() {
    let mut cluster = TestCluster::up(1);
    let data = data(&cluster, 1);
    let (stopped, snapshot) = (data.with_extension("stopped"), data.with_extension("snapshot"));
    cluster.stop(1);
    copy(&data, &stopped).unwrap();
    cluster.start(1);
    cluster.pause(1);
    copy(&data, &snapshot).unwrap();
    cluster.resume(1);
    cluster.command(&["cluster", "add", "--nodes", "2"]);
    cluster.reload();
    let work = Workload::start(&cluster, WorkloadPlan::paced("grown"));
    work.wait_for_acks(ACKS_PER_STEP);
    for older in [snapshot, stopped] {
        println!("copy: {}", older.display());
        cluster.stop(1);
        fs::remove_dir_all(&data).unwrap();
        copy(&older, &data).unwrap();
        let output = start_and_assert_no_acks(&cluster);
        cluster.reload();
        assert!(
            output.contains(QUARANTINED) && output.contains("older copy"),
            "{output}"
        );
        work.wait_for_acks(ACKS_PER_STEP);
    }
    cluster.command(&["cluster", "repair", "1"]);
    cluster.reload();
    assert_eq!(cluster.ids(), [2, 3, 4]);
    work.finish_and_verify(&cluster);
    cluster.assert_digests_agree(CONVERGENCE_TIMEOUT);
}

/// Repair by URL, as with supervised nodes: the command prints what to run on the corrupt node's host and does the
/// rest.
#[test]
fn corrupt_node_is_replaced_in_place_by_url() {
    let mut cluster = cluster();
    let work = Workload::start(&cluster, plan("host"));
    work.wait_for_acks(ACKS_PER_STEP);
    cluster.stop(VICTIM);
    let log = data(&cluster, VICTIM).join("log");
    truncate(files(&log, ".log").last().unwrap(), &FileTruncation::Keep(500));
    cluster.start(VICTIM);
    wait_for_state(&cluster, "damaged");
    let (url, token) = (format!("http://{}", cluster.node(1).http), cluster.file.token.clone());
    let victim = VICTIM.to_string();
    let repair = ["cluster", "repair", &victim, "--url", &url, "--token", &token];
    let victim_url = format!("http://{}", cluster.node(VICTIM).http);
    let refused = cluster.try_command(&["cluster", "repair", &victim, "--url", &victim_url, "--token", &token]);
    assert!(refused.unwrap_err().contains("is itself damaged"));
    let output = cluster.command_output(&[&repair[..], &["--no-wait", "--output", "json"]].concat());
    let output: serde_json::Value = serde_json::from_str(&output).unwrap();
    assert_eq!(output["healthy"], false);
    let (join_token, join) = (output["token"].as_str().unwrap(), output["join"][0].as_str().unwrap());
    let command = output["commands"][0].as_str().unwrap();
    assert!(command.contains(join_token) && command.contains(join), "{command}");
    // Run the printed command on the victim's host: same addresses, new id.
    let config = cluster.node(VICTIM).dir.join("node.toml");
    let path = config.display().to_string();
    let rejoin = [
        "cluster",
        "rejoin",
        "--config",
        &path,
        "--join",
        join,
        "--join-token",
        join_token,
    ];
    let still_running = cluster.try_command(&rejoin).unwrap_err();
    assert!(still_running.contains("stop the node first"), "{still_running}");
    cluster.stop(VICTIM);
    cluster.command(&rejoin);
    cluster.supervise(&config);
    // The certificate still names node 2, so the node logs its new id.
    let log = config.with_file_name("node.log");
    eventually_true("node 4 reports that it needs a new certificate", STATUS_TIMEOUT, || {
        let log = fs::read_to_string(&log).unwrap_or_default();
        log.contains("this is node 4 and its id cannot change")
    });
    let ca = cluster.node(1).dir.parent().unwrap().join("ca");
    cluster.command(&[
        "cert",
        "issue",
        "--dir",
        ca.to_str().unwrap(),
        "--node",
        "4",
        "--ip",
        "127.0.0.1",
    ]);
    for kind in ["pem", "key"] {
        let issued = ca.join(format!("node-4.{kind}"));
        fs::copy(issued, config.with_file_name(format!("node-2.{kind}"))).unwrap();
    }
    cluster.supervise(&config);
    // Node 2 is stopped, so its state is unknown and `--replace` is required.
    let unknown_state = cluster.try_command(&repair).unwrap_err();
    assert!(unknown_state.contains("--replace"), "{unknown_state}");
    cluster.command(&[&repair[..], &["--replace"]].concat());
    let status = cluster.status_of(1).unwrap();
    let ids: Vec<u64> = status.nodes.iter().map(|node| node.id).collect();
    assert_eq!(ids, [1, 3, 4]);
    for shard in &status.shards {
        assert_eq!(shard.voters.len(), 3, "{shard:?}");
        assert!(!shard.voters.contains(&VICTIM), "{shard:?}");
    }
    work.wait_for_acks(ACKS_PER_STEP);
    // The new node counts towards the quorum of two.
    cluster.kill(3);
    work.wait_for_acks_on_all_shards();
    work.finish_and_verify(&cluster);
}
