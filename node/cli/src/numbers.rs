//! Detects JSON numbers that would lose precision when parsed, so that they can be shown as strings or rejected.

use std::borrow::Cow;
use std::ops::Range;

use actors::device::is_exact;
use node_base::json_numbers;

/// Shorter numbers are never rounded.
const INEXACT_CHARS_MIN: usize = 16;

/// Returns the JSON text with every number that would lose digits quoted.
pub fn quote_inexact(json: &str) -> Cow<'_, str> {
    let mut quoted = String::new();
    let mut copied = 0;
    for Range { start, end } in json_numbers::ranges(json) {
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
}
