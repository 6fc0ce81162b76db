//! Tests of reply order, journal failures and overload.

use super::*;

/// Replies of one shard are sent in the order in which its commands were decided.
#[tokio::test]
async fn replies_are_sent_in_commit_order() {
    on_one_thread(async {
        let mut f = Fixture::new(HostLimits::default());
        f.journal.set_mode(JournalCommitMode::Manual);
        f.send("a1", "a", Command::register());
        f.send("b1", "b", Command::register());
        f.wait_for_pending(2).await;
        f.send("b2", "b", telemetry());
        f.wait_for_pending(3).await;
        f.send("a2", "a", telemetry());
        f.send("a3", "a", telemetry());
        f.wait_for_pending(5).await;
        assert!(f.labels().is_empty(), "nothing is answered before it commits");
        f.journal.commit(3);
        assert_eq!(f.labels(), ["a1", "b1", "b2"]);
        f.journal.commit_all();
        assert_eq!(f.labels(), ["a1", "b1", "b2", "a2", "a3"]);
        assert_eq!(seq(f.answer("a3")), 2);
    })
    .await;
}

/// A rejection that is based on uncommitted events is not sent before they commit.
#[tokio::test]
async fn rejection_waits_for_earlier_events() {
    on_one_thread(async {
        let mut f = Fixture::new(HostLimits::default());
        f.journal.set_mode(JournalCommitMode::Manual);
        f.send("first", "a", register_new());
        f.send("second", "a", register_new());
        f.wait_for_pending(2).await;
        assert!(f.labels().is_empty());
        f.journal.commit(1);
        assert_eq!(f.labels(), ["first"]);
        f.journal.commit(1);
        assert!(matches!(f.outcome("second"), Some(Err(CallError::Refused(_)))));
    })
    .await;
}

/// A read waits for earlier submissions and then reflects them.
#[tokio::test]
async fn read_shows_no_uncommitted_state() {
    on_one_thread(async {
        let mut f = Fixture::new(HostLimits::default());
        f.journal.set_mode(JournalCommitMode::Manual);
        f.send("register", "a", Command::register());
        f.send("read", "a", Command::ReadDevice);
        f.wait_for_pending(2).await;
        run_until_idle().await;
        assert!(f.labels().is_empty());
        f.journal.commit_all();
        assert!(matches!(f.answer("read"), CommandResponse::Device(view) if view.version == 1));
    })
    .await;
}

/// If proposals fail, no caller receives a success, and after the reset the device has its committed state.
#[tokio::test]
async fn failed_journal_yields_no_success_and_state_is_reloaded() {
    on_one_thread(async {
        let mut f = Fixture::new(HostLimits::default());
        f.call("register", "a", Command::register()).await.unwrap();
        f.journal.set_mode(JournalCommitMode::Manual);
        f.send("t1", "a", telemetry());
        f.send("t2", "a", telemetry());
        f.wait_for_pending(2).await;
        f.journal.fail_pending();
        f.host.reset();
        assert_eq!(f.outcome("t1"), Some(Err(CallError::Unknown)));
        assert_eq!(f.outcome("t2"), Some(Err(CallError::Unknown)));
        f.journal.set_mode(JournalCommitMode::Immediate);
        assert_eq!(seq(f.call("t3", "a", telemetry()).await.unwrap().answer), 1);
        assert_eq!(f.host.counts().outstanding, 0);
        assert_eq!(f.journal.mismatches(), 0);
    })
    .await;
}

/// Commands left in mailboxes at a reset are never submitted, because the speculative state is invalid.
#[tokio::test]
async fn reset_ends_queued_messages_as_unknown() {
    on_one_thread(async {
        let mut f = Fixture::new(HostLimits::default());
        f.call("register", "a", Command::register()).await.unwrap();
        let events = f.journal.events().len();
        f.send("queued", "a", telemetry());
        f.host.reset();
        f.replies(2).await;
        assert_eq!(f.outcome("queued"), Some(Err(CallError::Unknown)));
        assert_eq!(f.journal.events().len(), events);
        assert_eq!(f.host.counts().active, 0);
    })
    .await;
}

/// Queued commands are not submitted after the host is dropped either.
#[tokio::test]
async fn dropped_host_submits_nothing_more() {
    on_one_thread(async {
        let mut f = Fixture::new(HostLimits::default());
        f.call("register", "a", Command::register()).await.unwrap();
        f.send("queued", "a", telemetry());
        let Fixture {
            host, journal, replies, ..
        } = f;
        drop(host);
        until(|| replies.lock().unwrap().len() == 2).await;
        assert_eq!(replies.lock().unwrap()[1].1, Err(CallError::Unknown));
        assert_eq!(journal.events().len(), 1);
    })
    .await;
}

/// Commands beyond the mailbox limit are rejected and change nothing.
#[tokio::test]
async fn full_mailbox_rejects_instead_of_dropping() {
    on_one_thread(async {
        let limits = HostLimits {
            mailbox_max: 4,
            ..HostLimits::default()
        };
        let mut f = Fixture::new(limits);
        f.call("register", "a", Command::register()).await.unwrap();
        for label in ["1", "2", "3", "4", "5", "6"] {
            f.send(label, "a", telemetry());
        }
        f.replies(7).await;
        for label in ["5", "6"] {
            assert!(
                matches!(f.outcome(label), Some(Err(CallError::Overloaded { .. }))),
                "{label}"
            );
        }
        assert_eq!(seq(f.answer("4")), 4);
        assert_eq!(seq(f.call("later", "a", telemetry()).await.unwrap().answer), 5);
        assert_eq!(f.host.counts().overloaded, 2);
    })
    .await;
}

/// The shard limits unanswered commands across all devices; answered commands free capacity.
#[tokio::test]
async fn full_shard_rejects_until_replies_are_sent() {
    on_one_thread(async {
        let limits = HostLimits {
            queue_max: 2,
            ..HostLimits::default()
        };
        let mut f = Fixture::new(limits);
        f.journal.set_mode(JournalCommitMode::Manual);
        f.send("a", "a", Command::register());
        f.send("b", "b", Command::register());
        f.wait_for_pending(2).await;
        f.send("c", "c", Command::register());
        assert!(matches!(f.outcome("c"), Some(Err(CallError::Overloaded { .. }))));
        f.journal.commit(1);
        assert_eq!(f.host.counts().outstanding, 1);
        f.send("d", "d", Command::register());
        f.wait_for_pending(2).await;
        f.journal.commit_all();
        assert!(f.outcome("d").unwrap().is_ok());
        assert_eq!(f.host.counts().outstanding, 0);
    })
    .await;
}

#[tokio::test]
async fn busy_tenant_cannot_use_another_tenants_reservation() {
    on_one_thread(async {
        let mut f = Fixture::new(HostLimits {
            queue_max: 8,
            ..HostLimits::default()
        });
        f.policy.set_enabled_tenants(2);
        f.journal.set_mode(JournalCommitMode::Manual);
        (0..8).for_each(|number| f.send("busy", &format!("d{number}"), Command::register()));
        for device in ["a", "b"] {
            f.send_to(
                "quiet",
                DeviceKey::new(TenantId(7), key(device).device),
                Command::register(),
            );
        }
        f.wait_for_pending(8).await;
        assert_eq!(f.labels(), ["busy", "busy"]);
        assert!(matches!(f.outcome("busy"), Some(Err(CallError::Overloaded { what })) if what.contains("share")));
        assert_eq!(f.host.take_share_rejections(), [(TenantId::DEFAULT, 2)]);
        f.journal.commit_all();
        assert!(f.outcome("quiet").unwrap().is_ok());
        assert_eq!(f.host.counts().outstanding, 0);
    })
    .await;
}

/// An unreadable state fails the host and is never treated as an empty device.
#[tokio::test]
async fn unreadable_state_stops_the_host() {
    on_one_thread(async {
        let mut f = Fixture::new(HostLimits::default());
        f.journal.break_disk();
        let replies = Arc::clone(&f.replies);
        let reply = ReplyTo::new(move |result| replies.lock().unwrap().push(("a", result)));
        assert!(f.host.deliver(key("a"), Command::register(), reply).is_err());
        assert_eq!(f.outcome("a"), Some(Err(CallError::Unknown)));
    })
    .await;
}
