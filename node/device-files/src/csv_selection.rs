//! Writes selected fields of devices as CSV. Tags and desired properties have the cells of an export, so that the file
//! imports unchanged; an import ignores the read-only fields of the device list.

use actors::expr::{FieldPath, NameRoot};
use node_api::json_numbers;
use node_formats::csv::output;
use serde_json::value::{to_raw_value, RawValue};
use serde_json::Value;

use crate::cells;

/// Collects all rows first, because the cells of a column depend on the types of all its values.
pub struct SelectionCsv {
    columns: Vec<SelectedColumn>,
    /// One JSON array for each device.
    rows: Vec<Box<RawValue>>,
}

struct SelectedColumn {
    name: String,
    is_imported: bool,
    has_only_text: bool,
}

impl SelectionCsv {
    /// The columns are `id`, `last_seen` and `fields`.
    pub fn new(fields: &[FieldPath]) -> Self {
        let column = |name: String, is_imported| SelectedColumn {
            name,
            is_imported,
            has_only_text: true,
        };
        let fixed = ["id", "last_seen"].map(|name| column(name.to_owned(), false));
        let is_imported = |field: &FieldPath| matches!(field.root, NameRoot::Tags | NameRoot::Desired);
        let selected = fields.iter().map(|field| column(field.to_string(), is_imported(field)));
        Self {
            columns: fixed.into_iter().chain(selected).collect(),
            rows: Vec::new(),
        }
    }

    /// Adds a device with one value for each column. Returns the bytes that its row takes.
    pub fn add(&mut self, values: &[Option<Box<RawValue>>]) -> usize {
        for (column, value) in self.columns.iter_mut().zip(values) {
            let json = value.as_deref().map_or("null", RawValue::get);
            column.has_only_text &= json == "null" || json.starts_with('"');
        }
        let row = to_raw_value(values).expect("JSON values always serialize");
        let bytes = row.get().len();
        self.rows.push(row);
        bytes
    }

    /// Fails if an import would change a value.
    pub fn finish(self) -> Result<String, String> {
        let mut csv = output::header(self.columns.iter().map(|column| column.name.as_str()));
        for row in self.rows {
            let values: Vec<&RawValue> = serde_json::from_str(row.get()).map_err(|error| error.to_string())?;
            let cell = |(column, value): (&SelectedColumn, &&RawValue)| {
                let failed = |reason| format!("{} of device {}: {reason}", column.name, values[0]);
                column.cell(value).map_err(failed)
            };
            let cells: Vec<_> = self.columns.iter().zip(&values).map(cell).collect::<Result<_, _>>()?;
            csv.push_str(&output::exact_line(cells.iter().map(|cell| &**cell)));
        }
        Ok(csv)
    }
}

impl SelectedColumn {
    fn cell(&self, json: &RawValue) -> Result<Box<RawValue>, String> {
        if !self.is_imported {
            return Ok(json.to_owned());
        }
        json_numbers::check(json.get())?;
        let value: Value = serde_json::from_str(json.get()).map_err(|error| error.to_string())?;
        let cell = cells::write(&value, self.has_only_text);
        let cell = cell.ok_or_else(|| format!("an import would change the number {value}"))?;
        to_raw_value(&cell).map_err(|error| error.to_string())
    }
}
