//! Detects the format of a time column by inspecting all of its rows.

use node_formats::csv::{excerpt, CsvTableError};

use super::number::ExactDecimal;
use super::timestamp::{TraceDate, TraceTimeZone, TraceTimestamp};
use super::{parse_cell, TraceTimeCell, TraceTimeForm, TraceTimeFormat, TraceTimeParser, TraceTimeUnit, EPOCH_SECS};

/// The years 2020 to 2030, in seconds since the Unix epoch.
const CURRENT_DECADE_SECS: std::ops::Range<f64> = 1_577_836_800.0..1_893_456_000.0;
/// The years 2000 to 2100 as spreadsheet serial dates, counted from 1900 or 1904.
const SHEET_DAYS: std::ops::RangeInclusive<f64> = 35_064.0..=73_051.0;
/// Serial date of 1 January 1970 in each system.
const SHEET_1900: i128 = 25_569;
const SHEET_1904: i128 = 24_107;
/// Significant digits that remain when a spreadsheet rounds a large number, as in 1.77235E+12.
const ROUNDED_DIGITS: u32 = 6;

/// Accumulates evidence about the time format from all rows.
pub struct TimeFormatDetector {
    has_decimal_commas: bool,
    /// The unit given by the scenario or the column name.
    unit: Option<TraceTimeUnit>,
    time_format: Option<TraceTimeFormat>,
    first: Option<(u64, String, TraceTimeForm)>,
    zone: Option<String>,
    lowest: f64,
    highest: f64,
    rows: u64,
    /// The largest number of decimals in any row.
    decimals: u32,
    /// Whether every number, read as days, is a whole millisecond with enough precision to rule out coincidence.
    are_whole_as_days: bool,
    /// Whether every number is large and has only zeros after its first digits.
    are_rounded: bool,
    ambiguous_date: Option<(u64, String)>,
    has_day_first: bool,
    has_month_first: bool,
}

impl TimeFormatDetector {
    pub fn new(separator: char, unit: Option<TraceTimeUnit>, time_format: Option<TraceTimeFormat>) -> Self {
        let configured = time_format.and_then(|time_format| match time_format {
            TraceTimeFormat::Ns => Some(TraceTimeUnit::Nanos),
            TraceTimeFormat::Us => Some(TraceTimeUnit::Micros),
            TraceTimeFormat::Ms => Some(TraceTimeUnit::Millis),
            TraceTimeFormat::S => Some(TraceTimeUnit::Seconds),
            TraceTimeFormat::Days | TraceTimeFormat::Days1904 => Some(TraceTimeUnit::Days),
            TraceTimeFormat::DayFirst | TraceTimeFormat::MonthFirst => None,
        });
        Self {
            // Semicolons are used as separators in locales that have a decimal comma.
            has_decimal_commas: separator == ';',
            unit: configured.or(unit),
            time_format,
            first: None,
            zone: None,
            lowest: f64::INFINITY,
            highest: f64::NEG_INFINITY,
            rows: 0,
            decimals: 0,
            are_whole_as_days: true,
            are_rounded: true,
            ambiguous_date: None,
            has_day_first: false,
            has_month_first: false,
        }
    }

    /// # Errors
    /// Fails if the cell is not a time, or its format differs from that of earlier rows.
    pub fn row(&mut self, line: u64, text: &str) -> Result<(), CsvTableError> {
        let reject = |reason: String| CsvTableError::at(line, reason);
        let form = match parse_cell(text, self.has_decimal_commas).map_err(reject)? {
            TraceTimeCell::Number(number) => self.number(text, number).map_err(reject)?,
            TraceTimeCell::WithUnit(..) => TraceTimeForm::WithUnit,
            TraceTimeCell::Stamp(stamp) => {
                self.date(line, text, &stamp);
                match (stamp.day, stamp.zone) {
                    (TraceDate::None, _) => TraceTimeForm::TimeOfDay,
                    (_, TraceTimeZone::Offset) => TraceTimeForm::Zoned,
                    (_, zone) => {
                        let named = if let TraceTimeZone::Named(name) = zone {
                            name
                        } else {
                            ""
                        };
                        let known = self.zone.get_or_insert_with(|| named.to_owned());
                        if known.as_str() != named {
                            let reason = format!(
                                "{text:?} has a different time zone than the previous rows; use offsets such as +01:00"
                            );
                            return Err(reject(reason));
                        }
                        TraceTimeForm::Local
                    }
                }
            }
        };
        self.rows += 1;
        match &self.first {
            None => self.first = Some((line, text.to_owned(), form)),
            Some((_, _, known)) if *known == form => {}
            Some((before, other, _)) => {
                let reason = format!(
                    "{:?} has a different format than {:?} on line {before}; use one unit and format for all times",
                    excerpt(text),
                    excerpt(other)
                );
                return Err(reject(reason));
            }
        }
        Ok(())
    }

    fn number(&mut self, text: &str, number: ExactDecimal) -> Result<TraceTimeForm, String> {
        let value = number.value();
        if number.rounded > 0 && value.abs() >= EPOCH_SECS.start {
            return Err(format!("{text:?} was {ROUNDED}"));
        }
        self.lowest = self.lowest.min(value);
        self.highest = self.highest.max(value);
        self.decimals = self.decimals.max(number.decimals);
        let millis = value.fract() * 86_400_000.0;
        // Half a unit of the last digit, plus the rounding error of an `f64` of this size.
        let tolerance = 43_200_000.0 / 10f64.powi(number.decimals as i32) + 0.002;
        self.are_whole_as_days &=
            tolerance < 0.05 && (millis - millis.round()).abs() <= tolerance || value.fract() == 0.0;
        let least = 10i128.pow(
            (value.abs().log10().max(0.0) as u32 + 1)
                .saturating_sub(ROUNDED_DIGITS)
                .min(30),
        );
        self.are_rounded &= value.abs() >= 1e11 && number.decimals == 0 && number.digits % least == 0;
        let Some(unit) = self.unit else {
            return match TraceTimeUnit::of_epoch(value) {
                Some(unit) => Ok(TraceTimeForm::Epoch(unit)),
                None if value.abs() < EPOCH_SECS.start => Ok(TraceTimeForm::Relative),
                None => Err(format!(
                    "{text:?} is not a time between 1990 and 2100 in s, ms, µs or ns; specify its unit: replay = \
                     {{ time = \"ns\" }}"
                )),
            };
        };
        if self.time_format.is_none() {
            let is_recent = |other: &TraceTimeUnit| CURRENT_DECADE_SECS.contains(&(value * other.seconds()));
            let is_other =
                |other: &TraceTimeUnit| *other != unit && (other.seconds() < unit.seconds() || is_recent(other));
            if let Some(other) = TraceTimeUnit::of_epoch(value).filter(is_other) {
                return Err(format!(
                    "{text:?} is a time in {}, but the column name says {}; specify the unit: replay = \
                     {{ time = \"ms\" }}",
                    other.name(),
                    unit.name()
                ));
            }
        }
        let is_epoch = unit == TraceTimeUnit::Days && SHEET_DAYS.contains(&value)
            || EPOCH_SECS.contains(&(value * unit.seconds()));
        Ok(if is_epoch {
            TraceTimeForm::Epoch(unit)
        } else {
            TraceTimeForm::Relative
        })
    }

    fn date(&mut self, line: u64, text: &str, stamp: &TraceTimestamp<'_>) {
        if let TraceDate::Ambiguous(..) = stamp.day {
            self.ambiguous_date.get_or_insert_with(|| (line, text.to_owned()));
        } else if let (TraceDate::Known(_), Some((first, second))) = (stamp.day, leading_date_numbers(text)) {
            self.has_day_first |= first > 12;
            self.has_month_first |= second > 12;
        }
    }

    /// Returns the parser for the column. `devices` is the number of devices in the trace.
    ///
    /// # Errors
    /// Fails if the format is ambiguous or a spreadsheet has rounded the times.
    pub fn finish(self, devices: usize) -> Result<TraceTimeParser, CsvTableError> {
        let Some((line, text, form)) = &self.first else {
            return Err(CsvTableError::new("has no rows after the header"));
        };
        let mut parser = TraceTimeParser {
            has_decimal_commas: self.has_decimal_commas,
            unit: self.unit,
            epoch_offset_us: 0,
            day_first: self.has_day_first,
            form: *form,
        };
        match form {
            TraceTimeForm::Epoch(_) if self.are_rounded && self.rows > 1 => {
                return Err(CsvTableError::at(
                    *line,
                    format!("{text:?}, like all other times, was {ROUNDED}"),
                ));
            }
            TraceTimeForm::Epoch(unit) => parser.unit = Some(*unit),
            TraceTimeForm::Relative if self.unit.is_none() => {
                parser.unit = Some(
                    self.unit_of_small_numbers(devices)
                        .map_err(|reason| CsvTableError::at(*line, format!("{text:?} {reason}")))?,
                );
            }
            TraceTimeForm::Local | TraceTimeForm::Zoned => parser.day_first = self.day_first()?,
            _ => {}
        }
        if parser.unit == Some(TraceTimeUnit::Days) && SHEET_DAYS.contains(&self.lowest) {
            let gap = self.gap(devices);
            let step = 10f64.powi(-(self.decimals as i32));
            if self.rows > 1 && self.highest > self.lowest && gap < 10.0 * step && self.decimals < 9 {
                return Err(CsvTableError::at(
                    *line,
                    format!("{text:?} is a serial date whose time of day was {ROUNDED}"),
                ));
            }
            let epoch_day = if self.time_format == Some(TraceTimeFormat::Days1904) {
                SHEET_1904
            } else {
                SHEET_1900
            };
            parser.epoch_offset_us = i64::try_from(epoch_day * 86_400_000_000).unwrap_or_default();
            parser.form = TraceTimeForm::Epoch(TraceTimeUnit::Days);
        }
        Ok(parser)
    }

    /// Mean interval between a device's rows, in the column's unit.
    fn gap(&self, devices: usize) -> f64 {
        (self.highest - self.lowest) * devices as f64 / self.rows.max(1) as f64
    }

    /// Decides whether small numbers are seconds or spreadsheet serial dates.
    fn unit_of_small_numbers(&self, devices: usize) -> Result<TraceTimeUnit, String> {
        let could_be_days = SHEET_DAYS.contains(&self.lowest) && SHEET_DAYS.contains(&self.highest);
        // A trace that spans ten years is implausible.
        if !could_be_days || self.highest - self.lowest > 3_650.0 {
            return Ok(TraceTimeUnit::Seconds);
        }
        // Read as seconds, each device would send more than 1,000 messages per second.
        let are_dense = self.highest > self.lowest && self.gap(devices) < 0.001;
        if are_dense || self.are_whole_as_days && self.decimals >= 9 {
            return Ok(TraceTimeUnit::Days);
        }
        Err(
            "may be a spreadsheet serial date or an offset in seconds; specify which: replay = { time = \"days\" } \
             or \"s\""
                .to_owned(),
        )
    }

    fn day_first(&self) -> Result<bool, CsvTableError> {
        match (
            self.time_format,
            self.has_day_first,
            self.has_month_first,
            &self.ambiguous_date,
        ) {
            (_, true, true, _) => Err(CsvTableError::new(
                "has dates with the day first and others with the month first; write all as 2026-03-01",
            )),
            (Some(TraceTimeFormat::DayFirst), ..) => Ok(true),
            (Some(TraceTimeFormat::MonthFirst), ..) => Ok(false),
            (_, true, false, _) => Ok(true),
            (_, false, true, _) | (_, _, _, None) => Ok(false),
            (_, _, _, Some((line, text))) => Err(CsvTableError::at(
                *line,
                format!(
                    "{:?} may have either the day or the month first; write 2026-04-03, or specify which: replay = \
                     {{ time = \"day-first\" }} or \"month-first\"",
                    excerpt(text)
                ),
            )),
        }
    }
}

const ROUNDED: &str = "rounded by a spreadsheet, so different rows have the same time. In the original file, format \
     the column as 0 for numbers or yyyy-mm-dd hh:mm:ss.000 for times, and save it again";

/// Returns the first two numbers of a date that ends with the year, such as 13/03/2026.
fn leading_date_numbers(text: &str) -> Option<(u8, u8)> {
    let date = text
        .split_whitespace()
        .find(|part| part.contains(['/', '-']) && !part.contains(':'))?;
    let mut parts = date.split(['/', '-']);
    let (first, second, year) = (parts.next()?, parts.next()?, parts.next()?);
    (first.len() <= 2 && year.len() >= 4).then(|| Some((first.parse().ok()?, second.parse().ok()?)))?
}
