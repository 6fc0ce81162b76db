//! Divides the requested time into hours, days or months of UTC.

use actors::time::Timestamp;
use actors::usage::{DAY_MS, HOUR_MS};
use node_api::usage::UsageParams;
use node_base::rfc3339;

use crate::{bad_parameter, UsageParamError};

/// Tenants times periods in one response.
pub const ROWS_MAX: usize = 100_000;
/// An end that is this recent means "now", and includes the current hour.
const CURRENT_MS: u64 = 60_000;

#[derive(Clone, Copy)]
pub enum PeriodLength {
    Hour,
    Day,
    Month,
}

impl PeriodLength {
    /// `None` for a single period.
    pub fn parse(by: &str) -> Result<Option<Self>, UsageParamError> {
        let lower = by.to_ascii_lowercase();
        match lower.split(',').map(str::trim).filter(|name| *name != "tenant").collect::<Vec<_>>()[..] {
            [] => Ok(None),
            ["hour"] => Ok(Some(Self::Hour)),
            ["day"] => Ok(Some(Self::Day)),
            ["month"] => Ok(Some(Self::Month)),
            _ => Err(bad_parameter("by must be tenant, hour, day or month; for devices, use `holdfast usage chatty` or `holdfast device list --select usage.messages`")),
        }
    }

    fn end_of(self, time_ms: u64) -> u64 {
        match self {
            Self::Hour => (time_ms / HOUR_MS + 1) * HOUR_MS,
            Self::Day => (time_ms / DAY_MS + 1) * DAY_MS,
            Self::Month => {
                let mut days = (1..=31).map(|day| (time_ms / DAY_MS + day) * DAY_MS);
                days.find(|day| rfc3339::text(Timestamp(*day)).contains("-01T"))
                    .unwrap_or(u64::MAX)
            }
        }
    }
}

/// Returns at least two times. Both ends are rounded down, so that adjacent requests neither overlap nor leave a gap.
pub fn boundaries(
    query: &UsageParams,
    length: Option<PeriodLength>,
    now: Timestamp,
    periods_max: usize,
) -> Result<Vec<Timestamp>, UsageParamError> {
    let hour_of = |time: Timestamp| time.0 / HOUR_MS * HOUR_MS;
    let start = parse_time("from", query.from.as_deref().unwrap_or("-30d"), now)?;
    let end = query
        .to
        .as_deref()
        .map(|text| parse_time("to", text, now))
        .transpose()?;
    let to = end
        .filter(|end| end.0 == hour_of(now) || end.0 < hour_of(now).max(now.minus_millis(CURRENT_MS).0))
        .map_or(hour_of(now) + HOUR_MS, hour_of);
    let mut time = hour_of(start);
    let mut all = vec![Timestamp(hour_of(start))];
    if time >= to || end.is_some_and(|end| end <= start) {
        return Err(bad_parameter(
            "from must be in an earlier hour than to, and not in the future",
        ));
    }
    while time < to {
        if all.len() > periods_max {
            return Err(bad_parameter(format!(
                "the result would exceed {ROWS_MAX} rows; select one tenant, a shorter time, or longer periods"
            )));
        }
        time = length.map_or(to, |length| length.end_of(time).min(to));
        all.push(Timestamp(time));
    }
    Ok(all)
}

fn parse_time(name: &str, text: &str, now: Timestamp) -> Result<Timestamp, UsageParamError> {
    let text = text.trim();
    let date = ["T00:00:00Z", "-01T00:00:00Z"]
        .iter()
        .find_map(|rest| rfc3339::parse(&format!("{text}{rest}")));
    // A year such as 2026 would be read as a time in 1970.
    let is_short_number = text.len() < 10 && text.parse::<f64>().is_ok();
    let time = date
        .or((text == "now").then_some(now))
        .or_else(|| rfc3339::parse_relative(text, now));
    time.filter(|_| !is_short_number).ok_or_else(|| {
        bad_parameter(format!(
            "{name} must be a month (2026-11), a date (2026-11-01), an RFC 3339 time (in a URL, write + as %2B), \
             or a relative time such as -30d"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split(from: &str, to: Option<&str>, by: &str) -> Option<String> {
        let query = UsageParams {
            from: Some(from.into()),
            to: to.map(Into::into),
            ..UsageParams::default()
        };
        let all = boundaries(
            &query,
            PeriodLength::parse(by).ok()?,
            rfc3339::parse("2028-03-02T10:20:00Z").unwrap(),
            4,
        )
        .ok()?;
        Some(
            all.into_iter()
                .map(|time| rfc3339::text(time)[5..13].to_owned())
                .collect::<Vec<_>>()
                .join(" "),
        )
    }

    #[test]
    fn periods_follow_the_utc_calendar() {
        for (from, to, by, expected) in [
            (
                "2027-12-31",
                None,
                "month",
                Some("12-31T00 01-01T00 02-01T00 03-01T00 03-02T11"),
            ),
            ("2028-02", Some("2028-03"), "tenant", Some("02-01T00 03-01T00")),
            (
                "-2d",
                Some("2030-01"),
                "Tenant, Day",
                Some("02-29T10 03-01T00 03-02T00 03-02T11"),
            ),
            (
                "2028-02-01T00:00:00+05:30",
                Some("2028-03-01T00:00:00+05:30"),
                "tenant",
                Some("01-31T18 02-29T18"),
            ),
            ("-5m", Some("now"), "hour", Some("03-02T10 03-02T11")),
            ("-1h", Some("2028-03-02T10:00:00Z"), "hour", Some("03-02T09 03-02T10")),
            ("-1h", Some("-10m"), "hour", Some("03-02T09 03-02T10")),
            ("-5h", None, "hour", None),
            ("-1m", Some("-2m"), "tenant", None),
            ("2028", None, "tenant", None),
            ("01/02/2028", None, "tenant", None),
            ("-1d", None, "hour,day", None),
        ] {
            assert_eq!(split(from, to, by).as_deref(), expected, "{from} {to:?} {by}");
        }
    }
}
