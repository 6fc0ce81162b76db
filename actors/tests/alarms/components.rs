//! Rules on SenML packs with several components.

use super::*;

fn send_pack(fixture: &mut RuleFixture, pack: Value) {
    fixture.execute(Command::RecordTelemetry {
        origin: WriteOrigin::Operator,
        telemetry: TelemetryMessage {
            body: pack.to_string().into_bytes(),
            content_type: Some("application/senml+json".into()),
            ..TelemetryMessage::default()
        },
    });
}

fn temperatures(a: u32, b: u32) -> Value {
    json!([{ "bn": "a:", "n": "t", "v": a }, { "bn": "b:", "n": "t", "v": b }, { "bn": "modem:", "n": "signal", "v": 70 }])
}

#[test]
fn an_alarm_stays_open_while_one_sensor_of_a_pack_holds_it() {
    let mut fixture = RuleFixture::with_rule("hot", json!({ "raise": "body.t > 80", "clear": "body.t < 70" }));
    for (a, b, expected) in [
        (20, 20, &[][..]),
        (95, 20, &["raised"]),
        (20, 95, &[]),
        (20, 75, &[]),
        (20, 20, &["cleared"]),
    ] {
        send_pack(&mut fixture, temperatures(a, b));
        assert_eq!(fixture.changes(), expected, "{a} {b}");
    }
}

#[test]
fn a_rule_selects_a_sensor_by_component_or_by_full_name() {
    for (rule, is_raised) in [
        (json!({ "where": "component = 'b:'", "raise": "body.t > 80" }), true),
        (json!({ "where": "component = 'a:'", "raise": "body.t > 80" }), false),
        (json!({ "raise": "component = 'modem:'" }), true),
        (json!({ "raise": r#"body."b:t" - body."a:t" = 75"# }), true),
        (
            json!({ "let": { "component": "body.t" }, "raise": "component > 80" }),
            true,
        ),
    ] {
        let mut fixture = RuleFixture::with_rule("hot", rule.clone());
        send_pack(&mut fixture, temperatures(20, 95));
        assert_eq!(
            fixture.changes(),
            Vec::from_iter(is_raised.then_some("raised")),
            "{rule}"
        );
    }
}

#[test]
fn a_window_counts_each_value_once() {
    for raise in [
        r#"sum(body."b:t") = 95 AND count() = 1"#,
        "sum(body.t) = 115 AND count() = 2",
    ] {
        let mut fixture = RuleFixture::with_rule("sum", json!({ "window": { "tumbling": "1m" }, "raise": raise }));
        send_pack(&mut fixture, temperatures(20, 95));
        fixture.advance(70 * SEC);
        assert_eq!(fixture.changes(), ["raised"], "{raise}");
    }
}

#[test]
fn an_alarm_names_the_component_unless_its_rule_does() {
    for (raise, component, expected) in [
        ("body.t > 80", "motor", json!({ "body.t": 95, "component": "motor" })),
        ("body.t > 80", "", json!({ "body.t": 95 })),
        ("body.motor.t > 80", "motor", json!({ "body.motor.t": 95 })),
    ] {
        let mut fixture = RuleFixture::with_rule("hot", json!({ "raise": raise }));
        fixture.execute(Command::RecordTelemetry {
            origin: WriteOrigin::Operator,
            telemetry: TelemetryMessage {
                body: br#"{"t": 95}"#.to_vec(),
                properties: vec![("$.sub".into(), component.into())],
                ..TelemetryMessage::default()
            },
        });
        assert_eq!(fixture.values(), expected);
    }
    let mut fixture = RuleFixture::with_rule("hot", json!({ "raise": "body.t > 80" }));
    send_pack(&mut fixture, temperatures(20, 95));
    assert_eq!(fixture.values(), json!({ "body.t": 95, "component": "b:" }));
}

#[test]
fn a_backtest_warns_about_series_that_arrive_separately() {
    const LINES: &str = "application/vnd.influx.line-protocol";
    const TEXT: &str = "text/vnd.holdfast.value";
    let (root, boot, both) = (
        "disk,path=/ value=95",
        "disk,path=/boot value=5",
        "disk,path=/ value=95\ndisk,path=/boot value=5",
    );
    for (filter, content_type, messages, remedy) in [
        (
            "",
            LINES,
            [("a", root), ("a", boot)],
            Some("component = 'disk{path=/}'"),
        ),
        ("body.path = '/'", LINES, [("a", root), ("a", boot)], None),
        ("", LINES, [("a", both), ("a", both)], None),
        ("", LINES, [("a", root), ("b", "cpu,n=0 idle=1")], None),
        ("", TEXT, [("a", "95"), ("b", "5")], Some("stream = 'a'")),
        ("stream = 'a'", TEXT, [("a", "95"), ("b", "5")], None),
    ] {
        let fixture = RuleFixture::with_rule("full", json!({ "where": filter, "raise": "body.value > 90" }));
        let is_warned_in_advance = fixture.rules.all[0].plain_value_warning().is_some();
        assert_eq!(is_warned_in_advance, !filter.contains("stream"));
        let mut backtest = actors::rules::Backtest::new(fixture.key, [None, None, None], fixture.rules, fixture.now);
        for (stream, body) in messages {
            let message = TelemetryMessage {
                stream: stream.into(),
                body: body.into(),
                content_type: Some(content_type.into()),
                ..TelemetryMessage::default()
            };
            backtest.add_message(message, fixture.now);
        }
        let found = backtest.warning().and_then(|warning| warning.split('"').nth(1));
        assert_eq!(found, remedy, "{filter} {messages:?}");
    }
}

#[test]
fn a_backtest_warns_about_a_window_that_mixes_components() {
    for (filter, raise, remedy) in [
        ("", "avg(body.used) > 90", Some("component = 'disk{path=/a}'")),
        ("body.path = '/a'", "avg(body.used) > 90", None),
        ("", "avg(body.idle) > 90", None),
    ] {
        let rule = json!({ "where": filter, "window": { "tumbling": "1m" }, "raise": raise });
        let fixture = RuleFixture::with_rule("full", rule);
        let mut backtest = actors::rules::Backtest::new(fixture.key, [None, None, None], fixture.rules, fixture.now);
        let message = TelemetryMessage {
            body: "disk,path=/a used=95\ndisk,path=/b used=5\ncpu,n=0 idle=1".into(),
            content_type: Some("application/vnd.influx.line-protocol".into()),
            ..TelemetryMessage::default()
        };
        backtest.add_message(message, fixture.now);
        let found = backtest.warning().and_then(|warning| warning.split('"').nth(1));
        assert_eq!(found, remedy, "{filter} {raise}");
    }
}

#[test]
fn a_stream_that_clears_another_is_counted_only_through_a_profile() {
    for has_profile in [true, false] {
        let mut fixture = RuleFixture::with_rule("hot", json!({ "raise": "body.t > 80" }));
        for (stream, t) in [("oven", 95), ("hall", 20)] {
            let topic = (actors::payload::TOPIC_PROPERTY.to_owned(), stream.to_owned());
            let telemetry = TelemetryMessage {
                stream: stream.into(),
                body: json!({ "t": t }).to_string().into_bytes(),
                properties: Vec::from_iter(has_profile.then_some(topic)),
                ..TelemetryMessage::default()
            };
            let origin = WriteOrigin::Operator;
            fixture.execute(Command::RecordTelemetry { origin, telemetry });
        }
        let counts = fixture.rules.all[0].unevaluated.counts();
        assert_eq!(counts.iter().any(|it| it.reason.name() == "mixed_series"), has_profile);
    }
}

#[test]
fn a_series_that_ends_the_condition_of_another_is_counted() {
    let pack = |values: &[(&str, u32)]| {
        Value::from_iter(values.iter().map(|(name, t)| json!({ "bn": name, "n": "t", "v": t })))
    };
    let (hot, cold, other) = (pack(&[("a:", 95)]), pack(&[("a:", 20)]), pack(&[("b:", 20)]));
    for (mut rule, packs, is_mixed) in [
        (json!({}), [&hot, &other], true),
        (json!({ "hold": "5m" }), [&hot, &other], true),
        (json!({ "hold": "5m", "time": "device" }), [&hot, &other], true),
        (json!({}), [&hot, &cold], false),
        (json!({}), [&cold, &other], false),
        (json!({}), [&temperatures(20, 95), &temperatures(20, 20)], false),
        (json!({ "where": "component = 'a:'" }), [&hot, &other], false),
        (json!({ "clear": "component = 'b:'" }), [&hot, &other], false),
    ] {
        rule["raise"] = "body.t > 80".into();
        let mut fixture = RuleFixture::with_rule("hot", rule.clone());
        for (number, pack) in packs.into_iter().enumerate() {
            send_pack(&mut fixture, pack.clone());
            fixture.write(TwinSection::Tags, json!({ "number": number }));
        }
        let counts = fixture.rules.all[0].unevaluated.counts();
        let found = counts.iter().find(|it| it.reason.name() == "mixed_series");
        let expected = "component = 'b:' ended the condition of component = 'a:'; select one of them with where";
        assert_eq!(
            found.map(|it| it.detail.as_str()),
            is_mixed.then_some(expected),
            "{rule} {packs:?}"
        );
    }
}
