//! Lossless parsing of numbers in the formats of different locales and spreadsheets.

/// `digits` · 10^-`decimals`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExactDecimal {
    pub digits: i128,
    pub decimals: u32,
    /// Number of integer digits lost to rounding: 7 in `1.70921E+12`.
    pub rounded: u32,
}

/// Enough digits for a time in nanoseconds with additional decimals.
const DIGITS_MAX: usize = 30;

impl ExactDecimal {
    pub fn value(self) -> f64 {
        self.digits as f64 / 10f64.powi(self.decimals as i32)
    }

    /// Multiplies by `factor` and rounds to the nearest integer.
    pub fn times(self, factor: i128) -> Option<i64> {
        let power = 10i128.checked_pow(self.decimals)?;
        let product = self.digits.checked_mul(factor)?;
        let half = if product < 0 { -power / 2 } else { power / 2 };
        i64::try_from((product + half) / power).ok()
    }
}

/// Removes the group separators from a number such as `1,772,352`; `None` if the groups are not of three digits.
fn ungroup(text: &str, separator: char) -> Option<String> {
    let mut groups = text.split(separator);
    let first = groups.next()?;
    let digits = |group: &str| group.bytes().all(|byte| byte.is_ascii_digit());
    let is_valid =
        (1..=3).contains(&first.len()) && digits(first) && groups.all(|group| group.len() == 3 && digits(group));
    is_valid.then(|| text.replace(separator, ""))
}

/// Returns `None` if `text` is not a number.
///
/// # Errors
/// Fails if the number is ambiguous; the message gives both interpretations.
pub fn read(text: &str, has_decimal_commas: bool) -> Result<Option<ExactDecimal>, String> {
    let (sign, rest) = match text.strip_prefix(['-', '−']) {
        Some(rest) => (-1, rest),
        None => (1, text.strip_prefix('+').unwrap_or(text)),
    };
    if !rest.starts_with(|c: char| c.is_ascii_digit() || c == '.' || c == ',') {
        return Ok(None);
    }
    let (number, exponent) = match rest.split_once(['e', 'E']) {
        Some((number, exponent)) => match exponent.parse::<i32>() {
            Ok(exponent) if exponent.abs() <= 30 => (number, Some(exponent)),
            _ => return Ok(None),
        },
        None => (rest, None),
    };
    let (integer, fraction) = match point(number, has_decimal_commas) {
        Ok(Some(at)) => (&number[..at], &number[at + 1..]),
        Ok(None) => (number, ""),
        Err(()) => {
            let (point, none) = (number.replace(',', "."), number.replace(',', ""));
            return Err(format!("{text:?} may be {point} or {none}; write one of them"));
        }
    };
    let mut integer = integer.to_owned();
    for separator in [',', '.', ' ', '\u{a0}', '\u{202f}', '\'', '’', '_'] {
        if integer.contains(separator) {
            let Some(plain) = ungroup(&integer, separator) else {
                return Ok(None);
            };
            integer = plain;
        }
    }
    let digits = integer + fraction;
    if digits.is_empty() || digits.len() > DIGITS_MAX || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return Ok(None);
    }
    let Ok(value) = digits.parse::<i128>() else {
        return Ok(None);
    };
    let decimals = fraction.len() as i32 - exponent.unwrap_or(0);
    // In `1.70921E+12`, the digits beyond the mantissa are unknown.
    let (value, decimals, rounded) = match u32::try_from(decimals) {
        Ok(decimals) => (value, decimals, 0),
        Err(_) => match 10i128
            .checked_pow(decimals.unsigned_abs())
            .and_then(|power| value.checked_mul(power))
        {
            Some(value) => (value, 0, decimals.unsigned_abs()),
            None => return Ok(None),
        },
    };
    Ok(Some(ExactDecimal {
        digits: sign * value,
        decimals,
        rounded,
    }))
}

/// Returns the offset of the decimal point or comma, or an error if it is ambiguous.
fn point(number: &str, has_decimal_commas: bool) -> Result<Option<usize>, ()> {
    let (commas, dots) = (number.matches(',').count(), number.matches('.').count());
    let last = number.rfind([',', '.']);
    Ok(match (commas, dots) {
        (0, 0) => None,
        // If both kinds occur, the last one is the decimal separator.
        (1.., 1..) => last.filter(|at| number.matches(&number[*at..=*at]).count() == 1),
        (0, 1) => last,
        (1, 0) => {
            let at = last.unwrap_or_default();
            let is_group = (1..=3).contains(&at) && number.len() - at == 4 && !number.starts_with('0');
            if is_group && !has_decimal_commas {
                return Err(());
            }
            Some(at)
        }
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_numbers_of_all_locales() {
        for (text, commas, digits, decimals) in [
            ("12.5", false, 125, 1),
            ("-0,25", false, -25, 2),
            ("1,250", true, 1250, 3),
            ("0,250", false, 250, 3),
            ("1772352000,250", false, 1_772_352_000_250, 3),
            ("1,772,352,000", false, 1_772_352_000, 0),
            ("1.772.352.000,25", false, 177_235_200_025, 2),
            ("1 772 352 000", false, 1_772_352_000, 0),
            ("1'772'352.5", false, 17_723_525, 1),
            ("1.77235200025E+12", false, 1_772_352_000_250, 0),
            ("1e-05", false, 1, 5),
            ("1772352000123456789", false, 1_772_352_000_123_456_789, 0),
        ] {
            let number = read(text, commas).unwrap().unwrap();
            assert_eq!((number.digits, number.decimals), (digits, decimals), "{text}");
        }
        assert_eq!(read("1.70921E+12", false).unwrap().unwrap().rounded, 7);
        assert!(read("1,250", false).unwrap_err().contains("1.250 or 1250"));
        for text in ["", "x", "1,2,3", "12 34", "1.2.3", "nan", "inf", "0x10", "1e999", "1e"] {
            assert_eq!(read(text, false), Ok(None), "{text}");
        }
    }

    #[test]
    fn numbers_are_rounded_to_the_nearest() {
        let number = read("46082.3333362269", false).unwrap().unwrap();
        assert_eq!(number.times(86_400_000), Some(3_981_513_600_250));
    }
}
