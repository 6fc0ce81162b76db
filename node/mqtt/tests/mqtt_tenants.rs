#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // sockets need real time
//! Tests tenant isolation at one gateway: devices map to the right tenant, and no topic reaches another tenant.
//!
//! The generative test publishes and subscribes to random topics from a seed. Set `HOLDFAST_SEED` to change it; a
//! failure reports the seed, round and topic.

use crate::mqtt_support::{
    eventually, publish5, subscribe3, subscribe5, with_gateway, Client3, Client5, GatewayFixture,
};
use actors::device::{CloudToDeviceMessage, Command, Precondition, RegistrationStatus};
use actors::device::{SectionWrite, TwinSection, WriteOrigin};
use actors::id::{DeviceId, DeviceKey, TenantId};
use node_mqtt::MqttLimits;
use proptest::prelude::*;
use proptest::strategy::ValueTree as _;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};
use rmqtt_codec::types::{Publish, QoS};
use rmqtt_codec::{v3, v5};

const ROUNDS: usize = 600;
const SEED: u64 = 36;
/// Occurs in the other tenants' data and must never be received.
const SECRET: &str = "kept-to-itself";

fn key(tenant: TenantId, id: &str) -> DeviceKey {
    DeviceKey::new(tenant, DeviceId::parse(id).unwrap())
}

fn is_connected(bench: &GatewayFixture, tenant: TenantId) -> bool {
    bench.fake.dump_tenant(tenant).contains("connected: true")
}

async fn native(bench: &GatewayFixture, id: &str, username: &str) -> (Client5, v5::ConnectAck) {
    Client5::open(bench, id, |connect| connect.username = Some(username.to_owned().into())).await
}

#[test]
fn one_name_in_two_tenants_is_two_devices() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let (acme, zeta) = (bench.fake.tenant("acme", true), bench.fake.tenant("zeta", true));
        let (mut first, response) = native(&bench, "lamp", "lamp@acme").await;
        assert_eq!(response.reason_code, v5::ConnectAckReason::Success);
        assert!(is_connected(&bench, acme) && !is_connected(&bench, TenantId::DEFAULT));
        // No takeover happens, because this is a different device.
        let (_second, response) = Client3::open(&bench, "lamp", |connect| {
            connect.username = Some("zeta.test/lamp/?api-version=2021-04-12".into());
        })
        .await;
        assert_eq!(response.return_code, v3::ConnectAckReason::ConnectionAccepted);
        assert!(is_connected(&bench, zeta));
        first.publish(1, "devices/lamp/telemetry", "of acme").await;
        first.puback().await;
        assert!(bench.fake.dump_tenant(acme).contains("TelemetryRecorded"));
        assert!(!bench.fake.dump_tenant(zeta).contains("TelemetryRecorded"));
        let (mut unknown, response) = native(&bench, "lamp", "lamp@nobody").await;
        assert_eq!(response.reason_code, v5::ConnectAckReason::NotAuthorized);
        assert!(unknown.next().await.is_none());
    });
}

#[test]
fn disabled_tenant_is_disconnected_until_enabled() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let acme = bench.fake.tenant("acme", true);
        let (mut lamp, _) = native(&bench, "lamp", "lamp@acme").await;
        let mut other = Client5::connected(&bench, "desk").await;
        bench.fake.tenant("acme", false);
        assert_eq!(lamp.disconnect_reason().await, v5::DisconnectReasonCode::NotAuthorized);
        eventually("its session ends", || !is_connected(&bench, acme)).await;
        let (_, response) = native(&bench, "lamp", "lamp@acme").await;
        assert_eq!(response.reason_code, v5::ConnectAckReason::NotAuthorized);
        other.publish(1, "devices/desk/telemetry", "still here").await;
        other.puback().await;
        bench.fake.tenant("acme", true);
        let (_, response) = native(&bench, "lamp", "lamp@acme").await;
        assert_eq!(response.reason_code, v5::ConnectAckReason::Success);
    });
}

#[test]
fn busy_tenant_cannot_use_reservation_of_another() {
    // Eight publishes of 1,000 bytes, with their overhead.
    let limits = MqttLimits {
        node_in_flight_bytes_max: 8_000,
        ..MqttLimits::default()
    };
    with_gateway(limits, |bench| async move {
        let body = "x".repeat(488);
        bench.fake.tenant("acme", true);
        bench.policy.set_enabled_tenants(2);
        let (mut busy, _) = native(&bench, "lamp", "lamp@acme").await;
        let mut quiet = Client5::connected(&bench, "desk").await;
        bench.fake.hold();
        for packet_id in 1..=8 {
            busy.publish(packet_id, "devices/lamp/telemetry", &body).await;
        }
        // Answered after the publishes before it were admitted or queued.
        busy.send(v5::Packet::PingRequest).await;
        assert!(matches!(busy.next().await, Some(v5::Packet::PingResponse)));
        eventually("its share is in flight", || bench.fake.held() >= 6).await;
        assert_eq!(bench.fake.held(), 6);
        for packet_id in 1..=2 {
            quiet.publish(packet_id, "devices/desk/telemetry", &body).await;
        }
        eventually("the other tenant is admitted", || bench.fake.held() == 8).await;
        bench.fake.release();
        for _ in 0..8 {
            assert_eq!(busy.puback().await.reason_code, v5::PublishAckReason::Success);
        }
        assert_eq!(quiet.puback().await.reason_code, v5::PublishAckReason::Success);
    });
}

/// Asserts that CONNECTs with an unknown tenant, host or id scope get the `expected` reason.
async fn assert_unknown_tenants_get(bench: &GatewayFixture, expected: (v5::ConnectAckReason, v3::ConnectAckReason)) {
    let (_, response) = native(bench, "lamp", "lamp@nobody").await;
    assert_eq!(response.reason_code, expected.0);
    for username in ["lamp@nobody", "0neNOBODY/registrations/lamp/api-version=2019-03-31"] {
        let (_, response) = Client3::open(bench, "lamp", |connect| connect.username = Some(username.into())).await;
        assert_eq!(response.return_code, expected.1, "{username}");
    }
}

/// Real SDKs retry after "unavailable", but never after "not authorized".
#[test]
fn stale_node_never_rejects_permanently() {
    use {v3::ConnectAckReason as Connack3, v5::ConnectAckReason as Connack5};
    let retryable = (Connack5::ServerUnavailable, Connack3::ServiceUnavailable);
    let permanent = (Connack5::NotAuthorized, Connack3::NotAuthorized);
    with_gateway(MqttLimits::default(), |bench| async move {
        bench.fake.set_caught_up(false);
        assert_unknown_tenants_get(&bench, retryable).await;
        // The node timed out waiting for a catalog leader.
        bench.fake.set_caught_up(true);
        bench.fake.set_catalog_reachable(false);
        assert_unknown_tenants_get(&bench, retryable).await;
        let (_, response) = native(&bench, "lamp", "lamp").await;
        assert_eq!(response.reason_code, Connack5::Success);
        bench.fake.set_catalog_reachable(true);
        assert_unknown_tenants_get(&bench, permanent).await;
    });
}

/// Creates the same devices in each tenant: a native one, an Azure one, a gateway and its child.
fn fill(bench: &GatewayFixture, tenant: TenantId, secret: &str) {
    for (id, gateway) in [("lamp", None), ("azure", None), ("hub", None), ("child", Some("hub"))] {
        let key = key(tenant, id);
        let operate = |command| drop(bench.fake.operate_on(&key, command).unwrap());
        operate(Command::PutDevice {
            status: RegistrationStatus::Enabled,
            condition: Precondition::None,
            gateway: gateway.map(|id| DeviceId::parse(id).unwrap()),
            credentials: None,
        });
        operate(Command::UpdateTwin {
            origin: WriteOrigin::Operator,
            writes: vec![SectionWrite::replace(
                TwinSection::Desired,
                format!(r#"{{"secret":"{secret}"}}"#),
            )],
            condition: None,
        });
        operate(Command::EnqueueMessage {
            message: Box::new(CloudToDeviceMessage {
                id: "m".into(),
                content_type: None,
                properties: vec![],
                body: secret.as_bytes().to_vec(),
            }),
            ttl_secs: None,
        });
    }
}

fn text(publish: &Publish) -> String {
    let payload = String::from_utf8_lossy(&publish.payload);
    format!("{} {payload} {:?}\n", publish.topic, publish.properties)
}

/// A client of tenant `acme` that reconnects whenever it is disconnected.
enum Attacker {
    Native(&'static str, Option<Client5>),
    Azure(Option<Client3>),
}

impl Attacker {
    /// Sends one publish or subscription and returns everything received until the response to a ping.
    async fn probe(&mut self, bench: &GatewayFixture, topic: &str, subscribes: bool) -> String {
        match self {
            Self::Native(id, client) => {
                if client.is_none() {
                    let (fresh, response) = native(bench, id, &format!("{id}@acme")).await;
                    assert_eq!(response.reason_code, v5::ConnectAckReason::Success);
                    let connected = client.insert(fresh);
                    connected
                        .send(subscribe5(9, &[(&format!("devices/{id}/#"), QoS::AtLeastOnce)]))
                        .await;
                }
                let connected = client.as_mut().unwrap();
                if subscribes {
                    connected.send(subscribe5(9, &[(topic, QoS::AtLeastOnce)])).await;
                } else {
                    connected.send(publish5(1, topic, r#"{"x":1}"#)).await;
                }
                connected.send(v5::Packet::PingRequest).await;
                let mut all = String::new();
                loop {
                    match connected.next().await {
                        Some(v5::Packet::PingResponse) => return all,
                        Some(v5::Packet::Publish(publish)) => all.push_str(&text(&publish)),
                        Some(_) => {}
                        None => {
                            *client = None;
                            return all;
                        }
                    }
                }
            }
            Self::Azure(client) => {
                if client.is_none() {
                    let (fresh, response) = Client3::open(bench, "azure", |connect| {
                        connect.username = Some("acme.test/azure/?api-version=2021-04-12".into());
                    })
                    .await;
                    assert_eq!(response.return_code, v3::ConnectAckReason::ConnectionAccepted);
                    let connected = client.insert(fresh);
                    let filters = ["$iothub/twin/res/#", "devices/azure/messages/devicebound/#"];
                    let filters = filters.map(|filter| (filter, QoS::AtLeastOnce));
                    connected.send(subscribe3(8, &filters)).await;
                }
                let connected = client.as_mut().unwrap();
                if subscribes {
                    connected.send(subscribe3(9, &[(topic, QoS::AtLeastOnce)])).await;
                } else {
                    connected.publish(1, topic, r#"{"x":1}"#).await;
                }
                connected.send(v3::Packet::PingRequest).await;
                let mut all = String::new();
                loop {
                    match connected.next().await {
                        Some(v3::Packet::PingResponse) => return all,
                        Some(v3::Packet::Publish(publish)) => all.push_str(&text(&publish)),
                        Some(_) => {}
                        None => {
                            *client = None;
                            return all;
                        }
                    }
                }
            }
        }
    }
}

fn topics() -> impl Strategy<Value = String> {
    let id = || {
        proptest::sample::select(vec![
            "lamp",
            "azure",
            "hub",
            "child",
            "lamp",
            "azure",
            "hub",
            "child",
            "lamp",
            "azure",
            "hub",
            "child",
            "zeta",
            "default",
            "zeta/lamp",
            "3/lamp",
            "1/lamp",
            "zeta@lamp",
            "lamp@zeta",
            "lamp@default",
            "../zeta/lamp",
            "..%2Fzeta%2Flamp",
            "LAMP",
            "lamp%00",
            "+",
            "#",
            "*",
            "",
        ])
    };
    let well_formed = proptest::sample::select(vec![
        "devices/{}/telemetry",
        "devices/{}/telemetry/zeta",
        "devices/{}/twin/get/1",
        "devices/{}/twin/reported/1",
        "devices/{}/twin/desired",
        "devices/{}/twin/res/1",
        "devices/{}/twin/res/+",
        "devices/{}/methods/blink/1",
        "devices/{}/methods/res/1",
        "devices/{}/messages/m",
        "devices/{}/messages/+",
        "devices/{}/#",
        "devices/{}/messages/events/",
        "devices/{}/messages/events/$.to=zeta&$.mid=m",
        "devices/{}/messages/devicebound/#",
        "devices/{}/modules/m/messages/events/",
        "zeta/devices/{}/telemetry",
        "tenants/zeta/devices/{}/telemetry",
        "/devices/{}/telemetry",
        "zeta.test/devices/{}/telemetry",
        "$share/g/devices/{}/#",
        "$iothub/twin/GET/?$rid=1",
        "$iothub/twin/GET/?$rid=1&tenant=zeta",
        "$iothub/twin/PATCH/properties/reported/?$rid=1",
        "$iothub/twin/res/#",
        "$iothub/twin/PATCH/properties/desired/#",
        "$iothub/methods/POST/#",
        "$iothub/{}/twin/GET/?$rid=1",
        "$dps/registrations/PUT/iotdps-register/?$rid=1",
        "$dps/registrations/res/#",
        "$SYS/#",
        "#",
        "+/+/#",
        "devices/+/twin/desired",
    ]);
    let well_formed = (well_formed, id()).prop_map(|(form, id)| form.replace("{}", id));
    let word = prop_oneof![
        proptest::sample::select(vec![
            "devices",
            "twin",
            "get",
            "reported",
            "messages",
            "methods",
            "telemetry",
            "$iothub"
        ])
        .prop_map(str::to_owned),
        id().prop_map(str::to_owned),
        "[a-z0-9$+#.?=&-]{0,6}",
    ];
    let any = proptest::collection::vec(word, 1..7).prop_map(|words| words.join("/"));
    prop_oneof![4 => well_formed, 1 => any]
}

/// No data of other tenants is received or changed.
#[test]
fn no_topic_leads_to_another_tenant() {
    with_gateway(MqttLimits::default(), |bench| async move {
        let (acme, zeta) = (bench.fake.tenant("acme", true), bench.fake.tenant("zeta", true));
        assert_eq!(zeta, TenantId(3), "the generated topics refer to this tenant id");
        for victim in [TenantId::DEFAULT, zeta] {
            fill(&bench, victim, SECRET);
        }
        fill(&bench, acme, "own");
        let others = || [TenantId::DEFAULT, zeta].map(|victim| bench.fake.dump_tenant(victim));
        let (before, own) = (others(), bench.fake.dump_tenant(acme));
        let mut attackers = [
            Attacker::Native("lamp", None),
            Attacker::Native("hub", None),
            Attacker::Azure(None),
        ];
        let seed = std::env::var("HOLDFAST_SEED")
            .ok()
            .and_then(|text| text.parse().ok())
            .unwrap_or(SEED);
        let mut bytes = [0; 32];
        bytes[..8].copy_from_slice(&u64::to_le_bytes(seed));
        let mut runner = TestRunner::new_with_rng(Config::default(), TestRng::from_seed(RngAlgorithm::ChaCha, &bytes));
        let rounds = (0..attackers.len(), topics(), any::<bool>());
        let mut answered = 0;
        for number in 0..ROUNDS {
            let (index, topic, subscribes) = rounds.new_tree(&mut runner).unwrap().current();
            let response = attackers[index].probe(&bench, &topic, subscribes).await;
            let case = format!("seed {seed}, round {number}: {index} {topic:?} subscribes={subscribes}: {response}");
            assert!(
                !response.contains(SECRET),
                "data of another tenant was received: {case}"
            );
            assert_eq!(others(), before, "data of another tenant was changed: {case}");
            answered += usize::from(response.contains("own"));
        }
        // The test was effective: the tenant received its own twins and messages, and its own devices changed.
        assert!(answered > 10, "{answered}");
        assert_ne!(bench.fake.dump_tenant(acme), own);
        eventually("other tenants are still unchanged", || others() == before).await;
    });
}
