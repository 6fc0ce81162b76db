//! Compares two versions of a model. Display names, descriptions and the details of relationships are ignored.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::Serialize;

use crate::metamodel::ElementClass;
use crate::model::DeviceModel;
use crate::schema::{ElementAttributes, LinkedElement, SchemaShape};
use crate::syntax::join_path;

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ModelChange {
    /// A path such as `thermostat1.limits.high`, `samples[]`, `counters.*` or `reboot.request`.
    pub path: String,
    /// `added`, `removed` or `changed`.
    pub change: &'static str,
    pub detail: String,
    /// Whether data or a request that matches the old model may be invalid, or have another meaning, in the new one.
    pub breaking: bool,
}

/// Lists the changes from `old` to `new`. An added or removed element is listed without its fields.
pub fn diff(old: &DeviceModel, new: &DeviceModel) -> Vec<ModelChange> {
    let mut comparison = ModelComparison::default();
    comparison.shapes("", &old.root, &new.root);
    comparison.changes
}

#[derive(Default)]
struct ModelComparison {
    changes: Vec<ModelChange>,
}

impl ModelComparison {
    fn record(&mut self, path: &str, change: &'static str, detail: String, breaking: bool) {
        self.changes.push(ModelChange {
            path: path.to_owned(),
            change,
            detail,
            breaking,
        });
    }

    fn elements(&mut self, path: &str, old: Option<&LinkedElement>, new: Option<&LinkedElement>) {
        match (old, new) {
            (None, None) => {}
            (Some(old), None) => self.record(path, "removed", describe(old), true),
            (None, Some(new)) => self.record(path, "added", describe(new), false),
            (Some(old), Some(new)) if role(old) != role(new) => {
                self.record(
                    path,
                    "changed",
                    format!("from {} to {}", describe(old), describe(new)),
                    true,
                );
            }
            (Some(old), Some(new)) => {
                self.shapes(path, old, new);
                self.attributes(path, &old.attributes, &new.attributes);
            }
        }
    }

    fn attributes(&mut self, path: &str, old: &ElementAttributes, new: &ElementAttributes) {
        if old.unit != new.unit {
            let [from, to] = [old, new].map(|side| side.unit.as_deref().unwrap_or("none"));
            self.record(path, "changed", format!("unit from {from} to {to}"), old.unit.is_some());
        }
        if old.range() != new.range() {
            let is_narrower = new.range().start() > old.range().start() || new.range().end() < old.range().end();
            let detail = format!("range was {}, is now {}", old.describe_range(), new.describe_range());
            self.record(path, "changed", detail, is_narrower);
        }
        if old.writable != new.writable {
            let detail = if new.writable {
                "now writable"
            } else {
                "no longer writable"
            };
            self.record(path, "changed", detail.to_owned(), old.writable);
        }
    }

    fn shapes(&mut self, path: &str, old: &LinkedElement, new: &LinkedElement) {
        use SchemaShape::{Array, Command, Enum, Map};
        let (from, to) = (old.shape.name(), new.shape.name());
        match (&*old.shape, &*new.shape) {
            (Array(old), Array(new)) => self.shapes(&format!("{path}[]"), old, new),
            (Map(old), Map(new)) => self.elements(&join_path(path, "*"), Some(old), Some(new)),
            (Enum { values: old, .. }, Enum { values: new, .. }) => {
                for detail in exclusive_values(old, new) {
                    self.record(path, "removed", detail, true);
                }
                for detail in exclusive_values(new, old) {
                    self.record(path, "added", detail, false);
                }
            }
            (Command { response: before, .. }, Command { response: after, .. }) => {
                match (old.request(), new.request()) {
                    (None, Some(request)) => self.record(&join_path(path, "request"), "added", describe(request), true),
                    (old, new) => self.elements(&join_path(path, "request"), old, new),
                }
                self.elements(&join_path(path, "response"), before.as_deref(), after.as_deref());
            }
            _ if from != to => {
                let is_wider = matches!((from, to), ("integer", "long" | "double") | ("float", "double"));
                self.record(path, "changed", format!("schema from {from} to {to}"), !is_wider);
            }
            _ => {
                let added = new
                    .members()
                    .iter()
                    .filter(|member| old.member(member.name()).is_none());
                for name in old.members().iter().chain(added).map(|member| member.name()) {
                    self.elements(&join_path(path, name), old.member(name), new.member(name));
                }
            }
        }
    }
}

/// Describes the enum values that are in `values` but not in `others`.
fn exclusive_values(values: &[Arc<LinkedElement>], others: &[Arc<LinkedElement>]) -> Vec<String> {
    let others: BTreeSet<_> = others.iter().map(|value| value.enum_key()).collect();
    values
        .iter()
        .filter(|value| !others.contains(&value.enum_key()))
        .map(|value| format!("enum value {} ({})", value.attributes.enum_value, value.name()))
        .collect()
}

fn role(element: &LinkedElement) -> &'static str {
    match element.class() {
        ElementClass::Telemetry => "telemetry",
        ElementClass::Property => "property",
        ElementClass::Command => "command",
        ElementClass::Component => "component",
        ElementClass::Relationship => "relationship",
        ElementClass::Field | ElementClass::MapValue => "field",
        _ => "payload",
    }
}

fn describe(element: &LinkedElement) -> String {
    if element.class().has_value() {
        format!("{} ({})", role(element), element.shape.name())
    } else {
        role(element).to_owned()
    }
}
