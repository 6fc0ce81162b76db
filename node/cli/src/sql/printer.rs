//! Converts the streamed result of a query to a table, CSV or JSON, in bounded memory.

use std::io::{self, Write};

use node_formats::sql_result::{IncompleteResult, ResultLine, ResultReader};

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

impl From<IncompleteResult> for ResultError {
    fn from(IncompleteResult(reason): IncompleteResult) -> Self {
        Self::Incomplete(reason)
    }
}

pub struct ResultPrinter<W> {
    reader: ResultReader,
    writer: LineWriter<W>,
}

struct LineWriter<W> {
    format: Format,
    output: W,
    columns: Vec<String>,
    table: Vec<Vec<String>>,
    table_bytes: usize,
}

impl<W: Write> ResultPrinter<W> {
    pub fn new(format: Format, output: W) -> Self {
        Self {
            reader: ResultReader::default(),
            writer: LineWriter {
                format,
                output,
                columns: Vec::new(),
                table: Vec::new(),
                table_bytes: 0,
            },
        }
    }

    /// Takes the next bytes of the response, which may end anywhere.
    pub fn push(&mut self, chunk: &[u8]) -> Result<(), ResultError> {
        self.reader.push(chunk, |line, json| self.writer.write(line, json))
    }

    /// Fails unless the whole result was received and written.
    pub fn finish(mut self) -> Result<(), ResultError> {
        self.reader.finish(|line, json| self.writer.write(line, json))?;
        Ok(self.writer.output.flush()?)
    }
}

impl<W: Write> LineWriter<W> {
    fn write(&mut self, line: ResultLine<'_>, json: &[u8]) -> Result<(), ResultError> {
        if let ResultLine::Header { notices, .. } = &line {
            for notice in notices {
                output::warn(&format!("notice: {notice}"));
            }
        }
        match (self.format, line) {
            (Format::Json, _) => self.output.write_all(&[json, b"\n"].concat())?,
            (Format::Csv, line) => self.output.write_all(line.to_csv().as_bytes())?,
            (Format::Table, ResultLine::Header { names, .. }) => self.columns = names,
            (Format::Table, ResultLine::Row(cells)) => {
                if self.table_bytes >= TABLE_BYTES_MAX {
                    self.print_table()?;
                }
                let cells = cells.into_iter().map(|cell| csv::exact_cell(cell, str::to_owned));
                self.table.push(cells.collect());
                self.table_bytes += json.len();
            }
            (Format::Table, ResultLine::End) => self.print_table()?,
        }
        Ok(())
    }

    fn print_table(&mut self) -> io::Result<()> {
        let header: Vec<&str> = self.columns.iter().map(String::as_str).collect();
        self.table_bytes = 0;
        writeln!(
            self.output,
            "{}",
            output::render_full_table(&header, std::mem::take(&mut self.table), None)
        )
    }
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
