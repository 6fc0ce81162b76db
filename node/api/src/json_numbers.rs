//! Finds the numbers of a JSON text that parsing into [`serde_json::Value`] would round.

use std::borrow::Cow;
use std::ops::Range;

use actor_types::wire::decimal::is_exact;

/// Shorter numbers are never rounded.
const INEXACT_CHARS_MIN: usize = 16;

/// The byte ranges of all numbers outside strings.
fn ranges(json: &str) -> impl Iterator<Item = Range<usize>> + '_ {
    let (bytes, mut at, mut in_string) = (json.as_bytes(), 0usize, false);
    std::iter::from_fn(move || {
        while let Some(&byte) = bytes.get(at) {
            match byte {
                b'\\' if in_string => at += 1,
                b'"' => in_string = !in_string,
                b'-' | b'0'..=b'9' if !in_string => {
                    let is_part = |byte: &&u8| matches!(byte, b'-' | b'+' | b'.' | b'e' | b'E' | b'0'..=b'9');
                    let start = at;
                    at += bytes[start..].iter().take_while(is_part).count();
                    return Some(start..at);
                }
                _ => {}
            }
            at += 1;
        }
        None
    })
}

/// Whether the number is a 64-bit integer or a double, in any notation.
fn fits_64_bits(number: &str) -> bool {
    // `is_exact` rejects some doubles of 16 or 17 digits, whose last bit `serde_json` does not parse exactly.
    let is_shortest_double = || {
        let digits = |text: &str| {
            let mantissa = text.split(['e', 'E']).next().unwrap_or_default();
            mantissa.replace(['-', '.'], "").trim_matches('0').to_owned()
        };
        let is_integer = !number.contains(['.', 'e', 'E']);
        let double = number.parse::<f64>().ok().filter(|double| double.is_finite());
        !is_integer && double.is_some_and(|double| digits(&format!("{double:e}")) == digits(number))
    };
    is_exact(number) || is_shortest_double()
}

/// Checks a valid JSON text.
///
/// # Errors
/// Names the first number that does not fit into 64 bits.
pub fn check(json: &str) -> Result<(), String> {
    let mut numbers = ranges(json).map(|range| &json[range]);
    match numbers.find(|number| !fits_64_bits(number)) {
        Some(number) => Err(format!(
            "the number {number:.60} does not fit into 64 bits and would be rounded; write it as a string, in quotes"
        )),
        None => Ok(()),
    }
}

/// Returns the JSON text with every number that would lose digits quoted.
pub fn quote_inexact(json: &str) -> Cow<'_, str> {
    let mut quoted = String::new();
    let mut copied = 0;
    for Range { start, end } in ranges(json) {
        let number = &json[start..end];
        if number.len() >= INEXACT_CHARS_MIN && !is_exact(number) {
            quoted.push_str(&json[copied..start]);
            quoted.extend(["\"", number, "\""]);
            copied = end;
        }
    }
    match copied {
        0 => Cow::Borrowed(json),
        _ => Cow::Owned(quoted + &json[copied..]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_numbers_that_would_lose_digits_are_quoted() {
        for (input, expected) in [
            (
                r#"{"sim":89490200001234567890,"n":[1,-2.5e3]}"#,
                r#"{"sim":"89490200001234567890","n":[1,-2.5e3]}"#,
            ),
            (r#"[3.14159265358979323846]"#, r#"["3.14159265358979323846"]"#),
            (r#"{"n":18446744073709551615}"#, r#"{"n":18446744073709551615}"#),
            (
                r#"{"a\"1":"89490200001234567890"}"#,
                r#"{"a\"1":"89490200001234567890"}"#,
            ),
            ("", ""),
        ] {
            assert_eq!(quote_inexact(input), expected);
        }
    }

    #[test]
    fn numbers_beyond_64_bits_are_refused_by_name() {
        for number in [
            "89490200001234567890",
            "18446744073709551616",
            "-9223372036854775809",
            "3.14159265358979323846",
            "1e-999",
        ] {
            let error = check(&format!(r#"{{"a":"\\","b":[1,{number}]}}"#)).unwrap_err();
            assert!(error.contains(number), "{error}");
        }
    }

    #[test]
    fn integers_doubles_and_strings_are_accepted() {
        let json = r#"{"a\"89490200001234567890":[18446744073709551615,-9223372036854775808,1.50,-0,1e300,true]}"#;
        assert_eq!(check(json), Ok(()));
        for step in 1..1_000 {
            let double = f64::from(step) / 7.0;
            assert_eq!(check(&double.to_string()), Ok(()));
        }
    }
}
