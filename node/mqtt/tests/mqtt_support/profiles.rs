//! Test support for devices with a profile.

use actors::device::{AssignmentChange, CloudToDeviceMessage, Command, TwinSection};
use actors::id::TenantId;
use node_profile_catalog::ProfileSource;
use rmqtt_codec::v5::Packet;

use super::{Client5, GatewayFixture};

/// Stores `source` as the profile `own`.
pub fn put_profile(bench: &GatewayFixture, source: &str) {
    let draft = ProfileSource::draft("own", source).unwrap();
    bench.fake.define(draft.into_change(TenantId::DEFAULT, None));
}

/// Registers a device with the profile `own`.
pub fn register_with_profile(bench: &GatewayFixture, id: &str) {
    let change = AssignmentChange {
        profile: Some(Some("own".into())),
        ..AssignmentChange::default()
    };
    let command = Command::register().with_assignment(change);
    bench.fake.operate(id, command).unwrap();
}

/// Queues a message with this name. Its ID is its body.
pub fn send_named(bench: &GatewayFixture, device: &str, (name, body): (&str, &str)) {
    let message = Box::new(CloudToDeviceMessage {
        id: body.to_owned(),
        content_type: None,
        properties: vec![("hf-name".to_owned(), name.to_owned())],
        body: body.into(),
    });
    let ttl_secs = None;
    let command = Command::EnqueueMessage { message, ttl_secs };
    bench.fake.operate(device, command).unwrap();
}

pub fn reported(bench: &GatewayFixture, id: &str) -> String {
    let state = bench.fake.state(id);
    let json = state.twin.section(TwinSection::Reported).json.as_deref();
    json.unwrap_or("{}").to_owned()
}

/// Each stored message as `stream body`, and `!` if it carries the reason for a fallback.
pub fn stored(bench: &GatewayFixture, id: &str) -> Vec<String> {
    let mut lines = Vec::new();
    for row in bench.fake.rows(id) {
        let message = row.telemetry;
        let has_error = message.properties.iter().any(|(name, _)| name == "hf-profile-error");
        let (body, mark) = (
            String::from_utf8_lossy(&message.body),
            if has_error { " !" } else { "" },
        );
        lines.push(format!("{} {body}{mark}", message.stream));
    }
    lines
}

impl Client5 {
    /// The next publish as `topic payload`.
    pub async fn downlink(&mut self) -> String {
        let publish = self.published().await;
        format!("{} {}", publish.topic, String::from_utf8_lossy(&publish.payload))
    }

    pub async fn publish_accepted(&mut self, topic: &str, body: &str) {
        self.publish(1, topic, body).await;
        self.expect_accepted(1).await;
    }

    /// Asserts that the server has sent nothing so far.
    pub async fn expect_silence(&mut self) {
        self.send(Packet::PingRequest).await;
        let next = self.next().await;
        assert!(matches!(next, Some(Packet::PingResponse)), "{next:?}");
    }
}
