//! Maps JSON fields to columns. A column never changes its id, field or type, and ids are not reused, so every file can
//! be read with the newest schema (`docs/internals/adr/0127`).
//!
//! The manifest stores these types as JSON.

use serde::{Deserialize, Serialize};

use crate::admission::{ColumnAdmission, FieldReport, FieldSource};
use crate::field_path::format_path;
use crate::file::DataFile;
use crate::stored::serialize_with_optional_fields;
use crate::unstored::{UnstoredField, UnstoredFields, UnstoredScope};

/// In order. The field id of each is its position, counted from 1.
pub const FIXED_COLUMNS: [&str; 11] = [
    "device",
    "seq",
    "item",
    "time",
    "enqueued_at",
    "device_time",
    "stream",
    "content_type",
    "message_id",
    "properties",
    "payload",
];
/// The column of [`FieldKey::decoded`]. A table gets it with its first decoded message, even if it is full.
pub const DECODED_COLUMN: &str = "decoded_payload";
/// The column of [`FieldKey::component`], unless a JSON field got this name from an earlier version.
pub const COMPONENT_COLUMN: &str = "component";
pub const COMPONENT_FIELD_ID: i32 = 12;

/// The limit of [`TableSchema::extend`].
pub const COLUMNS_MAX: usize = 500;
/// Fields with a longer or deeper path are only in `payload`.
pub const PATH_BYTES_MAX: usize = 200;
pub const PATH_DEPTH_MAX: usize = 8;
/// Leaves room for further fixed columns.
const FIRST_FIELD_ID: i32 = 101;
/// With a suffix, a name fits into PostgreSQL's 63 bytes.
const NAME_BYTES_MAX: usize = 50;

/// If a new field has several types, the first of these gets the name without a suffix.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FieldType {
    Number,
    Boolean,
    Text,
}

impl FieldType {
    pub fn name(self) -> &'static str {
        match self {
            Self::Number => "number",
            Self::Boolean => "boolean",
            Self::Text => "text",
        }
    }
}

/// A JSON path with one type of value. The empty path is a payload that is a bare value.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct FieldKey {
    pub path: Vec<String>,
    pub kind: FieldType,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct FieldColumn {
    /// The Parquet and Iceberg field id.
    pub id: i32,
    pub name: String,
    pub field: FieldKey,
    /// Whose share the column counts against, unless it is pinned.
    #[serde(default)]
    pub source: Option<FieldSource>,
    #[serde(default)]
    pub is_pinned: bool,
    /// Whether the column also takes values of other types that can be converted.
    #[serde(default)]
    pub converts: bool,
    /// Whether files that were written before it was added can have values for it in their payloads.
    #[serde(default)]
    pub is_late: bool,
    /// Set if the rollups name the field's numbers differently, because they may have had them first.
    #[serde(default)]
    pub rollup_name: Option<String>,
}

/// The columns that follow [`FIXED_COLUMNS`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct TableSchema {
    pub columns: Vec<FieldColumn>,
    /// Whether a field got no column because of a limit.
    pub has_overflowed: bool,
    /// Dropped and retyped columns. They keep their ids and names, and their fields get no column automatically.
    #[serde(default)]
    pub dropped: Vec<FieldColumn>,
    #[serde(default)]
    pub unstored: UnstoredFields,
}

serialize_with_optional_fields!(FieldColumn { id, name, field; source, is_pinned, converts, is_late, rollup_name });
serialize_with_optional_fields!(TableSchema { columns, has_overflowed; dropped, unstored });

impl FieldKey {
    /// The pseudo-field for [`crate::row::MessageRow::decoded`], from which compactions and rollups extract the other fields.
    pub fn decoded() -> Self {
        Self::pseudo(DECODED_COLUMN)
    }

    /// The pseudo-field for the SenML base name or the model component of a row.
    pub fn component() -> Self {
        Self::pseudo(COMPONENT_COLUMN)
    }

    /// False for the pseudo-fields, which no limit and no operator's change applies to.
    pub fn is_json(&self) -> bool {
        let is_pseudo = |key: &String| matches!(key.strip_prefix('\0'), Some(DECODED_COLUMN | COMPONENT_COLUMN));
        !matches!(&self.path[..], [key] if is_pseudo(key))
    }

    /// Whether the two fields have different paths that are spelled alike, such as `Temp` and `temp`.
    pub fn is_namesake_of(&self, other: &Self) -> bool {
        self.path != other.path && base_name(&self.path) == base_name(&other.path)
    }

    /// Whether the column name is the one that this field gets if it is free.
    pub fn has_plain_name(&self, name: &str) -> bool {
        base_name(&self.path) == name
    }

    pub fn fits_a_column(&self) -> bool {
        self.path.len() <= PATH_DEPTH_MAX && self.path.iter().map(String::len).sum::<usize>() <= PATH_BYTES_MAX
    }

    fn pseudo(name: &str) -> Self {
        Self {
            path: vec![format!("\0{name}")],
            kind: FieldType::Text,
        }
    }
}

impl FieldColumn {
    /// The name under which the rollups have exactly this column's values, if they do.
    pub fn rollup_field(&self) -> Option<&str> {
        let has_numbers = self.field.kind == FieldType::Number && !self.converts;
        has_numbers.then(|| self.rollup_name.as_deref().unwrap_or(&self.name))
    }
}

impl TableSchema {
    /// The id of the next column. It grows whenever a JSON field gets a column.
    pub fn version(&self) -> i32 {
        self.all_columns()
            .map(|column| column.id + 1)
            .fold(FIRST_FIELD_ID, i32::max)
    }

    pub fn component_column(&self) -> Option<&FieldColumn> {
        self.columns.iter().find(|column| column.id == COMPONENT_FIELD_ID)
    }

    /// The columns whose values in a raw file must be extracted from its payloads. The file's own columns with these
    /// names are incomplete, or belong to other fields.
    pub fn missing_columns<'a>(&'a self, file: &'a DataFile) -> impl Iterator<Item = &'a FieldColumn> {
        let late = self.columns.iter().filter(|column| column.is_late);
        late.filter(|column| file.every_ms.is_none() && column.id >= file.schema_version)
    }

    /// The name of a path's numbers in the rollups. It never changes once such a number was seen, and no other path has it.
    pub fn rollup_name(&self, path: &[String]) -> String {
        let mut own = self.all_columns().filter(|column| column.field.path == path);
        match (own.find_map(FieldColumn::rollup_field), path) {
            (Some(name), _) => name.to_owned(),
            (None, [key]) if *key == base_name(path) && !is_reserved(key) && !self.has_rollup_name(key) => key.clone(),
            _ => format_path(path),
        }
    }

    /// Adds columns for the first [`COLUMNS_MAX`] fields, as feature level 2 does.
    pub fn extend(&mut self, fields: &[FieldKey]) {
        let mut added: Vec<&FieldKey> = Vec::new();
        for field in fields {
            if self.has_column(field) || added.contains(&field) || !field.fits_a_column() {
                continue;
            }
            if self.columns.len() + added.len() >= COLUMNS_MAX && field.is_json() {
                self.has_overflowed = true;
                continue;
            }
            added.push(field);
        }
        added.sort_by_key(|field| naming_order(field));
        for field in added {
            self.columns.push(self.named_column(field, None));
        }
    }

    /// Adds columns for the reported fields whose senders have room, and lists the others as unstored.
    pub fn apply(&mut self, report: &FieldReport) {
        // Feature level 2 did not record which fields it refused.
        if self.has_overflowed && !self.unstored.iter().any(UnstoredField::is_refused) {
            let (path, scope) = (Vec::new(), UnstoredScope::Prefix);
            self.unstored.insert(UnstoredField { path, scope });
        }
        let mut admission = ColumnAdmission::new(self);
        let mut added: Vec<&(FieldKey, FieldSource)> = Vec::new();
        for entry @ (field, source) in &report.fields {
            let is_new = !self.has_column(field) && added.iter().all(|(known, _)| known != field);
            if is_new && field.fits_a_column() && admission.admit(field, *source) {
                added.push(entry);
            }
        }
        added.sort_by_key(|(field, _)| naming_order(field));
        for (field, source) in added {
            let was_dropped = self.dropped.iter().any(|column| column.field.path == field.path);
            let is_late = field.is_json() && (was_dropped || self.unstored.covers(field));
            let mut column = self.new_column(field, None, is_late);
            column.source = Some(*source);
            self.columns.push(column);
        }
        for entry in report.unstored.iter().cloned().chain(admission.report().unstored) {
            // The task that refused a field did not know the columns that were added after it began.
            let unknown = self.columns.iter_mut().filter(|it| it.id >= report.schema_version);
            unknown.for_each(|column| column.is_late |= column.field.is_json() && entry.covers(&column.field));
            self.unstored.insert(entry);
        }
        self.forget_stored();
    }

    /// Removes the fields that have a column from the unstored ones. Requires a preceding [`Self::apply`].
    pub fn forget_stored(&mut self) {
        self.columns
            .iter()
            .for_each(|column| self.unstored.remove(&column.field));
        self.has_overflowed = self.unstored.iter().any(UnstoredField::is_refused);
    }

    /// The next column, not yet added. `name` must be free.
    pub fn new_column(&self, field: &FieldKey, name: Option<String>, is_late: bool) -> FieldColumn {
        let name = name.or_else(|| {
            let is_component = field.is_json() && base_name(&field.path) == COMPONENT_COLUMN;
            is_component.then(|| self.free_name(field, format!("body_{COMPONENT_COLUMN}")))
        });
        let mut column = self.named_column(field, name);
        column.is_late = is_late;
        if field.kind == FieldType::Number {
            // The rollups may already have this field under another name, or another field under this name.
            let namesake = FieldKey {
                path: vec![column.name.clone()],
                kind: FieldType::Number,
            };
            let is_taken = self.unstored.covers(&namesake)
                || self.has_rollup_name(&column.name)
                || (self.all_columns()).any(|other| other.converts && other.field.path == namesake.path);
            let name = (is_late || is_taken).then(|| self.rollup_name(&field.path));
            column.rollup_name = name.filter(|name| *name != column.name);
        }
        column
    }

    fn named_column(&self, field: &FieldKey, name: Option<String>) -> FieldColumn {
        let (base, is_component) = (base_name(&field.path), *field == FieldKey::component());
        let name = name.unwrap_or_else(|| match base {
            base if !field.is_json() && !self.has_name(&base) => base,
            base if is_component => self.free_name(field, format!("message_{base}")),
            base if is_reserved(&base) => self.free_name(field, format!("body_{base}")),
            base => self.free_name(field, base),
        });
        FieldColumn {
            id: if is_component {
                COMPONENT_FIELD_ID
            } else {
                self.version()
            },
            name,
            field: field.clone(),
            source: None,
            is_pinned: false,
            converts: false,
            is_late: false,
            rollup_name: None,
        }
    }

    fn free_name(&self, field: &FieldKey, mut base: String) -> String {
        if let Some(first) = self.all_columns().find(|column| column.field.path == field.path) {
            base = format!("{}_{}", first.name, field.kind.name());
        }
        let numbered = (2..).map(|number| format!("{base}_{number}"));
        let free = std::iter::once(base.clone())
            .chain(numbered)
            .find(|name| !self.has_name(name));
        free.expect("there are more names than columns")
    }

    fn all_columns(&self) -> impl Iterator<Item = &FieldColumn> {
        self.columns.iter().chain(&self.dropped)
    }

    fn has_column(&self, field: &FieldKey) -> bool {
        self.columns.iter().any(|column| column.field == *field)
    }

    fn has_name(&self, name: &str) -> bool {
        self.all_columns().any(|column| column.name == name)
    }

    fn has_rollup_name(&self, name: &str) -> bool {
        self.all_columns().any(|column| column.rollup_field() == Some(name))
    }
}

/// Whether a JSON field can have a column with this name.
pub fn is_valid_name(name: &str) -> bool {
    name == base_name(&[name.to_owned()]) && !is_reserved(name) && name != COMPONENT_COLUMN
}

fn is_reserved(name: &str) -> bool {
    FIXED_COLUMNS.contains(&name) || name == DECODED_COLUMN
}

/// A field that is spelled like its column gets that name: `temp` before `Temp`.
fn naming_order(field: &FieldKey) -> (bool, FieldKey) {
    (field.path != [base_name(&field.path)], field.clone())
}

/// Flat and in lower case, because some engines reject names that differ only in case.
fn base_name(path: &[String]) -> String {
    let joined = path.join("_").to_lowercase();
    let words = joined.split(|c: char| !c.is_alphanumeric() && c != '_');
    let mut name = words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join("_");
    name.truncate(name.floor_char_boundary(NAME_BYTES_MAX));
    match name.chars().next() {
        None => "value".to_owned(),
        Some(first) if first.is_numeric() => format!("_{name}"),
        Some(_) => name,
    }
}

#[cfg(test)]
mod tests {
    use super::FieldType::{Boolean, Number, Text};
    use super::*;

    fn field(path: &str, kind: FieldType) -> FieldKey {
        let path = path.split('.').map(str::to_owned).collect();
        FieldKey { path, kind }
    }

    #[test]
    fn every_field_gets_a_unique_portable_name() {
        let cases = [
            ("Temp", Number, "temp_2"),
            ("temp", Text, "temp_text"),
            ("temp", Number, "temp"),
            ("door.open", Boolean, "door_open_2"),
            ("door_open", Boolean, "door_open"),
            ("time", Text, "body_time"),
            ("Flow (l/min)", Number, "flow_l_min"),
            ("3phase", Number, "_3phase"),
            ("\"; --", Number, "value"),
        ];
        let mut schema = TableSchema::default();
        schema.extend(&cases.map(|(path, kind, _)| field(path, kind)));
        for (path, kind, name) in cases {
            let column = schema.columns.iter().find(|column| column.field == field(path, kind));
            assert_eq!(column.unwrap().name, name);
        }
    }

    #[test]
    fn existing_columns_never_change() {
        let mut schema = TableSchema::default();
        schema.extend(&[field("level", Text)]);
        let first = schema.columns[0].clone();
        schema.extend(&[field("level", Number), field("level", Text)]);
        assert_eq!(schema.columns[1].name, "level_number");
        schema.extend(&(0..600).map(|n| field(&format!("f{n}"), Number)).collect::<Vec<_>>());
        assert_eq!((schema.columns.len(), &schema.columns[0]), (COLUMNS_MAX, &first));
        assert!(schema.has_overflowed);
    }
}
