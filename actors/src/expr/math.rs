//! Arithmetic operators, which are available only in rules.

use super::{ExprNumber, ExprValue};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ArithmeticOp {
    Plus,
    Minus,
    Times,
    Divide,
}

impl ArithmeticOp {
    pub fn symbol(self) -> &'static str {
        match self {
            Self::Plus => "+",
            Self::Minus => "-",
            Self::Times => "*",
            Self::Divide => "/",
        }
    }

    pub fn is_additive(self) -> bool {
        matches!(self, Self::Plus | Self::Minus)
    }

    /// Applies the operator. Returns NULL if an operand is not a number or the result is not finite.
    pub fn apply(self, left: &ExprValue<'_>, right: &ExprValue<'_>) -> ExprValue<'static> {
        let (ExprValue::Number(left), ExprValue::Number(right)) = (left, right) else {
            return ExprValue::Null;
        };
        let (left, right) = (left.to_f64(), right.to_f64());
        let result = match self {
            Self::Plus => left + right,
            Self::Minus => left - right,
            Self::Times => left * right,
            Self::Divide => left / right,
        };
        if result.is_finite() {
            ExprValue::Number(ExprNumber::Double(result))
        } else {
            ExprValue::Null
        }
    }
}
