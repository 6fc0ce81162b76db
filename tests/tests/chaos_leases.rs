#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // real processes
//! Tests fault leases (faults injected inside a node through the API): they take effect, end on time, and are skipped
//! on nodes that do not allow drills.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use chaos::process::ProcessPause;
use holdfast_tests::clients::dev::{exit_and_output, expect_exit};
use holdfast_tests::harness::{eventually, TestCluster};
use holdfast_tests::injector::FaultInjector;
use serde_json::{json, Value};

const DEADLINE: Duration = Duration::from_secs(90);

struct LeaseFixture {
    cluster: TestCluster,
    injector: FaultInjector,
}

impl LeaseFixture {
    fn new(allow: bool) -> Self {
        let cluster = TestCluster::up_with(3, &[("HOLDFAST_CHAOS_ALLOW_DRILLS", &allow.to_string())]);
        let injector = FaultInjector::new(&cluster);
        Self { cluster, injector }
    }

    fn leases(&self) -> Result<Value, String> {
        self.cluster.get(2, "/api/v1/chaos/leases")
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
        let fault_result = fixture.with_background_requests(|| fixture.injector.inject(fault, "node:2", 2, with));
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
    drop(fixture.injector.start("link.cut", 2));
    fixture.wait_no_leases("the fault agent deletes the killed injector's lease");
    let injector = fixture.injector.start("link.cut", 2);
    let left = chaos::agent::pending_cleanups(fixture.injector.state.path()).unwrap();
    left.last()
        .and_then(|left| left.agent)
        .expect("a fault agent should be running")
        .kill()
        .unwrap();
    drop(injector);
    fixture.wait_no_leases("the lease expires");
    expect_exit(&fixture.injector.command(&["heal"]).output().unwrap(), 0);
    fixture.cluster.assert_digests_agree(DEADLINE);
}

/// `chaos heal --dir` deletes leases that have no journal, and reports unreachable nodes.
#[test]
fn heal_deletes_leases_and_reports_failures() {
    let fixture = LeaseFixture::new(true);
    let heal = || {
        let mut command = fixture.injector.command(&["heal", "--dir"]);
        exit_and_output(&command.arg(fixture.cluster.dir()).output().unwrap())
    };
    let freeze = json!({ "kind": "clock.freeze" });
    fixture.cluster.install_lease(2, "forgotten", &freeze);
    assert_eq!(heal(), (0, "leases on node 2: healed\n".to_owned()));
    assert_eq!(fixture.leases().unwrap()["leases"].as_array().map(Vec::len), Some(0));
    assert_eq!(heal(), (0, "nothing was left behind\n".to_owned()));
    fixture.cluster.install_lease(2, "forgotten", &freeze);
    let mut paused = ProcessPause::new(fixture.cluster.process(2));
    paused.inject().unwrap();
    let (code, printed) = heal();
    assert_eq!(code, 75, "{printed}");
    assert!(printed.contains("failed to heal leases on node 2"), "{printed}");
    drop(paused);
    let (code, printed) = heal();
    assert_eq!(code, 0, "{printed}");
    fixture.wait_no_leases("the resumed node has no leases");
}

#[test]
fn fault_is_skipped_if_drills_are_not_allowed() {
    let fixture = LeaseFixture::new(false);
    let fault_result = fixture.injector.inject("link.cut", "node:2", 1, &[]);
    assert_eq!(fault_result["outcome"], "skipped", "{fault_result:#}");
    assert!(
        fault_result["why"].as_str().unwrap().contains("does not allow drills"),
        "{fault_result:#}"
    );
}
