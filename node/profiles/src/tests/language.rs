//! The keys of a profile, and the errors of an invalid one.

use serde_json::json;

use super::{twin, TestSession};
use crate::{child_id, Profile, TwinReply, ENTRIES_MAX};

const PLUG: &str = r#"unmatched = "store"

[[publish]]
topic = "tele/{base}/STATE"
to = "reported"

[[publish]]
topic = "tele/{base}/{stream...}"
to = "telemetry"

[[publish]]
topic = "tasmota/discovery/#"
to = "ignore"

[messages]
topic = "cmnd/{base}/{name}"
"#;

#[test]
fn first_match_wins_and_a_bad_payload_is_stored() {
    let profile = Profile::parse(PLUG).unwrap();
    TestSession::new(&profile).check(&[
        ("tele/a/STATE", "\u{feff}{\"n\":1}\r\n", r#"reported {"n":1}"#),
        ("tele/a/STATE", "{\"n\":", "telemetry tele/a/STATE problem=payload"),
        ("tele/a/STATE", "[]", "telemetry tele/a/STATE problem=payload"),
        ("tele/b/x/y", "", "telemetry x/y"),
        ("tele/a", "", "telemetry tele/a"),
        ("tasmota/discovery", "", "Ignore"),
    ]);
    let strict = Profile::parse(&PLUG.replace("store", "reject")).unwrap();
    assert_eq!(TestSession::new(&strict).publish("other", ""), "Reject");
    assert_eq!(strict.explain("other", b"").to, "reject");
    let explained = profile.explain("tele/kitchen/SENSOR", b"{}");
    assert_eq!((explained.entry, explained.line), (Some(2), Some(7)));
    assert_eq!(explained.variables["base"], "kitchen");
}

#[test]
fn publish_overrides_subscription_which_overrides_the_last_connection() {
    let profile = Profile::parse(PLUG).unwrap();
    let mut session = TestSession::new(&profile);
    profile.bind_subscription("cmnd/+/POWER", &mut session.bindings);
    assert_eq!(session.send("POWER", "ON"), r#"Unbound("base")"#);
    session.bindings.restore(&[("base".to_owned(), "old".to_owned())]);
    assert_eq!(session.send("POWER", "ON"), "cmnd/old/POWER ON");
    assert!(!session.bindings.take_changed());
    profile.bind_subscription("cmnd/group/#", &mut session.bindings);
    assert_eq!(session.send("POWER", "ON"), "cmnd/group/POWER ON");
    session.publish("tele/first/LWT", "Offline");
    assert!(session.bindings.take_changed());
    session.publish("tele/second/LWT", "Offline");
    assert_eq!(session.send("POWER", "ON"), "cmnd/first/POWER ON");
    assert!(!session.bindings.take_changed());
}

#[test]
fn name_cannot_change_the_levels_of_a_topic() {
    let profile = Profile::parse(PLUG).unwrap();
    let mut session = TestSession::new(&profile);
    assert!(session.send("", "").contains("needs --name"));
    let is_sendable = |name| profile.check_message_name(&session.device, name).is_ok();
    assert_eq!(
        [Some("POWER"), Some("a/#"), None].map(is_sendable),
        [true, false, false]
    );
    session.publish("tele/a/LWT", "");
    for name in ["#", "a+", "a/b", "a\0"] {
        assert!(session.send(name, "").starts_with("Invalid"), "{name}");
    }
    session.child = child_id("lamp").ok();
    assert_eq!(session.send("POWER", ""), r#"Unsupported("messages")"#);
}

#[test]
fn expressions_read_the_payload_and_the_topic() {
    let source = r#"
        [[publish]]
        topic = "up/{id}"
        to = "telemetry"
        child = "lower(id)"
        time = "body.at"
        message_id = "body.n"
        [[publish]]
        topic = "get"
        to = "twin-get"
        rid = "body.token"
        [[publish]]
        topic = "done/{rid}/{status}"
        to = "method-response"
        [twin]
        topic = "twin/{rid}"
        [methods]
        topic = "call/{name}/{rid}"
        payload = "{{ name }}={{ payload }}"
    "#;
    let profile = Profile::parse(source).unwrap();
    let mut session = TestSession::new(&profile);
    session.check(&[
        (
            "up/A b",
            r#"{"at":1795000000,"n":5}"#,
            "a%20b: telemetry at=1795000000000 id=5",
        ),
        ("up/a", r#"{"at":"2026-11-18T11:06:40"}"#, "a: telemetry problem=time"),
        ("up/a", "{", "a: telemetry"),
        ("up/a", r#"{"\u0061t":1795000000}"#, "a: telemetry at=1795000000000"),
        ("up/a", r#"{"other":{"at":1795000000}}"#, "a: telemetry"),
        ("done/3/404", "gone", r#"response 3 404 "gone""#),
    ]);
    assert_eq!(session.call("mode", r#""eco""#), "call/mode/7 mode=eco");
    let view = twin(r#"{"a":1}"#, "{}");
    let (topic, body) = session.request("get", r#"{"token":"t"}"#, &TwinReply::Twin(&view));
    assert_eq!((topic.as_str(), &body["desired"]), ("twin/t", &json!({ "a": 1 })));
    assert!(!body.to_string().contains("secret"));
}

#[test]
fn error_names_line_and_key_in_every_encoding() {
    let with_key = |line: &str| format!("to = \"reported\"\n{line}");
    let reported = r#"to = "reported""#;
    for (old, new, expected) in [
        (
            "unmatched",
            "unmached",
            "line 1: unmached: unknown key; did you mean `unmatched`?",
        ),
        ("\"store\"", "“store”", "line 1: unmatched: invalid TOML"),
        ("\"store\"", "true", "line 1: unmatched: must be text"),
        (
            "\"telemetry\"",
            "\"telemtry\"",
            "line 9: publish.to: unknown value \"telemtry\"; did you mean `telemetry`?",
        ),
        (reported, "", "line 3: publish.to: missing"),
        (
            reported,
            "to = \"twin-get\"",
            "line 5: publish.to: twin-get needs a [twin]",
        ),
        (reported, "to = \"method-response\"", "line 3: publish.rid: missing"),
        (
            reported,
            with_key("selct = \"body\"").as_str(),
            "line 6: publish.selct: unknown key; did you mean `select`?",
        ),
        (
            reported,
            with_key("time = \"body.t\"").as_str(),
            "line 6: publish.time: applies only if `to` is telemetry",
        ),
        (
            reported,
            with_key("select = \"body.\"").as_str(),
            "line 6: publish.select: at position",
        ),
        (
            reported,
            with_key("child = \"bse\"").as_str(),
            "line 6: publish.child: unknown name `bse`; did you mean `base`?",
        ),
        (
            reported,
            with_key("child = \"info.eui\"").as_str(),
            "line 6: publish.child: unknown field `info.eui`; a field",
        ),
        (
            reported,
            with_key("children = \"register\"").as_str(),
            "line 6: publish.children: this key must be at the top",
        ),
        (
            "discovery/#",
            "#/x",
            "line 12: publish.topic: `#` must be the last level",
        ),
        (
            "{base}/STATE",
            "{base/STATE",
            "line 4: publish.topic: \"{base\" is invalid",
        ),
        (
            "cmnd/{base}",
            "cmnd/{bse}",
            "line 16: messages.topic: no [[publish]] topic binds the variable {bse}",
        ),
        ("cmnd/{base}", "cmnd/+", "line 16: messages.topic: the wildcards"),
        (
            "[messages]",
            "[messages]\npayload = '{{ paylod }}'",
            "line 16: messages.payload: the template is invalid",
        ),
        ("[messages]", "[[messages]]", "line 15: messages: must be one table"),
        (
            "[messages]",
            "[message]",
            "line 15: message: unknown key; did you mean `messages`?",
        ),
    ] {
        let source = PLUG.replace(old, new);
        let windows = format!("\u{feff}{}", source.replace('\n', "\r\n"));
        for text in [&source, &windows] {
            let error = Profile::parse(text).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{new}: {error}");
        }
    }
}

#[test]
fn number_of_entries_is_limited() {
    let entries = |count| "[[publish]]\ntopic = \"a\"\nto = \"ignore\"\n".repeat(count);
    assert_eq!(Profile::parse(&entries(ENTRIES_MAX)).unwrap().entries(), ENTRIES_MAX);
    let error = Profile::parse(&entries(ENTRIES_MAX + 1)).unwrap_err();
    assert_eq!((error.line, error.key.as_str()), (3 * ENTRIES_MAX + 1, "publish"));
}
