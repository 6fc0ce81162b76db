//! Tests of assignments, and of the confirmation of logins.

use crate::audit::AuditOrigin;
use crate::device::{
    apply, decide, device_view, AssignmentChange, AuthProof, Command, DeviceCredentials, DeviceState, Event, Login,
    LoginDigest, LoginProof, OpenSession, Policy, Precondition, Refusal, SecretKey,
};
use crate::expr::{Expr, ExprDialect};
use crate::id::{DeviceId, DeviceKey, GatewayId, TenantId};
use crate::time::Timestamp;
use crate::wire::codec;

const TOKEN: &str = "0123456789abcdefghij";

fn key() -> DeviceKey {
    DeviceKey::new(TenantId::DEFAULT, DeviceId::parse("plug").unwrap())
}

/// Registers unknown devices, which a stale alias must not cause.
fn execute(state: &mut DeviceState, command: &Command) -> Result<Vec<Event>, Refusal> {
    let policy = Policy {
        auto_register: true,
        ..Policy::default()
    };
    let command: Command = codec::decode(&codec::encode(command)).unwrap();
    let events = decide(&key(), state, &command, &policy, Timestamp(1))?;
    for event in &events {
        apply(state, event, Timestamp(1)).unwrap();
    }
    Ok(events)
}

fn profile(name: Option<&str>) -> AssignmentChange {
    AssignmentChange {
        profile: Some(name.map(Box::from)),
        login: None,
    }
}

fn login(login: Option<Login>) -> AssignmentChange {
    AssignmentChange {
        profile: None,
        login: Some(login),
    }
}

fn set_keys(byte: u8) -> Command {
    let (primary, secondary) = (SecretKey(vec![byte; 32]), SecretKey(vec![byte; 32]));
    Command::SetCredentials {
        credentials: Some(Box::new(DeviceCredentials::Keys { primary, secondary })),
        condition: Precondition::None,
    }
}

fn registered(change: AssignmentChange) -> DeviceState {
    let mut state = DeviceState::default();
    execute(&mut state, &Command::register().with_assignment(change)).unwrap();
    execute(&mut state, &set_keys(1)).unwrap();
    state
}

fn connect(user_name: &str, key_byte: Option<u8>, is_protected: bool) -> Command {
    let proof = LoginProof {
        digest: LoginDigest::of(user_name),
        is_protected,
        proof: key_byte.map_or(AuthProof::Nothing, |byte| {
            AuthProof::Password(SecretKey(vec![byte; 32]))
        }),
    };
    Command::OpenSession(Box::new(OpenSession {
        gateway: GatewayId { node: 1, boot: 1 },
        clean_start: false,
        expiry_secs: 60,
        keep_alive_secs: 60,
        protocol: 5,
        will: None,
        via: None,
        proof: AuthProof::Login(Box::new(proof)),
        connect_id: 0,
        model: None,
    }))
}

#[test]
fn a_device_accepts_only_its_current_login() {
    let named = registered(login(Login::name("kitchen").ok()));
    let with_token = registered(login(Login::token(TOKEN).ok()));
    for (index, (state, command, is_accepted)) in [
        (&named, connect("kitchen", Some(1), true), true),
        (&named, connect("kitchen", Some(2), true), false),
        (&named, connect("kitchen", None, true), false),
        (&named, connect("hall", Some(1), true), false),
        (&with_token, connect(TOKEN, None, true), true),
        (&with_token, connect(TOKEN, None, false), false),
        (&with_token, connect("kitchen", Some(1), true), false),
        (&registered(login(None)), connect("kitchen", Some(1), true), false),
    ]
    .into_iter()
    .enumerate()
    {
        assert_eq!(execute(&mut state.clone(), &command).is_ok(), is_accepted, "{index}");
    }
    let stale = execute(&mut DeviceState::default(), &connect(TOKEN, None, true));
    assert_eq!(stale, Err(Refusal::NotRegistered));
}

#[test]
fn only_a_change_of_the_assignment_ends_the_connection_of_a_token() {
    let same = || login(Login::token(TOKEN).ok());
    for (command, is_connected, has_session) in [
        (Command::assign(same()), true, true),
        (Command::register(), true, true),
        (set_keys(2), true, true),
        (Command::assign(login(None)), false, true),
        (Command::assign(profile(Some("generic"))), false, false),
    ] {
        let mut state = registered(same());
        execute(&mut state, &connect(TOKEN, None, true)).unwrap();
        execute(&mut state, &command).unwrap();
        let found = (state.connected_via().is_some(), state.session.is_some());
        assert_eq!(found, (is_connected, has_session), "{command:?}");
    }
}

#[test]
fn an_assignment_changes_the_etag_and_ends_with_the_device() {
    let mut state = registered(profile(Some("tasmota")));
    let etag = |state: &DeviceState| state.registration.as_ref().unwrap().etag;
    let before = etag(&state);
    execute(&mut state, &Command::assign(login(Login::name("kitchen").ok()))).unwrap();
    assert!(etag(&state) > before);
    let view = device_view(&key().device, &state).unwrap();
    assert_eq!(codec::decode(&codec::encode(&view)), Ok(view.clone()));
    assert_eq!(codec::decode(&codec::encode(&state)), Ok(state.clone()));
    let filter = Expr::parse("profile = 'tasmota'", ExprDialect::Device).unwrap();
    assert_eq!(filter.selects(&view, |_| Err(())), Ok(true));

    let condition = Precondition::None;
    execute(&mut state, &Command::DeleteDevice { condition }).unwrap();
    execute(&mut state, &Command::register()).unwrap();
    assert_eq!(state.assignment(), None);
}

#[test]
fn the_audit_log_has_nothing_of_a_token() {
    let command = Command::Audited {
        by: Box::<AuditOrigin>::default(),
        command: Box::new(Command::assign(login(Login::token(TOKEN).ok()))),
    };
    let events = execute(&mut registered(login(Login::name("kitchen").ok())), &command).unwrap();
    let Some(Event::Audited(audited)) = events.last() else {
        panic!("{events:?}");
    };
    assert_eq!(audited.before, r#"{"login":{"name":"kitchen"}}"#);
    assert_eq!(audited.after, r#"{"login":{"type":"token"}}"#);
}
