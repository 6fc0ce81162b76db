//! Evaluates expressions against a device: its registration, and the twin sections loaded so far.

use serde_json::Value as Json;

use super::number::ExprNumber;
use super::{Expr, ExprSubject, ExprValue, FieldPath, NameRoot, NotLoaded};
use crate::device::{CredentialsKind, DeviceView, RegistrationStatus, TwinSection, MODEL};
use crate::time::Timestamp;
use crate::usage::DeviceUsage;

pub struct DeviceFacts<'a> {
    view: &'a DeviceView,
    /// In the order of [`TwinSection::ALL`].
    documents: [Option<Json>; 3],
    /// Without it, fields that depend on the time are null.
    now: Option<Timestamp>,
    usage: Option<DeviceUsage>,
}

impl NameRoot {
    /// The twin section that contains it, if any.
    pub(super) fn section(self) -> Option<TwinSection> {
        match self {
            Self::Tags => Some(TwinSection::Tags),
            Self::Desired => Some(TwinSection::Desired),
            Self::Reported | Self::Model => Some(TwinSection::Reported),
            Self::Id
            | Self::Status
            | Self::Connected
            | Self::Enrolled
            | Self::Gateway
            | Self::Event
            | Self::Table
            | Self::CertificateDaysLeft
            | Self::UsageMessages
            | Self::UsageBytes
            | Self::UsageConnects
            | Self::SilentSeconds
            | Self::IdentityKind
            | Self::Module
            | Self::Credentials
            | Self::Profile
            | Self::Let => None,
        }
    }
}

impl FieldPath {
    /// Whether only searches have this field. In rules and their tables, its name is free for other uses.
    pub fn is_search_only(&self) -> bool {
        NameRoot::SEARCH_ONLY.contains(&self.root)
    }

    /// The twin section that contains its value, if any.
    pub fn section(&self) -> Option<TwinSection> {
        self.root.section()
    }
}

impl ExprSubject for DeviceFacts<'_> {
    fn value(&self, name: &FieldPath) -> Result<ExprValue<'_>, NotLoaded> {
        match (name.root, self.view.credentials, self.now) {
            (NameRoot::CertificateDaysLeft, CredentialsKind::Issued(Some(expiry)), Some(now)) => Ok(ExprValue::Number(
                ExprNumber::Double((expiry.0 as f64 - now.0 as f64) / 86_400_000.0),
            )),
            (NameRoot::SilentSeconds, _, Some(now)) => {
                let last = self.view.last_telemetry_at.unwrap_or(self.view.created_at);
                Ok(ExprValue::Number(ExprNumber::Double(
                    now.0.saturating_sub(last.0) as f64 / 1000.0,
                )))
            }
            (NameRoot::UsageMessages | NameRoot::UsageBytes | NameRoot::UsageConnects, _, Some(now)) => {
                let count = self.usage.map(|usage| match name.root {
                    NameRoot::UsageMessages => usage.recent(now).messages.into(),
                    NameRoot::UsageConnects => usage.recent(now).connects.into(),
                    _ => usage.recent(now).bytes,
                });
                Ok(count.map_or(ExprValue::Null, |count| {
                    ExprValue::Number(ExprNumber::Double(count as f64))
                }))
            }
            // A search for the modules of a device names that device.
            (NameRoot::Id, ..) => Ok(ExprValue::of_text(Some(self.view.id.owner()))),
            _ => value_of(self.view, &self.documents, name),
        }
    }
}

/// Resolves a name for a device. `documents` holds the loaded sections, in the order of [`TwinSection::ALL`].
pub fn value_of<'a>(
    view: &'a DeviceView,
    documents: &'a [Option<Json>; 3],
    name: &FieldPath,
) -> Result<ExprValue<'a>, NotLoaded> {
    Ok(match name.root {
        NameRoot::Id => ExprValue::of_text(Some(view.id.as_str())),
        NameRoot::IdentityKind => ExprValue::of_text(Some(view.id.kind().name())),
        NameRoot::Credentials => ExprValue::of_text(Some(view.credentials.name())),
        NameRoot::Profile => ExprValue::of_text(view.profile_name()),
        NameRoot::Module => ExprValue::of_text(view.id.module()),
        NameRoot::Status => ExprValue::of_text(Some(match view.status {
            RegistrationStatus::Enabled => "enabled",
            RegistrationStatus::Disabled => "disabled",
        })),
        NameRoot::Connected => ExprValue::Bool(view.connection.as_ref().is_some_and(|connection| connection.connected)),
        NameRoot::Enrolled => ExprValue::of_text(view.enrolled.as_ref().map(|enrolled| enrolled.group.as_str())),
        NameRoot::Gateway => ExprValue::of_text(view.gateway.as_ref().map(|gateway| gateway.as_str())),
        NameRoot::Event
        | NameRoot::Table
        | NameRoot::CertificateDaysLeft
        | NameRoot::UsageMessages
        | NameRoot::UsageBytes
        | NameRoot::UsageConnects
        | NameRoot::SilentSeconds
        | NameRoot::Let => ExprValue::Null,
        NameRoot::Tags | NameRoot::Desired | NameRoot::Reported | NameRoot::Model => {
            let section = name.root.section().map_or(0, |section| section as usize);
            let document = documents[section].as_ref().ok_or(NotLoaded(name.root))?;
            let found = match name.root {
                NameRoot::Model => document.get(MODEL),
                _ => super::lookup(document, &name.steps),
            };
            ExprValue::of_json(found)
        }
    })
}

impl<'a> DeviceFacts<'a> {
    pub fn new(view: &'a DeviceView) -> Self {
        Self {
            view,
            documents: [None, None, None],
            now: None,
            usage: None,
        }
    }

    #[must_use]
    pub fn with_usage(self, usage: DeviceUsage) -> Self {
        Self {
            usage: Some(usage),
            ..self
        }
    }

    #[must_use]
    pub fn at(self, now: impl Into<Option<Timestamp>>) -> Self {
        Self {
            now: now.into(),
            ..self
        }
    }

    /// Runs `evaluate`, loading twin sections on demand: each at most once, and only if the result depends on it.
    /// `read` returns null for a section that was never written.
    pub fn evaluate_lazily<T: Default, E>(
        &mut self,
        read: &mut dyn FnMut(TwinSection) -> Result<Json, E>,
        evaluate: impl Fn(&Self) -> Result<T, NotLoaded>,
    ) -> Result<T, E> {
        loop {
            let missing = match evaluate(self) {
                Ok(result) => return Ok(result),
                Err(NotLoaded(root)) => root.section(),
            };
            let Some(section) = missing else {
                return Ok(T::default());
            };
            self.documents[section as usize] = Some(read(section)?);
        }
    }
}

impl Expr {
    /// Whether the expression is true for the device. Sections are loaded as in [`DeviceFacts::evaluate_lazily`].
    pub fn selects<E>(
        &self,
        view: &DeviceView,
        mut read: impl FnMut(TwinSection) -> Result<Json, E>,
    ) -> Result<bool, E> {
        DeviceFacts::new(view).evaluate_lazily(&mut read, |facts| self.matches(facts))
    }
}
