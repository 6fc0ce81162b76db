//! A purge removes a deleted device, and none of its versions or session generations is ever reused.

use super::*;
use crate::device::{AuthProof, Fence, OpenSession, SectionWrite, TwinMatch, TwinSection, WriteMode};
use crate::id::GatewayId;

fn open() -> Command {
    Command::OpenSession(Box::new(OpenSession {
        gateway: GatewayId { node: 1, boot: 1 },
        clean_start: true,
        expiry_secs: 0,
        keep_alive_secs: 60,
        protocol: 5,
        will: None,
        via: None,
        proof: AuthProof::Nothing,
        connect_id: 0,
        model: None,
    }))
}

fn write_desired(if_version: Option<u64>) -> Command {
    Command::UpdateTwin {
        origin: WriteOrigin::Operator,
        writes: vec![SectionWrite {
            section: TwinSection::Desired,
            mode: WriteMode::Replace,
            json: r#"{"on":true}"#.to_owned(),
        }],
        condition: if_version.map(|version| TwinMatch::Section(TwinSection::Desired, version)),
    }
}

fn delete(condition: Precondition) -> Command {
    Command::DeleteDevice { condition }
}

/// Covers both cases: the actor stops after the purge, or the id is registered again before the purge commits.
#[tokio::test]
async fn purged_device_versions_are_not_reused() {
    for actor_stops in [true, false] {
        on_one_thread(async {
            let mut f = Fixture::new(HostLimits::default());
            f.call("register", "a", Command::register()).await.unwrap();
            f.call("open", "a", open()).await.unwrap();
            f.call("write", "a", write_desired(None)).await.unwrap();
            let early_purge = f.call("too early", "a", Command::PurgeTombstone).await.unwrap();
            assert!(early_purge.receipt.is_none(), "a registered device stays");
            f.call("delete", "a", delete(Precondition::None)).await.unwrap();
            let tombstone = f.journal.state(&key("a"));
            if actor_stops {
                f.call("purge", "a", Command::PurgeTombstone).await.unwrap();
                f.host.reset();
                f.call("read", "a", Command::ReadDevice).await.unwrap_err();
                f.call("purge again", "a", Command::PurgeTombstone).await.unwrap();
                assert_eq!(f.journal.state(&key("a")), DeviceState::default());
                f.call("again", "a", Command::register()).await.unwrap();
            } else {
                f.journal.set_mode(JournalCommitMode::Manual);
                f.send("purge", "a", Command::PurgeTombstone);
                f.send("again", "a", Command::register());
                f.wait_for_pending(3).await;
                f.journal.commit_all();
                f.journal.set_mode(JournalCommitMode::Immediate);
            }
            f.call("reopen", "a", open()).await.unwrap();
            f.call("rewrite", "a", write_desired(None)).await.unwrap();

            let successor = f.journal.state(&key("a"));
            assert!(successor.version > tombstone.version);
            assert!(successor.twin.version > tombstone.twin.version);
            assert!(successor.last_generation > tombstone.last_generation);
            let stale_session = Command::Unsubscribe {
                fence: Fence {
                    generation: tombstone.last_generation,
                    ordinal: 1,
                },
                filters: Vec::new(),
            };
            for (label, stale) in [
                ("old session", stale_session),
                ("old twin version", write_desired(Some(1))),
                ("old etag", delete(Precondition::Etag(1))),
            ] {
                let outcome = f.call(label, "a", stale).await;
                assert!(matches!(outcome, Err(CallError::Refused(_))), "{label}: {outcome:?}");
            }
            assert_eq!(f.journal.mismatches(), 0);
        })
        .await;
    }
}
