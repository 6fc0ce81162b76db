//! Extracts the parts of an expression that an index can answer without evaluating each device: simple conditions and
//! the id prefix.

use super::functions::Function;
use super::{ComparisonOp, Expr, ExprNode, FieldPath, Literal, NameRoot};
use crate::device::RegistrationStatus;
use crate::id::DeviceId;

/// The basic filters of the device list. All filters that are set must match.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeviceFilters {
    pub id_prefix: Option<String>,
    pub status: Option<RegistrationStatus>,
    pub connected: Option<bool>,
    pub gateway: Option<DeviceId>,
    pub enrolled: Option<String>,
}

fn name(root: NameRoot) -> Box<ExprNode> {
    Box::new(ExprNode::Name(FieldPath {
        root,
        steps: Vec::new(),
    }))
}

fn text(text: impl ToString) -> ExprNode {
    ExprNode::Literal(Literal::Text(text.to_string()))
}

impl DeviceFilters {
    /// Converts the filters to an expression. `None` means all devices.
    pub fn expr(&self) -> Option<Expr> {
        let equal = |root, value| ExprNode::Compare(name(root), ComparisonOp::Equal, Box::new(value));
        let id = |prefix| ExprNode::Call(Function::StartsWith, vec![*name(NameRoot::Id), text(prefix)]);
        let status = |status| match status {
            RegistrationStatus::Enabled => "enabled",
            RegistrationStatus::Disabled => "disabled",
        };
        let connected = |is| {
            if is {
                *name(NameRoot::Connected)
            } else {
                ExprNode::Not(name(NameRoot::Connected))
            }
        };
        let terms = [
            self.id_prefix.as_ref().map(id),
            self.status.map(|is| equal(NameRoot::Status, text(status(is)))),
            self.connected.map(connected),
            self.gateway.as_ref().map(|id| equal(NameRoot::Gateway, text(id))),
            self.enrolled
                .as_ref()
                .map(|group| equal(NameRoot::Enrolled, text(group))),
        ];
        let mut terms: Vec<ExprNode> = terms.into_iter().flatten().collect();
        match terms.len() {
            0 => None,
            1 => terms.pop().map(Expr),
            _ => Some(Expr(ExprNode::All(terms))),
        }
    }
}

impl Expr {
    /// Matches the children of these devices.
    pub fn gateway_in<'a>(gateways: impl IntoIterator<Item = &'a DeviceId>) -> Self {
        Self(ExprNode::In(
            name(NameRoot::Gateway),
            gateways.into_iter().map(text).collect(),
        ))
    }

    /// Converts the expression to [`DeviceFilters`]. Returns `None` if they cannot represent it.
    pub fn terms(&self) -> Option<DeviceFilters> {
        let mut terms = DeviceFilters::default();
        for node in self.conjuncts() {
            let is_first = match node {
                ExprNode::Name(name) if name.root == NameRoot::Connected => terms.connected.replace(true).is_none(),
                ExprNode::Not(of) => match &**of {
                    ExprNode::Name(name) if name.root == NameRoot::Connected => {
                        terms.connected.replace(false).is_none()
                    }
                    _ => return None,
                },
                ExprNode::Call(Function::StartsWith, _) => terms.id_prefix.replace(implied_id_prefix(node)?).is_none(),
                ExprNode::Compare(left, ComparisonOp::Equal, right) => match (&**left, &**right) {
                    (ExprNode::Name(name), ExprNode::Literal(Literal::Text(text))) => match name.root {
                        NameRoot::Status => {
                            let status = match text.as_str() {
                                "enabled" => RegistrationStatus::Enabled,
                                _ => RegistrationStatus::Disabled,
                            };
                            terms.status.replace(status).is_none()
                        }
                        NameRoot::Gateway => terms.gateway.replace(DeviceId::parse(text).ok()?).is_none(),
                        NameRoot::Enrolled => terms.enrolled.replace(text.clone()).is_none(),
                        _ => return None,
                    },
                    (ExprNode::Name(name), ExprNode::Literal(Literal::Bool(is)))
                        if name.root == NameRoot::Connected =>
                    {
                        terms.connected.replace(*is).is_none()
                    }
                    _ => return None,
                },
                _ => return None,
            };
            if !is_first {
                return None;
            }
        }
        Some(terms)
    }

    /// The id prefix shared by all devices that can match; empty if the expression implies none.
    pub fn id_prefix(&self) -> String {
        let prefixes = self.conjuncts().iter().filter_map(implied_id_prefix);
        prefixes.max_by_key(String::len).unwrap_or_default()
    }
}

fn is_id(node: &ExprNode) -> bool {
    matches!(node, ExprNode::Name(name) if name.root == NameRoot::Id)
}

/// The id prefix implied by a single condition.
fn implied_id_prefix(node: &ExprNode) -> Option<String> {
    let literal = |node: &ExprNode| match node {
        ExprNode::Literal(Literal::Text(text)) => Some(text.clone()),
        _ => None,
    };
    match node {
        ExprNode::Call(Function::StartsWith, args) => match args.as_slice() {
            [of, prefix] if is_id(of) => literal(prefix),
            _ => None,
        },
        ExprNode::Compare(left, ComparisonOp::Equal, right) if is_id(left) => literal(right),
        ExprNode::Compare(left, ComparisonOp::Equal, right) if is_id(right) => literal(left),
        ExprNode::Like(of, pattern) if is_id(of) => Some(pattern.literal_prefix()),
        ExprNode::In(of, list) if is_id(of) => {
            let ids: Option<Vec<String>> = list.iter().map(literal).collect();
            ids?.into_iter().reduce(|a, b| {
                let same = a.chars().zip(b.chars()).take_while(|(a, b)| a == b);
                same.map(|(a, _)| a).collect()
            })
        }
        _ => None,
    }
}
