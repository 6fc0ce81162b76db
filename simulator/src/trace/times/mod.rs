//! Interprets the timestamps of a trace. All rows are inspected first, because one row rarely reveals the unit or the
//! order of day and month. Ambiguous timestamps are rejected.

mod detector;
mod number;
mod timestamp;

use node_formats::csv::excerpt;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use number::ExactDecimal;
use timestamp::TraceTimeZone;

pub use detector::TimeFormatDetector;

/// Plausible timestamps, from 1990 to 2100, in seconds since the Unix epoch.
const EPOCH_SECS: std::ops::Range<f64> = 631_152_000.0..4_102_444_800.0;

/// The format of a trace's timestamps, for traces in which it is ambiguous.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[schemars(rename = "TimeWord")]
pub enum TraceTimeFormat {
    Ns,
    Us,
    Ms,
    S,
    /// Spreadsheet serial dates: days since 1900.
    Days,
    /// Spreadsheet serial dates in the old Macintosh system: days since 1904.
    #[serde(rename = "days-1904")]
    Days1904,
    /// 03/04/2026 is 3 April.
    DayFirst,
    /// 03/04/2026 is 4 March.
    MonthFirst,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TraceTimeUnit {
    Nanos,
    Micros,
    Millis,
    Seconds,
    Minutes,
    Hours,
    Days,
}

impl TraceTimeUnit {
    pub fn parse(word: &str) -> Option<Self> {
        Some(match word {
            "ns" | "nanos" | "nanosecond" | "nanoseconds" => Self::Nanos,
            "us" | "µs" | "μs" | "micros" | "microsecond" | "microseconds" => Self::Micros,
            "ms" | "millis" | "msec" | "millisecond" | "milliseconds" => Self::Millis,
            "s" | "sec" | "secs" | "second" | "seconds" => Self::Seconds,
            "min" | "mins" | "minute" | "minutes" => Self::Minutes,
            "h" | "hr" | "hrs" | "hour" | "hours" => Self::Hours,
            "d" | "day" | "days" => Self::Days,
            _ => return None,
        })
    }

    fn name(self) -> &'static str {
        match self {
            Self::Nanos => "nanoseconds",
            Self::Micros => "microseconds",
            Self::Millis => "milliseconds",
            Self::Seconds => "seconds",
            Self::Minutes => "minutes",
            Self::Hours => "hours",
            Self::Days => "days",
        }
    }

    fn seconds(self) -> f64 {
        match self {
            Self::Nanos => 1e-9,
            Self::Micros => 1e-6,
            Self::Millis => 1e-3,
            Self::Seconds => 1.0,
            Self::Minutes => 60.0,
            Self::Hours => 3_600.0,
            Self::Days => 86_400.0,
        }
    }

    fn micros(self, number: ExactDecimal) -> Option<i64> {
        match self {
            Self::Nanos => ExactDecimal {
                decimals: number.decimals + 3,
                ..number
            }
            .times(1),
            _ => number.times((self.seconds() * 1e6) as i128),
        }
    }

    /// Returns the unit in which `value` is a Unix time between 1990 and 2100.
    fn of_epoch(value: f64) -> Option<Self> {
        let units = [Self::Seconds, Self::Millis, Self::Micros, Self::Nanos];
        units
            .into_iter()
            .find(|unit| EPOCH_SECS.contains(&(value * unit.seconds())))
    }
}

/// The format of a time cell. All cells of a trace must have the same format.
#[derive(Clone, Copy, Debug, PartialEq)]
enum TraceTimeForm {
    /// An offset from an arbitrary origin, in seconds or in the column's unit.
    Relative,
    Epoch(TraceTimeUnit),
    /// A number with a unit, such as `250 ms`.
    WithUnit,
    Zoned,
    /// Date and time without a zone, or with the same zone abbreviation in every row.
    Local,
    TimeOfDay,
}

enum TraceTimeCell<'a> {
    Number(ExactDecimal),
    WithUnit(ExactDecimal, TraceTimeUnit),
    Stamp(timestamp::TraceTimestamp<'a>),
}

/// Parses the cells of a time column.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct TraceTimeParser {
    has_decimal_commas: bool,
    unit: Option<TraceTimeUnit>,
    /// Offset subtracted from serial dates to convert them to Unix time, in µs.
    epoch_offset_us: i64,
    day_first: bool,
    form: TraceTimeForm,
}

impl TraceTimeParser {
    /// Parses a time as µs since the Unix epoch, or since the trace's own origin.
    pub fn micros(&self, text: &str) -> Option<i64> {
        match parse_cell(text, self.has_decimal_commas).ok()? {
            TraceTimeCell::Number(number) => self.unit?.micros(number)?.checked_sub(self.epoch_offset_us),
            TraceTimeCell::WithUnit(number, unit) => unit.micros(number),
            TraceTimeCell::Stamp(stamp) => stamp.micros(self.day_first),
        }
    }

    /// Whether the times are calendar dates rather than offsets.
    pub fn is_dated(&self) -> bool {
        !matches!(
            self.form,
            TraceTimeForm::Relative | TraceTimeForm::WithUnit | TraceTimeForm::TimeOfDay
        )
    }

    /// Whether the times wrap around at midnight.
    pub fn is_time_of_day(&self) -> bool {
        self.form == TraceTimeForm::TimeOfDay
    }

    /// Describes the unit and origin of the times.
    pub fn unit(&self) -> String {
        match (self.form, self.unit) {
            (TraceTimeForm::Epoch(_), Some(TraceTimeUnit::Days)) => "spreadsheet serial dates".to_owned(),
            (TraceTimeForm::Epoch(_), Some(unit)) => format!("{} since 1970", unit.name()),
            (TraceTimeForm::Relative, Some(unit)) => format!("{} since an arbitrary start", unit.name()),
            (TraceTimeForm::WithUnit, _) => "numbers with units, since an arbitrary start".to_owned(),
            (TraceTimeForm::TimeOfDay, _) => "time of day".to_owned(),
            _ => "date and time".to_owned(),
        }
    }

    /// `None` if the times have no time zone, so that only their differences matter.
    pub fn zone(&self) -> Option<&'static str> {
        let is_utc = matches!(self.form, TraceTimeForm::Zoned)
            || matches!(self.form, TraceTimeForm::Epoch(_)) && self.unit != Some(TraceTimeUnit::Days);
        is_utc.then_some("UTC")
    }
}

fn parse_cell(text: &str, has_decimal_commas: bool) -> Result<TraceTimeCell<'_>, String> {
    let text = text.strip_prefix('\'').unwrap_or(text).trim();
    let is_compact = matches!(text.len(), 8 | 14 | 17) && (text.starts_with("19") || text.starts_with("20"));
    if is_compact && text.bytes().all(|byte| byte.is_ascii_digit()) {
        // A compact timestamp such as 20260301080000 is not a plausible Unix time in any unit.
        if let Ok(stamp) = parse_compact(text) {
            return Ok(TraceTimeCell::Stamp(stamp));
        }
    }
    if let Some(number) = number::read(text, has_decimal_commas)? {
        return Ok(TraceTimeCell::Number(number));
    }
    let digits_end = text.rfind(|c: char| c.is_ascii_digit()).map_or(0, |at| at + 1);
    let (number, unit) = text.split_at(digits_end);
    if let Some(unit) = TraceTimeUnit::parse(&unit.trim().to_lowercase()) {
        if let Some(number) = number::read(number.trim(), has_decimal_commas)? {
            return Ok(TraceTimeCell::WithUnit(number, unit));
        }
    }
    timestamp::read(text)
        .map(TraceTimeCell::Stamp)
        .map_err(|reason| match text {
            "" => "the time is missing".to_owned(),
            _ => format!("{:?} {reason}", excerpt(text)),
        })
}

/// Parses `20260301`, `20260301080000` or, with milliseconds, `20260301080000250`.
fn parse_compact(text: &str) -> Result<timestamp::TraceTimestamp<'_>, &'static str> {
    let (date, clock) = text.split_at(8);
    if clock.is_empty() {
        return timestamp::read(date);
    }
    let (clock, millis) = clock.split_at(6);
    let mut stamp = timestamp::read(date)?;
    let of_day = [&clock[..2], &clock[2..4], &clock[4..]].map(|part| part.parse::<i64>().unwrap_or(99));
    if of_day[0] > 23 || of_day[1] > 59 || of_day[2] > 60 {
        return Err("has an invalid time of day");
    }
    let seconds = (of_day[0] * 60 + of_day[1]) * 60 + of_day[2];
    stamp.clock_us = seconds * 1_000_000 + millis.parse::<i64>().unwrap_or(0) * 1_000;
    Ok(timestamp::TraceTimestamp {
        day: stamp.day,
        clock_us: stamp.clock_us,
        zone: TraceTimeZone::None,
    })
}

#[cfg(test)]
mod tests;
