//! Tests of checks on device data, and of models that are inferred from it.

use super::*;

fn check(mismatches: Vec<FieldMismatch>, expected: &str) {
    let found = mismatches
        .iter()
        .map(|mismatch| format!("{} {}", mismatch.kind.name(), mismatch.path));
    assert_eq!(Vec::from_iter(found).join(", "), expected);
}

#[test]
fn standard_schemas_accept_only_their_values() {
    let point = |coordinates| json!({"type": "Point", "coordinates": coordinates});
    for (schema, valid, invalid) in [
        ("integer", json!(5.0), json!(5.5)),
        ("integer", json!(i32::MIN), json!(u32::MAX)),
        ("long", json!(i64::MAX), json!(1u64 << 63)),
        ("float", json!(1), json!(1e39)),
        ("date", json!("2024-02-29"), json!("2023-02-29")),
        ("dateTime", json!("2024-02-29T01:02:03Z"), json!("2024-02-29")),
        ("time", json!("01:02:03.5-05:00"), json!("25:00:00")),
        ("duration", json!("P1MT2M0.5S"), json!("PT1S2M")),
        ("point", point(vec![1, 2]), point(vec![1])),
        ("geopoint", json!({"lat": 1, "lon": 2}), json!({"lat": 1})),
    ] {
        let model = load(interface("A", json!({"contents": telemetry(schema)})));
        assert!(model.conforms(None, &json!({"v": valid})), "{valid}");
        assert!(!model.conforms(None, &json!({"v": invalid})), "{invalid}");
    }
}

#[test]
fn telemetry_mismatches_have_paths() {
    let model = load(parse(PUMP));
    for (component, body, expected) in [
        (
            None,
            json!({"t": 91, "samples": [1, "x"]}),
            "mistyped samples[1], out_of_range t",
        ),
        (
            None,
            json!({"t": null, "samples": [], "motor": {"rpm": 1, "x": 1}}),
            "unknown motor.x, missing t",
        ),
        (None, json!(1), "mistyped $"),
        (Some("motor"), json!({}), "missing motor.rpm"),
        (Some("motor"), json!({"motor": {"rpm": 1}}), ""),
        (Some("fan"), json!({}), "unknown fan"),
    ] {
        check(model.check_telemetry(component, &body), expected);
    }
    assert_eq!(
        model.check_telemetry(None, &json!({"samples": vec![""; 500]})).len(),
        200
    );
}

#[test]
fn operator_writes_are_checked() {
    let model = load(parse(PUMP));
    for (patch, expected) in [
        (json!({"$version": 1, "serial": null, "old": null}), ""),
        (json!({"motor": {"__t": "c", "limits": {"site": {"lat": 1}}}}), ""),
        (json!({"motor": {"limits": {"high": ""}}}), "mistyped motor.limits.high"),
        (json!({"serial": "x", "t": 1}), "read_only serial, unknown t"),
    ] {
        check(model.check_desired(&patch), expected);
    }
    assert!(model.check_desired(&json!({"moter": {}}))[0].detail.contains("`motor`"));
    for (name, payload, expected) in [
        ("motor*stop", json!(null), ""),
        ("stop", json!(null), "unknown stop"),
        ("reboot", json!(1), "mistyped reboot"),
        ("switch", json!(7.0), ""),
        ("switch", json!(1), "out_of_range switch"),
        ("switch", json!(null), "missing switch"),
    ] {
        check(model.check_command(name, &payload), expected);
    }
}

#[test]
fn samples_conform_to_the_inferred_model() {
    let samples = [
        (None, json!({"t": 1, "u": "2024-01-01", "z": {"1": [1], "2": [0.5]}})),
        (None, json!({"t": 1.5, "u": "never", "motor": {"on": true}})),
        (Some("motor"), json!({"rpm": 1u64 << 40})),
    ];
    let mut inference = ModelInference::default();
    samples
        .iter()
        .for_each(|(component, body)| inference.add(*component, body));
    inference.add(None, &json!({"bad-name": 1, "t": "n/a"}));
    inference.set_unit("t", "Cel");
    let (document, warnings) = inference.finish("dtmi:t:Draft;1");
    assert_eq!(warnings.len(), 2, "{warnings:?}");
    let model = load(document);
    assert_eq!(model.fields()[0].unit_symbol.as_deref(), Some("°C"));
    assert!(samples.iter().all(|(component, body)| model.conforms(*component, body)));
}

#[test]
fn inferred_models_stay_within_the_limits() {
    let mut inference = ModelInference::default();
    inference.add(None, &json!({"deep": [[[[[[[1]]]]]]]}));
    for n in 0..5000 {
        inference.add(Some(&format!("c{n:063}")), &json!({}));
    }
    let (document, _) = inference.finish("invalid");
    assert!(document.to_string().len() < 256 << 10);
    load(document);
}
