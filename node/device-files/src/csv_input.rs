//! Reads devices from a CSV file, in two passes: the first chooses the type of each column.

use actors::expr::{FieldPath, NameRoot};
use node_api::device_files::{DeviceColumnType, DeviceFileColumn};
use node_api::device_imports::DeviceRecord;
use node_formats::csv::number::Notation;
use node_formats::csv::output::unescape_formula;
use node_formats::csv::{CsvColumnSpec, CsvSource, CsvTable, CsvTableError, CsvTableRow};
use serde_json::{Map, Value};

use crate::cells::{self, CellTyping};
use crate::column_types::ColumnContent;
use crate::columns::{parse_header, DeviceColumn};
use crate::{checks, DeviceFile, DeviceFileOptions, DeviceLine};

const TOTAL_LABELS: [&str; 5] = ["total", "totals", "subtotal", "sum", "summe"];
const ID_COLUMN: CsvColumnSpec = CsvColumnSpec {
    name: "id",
    aliases: &["deviceid", "device"],
};

struct CsvLayout {
    table: CsvTable,
    columns: Vec<DeviceColumn>,
    typings: Vec<CellTyping>,
    notation: Notation,
}

pub fn open(source: CsvSource, options: &DeviceFileOptions) -> Result<DeviceFile, CsvTableError> {
    let table = CsvTable::open_source(source, &[ID_COLUMN])?;
    let header = parse_header(&table.names, options).map_err(CsvTableError::new)?;
    let (columns, mut warnings) = (header.columns, header.warnings);
    let ignored = columns.iter().filter(|column| **column == DeviceColumn::Ignored);
    warnings.extend(checks::check(&table, ignored.count())?);
    let mut notation = Notation::new(table.separator);
    let mut contents = vec![ColumnContent::default(); columns.len()];
    let (mut rows, mut row, mut count) = (table.rows()?, CsvTableRow::default(), 0);
    while rows.next(&mut row)? {
        count += u64::from(has_device(&table, &row));
        if !has_device(&table, &row) || is_total(&table, &columns, &row) {
            continue;
        }
        for (at, cell) in filled(&row).filter(|(at, _)| matches!(columns.get(*at), Some(DeviceColumn::Twin(_)))) {
            if matches!(header.declared_types[at], None | Some(DeviceColumnType::Number)) {
                notation.observe(cell);
                contents[at].observe(row.line, cell, &notation);
            }
        }
    }
    let (mut typings, mut described) = (vec![CellTyping::PerCell; columns.len()], Vec::new());
    for (at, content) in contents.iter().enumerate() {
        let DeviceColumn::Twin(path) = &columns[at] else {
            continue;
        };
        typings[at] = header.declared_types[at].map_or_else(|| content.infer(path), CellTyping::Declared);
        if header.declared_types[at].is_none() {
            warnings.extend(content.warnings(path, &notation));
        }
        described.push(DeviceFileColumn {
            name: path.to_string(),
            kind: content.value_type(typings[at]),
        });
    }
    let (mut rows, mut to_skip) = (table.rows()?, options.skipped_lines);
    let layout = CsvLayout {
        table,
        columns,
        typings,
        notation,
    };
    let lines = std::iter::from_fn(move || loop {
        match rows.next(&mut row) {
            Ok(true) if !has_device(&layout.table, &row) => {}
            Ok(true) => {
                let is_skipped = to_skip > 0;
                to_skip -= usize::from(is_skipped);
                return Some(Ok(layout.line(&row, is_skipped)));
            }
            Ok(false) => return None,
            Err(error) => return Some(Err(error)),
        }
    });
    Ok(DeviceFile {
        count,
        warnings,
        columns: described,
        lines: Box::new(lines),
    })
}

/// Concatenated files repeat their header.
fn has_device(table: &CsvTable, row: &CsvTableRow) -> bool {
    let cells = row
        .cells()
        .take(row.width())
        .map(|cell| cell.trim_start_matches('\u{feff}'));
    filled(row).next().is_some() && !cells.eq(table.names.iter().map(String::as_str))
}

fn is_total(table: &CsvTable, columns: &[DeviceColumn], row: &CsvTableRow) -> bool {
    let id = row.cell(table.columns[0]).unwrap_or_default().trim();
    TOTAL_LABELS.iter().any(|label| id.eq_ignore_ascii_case(label))
        && !filled(row).any(|(at, _)| columns.get(at) == Some(&DeviceColumn::Field("status")))
}

fn filled(row: &CsvTableRow) -> impl Iterator<Item = (usize, &str)> {
    let cells = row.cells().map(str::trim).enumerate();
    cells.filter(|(_, cell)| !cell.is_empty())
}

impl CsvLayout {
    /// Of a skipped line, only the id is read.
    fn line(&self, row: &CsvTableRow, is_skipped: bool) -> DeviceLine {
        DeviceLine {
            number: row.line,
            id: unescape_formula(row.cell(self.table.columns[0]).unwrap_or_default().trim()).to_owned(),
            record: if is_skipped {
                Ok(DeviceRecord::default())
            } else {
                self.record(row)
            },
        }
    }

    fn record(&self, row: &CsvTableRow) -> Result<DeviceRecord, String> {
        let mut record = Value::Object(Map::new());
        for (at, cell) in filled(row) {
            match self.columns.get(at).unwrap_or(&DeviceColumn::Unnamed) {
                // No export writes these columns, so they have no escapes. The error must not quote the cell.
                DeviceColumn::Field(field) if ["password", "login_token"].contains(field) => {
                    let rounded = "looks like a long number that a spreadsheet has rounded; format the column as text \
                                   and save it again";
                    cells::check_not_rounded(cell).map_err(|_| format!("{field}: {rounded}"))?;
                    record[field] = cell.into();
                }
                DeviceColumn::Field(field) => {
                    cells::check_not_rounded(cell).map_err(|reason| format!("{field}: {reason}"))?;
                    record[field] = match *field {
                        "status" | "credentials" => cell.to_lowercase().into(),
                        "certificates" => cells::json(cell).ok_or("certificates must be a JSON array")?,
                        _ => unescape_formula(cell).into(),
                    };
                }
                DeviceColumn::Twin(path) => {
                    let inserted = self
                        .value(at, path, cell)
                        .and_then(|value| insert(&mut record, path, value));
                    inserted.map_err(|reason| format!("{path}: {reason}"))?;
                }
                DeviceColumn::Ignored => {}
                DeviceColumn::Unnamed => {
                    let (position, separator) = (at + 1, self.table.separator);
                    return Err(format!(
                        "cell {position} has no column name; name the column, or quote cells that contain {separator:?}"
                    ));
                }
            }
        }
        let record: DeviceRecord = serde_json::from_value(record).map_err(|error| error.to_string())?;
        if is_total(&self.table, &self.columns, row) {
            Err("looks like a row of totals; remove it, or give it a status if it is a device".to_owned())
        } else {
            Ok(record)
        }
    }

    fn value(&self, at: usize, path: &FieldPath, cell: &str) -> Result<Value, String> {
        if path.root == NameRoot::Tags && !matches!(self.typings[at], CellTyping::Declared(_)) {
            cells::check_not_rounded(cell)?;
        }
        cells::read(cell, self.typings[at], &self.notation)
    }
}

fn insert(record: &mut Value, path: &FieldPath, value: Value) -> Result<(), String> {
    const OVERLAP: &str = "overlaps another column of this line";
    let mut target = &mut record[path.root.text()];
    for step in &path.steps {
        if !target.is_object() && !target.is_null() {
            return Err(OVERLAP.to_owned());
        }
        target = &mut target[step];
    }
    match std::mem::replace(target, value) {
        Value::Null => Ok(()),
        _ => Err(OVERLAP.to_owned()),
    }
}
