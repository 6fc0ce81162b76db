//! Tests that a panic is isolated to one device.

use super::*;

/// Makes device `a` panic while its message `t1` is not yet committed.
async fn panic_with_pending_submission(f: &mut Fixture) {
    f.call("register", "a", Command::register()).await.unwrap();
    f.journal.set_mode(JournalCommitMode::Manual);
    f.send("t1", "a", telemetry());
    f.wait_for_pending(1).await;
    f.send("boom", "a", telemetry_of("boom"));
    f.replies(2).await;
}

/// Other devices keep running, the panic is counted, and the device restarts with all acknowledged data.
#[tokio::test]
async fn panic_is_isolated_and_device_restarts_intact() {
    on_one_thread(async {
        let mut f = Fixture::new(HostLimits::default());
        f.call("register a", "a", Command::register()).await.unwrap();
        f.call("register b", "b", Command::register()).await.unwrap();
        f.call("a1", "a", telemetry()).await.unwrap();
        assert_eq!(f.call("boom", "a", telemetry_of("boom")).await, Err(CallError::Unknown));
        assert_eq!(f.host.counts().panics, 1);
        assert_eq!(seq(f.call("b1", "b", telemetry()).await.unwrap().answer), 1);
        assert_eq!(seq(f.call("a2", "a", telemetry()).await.unwrap().answer), 2);
        assert_eq!(f.host.counts().panics, 1);
        assert_eq!(f.host.counts().outstanding, 0);
        assert_eq!(f.journal.mismatches(), 0);
    })
    .await;
}

/// The device restarts only after all its submissions have settled. Until then its messages wait; they are then decided
/// in order.
#[tokio::test]
async fn panicked_device_waits_for_its_submissions() {
    on_one_thread(async {
        let mut f = Fixture::new(HostLimits::default());
        panic_with_pending_submission(&mut f).await;
        f.send("t2", "a", telemetry());
        f.send("t3", "a", telemetry());
        run_until_idle().await;
        f.host.tick(0).unwrap();
        run_until_idle().await;
        assert_eq!(f.journal.pending(), 1, "the waiting messages are not decided yet");
        assert_eq!(f.host.counts().recovering, 1);
        assert_eq!(f.host.counts().active, 0);
        f.journal.commit_all();
        f.host.on_settled().unwrap();
        f.wait_for_pending(2).await;
        f.journal.commit_all();
        assert_eq!(
            [seq(f.answer("t1")), seq(f.answer("t2")), seq(f.answer("t3"))],
            [1, 2, 3]
        );
        assert_eq!(f.host.counts().recovering, 0);
        assert_eq!(f.journal.mismatches(), 0);
    })
    .await;
}

/// A message that arrives after the submissions have settled restarts the device without waiting for a tick, and does
/// not overtake waiting messages.
#[tokio::test]
async fn first_message_after_settling_starts_the_device() {
    on_one_thread(async {
        let mut f = Fixture::new(HostLimits::default());
        panic_with_pending_submission(&mut f).await;
        f.send("t2", "a", telemetry());
        f.journal.commit_all();
        f.send("t3", "a", telemetry());
        f.wait_for_pending(2).await;
        f.journal.commit_all();
        assert_eq!([seq(f.answer("t2")), seq(f.answer("t3"))], [2, 3]);
    })
    .await;
}

/// Commands queued behind the panicking one are answered, so that callers can retry them.
#[tokio::test]
async fn messages_behind_the_panic_end_as_unknown() {
    on_one_thread(async {
        let mut f = Fixture::new(HostLimits::default());
        f.call("register", "a", Command::register()).await.unwrap();
        f.send("boom", "a", telemetry_of("boom"));
        f.send("behind", "a", telemetry());
        f.replies(3).await;
        assert_eq!(f.outcome("behind"), Some(Err(CallError::Unknown)));
        assert_eq!(f.journal.state(&key("a")).telemetry.last_seq, 0);
        assert_eq!(seq(f.call("again", "a", telemetry()).await.unwrap().answer), 1);
    })
    .await;
}

/// The queue of a panicked device is bounded, and excess commands are rejected.
#[tokio::test]
async fn panicked_device_holds_a_bounded_queue() {
    on_one_thread(async {
        let limits = HostLimits {
            mailbox_max: 2,
            ..HostLimits::default()
        };
        let mut f = Fixture::new(limits);
        panic_with_pending_submission(&mut f).await;
        for label in ["w1", "w2", "w3"] {
            f.send(label, "a", telemetry());
        }
        assert!(matches!(f.outcome("w3"), Some(Err(CallError::Overloaded { .. }))));
        f.journal.set_mode(JournalCommitMode::Immediate);
        f.journal.commit_all();
        f.host.tick(0).unwrap();
        f.replies(6).await;
        assert_eq!(seq(f.answer("w2")), 3);
    })
    .await;
}

/// A reset answers all commands that are waiting for a panicked device.
#[tokio::test]
async fn reset_answers_commands_waiting_for_panicked_device() {
    on_one_thread(async {
        let mut f = Fixture::new(HostLimits::default());
        panic_with_pending_submission(&mut f).await;
        f.send("waits", "a", telemetry());
        f.journal.fail_pending();
        f.host.reset();
        assert_eq!(f.outcome("waits"), Some(Err(CallError::Unknown)));
        assert_eq!(f.host.counts().recovering, 0);
        assert_eq!(f.host.counts().outstanding, 0);
        assert_eq!(f.host.counts().panics, 1);
    })
    .await;
}
