#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // tests run in real time
//! Tests that a hung node, refused requests and failed jobs reach the verdict of `holdfast sim`, and that a capacity
//! search finds a known limit.

use std::fs;
use std::process::{Command, Stdio};
use std::time::Duration;

use holdfast_tests::clients::dev::{binary, exit_and_output, expect_exit, DevCluster};
use holdfast_tests::harness::eventually_true;
use nix::sys::signal::{kill, Signal};
use nix::unistd::Pid;
use serde_json::Value;
use simulator::run::directory::RunDir;

/// A scenario of ten devices with twins and methods, which send 50 messages per second in total.
struct ScenarioDirectory(tempfile::TempDir);

impl ScenarioDirectory {
    fn new(seconds: u32, more: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let text = format!(
            "name = 't'\n[[fleet]]\nname = 'a'\nprofile = 'p'\ncount = 10\n[[phase]]\nkind = 'steady'\n\
             duration = '{seconds}s'\n[profile.p]\ntitle = 't'\nmethods = {{ fail_share = 1.0 }}\n\
             twin = {{ obey = ['setpoint'] }}\nstream = [{{ interval = '200ms', payload = '1' }}]\n{more}"
        );
        fs::write(dir.path().join("s.toml"), text).unwrap();
        Self(dir)
    }

    fn command(&self, verb: &str, cluster: &DevCluster) -> Command {
        let mut command = Command::new(binary());
        command
            .current_dir(self.0.path())
            .args(["sim", verb, "s.toml", "--out", "out", "--dir"])
            .arg(cluster.path());
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    fn out(&self) -> RunDir {
        RunDir(self.0.path().join("out"))
    }

    #[track_caller]
    fn assert_violation(&self, (code, terminal): (i32, String), expected: &[&str]) {
        assert_eq!(code, 1, "{terminal}");
        let read = |name| fs::read_to_string(self.out().file(name)).unwrap();
        assert!(read("junit.xml").contains("<failure"));
        for text in [terminal, read("report.json"), read("report.html"), read("junit.xml")] {
            expected
                .iter()
                .for_each(|part| assert!(text.contains(part), "{part} is missing in {text}"));
        }
    }
}

/// With a window of one, almost all messages that become due are never sent, and they alone can move the median.
#[test]
fn hung_node_aborts_a_run_with_several_workers() {
    let cluster = DevCluster::up(1);
    let scenario = ScenarioDirectory::new(
        120,
        "[run]\nworkers = 2\ndrain = '1s'\n[thresholds]\nlatency_p50 = '3s'\nabort_on = ['latency_p50']\n",
    );
    let file = scenario.0.path().join("s.toml");
    fs::write(
        &file,
        fs::read_to_string(&file)
            .unwrap()
            .replace("count = 10", "count = 10\nwindow = 1"),
    )
    .unwrap();
    let run = scenario.command("run", &cluster).arg("--no-audit").spawn().unwrap();
    eventually_true("messages are acknowledged", Duration::from_secs(60), || {
        scenario
            .out()
            .windows()
            .unwrap()
            .iter()
            .map(|window| window.counts.acked)
            .sum::<u64>()
            > 50
    });
    let node = Pid::from_raw(cluster.node(1).pid.unwrap());
    kill(node, Signal::SIGSTOP).unwrap();
    let output = run.wait_with_output();
    kill(node, Signal::SIGCONT).unwrap();
    scenario.assert_violation(exit_and_output(&output.unwrap()), &["ended early: latency p50"]);
}

#[test]
fn failed_job_and_method_calls_fail_the_run() {
    let cluster = DevCluster::up(1);
    let scenario = ScenarioDirectory::new(
        12,
        "[operator]\nmethod_rate = 5\ndesired_rate = 5\n[thresholds]\nmethod_failed_share_max = 0.5\n\
         connect_p99 = '1m'\n[[job]]\nat = '6s'\nname = 'defrost'\nuntil = '1m'\n\
         do = { method = { name = 'defrost', timeout = '2s' } }\n",
    );
    let result = exit_and_output(&scenario.command("run", &cluster).output().unwrap());
    assert!(!result.1.contains("NOT EVALUATED"), "{}", result.1);
    scenario.assert_violation(result, &["job defrost is ", "failed method calls is 100.000 %"]);
}

#[test]
fn capacity_search_names_the_quota() {
    let cluster = DevCluster::up(1);
    cluster.cli_ok(&["tenant", "update", "default", "--max-messages-per-sec", "60"]);
    let scenario = ScenarioDirectory::new(6, "[run]\ndrain = '1s'\n[thresholds]\nlatency_p50 = '1s'\n");
    let mut command = scenario.command("capacity", &cluster);
    command.args(["--start-factor", "3", "--precision", "100"]);
    let text = expect_exit(&command.output().unwrap(), 0);
    let report: Value = scenario.out().read_json("capacity.json").unwrap();
    assert!(
        report["capacity"]["offered_per_second"].as_f64().unwrap() < 100.0,
        "{text}"
    );
    assert_eq!(report["steps"][0]["bottlenecks"][0]["resource"], "quota", "{text}");
    assert!(text.contains("failed at ") && text.contains("bottleneck: "), "{text}");
    assert_eq!(
        simulator::run::clean::clean(&scenario.out().0, false)
            .unwrap()
            .not_of_the_run,
        0
    );
}

#[test]
fn invalid_job_is_rejected_before_the_load() {
    let cluster = DevCluster::up(1);
    let scenario = ScenarioDirectory::new(9, "[[job]]\nat = '6s'\nuntil = '15s'\ndo.desired.a = 1");
    let (code, text) = exit_and_output(&scenario.command("run", &cluster).output().unwrap());
    assert!(
        code == 65 && text.contains("job[0]") && text.contains("1m to 90d"),
        "{code}: {text}"
    );
    assert!(!scenario.out().history().exists());
}

#[test]
fn exhausted_device_quota_is_reported_before_the_load() {
    let cluster = DevCluster::up(1);
    cluster.cli_ok(&["tenant", "update", "default", "--max-devices", "1"]);
    let fleet = "[[fleet]]\nname = 'b'\nprofile = 'p'\ncount = 500\n\
                 credentials = { group_key_env = 'KEY', register = true }";
    let scenario = ScenarioDirectory::new(9, fleet);
    let run = scenario.command("run", &cluster).env("KEY", "A".repeat(32)).output();
    let (code, text) = exit_and_output(&run.unwrap());
    assert!(code == 65 && text.contains("a quota is exhausted"), "{code}: {text}");
}
