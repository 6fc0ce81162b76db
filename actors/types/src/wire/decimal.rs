//! Compares JSON numbers by their exact values.

use serde_json::Number;

/// Whether a 64-bit integer or a double, as used by most JSON parsers, represents the number exactly.
pub fn is_exact(number: &str) -> bool {
    let nearest = serde_json::from_str::<Number>(number);
    nearest
        .is_ok_and(|nearest| NormalizedDecimal::from_text(number) == NormalizedDecimal::from_text(&nearest.to_string()))
}

/// A number's exact value, independent of its notation.
#[derive(Debug, PartialEq, Eq)]
pub struct NormalizedDecimal {
    is_negative: bool,
    /// Significant digits, without leading or trailing zeros.
    digits: String,
    /// Power of ten of the last digit.
    exponent: i64,
}

impl NormalizedDecimal {
    pub fn from_text(text: &str) -> Self {
        let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let is_negative = mantissa.starts_with('-');
        let (integer, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let digits = format!("{}{fraction}", integer.trim_start_matches('-'));
        let significant = digits.trim_end_matches('0');
        let shift = digits.len() as i64 - significant.len() as i64 - fraction.len() as i64;
        let digits = significant.trim_start_matches('0').to_owned();
        // An exponent that overflows is far outside the range of a double.
        let exponent = exponent.parse::<i64>().unwrap_or(i64::MIN).saturating_add(shift);
        Self {
            is_negative,
            exponent: if digits.is_empty() { 0 } else { exponent },
            digits,
        }
    }
}
