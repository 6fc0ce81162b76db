#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // real processes
//! Tests fault leases (faults injected inside a node through the API): they take effect, end on time, and are skipped
//! on nodes that do not allow drills.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use chaos::process::{ChildGuard, ProcessPause};
use holdfast_tests::harness::{eventually, program, TestCluster, TestClusterOptions};
use reqwest::Method;
use serde_json::{json, Value};

const DEADLINE: Duration = Duration::from_secs(90);

struct LeaseFixture {
    cluster: TestCluster,
    state: tempfile::TempDir,
}

impl LeaseFixture {
    fn new(allow: bool) -> Self {
        let env = vec![("HOLDFAST_CHAOS_ALLOW_DRILLS".to_owned(), allow.to_string())];
        Self {
            cluster: TestCluster::start_with(TestClusterOptions { nodes: 3, env }),
            state: tempfile::tempdir().unwrap(),
        }
    }

    fn inject(&self, fault: &str, with: &[&str], length: &str) -> Command {
        let mut command = Command::new(program());
        command.args([
            "chaos", "inject", fault, "--on", "node:2", "--for", length, "--output", "json",
        ]);
        for pair in with {
            command.args(["--with", pair]);
        }
        command.arg("--dir").arg(self.cluster.dir());
        command
            .env("HOLDFAST_WARDEN_STATE", self.state.path())
            .stdin(Stdio::null());
        command
    }

    fn fault_result(&self, fault: &str, with: &[&str], length: &str) -> Value {
        let ran = self.inject(fault, with, length).output().unwrap();
        let printed = String::from_utf8_lossy(&ran.stdout).into_owned();
        serde_json::from_str(&printed)
            .unwrap_or_else(|_| panic!("{fault}: {printed}{}", String::from_utf8_lossy(&ran.stderr)))
    }

    /// Starts a fault that outlasts the test, and returns once it is installed.
    fn start_fault(&self, fault: &str) -> ChildGuard {
        let mut command = self.inject(fault, &[], "1h");
        command.stderr(Stdio::piped()).stdout(Stdio::null());
        let mut running = ChildGuard(command.spawn().unwrap());
        let mut lines = BufReader::new(running.0.stderr.take().unwrap()).lines();
        let printed = lines.next().unwrap().unwrap();
        assert!(printed.contains("Ctrl-C heals"), "{printed}");
        running
    }

    fn leases(&self) -> Result<Value, String> {
        self.cluster.get(2, "/api/v1/chaos/leases")
    }

    /// Creates a lease that is not recorded in any journal.
    fn put_lease(&self) {
        let lease = json!({ "fault": { "kind": "clock.freeze" }, "ttl_ms": 600_000 });
        let path = "/api/v1/chaos/leases/forgotten";
        self.cluster.call_ok(2, Method::PUT, path, Some(&lease)).unwrap();
    }

    /// Runs `act` while sending requests to node 2. An idle node, or one that leads no shard, may not read its clock
    /// for seconds.
    fn with_background_requests<T>(&self, act: impl FnOnce() -> T) -> T {
        let stop = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for n in (0..64).cycle() {
                    if stop.load(Ordering::Relaxed) {
                        return;
                    }
                    // The device does not exist, but the request still reaches its shard leader.
                    let _ = self.cluster.get::<Value>(2, &format!("/api/v1/devices/nobody-{n}"));
                    // Each node uses its own clock to determine which moves are in progress.
                    let _ = self.cluster.get::<Value>(2, "/api/v1/cluster");
                }
            });
            let done = std::panic::catch_unwind(std::panic::AssertUnwindSafe(act));
            stop.store(true, Ordering::Relaxed);
            done.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    fn wait_no_leases(&self, what: &str) {
        eventually(what, DEADLINE, || {
            let leases = self.leases()?;
            let none = leases["leases"].as_array().is_some_and(Vec::is_empty);
            none.then_some(()).ok_or(leases.to_string())
        });
    }
}

/// Each lease is accepted, takes effect and is removed afterwards.
#[test]
fn leases_take_effect_and_are_healed() {
    let fixture = LeaseFixture::new(true);
    let rows: [(&str, &[&str]); 12] = [
        ("link.cut", &["peer=1"]),
        ("link.drop", &["percent=50", "direction=in"]),
        ("link.latency", &["ms=30"]),
        ("link.duplicate", &["percent=50"]),
        ("link.reorder", &["percent=50"]),
        ("link.corrupt", &["percent=50"]),
        ("link.bandwidth", &["bytes_per_second=5000"]),
        ("link.reset", &["percent=50"]),
        ("link.half_open", &["peer=3"]),
        ("clock.strobe", &["ms=60000", "period_ms=100"]),
        ("cpu.hog", &["threads=1"]),
        ("memory.squeeze", &["bytes=10000000"]),
    ];
    for (fault, with) in rows {
        let fault_result = fixture.with_background_requests(|| fixture.fault_result(fault, with, "2s"));
        assert_eq!(fault_result["outcome"], "installed", "{fault}: {fault_result:#}");
        assert_eq!(fault_result["healed"], true, "{fault}: {fault_result:#}");
        fixture.wait_no_leases(fault);
        let leases = fixture.leases().unwrap();
        let past = leases["past"].as_array().unwrap().last().cloned().unwrap();
        assert_eq!(past["kind"], fault, "{leases:#}");
        assert!(past["hits"].as_u64() > Some(0), "{fault} had no effect: {past:#}");
    }
    fixture.cluster.assert_digests_agree(DEADLINE);
}

/// The fault agent deletes a killed injector's lease; without a fault agent, the lease expires.
#[test]
fn leases_end_when_injector_or_fault_agent_is_killed() {
    let fixture = LeaseFixture::new(true);
    drop(fixture.start_fault("link.cut"));
    fixture.wait_no_leases("the fault agent deletes the killed injector's lease");
    let injector = fixture.start_fault("link.cut");
    let left = chaos::agent::pending_cleanups(fixture.state.path()).unwrap();
    left.last()
        .and_then(|left| left.agent)
        .expect("a fault agent should be running")
        .kill()
        .unwrap();
    drop(injector);
    fixture.wait_no_leases("the lease expires");
    let healed = Command::new(program())
        .args(["chaos", "heal"])
        .env("HOLDFAST_WARDEN_STATE", fixture.state.path())
        .output()
        .unwrap();
    assert!(healed.status.success(), "{healed:?}");
    fixture.cluster.assert_digests_agree(DEADLINE);
}

/// `chaos heal --dir` deletes leases that have no journal, and reports unreachable nodes.
#[test]
fn heal_deletes_leases_and_reports_failures() {
    let fixture = LeaseFixture::new(true);
    let heal = || {
        let mut command = Command::new(program());
        command.args(["chaos", "heal", "--dir"]).arg(fixture.cluster.dir());
        command.env("HOLDFAST_WARDEN_STATE", fixture.state.path());
        let ran = command.output().unwrap();
        let printed = String::from_utf8_lossy(&ran.stdout).into_owned() + &String::from_utf8_lossy(&ran.stderr);
        (ran.status.code(), printed)
    };
    fixture.put_lease();
    assert_eq!(heal(), (Some(0), "leases on node 2: healed\n".to_owned()));
    assert_eq!(fixture.leases().unwrap()["leases"].as_array().map(Vec::len), Some(0));
    assert_eq!(heal(), (Some(0), "nothing was left behind\n".to_owned()));
    fixture.put_lease();
    let mut paused = ProcessPause::new(fixture.cluster.process(2));
    paused.inject().unwrap();
    let (code, printed) = heal();
    assert_eq!(code, Some(75), "{printed}");
    assert!(printed.contains("failed to heal leases on node 2"), "{printed}");
    drop(paused);
    let (code, printed) = heal();
    assert_eq!(code, Some(0), "{printed}");
    fixture.wait_no_leases("the resumed node has no leases");
}

#[test]
fn fault_is_skipped_if_drills_are_not_allowed() {
    let fixture = LeaseFixture::new(false);
    let fault_result = fixture.fault_result("link.cut", &[], "1s");
    assert_eq!(fault_result["outcome"], "skipped", "{fault_result:#}");
    assert!(
        fault_result["why"].as_str().unwrap().contains("does not allow drills"),
        "{fault_result:#}"
    );
}
