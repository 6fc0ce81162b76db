//! Reads job, configuration, route, rule and retention files: TOML, or JSON if a patch needs `null`.
//!
//! Keys are validated locally so that errors have line numbers. The cluster validates the values.

use std::path::Path;

use node_api::json_numbers;
use serde_json::{json, Map, Value};
use simulator::scenario::locate::{line_of, TomlLocator};
use simulator::scenario::{shape, text, FileValidationError};

use crate::failure::{CliError, Exit};

/// Maximum file size: 100,000 of the longest device ids, plus a margin.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// Reads a file and checks its keys against a schema; `-` is standard input.
pub fn read(path: &Path, schema: &Value) -> Result<Map<String, Value>, CliError> {
    read_as(path, schema, Ok)
}

/// Like [`read`]. `convert` checks the values, and returns the key and the reason of an error.
pub fn read_as<T>(
    path: &Path,
    schema: &Value,
    convert: impl FnOnce(Map<String, Value>) -> Result<T, (String, String)>,
) -> Result<T, CliError> {
    let is_stdin = path.as_os_str() == "-";
    let source = if is_stdin { Path::new("/dev/stdin") } else { path };
    let name = if is_stdin {
        "standard input".to_owned()
    } else {
        path.display().to_string()
    };
    let text = text::read(source, FILE_BYTES_MAX)
        .map_err(|error| CliError::new(Exit::BadInput, format!("{name} cannot be read")).because(error))?;
    let locate = |(key, reason): (String, String)| {
        if text.trim_start().starts_with('{') {
            vec![FileValidationError {
                line: line_of_key(&text, &key),
                key,
                reason,
            }]
        } else {
            TomlLocator::new(&text).problems(vec![(key, reason)])
        }
    };
    parse(&text, schema)
        .and_then(|fields| convert(fields).map_err(locate))
        .map_err(|problems| {
            let lines = problems.iter().map(|problem| format!("{name}:{problem}"));
            CliError::new(Exit::BadInput, format!("{name} is invalid")).because(lines.collect::<Vec<_>>().join("\n"))
        })
}

fn parse(text: &str, schema: &Value) -> Result<Map<String, Value>, Vec<FileValidationError>> {
    if text.trim_start().starts_with('{') {
        parse_json(text, schema)
    } else {
        parse_toml(text, schema)
    }
}

fn parse_toml(text: &str, schema: &Value) -> Result<Map<String, Value>, Vec<FileValidationError>> {
    let locator = TomlLocator::new(text);
    let document: toml::Table = toml::from_str(text).map_err(|error| {
        let at = error.span().map(|span| span.start);
        vec![FileValidationError {
            line: at.map_or(1, |at| line_of(text, at)),
            key: at.and_then(|at| locator.key_at(at)).unwrap_or_default(),
            reason: error.message().lines().collect::<Vec<_>>().join("; "),
        }]
    })?;
    let mut found = shape::problems(&document, schema);
    let object = members(document, "", &mut found);
    if found.is_empty() {
        Ok(object)
    } else {
        Err(locator.problems(found))
    }
}

fn members(table: toml::Table, path: &str, found: &mut Vec<(String, String)>) -> Map<String, Value> {
    let below = |key: &str| {
        if path.is_empty() {
            key.to_owned()
        } else {
            format!("{path}.{key}")
        }
    };
    let member = |(key, value): (String, toml::Value)| {
        let value = to_json_value(value, &below(&key), found);
        (key, value)
    };
    table.into_iter().map(member).collect()
}

fn to_json_value(value: toml::Value, path: &str, found: &mut Vec<(String, String)>) -> Value {
    match value {
        toml::Value::String(text) => text.into(),
        toml::Value::Integer(number) => number.into(),
        toml::Value::Float(number) if !number.is_finite() => {
            found.push((path.to_owned(), format!("is {number}, and JSON has no such number")));
            Value::Null
        }
        toml::Value::Float(number) => number.into(),
        toml::Value::Boolean(flag) => flag.into(),
        toml::Value::Datetime(time) => time.to_string().into(),
        toml::Value::Array(items) => {
            let items = items.into_iter().enumerate();
            items
                .map(|(at, item)| to_json_value(item, &format!("{path}[{at}]"), found))
                .collect()
        }
        toml::Value::Table(table) => Value::Object(members(table, path, found)),
    }
}

fn parse_json(text: &str, schema: &Value) -> Result<Map<String, Value>, Vec<FileValidationError>> {
    let one = |line, reason: String| {
        vec![FileValidationError {
            line,
            key: String::new(),
            reason,
        }]
    };
    let object: Map<String, Value> =
        serde_json::from_str(text).map_err(|error| one(error.line(), format!("is not valid JSON: {error}")))?;
    if json_numbers::quote_inexact(text) != text {
        return Err(one(
            1,
            "contains a number with too many digits to send exactly; write it as a quoted string".into(),
        ));
    }
    let found = shape::problems(&without_nulls(&object), schema);
    let problem = |(key, reason): (String, String)| FileValidationError {
        line: line_of_key(text, &key),
        key,
        reason,
    };
    if found.is_empty() {
        Ok(object)
    } else {
        Err(found.into_iter().map(problem).collect())
    }
}

/// Converts to TOML for key validation only: TOML has no `null` and no integers above 2^63.
fn without_nulls(object: &Map<String, Value>) -> toml::Table {
    let value = |value: &Value| match value {
        Value::Object(below) => Some(toml::Value::Table(without_nulls(below))),
        other => toml::Value::try_from(other).ok(),
    };
    let members = object
        .iter()
        .filter_map(|(key, member)| Some((key.clone(), value(member)?)));
    members.collect()
}

/// Estimates the line of a key like `do.twin.tags` by finding each segment after the previous one.
fn line_of_key(text: &str, key: &str) -> usize {
    let names = key.split('.').map(|part| part.split('[').next().unwrap_or(part));
    let at = names.fold(0, |at, name| {
        let found = text[at..].find(&format!("\"{name}\""));
        found.map_or(at, |found| at + found)
    });
    line_of(text, at)
}

/// Schema of a job file. Keys that accept several forms have no type here.
pub fn job() -> Value {
    let (text, object) = (json!({ "type": "string" }), json!({ "type": "object" }));
    let table =
        |properties: Value| json!({ "type": "object", "additionalProperties": false, "properties": properties });
    json!({
        "type": "object",
        "additionalProperties": false,
        "properties": {
            "name": text,
            "where": {},
            "devices": { "type": "array", "items": text },
            "until": {},
            "start": {},
            "done_when": text,
            "silence": text,
            "slo": text,
            "waves": waves(),
            "next": table(json!({ "done": {}, "soak": text })),
            "stop": table(json!({ "bad": {}, "at_least": { "type": "integer" } })),
            "window": table(json!({ "cron": text, "for": text, "zone": text })),
            "do": table(json!({
                "twin": table(json!({ "tags": object, "desired": object })),
                "tags": object,
                "desired": object,
                "method": table(json!({ "name": text, "payload": {}, "timeout": text })),
                "message": table(json!({ "body": {}, "content_type": text, "properties": object, "ttl": text })),
                "status": { "enum": ["enabled", "disabled"] },
                "delete": { "type": "boolean" },
                "firmware": table(json!({
                    "artifact": text, "version": text, "soak": text, "signature": text, "url": text,
                    "size": { "type": "integer" },
                })),
            })),
        },
    })
}

/// Schema of a configuration file, including the id that is sent in the URL path.
pub fn configuration() -> Value {
    json!({
        "type": "object",
        "additionalProperties": false,
        "properties": {
            "id": { "type": "string" },
            "where": {},
            "desired": { "type": "object" },
            "priority": { "type": "integer" },
            "waves": waves(),
        },
        "required": ["desired"],
    })
}

/// Schema of a route file, including the name that is sent in the URL path.
pub fn route() -> Value {
    let text = json!({ "type": "string" });
    json!({
        "type": "object",
        "additionalProperties": false,
        "properties": {
            "name": text, "feed": text, "where": text, "to": text, "body": text, "from": { "enum": ["end", "oldest"] },
        },
        "required": ["feed", "to"],
    })
}

/// Schema of a retention policy file, including the name that is sent in the URL path.
pub fn retention_policy() -> Value {
    let text = json!({ "type": "string" });
    let table =
        |properties: Value| json!({ "type": "object", "additionalProperties": false, "properties": properties });
    table(json!({
        "name": text, "where": text, "priority": { "type": "integer" }, "keep": text, "time_field": text,
        "rollups": { "type": "array", "items": table(json!({ "every": text, "keep": text })) },
        "device_history": { "type": "boolean" },
    }))
}

/// Schema of a rule file, including the name that is sent in the URL path.
pub fn rule() -> Value {
    let (text, object) = (json!({ "type": "string" }), json!({ "type": "object" }));
    let table =
        |properties: Value| json!({ "type": "object", "additionalProperties": false, "properties": properties });
    let action = table(json!({
        "webhook": text, "email": text, "mqtt": text, "kafka": text,
        "twin": table(json!({ "tags": object, "desired": object })),
        "message": table(json!({ "body": {}, "content_type": text, "properties": object, "ttl": text })),
        "method": table(json!({ "name": text, "payload": {}, "timeout": text })),
        "job": job(),
        "disable": { "type": "boolean" },
        "wait": text, "subject": text, "text": text, "body": text,
        "quiet": table(json!({ "cron": text, "for": text, "zone": text })),
    }));
    let actions = json!({ "type": "array", "items": action });
    table(json!({
        "name": text, "about": text,
        // Accepted because `holdfast rule show` prints them.
        "updated_at": {}, "by": {}, "watch": {}, "default_severity": {},
        "on": { "enum": ["telemetry", "twin", "session", "message"] },
        "where": text, "per": text,
        "window": table(json!({ "tumbling": text, "hopping": {}, "session": text, "last": { "type": "integer" } })),
        "let": object, "raise": text, "clear": text, "silent": text, "hold": text, "history": { "type": "integer" },
        "detector": { "enum": ["routine", "range"] },
        "severity": { "enum": ["info", "warning", "critical"] },
        "latch": { "type": "boolean" },
        "run_at": text,
        "remind": text,
        "mode": { "enum": ["live", "shadow", "off"] },
        "time": text,
        "late": text, "early": text, "then": actions, "after": actions,
    }))
}

fn waves() -> Value {
    let wave = json!({ "share": {}, "min": { "type": "integer" }, "rate": {} });
    json!({
        "type": "array",
        "items": { "type": "object", "additionalProperties": false, "properties": wave },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRMWARE: &str = r#"# The fleet's pumps.
name  = "firmware 2.4.1"
where = "tags.kind = 'pump'"
until = 2026-03-01T08:00:00Z
waves = [{ share = "1%", min = 10 }, { share = "100%", rate = "500/min" }]
window = { cron = "0 1 * * *", for = "4h", zone = "tags.timezone" }
[next]
done = "95%"
soak = "1h"
[do.firmware]
artifact = "sha256:9f2c"
version = "2.4.1"
"#;

    #[test]
    fn toml_and_json_parse_identically() {
        let read = parse(FIRMWARE, &job()).expect("a job");
        assert_eq!(read["until"], "2026-03-01T08:00:00Z");
        assert_eq!(read["waves"][1], json!({ "share": "100%", "rate": "500/min" }));
        let text = Value::Object(read.clone()).to_string();
        assert_eq!(parse(&text, &job()), Ok(read));
        let patch = parse(
            r#"{"where": "", "do": {"desired": {"old": null, "n": 18446744073709551615}}}"#,
            &job(),
        );
        assert_eq!(patch.expect("a job")["do"]["desired"]["old"], Value::Null);
    }

    /// Each row holds a file and the expected error.
    #[test]
    fn errors_give_line_and_nearest_key() {
        for (text, location, expected) in [
            (FIRMWARE.replace("waves", "wavs"), "5: wavs: ", "did you mean `waves`"),
            (
                FIRMWARE.replace("soak", "soack"),
                "9: next.soack: ",
                "did you mean `soak`",
            ),
            (
                FIRMWARE.replace("min = 10", "mni = 10"),
                "5: waves[0].mni: ",
                "did you mean `min`",
            ),
            (
                FIRMWARE.replace("do.firmware", "do.frimware"),
                "10: do.frimware: ",
                "did you mean `firmware`",
            ),
            (
                "do = { desired = { x = nan } }".into(),
                "1: do.desired.x: ",
                "no such number",
            ),
            ("name = 5\n".into(), "1: name: ", "is not text"),
            ("name = \"x\n".into(), "1: ", "string"),
            (
                "{\n \"name\": \"x\",\n \"do\": {\n  \"methd\": {}}}".into(),
                "4: do.methd: ",
                "did you mean `method`",
            ),
            ("{\n \"name\": }".into(), "2: ", "is not valid JSON"),
        ] {
            let problems = parse(&text, &job()).expect_err(&text);
            let message = problems[0].to_string();
            assert!(
                message.starts_with(location) && message.contains(expected),
                "{message}\n{text}"
            );
        }
    }
}
