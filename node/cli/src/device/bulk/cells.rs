//! Converts between CSV cells and the values of tags and desired properties. Both directions are here because an
//! export must import unchanged.

use actors::wire::text::quoted;
use node_api::json_numbers;
use serde_json::Value;

use crate::csv::unescape_formula;
use crate::table::number::{self, Notation};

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

/// Reads a filled cell. In a column of text, only JSON syntax has a special meaning.
pub fn read(cell: &str, is_text_column: bool, notation: &Notation) -> Result<Value, String> {
    if let Some(value) = json(cell) {
        return json_numbers::check(cell).map(|()| value);
    }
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

/// Whether the cell is plain text, or a code such as `1.10` that would lose a digit as a number.
pub fn is_text(cell: &str, notation: &Notation) -> bool {
    let fraction = cell.split_once('.').map_or("", |(_, fraction)| fraction);
    let is_version = fraction.len() > 1 && fraction.ends_with('0') && fraction.bytes().all(|b| b.is_ascii_digit());
    json(cell).is_none() && !is_formula_error(cell) && (is_version || scalar(cell, notation) == Ok(None))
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
fn is_formula_error(cell: &str) -> bool {
    let Some(name) = cell.strip_prefix('#') else {
        return false;
    };
    let is_word = |word: &str| word.len() > 2 && word.chars().all(|c| c.is_uppercase() || "/0¡¿".contains(c));
    matches!(name, "N/A" | "NV" | "N/D" | "N/B") || name.strip_suffix(['!', '?']).is_some_and(is_word)
}

fn json(cell: &str) -> Option<Value> {
    cell.starts_with(['"', '[', '{'])
        .then(|| serde_json::from_str(cell).ok())?
}

fn scalar(cell: &str, notation: &Notation) -> Result<Option<Value>, String> {
    match ["false", "true"]
        .iter()
        .zip(LOCALIZED_BOOLEANS)
        .position(|(word, translations)| cell.eq_ignore_ascii_case(word) || translations.contains(&cell))
    {
        Some(position) => Ok(Some(Value::Bool(position == 1))),
        None => Ok(notation.read(cell)?.map(Value::Number)),
    }
}
