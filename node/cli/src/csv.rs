//! Rows that spreadsheets read, and what people have saved from one.

use serde_json::Value;

/// Text without its quotes, on one line, and without what would steer a terminal; everything else as JSON.
pub fn cell_text(value: &Value) -> String {
    match value {
        Value::String(text) => text.replace(char::is_control, " "),
        Value::Null => String::new(),
        other => other.to_string(),
    }
}

/// A row of CSV, whose texts are text to spreadsheets, too.
pub fn line<'a>(cells: impl IntoIterator<Item = &'a Value>) -> String {
    let cell = |value: &Value| {
        let text = cell_text(value);
        let text = if value.is_string() { escape_formula(&text) } else { text };
        match text.contains([',', ';', '"']) {
            true => format!("\"{}\"", text.replace('"', "\"\"")),
            false => text,
        }
    };
    cells.into_iter().map(cell).collect::<Vec<_>>().join(",") + "\n"
}

/// The first row.
pub fn header<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    line(&names.into_iter().map(Value::from).collect::<Vec<_>>())
}

/// Whether a spreadsheet would compute it, or takes the quote before it for its own.
fn is_formula(text: &str) -> bool {
    text.trim_start_matches('\'').starts_with(['=', '+', '-', '@'])
}

/// A quote in front keeps a spreadsheet from computing what a device or a person wrote.
fn escape_formula(text: &str) -> String {
    match is_formula(text) {
        true => format!("'{text}"),
        false => text.to_owned(),
    }
}

/// What [`escape_formula`] was given.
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
