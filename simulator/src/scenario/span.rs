//! Human-readable durations such as `500ms`, `90s`, `15m`, `24h` and `7d`.

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The longest supported duration: ten years.
pub const SPAN_MAX: Duration = Duration::from_secs(3_650 * 86_400);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct HumanDuration(pub Duration);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not a valid duration: {reason}, such as \"500ms\", \"15m\" or \"1h 30m\", up to 3650d")]
pub struct ParseDurationError {
    text: String,
    reason: &'static str,
}

impl HumanDuration {
    pub const fn secs(secs: u64) -> Self {
        Self(Duration::from_secs(secs))
    }

    pub const fn millis(millis: u64) -> Self {
        Self(Duration::from_millis(millis))
    }

    /// Rounds to microseconds and limits the result to the supported range.
    pub fn from_secs_f64(secs: f64) -> Self {
        Self(Duration::from_micros((secs * 1e6).round() as u64).min(SPAN_MAX))
    }

    pub fn micros(self) -> u64 {
        u64::try_from(self.0.as_micros()).unwrap_or(u64::MAX)
    }

    pub fn as_secs_f64(self) -> f64 {
        self.0.as_secs_f64()
    }
}

impl FromStr for HumanDuration {
    type Err = ParseDurationError;

    /// Parses one or more numbers, each followed by a unit.
    fn from_str(text: &str) -> Result<Self, ParseDurationError> {
        let bad = |reason| ParseDurationError {
            text: text.chars().take(60).collect(),
            reason,
        };
        const UNITS: &str = "write a number and ms, s, m, h or d";
        let (mut rest, mut total) = (text.trim(), 0.0);
        if rest.is_empty() {
            return Err(bad(UNITS));
        }
        while !rest.is_empty() {
            let end = rest
                .find(char::is_alphabetic)
                .ok_or_else(|| bad("it has no unit; write a number and ms, s, m, h or d"))?;
            let (number, remainder) = rest.split_at(end);
            let end = remainder.find(|c: char| !c.is_alphabetic()).unwrap_or(remainder.len());
            let seconds = unit(&remainder[..end]).ok_or_else(|| bad(UNITS))?;
            let number = amount(number.trim()).ok_or_else(|| bad("write a plain number with a decimal point"))?;
            total += number * seconds;
            rest = remainder[end..].trim_start();
        }
        if !(0.0..=SPAN_MAX.as_secs_f64()).contains(&total) {
            return Err(bad("write a value within the limit"));
        }
        Ok(Self(Duration::from_secs_f64(total)))
    }
}

/// Returns the length of a unit in seconds. A capital `M` is rejected because it could mean month.
fn unit(word: &str) -> Option<f64> {
    let word = if word == "M" { return None } else { word.to_lowercase() };
    Some(match word.as_str() {
        "us" | "µs" | "μs" | "microseconds" => 1e-6,
        "ms" | "msec" | "millis" | "milliseconds" => 1e-3,
        "s" | "sec" | "secs" | "second" | "seconds" => 1.0,
        "m" | "min" | "mins" | "minute" | "minutes" => 60.0,
        "h" | "hr" | "hrs" | "hour" | "hours" => 3_600.0,
        "d" | "day" | "days" => 86_400.0,
        "w" | "week" | "weeks" => 604_800.0,
        _ => return None,
    })
}

/// Parses `1.5`, `1,5` or `1_000`. Rejects `1,500`, which is ambiguous.
fn amount(text: &str) -> Option<f64> {
    let plain = text.replace('_', "");
    let is_number = |text: &str| {
        text.starts_with(|c: char| c.is_ascii_digit()) && text.bytes().all(|b| b.is_ascii_digit() || b == b'.')
    };
    let plain = match plain.split_once(',') {
        Some((_, decimals)) if decimals.len() == 3 => return None,
        Some((whole, decimals)) if !whole.contains('.') => format!("{whole}.{decimals}"),
        _ => plain,
    };
    is_number(&plain).then(|| plain.parse().ok())?
}

impl fmt::Display for HumanDuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let micros = self.micros();
        for (unit, size) in [
            ("d", 86_400_000_000),
            ("h", 3_600_000_000),
            ("m", 60_000_000),
            ("s", 1_000_000),
            ("ms", 1_000),
        ] {
            if micros >= size && micros.is_multiple_of(size) {
                return write!(f, "{}{unit}", micros / size);
            }
        }
        match micros {
            0 => f.write_str("0s"),
            _ => write!(f, "{micros}us"),
        }
    }
}

impl<'de> Deserialize<'de> for HumanDuration {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

impl Serialize for HumanDuration {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl JsonSchema for HumanDuration {
    fn schema_name() -> Cow<'static, str> {
        "Span".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        schemars::json_schema!({
            "type": "string",
            "description": "A duration: a number followed by its unit",
            "pattern": "^ *([0-9][0-9_]*([.,][0-9]+)? *[A-Za-zµμ]+ *)+$",
            "examples": ["500ms", "15m", "24h"]
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_parse_and_format_with_units() {
        for (text, millis, written) in [
            ("500ms", 500, "500ms"),
            ("1.5s", 1_500, "1500ms"),
            ("90s", 90_000, "90s"),
            ("15m", 900_000, "15m"),
            ("24h", 86_400_000, "1d"),
            ("0s", 0, "0s"),
            ("5 min", 300_000, "5m"),
            ("1_000 ms", 1_000, "1s"),
            ("1,5s", 1_500, "1500ms"),
            ("1h 30m", 5_400_000, "90m"),
            ("1m30s", 90_000, "90s"),
            ("2 Hours", 7_200_000, "2h"),
            ("1w", 604_800_000, "7d"),
        ] {
            let span: HumanDuration = text.parse().unwrap();
            assert_eq!(
                (span.0.as_millis(), span.to_string()),
                (millis, written.to_owned()),
                "{text}"
            );
        }
        for bad in [
            "", "5", "s", "-1s", "1,500s", "5M", "5 Monde", "99999d", "1e400s", "nan s", "1s2", "1.2.3s",
        ] {
            assert!(bad.parse::<HumanDuration>().is_err(), "{bad}");
        }
    }
}
