//! Tests of device activation and passivation.

use super::*;
use crate::ports::EventJournal;

fn limits(active_max: usize, passivate_after_ms: u64) -> HostLimits {
    HostLimits {
        active_max,
        passivate_after_ms,
        ..HostLimits::default()
    }
}

/// An idle device is removed from memory completely, and is reactivated with the same state.
#[tokio::test]
async fn passivated_device_reactivates_with_same_state() {
    on_one_thread(async {
        let mut f = Fixture::new(limits(100, 1_000));
        f.call("register", "a", Command::register()).await.unwrap();
        f.call("t1", "a", telemetry()).await.unwrap();
        f.tick_after(1_000);
        assert_eq!(f.host.counts().active, 1, "not idle for longer than the limit");
        let before = Rc::strong_count(&f.journal);
        f.tick_after(1);
        let counts = f.host.counts();
        assert_eq!((counts.active, counts.passivations), (0, 1));
        run_until_idle().await;
        assert!(Rc::strong_count(&f.journal) <= before);
        let loads = f.journal.loads();
        assert_eq!(seq(f.call("t2", "a", telemetry()).await.unwrap().answer), 2);
        assert_eq!(f.journal.loads(), loads + 1);
        assert_eq!(f.journal.mismatches(), 0);
    })
    .await;
}

/// Clients can make up ids, so an unregistered device must not stay in memory for long.
#[tokio::test]
async fn unregistered_device_is_passivated_on_next_tick() {
    on_one_thread(async {
        let mut f = Fixture::new(limits(100, 60_000));
        f.call("made up", "nobody", telemetry()).await.unwrap_err();
        f.call("register", "a", Command::register()).await.unwrap();
        assert_eq!(f.host.counts().active, 2);
        f.tick_after(1);
        assert_eq!(f.host.counts().active, 1);
        let loads = f.journal.loads();
        f.call("t", "a", telemetry()).await.unwrap();
        assert_eq!(f.journal.loads(), loads, "`a` should have stayed active");
    })
    .await;
}

/// A device in use stays in memory regardless of its age.
#[tokio::test]
async fn used_device_stays_in_memory() {
    on_one_thread(async {
        let mut f = Fixture::new(limits(100, 1_000));
        f.send("a", "a", Command::register());
        f.send("b", "b", Command::register());
        f.replies(2).await;
        for _ in 0..5 {
            f.tick_after(600);
            f.send("t", "a", telemetry());
            run_until_idle().await;
        }
        assert_eq!(f.host.counts().active, 1);
        let loads = f.journal.loads();
        f.call("last", "a", telemetry()).await.unwrap();
        assert_eq!(f.journal.loads(), loads, "`a` should have stayed active");
    })
    .await;
}

/// A device with uncommitted events stays active until they settle, because the store does not contain them yet.
#[tokio::test]
async fn device_with_unsettled_events_stays() {
    on_one_thread(async {
        let mut f = Fixture::new(limits(100, 1_000));
        f.journal.set_mode(JournalCommitMode::Manual);
        f.send("register", "a", Command::register());
        f.wait_for_pending(1).await;
        f.tick_after(5_000);
        assert_eq!(f.host.counts().active, 1);
        assert_eq!(f.journal.settled(), Ticket(0));
        f.journal.commit_all();
        f.tick_after(1);
        assert_eq!(f.host.counts().active, 0);
    })
    .await;
}

/// A message in the mailbox keeps its device active.
#[tokio::test]
async fn device_with_queued_messages_stays() {
    on_one_thread(async {
        let mut f = Fixture::new(limits(100, 1_000));
        f.call("register", "a", Command::register()).await.unwrap();
        f.send("t1", "a", telemetry());
        f.tick_after(5_000);
        assert_eq!(f.host.counts().active, 1);
        f.replies(2).await;
        assert_eq!(seq(f.answer("t1")), 1);
    })
    .await;
}

/// At the limit, the longest idle device is passivated.
#[tokio::test]
async fn longest_idle_device_is_passivated_at_limit() {
    on_one_thread(async {
        let mut f = Fixture::new(limits(2, 60_000));
        f.call("a", "a", Command::register()).await.unwrap();
        f.tick_after(10);
        f.call("b", "b", Command::register()).await.unwrap();
        f.tick_after(10);
        f.call("a again", "a", telemetry()).await.unwrap();
        f.call("c", "c", Command::register()).await.unwrap();
        assert_eq!(f.host.counts().active, 2);
        let loads = f.journal.loads();
        f.call("a stayed", "a", telemetry()).await.unwrap();
        assert_eq!(f.journal.loads(), loads);
        f.call("b went", "b", telemetry()).await.unwrap();
        assert_eq!(f.journal.loads(), loads + 1);
    })
    .await;
}

/// If no device can be passivated, a further activation is rejected, so memory stays within the limit.
#[tokio::test]
async fn activation_is_rejected_at_limit() {
    on_one_thread(async {
        let mut f = Fixture::new(limits(1, 60_000));
        f.journal.set_mode(JournalCommitMode::Manual);
        f.send("a", "a", Command::register());
        f.wait_for_pending(1).await;
        f.send("b", "b", Command::register());
        assert!(matches!(f.outcome("b"), Some(Err(CallError::Overloaded { .. }))));
        f.journal.set_mode(JournalCommitMode::Immediate);
        f.journal.commit_all();
        f.call("b later", "b", Command::register()).await.unwrap();
        assert_eq!(f.host.counts().active, 1);
    })
    .await;
}

/// The next ticks enforce a lowered limit.
#[tokio::test]
async fn lowered_limit_passivates_devices() {
    on_one_thread(async {
        let mut f = Fixture::new(limits(100, 60_000));
        for device in ["a", "b", "c", "d"] {
            f.send("put", device, Command::register());
        }
        f.replies(4).await;
        f.host.limit_active(1);
        f.tick_after(1);
        assert_eq!(f.host.counts().active, 1);
    })
    .await;
}

/// Memory pressure passivates only idle devices; a device with work is still activated.
#[tokio::test]
async fn lowered_limit_rejects_nothing() {
    on_one_thread(async {
        let mut f = Fixture::new(limits(100, 60_000));
        f.journal.set_mode(JournalCommitMode::Manual);
        f.send("a", "a", Command::register());
        f.wait_for_pending(1).await;
        f.host.limit_active(1);
        f.tick_after(1);
        f.send("b", "b", Command::register());
        f.wait_for_pending(2).await;
        f.journal.commit_all();
        assert!(f.outcome("a").unwrap().is_ok() && f.outcome("b").unwrap().is_ok());
        f.tick_after(1);
        assert_eq!(f.host.counts().active, 1, "the limit applies once the devices are idle");
    })
    .await;
}
