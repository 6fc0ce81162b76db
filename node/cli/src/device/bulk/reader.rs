//! Reads devices from a CSV or JSON Lines file. A malformed file fails when it is opened, before anything is imported;
//! an invalid device fails only its own line.

use std::collections::HashMap;
use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use actors::expr::{FieldPath, NameRoot};
use actors::id::DeviceId;
use actors::wire::text;
use node_api::device_imports::DeviceRecord;
use node_formats::csv::{CsvColumnSpec, CsvTable, CsvTableError, CsvTableRow};
use serde_json::{Map, Value};

use super::columns::{parse_header, DeviceColumn};
use super::{cells, checks};
use crate::csv::unescape_formula;
use crate::table::number::{self, Notation};

pub const FILE_BYTES_MAX: u64 = 1 << 30;
const TOTAL_LABELS: [&str; 5] = ["total", "totals", "subtotal", "sum", "summe"];
const ID_COLUMN: CsvColumnSpec = CsvColumnSpec {
    name: "id",
    aliases: &["deviceid", "device"],
};

pub struct DeviceLine {
    /// From 1.
    pub number: u64,
    /// Empty if the line has none.
    pub id: String,
    pub record: Result<DeviceRecord, String>,
}

type LineIterator = Box<dyn Iterator<Item = Result<DeviceLine, CsvTableError>>>;

pub struct DeviceFile {
    /// The number of devices, including invalid ones.
    pub count: u64,
    pub warnings: Vec<String>,
    pub lines: LineIterator,
}

/// Reads the file as JSON Lines if its first or second line starts with `{`, otherwise as CSV.
pub fn open(path: &Path) -> Result<DeviceFile, CsvTableError> {
    let (file, mut head) = (File::open(path)?, Vec::new());
    if file.metadata()?.len() > FILE_BYTES_MAX {
        return Err(CsvTableError::new("is larger than 1 GiB; split it"));
    }
    file.take(4096).read_to_end(&mut head)?;
    let file = match head.iter().find(|byte| byte.is_ascii_graphic()) {
        Some(b'{') => open_json_lines(path)?,
        Some(b'[') => return Err(CsvTableError::new("is a JSON array; write one object per line")),
        _ if head
            .split(|byte| *byte == b'\n')
            .nth(1)
            .is_some_and(|line| line.starts_with(b"{\"id\"")) =>
        {
            open_json_lines(path)?
        }
        _ => open_csv(path)?,
    };
    let mut seen = HashMap::new();
    let lines = file.lines.map(move |line| line.map(|line| check_id(line, &mut seen)));
    Ok(DeviceFile {
        lines: Box::new(lines),
        ..file
    })
}

/// Batches run concurrently, so the outcome of two lines for one device would be undefined.
fn check_id(mut line: DeviceLine, seen: &mut HashMap<DeviceId, u64>) -> DeviceLine {
    line.record = line.record.and_then(|record| {
        let id = DeviceId::parse(&record.id).map_err(|error| format!("id: {error}"))?;
        match *seen.entry(id).or_insert(line.number) {
            first if first == line.number => Ok(record),
            first => Err(format!("line {first} has the same id")),
        }
    });
    line
}

fn open_json_lines(path: &Path) -> Result<DeviceFile, CsvTableError> {
    let content = text::decode(&std::fs::read(path)?);
    let content = content.map_err(|error| CsvTableError::at(error.line() as u64, error.to_string()))?;
    if content.trim_start().lines().next().map(str::trim) == Some("{") {
        return Err(CsvTableError::new("is indented JSON; write each object on one line"));
    }
    let count = content.lines().filter(|line| !line.trim().is_empty()).count() as u64;
    let (mut start, mut number) = (0, 0);
    let lines = std::iter::from_fn(move || loop {
        let line = content[start..].split_inclusive('\n').next()?;
        (start, number) = (start + line.len(), number + 1);
        if !line.trim().is_empty() {
            return Some(Ok(json_line(number, line.trim())));
        }
    });
    Ok(DeviceFile {
        count,
        warnings: Vec::new(),
        lines: Box::new(lines),
    })
}

fn json_line(number: u64, json: &str) -> DeviceLine {
    let record = if json.starts_with('{') {
        serde_json::from_str::<DeviceRecord>(json).map_err(|error| error.to_string().replace(" line 1", ""))
    } else {
        Err("is not a JSON object".to_owned())
    };
    DeviceLine {
        number,
        id: record.as_ref().map(|record| record.id.clone()).unwrap_or_default(),
        record,
    }
}

struct CsvLayout {
    table: CsvTable,
    columns: Vec<DeviceColumn>,
    /// Tags are compared with each other in queries, so all cells of such a column get the same type.
    is_text_column: Vec<bool>,
    notation: Notation,
}

fn open_csv(path: &Path) -> Result<DeviceFile, CsvTableError> {
    let table = CsvTable::open(path, &[ID_COLUMN])?;
    let columns = parse_header(&table.names).map_err(CsvTableError::new)?;
    let (mut warnings, mut first_formatted, mut first_translated) = (checks::check(&table)?, None, None);
    let mut notation = Notation::new(table.separator);
    // The first line with text in each column, and whether the column has anything else.
    let mut content = vec![(None, false); columns.len()];
    let (mut rows, mut row, mut count) = (table.rows()?, CsvTableRow::default(), 0);
    while rows.next(&mut row)? {
        count += u64::from(has_device(&table, &row));
        if !has_device(&table, &row) || is_total(&table, &columns, &row) {
            continue;
        }
        for (at, cell) in filled(&row).filter(|(at, _)| matches!(columns.get(*at), Some(DeviceColumn::Twin(_)))) {
            notation.observe(cell);
            if first_translated.is_none() && cells::is_localized_boolean(cell) {
                first_translated = Some(format!(
                    "line {}: {cell} is read as true or false, except in a tag column of text",
                    row.line
                ));
            }
            if first_formatted.is_none() && number::is_formatted(cell) {
                first_formatted = Some(format!(
                    "line {}: {} is stored as text; save numbers without units and digit grouping",
                    row.line,
                    text::quoted(cell)
                ));
            }
            if cells::is_text(cell, &notation) {
                content[at].0 = content[at].0.or(Some(row.line))
            } else {
                content[at].1 |= !cell.starts_with('"')
            }
        }
    }
    warnings.extend(first_formatted.into_iter().chain(first_translated));
    let mut is_text_column = Vec::new();
    for (column, (first_text, has_others)) in columns.iter().zip(content) {
        let is_tag = matches!(column, DeviceColumn::Twin(path) if path.root == NameRoot::Tags);
        is_text_column.push(is_tag && first_text.is_some());
        if let (DeviceColumn::Twin(path), Some(line), true) = (column, first_text, has_others) {
            warnings.push(if is_tag {
                format!("all values of {path} are stored as text, because of line {line}")
            } else {
                format!("{path} may mix text and numbers; check line {line}")
            });
        }
    }
    let mut rows = table.rows()?;
    let layout = CsvLayout {
        table,
        columns,
        is_text_column,
        notation,
    };
    let lines = std::iter::from_fn(move || loop {
        match rows.next(&mut row) {
            Ok(true) if !has_device(&layout.table, &row) => {}
            Ok(true) => return Some(Ok(layout.line(&row))),
            Ok(false) => return None,
            Err(error) => return Some(Err(error)),
        }
    });
    Ok(DeviceFile {
        count,
        warnings,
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
        && !filled(row).any(|(at, _)| columns.get(at) == Some(&DeviceColumn::Text("status")))
}

fn filled(row: &CsvTableRow) -> impl Iterator<Item = (usize, &str)> {
    let cells = row.cells().map(str::trim).enumerate();
    cells.filter(|(_, cell)| !cell.is_empty())
}

impl CsvLayout {
    fn line(&self, row: &CsvTableRow) -> DeviceLine {
        DeviceLine {
            number: row.line,
            id: unescape_formula(row.cell(self.table.columns[0]).unwrap_or_default().trim()).to_owned(),
            record: self.record(row),
        }
    }

    fn record(&self, row: &CsvTableRow) -> Result<DeviceRecord, String> {
        let mut record = Value::Object(Map::new());
        for (at, cell) in filled(row) {
            match self.columns.get(at).unwrap_or(&DeviceColumn::Unnamed) {
                DeviceColumn::Text(field) => {
                    cells::check_not_rounded(cell).map_err(|reason| format!("{field}: {reason}"))?;
                    record[field] = match *field {
                        "status" | "credentials" => cell.to_lowercase().into(),
                        _ => unescape_formula(cell).into(),
                    };
                }
                DeviceColumn::Twin(path) => {
                    let inserted = self
                        .value(at, path, cell)
                        .and_then(|value| insert(&mut record, path, value));
                    inserted.map_err(|reason| format!("{path}: {reason}"))?;
                }
                DeviceColumn::ReadOnly => {}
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
        if path.root == NameRoot::Tags {
            cells::check_not_rounded(cell)?;
        }
        cells::read(cell, self.is_text_column[at], &self.notation)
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
