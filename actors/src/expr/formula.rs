//! Expression features that rules need beyond conditions: named subexpressions, aggregate inputs collected over many
//! messages, and splitting a condition into its device part and its message part.

use std::collections::BTreeMap;

use super::parse::{self, ParseLimits};
use super::{
    Aggregate, ComparisonOp, Expr, ExprDialect, ExprNode, ExprParseError, ExprSubject, ExprValue, FieldPath, Literal,
    NameRoot, NotLoaded,
};
use crate::sums::RunningStats;
use crate::time::Timestamp;

/// An expression whose values are collected in a window, as input to aggregates.
#[derive(Clone, Debug, PartialEq)]
pub struct AggregateInput {
    pub expr: Expr,
    /// Only changes of the value matter, so non-numeric values are included by their digest.
    pub by_digest: bool,
    /// Its statistics include a trend.
    pub has_trend: bool,
    /// It is watched by an anomaly detector instead of a window.
    pub is_detected: bool,
}

impl AggregateInput {
    /// The statistics of one value.
    pub fn stats(&self, at: Timestamp, value: f64) -> RunningStats {
        if self.has_trend {
            RunningStats::with_trend(at, value)
        } else {
            RunningStats::of(at, value)
        }
    }

    /// The number that a message contributes, or `None` if its value is not numeric.
    pub fn value(&self, subject: &dyn ExprSubject) -> Result<Option<f64>, NotLoaded> {
        Ok(match self.expr.value(subject)? {
            ExprValue::Number(number) => Some(number.to_f64()),
            ExprValue::Bool(is) => Some(f64::from(u8::from(is))),
            value @ (ExprValue::Text(_) | ExprValue::Json(_)) if self.by_digest => {
                // Keep 53 bits, which a double represents exactly.
                let digest = xxhash_rust::xxh3::xxh3_64(value.to_json().as_bytes()) >> 11;
                Some(digest as f64)
            }
            _ => None,
        })
    }
}

impl Expr {
    /// Parses an expression of any type, not only a condition.
    pub fn formula(text: &str, words: ExprDialect) -> Result<Self, ExprParseError> {
        parse::formula(text, words, ParseLimits::USER_INPUT).map(Self)
    }

    /// An expression that reads a top-level field of the event.
    pub fn member(name: &str) -> Self {
        Self(ExprNode::Name(FieldPath {
            root: NameRoot::Event,
            steps: vec![name.to_owned()],
        }))
    }

    pub fn value<'a>(&'a self, subject: &'a dyn ExprSubject) -> Result<ExprValue<'a>, NotLoaded> {
        self.0.value(subject)
    }

    /// Returns `None` for NULL or a non-boolean value.
    pub fn truth(&self, subject: &dyn ExprSubject) -> Result<Option<bool>, NotLoaded> {
        self.0.truth_value(subject)
    }

    pub fn names(&self) -> Vec<FieldPath> {
        let mut names: Vec<FieldPath> = Vec::new();
        self.0.each_name(&mut |name| {
            if !names.contains(name) {
                names.push(name.clone());
            }
        });
        names
    }

    /// The distinct names and aggregate calls in the expression, each with its text. Used to explain a rule's result.
    pub fn facts(&self) -> Vec<(String, Self)> {
        let mut facts: Vec<(String, Self)> = Vec::new();
        self.0.each_fact(&mut |node| {
            let text = node.to_string();
            if !facts.iter().any(|(known, _)| *known == text) {
                facts.push((text, Self(node.clone())));
            }
        });
        facts
    }

    /// Replaces each reference to a named subexpression with its definition.
    ///
    /// # Errors
    /// Returns the first undefined name.
    pub fn substitute(&mut self, definitions: &BTreeMap<String, Self>) -> Result<(), String> {
        let mut unknown = None;
        self.0.transform(&mut |node| {
            let ExprNode::Name(FieldPath {
                root: NameRoot::Let,
                steps,
            }) = node
            else {
                return;
            };
            match steps.first().and_then(|name| definitions.get(name)) {
                Some(Self(known)) if steps.len() == 1 => *node = known.clone(),
                None if *steps == [super::COMPONENT] => *node = Self::member(super::COMPONENT).0,
                None if *steps == [NameRoot::Profile.text()] => {
                    let (root, steps) = (NameRoot::Profile, Vec::new());
                    *node = ExprNode::Name(FieldPath { root, steps });
                }
                _ => unknown = unknown.take().or_else(|| Some(steps.join("."))),
            }
        });
        unknown.map_or(Ok(()), Err)
    }

    /// Replaces the event field `device` with the device field `id`, which has the same value.
    pub fn replace_device_with_id(&mut self) {
        self.0.transform(&mut |node| match node {
            ExprNode::Name(name) if name.root == NameRoot::Event && name.steps == ["device"] => {
                (name.root, name.steps) = (NameRoot::Id, Vec::new());
            }
            _ => {}
        });
    }

    /// Assigns each aggregate the index of its input in `all`, adding inputs as needed.
    pub fn collect_aggregate_inputs(&mut self, all: &mut Vec<AggregateInput>) {
        self.0.transform(&mut |node| {
            if let ExprNode::Aggregate(aggregate, operand, at) = node {
                let input = AggregateInput {
                    expr: Self((**operand).clone()),
                    by_digest: *aggregate == Aggregate::Changed,
                    has_trend: matches!(aggregate, Aggregate::PredictLinear(_)),
                    is_detected: aggregate.is_detector(),
                };
                *at = all.iter().position(|known| *known == input).unwrap_or(all.len());
                if *at == all.len() {
                    all.push(input);
                }
            }
        });
    }

    /// The name whose unit the result has, if the expression is that name or an aggregate of it.
    pub fn unit_source(&self) -> Option<&FieldPath> {
        let node = match &self.0 {
            ExprNode::Aggregate(aggregate, operand, _) if aggregate.keeps_unit() => operand,
            node => node,
        };
        match node {
            ExprNode::Name(name) => Some(name),
            _ => None,
        }
    }

    pub fn has_detectors(&self) -> bool {
        let mut has = false;
        self.0.each_fact(&mut |node| {
            has |= matches!(node, ExprNode::Aggregate(aggregate, ..) if aggregate.is_detector())
        });
        has
    }

    /// Whether missing readings can make the condition true by lowering a `count` or changing a `sum`.
    pub fn depends_on_totals(&self) -> bool {
        self.0.depends_on_totals()
    }

    pub fn has_aggregates(&self) -> bool {
        self.0.has_aggregates()
    }

    /// Whether it contains an aggregate that needs at least two values.
    pub fn needs_two_values(&self) -> bool {
        let mut needs_two_values = false;
        self.0.each_fact(&mut |node| {
            needs_two_values |= matches!(node, ExprNode::Aggregate(aggregate, ..) if aggregate.needs_two_values());
        });
        needs_two_values
    }

    /// Whether it needs the second-to-last value.
    pub fn uses_previous(&self) -> bool {
        let mut uses = false;
        self.0.each_fact(&mut |node| {
            uses |= matches!(node, ExprNode::Aggregate(Aggregate::Lag | Aggregate::Changed, ..));
        });
        uses
    }

    /// Splits the condition into the terms that depend only on the device, and the rest. `None` means always true.
    pub fn split_device_terms(self) -> (Option<Self>, Option<Self>) {
        let terms = match self.0 {
            ExprNode::All(terms) => terms,
            other => vec![other],
        };
        let terms = terms
            .into_iter()
            .filter(|term| !matches!(term, ExprNode::Literal(Literal::Bool(true))));
        let (device, rest): (Vec<ExprNode>, Vec<ExprNode>) = terms.partition(|term| {
            let mut is_device_only = true;
            term.each_name(&mut |name| is_device_only &= name.root.is_device_field());
            is_device_only
        });
        let join = |mut nodes: Vec<ExprNode>| match nodes.len() {
            0 => None,
            1 => nodes.pop().map(Self),
            _ => Some(Self(ExprNode::All(nodes))),
        };
        (join(device), join(rest))
    }
}

impl Expr {
    /// Whether `other` is true whenever this is, as far as `AND`, `OR` and `IN` lists show. `false`: it is unknown.
    pub fn implies(&self, other: &Self) -> bool {
        self.0.implies(&other.0)
    }
}

impl ExprNode {
    fn implies(&self, other: &Self) -> bool {
        match (self, other) {
            _ if self == other => true,
            (_, Self::All(terms)) => terms.iter().all(|term| self.implies(term)),
            (Self::Any(terms), _) => terms.iter().all(|term| term.implies(other)),
            (Self::All(terms), _) => {
                let is_alternative = matches!(other, Self::Any(others) if others.contains(self));
                is_alternative || terms.iter().any(|term| term.implies(other))
            }
            (_, Self::Any(terms)) => terms.iter().any(|term| self.implies(term)),
            (Self::In(value, items), Self::In(other, others)) => {
                value == other && items.iter().all(|item| others.contains(item))
            }
            (Self::Compare(value, ComparisonOp::Equal, item), Self::In(other, others)) => {
                value == other && others.contains(item)
            }
            _ => false,
        }
    }

    /// Transforms the tree bottom-up. Replacement nodes are not visited again.
    fn transform(&mut self, visit: &mut dyn FnMut(&mut Self)) {
        match self {
            Self::Literal(_) | Self::Name(_) => {}
            Self::Compare(left, _, right) | Self::Math(left, _, right) => {
                left.transform(visit);
                right.transform(visit);
            }
            Self::In(operand, list) => {
                operand.transform(visit);
                list.iter_mut().for_each(|node| node.transform(visit));
            }
            Self::Like(operand, _)
            | Self::IsPredicate(operand, _)
            | Self::Not(operand)
            | Self::Aggregate(_, operand, _) => operand.transform(visit),
            Self::All(nodes) | Self::Any(nodes) | Self::Call(_, nodes) => {
                nodes.iter_mut().for_each(|node| node.transform(visit));
            }
        }
        visit(self);
    }

    fn each_fact(&self, visit: &mut dyn FnMut(&Self)) {
        self.walk(&mut |node| {
            let is_fact = matches!(node, Self::Name(_) | Self::Aggregate(..));
            if is_fact {
                visit(node);
            }
            !is_fact
        });
    }

    fn depends_on_totals(&self) -> bool {
        use ComparisonOp::{Greater, GreaterOrEqual, Less, LessOrEqual};
        match self {
            Self::All(nodes) | Self::Any(nodes) => nodes.iter().any(Self::depends_on_totals),
            Self::Compare(larger, Greater | GreaterOrEqual, bound)
            | Self::Compare(bound, Less | LessOrEqual, larger)
                if matches!(**larger, Self::Aggregate(Aggregate::Count, ..)) =>
            {
                bound.has_totals()
            }
            _ => self.has_totals(),
        }
    }

    fn has_totals(&self) -> bool {
        let mut found = false;
        self.walk(&mut |node| {
            found |= matches!(node, Self::Aggregate(Aggregate::Count | Aggregate::Sum, ..));
            true
        });
        found
    }

    pub(super) fn has_aggregates(&self) -> bool {
        let mut has = false;
        self.each_fact(&mut |node| has |= matches!(node, Self::Aggregate(..)));
        has
    }
}
