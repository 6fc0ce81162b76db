//! Names the fields of charts, and finds the stored values that belong to each.
//!
//! A field's path starts with its component, whether the message nests it under that name or names it in a property.
//! The base name of a SenML sensor differs between devices, so it is not part of the path.

use std::collections::BTreeMap;
use std::sync::Arc;

use actors::expr::{FieldPath, NameRoot};
use dtdl::{ContentKind, DeviceModel, ModelField};
use node_api::charts::ChartField;

use crate::scan::StoredPath;

const NUMERIC_SCHEMAS: [&str; 4] = ["double", "float", "integer", "long"];

/// Whether a row's component is that of a model, and not a SenML base name.
pub fn is_part(component: &str) -> bool {
    component.ends_with(|c: char| c.is_ascii_alphanumeric()) && !component.contains([':', '/'])
}

/// The field to which the values at a stored path belong.
pub fn field_of(component: &str, path: &[String]) -> Vec<String> {
    let is_nested = path.len() > 1 && path[0] == component;
    let part = (is_part(component) && !is_nested).then(|| component.to_owned());
    part.into_iter().chain(path.iter().cloned()).collect()
}

/// Whether the field has the values at a stored path, also as the full name of a SenML record.
pub fn has_values(field: &[String], component: &str, path: &[String]) -> bool {
    match (field, path) {
        _ if component.is_empty() => field == path,
        ([full], [name]) if !is_part(component) && full.strip_prefix(component) == Some(name.as_str()) => true,
        _ => field == field_of(component, path),
    }
}

/// The stored paths that can have values of the fields.
pub fn stored_paths(fields: &[Vec<String>]) -> Vec<StoredPath> {
    let mut paths = Vec::new();
    for field in fields {
        paths.push(field.clone());
        match &field[..] {
            [full] => paths.extend(full.rsplit_once([':', '/']).map(|(_, name)| vec![name.to_owned()])),
            [_, flat @ ..] => paths.push(flat.to_vec()),
            [] => {}
        }
    }
    paths.sort();
    paths.dedup();
    paths
}

/// Such as `body.t`.
pub fn path_text(steps: &[String]) -> String {
    let path = FieldPath {
        root: NameRoot::Event,
        steps: std::iter::once("body".to_owned())
            .chain(steps.iter().cloned())
            .collect(),
    };
    path.to_string()
}

/// What the devices' models and SenML records say about fields.
#[derive(Default)]
pub struct FieldCatalog {
    pub models: Vec<Arc<DeviceModel>>,
    /// From recent SenML records, by field name.
    pub units: BTreeMap<String, String>,
}

impl FieldCatalog {
    /// The numeric fields of the models, in their order.
    pub fn declared(&self) -> Vec<Vec<String>> {
        let mut paths = Vec::new();
        for field in self.telemetry() {
            let members: &[&[&str]] = match field.schema.as_str() {
                "geopoint" => &[&["lat"], &["lon"]],
                schema if NUMERIC_SCHEMAS.contains(&schema) => &[&[]],
                _ => &[],
            };
            for member in members {
                let path = path_of(field)
                    .into_iter()
                    .chain(member.iter().map(|key| (*key).to_owned()));
                let path = Vec::from_iter(path);
                if !paths.contains(&path) {
                    paths.push(path);
                }
            }
        }
        paths
    }

    pub fn find(&self, path: &[String]) -> Option<&ModelField> {
        self.telemetry()
            .find(|field| field.component.iter().chain(&field.path).eq(path))
    }

    /// Whether a model declares the path, in any component.
    pub fn declares(&self, path: &[String]) -> bool {
        self.find(path).is_some() || self.telemetry().any(|field| field.path == path)
    }

    /// Gives each field a title that no other has.
    pub fn describe(&self, paths: &[Vec<String>]) -> Vec<ChartField> {
        let names = Vec::from_iter(paths.iter().map(|path| self.find(path)?.display_name.as_ref()));
        let describe = |(steps, name): (&Vec<String>, &Option<&String>)| {
            let path = path_text(steps);
            let short = path.strip_prefix("body.").unwrap_or(&path);
            let title = match name {
                Some(text) if names.iter().filter(|other| *other == name).count() > 1 => format!("{text} ({short})"),
                Some(text) => (*text).clone(),
                None => short.to_owned(),
            };
            let sent = steps.last().and_then(|name| self.units.get(name)).cloned();
            ChartField {
                title,
                display_name: name.cloned(),
                unit: sent.or_else(|| self.find(steps)?.unit_symbol.clone()),
                sql: None,
                path,
            }
        };
        paths.iter().zip(&names).map(describe).collect()
    }

    fn telemetry(&self) -> impl Iterator<Item = &ModelField> {
        let fields = self.models.iter().flat_map(|model| model.fields());
        fields.filter(|field| field.kind == ContentKind::Telemetry)
    }
}

fn path_of(field: &ModelField) -> Vec<String> {
    field.component.iter().chain(&field.path).cloned().collect()
}
