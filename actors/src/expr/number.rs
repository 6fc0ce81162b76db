//! Numbers in expressions. Integers are exact, all others are doubles, and the two compare by numeric value.

use std::cmp::Ordering;
use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum ExprNumber {
    /// An integer in `i64::MIN..=u64::MAX`, the range that JSON parsers preserve exactly.
    Integer(i128),
    /// Always finite.
    Double(f64),
}

impl ExprNumber {
    /// Returns `None` if the text is not a number or is outside the range of a double.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let integer = text.parse().ok();
        match integer.filter(|integer| (i128::from(i64::MIN)..=i128::from(u64::MAX)).contains(integer)) {
            Some(integer) => Some(Self::Integer(integer)),
            None => text
                .parse()
                .ok()
                .filter(|value: &f64| value.is_finite())
                .map(Self::Double),
        }
    }

    pub fn to_f64(self) -> f64 {
        match self {
            Self::Integer(integer) => integer as f64,
            Self::Double(value) => value,
        }
    }

    pub(super) fn negated(self) -> Self {
        match self {
            Self::Integer(integer) if integer <= -i128::from(i64::MIN) => Self::Integer(-integer),
            Self::Integer(integer) => Self::Double(-(integer as f64)),
            Self::Double(value) => Self::Double(-value),
        }
    }

    /// A canonical text that is the same for equal numbers.
    pub(super) fn canonical_text(self) -> String {
        match self {
            Self::Double(value) if value.fract() == 0.0 && value.abs() < 1e18 => (value as i128).to_string(),
            number => number.to_string(),
        }
    }

    pub(super) fn compare(self, other: Self) -> Ordering {
        match (self, other) {
            (Self::Integer(a), Self::Integer(b)) => a.cmp(&b),
            (Self::Double(a), Self::Double(b)) => a.partial_cmp(&b).unwrap_or(Ordering::Equal),
            (Self::Integer(a), Self::Double(b)) => compare_exact(a, b),
            (Self::Double(a), Self::Integer(b)) => compare_exact(b, a).reverse(),
        }
    }
}

/// Compares without rounding either value. Conversion to `i128` saturates beyond the range of every integer used here.
fn compare_exact(integer: i128, double: f64) -> Ordering {
    let floor = double.floor();
    integer.cmp(&(floor as i128)).then(if double > floor {
        Ordering::Less
    } else {
        Ordering::Equal
    })
}

impl From<&serde_json::Number> for ExprNumber {
    fn from(number: &serde_json::Number) -> Self {
        let integer = number.as_i64().map(i128::from).or(number.as_u64().map(i128::from));
        integer.map_or_else(|| Self::Double(number.as_f64().unwrap_or_default()), Self::Integer)
    }
}

impl fmt::Display for ExprNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Integer(integer) => write!(f, "{integer}"),
            // The `Debug` format uses an exponent for very large or small values.
            Self::Double(value) => write!(f, "{value:?}"),
        }
    }
}
