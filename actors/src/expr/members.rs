//! Projection for JSON parsing: determines which top-level members of a twin or message body an expression uses, so
//! that the parser can skip the rest.

use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, Visitor};
use serde_json::{Map, Value as Json};

use super::{Expr, ExprNode, FieldPath, NameRoot};
use crate::device::{TelemetryMessage, TwinSection, MODEL};
use crate::payload::{without_bom, DecodedPayload, PayloadFormat};
use crate::time::Timestamp;

/// The top-level members that are needed from each twin section.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TwinProjection([Vec<String>; 3]);

impl TwinProjection {
    /// The members that a condition and a list of names refer to.
    pub fn from_names(condition: Option<&Expr>, names: &[FieldPath]) -> Self {
        let mut members = Self::default();
        names.iter().for_each(|name| members.add(name));
        if let Some(Expr(node)) = condition {
            node.each_name(&mut |name| members.add(name));
        }
        members
    }

    fn add(&mut self, name: &FieldPath) {
        let Some(section) = name.root.section() else { return };
        let member = match name.root {
            NameRoot::Model => Some(MODEL),
            _ => name.steps.first().map(String::as_str),
        };
        let members = &mut self.0[section as usize];
        members.extend(
            member
                .filter(|member| !members.iter().any(|known| known == member))
                .map(str::to_owned),
        );
    }

    /// Whether any member of the section is needed.
    pub fn has(&self, section: TwinSection) -> bool {
        !self.0[section as usize].is_empty()
    }

    /// Parses a document, retaining only the needed members.
    pub fn read(&self, section: TwinSection, json: &[u8]) -> Result<Json, serde_json::Error> {
        parse_members(&self.0[section as usize], json)
    }
}

/// Number of body members that are stored inline, without allocating.
const INLINE_MEMBERS: usize = 4;

/// The parsed parts of a message body.
#[derive(Debug)]
pub enum ParsedBody {
    /// Values of the requested members, in request order.
    Inline([Json; INLINE_MEMBERS]),
    /// An object with the requested members.
    Document(Json),
    Whole(DecodedPayload),
    Invalid,
}

impl ParsedBody {
    /// Decodes a body. For an object, retains only `members`, or all if `None`.
    pub fn read(
        members: Option<&[String]>,
        format: PayloadFormat<'_>,
        message: &TelemetryMessage,
        stored_at: Timestamp,
    ) -> Self {
        let projected = members.and_then(|members| Self::project(members, format, &message.body));
        projected.unwrap_or_else(|| format.decode(message, stored_at).map_or(Self::Invalid, Self::Whole))
    }

    /// `None` if the payload must be decoded in full.
    fn project(members: &[String], format: PayloadFormat<'_>, bytes: &[u8]) -> Option<Self> {
        let (mut values, mut object) = ([const { Json::Null }; INLINE_MEMBERS], Map::new());
        let is_inline = members.len() <= INLINE_MEMBERS;
        let mut on_value = |at: usize, value| {
            if is_inline {
                values[at] = value
            } else {
                object.insert(members[at].clone(), value);
            }
        };
        let is_valid = match without_bom(bytes).trim_ascii_start() {
            [b'{', ..] if format.is_json() => for_each_member(members, without_bom(bytes), on_value).is_ok(),
            _ => format.decode_members(bytes, members, &mut on_value)?.is_ok(),
        };
        Some(match (is_valid, is_inline) {
            (false, _) => Self::Invalid,
            (true, true) => Self::Inline(values),
            (true, false) => Self::Document(Json::Object(object)),
        })
    }

    /// The value at path `steps`. `members` must be the list that the body was parsed with.
    pub fn get(&self, members: Option<&[String]>, steps: &[String]) -> Option<&Json> {
        let (json, steps) = match self {
            Self::Document(json) => (json, steps),
            Self::Whole(payload) => (&payload.body, steps),
            Self::Invalid => return None,
            Self::Inline(values) => {
                let (first, rest) = steps.split_first()?;
                (&values[members?.iter().position(|known| known == first)?], rest)
            }
        };
        super::lookup(json, steps)
    }
}

fn parse_members(members: &[String], json: &[u8]) -> Result<Json, serde_json::Error> {
    let mut object = Map::new();
    for_each_member(members, json, |at, value| {
        object.insert(members[at].clone(), value);
    })?;
    Ok(Json::Object(object))
}

/// Calls `on_value` with the index and value of each requested member of an object.
fn for_each_member(
    members: &[String],
    json: &[u8],
    on_value: impl FnMut(usize, Json),
) -> Result<(), serde_json::Error> {
    let mut reader = serde_json::Deserializer::from_slice(json);
    reader.deserialize_map(MemberVisitor(members, on_value))?;
    reader.end()
}

struct MemberVisitor<'a, F>(&'a [String], F);

impl<'de, F: FnMut(usize, Json)> Visitor<'de> for MemberVisitor<'_, F> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a twin document")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut members: A) -> Result<(), A::Error> {
        while let Some(at) = members.next_key_seed(MemberIndexSeed(self.0))? {
            match at {
                Some(at) => (self.1)(at, members.next_value()?),
                None => {
                    members.next_value::<IgnoredAny>()?;
                }
            }
        }
        Ok(())
    }
}

/// Deserializes a key to its index among the requested members.
struct MemberIndexSeed<'a>(&'a [String]);

impl<'de> DeserializeSeed<'de> for MemberIndexSeed<'_> {
    type Value = Option<usize>;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<Option<usize>, D::Error> {
        from.deserialize_str(self)
    }
}

impl Visitor<'_> for MemberIndexSeed<'_> {
    type Value = Option<usize>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a name")
    }

    fn visit_str<E: Error>(self, name: &str) -> Result<Option<usize>, E> {
        Ok(self.0.iter().position(|known| known == name))
    }
}

impl ExprNode {
    pub(super) fn each_name(&self, on_name: &mut dyn FnMut(&FieldPath)) {
        self.walk(&mut |node| {
            if let Self::Name(name) = node {
                on_name(name);
            }
            true
        });
    }

    /// Visits the tree top-down. `visit` returns whether to descend.
    pub(super) fn walk(&self, visit: &mut dyn FnMut(&Self) -> bool) {
        if !visit(self) {
            return;
        }
        match self {
            Self::Literal(_) | Self::Name(_) => {}
            Self::Compare(left, _, right) | Self::Math(left, _, right) => {
                left.walk(visit);
                right.walk(visit);
            }
            Self::In(operand, list) => {
                operand.walk(visit);
                list.iter().for_each(|node| node.walk(visit));
            }
            Self::Like(operand, _)
            | Self::IsPredicate(operand, _)
            | Self::Not(operand)
            | Self::Aggregate(_, operand, _) => operand.walk(visit),
            Self::All(nodes) | Self::Any(nodes) | Self::Call(_, nodes) => {
                nodes.iter().for_each(|node| node.walk(visit))
            }
        }
    }
}
