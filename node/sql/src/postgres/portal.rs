//! Prepared statements, and portals: statements with parameter values, whose rows can be fetched in parts.

use std::cell::RefCell;
use std::rc::Rc;

use bytes::Bytes;
use worker_protocol::sql::{ResultColumn, SqlErrorKind, SqlParameter};

use super::command::SessionCommand;
use super::error::Result;
use super::response::ResponseWriter;
use crate::query::RunningQuery;

/// Holds no plan: every execution is planned against the current data.
pub struct PreparedStatement {
    pub command: SessionCommand,
    /// Counts against the session's limit.
    pub bytes: usize,
    pub parameter_oids: RefCell<Vec<u32>>,
    /// The columns that the client last received. New JSON fields change those of `SELECT *`.
    pub described_columns: RefCell<Option<Vec<ResultColumn>>>,
}

impl PreparedStatement {
    pub fn new(text: &str, parameter_oids: Vec<u32>) -> Rc<Self> {
        Rc::new(Self {
            command: SessionCommand::parse(text),
            bytes: text.len() + size_of_val(&parameter_oids[..]),
            parameter_oids: RefCell::new(parameter_oids),
            described_columns: RefCell::default(),
        })
    }

    pub fn set_described(&self, columns: Option<&[ResultColumn]>) {
        self.described_columns.replace(columns.map(<[_]>::to_vec));
    }

    pub fn matches_description(&self, columns: &[ResultColumn]) -> bool {
        self.described_columns
            .borrow()
            .as_ref()
            .is_none_or(|described| described == columns)
    }
}

pub struct Portal {
    pub statement: Rc<PreparedStatement>,
    pub parameters: Vec<SqlParameter>,
    pub formats: Vec<i16>,
    /// Set once its query has started.
    pub rows: Option<PortalRows>,
}

impl Portal {
    /// A portal whose rows are text.
    pub fn new(text: &str, parameters: Vec<SqlParameter>) -> Self {
        Self {
            statement: PreparedStatement::new(text, Vec::new()),
            parameters,
            formats: Vec::new(),
            rows: None,
        }
    }
}

pub struct PortalRows {
    pub columns: Vec<ResultColumn>,
    pub query: RunningQuery,
    /// `DataRow` messages that the client has not fetched yet.
    pub pending: Bytes,
}

impl PortalRows {
    /// Returns the number of rows sent, which is below `rows_max` only at the end of the result.
    pub async fn send(&mut self, out: &mut ResponseWriter<'_>, rows_max: u64) -> Result<u64> {
        let mut sent = 0;
        while sent < rows_max {
            if self.pending.is_empty() {
                let Some(rows) = self.query.next_rows().await? else {
                    break;
                };
                self.pending = rows;
            }
            let length = match self.pending[..] {
                [b'D', a, b, c, d, ..] => 1 + u32::from_be_bytes([a, b, c, d]) as usize,
                _ => usize::MAX,
            };
            if length > self.pending.len() {
                return Err(SqlErrorKind::Internal
                    .error("holdfast-worker sent a malformed row")
                    .into());
            }
            out.raw(&self.pending.split_to(length));
            out.flush_if_full().await?;
            sent += 1;
        }
        Ok(sent)
    }
}
