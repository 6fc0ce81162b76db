//! Payload templates: text with `${name}` placeholders, compiled once and rendered many times.
//!
//! A lone `$` is literal, so JSON needs no escaping. `${name:2}` writes a number with two decimals, and `${n:5}` pads
//! with zeros. In a template for raw bytes, the text is hexadecimal and numbers have a binary type: `01 ${n:u16}`.

use std::collections::BTreeMap;

use base64::prelude::{Engine, BASE64_STANDARD};

use super::encoding::SimPayloadFormat;
use super::raw::{parse_hex, BinaryField};
use super::seeded_rng::{salt, SeededRng};
use super::value::{PayloadVariable, VariableValue};

/// Placeholders that are available in every template, in addition to its variables.
pub const BUILT_IN: [&str; 8] = ["device", "fleet", "stream", "n", "time", "time_ms", "pad", "clock_ms"];

#[derive(Clone, Debug, PartialEq)]
enum PayloadTemplatePart {
    Literal(Box<[u8]>),
    Device,
    Fleet,
    Stream,
    /// Message number within the device's stream, starting at 1.
    Number {
        width: usize,
    },
    Time,
    TimeMillis,
    /// Padding that brings the payload to the target size.
    Pad,
    /// A variable, by its index in the stream's list.
    Variable {
        at: usize,
        decimals: usize,
    },
    Lat {
        at: usize,
    },
    Lon {
        at: usize,
    },
    /// The bytes of a `hex` or `base64` variable, not encoded.
    RawVariable {
        at: usize,
    },
    /// The number of another part, in binary.
    Binary(Box<PayloadTemplatePart>, BinaryField),
}

#[derive(Clone, Debug, PartialEq)]
pub struct PayloadTemplate {
    parts: Vec<PayloadTemplatePart>,
    /// Index of `Pad`, if there is one.
    pad: Option<usize>,
    is_binary: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PayloadTemplateError {
    #[error("unknown variable ${{{name}}}; available: {known}")]
    Unknown { name: String, known: String },
    #[error("`${{` is not closed by `}}`")]
    Unclosed,
    #[error("{0:?} is not a number of decimals from 0 to 9")]
    Format(String),
    #[error("more than one ${{pad}}")]
    MultiplePads,
    #[error("{0}; write a template such as \"01 ${{n:u32}} ${{pad}}\"")]
    Hex(String),
    #[error("${{{0}}} needs a number and a binary type: u8 to u64, i8 to i64, f32 or f64, with le for little-endian")]
    BinaryType(String),
}

/// The values used to render a template.
#[derive(Clone, Copy)]
pub struct PayloadInputs<'a> {
    pub device: &'a str,
    pub fleet: &'a str,
    pub stream: &'a str,
    pub n: u64,
    /// Milliseconds since the Unix epoch, by the device's clock.
    pub time_ms: i64,
    pub variables: &'a [PayloadVariable],
    pub values: &'a [VariableValue],
    /// Target payload size in bytes, if the template has a `${pad}`.
    pub size: usize,
}

impl PayloadTemplate {
    pub fn parse(text: &str, variables: &BTreeMap<String, PayloadVariable>) -> Result<Self, PayloadTemplateError> {
        Self::parse_as(SimPayloadFormat::Text, text, variables)
    }

    pub fn parse_as(
        format: SimPayloadFormat,
        text: &str,
        variables: &BTreeMap<String, PayloadVariable>,
    ) -> Result<Self, PayloadTemplateError> {
        let is_binary = format == SimPayloadFormat::Bytes;
        let placeholder = if is_binary { binary_part } else { part };
        let literal = |text: &str| -> Result<_, PayloadTemplateError> {
            let bytes = if is_binary { parse_hex(text) } else { Ok(text.into()) };
            Ok(PayloadTemplatePart::Literal(
                bytes.map_err(PayloadTemplateError::Hex)?.into(),
            ))
        };
        let mut parts = Vec::new();
        let mut rest = text;
        while let Some(at) = rest.find("${") {
            if at > 0 {
                parts.push(literal(&rest[..at])?);
            }
            let inner = &rest[at + 2..];
            let end = inner.find('}').ok_or(PayloadTemplateError::Unclosed)?;
            parts.push(placeholder(&inner[..end], variables)?);
            rest = &inner[end + 1..];
        }
        if !rest.is_empty() {
            parts.push(literal(rest)?);
        }
        let mut pads = parts
            .iter()
            .enumerate()
            .filter(|(_, part)| **part == PayloadTemplatePart::Pad);
        let pad = pads.next().map(|(at, _)| at);
        if pads.next().is_some() {
            return Err(PayloadTemplateError::MultiplePads);
        }
        Ok(Self { parts, pad, is_binary })
    }

    pub fn has_pad(&self) -> bool {
        self.pad.is_some()
    }

    /// Appends the payload to `out`.
    pub fn write(&self, inputs: &PayloadInputs<'_>, out: &mut Vec<u8>) {
        let start = out.len();
        let (head, tail) = match self.pad {
            Some(at) => (&self.parts[..at], &self.parts[at + 1..]),
            None => (&self.parts[..], &[][..]),
        };
        head.iter().for_each(|part| write_part(part, inputs, out));
        if self.pad.is_none() {
            return;
        }
        let before = out.len();
        tail.iter().for_each(|part| write_part(part, inputs, out));
        let missing = inputs.size.saturating_sub(out.len() - start);
        if missing > 0 {
            let end = out.len();
            out.resize(end + missing, b'x');
            out.copy_within(before..end, before + missing);
            let pad = &mut out[before..before + missing];
            if self.is_binary {
                let mut rng = SeededRng::fork(salt(inputs.device), &[salt(inputs.stream), inputs.n]);
                rand::RngCore::fill_bytes(&mut rng, pad);
            } else {
                pad.fill(b'x');
            }
        }
    }
}

fn part(
    inner: &str,
    variables: &BTreeMap<String, PayloadVariable>,
) -> Result<PayloadTemplatePart, PayloadTemplateError> {
    let (name, format) = match inner.split_once(':') {
        Some((name, format)) => (name, Some(format)),
        None => (inner, None),
    };
    let digits = match format {
        None => None,
        Some(text) => Some(
            text.parse::<usize>()
                .ok()
                .filter(|digits| *digits <= 9)
                .ok_or_else(|| PayloadTemplateError::Format(text.to_owned()))?,
        ),
    };
    let at = |name: &str| variables.keys().position(|key| key == name);
    Ok(match name {
        "device" => PayloadTemplatePart::Device,
        "fleet" => PayloadTemplatePart::Fleet,
        "stream" => PayloadTemplatePart::Stream,
        "n" => PayloadTemplatePart::Number {
            width: digits.unwrap_or(0),
        },
        "time" => PayloadTemplatePart::Time,
        "time_ms" | "clock_ms" => PayloadTemplatePart::TimeMillis,
        "pad" => PayloadTemplatePart::Pad,
        _ => {
            let coordinate = name.rsplit_once('.').and_then(|(base, axis)| Some((at(base)?, axis)));
            match (at(name), coordinate) {
                (Some(at), _) => PayloadTemplatePart::Variable {
                    at,
                    decimals: digits.unwrap_or(2),
                },
                (None, Some((at, "lat"))) => PayloadTemplatePart::Lat { at },
                (None, Some((at, "lon"))) => PayloadTemplatePart::Lon { at },
                _ => {
                    let mut known: Vec<&str> = BUILT_IN.to_vec();
                    known.extend(variables.keys().map(String::as_str));
                    return Err(PayloadTemplateError::Unknown {
                        name: name.to_owned(),
                        known: known.join(", "),
                    });
                }
            }
        }
    })
}

fn binary_part(
    inner: &str,
    variables: &BTreeMap<String, PayloadVariable>,
) -> Result<PayloadTemplatePart, PayloadTemplateError> {
    use PayloadTemplatePart::{Binary, Device, Fleet, Pad, RawVariable, Stream, Time, Variable};
    let (name, field) = inner
        .split_once(':')
        .map_or((inner, None), |(name, field)| (name, Some(field)));
    let invalid = || PayloadTemplateError::BinaryType(inner.to_owned());
    let field = field
        .map(|text| BinaryField::parse(text).ok_or_else(invalid))
        .transpose()?;
    match (part(name, variables)?, variables.get(name), field) {
        (text @ (Device | Fleet | Stream | Time | Pad), _, None) => Ok(text),
        (Device | Fleet | Stream | Time | Pad, ..) => Err(invalid()),
        (Variable { at, .. }, Some(PayloadVariable::Hex { .. } | PayloadVariable::Base64 { .. }), field) => {
            field.map_or(Ok(RawVariable { at }), |_| Err(invalid()))
        }
        (Variable { .. }, Some(PayloadVariable::Place { .. }), _) => Err(invalid()),
        (text @ Variable { .. }, Some(variable), None) if !variable.texts().is_empty() => Ok(text),
        (number, _, Some(field)) => Ok(Binary(Box::new(number), field)),
        (.., None) => Err(invalid()),
    }
}

/// The value of a numeric part. The value of a variable with strings is the index of the current one.
fn number(part: &PayloadTemplatePart, inputs: &PayloadInputs<'_>) -> f64 {
    match part {
        PayloadTemplatePart::Number { .. } => inputs.n as f64,
        PayloadTemplatePart::TimeMillis => inputs.time_ms as f64,
        PayloadTemplatePart::Variable { at, .. }
        | PayloadTemplatePart::Lat { at }
        | PayloadTemplatePart::Lon { at } => match inputs.values[*at] {
            VariableValue::Number(number) => number,
            VariableValue::Text(index) => f64::from(index),
            VariableValue::Position { lat, .. } if matches!(part, PayloadTemplatePart::Lat { .. }) => lat,
            VariableValue::Position { lon, .. } => lon,
            VariableValue::Bytes(_) => 0.0,
        },
        _ => 0.0,
    }
}

fn write_part(part: &PayloadTemplatePart, inputs: &PayloadInputs<'_>, out: &mut Vec<u8>) {
    use std::io::Write;
    match part {
        PayloadTemplatePart::Literal(bytes) => out.extend_from_slice(bytes),
        PayloadTemplatePart::Binary(part, field) => field.write(number(part, inputs), out),
        PayloadTemplatePart::RawVariable { at } => {
            if let VariableValue::Bytes(bytes) = &inputs.values[*at] {
                out.extend_from_slice(bytes);
            }
        }
        PayloadTemplatePart::Device => out.extend_from_slice(inputs.device.as_bytes()),
        PayloadTemplatePart::Fleet => out.extend_from_slice(inputs.fleet.as_bytes()),
        PayloadTemplatePart::Stream => out.extend_from_slice(inputs.stream.as_bytes()),
        PayloadTemplatePart::Number { width } => put_unsigned(inputs.n, *width, out),
        PayloadTemplatePart::Time => put_time(inputs.time_ms, out),
        PayloadTemplatePart::TimeMillis => {
            let _ = write!(out, "{}", inputs.time_ms);
        }
        PayloadTemplatePart::Pad => {}
        PayloadTemplatePart::Variable { at, decimals } => match &inputs.values[*at] {
            VariableValue::Number(number) => put_number(*number, *decimals, out),
            VariableValue::Text(index) => {
                let texts = inputs.variables[*at].texts();
                if let Some(text) = texts.get(*index as usize) {
                    out.extend_from_slice(text.as_bytes());
                }
            }
            VariableValue::Bytes(bytes) => match inputs.variables[*at] {
                PayloadVariable::Base64 { .. } => out.extend_from_slice(BASE64_STANDARD.encode(bytes).as_bytes()),
                _ => put_hex(bytes, out),
            },
            VariableValue::Position { lat, lon } => {
                put_number(*lat, 6, out);
                out.push(b',');
                put_number(*lon, 6, out);
            }
        },
        PayloadTemplatePart::Lat { at } | PayloadTemplatePart::Lon { at } => {
            if let VariableValue::Position { lat, lon } = &inputs.values[*at] {
                put_number(
                    if matches!(part, PayloadTemplatePart::Lat { .. }) {
                        *lat
                    } else {
                        *lon
                    },
                    6,
                    out,
                );
            }
        }
    }
}

/// Writes `value` in decimal, zero-padded to `width` digits.
pub fn put_unsigned(mut value: u64, width: usize, out: &mut Vec<u8>) {
    let mut digits = [b'0'; 20];
    let mut at = digits.len();
    while value > 0 || at == digits.len() || digits.len() - at < width {
        at -= 1;
        digits[at] = b'0' + (value % 10) as u8;
        value /= 10;
        if at == 0 {
            break;
        }
    }
    out.extend_from_slice(&digits[at..]);
}

/// Writes a number with a fixed number of decimals. This is on the hot path and is much faster than `format!`.
fn put_number(value: f64, decimals: usize, out: &mut Vec<u8>) {
    const POWERS: [u64; 10] = [
        1,
        10,
        100,
        1_000,
        10_000,
        100_000,
        1_000_000,
        10_000_000,
        100_000_000,
        1_000_000_000,
    ];
    let power = POWERS[decimals.min(9)];
    let scaled = (value.abs() * power as f64).round();
    if !scaled.is_finite() || scaled >= 9e18 {
        out.push(b'0'); // JSON cannot represent non-finite values, and no sensor reports values this large
        return;
    }
    let scaled = scaled as u64;
    if value < 0.0 && scaled > 0 {
        out.push(b'-');
    }
    put_unsigned(scaled / power, 1, out);
    if decimals > 0 {
        out.push(b'.');
        put_unsigned(scaled % power, decimals, out);
    }
}

fn put_hex(bytes: &[u8], out: &mut Vec<u8>) {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    out.reserve(bytes.len() * 2);
    for byte in bytes {
        out.push(DIGITS[usize::from(byte >> 4)]);
        out.push(DIGITS[usize::from(byte & 15)]);
    }
}

/// RFC 3339 in UTC with milliseconds.
fn put_time(millis: i64, out: &mut Vec<u8>) {
    let (days, in_day) = (millis.div_euclid(86_400_000), millis.rem_euclid(86_400_000) as u64);
    let (year, month, day) = civil(days);
    put_unsigned(u64::try_from(year).unwrap_or(0), 4, out);
    for (sign, value, width) in [
        (b'-', month, 2),
        (b'-', day, 2),
        (b'T', in_day / 3_600_000, 2),
        (b':', in_day / 60_000 % 60, 2),
        (b':', in_day / 1_000 % 60, 2),
        (b'.', in_day % 1_000, 3),
    ] {
        out.push(sign);
        put_unsigned(value, width, out);
    }
    out.push(b'Z');
}

/// Converts days since 1970 to year, month and day (Howard Hinnant's `civil_from_days`).
fn civil(days: i64) -> (i64, u64, u64) {
    let shifted = days + 719_468;
    let era = shifted.div_euclid(146_097);
    let of_era = shifted.rem_euclid(146_097);
    let year_of_era = (of_era - of_era / 1_460 + of_era / 36_524 - of_era / 146_096) / 365;
    let of_year = of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let shifted_month = (5 * of_year + 2) / 153;
    let day = (of_year - (153 * shifted_month + 2) / 5 + 1) as u64;
    let month = if shifted_month < 10 {
        shifted_month + 3
    } else {
        shifted_month - 9
    } as u64;
    let year = year_of_era + era * 400 + i64::from(month <= 2);
    (year, month, day)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn inputs<'a>(variables: &'a [PayloadVariable], values: &'a [VariableValue], size: usize) -> PayloadInputs<'a> {
        PayloadInputs {
            device: "d-1",
            fleet: "f",
            stream: "",
            n: 42,
            time_ms: 1_709_210_096_789,
            variables,
            values,
            size,
        }
    }

    #[test]
    fn placeholders_are_replaced() {
        let variables = BTreeMap::from([
            (
                "mode".to_owned(),
                PayloadVariable::Sequence {
                    of: vec!["on".into(), "off".into()],
                },
            ),
            ("t".to_owned(), PayloadVariable::Constant { value: -1.5 }),
        ]);
        let list: Vec<PayloadVariable> = variables.values().cloned().collect();
        let values = [VariableValue::Text(1), VariableValue::Number(-1.5)];
        for (text, expected) in [
            (r#"{"d":"${device}","n":${n}}"#, r#"{"d":"d-1","n":42}"#),
            ("${n:5} $5 ${mode} ${t:0} ${t} ${t:3}", "00042 $5 off -2 -1.50 -1.500"),
            ("${time}", "2024-02-29T12:34:56.789Z"),
            ("${time_ms}", "1709210096789"),
            ("", ""),
        ] {
            let mut out = Vec::new();
            PayloadTemplate::parse(text, &variables)
                .unwrap()
                .write(&inputs(&list, &values, 0), &mut out);
            assert_eq!(String::from_utf8(out).unwrap(), expected);
        }
    }

    #[test]
    fn padding_reaches_target_size() {
        let template = PayloadTemplate::parse(r#"{"n":${n},"p":"${pad}"}"#, &BTreeMap::new()).unwrap();
        for (size, length) in [(64, 64), (0, 15), (15, 15), (16, 16)] {
            let mut out = b"before".to_vec();
            template.write(&inputs(&[], &[], size), &mut out);
            let payload = &out[6..];
            assert_eq!(payload.len(), length, "{size}");
            assert!(payload.starts_with(br#"{"n":42,"p":""#) && payload.ends_with(br#""}"#));
        }
    }

    #[test]
    fn raw_templates_write_binary_fields() {
        let variables = BTreeMap::from([
            (
                "blob".to_owned(),
                PayloadVariable::Hex {
                    bytes: Default::default(),
                },
            ),
            ("t".to_owned(), PayloadVariable::Constant { value: -1.5 }),
        ]);
        let list: Vec<PayloadVariable> = variables.values().cloned().collect();
        let values = [VariableValue::Bytes(vec![0, 255]), VariableValue::Number(-1.5)];
        let parse = |text| PayloadTemplate::parse_as(SimPayloadFormat::Bytes, text, &variables);
        let render = |text, size| {
            let mut out = Vec::new();
            parse(text).unwrap().write(&inputs(&list, &values, size), &mut out);
            out
        };
        for (text, expected) in [
            ("0xCA fe:01 ${blob}", "cafe0100ff"),
            ("${n:u8}${n:u16}${n:u32le}", "2a002a2a000000"),
            ("${t:i16} ${t:f32} ${t:f64le}", "fffebfc00000000000000000f8bf"),
            ("${time_ms:u64}${device}", "0000018df4dc5495642d31"),
        ] {
            assert_eq!(render(text, 0), parse_hex(expected).unwrap(), "{text}");
        }
        let padded = render("01${pad}02", 64);
        assert_eq!((padded.len(), padded[0], padded[63]), (64, 1, 2));
        assert_eq!(padded, render("01${pad}02", 64));
        for bad in ["{}", "123", "${n}", "${t:2}", "${device:u8}", "${blob:u8}", "${n:u24}"] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn invalid_templates_are_rejected() {
        for bad in ["${nothing}", "${n", "${n:x}", "${n:10}", "${pad}${pad}"] {
            assert!(PayloadTemplate::parse(bad, &BTreeMap::new()).is_err(), "{bad}");
        }
    }

    #[test]
    fn fast_number_formatting_is_accurate() {
        let mut rng = super::super::seeded_rng::SeededRng::new(5);
        for _ in 0..2_000 {
            let (value, decimals) = (rng.between(-1e6, 1e6), rng.below(7) as usize);
            let mut out = Vec::new();
            put_number(value, decimals, &mut out);
            let read: f64 = std::str::from_utf8(&out).unwrap().parse().unwrap();
            assert!(
                (read - value).abs() <= 0.51 / 10f64.powi(decimals as i32),
                "{value} {decimals}"
            );
        }
    }
}
