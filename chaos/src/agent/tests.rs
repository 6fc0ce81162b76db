//! Tests that faults are healed when their TTL expires or their injector exits, using a dummy process as the node.

use std::io::Cursor;
use std::path::Path;
use std::process::{Child, Command};
use std::sync::atomic::AtomicBool;
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use super::*;
use crate::agent::{finish, pending_cleanups, records, serve, AgentRequest, FaultOwner};
use crate::fault_step::FaultStep;
use crate::process::ProcessHandle;
use crate::proxy::Proxies;
use crate::target_cluster::TargetCluster;

/// A dummy process registered as node 1 of a cluster in `dir`.
struct DummyNode(Child);

impl DummyNode {
    fn new(dir: &Path) -> Self {
        let child = Command::new("sleep").arg("600").spawn().unwrap();
        let file = serde_json::json!({
            "cluster_id": "c", "token": "t", "shards": 1, "replication": 1,
            "nodes": [{ "id": 1, "pid": child.id(), "pid_started": ProcessHandle::from_pid(child.id()).unwrap().started_ticks(), "mqtt": "127.0.0.1:1", "http": "127.0.0.1:1", "peer": "127.0.0.1:1", "ws": "127.0.0.1:1", "zone": "", "dir": dir, "config": "c", "log": "l" }],
        });
        std::fs::write(dir.join("cluster.json"), file.to_string()).unwrap();
        Self(child)
    }

    fn is_stopped(&self) -> bool {
        ProcessHandle::from_pid(self.0.id()).unwrap().is_stopped()
    }

    /// Waits until the process is stopped; SIGSTOP takes effect asynchronously.
    fn await_stopped(&self) {
        test_wait::until("the node is paused", Duration::from_secs(30), || self.is_stopped());
    }
}

impl Drop for DummyNode {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn pause(ttl_ms: u64) -> InjectionRequest {
    InjectionRequest {
        fault: "pause".into(),
        deeds: vec![FaultStep::Pause { node: 1 }],
        ttl_ms,
        stays: false,
    }
}

fn site(dir: &Path) -> TargetCluster {
    TargetCluster::local(Path::new("/bin/true"), dir, Vec::new()).unwrap()
}

fn environment(dir: &Path) -> (Mutex<FaultJournal>, Arc<StepContext>) {
    let site = site(dir);
    let journal = FaultJournal::create(&dir.join("state"), &site, &FaultOwner::default()).unwrap();
    let proxies = Arc::new(Proxies::new().unwrap());
    (Mutex::new(journal), Arc::new(StepContext { site, proxies }))
}

#[test]
fn fault_is_healed_when_ttl_expires() {
    let dir = tempfile::tempdir().unwrap();
    let node = DummyNode::new(dir.path());
    let (journal, context) = environment(dir.path());
    let (_heal, heal_requests) = channel();
    let (sender, messages) = channel();
    let started = Instant::now();
    run_fault(&pause(300), &context, &journal, &heal_requests, &|message| {
        if matches!(message, AgentMessage::Outcome { .. }) {
            node.await_stopped();
        }
        sender.send(message).unwrap();
    });
    assert!(started.elapsed() >= Duration::from_millis(300));
    let first = messages.recv().unwrap();
    assert!(
        matches!(
            first,
            AgentMessage::Outcome {
                outcome: InjectionOutcome::Installed(_),
                ..
            }
        ),
        "{first:?}"
    );
    let second = messages.recv().unwrap();
    assert!(
        matches!(
            second,
            AgentMessage::Healed(HealReport {
                by: HealTrigger::Lease,
                problem: None,
                ..
            })
        ),
        "{second:?}"
    );
    assert!(!node.is_stopped());
    let left = pending_cleanups(&dir.path().join("state")).unwrap();
    assert!(left[0].open.is_empty(), "{left:?}");
}

/// When the injector's pipe closes, all faults are healed before the agent exits.
#[test]
fn all_faults_are_healed_when_injector_exits() {
    let dir = tempfile::tempdir().unwrap();
    let node = DummyNode::new(dir.path());
    let me = crate::process::ProcessHandle::from_pid(std::process::id()).unwrap();
    let state = dir.path().join("state");
    let requests = [
        AgentRequest::Begin {
            site: Box::new(site(dir.path())),
            injector: (me.pid, me.started_ticks()),
            state: state.clone(),
            who: FaultOwner::current("drill t".into(), true),
        },
        AgentRequest::Inject(pause(3_600_000)),
    ];
    let lines: Vec<String> = requests
        .iter()
        .map(|request| serde_json::to_string(request).unwrap() + "\n")
        .collect();
    serve(Cursor::new(lines.concat()), &AtomicBool::new(false)).unwrap();
    assert!(!node.is_stopped());
    assert!(pending_cleanups(&state).unwrap().is_empty(), "no cleanup must remain");
    // The heal is recorded in the heal log.
    let messages = records(&state);
    assert_eq!(
        (messages.len(), messages[0].healed.by),
        (1, HealTrigger::Agent),
        "{messages:?}"
    );
}

/// An impossible fault is skipped and runs no cleanup, which could revert another party's change.
#[test]
fn skipped_fault_runs_no_cleanup() {
    let dir = tempfile::tempdir().unwrap();
    let node = DummyNode::new(dir.path());
    let (journal, context) = environment(dir.path());
    let (_heal, heal_requests) = channel();
    for step in [
        FaultStep::Fill,
        FaultStep::PowerCut { torn_seed: None },
        FaultStep::Pause { node: 2 },
    ] {
        let injection = InjectionRequest {
            deeds: vec![step.clone()],
            ..pause(1_000)
        };
        let (sender, messages) = channel();
        run_fault(&injection, &context, &journal, &heal_requests, &|message| {
            sender.send(message).unwrap()
        });
        drop(sender);
        let messages: Vec<AgentMessage> = messages.iter().collect();
        assert!(
            matches!(
                &messages[..],
                [AgentMessage::Outcome {
                    outcome: InjectionOutcome::Skipped(_),
                    ..
                }]
            ),
            "{step:?}: {messages:?}"
        );
    }
    assert!(!node.is_stopped());
}

/// With two overlapping pauses, the node stays paused until both have ended.
#[test]
fn overlapping_pauses_end_with_the_last() {
    let dir = tempfile::tempdir().unwrap();
    let node = DummyNode::new(dir.path());
    let (journal, context) = environment(dir.path());
    let (journal, context) = (&journal, &context);
    let named = |name: &str| InjectionRequest {
        fault: name.into(),
        ..pause(60_000)
    };
    std::thread::scope(|scope| {
        let begin = |name: &str| {
            let ((heal, heal_requests), (sender, messages)) = (channel(), channel());
            let injection = named(name);
            let thread = scope.spawn(move || {
                // The receiver is dropped after the first message.
                run_fault(&injection, context, journal, &heal_requests, &|message| {
                    let _ = sender.send(message);
                });
            });
            let first = messages.recv().unwrap();
            let is_installed = matches!(
                &first,
                AgentMessage::Outcome {
                    outcome: InjectionOutcome::Installed(_),
                    ..
                }
            );
            assert!(is_installed, "{first:?}");
            (heal, thread)
        };
        let first = begin("first");
        node.await_stopped();
        let second = begin("second");
        first.0.send(HealTrigger::Asked).unwrap();
        first.1.join().unwrap();
        assert!(node.is_stopped(), "the second pause is still active");
        second.0.send(HealTrigger::Asked).unwrap();
        second.1.join().unwrap();
        assert!(!node.is_stopped());
    });
}

#[test]
fn a_heal_request_cancels_the_remaining_steps() {
    let dir = tempfile::tempdir().unwrap();
    let node = DummyNode::new(dir.path());
    let (journal, context) = environment(dir.path());
    let ((heal, heal_requests), (sender, messages)) = (channel(), channel());
    let mut injection = pause(60_000);
    injection.deeds.push(FaultStep::Kill { node: 1 });
    heal.send(HealTrigger::Agent).unwrap();
    run_fault(&injection, &context, &journal, &heal_requests, &|message| {
        let _ = sender.send(message);
    });
    let last = messages.try_iter().last();
    assert!(
        matches!(&last, Some(AgentMessage::Healed(report)) if report.by == HealTrigger::Agent),
        "{last:?}"
    );
    assert!(ProcessHandle::from_pid(node.0.id()).unwrap().is_alive());
}

/// A node that was paused externally is not resumed.
#[test]
fn external_pause_is_not_resumed() {
    let dir = tempfile::tempdir().unwrap();
    let node = DummyNode::new(dir.path());
    let (journal, context) = environment(dir.path());
    ProcessHandle::from_pid(node.0.id())
        .unwrap()
        .signal(nix::sys::signal::Signal::SIGSTOP)
        .unwrap();
    node.await_stopped();
    let (sender, messages) = channel();
    run_fault(&pause(100), &context, &journal, &channel().1, &|message| {
        sender.send(message).unwrap()
    });
    let received = messages.recv().unwrap();
    assert!(
        matches!(&received, AgentMessage::Outcome { outcome: InjectionOutcome::Skipped(reason), .. } if reason.contains("another process")),
        "{received:?}"
    );
    assert!(node.is_stopped());
}

/// If the agent dies during a fault, exactly one of the competing processes finishes its journal.
#[test]
fn journal_is_finished_exactly_once() {
    let dir = tempfile::tempdir().unwrap();
    let node = DummyNode::new(dir.path());
    let (journal, context) = environment(dir.path());
    let process = ProcessHandle::from_pid(node.0.id()).unwrap();
    let cleanup = CleanupAction::Continue {
        pid: process.pid,
        started: process.started_ticks(),
        node: 1,
    };
    let mut journal = journal.into_inner().unwrap();
    let planned = OpenFault {
        cleanup: vec![cleanup],
        ..Default::default()
    };
    journal.record_planned("pause", planned).unwrap();
    process.signal(nix::sys::signal::Signal::SIGSTOP).unwrap();
    node.await_stopped();
    let path = journal.path().to_owned();
    drop((journal, context));
    let (first, second) = std::thread::scope(|scope| {
        let one = scope.spawn(|| finish(&path, true).unwrap());
        let other = scope.spawn(|| finish(&path, true).unwrap());
        (one.join().unwrap(), other.join().unwrap())
    });
    assert_eq!(first.len() + second.len(), 1, "{first:?} {second:?}");
    assert!(!node.is_stopped() && !path.exists());
}
