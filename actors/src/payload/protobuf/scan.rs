//! Checks a Protobuf payload against its type and the decoding limits without allocating, before any value is built.

use std::collections::BTreeMap;

use prost::encoding::{decode_key, decode_varint, WireType};
use prost_reflect::{Kind, MessageDescriptor};

use crate::payload::{PayloadError, ValueBudget};

type Result<T, E = PayloadError> = std::result::Result<T, E>;

/// Names repeat in the decoded JSON, so their length is limited.
const NAME_BYTES_MAX: usize = 128;

/// Absent fields decode to their defaults. Their size is limited to this, plus a multiple of the payload's size.
const IMPLICIT_BYTES_MAX: usize = 16 << 10;
const EXPANSION_MAX: usize = 64;

/// The message type and those that it contains. The first is the root.
#[derive(Debug)]
pub struct WireLayout(Vec<MessageLayout>);

#[derive(Debug, Default)]
struct MessageLayout {
    fields: BTreeMap<u32, FieldLayout>,
    /// Fields that have a value even if they are absent.
    implicit_values: usize,
    /// Their approximate size in JSON.
    implicit_bytes: usize,
}

#[derive(Debug)]
pub struct FieldLayout {
    pub name: String,
    pub is_in_oneof: bool,
    wire_type: WireType,
    is_text: bool,
    is_list: bool,
    /// Whether an occurrence adds a value to the implicit ones.
    adds_value: bool,
    /// An index into [`WireLayout`].
    message: Option<usize>,
}

struct ScanBudget {
    values: ValueBudget,
    implicit_bytes: usize,
}

type FieldVisitor<'a> = &'a mut dyn FnMut(&FieldLayout, &[u8]);

fn invalid(reason: impl std::fmt::Display) -> PayloadError {
    PayloadError(format!("invalid Protobuf: {reason}"))
}

impl WireLayout {
    pub fn new(root: &MessageDescriptor) -> Result<Self, String> {
        let (mut types, mut layouts) = (vec![root.clone()], Vec::new());
        while let Some(message) = types.get(layouts.len()).cloned() {
            let mut layout = MessageLayout::default();
            if message.is_map_entry() && !message.fields().map(|field| field.number()).eq([1, 2]) {
                return Err(format!(
                    "descriptor: the map entry {} is malformed",
                    message.full_name()
                ));
            }
            for field in message.fields() {
                let kind = field.kind();
                if field.is_group() {
                    return Err(format!(
                        "descriptor: {} is a group, which is not supported",
                        field.full_name()
                    ));
                }
                let is_key = message.is_map_entry() && field.number() == 1;
                if is_key
                    && matches!(
                        kind,
                        Kind::Float | Kind::Double | Kind::Bytes | Kind::Message(_) | Kind::Enum(_)
                    )
                {
                    return Err(format!("descriptor: {} is not a valid map key", field.full_name()));
                }
                let mut enum_values = kind.as_enum().into_iter().flat_map(|it| it.values());
                if field.name().len() > NAME_BYTES_MAX || enum_values.any(|it| it.name().len() > NAME_BYTES_MAX) {
                    return Err(format!(
                        "descriptor: a name in {} is longer than {NAME_BYTES_MAX} bytes",
                        message.full_name()
                    ));
                }
                let nested = kind.as_message().map(|nested| {
                    types.iter().position(|known| known == nested).unwrap_or_else(|| {
                        types.push(nested.clone());
                        types.len() - 1
                    })
                });
                let implicit = match kind.as_message().filter(|_| message.is_map_entry()) {
                    Some(default_value) => default_value.fields().len(),
                    None => usize::from(!field.supports_presence()),
                };
                layout.implicit_values += implicit;
                layout.implicit_bytes += implicit * (field.name().len() + "\"\":0,".len());
                layout.fields.insert(
                    field.number(),
                    FieldLayout {
                        name: field.name().to_owned(),
                        is_in_oneof: field.containing_oneof().is_some_and(|oneof| oneof.fields().len() > 1),
                        wire_type: kind.wire_type(),
                        is_text: kind == Kind::String,
                        is_list: field.is_list(),
                        adds_value: field.supports_presence() || field.is_list() || field.is_map(),
                        message: nested,
                    },
                );
            }
            layouts.push(layout);
        }
        Ok(Self(layouts))
    }

    /// Passes each known top-level field to `visit`, with its encoding.
    pub fn scan(&self, bytes: &[u8], visit: FieldVisitor<'_>) -> Result<()> {
        let mut budget = ScanBudget {
            values: ValueBudget(1),
            implicit_bytes: IMPLICIT_BYTES_MAX + EXPANSION_MAX * bytes.len(),
        };
        let mut is_recognized = bytes.is_empty();
        self.scan_message(&self.0[0], bytes, (&mut budget, 1), &mut |field, encoded| {
            is_recognized = true;
            visit(field, encoded);
        })?;
        // A payload of another type would otherwise decode to all zeros.
        is_recognized
            .then_some(())
            .ok_or_else(|| invalid("the payload has no field of this message type"))
    }

    fn scan_message(
        &self,
        layout: &MessageLayout,
        mut rest: &[u8],
        (budget, depth): (&mut ScanBudget, usize),
        visit: FieldVisitor<'_>,
    ) -> Result<()> {
        budget.values.spend(layout.implicit_values, depth)?;
        budget.implicit_bytes = budget
            .implicit_bytes
            .checked_sub(layout.implicit_bytes)
            .ok_or_else(|| invalid("the payload expands to too many default values; declare sparse fields optional"))?;
        while !rest.is_empty() {
            let start = rest;
            let (number, wire_type) = decode_key(&mut rest)?;
            let mut value = take_value(&mut rest, wire_type)?;
            let Some(field) = layout.fields.get(&number) else {
                budget.values.spend(1, depth)?;
                continue;
            };
            let FieldLayout {
                name,
                wire_type: expected,
                ..
            } = field;
            if wire_type == *expected {
                budget.values.spend(usize::from(field.adds_value), depth)?;
                if let Some(nested) = field.message {
                    self.scan_message(
                        &self.0[nested],
                        value,
                        (budget, depth + 1 + usize::from(field.is_list)),
                        &mut |_, _| {},
                    )?;
                } else if field.is_text && str::from_utf8(value).is_err() {
                    return Err(invalid(format_args!("field {name} is not UTF-8")));
                }
            } else if field.is_list && wire_type == WireType::LengthDelimited {
                while !value.is_empty() {
                    budget.values.spend(1, depth)?;
                    take_value(&mut value, *expected)?;
                }
            } else {
                return Err(invalid(format_args!(
                    "field {name} has the wire type {wire_type:?} instead of {expected:?}; check the message type"
                )));
            }
            visit(field, &start[..start.len() - rest.len()]);
        }
        Ok(())
    }
}

/// Advances past one value, and returns its content unless it is a varint.
fn take_value<'a>(rest: &mut &'a [u8], wire_type: WireType) -> Result<&'a [u8]> {
    let length = match wire_type {
        WireType::Varint => decode_varint(rest).map(|_| 0)?,
        WireType::ThirtyTwoBit => 4,
        WireType::SixtyFourBit => 8,
        WireType::LengthDelimited => usize::try_from(decode_varint(rest)?).unwrap_or(usize::MAX),
        WireType::StartGroup | WireType::EndGroup => {
            return Err(invalid("the payload has a group, or is not Protobuf"))
        }
    };
    rest.split_off(..length)
        .ok_or_else(|| invalid("the payload ends in the middle of a field"))
}
