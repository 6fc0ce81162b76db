//! Which parts of a twin are looked at, so that the rest of its documents is passed over instead of kept.

use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, Visitor};
use serde_json::{Map, Value as Json};

use super::{Expr, ExprNode, FieldPath, NameRoot};
use crate::device::{TwinSection, MODEL};

/// Members of the documents of a twin, by section.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TwinProjection([Vec<String>; 3]);

impl TwinProjection {
    /// Those that a condition and names look at.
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

    /// Whether the section is looked at.
    pub fn has(&self, section: TwinSection) -> bool {
        !self.0[section as usize].is_empty()
    }

    /// A document with these members and no others.
    ///
    /// # Errors
    /// It is no JSON object.
    pub fn read(&self, section: TwinSection, json: &[u8]) -> Result<Json, serde_json::Error> {
        parse_members(&self.0[section as usize], json)
    }
}

/// So many members of a message's body are kept without allocating.
const INLINE_MEMBERS: usize = 4;

/// What was read of a message's body.
#[derive(Debug)]
pub enum ParsedBody {
    /// Values of the wanted members, in their order.
    Inline([Json; INLINE_MEMBERS]),
    Document(Json),
}

impl ParsedBody {
    /// Of an object only these members, unless all are wanted. What is no JSON is NULL.
    pub fn read(members: Option<&[String]>, json: &[u8]) -> Self {
        let is_object = json.iter().find(|byte| !byte.is_ascii_whitespace()) == Some(&b'{');
        match members.filter(|_| is_object) {
            None => Self::Document(serde_json::from_slice(json).unwrap_or_default()),
            Some(members) if members.len() > INLINE_MEMBERS => {
                Self::Document(parse_members(members, json).unwrap_or_default())
            }
            Some(members) => {
                let mut values = [const { Json::Null }; INLINE_MEMBERS];
                match for_each_member(members, json, |at, value| values[at] = value) {
                    Ok(()) => Self::Inline(values),
                    Err(_) => Self::Document(Json::Null),
                }
            }
        }
    }

    /// What stands under `steps`; `members` are those with which it was read.
    pub fn get(&self, members: Option<&[String]>, steps: &[String]) -> Option<&Json> {
        let (json, steps) = match self {
            Self::Document(json) => (json, steps),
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
        drop(object.insert(members[at].clone(), value))
    })?;
    Ok(Json::Object(object))
}

/// Hands over the value of each wanted member of an object, with its place among them.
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
        f.write_str("a document of a twin")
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

/// The place of a name among those that are wanted.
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

    /// Outermost first; `look` says whether to look inside.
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
