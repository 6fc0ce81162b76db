//! Splits the streamed JSON result of a SQL query into lines, and converts those to CSV, for the CLI and the HTTP API.
//!
//! The first line of the stream has the columns, each further line one row, and the last is `]}` or an error.

use std::fmt;

use serde::Deserialize;
use serde_json::value::RawValue;

use crate::csv::output;

/// The reason why a result is not complete.
#[derive(Debug)]
pub struct IncompleteResult(pub String);

pub enum ResultLine<'a> {
    Header { names: Vec<String>, notices: Vec<String> },
    Row(Vec<&'a RawValue>),
    End,
}

/// Holds at most one line.
#[derive(Default)]
pub struct ResultReader {
    /// The received part of the current line.
    line: Vec<u8>,
    has_header: bool,
    is_complete: bool,
}

#[derive(Deserialize)]
struct ResultHeader {
    columns: Vec<NamedColumn>,
    notices: Vec<String>,
}

#[derive(Deserialize)]
struct NamedColumn {
    name: String,
}

/// The last line of a query that failed after its first rows.
#[derive(Deserialize)]
struct QueryFailure {
    error: String,
}

impl ResultReader {
    /// Takes the next bytes of the stream, which may end anywhere. Calls `each` with every line and its JSON text.
    pub fn push<E: From<IncompleteResult>>(
        &mut self,
        chunk: &[u8],
        mut each: impl FnMut(ResultLine<'_>, &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        for part in chunk.split_inclusive(|byte| *byte == b'\n') {
            self.line.extend_from_slice(part);
            if part.ends_with(b"\n") {
                let line = std::mem::take(&mut self.line);
                let json = line.trim_ascii();
                if !json.is_empty() {
                    each(self.parse(json)?, json)?;
                }
            }
        }
        Ok(())
    }

    /// Like [`Self::push`], at the end of the stream. Fails unless the whole result was received.
    pub fn finish<E: From<IncompleteResult>>(
        &mut self,
        each: impl FnMut(ResultLine<'_>, &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        self.push(b"\n", each)?;
        if self.is_complete {
            Ok(())
        } else {
            Err(IncompleteResult("the response ended early".to_owned()).into())
        }
    }

    fn parse<'a>(&mut self, json: &'a [u8]) -> Result<ResultLine<'a>, IncompleteResult> {
        match json {
            _ if !self.has_header => {
                let ResultHeader { columns, notices } = serde_json::from_slice(&[json, b"]}"].concat())?;
                let names = columns.into_iter().map(|column| column.name).collect();
                self.has_header = true;
                Ok(ResultLine::Header { names, notices })
            }
            b"]}" => {
                self.is_complete = true;
                Ok(ResultLine::End)
            }
            [b'{', ..] => Err(IncompleteResult(serde_json::from_slice::<QueryFailure>(json)?.error)),
            _ => {
                let row = json.strip_prefix(b",").unwrap_or(json);
                Ok(ResultLine::Row(serde_json::from_slice(row)?))
            }
        }
    }
}

impl ResultLine<'_> {
    /// With its line break. The end of the result has no text.
    pub fn to_csv(&self) -> String {
        match self {
            Self::Header { names, .. } => output::header(names.iter().map(String::as_str)),
            Self::Row(cells) => output::exact_line(cells.iter().copied()),
            Self::End => String::new(),
        }
    }
}

impl From<serde_json::Error> for IncompleteResult {
    fn from(error: serde_json::Error) -> Self {
        Self(format!("the response is malformed: {error}"))
    }
}

impl fmt::Display for IncompleteResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for IncompleteResult {}
