//! Property tests of the device state machine over random sequences of commands, commits and failures.

#![allow(clippy::unwrap_used)]

mod common;

use std::collections::{BTreeMap, VecDeque};

use actors::device::*;
use actors::id::GatewayId;
use actors::rules::{evaluate_rules, RuleEvalCache, RuleRequest};
use actors::time::Timestamp;
use actors::wire::codec;
use common::*;
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;

/// One step of a random sequence at the shard leader.
#[derive(Clone, Debug)]
enum SequenceStep {
    Execute(Command),
    Wait(u64),
    /// Commits this many pending batches.
    Commit(usize),
    /// Commits this many pending batches, drops the rest, and reloads the state.
    Fail(usize),
}

fn step() -> impl Strategy<Value = SequenceStep> {
    prop_oneof![
        16 => command().prop_map(SequenceStep::Execute),
        3 => (0..6_000u64).prop_map(SequenceStep::Wait),
        3 => (0..4usize).prop_map(SequenceStep::Commit),
        1 => (0..3usize).prop_map(SequenceStep::Fail),
    ]
}

/// A step that mostly concerns cloud-to-device messages, with waits long enough to trigger reminders.
fn message_step() -> impl Strategy<Value = SequenceStep> {
    prop_oneof![
        12 => messages().prop_map(SequenceStep::Execute),
        2 => command().prop_map(SequenceStep::Execute),
        2 => (0..14_000u64).prop_map(SequenceStep::Wait),
        3 => (0..4usize).prop_map(SequenceStep::Commit),
        1 => (0..3usize).prop_map(SequenceStep::Fail),
    ]
}

fn steps() -> impl Strategy<Value = Vec<SequenceStep>> {
    let sequence = prop_oneof![
        3 => prop::collection::vec(step(), 1..80),
        1 => prop::collection::vec(message_step(), 1..80),
    ];
    (0..4u32, sequence).prop_map(|(delay_secs, mut steps)| {
        // Random commands rarely resend a publish exactly.
        if delay_secs == 3 {
            steps.splice(0..0, [qos1(1, false), qos1(2, true)].map(SequenceStep::Execute));
        }
        // Most sequences start with a registered, connected device.
        if delay_secs > 0 {
            steps.insert(0, SequenceStep::Execute(connect(delay_secs)));
        }
        steps
    })
}

fn qos1(ordinal: u64, dup: bool) -> Command {
    let delivery = Some(PublishDelivery {
        packet_id: 1,
        dup,
        digest: 1,
    });
    let fence = Fence { generation: 1, ordinal };
    Command::RecordTelemetry {
        origin: WriteOrigin::Session { fence, delivery },
        telemetry: TelemetryMessage::default(),
    }
}

fn connect(will_delay_secs: u32) -> Command {
    let telemetry = TelemetryMessage {
        message_id: Some("a".to_owned()),
        ..TelemetryMessage::default()
    };
    Command::OpenSession(Box::new(OpenSession {
        gateway: GatewayId { node: 1, boot: 1 },
        clean_start: true,
        expiry_secs: 10,
        keep_alive_secs: 0,
        protocol: 5,
        will: Some(Will {
            delay_secs: will_delay_secs,
            telemetry,
        }),
        via: None,
        proof: actors::device::AuthProof::Nothing,
        connect_id: 0,
        model: None,
    }))
}

struct PendingBatch {
    prev_version: u64,
    at: Timestamp,
    events: Vec<Event>,
}

/// A leader with its speculative state, and a replica that applies what commits.
#[derive(Default)]
struct ReplicatedDevice {
    head: DeviceState,
    pending: VecDeque<PendingBatch>,
    committed: DeviceState,
    log: Vec<(Event, Timestamp)>,
    /// Seqs of the telemetry rows since the device was registered.
    rows: Vec<u64>,
    now: Timestamp,
}

impl ReplicatedDevice {
    fn run_step(&mut self, step: SequenceStep, policy: &Policy) {
        match step {
            SequenceStep::Wait(millis) => self.now = self.now.plus_millis(millis),
            SequenceStep::Commit(count) => self.commit(count),
            SequenceStep::Fail(count) => {
                self.commit(count);
                self.pending.clear();
                self.head = codec::open(&codec::seal(&self.committed)).expect("the state round-trips");
                // These are stored in separate rows.
                self.head.jobs.clone_from(&self.committed.jobs);
                self.head.rules.clone_from(&self.committed.rules);
                self.head.rejections.clone_from(&self.committed.rejections);
            }
            SequenceStep::Execute(mut command) => {
                target_live_session(&mut command, &self.head);
                self.execute(&command, policy);
            }
        }
    }

    fn execute(&mut self, command: &Command, policy: &Policy) {
        let before = self.head.clone();
        let Ok(mut events) = decide(&lamp(), &before, command, policy, self.now) else {
            return;
        };
        for event in &events {
            apply(&mut self.head, event, self.now).expect("a decided event applies");
        }
        let _ = answer(&lamp().device, &before, &self.head, command, &events);
        let is_forced = matches!(command.without_audit(), Command::Rules(RuleRequest::Reevaluate));
        let none = Default::default();
        let rules = policy.rules.for_tenant(lamp().tenant).unwrap_or(&none);
        let rule_events = evaluate_rules(
            &mut RuleEvalCache::default(),
            (&lamp(), &mut self.head),
            (&events, is_forced),
            (rules, &policy.clock_steps),
            self.now,
        );
        let last = events.len() - usize::from(matches!(events.last(), Some(Event::Audited(_))));
        events.splice(last..last, rule_events);
        check_step(&before, &self.head, &events, policy);
        check_due_is_settled(command, &self.head, policy, self.now);
        self.pending.push_back(PendingBatch {
            prev_version: before.version,
            at: self.now,
            events,
        });
    }

    fn commit(&mut self, count: usize) {
        for _ in 0..count {
            let Some(batch) = self.pending.pop_front() else {
                return;
            };
            assert_eq!(batch.prev_version, self.committed.version, "batches chain by version");
            for event in batch.events {
                apply(&mut self.committed, &event, batch.at)
                    .expect("an event that applied on the leader applies on the replica");
                match &event {
                    Event::DeviceRegistered { .. } | Event::DeviceDeleted => self.rows.clear(),
                    Event::TelemetryRecorded(recorded) => self.rows.push(recorded.seq),
                    _ => {}
                }
                self.log.push((event, batch.at));
            }
        }
    }
}

fn check_step(before: &DeviceState, after: &DeviceState, events: &[Event], policy: &Policy) {
    let changes = events.iter().filter(|event| !matches!(event, Event::Audited(_)));
    assert_eq!(
        after.version,
        before.version + changes.count() as u64,
        "each state-changing event increments the version by one"
    );
    assert!(after.last_generation >= before.last_generation);
    let head = &after.telemetry;
    assert!(head.first_seq >= 1 && head.first_seq <= head.last_seq + 1);
    assert_eq!(head.has_rows(), head.oldest_at.is_some());
    let max = policy.telemetry_count_max;
    assert!(head.last_seq + 1 - head.first_seq <= max + max / 16, "rows are bounded");
    assert!(after
        .registration
        .as_ref()
        .is_none_or(|registration| registration.etag <= after.version));
    assert!(after.registration.is_some() || (after.session.is_none() && *head == TelemetryHead::default()));
    let windows = policy.message_ids_max * 24 + policy.packet_ids_max * 16 + 64 * 24;
    assert!(after.windows.heap_bytes() <= 2 * windows);
    for section in TwinSection::ALL {
        let json = after.twin.section(section).json.as_deref().unwrap_or("{}");
        // The device's model id does not count against the section limit.
        assert!(split_model(json).0.len() <= policy.section_bytes_max);
        let value: serde_json::Value = serde_json::from_str(json).expect("a section is JSON");
        assert!(value.is_object());
        assert_eq!(value.to_string(), json, "a section is canonical");
    }
    check_messages(before, after, events, policy);
    if let Some(session) = after.session.as_deref() {
        assert_eq!(session.generation, after.last_generation);
        assert!(session.first_generation <= session.generation);
        assert!(session.subscriptions.len() <= policy.subscriptions_max);
        assert_eq!(session.connected, session.expires_at.is_none());
        assert!(!session.connected || (session.will_due.is_none() && !session.lost));
        assert!(session.will_due.is_none() || session.will.is_some());
    }
}

/// Checks that no message disappears without an event, and that the queue, dead letters and feedback stay within their
/// limits.
fn check_messages(before: &DeviceState, after: &DeviceState, events: &[Event], policy: &Policy) {
    let messages = after.messages();
    assert!(messages.queue.len() <= policy.message_queue_max);
    assert!(
        messages.queue.is_sorted_by_key(|queued| queued.number),
        "message numbers increase"
    );
    assert!(messages.dead.len() <= policy.dead_letters_max);
    assert!(messages.feedback_count() <= policy.feedback_max + policy.feedback_max / 8);
    assert!(messages.queue.is_empty() == messages.due().is_none());
    for (at, queued) in messages.queue.iter().enumerate() {
        assert!(queued.deliveries <= policy.message_deliveries_max);
        assert!(queued.generation <= after.last_generation);
        assert_eq!(queued.deliveries == 0, queued.generation == 0);
        let rest = &messages.queue[at + 1..];
        assert!(queued.packet_id == 0 || rest.iter().all(|other| other.packet_id != queued.packet_id));
        assert!(rest.iter().all(|other| other.id != queued.id));
    }
    if events.iter().any(|event| matches!(event, Event::DeviceDeleted)) {
        return;
    }
    let has_end_event = |number: u64| {
        events.iter().any(|event| match event {
            Event::MessageEnded { number: ended, .. } | Event::DeadLetterDropped { number: ended } => *ended == number,
            Event::DeadLetterReplayed { number: replayed, .. } => *replayed == number,
            _ => false,
        })
    };
    for queued in &before.messages().queue {
        assert!(
            messages.queued(queued.number).is_some() || has_end_event(queued.number),
            "{queued:?} vanished"
        );
    }
    for letter in &before.messages().dead {
        assert!(
            messages.dead_letter(letter.number).is_some() || has_end_event(letter.number),
            "{letter:?} vanished"
        );
    }
}

/// After a timer command nothing of its kind is still due, so the due index cannot loop on a device.
fn check_due_is_settled(command: &Command, after: &DeviceState, policy: &Policy, now: Timestamp) {
    if matches!(
        command,
        Command::ExpireSession
            | Command::PublishWill
            | Command::MaintainMessages
            | Command::Rules(RuleRequest::Reevaluate)
    ) {
        assert_eq!(decide(&lamp(), after, command, policy, now), Ok(Vec::new()));
        let due = after.due();
        match command {
            Command::Rules(_) => assert!(due.rules.is_none_or(|at| at > now)),
            Command::ExpireSession => assert!(due.session_expiry.is_none_or(|at| at > now)),
            Command::MaintainMessages => assert!(due.messages.is_none_or(|at| at > now)),
            _ => assert!(due.will.is_none_or(|at| at > now)),
        }
    }
}

/// A publish from a gateway that sends in order and resends after a failure.
fn publish(ordinal: u64, generation: u64) -> Command {
    let with_id = ordinal.is_multiple_of(2);
    Command::RecordTelemetry {
        origin: WriteOrigin::Session {
            fence: Fence { generation, ordinal },
            delivery: Some(PublishDelivery {
                packet_id: ordinal as u16,
                dup: false,
                digest: ordinal,
            }),
        },
        telemetry: TelemetryMessage {
            body: ordinal.to_be_bytes().to_vec(),
            message_id: with_id.then(|| ordinal.to_string()),
            ..TelemetryMessage::default()
        },
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1000, failure_persistence: None, ..ProptestConfig::default() })]

    /// Speculative and replayed state agree after any mix of commits and failures.
    #[test]
    fn replicas_agree_with_the_leader(steps in steps()) {
        let policy = tight_policy();
        let mut device = ReplicatedDevice::default();
        for step in steps {
            device.run_step(step, &policy);
        }
        device.commit(usize::MAX);
        prop_assert_eq!(&device.head, &device.committed);
        let expected: Vec<u64> = (1..=device.committed.telemetry.last_seq).collect();
        prop_assert_eq!(&device.rows, &expected, "seq is gap-free");
        let mut replayed = DeviceState::default();
        for (event, at) in &device.log {
            let event: Event = codec::decode(&codec::encode(event)).expect("the event round-trips");
            apply(&mut replayed, &event, *at).expect("the log replays from the start");
        }
        prop_assert_eq!(&replayed, &device.committed);
    }

    /// A command that is resent in its session is not executed again and gets the same answer.
    #[test]
    fn resent_commands_change_nothing(steps in steps()) {
        let policy = tight_policy();
        let mut state = DeviceState::default();
        let mut now = Timestamp(0);
        for step in steps {
            let SequenceStep::Execute(mut command) = step else {
                now = now.plus_millis(500);
                continue;
            };
            target_live_session(&mut command, &state);
            let before = state.clone();
            let Ok(events) = decide(&lamp(), &before, &command, &policy, now) else { continue };
            for event in &events {
                apply(&mut state, event, now).expect("a decided event applies");
            }
            let first = answer(&lamp().device, &before, &state, &command, &events);
            let fenced = match &command {
                Command::Subscribe { .. } | Command::Unsubscribe { .. } => true,
                Command::RecordTelemetry { origin, .. } | Command::UpdateTwin { origin, .. } => {
                    *origin != WriteOrigin::Operator
                }
                _ => false,
            };
            if !fenced {
                continue;
            }
            prop_assert_eq!(decide(&lamp(), &state, &command, &policy, now), Ok(Vec::new()));
            let repeated_answer = answer(&lamp().device, &state, &state, &command, &[]);
            match (&first, &repeated_answer) {
                (CommandResponse::Telemetry { seq, .. }, CommandResponse::Telemetry { seq: known, repeated }) => {
                    prop_assert!(*repeated && (*known == 0 || known == seq), "{:?} {:?}", first, repeated_answer);
                }
                _ => prop_assert_eq!(&first, &repeated_answer),
            }
        }
    }

    /// G2 and G3: after the loss of any part of the pipeline, each publish is stored once and in order if the gateway
    /// resends from the first unacknowledged ordinal.
    #[test]
    fn each_publish_is_stored_once_and_in_order(losses in prop::collection::vec((1..9usize, 0..9usize), 1..20)) {
        let policy = Policy { auto_register: true, open_devices: true, ..Policy::default() };
        let now = Timestamp(1);
        let open = connect(0);
        let mut device = ReplicatedDevice { now, ..ReplicatedDevice::default() };
        device.execute(&open, &policy);
        device.commit(1);
        let mut acknowledged = 0;
        for (sent, committed_count) in losses {
            for ordinal in acknowledged + 1..=acknowledged + sent as u64 {
                device.execute(&publish(ordinal, 1), &policy);
            }
            // The leader fails. Some publishes committed, and only some of those were acknowledged.
            device.run_step(SequenceStep::Fail(committed_count), &policy);
            acknowledged += (sent.min(committed_count) / 2) as u64;
        }
        let stored: Vec<u64> = device.log.iter().filter_map(|(event, _)| match event {
            Event::TelemetryRecorded(recorded) => {
                Some(u64::from_be_bytes(recorded.telemetry.body.as_slice().try_into().unwrap()))
            }
            _ => None,
        }).collect();
        let expected: Vec<u64> = (1..=stored.len() as u64).collect();
        prop_assert_eq!(stored, expected);
    }

    /// Each committed message ends at most once, and stays queued until then.
    #[test]
    fn each_message_ends_once(steps in steps()) {
        let policy = tight_policy();
        let mut device = ReplicatedDevice::default();
        for step in steps {
            device.run_step(step, &policy);
        }
        device.commit(usize::MAX);
        let mut open = std::collections::BTreeSet::new();
        for (event, _) in &device.log {
            match event {
                Event::DeviceDeleted => open.clear(),
                Event::MessageQueued(queued) => prop_assert!(open.insert(queued.number)),
                Event::DeadLetterReplayed { new_number, .. } => prop_assert!(open.insert(*new_number)),
                Event::MessageEnded { number, .. } => prop_assert!(open.remove(number), "{} ended twice", number),
                _ => {}
            }
        }
        let queue = &device.committed.messages().queue;
        let left: Vec<u64> = queue.iter().map(|queued| queued.number).collect();
        prop_assert_eq!(open.into_iter().collect::<Vec<_>>(), left);
    }

    /// No input causes a panic, and an event that fails to apply changes nothing.
    #[test]
    fn nothing_panics_on_any_state(
        state in arbitrary_state(),
        inputs in prop::collection::vec((command(), event(), timestamp()), 1..20),
    ) {
        let policy = tight_policy();
        let mut state = state;
        for (mut command, event, now) in inputs {
            if now.0.is_multiple_of(2) {
                target_live_session(&mut command, &state);
            }
            let before = state.clone();
            if let Ok(events) = decide(&lamp(), &state, &command, &policy, now) {
                let mut after = state.clone();
                for event in &events {
                    let _ = apply(&mut after, event, now);
                }
                let _ = answer(&lamp().device, &state, &after, &command, &events);
            }
            let _ = answer(&lamp().device, &state, &before, &command, std::slice::from_ref(&event));
            let _ = (state.due(), state.connected_via());
            match apply(&mut state, &event, now) {
                Ok(()) => {
                    let is_audit_only = matches!(event, Event::Audited(_));
                    prop_assert_eq!(state.version, before.version + u64::from(!is_audit_only));
                }
                Err(_) => prop_assert_eq!(&state, &before),
            }
        }
    }

    /// The gateway's validation agrees with the device actor's, and neither panics on malformed input.
    #[test]
    fn section_writes_are_checked_alike(json in json(), merge in any::<bool>()) {
        let policy = tight_policy();
        let mode = if merge { WriteMode::Merge } else { WriteMode::Replace };
        let write = SectionWrite { section: TwinSection::Desired, mode, json };
        let checked = check_section_write(&write, &policy);
        let patch = desired_patch_json(&write, 7);
        prop_assert!(patch.contains("\"$version\":7"), "{}", patch);
        let mut state = DeviceState::default();
        apply(&mut state, &Event::DeviceRegistered { status: RegistrationStatus::Enabled, automatic: false }, Timestamp(0)).unwrap();
        let command = Command::UpdateTwin { origin: WriteOrigin::Operator, writes: vec![write], condition: None };
        let decided = decide(&lamp(), &state, &command, &policy, Timestamp(0));
        prop_assert_eq!(checked.err(), decided.err());
    }
}

/// Lists all event kinds and maps an event to its kind. Fails to compile if a kind is missing.
macro_rules! kinds {
    ($($kind:ident),* $(,)?) => {
        const KINDS: &[&str] = &[$(stringify!($kind)),*];

        fn kind(event: &Event) -> &'static str {
            match event {
                $(Event::$kind { .. } => stringify!($kind),)*
                // These need the actor, and are tested in `shell/tests/tombstones.rs`.
                Event::TombstonePurged | Event::VersionsInherited(_) => unreachable!("no sequence purges a tombstone"),
                // Only a failover between stamps produces it.
                Event::Edge(_) | Event::FailedOver(_) | Event::TwinForked(_) => unreachable!("no sequence has a failover"),
                // Tested in `executions/control.rs`.
                Event::RolloutsStopped(_) => unreachable!("no sequence rolls out a configuration"),
                // Tested in `device/exactly_once/tests.rs`.
                Event::PacketIdChanged(_) => unreachable!("no sequence has QoS 2"),
                Event::AssignmentChanged(_) | Event::Profile(_) => unreachable!("no sequence has a profile"),
                Event::DetectorsUpdated(_) => unreachable!("no sequence has an anomaly rule"),
            }
        }
    };
}

kinds! {
    DeviceRegistered, StatusChanged, DeviceDeleted, GatewayAssigned,
    SessionOpened, SessionClosed, SessionResumed, SessionExpired, Subscribed, Unsubscribed,
    TelemetryRecorded, TelemetryTrimmed, TwinSectionChanged,
    OrdinalAdvanced, SessionCommandRefused, WillDropped,
    MessageQueued, MessageSent, MessageEnded, DeadLetterDropped, DeadLetterReplayed,
    FeedbackTrimmed, DeliveryReminded, CredentialsChanged, Audited, Enrolled,
    BatchRecorded, PacketRepeated, JobExecutionChanged, ManagedSettingsChanged, JobUndoChanged,
    RuleStateChanged, AlarmChanged, NotificationsSettled, Rejections,
}

/// The properties above are only meaningful if the random sequences produce every kind of event.
#[test]
fn random_sequences_cover_every_event() {
    let mut runner = TestRunner::deterministic();
    let policy = tight_policy();
    let mut seen: BTreeMap<&str, usize> = KINDS.iter().map(|kind| (*kind, 0)).collect();
    for _ in 0..4000 {
        let mut device = ReplicatedDevice::default();
        for step in steps()
            .new_tree(&mut runner)
            .expect("generated sequences are never rejected")
            .current()
        {
            device.run_step(step, &policy);
        }
        device.commit(usize::MAX);
        for (event, _) in device.log {
            *seen.entry(kind(&event)).or_default() += 1;
        }
    }
    println!("{seen:?}");
    assert!(seen.values().all(|count| *count >= 3), "{seen:?}");
}
