//! Validates the properties of an element against the metamodel's tables and the supported extensions.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

use super::context::{ActiveContext, ElementTypes};
use super::literal::{bound, items, localized, scalar, single, string};
use super::{identifier, ElementLink, ElementScope, ElementTarget, ParsedInterface};
use crate::metamodel::{term, ElementClass, PropertyRule, PropertySyntax};
use crate::schema::{SchemaShape, PRIMITIVES};
use crate::syntax::{excerpt, is_dtmi, is_name, suggest};

const NAME_SYNTAX: &str = "must start with a letter, contain only letters, digits and `_`, and not end with `_`";

impl ParsedInterface {
    pub(super) fn read_properties(
        &mut self,
        scope: ElementScope,
        object: &Map<String, Value>,
        types: &ElementTypes<'_>,
    ) {
        let (index, version) = (scope.index, scope.context.version);
        let mut present = BTreeSet::new();
        for (key, value) in object {
            let name = match scope.context.quantity_term(key, "property") {
                "unit" => "unit",
                _ => term(key, "dtmi:dtdl:property:", version),
            };
            let result = if !present.insert(name) {
                Err("is given both as a term and as a DTMI; keep one".to_owned())
            } else if let Some(rule) = types.class.rules().find(|rule| rule.0 == name) {
                self.read_property(scope, rule, value)
            } else {
                self.read_extension_property(scope, types, name, value)
            };
            if let Err(message) = result {
                self.reject(index, name, message);
            }
        }
        for (name, _, required_until) in types.class.rules() {
            if version <= *required_until && !present.contains(name) {
                self.reject(index, "", format!("{:?} requires `{name}`; add it", types.class));
            }
        }
        if let Some((name, units)) = types.semantic.as_ref().filter(|_| !present.contains("unit")) {
            self.reject(
                index,
                "",
                format!("{name} requires `unit`; add one of: {}", units.join(", ")),
            );
        }
        if self.elements[index].attributes.range().is_empty() {
            self.reject(index, "minValue", "must not exceed `maxValue`".to_owned());
        }
    }

    fn read_property(&mut self, scope: ElementScope, rule: &PropertyRule, value: &Value) -> Result<(), String> {
        let (property, syntax, required_until) = *rule;
        let (context, version) = (scope.context, scope.context.version);
        if items(value).is_empty() {
            return if version <= required_until {
                Err("must not be empty".to_owned())
            } else {
                Ok(())
            };
        }
        let element = &mut self.elements[scope.index];
        let attributes = &mut element.attributes;
        match syntax {
            PropertySyntax::Name => {
                let name = string(scalar(value, version)?, context.limit([64, 512]))?;
                attributes.name = is_name(name).then(|| name.to_owned()).ok_or(NAME_SYNTAX)?;
            }
            PropertySyntax::Comment => {
                string(scalar(value, version)?, 512)?;
            }
            PropertySyntax::Localized(chars_max) => {
                let text = localized(value, context.limit(chars_max), version)?;
                match property {
                    "displayName" => attributes.display_name = text,
                    _ => attributes.description = text,
                }
            }
            PropertySyntax::Boolean => {
                attributes.writable = scalar(value, version)?.as_bool().ok_or("must be true or false")?
            }
            PropertySyntax::Integer(minimum, maximum) => {
                let maximum = context.limit(maximum);
                let number = scalar(value, version)?.as_i64();
                if !number.is_some_and(|number| (minimum..=maximum).contains(&number)) {
                    return Err(format!("must be an integer from {minimum} to {maximum}"));
                }
            }
            PropertySyntax::EnumLiteral => {
                let value = scalar(value, version)?;
                if !value.is_string() && value.as_i64().is_none_or(|number| i32::try_from(number).is_err()) {
                    return Err("must be a string or a 32-bit integer".to_owned());
                }
                attributes.enum_value = value.clone();
            }
            PropertySyntax::Identifier => {
                identifier(single(value)?.as_str().ok_or("must be a string")?, version)?;
            }
            PropertySyntax::Term(prefix, terms) => {
                let text = single(value)?.as_str().unwrap_or_default();
                let found = (2..=version)
                    .map(|version| term(text, prefix, version))
                    .find(|name| terms.contains(name));
                element.is_integer_enum = found.ok_or_else(|| format!("must be {}", terms.join(" or ")))? == "integer";
            }
            PropertySyntax::Elements(allowed, count_max) => {
                return self.read_links(scope, property, allowed, context.limit(count_max), items(value));
            }
        }
        Ok(())
    }

    fn read_links(
        &mut self,
        scope: ElementScope,
        property: &'static str,
        allowed: &'static [ElementClass],
        count_max: usize,
        values: &[Value],
    ) -> Result<(), String> {
        for (position, value) in values.iter().enumerate() {
            let target = match value {
                Value::String(text) => reference(scope.context, text, allowed)?,
                Value::Object(object) => {
                    let label = match value["name"].as_str().or(value["@id"].as_str()) {
                        _ if count_max == 1 => property.to_owned(),
                        Some(name) => format!("{property}[{}]", excerpt(name)),
                        None => format!("{property}[{position}]"),
                    };
                    ElementTarget::Inline(self.read_child(scope, label, object, allowed))
                }
                _ => return Err("must be an object, or a string that refers to an element".to_owned()),
            };
            self.elements[scope.index].links.push(ElementLink {
                property,
                allowed,
                target,
            });
        }
        if values.len() > count_max {
            let (count, version) = (values.len(), scope.context.version);
            return Err(format!(
                "has {count} values; use at most {count_max} in DTDL v{version}"
            ));
        }
        Ok(())
    }

    fn read_extension_property(
        &mut self,
        scope: ElementScope,
        types: &ElementTypes<'_>,
        name: &str,
        value: &Value,
    ) -> Result<(), String> {
        let (class, version) = (types.class, scope.context.version);
        let attributes = &mut self.elements[scope.index].attributes;
        match (name, &types.semantic) {
            ("@context" | "@id" | "@type", _) => {}
            _ if name.starts_with('@') => {
                if version > 2 || name == "@graph" {
                    return Err("DTDL does not allow this keyword; remove it".to_owned());
                }
            }
            ("durable", _) if scope.context.has_iot_central && class == ElementClass::Command => {}
            ("displayUnit", _) if scope.context.has_iot_central || types.has_undefined_cotype => {
                let text = value
                    .as_object()
                    .and_then(|languages| languages.get("en").or(languages.values().next()))
                    .unwrap_or(value);
                attributes.unit = attributes.unit.take().or(text.as_str().map(excerpt));
            }
            ("minValue", _) if class.has_value() => attributes.minimum = Some(bound(value)?),
            ("maxValue", _) if class.has_value() => attributes.maximum = Some(bound(value)?),
            ("unit", Some((semantic_type, units))) => {
                let unit = scope
                    .context
                    .quantity_term(single(value)?.as_str().unwrap_or_default(), "unit");
                if !units.contains(&unit) {
                    return Err(format!(
                        "is not a unit of {semantic_type}; use one of: {}",
                        units.join(", ")
                    ));
                }
                attributes.unit = Some(unit.to_owned());
            }
            ("unit", None) if types.has_undefined_cotype => attributes.unit = value.as_str().map(excerpt),
            ("unit", None) => {
                return Err("requires a semantic type; add one, such as Temperature, to `@type`".to_owned())
            }
            _ if types.has_undefined_cotype && (version == 2 || !name.contains(':') || is_dtmi(name, 3)) => {}
            _ => {
                let fix = suggest(name, class.rules().map(|rule| rule.0), "remove it");
                return Err(format!("is not a property of {class:?}; {fix}"));
            }
        }
        Ok(())
    }
}

fn reference(context: ActiveContext, text: &str, allowed: &[ElementClass]) -> Result<ElementTarget, String> {
    if allowed.contains(&ElementClass::StandardSchema) {
        if let Some(shape) = context.standard_schema(text) {
            return Ok(ElementTarget::Standard(shape));
        }
        if SchemaShape::iot_central(text).is_some() {
            return Err(format!(
                "`{text}` is an IoT Central schema; add `dtmi:iotcentral:context;2` to `@context`"
            ));
        }
        if !text.starts_with("dtmi:") {
            let names = PRIMITIVES.map(|row| row.0);
            let fix = suggest(
                text,
                names.into_iter(),
                &format!("use a DTMI or one of: {}", names.join(", ")),
            );
            return Err(format!("unknown schema `{}`; {fix}", excerpt(text)));
        }
    }
    Ok(ElementTarget::Reference(identifier(text, context.version)?.to_owned()))
}
