//! Chooses the type of each tag and desired property of a CSV file from all its cells, and describes the conversions.

use actors::expr::{FieldPath, NameRoot};
use actors::wire::text::quoted;
use node_api::device_files::DeviceColumnType;
use node_formats::csv::number::{self, Notation};
use serde_json::{Number, Value};

use crate::cells::{self, CellTyping};

/// The cells of one kind: the first with its line, and their number.
#[derive(Clone, Default)]
struct CellSample {
    first: Option<(u64, String)>,
    count: u64,
}

impl CellSample {
    fn add(&mut self, line: u64, cell: &str) {
        self.first.get_or_insert_with(|| (line, cell.to_owned()));
        self.count += 1;
    }
}

#[derive(Clone, Default)]
pub struct ColumnContent {
    text: CellSample,
    /// Text that displays a number, such as `80%`.
    formatted: CellSample,
    /// Numbers such as `1.10`, which are text in a tag column.
    padded: CellSample,
    /// Numbers and booleans whose spelling is not kept.
    converted: CellSample,
    /// Some cell is a version or a code, such as `1.9.2`, `2.0` or `01067`.
    has_codes: bool,
    has_numbers: bool,
    has_booleans: bool,
    has_json: bool,
}

impl ColumnContent {
    pub fn observe(&mut self, line: u64, cell: &str, notation: &Notation) {
        if cells::is_formula_error(cell) {
            return;
        }
        if cells::json(cell).is_some() {
            self.has_json = true;
            return;
        }
        match cells::scalar(cell, notation) {
            Ok(None) => {
                self.text.add(line, cell);
                if number::is_formatted(cell) {
                    self.formatted.add(line, cell);
                } else {
                    self.has_codes |= is_code(cell);
                }
            }
            Ok(Some(Value::Bool(_))) => {
                self.has_booleans = true;
                if cells::is_localized_boolean(cell) {
                    self.converted.add(line, cell);
                }
            }
            // Whether a number is ambiguous is known only at the end of the file.
            _ => self.observe_number(line, cell),
        }
    }

    fn observe_number(&mut self, line: u64, cell: &str) {
        self.has_numbers = true;
        let fraction = cell.split_once(['.', ',']).map_or("", |(_, fraction)| fraction);
        let ends_with_zero = fraction.ends_with('0') && fraction.bytes().all(|byte| byte.is_ascii_digit());
        self.has_codes |= ends_with_zero;
        if ends_with_zero && fraction.len() > 1 && cell.contains('.') {
            self.padded.add(line, cell);
        }
        if ends_with_zero || !cell.parse::<Number>().is_ok_and(|number| number.to_string() == cell) {
            self.converted.add(line, cell);
        }
    }

    /// Tags are compared with each other in queries, so any text makes their column text. A desired property may mix
    /// types, as in `60` and `off`, unless it has versions or codes.
    pub fn infer(&self, path: &FieldPath) -> CellTyping {
        let is_text = match path.root {
            NameRoot::Tags => self.text.count + self.padded.count > 0,
            _ => self.text.count > 0 && self.has_codes,
        };
        if is_text {
            CellTyping::InferredText
        } else {
            CellTyping::PerCell
        }
    }

    /// The type of the values. `Json` if they differ.
    pub fn value_type(&self, typing: CellTyping) -> DeviceColumnType {
        match (typing, self.text.count > 0, self.has_numbers, self.has_booleans) {
            (CellTyping::Declared(kind), ..) => kind,
            _ if self.has_json => DeviceColumnType::Json,
            (CellTyping::InferredText, ..) | (_, _, false, false) => DeviceColumnType::Text,
            (_, false, true, false) => DeviceColumnType::Number,
            (_, false, false, true) => DeviceColumnType::Boolean,
            _ => DeviceColumnType::Json,
        }
    }

    /// For a column without a declared type.
    pub fn warnings(&self, path: &FieldPath, notation: &Notation) -> Vec<String> {
        let mut warnings = Vec::new();
        if let Some((line, cell)) = &self.formatted.first {
            warnings.push(format!(
                "line {line}: {} in {path} is stored as text; save numbers without units and digit grouping",
                quoted(cell)
            ));
        }
        let is_text = self.infer(path) == CellTyping::InferredText;
        let cause = self
            .text
            .first
            .as_ref()
            .or(self.padded.first.as_ref().filter(|_| is_text));
        if let Some((line, cell)) = cause.filter(|_| self.has_numbers || self.has_booleans) {
            let cell = quoted(cell);
            warnings.push(if is_text {
                format!("all values of {path} are stored as text, because of {cell} in line {line}")
            } else {
                format!("{path} mixes text with other types; check {cell} in line {line}")
            });
        }
        if let Some((line, cell)) = self.converted.first.as_ref().filter(|_| !is_text) {
            let value = match cells::scalar(cell, notation) {
                Ok(Some(Value::Bool(value))) => format!("the boolean {value}"),
                Ok(Some(number)) => format!("the number {number}"),
                _ => "a number, unless it is ambiguous".to_owned(),
            };
            let others = match self.converted.count - 1 {
                0 => String::new(),
                count => format!(", and {count} more likewise"),
            };
            warnings.push(format!(
                "{path}: {} in line {line} is converted to {value}{others}; to keep the spelling, declare the column \
                 type {path}=text",
                quoted(cell)
            ));
        }
        warnings
    }
}

/// For a cell that is not a number.
fn is_code(cell: &str) -> bool {
    let rest = cell.strip_prefix(['v', 'V']).unwrap_or(cell);
    let is_version = rest.starts_with(|c: char| c.is_ascii_digit()) && rest.contains('.');
    is_version || cell.bytes().all(|byte| byte.is_ascii_digit())
}
