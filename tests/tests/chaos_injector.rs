#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // real processes
//! Checks that faults are healed even if the injector or its fault agent is killed.

use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use chaos::process::{ChildGuard, ProcessHandle};
use holdfast_tests::harness::{eventually, eventually_true, program, TestCluster};
use nix::sys::signal::Signal;

const DEADLINE: Duration = Duration::from_secs(90);
const VICTIM: u64 = 2;

struct InjectorFixture {
    cluster: TestCluster,
    state: tempfile::TempDir,
}

impl InjectorFixture {
    fn new() -> Self {
        Self {
            cluster: TestCluster::up(3),
            state: tempfile::tempdir().unwrap(),
        }
    }

    fn holdfast(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(program());
        command
            .args(arguments)
            .env("HOLDFAST_WARDEN_STATE", self.state.path())
            .stdin(Stdio::null());
        command
    }

    /// Injects a fault that outlasts the test, and returns once it is installed.
    fn inject(&self, fault: &str) -> ChildGuard {
        let on = format!("node:{VICTIM}");
        let mut command = self.holdfast(&["chaos", "inject", fault, "--on", &on, "--for", "1h", "--dir"]);
        command
            .arg(self.cluster.dir())
            .stderr(Stdio::piped())
            .stdout(Stdio::null());
        let mut running = ChildGuard(command.spawn().unwrap());
        let lines = BufReader::new(running.0.stderr.take().unwrap()).lines();
        let output: Vec<String> = lines.map(Result::unwrap).take(1).collect();
        assert!(output[0].contains("Ctrl-C heals"), "{output:?}");
        running
    }

    fn journals(&self) -> Vec<PathBuf> {
        let entries = std::fs::read_dir(self.state.path()).unwrap();
        entries.map(|entry| entry.unwrap().path()).collect()
    }

    /// Returns the fault agent of the only journal.
    fn fault_agent(&self) -> ProcessHandle {
        let left = chaos::agent::pending_cleanups(self.state.path()).unwrap();
        assert_eq!(left.len(), 1, "{left:?}");
        left[0].agent.expect("the fault should have a fault agent")
    }

    fn is_paused(&self) -> bool {
        self.cluster.process(VICTIM).is_stopped()
    }

    /// Waits for the pause: the kernel needs some time to stop all threads of a busy process.
    fn wait_paused(&self) {
        eventually_true("the victim is paused", DEADLINE, || self.is_paused());
    }

    fn wait_healed(&self, what: &str) {
        eventually(what, DEADLINE, || {
            if self.cluster.running().contains(&VICTIM) && !self.is_paused() {
                return Ok(());
            }
            Err("the target node is still paused or not running".to_owned())
        });
        eventually(&format!("{what}: all journals are removed"), DEADLINE, || {
            let left = self.journals();
            left.is_empty().then_some(()).ok_or(format!("{left:?}"))
        });
    }
}

/// After `kill -9` of the injector, the fault agent resumes a paused node and restarts a killed one.
#[test]
fn faults_heal_when_the_injector_is_killed() {
    let mut fixture = InjectorFixture::new();
    let injector = fixture.inject("process.pause");
    fixture.wait_paused();
    drop(injector);
    fixture.wait_healed("the paused node resumes");
    let injector = fixture.inject("process.kill");
    assert!(
        !fixture.cluster.running().contains(&VICTIM),
        "the node should have been killed"
    );
    drop(injector);
    eventually("the killed node runs again", DEADLINE, || {
        fixture.cluster.reload();
        let running = fixture.cluster.running();
        running.contains(&VICTIM).then_some(()).ok_or(format!("{running:?}"))
    });
    fixture.wait_healed("the killed node is restarted");
}

/// Ctrl-C in a terminal signals only the injector.
#[test]
fn faults_heal_on_ctrl_c() {
    let fixture = InjectorFixture::new();
    let mut injector = fixture.inject("process.pause");
    fixture.wait_paused();
    ProcessHandle::from_pid(injector.0.id())
        .unwrap()
        .signal(Signal::SIGINT)
        .unwrap();
    assert!(injector.0.wait().unwrap().success());
    fixture.wait_healed("the paused node resumes");
}

/// Returns the standby process that waits for the fault agent to exit.
fn standby_process(fixture: &InjectorFixture) -> ProcessHandle {
    let journal = fixture.journals().remove(0);
    let (dir, name) = (journal.parent().unwrap(), journal.file_name().unwrap());
    eventually("the standby process is running", DEADLINE, || {
        let found = chaos::process::with_argument_below(dir, name.to_str().unwrap());
        found.first().copied().ok_or_else(|| "none".to_owned())
    })
}

/// After `kill -9` of the fault agent, another process heals the fault and the injector reports the failure.
#[test]
fn faults_heal_when_the_fault_agent_is_killed() {
    let fixture = InjectorFixture::new();
    let mut injector = fixture.inject("process.pause");
    fixture.wait_paused();
    fixture.fault_agent().kill().unwrap();
    fixture.wait_healed("the paused node resumes");
    assert_eq!(injector.0.wait().unwrap().code(), Some(75));
    let status = fixture.holdfast(&["chaos", "status"]).output().unwrap();
    let output = String::from_utf8_lossy(&status.stdout);
    assert!(
        output.contains("fault process.pause (pid ") && output.contains(": healed"),
        "{output}"
    );
}

/// If all processes are killed, the journal remains, chaos commands warn about it, and `chaos heal` cleans up.
#[test]
fn chaos_heal_cleans_up_from_the_journal() {
    let fixture = InjectorFixture::new();
    let injector = fixture.inject("process.pause");
    fixture.wait_paused();
    standby_process(&fixture).kill().unwrap();
    ProcessHandle::from_pid(injector.0.id())
        .unwrap()
        .signal(Signal::SIGSTOP)
        .unwrap();
    fixture.fault_agent().kill().unwrap();
    drop(injector);
    assert!(
        fixture.is_paused(),
        "the node should stay paused with no process left to heal it"
    );
    assert_eq!(fixture.journals().len(), 1);
    let other = fixture.holdfast(&["chaos", "list", "faults"]).output().unwrap();
    let output = String::from_utf8_lossy(&other.stderr);
    assert!(
        output.contains("left behind by fault process.pause") && output.contains("chaos heal"),
        "{output}"
    );
    let healed = fixture.holdfast(&["chaos", "heal"]).output().unwrap();
    let output = String::from_utf8_lossy(&healed.stdout);
    assert!(healed.status.success() && output.contains("process.pause"), "{output}");
    fixture.wait_healed("the paused node resumes");
    let again = fixture.holdfast(&["chaos", "heal"]).output().unwrap();
    assert!(String::from_utf8_lossy(&again.stdout).contains("nothing was left behind"));
}

/// A second fault on the same node, or a drill during a fault, is rejected with an error that names the active fault.
#[test]
fn conflicting_fault_is_rejected() {
    let fixture = InjectorFixture::new();
    let _first = fixture.inject("process.pause");
    fixture.wait_paused();
    let dir = fixture.cluster.dir().to_str().unwrap().to_owned();
    let out = fixture.state.path().with_extension("out");
    for arguments in [
        vec![
            "chaos",
            "inject",
            "process.pause",
            "--on",
            "node:2",
            "--for",
            "1s",
            "--dir",
            &dir,
        ],
        vec![
            "chaos",
            "inject",
            "process.kill",
            "--on",
            "node:2",
            "--for",
            "1s",
            "--dir",
            &dir,
        ],
        vec![
            "chaos",
            "run",
            "leader-churn",
            "--dir",
            &dir,
            "--out",
            out.to_str().unwrap(),
        ],
    ] {
        let refused = fixture.holdfast(&arguments).output().unwrap();
        let output = String::from_utf8_lossy(&refused.stderr);
        assert!(!refused.status.success(), "{arguments:?}: {output}");
        assert!(output.contains("fault process.pause (pid "), "{arguments:?}: {output}");
        assert!(fixture.is_paused(), "{arguments:?}");
    }
    let _ = std::fs::remove_dir_all(out);
}
