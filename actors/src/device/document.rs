//! Canonical JSON documents that preserve numeric precision.
//!
//! A number that neither a 64-bit integer nor a double represents exactly (such as a 20-digit SIM card ID) is stored as
//! written; all others are stored in their shortest form. Keys are sorted, and there is no whitespace.

use std::collections::BTreeMap;
use std::fmt::{self, Display, Formatter, Write};

use serde::de::{DeserializeOwned, Error as _};
use serde_json::value::RawValue;
use serde_json::{Error, Number};

use crate::wire::decimal::NormalizedDecimal;

pub(super) type CanonicalObject = BTreeMap<String, CanonicalJson>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum CanonicalJson {
    JsonObject(CanonicalObject),
    Array(Vec<CanonicalJson>),
    Null,
    /// A string, number or boolean, as canonical JSON text.
    Scalar(Box<str>),
}

/// Parses a JSON object. Recurses as deeply as the text nests, so callers must limit the depth first.
///
/// # Errors
/// Fails if the text is not valid JSON, is not an object, or contains a number outside the range of a double.
pub(super) fn parse_object(text: &str) -> Result<CanonicalObject, Error> {
    let members: BTreeMap<String, Box<RawValue>> = serde_json::from_str(text)?;
    let members = members.into_iter();
    members.map(|(name, value)| Ok((name, parse(value.get())?))).collect()
}

fn parse(text: &str) -> Result<CanonicalJson, Error> {
    Ok(match text.as_bytes().first() {
        Some(b'{') => CanonicalJson::JsonObject(parse_object(text)?),
        Some(b'[') => {
            let items: Vec<Box<RawValue>> = serde_json::from_str(text)?;
            let items = items.iter().map(|item| parse(item.get()));
            CanonicalJson::Array(items.collect::<Result<_, _>>()?)
        }
        Some(b'n') => CanonicalJson::Null,
        Some(b'"') => canonicalize::<String>(text)?,
        Some(b't' | b'f') => CanonicalJson::Scalar(text.into()),
        _ => number(text)?,
    })
}

/// Parses and reserializes a scalar, so that equivalent spellings have one form.
fn canonicalize<T: DeserializeOwned + serde::Serialize>(text: &str) -> Result<CanonicalJson, Error> {
    let value: T = serde_json::from_str(text)?;
    serde_json::to_string(&value).map(|text| CanonicalJson::Scalar(text.into()))
}

fn number(text: &str) -> Result<CanonicalJson, Error> {
    let nearest: Number =
        serde_json::from_str(text).map_err(|_| Error::custom(format!("the number {text:.40} is out of range")))?;
    let nearest = nearest.to_string();
    let is_exact = NormalizedDecimal::from_text(text) == NormalizedDecimal::from_text(&nearest);
    Ok(CanonicalJson::Scalar(if is_exact {
        nearest.into()
    } else {
        text.into()
    }))
}

impl CanonicalJson {
    /// Whether the values are semantically equal; for example, 21 equals 21.0.
    pub(super) fn is_equivalent(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Scalar(one), Self::Scalar(other)) => {
                let is_number = |text: &str| text.starts_with(|c: char| c == '-' || c.is_ascii_digit());
                one == other
                    || is_number(one)
                        && is_number(other)
                        && NormalizedDecimal::from_text(one) == NormalizedDecimal::from_text(other)
            }
            (Self::Array(one), Self::Array(other)) => {
                one.len() == other.len() && one.iter().zip(other).all(|(one, other)| one.is_equivalent(other))
            }
            (Self::JsonObject(one), Self::JsonObject(other)) => {
                let same =
                    |(name, value): (&String, &Self)| other.get(name).is_some_and(|other| value.is_equivalent(other));
                one.len() == other.len() && one.iter().all(same)
            }
            (one, other) => one == other,
        }
    }
}

impl Display for CanonicalJson {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::JsonObject(members) => write_object(members, f),
            Self::Array(items) => {
                f.write_char('[')?;
                for (at, item) in items.iter().enumerate() {
                    write!(f, "{}{item}", if at > 0 { "," } else { "" })?;
                }
                f.write_char(']')
            }
            Self::Null => f.write_str("null"),
            Self::Scalar(text) => f.write_str(text),
        }
    }
}

fn write_object(members: &CanonicalObject, f: &mut Formatter<'_>) -> fmt::Result {
    f.write_char('{')?;
    for (at, (name, value)) in members.iter().enumerate() {
        let name = serde_json::to_string(name).map_err(|_| fmt::Error)?;
        write!(f, "{}{name}:{value}", if at > 0 { "," } else { "" })?;
    }
    f.write_char('}')
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn canonical(text: &str) -> String {
        let object = parse_object(&format!(r#"{{"n":{text}}}"#)).unwrap();
        CanonicalJson::JsonObject(object).to_string()
    }

    /// Exactly representable numbers are written as `serde_json` writes them, so that previously stored documents do
    /// not change.
    #[test]
    fn numbers_keep_their_exact_value() {
        for usual in [
            "0",
            "-1",
            "18446744073709551615",
            "1.0",
            "1.50",
            "1e3",
            "-0",
            "0.1",
            "1E-7",
            "1e300",
            "0e99",
        ] {
            let value: serde_json::Value = serde_json::from_str(usual).unwrap();
            assert_eq!(canonical(usual), format!(r#"{{"n":{value}}}"#));
        }
        for long in [
            "89490200001234567890",
            "-9223372036854775809",
            "18446744073709551616",
            "3.14159265358979323846",
            "0.1000000000000000055511151231257827",
            "1e-999",
            "9007199254740993.5",
        ] {
            assert_eq!(canonical(long), format!(r#"{{"n":{long}}}"#));
        }
    }

    #[test]
    fn out_of_range_number_is_named_in_the_error() {
        let error = parse_object(r#"{"a":[1e999]}"#).unwrap_err().to_string();
        assert!(error.contains("1e999"), "{error}");
    }

    #[test]
    fn documents_are_canonicalized() {
        let text = r#" { "b" : [ null , "\u0061\n", true ] , "a" : { "é" : {} } } "#;
        let value: serde_json::Value = serde_json::from_str(text).unwrap();
        assert_eq!(
            CanonicalJson::JsonObject(parse_object(text).unwrap()).to_string(),
            value.to_string()
        );
        assert!(parse_object("[]").unwrap_err().is_data());
    }
}
