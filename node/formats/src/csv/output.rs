//! CSV output that is safe to open in spreadsheets, and the reverse unescaping for input.

use serde_json::value::RawValue;
use serde_json::Value;

pub const MEDIA_TYPE: &str = "text/csv; charset=utf-8";

/// Formats a cell: strings unquoted with control characters replaced by spaces, other values as JSON.
pub fn cell_text(value: &Value) -> String {
    match value {
        Value::String(text) => text.replace(char::is_control, " "),
        Value::Null => String::new(),
        other => other.to_string(),
    }
}

/// Formats a CSV row, escaping strings that a spreadsheet would evaluate.
pub fn line<'a>(cells: impl IntoIterator<Item = &'a Value>) -> String {
    let cell = |value: &Value| {
        let text = cell_text(value);
        let text = if value.is_string() { escape_formula(&text) } else { text };
        if text.contains([',', ';', '"']) {
            format!("\"{}\"", text.replace('"', "\"\""))
        } else {
            text
        }
    };
    cells.into_iter().map(cell).collect::<Vec<_>>().join(",") + "\n"
}

/// Like [`line`], but numbers keep their digits, and text keeps its line breaks.
pub fn exact_line<'a>(cells: impl IntoIterator<Item = &'a RawValue>) -> String {
    let cells: Vec<_> = cells.into_iter().map(|cell| exact_cell(cell, multiline_cell)).collect();
    cells.join(",") + "\n"
}

/// Null is empty. Strings, arrays and objects pass through `format_text`.
pub fn exact_cell(value: &RawValue, format_text: fn(&str) -> String) -> String {
    match value.get() {
        "null" => String::new(),
        json if json.starts_with(['"', '[', '{']) => match serde_json::from_str::<String>(json) {
            Ok(text) => format_text(&text),
            Err(_) => format_text(json),
        },
        json => json.to_owned(),
    }
}

/// Formats text without replacing line breaks. Empty text is quoted, to distinguish it from NULL.
pub fn multiline_cell(text: &str) -> String {
    let text = escape_formula(text);
    if text.is_empty() || text.contains([',', ';', '"', '\t', '\n', '\r']) {
        format!("\"{}\"", text.replace('"', "\"\""))
    } else {
        text
    }
}

/// Formats the header row.
pub fn header<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    line(&names.into_iter().map(Value::from).collect::<Vec<_>>())
}

/// Whether the text looks like a formula, ignoring leading apostrophes and white space.
fn is_formula(text: &str) -> bool {
    text.trim_start_matches(|c: char| c == '\'' || c.is_whitespace())
        .starts_with(['=', '+', '-', '@'])
}

/// Prefixes an apostrophe to prevent formula injection.
fn escape_formula(text: &str) -> String {
    if is_formula(text) {
        format!("'{text}")
    } else {
        text.to_owned()
    }
}

/// Inverse of [`escape_formula`].
pub fn unescape_formula(text: &str) -> &str {
    text.strip_prefix('\'').filter(|rest| is_formula(rest)).unwrap_or(text)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn formula_escaping_round_trips() {
        for (text, cell) in [
            ("pump-1", "pump-1"),
            ("=HYPERLINK(\"x\")", "'=HYPERLINK(\"x\")"),
            ("-7", "'-7"),
            ("+49", "'+49"),
            ("@a", "'@a"),
            ("\t =1", "'\t =1"),
            ("'-7", "''-7"),
            ("it's", "it's"),
            ("'quoted'", "'quoted'"),
            ("", ""),
        ] {
            assert_eq!(escape_formula(text), cell);
            assert_eq!(unescape_formula(cell), text);
        }
        let row = json!(["a,b", "say \"no\"", "-1", -1, null, {"a": 1}]);
        let text = "\"a,b\",\"say \"\"no\"\"\",'-1,-1,,\"{\"\"a\"\":1}\"\n";
        assert_eq!(line(row.as_array().unwrap()), text);
    }
}
