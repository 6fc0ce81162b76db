//! Which parts of a twin are looked at, so that the rest of its documents is passed over instead of kept.

use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, Visitor};
use serde_json::{Map, Value as Json};

use super::{Expr, Name, Node, Root};
use crate::device::{Section, MODEL};

/// Members of the documents of a twin, by section.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members([Vec<String>; 3]);

impl Members {
    /// Those that a condition and names look at.
    pub fn of(condition: Option<&Expr>, names: &[Name]) -> Self {
        let mut members = Self::default();
        names.iter().for_each(|name| members.add(name));
        if let Some(Expr(node)) = condition {
            node.each_name(&mut |name| members.add(name));
        }
        members
    }

    fn add(&mut self, name: &Name) {
        let Some(section) = name.root.section() else { return };
        let member = match name.root {
            Root::Model => Some(MODEL),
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
    pub fn has(&self, section: Section) -> bool {
        !self.0[section as usize].is_empty()
    }

    /// A document with these members and no others.
    ///
    /// # Errors
    /// It is no JSON object.
    pub fn read(&self, section: Section, json: &[u8]) -> Result<Json, serde_json::Error> {
        picked(&self.0[section as usize], json)
    }
}

/// So many members of a message's body are kept without allocating.
const FEW: usize = 4;

/// What was read of a message's body.
#[derive(Debug)]
pub enum Body {
    /// Values of the wanted members, in their order.
    Few([Json; FEW]),
    Document(Json),
}

impl Body {
    /// Of an object only these members, unless all are wanted. What is no JSON is NULL.
    pub fn read(members: Option<&[String]>, json: &[u8]) -> Self {
        let is_object = json.iter().find(|byte| !byte.is_ascii_whitespace()) == Some(&b'{');
        match members.filter(|_| is_object) {
            None => Self::Document(serde_json::from_slice(json).unwrap_or_default()),
            Some(members) if members.len() > FEW => Self::Document(picked(members, json).unwrap_or_default()),
            Some(members) => {
                let mut values = [const { Json::Null }; FEW];
                match each(members, json, |at, value| values[at] = value) {
                    Ok(()) => Self::Few(values),
                    Err(_) => Self::Document(Json::Null),
                }
            }
        }
    }

    /// What stands under `steps`; `members` are those with which it was read.
    pub fn get(&self, members: Option<&[String]>, steps: &[String]) -> Option<&Json> {
        let (json, steps) = match self {
            Self::Document(json) => (json, steps),
            Self::Few(values) => {
                let (first, rest) = steps.split_first()?;
                (&values[members?.iter().position(|known| known == first)?], rest)
            }
        };
        super::lookup(json, steps)
    }
}

fn picked(members: &[String], json: &[u8]) -> Result<Json, serde_json::Error> {
    let mut picked = Map::new();
    each(members, json, |at, value| {
        drop(picked.insert(members[at].clone(), value))
    })?;
    Ok(Json::Object(picked))
}

/// Hands over the value of each wanted member of an object, with its place among them.
fn each(members: &[String], json: &[u8], keep: impl FnMut(usize, Json)) -> Result<(), serde_json::Error> {
    let mut reader = serde_json::Deserializer::from_slice(json);
    reader.deserialize_map(Picked(members, keep))?;
    reader.end()
}

struct Picked<'a, F>(&'a [String], F);

impl<'de, F: FnMut(usize, Json)> Visitor<'de> for Picked<'_, F> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a document of a twin")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut members: A) -> Result<(), A::Error> {
        while let Some(at) = members.next_key_seed(Known(self.0))? {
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
struct Known<'a>(&'a [String]);

impl<'de> DeserializeSeed<'de> for Known<'_> {
    type Value = Option<usize>;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<Option<usize>, D::Error> {
        from.deserialize_str(self)
    }
}

impl Visitor<'_> for Known<'_> {
    type Value = Option<usize>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a name")
    }

    fn visit_str<E: Error>(self, name: &str) -> Result<Option<usize>, E> {
        Ok(self.0.iter().position(|known| known == name))
    }
}

impl Node {
    pub(super) fn each_name(&self, tell: &mut dyn FnMut(&Name)) {
        self.walk(&mut |node| {
            if let Self::Name(name) = node {
                tell(name);
            }
            true
        });
    }

    /// Outermost first; `look` says whether to look inside.
    pub(super) fn walk(&self, look: &mut dyn FnMut(&Self) -> bool) {
        if !look(self) {
            return;
        }
        match self {
            Self::Literal(_) | Self::Name(_) => {}
            Self::Compare(left, _, right) | Self::Math(left, _, right) => {
                left.walk(look);
                right.walk(look);
            }
            Self::In(of, list) => {
                of.walk(look);
                list.iter().for_each(|node| node.walk(look));
            }
            Self::Like(of, _) | Self::Is(of, _) | Self::Not(of) | Self::Aggregate(_, of, _) => of.walk(look),
            Self::All(nodes) | Self::Any(nodes) | Self::Call(_, nodes) => nodes.iter().for_each(|node| node.walk(look)),
        }
    }
}
