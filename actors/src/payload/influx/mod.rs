//! Decodes the InfluxDB line protocol into one reading per line.
//!
//! A reading has the line's fields, its tags and `measurement`. Its component is the series, such as
//! `cpu{cpu=cpu0,host=a}`, so that charts and rollups do not mix the values of different series.

use std::collections::BTreeMap;

use serde_json::{json, Map, Value as Json};

use super::text::is_not_finite;
use super::{check_expansion, without_bom, DecodedPayload, PayloadError, SenmlReading, ValueBudget};
use crate::device::TelemetryMessage;
use crate::event_time::PLAUSIBLE_EPOCH_MS;
use crate::time::Timestamp;

/// Every reading has this member.
pub(super) const MEASUREMENT: &str = "measurement";
/// Rollups and alarms repeat the series.
const SERIES_BYTES_MAX: usize = 4096;
/// The digits of a time in nanoseconds, from 2001 to 2286.
const NANOSECOND_DIGITS: usize = 19;

struct InfluxLine {
    measurement: String,
    tags: BTreeMap<String, String>,
    fields: Map<String, Json>,
    time: Option<Timestamp>,
}

/// The unread rest of a payload.
struct LineReader<'a> {
    rest: &'a str,
    budget: ValueBudget,
}

pub(super) fn decode(message: &TelemetryMessage) -> Result<DecodedPayload, PayloadError> {
    let invalid = |reason: String| PayloadError(format!("invalid line protocol: {reason}"));
    let text = std::str::from_utf8(without_bom(&message.body)).map_err(|error| invalid(error.to_string()))?;
    let mut reader = LineReader {
        rest: text,
        budget: ValueBudget::default(),
    };
    let mut lines = Vec::new();
    while reader.find_line() {
        let before = &text[..text.len() - reader.rest.len()];
        let number = || before.matches('\n').count() + 1;
        let line = reader.line();
        lines.push(line.map_err(|reason| invalid(format!("line {}: {reason}", number())))?);
    }
    if lines.is_empty() {
        return Err(invalid("the payload has no line".to_owned()));
    }
    check_expansion(message, lines.len()).map_err(invalid)?;
    let body = lines.iter().map(InfluxLine::record).collect();
    lines.sort_by_key(|line| (line.time.is_none(), line.time));
    let mut readings = Vec::<SenmlReading>::with_capacity(lines.len());
    for line in lines {
        let is_continuation = readings.last().is_some_and(|previous| previous.time == line.time);
        readings.push(line.into_reading(is_continuation));
    }
    Ok(DecodedPayload { body, readings })
}

/// Whether the payload starts with a line that has a tag, several fields or a time. `Error code=5` is more likely text.
pub(super) fn is_line_protocol(bytes: &[u8]) -> bool {
    if !bytes.contains(&b'=') {
        return false;
    }
    let mut reader = LineReader {
        rest: std::str::from_utf8(without_bom(bytes)).unwrap_or_default(),
        budget: ValueBudget::default(),
    };
    let is_evident = |line: InfluxLine| {
        let has_time = line.time.is_some_and(|time| PLAUSIBLE_EPOCH_MS.contains(&time.0));
        has_time || !line.tags.is_empty() || line.fields.len() > 1
    };
    ends_like_telegraf(bytes) || reader.find_line() && reader.line().is_ok_and(is_evident)
}

/// With a time in nanoseconds and a line feed. If such a payload is invalid, it is reported and not taken for text.
fn ends_like_telegraf(bytes: &[u8]) -> bool {
    let Some(lines) = bytes.strip_suffix(b"\n") else {
        return false;
    };
    let (start, time) = lines.split_at(lines.len().saturating_sub(NANOSECOND_DIGITS));
    start.ends_with(b" ") && time.iter().all(u8::is_ascii_digit)
}

impl InfluxLine {
    fn record(&self) -> Json {
        let time_ms = self.time.map(|time| time.0);
        json!({ MEASUREMENT: self.measurement, "tags": self.tags, "fields": self.fields, "time_ms": time_ms })
    }

    fn into_reading(self, is_continuation: bool) -> SenmlReading {
        let tags: Vec<String> = self.tags.iter().map(|(key, value)| format!("{key}={value}")).collect();
        let series = format!("{}{{{}}}", self.measurement, tags.join(","));
        let mut body = self.fields;
        for (mut key, value) in [(MEASUREMENT.to_owned(), self.measurement)]
            .into_iter()
            .chain(self.tags)
        {
            while body.contains_key(&key) {
                key.push_str("_tag");
            }
            body.insert(key, value.into());
        }
        SenmlReading::new(self.time, Some(series), Json::Object(body), is_continuation)
    }
}

impl<'a> LineReader<'a> {
    /// Skips blank lines and comments. Returns false at the end of the payload.
    fn find_line(&mut self) -> bool {
        loop {
            self.rest = self.rest.trim_ascii_start();
            if !self.skip('#') {
                return !self.rest.is_empty();
            }
            self.token(&['\n']);
        }
    }

    fn line(&mut self) -> Result<InfluxLine, String> {
        let start = self.rest.len();
        let measurement = self.name("the measurement", &[',', ' '])?;
        let mut tags = BTreeMap::new();
        while self.skip(',') {
            let key = self.key("tag")?;
            let value = self.name("a tag value", &[',', ' '])?;
            tags.insert(key, value);
        }
        if start - self.rest.len() > SERIES_BYTES_MAX {
            return Err(format!("the measurement and tags exceed {SERIES_BYTES_MAX} bytes"));
        }
        if !self.skip_spaces() {
            return Err("it has no fields".to_owned());
        }
        let mut fields = Map::new();
        loop {
            let key = self.key("field")?;
            let value = self.value().map_err(|reason| format!("field {key:.64}: {reason}"))?;
            fields.insert(key, value);
            if !self.skip(',') {
                break;
            }
        }
        self.budget.spend(1, 0).map_err(|error| error.0)?;
        let has_time = self.skip_spaces();
        let time = has_time.then(|| time_of(self.token(&[' ', '\r', '\n']))).transpose()?;
        self.skip_spaces();
        if !self.is_at_line_end() {
            return Err("it has unexpected text at its end".to_owned());
        }
        Ok(InfluxLine {
            measurement,
            tags,
            fields,
            time,
        })
    }

    /// Reads the key of a tag or a field, and its `=`.
    fn key(&mut self, kind: &str) -> Result<String, String> {
        self.budget.spend(1, 0).map_err(|error| error.0)?;
        let key = self.name("a key", &[',', ' ', '='])?;
        if self.skip('=') {
            Ok(key)
        } else {
            Err(format!("{kind} {key:.64} has no value"))
        }
    }

    /// Reads up to one of `ends`. As in InfluxDB, a backslash before any other character is literal.
    fn name(&mut self, what: &str, ends: &[char]) -> Result<String, String> {
        let mut name = String::new();
        while let Some(next) = self.rest.chars().next().filter(|it| *it != '\n' && !ends.contains(it)) {
            self.rest = &self.rest[next.len_utf8()..];
            let escaped = [',', ' ', '='].into_iter().find(|it| next == '\\' && self.skip(*it));
            name.push(escaped.unwrap_or(next));
        }
        if name.is_empty() {
            Err(format!("{what} is missing"))
        } else {
            Ok(name)
        }
    }

    fn value(&mut self) -> Result<Json, &'static str> {
        if !self.skip('"') {
            return scalar_of(self.token(&[',', ' ', '\r', '\n']))
                .ok_or("the value is not a number, a boolean or text in double quotes");
        }
        let mut text = String::new();
        loop {
            text.push_str(self.token(&['"', '\\']));
            if self.skip('"') {
                return Ok(text.into());
            }
            if !self.skip('\\') {
                return Err("the closing quote is missing");
            }
            text.push(['"', '\\'].into_iter().find(|it| self.skip(*it)).unwrap_or('\\'));
        }
    }

    fn token(&mut self, ends: &[char]) -> &'a str {
        let (token, rest) = self.rest.split_at(self.rest.find(ends).unwrap_or(self.rest.len()));
        self.rest = rest;
        token
    }

    fn skip(&mut self, expected: char) -> bool {
        let rest = self.rest.strip_prefix(expected);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    /// Whether there were spaces, and the line continues after them.
    fn skip_spaces(&mut self) -> bool {
        let had_space = self.rest.starts_with(' ');
        self.rest = self.rest.trim_start_matches(' ');
        had_space && !self.is_at_line_end()
    }

    fn is_at_line_end(&self) -> bool {
        self.rest.is_empty() || self.rest.starts_with(['\r', '\n'])
    }
}

fn scalar_of(token: &str) -> Option<Json> {
    match token {
        "t" | "T" | "true" | "True" | "TRUE" => Some(true.into()),
        "f" | "F" | "false" | "False" | "FALSE" => Some(false.into()),
        // A failed sensor must not hide the other fields.
        _ if is_not_finite(token) => Some(Json::Null),
        _ => match (token.strip_suffix('i'), token.strip_suffix('u')) {
            (Some(digits), _) => digits.parse::<i64>().ok().map(Json::from),
            (_, Some(digits)) => digits.parse::<u64>().ok().map(Json::from),
            _ => serde_json::Number::from_f64(token.parse().ok()?).map(Json::Number),
        },
    }
}

/// A message does not state its precision, so the magnitude selects seconds, milliseconds, microseconds or nanoseconds.
fn time_of(token: &str) -> Result<Timestamp, String> {
    let time: u64 = token
        .parse()
        .map_err(|_| format!("the time must be a whole number since 1970, not {token:.32}"))?;
    Ok(Timestamp(match time {
        0..10_000_000_000 => time * 1_000,
        10_000_000_000..10_000_000_000_000 => time,
        10_000_000_000_000..10_000_000_000_000_000 => time / 1_000,
        _ => time / 1_000_000,
    }))
}

#[cfg(test)]
mod tests;
