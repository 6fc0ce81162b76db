//! Despite any failure in transit, every command runs once and is answered in order.
#![allow(clippy::unwrap_used)]

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use actors::device::{Command, CommandResponse, Fence, Refusal};
use actors::id::ShardId;
use actors::ports::{CallError, CallReply, CallResult};
use node_auth::identity::dialect::ResponseTarget;
use proptest::prelude::*;

use super::*;

const PAUSE: RetryDelayRange = RetryDelayRange {
    min: Duration::from_millis(20),
    max: Duration::from_millis(200),
};

fn done() -> CallResult {
    Ok(CallReply {
        answer: CommandResponse::Done,
        receipt: None,
    })
}

/// The response to a read that observed this many writes.
fn read_result(writes: u64) -> CallResult {
    Ok(CallReply {
        answer: CommandResponse::Telemetry {
            seq: writes,
            repeated: false,
        },
        receipt: None,
    })
}

fn not_leader() -> CallResult {
    Err(CallError::no_leader(ShardId(1)))
}

fn write(inflight: &mut InFlightQueue, now: Instant) {
    inflight.push(CompletionAction::Nothing, 0, 0, now, |fence| Command::Unsubscribe {
        fence,
        filters: Vec::new(),
    });
}

fn ordinal(command: &Command) -> u64 {
    match command {
        Command::Unsubscribe {
            fence: Fence { ordinal, .. },
            ..
        } => *ordinal,
        _ => 0,
    }
}

/// Carries the number of writes that the read must observe.
fn read_after(writes: u64) -> CompletionAction {
    let to = ResponseTo::Dialect {
        to: ResponseTarget::Topic(writes.to_string()),
        correlation: None,
    };
    CompletionAction::TwinRead {
        to,
        reserved: 0,
        packet_id: None,
    }
}

/// A device actor that enforces ordinals, behind an unreliable network.
#[derive(Default)]
struct OrdinalNetworkModel {
    last: u64,
    stored: Vec<u64>,
    /// Commands in transit.
    out: VecDeque<DueCommand>,
    /// Responses in transit.
    back: Vec<(u64, u32, CallResult)>,
}

impl OrdinalNetworkModel {
    fn arrive(&mut self, due: &DueCommand) -> CallResult {
        let given = ordinal(&due.command);
        if given == 0 {
            return read_result(self.last);
        }
        if given > self.last + 1 {
            let expected = self.last + 1;
            return Err(CallError::Refused(Refusal::OrdinalGap { given, expected }));
        }
        if given == self.last + 1 {
            self.last = given;
            self.stored.push(given);
        }
        done()
    }

    fn step(&mut self, choice: u8) {
        let Some(due) = self.out.pop_front() else {
            return;
        };
        let result = match choice % 8 {
            0 => not_leader(),
            1 => Err(CallError::Unknown),
            2 => Err(CallError::Overloaded { what: "test".into() }),
            3 => {
                let _ = self.arrive(&due);
                Err(CallError::Unknown)
            }
            _ => self.arrive(&due),
        };
        self.back.push((due.number, due.attempt, result));
    }
}

proptest! {
    #[test]
    fn commands_run_once_and_finish_in_order(
        choices in prop::collection::vec((any::<u8>(), any::<u8>(), any::<u8>()), 1..400),
        commands in 1..40u64,
        reads in any::<u64>(),
    ) {
        let mut now = Instant::now();
        let mut inflight = InFlightQueue::new(1, PAUSE);
        let mut model = OrdinalNetworkModel::default();
        let (mut pushed, mut writes) = (0, 0);
        let mut answered = Vec::new();
        let reliable = std::iter::repeat((7u8, 7u8, 0u8));
        for (network, answer, push) in choices.into_iter().chain(reliable).take(5_000) {
            if pushed < commands && push % 2 == 0 {
                pushed += 1;
                if reads >> (pushed % 64) & 1 == 1 {
                    inflight.push_read(read_after(writes), Command::ReadTwin, now);
                } else {
                    writes += 1;
                    write(&mut inflight, now);
                }
            }
            now += Duration::from_millis(10);
            while let Some(due) = inflight.due(now) {
                model.out.push_back(due);
            }
            model.step(network);
            // Delivered in bursts, so that responses are reordered.
            let burst = if answer % 4 == 3 { model.back.len() } else { 0 };
            for _ in 0..burst {
                let at = usize::from(answer) % model.back.len();
                let (number, attempt, result) = model.back.swap_remove(at);
                inflight.on_response(number, attempt, result, now).unwrap();
            }
            if answer % 16 == 5 {
                inflight.leader_changed(now);
            }
            while let Some(finished) = inflight.pop_finished() {
                let InFlightOutcome::Device(Ok(reply)) = finished.outcome else {
                    return Err(TestCaseError::fail("a retryable failure was returned"));
                };
                if let (CompletionAction::TwinRead { to, .. }, CommandResponse::Telemetry { seq, .. }) = (&finished.after, &reply.answer) {
                    let ResponseTo::Dialect { to: ResponseTarget::Topic(topic), .. } = to else {
                        unreachable!("created by read_after")
                    };
                    prop_assert!(*seq >= topic.parse::<u64>().unwrap(), "a read did not see the writes before it");
                }
                answered.push(finished.after);
            }
        }
        prop_assert!(inflight.is_empty(), "{} of {commands} left", inflight.len());
        prop_assert_eq!(answered.len() as u64, commands);
        let writes: Vec<u64> = (1..=model.last).collect();
        prop_assert_eq!(&model.stored, &writes);
        let reads = answered.iter().filter(|after| matches!(after, CompletionAction::TwinRead { .. })).count();
        prop_assert_eq!(model.stored.len() + reads, answered.len());
    }
}

/// The leader's queue rejects the excess at once, before the commands that it has accepted are answered.
#[test]
fn a_burst_that_overflows_a_queue_is_not_resent_for_each_command() {
    const BURST: usize = 256;
    for capacity in [8, 64, 200] {
        let mut now = Instant::now();
        let (mut inflight, mut model) = (InFlightQueue::new(1, PAUSE), OrdinalNetworkModel::default());
        (0..BURST).for_each(|_| write(&mut inflight, now));
        let mut overflows = 0;
        for _ in 0..2 * BURST {
            now += PAUSE.max;
            let sent: Vec<_> = std::iter::from_fn(|| inflight.due(now)).collect();
            let (accepted, excess) = sent.split_at(capacity.min(sent.len()));
            overflows += usize::from(!excess.is_empty());
            for due in excess {
                let full = Err(CallError::Overloaded { what: "test".into() });
                inflight.on_response(due.number, due.attempt, full, now).unwrap();
            }
            for due in accepted {
                let result = model.arrive(due);
                inflight.on_response(due.number, due.attempt, result, now).unwrap();
            }
            while inflight.pop_finished().is_some() {}
        }
        assert!(inflight.is_empty() && model.stored.len() == BURST, "{capacity}");
        assert!(overflows <= 2 * BURST / capacity, "{capacity}: {overflows}");
    }
}

/// A stale session closes the connection, regardless of the command that detects it.
#[test]
fn stale_session_ends() {
    let now = Instant::now();
    let mut inflight = InFlightQueue::new(1, PAUSE);
    write(&mut inflight, now);
    let due = inflight.due(now).unwrap();
    let stale = Refusal::StaleSession {
        given: 1,
        live: Some(2),
    };
    let end = inflight.on_response(due.number, due.attempt, Err(CallError::Refused(stale)), now);
    assert_eq!(end, Err(DisconnectCause::TakenOver));
}

/// The device actor lost an acknowledged command. This is unrecoverable and must not be hidden.
#[test]
fn gap_before_the_window_ends() {
    let now = Instant::now();
    let mut inflight = InFlightQueue::new(1, PAUSE);
    write(&mut inflight, now);
    let due = inflight.due(now).unwrap();
    inflight.on_response(due.number, due.attempt, done(), now).unwrap();
    assert!(inflight.pop_finished().is_some());
    write(&mut inflight, now);
    let due = inflight.due(now).unwrap();
    let gap = Refusal::OrdinalGap { given: 2, expected: 1 };
    let end = inflight.on_response(due.number, due.attempt, Err(CallError::Refused(gap)), now);
    assert_eq!(end, Err(DisconnectCause::Broken("ordinal_lost")));
}

/// Responses to an abandoned attempt have no effect.
#[test]
fn late_responses_are_ignored() {
    let now = Instant::now();
    let mut inflight = InFlightQueue::new(1, PAUSE);
    write(&mut inflight, now);
    write(&mut inflight, now);
    let (first, second) = (inflight.due(now).unwrap(), inflight.due(now).unwrap());
    inflight
        .on_response(first.number, first.attempt, not_leader(), now)
        .unwrap();
    inflight
        .on_response(second.number, second.attempt, done(), now)
        .unwrap();
    assert!(!inflight.has_finished());
    assert!(inflight.due(now).is_none(), "no resend before the retry delay");
    let later = now + PAUSE.min;
    let again = inflight.due(later).unwrap();
    assert_eq!(again.number, first.number);
    assert!(inflight.due(later).is_none(), "only one command is resent at first");
    inflight
        .on_response(again.number, again.attempt, done(), later)
        .unwrap();
    assert_eq!(inflight.due(later).unwrap().number, second.number);
}

/// A paused leader never responds, so its successor gets the command.
#[test]
fn unanswered_command_is_resent_to_new_leader() {
    let now = Instant::now();
    let mut inflight = InFlightQueue::new(1, PAUSE);
    write(&mut inflight, now);
    let first = inflight.due(now).unwrap();
    inflight.leader_changed(now);
    assert!(inflight.due(now).is_none());
    let later = inflight.resend_at().unwrap();
    let again = inflight.due(later).unwrap();
    assert_eq!(again.number, first.number);
    assert_ne!(again.attempt, first.attempt);
    // Commands sent after the change are not resent.
    assert!(inflight.due(later + FORMER_LEADER_GRACE).is_none());
}

/// Generation, ordinal and DUP of a publish.
fn fence_and_dup(due: &DueCommand) -> (u64, u64, bool) {
    match &due.command {
        Command::RecordTelemetry {
            origin: actors::device::WriteOrigin::Session { fence, delivery },
            ..
        } => (fence.generation, fence.ordinal, delivery.is_some_and(|d| d.dup)),
        other => panic!("not a publish: {other:?}"),
    }
}

/// Unfinished commands are sent in the new session. Only those sent before are marked as duplicates.
#[test]
fn new_session_resends_pending_commands() {
    let now = Instant::now();
    let mut inflight = InFlightQueue::new(1, PAUSE);
    for packet_id in 1..=4 {
        let delivery = Some(actors::device::PublishDelivery {
            packet_id,
            dup: false,
            digest: 0,
        });
        inflight.push(CompletionAction::Nothing, 0, 0, now, |fence| Command::RecordTelemetry {
            origin: actors::device::WriteOrigin::Session { fence, delivery },
            telemetry: actors::device::TelemetryMessage::default(),
        });
    }
    let first = inflight.due(now).unwrap();
    let second = inflight.due(now).unwrap();
    let third = inflight.due(now).unwrap();
    assert_eq!(
        (fence_and_dup(&first), fence_and_dup(&third)),
        ((1, 1, false), (1, 3, false))
    );
    // Answered out of order: finished, but not at the front yet.
    inflight
        .on_response(second.number, second.attempt, done(), now)
        .unwrap();
    inflight.renew(7);
    inflight.on_response(third.number, third.attempt, done(), now).unwrap();
    let again: Vec<_> = std::iter::from_fn(|| inflight.due(now)).collect();
    let expected = [(7, 1, true), (7, 2, true), (7, 3, false)];
    assert_eq!(again.iter().map(fence_and_dup).collect::<Vec<_>>(), expected);
    for due in &again {
        inflight.on_response(due.number, due.attempt, done(), now).unwrap();
    }
    let finished = std::iter::from_fn(|| inflight.pop_finished()).count();
    assert_eq!((finished, inflight.len()), (4, 0));
}

/// Entries that run in a child's channel finish in the connection's order.
#[test]
fn delegated_entries_finish_in_order() {
    let now = Instant::now();
    let mut inflight = InFlightQueue::new(1, PAUSE);
    let first = inflight.push_delegated(CompletionAction::Nothing, 0, 0, now);
    write(&mut inflight, now);
    let third = inflight.push_delegated(CompletionAction::Nothing, 0, 0, now);
    let due = inflight.due(now).unwrap();
    assert!(inflight.due(now).is_none());
    inflight
        .on_response(due.number, due.attempt, not_leader(), now)
        .unwrap();
    let later = now + PAUSE.max;
    let due = inflight
        .due(later)
        .expect("go-back affects only commands submitted from this queue");
    inflight.on_response(due.number, due.attempt, done(), later).unwrap();
    inflight.settle(third, InFlightOutcome::Device(done()));
    assert!(!inflight.has_finished());
    inflight.settle(first, InFlightOutcome::Device(done()));
    assert_eq!(std::iter::from_fn(|| inflight.pop_finished()).count(), 3);
}
