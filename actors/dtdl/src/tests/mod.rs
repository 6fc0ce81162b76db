//! Tests of the public API: shared fixtures and the fuzz test.

mod data;
mod documents;

use std::sync::Arc;

use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::RngSeed;
use serde_json::{json, Value};

use crate::*;

const PUMP: &str = r#"{
  "@context": ["dtmi:dtdl:context;3", "dtmi:dtdl:extension:quantitativeTypes;1", "dtmi:iotcentral:context;2"],
  "@id": "dtmi:t:Pump;1", "@type": "Interface", "displayName": {"de": "Pumpe", "en": "Pump"},
  "schemas": [{"@id": "dtmi:t:Mode;1", "@type": "Enum", "valueSchema": "integer",
    "enumValues": [{"name": "on", "enumValue": 7}, {"name": "off", "enumValue": 0}]}],
  "contents": [
    {"@type": ["Telemetry", "Temperature"], "name": "t", "schema": "float", "unit": "degreeCelsius", "maxValue": 90},
    {"@type": "Telemetry", "name": "samples", "schema": {"@type": "Array", "elementSchema": "integer"}},
    {"@type": "Property", "name": "serial", "schema": "string"},
    {"@type": "Command", "name": "reboot"},
    {"@type": "Command", "name": "switch", "request": {"name": "mode", "schema": "dtmi:t:Mode;1"}},
    {"@type": "Component", "name": "motor", "schema": {"@id": "dtmi:t:Motor;1", "@type": "Interface", "contents": [
      {"@type": "Telemetry", "name": "rpm", "schema": "long"},
      {"@type": "Command", "name": "stop"},
      {"@type": "Property", "name": "limits", "writable": true, "schema": {"@type": "Object",
        "fields": [{"name": "high", "schema": "double"}, {"name": "site", "schema": "geopoint"}]}}]}}]
}"#;

fn parse(text: &str) -> Value {
    serde_json::from_str(text).unwrap()
}

fn interface(name: &str, mut properties: Value) -> Value {
    properties["@context"] = json!(["dtmi:dtdl:context;3", "dtmi:iotcentral:context;2"]);
    properties["@id"] = json!(format!("dtmi:t:{name};1"));
    properties["@type"] = json!("Interface");
    properties
}

fn telemetry(schema: &str) -> Value {
    json!({"@type": "Telemetry", "name": "v", "schema": schema})
}

fn load(document: Value) -> Arc<DeviceModel> {
    let mut result = ModelLibrary::default().check(&[document], true);
    assert_eq!(result.errors, []);
    result.models.remove(0).model
}

fn pointers(value: &Value, prefix: String) -> Vec<String> {
    let children: Vec<(String, &Value)> = match value {
        Value::Object(object) => object.iter().map(|(key, child)| (key.clone(), child)).collect(),
        Value::Array(items) => (0..items.len()).map(|index| index.to_string()).zip(items).collect(),
        _ => Vec::new(),
    };
    let mut found: Vec<_> = children
        .iter()
        .flat_map(|(key, child)| pointers(child, format!("{prefix}/{key}")))
        .collect();
    found.push(prefix);
    found
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Default::default() })]

    #[test]
    fn fuzzed_models_are_rejected_or_usable(edits in prop::collection::vec(any::<(Index, Index, u8)>(), 1..3)) {
        let mut document = parse(PUMP);
        let original = load(document.clone());
        for (target, source, choice) in edits {
            let paths = pointers(&document, String::new());
            let constants = [json!(null), json!([]), json!({}), json!(-1e300), json!("é;"), json!("point")];
            let copied = document.pointer(&paths[source.index(paths.len())]).unwrap();
            let replacement = constants.get(usize::from(choice % 12)).unwrap_or(copied).clone();
            *document.pointer_mut(&paths[target.index(paths.len())]).unwrap() = replacement;
        }
        let result = ModelLibrary::default().check(std::slice::from_ref(&document), false);
        prop_assert_ne!(result.models.is_empty(), result.errors.is_empty());
        for CheckedModel { model, .. } in result.models {
            prop_assert!(model.json_schema().is_object() && diff(&model, &model).is_empty());
            prop_assert!(model.fields().iter().all(|field| !field.path.is_empty()));
            prop_assert_eq!(diff(&original, &model).len(), diff(&model, &original).len());
        }
        let mut inference = ModelInference::default();
        inference.add(None, &document);
        let draft = load(inference.finish("dtmi:t:Draft;1").0);
        let only_missing = draft.check_telemetry(None, &document).iter().all(|m| m.kind == MismatchKind::Missing);
        prop_assert_eq!(draft.conforms(None, &document), only_missing);
    }
}
