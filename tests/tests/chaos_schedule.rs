#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // real processes
//! `holdfast chaos schedule` against a real cluster.

use std::time::Duration;

use chaos::process::{ChildGuard, ProcessHandle};
use holdfast_tests::clients::deploy;
use holdfast_tests::harness::{eventually, eventually_true, TestCluster};
use nix::sys::signal::Signal;

use crate::chaos_probes::{DrillDirectory, SHORT_FAULT};

const DEADLINE: Duration = Duration::from_secs(180);

#[test]
fn drills_run_only_in_their_hours_and_on_a_healthy_cluster() {
    let (dir, mut cluster) = (DrillDirectory::new(), TestCluster::up(3));
    let once = |cluster: &TestCluster, options: &[&str], expected: &str| {
        let (is_ok, output) = deploy::run(dir.command("schedule", cluster).arg("--once").args(options));
        (is_ok && output.contains(expected)).then_some(()).ok_or(output)
    };
    dir.write_drill("2s", SHORT_FAULT);
    once(
        &cluster,
        &["--cron", "0 0 29 2 *"],
        "skipped: outside the scheduled hours",
    )
    .unwrap();
    cluster.stop(3);
    once(&cluster, &[], "skipped: the cluster is unhealthy: node 3").unwrap();
    assert!(!dir.path("injected").exists() && dir.read("out/history.json").contains("node 3"));
    assert!(dir.read("out/history.json").contains("; no drill has run yet"));

    cluster.start(3);
    eventually("a drill passes", DEADLINE, || once(&cluster, &[], "drill.toml: pass"));
    assert!(dir.path("injected").exists() && dir.path("out/run-1/junit.xml").exists());
    once(&cluster, &["--interval", "1d"], "skipped: the next drill is not due").unwrap();
    assert!(dir.read("out/history.json").contains("; no drill has run since 2"));

    // Stopping the scheduler heals the running drill.
    dir.write_drill("5m", &SHORT_FAULT.replace("'1s'", "'5m'"));
    let options = ["--cron", "* * * * *", "--interval", "1s", "--keep", "1"];
    let mut scheduler = ChildGuard(dir.command("schedule", &cluster).args(options).spawn().unwrap());
    eventually_true("the fault is injected", DEADLINE, || dir.path("broken").exists());
    ProcessHandle::from_pid(scheduler.0.id())
        .unwrap()
        .signal(Signal::SIGTERM)
        .unwrap();
    assert!(scheduler.0.wait().unwrap().success());
    assert!(!dir.path("broken").exists() && !dir.path("out/run-1").exists());
    assert!(dir.read("out/history.json").contains("interrupted"));
}
