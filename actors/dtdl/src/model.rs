//! A validated device model and the flat list of its fields.

use std::sync::{Arc, OnceLock};

use crate::metamodel::ElementClass;
use crate::schema::{LinkedElement, SchemaShape};
use crate::units::symbol;

/// An interface with its inherited contents and its components. Texts are in English if the model provides it.
#[derive(Clone, Debug)]
pub struct DeviceModel {
    pub id: String,
    pub dtdl_version: u8,
    pub display_name: Option<String>,
    pub description: Option<String>,
    pub(crate) root: Arc<LinkedElement>,
    fields: OnceLock<Vec<ModelField>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ContentKind {
    Telemetry,
    Property,
    Command,
}

/// A telemetry value, property or command, or a field of an object in one of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ModelField {
    pub kind: ContentKind,
    pub component: Option<String>,
    /// The content name, followed by the names of object fields.
    pub path: Vec<String>,
    /// A name such as `double` or `Object`. For a command, the schema of its request, or `none`.
    pub schema: String,
    pub writable: bool,
    pub display_name: Option<String>,
    pub description: Option<String>,
    /// A unit name such as `degreeCelsius`.
    pub unit: Option<String>,
    /// A symbol such as `°C`, or the unit name if it has no symbol.
    pub unit_symbol: Option<String>,
}

impl ContentKind {
    pub fn name(self) -> &'static str {
        match self {
            Self::Telemetry => "telemetry",
            Self::Property => "property",
            Self::Command => "command",
        }
    }
}

impl DeviceModel {
    pub(crate) fn new(id: &str, root: Arc<LinkedElement>) -> Self {
        Self {
            id: id.to_owned(),
            dtdl_version: root.attributes.version,
            display_name: root.attributes.display_name.clone(),
            description: root.attributes.description.clone(),
            root,
            fields: OnceLock::new(),
        }
    }

    /// All fields in declaration order, with inherited contents first and components last. An object is followed by
    /// its fields; arrays and maps are not expanded.
    pub fn fields(&self) -> &[ModelField] {
        self.fields.get_or_init(|| {
            self.contents()
                .flat_map(|(component, content)| flatten(component, content))
                .collect()
        })
    }

    /// The contents of the interface and of its components, each with the name of its component.
    pub(crate) fn contents(&self) -> impl Iterator<Item = (Option<&str>, &LinkedElement)> {
        let components = self
            .root
            .members_of(ElementClass::Component)
            .map(|component| (Some(component.name()), component));
        std::iter::once((None, &*self.root))
            .chain(components)
            .flat_map(|(name, interface)| interface.members().iter().map(move |content| (name, &**content)))
    }

    /// All commands with their method names: `command` or `component*command`.
    pub(crate) fn commands(&self) -> impl Iterator<Item = (String, &LinkedElement)> {
        self.contents()
            .filter(|(_, content)| content.class() == ElementClass::Command)
            .map(|(component, command)| match component {
                Some(component) => (format!("{component}*{}", command.name()), command),
                None => (command.name().to_owned(), command),
            })
    }
}

impl LinkedElement {
    /// The request of a command, if it has one.
    pub fn request(&self) -> Option<&Self> {
        match &*self.shape {
            SchemaShape::Command { request, .. } => request.as_deref(),
            _ => None,
        }
    }
}

fn flatten(component: Option<&str>, content: &LinkedElement) -> Vec<ModelField> {
    let kind = match content.class() {
        ElementClass::Telemetry => ContentKind::Telemetry,
        ElementClass::Property => ContentKind::Property,
        ElementClass::Command => ContentKind::Command,
        _ => return Vec::new(),
    };
    let mut fields = Vec::new();
    let mut stack = vec![(Vec::new(), content, None)];
    while let Some((mut path, element, inherited)) = stack.pop() {
        let value = element.request().unwrap_or(element);
        path.push(element.name().to_owned());
        // The axes of a vector have its unit.
        let unit = value.attributes.unit.as_deref().or(inherited);
        stack.extend(value.members().iter().rev().map(|field| (path.clone(), &**field, unit)));
        fields.push(ModelField {
            kind,
            component: component.map(str::to_owned),
            path,
            schema: value.shape.name().to_owned(),
            writable: content.attributes.writable,
            display_name: element.attributes.display_name.clone(),
            description: element.attributes.description.clone(),
            unit: unit.map(str::to_owned),
            unit_symbol: unit.map(|unit| symbol(unit).to_owned()),
        });
    }
    fields
}
