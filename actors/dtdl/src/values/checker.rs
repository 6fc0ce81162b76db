//! Traverses a value together with its schema. Paths and messages are formatted only when a mismatch is recorded.

use std::ops::ControlFlow::{self, Break, Continue};

use serde_json::{Map, Value};

use super::scalar::{are_coordinates, expectation, is_in_range, type_name};
use super::{FieldMismatch, MismatchKind};
use crate::metamodel::ElementClass;
use crate::schema::{LinkedElement, SchemaShape};
use crate::syntax::{excerpt, join_path, suggest};

const MISMATCHES_MAX: usize = 200;
/// Only the first mismatches get a suggestion, because each one is compared with many names.
const SUGGESTIONS_MAX: usize = 10;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ValueCheckMode {
    Telemetry,
    /// Checks telemetry, stops at the first mismatch and records nothing.
    Conformance,
    Desired,
    Command,
}

/// A path as a linked list on the stack.
pub(super) enum MismatchPath<'a> {
    Root,
    Key(&'a Self, &'a str),
    Index(&'a Self, usize),
}

/// The methods return `Break` when no further mismatches are needed.
pub(super) struct ValueChecker {
    mode: ValueCheckMode,
    pub mismatches: Vec<FieldMismatch>,
}

impl ValueChecker {
    pub fn new(mode: ValueCheckMode) -> Self {
        Self {
            mode,
            mismatches: Vec::new(),
        }
    }

    pub fn telemetry(&mut self, root: &LinkedElement, component: Option<&str>, mut body: &Value) -> ControlFlow<()> {
        let (mut interface, mut path) = (root, MismatchPath::Root);
        if let Some(name) = component {
            path = MismatchPath::Key(&MismatchPath::Root, name);
            let Some(component) = root.member_of(ElementClass::Component, name) else {
                return self.report(&path, MismatchKind::Unknown, || {
                    "the model declares no such component".to_owned()
                });
            };
            interface = component;
            let is_nested = body.as_object().is_some_and(|object| object.len() == 1) && body[name].is_object();
            if is_nested && component.member_of(ElementClass::Telemetry, name).is_none() {
                body = &body[name];
            }
        }
        self.value(interface, body, &path)?;
        if self.mode == ValueCheckMode::Telemetry {
            self.missing_telemetry(interface, body, &path)?;
        }
        Continue(())
    }

    pub fn value(&mut self, element: &LinkedElement, value: &Value, path: &MismatchPath<'_>) -> ControlFlow<()> {
        let is_patch = self.mode == ValueCheckMode::Desired;
        let in_range = match (&*element.shape, value) {
            (SchemaShape::Interface(_) | SchemaShape::Map(_), Value::Object(object)) => {
                return self.members(element, object, path)
            }
            (SchemaShape::Object(..), Value::Object(object)) => {
                self.members(element, object, path)?;
                // Required fields come first.
                let mut required = element.members().iter().take_while(|field| field.attributes.required);
                (is_patch || required.all(|field| !value[field.name()].is_null())).then_some(true)
            }
            (SchemaShape::Array(schema), Value::Array(items)) => {
                let mut items = items.iter().enumerate();
                return items.try_for_each(|(index, item)| self.value(schema, item, &MismatchPath::Index(path, index)));
            }
            (SchemaShape::Geometry(_, geo_json_type, lengths), Value::Object(_)) => {
                let is_omitted = |key: &str| is_patch && value[key].is_null();
                let has_type = is_omitted("type") || value["type"] == *geo_json_type;
                let has_coordinates = is_omitted("coordinates") || are_coordinates(&value["coordinates"], lengths);
                (has_type && has_coordinates).then_some(true)
            }
            (SchemaShape::Command { request, .. }, _) => match request {
                Some(request) if value.is_null() => return self.missing(request, path),
                Some(request) => return self.value(request, value, path),
                None => (value.is_null() || value.as_object().is_some_and(Map::is_empty)).then_some(true),
            },
            _ => is_in_range(element, value),
        };
        let (kind, remark) = match in_range {
            Some(true) => return Continue(()),
            Some(false) => (MismatchKind::OutOfRange, " outside the allowed values"),
            None => (MismatchKind::Mistyped, ""),
        };
        self.report(path, kind, || {
            format!("expected {}, found {}{remark}", expectation(element), type_name(value))
        })
    }

    pub fn report(
        &mut self,
        path: &MismatchPath<'_>,
        kind: MismatchKind,
        detail: impl FnOnce() -> String,
    ) -> ControlFlow<()> {
        if self.mode == ValueCheckMode::Conformance || self.mismatches.len() == MISMATCHES_MAX {
            return Break(());
        }
        let path = match path {
            MismatchPath::Root => "$".to_owned(),
            path => path.format(),
        };
        self.mismatches.push(FieldMismatch {
            path,
            kind,
            detail: detail(),
        });
        Continue(())
    }

    fn members(
        &mut self,
        parent: &LinkedElement,
        object: &Map<String, Value>,
        path: &MismatchPath<'_>,
    ) -> ControlFlow<()> {
        let is_patch = self.mode == ValueCheckMode::Desired;
        let (class, noun) = match *parent.shape {
            SchemaShape::Interface(_) if is_patch => (ElementClass::Property, "property"),
            SchemaShape::Interface(_) => (ElementClass::Telemetry, "telemetry"),
            _ => (ElementClass::Field, "field"),
        };
        let is_expected = |member: &LinkedElement| member.class() == class || member.class() == ElementClass::Component;
        for (key, value) in object {
            let is_component_marker = parent.class() == ElementClass::Component && key == "__t" && value == "c";
            if is_component_marker || is_patch && (value.is_null() || key.starts_with('$')) {
                continue;
            }
            let path = MismatchPath::Key(path, key);
            let member = match &*parent.shape {
                SchemaShape::Map(schema) => Some(&**schema),
                _ => parent.member(key).filter(|member| is_expected(member)),
            };
            let should_suggest = self.mode != ValueCheckMode::Telemetry && self.mismatches.len() < SUGGESTIONS_MAX;
            match member {
                Some(_) if value.is_null() => {}
                Some(member) if member.class() == ElementClass::Property && !member.attributes.writable => {
                    self.report(&path, MismatchKind::ReadOnly, || {
                        "the property is not writable".to_owned()
                    })?;
                }
                Some(member) => self.value(member, value, &path)?,
                None => self.report(&path, MismatchKind::Unknown, || {
                    let names = parent.members().iter().filter(|member| is_expected(member));
                    let remark = if should_suggest {
                        suggest(key, names.map(|member| member.name()), "check the name")
                    } else {
                        format!("found {}", type_name(value))
                    };
                    format!("the model declares no such {noun}; {remark}")
                })?,
            }
        }
        Continue(())
    }

    fn missing_telemetry(
        &mut self,
        interface: &LinkedElement,
        body: &Value,
        path: &MismatchPath<'_>,
    ) -> ControlFlow<()> {
        for member in interface.members().iter().take_while(|_| body.is_object()) {
            let (value, path) = (&body[member.name()], MismatchPath::Key(path, member.name()));
            match member.class() {
                ElementClass::Telemetry if value.is_null() => self.missing(member, &path)?,
                ElementClass::Component => self.missing_telemetry(member, value, &path)?,
                _ => {}
            }
        }
        Continue(())
    }

    fn missing(&mut self, element: &LinkedElement, path: &MismatchPath<'_>) -> ControlFlow<()> {
        self.report(path, MismatchKind::Missing, || {
            format!("expected {}, found no value", expectation(element))
        })
    }
}

impl MismatchPath<'_> {
    fn format(&self) -> String {
        match self {
            Self::Root => String::new(),
            Self::Key(parent, key) => join_path(&parent.format(), &excerpt(key)),
            Self::Index(parent, index) => format!("{}[{index}]", parent.format()),
        }
    }
}
