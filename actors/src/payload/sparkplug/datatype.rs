//! The data types of Sparkplug B, and the JSON form of their values.

use base64::prelude::{Engine, BASE64_STANDARD};
use chrono::{DateTime, SecondsFormat};
use serde_json::Value as Json;

use super::wire::WireValue;
use crate::payload::{PayloadError, ValueBudget};

pub(super) const INT32: u8 = 3;
pub(super) const BOOLEAN: u8 = 11;

/// How values are represented. Sizes are in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ElementType {
    Signed(usize),
    Unsigned(usize),
    Float,
    Double,
    Boolean,
    Text,
    Time,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MetricType {
    Scalar(ElementType),
    /// Packed into bytes, in little-endian order.
    Array(ElementType),
    Bytes,
    /// A data set, a template or an unknown type.
    Other,
}

impl MetricType {
    pub fn of(code: u8) -> Self {
        use ElementType::{Boolean, Double, Float, Signed, Text, Time, Unsigned};
        match code {
            1..=4 => Self::Scalar(Signed(1 << (code - 1))),
            5..=8 => Self::Scalar(Unsigned(1 << (code - 5))),
            9 => Self::Scalar(Float),
            10 => Self::Scalar(Double),
            BOOLEAN => Self::Scalar(Boolean),
            12 | 14 | 15 => Self::Scalar(Text),
            13 => Self::Scalar(Time),
            17 | 18 => Self::Bytes,
            22..=25 => Self::Array(Signed(1 << (code - 22))),
            26..=29 => Self::Array(Unsigned(1 << (code - 26))),
            30 => Self::Array(Float),
            31 => Self::Array(Double),
            32 => Self::Array(Boolean),
            33 => Self::Array(Text),
            34 => Self::Array(Time),
            _ => Self::Other,
        }
    }
}

impl ElementType {
    /// Of a number or a time, in bytes.
    pub fn size(self) -> usize {
        match self {
            Self::Signed(size) | Self::Unsigned(size) => size,
            Self::Float => 4,
            Self::Double | Self::Time => 8,
            Self::Boolean | Self::Text => 1,
        }
    }

    /// Senders differ in whether they extend the sign of a short integer, so only its own bits count.
    fn number(self, bits: u64) -> Json {
        match self {
            Self::Signed(size) => ((bits << (64 - 8 * size)) as i64 >> (64 - 8 * size)).into(),
            Self::Time => DateTime::from_timestamp_millis(bits as i64)
                .map(|at| at.to_rfc3339_opts(SecondsFormat::Millis, true))
                .into(),
            Self::Boolean => (bits != 0).into(),
            _ => bits.into(),
        }
    }
}

/// Converts any value but a template.
pub(super) fn to_json(value: &WireValue<'_>, datatype: u8, budget: &mut ValueBudget) -> Result<Json, PayloadError> {
    Ok(match (value, MetricType::of(datatype)) {
        (WireValue::Int(bits), MetricType::Scalar(ElementType::Signed(8))) => (*bits as i32).into(),
        (WireValue::Int(bits), MetricType::Scalar(element)) => element.number((*bits).into()),
        (WireValue::Long(bits), MetricType::Scalar(element)) => element.number(*bits),
        (WireValue::Int(number), _) => (*number).into(),
        (WireValue::Long(number), _) => (*number).into(),
        (WireValue::Float(number), _) => float(*number),
        (WireValue::Double(number), _) => (*number).into(),
        (WireValue::Boolean(flag), _) => (*flag).into(),
        (WireValue::Text(text), _) => (*text).into(),
        (WireValue::Bytes(bytes), MetricType::Scalar(ElementType::Text)) => String::from_utf8_lossy(bytes).into(),
        (WireValue::Bytes(bytes), MetricType::Array(element)) => array(bytes, element, budget)?,
        (WireValue::Bytes(bytes), _) => BASE64_STANDARD.encode(bytes).into(),
        (WireValue::DataSet(set), _) => {
            let mut rows = Vec::with_capacity(set.rows.len());
            for row in &set.rows {
                let mut cells = serde_json::Map::new();
                for (at, (column, cell)) in set.columns.iter().zip(row).enumerate() {
                    let datatype = set.types.get(at).copied().unwrap_or_default();
                    cells.insert((*column).to_owned(), to_json(cell, datatype, budget)?);
                }
                rows.push(Json::Object(cells));
            }
            Json::Array(rows)
        }
        (WireValue::Null | WireValue::Template(_) | WireValue::TemplateDefinition, _) => Json::Null,
    })
}

/// Widening would turn 21.3 into 21.299999237060547.
fn float(number: f32) -> Json {
    number.to_string().parse::<f64>().ok().into()
}

/// Null if the length contradicts the type.
fn array(bytes: &[u8], element: ElementType, budget: &mut ValueBudget) -> Result<Json, PayloadError> {
    let values: Box<dyn Iterator<Item = Json>> = match element {
        // A count, followed by the values from the highest bit of each byte to the lowest.
        ElementType::Boolean => {
            let counted = bytes.split_first_chunk();
            let counted = counted.map(|(count, bits)| (u32::from_le_bytes(*count) as usize, bits));
            let Some((count, bits)) = counted.filter(|(count, bits)| count.div_ceil(8) <= bits.len()) else {
                return Ok(Json::Null);
            };
            Box::new((0..count).map(move |at| (bits[at / 8] & (0x80 >> (at % 8)) != 0).into()))
        }
        ElementType::Text => {
            let texts = bytes.split_inclusive(|byte| *byte == 0);
            Box::new(texts.map(|text| String::from_utf8_lossy(text.strip_suffix(&[0]).unwrap_or(text)).into()))
        }
        _ if !bytes.len().is_multiple_of(element.size()) => return Ok(Json::Null),
        _ => Box::new(bytes.chunks(element.size()).map(move |chunk| {
            let bits = chunk.iter().rev().fold(0, |bits, byte| (bits << 8) | u64::from(*byte));
            match element {
                ElementType::Float => float(f32::from_bits(bits as u32)),
                ElementType::Double => f64::from_bits(bits).into(),
                _ => element.number(bits),
            }
        })),
    };
    values.map(|value| budget.spend(1, 0).map(|()| value)).collect()
}
