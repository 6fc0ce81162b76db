//! Tests of sessions: takeover, resumption, wills, command order and revoked credentials.

use super::*;

#[test]
fn a_connection_takes_over_or_resumes_the_session() {
    check("open -> error NotRegistered");
    check("put; disable; open -> error Disabled");
    check("put; open -> gen=1 new");
    check("put; open expiry=9; open expiry=9 -> gen=2 present");
    check("put; open expiry=9; open clean expiry=9 -> gen=2 new");
    check("put; open; open -> gen=2 new");
    check("put; open expiry=9; abort; wait 8; open -> gen=2 present");
    check("put; open expiry=9; abort; wait 9; open -> gen=2 new");
    check("put; open expiry=900; abort; wait 99; open -> gen=2 present");
    check("put; open expiry=900; abort; wait 100; open -> gen=2 new");
    check(&format!(
        "put; open expiry={EXPIRY_NEVER_SECS}; abort; wait 99999999; open -> gen=2 present"
    ));
    check(&format!(
        "put; open expiry={EXPIRY_NEVER_SECS}; delete; session -> none"
    ));
    check("put; open expiry=9; sub 1 a b; open expiry=9; session -> connected [a b]");
    check("put; open expiry=9; sub 1 a b; open clean; session -> connected []");
    check("put; open expiry=9; sub 1 a; abort; wait 9; open; session -> connected []");
    check("put; open; close; session -> none");
    check("put; open expiry=9; close; session -> offline []");
    check("put; open expiry=9; close expiry=0; session -> none");
    check("put; open; close expiry=9; session -> none");
    check("put; open expiry=9; open expiry=9; close gen=1; session -> connected []");
    check("put; open expiry=9; close; close -> done");
    check("put; open expiry=9; close; wait 8; expire; session -> offline []");
    check("put; open expiry=9; close; wait 9; expire; session -> none");
    check("put; open expiry=9; wait 99; expire; session -> connected []");
    check("put; open; disable; close; read -> disabled etag=3");
}

/// If the response to the first attempt is lost, the retry finds the session that it opened and gets the same answer.
#[test]
fn retried_connect_opens_one_session() {
    check("put; open expiry=9; open again expiry=9 -> gen=1 new");
    check("put; open expiry=9; open expiry=9; open again expiry=9 -> gen=2 present");
    check("put; open expiry=9; sub 1 a; open expiry=9; open again expiry=9; session -> connected [a]");
    check("put; open will=0; open again will=0; head -> 1..0");
    check("put; open will=0; open again will=0; session -> connected [] will");
    check("put; open will=0; open again will=0; abort; head -> 1..1");
    check("put; open expiry=9; lose; open again expiry=9; session -> connected []");
    check("put; open expiry=9; lose; open again expiry=9 -> gen=1 new");
    check("put; open expiry=9; lose; wait 9; open again expiry=9 -> gen=2 new");
    check("put; open expiry=9; close; open again expiry=9 -> gen=2 present");
    check("put; open expiry=9; open again expiry=9 node=2 -> gen=2 present");
    check("put; open; disable; open again -> error Disabled");
    check("put; open; delete; open again -> error NotRegistered");
}

#[test]
fn session_resumes_when_lost_gateway_returns() {
    check("put; open expiry=9; lose; session -> offline []");
    check("put; open expiry=9; lose; announce; session -> connected []");
    check("put; open expiry=9; announce -> done");
    check("put; open expiry=9; announce node=2 -> error StaleSession");
    check("put; open expiry=9; open expiry=9; announce gen=1 -> error StaleSession");
    check("put; open expiry=9; close; announce -> error StaleSession");
    check("put; open expiry=9; lose; wait 9; announce -> error StaleSession");
    check("put; open; lose; announce -> error StaleSession");
    check("put; open expiry=9; lose; pub 1 a -> seq=1");
    check("put; open expiry=9; lose; pub 1 a; session -> connected []");
    check("put; open expiry=9; close; pub 1 a -> error StaleSession");
    check("put; open expiry=9 will=0; lose; close; will; head -> 1..1");
    check("put; open expiry=9 will=5; lose; close; wait 5; will; head -> 1..0");
}

#[test]
fn wills_follow_mqtt_5() {
    check("put; open will=0; close; head -> 1..0");
    check("put; open will=0; abort; head -> 1..1");
    check("put; open will=0; lose; head -> 1..1");
    check("put; open will=5; abort; head -> 1..1");
    check("put; open expiry=9 will=5; abort; head -> 1..0");
    check("put; open expiry=9 will=5; abort; wait 4; will; head -> 1..0");
    check("put; open expiry=9 will=5; abort; wait 5; will; head -> 1..1");
    check("put; open expiry=9 will=5; abort; wait 5; will; will; head -> 1..1");
    check("put; open expiry=9 will=50; abort; wait 9; will; head -> 1..1");
    check("put; open expiry=9 will=50; abort; wait 9; expire; head -> 1..1");
    check("put; open expiry=9 will=5; abort; wait 4; open expiry=9; head -> 1..0");
    check("put; open expiry=9 will=5; abort; wait 5; open expiry=9; head -> 1..1");
    check("put; open expiry=9 will=5; abort; wait 4; open clean; head -> 1..1");
    check("put; open expiry=9 will=5; abort; wait 99; open; head -> 1..1");
    check("put; open expiry=9 will=0; open expiry=9; head -> 1..1");
    check("put; open expiry=9 will=5; open expiry=9; head -> 1..0");
    check("put; open expiry=9 will=5; open clean; head -> 1..1");
    check("put; open will=5; open; head -> 1..1");
    check("put; open will=0; bye; head -> 1..0");
    check("put; open will=0; bye will; head -> 1..1");
    check("put; open expiry=9 will=5; bye will; head -> 1..0");
    check("put; open expiry=9 will=5; bye will expiry=0; head -> 1..1");
    check("put; open expiry=9 will=5; bye will expiry=0; session -> none");
    check("put; open expiry=9 will=5; bye will; session -> offline [] will");
    check("put; open expiry=9 will=5; abort; open expiry=9; wait 9; will; head -> 1..0");
    check("put; open will=0; disable; abort; head -> 1..0");
    check("put; open expiry=9 will=5; abort; disable; wait 5; will; head -> 1..0");
    check("put; open will=0 id=w; ingest a id=w; abort; head -> 1..1");
    check("put; open expiry=9 will=5 id=w; ingest a id=w; abort; wait 5; will; session -> offline []");
}

#[test]
fn session_commands_apply_once_in_ordinal_order() {
    check("put; open; pub 1 a -> seq=1");
    check("put; open; pub 2 a -> error OrdinalGap");
    check("put; open; pub 0 a -> error OrdinalGap");
    check("put; open; pub 1 a; pub 1 a -> seq=0 again");
    check("put; open; pub 1 a id=x; pub 1 a id=x -> seq=1 again");
    check("put; open; pub 1 a pid=7; pub 1 a pid=7 -> seq=1 again");
    check("put; open; pub 1 a; pub 2 b -> seq=2");
    check("put; open; open; pub 1 a gen=1 -> error StaleSession");
    check("put; open; pub 1 a; open; pub 1 b -> seq=2");
    check("put; open; disable; pub 1 a -> error Disabled");
    check("put; open; delete; pub 1 a -> error NotRegistered");
    check("put; open; sub 1 a b; sub 2 c -> refused TooManySubscriptions");
    check("put; open; sub 1 a b; sub 2 c; sub 2 c -> refused TooManySubscriptions");
    check("put; open; sub 1 a b; sub 2 c; sub 3 b -> done");
    check("put; open; sub 1 a b; unsub 2 a x; session -> connected [b]");
    check("put; open; unsub 1 a; pub 2 a -> seq=1");
    check("put; open; sub 1; pub 2 a -> seq=1");
    check("put; open; report 1 {\"a\":1} -> versions=[0, 0, 1]");
    check("put; open; report 1 {\"a\":1}; report 1 {\"a\":1} -> versions=[0, 0, 1]");
    check("put; open; report 1 [] -> refused SectionInvalid");
    check("put; open; report 1 []; report 1 [] -> refused SectionInvalid");
    check("put; open; report 1 []; pub 2 a -> seq=1");
    check("put; open; report 1 {} tags -> refused SectionForbidden");
    check("put; open; report 1 {} match=1 -> refused StaleVersion");
}

/// A device with credentials must authenticate. A device without credentials may connect only if the policy allows it.
#[test]
fn session_ends_when_its_credential_is_revoked() {
    let mut fixture = DeviceFixture::new();
    let keys = |primary: u8, secondary: u8| DeviceCredentials::Keys {
        primary: SecretKey(vec![primary; 16]),
        secondary: SecretKey(vec![secondary; 16]),
    };
    let set = |credentials: Option<DeviceCredentials>| Command::SetCredentials {
        credentials: credentials.map(Box::new),
        condition: Precondition::None,
    };
    let open = |proof: AuthProof| {
        Command::OpenSession(Box::new(OpenSession {
            gateway: GatewayId { node: 1, boot: 1 },
            clean_start: false,
            expiry_secs: 60,
            keep_alive_secs: 60,
            protocol: 4,
            will: None,
            via: None,
            proof,
            connect_id: 0,
            model: None,
        }))
    };
    let password = |byte: u8| AuthProof::Password(SecretKey(vec![byte; 16]));
    let is_live = |fixture: &DeviceFixture| fixture.state.session.as_deref().is_some_and(|s| s.connected);

    assert_eq!(fixture.run_command(&set(Some(keys(1, 2)))), Err(Refusal::NotRegistered));
    fixture.step("put");
    fixture
        .run_command(&open(AuthProof::Nothing))
        .expect("the policy allows devices without credentials");
    fixture.run_command(&set(Some(keys(1, 2)))).expect("the keys are valid");
    assert!(!is_live(&fixture), "the unauthenticated session must end");
    assert_eq!(fixture.run_command(&open(AuthProof::Nothing)), Err(Refusal::NotProven));
    assert_eq!(fixture.run_command(&open(password(3))), Err(Refusal::NotProven));
    assert!(!is_live(&fixture));

    fixture.run_command(&open(password(2))).expect("the secondary key");
    fixture.run_command(&set(Some(keys(9, 2)))).expect("the keys are valid");
    assert!(is_live(&fixture), "the other key was replaced");
    let before = fixture.state.clone();
    fixture.run_command(&set(Some(keys(9, 2)))).expect("nothing changes");
    assert_eq!(fixture.state, before);
    assert_eq!(fixture.run_command(&open(password(1))), Err(Refusal::NotProven));
    assert!(is_live(&fixture), "a wrong key must not end the live session");
    fixture.run_command(&set(Some(keys(9, 8)))).expect("the keys are valid");
    assert!(!is_live(&fixture), "its key was replaced");
    assert!(fixture.step("announce").starts_with("error StaleSession"));

    fixture.policy.open_devices = false;
    fixture.run_command(&set(None)).expect("the credentials are removed");
    assert_eq!(fixture.run_command(&open(AuthProof::Nothing)), Err(Refusal::NotProven));
    let short = DeviceCredentials::Keys {
        primary: SecretKey(vec![1; 15]),
        secondary: SecretKey(vec![1; 16]),
    };
    assert!(matches!(
        fixture.run_command(&set(Some(short))),
        Err(Refusal::CredentialsInvalid { .. })
    ));
}
