//! Replays what each kind of device publishes, and checks what it would receive.

use serde_json::json;

use super::{twin, TestSession};
use crate::{built_in, child_id, TwinReply, BUILT_IN_NAMES};

fn session(name: &str) -> TestSession<'static> {
    TestSession::new(built_in(name).unwrap())
}

#[test]
fn every_built_in_profile_compiles() {
    assert!(BUILT_IN_NAMES.is_sorted());
    for name in BUILT_IN_NAMES {
        assert!(!built_in(name).unwrap().description().is_empty(), "{name}");
    }
}

#[test]
fn generic_stores_any_topic() {
    let mut client = session("generic");
    client.check(&[("home/living room/t", "21.5", "telemetry home/living room/t")]);
    assert_eq!(client.send("home/lamp/set", "1"), "home/lamp/set 1");
    assert_eq!(client.send("", "1"), "devices/dev/messages/m1 1");
}

#[test]
fn tasmota_works_with_any_full_topic() {
    for full_topic in ["%/plug/", "%/home/plug/", "plug/%/", "home/plug/%/", "home/%/plug/"] {
        let topic = |prefix: &str, last: &str| full_topic.replace('%', prefix) + last;
        let mut plug = session("tasmota");
        plug.check(&[
            (&topic("tele", "LWT"), "Offline", "telemetry LWT"),
            (&topic("cmnd", "POWER"), "", "Ignore"),
            (
                &topic("tele", "STATE"),
                r#"{"POWER":"ON"}"#,
                r#"reported {"POWER":"ON"}"#,
            ),
            (
                &topic("tele", "SENSOR"),
                r#"{"Time":"2026-11-18T12:06:40"}"#,
                "telemetry SENSOR",
            ),
            (&topic("stat", "POWER"), "ON", "telemetry POWER"),
            ("tasmota/discovery/A4CF121A2B3C/config", "{}", "Ignore"),
        ]);
        plug.profile
            .bind_subscription("cmnd/DVES_1A2B3C_fb/#", &mut plug.bindings);
        assert_eq!(plug.send("POWER", "ON"), topic("cmnd", "POWER ON"));
        assert!(plug.send("", "ON").contains("topic cmnd/{base...}/{name} needs --name"));
    }
}

#[test]
fn shelly_gen1_needs_no_will() {
    let mut relay = session("shelly");
    relay.check(&[
        (
            "shellies/announce",
            r#"{"model":"SHSW-1"}"#,
            r#"reported {"model":"SHSW-1"}"#,
        ),
        (
            "shellies/shelly1-B929CC/relay/0/power",
            "12.5",
            "telemetry relay/0/power",
        ),
        (
            "shellies/shelly1-B929CC/color/0/status",
            "{}",
            "telemetry color/0/status",
        ),
    ]);
    assert_eq!(
        relay.send("relay/0/command", "on"),
        "shellies/shelly1-B929CC/relay/0/command on"
    );
}

#[test]
fn shelly_gen2_answers_calls() {
    let mut relay = session("shelly");
    relay.check(&[
        ("shellies/hall/light/online", "false", "telemetry online"),
        (
            "shellies/hall/light/events/rpc",
            r#"{"method":"NotifyStatus"}"#,
            "telemetry events/rpc",
        ),
        ("shellies/hall/light/status/switch:0", "{}", "telemetry status/switch:0"),
        (
            "holdfast/rpc",
            r#"{"id":7,"result":{"was_on":true}}"#,
            r#"response 7 200 {"was_on":true}"#,
        ),
        ("holdfast/rpc", r#"{"id":7,"result":null}"#, "response 7 200 null"),
        (
            "holdfast/rpc",
            r#"{"id":7,"error":{"code":404}}"#,
            r#"response 7 500 {"code":404}"#,
        ),
    ]);
    assert_eq!(
        relay.send("command/switch:0", "on"),
        "shellies/hall/light/command/switch:0 on"
    );
    let call = r#"shellies/hall/light/rpc {"id":7,"src":"holdfast","method":"Switch.Set""#;
    assert_eq!(
        relay.call("Switch.Set", r#"{"id":0}"#),
        format!(r#"{call},"params":{{"id":0}}}}"#)
    );
    assert_eq!(relay.call("Switch.Set", "null"), format!("{call}}}"));
}

#[test]
fn esphome_streams_omit_the_prefix() {
    for prefix in ["kitchen", "esphome/floor 1/kitchen"] {
        let mut node = session("esphome");
        node.check(&[
            (&format!("{prefix}/status"), "offline", "telemetry status"),
            (
                &format!("{prefix}/sensor/temperature/state"),
                "21.5",
                "telemetry sensor/temperature",
            ),
            (&format!("{prefix}/debug"), "\u{1b}[0;36m[D]", "Ignore"),
            ("homeassistant/sensor/kitchen/temperature/config", "{}", "Ignore"),
            (
                "ha/sensor/kitchen/t/config",
                r#"{"uniq_id":"t","dev":{"ids":"a"}}"#,
                "Ignore",
            ),
            ("pump/config", r#"{"rate":5}"#, "telemetry pump/config"),
            (
                "esphome/discover/kitchen",
                r#"{"port":6053}"#,
                r#"reported {"port":6053}"#,
            ),
        ]);
        assert_eq!(
            node.send("switch/relay", "ON"),
            format!("{prefix}/switch/relay/command ON")
        );
    }
}

#[test]
fn zigbee2mqtt_has_one_child_per_name() {
    let mut bridge = session("zigbee2mqtt");
    let lamp = "K%C3%BCche%2Ffloor%20lamp";
    bridge.check(&[
        (
            "home/z2m/bridge/state",
            r#"{"state":"offline"}"#,
            "telemetry bridge/state",
        ),
        ("home/z2m/bridge/devices", "[]", "Ignore"),
        (
            "home/z2m/bridge/response/permit_join",
            "{}",
            "telemetry bridge/response/permit_join",
        ),
        ("home/z2m/Küche/floor lamp", "{}", &format!("{lamp}: telemetry")),
        (
            "home/z2m/garden/bridge/light",
            "{}",
            "garden%2Fbridge%2Flight: telemetry",
        ),
        (
            "home/z2m/door/availability",
            r#"{"state":"offline"}"#,
            "door: online=false",
        ),
        ("home/z2m/door/availability", "online", "door: online=true"),
        ("home/z2m/door/availability", "", "Ignore"),
        ("home/z2m/door/set", "{}", "telemetry home/z2m/door/set"),
        ("home/z2m/hall/door/get", "{}", "telemetry home/z2m/hall/door/get"),
        ("home/z2m/door/set/color", "{}", "telemetry home/z2m/door/set/color"),
        ("home/z2m/set", "{}", "set: telemetry"),
        ("home/z2m/button/action", "single", "telemetry home/z2m/button/action"),
        ("homeassistant/sensor/0x00158d/battery/config", "{}", "Ignore"),
        (
            "discovery/sensor/0x00158d/config",
            "{}",
            "telemetry discovery/sensor/0x00158d/config",
        ),
    ]);
    assert!(bridge
        .publish(&format!("home/z2m/{}", "я".repeat(22)), "{}")
        .ends_with("problem=child"));
    assert_eq!(
        bridge.send("permit_join", "true"),
        "home/z2m/bridge/request/permit_join true"
    );
    bridge.child = child_id("Küche/floor lamp").ok();
    assert_eq!(bridge.send("", "{}"), "home/z2m/Küche/floor lamp/set {}");
    assert_eq!(bridge.send("get", "{}"), "home/z2m/Küche/floor lamp/get {}");
    let (topic, body) = bridge
        .desire(r#"{"$version":2,"state":"ON"}"#, &twin("{}", "{}"))
        .unwrap();
    assert_eq!(
        (topic.as_str(), body),
        ("home/z2m/Küche/floor lamp/set", json!({ "state": "ON" }))
    );
}

#[test]
fn thingsboard_has_attributes_and_rpc() {
    let mut device = session("thingsboard");
    let timed = r#"{"ts":1795000000250,"values":{"t":1}}"#;
    device.check(&[
        ("v1/devices/me/telemetry", r#"[{"t":1}]"#, "telemetry"),
        ("v1/devices/me/telemetry", timed, "telemetry at=1795000000250"),
        (
            "v1/devices/me/telemetry",
            &format!("[{timed}]"),
            "telemetry at=1795000000250",
        ),
        ("v1/devices/me/attributes", r#"{"fw":"1"}"#, r#"reported {"fw":"1"}"#),
        ("v1/devices/me/rpc/response/7", "true", "response 7 200 true"),
        (
            "v1/devices/me/rpc/request/2",
            r#"{"method":"getTime"}"#,
            "telemetry rpc",
        ),
    ]);
    let (topic, body) = device.request(
        "v1/devices/me/rpc/request/1",
        r#"{"method":"getSessionLimits"}"#,
        &TwinReply::Done,
    );
    assert_eq!(
        (topic.as_str(), &body["rateLimits"]),
        ("v1/devices/me/rpc/response/1", &json!({}))
    );
    let view = twin(r#"{"a":{"x":1,"y":2},"b":2}"#, r#"{"fw":"1"}"#);
    for (request, expected) in [
        (
            r#"{"sharedKeys":"b,none"}"#,
            json!({ "client": {}, "shared": { "b": 2 } }),
        ),
        (
            "{}",
            json!({ "client": { "fw": "1" }, "shared": { "a": { "x": 1, "y": 2 }, "b": 2 } }),
        ),
    ] {
        let response = device.request("v1/devices/me/attributes/request/4", request, &TwinReply::Twin(&view));
        assert_eq!(response, ("v1/devices/me/attributes/response/4".to_owned(), expected));
    }
    let update = |patch: &str| device.desire(patch, &view).unwrap().1;
    assert_eq!(update(r#"{"a":{"y":2}}"#), json!({ "a": { "x": 1, "y": 2 } }));
    assert_eq!(update(r#"{"b":2,"c":null}"#), json!({ "b": 2, "deleted": ["c"] }));
    assert_eq!(
        device.call("set", "1"),
        r#"v1/devices/me/rpc/request/7 {"method":"set","params":1}"#
    );
    assert_eq!(
        device.send("set", "ON"),
        r#"v1/devices/me/rpc/request/0 {"method":"set","params":"ON"}"#
    );
}

#[test]
fn aws_shadow_answers_with_token_and_version() {
    let mut thing = session("aws-iot");
    let shadow = |rest: &str| format!("$aws/things/pump/shadow/{rest}");
    let view = twin(r#"{"a":1,"m":{"x":1,"y":2}}"#, r#"{"a":1,"m":{"x":1}}"#);
    assert!(thing.profile.desired_needs_twin());
    assert_eq!(
        thing.desire("{}", &view).unwrap().0,
        "$aws/things/dev/shadow/update/delta"
    );
    thing
        .profile
        .bind_subscription(&shadow("update/delta"), &mut thing.bindings);
    let delta = json!({ "state": { "m": { "y": 2 } }, "metadata": {}, "version": 6, "timestamp": 1_795_000_000 });
    assert_eq!(thing.desire("{}", &view), Some((shadow("update/delta"), delta.clone())));
    assert_eq!(thing.desire("{}", &twin(r#"{"a":1}"#, r#"{"a":1}"#)), None);

    let update = r#"{"state":{"reported":{"a":2}},"clientToken":"t\"1","version":6}"#;
    thing.check(&[
        (&shadow("update"), update, r#"reported {"a":2} if=6"#),
        (
            &shadow("update"),
            r#"{"state":{"reported":{"sim":89014103211118510720}}}"#,
            r#"reported {"sim":89014103211118510720}"#,
        ),
        (
            &shadow("update"),
            r#"{"state":{"desired":{"a":3},"reported":{"a":2}}}"#,
            r#"reported {"a":2}"#,
        ),
        (
            &shadow("update"),
            r#"{"state":{"desired":null,"reported":null}}"#,
            "reported {} clears",
        ),
        ("dt/pump/data", "{}", "telemetry dt/pump/data"),
    ]);
    let (topic, body) = thing.request(&shadow("update"), update, &TwinReply::Updated { twin_version: Some(7) });
    assert_eq!(
        (topic, &body["state"]),
        (shadow("update/accepted"), &json!({ "reported": { "a": 2 } }))
    );
    assert_eq!((&body["version"], &body["clientToken"]), (&json!(7), &json!("t\"1")));
    let (topic, body) = thing.request(&shadow("get"), "", &TwinReply::Twin(&view));
    assert_eq!(
        (topic, &body["state"]["delta"]),
        (shadow("get/accepted"), &delta["state"])
    );
    let stale = TwinReply::Refused {
        status: 412,
        reason: "stale",
    };
    for (operation, payload, reply, code) in [
        ("update", update, stale, 409),
        ("update", r#"{"state":{"desired":{"a":2}}}"#, TwinReply::Done, 400),
        ("update", "{", TwinReply::Done, 400),
        ("delete", "", TwinReply::Done, 403),
        ("name/config/get", "", TwinReply::Done, 404),
    ] {
        let (topic, body) = thing.request(&shadow(operation), payload, &reply);
        assert_eq!(
            (topic, &body["code"]),
            (shadow(&format!("{operation}/rejected")), &json!(code))
        );
    }
}

#[test]
fn the_shadow_of_another_thing_is_never_the_twin() {
    let shadow = |thing: &str, rest: &str| format!("$aws/things/{thing}/shadow/{rest}");
    let (update, view) = (r#"{"state":{"reported":{"a":1}}}"#, twin(r#"{"a":2}"#, "{}"));
    for own in ["dev", "pump"] {
        let mut first = session("aws-iot");
        first.check(&[(&shadow(own, "update"), update, r#"reported {"a":1}"#)]);
        let mut next = session("aws-iot");
        next.bindings.restore(&first.bindings.to_pairs());
        for mut thing in [first, next] {
            thing
                .profile
                .bind_subscription(&shadow("other", "update/delta"), &mut thing.bindings);
            for operation in ["update", "get"] {
                let topic = shadow("other", operation);
                assert_eq!(
                    thing.publish(&topic, update),
                    format!("telemetry {topic} problem=thing")
                );
                let (reply, body) = thing.request(&topic, update, &TwinReply::Done);
                assert_eq!((reply, &body["code"]), (format!("{topic}/rejected"), &json!(400)));
            }
            assert_eq!(thing.desire("{}", &view).unwrap().0, shadow(own, "update/delta"));
            thing.check(&[
                (&shadow(own, "get"), "", "TwinGet"),
                (&shadow("dev", "get"), "", "TwinGet"),
            ]);
        }
    }
}

#[test]
fn lorawan_events_belong_to_their_sensor() {
    let event =
        r#"{"deduplicationId":"3ac7","time":"2026-11-18T11:06:40.250123+00:00","deviceInfo":{"devEui":"01ab"}}"#;
    session("chirpstack").check(&[
        ("up", event, "01ab: telemetry at=1795000000250 id=3ac7"),
        (
            "status",
            event,
            "01ab: telemetry status at=1795000000250 id=3ac7:status",
        ),
        ("ack", event, "01ab: telemetry ack at=1795000000250"),
        ("integration", event, "01ab: telemetry integration at=1795000000250"),
        ("up", "\n\u{4}3ac7", "telemetry up problem=child"),
    ]);
    let at = "2026-11-18T11:06:40.250123456Z";
    let event = |kind: &str| {
        format!(r#"{{"end_device_ids":{{"device_id":"s1"}},"received_at":"{at}","{kind}":{{"f_cnt":4}}}}"#)
    };
    session("ttn").check(&[
        (
            "",
            &event("uplink_message"),
            &format!("s1: telemetry at=1795000000250 id={at}:4"),
        ),
        (
            "any/path",
            &event("join_accept"),
            &format!("s1: telemetry join at=1795000000250 id={at}:join"),
        ),
        ("", &event("downlink_ack"), "s1: telemetry events at=1795000000250"),
    ]);
}
