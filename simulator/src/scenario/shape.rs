//! Validates a TOML file against its JSON schema to find unknown keys and wrong types. Unlike serde, which stops at the
//! first error, it reports all errors together, with suggestions.

use serde_json::Value as Schema;
use toml::{Table, Value};

use super::{check::KeyedError, HumanDuration};

/// Maximum number of errors reported per file.
pub const ERRORS_MAX: usize = 100;

/// Returns the schema violations. Keys are written as `fleet[1].count`.
pub fn problems(document: &Table, schema: &Schema) -> Vec<KeyedError> {
    let mut validator = SchemaValidator {
        root: schema,
        found: Vec::new(),
    };
    validator.table(document, schema, "");
    validator.found
}

struct SchemaValidator<'a> {
    root: &'a Schema,
    found: Vec<KeyedError>,
}

impl<'a> SchemaValidator<'a> {
    fn reject(&mut self, key: &str, reason: impl Into<String>) {
        if self.found.len() < ERRORS_MAX {
            self.found.push((key.to_owned(), reason.into()));
        }
    }

    fn value(&mut self, value: &Value, schema: &'a Schema, path: &str) {
        if self.found.len() >= ERRORS_MAX {
            return;
        }
        if let Some(name) = schema["$ref"].as_str() {
            if name.ends_with("/Span") {
                return self.span(value, path);
            }
            let target = self.root.pointer(name.trim_start_matches('#'));
            return target.map_or((), |target| self.value(value, target, path));
        }
        let choices = ["anyOf", "oneOf"].into_iter().find_map(|key| schema[key].as_array());
        if let Some(choices) = choices {
            return self.choice(value, choices, path);
        }
        if let Some(names) = schema["enum"].as_array() {
            return self.enum_value(value, names.iter().filter_map(Schema::as_str).collect(), path);
        }
        // A type such as `["integer", "null"]` marks an optional key.
        let kind = match &schema["type"] {
            Schema::Array(kinds) => kinds.iter().filter_map(Schema::as_str).find(|kind| *kind != "null"),
            kind => kind.as_str(),
        };
        match (kind, value) {
            (Some("object"), Value::Table(table)) => self.table(table, schema, path),
            (Some("array"), Value::Array(items)) => self.items(items, schema, path),
            (Some("array"), Value::Table(_)) => {
                let name = path.rsplit('.').next().unwrap_or(path);
                self.reject(
                    path,
                    format!("is a single table, but must be an array of tables: write [[{name}]]"),
                );
            }
            (Some("integer"), Value::Integer(number)) => self.integer(*number, schema, path),
            (Some("string"), Value::String(_))
            | (Some("boolean"), Value::Boolean(_))
            | (Some("number"), Value::Integer(_) | Value::Float(_))
            | (None, _) => {}
            (Some(kind), value) => self.reject(path, type_mismatch(kind, value)),
        }
    }

    fn span(&mut self, value: &Value, path: &str) {
        match value {
            Value::String(text) => {
                if let Err(error) = text.parse::<HumanDuration>() {
                    self.reject(path, error.to_string());
                }
            }
            Value::Integer(_) | Value::Float(_) => {
                self.reject(
                    path,
                    format!(
                        "invalid type: {value} is not a duration because it has no unit; write \
                     \"{value}s\", or use ms, m, h or d"
                    ),
                );
            }
            value => self.reject(path, type_mismatch("string", value)),
        }
    }

    fn integer(&mut self, number: i64, schema: &Schema, path: &str) {
        let of_format = match schema["format"].as_str() {
            Some("uint8") => u64::from(u8::MAX),
            Some("uint16") => u64::from(u16::MAX),
            Some("uint32") => u64::from(u32::MAX),
            _ => i64::MAX as u64,
        };
        let high = schema["maximum"].as_u64().unwrap_or(of_format);
        let low = schema["minimum"].as_i64().unwrap_or(i64::MIN);
        // Values that fit the integer type get a more specific error from the range checks.
        if number < low.min(0) || number > 0 && number as u64 > of_format {
            self.reject(path, format!("is {number}, but must be from {low} to {high}"));
        }
    }

    fn items(&mut self, items: &[Value], schema: &'a Schema, path: &str) {
        if let Some(max_items) = schema["maxItems"]
            .as_u64()
            .filter(|max_items| items.len() as u64 > *max_items)
        {
            return self.reject(
                path,
                format!("has {} entries, but the maximum is {max_items}", items.len()),
            );
        }
        for (at, item) in items.iter().enumerate() {
            self.value(item, &schema["items"], &format!("{path}[{at}]"));
        }
    }

    fn table(&mut self, table: &Table, schema: &'a Schema, path: &str) {
        let join = |key: &str| {
            if path.is_empty() {
                key.to_owned()
            } else {
                format!("{path}.{key}")
            }
        };
        let none = serde_json::Map::new();
        let known = schema["properties"].as_object();
        let names: Vec<&str> = known.unwrap_or(&none).keys().map(String::as_str).collect();
        let mut suggested = Vec::new();
        for (key, value) in table {
            let alias_match = |(_, schema): &(&String, &Schema)| {
                let names = schema["aliases"].as_array();
                names.is_some_and(|names| names.iter().any(|name| name == key))
            };
            let property = known.and_then(|known| {
                known
                    .get(key)
                    .or_else(|| known.iter().find(alias_match).map(|(_, found)| found))
            });
            match (property, &schema["additionalProperties"]) {
                // The usual message would quote the secret.
                (Some(property), _) if property[super::document::SECRET] == true && !value.is_str() => {
                    self.reject(&join(key), "invalid type: must be text in quotes");
                }
                (Some(property), _) => self.value(value, property, &join(key)),
                (None, Schema::Bool(false)) => {
                    suggested.extend(nearest(key, &names));
                    self.reject(&join(key), unknown("field", key, &names));
                }
                (None, any @ Schema::Object(_)) => self.value(value, any, &join(key)),
                (None, _) => {}
            }
        }
        for name in schema["required"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Schema::as_str)
        {
            let alias_match = known
                .and_then(|known| known[name]["aliases"].as_array())
                .into_iter()
                .flatten();
            let is_present = table.contains_key(name)
                || alias_match
                    .filter_map(Schema::as_str)
                    .any(|name| table.contains_key(name));
            if !is_present && !suggested.contains(&name) {
                self.reject(path, format!("missing field `{name}`"));
            }
        }
    }

    fn choice(&mut self, value: &Value, choices: &'a [Schema], path: &str) {
        let choices: Vec<&Schema> = choices.iter().filter(|choice| choice["type"] != "null").collect();
        if let [one] = choices[..] {
            return self.value(value, one, path);
        }
        let mut names = Vec::new();
        for choice in &choices {
            names.extend(choice["const"].as_str());
            names.extend(
                choice["enum"]
                    .as_array()
                    .into_iter()
                    .flatten()
                    .filter_map(Schema::as_str),
            );
        }
        if names.len() >= choices.len() {
            return self.enum_value(value, names, path);
        }
        // Tables tagged with a `kind`. Other values are left to serde.
        let Some(kind) = value.get("kind").and_then(Value::as_str) else {
            return;
        };
        let kinds: Vec<&str> = choices
            .iter()
            .filter_map(|choice| choice["properties"]["kind"]["const"].as_str())
            .collect();
        let suggested = choices
            .iter()
            .find(|choice| choice["properties"]["kind"]["const"] == kind);
        match suggested {
            Some(choice) => self.value(value, choice, path),
            None if !kinds.is_empty() => self.reject(&format!("{path}.kind"), unknown("variant", kind, &kinds)),
            None => {}
        }
    }

    fn enum_value(&mut self, value: &Value, names: Vec<&str>, path: &str) {
        match value {
            Value::String(word) if names.contains(&word.as_str()) => {}
            Value::String(word) => self.reject(path, unknown("variant", word, &names)),
            value => self.reject(path, type_mismatch("string", value)),
        }
    }
}

/// Returns the known name closest to a misspelled one.
pub(super) fn nearest<'n>(name: &str, known: &[&'n str]) -> Option<&'n str> {
    let distances = known
        .iter()
        .map(|known| (strsim::damerau_levenshtein(name, known), *known));
    let nearest = distances.min().filter(|(distance, _)| *distance <= 1 + name.len() / 4);
    nearest.map(|(_, near)| near)
}

fn unknown(what: &str, name: &str, known: &[&str]) -> String {
    let all = known.join(", ");
    match nearest(name, known) {
        Some(near) => format!("unknown {what} `{name}`; did you mean `{near}`? Expected one of {all}"),
        None => format!("unknown {what} `{name}`; expected one of {all}"),
    }
}

fn type_mismatch(expected: &str, value: &Value) -> String {
    let expected = match expected {
        "integer" => "a whole number",
        "number" => "a number",
        "boolean" => "true or false",
        "string" => "text in quotes",
        "array" => "a list in [ ]",
        _ => "a table",
    };
    let suggested = match value {
        Value::String(text) => match expected {
            "true or false" => parse_boolean(text).map(str::to_owned),
            "a number" | "a whole number" => number(text),
            _ => None,
        },
        _ => None,
    };
    let hint = suggested.map_or(String::new(), |suggested| {
        format!("; write {suggested}, without quotes")
    });
    let excerpt: String = value.to_string().chars().take(60).collect();
    format!("invalid type: {excerpt} is not {expected}{hint}")
}

pub fn parse_boolean(text: &str) -> Option<&'static str> {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" => Some("true"),
        "false" | "no" | "off" => Some("false"),
        _ => None,
    }
}

/// Converts informal numbers such as `10k`, `1_000`, `4 KiB`, `1,5` or `5%` to TOML syntax.
pub fn number(text: &str) -> Option<String> {
    let text = text.trim().trim_end_matches("/s");
    let end = text.find(|c: char| !(c.is_ascii_digit() || matches!(c, '.' | ',' | '_' | ' ' | '-')));
    let (digits, unit) = text.split_at(end.unwrap_or(text.len()));
    let mut digits = digits.replace(['_', ' '], "");
    match (
        digits.matches(',').count(),
        digits.rsplit(',').next().map_or(0, str::len),
    ) {
        (0, _) => {}
        // In `1,500` the comma may be a decimal or a thousands separator.
        (1, 3) => return None,
        (1, _) => digits = digits.replace(',', "."),
        _ => digits = digits.replace(',', ""),
    }
    let factor = match unit.trim() {
        "" => 1.0,
        "%" => 0.01,
        "k" | "K" | "kB" | "KB" => 1e3,
        "M" | "MB" => 1e6,
        "G" | "GB" => 1e9,
        "KiB" | "Ki" => 1024.0,
        "MiB" | "Mi" => 1_048_576.0,
        "GiB" | "Gi" => 1_073_741_824.0,
        "B" => 1.0,
        _ => return None,
    };
    let value = digits.parse::<f64>().ok()? * factor;
    value.is_finite().then(|| ((value * 1e6).round() / 1e6).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn informal_numbers_are_understood() {
        for (text, suggested) in [
            ("10k", Some("10000")),
            ("1_000", Some("1000")),
            ("4 KiB", Some("4096")),
            ("1,5", Some("1.5")),
            ("5%", Some("0.05")),
            ("100/s", Some("100")),
            ("2GB", Some("2000000000")),
            ("1,500", None),
            ("many", None),
        ] {
            assert_eq!(number(text).as_deref(), suggested, "{text}");
        }
    }
}
