//! Tests of device self-registration over HTTP, compatible with Azure's Device Provisioning Service.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use actors::device::{
    Command, DeviceCredentials, Precondition, Refusal, RegistrationStatus, SecretKey, Thumbprint, TwinSection,
};
use actors::id::{DeviceId, DeviceKey, TenantId};
use actors::ports::CallError;
use actors::time::Timestamp;
use base64::Engine as _;
use cluster::catalog::{Catalog, EnrollmentGroup, Reprovision};
use node_auth::provisioning::{ProvisioningScope, Registrant, Registrar, RegistrationError, RegistrationOperation};
use node_auth::tls;
use node_auth::tls::ca::{CertificateSubject, RootCa, Validity};
use node_base::clock::SystemClock;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::CertificateDer;
use serde_json::{json, Value};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::fake::{FakeBackend, InjectedCallFault};
use super::{send, test_server_for, TestResponse, TestServer};

const SCOPE: &str = "0ne00TEST01";
const PUT: &str = "/0ne00TEST01/registrations/Lamp-1/register";
const FOREVER: u64 = 4_102_444_800;

fn group() -> EnrollmentGroup {
    EnrollmentGroup {
        primary: SecretKey(vec![7; 32]),
        secondary: SecretKey(vec![8; 32]),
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

/// Creates a fake cluster with this enrollment group, and its registrar.
fn registrar(group: EnrollmentGroup) -> (Arc<FakeBackend>, Registrar) {
    let fake = Arc::new(FakeBackend::default());
    let mut catalog = Catalog::default();
    catalog.enrollments.insert((TenantId::DEFAULT, "hall-4".into()), group);
    *fake.catalog.lock().unwrap() = Arc::new(catalog);
    let registrar = Registrar::new(Some(scope()), fake.clone(), Arc::new(SystemClock::new()), 60);
    (fake, registrar)
}

fn scope() -> ProvisioningScope {
    ProvisioningScope {
        tenant: TenantId::DEFAULT,
        id: SCOPE.into(),
        hub: "hub.test".into(),
    }
}

fn edge_with_group() -> TestServer {
    let (fake, registrar) = registrar(group());
    test_server_for(fake, |config| {
        config.registrar = Some(Arc::new(registrar));
        config.request_timeout = Duration::from_secs(2);
    })
}

/// The device key derived from the group key.
fn derived() -> SecretKey {
    match group().derive("Lamp-1") {
        Some(DeviceCredentials::Keys { primary, .. }) => primary,
        other => panic!("{other:?}"),
    }
}

fn token(key: &SecretKey) -> String {
    let resource = format!("{SCOPE}%2Fregistrations%2FLamp-1");
    let signature = key.sign(format!("{resource}\n{FOREVER}").as_bytes());
    let signature = base64::engine::general_purpose::STANDARD.encode(signature);
    let signature: String = signature.bytes().map(|byte| format!("%{byte:02X}")).collect();
    format!("SharedAccessSignature sr={resource}&sig={signature}&se={FOREVER}&skn=registration")
}

async fn send_signed(edge: &TestServer, method: &str, path: &str, key: &SecretKey) -> TestResponse {
    let request = edge.anonymous(method, path).header("authorization", token(key));
    send(request.body(r#"{"registrationId":"Lamp-1"}"#)).await
}

#[actix_web::test]
async fn device_registers_and_polling_is_read_only() {
    let edge = edge_with_group();
    let started = send_signed(&edge, "PUT", PUT, &derived()).await.expect(202).json();
    assert_eq!(started["status"], "assigning");
    let result = edge.get("/devices/lamp-1/twin").await.expect(200).json();
    assert_eq!(result["desired"], json!({"interval": 30}), "{result}");

    let operation = started["operationId"].as_str().unwrap();
    let path = format!("/{SCOPE}/registrations/Lamp-1/operations/{operation}");
    let before = edge.get("/devices/lamp-1/twin").await.text;
    let done = send_signed(&edge, "GET", &path, &derived()).await.expect(200).json();
    assert_eq!(done["status"], "assigned");
    assert_eq!(done["registrationState"]["assignedHub"], "hub.test");
    assert_eq!(done["registrationState"]["deviceId"], "lamp-1");
    assert_eq!(
        edge.get("/devices/lamp-1/twin").await.text,
        before,
        "polling changed the twin"
    );

    // Registering again does reset the twin, as the group's reprovisioning policy specifies.
    let patch = r#"{"desired":{"interval":99}}"#;
    edge.send_json("PATCH", "/devices/lamp-1/twin", patch).await.expect(200);
    send_signed(&edge, "GET", &path, &derived()).await.expect(200);
    let unchanged = edge.get("/devices/lamp-1/twin").await.json();
    assert_eq!(unchanged["desired"], json!({"interval": 99}), "{unchanged}");
    send_signed(&edge, "PUT", PUT, &derived()).await.expect(202);
    let reset = edge.get("/devices/lamp-1/twin").await.json();
    assert_eq!(reset["desired"], json!({"interval": 30}), "{reset}");
}

#[actix_web::test]
async fn unauthenticated_device_cannot_register() {
    let edge = edge_with_group();
    let wrong_key = SecretKey(vec![9; 32]);
    let rejected = send_signed(&edge, "PUT", PUT, &wrong_key).await.expect(401).json();
    assert_eq!(rejected["errorCode"], 401_002);
    send(edge.anonymous("PUT", PUT)).await.expect(401);
    let elsewhere = PUT.replace(SCOPE, "0ne00OTHER");
    send_signed(&edge, "PUT", &elsewhere, &derived()).await.expect(401);
    edge.get("/devices/lamp-1").await.problem(404, "device-not-found");
}

/// The group's initial twin does not overwrite data that an operator wrote before the first registration.
#[actix_web::test]
async fn first_registration_preserves_existing_twin() {
    let edge = edge_with_group();
    edge.create("lamp-1").await;
    let tags = r#"{"tags":{"site":"north"}}"#;
    edge.send_json("PATCH", "/devices/lamp-1/twin", tags).await.expect(200);
    send_signed(&edge, "PUT", PUT, &derived()).await.expect(202);
    let twin = edge.get("/devices/lamp-1/twin").await.json();
    assert_eq!(twin["tags"], json!({"site": "north"}), "{twin}");
    assert_eq!(twin["desired"], json!({"interval": 30}), "{twin}");

    // A deleted device has no twin, regardless of its earlier versions.
    send(edge.request("DELETE", "/devices/lamp-1")).await.expect(204);
    edge.create("lamp-1").await;
    send_signed(&edge, "PUT", PUT, &derived()).await.expect(202);
    let twin = edge.get("/devices/lamp-1/twin").await.json();
    assert_eq!(twin["tags"], json!({}), "{twin}");
    assert_eq!(twin["desired"], json!({"interval": 30}), "{twin}");
}

/// A concurrent tag write by an operator does not prevent the desired properties from being initialized.
#[actix_web::test]
async fn twin_initialization_is_retried_after_conflict() {
    let (fake, registrar) = registrar(group());
    let registrant = Registrant::new(scope(), "Lamp-1", &token(&derived()), &[]).unwrap();
    // Skip three calls (read credentials, create the device, read the twin), then fail the twin write.
    (0..3).for_each(|_| fake.inject_fault(InjectedCallFault::PassThrough));
    let stale = Refusal::StaleVersion {
        expected: 0,
        current: 1,
    };
    fake.inject_fault(InjectedCallFault::Error(CallError::Refused(stale)));
    let result = registrar.register(&registrant, RegistrationOperation::Register).await;
    assert_eq!(result, Err(RegistrationError::Unavailable));

    registrar
        .register(&registrant, RegistrationOperation::Register)
        .await
        .unwrap();
    let device = DeviceKey::new(TenantId::DEFAULT, DeviceId::parse("lamp-1").unwrap());
    let actors::device::CommandResponse::Twin(twin) = fake.run(&device, &Command::ReadTwin).unwrap().answer else {
        panic!("expected a twin")
    };
    assert_eq!(twin.sections[TwinSection::Desired as usize].json, r#"{"interval":30}"#);
}

/// A group adopts an existing device only if it is enabled and has no credentials.
#[actix_web::test]
async fn group_does_not_adopt_disabled_or_keyed_device() {
    let edge = edge_with_group();
    edge.send_json("PUT", "/devices/lamp-1", r#"{"status":"disabled"}"#)
        .await
        .expect(201);
    let rejected = send_signed(&edge, "PUT", PUT, &derived()).await.expect(403).json();
    assert_eq!(rejected["errorCode"], 403_003);
    let unchanged = edge.get("/devices/lamp-1").await.json();
    assert_eq!(
        (&unchanged["status"], &unchanged["credentials"]),
        (&json!("disabled"), &json!("none"))
    );

    edge.send_json("PUT", "/devices/lamp-1", r#"{"status":"enabled"}"#)
        .await
        .expect(200);
    edge.send_json("PUT", "/devices/lamp-1/credentials", r#"{"type":"keys"}"#)
        .await
        .expect(200);
    send_signed(&edge, "PUT", PUT, &derived()).await.expect(401);
}

/// Devices of a quarantining group await operator approval and appear in the group's registration list.
#[actix_web::test]
async fn group_can_quarantine_new_devices() {
    let (fake, registrar) = registrar(EnrollmentGroup {
        quarantine: true,
        reprovision: Reprovision::Keep,
        ..group()
    });
    let edge = test_server_for(fake, |config| config.registrar = Some(Arc::new(registrar)));
    let list = async || {
        let listed = edge.get("/enrollments/hall-4/registrations").await.expect(200).json();
        let items = listed["items"].as_array().unwrap().clone();
        let summarize =
            |item: &Value| format!("{} {} {}", item["device"], item["status"], item["times"]).replace('"', "");
        items.iter().map(summarize).collect::<Vec<_>>()
    };
    assert_eq!(list().await, [""; 0]);
    for _ in 0..2 {
        let rejected = send_signed(&edge, "PUT", PUT, &derived()).await.expect(403).json();
        assert_eq!(rejected["errorCode"], 403_003);
        assert_eq!(list().await, ["lamp-1 disabled 1"]);
    }
    let waiting = edge
        .get("/devices?filter=enrollment=hall-4%20and%20status=disabled")
        .await;
    assert_eq!(waiting.expect(200).json()["items"][0]["enrollment"], "hall-4");

    edge.send_json("PATCH", "/devices/lamp-1", r#"{"status":"enabled"}"#)
        .await
        .expect(200);
    send_signed(&edge, "PUT", PUT, &derived()).await.expect(202);
    assert_eq!(list().await, ["lamp-1 enabled 2"]);
    let other = edge.get("/enrollments/hall-5/registrations").await.expect(200).json();
    assert_eq!(other["items"], json!([]));
}

#[actix_web::test]
async fn oversized_or_stalled_body_gets_dps_error() {
    let edge = edge_with_group();
    let long = edge.anonymous("PUT", PUT).body("x".repeat(20_000));
    let rejected = send(long).await.expect(413).json();
    assert_eq!(rejected["errorCode"], 413_000);

    let mut stalled = tokio::net::TcpStream::connect(edge.server.addr()).await.unwrap();
    let head = format!("PUT {PUT} HTTP/1.1\r\nhost: x\r\ncontent-length: 10\r\n\r\n{{");
    stalled.write_all(head.as_bytes()).await.unwrap();
    let mut answer = vec![0; 4096];
    let read = tokio::time::timeout(Duration::from_secs(30), stalled.read(&mut answer));
    let n = read.await.expect("the server times out").unwrap();
    let answer = String::from_utf8_lossy(&answer[..n]).into_owned();
    assert!(answer.starts_with("HTTP/1.1 408"), "{answer}");
    assert!(answer.contains("\"errorCode\":408000"), "{answer}");
}

/// The device is identified by the certificate that the group's CA issued for this registration. A renewed certificate
/// from the same CA replaces it.
#[actix_web::test]
async fn a_certificate_registers_and_is_renewed() {
    let (ours, theirs) = (ca("ours"), ca("theirs"));
    let (_, registrar) = registrar(EnrollmentGroup {
        primary: SecretKey(Vec::new()),
        secondary: SecretKey(Vec::new()),
        reprovision: Reprovision::Keep,
        authorities: vec![der(ours.certificate_pem()).to_vec()],
        ..group()
    });
    let register = async |chain: &[CertificateDer<'static>]| {
        let registrant = Registrant::new(scope(), "Lamp-1", "", chain).expect("a certificate is presented");
        registrar.register(&registrant, RegistrationOperation::Register).await
    };
    let rejected = Err(RegistrationError::Unauthenticated);
    assert!(
        Registrant::new(scope(), "Lamp-1", "", &[]).is_none(),
        "no credentials are presented"
    );
    assert_eq!(register(&issued(&theirs, "Lamp-1")).await, rejected);
    assert_eq!(register(&issued(&ours, "Lamp-2")).await, rejected, "for another device");

    let first = issued(&ours, "Lamp-1");
    let result = register(&first).await.unwrap();
    assert_eq!((result.hub.as_str(), result.device.as_str()), ("hub.test", "lamp-1"));
    register(&first).await.unwrap();
    let renewed = issued(&ours, "Lamp-1");
    assert_ne!(renewed, first);
    register(&renewed).await.unwrap();
    // The previous certificate still registers, because the CA is still trusted.
    register(&first).await.unwrap();
    assert_eq!(register(&issued(&theirs, "Lamp-1")).await, rejected);
}

/// A group cannot adopt a device with operator-assigned thumbprints, even with a certificate from its CA.
#[actix_web::test]
async fn ca_does_not_adopt_device_with_other_thumbprints() {
    let ours = ca("ours");
    let (fake, registrar) = registrar(EnrollmentGroup {
        primary: SecretKey(Vec::new()),
        secondary: SecretKey(Vec::new()),
        authorities: vec![der(ours.certificate_pem()).to_vec()],
        ..group()
    });
    let device = DeviceKey::new(TenantId::DEFAULT, DeviceId::parse("lamp-1").unwrap());
    let put = Command::PutDevice {
        status: RegistrationStatus::Enabled,
        condition: Precondition::Absent,
        gateway: None,
        credentials: None,
    };
    let set = Command::SetCredentials {
        credentials: Some(Box::new(DeviceCredentials::Thumbprints {
            primary: Some(Thumbprint(vec![1; 32])),
            secondary: None,
        })),
        condition: Precondition::None,
    };
    for command in [put, set] {
        fake.run(&device, &command).unwrap();
    }
    let registrant = Registrant::new(scope(), "Lamp-1", "", &issued(&ours, "Lamp-1")).unwrap();
    let result = registrar.register(&registrant, RegistrationOperation::Register).await;
    assert_eq!(result, Err(RegistrationError::Unauthenticated));
}

/// This holds even if the device is registered with the thumbprint of that certificate.
#[actix_web::test]
async fn a_certificate_outside_its_validity_period_does_not_register() {
    let (ours, day) = (ca("ours"), Duration::from_secs(86_400));
    let device = DeviceKey::new(TenantId::DEFAULT, DeviceId::parse("lamp-1").unwrap());
    let rejected = Err(RegistrationError::CertificateNotValid);
    for (start, expected) in [
        (SystemTime::now() - 3 * day, rejected),
        (SystemTime::now() - day, Ok(())),
        (SystemTime::now() + day, rejected),
    ] {
        let issued = ours.issue(
            CertificateSubject::Device("lamp-1"),
            Validity {
                start,
                lifetime: 2 * day,
            },
        );
        let chain = [der(&issued.unwrap().certificate_pem)];
        let certificate =
            node_auth::identity::Certificate::from_chain(&chain, &tls::DeviceTrustStore::default()).unwrap();
        let put = Command::PutDevice {
            status: RegistrationStatus::Enabled,
            condition: Precondition::Absent,
            gateway: None,
            credentials: Some(Box::new(DeviceCredentials::Thumbprints {
                primary: Some(Thumbprint(certificate.sha256.to_vec())),
                secondary: None,
            })),
        };
        let (fake, registrar) = registrar(group());
        fake.run(&device, &put).unwrap();
        let registrant = Registrant::new(scope(), "lamp-1", "", &chain).unwrap();
        for attempt in [RegistrationOperation::Register, RegistrationOperation::QueryStatus] {
            assert_eq!(registrar.register(&registrant, attempt).await.map(drop), expected);
        }
    }
}

#[actix_web::test]
async fn group_keys_and_cas_are_validated() {
    let edge = edge_with_group();
    let pem = ca("ours").certificate_pem().to_owned();
    let leaf = tls::pem(&issued(&ca("ours"), "Lamp-1")[0]);
    for (body, field) in [
        (json!({"authorities": [pem], "primary_key": ""}), "primary_key"),
        (json!({"authorities": ["x"]}), "authorities"),
        (json!({"authorities": [leaf]}), "authorities"),
        (json!({"authorities": [pem, pem, pem]}), "authorities"),
    ] {
        let rejected = edge.send_json("PUT", "/enrollments/pumps", &body.to_string()).await;
        let problem = rejected.problem(400, "invalid-body");
        assert_eq!(problem["field"], field, "{body}");
    }
}

fn ca(name: &str) -> RootCa {
    RootCa::new(name, days(10)).unwrap()
}

fn days(days: u64) -> Validity {
    Validity {
        start: SystemTime::now() - Duration::from_secs(3_600),
        lifetime: Duration::from_secs(days * 86_400),
    }
}

fn der(pem: &str) -> CertificateDer<'static> {
    CertificateDer::from_pem_slice(pem.as_bytes()).unwrap()
}

fn issued(ca: &RootCa, registration: &str) -> Vec<CertificateDer<'static>> {
    let issued = ca.issue(CertificateSubject::Device(registration), days(5)).unwrap();
    vec![der(&issued.certificate_pem)]
}
