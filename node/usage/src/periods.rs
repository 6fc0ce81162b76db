//! Divides the requested time into the hours, days or months of a time zone.

use actors::time::Timestamp;
use actors::time_zone::TimeZone;
use actors::usage::{HOUR_MS, QUARTER_MS};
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
    pub(crate) fn parse(by: &str) -> Result<Option<Self>, UsageParamError> {
        let lower = by.to_ascii_lowercase();
        match lower.split(',').map(str::trim).filter(|name| *name != "tenant").collect::<Vec<_>>()[..] {
            [] => Ok(None),
            ["hour"] => Ok(Some(Self::Hour)),
            ["day"] => Ok(Some(Self::Day)),
            ["month"] => Ok(Some(Self::Month)),
            _ => Err(bad_parameter("by must be tenant, hour, day or month; for devices, use `holdfast usage chatty` or `holdfast device list --select usage.messages`")),
        }
    }
}

/// The calendar of a report. Times are milliseconds since 1970.
pub struct UsageCalendar {
    /// `None` is UTC, except that a time with an offset is rounded to the hour of that offset.
    zone: Option<TimeZone>,
    rules: jiff::tz::TimeZone,
}

/// A start or end as it was requested.
#[derive(Clone, Copy)]
struct RequestedTime {
    ms: u64,
    /// The offset from UTC of the hours to which it is rounded.
    offset_ms: i64,
    is_exact: bool,
}

impl RequestedTime {
    fn rounded(self) -> u64 {
        if self.is_exact {
            self.ms
        } else {
            hour_of(self.ms, self.offset_ms)
        }
    }
}

impl UsageCalendar {
    pub fn new(name: Option<&str>) -> Result<Self, UsageParamError> {
        let parse = |name: &str| {
            name.trim().parse::<TimeZone>().map_err(|()| {
                bad_parameter(format!(
                    "unknown time zone {name:?}; use an IANA name such as Europe/Berlin or Asia/Kolkata"
                ))
            })
        };
        let zone = name.map(parse).transpose()?;
        let rules = zone.unwrap_or(TimeZone::UTC).rules();
        Ok(Self { zone, rules })
    }

    /// Parses a month, a date, a time or a relative time, without rounding it. `name` is that of the parameter.
    pub fn time(&self, name: &str, text: &str, now: Timestamp) -> Result<Timestamp, UsageParamError> {
        self.parse_time(name, text, now).map(|time| Timestamp(time.ms))
    }

    pub fn name(&self) -> &'static str {
        self.zone.unwrap_or(TimeZone::UTC).name()
    }

    /// RFC 3339, with the zone's offset at that time.
    pub fn text(&self, time: Timestamp) -> String {
        match self.offset_ms(time.0) / 60_000 {
            0 => rfc3339::text(time),
            minutes => {
                let local = rfc3339::text(Timestamp(time.0.saturating_add_signed(minutes * 60_000)));
                let (sign, minutes) = (if minutes < 0 { '-' } else { '+' }, minutes.abs());
                local.replace('Z', &format!("{sign}{:02}:{:02}", minutes / 60, minutes % 60))
            }
        }
    }

    /// The whole periods from the one that contains `from` to the one that contains `until`.
    pub fn covering(&self, length: PeriodLength, from: Timestamp, until: Timestamp) -> Vec<Timestamp> {
        let earlier = from.0.saturating_sub(32 * 24 * HOUR_MS);
        let mut all = vec![Timestamp(self.end_of(length, earlier))];
        while all[all.len() - 1] <= until {
            all.push(Timestamp(self.end_of(length, all[all.len() - 1].0)));
        }
        all.split_off(all.partition_point(|time| *time <= from).saturating_sub(1))
    }

    /// Returns at least two times. Both ends are rounded down, so that adjacent requests neither overlap nor leave a gap.
    pub(crate) fn boundaries(
        &self,
        query: &UsageParams,
        length: Option<PeriodLength>,
        now: Timestamp,
        periods_max: usize,
    ) -> Result<Vec<Timestamp>, UsageParamError> {
        let start = self.parse_time("from", query.from.as_deref().unwrap_or("-30d"), now)?;
        let end = query.to.as_deref().map(|text| self.parse_time("to", text, now));
        let end = end.transpose()?;
        let offset_ms = match self.zone {
            Some(_) => self.offset_ms(now.0),
            None => end.unwrap_or(start).offset_ms,
        };
        let current_hour = hour_of(now.0, offset_ms);
        let is_final = |end: &RequestedTime| {
            end.ms <= current_hour
                || end.ms < now.minus_millis(CURRENT_MS).0
                || end.is_exact && end.ms < current_hour + HOUR_MS
        };
        let to = end
            .filter(is_final)
            .map_or(current_hour + HOUR_MS, RequestedTime::rounded);
        let mut time = start.rounded();
        let mut all = vec![Timestamp(time)];
        if time >= to || end.is_some_and(|end| end.ms <= start.ms) {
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
            time = length.map_or(to, |length| self.end_of(length, time).min(to));
            all.push(Timestamp(time));
        }
        Ok(all)
    }

    fn end_of(&self, length: PeriodLength, time: u64) -> u64 {
        let date = || self.rules.to_datetime(instant(time)).date();
        let end = match length {
            PeriodLength::Hour => Some(hour_of(time, self.offset_ms(time)) + HOUR_MS),
            PeriodLength::Day => date().tomorrow().ok().and_then(|day| self.start_of(day)),
            PeriodLength::Month => date()
                .last_of_month()
                .tomorrow()
                .ok()
                .and_then(|day| self.start_of(day)),
        };
        end.unwrap_or(u64::MAX).max(time + QUARTER_MS)
    }

    /// The first instant of a day, which is after midnight if daylight saving time skips that.
    fn start_of(&self, day: jiff::civil::Date) -> Option<u64> {
        let start = self.rules.to_timestamp(day.at(0, 0, 0, 0)).ok()?.as_millisecond();
        Some(start.max(0) as u64 / QUARTER_MS * QUARTER_MS)
    }

    fn offset_ms(&self, time: u64) -> i64 {
        i64::from(self.rules.to_offset(instant(time)).seconds()) * 1000
    }

    fn parse_time(&self, name: &str, text: &str, now: Timestamp) -> Result<RequestedTime, UsageParamError> {
        let text = text.trim();
        let date = ["T00:00:00Z", "-01T00:00:00Z"]
            .iter()
            .find_map(|rest| rfc3339::parse(&format!("{text}{rest}")))
            .and_then(|midnight| self.start_of(jiff::tz::TimeZone::UTC.to_datetime(instant(midnight.0)).date()));
        // A year such as 2026 would be read as a time in 1970.
        let is_short_number = text.len() < 10 && text.parse::<f64>().is_ok();
        let absolute = date.or_else(|| Some(rfc3339::parse(text)?.0));
        let time = absolute
            .or((text == "now").then_some(now.0))
            .or_else(|| Some(rfc3339::parse_relative(text, now)?.0));
        let ms = time.filter(|_| !is_short_number).ok_or_else(|| {
            bad_parameter(format!(
                "{name} must be a month (2026-11), a date (2026-11-01), an RFC 3339 time (in a URL, write + as %2B), \
                 or a relative time such as -30d"
            ))
        })?;
        Ok(RequestedTime {
            ms,
            offset_ms: match self.zone {
                Some(_) => self.offset_ms(ms),
                None => written_offset_ms(text).unwrap_or(0),
            },
            is_exact: self.zone.is_some() && absolute.is_some() && ms.is_multiple_of(QUARTER_MS),
        })
    }
}

fn instant(time: u64) -> jiff::Timestamp {
    let instant = i64::try_from(time).ok().map(jiff::Timestamp::from_millisecond);
    instant.and_then(Result::ok).unwrap_or(jiff::Timestamp::MAX)
}

/// The start of the hour at an offset from UTC. Usage is metered by the quarter-hour.
fn hour_of(time: u64, offset_ms: i64) -> u64 {
    let shift = offset_ms.rem_euclid(HOUR_MS as i64) as u64 / QUARTER_MS * QUARTER_MS;
    time.saturating_sub((time % HOUR_MS + shift) % HOUR_MS)
}

/// The minutes of the offset at the end of an RFC 3339 time.
fn written_offset_ms(text: &str) -> Option<i64> {
    let (rest, minutes) = text.rsplit_once(':')?;
    let minutes: i64 = minutes.parse().ok()?;
    match rest.as_bytes().get(rest.len().checked_sub(3)?)? {
        b'+' => Some(minutes * 60_000),
        b'-' => Some(-minutes * 60_000),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The request is `FROM TO BY ZONE`, with `_` for a default. Returns times in UTC.
    fn split(request: &str) -> Option<String> {
        let words: Vec<_> = request.split(' ').map(|it| (it != "_").then_some(it)).collect();
        let query = UsageParams {
            from: words[0].map(Into::into),
            to: words[1].map(Into::into),
            ..UsageParams::default()
        };
        let (length, now) = (
            PeriodLength::parse(words[2]?).ok()?,
            rfc3339::parse("2028-03-02T10:20:00Z")?,
        );
        let all = UsageCalendar::new(words[3])
            .ok()?
            .boundaries(&query, length, now, 4)
            .ok()?;
        let texts = all
            .into_iter()
            .map(|time| rfc3339::text(time)[5..16].replace(":00", ""));
        Some(texts.collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn periods_follow_the_utc_calendar_by_default() {
        for (request, expected) in [
            (
                "2027-12-31 _ month _",
                Some("12-31T00 01-01T00 02-01T00 03-01T00 03-02T11"),
            ),
            ("2028-02 2028-03 tenant _", Some("02-01T00 03-01T00")),
            ("-2d 2030-01 Tenant,Day _", Some("02-29T10 03-01T00 03-02T00 03-02T11")),
            (
                "2028-02-01T00:15:00Z 2028-03-01T00:30:00+01:00 tenant _",
                Some("02-01T00 02-29T23"),
            ),
            ("-5m now hour _", Some("03-02T10 03-02T11")),
            ("-1h 2028-03-02T10:00:00Z hour _", Some("03-02T09 03-02T10")),
            ("-1h -10m hour _", Some("03-02T09 03-02T10")),
            ("-5h _ hour _", None),
            ("-1m -2m tenant _", None),
            ("2028 _ tenant _", None),
            ("01/02/2028 _ tenant _", None),
            ("-1d _ hour,day _", None),
        ] {
            assert_eq!(split(request).as_deref(), expected, "{request}");
        }
    }

    #[test]
    fn periods_follow_a_time_zone() {
        for (request, expected) in [
            (
                "2028-02-01T00:00:00+05:30 2028-03-01T00:00:00+05:45 tenant _",
                "01-31T18:30 02-29T18:15",
            ),
            ("2028-02-01T00:10:00-09:30 _ tenant _", "02-01T09:30 03-02T10:30"),
            (
                "2028-01 2028-03 month Asia/Kathmandu",
                "12-31T18:15 01-31T18:15 02-29T18:15",
            ),
            ("-90m _ hour asia/kolkata", "03-02T08:30 03-02T09:30 03-02T10:30"),
            (
                "2028-03-01T00:00:00Z _ day Asia/Kolkata",
                "03-01T00 03-01T18:30 03-02T10:30",
            ),
            // Days of 23, 25 and 24.5 hours, and one without midnight.
            ("2027-03-28 2027-03-30 day Europe/Berlin", "03-27T23 03-28T22 03-29T22"),
            ("2027-11-07 2027-11-08 day America/New_York", "11-07T04 11-08T05"),
            ("2027-04-04 2027-04-05 day Australia/Lord_Howe", "04-03T13 04-04T13:30"),
            (
                "2027-09-04 2027-09-06 day America/Santiago",
                "09-04T04 09-05T04 09-06T03",
            ),
        ] {
            assert_eq!(split(request).as_deref(), Some(expected), "{request}");
        }
        assert_eq!(split("-1d _ day Mars/Olympus"), None);
    }

    #[test]
    fn whole_periods_are_labelled_in_their_zone() {
        let calendar = UsageCalendar::new(Some("America/St_Johns")).unwrap();
        let [from, until] = ["2027-03-01T01:00:00Z", "2027-03-20T00:00:00Z"].map(|it| rfc3339::parse(it).unwrap());
        let months = calendar.covering(PeriodLength::Month, from, until);
        assert_eq!(
            Vec::from_iter(months.into_iter().map(|time| calendar.text(time))),
            [
                "02-01T00:00:00.000-03:30",
                "03-01T00:00:00.000-03:30",
                "04-01T00:00:00.000-02:30"
            ]
            .map(|it| format!("2027-{it}"))
        );
    }
}
