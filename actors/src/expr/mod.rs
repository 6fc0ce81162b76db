//! One expression language for whatever is asked of devices: SQL's words over what a device is.
//!
//! Pure: reads no disk and no clock. What an expression may name is its [`ExprDialect`]; where the values come from is a
//! [`ExprSubject`]. Cost is bounded by construction: no loops, no functions of users, and [`Expr::weight`] says how much of
//! a value an evaluation reads. For people: `docs/reference/expressions.md`.

mod aggregate;
mod cast;
mod device;
mod diagnosis;
mod event;
mod fingerprint;
mod formula;
mod functions;
mod math;
mod members;
mod names;
mod number;
mod parse;
mod path;
mod pattern;
mod prefilter;
mod terms;
mod text;
mod token;
mod value;
mod version;

#[cfg(test)]
mod tests;

pub use aggregate::Aggregate;
pub use device::{value_of, DeviceFacts};
pub use diagnosis::{NullCause, NullKind};
pub use fingerprint::Fingerprint;
pub use formula::AggregateInput;
pub use members::{ParsedBody, TwinProjection};
pub use names::{ExprDialect, FieldPath, NameRoot};
pub use number::ExprNumber;
pub use path::lookup;
pub use prefilter::Prefilter;
pub use terms::DeviceFilters;
pub use value::ExprValue;

use crate::level::Level;
use functions::Function;
use math::ArithmeticOp;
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
pub struct Expr(ExprNode);

/// Why a text is no expression. `position` counts characters from 1.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("at position {position}: {reason}")]
pub struct ExprParseError {
    pub position: usize,
    pub reason: String,
}

/// What an expression is made of; everything else that SQL knows is refused by the parser.
#[derive(Clone, Debug, PartialEq)]
enum ExprNode {
    Literal(Literal),
    Name(FieldPath),
    Compare(Box<ExprNode>, ComparisonOp, Box<ExprNode>),
    In(Box<ExprNode>, Vec<ExprNode>),
    Like(Box<ExprNode>, Pattern),
    IsPredicate(Box<ExprNode>, IsPredicate),
    Not(Box<ExprNode>),
    All(Vec<ExprNode>),
    Any(Vec<ExprNode>),
    Call(Function, Vec<ExprNode>),
    /// In rules.
    Math(Box<ExprNode>, ArithmeticOp, Box<ExprNode>),
    /// … where the last is the place of its numbers; see [`Expr::gather`].
    Aggregate(Aggregate, Box<ExprNode>, usize),
}

#[derive(Clone, Debug, PartialEq)]
enum Literal {
    Bool(bool),
    Number(ExprNumber),
    Text(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ComparisonOp {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum IsPredicate {
    Null,
    True,
    False,
}

/// Of this the subject has nothing at hand yet: read it, and evaluate again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NotLoaded(pub NameRoot);

/// What an expression is asked of.
pub trait ExprSubject {
    /// # Errors
    /// The value is there to be read, and was not.
    fn value(&self, name: &FieldPath) -> Result<ExprValue<'_>, NotLoaded>;

    /// Of the numbers that were gathered at this place.
    fn aggregate(&self, _function: Aggregate, _at: usize) -> ExprValue<'_> {
        ExprValue::Null
    }
}

impl FieldPath {
    /// Names with commas between them, as `id, tags.site`. Documents of a twin may be named as a whole: `tags`.
    ///
    /// # Errors
    /// As [`Expr::parse`].
    pub fn parse_list(text: &str, dialect: ExprDialect) -> Result<Vec<Self>, ExprParseError> {
        parse::names(text, dialect)
    }

    /// What it is called by when devices are counted: its value as JSON, where equal ones are written alike.
    ///
    /// # Errors
    /// It was not read yet.
    pub fn label(&self, subject: &dyn ExprSubject) -> Result<String, NotLoaded> {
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
    pub fn parse(text: &str, dialect: ExprDialect) -> Result<Self, ExprParseError> {
        parse::parse(text, dialect, parse::ParseLimits::USER_INPUT).map(Self)
    }

    /// Reads what another node wrote with `Display`, which may be a little longer than what a person gave.
    ///
    /// # Errors
    /// The other node knows more than this one.
    pub fn parse_from_peer(text: &str, dialect: ExprDialect) -> Result<Self, ExprParseError> {
        parse::parse(text, dialect, parse::ParseLimits::RECEIVED).map(Self)
    }

    /// Whether it is true; neither false nor NULL is.
    ///
    /// # Errors
    /// It depends on something that was not read yet.
    pub fn matches(&self, subject: &dyn ExprSubject) -> Result<bool, NotLoaded> {
        Ok(self.0.truth_value(subject)? == Some(true))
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
                ExprNode::Call(function, _) => matches!(function, Function::Abs | Function::Cast(_)),
                ExprNode::Name(name) => name.steps.iter().any(|step| path::is_subscript(step)),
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
                ExprNode::All(inner) => terms.extend(inner),
                other => terms.push(other),
            }
        }
        Self(ExprNode::All(terms))
    }

    /// The conditions that must all be true.
    fn conjuncts(&self) -> &[ExprNode] {
        match &self.0 {
            ExprNode::All(terms) => terms,
            other => std::slice::from_ref(other),
        }
    }
}

impl ExprNode {
    fn weight(&self) -> usize {
        match self {
            Self::Literal(_) | Self::Name(_) => 1,
            Self::Compare(left, _, right) => left.weight() + right.weight(),
            Self::In(operand, list) => operand.weight() + list.iter().map(Self::weight).sum::<usize>(),
            Self::Like(operand, pattern) => operand.weight() + pattern.weight(),
            Self::IsPredicate(operand, _) | Self::Not(operand) => operand.weight(),
            Self::All(nodes) | Self::Any(nodes) => nodes.iter().map(Self::weight).sum(),
            Self::Call(_, arguments) => 1 + arguments.iter().map(Self::weight).sum::<usize>(),
            Self::Math(left, _, right) => left.weight() + right.weight(),
            Self::Aggregate(_, operand, _) => 1 + operand.weight(),
        }
    }

    /// True, false or, as `None`, NULL; what is neither true nor false is NULL here.
    fn truth_value(&self, subject: &dyn ExprSubject) -> Result<Option<bool>, NotLoaded> {
        Ok(match self.value(subject)? {
            ExprValue::Bool(is) => Some(is),
            _ => None,
        })
    }

    fn value<'a>(&'a self, subject: &'a dyn ExprSubject) -> Result<ExprValue<'a>, NotLoaded> {
        let truth = match self {
            Self::Literal(literal) => return Ok(literal.value()),
            Self::Name(name) => return subject.value(name),
            Self::Call(function, arguments) => return function.call(arguments, subject),
            Self::Math(left, math, right) => return Ok(math.apply(&left.value(subject)?, &right.value(subject)?)),
            Self::Aggregate(aggregate, _, at) => return Ok(subject.aggregate(*aggregate, *at)),
            Self::Compare(left, comparison, right) => {
                let order = left.value(subject)?.compare(&right.value(subject)?);
                order.and_then(|order| comparison.evaluate(order))
            }
            Self::In(operand, list) => {
                let operand = operand.value(subject)?;
                join(list, true, |item| {
                    let order = operand.compare(&item.value(subject)?);
                    Ok(order.and_then(|order| ComparisonOp::Equal.evaluate(order)))
                })?
            }
            Self::Like(operand, pattern) => operand.value(subject)?.text().map(|text| pattern.matches(text)),
            Self::IsPredicate(operand, IsPredicate::Null) => Some(matches!(operand.value(subject)?, ExprValue::Null)),
            Self::IsPredicate(operand, is) => Some(operand.truth_value(subject)? == Some(*is == IsPredicate::True)),
            Self::Not(operand) => operand.truth_value(subject)?.map(|is| !is),
            Self::All(nodes) => join(nodes, false, |node| node.truth_value(subject))?,
            Self::Any(nodes) => join(nodes, true, |node| node.truth_value(subject))?,
        };
        Ok(truth.map_or(ExprValue::Null, ExprValue::Bool))
    }
}

/// AND and OR of SQL: one that is `decisive` decides whatever the others are, unread ones included; otherwise one
/// that is NULL makes all of it NULL.
fn join<T>(
    operands: &[T],
    decisive: bool,
    mut evaluate: impl FnMut(&T) -> Result<Option<bool>, NotLoaded>,
) -> Result<Option<bool>, NotLoaded> {
    let (mut not_loaded, mut all_known) = (None, true);
    for item in operands {
        match evaluate(item) {
            Ok(Some(is)) if is == decisive => return Ok(Some(decisive)),
            Ok(is) => all_known &= is.is_some(),
            Err(missing) => not_loaded = not_loaded.or(Some(missing)),
        }
    }
    match not_loaded {
        Some(missing) => Err(missing),
        None => Ok(all_known.then_some(!decisive)),
    }
}
