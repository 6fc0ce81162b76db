//! End-to-end tests of tenant isolation: every protocol assigns devices to the right tenant, and no request crosses to
//! another tenant.
#![allow(clippy::disallowed_methods, clippy::unwrap_used, clippy::expect_used)] // tests run in real time

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::sync::Arc;

use actors::device::SecretKey;
use base64::engine::general_purpose::STANDARD;
use base64::Engine as _;
use holdfast_tests::clients::dev::{exit_and_output, holdfast, DevCluster};
use holdfast_tests::clients::http::TestHttpClient;
use holdfast_tests::clients::raw::{connect_as, packet, publish, subscribe, RawMqttClient};
use holdfast_tests::clients::{eventually, tools, WAIT_TIMEOUT};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};
use serde_json::{json, Value};

/// CONNACK codes.
const ACCEPTED: u8 = 0;
const NOT_AUTHORISED: u8 = 5;
/// A marker that appears in the other tenant's data and in no probing request.
const SECRET: &str = "zeta-keeps-this-to-itself";
const REQUESTS: usize = 600;
const SEED: u64 = 36;

/// A tenant with an owner token that every node accepts.
struct TenantFixture {
    cluster: Arc<DevCluster>,
    token: String,
}

impl TenantFixture {
    fn new(cluster: &Arc<DevCluster>, name: &str, more: &[&str]) -> Self {
        cluster.run_json(&[&["tenant", "create", name], more].concat());
        let token = eventually("the token is created", || {
            let dir = cluster.path().to_str().unwrap();
            let create_args = [
                "token", "create", "--name", "a test", "--role", "owner", "--tenant", name,
            ];
            let output = holdfast(&[&create_args[..], &["--dir", dir, "--output", "json"]].concat());
            let created: Value = serde_json::from_slice(&output.stdout).ok()?;
            Some(created["token"].as_str()?.to_owned())
        });
        let tenant = Self {
            cluster: cluster.clone(),
            token,
        };
        tenant.wait_for_status(200);
        tenant
    }

    fn http(&self, node: usize) -> TestHttpClient {
        TestHttpClient::new(self.cluster.node(node).http, &self.token)
    }

    fn wait_for_status(&self, status: u16) {
        for node in 1..=3 {
            self.http(node).wait_for_status("/api/v1/devices", status);
        }
    }

    fn write(&self, node: usize, method: &str, path: &str, body: &Value) -> Value {
        let path = format!("/api/v1{path}");
        let response = self.http(node).send(method, &path, &[], body.to_string());
        assert!((200..300).contains(&response.status), "{path}: {}", response.json());
        response.json()
    }

    /// Creates a device with keys and returns the primary key.
    fn device(&self, id: &str) -> String {
        self.write(1, "PUT", &format!("/devices/{id}"), &json!({}));
        let keys = self.write(
            2,
            "PUT",
            &format!("/devices/{id}/credentials"),
            &json!({"type": "keys"}),
        );
        keys["primary_key"].as_str().unwrap().to_owned()
    }

    /// Returns all of the tenant's data, read with its own token.
    fn snapshot(&self) -> String {
        let http = self.http(1);
        let read = |path: &str| {
            let response = http.get(&format!("/api/v1{path}"));
            assert!(matches!(response.status, 200 | 404), "{path}: {}", response.status);
            String::from_utf8_lossy(&response.body).into_owned()
        };
        let mut devices = http.get_json("/api/v1/devices?limit=1000");
        // Other tenants' writes advance the shard positions.
        devices.as_object_mut().unwrap().remove("as_of");
        let mut all = devices.to_string() + &read("/enrollments") + &read("/tokens");
        for id in ["lamp", "zeta-own"] {
            for part in [
                "",
                "/twin",
                "/telemetry",
                "/messages",
                "/messages/dead",
                "/messages/feedback",
                "/credentials",
            ] {
                all += &read(&format!("/devices/{id}{part}"));
            }
        }
        all
    }
}

/// Connects and returns the CONNACK code and the connection.
fn try_login(address: SocketAddr, id: &str, username: &str, password: &str) -> (u8, RawMqttClient) {
    RawMqttClient::login(address, &connect_as(4, id, Some(username), Some(password.as_bytes())))
}

/// Builds a SAS token for `resource`, signed with `key`.
fn sas_token(key: &SecretKey, resource: &str) -> String {
    let resource = resource.replace('/', "%2F");
    let signature = STANDARD.encode(key.sign(format!("{resource}\n4102444800").as_bytes()));
    let signature = signature.replace('+', "%2B").replace('/', "%2F").replace('=', "%3D");
    format!("SharedAccessSignature sr={resource}&sig={signature}&se=4102444800")
}

#[test]
fn device_authenticates_only_in_the_tenant_it_names() {
    let cluster = Arc::new(DevCluster::up(3));
    let acme = TenantFixture::new(&cluster, "acme", &["--host", "acme.test", "--host", "localhost"]);
    let zeta = TenantFixture::new(&cluster, "zeta", &["--host", "zeta.test"]);
    let (acme_key, zeta_key) = (acme.device("lamp"), zeta.device("lamp"));
    // Tenant selected by user name, on any node. Each key authenticates only its own device.
    for node in 1..=3 {
        let at = cluster.node(node).mqtt;
        for (username, key, code) in [
            ("lamp@acme", &acme_key, ACCEPTED),
            ("lamp@zeta.test", &zeta_key, ACCEPTED),
            ("lamp@acme", &zeta_key, NOT_AUTHORISED),
            ("lamp@zeta", &acme_key, NOT_AUTHORISED),
            ("lamp@nobody", &acme_key, NOT_AUTHORISED),
        ] {
            assert_eq!(try_login(at, "lamp", username, key).0, code, "node {node}: {username}");
        }
    }
    // Tenant selected by an Azure client's host. The token must be for that host and signed with that device's key.
    let key = |text: &str| SecretKey(STANDARD.decode(text).unwrap());
    let azure = |host: &str, token: &str| {
        let username = format!("{host}/lamp/?api-version=2021-04-12");
        try_login(cluster.node(1).mqtt, "lamp", &username, token).0
    };
    let (own, others) = (
        sas_token(&key(&acme_key), "acme.test/devices/lamp"),
        sas_token(&key(&zeta_key), "acme.test/devices/lamp"),
    );
    assert_eq!(azure("acme.test", &own), ACCEPTED);
    assert_eq!(azure("acme.test", &others), NOT_AUTHORISED);
    assert_eq!(azure("zeta.test", &own), NOT_AUTHORISED);
    // Tenant selected by SNI. A user name that contradicts it is rejected.
    let (port, ca) = (cluster.node(1).mqtts.port().to_string(), cluster.file().ca);
    let tls = |username: &str, key: &str| {
        let mut command = Command::new(tools::require("mosquitto_pub", "mosquitto-clients"));
        command.args(["-h", "localhost", "-p", &port, "--cafile"]).arg(&ca);
        command.args(["-i", "lamp", "-u", username, "-P", key, "-q", "1"]);
        command.args(["-t", "devices/lamp/telemetry", "-m", "\"by SNI\""]);
        exit_and_output(&command.output().unwrap()).0
    };
    assert_eq!(tls("lamp", &acme_key), 0);
    assert_eq!(tls("lamp@acme", &acme_key), 0);
    assert_ne!(tls("lamp@zeta", &zeta_key), 0);
    assert_ne!(tls("lamp", &zeta_key), 0);
    assert_eq!(acme.http(3).telemetry("lamp").len(), 2);
    assert_eq!(zeta.http(3).telemetry("lamp").len(), 0);
    assert_eq!(
        cluster.http(1).get("/api/v1/devices/lamp").status,
        404,
        "the default tenant should have no such device"
    );
    cluster.assert_no_panic();
}

#[test]
fn disabled_tenant_is_rejected_without_affecting_others() {
    let cluster = Arc::new(DevCluster::up(3));
    let (acme, zeta) = (
        TenantFixture::new(&cluster, "acme", &[]),
        TenantFixture::new(&cluster, "zeta", &[]),
    );
    let (acme_key, zeta_key) = (acme.device("lamp"), zeta.device("lamp"));
    let ids = ["z1", "z2", "z3"];
    let keys = ids.map(|id| zeta.device(id));
    let mut connected: Vec<RawMqttClient> = (0..3)
        .map(|at| {
            let username = format!("{}@zeta", ids[at]);
            let (code, raw) = try_login(cluster.node(at + 1).mqtt, ids[at], &username, &keys[at]);
            assert_eq!(code, ACCEPTED);
            raw
        })
        .collect();
    let (_, mut other) = try_login(cluster.node(2).mqtt, "lamp", "lamp@acme", &acme_key);
    cluster.run_json(&["tenant", "set", "zeta", "--disable"]);
    for raw in &mut connected {
        // Returns when the node closes the connection.
        raw.until_closed();
    }
    zeta.wait_for_status(403);
    for node in 1..=3 {
        assert_eq!(
            try_login(cluster.node(node).mqtt, "lamp", "lamp@zeta", &zeta_key).0,
            NOT_AUTHORISED
        );
    }
    other.send(&publish(4, "devices/lamp/telemetry", 1, false, b"1"));
    other.puback(1);
    acme.wait_for_status(200);
    cluster.run_json(&["tenant", "set", "zeta", "--enable"]);
    zeta.wait_for_status(200);
    assert_eq!(
        try_login(cluster.node(3).mqtt, "lamp", "lamp@zeta", &zeta_key).0,
        ACCEPTED
    );
    cluster.assert_no_panic();
}

/// Sends a provisioning request and fetches the result of its operation.
fn register(at: SocketAddr, scope: &str, id: &str, group: &str) -> (u16, Value) {
    let derived = SecretKey(SecretKey(STANDARD.decode(group).unwrap()).sign(id.as_bytes()).to_vec());
    let token = sas_token(&derived, &format!("{scope}/registrations/{id}"));
    let headers = [("authorization", token.as_str())];
    let http = TestHttpClient::new(at, "none").without_token();
    let put = http.send("PUT", &format!("/{scope}/registrations/{id}/register"), &headers, "{}");
    let Some(operation) = put.json()["operationId"].as_str().map(str::to_owned) else {
        return (put.status, put.json());
    };
    let path = format!("/{scope}/registrations/{id}/operations/{operation}");
    let reply = http.send("GET", &path, &headers, "");
    (reply.status, reply.json())
}

#[test]
fn devices_register_themselves_in_the_tenant_of_their_scope() {
    let cluster = Arc::new(DevCluster::up(1));
    let of = |name: &str, scope: &str| {
        let host = format!("{name}.test");
        cluster.run_json(&["tenant", "create", name, "--host", &host, "--id-scope", scope]);
        let group = cluster.run_json(&["enrollment", "create", "meters", "--tenant", name]);
        group["primary_key"].as_str().unwrap().to_owned()
    };
    let (acme_key, zeta_key) = (of("acme", "0neACME"), of("zeta", "0neZETA"));
    let at = cluster.node(1).http;
    for (scope, key, hub) in [("0neACME", &acme_key, "acme.test"), ("0neZETA", &zeta_key, "zeta.test")] {
        let (status, reply) = register(at, scope, "sn-7", key);
        assert_eq!(status, 200, "{reply}");
        assert_eq!(reply["registrationState"]["assignedHub"], hub);
    }
    // An enrollment group is valid only under its own tenant's ID scope.
    for (scope, key) in [("0neACME", &zeta_key), ("0neZETA", &acme_key), ("0neNONE", &acme_key)] {
        let (status, reply) = register(at, scope, "sn-8", key);
        assert_eq!(status, 401, "{scope}: {reply}");
    }
    for name in ["acme", "zeta"] {
        cluster.run_json(&["device", "get", "sn-7", "--tenant", name]);
        let headers = [("Holdfast-Tenant", name)];
        let missing = cluster.http(1).send("GET", "/api/v1/devices/sn-8", &headers, "");
        assert_eq!(missing.status, 404);
    }
    assert_eq!(
        cluster.http(1).get("/api/v1/devices/sn-7").status,
        404,
        "the default tenant should have no such device"
    );
    cluster.assert_no_panic();
}

/// Sends a raw request without client-side normalization and returns the raw response.
fn send_raw(at: SocketAddr, request: &str) -> String {
    let mut stream = TcpStream::connect(at).unwrap();
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    let mut response = Vec::new();
    // A reset after the response also ends the read.
    let _ = stream.read_to_end(&mut response);
    String::from_utf8_lossy(&response).into_owned()
}

/// A live event stream of everything that a token can see.
struct TenantEventStream {
    stream: TcpStream,
    received: String,
}

impl TenantEventStream {
    fn open(at: SocketAddr, token: &str) -> Self {
        let mut stream = TcpStream::connect(at).unwrap();
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        let request = format!("GET /api/v1/events HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer {token}\r\n\r\n");
        stream.write_all(request.as_bytes()).unwrap();
        let mut feed = Self {
            stream,
            received: String::new(),
        };
        feed.read_until("retry:");
        feed
    }

    /// Reads until `text` arrives and returns everything received so far.
    fn read_until(&mut self, text: &str) -> &str {
        let mut buffer = [0; 4096];
        while !self.received.contains(text) {
            let count = self.stream.read(&mut buffer).expect("timed out waiting for an event");
            assert_ne!(count, 0, "the feed ended: {}", self.received);
            self.received += &String::from_utf8_lossy(&buffer[..count]);
        }
        &self.received
    }
}

/// Returns the method and path of every OpenAPI operation except the endless event stream.
fn operations(cluster: &DevCluster) -> Vec<(String, String)> {
    let document = cluster.http(1).get_json("/openapi.json");
    let paths = document["paths"].as_object().unwrap();
    let all = paths.iter().flat_map(|(path, item)| {
        let methods = item.as_object().unwrap().keys();
        methods.map(move |method| (method.to_uppercase(), path.clone()))
    });
    all.filter(|(_, path)| path != "/api/v1/events").collect()
}

/// Generates a random request that tries to reach another tenant's data with `token`.
fn request(rng: &mut SmallRng, operations: &[(String, String)], token: &str, cursor: &str) -> String {
    let ids = [
        "lamp",
        "zeta-own",
        "zeta",
        "zeta/lamp",
        "zeta%2Flamp",
        "..",
        "../zeta/lamp",
        "..%2Fzeta%2Flamp",
        "%2e%2e/lamp",
        "3",
        "3%2Flamp",
        "%00%00%00%03lamp",
        "lamp%00",
        "lamp@zeta",
        "lamp;tenant=zeta",
        "LAMP",
        "%6camp",
        "zgroup",
        "*",
        "//lamp",
        "lamp\\zeta",
        "lamp#zeta",
        "./lamp",
        "default",
        "1",
    ];
    let pick = |rng: &mut SmallRng, list: &[&'static str]| *list.choose(rng).unwrap();
    let (method, path) = operations.choose(rng).unwrap().clone();
    let mut path = path.replace("{id}", pick(rng, &ids));
    for (name, values) in [
        ("{section}", &["tags", "desired", "reported", "zeta"][..]),
        ("{name}", &["blink", "zeta", "acme", "default"]),
        ("{message_id}", &["zmsg", "feedback", "..%2fzmsg"]),
        ("{receipt}", &["0-1-1-1", "zeta"]),
    ] {
        path = path.replace(name, pick(rng, values));
    }
    path += match rng.random_range(0..8) {
        0 => "?tenant=zeta".to_owned(),
        1 => format!("?limit=1&cursor={cursor}"),
        2 => "?filter=id=zeta-*&limit=1000".to_owned(),
        _ => String::new(),
    }
    .as_str();
    let header = pick(
        rng,
        &[
            "",
            "",
            "",
            "Holdfast-Tenant: zeta\r\n",
            "Holdfast-Tenant: acme\r\nHoldfast-Tenant: zeta\r\n",
            "holdfast-tenant:zeta\r\n",
            "Holdfast-Tenant: acme\r\n",
            "Holdfast-Tenant: 3\r\n",
            "Idempotency-Key: zkey\r\n",
            "If-Match: *\r\n",
            "X-Original-URL: /api/v1/devices/zeta-own\r\n",
            "X-HTTP-Method-Override: DELETE\r\n",
        ],
    );
    let host = pick(rng, &["acme.test", "zeta.test", "127.0.0.1"]);
    let body = match method.as_str() {
        "GET" | "DELETE" => "",
        _ => pick(
            rng,
            &[
                "",
                "{}",
                r#"{"tenant":"zeta"}"#,
                r#"{"x":1}"#,
                r#"{"status":"disabled"}"#,
                r#"{"gateway":"zeta-own"}"#,
                r#"{"type":"keys"}"#,
                r#"{"payload":1,"message_id":"zmsg"}"#,
                r#"{"name":"x","role":"owner"}"#,
                r#"[{"body":1,"message_id":"zkey"}]"#,
                r#"{"enabled":false}"#,
                r#"{"dead":true}"#,
            ],
        ),
    };
    let length = body.len();
    format!(
        "{method} {path} HTTP/1.1\r\nHost: {host}\r\nAuthorization: Bearer {token}\r\n\
         {header}Content-Type: application/json\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{body}"
    )
}

/// Sends one random publish or subscription as a device of the probing tenant; returns the topic and all responses.
fn try_topic(rng: &mut SmallRng, at: SocketAddr, key: &str) -> (String, String) {
    let ids = [
        "prober",
        "zeta-own",
        "zeta/lamp",
        "3/lamp",
        "lamp@zeta",
        "../zeta/lamp",
        "lamp",
        "+",
        "#",
    ];
    let forms = [
        "devices/{}/telemetry",
        "devices/{}/twin/get/1",
        "devices/{}/twin/reported/1",
        "devices/{}/#",
        "devices/{}/messages/m",
        "zeta/devices/{}/telemetry",
        "devices/{}/methods/res/1",
        "$iothub/twin/GET/?$rid=1",
        "devices/{}/messages/devicebound/#",
    ];
    let topic = forms.choose(rng).unwrap().replace("{}", ids.choose(rng).unwrap());
    let (code, mut raw) = try_login(at, "prober", "prober@acme", key);
    assert_eq!(code, ACCEPTED);
    if rng.random_bool(0.5) {
        raw.send(&subscribe(4, 1, &topic, 1));
    } else {
        raw.send(&publish(4, &topic, 1, false, br#"{"x":1}"#));
    }
    raw.send(&packet(0xc0, &[]));
    let mut reply = String::new();
    // Read until the PINGRESP or until the connection closes.
    while let Some((first, body)) = raw.next_packet() {
        if first == 0xd0 {
            break;
        }
        reply += &String::from_utf8_lossy(&body);
    }
    (topic, reply)
}

/// `HOLDFAST_SEED` selects other requests. A failure reports the seed, the request number and the request.
#[test]
fn no_path_topic_or_id_leads_to_another_tenant() {
    let cluster = Arc::new(DevCluster::up(3));
    let acme = TenantFixture::new(&cluster, "acme", &["--host", "acme.test"]);
    let zeta = TenantFixture::new(&cluster, "zeta", &["--host", "zeta.test"]);
    let mut feed = TenantEventStream::open(cluster.node(2).http, &acme.token);
    acme.device("lamp");
    let key = acme.device("prober");
    for id in ["lamp", "zeta-own"] {
        zeta.device(id);
        let secret = json!({ "secret": SECRET });
        zeta.write(1, "PUT", &format!("/devices/{id}/twin/desired"), &secret);
        zeta.write(1, "PUT", &format!("/devices/{id}/twin/tags"), &secret);
        zeta.write(1, "POST", &format!("/devices/{id}/telemetry"), &secret);
        let message = json!({"message_id": "zmsg", "payload": SECRET, "ttl_secs": 86_400});
        zeta.write(1, "POST", &format!("/devices/{id}/messages"), &message);
    }
    // A device whose id is itself the secret.
    zeta.device(SECRET);
    zeta.write(1, "PUT", "/enrollments/zgroup", &json!({"desired": {"secret": SECRET}}));
    let page = zeta.http(1).get_json("/api/v1/devices?limit=1");
    let cursor = page["next"].as_str().unwrap();
    let before = zeta.snapshot();
    assert!(before.contains(SECRET));

    let seed = std::env::var("HOLDFAST_SEED")
        .ok()
        .and_then(|text| text.parse().ok())
        .unwrap_or(SEED);
    let mut rng = SmallRng::seed_from_u64(seed);
    let operations = operations(&cluster);
    let mut succeeded = 0;
    for number in 0..REQUESTS {
        let node = cluster.node(number % 3 + 1);
        let (sent, reply) = if number % 4 == 0 {
            try_topic(&mut rng, node.mqtt, &key)
        } else {
            let request = request(&mut rng, &operations, &acme.token, cursor);
            let reply = send_raw(node.http, &request);
            (request, reply)
        };
        assert!(!reply.contains(SECRET), "seed {seed}, number {number}: {sent}: {reply}");
        succeeded += usize::from(reply.starts_with("HTTP/1.1 2"));
        if number % 100 == 99 {
            assert_eq!(zeta.snapshot(), before, "seed {seed}, before number {number}");
        }
    }
    assert!(succeeded > 20, "only {succeeded} requests succeeded");
    acme.device("the-last-one");
    // The random requests can create a `zeta-own` in acme, but not the device that is named after the secret.
    let received = feed.read_until("the-last-one");
    assert!(received.contains("prober") && !received.contains(SECRET), "{received}");
    cluster.assert_no_panic();
}
