//! A device as the subject of an expression: what its registration says, and its twin as far as it was read.

use serde_json::Value as Json;

use super::{Expr, Name, Root, Subject, Unread, Value};
use crate::device::{DeviceView, Section, Status, MODEL};

pub struct DeviceFacts<'a> {
    view: &'a DeviceView,
    /// In the order of [`Section::ALL`].
    documents: [Option<Json>; 3],
}

impl Root {
    /// In which document of the twin it is.
    pub(super) fn section(self) -> Option<Section> {
        match self {
            Self::Tags => Some(Section::Tags),
            Self::Desired => Some(Section::Desired),
            Self::Reported | Self::Model => Some(Section::Reported),
            Self::Id
            | Self::Status
            | Self::Connected
            | Self::Enrolled
            | Self::Gateway
            | Self::Event
            | Self::Table
            | Self::Let => None,
        }
    }
}

impl Name {
    /// In which document of the twin its value lies.
    pub fn section(&self) -> Option<Section> {
        self.root.section()
    }
}

impl Subject for DeviceFacts<'_> {
    fn value(&self, name: &Name) -> Result<Value<'_>, Unread> {
        value_of(self.view, &self.documents, name)
    }
}

/// What a name says of a device; of its documents, in the order of [`Section::ALL`], those that were read.
///
/// # Errors
/// It is in another one.
pub fn value_of<'a>(view: &'a DeviceView, documents: &'a [Option<Json>; 3], name: &Name) -> Result<Value<'a>, Unread> {
    Ok(match name.root {
        Root::Id => Value::of_text(Some(view.id.as_str())),
        Root::Status => Value::of_text(Some(match view.status {
            Status::Enabled => "enabled",
            Status::Disabled => "disabled",
        })),
        Root::Connected => Value::Bool(view.connection.as_ref().is_some_and(|connection| connection.connected)),
        Root::Enrolled => Value::of_text(view.enrolled.as_ref().map(|enrolled| enrolled.group.as_str())),
        Root::Gateway => Value::of_text(view.gateway.as_ref().map(|gateway| gateway.as_str())),
        Root::Event | Root::Table | Root::Let => Value::Null,
        Root::Tags | Root::Desired | Root::Reported | Root::Model => {
            let section = name.root.section().map_or(0, |section| section as usize);
            let document = documents[section].as_ref().ok_or(Unread(name.root))?;
            let found = match name.root {
                Root::Model => document.get(MODEL),
                _ => super::lookup(document, &name.steps),
            };
            Value::of_json(found)
        }
    })
}

impl<'a> DeviceFacts<'a> {
    pub fn new(view: &'a DeviceView) -> Self {
        Self {
            view,
            documents: [None, None, None],
        }
    }

    /// What `ask` comes to. Documents of the twin are read only when the rest does not decide, each once; `read` answers
    /// null for one that was never written.
    ///
    /// # Errors
    /// What `read` says.
    pub fn ask<T: Default, E>(
        &mut self,
        read: &mut dyn FnMut(Section) -> Result<Json, E>,
        ask: impl Fn(&Self) -> Result<T, Unread>,
    ) -> Result<T, E> {
        loop {
            let missing = match ask(self) {
                Ok(told) => return Ok(told),
                Err(Unread(root)) => root.section(),
            };
            let Some(section) = missing else {
                return Ok(T::default());
            };
            self.documents[section as usize] = Some(read(section)?);
        }
    }
}

impl Expr {
    /// Whether it is true of the device, with documents read as [`DeviceFacts::ask`] does.
    ///
    /// # Errors
    /// What `read` says.
    pub fn selects<E>(&self, view: &DeviceView, mut read: impl FnMut(Section) -> Result<Json, E>) -> Result<bool, E> {
        DeviceFacts::new(view).ask(&mut read, |facts| self.matches(facts))
    }
}
