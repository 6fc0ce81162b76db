#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // tests run in real time
//! Consumer guarantees on every protocol: permissions, quotas, retryable errors, isolation from stalled consumers, and
//! lag metrics.

use std::collections::BTreeMap;

use holdfast_tests::clients::amqp::{self, Amqp, ReceiverLinkOptions};
use holdfast_tests::clients::dev::{DevCluster, DevClusterNode};
use holdfast_tests::clients::http::TestHttpClient;
use holdfast_tests::clients::kafka::{self, RawKafkaClient};
use holdfast_tests::clients::raw::{self, RawMqttClient};
use holdfast_tests::clients::{deploy, eventually, wait_until};
use rand::rngs::SmallRng;
use rand::{Rng as _, SeedableRng as _};
use serde_json::{json, Value};

use super::client_groups::SessionOptions;

pub(super) const NO_MEMBER: (i32, &str) = (-1, "");
const UNKNOWN_MEMBER_ID: i16 = 25;
const TOPIC_AUTHORIZATION_FAILED: i16 = 29;
pub(super) const GROUP_AUTHORIZATION_FAILED: i16 = 30;
const SASL_AUTHENTICATION_FAILED: i16 = 58;
pub(super) const MQTT_NOT_AUTHORIZED: u8 = 0x87;
const MQTT_SERVER_UNAVAILABLE: u8 = 0x88;
const MQTT_SERVER_BUSY: u8 = 0x89;
const MQTT_QUOTA_EXCEEDED: u8 = 0x97;
const AMQP_UNAUTHORIZED: &str = "amqp:unauthorized-access";
const AMQP_SERVER_BUSY: &str = "com.microsoft:server-busy";
pub(super) const PARTITION: &str = "telemetry/ConsumerGroups/$Default/Partitions/0";
pub(super) const TELEMETRY: &str = "devices/+/telemetry/#";

/// One shard, with the device `pump`.
pub(super) fn cluster(nodes: u16) -> DevCluster {
    let cluster = DevCluster::up_with_options(nodes, &["--shards", "1", "--allow-drills"], &[]);
    cluster.http(1).register("pump");
    cluster
}

pub(super) fn send(http: &TestHttpClient, body: impl Into<Vec<u8>>) {
    http.post("/api/v1/devices/pump/telemetry", body).expect(201);
}

pub(super) struct ConsumerToken {
    pub id: String,
    pub secret: String,
    permissions: Vec<Value>,
}

pub(super) fn create_token(http: &TestHttpClient, tenant: Option<&str>, mut settings: Value) -> ConsumerToken {
    if settings["name"].is_null() {
        settings["name"] = json!("consumer");
    }
    let headers: Vec<_> = tenant.map(|name| ("Holdfast-Tenant", name)).into_iter().collect();
    let created = http.send("POST", "/api/v1/tokens", &headers, settings.to_string());
    let created = created.expect(201).json();
    ConsumerToken {
        id: created["id"].as_str().unwrap().to_owned(),
        secret: created["token"].as_str().unwrap().to_owned(),
        permissions: created["permissions"].as_array().unwrap().clone(),
    }
}

pub(super) fn kafka(node: &DevClusterNode, token: &str) -> Result<RawKafkaClient, Option<i16>> {
    RawKafkaClient::sign_in(node.kafka.unwrap(), token)
}

pub(super) fn amqp(node: &DevClusterNode, token: &str) -> Result<Amqp, String> {
    Amqp::sign_in(node.amqp.unwrap(), token)
}

/// The error is the reason code of the CONNACK.
fn mqtt(node: &DevClusterNode, token: &str) -> Result<RawMqttClient, u8> {
    let mut client = RawMqttClient::open(node.mqtt);
    client.send(&raw::connect_as(5, "", Some("test"), Some(token.as_bytes())));
    match client.next_packet().unwrap().1[1] {
        0 => Ok(client),
        code => Err(code),
    }
}

fn subscribe(node: &DevClusterNode, token: &str, filter: &str) -> Result<RawMqttClient, u8> {
    let mut client = mqtt(node, token)?;
    client.send(&raw::subscribe(5, 1, filter, 0));
    match client.next_packet().unwrap() {
        (0x90, body) if body.last() == Some(&0) => Ok(client),
        (0x90, body) => Err(*body.last().unwrap()),
        (_, disconnect) => Err(disconnect[0]),
    }
}

pub(super) fn contains(bytes: &[u8], text: &str) -> bool {
    memchr::memmem::find(bytes, text.as_bytes()).is_some()
}

/// Tries an operation with one token. Each method returns whether it was permitted, and fails the test on any error
/// that is not a denial.
struct PermissionProbe<'a> {
    node: DevClusterNode,
    admin: &'a TestHttpClient,
    token: &'a ConsumerToken,
}

impl PermissionProbe<'_> {
    fn http(&self, method: &str, path: &str, body: &str) -> bool {
        let http = TestHttpClient::new(self.node.http, &self.token.secret);
        let status = http.send(method, &format!("/api/v1/{path}"), &[], body).status;
        assert!(matches!(status, 200..=204 | 403), "{method} {path}: {status}");
        status != 403
    }

    fn kafka(&self, request: impl FnOnce(&mut RawKafkaClient) -> i16) -> bool {
        let code = match kafka(&self.node, &self.token.secret) {
            Ok(mut client) => request(&mut client),
            Err(code) => code.unwrap(),
        };
        let denials = [
            SASL_AUTHENTICATION_FAILED,
            GROUP_AUTHORIZATION_FAILED,
            TOPIC_AUTHORIZATION_FAILED,
        ];
        assert!(code == 0 || denials.contains(&code), "Kafka error {code}");
        code == 0
    }

    fn amqp(&self, attach: impl FnOnce(&mut Amqp) -> Result<u32, String>) -> bool {
        let Err(error) = amqp(&self.node, &self.token.secret).and_then(|mut client| attach(&mut client)) else {
            return true;
        };
        let denials = ["SASL outcome 1", AMQP_UNAUTHORIZED, "amqp:not-allowed"];
        assert!(denials.iter().any(|denial| error.contains(denial)), "{error}");
        false
    }

    fn mqtt(&self, request: impl FnOnce(&DevClusterNode, &str) -> Result<(), u8>) -> bool {
        let result = request(&self.node, &self.token.secret);
        assert!(matches!(result, Ok(()) | Err(MQTT_NOT_AUTHORIZED)), "{result:?}");
        result.is_ok()
    }

    /// A group at offset 0, created by an administrator.
    fn group(&self, suffix: &str) -> String {
        let name = format!("{}-{suffix}", self.token.id);
        let path = format!("/api/v1/groups/{name}/cursors");
        self.admin.post(&path, r#"{"to":"oldest"}"#).expect(200);
        name
    }

    fn is_permitted(&self, operation: &str, protocol: &str) -> bool {
        let no_options = ReceiverLinkOptions::default();
        match (operation, protocol) {
            ("read a feed", "HTTP") => self.http("GET", "feeds/telemetry/0", ""),
            ("read a feed", "Kafka") => self.kafka(|client| client.fetch(0).unwrap().0),
            ("read a feed", "AMQP") => self.amqp(|client| client.receiver(PARTITION, no_options)),
            ("read a feed", "MQTT") => self.mqtt(|node, token| subscribe(node, token, TELEMETRY).map(drop)),
            ("describe consumer groups", "HTTP") => self.http("GET", "groups", ""),
            ("describe consumer groups", "Kafka") => self.kafka(|client| client.request((16, 0), &[]).unwrap().i16()),
            ("consume as a group member", "Kafka") => self.kafka(|client| {
                let group = self.group("member");
                let (generation, member) = client.join(&group).unwrap();
                client.commit(&group, (generation, &member), 1)
            }),
            ("consume as a group member", "AMQP") => {
                let address = format!("telemetry/ConsumerGroups/{}/Partitions/0", self.token.id);
                let epoch = Some(1);
                self.amqp(|client| client.receiver(&address, ReceiverLinkOptions { epoch, ..no_options }))
            }
            ("consume as a group member", "MQTT") => {
                self.mqtt(|node, token| subscribe(node, token, &format!("$share/g/{TELEMETRY}")).map(drop))
            }
            ("set a group's offsets", "HTTP") => {
                let path = format!("groups/{}/cursors", self.group("set"));
                self.http("POST", &path, r#"{"to":"end"}"#)
            }
            ("set a group's offsets", "Kafka") => self.kafka(|client| client.commit(&self.group("set"), NO_MEMBER, 1)),
            ("delete a group", "HTTP") => self.http("DELETE", &format!("groups/{}", self.group("delete")), ""),
            ("delete a group", "Kafka") => self.kafka(|client| client.delete_group(&self.group("delete"))),
            ("delete a group", "MQTT") => {
                let id = &self.token.id;
                let other = create_token(self.admin, None, json!({"name": id, "role": "auditor"}));
                drop(
                    SessionOptions::persistent(id)
                        .subscribe(self.node.mqtt, &other.secret)
                        .unwrap(),
                );
                self.mqtt(|node, token| SessionOptions::clean(id).subscribe(node.mqtt, token).map(drop))
            }
            ("send a message to a device", "HTTP") => self.http("POST", "devices/pump/messages", r#"{"payload":1}"#),
            ("send a message to a device", "AMQP") => self.amqp(|client| client.sender("/messages/devicebound")),
            ("read a device's feedback", "HTTP") => self.http("GET", "devices/pump/messages/feedback", ""),
            ("consume the feedback queue", "AMQP") => {
                self.amqp(|client| client.receiver("/messages/servicebound/feedback", no_options))
            }
            ("write telemetry", "HTTP") => self.http("POST", "devices/pump/telemetry", "1"),
            ("write telemetry", "Kafka") => self.kafka(RawKafkaClient::produce),
            ("write telemetry", "AMQP") => self.amqp(|client| client.sender("telemetry")),
            ("write telemetry", "MQTT") => self.mqtt(|node, token| {
                let mut client = mqtt(node, token)?;
                client.send(&raw::publish(5, "devices/pump/telemetry", 1, false, b"1"));
                Some(client.puback(1)).filter(|code| *code != 0).map_or(Ok(()), Err)
            }),
            ("run SQL queries", "HTTP") => self.http("POST", "sql", "SELECT 1"),
            _ => panic!("no test case for {operation:?} over {protocol}, which the table lists"),
        }
    }
}

/// A unit test compares the documented table with the one in the code.
#[test]
fn every_protocol_enforces_the_permission_table() {
    let cluster = cluster(1);
    let admin = cluster.http(1);
    send(&admin, "1");
    let page = deploy::text("docs/reference/access.md");
    let table = page.lines().skip_while(|line| !line.starts_with("| operation |"));
    let rows: Vec<Vec<&str>> = table
        .take_while(|line| line.starts_with('|'))
        .map(|line| line.trim_matches('|').split('|').map(str::trim).collect())
        .collect();
    assert_eq!(rows[0][2..], ["HTTP", "Kafka", "AMQP", "MQTT"]);
    let roles = ["owner", "operator", "developer", "auditor"].map(|role| json!({ "role": role }));
    let scopes = ["devices:read", "messages:write", "tokens:read"];
    let scoped = scopes.map(|scope| json!({"role": "owner", "scopes": [scope]}));
    for settings in roles.into_iter().chain(scoped) {
        let token = create_token(&admin, None, settings.clone());
        let has = |permission: &str| token.permissions.contains(&json!(permission));
        let probe = PermissionProbe {
            node: cluster.node(1),
            admin: &admin,
            token: &token,
        };
        for row in &rows[2..] {
            let cells = rows[0].iter().zip(row).skip(2);
            for (protocol, cell) in cells.filter(|(_, cell)| !cell.is_empty()) {
                let can_connect = has("devices:read") || ["HTTP", "AMQP"].contains(protocol);
                let expected = has(row[1].trim_matches('`')) && can_connect && *cell != "refused";
                let permitted = probe.is_permitted(row[0], protocol);
                assert_eq!(permitted, expected, "{} over {protocol} with {settings}", row[0]);
            }
        }
    }
    cluster.assert_no_panic();
}

#[test]
fn internal_groups_are_reserved_and_membership_is_checked() {
    let cluster = cluster(1);
    let (admin, node, owner) = (cluster.http(1), cluster.node(1), cluster.file().token);
    let mut client = kafka(&node, &owner).unwrap();
    for group in ["route/all", "mqtt/lake", "$share/g/#", "eventhub/$feedback"] {
        assert_eq!(client.commit(group, NO_MEMBER, 1), GROUP_AUTHORIZATION_FAILED);
        assert_eq!(client.commit(group, (1, "member"), 1), GROUP_AUTHORIZATION_FAILED);
        assert_eq!(client.join(group), Err(GROUP_AUTHORIZATION_FAILED));
        assert_eq!(client.delete_group(group), GROUP_AUTHORIZATION_FAILED);
        let path = format!(
            "/api/v1/groups/{}/cursors",
            group.replace('/', "%2F").replace('#', "%23")
        );
        admin.post(&path, r#"{"to":"end"}"#).problem(404);
    }
    let feedback = "changes/ConsumerGroups/$feedback/Partitions/0";
    let refused = amqp(&node, &owner)
        .unwrap()
        .receiver(feedback, ReceiverLinkOptions::default());
    assert!(refused.unwrap_err().contains("reserved"));
    assert_eq!(admin.get_json("/api/v1/groups")["items"], json!([]));

    // A read-only token does not become a member by claiming a generation.
    let auditor = create_token(&admin, None, json!({"role": "auditor"}));
    assert_eq!(client.commit("billing", NO_MEMBER, 0), 0);
    let mut read_only = kafka(&node, &auditor.secret).unwrap();
    assert_eq!(read_only.commit("billing", (1, "member"), 9), UNKNOWN_MEMBER_ID);
    assert_eq!(client.committed("billing"), 0);

    // A link does not outlive the permission with which it was attached.
    let mut sender = amqp(&node, &owner).unwrap();
    sender.sender("/messages/devicebound").unwrap();
    let cbs = sender.sender("$cbs").unwrap();
    sender.put_token(cbs, &auditor.secret);
    assert!(sender.expect(amqp::DETACH).unwrap().contains(AMQP_UNAUTHORIZED));
}

/// Idle connections of one token, one for each protocol.
struct Connections(RawKafkaClient, Amqp, RawMqttClient);

impl Connections {
    fn open(node: &DevClusterNode, token: &str) -> Self {
        let mut amqp = amqp(node, token).unwrap();
        let handle = amqp.receiver(PARTITION, ReceiverLinkOptions::default()).unwrap();
        amqp.flow(handle, 10);
        let mqtt = subscribe(node, token, TELEMETRY).unwrap();
        Self(kafka(node, token).unwrap(), amqp, mqtt)
    }

    #[track_caller]
    fn assert_closed(mut self, amqp_condition: &str, mqtt_reason: u8) {
        assert!(self.0.receive().is_none());
        let (Ok(error) | Err(error)) = self.1.expect(amqp::CLOSE);
        assert!(error.contains(amqp_condition), "{error}");
        assert_eq!(self.2.disconnect_reason(), mqtt_reason);
    }
}

#[test]
fn quotas_revocation_and_disabling_apply_to_every_protocol() {
    let cluster = cluster(1);
    let (admin, node) = (cluster.http(1), cluster.node(1));
    let tenant = json!({"name": "acme", "quota": {"connections": 3}});
    admin.post("/api/v1/tenants", tenant.to_string()).expect(201);
    let [revoked, disabled] = [(); 2].map(|()| create_token(&admin, Some("acme"), json!({"role": "auditor"})));

    let connections = Connections::open(&node, &revoked.secret);
    assert_eq!(kafka(&node, &revoked.secret).err(), Some(None));
    assert_eq!(mqtt(&node, &revoked.secret).err(), Some(MQTT_QUOTA_EXCEEDED));
    let over_quota = amqp(&node, &revoked.secret).and_then(|mut client| client.expect(amqp::ATTACH));
    assert!(over_quota.unwrap_err().contains("connection quota"));
    let other_tenant = Connections::open(&node, &cluster.file().token);

    let path = format!("/api/v1/tokens/{}", revoked.id);
    admin
        .send("DELETE", &path, &[("Holdfast-Tenant", "acme")], "")
        .expect(204);
    connections.assert_closed(AMQP_UNAUTHORIZED, MQTT_NOT_AUTHORIZED);
    wait_until("the quota is released", || {
        let tenant = admin.get_json("/api/v1/tenants/acme");
        tenant["use"]["connections"] == 0
    });

    let connections = Connections::open(&node, &disabled.secret);
    admin.patch("/api/v1/tenants/acme", r#"{"enabled":false}"#).expect(200);
    connections.assert_closed(AMQP_UNAUTHORIZED, MQTT_NOT_AUTHORIZED);
    let Connections(mut kafka, ..) = other_tenant;
    assert_eq!(kafka.fetch(0).unwrap().0, 0);
}

#[test]
fn one_tenant_cannot_take_all_connections() {
    let cluster = cluster(1);
    let (admin, node) = (cluster.http(1), cluster.node(1));
    admin.post("/api/v1/tenants", r#"{"name":"acme"}"#).expect(201);
    let token = create_token(&admin, Some("acme"), json!({"role": "auditor"})).secret;
    let over_kafka: Vec<RawKafkaClient> = (0..512).map_while(|_| kafka(&node, &token).ok()).collect();
    let over_mqtt: Vec<RawMqttClient> = (0..256).map_while(|_| mqtt(&node, &token).ok()).collect();
    assert_eq!((over_kafka.len(), over_mqtt.len()), (384, 192));
    Connections::open(&node, &cluster.file().token);
}

#[test]
fn new_token_is_never_denied_by_a_lagging_node() {
    let cluster = cluster(3);
    let leader = eventually("the catalog has a leader", || {
        cluster.http(1).get("/api/v1/cluster").json()["catalog"]["leader"].as_u64()
    });
    let leader = usize::try_from(leader).unwrap();
    let (admin, lagging) = (cluster.http(leader), leader % 3 + 1);
    let lease = json!({"fault": {"kind": "link.latency", "peer": lagging, "ms": 200}, "ttl_ms": 120_000});
    let installed = admin.put("/api/v1/chaos/leases/slow", lease.to_string());
    assert!(installed.status < 300);
    let node = cluster.node(lagging);
    let token = || create_token(&admin, None, json!({"role": "auditor"})).secret;
    // Each attempt has a new token, and may only fail with a retryable error.
    eventually("Kafka accepts a new token", || {
        kafka(&node, &token()).inspect_err(|code| assert_eq!(*code, None)).ok()
    });
    eventually("AMQP accepts a new token", || {
        let result = amqp(&node, &token());
        result.inspect_err(|error| assert_eq!(error, "SASL outcome 4")).ok()
    });
    eventually("MQTT accepts a new token", || {
        let result = mqtt(&node, &token());
        result
            .inspect_err(|code| assert_eq!(*code, MQTT_SERVER_UNAVAILABLE))
            .ok()
    });
}

#[test]
fn an_isolated_or_starting_node_gives_retryable_errors() {
    let cluster = cluster(3);
    let (admin, node) = (cluster.http(1), cluster.node(1));
    let token = create_token(&admin, None, json!({"role": "auditor"})).secret;
    // Another node accepts a new token immediately.
    assert_ne!(
        kafka(&cluster.node(3), &token).err(),
        Some(Some(SASL_AUTHENTICATION_FAILED))
    );
    eventually("node 1 accepts the token", || kafka(&node, &token).ok());
    let connections = Connections::open(&node, &token);
    let lease = json!({"fault": {"kind": "link.drop", "peer": "*"}, "ttl_ms": 120_000});
    let installed = admin.put("/api/v1/chaos/leases/isolate", lease.to_string());
    assert!(installed.status < 300);
    connections.assert_closed(AMQP_SERVER_BUSY, MQTT_SERVER_BUSY);
    let assert_retryable = || {
        assert_eq!(kafka(&node, &token).err(), Some(None));
        assert_eq!(amqp(&node, &token).err().unwrap(), "SASL outcome 4");
        assert_eq!(mqtt(&node, &token).err(), Some(MQTT_SERVER_UNAVAILABLE));
        TestHttpClient::new(node.http, &token)
            .get("/api/v1/feeds/telemetry/0")
            .problem(503);
    };
    assert_retryable();
    admin.get("/api/v1/feeds/telemetry/0").problem(503);
    eventually("the majority serves", || {
        let (code, _) = kafka(&cluster.node(2), &token).ok()?.fetch(0)?;
        (code == 0).then_some(())
    });

    (1..=3).for_each(|id| cluster.kill(id));
    std::thread::scope(|scope| {
        // The scope fails the test if this start fails.
        scope.spawn(|| cluster.start(1));
        eventually("the node listens", || std::net::TcpStream::connect(node.kafka?).ok());
        // The node cannot catch up before a second one starts.
        assert_ne!(kafka(&node, &token).err(), Some(Some(SASL_AUTHENTICATION_FAILED)));
        assert_ne!(amqp(&node, &token).err().as_deref(), Some("SASL outcome 1"));
        // The first command may still hold the directory's lock.
        let (code, text) = eventually("the directory is unlocked", || {
            let (code, text) = cluster.run(&["start", "2"]);
            (!text.contains("is locked")).then_some((code, text))
        });
        assert_eq!(code, 0, "cluster start 2: {text}");
    });
    eventually("the node serves again", || kafka(&node, &token).ok());
}

#[test]
fn stalled_consumers_and_bad_records_block_no_other_consumer() {
    let cluster = cluster(1);
    let (admin, node, token) = (cluster.http(1), cluster.node(1), cluster.file().token);
    let mut subscriber = subscribe(&node, &token, TELEMETRY).unwrap();
    let mut device = RawMqttClient::connected(node.mqtt, 5, "pump");
    let properties = [("firm\tware", "1.4.2\n")];
    device.send(&raw::publish_with("devices/pump/telemetry", 1, &properties, b"21"));
    assert_eq!(device.puback(1), 0);
    let (_, publish) = subscriber.next_packet().unwrap();
    assert!(contains(&publish, "firm%09ware") && contains(&publish, "1.4.2%0A"));
    drop(subscriber);

    for _ in 0..20 {
        send(&admin, format!("\"{}\"", "x".repeat(250_000)));
    }
    let stalled: Vec<RawKafkaClient> = (0..20)
        .map(|_| {
            let mut client = kafka(&node, &token).unwrap();
            // More than the socket buffers can hold.
            for _ in 0..4 {
                client.send((1, 4), &kafka::fetch_request(0, 50 << 20));
            }
            client.await_response();
            client
        })
        .collect();
    let mut healthy = kafka(&node, &token).unwrap();
    for offset in 0..=20 {
        let (code, records) = healthy.fetch(offset).unwrap();
        assert!(code == 0 && !records.is_empty(), "offset {offset}: error {code}");
    }
    drop(stalled);
}

#[test]
fn each_groups_lag_is_exported_by_one_node() {
    let cluster = DevCluster::up_with_options(3, &["--shards", "3"], &[]);
    let admin = cluster.http(1);
    admin.register("pump");
    let groups = ["a", "b", "c", "d"];
    for group in groups {
        let path = format!("/api/v1/groups/{group}/cursors");
        admin.post(&path, r#"{"to":"oldest"}"#).expect(200);
    }
    (0..5).for_each(|number| send(&admin, number.to_string()));
    let nodes = [1, 2, 3].map(|id| cluster.http(id));
    let lag = |group: &str| -> f64 {
        let series = format!(r#"holdfast_consumer_group_lag{{tenant="default",group="{group}",topic="telemetry"}}"#);
        nodes.iter().map(|http| http.metric(&series)).sum()
    };
    wait_until("every group has a lag of 5", || groups.map(&lag) == [5.0; 4]);
    admin.delete("/api/v1/groups/a").expect(204);
    admin.post("/api/v1/groups/b/cursors", r#"{"to":"end"}"#).expect(200);
    wait_until("the lag is updated", || groups.map(&lag) == [0.0, 0.0, 5.0, 5.0]);
    for http in &nodes {
        wait_until("all series of the deleted group are removed", || {
            !contains(&http.get("/metrics").body, r#"group="a""#)
        });
    }
}

#[test]
fn a_persistent_session_resumes_each_of_its_subscriptions() {
    let cluster = cluster(1);
    let (admin, node, token) = (cluster.http(1), cluster.node(1), cluster.file().token);
    admin.register("lamp");
    let connect = || {
        // MQTT 3.1.1 with a user name and a password, without the clean-session flag.
        let fields = [
            raw::text("MQTT"),
            vec![4, 0xc0, 0, 60],
            raw::text("lake"),
            raw::text("test"),
            raw::text(&token),
        ];
        let mut client = RawMqttClient::open(node.mqtt);
        client.send(&raw::packet(0x10, &fields.concat()));
        assert_eq!(client.next_packet().unwrap().1[1], 0);
        client
    };
    let subscribe_to = |client: &mut RawMqttClient, device: &str| {
        client.send(&raw::subscribe(4, 1, format!("devices/{device}/telemetry"), 0));
        assert_eq!(client.next_packet().unwrap().0, 0x90);
    };
    let mut client = connect();
    subscribe_to(&mut client, "pump");
    subscribe_to(&mut client, "lamp");
    drop(client);
    wait_until("the first connection is closed", || {
        admin.metric("holdfast_mqtt_readers ") == 0.0
    });
    send(&admin, "1");
    admin.post("/api/v1/devices/lamp/telemetry", "2").expect(201);
    let mut client = connect();
    for device in ["pump", "lamp"] {
        subscribe_to(&mut client, device);
        let (_, publish) = client.next_packet().unwrap();
        assert!(contains(&publish, device), "{device}");
    }
}

#[test]
fn kafka_responses_match_kafka() {
    let cluster = cluster(1);
    let mut client = kafka(&cluster.node(1), &cluster.file().token).unwrap();
    assert_eq!(client.commit("billing", NO_MEMBER, 0), 0);
    assert_eq!(client.commit("billing", NO_MEMBER, -1), 0);
    assert_eq!(client.committed("billing"), -1);

    let mut describe = |topic: &str| {
        let resource = [vec![2], raw::text(topic), vec![0xff; 4]].concat();
        let mut response = client.request((32, 0), &kafka::one(&resource)).unwrap();
        let code = response.skip(8).i16();
        response.text();
        response.skip(1).text();
        let configs = (0..response.i32()).map(|_| {
            let config = (response.text(), response.text());
            response.skip(3);
            config
        });
        (code, configs.collect::<BTreeMap<_, _>>())
    };
    assert_eq!(describe("telemetry").1["retention.ms"], "86400000");
    assert_eq!(describe("nothing"), (3, BTreeMap::new()));

    assert!(client.request((1, 3), &[]).is_none());
    wait_until("the log names the setting to change", || {
        cluster.log(1).contains("kafka_version")
    });
}

#[test]
fn event_hubs_responses_match_azure() {
    let cluster = cluster(1);
    let (admin, node, token) = (cluster.http(1), cluster.node(1), cluster.file().token);
    (0..3).for_each(|number| send(&admin, number.to_string()));
    let connect = || amqp(&node, &token).unwrap();
    let after = |offset| ReceiverLinkOptions {
        after: Some(offset),
        ..ReceiverLinkOptions::default()
    };
    connect().receiver(PARTITION, after("2")).unwrap();
    let error = connect().receiver(PARTITION, after("3")).unwrap_err();
    assert!(error.contains("the last offset in partition 0 is 2"), "{error}");

    let mut reader = connect();
    let options = ReceiverLinkOptions {
        capability: Some("com.microsoft:enable-receiver-runtime-metric"),
        epoch: Some(1),
        ..after("-1")
    };
    let handle = reader.receiver(PARTITION, options).unwrap();
    reader.flow(handle, 1);
    let event = reader.expect(amqp::TRANSFER).unwrap();
    assert!(event.contains("last_enqueued_sequence_number"), "{event}");

    // An epoch's ownership of the partition ends when its connection closes.
    assert!(connect()
        .receiver(PARTITION, after("-1"))
        .unwrap_err()
        .contains("stolen"));
    drop(reader);
    eventually("the partition is free", || {
        connect().receiver(PARTITION, after("-1")).ok()
    });
}

/// The request parsers run inside their handlers, so this needs a node. `HOLDFAST_SEED` chooses the seed.
#[test]
fn random_kafka_requests_never_cause_a_panic() {
    let seed = std::env::var("HOLDFAST_SEED").map_or(1, |text| text.parse().unwrap());
    println!("repeat with HOLDFAST_SEED={seed}");
    let mut random = SmallRng::seed_from_u64(seed);
    let cluster = cluster(1);
    let (node, token) = (cluster.node(1), cluster.file().token);
    // Without JoinGroup, which may wait for other members.
    let keys = [0, 2, 3, 8, 9, 10, 12, 13, 14, 15, 16, 17, 18, 22, 32, 36, 42];
    let numbers = [0, 0, 1, 1, 1, 2, -1, -2, i32::MAX, i32::MIN].map(|number| number.to_be_bytes().to_vec());
    let others = [raw::text(kafka::TOPIC), raw::text(""), vec![0xff; 2], vec![0]];
    let fields = [&numbers[..], &others, &others].concat();
    let mut client = kafka(&node, &token).unwrap();
    for round in 0..1_000 {
        let mut body = Vec::new();
        let mut api = (keys[random.random_range(0..keys.len())], random.random_range(0..6));
        if round % 10 == 0 {
            // A fetch that does not wait.
            (api, body) = ((1, random.random_range(4..12)), vec![0; 8]);
        }
        for _ in 0..random.random_range(0..16) {
            body.extend(&fields[random.random_range(0..fields.len())]);
        }
        if api.0 == 0 {
            // With acks=0 there would be no response.
            body.splice(0..0, [0xff, 0xff, 0, 1]);
        }
        if client.request(api, &body).is_none() {
            client = kafka(&node, &token).unwrap();
        }
    }
    cluster.assert_no_panic();
}
