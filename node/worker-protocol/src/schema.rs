//! Maps JSON fields to columns. Columns are only ever added, so every file can be read with the newest schema.
//!
//! The manifest stores these types as JSON.

use serde::{Deserialize, Serialize};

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
/// The column of [`FieldKey::decoded`]. A table gets it with its first decoded message, even beyond [`COLUMNS_MAX`].
pub const DECODED_COLUMN: &str = "decoded_payload";

/// Further fields are only in `payload`.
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

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FieldColumn {
    /// The Parquet and Iceberg field id.
    pub id: i32,
    pub name: String,
    pub field: FieldKey,
}

/// The columns that follow [`FIXED_COLUMNS`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableSchema {
    pub columns: Vec<FieldColumn>,
    /// Whether a field got no column because of [`COLUMNS_MAX`].
    pub has_overflowed: bool,
}

impl FieldKey {
    /// The pseudo-field for [`crate::row::MessageRow::decoded`], from which compactions and rollups extract the other fields.
    pub fn decoded() -> Self {
        Self {
            path: vec![format!("\0{DECODED_COLUMN}")],
            kind: FieldType::Text,
        }
    }
}

impl TableSchema {
    /// Adds a column for each new field, as far as the limits allow. Earlier fields take precedence at the limit.
    pub fn extend(&mut self, fields: &[FieldKey]) {
        let mut added: Vec<&FieldKey> = Vec::new();
        for field in fields {
            let bytes: usize = field.path.iter().map(String::len).sum();
            let is_known = self.columns.iter().any(|column| column.field == *field) || added.contains(&field);
            if is_known || bytes > PATH_BYTES_MAX || field.path.len() > PATH_DEPTH_MAX {
                continue;
            }
            if self.columns.len() + added.len() >= COLUMNS_MAX && *field != FieldKey::decoded() {
                self.has_overflowed = true;
                continue;
            }
            added.push(field);
        }
        // A field that is spelled like its column gets that name: `temp` before `Temp`.
        added.sort_by_key(|field| (field.path != [base_name(&field.path)], *field));
        for field in added {
            let id = self.columns.last().map_or(FIRST_FIELD_ID, |column| column.id + 1);
            let (name, field) = (self.free_name(field), field.clone());
            self.columns.push(FieldColumn { id, name, field });
        }
    }

    fn free_name(&self, field: &FieldKey) -> String {
        let mut base = base_name(&field.path);
        if *field == FieldKey::decoded() && self.columns.iter().all(|column| column.name != base) {
            return base;
        }
        if FIXED_COLUMNS.contains(&base.as_str()) || base == DECODED_COLUMN {
            base = format!("body_{base}");
        }
        if let Some(first) = self.columns.iter().find(|column| column.field.path == field.path) {
            base = format!("{}_{}", first.name, field.kind.name());
        }
        let numbered = (2..).map(|number| format!("{base}_{number}"));
        let mut names = std::iter::once(base.clone()).chain(numbered);
        let free = names.find(|name| self.columns.iter().all(|column| column.name != *name));
        free.expect("there are more names than columns")
    }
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
