//! Where a table begins, what separates its cells, and which column is which.

use super::cells::{CsvRowReader, CsvTableRow};
use super::source::CsvTextFile;
use super::{CsvTable, CsvTableError};

/// Rows among which the one with the names is looked for: titles and notes may stand above it.
const HEADER_SEARCH_ROWS: usize = 50;
pub const SEPARATORS: [char; 4] = [',', ';', '\t', '|'];

/// A column that a table needs.
#[derive(Clone, Copy, Debug)]
pub struct CsvColumnSpec {
    /// What it should be called; wins over the others.
    pub name: &'static str,
    /// What it may be called as well, in small letters and digits alone.
    pub aliases: &'static [&'static str],
}

/// # Errors
/// No row names the columns, or one of them twice.
pub fn find(source: CsvTextFile, required: &[CsvColumnSpec]) -> Result<CsvTable, CsvTableError> {
    let mut first = String::new();
    source.lines()?.next(&mut first)?;
    // `sep=;` tells spreadsheets, and us; that of a tab is white space.
    let declared = first
        .trim_end_matches(['\r', '\n', '"'])
        .trim_start_matches('"')
        .strip_prefix("sep=");
    let declared = declared.and_then(|rest| rest.chars().next());
    let candidates = declared.map_or(SEPARATORS.to_vec(), |separator| vec![separator]);
    let mut nearest: Option<(usize, CsvTableError)> = None;
    for separator in candidates {
        let mut rows = CsvRowReader::new(source.lines()?, separator);
        rows.skip(u64::from(declared.is_some()))?;
        let mut row = CsvTableRow::default();
        for _ in 0..HEADER_SEARCH_ROWS {
            match rows.next(&mut row) {
                Ok(true) => {}
                Ok(false) => break,
                // Notes above a table may hold any quotes.
                Err(_) => continue,
            }
            match columns(&row, required) {
                Ok(columns) => {
                    return Ok(CsvTable {
                        source,
                        separator,
                        header_line: row.line,
                        names: row.cells().take(row.width()).map(str::to_owned).collect(),
                        columns,
                    })
                }
                Err((known, error)) if nearest.as_ref().is_none_or(|(best, _)| known > *best) => {
                    nearest = Some((known, error));
                }
                Err(_) => {}
            }
        }
    }
    Err(nearest.map_or_else(|| CsvTableError::new("is empty"), |(_, error)| error))
}

/// # Errors
/// No row has several cells.
pub fn find_any(source: CsvTextFile) -> Result<CsvTable, CsvTableError> {
    let mut found = Vec::new();
    for separator in SEPARATORS {
        found.extend(with_first_row_as_header(&source, separator)?);
    }
    // Of two that make as many cells, the one that does so first: behind the names, numbers may hold the other.
    let best = found
        .into_iter()
        .min_by_key(|table| (std::cmp::Reverse(table.names.len()), table.header_line));
    best.ok_or_else(|| CsvTableError::new("has no row with several cells, separated by commas, semicolons, tabs or |"))
}

/// With the first row of several cells as names.
fn with_first_row_as_header(source: &CsvTextFile, separator: char) -> Result<Option<CsvTable>, CsvTableError> {
    let (mut rows, mut row) = (CsvRowReader::new(source.lines()?, separator), CsvTableRow::default());
    for _ in 0..HEADER_SEARCH_ROWS {
        if !matches!(rows.next(&mut row), Ok(true)) {
            break;
        }
        if row.width() > 1 {
            let names = row.cells().take(row.width()).map(|name| name.trim().to_owned());
            return Ok(Some(CsvTable {
                source: source.clone(),
                separator,
                header_line: row.line,
                names: names.collect(),
                columns: Vec::new(),
            }));
        }
    }
    Ok(None)
}

/// Places of the columns; or how many are there and what is wrong. What stands in the row is not told: it
/// may be a secret.
fn columns(row: &CsvTableRow, required: &[CsvColumnSpec]) -> Result<Vec<usize>, (usize, CsvTableError)> {
    let names: Vec<String> = row.cells().map(plain).collect();
    let found: Vec<Vec<usize>> = required
        .iter()
        .map(|column| {
            let indexes = |is_match: &dyn Fn(&str) -> bool| -> Vec<usize> {
                (0..names.len()).filter(|at| is_match(&names[*at])).collect()
            };
            let exact = indexes(&|name| name == column.name);
            match exact.is_empty() {
                true => indexes(&|name| column.aliases.contains(&name)),
                false => exact,
            }
        })
        .collect();
    let known = found.iter().filter(|indexes| !indexes.is_empty()).count();
    let reject = |known, reason| Err((known, CsvTableError::at(row.line, reason)));
    let list = |names: Vec<&str>| names.join(", ");
    if known < required.len() {
        let missing = required.iter().zip(&found).filter(|(_, indexes)| indexes.is_empty());
        let reason = format!(
            "has no column {}; the first row of the table has to name {}, separated by commas, semicolons, tabs or |",
            list(missing.map(|(column, _)| column.name).collect()),
            list(required.iter().map(|column| column.name).collect()),
        );
        return reject(known, reason);
    }
    for (column, indexes) in required.iter().zip(&found) {
        if let [one, two, ..] = indexes[..] {
            let name = |at| row.cell(at).unwrap_or_default();
            let reason = format!(
                "{:?} and {:?} could both be the {}; call one of them {:?}",
                name(one),
                name(two),
                column.name,
                column.name
            );
            return reject(known, reason);
        }
    }
    Ok(found.iter().map(|indexes| indexes[0]).collect())
}

/// Words of a column's name: `Device ID`, `time_ms`, `Time [s]`.
pub fn words(name: &str) -> Vec<String> {
    let words = name
        .split(|c: char| !c.is_alphanumeric())
        .filter(|word| !word.is_empty());
    words.map(str::to_lowercase).collect()
}

/// A name as it is looked up: without units and zones behind it, in small letters and digits alone.
fn plain(name: &str) -> String {
    let mut words = words(name);
    let is_unit = |word: &String| UNITS.contains(&word.as_str());
    if words.len() > 1 && words.last().is_some_and(is_unit) {
        words.pop();
    }
    words.concat()
}

const UNITS: [&str; 24] = [
    "ns",
    "nanos",
    "nanoseconds",
    "us",
    "µs",
    "μs",
    "micros",
    "microseconds",
    "ms",
    "msec",
    "millis",
    "milliseconds",
    "s",
    "sec",
    "secs",
    "seconds",
    "min",
    "minutes",
    "h",
    "hours",
    "days",
    "utc",
    "gmt",
    "local",
];

/// The beginning of a text, for messages: on one line, and without what would steer a terminal.
pub fn excerpt(text: &str) -> String {
    let plain = |c: char| if c.is_control() { ' ' } else { c };
    let mut prefix: String = text.chars().take(60).map(plain).collect();
    if text.len() > prefix.len() {
        prefix.push('…');
    }
    prefix
}
