//! What a device must hold for a condition to be true: most are passed over without reading JSON.
//!
//! Certain of whom it rules out, and of nobody else. A text may be written with `\` in more than one way, so a document
//! with one is never ruled out by its text.

use super::functions::Function;
use super::path::index_of;
use super::prints::{Place, Print};
use super::{Comparison, Expr, Is, Literal, Name, Node, Root};
use crate::device::{Section, MODEL};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Clue {
    /// The device has this print, and the document of this section holds this text.
    Holds(Print, Option<(Section, String)>),
    All(Vec<Clue>),
    Any(Vec<Clue>),
}

impl Expr {
    /// `None`: it may be true whatever the documents hold.
    pub fn clue(&self) -> Option<Clue> {
        self.0.clue()
    }
}

impl Clue {
    /// Whether the condition may be true of a device with these documents, in the order of [`Section::ALL`].
    pub fn fits(&self, documents: &[Option<&str>; 3]) -> bool {
        match self {
            Self::Holds(_, None) => true,
            Self::Holds(_, Some((section, part))) => documents[*section as usize]
                .is_some_and(|document| document.contains(part.as_str()) || document.contains('\\')),
            Self::All(clues) => clues.iter().all(|clue| clue.fits(documents)),
            Self::Any(clues) => clues.iter().any(|clue| clue.fits(documents)),
        }
    }

    /// Whether the condition may be true of one of the devices who have these prints together.
    pub fn may_fit(&self, has: &impl Fn(Print) -> bool) -> bool {
        match self {
            Self::Holds(print, _) => has(*print),
            Self::All(clues) => clues.iter().all(|clue| clue.may_fit(has)),
            Self::Any(clues) => clues.iter().any(|clue| clue.may_fit(has)),
        }
    }

    fn all(clues: impl IntoIterator<Item = Option<Self>>) -> Option<Self> {
        let mut clues: Vec<Self> = clues.into_iter().flatten().collect();
        match clues.len() {
            0 | 1 => clues.pop(),
            _ => Some(Self::All(clues)),
        }
    }

    fn any(clues: impl IntoIterator<Item = Option<Self>>) -> Option<Self> {
        clues.into_iter().collect::<Option<_>>().map(Self::Any)
    }
}

impl Node {
    /// Of what makes it true.
    fn clue(&self) -> Option<Clue> {
        match self {
            Self::Compare(left, Comparison::Equal, right) => {
                let same = left.is(right).or_else(|| right.is(left));
                same.or_else(|| Clue::all([left.is_there(), right.is_there()]))
            }
            Self::Compare(left, _, right) => Clue::all([left.is_there(), right.is_there()]),
            Self::In(of, list) => {
                let same = list.iter().map(|item| of.is(item));
                Clue::any(same).or_else(|| of.is_there())
            }
            Self::Like(of, _) => of.is_there(),
            Self::Is(of, Is::True) => of.clue(),
            Self::All(nodes) => Clue::all(nodes.iter().map(Self::clue)),
            Self::Any(nodes) => Clue::any(nodes.iter().map(Self::clue)),
            Self::Name(name) => name.is(&Literal::Bool(true)),
            Self::Not(of) => match &**of {
                Self::Name(name) => name.is(&Literal::Bool(false)),
                _ => None,
            },
            Self::Call(Function::Coalesce, _)
            | Self::Literal(_)
            | Self::Is(..)
            | Self::Math(..)
            | Self::Aggregate(..) => None,
            Self::Call(_, given) => Clue::all(given.iter().map(Self::is_there)),
        }
    }

    /// Of what makes it anything but NULL.
    fn is_there(&self) -> Option<Clue> {
        match self {
            Self::Name(name) => {
                let (section, member) = (name.section()?, name.member()?);
                let print = Place::within(section, member).print();
                Some(Clue::Holds(print, Some((section, quoted(member)?))))
            }
            Self::Call(function, given) if function.is_strict() => Clue::all(given.iter().map(Self::is_there)),
            _ => None,
        }
    }

    /// Of what makes a name equal to a value.
    fn is(&self, other: &Self) -> Option<Clue> {
        match (self, other) {
            (Self::Name(name), Self::Literal(value)) => name.is(value),
            _ => None,
        }
    }
}

impl Name {
    /// By which the document calls its value.
    fn member(&self) -> Option<&str> {
        match self.root {
            Root::Model => Some(MODEL),
            // The index does not cover the items of arrays.
            _ if self.steps.iter().skip(1).any(|step| index_of(step).is_some()) => None,
            _ => self.steps.last().map(String::as_str),
        }
    }

    fn is(&self, value: &Literal) -> Option<Clue> {
        if matches!(self.root, Root::Id | Root::Event | Root::Table | Root::Let) {
            return None;
        }
        let Some(section) = self.section() else {
            return Some(Clue::Holds(Place::of(self.root).with_literal(value), None));
        };
        let member = self.member()?;
        // The text stands in its document as JSON writes it; numbers are written in many ways.
        let part = match value {
            Literal::Text(text) => quoted(text)?,
            Literal::Bool(_) | Literal::Number(_) => quoted(member)?,
        };
        let print = Place::within(section, member).with_literal(value);
        Some(Clue::Holds(print, Some((section, part))))
    }
}

fn quoted(text: &str) -> Option<String> {
    serde_json::to_string(text).ok()
}
