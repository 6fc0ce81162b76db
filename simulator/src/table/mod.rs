//! Tables in text files (CSV and its relatives), as programs and spreadsheets save them.
//!
//! Knows encodings, separators, quotes and names of columns. What a column means is for whoever asks.

mod cells;
mod column;
mod header;
mod source;

use std::fmt;
use std::path::Path;

pub use cells::{CsvRowReader, CsvTableRow};
pub use column::column;
pub use header::{excerpt, words, CsvColumnSpec};

/// Why a file is no table, or not the one that is wanted.
#[derive(Debug)]
pub struct CsvTableError {
    /// 0: the file as a whole.
    line: u64,
    reason: String,
}

impl CsvTableError {
    pub fn new(reason: impl Into<String>) -> Self {
        Self::at(0, reason)
    }

    pub fn at(line: u64, reason: impl Into<String>) -> Self {
        Self {
            line,
            reason: reason.into(),
        }
    }
}

impl From<std::io::Error> for CsvTableError {
    fn from(error: std::io::Error) -> Self {
        Self::new(match error.kind() {
            std::io::ErrorKind::NotFound => "is not there".to_owned(),
            _ => format!("cannot be read: {error}"),
        })
    }
}

impl fmt::Display for CsvTableError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            0 => f.write_str(&self.reason),
            line => write!(f, "line {line}: {}", self.reason),
        }
    }
}

impl std::error::Error for CsvTableError {}

/// A file whose columns are known, and that can be read any number of times.
#[derive(Clone, Debug)]
pub struct CsvTable {
    source: source::CsvTextFile,
    pub separator: char,
    /// Lines up to and with the one that names the columns.
    header_line: u64,
    /// The names, as they stand.
    pub names: Vec<String>,
    /// Places of the wanted columns, in their order.
    pub columns: Vec<usize>,
}

impl CsvTable {
    /// # Errors
    /// It is no text or no table, or one of the columns is not there or there twice.
    pub fn open(path: &Path, required: &[CsvColumnSpec]) -> Result<Self, CsvTableError> {
        header::find(source::CsvTextFile::inspect(path)?, required)
    }

    /// One whose columns nobody knows beforehand: the first row with several cells names them.
    ///
    /// # Errors
    /// It is no text or no table.
    pub fn open_any(path: &Path) -> Result<Self, CsvTableError> {
        header::find_any(source::CsvTextFile::inspect(path)?)
    }

    pub fn encoding(&self) -> &'static str {
        self.source.encoding()
    }

    /// The rows below the names.
    ///
    /// # Errors
    /// The file cannot be read any more.
    pub fn rows(&self) -> Result<CsvRowReader, CsvTableError> {
        let mut rows = CsvRowReader::new(self.source.lines()?, self.separator);
        rows.skip(self.header_line)?;
        Ok(rows)
    }

    /// Refuses a row with more cells than there are names: what separates cells stands in one of them.
    ///
    /// # Errors
    /// It has.
    pub fn check_width(&self, row: &CsvTableRow) -> Result<(), CsvTableError> {
        if row.width() <= self.names.len() {
            return Ok(());
        }
        Err(CsvTableError::at(
            row.line,
            format!(
                "has {} cells, the names of the columns are {}; put a cell with {:?} in it in quotes, and write \"\" for a quote inside them",
                row.width(),
                self.names.len(),
                self.separator
            ),
        ))
    }
}
