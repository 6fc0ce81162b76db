//! Tenant isolation test: no request made with another tenant's credentials reveals or modifies a tenant's data.
//!
//! Sends seeded random requests to every API path. `HOLDFAST_SEED` overrides the seed; a failure prints the seed, the
//! request number and the request.

use actix_web::http::Method;
use actors::id::TenantId;
use node_api::TENANT_HEADER;
use node_auth::access::permission::{Permission, Permissions};
use proptest::prelude::*;
use proptest::strategy::ValueTree as _;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};
use serde_json::json;

use super::{json, send, test_server, TestResponse, TestServer};
use crate::auth::AuthRequirement;
use crate::router::{API, AZURE};

/// Default number of requests; override with `HOLDFAST_REQUESTS`.
const REQUESTS: usize = 4_000;
const SEED: u64 = 36;

/// Marker that appears in the victim's data and in no request.
const SECRET: &str = "zeta-keeps-this-to-itself";
/// Base64 of a key of the victim.
const KEY: &str = "emV0YS1rZWVwcy1pdHMta2V5cw==";

/// Identifiers of the victim that other tenants may know.
struct VictimIdentifiers {
    receipt: String,
    cursor: String,
    token: String,
}

/// Populates the victim tenant with devices, both with shared and with unique names, and other resources.
async fn populate_victim(edge: &TestServer) -> VictimIdentifiers {
    let zeta = edge.tenant_token("zeta", "owner").await;
    let put = |path: &str, body: String| json(edge.request_as(&zeta, "PUT", path), &body);
    let post =
        |path: &str, body: String| json(edge.request_as(&zeta, "POST", path), &body).header("Idempotency-Key", "zkey");
    for id in ["lamp", "zeta-own", "hub"] {
        let device = format!("/devices/{id}");
        send(put(&device, "{}".into())).await.expect(201);
        let tags = json!({ "secret": SECRET }).to_string();
        send(put(&format!("{device}/twin/tags"), tags.clone()))
            .await
            .expect(200);
        send(put(&format!("{device}/twin/desired"), tags.clone()))
            .await
            .expect(200);
        send(post(&format!("{device}/telemetry"), tags)).await.expect(201);
        let message = json!({"message_id": "zmsg", "payload": SECRET, "properties": {"p": SECRET}});
        send(post(&format!("{device}/messages"), message.to_string()))
            .await
            .expect(201);
        let keys = json!({"type": "keys", "primary_key": KEY, "secondary_key": KEY});
        send(put(&format!("{device}/credentials"), keys.to_string()))
            .await
            .expect(200);
    }
    send(put("/devices/child", r#"{"gateway":"hub"}"#.into()))
        .await
        .expect(201);
    // Resources whose names are themselves secret.
    send(put(&format!("/devices/{SECRET}"), "{}".into())).await.expect(201);
    send(put(&format!("/enrollments/{SECRET}"), "{}".into()))
        .await
        .expect(200);
    let token = json!({"name": SECRET, "role": "auditor"}).to_string();
    send(json(edge.request_as(&zeta, "POST", "/tokens"), &token))
        .await
        .expect(201);
    let group = json!({"primary_key": KEY, "secondary_key": KEY, "desired": {"secret": SECRET}});
    send(put("/enrollments/zgroup", group.to_string())).await.expect(200);
    let policy = json!({"rights": ["ServiceConnect"], "primary_key": KEY, "secondary_key": KEY});
    send(put("/policies/zpolicy", policy.to_string())).await.expect(201);
    // Confirm that the victim's own responses contain both markers, so that their absence elsewhere is meaningful.
    let own = send(edge.request_as(&zeta, "GET", "/devices/lamp/credentials"))
        .await
        .expect(200);
    assert!(own.text.contains(KEY));
    let own = send(edge.request_as(&zeta, "GET", "/devices/lamp/telemetry"))
        .await
        .expect(200);
    assert!(own.text.contains(SECRET));
    let page = send(edge.request_as(&zeta, "GET", "/devices?limit=1"))
        .await
        .expect(200)
        .json();
    VictimIdentifiers {
        receipt: own.json()["items"][0]["receipt"].as_str().unwrap().to_owned(),
        cursor: page["next"].as_str().unwrap().to_owned(),
        token: zeta.split('-').nth(1).unwrap().to_owned(),
    }
}

/// Number of [`non_victim_callers`] with a tenant token; the rest have cluster-wide tokens.
const TENANT_CALLERS: usize = 4;

/// A caller and the tenant that it legitimately selects.
struct TestCaller {
    token: String,
    named: Option<&'static str>,
}

/// Returns callers with every kind of credential that does not belong to the victim.
async fn other_callers(edge: &TestServer) -> Vec<TestCaller> {
    let mut all = Vec::new();
    for role in ["owner", "operator", "developer", "auditor"] {
        let token = edge.tenant_token("acme", role).await;
        all.push(TestCaller { token, named: None });
    }
    // Cluster-wide tokens that select the other tenant, or no tenant.
    let within = Permissions::of(Permission::ALL).tenant_scoped();
    let (_, token) = edge.token("owner", &within.names()).await;
    all.push(TestCaller {
        token,
        named: Some("acme"),
    });
    let tokens = Permissions::of(&[Permission::TokensRead, Permission::TokensWrite]);
    let (_, token) = edge.token("owner", &within.without(tokens).names()).await;
    all.push(TestCaller { token, named: None });
    all
}

#[derive(Clone, Debug)]
struct GeneratedRequest {
    caller: usize,
    route: usize,
    id: String,
    more: &'static str,
    query: String,
    header: Option<(&'static str, &'static str)>,
    body: Option<&'static str>,
    is_merge: bool,
}

fn pick(list: &[&'static str]) -> impl Strategy<Value = &'static str> {
    proptest::sample::select(list.to_vec())
}

fn requests(routes: usize, known: &VictimIdentifiers) -> impl Strategy<Value = GeneratedRequest> {
    let own = pick(&["lamp", "zeta-own", "child", "hub", "zgroup", "zpolicy"]);
    let tricks = pick(&[
        "zeta",
        "acme",
        "LAMP",
        "zeta%2Flamp",
        "zeta/lamp",
        "..%2Fzeta%2Flamp",
        "%2e%2e%2flamp",
        "..",
        "3%2Flamp",
        "3",
        "%00%00%00%03lamp",
        "lamp%00",
        "lamp@zeta",
        "zeta@lamp",
        "lamp;tenant=zeta",
        "%6Camp",
        "lamp%2F..%2Fzeta-own",
        "*",
        "zeta-*",
        "%25",
        "lamp?tenant=zeta",
        "default",
        "tags",
    ]);
    let ids = prop_oneof![
        10 => own.prop_map(str::to_owned),
        5 => tricks.prop_map(str::to_owned),
        2 => Just(known.token.clone()),
        1 => "[a-zA-Z0-9.%:=@,;-]{1,12}",
    ];
    let more = pick(&[
        "zmsg",
        "zkey",
        "zpolicy",
        "tags",
        "desired",
        "blink",
        "zeta",
        "..%2fzmsg",
    ]);
    let queries = prop_oneof![
        3 => Just(String::new()),
        1 => pick(&[
            "?tenant=zeta", "?tenant=3", "?filter=id=zeta-*", "?filter=gateway=hub", "?filter=connected=false",
            "?after_seq=0&limit=1000", "?limit=1000", "?timeout_ms=200", "?Holdfast-Tenant=zeta",
        ]).prop_map(str::to_owned),
        1 => Just(format!("?limit=1&cursor={}", known.cursor)),
    ];
    let headers = proptest::option::of(prop_oneof![
        pick(&[
            "zeta",
            "ZETA",
            "zeta ",
            "acme,zeta",
            "zeta,acme",
            "3",
            "",
            "zeta\u{1f}",
            "default",
            "*",
            "nobody"
        ])
        .prop_map(|value| (TENANT_HEADER, value)),
        Just(("X-Tenant", "zeta")),
        Just(("Holdfast_Tenant", "zeta")),
        Just(("Host", "zeta.test")),
        Just(("X-Forwarded-Host", "zeta.test")),
        Just(("X-HTTP-Method-Override", "GET")),
        Just(("Idempotency-Key", "zkey")),
        Just(("If-Match", "*")),
        Just(("If-None-Match", "*")),
    ]);
    let bodies = proptest::option::of(pick(&[
        "{}",
        "[]",
        "1",
        r#"{"tenant":"zeta"}"#,
        r#"{"x":1}"#,
        r#"{"tags":{"x":1}}"#,
        r#"{"status":"disabled"}"#,
        r#"{"gateway":"hub"}"#,
        r#"{"gateway":null}"#,
        r#"{"type":"keys"}"#,
        r#"{"key":"primary"}"#,
        r#"{"type":"none"}"#,
        r#"{"payload":1,"message_id":"zmsg"}"#,
        r#"{"payload":1}"#,
        r#"[{"body":1,"message_id":"zkey"}]"#,
        r#"{"name":"x","role":"owner"}"#,
        r#"{"name":"x","role":"owner","tenant":"zeta"}"#,
        r#"{"enabled":false}"#,
        r#"{"name":"zeta"}"#,
        r#"{"ttl_secs":60}"#,
        r#"{"rights":["ServiceConnect"]}"#,
        r#"{"query":"SELECT * FROM devices"}"#,
        r#"{"methodName":"blink"}"#,
        r#"{"properties":{"desired":{"x":1}}}"#,
        r#"[{"id":"lamp","importMode":"delete"}]"#,
    ]));
    let how = (0..6usize, 0..routes, any::<bool>());
    (how, ids, more, queries, headers, bodies).prop_map(|((caller, route, is_merge), id, more, query, header, body)| {
        GeneratedRequest {
            caller,
            route,
            id,
            more,
            query,
            header,
            body,
            is_merge,
        }
    })
}

/// Returns a route of the native API or the Azure API.
fn route(number: usize) -> &'static (Method, &'static str, AuthRequirement) {
    API.get(number).unwrap_or_else(|| &AZURE[number - API.len()])
}

async fn send_request(
    edge: &TestServer,
    caller: &TestCaller,
    known: &VictimIdentifiers,
    request: &GeneratedRequest,
) -> TestResponse {
    let (method, path, _) = route(request.route);
    let path = path
        .replace("{id}", &request.id)
        .replace("{section}", request.more)
        .replace("{name}", request.more)
        .replace("{message_id}", request.more)
        .replace("{receipt}", &known.receipt);
    let mut builder = edge
        .anonymous(method.as_str(), &format!("{path}{}", request.query))
        .bearer_auth(&caller.token);
    if let Some(named) = caller.named {
        builder = builder.header(TENANT_HEADER, named);
    }
    match request.header {
        // A cluster-wide token may legitimately select the victim, so omit that header.
        Some((TENANT_HEADER, value)) if value.trim() == "zeta" && request.caller >= TENANT_CALLERS => {}
        Some((name, value)) => builder = builder.header(name, value),
        None => {}
    }
    if let Some(body) = request.body {
        let kind = if request.is_merge {
            "application/merge-patch+json"
        } else {
            "application/json"
        };
        builder = builder.header("Content-Type", kind).body(body);
    }
    match builder.build() {
        Ok(built) => super::read(edge.client.execute(built).await.unwrap()).await,
        // The request is not valid HTTP.
        Err(_) => TestResponse {
            status: 0,
            headers: Default::default(),
            text: String::new(),
        },
    }
}

fn from_environment<T: std::str::FromStr>(name: &str) -> Option<T> {
    std::env::var(name).ok()?.parse().ok()
}

#[actix_web::test]
async fn no_request_crosses_tenants() {
    let edge = test_server();
    edge.tenant("acme").await;
    edge.tenant("zeta").await;
    let victim = edge.fake.tenants.borrow().by_name("zeta").unwrap().id;
    assert_eq!(victim, TenantId(3), "the generated requests refer to this tenant id");
    let known = populate_victim(&edge).await;
    let non_victim_callers = other_callers(&edge).await;
    let before = edge.fake.dump_tenant(victim);
    assert!(before.contains(SECRET));

    let seed = from_environment("HOLDFAST_SEED").unwrap_or(SEED);
    let count = from_environment("HOLDFAST_REQUESTS").unwrap_or(REQUESTS);
    let mut bytes = [0; 32];
    bytes[..8].copy_from_slice(&u64::to_le_bytes(seed));
    let rng = TestRng::from_seed(RngAlgorithm::ChaCha, &bytes);
    let mut runner = TestRunner::new_with_rng(Config::default(), rng);
    let requests = requests(API.len() + AZURE.len(), &known);
    let mut successes = [0; 6];
    for number in 0..count {
        let request = requests.new_tree(&mut runner).unwrap().current();
        let &(_, path, needs) = route(request.route);
        // The event stream never ends. Its tenant filter is tested on real nodes.
        if path == "/api/v1/events" {
            continue;
        }
        let caller = &non_victim_callers[request.caller];
        let response = send_request(&edge, caller, &known, &request).await;
        let description = format!(
            "seed {seed}, request {number}: {request:?} at {path} ({needs:?}): {}",
            response.text
        );
        let response_text = format!("{} {:?}", response.text, response.headers);
        assert!(
            !response_text.contains(SECRET) && !response_text.contains(KEY),
            "the victim's data leaked: {description}"
        );
        assert_eq!(
            edge.fake.dump_tenant(victim),
            before,
            "the victim's data changed: {description}"
        );
        assert_ne!(response.status, 500, "{description}");
        successes[request.caller] += usize::from((200..300).contains(&response.status));
    }
    let called = edge
        .fake
        .calls
        .lock()
        .unwrap()
        .requests
        .iter()
        .any(|(key, ..)| key.tenant == victim);
    assert!(!called, "a method of the victim's device was called");
    // Check that the test is not vacuous: every caller had successful requests in its own tenant.
    assert!(successes.iter().all(|count| *count > 5), "{successes:?}");
    assert!(matches!(API[0].2, AuthRequirement::Token(_)));
}
