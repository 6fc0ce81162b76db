//! The expression language for device queries, filters and rules: a subset of SQL over a device's registration, twin
//! and events.
//!
//! Evaluation is pure and reads neither disk nor clock. The [`ExprDialect`] determines which names are available, and
//! an [`ExprSubject`] supplies their values. Cost is bounded by design: there are no loops or user-defined functions,
//! and [`Expr::weight`] limits how much data an evaluation reads. The user documentation is
//! `docs/reference/expressions.md`.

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
mod normal_form;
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

/// Maximum length of an expression, in bytes.
pub const TEXT_BYTES_MAX: usize = 2048;
/// Maximum nesting depth of parentheses, function calls and NOT.
pub const DEPTH_MAX: usize = 32;
/// Maximum number of syntax nodes: names, literals, operators and function calls.
pub const NODES_MAX: usize = 256;

/// `conforms()` is a value of the message, so it is represented as an event field with this name.
pub(crate) const CONFORMS: &str = "conforms()";
/// The event field with the SenML base name or the model component of a reading.
pub(crate) const COMPONENT: &str = "component";

/// The error for an expression whose [`Expr::level`] is above the cluster's feature level.
pub fn upgrade_needed(level: Level) -> &'static str {
    if level > Level::CASTS {
        "profile and component in an expression require feature level 3; upgrade all nodes, and run `holdfast cluster \
         upgrade --finish`"
    } else {
        "anomaly detection, predict_linear(), conforms(), CAST, abs() and array indexes require all nodes to be \
         upgraded; finish the upgrade with `holdfast cluster upgrade --finish`"
    }
}

/// An expression that evaluates to true, false or NULL for a subject. Its `Display` output parses to the same
/// expression.
#[derive(Clone, Debug, PartialEq)]
pub struct Expr(ExprNode);

/// A parse error. `position` is a 1-based character index.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("at position {position}: {reason}")]
pub struct ExprParseError {
    pub position: usize,
    pub reason: String,
}

/// A node of the syntax tree. The parser rejects all other SQL constructs.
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
    /// Arithmetic; only in rules.
    Math(Box<ExprNode>, ArithmeticOp, Box<ExprNode>),
    /// An aggregate; only in rules. The last field is the index of its input; see [`Expr::gather`].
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

/// The subject has not loaded this data yet. The caller must load it and evaluate again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NotLoaded(pub NameRoot);

/// Supplies the values of names during evaluation.
pub trait ExprSubject {
    fn value(&self, name: &FieldPath) -> Result<ExprValue<'_>, NotLoaded>;

    /// The value of an aggregate over the input with this index.
    fn aggregate(&self, _function: Aggregate, _at: usize) -> ExprValue<'_> {
        ExprValue::Null
    }
}

impl FieldPath {
    /// Parses a comma-separated list of names, such as `id, tags.site`. Entire twin sections, such as `tags`, are
    /// allowed.
    pub fn parse_list(text: &str, dialect: ExprDialect) -> Result<Vec<Self>, ExprParseError> {
        parse::names(text, dialect)
    }

    /// The group label when devices are counted by this name: its value as JSON, with equal values formatted
    /// identically.
    pub fn label(&self, subject: &dyn ExprSubject) -> Result<String, NotLoaded> {
        subject.value(self).map(|value| value.to_json())
    }

    /// The path below `body`, if it names the body or a part of it.
    pub fn body_path(&self) -> Option<&[String]> {
        let (first, rest) = self.steps.split_first()?;
        (self.root == NameRoot::Event && first == "body").then_some(rest)
    }

    pub(crate) fn is_conformance(&self) -> bool {
        self.root == NameRoot::Event && self.steps == [CONFORMS]
    }

    pub(crate) fn is_component(&self) -> bool {
        self.root == NameRoot::Event && self.steps == [COMPONENT]
    }

    /// Whether it names the hidden member that tells how a model was assigned, which only nodes ask each other for.
    pub(crate) fn is_assignment_kind(&self) -> bool {
        self.root == NameRoot::Reported && self.steps.first().is_some_and(|step| step == crate::device::ASSIGNED)
    }

    /// Whether it names an entire twin section, which cannot be compared.
    pub fn is_document(&self) -> bool {
        self.root.is_document() && self.steps.is_empty()
    }
}

impl Expr {
    pub fn parse(text: &str, dialect: ExprDialect) -> Result<Self, ExprParseError> {
        parse::parse(text, dialect, parse::ParseLimits::USER_INPUT).map(Self)
    }

    /// Parses another node's `Display` output, which may be slightly longer than the user's input.
    ///
    /// # Errors
    /// Fails if the other node supports syntax that this one does not.
    pub fn parse_from_peer(text: &str, dialect: ExprDialect) -> Result<Self, ExprParseError> {
        parse::parse(text, dialect, parse::ParseLimits::RECEIVED).map(Self)
    }

    /// Whether the expression is true, as opposed to false or NULL.
    pub fn matches(&self, subject: &dyn ExprSubject) -> Result<bool, NotLoaded> {
        Ok(self.0.truth_value(subject)? == Some(true))
    }

    /// Maximum number of times that one evaluation may scan its input.
    pub fn weight(&self) -> usize {
        self.0.weight()
    }

    /// The minimum feature level at which every node can parse it.
    pub fn level(&self) -> Level {
        let mut level = Level::FIRST;
        self.0.walk(&mut |node| {
            let is_new = match node {
                ExprNode::Call(function, _) => matches!(function, Function::Abs | Function::Cast(_)),
                ExprNode::Name(name) => {
                    name.steps.iter().any(|step| path::is_subscript(step))
                        || name.is_search_only()
                        || name.is_conformance()
                }
                ExprNode::Aggregate(function, ..) => {
                    function.is_detector() || matches!(function, Aggregate::PredictLinear(_))
                }
                _ => false,
            };
            if is_new {
                level = level.max(Level::CASTS);
            }
            if matches!(node, ExprNode::Name(name) if name.is_component()) {
                level = level.max(Level::STABLE_FIELDS);
            }
            if matches!(node, ExprNode::Name(name) if name.root == NameRoot::Profile) {
                level = level.max(Level::PROFILES);
            }
            if matches!(node, ExprNode::Name(name) if name.is_assignment_kind()) {
                level = level.max(Level::MODEL_ADOPTION);
            }
            true
        });
        level
    }

    /// Matches the identities of one kind.
    pub fn of_kind(kind: crate::id::IdentityKind) -> Self {
        Self::parse(&format!("identity = '{}'", kind.name()), ExprDialect::Device).expect("the expression is valid")
    }

    /// Like [`Self::id_prefix`], but with the prefix of enrollments if only those can match.
    pub fn stored_id_prefix(&self) -> String {
        let only_enrollments = self.names_identity_kind()
            && self
                .conjuncts()
                .contains(&Self::of_kind(crate::id::IdentityKind::Enrollment).0);
        format!("{}{}", if only_enrollments { "/" } else { "" }, self.id_prefix())
    }

    /// Whether a search with this filter considers more than devices.
    pub fn names_identity_kind(&self) -> bool {
        let mut is_named = false;
        self.0.walk(&mut |node| {
            is_named |= matches!(node, ExprNode::Name(name) if name.root == NameRoot::IdentityKind);
            true
        });
        is_named
    }

    /// The conjunction of both expressions.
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

    /// Evaluates to true, false or NULL (`None`). Non-boolean values count as NULL.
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

/// SQL's three-valued AND and OR. An operand equal to `decisive` determines the result, even if others are not loaded;
/// otherwise any NULL operand makes the result NULL.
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
