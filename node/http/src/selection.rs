//! Implements `select=id,tags.site`: projects each listed device to the selected fields, preserving their nesting.

use std::collections::BTreeMap;
use std::convert::Infallible;

use actors::device::{DeviceView, TwinView};
use actors::expr::{DeviceFacts, ExprDialect, ExprParseError, FieldPath, NameRoot};
use actors::usage::DeviceUsage;
use node_api::query::SelectedFields;
use serde_json::value::RawValue;
use serde_json::Value;

/// Maximum number of selected fields.
const FIELDS_MAX: usize = 64;

#[derive(Clone, Debug)]
pub struct FieldSelection {
    names: Vec<FieldPath>,
    has_last_seen: bool,
}

impl FieldSelection {
    /// Parses a field list. The id is always included, so that items can be identified.
    pub fn parse(text: &str) -> Result<Self, ExprParseError> {
        let mut names = FieldPath::parse_list(text, ExprDialect::Device)?;
        names.push(FieldPath {
            root: NameRoot::Id,
            steps: Vec::new(),
        });
        if names.len() <= FIELDS_MAX {
            Ok(Self {
                names,
                has_last_seen: false,
            })
        } else {
            Err(ExprParseError {
                position: 1,
                reason: format!("more than {} fields cannot be selected", FIELDS_MAX - 1),
            })
        }
    }

    pub fn with_last_seen(self, has_last_seen: bool) -> Self {
        Self { has_last_seen, ..self }
    }

    pub fn with_field(mut self, field: Option<FieldPath>) -> Self {
        self.names.extend(field);
        self
    }

    pub fn fields(&self) -> &[FieldPath] {
        &self.names
    }

    pub fn needs_twin(&self) -> bool {
        self.names.iter().any(|name| name.section().is_some())
    }

    pub fn needs_usage(&self) -> bool {
        self.names.iter().any(|name| {
            matches!(
                name.root,
                NameRoot::UsageMessages | NameRoot::UsageBytes | NameRoot::UsageConnects
            )
        })
    }

    /// Projects a device. Missing fields are null.
    pub fn project(&self, view: &DeviceView, twin: Option<&TwinView>, usage: DeviceUsage) -> SelectedFields {
        let mut selected = BTreeMap::new();
        for name in &self.names {
            let value = value(name, view, twin, usage);
            insert(&mut selected, name.root.text(), &name.steps, value);
        }
        if self.has_last_seen {
            let time = serde_json::value::to_raw_value(&view.last_telemetry_at.map(node_base::rfc3339::text));
            insert(&mut selected, "last_seen", &[], time.ok());
        }
        SelectedFields::Object(selected)
    }
}

/// The JSON of one field of a device.
pub fn value(
    name: &FieldPath,
    view: &DeviceView,
    twin: Option<&TwinView>,
    usage: DeviceUsage,
) -> Option<Box<RawValue>> {
    let json = match (name.root, name.section()) {
        (NameRoot::Model, _) => Value::from(twin?.model.clone()).to_string(),
        (_, Some(section)) => return member(&twin?.sections[section as usize].json, &name.steps),
        (_, None) => {
            let mut no_twin = |_| Ok::<_, Infallible>(Value::Null);
            let label = DeviceFacts::new(view)
                .with_usage(usage)
                .at(node_base::clock::now())
                .evaluate_lazily(&mut no_twin, |facts| name.label(facts));
            label.unwrap_or_default()
        }
    };
    RawValue::from_string(json).ok()
}

fn member(json: &str, steps: &[String]) -> Option<Box<RawValue>> {
    let Some((step, rest)) = steps.split_first() else {
        return RawValue::from_string(json.to_owned()).ok();
    };
    let mut members: BTreeMap<String, &RawValue> = serde_json::from_str(json).ok()?;
    member(members.remove(step)?.get(), rest)
}

/// Inserts a value at a path, unless a parent is already selected in full.
fn insert(into: &mut BTreeMap<String, SelectedFields>, name: &str, below: &[String], value: Option<Box<RawValue>>) {
    let Some((next, rest)) = below.split_first() else {
        into.insert(name.to_owned(), SelectedFields::Value(value));
        return;
    };
    let slot = into.entry(name.to_owned());
    if let SelectedFields::Object(members) = slot.or_insert_with(|| SelectedFields::Object(BTreeMap::new())) {
        insert(members, next, rest, value);
    }
}
