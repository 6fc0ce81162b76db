//! The AMQP type system and its binary encoding.
//!
//! Input is untrusted: lengths are checked against the available bytes, and both the nesting depth and the
//! total decoded size are limited.

/// Maximum nesting depth of lists, maps and described values.
const DEPTH_MAX: usize = 16;
/// Maximum number of zero-width elements in an array.
const EMPTY_MAX: usize = 1024;
/// Decoded size of one value, excluding its heap data.
const VALUE_BYTES: usize = size_of::<AmqpValue>();

/// The maximum total size, in bytes, of the values decoded from `input_bytes` of input.
///
/// Outside arrays, every value takes at least one byte of input, so only arrays can exceed this limit: their elements
/// may have zero width, and each element gets a copy of the array's descriptor.
pub(super) fn decoded_bytes_max(input_bytes: usize) -> usize {
    input_bytes.saturating_add(EMPTY_MAX).saturating_mul(VALUE_BYTES)
}

#[derive(Clone, Debug, Default, PartialEq)]
pub enum AmqpValue {
    #[default]
    Null,
    Bool(bool),
    Ubyte(u8),
    Ushort(u16),
    Uint(u32),
    Ulong(u64),
    /// Also holds signed 8-bit and 16-bit integers.
    Int(i32),
    Long(i64),
    /// Also holds single-precision floats.
    Double(f64),
    /// Milliseconds since the Unix epoch.
    Timestamp(i64),
    Uuid([u8; 16]),
    Binary(Vec<u8>),
    Text(String),
    Symbol(String),
    /// Arrays are decoded as lists.
    List(Vec<AmqpValue>),
    /// Only encoded, for clients that require an array type.
    TextArray(Vec<String>),
    SymbolArray(Vec<String>),
    Map(Vec<(AmqpValue, AmqpValue)>),
    Described(Box<AmqpValue>, Box<AmqpValue>),
}

/// The input is not valid AMQP.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid AMQP: {0}")]
pub struct MalformedAmqp(pub &'static str);

const TRUNCATED: MalformedAmqp = MalformedAmqp("truncated value");
pub(super) const TOO_LARGE: MalformedAmqp = MalformedAmqp("decoded values exceed the size limit");

impl AmqpValue {
    pub fn symbol(text: &str) -> Self {
        Self::Symbol(text.to_owned())
    }

    pub fn text(text: &str) -> Self {
        Self::Text(text.to_owned())
    }

    pub fn is_null(&self) -> bool {
        *self == Self::Null
    }

    /// The text of a string or symbol.
    pub fn as_text(&self) -> Option<&str> {
        match self {
            Self::Text(text) | Self::Symbol(text) => Some(text),
            _ => None,
        }
    }

    /// The value of any non-negative integer.
    pub fn as_u64(&self) -> Option<u64> {
        match *self {
            Self::Ubyte(number) => Some(number.into()),
            Self::Ushort(number) => Some(number.into()),
            Self::Uint(number) => Some(number.into()),
            Self::Ulong(number) => Some(number),
            Self::Int(number) => number.try_into().ok(),
            Self::Long(number) | Self::Timestamp(number) => number.try_into().ok(),
            _ => None,
        }
    }

    pub fn as_u32(&self) -> Option<u32> {
        self.as_u64().and_then(|number| number.try_into().ok())
    }

    pub fn as_bool(&self) -> Option<bool> {
        match self {
            Self::Bool(is) => Some(*is),
            _ => None,
        }
    }

    /// Looks up a map entry whose key is a string or symbol.
    pub fn get(&self, name: &str) -> Option<&AmqpValue> {
        match self {
            Self::Map(pairs) => pairs
                .iter()
                .find(|(key, _)| key.as_text() == Some(name))
                .map(|(_, value)| value),
            _ => None,
        }
    }

    /// Strips any descriptors from the value.
    pub fn undescribed(&self) -> &AmqpValue {
        match self {
            Self::Described(_, value) => value.undescribed(),
            value => value,
        }
    }

    /// Converts a scalar to text, for display and for message properties.
    pub fn to_text(&self) -> Option<String> {
        Some(match self {
            Self::Null | Self::List(_) | Self::Map(_) | Self::TextArray(_) | Self::SymbolArray(_) => return None,
            Self::Bool(is) => is.to_string(),
            Self::Ubyte(number) => number.to_string(),
            Self::Ushort(number) => number.to_string(),
            Self::Uint(number) => number.to_string(),
            Self::Ulong(number) => number.to_string(),
            Self::Int(number) => number.to_string(),
            Self::Long(number) | Self::Timestamp(number) => number.to_string(),
            Self::Double(number) => number.to_string(),
            Self::Uuid(bytes) => {
                let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
                [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-")
            }
            Self::Binary(bytes) => String::from_utf8(bytes.clone()).ok()?,
            Self::Text(text) | Self::Symbol(text) => text.clone(),
            Self::Described(_, value) => return value.to_text(),
        })
    }
}

/// Decodes consecutive values.
#[derive(Clone)]
pub struct AmqpReader<'b> {
    bytes: &'b [u8],
    /// The decoded size that all remaining values may have together.
    budget_bytes: usize,
}

impl<'b> AmqpReader<'b> {
    pub fn new(bytes: &'b [u8]) -> Self {
        Self::with_budget(bytes, decoded_bytes_max(bytes.len()))
    }

    /// Creates a reader for one part of an input whose parts share a limit on the decoded size.
    pub(super) fn with_budget(bytes: &'b [u8], budget_bytes: usize) -> Self {
        Self { bytes, budget_bytes }
    }

    /// The unused part of the limit on the decoded size.
    pub(super) fn budget_bytes(&self) -> usize {
        self.budget_bytes
    }

    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// The unread input.
    pub fn rest(&self) -> &'b [u8] {
        self.bytes
    }

    fn take(&mut self, count: usize) -> Result<&'b [u8], MalformedAmqp> {
        let (taken, rest) = self.bytes.split_at_checked(count).ok_or(TRUNCATED)?;
        self.bytes = rest;
        Ok(taken)
    }

    /// Deducts `bytes` from the budget. Call it before allocating them.
    fn charge(&mut self, bytes: usize) -> Result<(), MalformedAmqp> {
        self.budget_bytes = self.budget_bytes.checked_sub(bytes).ok_or(TOO_LARGE)?;
        Ok(())
    }

    /// Reads the contents of a binary, string or symbol, and charges for their copy.
    fn variable_width(&mut self, is_long: bool) -> Result<&'b [u8], MalformedAmqp> {
        let length = self.count(is_long)?;
        let bytes = self.take(length)?;
        self.charge(length)?;
        Ok(bytes)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], MalformedAmqp> {
        let (taken, rest) = self.bytes.split_first_chunk::<N>().ok_or(TRUNCATED)?;
        self.bytes = rest;
        Ok(*taken)
    }

    fn u8(&mut self) -> Result<u8, MalformedAmqp> {
        self.array::<1>().map(|[byte]| byte)
    }

    /// Reads a one-byte or four-byte length or count.
    fn count(&mut self, is_long: bool) -> Result<usize, MalformedAmqp> {
        if is_long {
            self.array().map(|bytes| u32::from_be_bytes(bytes) as usize)
        } else {
            self.u8().map(usize::from)
        }
    }

    pub fn value(&mut self) -> Result<AmqpValue, MalformedAmqp> {
        self.read_nested(DEPTH_MAX)
    }

    fn read_nested(&mut self, depth: usize) -> Result<AmqpValue, MalformedAmqp> {
        let code = self.u8()?;
        if code != 0 {
            return self.read_typed(code, depth);
        }
        let depth = deeper(depth)?;
        self.charge(VALUE_BYTES)?;
        let descriptor = self.read_nested(depth)?;
        Ok(AmqpValue::Described(descriptor.into(), self.read_nested(depth)?.into()))
    }

    /// Decodes the value that follows the constructor `code`.
    fn read_typed(&mut self, code: u8, depth: usize) -> Result<AmqpValue, MalformedAmqp> {
        let text = |bytes: &[u8]| {
            let text = std::str::from_utf8(bytes).map_err(|_| MalformedAmqp("string is not valid UTF-8"))?;
            Ok(text.to_owned())
        };
        self.charge(VALUE_BYTES)?;
        Ok(match code {
            0x40 => AmqpValue::Null,
            0x41 => AmqpValue::Bool(true),
            0x42 => AmqpValue::Bool(false),
            0x56 => AmqpValue::Bool(self.u8()? != 0),
            0x50 => AmqpValue::Ubyte(self.u8()?),
            0x51 => AmqpValue::Int(i8::from_be_bytes(self.array()?).into()),
            0x60 => AmqpValue::Ushort(u16::from_be_bytes(self.array()?)),
            0x61 => AmqpValue::Int(i16::from_be_bytes(self.array()?).into()),
            0x43 => AmqpValue::Uint(0),
            0x52 => AmqpValue::Uint(self.u8()?.into()),
            0x70 => AmqpValue::Uint(u32::from_be_bytes(self.array()?)),
            0x44 => AmqpValue::Ulong(0),
            0x53 => AmqpValue::Ulong(self.u8()?.into()),
            0x80 => AmqpValue::Ulong(u64::from_be_bytes(self.array()?)),
            0x54 => AmqpValue::Int(i8::from_be_bytes(self.array()?).into()),
            0x71 => AmqpValue::Int(i32::from_be_bytes(self.array()?)),
            0x55 => AmqpValue::Long(i8::from_be_bytes(self.array()?).into()),
            0x81 => AmqpValue::Long(i64::from_be_bytes(self.array()?)),
            0x72 => AmqpValue::Double(f32::from_be_bytes(self.array()?).into()),
            0x82 => AmqpValue::Double(f64::from_be_bytes(self.array()?)),
            0x73 => {
                self.charge(size_of::<char>())?;
                let char = char::from_u32(u32::from_be_bytes(self.array()?));
                AmqpValue::Text(char.ok_or(MalformedAmqp("invalid character"))?.into())
            }
            0x83 => AmqpValue::Timestamp(i64::from_be_bytes(self.array()?)),
            0x98 => AmqpValue::Uuid(self.array()?),
            0xa0 | 0xb0 => AmqpValue::Binary(self.variable_width(code == 0xb0)?.to_vec()),
            0xa1 | 0xb1 => AmqpValue::Text(text(self.variable_width(code == 0xb1)?)?),
            0xa3 | 0xb3 => AmqpValue::Symbol(text(self.variable_width(code == 0xb3)?)?),
            0x45 => AmqpValue::List(Vec::new()),
            0xc0 | 0xd0 => {
                let (mut inside, count) = self.compound(code == 0xd0)?;
                let values = inside.values(count, deeper(depth)?)?;
                self.budget_bytes = inside.budget_bytes;
                AmqpValue::List(values)
            }
            0xc1 | 0xd1 => {
                let (mut inside, count) = self.compound(code == 0xd1)?;
                if count % 2 != 0 {
                    return Err(MalformedAmqp("map with an odd number of elements"));
                }
                let mut values = inside.values(count, deeper(depth)?)?.into_iter();
                self.budget_bytes = inside.budget_bytes;
                let mut pairs = Vec::with_capacity(count / 2);
                while let (Some(key), Some(value)) = (values.next(), values.next()) {
                    pairs.push((key, value));
                }
                AmqpValue::Map(pairs)
            }
            0xe0 | 0xf0 => {
                let (mut inside, count) = self.compound(code == 0xf0)?;
                let elements = inside.elements(count, deeper(depth)?)?;
                self.budget_bytes = inside.budget_bytes;
                AmqpValue::List(elements)
            }
            // Decimals are not needed here, and rejecting them is safer than misreading them.
            0x74 | 0x84 | 0x94 => return Err(MalformedAmqp("decimal numbers are not supported")),
            _ => return Err(MalformedAmqp("unknown type code")),
        })
    }

    /// Returns the contents of a list, map or array and its declared element count. The caller must copy the remaining
    /// budget back from the returned reader.
    fn compound(&mut self, is_long: bool) -> Result<(Self, usize), MalformedAmqp> {
        let length = self.count(is_long)?;
        let mut inside = Self::with_budget(self.take(length)?, self.budget_bytes);
        let count = inside.count(is_long)?;
        Ok((inside, count))
    }

    fn values(&mut self, count: usize, depth: usize) -> Result<Vec<AmqpValue>, MalformedAmqp> {
        // Every element takes at least one byte.
        if count > self.bytes.len() {
            return Err(TRUNCATED);
        }
        (0..count).map(|_| self.read_nested(depth)).collect()
    }

    /// Decodes the elements of an array, which share one constructor.
    fn elements(&mut self, count: usize, depth: usize) -> Result<Vec<AmqpValue>, MalformedAmqp> {
        if count == 0 {
            return Ok(Vec::new());
        }
        let mut code = self.u8()?;
        let mut descriptor = None;
        if code == 0 {
            let budget_before = self.budget_bytes;
            let value = self.read_nested(depth)?;
            descriptor = Some((value, budget_before - self.budget_bytes));
            code = self.u8()?;
        }
        if count > self.bytes.len().max(EMPTY_MAX) {
            return Err(TRUNCATED);
        }
        let element = |_| {
            let value = self.read_typed(code, depth)?;
            Ok(match &descriptor {
                Some((descriptor, descriptor_bytes)) => {
                    self.charge(VALUE_BYTES + *descriptor_bytes)?;
                    AmqpValue::Described(descriptor.clone().into(), value.into())
                }
                None => value,
            })
        };
        (0..count).map(element).collect()
    }
}

fn deeper(depth: usize) -> Result<usize, MalformedAmqp> {
    depth
        .checked_sub(1)
        .ok_or(MalformedAmqp("values are nested too deeply"))
}

impl AmqpValue {
    /// Appends the value in its shortest encoding.
    pub fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Null => out.push(0x40),
            Self::Bool(true) => out.push(0x41),
            Self::Bool(false) => out.push(0x42),
            Self::Ubyte(number) => out.extend([0x50, *number]),
            Self::Ushort(number) => put(out, 0x60, &number.to_be_bytes()),
            Self::Uint(0) => out.push(0x43),
            Self::Uint(number) => match u8::try_from(*number) {
                Ok(number) => out.extend([0x52, number]),
                Err(_) => put(out, 0x70, &number.to_be_bytes()),
            },
            Self::Ulong(0) => out.push(0x44),
            Self::Ulong(number) => match u8::try_from(*number) {
                Ok(number) => out.extend([0x53, number]),
                Err(_) => put(out, 0x80, &number.to_be_bytes()),
            },
            Self::Int(number) => put(out, 0x71, &number.to_be_bytes()),
            Self::Long(number) => put(out, 0x81, &number.to_be_bytes()),
            Self::Double(number) => put(out, 0x82, &number.to_be_bytes()),
            Self::Timestamp(number) => put(out, 0x83, &number.to_be_bytes()),
            Self::Uuid(bytes) => put(out, 0x98, bytes),
            Self::Binary(bytes) => sized(out, (0xa0, 0xb0), bytes),
            Self::Text(text) => sized(out, (0xa1, 0xb1), text.as_bytes()),
            Self::Symbol(text) => sized(out, (0xa3, 0xb3), text.as_bytes()),
            Self::List(values) if values.is_empty() => out.push(0x45),
            Self::List(values) => compound(out, 0xd0, values.len(), |out| {
                values.iter().for_each(|value| value.write(out));
            }),
            Self::TextArray(texts) => array(out, 0xb1, texts),
            Self::SymbolArray(texts) => array(out, 0xb3, texts),
            Self::Map(pairs) => compound(out, 0xd1, pairs.len() * 2, |out| {
                for (key, value) in pairs {
                    key.write(out);
                    value.write(out);
                }
            }),
            Self::Described(descriptor, value) => {
                out.push(0);
                descriptor.write(out);
                value.write(out);
            }
        }
    }
}

fn put(out: &mut Vec<u8>, code: u8, bytes: &[u8]) {
    out.push(code);
    out.extend_from_slice(bytes);
}

fn length(bytes: usize) -> [u8; 4] {
    let length = u32::try_from(bytes).expect("encoded values are smaller than 4 GiB");
    length.to_be_bytes()
}

/// Writes `bytes` with a one-byte or four-byte length.
fn sized(out: &mut Vec<u8>, (short, long): (u8, u8), bytes: &[u8]) {
    match u8::try_from(bytes.len()) {
        Ok(length) => out.extend([short, length]),
        Err(_) => put(out, long, &length(bytes.len())),
    }
    out.extend_from_slice(bytes);
}

fn compound(out: &mut Vec<u8>, code: u8, count: usize, write: impl FnOnce(&mut Vec<u8>)) {
    out.push(code);
    let start = out.len();
    out.extend([0; 4]);
    out.extend(length(count));
    write(out);
    let bytes = length(out.len() - start - 4);
    out[start..start + 4].copy_from_slice(&bytes);
}

fn array(out: &mut Vec<u8>, constructor: u8, texts: &[String]) {
    compound(out, 0xf0, texts.len(), |out| {
        out.push(constructor);
        for text in texts {
            out.extend(length(text.len()));
            out.extend_from_slice(text.as_bytes());
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(bytes: &[u8]) -> Result<AmqpValue, MalformedAmqp> {
        let mut reader = AmqpReader::new(bytes);
        let value = reader.value()?;
        assert!(reader.is_empty(), "unread input: {:?}", reader.rest());
        Ok(value)
    }

    #[test]
    fn values_round_trip() {
        let long = "ä".repeat(200);
        let values = [
            AmqpValue::Null,
            AmqpValue::Bool(true),
            AmqpValue::Ubyte(7),
            AmqpValue::Ushort(5671),
            AmqpValue::Uint(0),
            AmqpValue::Uint(255),
            AmqpValue::Uint(256),
            AmqpValue::Ulong(u64::MAX),
            AmqpValue::Int(-1),
            AmqpValue::Long(i64::MIN),
            AmqpValue::Double(0.5),
            AmqpValue::Timestamp(1_700_000_000_000),
            AmqpValue::Uuid([9; 16]),
            AmqpValue::Binary(vec![0; 300]),
            AmqpValue::text(&long),
            AmqpValue::symbol("amqp:accepted:list"),
            AmqpValue::List(Vec::new()),
        ];
        let map = values.iter().map(|value| (value.clone(), AmqpValue::Null)).collect();
        let all = AmqpValue::List(vec![AmqpValue::List(values.to_vec()), AmqpValue::Map(map)]);
        let described = AmqpValue::Described(AmqpValue::Ulong(0x24).into(), all.into());
        let mut bytes = Vec::new();
        described.write(&mut bytes);
        assert_eq!(read(&bytes), Ok(described));
    }

    #[test]
    fn arrays_are_lists() {
        let two = [0xe0, 6, 2, 0xa3, 1, b'a', 1, b'b'];
        assert_eq!(
            read(&two),
            Ok(AmqpValue::List(vec![AmqpValue::symbol("a"), AmqpValue::symbol("b")]))
        );
        assert_eq!(read(&[0xe0, 1, 0]), Ok(AmqpValue::List(Vec::new())));
        let mut bytes = Vec::new();
        AmqpValue::SymbolArray(vec!["a".into(), "b".into()]).write(&mut bytes);
        assert_eq!(read(&bytes), read(&two));
    }

    #[test]
    fn invalid_lengths_and_deep_nesting_are_rejected() {
        for bytes in [
            &[0xb0, 0xff, 0xff, 0xff, 0xff][..],
            &[0xd0, 0, 0, 0, 4, 0xff, 0xff, 0xff, 0xff],
            &[0xf0, 0, 0, 0, 5, 0xff, 0xff, 0xff, 0xff, 0x40],
            &[0xc1, 2, 1, 0x40],
            &[0xa1, 2, 0xc3, 0x28],
            &[0x99],
            &[],
        ] {
            assert!(read(bytes).is_err(), "{bytes:?}");
        }
        assert!(read(&[0; 100_000]).is_err(), "nested descriptors");
        let mut deep = AmqpValue::Null;
        for _ in 0..=DEPTH_MAX {
            deep = AmqpValue::List(vec![deep]);
        }
        let mut bytes = Vec::new();
        deep.write(&mut bytes);
        assert!(read(&bytes).is_err());
    }
}
