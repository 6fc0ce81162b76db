//! The Protobuf messages of Sparkplug B (specification 3.0, section 6.4.1). Text and bytes are borrowed from the payload.

use prost::encoding::{decode_key, decode_varint, WireType};

use crate::event_time::PLAUSIBLE_EPOCH_MS;
use crate::payload::{PayloadError, ValueBudget};
use crate::time::Timestamp;

/// Names repeat in readings and in the rows of a data set, so their length is limited.
pub(super) const NAME_BYTES_MAX: usize = 512;
/// An alias and a number. It estimates the number of metrics, so that their list is allocated once.
const USUAL_METRIC_BYTES: usize = 9;
const METRICS_RESERVED_MAX: usize = 64;
/// Marks an envelope whose body is the real payload.
const COMPRESSED_UUID: &[u8] = b"SPBV1.0_COMPRESSED";

type Result<T, E = PayloadError> = std::result::Result<T, E>;

#[derive(Debug, Default)]
pub struct SparkplugPayload<'a> {
    pub time: Option<Timestamp>,
    /// Counts the messages of a node and its devices, from 0 to 255.
    pub seq: Option<u64>,
    pub(super) metrics: Vec<WireMetric<'a>>,
}

/// A metric, or a member or parameter of a template.
#[derive(Debug, Default)]
pub(super) struct WireMetric<'a> {
    pub name: Option<&'a str>,
    pub alias: Option<u64>,
    pub time: Option<Timestamp>,
    pub is_historical: bool,
    /// 0 if only the birth has it.
    pub datatype: u8,
    pub value: WireValue<'a>,
}

#[derive(Debug, Default)]
pub(super) enum WireValue<'a> {
    #[default]
    Null,
    Int(u32),
    Long(u64),
    Float(f32),
    Double(f64),
    Boolean(bool),
    Text(&'a str),
    Bytes(&'a [u8]),
    DataSet(Box<WireDataSet<'a>>),
    /// The parameters, followed by the members.
    Template(Vec<WireMetric<'a>>),
    /// Declares a type, and is not a measurement.
    TemplateDefinition,
}

#[derive(Debug, Default)]
pub(super) struct WireDataSet<'a> {
    pub columns: Vec<&'a str>,
    pub types: Vec<u8>,
    pub rows: Vec<Vec<WireValue<'a>>>,
}

#[derive(Clone, Copy)]
enum WireField<'a> {
    Varint(u64),
    Float(f32),
    Double(f64),
    Bytes(&'a [u8]),
}

impl WireValue<'_> {
    pub fn is_scalar(&self) -> bool {
        !matches!(
            self,
            Self::Bytes(_) | Self::DataSet(_) | Self::Template(_) | Self::TemplateDefinition
        )
    }
}

impl<'a> SparkplugPayload<'a> {
    pub fn parse(mut bytes: &'a [u8]) -> Result<Self> {
        let (mut payload, mut budget) = (Self::default(), ValueBudget::default());
        let mut is_recognized = bytes.is_empty();
        payload
            .metrics
            .reserve(METRICS_RESERVED_MAX.min(bytes.len() / USUAL_METRIC_BYTES));
        while let Some(field) = next_field(&mut bytes)? {
            match field {
                (1, WireField::Varint(ms)) => payload.time = time(ms),
                (2, WireField::Bytes(bytes)) => push_metric(&mut payload.metrics, bytes, &mut budget, 1)?,
                (3, WireField::Varint(seq)) => payload.seq = Some(seq),
                (4, WireField::Bytes(uuid)) if uuid == COMPRESSED_UUID => {
                    return Err(invalid("the payload is compressed; turn off compression on the node"));
                }
                (4 | 5, WireField::Bytes(_)) => {}
                (1..=5, _) => return Err(invalid("a field has the wrong type")),
                _ => continue,
            }
            is_recognized = true;
        }
        is_recognized
            .then_some(payload)
            .ok_or_else(|| invalid("the payload has none of its fields"))
    }

    /// The number that pairs the birth of a node with its death.
    pub fn bd_seq(&self) -> Option<u64> {
        let metric = self.metrics.iter().find(|metric| metric.name == Some("bdSeq"))?;
        match metric.value {
            WireValue::Int(number) => Some(number.into()),
            WireValue::Long(number) => Some(number),
            _ => None,
        }
    }
}

pub(super) fn invalid(reason: impl std::fmt::Display) -> PayloadError {
    PayloadError(format!("invalid Sparkplug B: {reason}"))
}

/// Fills the metric in its place, because moving it would cost as much as reading it.
fn push_metric<'a>(
    metrics: &mut Vec<WireMetric<'a>>,
    mut bytes: &'a [u8],
    budget: &mut ValueBudget,
    depth: usize,
) -> Result<()> {
    budget.spend(1, depth)?;
    let index = metrics.len();
    metrics.push(WireMetric::default());
    let metric = &mut metrics[index];
    let mut is_null = false;
    while let Some(field) = next_field(&mut bytes)? {
        match field {
            (1, WireField::Bytes(bytes)) => metric.name = Some(name(bytes)?).filter(|name| !name.is_empty()),
            (2, WireField::Varint(alias)) => metric.alias = Some(alias),
            (3, WireField::Varint(ms)) => metric.time = time(ms),
            (4, WireField::Varint(code)) => metric.datatype = datatype(code),
            (1..=4, _) => return Err(invalid("a field of a metric has the wrong type")),
            (5, WireField::Varint(flag)) => metric.is_historical = flag != 0,
            (7, WireField::Varint(flag)) => is_null = flag != 0,
            (number @ 10..=15, field) => metric.value = scalar(number - 10, field)?,
            (16, WireField::Bytes(bytes)) => metric.value = WireValue::Bytes(bytes),
            (17, WireField::Bytes(bytes)) => metric.value = data_set(bytes, budget, depth + 2)?,
            (18, WireField::Bytes(bytes)) => metric.value = template(bytes, budget, depth + 1)?,
            _ => {}
        }
    }
    if is_null {
        metric.value = WireValue::Null;
    }
    Ok(())
}

fn template<'a>(mut bytes: &'a [u8], budget: &mut ValueBudget, depth: usize) -> Result<WireValue<'a>> {
    let (mut parameters, mut members, mut is_definition) = (Vec::new(), Vec::new(), false);
    while let Some(field) = next_field(&mut bytes)? {
        match field {
            (2, WireField::Bytes(bytes)) => push_metric(&mut members, bytes, budget, depth)?,
            (3, WireField::Bytes(bytes)) => {
                budget.spend(1, depth)?;
                parameters.push(parameter(bytes)?);
            }
            (5, WireField::Varint(flag)) => is_definition = flag != 0,
            _ => {}
        }
    }
    if is_definition {
        return Ok(WireValue::TemplateDefinition);
    }
    parameters.append(&mut members);
    Ok(WireValue::Template(parameters))
}

fn parameter(mut bytes: &[u8]) -> Result<WireMetric<'_>> {
    let mut parameter = WireMetric::default();
    while let Some(field) = next_field(&mut bytes)? {
        match field {
            (1, WireField::Bytes(bytes)) => parameter.name = Some(name(bytes)?),
            (2, WireField::Varint(code)) => parameter.datatype = datatype(code),
            (number @ 3..=8, field) => parameter.value = scalar(number - 3, field)?,
            _ => {}
        }
    }
    Ok(parameter)
}

fn data_set<'a>(mut bytes: &'a [u8], budget: &mut ValueBudget, depth: usize) -> Result<WireValue<'a>> {
    let mut set = WireDataSet::default();
    while let Some(field) = next_field(&mut bytes)? {
        budget.spend(1, depth)?;
        match field {
            (2, WireField::Bytes(bytes)) => set.columns.push(name(bytes)?),
            (3, WireField::Varint(code)) => set.types.push(datatype(code)),
            (3, WireField::Bytes(mut packed)) => {
                while !packed.is_empty() {
                    budget.spend(1, depth)?;
                    set.types.push(datatype(decode_varint(&mut packed).map_err(malformed)?));
                }
            }
            (4, WireField::Bytes(bytes)) => set.rows.push(row(bytes, budget, depth)?),
            _ => {}
        }
    }
    Ok(WireValue::DataSet(Box::new(set)))
}

fn row<'a>(mut bytes: &'a [u8], budget: &mut ValueBudget, depth: usize) -> Result<Vec<WireValue<'a>>> {
    let mut cells = Vec::new();
    while let Some(field) = next_field(&mut bytes)? {
        let (1, WireField::Bytes(mut cell)) = field else {
            continue;
        };
        budget.spend(1, depth)?;
        let mut value = WireValue::Null;
        while let Some((number, field)) = next_field(&mut cell)? {
            if (1..=6).contains(&number) {
                value = scalar(number - 1, field)?;
            }
        }
        cells.push(value);
    }
    Ok(cells)
}

/// Metrics, parameters and cells have the same six value fields, in the same order.
#[inline(always)]
fn scalar(position: u32, field: WireField<'_>) -> Result<WireValue<'_>> {
    Ok(match (position, field) {
        (0, WireField::Varint(number)) => WireValue::Int(number as u32),
        (1, WireField::Varint(number)) => WireValue::Long(number),
        (2, WireField::Float(number)) => WireValue::Float(number),
        (3, WireField::Double(number)) => WireValue::Double(number),
        (4, WireField::Varint(flag)) => WireValue::Boolean(flag != 0),
        // One string in another encoding must not hide the other metrics.
        (5, WireField::Bytes(bytes)) => str::from_utf8(bytes).map_or(WireValue::Bytes(bytes), WireValue::Text),
        _ => return Err(invalid("a value has the wrong type")),
    })
}

fn name(bytes: &[u8]) -> Result<&str> {
    if bytes.len() > NAME_BYTES_MAX {
        return Err(invalid(format_args!("a name is longer than {NAME_BYTES_MAX} bytes")));
    }
    str::from_utf8(bytes).map_err(|_| invalid("a name is not UTF-8"))
}

fn time(ms: u64) -> Option<Timestamp> {
    PLAUSIBLE_EPOCH_MS.contains(&ms).then_some(Timestamp(ms))
}

fn datatype(code: u64) -> u8 {
    u8::try_from(code).unwrap_or(u8::MAX)
}

#[cold]
fn malformed<E>(_: E) -> PayloadError {
    invalid("the payload is not Protobuf, or ends in the middle of a field")
}

#[inline(always)]
fn next_field<'a>(rest: &mut &'a [u8]) -> Result<Option<(u32, WireField<'a>)>> {
    if rest.is_empty() {
        return Ok(None);
    }
    let (number, wire_type) = decode_key(rest).map_err(malformed)?;
    let field = match wire_type {
        WireType::Varint => decode_varint(rest).ok().map(WireField::Varint),
        WireType::ThirtyTwoBit => take(rest).map(f32::from_le_bytes).map(WireField::Float),
        WireType::SixtyFourBit => take(rest).map(f64::from_le_bytes).map(WireField::Double),
        WireType::LengthDelimited => {
            let length = usize::try_from(decode_varint(rest).map_err(malformed)?).unwrap_or(usize::MAX);
            rest.split_off(..length).map(WireField::Bytes)
        }
        WireType::StartGroup | WireType::EndGroup => None,
    };
    field.map(|field| Some((number, field))).ok_or_else(|| malformed(()))
}

fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    rest.split_off(..N)?.try_into().ok()
}
