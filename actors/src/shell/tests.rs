//! Tests of the actor runtime, using an in-memory journal and store.

#![allow(clippy::unwrap_used)] // allowed in tests

mod downlinks;
mod memory;
mod mix;
mod order;
mod panics;
mod supervisor;
mod tombstones;

use std::rc::Rc;
use std::sync::{Arc, Mutex};

use super::testing::{JournalCommitMode, ManualClock, MemoryJournal};
use super::{local_set_spawner, Decide, DeviceActorEnv, HostLimits, HostParts, LivePolicy, ShardHost};
use crate::device::{
    self, Command, CommandResponse, DeviceState, Event, Policy, Precondition, Refusal, RegistrationStatus,
    TelemetryMessage, WriteOrigin,
};
use crate::id::{DeviceId, DeviceKey, TenantId};
use crate::ports::{CallError, CallResult, ReplyTo, Ticket};
use crate::time::{Clock, Timestamp};

/// A host on an in-memory journal, and the replies received so far.
struct Fixture {
    host: ShardHost,
    journal: Rc<MemoryJournal>,
    clock: Arc<ManualClock>,
    policy: LivePolicy,
    replies: Arc<Mutex<Vec<(&'static str, CallResult)>>>,
}

impl Fixture {
    fn new(limits: HostLimits) -> Self {
        Self::with(limits, decide_or_panic)
    }

    fn with(limits: HostLimits, decide: Decide) -> Self {
        let journal = Rc::new(MemoryJournal::default());
        let clock = Arc::new(ManualClock::default());
        let rules = DeviceActorEnv {
            policy: LivePolicy::new(Policy {
                open_devices: true,
                ..Policy::default()
            }),
            clock: Arc::clone(&clock) as Arc<dyn Clock>,
            decide,
            outages: crate::rules::RecentOutages::NONE,
            failovers: Default::default(),
            forked_at: Arc::new(|_| None),
        };
        let policy = rules.policy.clone();
        let host = ShardHost::new(HostParts {
            rules: Rc::new(rules),
            journal: Rc::clone(&journal) as _,
            store: Rc::clone(&journal) as _,
            spawn: local_set_spawner(),
            limits,
        });
        Self {
            host,
            journal,
            clock,
            policy,
            replies: Arc::default(),
        }
    }

    /// Delivers a command and records its outcome under `label`.
    fn send(&mut self, label: &'static str, device: &str, command: Command) {
        self.send_to(label, key(device), command);
    }

    fn send_to(&mut self, label: &'static str, key: DeviceKey, command: Command) {
        let replies = Arc::clone(&self.replies);
        let reply = ReplyTo::new(move |result| replies.lock().unwrap().push((label, result)));
        self.host.deliver(key, command, reply).unwrap();
    }

    fn labels(&self) -> Vec<&'static str> {
        self.replies.lock().unwrap().iter().map(|(label, _)| *label).collect()
    }

    fn outcome(&self, label: &str) -> Option<CallResult> {
        let replies = self.replies.lock().unwrap();
        replies
            .iter()
            .find(|(l, _)| *l == label)
            .map(|(_, result)| result.clone())
    }

    fn answer(&self, label: &str) -> CommandResponse {
        self.outcome(label)
            .expect("the call was answered")
            .expect("the call succeeded")
            .answer
    }

    async fn replies(&self, count: usize) {
        until(|| self.replies.lock().unwrap().len() >= count).await;
    }

    /// Sends and waits for the answer.
    async fn call(&mut self, label: &'static str, device: &str, command: Command) -> CallResult {
        self.send(label, device, command);
        until(|| self.outcome(label).is_some()).await;
        self.outcome(label).unwrap()
    }

    async fn wait_for_pending(&self, count: usize) {
        until(|| self.journal.pending() >= count).await;
    }

    fn tick_after(&mut self, millis: u64) {
        self.clock.advance(millis);
        self.host.tick(self.clock.monotonic_ms()).unwrap();
    }
}

/// Yields to the actors until `done` returns true. No test here depends on real time.
async fn until(mut done: impl FnMut() -> bool) {
    for _ in 0..10_000 {
        if done() {
            return;
        }
        tokio::task::yield_now().await;
    }
    panic!("the condition never became true");
}

/// Yields until the actors have no more work.
async fn run_until_idle() {
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
}

async fn on_one_thread<F: std::future::Future>(test: F) -> F::Output {
    tokio::task::LocalSet::new().run_until(test).await
}

fn key(device: &str) -> DeviceKey {
    DeviceKey::new(TenantId::DEFAULT, DeviceId::parse(device).unwrap())
}

/// `device::decide`, but telemetry of the stream `boom` panics.
fn decide_or_panic(
    key: &DeviceKey,
    state: &DeviceState,
    command: &Command,
    policy: &Policy,
    now: Timestamp,
) -> Result<Vec<Event>, Refusal> {
    if matches!(command, Command::RecordTelemetry { telemetry, .. } if telemetry.stream == "boom") {
        panic!("on purpose");
    }
    device::decide(key, state, command, policy, now)
}

fn register_new() -> Command {
    Command::PutDevice {
        status: RegistrationStatus::Enabled,
        condition: Precondition::Absent,
        gateway: None,
        credentials: None,
    }
}

fn telemetry_of(stream: &str) -> Command {
    Command::RecordTelemetry {
        origin: WriteOrigin::Operator,
        telemetry: TelemetryMessage {
            stream: stream.to_owned(),
            body: b"21.5".to_vec(),
            ..TelemetryMessage::default()
        },
    }
}

fn telemetry() -> Command {
    telemetry_of("")
}

fn seq(answer: CommandResponse) -> u64 {
    match answer {
        CommandResponse::Telemetry { seq, .. } => seq,
        other => panic!("{other:?}"),
    }
}
