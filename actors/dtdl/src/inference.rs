//! Drafts a DTDL v3 model from sample telemetry, in bounded memory.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{json, Map, Value};

use crate::linker::SCHEMA_DEPTH_MAX;
use crate::parser::QUANTITATIVE_TYPES;
use crate::syntax::{excerpt, is_date, is_date_time, is_duration, is_model_id, is_name, is_time, join_path};
use crate::units::from_senml;
use crate::values::as_integer;

/// The maximum number of fields, components and array levels. It keeps a compact draft below 256 KiB.
const FIELDS_MAX: usize = 1_000;
const NAME_BYTES_MAX: usize = 64;
const WARNINGS_MAX: usize = 100;
const FALLBACK_ID: &str = "dtmi:draft:Device;1";
/// Each schema accepts the values of those before it.
const NUMERIC_SCHEMAS: [&str; 3] = ["integer", "long", "double"];

/// Accumulates the structure of sample messages.
#[derive(Clone, Debug, Default)]
pub struct ModelInference {
    root: SampledFields,
    components: BTreeMap<String, SampledFields>,
    /// Semantic types and units by field path.
    units: BTreeMap<String, (&'static str, &'static str)>,
    state: InferenceState,
}

type SampledFields = BTreeMap<String, SampledValue>;

/// The values that were sampled at one path.
#[derive(Clone, Debug, Default)]
struct SampledValue {
    counts: BTreeMap<SampledType, u64>,
    /// An index into `NUMERIC_SCHEMAS`.
    numeric_rank: usize,
    string_schema: Option<&'static str>,
    items: Option<Box<SampledValue>>,
    fields: SampledFields,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum SampledType {
    Boolean,
    String,
    Number,
    Array,
    Object,
}

#[derive(Clone, Debug, Default)]
struct InferenceState {
    field_count: usize,
    warnings: BTreeSet<String>,
    has_units: bool,
}

impl ModelInference {
    /// Adds a message of the device or of one of its components.
    pub fn add(&mut self, component: Option<&str>, body: &Value) {
        let Value::Object(object) = body else {
            return self.state.warn("$", "skipped messages that are not JSON objects");
        };
        let fields = match component {
            None => &mut self.root,
            Some(name)
                if self.components.contains_key(name)
                    || self.state.check_name(name, name) && self.state.reserve(name) =>
            {
                self.components.entry(name.to_owned()).or_default()
            }
            Some(_) => return,
        };
        self.state
            .sample_fields(fields, object, component.unwrap_or_default(), 0);
    }

    /// Sets the unit of a numeric field, given by its dotted path or by its telemetry name.
    pub fn set_unit(&mut self, field: &str, senml_unit: &str) {
        let Some(unit) = from_senml(senml_unit) else {
            return self.state.warn(
                field,
                &format!("DTDL has no equivalent of the unit `{}`", excerpt(senml_unit)),
            );
        };
        let fits = self.units.len() < FIELDS_MAX && field.len() <= (NAME_BYTES_MAX + 1) * (SCHEMA_DEPTH_MAX + 2);
        if fits && *self.units.entry(field.to_owned()).or_insert(unit) != unit {
            self.state.warn(field, "has mixed units; the draft uses the first");
        }
    }

    /// Returns a valid document and warnings about everything that it does not describe. An invalid `id` is replaced.
    pub fn finish(mut self, id: &str) -> (Value, Vec<String>) {
        let id = if is_model_id(id) {
            id
        } else {
            self.state.warnings.insert(format!(
                "{}: is not a valid model ID; the draft uses {FALLBACK_ID}",
                excerpt(id)
            ));
            FALLBACK_ID
        };
        let mut root = std::mem::take(&mut self.root);
        let mut components = Vec::new();
        for (index, (name, mut fields)) in std::mem::take(&mut self.components).into_iter().enumerate() {
            if let Some(nested) = root.remove(&name) {
                if nested.counts.keys().any(|kind| *kind != SampledType::Object) {
                    self.state
                        .warn(&name, "skipped telemetry that has the name of a component");
                }
                merge_fields(&mut fields, nested.fields);
            }
            let contents = self.members(fields, &name, "Telemetry");
            let schema = json!({"@id": component_id(id, index), "@type": "Interface", "contents": contents});
            components.push(json!({"@type": "Component", "name": name, "schema": schema}));
        }
        let mut contents = self.members(root, "", "Telemetry");
        contents.extend(components);
        let mut context = vec!["dtmi:dtdl:context;3"];
        context.extend(self.state.has_units.then_some(QUANTITATIVE_TYPES));
        let document = json!({"@context": context, "@id": id, "@type": "Interface", "contents": contents});
        (document, self.state.warnings.into_iter().collect())
    }

    fn members(&mut self, fields: SampledFields, parent: &str, class: &str) -> Vec<Value> {
        let mut members = Vec::new();
        for (name, sampled) in fields {
            let path = join_path(parent, &name);
            if !self.state.check_name(&path, &name) {
                continue;
            }
            let schema = self.schema(sampled, &path);
            let mut member = json!({"@type": class, "name": name, "schema": schema});
            let unit = self
                .units
                .get(&path)
                .or(self.units.get(&name).filter(|_| class == "Telemetry"));
            if let Some((semantic_type, unit)) = unit.filter(|_| NUMERIC_SCHEMAS.iter().any(|name| schema == *name)) {
                member["@type"] = json!([class, semantic_type]);
                member["unit"] = json!(unit);
                self.state.has_units = true;
            }
            members.push(member);
        }
        members
    }

    fn schema(&mut self, sampled: SampledValue, path: &str) -> Value {
        let Some((kind, _)) = sampled.counts.iter().max_by_key(|(_, count)| **count) else {
            self.state.warn(path, "has no sample values; the draft uses string");
            return json!("string");
        };
        if sampled.counts.len() > 1 {
            self.state.warn(
                path,
                &format!("has mixed types; the draft uses the most frequent, {kind:?}").to_lowercase(),
            );
        }
        match kind {
            SampledType::Boolean => json!("boolean"),
            SampledType::String => json!(sampled.string_schema),
            SampledType::Number => json!(NUMERIC_SCHEMAS[sampled.numeric_rank]),
            SampledType::Array => {
                let items = self.schema(*sampled.items.unwrap_or_default(), &format!("{path}[]"));
                json!({"@type": "Array", "elementSchema": items})
            }
            SampledType::Object if sampled.is_map() => {
                let mut values = SampledValue::default();
                sampled.fields.into_values().for_each(|value| values.merge(value));
                json!({
                    "@type": "Map",
                    "mapKey": {"name": "key", "schema": "string"},
                    "mapValue": {"name": "value", "schema": self.schema(values, &join_path(path, "*"))},
                })
            }
            SampledType::Object => json!({"@type": "Object", "fields": self.members(sampled.fields, path, "Field")}),
        }
    }
}

impl InferenceState {
    fn warn(&mut self, path: &str, message: &str) {
        if self.warnings.len() < WARNINGS_MAX {
            self.warnings.insert(format!("{}: {message}", excerpt(path)));
        }
    }

    fn check_name(&mut self, path: &str, name: &str) -> bool {
        let is_valid = is_name(name);
        if !is_valid {
            self.warn(
                path,
                "skipped; a DTDL name starts with a letter and has only letters, digits and inner `_`",
            );
        }
        is_valid
    }

    /// Counts a new field. Returns `false` if it exceeds a limit.
    fn reserve(&mut self, name: &str) -> bool {
        if name.len() > NAME_BYTES_MAX {
            self.warn(
                name,
                &format!("skipped; the name is longer than {NAME_BYTES_MAX} bytes"),
            );
        } else if self.field_count == FIELDS_MAX {
            self.warn("$", &format!("skipped all fields after the first {FIELDS_MAX}"));
        } else {
            self.field_count += 1;
            return true;
        }
        false
    }

    fn sample_fields(&mut self, fields: &mut SampledFields, object: &Map<String, Value>, path: &str, depth: usize) {
        for (name, value) in object {
            if fields.contains_key(name) || self.reserve(name) {
                self.sample(
                    fields.entry(name.clone()).or_default(),
                    value,
                    &join_path(path, name),
                    depth,
                );
            }
        }
    }

    fn sample(&mut self, sampled: &mut SampledValue, value: &Value, path: &str, depth: usize) {
        let kind = match value {
            Value::Null => return,
            Value::Bool(_) => SampledType::Boolean,
            Value::Number(number) => {
                // A device that writes `21.0` is expected to send fractions too.
                let rank = match as_integer(value).filter(|_| number.is_i64()) {
                    Some(integer) => usize::from(i32::try_from(integer).is_err()),
                    None => 2,
                };
                sampled.numeric_rank = sampled.numeric_rank.max(rank);
                SampledType::Number
            }
            Value::String(text) => {
                sampled.add_string_schema(match text {
                    _ if is_date_time(text) => "dateTime",
                    _ if is_date(text) => "date",
                    _ if is_time(text) => "time",
                    _ if is_duration(text) => "duration",
                    _ => "string",
                });
                SampledType::String
            }
            _ if depth == SCHEMA_DEPTH_MAX => {
                return self.warn(path, "skipped values that are nested too deeply for DTDL")
            }
            Value::Array(items) => {
                if sampled.items.is_none() && !self.reserve("") {
                    return;
                }
                if items.contains(&Value::Null) {
                    self.warn(path, "contains null, which a DTDL array does not allow");
                }
                let sampled = sampled.items.get_or_insert_default();
                items
                    .iter()
                    .for_each(|item| self.sample(sampled, item, path, depth + 1));
                SampledType::Array
            }
            Value::Object(object) => {
                self.sample_fields(&mut sampled.fields, object, path, depth + 1);
                SampledType::Object
            }
        };
        *sampled.counts.entry(kind).or_default() += 1;
    }
}

impl SampledValue {
    fn add_string_schema(&mut self, schema: &'static str) {
        if *self.string_schema.get_or_insert(schema) != schema {
            self.string_schema = Some("string");
        }
    }

    /// An object becomes a map if a key is not a valid field name and all values have the same type.
    fn is_map(&self) -> bool {
        let types: BTreeSet<_> = self.fields.values().flat_map(|field| field.counts.keys()).collect();
        types.len() <= 1 && self.fields.keys().any(|name| !is_name(name))
    }

    fn merge(&mut self, other: Self) {
        for (kind, count) in other.counts {
            *self.counts.entry(kind).or_default() += count;
        }
        self.numeric_rank = self.numeric_rank.max(other.numeric_rank);
        if let Some(schema) = other.string_schema {
            self.add_string_schema(schema);
        }
        if let Some(items) = other.items {
            self.items.get_or_insert_default().merge(*items);
        }
        merge_fields(&mut self.fields, other.fields);
    }
}

fn merge_fields(fields: &mut SampledFields, others: SampledFields) {
    for (name, other) in others {
        fields.entry(name).or_default().merge(other);
    }
}

/// Returns an ID for an inline interface. It only needs to be unique within the document.
fn component_id(model_id: &str, index: usize) -> String {
    let version = if model_id.ends_with(";1") && model_id.starts_with("dtmi:draft:Component") {
        2
    } else {
        1
    };
    format!("dtmi:draft:Component{};{version}", index + 1)
}
