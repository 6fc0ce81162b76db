#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // tests run in real time
//! Consumer groups: the owners and expiry of MQTT sessions, invalid commits, and the lag of consumers without commits.

use std::io::Write as _;
use std::net::{SocketAddr, TcpListener};

use holdfast_tests::clients::amqp::ReceiverLinkOptions;
use holdfast_tests::clients::http::TestHttpClient;
use holdfast_tests::clients::raw::{self, RawMqttClient};
use holdfast_tests::clients::wait_until;
use serde_json::json;

use super::client_consumers::{
    amqp, cluster, contains, create_token, kafka, send, GROUP_AUTHORIZATION_FAILED, MQTT_NOT_AUTHORIZED, NO_MEMBER,
    PARTITION, TELEMETRY,
};

const OFFSET_OUT_OF_RANGE: i16 = 1;
const INVALID_GROUP_ID: i16 = 24;
const UNSUPPORTED_VERSION: i16 = 35;
const MQTT_SESSION_TAKEN_OVER: u8 = 0x8e;
const MQTT_QUOTA_EXCEEDED: u8 = 0x97;
const SESSION_EXPIRY_PROPERTY: u8 = 0x11;

/// CONNECT options of an MQTT 5 application.
#[derive(Clone, Copy)]
pub(super) struct SessionOptions<'a> {
    client_id: &'a str,
    clean_start: bool,
    expiry_secs: u32,
}

impl<'a> SessionOptions<'a> {
    pub fn persistent(client_id: &'a str) -> Self {
        Self {
            client_id,
            clean_start: false,
            expiry_secs: 3_600,
        }
    }

    pub fn clean(client_id: &'a str) -> Self {
        Self {
            client_id,
            clean_start: true,
            expiry_secs: 0,
        }
    }

    fn expiring(self, expiry_secs: u32) -> Self {
        Self { expiry_secs, ..self }
    }

    /// The error is the reason code of the CONNACK.
    fn connect(self, address: SocketAddr, token: &str) -> Result<RawMqttClient, u8> {
        let flags = 0xc0 | (u8::from(self.clean_start) << 1);
        let fields = [
            raw::text("MQTT"),
            vec![5, flags, 0, 60, 5, SESSION_EXPIRY_PROPERTY],
            self.expiry_secs.to_be_bytes().to_vec(),
            raw::text(self.client_id),
            raw::text("test"),
            raw::text(token),
        ];
        let mut client = RawMqttClient::open(address);
        client.send(&raw::packet(0x10, &fields.concat()));
        match client.next_packet().unwrap().1[1] {
            0 => Ok(client),
            code => Err(code),
        }
    }

    /// Connects and subscribes to all telemetry. The error is the reason code of the CONNACK or SUBACK.
    pub fn subscribe(self, address: SocketAddr, token: &str) -> Result<RawMqttClient, u8> {
        subscribe(self.connect(address, token)?)
    }
}

/// With QoS 1, so that the session's offset passes only acknowledged records.
fn subscribe(mut client: RawMqttClient) -> Result<RawMqttClient, u8> {
    client.send(&raw::subscribe(5, 1, TELEMETRY, 1));
    let (kind, body) = client.next_packet().unwrap();
    assert_eq!(kind, 0x90, "{body:?}");
    match *body.last().unwrap() {
        1 => Ok(client),
        code => Err(code),
    }
}

fn has_session(admin: &TestHttpClient, client_id: &str) -> bool {
    let status = admin.get(&format!("/api/v1/groups/mqtt%2F{client_id}")).status;
    assert!(matches!(status, 200 | 404), "{status}");
    status == 200
}

#[test]
fn a_session_passes_only_to_a_rotated_or_privileged_token() {
    let cluster = cluster(1);
    let (admin, address) = (cluster.http(1), cluster.node(1).mqtt);
    let token = |name: &str| create_token(&admin, None, json!({"name": name, "role": "auditor"}));
    let (first, rotated, other) = (token("lake"), token("lake"), token("dashboard"));
    let (persistent, clean) = (SessionOptions::persistent("lake"), SessionOptions::clean("lake"));
    let connected_earlier = clean.connect(address, &other.secret).unwrap();
    drop(persistent.subscribe(address, &first.secret).unwrap());
    send(&admin, r#""backlog""#);

    assert_eq!(subscribe(connected_earlier).err(), Some(MQTT_NOT_AUTHORIZED));
    let assert_denied = |token: &str| {
        for options in [persistent, clean, persistent.expiring(0), clean.expiring(60)] {
            assert_eq!(options.connect(address, token).err(), Some(MQTT_NOT_AUTHORIZED));
        }
    };
    assert_denied(&other.secret);
    wait_until("the denial is audited", || {
        contains(&admin.get("/api/v1/audit?limit=1000").body, "MQTT session takeover")
    });

    let resume = |token: &str| {
        let mut client = persistent.subscribe(address, token).unwrap();
        assert!(contains(&client.next_packet().unwrap().1, "backlog"));
        client
    };
    let mut before_rotation = resume(&first.secret);
    let after_rotation = resume(&rotated.secret);
    assert_eq!(before_rotation.disconnect_reason(), MQTT_SESSION_TAKEN_OVER);
    drop(after_rotation);

    // The owner survives an offset reset and a restart.
    admin
        .post("/api/v1/groups/mqtt%2Flake/cursors", r#"{"to":"oldest"}"#)
        .expect(200);
    cluster.kill(1);
    cluster.start(1);
    let admin = cluster.http(1);
    wait_until("the node serves", || {
        let code = clean.connect(address, &other.secret).err();
        code == Some(MQTT_NOT_AUTHORIZED)
    });

    // Rotation to a token of another name completes when the previous token is revoked.
    admin.delete(&format!("/api/v1/tokens/{}", rotated.id)).expect(204);
    drop(resume(&other.secret));
    assert_denied(&first.secret);
    drop(clean.subscribe(address, &cluster.file().token).unwrap());
    assert!(!has_session(&admin, "lake"));
    cluster.assert_no_panic();
}

#[test]
fn sessions_expire_after_their_client_disconnects() {
    let cluster = cluster(1);
    let (admin, address, token) = (cluster.http(1), cluster.node(1).mqtt, cluster.file().token);
    let open = |client_id: &str, expiry_secs: u32| {
        let options = SessionOptions::persistent(client_id).expiring(expiry_secs);
        options.subscribe(address, &token).unwrap()
    };
    let _connected = open("connected", 1);
    drop(open("long", 3_600));
    drop(open("resumed-once", 3_600));
    drop(open("resumed-once", 0));
    assert!(!has_session(&admin, "resumed-once"));
    for (client_id, expiry_secs) in [("ended", 0), ("shortened", 1)] {
        let mut client = open(client_id, 3_600);
        client.send(&raw::packet(
            0xe0,
            &[0, 5, SESSION_EXPIRY_PROPERTY, 0, 0, 0, expiry_secs],
        ));
        client.until_closed();
    }
    let lost = open("lost", 1);
    assert!(has_session(&admin, "lost"));
    drop(lost);
    for client_id in ["ended", "shortened", "lost"] {
        wait_until("the session expires", || !has_session(&admin, client_id));
    }
    assert!(has_session(&admin, "connected") && has_session(&admin, "long"));
}

#[test]
fn a_route_can_be_created_when_consumers_have_used_all_groups() {
    let cluster = cluster(1);
    let (admin, node, token) = (cluster.http(1), cluster.node(1), cluster.file().token);
    let mut client = kafka(&node, &token).unwrap();
    for number in 0..100 {
        assert_eq!(client.commit(&format!("g{number}"), NO_MEMBER, 0), 0);
    }
    let refused = SessionOptions::persistent("late").subscribe(node.mqtt, &token);
    assert_eq!(refused.err(), Some(MQTT_QUOTA_EXCEEDED));

    let destination = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = destination.local_addr().unwrap();
    let mut config = std::fs::OpenOptions::new().append(true).open(&node.config).unwrap();
    writeln!(config, "\n[destinations.lake]\nurl = \"http://{address}/\"").unwrap();
    admin.post("/api/v1/node/reload", "").expect(200);
    let route = r#"{"feed":"telemetry","to":"lake"}"#;
    let created = admin.put("/api/v1/routes/all", route);
    assert!(created.status < 300, "{}", created.json());
    admin.get("/api/v1/groups/route%2Fall").expect(200);

    // Offsets in a topic that the route does not read would show as permanent lag.
    let reset = |body: &str| admin.post("/api/v1/groups/route%2Fall/cursors", body.to_owned());
    let refused = reset(r#"{"to":"end","topics":["changes"]}"#).problem(400).to_string();
    assert!(refused.contains("does not read the topic changes"), "{refused}");
    reset(r#"{"to":"end","topics":["telemetry"]}"#).expect(200);
}

#[test]
fn a_group_with_kafka_members_is_neither_reset_nor_deleted() {
    let cluster = cluster(1);
    let (admin, node) = (cluster.http(1), cluster.node(1));
    (0..3).for_each(|number| send(&admin, number.to_string()));
    let mut client = kafka(&node, &cluster.file().token).unwrap();
    let (generation, member) = client.join("billing").unwrap();
    assert_eq!(client.commit("billing", (generation, &member), 3), 0);
    let reset = || admin.post("/api/v1/groups/billing/cursors", r#"{"to":"oldest"}"#);
    let delete = || admin.delete("/api/v1/groups/billing");
    assert!(reset().problem(409).to_string().contains("active Kafka members"));
    delete().problem(409);
    assert_eq!(client.committed("billing"), 3);

    assert_eq!(client.leave("billing", &member), 0);
    wait_until("the empty group is reset", || reset().status == 200);
    assert_eq!(client.committed("billing"), 0);
    delete().expect(204);
}

#[test]
fn offsets_beyond_the_end_and_dot_names_are_rejected() {
    let cluster = cluster(1);
    let (admin, node) = (cluster.http(1), cluster.node(1));
    (0..3).for_each(|number| send(&admin, number.to_string()));
    let mut client = kafka(&node, &cluster.file().token).unwrap();
    assert_eq!(client.commit("billing", NO_MEMBER, 3), 0);
    assert_eq!([-2, -1].map(|time| client.offset_at(time)), [(0, 0), (0, 3)]);
    assert_eq!(client.offset_at(-3), (UNSUPPORTED_VERSION, -1));
    for offset in [4, i64::MAX] {
        assert_eq!(client.commit("billing", NO_MEMBER, offset), OFFSET_OUT_OF_RANGE);
    }
    let set = |offset: u64| {
        let body = json!({"cursors": {"telemetry": {"0": offset}}});
        admin.post("/api/v1/groups/billing/cursors", body.to_string())
    };
    assert!(set(4).problem(400).to_string().contains("beyond the end"));
    assert_eq!(client.committed("billing"), 3);
    set(2).expect(200);

    let auditor = create_token(&admin, None, json!({"role": "auditor"}));
    let mut read_only = kafka(&node, &auditor.secret).unwrap();
    let (generation, member) = read_only.join("billing").unwrap();
    for (offset, code) in [(3, 0), (4, OFFSET_OUT_OF_RANGE), (-1, GROUP_AUTHORIZATION_FAILED)] {
        assert_eq!(read_only.commit("billing", (generation, &member), offset), code);
    }
    assert_eq!(client.committed("billing"), 3);

    for name in [".", ".."] {
        assert_eq!(client.commit(name, NO_MEMBER, 0), INVALID_GROUP_ID);
        assert_eq!(client.join(name), Err(INVALID_GROUP_ID));
    }
}

#[test]
fn consumers_that_never_commit_have_a_lag_series() {
    let cluster = cluster(1);
    let (admin, node, token) = (cluster.http(1), cluster.node(1), cluster.file().token);
    (0..3).for_each(|number| send(&admin, number.to_string()));
    let mut member = kafka(&node, &token).unwrap();
    let (generation, member_id) = member.join("billing").unwrap();
    let mut reader = amqp(&node, &token).unwrap();
    let options = ReceiverLinkOptions {
        after: Some("0"),
        ..ReceiverLinkOptions::default()
    };
    let handle = reader.receiver(PARTITION, options).unwrap();
    let lags = || {
        let text = String::from_utf8(admin.get("/metrics").body).unwrap();
        ["billing", "eventhub/$Default"].map(|group| {
            let series =
                format!(r#"holdfast_consumer_group_lag{{tenant="default",group="{group}",topic="telemetry"}}"#);
            let value = text.lines().find_map(|line| line.strip_prefix(series.as_str()));
            value.map(|value| value.trim().parse::<f64>().unwrap())
        })
    };
    wait_until("both have a lag", || lags() == [Some(3.0), Some(2.0)]);
    assert_eq!(member.commit("billing", (generation, &member_id), 2), 0);
    reader.flow(handle, 10);
    wait_until("the lag is updated", || lags() == [Some(1.0), Some(0.0)]);
    drop(reader);
    wait_until("the reader's series is removed", || lags() == [Some(1.0), None]);
}

#[test]
fn application_publish_is_rejected() {
    let cluster = cluster(1);
    let (address, token) = (cluster.node(1).mqtt, cluster.file().token);
    let mut v5 = SessionOptions::clean("v5").connect(address, &token).unwrap();
    v5.send(&raw::publish(5, "devices/pump/telemetry", 1, false, b"1"));
    assert_eq!(v5.puback(1), MQTT_NOT_AUTHORIZED);

    let mut v3 = RawMqttClient::open(address);
    v3.send(&raw::connect_as(4, "v3", Some("test"), Some(token.as_bytes())));
    assert_eq!(v3.next_packet().unwrap().1[1], 0);
    // QoS 0 has no delivery guarantee, so the connection stays open.
    v3.send(&raw::packet(0x30, &raw::text("homeassistant/status")));
    v3.send(&raw::packet(0xc0, &[]));
    assert_eq!(v3.next_packet().unwrap().0, 0xd0);
    v3.send(&raw::publish(4, "commands/pump", 1, false, b"1"));
    assert_eq!(v3.next_packet(), None);
    wait_until("the log names the reason", || {
        let is_reason = |line: &str| line.contains("publish rejected") && line.contains("commands/pump");
        cluster.log(1).lines().any(is_reason)
    });
}
