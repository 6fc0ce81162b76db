//! Parses the time of `--to` in the formats commonly used by people, databases and log files.

use actors::time::Timestamp;
use actors::wire::duration;
use node_base::rfc3339;

const DAY_MS: u64 = 24 * 3_600 * 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PointInTime {
    pub at: Timestamp,
    /// The time is relative to now, so it differs between runs.
    pub is_relative: bool,
}

impl PointInTime {
    /// Returns `None` if the text is not a time or has no time zone.
    pub fn parse(text: &str, now: Timestamp) -> Option<Self> {
        let text = text.trim();
        if let Some(distance) = text.strip_prefix('-').or_else(|| text.strip_suffix(" ago")) {
            let millis = u64::try_from(duration::parse(distance).ok()?.as_millis()).ok()?;
            return Some(Self {
                at: Timestamp(now.0.checked_sub(millis)?),
                is_relative: true,
            });
        }
        let at = rfc3339::parse(text).or_else(|| absolute(&text.to_ascii_uppercase(), now))?;
        Some(Self { at, is_relative: false })
    }
}

fn absolute(text: &str, now: Timestamp) -> Option<Timestamp> {
    let has_date = text.as_bytes().get(4) == Some(&b'-');
    if has_date {
        let (date, rest) = text.split_at_checked(10)?;
        return rfc3339::parse(&format!("{date}T{}", time_of_day(rest.strip_prefix(['T', ' '])?)?));
    }
    // Without a date: the most recent such time.
    let time = time_of_day(text)?;
    let days = [
        now.plus_millis(DAY_MS),
        now,
        now.minus_millis(DAY_MS),
        now.minus_millis(2 * DAY_MS),
    ];
    let on = |day: &Timestamp| rfc3339::parse(&format!("{}T{time}", rfc3339::text(*day).get(..10)?));
    days.iter().filter_map(on).find(|at| *at <= now)
}

/// Normalizes a time and zone to RFC 3339.
fn time_of_day(text: &str) -> Option<String> {
    let text = text.trim();
    let (clock, zone) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && !":.,".contains(c))?);
    let seconds = if clock.len() == "00:00".len() { ":00" } else { "" };
    Some(format!("{}{seconds}{}", clock.replace(',', "."), offset(zone.trim())?))
}

fn offset(zone: &str) -> Option<String> {
    if ["Z", "UTC", "GMT"].contains(&zone) {
        return Some("Z".to_owned());
    }
    // Go and `date` write the zone's name after the offset.
    let (number, name) = zone.split_once(' ').unwrap_or((zone, ""));
    let (sign, digits) = number.split_at_checked(1)?;
    let digits = digits.replacen(':', "", 1);
    let (hours, minutes) = digits.split_at_checked(2)?;
    let minutes = if minutes.is_empty() { "00" } else { minutes };
    let is_valid = ["+", "-"].contains(&sign) && name.chars().all(|c| c.is_ascii_alphabetic());
    is_valid.then(|| format!("{sign}{hours}:{minutes}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn now() -> Timestamp {
        rfc3339::parse("2026-12-23T03:25:00Z").expect("a time")
    }

    #[test]
    fn common_spellings_name_the_same_time() {
        for text in [
            "2026-12-23T03:24:00Z",
            "2026-12-23T03:24Z",
            "2026-12-23 03:24:00 UTC",
            "2026-12-23 03:24 utc",
            "2026-12-23 03:24:00.000000+00",
            "2026-12-23T04:24:00+0100",
            "2026-12-23 04:24:00 +0100 CET",
            "2026-12-22T22:24:00,000-05:00",
            "03:24Z",
            "22:24-05",
            "-1m",
            "60s ago",
        ] {
            let parsed = PointInTime::parse(text, now()).map(|time| time.at);
            assert_eq!(parsed, Some(now().minus_millis(60_000)), "{text}");
        }
    }

    #[test]
    fn a_time_of_day_is_never_in_the_future() {
        let parsed = PointInTime::parse("23:50Z", now()).expect("a time");
        assert_eq!(rfc3339::text(parsed.at), "2026-12-22T23:50:00.000Z");
    }

    #[test]
    fn no_time_zone_is_guessed() {
        for text in [
            "",
            "-",
            "-1",
            "03:24",
            "25:00Z",
            "2026-12-23",
            "2026-12-23 03:24:00",
            "2026-12-23 03:24:00 CET",
            "2026-12-23 03:24:00+1",
            "2026-12-2é 03:24Z",
        ] {
            assert_eq!(PointInTime::parse(text, now()), None, "{text}");
        }
    }
}
