#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // real processes
//! Checks that faults are healed even if the injector or its fault agent is killed.

use std::time::Duration;

use chaos::process::ProcessHandle;
use holdfast_tests::harness::{eventually, eventually_true, TestCluster};
use holdfast_tests::injector::FaultInjector;
use nix::sys::signal::Signal;

const DEADLINE: Duration = Duration::from_secs(90);
const VICTIM: u64 = 2;

struct InjectorFixture {
    cluster: TestCluster,
    injector: FaultInjector,
}

impl InjectorFixture {
    fn new() -> Self {
        let cluster = TestCluster::up(3);
        let injector = FaultInjector::new(&cluster);
        Self { cluster, injector }
    }

    /// Returns the fault agent of the only journal.
    fn fault_agent(&self) -> ProcessHandle {
        let left = chaos::agent::pending_cleanups(self.injector.state.path()).unwrap();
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
            let left = self.injector.journals();
            left.is_empty().then_some(()).ok_or(format!("{left:?}"))
        });
    }
}

/// After `kill -9` of the injector, the fault agent resumes a paused node and restarts a killed one.
#[test]
fn faults_heal_when_the_injector_is_killed() {
    let mut fixture = InjectorFixture::new();
    let injector = fixture.injector.start("process.pause", VICTIM);
    fixture.wait_paused();
    drop(injector);
    fixture.wait_healed("the paused node resumes");
    let injector = fixture.injector.start("process.kill", VICTIM);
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
    let mut injector = fixture.injector.start("process.pause", VICTIM);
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
    let journal = fixture.injector.journals().remove(0);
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
    let mut injector = fixture.injector.start("process.pause", VICTIM);
    fixture.wait_paused();
    fixture.fault_agent().kill().unwrap();
    fixture.wait_healed("the paused node resumes");
    assert_eq!(injector.0.wait().unwrap().code(), Some(75));
    let status = fixture.injector.command(&["status"]).output().unwrap();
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
    let injector = fixture.injector.start("process.pause", VICTIM);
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
    assert_eq!(fixture.injector.journals().len(), 1);
    let other = fixture.injector.command(&["list", "faults"]).output().unwrap();
    let output = String::from_utf8_lossy(&other.stderr);
    assert!(
        output.contains("left behind by fault process.pause") && output.contains("chaos heal"),
        "{output}"
    );
    let healed = fixture.injector.command(&["heal"]).output().unwrap();
    let output = String::from_utf8_lossy(&healed.stdout);
    assert!(healed.status.success() && output.contains("process.pause"), "{output}");
    fixture.wait_healed("the paused node resumes");
    let again = fixture.injector.command(&["heal"]).output().unwrap();
    assert!(String::from_utf8_lossy(&again.stdout).contains("nothing was left behind"));
}

/// A second fault on the same node, or a drill during a fault, is rejected with an error that names the active fault.
#[test]
fn conflicting_fault_is_rejected() {
    let fixture = InjectorFixture::new();
    let _first = fixture.injector.start("process.pause", VICTIM);
    fixture.wait_paused();
    let out = fixture.injector.state.path().with_extension("out");
    for arguments in [
        vec!["inject", "process.pause", "--on", "node:2", "--for", "1s"],
        vec!["inject", "process.kill", "--on", "node:2", "--for", "1s"],
        vec!["run", "leader-churn", "--out", out.to_str().unwrap()],
    ] {
        let mut command = fixture.injector.command(&arguments);
        let refused = command.arg("--dir").arg(fixture.cluster.dir()).output().unwrap();
        let output = String::from_utf8_lossy(&refused.stderr);
        assert!(!refused.status.success(), "{arguments:?}: {output}");
        assert!(output.contains("fault process.pause (pid "), "{arguments:?}: {output}");
        assert!(fixture.is_paused(), "{arguments:?}");
    }
    let _ = std::fs::remove_dir_all(out);
}

#[test]
fn the_last_majority_is_taken_only_with_force() {
    let fixture = InjectorFixture::new();
    let mut injector = fixture.injector.start("process.pause", VICTIM);
    fixture.wait_paused();
    fixture.cluster.kill(3);
    fixture.wait_healed("the paused node resumes after the failure of node 3");
    assert_eq!(injector.0.wait().unwrap().code(), Some(75));

    let mut command = fixture
        .injector
        .command(&["inject", "process.pause", "--on", "node:2", "--for", "1s"]);
    let refused = command.arg("--dir").arg(fixture.cluster.dir()).output().unwrap();
    let output = String::from_utf8_lossy(&refused.stderr);
    assert_eq!(refused.status.code(), Some(69), "{output}");
    assert!(
        output.contains("node 3 is down") && output.contains("--force"),
        "{output}"
    );
    let forced = command.arg("--force").output().unwrap();
    assert!(forced.status.success(), "{forced:?}");
}
