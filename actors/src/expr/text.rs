//! Formats an expression as canonical text: native dialect, minimal parentheses. The text parses back to the same
//! expression.

use std::fmt::{self, Display, Formatter, Write as _};

use super::functions::Function;
use super::parse::is_keyword;
use super::path::is_subscript;
use super::{ComparisonOp, Expr, ExprNode, FieldPath, IsPredicate, Literal, NameRoot};

impl Display for Expr {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Precedence levels. A child node needs parentheses if its precedence is lower than its position requires.
const ANY: u8 = 0;
const ALL: u8 = 1;
const NOT: u8 = 2;
const COMPARISON: u8 = 3;
const SUM: u8 = 4;
const PRODUCT: u8 = 5;
const OPERAND: u8 = 6;

impl ExprNode {
    fn precedence(&self) -> u8 {
        match self {
            Self::Any(_) => ANY,
            Self::All(_) => ALL,
            Self::Not(_) => NOT,
            Self::Compare(..) | Self::In(..) | Self::Like(..) | Self::IsPredicate(..) => COMPARISON,
            Self::Math(_, math, _) if math.is_additive() => SUM,
            Self::Math(..) => PRODUCT,
            Self::Literal(_) | Self::Name(_) | Self::Call(..) | Self::Aggregate(..) => OPERAND,
        }
    }

    fn write(&self, f: &mut Formatter<'_>, min_precedence: u8) -> fmt::Result {
        if self.precedence() < min_precedence {
            write!(f, "({self})")
        } else {
            self.fmt(f)
        }
    }
}

fn list(f: &mut Formatter<'_>, nodes: &[ExprNode], separator: &str, min_precedence: u8) -> fmt::Result {
    for (at, node) in nodes.iter().enumerate() {
        if at > 0 {
            f.write_str(separator)?;
        }
        node.write(f, min_precedence)?;
    }
    Ok(())
}

impl Display for ExprNode {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Literal(Literal::Bool(is)) => write!(f, "{is}"),
            Self::Literal(Literal::Number(number)) => write!(f, "{number}"),
            Self::Literal(Literal::Text(text)) => write!(f, "'{}'", text.replace('\'', "''")),
            Self::Name(name) => name.fmt(f),
            Self::Compare(left, comparison, right) => {
                left.write(f, SUM)?;
                f.write_str(match comparison {
                    ComparisonOp::Equal => " = ",
                    ComparisonOp::NotEqual => " <> ",
                    ComparisonOp::Less => " < ",
                    ComparisonOp::LessOrEqual => " <= ",
                    ComparisonOp::Greater => " > ",
                    ComparisonOp::GreaterOrEqual => " >= ",
                })?;
                right.write(f, SUM)
            }
            Self::Math(left, math, right) => {
                let own = self.precedence();
                left.write(f, own)?;
                write!(f, " {} ", math.symbol())?;
                right.write(f, own + 1)
            }
            Self::Aggregate(super::Aggregate::PredictLinear(ms), of, _) => {
                let ahead = crate::wire::duration::show(std::time::Duration::from_millis(*ms));
                write!(f, "predict_linear({of}, '{ahead}')")
            }
            Self::Aggregate(aggregate, of, _) => match &**of {
                Self::Literal(Literal::Bool(true)) => write!(f, "{}()", aggregate.name()),
                of => write!(f, "{}({of})", aggregate.name()),
            },
            Self::In(of, items) => {
                of.write(f, OPERAND)?;
                f.write_str(" IN (")?;
                list(f, items, ", ", OPERAND)?;
                f.write_char(')')
            }
            Self::Like(of, pattern) => {
                of.write(f, OPERAND)?;
                write!(f, " LIKE '{pattern}'")
            }
            Self::IsPredicate(of, is) => {
                of.write(f, OPERAND)?;
                f.write_str(match is {
                    IsPredicate::Null => " IS NULL",
                    IsPredicate::True => " IS TRUE",
                    IsPredicate::False => " IS FALSE",
                })
            }
            Self::Not(of) => {
                f.write_str("NOT ")?;
                of.write(f, NOT)
            }
            Self::All(nodes) => list(f, nodes, " AND ", NOT),
            Self::Any(nodes) => list(f, nodes, " OR ", ALL),
            Self::Call(Function::Cast(to), args) => {
                f.write_str("CAST(")?;
                list(f, args, ", ", ANY)?;
                write!(f, " AS {})", to.name())
            }
            Self::Call(function, args) => {
                write!(f, "{}(", function.name())?;
                list(f, args, ", ", ANY)?;
                f.write_char(')')
            }
        }
    }
}

impl Display for FieldPath {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        if self.is_conformance() {
            return f.write_str(super::CONFORMS);
        }
        // Event fields and rule variables have no root prefix: the name starts with the first step.
        let steps = match (self.root, self.steps.as_slice()) {
            (NameRoot::Event | NameRoot::Let, [first, rest @ ..]) => {
                f.write_str(first)?;
                rest
            }
            (root, steps) => {
                f.write_str(root.text())?;
                steps
            }
        };
        steps.iter().try_for_each(|step| {
            let is_plain = step.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') && !step.is_empty();
            match is_plain && !is_keyword(step) {
                true => write!(f, ".{step}"),
                false if is_subscript(step) => f.write_str(step),
                false => write!(f, ".\"{}\"", step.replace('"', "\"\"")),
            }
        })
    }
}
