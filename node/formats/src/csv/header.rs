//! Detects a table's header row, its separator and the positions of its columns.

use super::cells::{CsvRowReader, CsvTableRow};
use super::source::CsvTextFile;
use super::{CsvTable, CsvTableError};

/// Number of rows searched for the header, because titles and notes may precede it.
const HEADER_SEARCH_ROWS: usize = 50;
pub const SEPARATORS: [char; 4] = [',', ';', '\t', '|'];

/// A required column.
#[derive(Clone, Copy, Debug)]
pub struct CsvColumnSpec {
    /// The preferred name; takes precedence over the aliases.
    pub name: &'static str,
    /// Alternative names, in lowercase letters and digits only.
    pub aliases: &'static [&'static str],
}

pub fn find(source: CsvTextFile, required: &[CsvColumnSpec]) -> Result<CsvTable, CsvTableError> {
    let mut first = String::new();
    source.lines()?.next(&mut first)?;
    // Honor a spreadsheet's `sep=;` line. Do not trim whitespace, because the separator may be a tab.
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
                // Notes before the header may contain invalid quoting.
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

pub fn find_any(source: CsvTextFile) -> Result<CsvTable, CsvTableError> {
    let mut found = Vec::new();
    for separator in SEPARATORS {
        found.extend(with_first_row_as_header(&source, separator)?);
    }
    // If two separators give the same number of cells, prefer the earlier header: numbers in data rows may contain the
    // other separator.
    let best = found
        .into_iter()
        .min_by_key(|table| (std::cmp::Reverse(table.names.len()), table.header_line));
    best.ok_or_else(|| CsvTableError::new("has no row with several cells, separated by commas, semicolons, tabs or |"))
}

/// Uses the first row with several cells as the header.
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

/// Returns the column indexes, or the number of columns found and an error. The error does not quote the row, which may
/// contain a secret.
fn columns(row: &CsvTableRow, required: &[CsvColumnSpec]) -> Result<Vec<usize>, (usize, CsvTableError)> {
    let names: Vec<String> = row.cells().map(plain).collect();
    let found: Vec<Vec<usize>> = required
        .iter()
        .map(|column| {
            let indexes = |is_match: &dyn Fn(&str) -> bool| -> Vec<usize> {
                (0..names.len()).filter(|at| is_match(&names[*at])).collect()
            };
            let exact = indexes(&|name| name == column.name);
            if exact.is_empty() {
                indexes(&|name| column.aliases.contains(&name))
            } else {
                exact
            }
        })
        .collect();
    let known = found.iter().filter(|indexes| !indexes.is_empty()).count();
    let reject = |known, reason| Err((known, CsvTableError::at(row.line, reason)));
    let list = |names: Vec<&str>| names.join(", ");
    if known < required.len() {
        let missing = required.iter().zip(&found).filter(|(_, indexes)| indexes.is_empty());
        let reason = format!(
            "has no column {}; the header row must contain {}, separated by commas, semicolons, tabs or |",
            list(missing.map(|(column, _)| column.name).collect()),
            list(required.iter().map(|column| column.name).collect()),
        );
        return reject(known, reason);
    }
    for (column, indexes) in required.iter().zip(&found) {
        if let [one, two, ..] = indexes[..] {
            let name = |at| row.cell(at).unwrap_or_default();
            let reason = format!(
                "{:?} and {:?} could both be the {}; rename one of them to {:?}",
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

/// Splits a column name such as `Device ID`, `time_ms` or `Time [s]` into lowercase words.
pub fn words(name: &str) -> Vec<String> {
    let words = name
        .split(|c: char| !c.is_alphanumeric())
        .filter(|word| !word.is_empty());
    words.map(str::to_lowercase).collect()
}

/// Normalizes a column name for lookup: lowercase letters and digits only, without a trailing unit or time zone.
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

/// Truncates text for messages and replaces control characters.
pub fn excerpt(text: &str) -> String {
    let plain = |c: char| if c.is_control() { ' ' } else { c };
    let mut prefix: String = text.chars().take(60).map(plain).collect();
    if text.len() > prefix.len() {
        prefix.push('…');
    }
    prefix
}
