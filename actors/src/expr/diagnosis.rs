//! Explains why an expression has no result. Runs only after an evaluation returned NULL, and allocates only when
//! formatting the description.

use serde_json::Value as Json;

use super::{Expr, ExprNode, ExprSubject, ExprValue, FieldPath, NameRoot};

/// In ascending order of priority: of several causes, the highest is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum NullKind {
    MissingValue,
    /// A division by zero, or an overflow.
    Arithmetic,
    /// The table, the row or the column does not exist.
    TableLookup,
    WrongType,
}

/// The part of an expression that caused a NULL.
#[derive(Clone, Copy, Debug)]
pub struct NullCause<'a> {
    pub kind: NullKind,
    node: &'a ExprNode,
}

impl Expr {
    /// The reason the expression has no usable result for `subject`. A non-NULL result counts as a wrong type. Returns
    /// `None` if the only NULL is an aggregate whose window has too few values.
    pub fn null_cause(&self, subject: &dyn ExprSubject) -> Option<NullCause<'_>> {
        self.0.null_cause(subject)
    }
}

impl<'a> NullCause<'a> {
    /// The name that has no value, if that is the cause.
    pub fn name(&self) -> Option<&'a FieldPath> {
        match self.node {
            ExprNode::Name(name) => Some(name),
            _ => None,
        }
    }

    /// Describes the cause. Mentions types but never values, which may be confidential.
    pub fn describe(&self, subject: &dyn ExprSubject) -> String {
        let node = self.node;
        match self.kind {
            NullKind::MissingValue | NullKind::TableLookup => format!("{node} has no value"),
            NullKind::Arithmetic => format!("{node} divides by zero or overflows"),
            NullKind::WrongType => {
                let typed = |node: &ExprNode| format!("{node} is {}", type_name(node.value(subject).ok()));
                let mut operands = Vec::new();
                node.each_operand(&mut |operand| {
                    if !matches!(operand, ExprNode::Literal(_)) {
                        operands.push(typed(operand));
                    }
                });
                if operands.is_empty() {
                    typed(node)
                } else {
                    format!("{} in {node}", operands.join(" and "))
                }
            }
        }
    }
}

fn type_name(value: Option<ExprValue<'_>>) -> &'static str {
    match value {
        None | Some(ExprValue::Null) => "NULL",
        Some(ExprValue::Bool(_)) => "a boolean",
        Some(ExprValue::Number(_)) => "a number",
        Some(ExprValue::Text(_)) => "text",
        Some(ExprValue::Version(_)) => "a version",
        Some(ExprValue::Json(Json::Array(_))) => "an array",
        Some(ExprValue::Json(_)) => "an object",
    }
}

impl ExprNode {
    fn null_cause(&self, subject: &dyn ExprSubject) -> Option<NullCause<'_>> {
        let is_null = |node: &Self| matches!(node.value(subject), Ok(ExprValue::Null) | Err(_));
        let is_number = |node: &Self| matches!(node.value(subject), Ok(ExprValue::Number(_)));
        let kind = match self {
            _ if !is_null(self) => NullKind::WrongType,
            Self::Aggregate(..) => return None,
            Self::Name(name) if name.root == NameRoot::Table => NullKind::TableLookup,
            Self::Name(_) => NullKind::MissingValue,
            Self::Math(left, _, right) if is_number(left) && is_number(right) => NullKind::Arithmetic,
            _ => {
                let (mut has_null_operand, mut worst) = (false, None::<NullCause<'_>>);
                self.each_operand(&mut |operand| {
                    if is_null(operand) {
                        has_null_operand = true;
                        let causes = operand.null_cause(subject).into_iter().chain(worst);
                        worst = causes.max_by_key(|cause| cause.kind);
                    }
                });
                if has_null_operand {
                    return worst;
                }
                NullKind::WrongType
            }
        };
        Some(NullCause { kind, node: self })
    }

    fn each_operand<'a>(&'a self, visit: &mut dyn FnMut(&'a Self)) {
        match self {
            Self::Literal(_) | Self::Name(_) | Self::Aggregate(..) => {}
            Self::Compare(left, _, right) | Self::Math(left, _, right) => {
                visit(left);
                visit(right);
            }
            Self::In(inner, list) => {
                visit(inner);
                list.iter().for_each(visit);
            }
            Self::Like(inner, _) | Self::IsPredicate(inner, _) | Self::Not(inner) => visit(inner),
            Self::All(nodes) | Self::Any(nodes) | Self::Call(_, nodes) => nodes.iter().for_each(visit),
        }
    }
}
