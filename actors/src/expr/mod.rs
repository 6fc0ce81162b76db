//! One expression language for whatever is asked of devices: SQL's words over what a device is.
//!
//! Pure: reads no disk and no clock. What an expression may name is its [`Words`]; where the values come from is a
//! [`Subject`]. Cost is bounded by construction: no loops, no functions of users, and [`Expr::weight`] says how much of
//! a value an evaluation reads. For people: `docs/reference/expressions.md`.

mod aggregate;
mod cast;
mod clue;
mod device;
mod diagnosis;
mod event;
mod formula;
mod functions;
mod math;
mod members;
mod names;
mod number;
mod parse;
mod path;
mod pattern;
mod prints;
mod terms;
mod text;
mod token;
mod value;
mod version;

#[cfg(test)]
mod tests;

pub use aggregate::Aggregate;
pub use clue::Clue;
pub use device::{value_of, DeviceFacts};
pub use diagnosis::{NullCause, NullKind};
pub use formula::Gathered;
pub use members::{Body, Members};
pub use names::{Name, Root, Words};
pub use number::Number;
pub use path::lookup;
pub use prints::Print;
pub use terms::Terms;
pub use value::Value;

use crate::level::Level;
use functions::Function;
use math::Math;
use pattern::Pattern;

/// Longest text, in bytes.
pub const TEXT_BYTES_MAX: usize = 2048;
/// Parentheses, functions and NOTs within one another.
pub const DEPTH_MAX: usize = 32;
/// Names, values, comparisons, functions and what joins them.
pub const NODES_MAX: usize = 256;

/// Why an expression is refused while the cluster is below its [`Expr::level`].
pub const UPGRADE_NEEDED: &str =
    "CAST, abs() and array indexes need every node to be upgraded; finish the upgrade with \
                                  `holdfast cluster upgrade --finish`";

/// A condition that is true, false or NULL of a subject. Its text (`Display`) is read as the same condition.
#[derive(Clone, Debug, PartialEq)]
pub struct Expr(Node);

/// Why a text is no expression. `position` counts characters from 1.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("at position {position}: {reason}")]
pub struct BadExpr {
    pub position: usize,
    pub reason: String,
}

/// What an expression is made of; everything else that SQL knows is refused by the parser.
#[derive(Clone, Debug, PartialEq)]
enum Node {
    Literal(Literal),
    Name(Name),
    Compare(Box<Node>, Comparison, Box<Node>),
    In(Box<Node>, Vec<Node>),
    Like(Box<Node>, Pattern),
    Is(Box<Node>, Is),
    Not(Box<Node>),
    All(Vec<Node>),
    Any(Vec<Node>),
    Call(Function, Vec<Node>),
    /// In rules.
    Math(Box<Node>, Math, Box<Node>),
    /// … where the last is the place of its numbers; see [`Expr::gather`].
    Aggregate(Aggregate, Box<Node>, usize),
}

#[derive(Clone, Debug, PartialEq)]
enum Literal {
    Bool(bool),
    Number(Number),
    Text(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Comparison {
    Equal,
    Unequal,
    Less,
    LessOrEqual,
    More,
    MoreOrEqual,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Is {
    Null,
    True,
    False,
}

/// Of this the subject has nothing at hand yet: read it, and evaluate again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unread(pub Root);

/// What an expression is asked of.
pub trait Subject {
    /// # Errors
    /// The value is there to be read, and was not.
    fn value(&self, name: &Name) -> Result<Value<'_>, Unread>;

    /// Of the numbers that were gathered at this place.
    fn aggregate(&self, _what: Aggregate, _at: usize) -> Value<'_> {
        Value::Null
    }
}

impl Name {
    /// Names with commas between them, as `id, tags.site`. Documents of a twin may be named as a whole: `tags`.
    ///
    /// # Errors
    /// As [`Expr::parse`].
    pub fn parse_list(text: &str, words: Words) -> Result<Vec<Self>, BadExpr> {
        parse::names(text, words)
    }

    /// What it is called by when devices are counted: its value as JSON, where equal ones are written alike.
    ///
    /// # Errors
    /// It was not read yet.
    pub fn label(&self, subject: &dyn Subject) -> Result<String, Unread> {
        subject.value(self).map(|value| value.to_json())
    }

    /// Whether it is a whole document, which compares with nothing.
    pub fn is_document(&self) -> bool {
        self.root.is_document() && self.steps.is_empty()
    }
}

impl Expr {
    /// # Errors
    /// Names the first place that is not understood, what was found there and what was expected.
    pub fn parse(text: &str, words: Words) -> Result<Self, BadExpr> {
        parse::parse(text, words, parse::Bounds::GIVEN).map(Self)
    }

    /// Reads what another node wrote with `Display`, which may be a little longer than what a person gave.
    ///
    /// # Errors
    /// The other node knows more than this one.
    pub fn received(text: &str, words: Words) -> Result<Self, BadExpr> {
        parse::parse(text, words, parse::Bounds::RECEIVED).map(Self)
    }

    /// Whether it is true; neither false nor NULL is.
    ///
    /// # Errors
    /// It depends on something that was not read yet.
    pub fn matches(&self, subject: &dyn Subject) -> Result<bool, Unread> {
        Ok(self.0.logic(subject)? == Some(true))
    }

    /// How often an evaluation may read through what it is given, at most.
    pub fn weight(&self) -> usize {
        self.0.weight()
    }

    /// The feature level from which every node can parse it.
    pub fn level(&self) -> Level {
        let mut level = Level::FIRST;
        self.0.walk(&mut |node| {
            let is_new = match node {
                Node::Call(function, _) => matches!(function, Function::Abs | Function::Cast(_)),
                Node::Name(name) => name.steps.iter().any(|step| path::is_subscript(step)),
                _ => false,
            };
            if is_new {
                level = Level::CASTS;
            }
            true
        });
        level
    }

    /// True where both are.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        let mut terms = Vec::new();
        for node in [self.0, other.0] {
            match node {
                Node::All(inner) => terms.extend(inner),
                other => terms.push(other),
            }
        }
        Self(Node::All(terms))
    }

    /// The conditions that must all be true.
    fn conjuncts(&self) -> &[Node] {
        match &self.0 {
            Node::All(terms) => terms,
            other => std::slice::from_ref(other),
        }
    }
}

impl Node {
    fn weight(&self) -> usize {
        match self {
            Self::Literal(_) | Self::Name(_) => 1,
            Self::Compare(left, _, right) => left.weight() + right.weight(),
            Self::In(of, list) => of.weight() + list.iter().map(Self::weight).sum::<usize>(),
            Self::Like(of, pattern) => of.weight() + pattern.weight(),
            Self::Is(of, _) | Self::Not(of) => of.weight(),
            Self::All(nodes) | Self::Any(nodes) => nodes.iter().map(Self::weight).sum(),
            Self::Call(_, given) => 1 + given.iter().map(Self::weight).sum::<usize>(),
            Self::Math(left, _, right) => left.weight() + right.weight(),
            Self::Aggregate(_, of, _) => 1 + of.weight(),
        }
    }

    /// True, false or, as `None`, NULL; what is neither true nor false is NULL here.
    fn logic(&self, subject: &dyn Subject) -> Result<Option<bool>, Unread> {
        Ok(match self.value(subject)? {
            Value::Bool(is) => Some(is),
            _ => None,
        })
    }

    fn value<'a>(&'a self, subject: &'a dyn Subject) -> Result<Value<'a>, Unread> {
        let logic = match self {
            Self::Literal(literal) => return Ok(literal.value()),
            Self::Name(name) => return subject.value(name),
            Self::Call(function, given) => return function.call(given, subject),
            Self::Math(left, math, right) => return Ok(math.of(&left.value(subject)?, &right.value(subject)?)),
            Self::Aggregate(what, _, at) => return Ok(subject.aggregate(*what, *at)),
            Self::Compare(left, comparison, right) => {
                let order = left.value(subject)?.compare(&right.value(subject)?);
                order.and_then(|order| comparison.holds(order))
            }
            Self::In(of, list) => {
                let of = of.value(subject)?;
                join(list, true, |item| {
                    let order = of.compare(&item.value(subject)?);
                    Ok(order.and_then(|order| Comparison::Equal.holds(order)))
                })?
            }
            Self::Like(of, pattern) => of.value(subject)?.text().map(|text| pattern.matches(text)),
            Self::Is(of, Is::Null) => Some(matches!(of.value(subject)?, Value::Null)),
            Self::Is(of, is) => Some(of.logic(subject)? == Some(*is == Is::True)),
            Self::Not(of) => of.logic(subject)?.map(|is| !is),
            Self::All(nodes) => join(nodes, false, |node| node.logic(subject))?,
            Self::Any(nodes) => join(nodes, true, |node| node.logic(subject))?,
        };
        Ok(logic.map_or(Value::Null, Value::Bool))
    }
}

/// AND and OR of SQL: one that is `decisive` decides whatever the others are, unread ones included; otherwise one
/// that is NULL makes all of it NULL.
fn join<T>(
    of: &[T],
    decisive: bool,
    mut ask: impl FnMut(&T) -> Result<Option<bool>, Unread>,
) -> Result<Option<bool>, Unread> {
    let (mut unread, mut all_known) = (None, true);
    for one in of {
        match ask(one) {
            Ok(Some(is)) if is == decisive => return Ok(Some(decisive)),
            Ok(is) => all_known &= is.is_some(),
            Err(missing) => unread = unread.or(Some(missing)),
        }
    }
    match unread {
        Some(missing) => Err(missing),
        None => Ok(all_known.then_some(!decisive)),
    }
}
