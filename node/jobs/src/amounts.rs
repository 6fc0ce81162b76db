//! Parses the percentages, rates and times in a job specification.

use std::time::Duration;

use actors::time::Timestamp;
use actors::wire::duration;
use cluster::catalog::plan::{Rate, PPM_SCALE};
use node_base::rfc3339;
use serde_json::Value;

/// Parses a percentage (`1%`, `0.5 %`) or a fraction (0.01) into parts per million.
///
/// # Errors
/// Describes the expected format. The number 1 is rejected as ambiguous.
pub fn fraction_ppm(input: &Value) -> Result<u32, String> {
    let parts = match input {
        Value::String(text) => text.trim().strip_suffix('%').and_then(|number| {
            let number = number.trim().parse::<f64>().ok()?;
            (0.0..=100.0).contains(&number).then_some(number / 100.0)
        }),
        Value::Number(number) => number.as_f64().filter(|part| (0.0..1.0).contains(part)),
        _ => None,
    };
    let parts = parts.map(|parts| (parts * f64::from(PPM_SCALE)).round() as u32);
    parts
        .filter(|parts| *parts > 0)
        .ok_or_else(|| format!("{input} is not a valid percentage of devices; use a value such as \"10%\""))
}

/// Parses a rate such as `500/min`, `10/s` or `10/h`.
pub fn rate(text: &str) -> Result<Rate, String> {
    let per_hour = text.split_once('/').and_then(|(number, unit)| {
        let number = number.trim().parse::<u64>().ok()?;
        match unit.trim() {
            "s" | "sec" | "second" => number.checked_mul(3_600),
            "m" | "min" | "minute" => number.checked_mul(60),
            "h" | "hour" => Some(number),
            _ => None,
        }
    });
    per_hour
        .and_then(Rate::from_per_hour)
        .ok_or_else(|| format!("{text:?} is not a valid rate between 1/h and 10000/s; use a value such as \"500/min\""))
}

/// Parses a duration into seconds.
pub fn secs(name: &str, text: &str, allowed: std::ops::RangeInclusive<u64>) -> Result<u32, String> {
    let secs = duration::parse(text.trim())
        .map_err(|error| format!("{name}: {error}"))?
        .as_secs();
    let show = |secs: &u64| duration::show(Duration::from_secs(*secs));
    match u32::try_from(secs) {
        Ok(fits) if allowed.contains(&secs) => Ok(fits),
        _ => Err(format!(
            "{name} is {}, but must be {} to {}",
            text.trim(),
            show(allowed.start()),
            show(allowed.end())
        )),
    }
}

/// Parses a timestamp, or a duration from `now`.
pub fn until(text: &str, now: Timestamp) -> Result<Timestamp, String> {
    const ALLOWED_MS: std::ops::RangeInclusive<u64> = 60_000..=90 * 86_400_000;
    let at = match duration::parse(text.trim()) {
        Ok(duration) => Some(now.plus_millis(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))),
        Err(_) => rfc3339::parse(text),
    };
    let at = at.ok_or_else(|| {
        format!(
            "until: {text:?} is not a valid time; use a duration such as \"14d\" or a timestamp such as \
             \"2027-01-31T18:00:00Z\""
        )
    })?;
    if ALLOWED_MS.contains(&at.0.saturating_sub(now.0)) {
        Ok(at)
    } else {
        Err(format!(
            "until is {}, but must be 1m to 90d from now",
            rfc3339::text(at)
        ))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn parses_percentages_and_fractions() {
        for (input, parts) in [
            (json!("1%"), Some(10_000)),
            (json!(" 0.5 % "), Some(5_000)),
            (json!("100%"), Some(PPM_SCALE)),
            (json!(0.1), Some(100_000)),
            (json!(1), None),
            (json!(10), None),
            (json!("10"), None),
            (json!("0%"), None),
            (json!("101%"), None),
            (json!("NaN%"), None),
        ] {
            assert_eq!(fraction_ppm(&input).ok(), parts, "{input}");
        }
    }

    #[test]
    fn rates_and_times_have_units() {
        for (input, shown) in [
            ("500/min", "500/min"),
            ("10 / s", "600/min"),
            ("90/h", "90/h"),
            ("120/h", "2/min"),
        ] {
            assert_eq!(rate(input).map(|rate| rate.to_string()), Ok(shown.to_owned()));
        }
        // Level 1 stored the count per minute.
        let stored = actors::wire::codec::decode::<Rate>(&actors::wire::codec::encode(&500u32));
        assert_eq!(stored.ok(), rate("500/min").ok());
        for bad in ["500", "0/min", "-1/s", "5/day", "99999999/s"] {
            assert!(rate(bad).unwrap_err().contains("500/min"), "{bad}");
        }
        let now = Timestamp(1_795_000_000_000);
        assert_eq!(until("2d", now), Ok(now.plus_millis(2 * 86_400_000)));
        assert_eq!(until("2026-11-19T11:06:40Z", now), Ok(now.plus_millis(86_400_000)));
        for bad in ["soon", "10s", "91d", "2020-01-01T00:00:00Z"] {
            assert!(until(bad, now).is_err(), "{bad}");
        }
    }
}
