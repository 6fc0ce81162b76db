//! Recognizes conditions that differ only in spelling or in the order of their terms.

use std::collections::BTreeSet;

use super::{ComparisonOp, Expr, ExprNode, ExprNumber, Literal};

impl Expr {
    /// Conditions with the same normal form select the same subjects. It is not an expression. The ids of standing
    /// assignments are derived from it.
    pub fn normal_form(&self) -> String {
        normal_form(&self.0)
    }
}

fn normal_form(node: &ExprNode) -> String {
    use ComparisonOp::*;
    match node {
        ExprNode::All(_) => set("and", terms(node)),
        ExprNode::Any(_) | ExprNode::In(..) => set("or", terms(node)),
        ExprNode::Not(operand) => format!("not({})", normal_form(operand)),
        ExprNode::Compare(left, comparison, right) => {
            let (left, right) = (normal_form(left), normal_form(right));
            match comparison {
                Equal => equality(left, right),
                NotEqual => format!("not({})", equality(left, right)),
                Less => format!("lt({left}, {right})"),
                Greater => format!("lt({right}, {left})"),
                LessOrEqual => format!("le({left}, {right})"),
                GreaterOrEqual => format!("le({right}, {left})"),
            }
        }
        ExprNode::Literal(Literal::Number(ExprNumber::Double(number))) if number.abs() < 1e15 => number.to_string(),
        other => other.to_string(),
    }
}

/// The terms of a conjunction or a disjunction, including those of nested ones of the same kind.
fn terms(node: &ExprNode) -> BTreeSet<String> {
    let of_child = |child: &ExprNode| match (node, child) {
        (ExprNode::All(_), ExprNode::All(_)) | (ExprNode::Any(_), ExprNode::Any(_) | ExprNode::In(..)) => terms(child),
        _ => BTreeSet::from([normal_form(child)]),
    };
    match node {
        ExprNode::All(children) | ExprNode::Any(children) => children.iter().flat_map(of_child).collect(),
        ExprNode::In(operand, list) => {
            let equals = |item| equality(normal_form(operand), normal_form(item));
            list.iter().map(equals).collect()
        }
        other => BTreeSet::from([normal_form(other)]),
    }
}

fn set(operator: &str, terms: BTreeSet<String>) -> String {
    match &Vec::from_iter(terms)[..] {
        [only] => only.clone(),
        terms => format!("{operator}({})", terms.join(", ")),
    }
}

fn equality(left: String, right: String) -> String {
    let mut sides = [left, right];
    sides.sort();
    format!("eq({})", sides.join(", "))
}

#[cfg(test)]
mod tests {
    use crate::expr::{Expr, ExprDialect};

    #[test]
    fn only_equivalent_conditions_have_the_same_normal_form() {
        for (one, other, is_same) in [
            ("tags.kind='pump'", "( tags.\"kind\"  =\n'pump' )", true),
            ("tags.a = 1 and tags.b > 2", "2.0 < tags.b AND 1 = tags.a", true),
            (
                "tags.a IN (1, 2) OR connected",
                "connected OR (tags.a = 2 OR tags.a = 1)",
                true,
            ),
            ("tags.a != 1", "NOT tags.a = 1", true),
            ("tags.a IN ('x')", "tags.a = 'x'", true),
            ("tags.a = 'x y'", "tags.a = 'x  y'", false),
            ("tags.a = 1", "tags.a = '1'", false),
            ("tags.a < 1", "1 < tags.a", false),
            ("tags.a = 1 OR connected", "tags.a = 1 AND connected", false),
        ] {
            let [left, right] = [one, other].map(|text| Expr::parse(text, ExprDialect::Device).unwrap().normal_form());
            assert_eq!(left == right, is_same, "{left} and {right}");
        }
    }
}
