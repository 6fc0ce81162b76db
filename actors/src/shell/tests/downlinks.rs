//! Tests of which downlinks are sent to which gateway, and when.

use super::*;
use crate::device::{CloseCause, Fence, OpenSession, Qos, SectionWrite, SessionSubscription, TwinSection, WriteMode};
use crate::id::GatewayId;
use crate::ports::DownlinkBody;

const OLD: GatewayId = GatewayId { node: 1, boot: 10 };
const NEW: GatewayId = GatewayId { node: 2, boot: 20 };

fn open(gateway: GatewayId) -> Command {
    Command::OpenSession(Box::new(OpenSession {
        gateway,
        clean_start: false,
        expiry_secs: 3_600,
        keep_alive_secs: 60,
        protocol: 5,
        will: None,
        via: None,
        proof: crate::device::AuthProof::Nothing,
        connect_id: 0,
        model: None,
    }))
}

fn subscribe(filter: &str, qos: Qos) -> Command {
    Command::Subscribe {
        fence: Fence {
            generation: 1,
            ordinal: 1,
        },
        subscriptions: vec![SessionSubscription {
            filter: filter.to_owned(),
            qos,
            identifier: 0,
        }],
    }
}

fn write(section: TwinSection, json: &str) -> Command {
    write_as(WriteMode::Merge, section, json)
}

fn write_as(mode: WriteMode, section: TwinSection, json: &str) -> Command {
    Command::UpdateTwin {
        origin: WriteOrigin::Operator,
        writes: vec![SectionWrite {
            section,
            mode,
            json: json.to_owned(),
        }],
        condition: None,
    }
}

async fn connected() -> Fixture {
    let mut f = Fixture::new(HostLimits::default());
    f.call("register", "lamp", Command::register()).await.unwrap();
    f.call("open", "lamp", open(OLD)).await.unwrap();
    assert!(f.journal.downlinks().is_empty());
    f
}

/// The gateway of the older connection is notified of the takeover after the newer connection has committed.
#[tokio::test]
async fn taken_over_connection_is_notified_after_commit() {
    on_one_thread(async {
        let mut f = connected().await;
        f.journal.set_mode(JournalCommitMode::Manual);
        f.send("again", "lamp", open(NEW));
        f.wait_for_pending(1).await;
        assert!(f.journal.downlinks().is_empty());
        f.journal.commit_all();
        let downlinks = f.journal.downlinks();
        assert_eq!(downlinks.len(), 1);
        assert_eq!((downlinks[0].gateway, downlinks[0].generation), (OLD, 1));
        assert_eq!(downlinks[0].body, DownlinkBody::TakenOver);
    })
    .await;
}

/// The gateway may only have been unreachable, and nothing else would make it announce its sessions again.
#[tokio::test]
async fn gateway_presumed_lost_is_notified() {
    on_one_thread(async {
        let mut f = connected().await;
        let lost = Command::CloseSession {
            generation: 1,
            cause: CloseCause::GatewayLost,
        };
        f.call("lost", "lamp", lost).await.unwrap();
        let downlinks = f.journal.downlinks();
        assert_eq!(downlinks.len(), 1);
        assert_eq!((downlinks[0].gateway, downlinks[0].generation), (OLD, 1));
        assert_eq!(downlinks[0].body, DownlinkBody::MessagesWaiting);
    })
    .await;
}

/// A device that is disabled or deleted loses its connection.
#[tokio::test]
async fn disabled_or_deleted_device_is_disconnected() {
    let disable = Command::PatchDevice {
        gateway: None,
        credentials: None,
        status: Some(RegistrationStatus::Disabled),
        condition: Precondition::None,
    };
    let delete = Command::DeleteDevice {
        condition: Precondition::None,
    };
    for command in [disable, delete] {
        on_one_thread(async {
            let mut f = connected().await;
            f.call("gone", "lamp", command).await.unwrap();
            let downlinks = f.journal.downlinks();
            assert_eq!(downlinks.len(), 1);
            assert_eq!((downlinks[0].gateway, downlinks[0].generation), (OLD, 1));
            assert_eq!(downlinks[0].body, DownlinkBody::NotAuthorised);
        })
        .await;
    }
}

/// A connected device is notified of a change to `desired` at its subscription's QoS, and never of a change to `tags`.
#[tokio::test]
async fn desired_change_reaches_the_subscribed_connection() {
    on_one_thread(async {
        let mut f = connected().await;
        f.call("deaf", "lamp", write(TwinSection::Desired, r#"{"a":1}"#))
            .await
            .unwrap();
        assert!(f.journal.downlinks().is_empty(), "no subscription yet");
        f.call("sub", "lamp", subscribe("devices/lamp/twin/#", Qos::AtLeastOnce))
            .await
            .unwrap();
        f.call("tags", "lamp", write(TwinSection::Tags, r#"{"a":1}"#))
            .await
            .unwrap();
        assert!(f.journal.downlinks().is_empty());
        f.call(
            "desired",
            "lamp",
            write(TwinSection::Desired, r#"{"on":true,"a":null}"#),
        )
        .await
        .unwrap();
        let downlinks = f.journal.downlinks();
        assert_eq!(downlinks.len(), 1);
        assert_eq!((downlinks[0].gateway, downlinks[0].generation), (OLD, 1));
        let DownlinkBody::DesiredChanged { json, qos, version: 2 } = &downlinks[0].body else {
            panic!("{:?}", downlinks[0].body);
        };
        assert_eq!(*qos, Qos::AtLeastOnce);
        let patch: serde_json::Value = serde_json::from_str(json).unwrap();
        assert_eq!(patch, serde_json::json!({"on": true, "a": null, "$version": 2}));
    })
    .await;
}

/// After a replacement the patch also contains the removed members, so merging it into the device's copy yields the new
/// section.
#[tokio::test]
async fn replaced_desired_reaches_the_device_as_a_merge_patch() {
    on_one_thread(async {
        let mut f = connected().await;
        f.call("sub", "lamp", subscribe("devices/lamp/twin/desired", Qos::AtMostOnce))
            .await
            .unwrap();
        let old = r#"{"a":1,"b":{"c":1,"d":2},"e":[1]}"#;
        f.call("old", "lamp", write(TwinSection::Desired, old)).await.unwrap();
        let new = r#"{"b":{"d":3},"e":[1],"f":true}"#;
        f.call("new", "lamp", write_as(WriteMode::Replace, TwinSection::Desired, new))
            .await
            .unwrap();
        let downlinks = f.journal.downlinks();
        let DownlinkBody::DesiredChanged { json, .. } = &downlinks[1].body else {
            panic!("{:?}", downlinks[1].body);
        };
        let patch: serde_json::Value = serde_json::from_str(json).unwrap();
        let expected = serde_json::json!({"a": null, "b": {"c": null, "d": 3}, "f": true, "$version": 2});
        assert_eq!(patch, expected);
    })
    .await;
}
