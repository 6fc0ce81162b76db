//! Converts the streamed result of a query to a table, CSV or JSON, in bounded memory.
//!
//! The first line of the stream has the columns, each further line one row, and the last is `]}` or an error.

use std::io::{self, Write};

use node_api::sql::SqlResult;
use serde_json::value::RawValue;

use crate::csv;
use crate::output::{self, Format};

/// A table is aligned and printed after this much input.
const TABLE_BYTES_MAX: usize = 1 << 20;

#[derive(Debug, thiserror::Error)]
pub enum ResultError {
    #[error("{0}")]
    Incomplete(String),
    #[error(transparent)]
    Output(#[from] io::Error),
}

impl From<serde_json::Error> for ResultError {
    fn from(error: serde_json::Error) -> Self {
        Self::Incomplete(format!("the response is malformed: {error}"))
    }
}

/// The last line of a query that failed after its first rows.
#[derive(serde::Deserialize)]
struct QueryFailure {
    error: String,
}

pub struct ResultPrinter<W> {
    format: Format,
    output: W,
    /// The received part of the current line.
    line: Vec<u8>,
    columns: Option<Vec<String>>,
    table: Vec<Vec<String>>,
    table_bytes: usize,
    is_complete: bool,
}

impl<W: Write> ResultPrinter<W> {
    pub fn new(format: Format, output: W) -> Self {
        Self {
            format,
            output,
            line: Vec::new(),
            columns: None,
            table: Vec::new(),
            table_bytes: 0,
            is_complete: false,
        }
    }

    /// Takes the next bytes of the response, which may end anywhere.
    pub fn push(&mut self, chunk: &[u8]) -> Result<(), ResultError> {
        for part in chunk.split_inclusive(|byte| *byte == b'\n') {
            self.line.extend_from_slice(part);
            if part.ends_with(b"\n") {
                self.end_line()?;
            }
        }
        Ok(())
    }

    /// Fails unless the whole result was received and written.
    pub fn finish(mut self) -> Result<(), ResultError> {
        self.end_line()?;
        if !self.is_complete {
            return Err(ResultError::Incomplete("the response ended early".to_owned()));
        }
        if self.format == Format::Table {
            self.print_table()?;
        }
        Ok(self.output.flush()?)
    }

    fn end_line(&mut self) -> Result<(), ResultError> {
        let line = std::mem::take(&mut self.line);
        let line = line.trim_ascii();
        match line {
            [] => return Ok(()),
            _ if self.columns.is_none() => self.start(serde_json::from_slice(&[line, b"]}"].concat())?)?,
            b"]}" => self.is_complete = true,
            [b'{', ..] => {
                let failure: QueryFailure = serde_json::from_slice(line)?;
                return Err(ResultError::Incomplete(failure.error));
            }
            _ => self.row(line.strip_prefix(b",").unwrap_or(line))?,
        }
        if self.format == Format::Json {
            self.output.write_all(line)?;
            self.output.write_all(b"\n")?;
        }
        Ok(())
    }

    fn start(&mut self, header: SqlResult) -> io::Result<()> {
        for notice in &header.notices {
            output::warn(&format!("notice: {notice}"));
        }
        let names = self
            .columns
            .insert(header.columns.into_iter().map(|column| column.name).collect());
        match self.format {
            Format::Csv => write!(self.output, "{}", csv::header(names.iter().map(String::as_str))),
            Format::Table | Format::Json => Ok(()),
        }
    }

    fn row(&mut self, line: &[u8]) -> Result<(), ResultError> {
        match self.format {
            Format::Json => {}
            Format::Csv => writeln!(self.output, "{}", cells(line, csv::multiline_cell)?.join(","))?,
            Format::Table => {
                if self.table_bytes >= TABLE_BYTES_MAX {
                    self.print_table()?;
                }
                self.table.push(cells(line, str::to_owned)?);
                self.table_bytes += line.len();
            }
        }
        Ok(())
    }

    fn print_table(&mut self) -> io::Result<()> {
        let header: Vec<&str> = self.columns.iter().flatten().map(String::as_str).collect();
        self.table_bytes = 0;
        writeln!(
            self.output,
            "{}",
            output::render_full_table(&header, std::mem::take(&mut self.table), None)
        )
    }
}

/// Numbers keep their digits, and NULL is empty.
fn cells(row: &[u8], format_text: fn(&str) -> String) -> serde_json::Result<Vec<String>> {
    let cell = |value: &RawValue| match value.get() {
        "null" => Ok(String::new()),
        json if json.starts_with('"') => serde_json::from_str::<String>(json).map(|text| format_text(&text)),
        json if json.starts_with(['[', '{']) => Ok(format_text(json)),
        json => Ok(json.to_owned()),
    };
    serde_json::from_slice::<Vec<&RawValue>>(row)?
        .into_iter()
        .map(cell)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const RESPONSE: &str = r#"{"columns":[{"name":"n","type":"numeric"},{"name":"t","type":"text"}],"notices":[],"rows":[
[-12345678901234567890.25,"ü,\"b\"\nc"]
,[null,""]
,[1,"=1+1"]
]}"#;

    fn print(format: Format, response: &[u8], chunk_bytes: usize) -> Result<String, ResultError> {
        let mut output = Vec::new();
        let mut printer = ResultPrinter::new(format, &mut output);
        response.chunks(chunk_bytes).try_for_each(|chunk| printer.push(chunk))?;
        printer.finish()?;
        Ok(String::from_utf8(output).unwrap())
    }

    #[test]
    fn values_are_exact_wherever_the_chunks_end() {
        let csv = "n,t\n-12345678901234567890.25,\"ü,\"\"b\"\"\nc\"\n,\"\"\n1,'=1+1\n";
        for size in 1..=RESPONSE.len() {
            let printed = |format| print(format, RESPONSE.as_bytes(), size).unwrap();
            assert_eq!(printed(Format::Csv), csv);
            assert_eq!(printed(Format::Json).trim_end(), RESPONSE);
            assert!(printed(Format::Table).contains("-12345678901234567890.25"));
        }
    }

    #[test]
    fn a_truncated_or_failed_result_is_an_error() {
        for format in [Format::Table, Format::Csv, Format::Json] {
            for end in 0..RESPONSE.len() {
                assert!(
                    print(format, &RESPONSE.as_bytes()[..end], 7).is_err(),
                    "{format:?} {end}"
                );
            }
            let failed = RESPONSE.replace("\n]}", "\n{\"error\":\"shard 3 is unavailable\"}\n");
            let error = print(format, failed.as_bytes(), 7).unwrap_err();
            assert_eq!(error.to_string(), "shard 3 is unavailable");
        }
    }
}
