//! Tests of model validation, reference resolution, limits and comparisons.

use super::*;

fn store(documents: &[Value]) -> ModelLibrary {
    ModelLibrary::new(documents.iter().map(|document| {
        (
            document["@id"].as_str().unwrap().to_owned(),
            document.to_string().into(),
        )
    }))
}

fn assert_rejected(documents: &[Value], expected: &str) {
    let errors = ModelLibrary::default().check(documents, true).errors;
    assert!(
        errors.iter().any(|error| error.to_string().contains(expected)),
        "{expected}: {errors:?}"
    );
}

#[test]
fn errors_name_the_path_and_the_fix() {
    for (from, to, expected) in [
        (
            "float",
            "flot",
            "dtmi:t:Pump;1 contents[t].schema: unknown schema `flot`; did you mean `float`?",
        ),
        ("context;3", "context;4", "DTDL v4 is not supported"),
        ("degreeCelsius", "volt", "is not a unit of Temperature"),
        ("float", "string", "requires a numeric schema"),
        ("serial", "samples", "more than once"),
        ("writable", "writeable", "did you mean `writable`?"),
        ("long", "dtmi:t:Mode;1", "is not visible"),
        ("long", "dtmi:t:Other;1", "was not found"),
        ("long", "dtmi:t:Pump;1", "remove the cycle"),
        ("iotcentral", "other", "unknown extension"),
    ] {
        assert_rejected(&[parse(&PUMP.replace(from, to))], expected);
    }
}

#[test]
fn diamond_inheritance_resolves_in_dependency_order() {
    let documents = [
        interface("D", json!({"extends": ["dtmi:t:B;1", "dtmi:t:C;1"]})),
        interface("C", json!({"extends": "dtmi:t:A;1"})),
        interface("B", json!({"extends": "dtmi:t:A;1"})),
        interface("A", json!({"contents": telemetry("long")})),
    ];
    let mut stored = Vec::new();
    for checked in ModelLibrary::default().check(&documents, true).models {
        let upload = [documents[checked.document].clone()];
        assert_eq!(store(&stored).check(&upload, true).errors, []);
        stored.extend(upload);
    }
    let library = store(&stored);
    let shadowed = library.check(&[interface("A", json!({})), documents[1].clone()], true);
    assert_eq!(shadowed.models[1].model.fields(), []);
    assert_eq!(library.get("dtmi:t:D;1").unwrap().fields().len(), 1);
    assert_eq!(library.dependents("dtmi:t:A;1"), ["dtmi:t:B;1", "dtmi:t:C;1"]);
}

#[test]
fn long_chains_and_cycles_are_rejected() {
    let link = |n| {
        interface(
            &format!("M{n}"),
            json!({"extends": format!("dtmi:t:M{};1", (n + 1) % 1000)}),
        )
    };
    let mut documents: Vec<Value> = (0..1000).map(link).collect();
    assert_rejected(&documents, "remove the cycle");
    assert!(store(&documents).get("dtmi:t:M0;1").is_none());
    documents[999] = interface("M999", json!({}));
    assert_rejected(&documents, "M988;1: inheritance is too deep");
}

#[test]
fn shared_schemas_cannot_exhaust_memory_or_the_stack() {
    for (levels, width, expected) in [(5, 100, "exceeds 2 MiB"), (3000, 1, "nested too deeply")] {
        let schemas = Vec::from_iter((1..=levels).map(|level| {
            let next = if level == levels {
                "long".to_owned()
            } else {
                format!("dtmi:t:S;{}", level + 1)
            };
            let fields = Vec::from_iter((0..width).map(|n| json!({"name": format!("f{n}"), "schema": next})));
            json!({"@id": format!("dtmi:t:S;{level}"), "@type": "Object", "fields": fields})
        }));
        assert_rejected(&[interface("A", json!({"schemas": schemas}))], expected);
    }
}

#[test]
fn fields_and_json_schema_include_units_and_components() {
    let model = load(parse(PUMP));
    assert_eq!(model.display_name.as_deref(), Some("Pump"));
    assert_eq!(model.fields().last().unwrap().path, ["limits", "site", "alt"]);
    let sections = &model.json_schema()["properties"];
    assert_eq!(
        sections["telemetry"]["properties"]["t"],
        json!({"type": "number", "title": "t", "maximum": 90, "x-unit": "°C"})
    );
    assert_eq!(
        sections["commands"]["properties"]["motor*stop"],
        json!({"type": "null", "title": "stop"})
    );
    assert_eq!(sections["desired"]["properties"]["motor"]["x-component"], true);
    assert!(sections["desired"]["properties"]["serial"].is_null());
}

#[test]
fn diff_marks_breaking_changes() {
    for (from, to, path, change, breaking) in [
        ("float", "double", "t", "changed", false),
        ("long", "integer", "motor.rpm", "changed", true),
        ("90", "95", "t", "changed", false),
        ("90", "85", "t", "changed", true),
        ("degreeCelsius", "kelvin", "t", "changed", true),
        ("true", "false", "motor.limits", "changed", true),
        ("7", "8", "switch.request", "removed", true),
    ] {
        let first = diff(&load(parse(PUMP)), &load(parse(&PUMP.replace(from, to)))).remove(0);
        assert_eq!((&*first.path, first.change, first.breaking), (path, change, breaking));
    }
}
