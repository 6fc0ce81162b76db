//! Converts CBOR (RFC 8949) to JSON. Byte strings become base64, integer keys become text, and NaN becomes null.

use std::borrow::Cow;

use base64::prelude::{Engine, BASE64_STANDARD};
use minicbor::data::Type;
use serde_json::{Map, Value as Json};

use super::{PayloadError, ValueBudget};

type Result<T> = std::result::Result<T, PayloadError>;

const POSITIVE_BIGNUM: u64 = 2;
const NEGATIVE_BIGNUM: u64 = 3;
const DECIMAL_FRACTION: u64 = 4;
const BIGFLOAT: u64 = 5;
const STRING_REFERENCE: u64 = 25;
const VALUE_REFERENCE: u64 = 29;

impl From<minicbor::decode::Error> for PayloadError {
    fn from(error: minicbor::decode::Error) -> Self {
        if error.is_end_of_input() {
            invalid("the payload ends in the middle of a value")
        } else {
            invalid(error)
        }
    }
}

pub fn decode(bytes: &[u8]) -> Result<Json> {
    let mut reader = CborReader::new(bytes);
    let value = reader.value(0, true)?;
    reader.finish().map(|()| value)
}

pub fn is_map(bytes: &[u8]) -> bool {
    matches!(minicbor::Decoder::new(bytes).datatype(), Ok(Type::Map | Type::MapIndef))
}

pub fn decode_members(bytes: &[u8], members: &[String], on_value: &mut dyn FnMut(usize, Json)) -> Result<()> {
    let mut reader = CborReader::new(bytes);
    reader.budget.spend(1, 0)?;
    let mut remaining = reader.input.map()?;
    while reader.has_next(&mut remaining)? {
        let start = reader.input.position();
        if let Some(length) = skippable_member(&bytes[start..], members) {
            reader.budget.spend(1, 1)?;
            reader.input.set_position(start + length);
            continue;
        }
        let key = reader.key()?;
        let index = members.iter().position(|member| *member == key);
        let value = reader.value(1, index.is_some())?;
        if let Some(index) = index {
            on_value(index, value);
        }
    }
    reader.finish()
}

/// The length of a member that has a short ASCII name other than `members`, and a number, boolean or null as its
/// value. Most members are like that, and are valid if they are complete.
fn skippable_member(bytes: &[u8], members: &[String]) -> Option<usize> {
    let [head @ 0x60..=0x77, rest @ ..] = bytes else {
        return None;
    };
    let (name, value) = rest.split_at_checked(usize::from(head & 0x1f))?;
    let value_bytes = match value.first()? {
        0x00..=0x17 | 0x20..=0x37 | 0xf4..=0xf7 => 1,
        head @ (0x18..=0x1b | 0x38..=0x3b | 0xf9..=0xfb) => 1 + (1 << (head & 3)),
        _ => return None,
    };
    let is_unused = name.is_ascii() && members.iter().all(|member| member.as_bytes() != name);
    (is_unused && value_bytes <= value.len()).then_some(1 + name.len() + value_bytes)
}

fn invalid(reason: impl std::fmt::Display) -> PayloadError {
    PayloadError(format!("invalid CBOR: {reason}"))
}

struct CborReader<'a> {
    input: minicbor::Decoder<'a>,
    budget: ValueBudget,
}

impl<'a> CborReader<'a> {
    fn new(bytes: &'a [u8]) -> Self {
        Self {
            input: minicbor::Decoder::new(bytes),
            budget: ValueBudget::default(),
        }
    }

    fn finish(&self) -> Result<()> {
        match self.input.input().len() - self.input.position() {
            0 => Ok(()),
            extra => Err(invalid(format_args!("{extra} bytes follow the value"))),
        }
    }

    /// Without `keep`, the value is only validated, and the result is meaningless.
    fn value(&mut self, depth: usize, keep: bool) -> Result<Json> {
        self.budget.spend(1, depth)?;
        Ok(match self.input.datatype()? {
            Type::Bool => self.input.bool()?.into(),
            Type::Null | Type::Undefined | Type::Simple => self.input.skip().map(|()| Json::Null)?,
            Type::U8 | Type::U16 | Type::U32 | Type::U64 => self.input.u64()?.into(),
            Type::I8 | Type::I16 | Type::I32 | Type::I64 => self.input.i64()?.into(),
            Type::Int => (i128::from(self.input.int()?) as f64).into(),
            Type::F16 | Type::F32 | Type::F64 => self.input.f64()?.into(),
            Type::String | Type::StringIndef => Some(self.text()?).filter(|_| keep).into(),
            Type::Bytes | Type::BytesIndef => Some(self.bytes()?)
                .filter(|_| keep)
                .map(|bytes| BASE64_STANDARD.encode(bytes))
                .into(),
            Type::Array | Type::ArrayIndef => {
                let (mut remaining, mut items) = (self.input.array()?, Vec::new());
                while self.has_next(&mut remaining)? {
                    items.extend(Some(self.value(depth + 1, keep)?).filter(|_| keep));
                }
                Json::Array(items)
            }
            Type::Map | Type::MapIndef => {
                let (mut remaining, mut members) = (self.input.map()?, Map::new());
                while self.has_next(&mut remaining)? {
                    let (key, value) = (self.key()?, self.value(depth + 1, keep)?);
                    if keep {
                        members.insert(key.into_owned(), value);
                    }
                }
                Json::Object(members)
            }
            Type::Tag => self.tagged(depth + 1, keep)?,
            Type::Break | Type::Unknown(_) => {
                return Err(invalid(format_args!(
                    "no value starts at byte {}",
                    self.input.position()
                )))
            }
        })
    }

    fn tagged(&mut self, depth: usize, keep: bool) -> Result<Json> {
        match self.input.tag()?.as_u64() {
            tag @ (POSITIVE_BIGNUM | NEGATIVE_BIGNUM) => {
                let magnitude = self
                    .bytes()?
                    .iter()
                    .fold(0.0, |sum, byte| sum * 256.0 + f64::from(*byte));
                Ok(Json::from(if tag == POSITIVE_BIGNUM {
                    magnitude
                } else {
                    -1.0 - magnitude
                }))
            }
            tag @ (DECIMAL_FRACTION | BIGFLOAT) => {
                let parts = serde_json::from_value::<(i32, f64)>(self.value(depth, true)?);
                let (exponent, mantissa) = parts.map_err(|_| invalid("a fraction needs an exponent and a mantissa"))?;
                Ok(match tag {
                    BIGFLOAT => (mantissa * 2f64.powi(exponent)).into(),
                    // Multiplying by a power of ten would round twice.
                    _ => format!("{mantissa}e{exponent}").parse::<f64>().ok().into(),
                })
            }
            STRING_REFERENCE | VALUE_REFERENCE => Err(invalid("references (tags 25 and 29) are not supported")),
            _ => self.value(depth, keep),
        }
    }

    /// `remaining` is `None` for an array or map of indefinite length.
    fn has_next(&mut self, remaining: &mut Option<u64>) -> Result<bool> {
        if let Some(count) = remaining {
            return Ok(std::mem::replace(count, count.saturating_sub(1)) > 0);
        }
        let is_end = self.input.datatype()? == Type::Break;
        self.input.set_position(self.input.position() + usize::from(is_end));
        Ok(!is_end)
    }

    fn key(&mut self) -> Result<Cow<'a, str>> {
        let position = self.input.position();
        let key = match self.input.datatype()? {
            Type::String | Type::StringIndef => return self.text(),
            Type::Bytes | Type::BytesIndef => String::from_utf8(self.bytes()?.into_owned()).ok(),
            _ => self.input.int().ok().map(|key| key.to_string()),
        };
        key.map(Cow::Owned).ok_or_else(|| {
            invalid(format_args!(
                "the map key at byte {position} is neither text nor an integer"
            ))
        })
    }

    fn text(&mut self) -> Result<Cow<'a, str>> {
        Ok(match self.input.datatype()? {
            Type::String => self.input.str()?.into(),
            _ => self
                .input
                .str_iter()?
                .collect::<std::result::Result<String, _>>()?
                .into(),
        })
    }

    fn bytes(&mut self) -> Result<Cow<'a, [u8]>> {
        Ok(match self.input.datatype()? {
            Type::Bytes => self.input.bytes()?.into(),
            _ => self
                .input
                .bytes_iter()?
                .collect::<std::result::Result<Vec<_>, _>>()?
                .concat()
                .into(),
        })
    }
}
