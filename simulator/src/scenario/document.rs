//! Converts a typed scenario to and from its generic form, so that paths, secrets and defaults are handled by the
//! attributes of the schema and not key by key.

use std::path::Path;

use serde_json::Value;

use super::{LoadScenario, SCHEMA};

/// Marks a key whose value is a path, relative to the scenario file.
pub(super) const PATH: &str = "x-path";
/// Marks a key whose value is a secret.
pub(super) const SECRET: &str = "writeOnly";

/// Returns the keys of a scenario that differ from their defaults.
pub fn of(scenario: &LoadScenario) -> Value {
    let full = |scenario: &LoadScenario| serde_json::to_value(scenario).expect("all map keys of a scenario are text");
    let all = full(scenario);
    let mut short = all.clone();
    remove_defaults(&mut short, &SCHEMA);
    // A default in the schema can differ from what the parser fills in.
    let is_equivalent = serde_json::from_value(short.clone()).is_ok_and(|parsed| full(&parsed) == all);
    let mut document = if is_equivalent { short } else { all };
    remove_nulls(&mut document);
    document
}

/// Formats a document as TOML.
pub fn to_toml(mut document: Value) -> String {
    remove_nulls(&mut document);
    toml::to_string(&document).expect("TOML can represent a table without null values")
}

/// Calls `visit` with the key, the schema and the value of every string in the document of a scenario.
pub(super) fn visit_strings(document: &mut Value, visit: &mut dyn FnMut(&str, &Value, &mut String)) {
    walk(document, &SCHEMA, &Value::Null, "", visit);
}

/// Makes every path of the document absolute.
pub(super) fn resolve_paths(document: &mut Value, base: &Path) {
    visit_strings(document, &mut |_, property, text| {
        if property[PATH] == true {
            *text = absolute(&base.join(text.as_str()));
        }
    });
}

pub(super) fn absolute(path: &Path) -> String {
    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    absolute.display().to_string()
}

/// `property` is the schema of the key, which also applies to the items of a list.
fn walk(
    value: &mut Value,
    schema: &Value,
    property: &Value,
    key: &str,
    visit: &mut dyn FnMut(&str, &Value, &mut String),
) {
    match value {
        Value::String(text) => visit(key, property, text),
        Value::Array(items) => {
            for (at, item) in items.iter_mut().enumerate() {
                walk(item, item_schema(schema), property, &format!("{key}[{at}]"), visit);
            }
        }
        Value::Object(table) => {
            let kind = table.get("kind").cloned();
            for (name, value) in table {
                let property = property_schema(schema, name, kind.as_ref());
                let dot = if key.is_empty() { "" } else { "." };
                walk(value, property, property, &format!("{key}{dot}{name}"), visit);
            }
        }
        _ => {}
    }
}

fn remove_defaults(value: &mut Value, schema: &Value) {
    match value {
        Value::Array(items) => items
            .iter_mut()
            .for_each(|item| remove_defaults(item, item_schema(schema))),
        Value::Object(table) => {
            let kind = table.get("kind").cloned();
            table.retain(|name, value| {
                let property = property_schema(schema, name, kind.as_ref());
                let is_default = *value == property["default"];
                remove_defaults(value, property);
                !is_default
            });
        }
        _ => {}
    }
}

fn remove_nulls(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(remove_nulls),
        Value::Object(table) => {
            table.retain(|_, value| !value.is_null());
            table.values_mut().for_each(remove_nulls);
        }
        _ => {}
    }
}

fn item_schema(schema: &Value) -> &Value {
    find(schema, None, &|list| list.get("items")).unwrap_or(&Value::Null)
}

/// `kind` selects the variant of a tagged table.
fn property_schema<'a>(schema: &'a Value, name: &str, kind: Option<&Value>) -> &'a Value {
    let select = |table: &'a Value| {
        let any = || table.get("additionalProperties").filter(|any| any.is_object());
        table["properties"].get(name).or_else(any)
    };
    find(schema, kind, &select).unwrap_or(&Value::Null)
}

/// Applies `select` to a schema, following its references and alternatives.
fn find<'a>(
    schema: &'a Value,
    kind: Option<&Value>,
    select: &dyn Fn(&'a Value) -> Option<&'a Value>,
) -> Option<&'a Value> {
    let tag = schema["properties"]["kind"].get("const");
    if tag.is_some() && tag != kind {
        return None;
    }
    let referenced = schema["$ref"]
        .as_str()
        .and_then(|name| SCHEMA.pointer(name.trim_start_matches('#')));
    let alternatives = ["anyOf", "oneOf", "allOf"]
        .into_iter()
        .filter_map(|key| schema[key].as_array())
        .flatten();
    let mut others = referenced.into_iter().chain(alternatives);
    select(schema).or_else(|| others.find_map(|other| find(other, kind, select)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::{parse, STARTERS};

    #[test]
    fn keys_named_like_paths_or_secrets_are_declared() {
        for (table, definition) in SCHEMA["$defs"].as_object().unwrap() {
            for (key, property) in definition["properties"].as_object().into_iter().flatten() {
                let word = key.rsplit('_').next().unwrap();
                assert!(word != "file" || property[PATH] == true, "{table}.{key} is a path");
                let is_secret = ["password", "token", "secret"].contains(&word);
                assert!(!is_secret || property[SECRET] == true, "{table}.{key} is a secret");
            }
        }
    }

    #[test]
    fn the_text_has_the_same_meaning_and_no_defaults() {
        let custom = crate::profiles::NAMES.map(|name| {
            let source = crate::profiles::source(name).unwrap();
            let profile = toml::Value::Table(source.parse().unwrap());
            format!(
                "name = 't'\nprofile.p = {profile}\ntarget.tls = {{}}\nphase = [{{ kind = 'steady', for = '1s' }}]\n\
                 fleet = [{{ name = 'a', profile = 'p', count = 1 }}]"
            )
        });
        for text in STARTERS.map(|(_, text)| text.to_owned()).into_iter().chain(custom) {
            let loaded = parse("t.toml".as_ref(), text).unwrap();
            let written = loaded.to_toml();
            assert!(!written.contains("keep_alive"), "{written}");
            let again = parse("t.toml".as_ref(), written).unwrap();
            assert_eq!(format!("{:?}", again.scenario), format!("{:?}", loaded.scenario));
        }
    }
}
