//! Converts a model to JSON Schema 2020-12, from which clients generate forms.

use serde_json::{json, Map, Value};

use crate::metamodel::ElementClass;
use crate::model::DeviceModel;
use crate::schema::{ElementAttributes, LinkedElement, PrimitiveSchema, SchemaShape};
use crate::units::symbol;

impl DeviceModel {
    /// Returns a schema without `$ref` that has the properties `telemetry`, `desired`, `reported` and `commands`. It
    /// uses the annotations `x-unit`, `x-enum-titles`, `x-request-title` and `x-component`.
    /// Each section omits empty components.
    pub fn json_schema(&self) -> Value {
        let commands = self.commands().map(|(name, command)| {
            let mut schema = value_schema(command);
            if let Some(request) = command.request() {
                schema["x-request-title"] = json!(request.attributes.display_name.as_deref().unwrap_or(request.name()));
            }
            (name, schema)
        });
        let sections = [
            (
                "telemetry",
                section(&self.root, |content| content.class == ElementClass::Telemetry),
            ),
            (
                "desired",
                section(&self.root, |content| {
                    content.class == ElementClass::Property && content.writable
                }),
            ),
            (
                "reported",
                section(&self.root, |content| content.class == ElementClass::Property),
            ),
            ("commands", commands.collect()),
        ];
        let mut schema = object(
            sections
                .into_iter()
                .map(|(name, section)| (name.to_owned(), object(section)))
                .collect(),
        );
        schema["$schema"] = json!("https://json-schema.org/draft/2020-12/schema");
        schema["title"] = json!(self.id);
        annotate(schema, &self.root.attributes)
    }
}

fn section(interface: &LinkedElement, includes: fn(&ElementAttributes) -> bool) -> Map<String, Value> {
    let mut properties = Map::new();
    for content in interface.members() {
        if includes(&content.attributes) {
            properties.insert(content.name().to_owned(), value_schema(content));
        } else if content.class() == ElementClass::Component {
            let nested = section(content, includes);
            if !nested.is_empty() {
                let mut schema = annotate(object(nested), &content.attributes);
                schema["x-component"] = json!(true);
                properties.insert(content.name().to_owned(), schema);
            }
        }
    }
    properties
}

fn object(properties: Map<String, Value>) -> Value {
    Value::from_iter([("type", json!("object")), ("properties", Value::Object(properties))])
}

fn value_schema(element: &LinkedElement) -> Value {
    let schema = match &*element.shape {
        SchemaShape::Primitive(_, primitive) => match primitive {
            PrimitiveSchema::Boolean => json!({"type": "boolean"}),
            PrimitiveSchema::String => json!({"type": "string"}),
            PrimitiveSchema::Double | PrimitiveSchema::Float => json!({"type": "number"}),
            PrimitiveSchema::Integer | PrimitiveSchema::Long => json!({"type": "integer"}),
            PrimitiveSchema::Date => json!({"type": "string", "format": "date"}),
            PrimitiveSchema::DateTime => json!({"type": "string", "format": "date-time"}),
            PrimitiveSchema::Time => json!({"type": "string", "format": "time"}),
            PrimitiveSchema::Duration => json!({"type": "string", "format": "duration"}),
        },
        SchemaShape::Geometry(_, geo_json_type, lengths) => {
            let wrap = |items, length| json!({"type": "array", "items": items, "minItems": length});
            let coordinates = lengths.iter().rfold(json!({"type": "number"}), wrap);
            json!({
                "type": "object",
                "properties": {"type": {"type": "string", "enum": [geo_json_type]}, "coordinates": coordinates},
                "required": ["type", "coordinates"],
            })
        }
        SchemaShape::Array(items) => json!({"type": "array", "items": value_schema(items)}),
        SchemaShape::Map(values) => json!({"type": "object", "additionalProperties": value_schema(values)}),
        SchemaShape::Enum { is_integer, values, .. } => json!({
            "type": if *is_integer { "integer" } else { "string" },
            "enum": Vec::from_iter(values.iter().map(|value| &value.attributes.enum_value)),
            "x-enum-titles": Vec::from_iter(values.iter().map(|value| title(&value.attributes))),
        }),
        SchemaShape::Object(..) => {
            let mut schema = object(section(element, |_| true));
            let required = element.members().iter().filter(|field| field.attributes.required);
            let required: Vec<&str> = required.map(|field| field.name()).collect();
            if !required.is_empty() {
                schema["required"] = json!(required);
            }
            schema
        }
        _ => element.request().map_or_else(|| json!({"type": "null"}), value_schema),
    };
    annotate(schema, &element.attributes)
}

fn title(attributes: &ElementAttributes) -> &str {
    attributes
        .display_name
        .as_deref()
        .filter(|title| !title.is_empty())
        .unwrap_or(&attributes.name)
}

fn annotate(mut schema: Value, attributes: &ElementAttributes) -> Value {
    let number = |bound: f64| {
        if bound as i64 as f64 == bound {
            json!(bound as i64)
        } else {
            json!(bound)
        }
    };
    for (key, value) in [
        ("title", json!(title(attributes))),
        ("description", json!(attributes.description)),
        ("minimum", json!(attributes.minimum.map(number))),
        ("maximum", json!(attributes.maximum.map(number))),
        ("x-unit", json!(attributes.unit.as_deref().map(symbol))),
    ] {
        if !value.is_null() && value != "" {
            schema[key] = value;
        }
    }
    schema
}
