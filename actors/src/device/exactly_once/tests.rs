//! A QoS 2 publish is stored once, through retries and on any connection.

use super::*;
use crate::device::{
    answer, apply, decide, AuthProof, OpenSession, Policy, PublishDelivery, SectionWrite, TelemetryMessage,
    TwinSection, WriteOrigin,
};
use crate::id::{DeviceKey, GatewayId, TenantId};
use crate::time::Timestamp;
use crate::wire::codec;

struct SessionFixture {
    state: DeviceState,
    fence: Fence,
    last: Command,
}

impl SessionFixture {
    fn new() -> Self {
        let mut fixture = Self {
            state: DeviceState::default(),
            fence: Fence {
                generation: 0,
                ordinal: 0,
            },
            last: Command::ReadDevice,
        };
        fixture.execute(Command::register());
        fixture.connect(true);
        fixture
    }

    fn execute(&mut self, command: Command) -> CommandResponse {
        let key = DeviceKey::new(TenantId::DEFAULT, DeviceId::parse("meter").unwrap());
        let policy = Policy {
            open_devices: true,
            ..Policy::default()
        };
        self.last = codec::decode(&codec::encode(&command)).unwrap();
        let before = self.state.clone();
        let events = decide(&key, &before, &self.last, &policy, Timestamp(0)).unwrap();
        for event in &events {
            apply(&mut self.state, event, Timestamp(0)).unwrap();
        }
        answer(&key.device, &before, &self.state, &command, &events)
    }

    fn connect(&mut self, clean_start: bool) {
        self.execute(Command::OpenSession(Box::new(OpenSession {
            gateway: GatewayId { node: 1, boot: 1 },
            clean_start,
            expiry_secs: 3600,
            keep_alive_secs: 60,
            protocol: 4,
            will: None,
            via: None,
            proof: AuthProof::Nothing,
            connect_id: 0,
            model: None,
        })));
        self.fence = Fence {
            generation: self.state.last_generation,
            ordinal: 0,
        };
    }

    /// Executes every step twice, as after a leader change.
    fn step(&mut self, packet_id: u16, step: impl FnOnce(Fence) -> ExactlyOnceStep) -> CommandResponse {
        self.fence.ordinal += 1;
        let (fence, step) = (self.fence, step(self.fence));
        let response = self.execute(ExactlyOnceCommand { fence, packet_id, step }.into());
        let version = self.state.version;
        self.execute(self.last.clone());
        assert_eq!(self.state.version, version, "a retry has changed the device");
        response
    }

    fn send(&mut self, packet_id: u16, digest: u64, command: impl FnOnce(WriteOrigin) -> Command) -> CommandResponse {
        self.step(packet_id, |fence| {
            let dup = true;
            let delivery = Some(PublishDelivery { packet_id, dup, digest });
            ExactlyOnceStep::Publish {
                digest,
                may_be_stored: true,
                command: Box::new(command(WriteOrigin::Session { fence, delivery })),
            }
        })
    }

    /// Returns the number of stored messages.
    fn publish(&mut self, packet_id: u16, digest: u64) -> u64 {
        let telemetry = TelemetryMessage::default();
        self.send(packet_id, digest, |origin| Command::RecordTelemetry {
            origin,
            telemetry,
        });
        self.state.telemetry.last_seq
    }

    fn report(&mut self, packet_id: u16, json: &str) -> CommandResponse {
        self.send(packet_id, 7, |origin| Command::UpdateTwin {
            origin,
            writes: vec![SectionWrite::merge(TwinSection::Reported, json.to_owned())],
            condition: None,
        })
    }
}

#[test]
fn unreleased_publishes_are_stored_once_on_any_connection() {
    let mut session = SessionFixture::new();
    for _ in 0..3 {
        // More than the deduplication window of QoS 1.
        for packet_id in 1..=100 {
            session.publish(packet_id, 7);
        }
        session.connect(false);
    }
    assert_eq!(session.state.telemetry.last_seq, 100);
}

#[test]
fn a_reused_packet_id_is_a_new_message() {
    let mut session = SessionFixture::new();
    assert_eq!(session.publish(1, 7), 1);
    session.connect(false);
    session.step(1, |_| ExactlyOnceStep::Release);
    assert_eq!(session.state.session.as_ref().unwrap().unreleased, None);
    assert_eq!(session.publish(1, 7), 2, "the same payload after the release");
    assert_eq!(session.publish(1, 8), 3, "another payload without a release");
}

#[test]
fn a_clean_start_and_a_restore_forget_the_packet_ids() {
    let mut session = SessionFixture::new();
    session.publish(1, 7);
    session.connect(true);
    assert_eq!(session.state.unreleased(1), None);
    session.publish(2, 7);
    session.state.restored(Timestamp(0), 1);
    assert_eq!(session.state.unreleased(2), None);
}

#[test]
fn a_twin_patch_is_applied_once_and_a_refused_one_holds_no_id() {
    let mut session = SessionFixture::new();
    session.report(1, r#"{"a":1}"#);
    session.report(2, r#"{"a":2}"#);
    session.connect(false);
    session.report(1, r#"{"a":1}"#);
    let reported = session.state.twin.section(TwinSection::Reported);
    assert_eq!(reported.json.as_deref(), Some(r#"{"a":2}"#));
    assert!(matches!(session.report(3, "["), CommandResponse::Refused(_)));
    assert_eq!(session.state.unreleased(3), None);
}

#[test]
fn a_release_finds_the_child_until_the_delegation_ends() {
    let (mut session, child) = (SessionFixture::new(), DeviceId::parse("door").unwrap());
    session.step(1, |_| ExactlyOnceStep::Delegate(child.clone()));
    for _ in 0..2 {
        session.connect(false);
        let response = session.step(1, |_| ExactlyOnceStep::Release);
        assert_eq!(response, CommandResponse::Delegated(child.clone()));
    }
    session.step(1, |_| ExactlyOnceStep::EndDelegation);
    assert_eq!(session.step(1, |_| ExactlyOnceStep::Release), CommandResponse::Done);
}

#[test]
fn a_client_that_never_releases_has_bounded_state() {
    let mut state = SessionFixture::new().state;
    for packet_id in 0..=UNRELEASED_MAX as u16 {
        let packet = Some(UnreleasedPacket::Stored { digest: 7 });
        PacketIdChanged { packet_id, packet }.apply(&mut state);
    }
    assert!(state.unreleased(0).is_none() && state.unreleased(1).is_some());
}
