//! What rules do with expressions beyond asking: they name parts, gather numbers over many messages, and look at what
//! concerns the device apart from what concerns the message.

use std::collections::BTreeMap;

use super::parse::{self, Bounds};
use super::{Aggregate, BadExpr, Comparison, Expr, Literal, Name, Node, Root, Subject, Unread, Value, Words};

/// Numbers that are gathered in a window.
#[derive(Clone, Debug, PartialEq)]
pub struct Gathered {
    pub of: Expr,
    /// Only whether values differ is asked, so that texts count, too.
    pub by_digest: bool,
}

impl Gathered {
    /// What a message adds; `None`: nothing that is a number.
    ///
    /// # Errors
    /// It was not read yet.
    pub fn value(&self, subject: &dyn Subject) -> Result<Option<f64>, Unread> {
        Ok(match self.of.value(subject)? {
            Value::Number(number) => Some(number.double()),
            Value::Bool(is) => Some(f64::from(u8::from(is))),
            value @ (Value::Text(_) | Value::Json(_)) if self.by_digest => {
                // What a double holds exactly.
                let digest = xxhash_rust::xxh3::xxh3_64(value.to_json().as_bytes()) >> 11;
                Some(digest as f64)
            }
            _ => None,
        })
    }
}

impl Expr {
    /// Any value, not only conditions.
    ///
    /// # Errors
    /// As [`Expr::parse`].
    pub fn formula(text: &str, words: Words) -> Result<Self, BadExpr> {
        parse::formula(text, words, Bounds::GIVEN).map(Self)
    }

    /// A member of what is told.
    pub fn member(name: &str) -> Self {
        Self(Node::Name(Name {
            root: Root::Event,
            steps: vec![name.to_owned()],
        }))
    }

    /// # Errors
    /// It depends on something that was not read yet.
    pub fn value<'a>(&'a self, subject: &'a dyn Subject) -> Result<Value<'a>, Unread> {
        self.0.value(subject)
    }

    /// `None`: NULL, or neither true nor false.
    ///
    /// # Errors
    /// As [`Self::value`].
    pub fn truth(&self, subject: &dyn Subject) -> Result<Option<bool>, Unread> {
        self.0.logic(subject)
    }

    pub fn names(&self) -> Vec<Name> {
        let mut names: Vec<Name> = Vec::new();
        self.0.each_name(&mut |name| {
            if !names.contains(name) {
                names.push(name.clone());
            }
        });
        names
    }

    /// Names, and aggregates with what they are of, each with its text: what somebody wants to see who asks why.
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

    /// Puts in what was given a name.
    ///
    /// # Errors
    /// The first name that stands for nothing.
    pub fn define(&mut self, named: &BTreeMap<String, Self>) -> Result<(), String> {
        let mut unknown = None;
        self.0.change(&mut |node| {
            let Node::Name(Name { root: Root::Let, steps }) = node else {
                return;
            };
            match steps.first().and_then(|name| named.get(name)) {
                Some(Self(known)) if steps.len() == 1 => *node = known.clone(),
                _ => unknown = unknown.take().or_else(|| Some(steps.join("."))),
            }
        });
        unknown.map_or(Ok(()), Err)
    }

    /// Gives each aggregate the place of its numbers among those that are gathered.
    pub fn gather(&mut self, all: &mut Vec<Gathered>) {
        self.0.change(&mut |node| {
            if let Node::Aggregate(what, of, at) = node {
                let wanted = Gathered {
                    of: Self((**of).clone()),
                    by_digest: *what == Aggregate::Changed,
                };
                *at = all.iter().position(|known| *known == wanted).unwrap_or(all.len());
                if *at == all.len() {
                    all.push(wanted);
                }
            }
        });
    }

    pub fn has_aggregates(&self) -> bool {
        self.0.has_aggregates()
    }

    /// Whether it asks for something that one message does not have.
    pub fn compares(&self) -> bool {
        let mut compares = false;
        self.0.each_fact(&mut |node| {
            compares |= matches!(node, Node::Aggregate(what, ..) if what.compares());
        });
        compares
    }

    /// Whether it needs the value before the last one.
    pub fn uses_previous(&self) -> bool {
        let mut uses = false;
        self.0.each_fact(&mut |node| {
            uses |= matches!(node, Node::Aggregate(Aggregate::Lag | Aggregate::Changed, ..));
        });
        uses
    }

    /// What can be judged by the device alone, and the rest; each is true of everything where it is `None`.
    pub fn apart(self) -> (Option<Self>, Option<Self>) {
        let terms = match self.0 {
            Node::All(terms) => terms,
            other => vec![other],
        };
        let terms = terms
            .into_iter()
            .filter(|term| !matches!(term, Node::Literal(Literal::Bool(true))));
        let (device, rest): (Vec<Node>, Vec<Node>) = terms.partition(|term| {
            let mut is_of_device = true;
            term.each_name(&mut |name| is_of_device &= name.root.is_of_device());
            is_of_device
        });
        let join = |mut nodes: Vec<Node>| match nodes.len() {
            0 => None,
            1 => nodes.pop().map(Self),
            _ => Some(Self(Node::All(nodes))),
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

impl Node {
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
            (Self::Compare(value, Comparison::Equal, item), Self::In(other, others)) => {
                value == other && others.contains(item)
            }
            _ => false,
        }
    }

    /// Innermost first; what is put in is not looked at again.
    fn change(&mut self, change: &mut dyn FnMut(&mut Self)) {
        match self {
            Self::Literal(_) | Self::Name(_) => {}
            Self::Compare(left, _, right) | Self::Math(left, _, right) => {
                left.change(change);
                right.change(change);
            }
            Self::In(of, list) => {
                of.change(change);
                list.iter_mut().for_each(|node| node.change(change));
            }
            Self::Like(of, _) | Self::Is(of, _) | Self::Not(of) | Self::Aggregate(_, of, _) => of.change(change),
            Self::All(nodes) | Self::Any(nodes) | Self::Call(_, nodes) => {
                nodes.iter_mut().for_each(|node| node.change(change));
            }
        }
        change(self);
    }

    fn each_fact(&self, tell: &mut dyn FnMut(&Self)) {
        self.walk(&mut |node| {
            let is_fact = matches!(node, Self::Name(_) | Self::Aggregate(..));
            if is_fact {
                tell(node);
            }
            !is_fact
        });
    }

    pub(super) fn has_aggregates(&self) -> bool {
        let mut has = false;
        self.each_fact(&mut |node| has |= matches!(node, Self::Aggregate(..)));
        has
    }
}
