//! Evaluates expressions against a live event, in the JSON form that clients receive.

use serde_json::Value as Json;

use super::{Expr, ExprSubject, ExprValue, FieldPath, NameRoot, NotLoaded, NullKind};

struct EventFacts<'a>(&'a Json);

impl ExprSubject for EventFacts<'_> {
    fn value(&self, name: &FieldPath) -> Result<ExprValue<'_>, NotLoaded> {
        let found = match name.root {
            NameRoot::Event => super::lookup(self.0, &name.steps),
            _ => None,
        };
        Ok(ExprValue::of_json(found))
    }
}

impl Expr {
    /// Whether the expression, parsed with [`super::ExprDialect::Event`], is true for the event.
    pub fn selects_event(&self, event: &Json) -> bool {
        self.matches(&EventFacts(event)) == Ok(true)
    }

    /// As [`Self::selects_event`]; `None` if a wrong type or an arithmetic error leaves it undecided. A missing value
    /// is not an error: the event is not selected.
    pub fn evaluate_event(&self, event: &Json) -> Option<bool> {
        let facts = EventFacts(event);
        self.truth(&facts).ok().flatten().or_else(|| {
            let is_missing = self
                .null_cause(&facts)
                .is_none_or(|cause| cause.kind == NullKind::MissingValue);
            is_missing.then_some(false)
        })
    }
}
