//! Converts between CSV cells and the values of tags and desired properties. Both directions are here because an
//! export must import unchanged.

use actors::wire::text::quoted;
use node_api::device_files::DeviceColumnType;
use node_api::json_numbers;
use node_formats::csv::number::{self, Notation};
use node_formats::csv::output::unescape_formula;
use serde_json::Value;

/// False and true, as spreadsheets in other languages write them.
const LOCALIZED_BOOLEANS: [&[&str]; 2] = [
    &["FALSCH", "FAUX", "FALSO", "ONWAAR", "FALSKT", "FAŁSZ", "ЛОЖЬ"],
    &[
        "WAHR",
        "VRAI",
        "VERDADERO",
        "VERDADEIRO",
        "VERO",
        "WAAR",
        "SANT",
        "PRAWDA",
        "ИСТИНА",
    ],
];
/// Spreadsheets write numbers from this size on with an exponent, and drop their last digits.
const ROUNDED_FROM: f64 = 1e11;

/// How the cells of a column are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CellTyping {
    Declared(DeviceColumnType),
    /// Text, except for cells with JSON syntax.
    InferredText,
    /// Each cell has the type that it looks like.
    PerCell,
}

/// Reads a filled cell.
pub fn read(cell: &str, typing: CellTyping, notation: &Notation) -> Result<Value, String> {
    let CellTyping::Declared(kind) = typing else {
        return match json(cell) {
            Some(value) => json_numbers::check(cell).map(|()| value),
            None => read_plain(cell, typing == CellTyping::InferredText, notation),
        };
    };
    let value = match kind {
        DeviceColumnType::Text => {
            check_not_rounded(cell)?;
            Some(read_plain(cell, true, notation)?)
        }
        DeviceColumnType::Number => Some(read_plain(cell, false, notation)?).filter(Value::is_number),
        DeviceColumnType::Boolean => match cell {
            "0" | "1" => Some(Value::Bool(cell == "1")),
            _ => Some(read_plain(cell, false, notation)?).filter(Value::is_boolean),
        },
        DeviceColumnType::Json => match serde_json::from_str(cell) {
            Ok(value) => json_numbers::check(cell).map(|()| Some(value))?,
            Err(_) => None,
        },
    };
    value.ok_or_else(|| format!("{} does not have the declared type {}", quoted(cell), kind.name()))
}

fn read_plain(cell: &str, is_text_column: bool, notation: &Notation) -> Result<Value, String> {
    if is_formula_error(cell) {
        return Err(format!(
            "{} is the error of a spreadsheet formula; correct it",
            quoted(cell)
        ));
    }
    let plain = if is_text_column { None } else { scalar(cell, notation)? };
    if plain
        .as_ref()
        .and_then(Value::as_f64)
        .is_some_and(|number| number.abs() >= ROUNDED_FROM)
    {
        check_not_rounded(cell)?;
    }
    Ok(plain.unwrap_or_else(|| unescape_formula(cell).into()))
}

/// Rejects an identifier whose digits a spreadsheet has dropped, such as `8.9445E+18`.
pub fn check_not_rounded(cell: &str) -> Result<(), String> {
    if number::is_scientific(cell) && cell.contains("E+") {
        Err(format!(
            "{} looks like a long number that a spreadsheet has rounded; format the column as text and save it again",
            quoted(cell)
        ))
    } else {
        Ok(())
    }
}

/// The cell for a value, before CSV quoting. `None` for a number that would not be read back.
///
/// In a column that also has other types, strings must be in JSON quotes, or they would make it a column of text.
pub fn write(value: &Value, is_text_column: bool) -> Option<Value> {
    let notation = Notation::new(',');
    match value {
        Value::String(text) => {
            let is_plain = is_text_column
                && !text.is_empty()
                && text.trim() == text
                && !text.contains(char::is_control)
                && check_not_rounded(text).is_ok()
                && !is_formula_error(text)
                && !number::is_formatted(text)
                && json(text).is_none()
                && scalar(text, &notation) == Ok(None);
            Some(if is_plain {
                value.clone()
            } else {
                value.to_string().into()
            })
        }
        Value::Number(_) => (scalar(&value.to_string(), &notation) == Ok(Some(value.clone()))).then(|| value.clone()),
        _ => Some(value.clone()),
    }
}

pub fn is_localized_boolean(cell: &str) -> bool {
    LOCALIZED_BOOLEANS.iter().any(|words| words.contains(&cell))
}

/// `#N/A`, `#REF!`, `#NAME?` and their translations.
pub fn is_formula_error(cell: &str) -> bool {
    let Some(name) = cell.strip_prefix('#') else {
        return false;
    };
    let is_word = |word: &str| word.len() > 2 && word.chars().all(|c| c.is_uppercase() || "/0¡¿".contains(c));
    matches!(name, "N/A" | "NV" | "N/D" | "N/B") || name.strip_suffix(['!', '?']).is_some_and(is_word)
}

pub fn json(cell: &str) -> Option<Value> {
    cell.starts_with(['"', '[', '{'])
        .then(|| serde_json::from_str(cell).ok())?
}

/// `None` if the cell is neither a boolean nor a number.
pub fn scalar(cell: &str, notation: &Notation) -> Result<Option<Value>, String> {
    match ["false", "true"]
        .iter()
        .zip(LOCALIZED_BOOLEANS)
        .position(|(word, translations)| cell.eq_ignore_ascii_case(word) || translations.contains(&cell))
    {
        Some(position) => Ok(Some(Value::Bool(position == 1))),
        None => Ok(notation.read(cell)?.map(Value::Number)),
    }
}
