//! Prefilters: necessary conditions derived from an expression, which let a query skip most devices without parsing
//! JSON.
//!
//! A prefilter has false positives but no false negatives. JSON escapes allow several spellings of a string, so a
//! document that contains `\` is never excluded by a substring test.

use super::fingerprint::{FieldHash, Fingerprint};
use super::functions::Function;
use super::path::index_of;
use super::{ComparisonOp, Expr, ExprNode, FieldPath, IsPredicate, Literal, NameRoot};
use crate::device::{TwinSection, MODEL};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Prefilter {
    /// The device has this fingerprint and, if given, the section's document contains this substring.
    Contains(Fingerprint, Option<(TwinSection, String)>),
    All(Vec<Prefilter>),
    Any(Vec<Prefilter>),
}

impl Expr {
    /// Returns `None` if no necessary condition can be derived.
    pub fn prefilter(&self) -> Option<Prefilter> {
        self.0.prefilter()
    }
}

impl Prefilter {
    /// Whether the expression can be true for a device with these documents, in the order of [`TwinSection::ALL`].
    pub fn may_match(&self, documents: &[Option<&str>; 3]) -> bool {
        match self {
            Self::Contains(_, None) => true,
            Self::Contains(_, Some((section, needle))) => documents[*section as usize]
                .is_some_and(|document| document.contains(needle.as_str()) || document.contains('\\')),
            Self::All(filters) => filters.iter().all(|prefilter| prefilter.may_match(documents)),
            Self::Any(filters) => filters.iter().any(|prefilter| prefilter.may_match(documents)),
        }
    }

    /// Whether the expression can be true for any device in a set whose combined fingerprints `has` tests.
    pub fn may_match_fingerprints(&self, has: &impl Fn(Fingerprint) -> bool) -> bool {
        match self {
            Self::Contains(fingerprint, _) => has(*fingerprint),
            Self::All(filters) => filters.iter().all(|prefilter| prefilter.may_match_fingerprints(has)),
            Self::Any(filters) => filters.iter().any(|prefilter| prefilter.may_match_fingerprints(has)),
        }
    }

    fn all(filters: impl IntoIterator<Item = Option<Self>>) -> Option<Self> {
        let mut filters: Vec<Self> = filters.into_iter().flatten().collect();
        match filters.len() {
            0 | 1 => filters.pop(),
            _ => Some(Self::All(filters)),
        }
    }

    fn any(filters: impl IntoIterator<Item = Option<Self>>) -> Option<Self> {
        filters.into_iter().collect::<Option<_>>().map(Self::Any)
    }
}

impl ExprNode {
    /// A necessary condition for the node to be true.
    fn prefilter(&self) -> Option<Prefilter> {
        match self {
            Self::Compare(left, ComparisonOp::Equal, right) => {
                let same = left.equality_filter(right).or_else(|| right.equality_filter(left));
                same.or_else(|| Prefilter::all([left.not_null_filter(), right.not_null_filter()]))
            }
            Self::Compare(left, _, right) => Prefilter::all([left.not_null_filter(), right.not_null_filter()]),
            Self::In(operand, list) => {
                let same = list.iter().map(|item| operand.equality_filter(item));
                Prefilter::any(same).or_else(|| operand.not_null_filter())
            }
            Self::Like(operand, _) => operand.not_null_filter(),
            Self::IsPredicate(operand, IsPredicate::True) => operand.prefilter(),
            Self::All(nodes) => Prefilter::all(nodes.iter().map(Self::prefilter)),
            Self::Any(nodes) => Prefilter::any(nodes.iter().map(Self::prefilter)),
            Self::Name(name) => name.equality_filter(&Literal::Bool(true)),
            Self::Not(operand) => match &**operand {
                Self::Name(name) => name.equality_filter(&Literal::Bool(false)),
                _ => None,
            },
            Self::Call(Function::Coalesce, _)
            | Self::Literal(_)
            | Self::IsPredicate(..)
            | Self::Math(..)
            | Self::Aggregate(..) => None,
            Self::Call(_, arguments) => Prefilter::all(arguments.iter().map(Self::not_null_filter)),
        }
    }

    /// A necessary condition for the node to be non-NULL.
    fn not_null_filter(&self) -> Option<Prefilter> {
        match self {
            Self::Name(name) => {
                let (section, member) = (name.section()?, name.member()?);
                let fingerprint = FieldHash::of_member(section, member).fingerprint();
                Some(Prefilter::Contains(fingerprint, Some((section, quoted(member)?))))
            }
            Self::Call(function, arguments) if function.is_strict() => {
                Prefilter::all(arguments.iter().map(Self::not_null_filter))
            }
            _ => None,
        }
    }

    /// A necessary condition for a name to equal a literal.
    fn equality_filter(&self, other: &Self) -> Option<Prefilter> {
        match (self, other) {
            (Self::Name(name), Self::Literal(value)) => name.equality_filter(value),
            _ => None,
        }
    }
}

impl FieldPath {
    /// The key under which the document stores the value.
    fn member(&self) -> Option<&str> {
        match self.root {
            NameRoot::Model => Some(MODEL),
            // The index does not cover array items.
            _ if self.steps.iter().skip(1).any(|step| index_of(step).is_some()) => None,
            _ => self.steps.last().map(String::as_str),
        }
    }

    fn equality_filter(&self, value: &Literal) -> Option<Prefilter> {
        if matches!(
            self.root,
            NameRoot::Id | NameRoot::Event | NameRoot::Table | NameRoot::Let
        ) || NameRoot::SEARCH_ONLY.contains(&self.root)
        {
            return None;
        }
        let Some(section) = self.section() else {
            return Some(Prefilter::Contains(FieldHash::of(self.root).with_literal(value), None));
        };
        let member = self.member()?;
        // Strings appear in the document in their JSON form. Numbers have many spellings, so search for the key
        // instead.
        let needle = match value {
            Literal::Text(text) => quoted(text)?,
            Literal::Bool(_) | Literal::Number(_) => quoted(member)?,
        };
        let fingerprint = FieldHash::of_member(section, member).with_literal(value);
        Some(Prefilter::Contains(fingerprint, Some((section, needle))))
    }
}

fn quoted(text: &str) -> Option<String> {
    serde_json::to_string(text).ok()
}
