//! Splits lines into rows and cells: RFC 4180 with any separator. Parsing is strict wherever an error would move text
//! between cells.

use super::source::CsvLineReader;
use super::CsvTableError;

/// One row. The buffer is reused for successive rows.
#[derive(Clone, Debug, Default)]
pub struct CsvTableRow {
    /// The line on which the row starts.
    pub line: u64,
    text: String,
    cells: Vec<CsvCellRange>,
}

#[derive(Clone, Copy, Debug)]
struct CsvCellRange {
    start: usize,
    end: usize,
    is_quoted: bool,
}

impl CsvTableRow {
    /// Returns a cell without surrounding whitespace. Whitespace inside quotes is preserved.
    pub fn cell(&self, at: usize) -> Option<&str> {
        self.cells.get(at).map(|cell| &self.text[cell.start..cell.end])
    }

    pub fn is_quoted(&self, at: usize) -> bool {
        self.cells.get(at).is_some_and(|cell| cell.is_quoted)
    }

    /// Number of cells up to the last non-empty one.
    pub fn width(&self) -> usize {
        let filled = self.cells.iter().rposition(|cell| cell.end > cell.start);
        filled.map_or(0, |last| last + 1)
    }

    pub fn cells(&self) -> impl Iterator<Item = &str> {
        self.cells.iter().map(|cell| &self.text[cell.start..cell.end])
    }

    fn push(&mut self, text: &str, is_quoted: bool) {
        let start = self.text.len();
        self.text.push_str(text);
        self.cells.push(CsvCellRange {
            start,
            end: self.text.len(),
            is_quoted,
        });
    }
}

pub struct CsvRowReader {
    lines: CsvLineReader,
    separator: char,
    raw: String,
}

impl CsvRowReader {
    pub fn new(lines: CsvLineReader, separator: char) -> Self {
        Self {
            lines,
            separator,
            raw: String::new(),
        }
    }

    /// Skips lines without parsing them.
    pub fn skip(&mut self, lines: u64) -> Result<(), CsvTableError> {
        for _ in 0..lines {
            self.raw.clear();
            self.lines.next(&mut self.raw)?;
        }
        Ok(())
    }

    /// Reads the next non-empty row. Returns `false` at the end of the file.
    pub fn next(&mut self, row: &mut CsvTableRow) -> Result<bool, CsvTableError> {
        loop {
            self.raw.clear();
            if !self.lines.next(&mut self.raw)? {
                return Ok(false);
            }
            row.line = self.lines.number;
            row.text.clear();
            row.cells.clear();
            self.split(row)?;
            if row.width() > 0 {
                return Ok(true);
            }
        }
    }

    fn split(&mut self, row: &mut CsvTableRow) -> Result<(), CsvTableError> {
        let mut at = 0;
        loop {
            let cell_start = at + self.whitespace_len(at);
            if self.raw[cell_start..].starts_with('"') {
                at = self.quoted(cell_start + 1, row)?;
            } else {
                let rest = &self.raw[at..];
                let end = rest.find(self.separator).map_or(self.raw.len(), |end| at + end);
                let cell = self.raw[at..end].trim();
                // Spreadsheets write `="…"` to keep a number as text.
                let literal = cell.strip_prefix("=\"").and_then(|cell| cell.strip_suffix('"'));
                row.push(literal.unwrap_or(cell), false);
                at = end;
            }
            if at >= self.raw.len() {
                return Ok(());
            }
            at += self.separator.len_utf8();
        }
    }

    /// Parses a quoted cell whose text starts at `from`. Returns the offset of the following separator or of the end.
    fn quoted(&mut self, from: usize, row: &mut CsvTableRow) -> Result<usize, CsvTableError> {
        let (mut at, start) = (from, row.text.len());
        loop {
            let Some(quote) = self.raw[at..].find('"').map(|quote| at + quote) else {
                row.text.push_str(&self.raw[at..]);
                at = self.raw.len();
                let more = self.lines.next(&mut self.raw);
                if !matches!(more, Ok(true)) {
                    let reason = "a quote is opened but never closed; inside quotes, write \"\" for a literal quote";
                    return Err(CsvTableError::at(row.line, reason));
                }
                continue;
            };
            row.text.push_str(&self.raw[at..quote]);
            at = quote + 1;
            if !self.raw[at..].starts_with('"') {
                break;
            }
            row.text.push('"');
            at += 1;
        }
        row.cells.push(CsvCellRange {
            start,
            end: row.text.len(),
            is_quoted: true,
        });
        let after = at + self.whitespace_len(at);
        let rest = &self.raw[after..];
        if rest.is_empty() || rest.starts_with(self.separator) {
            return Ok(after);
        }
        let reason = "unexpected text after a closing quote; quote the entire cell if it contains quotes or \
             separators, and write \"\" for each quote in it";
        Err(CsvTableError::at(row.line, reason))
    }

    /// Length of the whitespace at `at`, excluding separators.
    fn whitespace_len(&self, at: usize) -> usize {
        let rest = &self.raw[at..];
        let is_blank = |c: char| c.is_whitespace() && c != self.separator;
        rest.len() - rest.trim_start_matches(is_blank).len()
    }
}
