//! A live event as the subject of an expression, in the form in which it is told.

use serde_json::Value as Json;

use super::{Expr, Name, Root, Subject, Unread, Value};

struct EventFacts<'a>(&'a Json);

impl Subject for EventFacts<'_> {
    fn value(&self, name: &Name) -> Result<Value<'_>, Unread> {
        let found = match name.root {
            Root::Event => super::lookup(self.0, &name.steps),
            _ => None,
        };
        Ok(Value::of_json(found))
    }
}

impl Expr {
    /// Whether it, read with [`super::Words::Event`], is true of the event.
    pub fn selects_event(&self, event: &Json) -> bool {
        self.matches(&EventFacts(event)) == Ok(true)
    }
}
