//! Devices that register themselves over HTTP, as Azure's Device Provisioning Service has them do it.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use actors::device::{Command, Credentials, Key, Precondition, Refusal, Section, Status, Thumbprint};
use actors::id::{DeviceId, DeviceKey, TenantId};
use actors::ports::CallError;
use actors::time::Timestamp;
use base64::Engine as _;
use cluster::catalog::{Catalog, EnrollmentGroup, Reprovision};
use node_base::clock::SystemClock;
use node_base::provisioning::{Attempt, Registrant, Registrar, Scope, Unregistered};
use node_base::tls;
use node_base::tls::ca::{Root, Validity, Whom};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::CertificateDer;
use serde_json::{json, Value};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::fake::{Fake, Trouble};
use super::{edge_before, send, Answer, Edge};

const SCOPE: &str = "0ne00TEST01";
const PUT: &str = "/0ne00TEST01/registrations/Lamp-1/register";
const FOREVER: u64 = 4_102_444_800;

fn group() -> EnrollmentGroup {
    EnrollmentGroup {
        primary: Key(vec![7; 32]),
        secondary: Key(vec![8; 32]),
        enabled: true,
        quarantine: false,
        reprovision: Reprovision::Reset,
        desired: r#"{"interval":30}"#.into(),
        tags: "{}".into(),
        version: 1,
        created: Timestamp(0),
        updated: Timestamp(0),
        authorities: Vec::new(),
    }
}

/// A cluster with this group, and what registers devices there.
fn registrar(group: EnrollmentGroup) -> (Arc<Fake>, Registrar) {
    let fake = Arc::new(Fake::default());
    let mut catalog = Catalog::default();
    catalog.enrollments.insert((TenantId::DEFAULT, "hall-4".into()), group);
    *fake.catalog.lock().unwrap() = Arc::new(catalog);
    let registrar = Registrar::new(Some(scope()), fake.clone(), Arc::new(SystemClock::new()), 60);
    (fake, registrar)
}

fn scope() -> Scope {
    Scope {
        tenant: TenantId::DEFAULT,
        id: SCOPE.into(),
        hub: "hub.test".into(),
    }
}

fn edge_with_group() -> Edge {
    let (fake, registrar) = registrar(group());
    edge_before(fake, |config| {
        config.registrar = Some(Arc::new(registrar));
        config.request_timeout = Duration::from_secs(2);
    })
}

/// What a device of the group signs with.
fn derived() -> Key {
    match group().derive("Lamp-1") {
        Some(Credentials::Keys { primary, .. }) => primary,
        other => panic!("{other:?}"),
    }
}

fn token(key: &Key) -> String {
    let resource = format!("{SCOPE}%2Fregistrations%2FLamp-1");
    let signature = key.sign(format!("{resource}\n{FOREVER}").as_bytes());
    let signature = base64::engine::general_purpose::STANDARD.encode(signature);
    let signature: String = signature.bytes().map(|byte| format!("%{byte:02X}")).collect();
    format!("SharedAccessSignature sr={resource}&sig={signature}&se={FOREVER}&skn=registration")
}

async fn ask(edge: &Edge, method: &str, path: &str, key: &Key) -> Answer {
    let request = edge.bare(method, path).header("authorization", token(key));
    send(request.body(r#"{"registrationId":"Lamp-1"}"#)).await
}

#[actix_web::test]
async fn a_device_registers_and_a_look_at_it_changes_nothing() {
    let edge = edge_with_group();
    let begun = ask(&edge, "PUT", PUT, &derived()).await.expect(202).json();
    assert_eq!(begun["status"], "assigning");
    let told = edge.get("/devices/lamp-1/twin").await.expect(200).json();
    assert_eq!(told["desired"], json!({"interval": 30}), "{told}");

    let operation = begun["operationId"].as_str().unwrap();
    let path = format!("/{SCOPE}/registrations/Lamp-1/operations/{operation}");
    let before = edge.get("/devices/lamp-1/twin").await.text;
    let done = ask(&edge, "GET", &path, &derived()).await.expect(200).json();
    assert_eq!(done["status"], "assigned");
    assert_eq!(done["registrationState"]["assignedHub"], "hub.test");
    assert_eq!(done["registrationState"]["deviceId"], "lamp-1");
    assert_eq!(
        edge.get("/devices/lamp-1/twin").await.text,
        before,
        "a look changed the twin"
    );

    // To register again is another thing: the group says that the twin then begins again.
    let patch = r#"{"desired":{"interval":99}}"#;
    edge.send_json("PATCH", "/devices/lamp-1/twin", patch).await.expect(200);
    ask(&edge, "GET", &path, &derived()).await.expect(200);
    let kept = edge.get("/devices/lamp-1/twin").await.json();
    assert_eq!(kept["desired"], json!({"interval": 99}), "{kept}");
    ask(&edge, "PUT", PUT, &derived()).await.expect(202);
    let reset = edge.get("/devices/lamp-1/twin").await.json();
    assert_eq!(reset["desired"], json!({"interval": 30}), "{reset}");
}

#[actix_web::test]
async fn who_proves_nothing_registers_nothing() {
    let edge = edge_with_group();
    let stranger = Key(vec![9; 32]);
    let refused = ask(&edge, "PUT", PUT, &stranger).await.expect(401).json();
    assert_eq!(refused["errorCode"], 401_002);
    send(edge.bare("PUT", PUT)).await.expect(401);
    let elsewhere = PUT.replace(SCOPE, "0ne00OTHER");
    ask(&edge, "PUT", &elsewhere, &derived()).await.expect(401);
    edge.get("/devices/lamp-1").await.problem(404, "device-not-found");
}

/// What an operator wrote of a device before it came is not the group's to begin.
#[actix_web::test]
async fn a_first_registration_leaves_an_operators_twin_as_it_is() {
    let edge = edge_with_group();
    edge.create("lamp-1").await;
    let tags = r#"{"tags":{"site":"north"}}"#;
    edge.send_json("PATCH", "/devices/lamp-1/twin", tags).await.expect(200);
    ask(&edge, "PUT", PUT, &derived()).await.expect(202);
    let twin = edge.get("/devices/lamp-1/twin").await.json();
    assert_eq!(twin["tags"], json!({"site": "north"}), "{twin}");
    assert_eq!(twin["desired"], json!({"interval": 30}), "{twin}");

    // One that was deleted has no twin, whatever its versions were.
    send(edge.request("DELETE", "/devices/lamp-1")).await.expect(204);
    edge.create("lamp-1").await;
    ask(&edge, "PUT", PUT, &derived()).await.expect(202);
    let twin = edge.get("/devices/lamp-1/twin").await.json();
    assert_eq!(twin["tags"], json!({}), "{twin}");
    assert_eq!(twin["desired"], json!({"interval": 30}), "{twin}");
}

/// An operator who writes tags at the same moment does not cost the device its desired properties.
#[actix_web::test]
async fn a_twin_that_is_written_meanwhile_is_begun_by_the_next_attempt() {
    let (fake, registrar) = registrar(group());
    let registrant = Registrant::new(scope(), "Lamp-1", &token(&derived()), &[]).unwrap();
    // Credentials are read, the device is made, its twin is read, and then it is written.
    (0..3).for_each(|_| fake.trouble(Trouble::Nothing));
    let stale = Refusal::StaleVersion {
        expected: 0,
        current: 1,
    };
    fake.trouble(Trouble::Error(CallError::Refused(stale)));
    let told = registrar.register(&registrant, Attempt::Register).await;
    assert_eq!(told, Err(Unregistered::NotNow));

    registrar.register(&registrant, Attempt::Register).await.unwrap();
    let device = DeviceKey::new(TenantId::DEFAULT, DeviceId::parse("lamp-1").unwrap());
    let actors::device::Answer::Twin(twin) = fake.run(&device, &Command::ReadTwin).unwrap().answer else {
        panic!("a twin expected")
    };
    assert_eq!(twin.sections[Section::Desired as usize].json, r#"{"interval":30}"#);
}

/// An operator's device without credentials is taken over, unless the operator disabled it; one with
/// others never is.
#[actix_web::test]
async fn a_group_takes_over_no_device_that_is_disabled_or_has_other_keys() {
    let edge = edge_with_group();
    edge.send_json("PUT", "/devices/lamp-1", r#"{"status":"disabled"}"#)
        .await
        .expect(201);
    let refused = ask(&edge, "PUT", PUT, &derived()).await.expect(403).json();
    assert_eq!(refused["errorCode"], 403_003);
    let kept = edge.get("/devices/lamp-1").await.json();
    assert_eq!(
        (&kept["status"], &kept["credentials"]),
        (&json!("disabled"), &json!("none"))
    );

    edge.send_json("PUT", "/devices/lamp-1", r#"{"status":"enabled"}"#)
        .await
        .expect(200);
    edge.send_json("PUT", "/devices/lamp-1/credentials", r#"{"type":"keys"}"#)
        .await
        .expect(200);
    ask(&edge, "PUT", PUT, &derived()).await.expect(401);
}

/// What registers with such a group waits for an operator, and the list of its registrations says who does.
#[actix_web::test]
async fn a_group_may_keep_what_registers_in_quarantine() {
    let (fake, registrar) = registrar(EnrollmentGroup {
        quarantine: true,
        reprovision: Reprovision::Keep,
        ..group()
    });
    let edge = edge_before(fake, |config| config.registrar = Some(Arc::new(registrar)));
    let list = async || {
        let listed = edge.get("/enrollments/hall-4/registrations").await.expect(200).json();
        let items = listed["items"].as_array().unwrap().clone();
        let told = |item: &Value| format!("{} {} {}", item["device"], item["status"], item["times"]).replace('"', "");
        items.iter().map(told).collect::<Vec<_>>()
    };
    assert_eq!(list().await, [""; 0]);
    for _ in 0..2 {
        let refused = ask(&edge, "PUT", PUT, &derived()).await.expect(403).json();
        assert_eq!(refused["errorCode"], 403_003);
        assert_eq!(list().await, ["lamp-1 disabled 1"]);
    }
    let waiting = edge
        .get("/devices?filter=enrollment=hall-4%20and%20status=disabled")
        .await;
    assert_eq!(waiting.expect(200).json()["items"][0]["enrollment"], "hall-4");

    edge.send_json("PATCH", "/devices/lamp-1", r#"{"status":"enabled"}"#)
        .await
        .expect(200);
    ask(&edge, "PUT", PUT, &derived()).await.expect(202);
    assert_eq!(list().await, ["lamp-1 enabled 2"]);
    let other = edge.get("/enrollments/hall-5/registrations").await.expect(200).json();
    assert_eq!(other["items"], json!([]));
}

#[actix_web::test]
async fn a_body_that_is_too_long_or_never_ends_is_refused_in_the_services_own_words() {
    let edge = edge_with_group();
    let long = edge.bare("PUT", PUT).body("x".repeat(20_000));
    let refused = send(long).await.expect(413).json();
    assert_eq!(refused["errorCode"], 413_000);

    let mut stalled = tokio::net::TcpStream::connect(edge.server.addr()).await.unwrap();
    let head = format!("PUT {PUT} HTTP/1.1\r\nhost: x\r\ncontent-length: 10\r\n\r\n{{");
    stalled.write_all(head.as_bytes()).await.unwrap();
    let mut answer = vec![0; 4096];
    let read = tokio::time::timeout(Duration::from_secs(30), stalled.read(&mut answer));
    let n = read.await.expect("the server gives up").unwrap();
    let answer = String::from_utf8_lossy(&answer[..n]).into_owned();
    assert!(answer.starts_with("HTTP/1.1 408"), "{answer}");
    assert!(answer.contains("\"errorCode\":408000"), "{answer}");
}

/// A certificate of the group's authority, for this registration, is what the device then is known by;
/// a renewed one of the same authority takes its place.
#[actix_web::test]
async fn a_certificate_registers_and_is_renewed() {
    let (ours, theirs) = (ca("ours"), ca("theirs"));
    let (_, registrar) = registrar(EnrollmentGroup {
        primary: Key(Vec::new()),
        secondary: Key(Vec::new()),
        reprovision: Reprovision::Keep,
        authorities: vec![der(ours.certificate_pem()).to_vec()],
        ..group()
    });
    let register = async |chain: &[CertificateDer<'static>]| {
        let registrant = Registrant::new(scope(), "Lamp-1", "", chain).expect("it brings a certificate");
        registrar.register(&registrant, Attempt::Register).await
    };
    let refused = Err(Unregistered::NotProven);
    assert!(
        Registrant::new(scope(), "Lamp-1", "", &[]).is_none(),
        "it brings nothing"
    );
    assert_eq!(register(&issued(&theirs, "Lamp-1")).await, refused);
    assert_eq!(register(&issued(&ours, "Lamp-2")).await, refused, "for another device");

    let first = issued(&ours, "Lamp-1");
    let told = register(&first).await.unwrap();
    assert_eq!((told.hub.as_str(), told.device.as_str()), ("hub.test", "lamp-1"));
    register(&first).await.unwrap();
    let renewed = issued(&ours, "Lamp-1");
    assert_ne!(renewed, first);
    register(&renewed).await.unwrap();
    // The former one registers too: its authority still vouches for it.
    register(&first).await.unwrap();
    assert_eq!(register(&issued(&theirs, "Lamp-1")).await, refused);
}

/// A device that an operator gave thumbprints is not a group's, whatever its authority issues.
#[actix_web::test]
async fn an_authority_takes_over_no_device_that_has_other_thumbprints() {
    let ours = ca("ours");
    let (fake, registrar) = registrar(EnrollmentGroup {
        primary: Key(Vec::new()),
        secondary: Key(Vec::new()),
        authorities: vec![der(ours.certificate_pem()).to_vec()],
        ..group()
    });
    let device = DeviceKey::new(TenantId::DEFAULT, DeviceId::parse("lamp-1").unwrap());
    let put = Command::PutDevice {
        status: Status::Enabled,
        condition: Precondition::Absent,
        gateway: None,
        credentials: None,
    };
    let set = Command::SetCredentials {
        credentials: Some(Box::new(Credentials::Thumbprints {
            primary: Some(Thumbprint(vec![1; 32])),
            secondary: None,
        })),
        condition: Precondition::None,
    };
    for command in [put, set] {
        fake.run(&device, &command).unwrap();
    }
    let registrant = Registrant::new(scope(), "Lamp-1", "", &issued(&ours, "Lamp-1")).unwrap();
    let told = registrar.register(&registrant, Attempt::Register).await;
    assert_eq!(told, Err(Unregistered::NotProven));
}

/// Also when the device is known by the thumbprint of that very certificate.
#[actix_web::test]
async fn a_certificate_outside_its_validity_period_does_not_register() {
    let (ours, day) = (ca("ours"), Duration::from_secs(86_400));
    let device = DeviceKey::new(TenantId::DEFAULT, DeviceId::parse("lamp-1").unwrap());
    let refused = Err(Unregistered::CertificateNotValid);
    for (start, expected) in [
        (SystemTime::now() - 3 * day, refused),
        (SystemTime::now() - day, Ok(())),
        (SystemTime::now() + day, refused),
    ] {
        let issued = ours.issue(Whom::Device("lamp-1"), Validity { start, life: 2 * day });
        let chain = [der(&issued.unwrap().certificate_pem)];
        let certificate = node_base::identity::Certificate::of(&chain, &tls::Authority::default()).unwrap();
        let put = Command::PutDevice {
            status: Status::Enabled,
            condition: Precondition::Absent,
            gateway: None,
            credentials: Some(Box::new(Credentials::Thumbprints {
                primary: Some(Thumbprint(certificate.sha256.to_vec())),
                secondary: None,
            })),
        };
        let (fake, registrar) = registrar(group());
        fake.run(&device, &put).unwrap();
        let registrant = Registrant::new(scope(), "lamp-1", "", &chain).unwrap();
        for attempt in [Attempt::Register, Attempt::Look] {
            assert_eq!(registrar.register(&registrant, attempt).await.map(drop), expected);
        }
    }
}

#[actix_web::test]
async fn groups_are_made_with_keys_or_authorities() {
    let edge = edge_with_group();
    let pem = ca("ours").certificate_pem().to_owned();
    let leaf = tls::pem(&issued(&ca("ours"), "Lamp-1")[0]);
    for (body, field) in [
        (json!({"authorities": [pem], "primary_key": ""}), "primary_key"),
        (json!({"authorities": ["x"]}), "authorities"),
        (json!({"authorities": [leaf]}), "authorities"),
        (json!({"authorities": [pem, pem, pem]}), "authorities"),
    ] {
        let refused = edge.send_json("PUT", "/enrollments/pumps", &body.to_string()).await;
        let problem = refused.problem(400, "invalid-body");
        assert_eq!(problem["field"], field, "{body}");
    }
}

fn ca(name: &str) -> Root {
    Root::new(name, days(10)).unwrap()
}

fn days(days: u64) -> Validity {
    Validity {
        start: SystemTime::now() - Duration::from_secs(3_600),
        life: Duration::from_secs(days * 86_400),
    }
}

fn der(pem: &str) -> CertificateDer<'static> {
    CertificateDer::from_pem_slice(pem.as_bytes()).unwrap()
}

fn issued(ca: &Root, registration: &str) -> Vec<CertificateDer<'static>> {
    let issued = ca.issue(Whom::Device(registration), days(5)).unwrap();
    vec![der(&issued.certificate_pem)]
}
