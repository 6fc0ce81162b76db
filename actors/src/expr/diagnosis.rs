//! Explains why an expression has no result. Runs only after an evaluation came to NULL, and allocates only to describe.

use serde_json::Value as Json;

use super::{Expr, Name, Node, Root, Subject, Value};

/// In ascending order of importance: of several causes, the last one is reported.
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
    node: &'a Node,
}

impl Expr {
    /// Why the expression has no usable result for `subject`; a result that is not NULL counts as a wrong type.
    /// `None`: only an aggregate is NULL, because its window has too few values.
    pub fn null_cause(&self, subject: &dyn Subject) -> Option<NullCause<'_>> {
        self.0.null_cause(subject)
    }
}

impl<'a> NullCause<'a> {
    /// The name that has no value, if that is the cause.
    pub fn name(&self) -> Option<&'a Name> {
        match self.node {
            Node::Name(name) => Some(name),
            _ => None,
        }
    }

    /// Names types and never values, which may be confidential.
    pub fn describe(&self, subject: &dyn Subject) -> String {
        let node = self.node;
        match self.kind {
            NullKind::MissingValue | NullKind::TableLookup => format!("{node} has no value"),
            NullKind::Arithmetic => format!("{node} divides by zero or overflows"),
            NullKind::WrongType => {
                let typed = |node: &Node| format!("{node} is {}", type_name(node.value(subject).ok()));
                let mut operands = Vec::new();
                node.each_operand(&mut |operand| {
                    if !matches!(operand, Node::Literal(_)) {
                        operands.push(typed(operand));
                    }
                });
                match operands.is_empty() {
                    true => typed(node),
                    false => format!("{} in {node}", operands.join(" and ")),
                }
            }
        }
    }
}

fn type_name(value: Option<Value<'_>>) -> &'static str {
    match value {
        None | Some(Value::Null) => "NULL",
        Some(Value::Bool(_)) => "a boolean",
        Some(Value::Number(_)) => "a number",
        Some(Value::Text(_)) => "text",
        Some(Value::Version(_)) => "a version",
        Some(Value::Json(Json::Array(_))) => "an array",
        Some(Value::Json(_)) => "an object",
    }
}

impl Node {
    fn null_cause(&self, subject: &dyn Subject) -> Option<NullCause<'_>> {
        let is_null = |node: &Self| matches!(node.value(subject), Ok(Value::Null) | Err(_));
        let is_number = |node: &Self| matches!(node.value(subject), Ok(Value::Number(_)));
        let kind = match self {
            _ if !is_null(self) => NullKind::WrongType,
            Self::Aggregate(..) => return None,
            Self::Name(name) if name.root == Root::Table => NullKind::TableLookup,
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
            Self::In(of, list) => {
                visit(of);
                list.iter().for_each(visit);
            }
            Self::Like(of, _) | Self::Is(of, _) | Self::Not(of) => visit(of),
            Self::All(nodes) | Self::Any(nodes) | Self::Call(_, nodes) => nodes.iter().for_each(visit),
        }
    }
}
