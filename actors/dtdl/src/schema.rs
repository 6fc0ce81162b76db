//! The resolved form of a model: an acyclic graph of elements that share their schemas.

use std::sync::Arc;

use crate::metamodel::ElementClass;

/// The properties of an element that do not refer to other elements.
#[derive(Clone, Debug, Default)]
pub(crate) struct ElementAttributes {
    pub class: ElementClass,
    pub version: u8,
    pub name: String,
    pub display_name: Option<String>,
    pub description: Option<String>,
    pub unit: Option<String>,
    pub minimum: Option<f64>,
    pub maximum: Option<f64>,
    pub writable: bool,
    /// Only the fields of standard schemas can be required.
    pub required: bool,
    pub enum_value: serde_json::Value,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct LinkedElement {
    pub attributes: ElementAttributes,
    pub shape: Arc<SchemaShape>,
    /// The document ID and element index, which identify content that is inherited along several paths.
    pub origin: (Arc<str>, usize),
    /// The inheritance depth of an interface, or the nesting depth of a schema.
    pub depth: usize,
    pub ancestors: usize,
    pub has_array: bool,
    /// The number of elements after expanding all references.
    pub expanded_count: usize,
    /// The estimated size after expanding all references.
    pub expanded_bytes: usize,
}

#[derive(Clone, Debug, Default)]
pub(crate) enum SchemaShape {
    /// An element without a value, such as a relationship.
    #[default]
    Empty,
    Primitive(&'static str, PrimitiveSchema),
    /// The schema name, the GeoJSON type, and the minimum length of each level of `coordinates`.
    Geometry(&'static str, &'static str, &'static [usize]),
    Array(Arc<LinkedElement>),
    Map(Arc<LinkedElement>),
    Enum {
        is_integer: bool,
        values: Vec<Arc<LinkedElement>>,
        /// Indexes into `values`, sorted by [`LinkedElement::enum_key`].
        by_value: Vec<usize>,
    },
    Object(&'static str, ElementList),
    Command {
        request: Option<Arc<LinkedElement>>,
        response: Option<Arc<LinkedElement>>,
    },
    Interface(ElementList),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PrimitiveSchema {
    Boolean,
    Date,
    DateTime,
    Double,
    Duration,
    Float,
    Integer,
    Long,
    String,
    Time,
}

/// Named elements in declaration order, with an index for lookups.
#[derive(Clone, Debug, Default)]
pub(crate) struct ElementList {
    elements: Vec<Arc<LinkedElement>>,
    by_name: Vec<usize>,
}

pub(crate) const PRIMITIVES: [(&str, PrimitiveSchema); 10] = [
    ("boolean", PrimitiveSchema::Boolean),
    ("date", PrimitiveSchema::Date),
    ("dateTime", PrimitiveSchema::DateTime),
    ("double", PrimitiveSchema::Double),
    ("duration", PrimitiveSchema::Duration),
    ("float", PrimitiveSchema::Float),
    ("integer", PrimitiveSchema::Integer),
    ("long", PrimitiveSchema::Long),
    ("string", PrimitiveSchema::String),
    ("time", PrimitiveSchema::Time),
];
const GEOMETRIES: [(&str, &str, &[usize]); 6] = [
    ("point", "Point", &[2]),
    ("multiPoint", "MultiPoint", &[0, 2]),
    ("lineString", "LineString", &[2, 2]),
    ("multiLineString", "MultiLineString", &[0, 2, 2]),
    ("polygon", "Polygon", &[0, 4, 2]),
    ("multiPolygon", "MultiPolygon", &[0, 0, 4, 2]),
];

impl SchemaShape {
    pub fn primitive(name: &str) -> Option<Self> {
        let (name, primitive) = PRIMITIVES.into_iter().find(|row| row.0 == name)?;
        Some(Self::Primitive(name, primitive))
    }

    pub fn geometry(name: &str) -> Option<Self> {
        let (name, geo_json_type, lengths) = GEOMETRIES.into_iter().find(|row| row.0 == name)?;
        Some(Self::Geometry(name, geo_json_type, lengths))
    }

    pub fn iot_central(name: &str) -> Option<Self> {
        let (name, fields) = match name {
            "geopoint" => ("geopoint", [("lat", Some(90.0)), ("lon", Some(180.0)), ("alt", None)]),
            "vector" => ("vector", [("x", None), ("y", None), ("z", None)]),
            _ => return None,
        };
        let fields = fields.map(|(name, maximum): (&str, Option<f64>)| {
            Arc::new(LinkedElement {
                attributes: ElementAttributes {
                    class: ElementClass::Field,
                    name: name.to_owned(),
                    minimum: maximum.map(|maximum| -maximum),
                    maximum,
                    required: name != "alt",
                    ..ElementAttributes::default()
                },
                shape: Arc::new(Self::Primitive("double", PrimitiveSchema::Double)),
                ..LinkedElement::default()
            })
        });
        Some(Self::Object(name, ElementList::new(fields.into())))
    }

    pub fn name(&self) -> &'static str {
        match self {
            Self::Primitive(name, _) | Self::Geometry(name, ..) | Self::Object(name, _) => name,
            Self::Array(_) => "Array",
            Self::Map(_) => "Map",
            Self::Enum { .. } => "Enum",
            Self::Interface(_) => "Interface",
            Self::Command {
                request: Some(request), ..
            } => request.shape.name(),
            Self::Command { .. } | Self::Empty => "none",
        }
    }

    pub fn is_numeric(&self) -> bool {
        use PrimitiveSchema::{Double, Float, Integer, Long};
        matches!(self, Self::Primitive(_, Double | Float | Integer | Long))
    }
}

impl LinkedElement {
    pub fn name(&self) -> &str {
        &self.attributes.name
    }

    pub fn class(&self) -> ElementClass {
        self.attributes.class
    }

    /// The value of an `EnumValue` in a form that can be ordered.
    pub fn enum_key(&self) -> (Option<i64>, Option<&str>) {
        (self.attributes.enum_value.as_i64(), self.attributes.enum_value.as_str())
    }

    /// The contents of an interface or component, or the fields of an object.
    pub fn members(&self) -> &[Arc<Self>] {
        match &*self.shape {
            SchemaShape::Object(_, list) | SchemaShape::Interface(list) => &list.elements,
            _ => &[],
        }
    }

    pub fn members_of(&self, class: ElementClass) -> impl Iterator<Item = &Self> {
        self.members()
            .iter()
            .map(Arc::as_ref)
            .filter(move |member| member.class() == class)
    }

    pub fn member(&self, name: &str) -> Option<&Self> {
        let (SchemaShape::Object(_, list) | SchemaShape::Interface(list)) = &*self.shape else {
            return None;
        };
        let position = list
            .by_name
            .binary_search_by_key(&name, |index| list.elements[*index].name());
        Some(&list.elements[list.by_name[position.ok()?]])
    }

    pub fn member_of(&self, class: ElementClass, name: &str) -> Option<&Self> {
        self.member(name).filter(|member| member.class() == class)
    }
}

impl ElementAttributes {
    pub fn describe_range(&self) -> String {
        match (self.minimum, self.maximum) {
            (Some(minimum), Some(maximum)) => format!("{minimum} to {maximum}"),
            (Some(minimum), None) => format!("at least {minimum}"),
            (None, Some(maximum)) => format!("at most {maximum}"),
            (None, None) => "unlimited".to_owned(),
        }
    }

    pub fn range(&self) -> std::ops::RangeInclusive<f64> {
        self.minimum.unwrap_or(f64::MIN)..=self.maximum.unwrap_or(f64::MAX)
    }
}

impl ElementList {
    pub fn new(elements: Vec<Arc<LinkedElement>>) -> Self {
        let mut by_name: Vec<usize> = (0..elements.len()).collect();
        by_name.sort_by_key(|index| elements[*index].name());
        Self { elements, by_name }
    }
}
