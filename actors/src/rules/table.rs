//! Lookup tables: reference values that rules select by a device field.

use std::collections::BTreeMap;

use serde_json::{Map, Value as Json};

use crate::expr::{ExprDialect, ExprValue, FieldPath};

/// Column indexes with their values. A map per row would need several times the memory.
type Cells = Box<[(usize, Json)]>;

/// A lookup table. The key column is named after a device field, such as `tags.model`. A table without a key column has
/// a single row that applies to all devices.
#[derive(Clone, Debug, PartialEq)]
pub struct LookupTable {
    pub(super) key: Option<FieldPath>,
    /// Rows by the JSON text of their key.
    rows: BTreeMap<String, Cells>,
    columns: BTreeMap<String, usize>,
    /// Maps a number or boolean to the text key that it also matches, such as 2.5 to "2.50".
    aliases: BTreeMap<String, String>,
}

impl LookupTable {
    pub const ROWS_MAX: usize = 50_000;
    /// Maximum size as JSON without white space.
    pub const BYTES_MAX: usize = 4 << 20;

    pub fn check_rows(count: usize) -> Result<(), String> {
        if count > Self::ROWS_MAX {
            Err(format!("the table has more than the limit of {} rows", Self::ROWS_MAX))
        } else {
            Ok(())
        }
    }

    pub fn check_bytes(count: usize) -> Result<(), String> {
        if count > Self::BYTES_MAX {
            Err(format!(
                "the table has more than the limit of {} MiB as JSON (and {} rows); remove columns or split it",
                Self::BYTES_MAX >> 20,
                Self::ROWS_MAX
            ))
        } else {
            Ok(())
        }
    }

    /// Whether a column of this name is a key column.
    pub fn is_key(column: &str) -> bool {
        key(column).is_some()
    }

    /// Parses a JSON array of objects, or a single object.
    pub fn parse(text: &str) -> Result<Self, String> {
        let rows = match serde_json::from_str(text) {
            Ok(Json::Object(row)) => vec![Json::Object(row)],
            Ok(Json::Array(rows)) => rows,
            Ok(_) => {
                return Err("a table must be a list of rows, each an object of column names and values".to_owned())
            }
            Err(error) => return Err(error.to_string()),
        };
        Self::check_rows(rows.len())?;
        if rows.is_empty() {
            return Err("the table has 0 rows; it needs at least one".to_owned());
        }
        let names = rows[0].as_object().into_iter().flat_map(Map::keys);
        let keys: Vec<(String, FieldPath)> = names.filter_map(|name| Some((name.clone(), key(name)?))).collect();
        if keys.len() > 1 {
            let names: Vec<&str> = keys.iter().map(|(name, _)| name.as_str()).collect();
            return Err(format!(
                "columns {} are all device fields, but a table can have only one key column",
                names.join(", ")
            ));
        }
        let key = keys.into_iter().next();
        if key.is_none() && rows.len() > 1 {
            return Err(
                "the table has no key column; name one column after a device field, such as id or tags.model"
                    .to_owned(),
            );
        }
        let (mut by_key, mut columns, mut aliases) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        for (number, row) in (1..).zip(rows) {
            let Json::Object(mut row) = row else {
                return Err(format!("row {number} is not an object"));
            };
            let label = match &key {
                None => String::new(),
                Some((name, _)) => match row.remove(name) {
                    None | Some(Json::Null) => {
                        return Err(format!("row {number} has no value in the key column {name}"))
                    }
                    Some(value) => {
                        let label = ExprValue::of_json(Some(&value)).to_json();
                        if let Some(alias) = value.as_str().and_then(alias) {
                            aliases.entry(alias).or_insert_with(|| label.clone());
                        }
                        label
                    }
                },
            };
            let cells = row.into_iter().map(|(name, value)| {
                let next = columns.len();
                (*columns.entry(name).or_insert(next), value)
            });
            if by_key.insert(label.clone(), cells.collect::<Cells>()).is_some() {
                return Err(format!("row {number} has the duplicate key {label}"));
            }
        }
        Ok(Self {
            key: key.map(|(_, name)| name),
            rows: by_key,
            columns,
            aliases,
        })
    }

    /// The value of `column` in the row for `key`.
    pub(super) fn value(&self, key: Option<&ExprValue<'_>>, column: &str) -> ExprValue<'_> {
        let row = self.row(&key.map(ExprValue::to_json).unwrap_or_default());
        let column = self.columns.get(column);
        let cell = row.and_then(|row| row.iter().find(|(number, _)| Some(number) == column));
        ExprValue::of_json(cell.map(|(_, value)| value))
    }

    /// The definition of a table with only the rows for these keys, which are JSON. `None` if it would be empty.
    pub fn excerpt<'k>(&self, keys: impl IntoIterator<Item = &'k String>) -> Option<String> {
        let key_column = self.key.as_ref()?.to_string();
        let names: BTreeMap<_, _> = self.columns.iter().map(|(name, number)| (number, name)).collect();
        let row_of = |key: &String| {
            let cells = self
                .row(key)?
                .iter()
                .map(|(number, value)| (names[number].clone(), value.clone()));
            let key = serde_json::from_str(key).ok().filter(|key: &Json| !key.is_null())?;
            Some(Json::Object(cells.chain([(key_column.clone(), key)]).collect()))
        };
        let rows: Vec<Json> = keys.into_iter().filter_map(row_of).collect();
        (!rows.is_empty()).then(|| Json::Array(rows).to_string())
    }

    fn row(&self, label: &str) -> Option<&Cells> {
        // Spreadsheets do not distinguish the text `7` from the number 7.
        let other = || match label.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
            Some(text) => self.rows.get(text),
            None => self.rows.get(&format!("\"{label}\"")),
        };
        let row = self.rows.get(label).or_else(other);
        row.or_else(|| self.rows.get(self.aliases.get(label)?))
    }
}

/// The canonical JSON of a text key that spells a number or boolean differently from JSON.
fn alias(key: &str) -> Option<String> {
    // 1,200 may mean 1200.
    let is_decimal_comma = key.split_once(',').is_some_and(|(_, fraction)| fraction.len() != 3);
    let spelled = if is_decimal_comma {
        key.replace(',', ".")
    } else {
        key.to_ascii_lowercase()
    };
    let value: Json = serde_json::from_str(&spelled).ok()?;
    let alias = (value.is_number() || value.is_boolean()).then(|| ExprValue::of_json(Some(&value)).to_json());
    alias.filter(|alias| alias != key)
}

fn key(column: &str) -> Option<FieldPath> {
    let mut names = FieldPath::parse_list(column.trim(), ExprDialect::Device).ok()?;
    names
        .pop()
        .filter(|name| names.is_empty() && !name.is_document() && !name.is_search_only())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_column_may_have_the_name_of_a_search_field() {
        let table = LookupTable::parse(r#"[{"id":"a","module":1,"identity":2,"credentials":3}]"#).unwrap();
        assert_eq!(
            table.value(Some(&ExprValue::of_text(Some("a"))), "module").to_json(),
            "1"
        );
    }

    #[test]
    fn rows_are_found_by_device_field() {
        let table = LookupTable::parse(r#"[{"tags.kind":"pump","max":80},{"tags.kind":"fan","max":60.5}]"#).unwrap();
        let value = |kind: &str| table.value(Some(&ExprValue::of_text(Some(kind))), "max").to_json();
        assert_eq!(
            (value("pump"), value("fan"), value("lamp")),
            ("80".into(), "60.5".into(), "null".into())
        );
        let table = LookupTable::parse(r#"[{"id":1001,"max":7}]"#).unwrap();
        assert_eq!(
            table.value(Some(&ExprValue::of_text(Some("1001"))), "max").to_json(),
            "7"
        );
        let table = LookupTable::parse(r#"{"max":7}"#).unwrap();
        assert_eq!(table.value(None, "max").to_json(), "7");
    }

    #[test]
    fn text_key_matches_exact_text_and_equivalent_number() {
        let keys = ["1.10", "1.1", "2.50", "3,5", "7", "TRUE"];
        let rows = keys.map(|key| serde_json::json!({ "tags.key": key, "row": key }));
        let table = LookupTable::parse(&Json::from(rows.to_vec()).to_string()).unwrap();
        for (device, expected) in [
            (r#""1.10""#, Some("1.10")),
            (r#""1.1""#, Some("1.1")),
            (r#""2.5""#, None),
            ("1.1", Some("1.1")),
            ("2.5", Some("2.50")),
            ("3.5", Some("3,5")),
            ("7", Some("7")),
            ("true", Some("TRUE")),
        ] {
            let key: Json = serde_json::from_str(device).unwrap();
            assert_eq!(
                table.value(Some(&ExprValue::of_json(Some(&key))), "row").text(),
                expected,
                "{device}"
            );
        }
    }

    #[test]
    fn invalid_tables_are_rejected() {
        for (text, expected) in [
            ("7", "a list of rows"),
            ("[]", "0 rows"),
            (r#"[{"max":1},{"max":2}]"#, "no key column"),
            (r#"[{"id":"a","tags.kind":"b"}]"#, "only one key column"),
            (r#"[{"id":"a"},{"id":"a"}]"#, "row 2 has the duplicate key \"a\""),
            (r#"[{"id":"a"},{"max":2}]"#, "row 2 has no value in the key column id"),
        ] {
            let reason = LookupTable::parse(text).unwrap_err();
            assert!(reason.contains(expected), "{text}: {reason}");
        }
    }
}
