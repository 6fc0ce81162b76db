//! Reads literals and localized strings in the JSON-LD forms that DTDL allows. Errors are user-facing messages.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

use crate::syntax::{excerpt, is_language_tag};

/// In JSON-LD, a single value is equivalent to an array of one value.
pub(super) fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

pub(super) fn single(value: &Value) -> Result<&Value, String> {
    match items(value) {
        [value] => Ok(value),
        _ => Err("must have exactly one value".to_owned()),
    }
}

/// Unwraps a literal, which may have the form `{"@value": …, "@type": …}`.
pub(super) fn scalar(value: &Value, version: u8) -> Result<&Value, String> {
    let value = single(value)?;
    let Value::Object(object) = value else { return Ok(value) };
    let value = value_member(object, "@type", version)?;
    let expected = match value {
        Value::Bool(_) => "boolean",
        Value::Number(_) => "integer",
        _ => "string",
    };
    if let Some(declared) = object.get("@type") {
        let declared = single(declared)?.as_str().unwrap_or_default();
        let prefixes = ["xsd:", "http://www.w3.org/2001/XMLSchema#"];
        if !prefixes
            .iter()
            .any(|prefix| declared.strip_prefix(prefix) == Some(expected))
        {
            return Err(format!("`@type` does not match `@value`; use `xsd:{expected}`"));
        }
    }
    Ok(value)
}

pub(super) fn string(value: &Value, chars_max: usize) -> Result<&str, String> {
    let text = value.as_str().ok_or("must be a string")?;
    if text.chars().count() > chars_max {
        return Err(format!("is too long; use at most {chars_max} characters"));
    }
    Ok(text)
}

/// Returns the English text, or else the first one.
pub(super) fn localized(value: &Value, chars_max: usize, version: u8) -> Result<Option<String>, String> {
    let translations: Vec<(&str, &Value)> = match value {
        Value::Object(object) => object
            .iter()
            .map(|(language, text)| (language.as_str(), text))
            .collect(),
        _ => items(value)
            .iter()
            .map(|item| translation(item, version))
            .collect::<Result<_, _>>()?,
    };
    let mut languages = BTreeSet::new();
    for (language, text) in &translations {
        string(text, chars_max)?;
        if !is_language_tag(language) {
            return Err(format!(
                "invalid language `{}`; use a tag such as `en` or `de-CH`",
                excerpt(language)
            ));
        }
        if !languages.insert(language) {
            return Err(format!("has several texts for the language `{language}`; keep one"));
        }
    }
    let preferred = translations
        .iter()
        .min_by_key(|(language, _)| (*language != "en", !language.starts_with("en-")));
    Ok(preferred.and_then(|(_, text)| text.as_str()).map(str::to_owned))
}

/// Reads `minValue` or `maxValue`. IoT Central also exports them as strings.
pub(super) fn bound(value: &Value) -> Result<f64, String> {
    let number = value.as_f64().or_else(|| value.as_str()?.parse().ok());
    Ok(number.filter(|number| number.is_finite()).ok_or("must be a number")?)
}

fn translation(item: &Value, version: u8) -> Result<(&str, &Value), String> {
    let Value::Object(object) = item else {
        return Ok(("en", item));
    };
    let language = object.get("@language").map_or(Some("en"), Value::as_str);
    Ok((
        language.ok_or("`@language` must be a string")?,
        value_member(object, "@language", version)?,
    ))
}

fn value_member<'a>(object: &'a Map<String, Value>, qualifier: &str, version: u8) -> Result<&'a Value, String> {
    let is_ignored = |key: &str| version == 2 && key.starts_with('@') && !matches!(key, "@id" | "@context" | "@graph");
    match object
        .keys()
        .find(|key| *key != "@value" && *key != qualifier && !is_ignored(key))
    {
        Some(key) => Err(format!("`{}` is not allowed here; use a plain value", excerpt(key))),
        None => Ok(object.get("@value").ok_or("`@value` is missing; use a plain value")?),
    }
}
