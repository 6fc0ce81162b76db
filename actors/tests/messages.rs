//! Tests of cloud-to-device messages: queueing, delivery, settlement, expiry and dead letters.

#![allow(clippy::unwrap_used)]

mod common;

use actors::device::*;
use actors::id::GatewayId;
use actors::time::{ClockStep, Timestamp};
use common::lamp;

const FILTER: &str = "devices/lamp/messages/+";

struct MessageFixture {
    state: DeviceState,
    policy: Policy,
    now: Timestamp,
    ordinal: u64,
}

impl MessageFixture {
    /// A registered device.
    fn new() -> Self {
        let mut fixture = Self {
            state: DeviceState::default(),
            policy: Policy {
                open_devices: true,
                ..Policy::default()
            },
            now: Timestamp(1_000),
            ordinal: 0,
        };
        fixture.apply_command(Command::register()).unwrap();
        fixture
    }

    fn apply_command(&mut self, command: Command) -> Result<CommandResponse, Refusal> {
        let before = self.state.clone();
        let events = decide(&lamp(), &before, &command, &self.policy, self.now)?;
        for event in &events {
            apply(&mut self.state, event, self.now).unwrap();
        }
        Ok(answer(&lamp().device, &before, &self.state, &command, &events))
    }

    /// Opens a session and returns its generation.
    fn connect(&mut self, clean_start: bool) -> u64 {
        let open = OpenSession {
            gateway: GatewayId { node: 1, boot: 1 },
            clean_start,
            expiry_secs: 60,
            keep_alive_secs: 0,
            protocol: 5,
            will: None,
            via: None,
            proof: actors::device::AuthProof::Nothing,
            connect_id: 0,
            model: None,
        };
        self.apply_command(Command::OpenSession(Box::new(open))).unwrap();
        self.ordinal = 0;
        self.state.last_generation
    }

    fn subscribe(&mut self, filter: &str) {
        self.ordinal += 1;
        let fence = Fence {
            generation: self.state.last_generation,
            ordinal: self.ordinal,
        };
        let subscriptions = vec![SessionSubscription {
            filter: filter.to_owned(),
            qos: Qos::AtLeastOnce,
            identifier: 0,
        }];
        self.apply_command(Command::Subscribe { fence, subscriptions }).unwrap();
    }

    fn queue(&mut self, id: &str) -> Result<CommandResponse, Refusal> {
        self.queue_for(id, None)
    }

    fn queue_for(&mut self, id: &str, ttl_secs: Option<u32>) -> Result<CommandResponse, Refusal> {
        let message = Box::new(CloudToDeviceMessage {
            id: id.to_owned(),
            body: id.as_bytes().to_vec(),
            ..CloudToDeviceMessage::default()
        });
        self.apply_command(Command::EnqueueMessage { message, ttl_secs })
    }

    fn take(&mut self, held: &[u64], count_max: u16) -> Vec<TakenMessage> {
        let command = Command::TakeMessages {
            generation: self.state.last_generation,
            held: held.to_vec(),
            count_max,
        };
        match self.apply_command(command) {
            Ok(CommandResponse::MessagesTaken { taken, .. }) => taken,
            other => panic!("{other:?}"),
        }
    }

    fn settle(&mut self, generation: u64, number: u64, accepted: bool) {
        let settled = vec![Settlement { number, accepted }];
        self.apply_command(Command::SettleMessages { generation, settled })
            .unwrap();
    }

    /// `id deliveries` for each queued message.
    fn queued(&self) -> Vec<String> {
        let describe = |queued: &QueuedMessage| format!("{} {}", queued.id, queued.deliveries);
        self.state.messages().queue.iter().map(describe).collect()
    }

    /// `id reason` for each dead letter.
    fn dead(&self) -> Vec<String> {
        let describe = |letter: &DeadLetterEntry| format!("{} {}", letter.id, letter.reason.name());
        self.state.messages().dead.iter().map(describe).collect()
    }
}

#[test]
fn message_waits_for_a_matching_subscription() {
    let mut fixture = MessageFixture::new();
    fixture.queue("a").unwrap();
    fixture.connect(true);
    assert!(fixture.take(&[], 9).is_empty(), "the device has not subscribed");
    fixture.subscribe("devices/lamp/messages/b");
    assert!(
        fixture.take(&[], 9).is_empty(),
        "the subscription is for another message"
    );
    fixture.queue("b").unwrap();
    assert_eq!(fixture.queued(), ["a 0", "b 0"], "b is not pushed before a");
    assert_eq!(fixture.take(&[], 9).len(), 1);
    fixture.subscribe(FILTER);
    assert_eq!(fixture.take(&[fixture.state.messages().queue[1].number], 9).len(), 1);
    assert_eq!(fixture.queued(), ["a 1", "b 1"]);
}

#[test]
fn caught_up_connection_is_pushed_new_messages() {
    let mut fixture = MessageFixture::new();
    fixture.connect(true);
    fixture.subscribe(FILTER);
    for number in 0..PUSHED_MAX + 2 {
        fixture.queue(&format!("m{number}")).unwrap();
    }
    let pushed_count = |fixture: &MessageFixture| {
        fixture
            .state
            .messages()
            .queue
            .iter()
            .filter(|q| q.deliveries == 1)
            .count()
    };
    assert_eq!(
        pushed_count(&fixture),
        PUSHED_MAX,
        "at most PUSHED_MAX messages are pushed"
    );
    // A new message does not overtake waiting ones.
    let first = fixture.state.messages().queue[0].number;
    fixture.settle(1, first, true);
    fixture.queue("late").unwrap();
    assert_eq!(pushed_count(&fixture), PUSHED_MAX - 1);
}

#[test]
fn message_lost_in_transit_is_resent_without_counting() {
    let mut fixture = MessageFixture::new();
    fixture.connect(true);
    fixture.subscribe(FILTER);
    fixture.queue("a").unwrap();
    fixture.queue("b").unwrap();
    let both = fixture.take(&[], 9);
    assert_eq!(both.len(), 2);
    assert_eq!(fixture.take(&[], 9), both);
    assert_eq!(fixture.take(&[both[0].number], 9), both[1..]);
    assert_eq!(fixture.queued(), ["a 1", "b 1"]);
}

#[test]
fn resumed_session_gets_same_packet_id_with_dup() {
    let mut fixture = MessageFixture::new();
    fixture.connect(false);
    fixture.subscribe(FILTER);
    fixture.queue("a").unwrap();
    let packet_id = fixture.state.messages().queue[0].packet_id;
    assert!(PACKET_IDS.contains(&packet_id));
    fixture.connect(false);
    let redelivered = &fixture.take(&[], 9)[0];
    assert_eq!((redelivered.packet_id, redelivered.resent), (packet_id, true));
    fixture.connect(true);
    fixture.subscribe(FILTER);
    let fresh = &fixture.take(&[], 9)[0];
    assert!(!fresh.resent && fresh.packet_id != packet_id);
    assert_eq!(fixture.queued(), ["a 3"]);
}

#[test]
fn settlement_counts_once_and_only_for_the_receiving_session() {
    let mut fixture = MessageFixture::new();
    let first = fixture.connect(false);
    fixture.subscribe(FILTER);
    fixture.queue("a").unwrap();
    fixture.queue("b").unwrap();
    let (a, b) = (
        fixture.state.messages().queue[0].number,
        fixture.state.messages().queue[1].number,
    );
    fixture.settle(first + 1, a, true);
    assert_eq!(
        fixture.queued().len(),
        2,
        "the message was not delivered to a later session"
    );
    let second = fixture.connect(false);
    fixture.take(&[], 9);
    // The device received both before its connection was lost. The old session's acceptance counts, but its rejection
    // does not.
    fixture.settle(first, a, true);
    fixture.settle(first, b, false);
    assert_eq!(fixture.queued(), ["b 2"]);
    let settled = fixture.state.clone();
    fixture.settle(first, a, true);
    assert_eq!(fixture.state, settled);
    fixture.settle(second, b, false);
    assert_eq!(
        (fixture.queued().len(), fixture.dead()),
        (0, vec!["b rejected".to_owned()])
    );
    assert_eq!(fixture.state.messages().last_feedback, 2);
}

#[test]
fn message_is_dead_lettered_after_max_deliveries() {
    let mut fixture = MessageFixture::new();
    fixture.policy.message_deliveries_max = 2;
    fixture.queue("poison").unwrap();
    fixture.queue("next").unwrap();
    for _ in 0..2 {
        fixture.connect(false);
        fixture.subscribe(FILTER);
        assert_eq!(fixture.take(&[], 1).len(), 1);
    }
    fixture.connect(false);
    let taken = fixture.take(&[], 1);
    assert_eq!(taken.len(), 1);
    assert_eq!(
        (fixture.queued(), fixture.dead()),
        (vec!["next 1".to_owned()], vec!["poison max-deliveries".to_owned()])
    );
}

#[test]
fn timers_expire_messages_and_remind_gateways() {
    let mut fixture = MessageFixture::new();
    fixture.queue_for("short", Some(1)).unwrap();
    fixture.queue_for("long", Some(100)).unwrap();
    assert_eq!(fixture.state.due().messages, Some(Timestamp(2_000)));
    fixture.now = Timestamp(2_000);
    fixture.apply_command(Command::MaintainMessages).unwrap();
    assert_eq!(
        (fixture.queued(), fixture.dead()),
        (vec!["long 0".to_owned()], vec!["short expired".to_owned()])
    );
    // No gateway is connected, so no reminder is due.
    assert_eq!(fixture.state.due().messages, Some(Timestamp(101_000)));
    fixture.connect(true);
    fixture.subscribe(FILTER);
    fixture.take(&[], 9);
    for after_secs in [10, 10, 20, 40] {
        let due = fixture.state.due().messages.unwrap();
        if due == Timestamp(101_000) {
            break;
        }
        assert_eq!(due, fixture.now.plus_millis(after_secs * 1_000));
        fixture.now = due;
        fixture.apply_command(Command::MaintainMessages).unwrap();
    }
    fixture.now = Timestamp(101_000);
    fixture.apply_command(Command::MaintainMessages).unwrap();
    assert_eq!(fixture.dead(), ["short expired", "long expired"]);
    assert_eq!(fixture.state.due().messages, None);
}

#[test]
fn expired_messages_free_queue_capacity() {
    let mut fixture = MessageFixture::new();
    fixture.policy.message_queue_max = 1;
    fixture.queue_for("old", Some(1)).unwrap();
    assert_eq!(fixture.queue("new"), Err(Refusal::MessageQueueFull { max: 1 }));
    fixture.now = Timestamp(2_000);
    fixture.queue("new").unwrap();
    assert_eq!(
        (fixture.queued(), fixture.dead()),
        (vec!["new 0".to_owned()], vec!["old expired".to_owned()])
    );
}

#[test]
fn dead_letters_and_feedback_are_bounded() {
    let mut fixture = MessageFixture::new();
    fixture.policy.dead_letters_max = 2;
    fixture.policy.feedback_max = 8;
    for number in 0..20 {
        fixture.queue(&format!("m{number}")).unwrap();
        fixture.apply_command(Command::PurgeMessages { id: None }).unwrap();
    }
    assert_eq!(fixture.dead(), ["m18 purged", "m19 purged"]);
    let messages = fixture.state.messages();
    assert_eq!(messages.last_feedback, 20);
    assert!((8..=9).contains(&messages.feedback_count()));
    fixture.policy.dead_letters_max = 0;
    fixture.queue("gone").unwrap();
    fixture.apply_command(Command::PurgeMessages { id: None }).unwrap();
    assert!(!fixture.dead().contains(&"gone purged".to_owned()));
}

#[test]
fn replayed_dead_letter_is_queued_at_the_end() {
    let mut fixture = MessageFixture::new();
    fixture.policy.message_queue_max = 2;
    fixture.queue("a").unwrap();
    fixture
        .apply_command(Command::PurgeMessages {
            id: Some("a".to_owned()),
        })
        .unwrap();
    fixture.queue("b").unwrap();
    let replay = |id: &str| Command::ReplayMessage {
        id: id.to_owned(),
        ttl_secs: Some(5),
    };
    assert_eq!(
        fixture.apply_command(replay("b")).map(|_| ()),
        Ok(()),
        "the message is already queued"
    );
    assert_eq!(fixture.apply_command(replay("c")), Err(Refusal::MessageNotFound));
    let row = fixture.state.messages().dead[0].row;
    fixture.apply_command(replay("a")).unwrap();
    fixture.apply_command(replay("a")).unwrap();
    assert_eq!(
        (fixture.queued(), fixture.dead().len()),
        (vec!["b 0".to_owned(), "a 0".to_owned()], 0)
    );
    let replayed = &fixture.state.messages().queue[1];
    assert_eq!(
        (replayed.row, replayed.expires_at),
        (row, fixture.now.plus_millis(5_000))
    );
    fixture
        .apply_command(Command::PurgeMessages {
            id: Some("a".to_owned()),
        })
        .unwrap();
    fixture.queue("d").unwrap();
    assert_eq!(
        fixture.apply_command(replay("a")),
        Err(Refusal::MessageQueueFull { max: 2 })
    );
}

#[test]
fn message_ids_are_deduplicated() {
    let mut fixture = MessageFixture::new();
    assert!(matches!(
        fixture.queue("a"),
        Ok(CommandResponse::MessageQueued {
            repeated: false,
            queued: Some(_)
        })
    ));
    assert!(matches!(
        fixture.queue("a"),
        Ok(CommandResponse::MessageQueued {
            repeated: true,
            queued: Some(_)
        })
    ));
    let other = Box::new(CloudToDeviceMessage {
        id: "a".to_owned(),
        body: b"something else".to_vec(),
        ..CloudToDeviceMessage::default()
    });
    let command = Command::EnqueueMessage {
        message: other,
        ttl_secs: None,
    };
    assert_eq!(fixture.apply_command(command), Err(Refusal::MessageIdTaken));
    fixture.apply_command(Command::PurgeMessages { id: None }).unwrap();
    assert!(matches!(
        fixture.queue("a"),
        Ok(CommandResponse::MessageQueued {
            repeated: true,
            queued: None
        })
    ));
    // The id is outside the deduplication window, but the message is still stored.
    fixture.policy.message_ids_max = 1;
    fixture.queue("b").unwrap();
    assert_eq!(fixture.queue("a"), Err(Refusal::MessageIdTaken));
    fixture.apply_command(Command::DropDeadLetters { id: None }).unwrap();
    assert!(matches!(
        fixture.queue("a"),
        Ok(CommandResponse::MessageQueued { repeated: false, .. })
    ));
}

#[test]
fn deleting_a_device_deletes_its_messages() {
    let mut fixture = MessageFixture::new();
    fixture.queue("a").unwrap();
    fixture
        .apply_command(Command::DeleteDevice {
            condition: Precondition::None,
        })
        .unwrap();
    assert_eq!(fixture.state.messages, None);
    assert_eq!(fixture.queue("a"), Err(Refusal::NotRegistered));
}

#[test]
fn only_the_live_session_may_take() {
    let mut fixture = MessageFixture::new();
    let old = fixture.connect(false);
    fixture.connect(false);
    let take = |generation| Command::TakeMessages {
        generation,
        held: Vec::new(),
        count_max: 1,
    };
    assert_eq!(
        fixture.apply_command(take(old)),
        Err(Refusal::StaleSession {
            given: old,
            live: Some(old + 1)
        })
    );
    fixture.apply_command(take(old + 1)).unwrap();
    let cause = CloseCause::Abrupt;
    fixture
        .apply_command(Command::CloseSession {
            generation: old + 1,
            cause,
        })
        .unwrap();
    assert!(matches!(
        fixture.apply_command(take(old + 1)),
        Err(Refusal::StaleSession { .. })
    ));
}

/// The clock jumps forward by two hours, as when it had been set to local time. The jump does not count as elapsed
/// time.
#[test]
fn clock_correction_expires_neither_messages_nor_sessions() {
    let hour = 3_600_000;
    let mut fixture = MessageFixture::new();
    fixture.now = Timestamp(100 * hour);
    let generation = fixture.connect(false);
    fixture.subscribe(FILTER);
    let cause = CloseCause::Abrupt;
    fixture
        .apply_command(Command::CloseSession { generation, cause })
        .unwrap();
    fixture.queue_for("open-the-valve", Some(3600)).unwrap();
    let queued_until = Timestamp(101 * hour);
    let (from, to) = (Timestamp(100 * hour + 30_000), Timestamp(102 * hour + 30_000));
    fixture.policy.clock_steps.push(ClockStep { from, to });
    fixture.now = to.plus_millis(10_000);
    assert!(fixture.now > queued_until);
    fixture.apply_command(Command::MaintainMessages).unwrap();
    fixture.apply_command(Command::ExpireSession).unwrap();
    assert_eq!(fixture.queued(), ["open-the-valve 0"]);
    assert!(fixture.state.session.is_some(), "20 s of the session's 60 s are left");
    // They still expire once their real time has elapsed.
    fixture.now = to.plus_millis(40_000);
    fixture.apply_command(Command::ExpireSession).unwrap();
    assert!(fixture.state.session.is_none());
    fixture.now = to.plus_millis(hour);
    fixture.apply_command(Command::MaintainMessages).unwrap();
    assert_eq!(fixture.dead(), ["open-the-valve expired"]);
}
