//! A purge removes a deleted device, and none of its versions or session generations is ever reused.

use super::*;
use crate::device::{Fence, OpenSession, Proof, Section, SectionWrite, TwinMatch, WriteMode};
use crate::id::Gateway;

fn open() -> Command {
    Command::OpenSession(Box::new(OpenSession {
        gateway: Gateway { node: 1, boot: 1 },
        clean_start: true,
        expiry_secs: 0,
        keep_alive_secs: 60,
        protocol: 5,
        will: None,
        via: None,
        proof: Proof::Nothing,
        connect_id: 0,
        model: None,
    }))
}

fn write_desired(if_version: Option<u64>) -> Command {
    Command::UpdateTwin {
        origin: Origin::Operator,
        writes: vec![SectionWrite {
            section: Section::Desired,
            mode: WriteMode::Replace,
            json: r#"{"on":true}"#.to_owned(),
        }],
        condition: if_version.map(|version| TwinMatch::Section(Section::Desired, version)),
    }
}

fn delete(condition: Precondition) -> Command {
    Command::DeleteDevice { condition }
}

/// Whether the actor stops after the purge, or registers the id again before the purge has committed.
#[tokio::test]
async fn nothing_of_a_purged_device_matches_its_successor() {
    for actor_stops in [true, false] {
        on_one_thread(async {
            let mut f = Fixture::new(HostLimits::default());
            f.call("register", "a", register()).await.unwrap();
            f.call("open", "a", open()).await.unwrap();
            f.call("write", "a", write_desired(None)).await.unwrap();
            let kept = f.call("too early", "a", Command::PurgeTombstone).await.unwrap();
            assert!(kept.receipt.is_none(), "a registered device stays");
            f.call("delete", "a", delete(Precondition::None)).await.unwrap();
            let tombstone = f.ledger.state(&key("a"));
            if actor_stops {
                f.call("purge", "a", Command::PurgeTombstone).await.unwrap();
                f.host.reset();
                f.call("read", "a", Command::ReadDevice).await.unwrap_err();
                f.call("purge again", "a", Command::PurgeTombstone).await.unwrap();
                assert_eq!(f.ledger.state(&key("a")), DeviceState::default());
                f.call("again", "a", register()).await.unwrap();
            } else {
                f.ledger.set_mode(Mode::Held);
                f.send("purge", "a", Command::PurgeTombstone);
                f.send("again", "a", register());
                f.pending(3).await;
                f.ledger.commit_all();
                f.ledger.set_mode(Mode::Immediate);
            }
            f.call("reopen", "a", open()).await.unwrap();
            f.call("rewrite", "a", write_desired(None)).await.unwrap();

            let successor = f.ledger.state(&key("a"));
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
            assert_eq!(f.ledger.mismatches(), 0);
        })
        .await;
    }
}
