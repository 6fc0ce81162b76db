//! Interprets `@context` and `@type`: the DTDL version, the active extensions, and an element's class and co-types.

use serde_json::Value;

use super::literal::items;
use crate::metamodel::{term, ElementClass, SCHEMA_PREFIX};
use crate::schema::SchemaShape;
use crate::syntax::{excerpt, is_dtmi};
use crate::units::allowed_units;

pub(crate) const QUANTITATIVE_TYPES: &str = "dtmi:dtdl:extension:quantitativeTypes;1";
const IOT_CENTRAL: &str = "dtmi:iotcentral:context;2";
const DTDL_PREFIX: &str = "dtmi:dtdl:context;";

/// The contexts that apply to an element, including those of its parents.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ActiveContext {
    /// 0 until a DTDL context has been read.
    pub version: u8,
    pub has_iot_central: bool,
    has_quantitative_types: bool,
    has_undefined_extension: bool,
}

#[derive(Debug, Default)]
pub(super) struct ElementTypes<'a> {
    pub class: ElementClass,
    /// The semantic type and its units.
    pub semantic: Option<(&'a str, Vec<&'static str>)>,
    /// An undefined co-type allows undefined properties.
    pub has_undefined_cotype: bool,
}

impl ActiveContext {
    /// Applies a `@context` value and returns its undefined extensions.
    pub fn apply<'a>(&mut self, value: &'a Value) -> Result<Vec<&'a str>, String> {
        let mut undefined = Vec::new();
        let mut previous: Vec<&str> = Vec::new();
        for item in items(value) {
            let id = item.as_str().filter(|id| is_dtmi(id, 3) && id.contains(';'));
            let id = id.ok_or("`@context` must contain only versioned DTMIs, such as `dtmi:dtdl:context;3`")?;
            if let Some(version) = id.strip_prefix(DTDL_PREFIX) {
                self.version = match version {
                    "2" => 2,
                    "3" => 3,
                    _ => {
                        return Err(format!(
                            "DTDL v{version} is not supported; use `{DTDL_PREFIX}3` or `{DTDL_PREFIX}2`"
                        ))
                    }
                };
                if previous.drain(..).any(|id| self.version > 2 || id != IOT_CENTRAL) {
                    return Err(format!(
                        "`{id}` follows an extension; move it to the start of `@context`"
                    ));
                }
                continue;
            }
            previous.push(id);
            match id {
                IOT_CENTRAL => self.has_iot_central = true,
                QUANTITATIVE_TYPES => self.has_quantitative_types = true,
                _ => undefined.push(id),
            }
        }
        self.has_undefined_extension |= !undefined.is_empty();
        Ok(undefined)
    }

    /// Selects the limit of the active version from those of v2 and v3.
    pub fn limit<T: Copy>(self, limits: [T; 2]) -> T {
        limits[usize::from(self.version > 2)]
    }

    pub fn standard_schema(self, text: &str) -> Option<SchemaShape> {
        (2..=self.version).find_map(|version| {
            SchemaShape::primitive(term(text, SCHEMA_PREFIX, version))
                .or_else(|| SchemaShape::geometry(term(text, "dtmi:standard:schema:geospatial:", version)))
                .or_else(|| {
                    SchemaShape::iot_central(term(text, "dtmi:iotcentral:schema:", 2)).filter(|_| self.has_iot_central)
                })
        })
    }

    /// Shortens the DTMI of a semantic type (`class`), of a `unit`, or of the unit `property` to its term.
    pub fn quantity_term<'a>(self, text: &'a str, category: &str) -> &'a str {
        match text.strip_prefix("dtmi:dtdl:extension:quantitativeTypes:v1:") {
            Some(rest) if self.version > 2 => rest,
            _ => term(text, "dtmi:standard:", self.version),
        }
        .split_once(':')
        .filter(|(found, _)| *found == category && text.starts_with("dtmi:"))
        .map_or(text, |(_, name)| name)
    }

    pub fn types<'a>(self, value: Option<&'a Value>, allowed: &[ElementClass]) -> Result<ElementTypes<'a>, String> {
        let version = self.version;
        let names: Option<Vec<&str>> = value.into_iter().flat_map(items).map(Value::as_str).collect();
        let names = names.ok_or("`@type` must be a string or an array of strings")?;
        let mut candidates = allowed.iter().copied().filter(|class| class.is_definable_in(version));
        let class = candidates.find(|class| match value {
            None => class.is_inferable(),
            Some(_) => names
                .iter()
                .any(|name| ElementClass::parse(name, version) == Some(*class)),
        });
        let class = class.ok_or_else(|| format!("`@type` must be {}", ElementClass::list(allowed, version)))?;
        let mut types = ElementTypes {
            class,
            ..ElementTypes::default()
        };
        for name in names {
            if ElementClass::parse(name, version) != Some(class) {
                self.add_cotype(&mut types, name)?;
            }
        }
        Ok(types)
    }

    fn add_cotype<'a>(self, types: &mut ElementTypes<'a>, name: &'a str) -> Result<(), String> {
        let (class, version) = (types.class, self.version);
        let name = self.quantity_term(name, "class");
        let units = allowed_units(name, version);
        let is_semantic = units.is_some();
        let is_applicable = match version {
            2 => matches!(class, ElementClass::Telemetry | ElementClass::Property),
            _ => class.has_value() && self.has_quantitative_types,
        };
        if let Some(units) = units.filter(|_| is_applicable) {
            return match types.semantic.replace((name, units)) {
                Some((other, _)) if other != name => {
                    Err(format!("has the semantic types {other} and {name}; keep one"))
                }
                _ => Ok(()),
            };
        }
        let is_defined =
            is_semantic || self.standard_schema(name).is_some() || ElementClass::parse(name, version).is_some();
        let is_allowed = if name.starts_with("dtmi:") {
            is_dtmi(name, 3)
                && (self.has_undefined_extension || self.has_iot_central && name.starts_with("dtmi:iotcentral:"))
        } else if is_defined {
            self.has_undefined_extension
        } else {
            version == 2 || !name.contains(':') && (self.has_undefined_extension || self.has_iot_central)
        };
        if is_allowed {
            types.has_undefined_cotype = true;
            Ok(())
        } else if is_semantic && version > 2 && class.has_value() {
            Err(format!(
                "{name} is a semantic type; add `{QUANTITATIVE_TYPES}` to `@context`"
            ))
        } else {
            let name = excerpt(name);
            Err(format!(
                "`{name}` is not a co-type of {class:?}; remove it, or add its extension to `@context`"
            ))
        }
    }
}
