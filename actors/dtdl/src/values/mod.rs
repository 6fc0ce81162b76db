//! Checks telemetry, desired properties and command payloads against a model.

mod checker;
mod scalar;

use serde_json::Value;

use crate::metamodel::ElementClass;
use crate::model::DeviceModel;
use crate::syntax::suggest;
use checker::{MismatchPath, ValueCheckMode, ValueChecker};
pub(crate) use scalar::as_integer;

/// A difference between a value and its model. A check returns at most 200 of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FieldMismatch {
    /// A path such as `thermostat1.limits.high` or `samples[2]`, or `$` for the whole document.
    pub path: String,
    pub kind: MismatchKind,
    /// What the model expects and which type was found. Never contains payload values.
    pub detail: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MismatchKind {
    Missing,
    Unknown,
    Mistyped,
    OutOfRange,
    ReadOnly,
}

impl MismatchKind {
    pub fn name(self) -> &'static str {
        match self {
            Self::Missing => "missing",
            Self::Unknown => "unknown",
            Self::Mistyped => "mistyped",
            Self::OutOfRange => "out_of_range",
            Self::ReadOnly => "read_only",
        }
    }
}

impl DeviceModel {
    /// Checks a message of the device or of one component. A component's telemetry may also be nested under its name.
    /// Declared telemetry that is absent or null is reported as missing, after all other mismatches.
    pub fn check_telemetry(&self, component: Option<&str>, body: &Value) -> Vec<FieldMismatch> {
        let mut checker = ValueChecker::new(ValueCheckMode::Telemetry);
        let _ = checker.telemetry(&self.root, component, body);
        checker.mismatches
    }

    /// Whether a message has no mismatch other than missing telemetry. Does not allocate.
    pub fn conforms(&self, component: Option<&str>, body: &Value) -> bool {
        ValueChecker::new(ValueCheckMode::Conformance)
            .telemetry(&self.root, component, body)
            .is_continue()
    }

    /// Checks a merge patch of desired properties. Nulls, partial objects and keys that start with `$` are accepted.
    pub fn check_desired(&self, patch: &Value) -> Vec<FieldMismatch> {
        let mut checker = ValueChecker::new(ValueCheckMode::Desired);
        if !patch.is_null() {
            let _ = checker.value(&self.root, patch, &MismatchPath::Root);
        }
        checker.mismatches
    }

    /// Checks a call of `command` or `component*command`. A command without a request accepts null and `{}`.
    pub fn check_command(&self, name: &str, payload: &Value) -> Vec<FieldMismatch> {
        let (interface, command) = match name.split_once('*') {
            Some((component, command)) => (self.root.member_of(ElementClass::Component, component), command),
            None => (Some(&*self.root), name),
        };
        let command = interface.and_then(|interface| interface.member_of(ElementClass::Command, command));
        let path = MismatchPath::Key(&MismatchPath::Root, name);
        let mut checker = ValueChecker::new(ValueCheckMode::Command);
        let _ = match command {
            // Azure's Python SDK sends an omitted payload as an empty string.
            Some(command) if command.request().is_none() && payload == "" => return Vec::new(),
            Some(command) => checker.value(command, payload, &path),
            None => checker.report(&path, MismatchKind::Unknown, || {
                let names: Vec<String> = self.commands().map(|(name, _)| name).collect();
                let fix = match names.iter().find(|other| other.rsplit('*').next() == Some(name)) {
                    Some(qualified) => format!("did you mean `{qualified}`?"),
                    None => suggest(name, names.iter().map(String::as_str), "check the name"),
                };
                format!("the model declares no such command; {fix}")
            }),
        };
        checker.mismatches
    }
}
