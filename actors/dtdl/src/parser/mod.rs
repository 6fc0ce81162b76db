//! Parses one top-level document into a flat list of elements, and checks the rules that involve no references.

mod context;
mod literal;
mod property;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::{Map, Value};

use crate::library::ModelDiagnostic;
use crate::metamodel::ElementClass;
use crate::schema::{ElementAttributes, SchemaShape};
use crate::syntax::{excerpt, is_dtmi, is_reserved, MODEL_ID_BYTES_MAX};
use context::ActiveContext;
pub(crate) use context::QUANTITATIVE_TYPES;

/// Bounds recursion. It exceeds the nesting that the depth limits of DTDL allow.
pub(crate) const NESTING_MAX: usize = 40;
/// The maximum number of errors, and of warnings, per document.
const DIAGNOSTICS_MAX: usize = 50;
const ELEMENT_ID_BYTES_MAX: usize = 2048;

#[derive(Debug, Default)]
pub(crate) struct ParsedInterface {
    /// Empty if the document has no `@id`.
    pub id: Arc<str>,
    /// The position in the batch.
    pub document: usize,
    /// The first element is the top-level interface.
    pub elements: Vec<ParsedElement>,
    pub element_ids: BTreeMap<String, usize>,
    pub errors: Vec<ModelDiagnostic>,
    pub warnings: Vec<ModelDiagnostic>,
    strict: bool,
}

#[derive(Debug, Default)]
pub(crate) struct ParsedElement {
    pub attributes: ElementAttributes,
    pub links: Vec<ElementLink>,
    /// The index of the innermost interface that contains or is this element.
    pub interface: usize,
    pub has_semantic_type: bool,
    pub is_integer_enum: bool,
    parent: usize,
    /// The last segment of the element's path.
    label: String,
}

#[derive(Clone, Debug)]
pub(crate) struct ElementLink {
    pub property: &'static str,
    pub allowed: &'static [ElementClass],
    pub target: ElementTarget,
}

#[derive(Clone, Debug)]
pub(crate) enum ElementTarget {
    Inline(usize),
    Reference(String),
    Standard(SchemaShape),
}

/// The position of the parser in a document.
#[derive(Clone, Copy, Debug, Default)]
struct ElementScope {
    index: usize,
    nesting: usize,
    context: ActiveContext,
}

impl ParsedInterface {
    pub fn parse(document: usize, value: &Value, strict: bool) -> Self {
        let id = value["@id"].as_str().unwrap_or_default();
        let label = if id.is_empty() {
            format!("document {}", document + 1)
        } else {
            excerpt(id)
        };
        let root = ParsedElement {
            label,
            ..ParsedElement::default()
        };
        let mut parsed = Self {
            id: id.into(),
            document,
            elements: vec![root],
            strict,
            ..Self::default()
        };
        let result = match value {
            Value::Object(object) => parsed.read_element(ElementScope::default(), object, &[ElementClass::Interface]),
            _ => Err("a model must be a JSON object with `@context`, `@id` and `@type`".to_owned()),
        };
        if let Err(message) = result {
            parsed.reject(0, "", message);
        }
        parsed
    }

    /// The references to other documents, as element index, property and ID.
    pub fn external_references(&self) -> impl Iterator<Item = (usize, &'static str, &str)> {
        self.elements.iter().enumerate().flat_map(move |(index, element)| {
            element.links.iter().filter_map(move |link| match &link.target {
                ElementTarget::Reference(id) if !self.element_ids.contains_key(id) => {
                    Some((index, link.property, id.as_str()))
                }
                _ => None,
            })
        })
    }

    pub fn dependencies(&self) -> BTreeSet<&str> {
        self.external_references().map(|(_, _, id)| id).collect()
    }

    /// Records an error in a property of an element, or in the element itself if `property` is empty.
    pub fn reject(&mut self, index: usize, property: &str, message: String) {
        if self.errors.len() < DIAGNOSTICS_MAX {
            self.errors.push(self.diagnostic(index, property, message));
        }
    }

    pub fn warn(&mut self, index: usize, property: &str, message: String) {
        if self.warnings.len() < DIAGNOSTICS_MAX {
            self.warnings.push(self.diagnostic(index, property, message));
        }
    }

    fn diagnostic(&self, mut index: usize, property: &str, message: String) -> ModelDiagnostic {
        let mut segments = Vec::from_iter((!property.is_empty()).then(|| excerpt(property)));
        while index != 0 {
            segments.push(self.elements[index].label.clone());
            index = self.elements[index].parent;
        }
        segments.reverse();
        let path = format!("{} {}", self.elements[0].label, segments.join("."));
        ModelDiagnostic {
            document: self.document,
            path: path.trim_end().to_owned(),
            message,
        }
    }

    /// Parses an inline element and returns its index.
    fn read_child(
        &mut self,
        parent: ElementScope,
        label: String,
        object: &Map<String, Value>,
        allowed: &[ElementClass],
    ) -> usize {
        let index = self.elements.len();
        let interface = self.elements[parent.index].interface;
        self.elements.push(ParsedElement {
            interface,
            parent: parent.index,
            label,
            ..ParsedElement::default()
        });
        let scope = ElementScope {
            index,
            nesting: parent.nesting + 1,
            ..parent
        };
        if let Err(message) = self.read_element(scope, object, allowed) {
            self.reject(index, "", message);
        }
        index
    }

    /// Returns an error that prevents further parsing of the element, and records all others.
    fn read_element(
        &mut self,
        mut scope: ElementScope,
        object: &Map<String, Value>,
        allowed: &[ElementClass],
    ) -> Result<(), String> {
        let index = scope.index;
        if scope.nesting > NESTING_MAX {
            return Err("elements are nested too deeply; flatten the model".to_owned());
        }
        if let Some(value) = object.get("@context") {
            for id in scope.context.apply(value)?.into_iter().map(excerpt) {
                if self.strict {
                    self.reject(
                        index,
                        "@context",
                        format!("unknown extension `{id}`; remove it or disable strict validation"),
                    );
                } else {
                    self.warn(
                        index,
                        "@context",
                        format!("unknown extension `{id}`; its types and properties are ignored"),
                    );
                }
            }
        }
        let version = scope.context.version;
        if version == 0 {
            return Err("the DTDL version is missing; add `dtmi:dtdl:context;3` to `@context`".to_owned());
        }
        if let Some(Err(message)) = object.get("@id").map(|id| self.read_id(scope, id, allowed)) {
            self.reject(index, "@id", message);
        }
        let types = scope.context.types(object.get("@type"), allowed)?;
        let element = &mut self.elements[index];
        element.attributes.class = types.class;
        element.attributes.version = version;
        element.has_semantic_type = types.semantic.is_some();
        if types.class == ElementClass::Interface {
            element.interface = index;
        }
        let needs_id = types.class == ElementClass::Interface || element.label.starts_with("schemas[");
        if needs_id && !object.contains_key("@id") {
            self.reject(
                index,
                "",
                "`@id` is missing; add an ID such as `dtmi:acme:Pump;1`".to_owned(),
            );
        }
        self.read_properties(scope, object, &types);
        Ok(())
    }

    fn read_id(&mut self, scope: ElementScope, value: &Value, allowed: &[ElementClass]) -> Result<(), String> {
        let bytes_max = if allowed == [ElementClass::Interface] {
            MODEL_ID_BYTES_MAX
        } else {
            ELEMENT_ID_BYTES_MAX
        };
        let id = identifier(literal::string(value, bytes_max)?, scope.context.version)?;
        if is_reserved(id) {
            return Err("the prefixes `dtmi:dtdl:` and `dtmi:standard:` are reserved; use your own".to_owned());
        }
        match self.element_ids.insert(id.to_owned(), scope.index) {
            Some(_) => Err(format!("`{}` is defined more than once; use a unique ID", excerpt(id))),
            None => Ok(()),
        }
    }
}

fn identifier(text: &str, version: u8) -> Result<&str, String> {
    if text.len() > ELEMENT_ID_BYTES_MAX || !is_dtmi(text, version) {
        return Err(format!(
            "`{}` is not a valid DTMI; use the form `dtmi:acme:Pump;1`",
            excerpt(text)
        ));
    }
    Ok(text)
}
