//! Parses dates and times of day in the formats of ISO 8601, databases, logs and spreadsheets.

use time::{Date, Month};

const DAY_US: i64 = 86_400_000_000;
const MONTHS: [&str; 12] = [
    "january",
    "february",
    "march",
    "april",
    "may",
    "june",
    "july",
    "august",
    "september",
    "october",
    "november",
    "december",
];
const WEEKDAYS: [&str; 7] = [
    "monday",
    "tuesday",
    "wednesday",
    "thursday",
    "friday",
    "saturday",
    "sunday",
];

/// The date part of a timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TraceDate {
    /// No date, only a time of day.
    None,
    /// Days since 1970.
    Known(i64),
    /// A date such as 03/04/2026: two numbers that could each be the month, and the year.
    Ambiguous(u8, u8, i32),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TraceTimeZone<'a> {
    None,
    Offset,
    /// A zone abbreviation, whose offset is ambiguous.
    Named(&'a str),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceTimestamp<'a> {
    pub day: TraceDate,
    /// Time since midnight, minus the UTC offset.
    pub clock_us: i64,
    pub zone: TraceTimeZone<'a>,
}

impl TraceTimestamp<'_> {
    /// Microseconds since the Unix epoch, or since midnight if there is no date.
    pub fn micros(&self, day_first: bool) -> Option<i64> {
        let days = match self.day {
            TraceDate::None => 0,
            TraceDate::Known(days) => days,
            TraceDate::Ambiguous(first, second, year) if day_first => days(year, second, first)?,
            TraceDate::Ambiguous(first, second, year) => days(year, first, second)?,
        };
        days.checked_mul(DAY_US)?.checked_add(self.clock_us)
    }
}

fn days(year: i32, month: u8, day: u8) -> Option<i64> {
    let date = Date::from_calendar_date(year, Month::try_from(month).ok()?, day).ok()?;
    Some(i64::from(date.to_julian_day()) - 2_440_588)
}

pub fn read(text: &str) -> Result<TraceTimestamp<'_>, &'static str> {
    const UNKNOWN: &str = "is not a valid time";
    let mut parts = TimestampComponents::default();
    // Ignore a trailing zone name, as in 2026-03-01T08:00+01:00[Europe/Berlin] or 08:00:00 GMT+0100 (Central European
    // Time).
    let mut rest = text.split(['[', '(']).next().unwrap_or_default().trim();
    while let Some(c) = rest.chars().next() {
        if c.is_ascii_digit() {
            let count = rest.bytes().take_while(u8::is_ascii_digit).count();
            let (digits, after) = rest.split_at(count);
            let is_compact = parts.has_t && matches!(count, 2 | 4 | 6) && parts.clock_us.is_none();
            if parts.clock_us.is_none() && (after.starts_with(':') || is_compact) {
                rest = parts.clock(rest)?;
                continue;
            }
            if parts.count == 3 {
                return Err(UNKNOWN);
            }
            parts.numbers[parts.count] = (digits.parse().map_err(|_| UNKNOWN)?, count);
            parts.count += 1;
            rest = after;
        } else if c.is_alphabetic() {
            let count = rest.find(|c: char| !c.is_alphabetic()).unwrap_or(rest.len());
            let (word, after) = rest.split_at(count);
            parts.word(word)?;
            rest = after;
        } else if parts.clock_us.is_some() && parts.is_dated() && matches!(c, '+' | '-' | '−') {
            rest = parts.offset(&rest[c.len_utf8()..], c == '+')?;
        } else {
            match c {
                '.' if parts.count == 1 => parts.has_dots = true,
                '-' | '/' | '.' | ',' => {}
                c if c.is_whitespace() => {}
                _ => return Err(UNKNOWN),
            }
            rest = &rest[c.len_utf8()..];
        }
    }
    parts.into_timestamp()
}

/// The components parsed so far.
#[derive(Default)]
struct TimestampComponents<'a> {
    /// The numbers of the date, each as value and digit count.
    numbers: [(i64, usize); 3],
    count: usize,
    month: Option<u8>,
    has_dots: bool,
    has_t: bool,
    clock_us: Option<i64>,
    has_seconds: bool,
    /// `Some(true)` for PM and `Some(false)` for AM.
    is_pm: Option<bool>,
    zone: Option<TraceTimeZone<'a>>,
    offset_us: i64,
}

impl<'a> TimestampComponents<'a> {
    fn is_dated(&self) -> bool {
        self.count + usize::from(self.month.is_some()) >= 3 || self.numbers[0].1 == 8
    }

    fn word(&mut self, word: &'a str) -> Result<(), &'static str> {
        let lower = word.to_ascii_lowercase();
        let is_match =
            |name: &&str| lower.len() >= 3 && name.starts_with(&lower) || lower == "sept" && *name == "september";
        let position_in = |names: &[&str]| names.iter().position(is_match);
        match lower.as_str() {
            "t" if self.clock_us.is_none() => self.has_t = true,
            "am" | "pm" if self.clock_us.is_some() => self.is_pm = Some(lower == "pm"),
            "z" | "utc" | "gmt" if self.clock_us.is_some() => self.zone = Some(TraceTimeZone::Offset),
            _ => match (position_in(&MONTHS), position_in(&WEEKDAYS)) {
                (Some(month), _) if self.month.is_none() => self.month = Some(month as u8 + 1),
                (None, Some(_)) => {}
                _ if self.clock_us.is_some() && self.zone.is_none() && word.is_ascii() => {
                    self.zone = Some(TraceTimeZone::Named(word));
                }
                _ => return Err("is not a valid time; months and weekdays must be numbers or English names"),
            },
        }
        Ok(())
    }

    /// Parses `08:00`, `08:00:00.250` or `080000` and returns the remaining text.
    fn clock(&mut self, text: &'a str) -> Result<&'a str, &'static str> {
        const INVALID: &str = "has an invalid time of day";
        let number = |text: &str| text.parse::<i64>().map_err(|_| INVALID);
        let digits = |text: &str| text.bytes().take_while(u8::is_ascii_digit).count();
        let (mut units, mut count, mut rest) = ([0i64; 3], 0, text);
        let compact = digits(text);
        if !text[compact..].starts_with(':') {
            for at in 0..compact / 2 {
                (units[at], count) = (number(&text[2 * at..2 * at + 2])?, at + 1);
            }
            rest = &text[compact..];
        } else {
            loop {
                let len = digits(rest);
                units[count] = number(&rest[..len])?;
                count += 1;
                rest = &rest[len..];
                match rest.strip_prefix(':') {
                    Some(more) if count < 3 => rest = more,
                    _ => break,
                }
            }
        }
        let mut part_us = 0;
        // Some instruments write 08:00:00:250.
        let fraction = rest.strip_prefix(['.', ',', ':']).filter(|rest| digits(rest) > 0);
        if let Some(fraction) = fraction {
            if count < 3 {
                return Err(
                    "has no date and hour because a spreadsheet shortened it. Format the column as yyyy-mm-dd \
                     hh:mm:ss.000 in the spreadsheet and save it again",
                );
            }
            let len = digits(fraction);
            let text: String = fraction[..len].chars().chain("000000".chars()).take(6).collect();
            part_us = number(&text)?;
            rest = &fraction[len..];
        }
        let [hours, minutes, seconds] = units;
        if minutes > 59 || seconds > 60 || hours > 99_999 {
            return Err(INVALID);
        }
        self.has_seconds = count == 3;
        self.clock_us = Some(((hours * 60 + minutes) * 60 + seconds) * 1_000_000 + part_us);
        Ok(rest)
    }

    /// Parses a UTC offset after its sign: `01:00`, `0100` or `01`.
    fn offset(&mut self, text: &'a str, is_ahead: bool) -> Result<&'a str, &'static str> {
        const INVALID: &str = "has an invalid UTC offset; write it as +01:00";
        let end = text
            .find(|c: char| !c.is_ascii_digit() && c != ':')
            .unwrap_or(text.len());
        let digits = text[..end].replace(':', "");
        let (hours, minutes) = match digits.len() {
            2 => (digits.parse::<i64>(), Ok(0)),
            4 => (digits[..2].parse(), digits[2..].parse::<i64>()),
            _ => return Err(INVALID),
        };
        let (Ok(hours @ 0..=18), Ok(minutes @ 0..=59)) = (hours, minutes) else {
            return Err(INVALID);
        };
        let offset_us = (hours * 60 + minutes) * 60_000_000;
        self.offset_us = if is_ahead { offset_us } else { -offset_us };
        self.zone = Some(TraceTimeZone::Offset);
        Ok(&text[end..])
    }

    fn into_timestamp(self) -> Result<TraceTimestamp<'a>, &'static str> {
        let day = self.day()?;
        let mut clock_us = self.clock_us.unwrap_or(0);
        if let Some(is_afternoon) = self.is_pm {
            let hour_us = 3_600_000_000;
            if !(hour_us..13 * hour_us).contains(&clock_us) {
                return Err("has an invalid hour for AM or PM (before or after noon)");
            }
            clock_us = clock_us % (12 * hour_us) + i64::from(is_afternoon) * 12 * hour_us;
        }
        if day == TraceDate::None && (self.clock_us.is_none() || !self.has_seconds) {
            return Err("is not a valid time; a time of day must include seconds: hh:mm:ss");
        }
        if day != TraceDate::None && clock_us > DAY_US + 1_000_000 {
            return Err("has an invalid time of day");
        }
        Ok(TraceTimestamp {
            day,
            clock_us: clock_us - self.offset_us,
            zone: self.zone.unwrap_or(TraceTimeZone::None),
        })
    }

    fn day(&self) -> Result<TraceDate, &'static str> {
        const SHORT_YEAR: &str = "has a year with two digits; write dates as 2026-03-01";
        const INVALID: &str = "is not a valid calendar date";
        let small = |at: usize| u8::try_from(self.numbers[at].0).map_err(|_| INVALID);
        let year = |at: usize| i32::try_from(self.numbers[at].0).map_err(|_| INVALID);
        let known = |year: i32, month: u8, day: u8| days(year, month, day).map(TraceDate::Known).ok_or(INVALID);
        let widths = self.numbers.map(|(_, width)| width);
        match (self.count, self.month) {
            (0, None) => Ok(TraceDate::None),
            (1, None) if widths[0] == 8 => {
                let date = self.numbers[0].0;
                known((date / 10_000) as i32, (date / 100 % 100) as u8, (date % 100) as u8)
            }
            (2, Some(month)) => match (widths[0], widths[1]) {
                (4, _) => known(year(0)?, month, small(1)?),
                (_, 4) => known(year(1)?, month, small(0)?),
                _ => Err(SHORT_YEAR),
            },
            (3, None) => match (widths[0], widths[2]) {
                (4, _) => known(year(0)?, small(1)?, small(2)?),
                (_, 4) if self.has_dots => known(year(2)?, small(1)?, small(0)?),
                (_, 4) => {
                    let (first, second, year) = (small(0)?, small(1)?, year(2)?);
                    match (days(year, second, first), days(year, first, second)) {
                        (None, None) => Err(INVALID),
                        (Some(_), Some(_)) if first != second => Ok(TraceDate::Ambiguous(first, second, year)),
                        (day, other) => Ok(TraceDate::Known(day.or(other).unwrap_or_default())),
                    }
                }
                _ => Err(SHORT_YEAR),
            },
            _ => Err("is not a valid time"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every case is 1 March 2026, 08:00:00.250, in UTC or local time.
    #[test]
    fn parses_many_timestamp_formats() {
        for (text, zone) in [
            ("2026-03-01T08:00:00.250Z", TraceTimeZone::Offset),
            ("2026-03-01 08:00:00.250", TraceTimeZone::None),
            ("2026-03-01 08:00:00,250", TraceTimeZone::None),
            ("2026-03-01t09:00:00.250000+01:00", TraceTimeZone::Offset),
            ("2026-03-01 09:00:00.25+01", TraceTimeZone::Offset),
            ("2026-03-01 03:00:00.250 -0500", TraceTimeZone::Offset),
            ("2026-03-01T09:00:00.250+01:00[Europe/Berlin]", TraceTimeZone::Offset),
            ("20260301T080000.250Z", TraceTimeZone::Offset),
            ("2026/03/01 08:00:00.250 UTC", TraceTimeZone::Offset),
            ("01.03.2026 08:00:00,250", TraceTimeZone::None),
            ("1 March 2026 08:00:00.250", TraceTimeZone::None),
            ("Mar 1, 2026 8:00:00.250 AM", TraceTimeZone::None),
            ("01-Mar-2026 08:00:00.250", TraceTimeZone::None),
            ("Sun, 01 Mar 2026 08:00:00.250 GMT", TraceTimeZone::Offset),
            ("Sun Mar  1 08:00:00.250 CET 2026", TraceTimeZone::Named("CET")),
            ("2026-03-01 08:00:00:250", TraceTimeZone::None),
        ] {
            let timestamp = read(text).unwrap_or_else(|reason| panic!("{text} {reason}"));
            assert_eq!(
                (timestamp.micros(true), timestamp.zone),
                (Some(1_772_352_000_250_000), zone),
                "{text}"
            );
        }
    }

    #[test]
    fn parses_am_pm_and_midnight() {
        for (text, hour) in [
            ("2026-03-01 12:00:00 AM", 0),
            ("2026-03-01 12:00:00 PM", 12),
            ("2026-03-01 1:00 pm", 13),
            ("2026-03-01 24:00", 24),
            ("2026-03-01", 0),
            ("13/03/2026 05:00", 12 * 24 + 5),
            ("03/13/2026 05:00", 12 * 24 + 5),
        ] {
            let micros = read(text).unwrap().micros(true).unwrap();
            assert_eq!(micros, 1_772_323_200_000_000 + hour * 3_600_000_000, "{text}");
        }
        assert_eq!(read("03/04/2026 08:00").unwrap().day, TraceDate::Ambiguous(3, 4, 2026));
        assert_eq!(read("30:00:01.5").unwrap().micros(true), Some(108_001_500_000));
    }

    #[test]
    fn invalid_times_are_rejected_with_a_reason() {
        for (text, expected) in [
            ("noon", "English"),
            ("", "not a valid time"),
            ("2026-02-30 08:00:00", "calendar"),
            ("2026-03-01 08:61:00", "time of day"),
            ("2026-03-01 13:00:00 PM", "noon"),
            ("01/03/26 08:00", "two digits"),
            ("00:00.3", "spreadsheet"),
            ("08:00", "seconds"),
            ("1. März 2026 08:00:00", "English"),
            ("2026-03-01 08:00:00+1", "offset"),
            ("#######", "not a valid time"),
        ] {
            let found = read(text).unwrap_err();
            assert!(found.contains(expected), "{text}: {found}");
        }
    }
}
