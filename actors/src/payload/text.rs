//! Decodes a payload that is a single value in plain text, such as `21.5` or `ON`, to `{"value": …}`.
//!
//! Text that only resembles a number stays text, because a wrong value is worse than none.

use serde_json::{json, Value as Json};

use super::{parse_json, without_bom, PayloadError};

/// SQL stores numbers as doubles, which would round a larger integer. It is usually an identifier.
const EXACT_INTEGER_MAX: u64 = 1 << 53;

pub(super) fn decode(bytes: &[u8]) -> Result<Json, PayloadError> {
    let text = read(bytes)?;
    let json = text.starts_with(['{', '[', '"']).then(|| parse_json(text.as_bytes()));
    Ok(match json.and_then(Result::ok) {
        // A device often sends JSON on some topics and text on others.
        Some(document @ (Json::Object(_) | Json::Array(_))) => document,
        quoted => json!({ "value": quoted.unwrap_or_else(|| value_of(text)) }),
    })
}

/// The text without surrounding white space, and without the NUL that ends a C string.
pub(super) fn read(bytes: &[u8]) -> Result<&str, PayloadError> {
    let text = std::str::from_utf8(without_bom(bytes))
        .map_err(|error| PayloadError(format!("the payload is not UTF-8 text: {error}")))?;
    let text = text.strip_suffix('\0').unwrap_or(text);
    // Logs contain ESC in colour codes.
    match text.bytes().find(|byte| *byte < b' ' && !b"\t\n\r\x1b".contains(byte)) {
        Some(byte) => Err(PayloadError(format!(
            "the payload is not text: it has the control character {byte:#04x}"
        ))),
        None => Ok(text.trim_ascii()),
    }
}

/// Whether the text is how a failed sensor reports its value.
pub(super) fn is_not_finite(text: &str) -> bool {
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    ["nan", "inf", "infinity"]
        .iter()
        .any(|word| unsigned.eq_ignore_ascii_case(word))
}

fn value_of(text: &str) -> Json {
    match text {
        "" | "null" => Json::Null,
        "true" | "True" | "TRUE" => Json::Bool(true),
        "false" | "False" | "FALSE" => Json::Bool(false),
        _ if is_not_finite(text) => Json::Null,
        _ => number_of(text).unwrap_or_else(|| text.into()),
    }
}

fn number_of(text: &str) -> Option<Json> {
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    let is_numeric = unsigned.bytes().all(|byte| b"0123456789.eE+-".contains(&byte));
    // `1234E5` is also a hexadecimal identifier.
    if is_numeric && unsigned.contains(['.', '+', '-']) {
        return serde_json::Number::from_f64(text.parse().ok()?).map(Json::Number);
    }
    // `+4930123` is a telephone number, and `007` a code.
    let integer: i64 = text.parse().ok()?;
    let is_plain = !text.starts_with('+') && (unsigned == "0" || !unsigned.starts_with('0'));
    (is_plain && integer.unsigned_abs() <= EXACT_INTEGER_MAX).then(|| integer.into())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn value(text: &str) -> Json {
        decode(text.as_bytes()).unwrap()["value"].clone()
    }

    #[test]
    fn values_are_read() {
        for (text, expected) in [
            ("21.5", json!(21.5)),
            ("\u{feff} -3\r\n", json!(-3)),
            ("0", json!(0)),
            ("+21.50\0", json!(21.5)),
            ("05.5", json!(5.5)),
            ("-.5", json!(-0.5)),
            ("1e-05", json!(0.000_01)),
            ("1.5E3", json!(1500.0)),
            ("True", json!(true)),
            ("\"12\"", json!("12")),
            ("nan", json!(null)),
            ("-Inf", json!(null)),
            ("", json!(null)),
        ] {
            assert_eq!(value(text), expected, "{text:?}");
        }
        assert_eq!(decode(br#"{"t":1}"#).unwrap(), json!({ "t": 1 }));
    }

    #[test]
    fn what_only_resembles_a_number_stays_text() {
        let texts = "ON|21,5|1,000|1 000|21.5 °C|007|+4930123|1234E5|0x1F|1.2.3|2027-01-05|12:30|1e+999|-|.|--1|１２|\
                     9007199254740993|89014103211118510720|[I] boot|{oops|nanometre";
        for text in texts.split('|') {
            assert_eq!(value(text), json!(text));
        }
    }

    #[test]
    fn binary_payloads_are_errors() {
        for bytes in [&b"\xff\xfe"[..], b"\x001", b"\x01\x02"] {
            assert!(decode(bytes).unwrap_err().0.contains("text"));
        }
    }

    proptest! {
        #[test]
        fn fuzzed_text(text in "[-+0-9.,eE ]{0,20}|\\PC{0,12}", bytes: Vec<u8>, number: f64) {
            prop_assert_eq!(decode(&bytes).is_ok(), read(&bytes).is_ok());
            if let Some(found) = decode(text.as_bytes()).unwrap()["value"].as_f64() {
                prop_assert_eq!(text.trim_start_matches('\u{feff}').trim().parse(), Ok(found));
            }
            prop_assert_eq!(value(&format!("{number:.17e}")).as_f64(), Some(number).filter(|it| it.is_finite()));
        }
    }
}
