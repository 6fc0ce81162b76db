//! Resolves the references of a parsed document, flattens inheritance, and checks the rules that span elements.
//!
//! Each element is linked once. The limit on the expanded size lets other modules traverse a model as a tree.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::metamodel::{ElementClass, SAME_VERSION_PROPERTIES, V2_CONTENTS_MAX};
use crate::parser::{ElementLink, ElementTarget, ParsedElement, ParsedInterface, NESTING_MAX};
use crate::schema::{ElementList, LinkedElement, SchemaShape};
use crate::syntax::excerpt;

pub(crate) const SCHEMA_DEPTH_MAX: usize = 5;
const INHERITANCE_DEPTH_MAX: usize = 10;
const ANCESTORS_MAX: usize = 1024;
const EXPANDED_MIB_MAX: usize = 2;
/// The size that an element adds to the expanded model, apart from its text.
const ELEMENT_BYTES: usize = 100;
/// The maximum number of contents that all interfaces of one document inherit, including duplicates.
const INHERITED_CONTENTS_MAX: usize = 100_000;

/// Returns the top-level interface, or records errors in `document`. `external` must contain all its dependencies.
pub(crate) fn link(
    document: &mut ParsedInterface,
    external: &BTreeMap<String, Arc<LinkedElement>>,
) -> Option<Arc<LinkedElement>> {
    InterfaceLinker {
        document,
        external,
        finished: BTreeMap::new(),
        stack: Vec::new(),
        inherited_contents: 0,
    }
    .element(0)
}

struct InterfaceLinker<'a> {
    document: &'a mut ParsedInterface,
    external: &'a BTreeMap<String, Arc<LinkedElement>>,
    /// `None` marks an invalid element whose error has been recorded.
    finished: BTreeMap<usize, Option<Arc<LinkedElement>>>,
    stack: Vec<usize>,
    inherited_contents: usize,
}

/// A property and one of its resolved values.
type LinkedChild = (&'static str, Arc<LinkedElement>);

impl InterfaceLinker<'_> {
    fn element(&mut self, index: usize) -> Option<Arc<LinkedElement>> {
        if let Some(result) = self.finished.get(&index) {
            return result.clone();
        }
        if self.stack.contains(&index) {
            return self.reject(
                index,
                "",
                "refers to itself, directly or indirectly; remove the cycle".to_owned(),
            );
        }
        if self.stack.len() > NESTING_MAX {
            return self.reject(
                index,
                "",
                "references are nested too deeply; flatten the model".to_owned(),
            );
        }
        self.stack.push(index);
        let links = self.document.elements[index].links.clone();
        let children: Vec<LinkedChild> = links
            .iter()
            .filter_map(|link| Some((link.property, self.follow(index, link)?)))
            .collect();
        self.stack.pop();
        let result = match (children.len() == links.len()).then(|| self.build(index, &children)) {
            Some(Ok(element)) => Some(Arc::new(element)),
            Some(Err(message)) => self.reject(index, "", message),
            None => None,
        };
        self.finished.insert(index, result.clone());
        result
    }

    fn follow(&mut self, index: usize, link: &ElementLink) -> Option<Arc<LinkedElement>> {
        let elements = &self.document.elements;
        let version = elements[index].attributes.version;
        let child = match &link.target {
            ElementTarget::Inline(child) => self.element(*child)?,
            ElementTarget::Standard(shape) => standard_element(shape),
            ElementTarget::Reference(id) => match self.document.element_ids.get(id).copied() {
                None => Arc::clone(self.external.get(id)?),
                Some(child) if [child, elements[index].interface].contains(&elements[child].interface) => {
                    self.element(child)?
                }
                Some(_) => {
                    let fix = "refer only to interfaces and to elements of the same interface";
                    return self.reject(index, link.property, format!("`{id}` is not visible here; {fix}"));
                }
            },
        };
        let message = if !link.allowed.contains(&child.class()) {
            format!(
                "refers to {:?}; use {}",
                child.class(),
                ElementClass::list(link.allowed, version)
            )
        } else if child.attributes.version > version {
            "a DTDL v2 element cannot use a v3 element; upgrade this model to v3".to_owned()
        } else if child.attributes.version < version && SAME_VERSION_PROPERTIES.contains(&link.property) {
            "must have the same DTDL version as its parent; remove its `@context`".to_owned()
        } else {
            return Some(child);
        };
        self.reject(index, link.property, message)
    }

    fn build(&mut self, index: usize, children: &[LinkedChild]) -> Result<LinkedElement, String> {
        let mut parts = Vec::new();
        let mut inherited = BTreeSet::new();
        for parent in values(children, "extends") {
            self.inherited_contents += parent.members().len();
            if self.inherited_contents > INHERITED_CONTENTS_MAX {
                return Err(format!(
                    "inherits more than {INHERITED_CONTENTS_MAX} contents; extend fewer interfaces"
                ));
            }
            parts.extend(
                parent
                    .members()
                    .iter()
                    .filter(|member| inherited.insert(&member.origin))
                    .cloned(),
            );
        }
        let own = children
            .iter()
            .filter(|(property, _)| !matches!(*property, "extends" | "schemas"));
        parts.extend(own.map(|(_, child)| Arc::clone(child)));

        let parsed = &self.document.elements[index];
        let mut element = measure(parsed, &parts, children);
        if element.expanded_bytes > EXPANDED_MIB_MAX << 20 {
            return Err(format!(
                "exceeds {EXPANDED_MIB_MAX} MiB with all references expanded; use fewer or smaller schemas"
            ));
        }
        element.origin = (Arc::clone(&self.document.id), index);
        element.shape = shape(parsed, parts, children)?;
        check_constraints(parsed, &element)?;
        let attributes = &mut element.attributes;
        if !element.shape.is_numeric() && attributes.minimum.take().or(attributes.maximum.take()).is_some() {
            self.document.warn(
                index,
                "",
                "`minValue` and `maxValue` are ignored; use a numeric schema".to_owned(),
            );
        }
        Ok(element)
    }

    fn reject(&mut self, index: usize, property: &str, message: String) -> Option<Arc<LinkedElement>> {
        self.document.reject(index, property, message);
        None
    }
}

fn values<'a>(children: &'a [LinkedChild], property: &'a str) -> impl Iterator<Item = &'a Arc<LinkedElement>> {
    children
        .iter()
        .filter(move |(name, _)| *name == property)
        .map(|(_, child)| child)
}

fn standard_element(shape: &SchemaShape) -> Arc<LinkedElement> {
    // A primitive is part of the element that uses it. The other standard schemas have about three fields.
    let expanded_count = if matches!(shape, SchemaShape::Primitive(..)) {
        0
    } else {
        3
    };
    Arc::new(LinkedElement {
        shape: Arc::new(shape.clone()),
        has_array: matches!(shape, SchemaShape::Geometry(..)),
        expanded_count,
        expanded_bytes: expanded_count * ELEMENT_BYTES,
        ..LinkedElement::default()
    })
}

/// Computes the depth and size of an element from those of its parts.
fn measure(parsed: &ParsedElement, parts: &[Arc<LinkedElement>], children: &[LinkedChild]) -> LinkedElement {
    let attributes = &parsed.attributes;
    let part_depth = parts.iter().map(|part| part.depth).max().unwrap_or(0);
    let expanded_count = parts
        .iter()
        .map(|part| part.expanded_count)
        .fold(1, usize::saturating_add);
    let texts = [&attributes.display_name, &attributes.description, &attributes.unit];
    let text_bytes = texts.into_iter().flatten().map(String::len).sum::<usize>()
        + attributes.enum_value.as_str().map_or(0, str::len);
    // The name is repeated in the path of every descendant.
    let own_bytes = [
        ELEMENT_BYTES,
        text_bytes,
        attributes.name.len().saturating_mul(expanded_count),
    ];
    LinkedElement {
        attributes: attributes.clone(),
        depth: match attributes.class {
            ElementClass::Interface => values(children, "extends")
                .map(|parent| parent.depth + 1)
                .max()
                .unwrap_or(0),
            ElementClass::Array | ElementClass::Map | ElementClass::Object => part_depth + 1,
            ElementClass::Component => 0,
            _ => part_depth,
        },
        ancestors: values(children, "extends").map(|parent| parent.ancestors + 1).sum(),
        has_array: attributes.class == ElementClass::Array || parts.iter().any(|part| part.has_array),
        expanded_count,
        expanded_bytes: parts
            .iter()
            .map(|part| part.expanded_bytes)
            .chain(own_bytes)
            .fold(0, usize::saturating_add),
        ..LinkedElement::default()
    }
}

fn shape(
    parsed: &ParsedElement,
    parts: Vec<Arc<LinkedElement>>,
    children: &[LinkedChild],
) -> Result<Arc<SchemaShape>, String> {
    let child = |property| values(children, property).next().cloned();
    let class = parsed.attributes.class;
    if !matches!(class, ElementClass::Command | ElementClass::Map) {
        let mut names = BTreeSet::new();
        if let Some(part) = parts.iter().find(|part| !names.insert(part.name())) {
            return Err(format!(
                "the name `{}` is declared or inherited more than once; use unique names",
                part.name()
            ));
        }
    }
    Ok(Arc::new(match class {
        ElementClass::Interface => SchemaShape::Interface(ElementList::new(parts)),
        ElementClass::Object => SchemaShape::Object("Object", ElementList::new(parts)),
        ElementClass::Array => child("elementSchema").map(SchemaShape::Array).unwrap_or_default(),
        ElementClass::Map => child("mapValue").map(SchemaShape::Map).unwrap_or_default(),
        ElementClass::Command => SchemaShape::Command {
            request: child("request"),
            response: child("response"),
        },
        ElementClass::Enum => enum_shape(parsed.is_integer_enum, parts)?,
        _ => {
            return Ok(child("schema")
                .map(|schema| Arc::clone(&schema.shape))
                .unwrap_or_default())
        }
    }))
}

fn enum_shape(is_integer: bool, values: Vec<Arc<LinkedElement>>) -> Result<SchemaShape, String> {
    let mut literals = BTreeMap::new();
    for (index, value) in values.iter().enumerate() {
        let (name, literal) = (value.name(), &value.attributes.enum_value);
        if literal.is_number() != is_integer {
            let expected = if is_integer { "an integer" } else { "a string" };
            return Err(format!(
                "the value of `{name}` does not match `valueSchema`; use {expected}"
            ));
        }
        if literals.insert(value.enum_key(), index).is_some() {
            return Err(format!(
                "`{name}` repeats the value {}; use unique values",
                excerpt(&literal.to_string())
            ));
        }
    }
    let by_value = literals.into_values().collect();
    Ok(SchemaShape::Enum {
        is_integer,
        values,
        by_value,
    })
}

fn check_constraints(parsed: &ParsedElement, element: &LinkedElement) -> Result<(), String> {
    use ElementClass::{Array, Component, Interface, Map, Object, Property};
    let is_v2 = element.attributes.version == 2;
    Err(match element.class() {
        Interface if element.depth > INHERITANCE_DEPTH_MAX => {
            format!("inheritance is too deep; use at most {INHERITANCE_DEPTH_MAX} levels")
        }
        Interface if !is_v2 && element.ancestors > ANCESTORS_MAX => {
            format!("extends too many interfaces; use at most {ANCESTORS_MAX}, including indirect ones")
        }
        Interface if is_v2 && element.members().len() > V2_CONTENTS_MAX => {
            format!("has more than {V2_CONTENTS_MAX} contents, including inherited ones; use DTDL v3")
        }
        Array | Map | Object if element.depth > SCHEMA_DEPTH_MAX => {
            format!("schemas are nested too deeply; use at most {SCHEMA_DEPTH_MAX} levels")
        }
        Component if element.members_of(Component).next().is_some() => {
            "components cannot be nested; use an interface without components".to_owned()
        }
        Property if is_v2 && element.has_array => {
            "a DTDL v2 property cannot contain an array or a geospatial schema; use DTDL v3".to_owned()
        }
        _ if parsed.has_semantic_type && !element.shape.is_numeric() => {
            "a semantic type requires a numeric schema; use double, float, integer or long".to_owned()
        }
        _ => return Ok(()),
    })
}
