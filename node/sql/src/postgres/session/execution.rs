//! Describes and executes the statements of a session.

use std::mem;

use bytes::Bytes;
use worker_protocol::sql::{ResultColumn, ResultDescription, RowEncoding, SqlParameter, SqlQuery};

use super::{unknown_cursor, PostgresSession, TransactionStatus};
use crate::postgres::command::SessionCommand;
use crate::postgres::error::{PostgresError, Result, FEATURE_NOT_SUPPORTED, IN_FAILED_TRANSACTION};
use crate::postgres::oid;
use crate::postgres::portal::{Portal, PortalRows, PreparedStatement};
use crate::postgres::response::{EMPTY_QUERY, PORTAL_SUSPENDED};
use crate::query::{QueryTimeouts, RunningQuery};

impl PostgresSession<'_, '_> {
    /// Resolves the types of the parameters. Returns the columns, if the statement has a result.
    pub(super) async fn describe_statement(
        &mut self,
        statement: &PreparedStatement,
    ) -> Result<Option<Vec<ResultColumn>>> {
        let SessionCommand::Query(text) = &statement.command else {
            return self.command_columns(&statement.command);
        };
        let oids = statement.parameter_oids.borrow().clone();
        let parameters = oids.into_iter().map(|type_oid| SqlParameter {
            type_oid,
            ..SqlParameter::default()
        });
        let (description, mut query) = self.start(text, parameters.collect(), None).await?;
        query.next_rows().await?;
        statement.parameter_oids.replace(description.parameter_oids);
        Ok(Some(description.columns))
    }

    /// Starts the portal's query unless it is running. Returns the columns, if the statement has a result.
    pub(super) async fn open(&mut self, portal: &mut Portal) -> Result<Option<Vec<ResultColumn>>> {
        let command = &portal.statement.command;
        let is_recovery = matches!(
            command,
            SessionCommand::Commit | SessionCommand::Rollback | SessionCommand::RollbackToSavepoint
        );
        if self.transaction == TransactionStatus::Failed && !is_recovery {
            let message = "current transaction is aborted, commands ignored until end of transaction block";
            return Err(PostgresError::new(IN_FAILED_TRANSACTION, message));
        }
        let SessionCommand::Query(text) = command else {
            return self.command_columns(command);
        };
        if portal.rows.is_none() {
            let encoding = RowEncoding::Postgres(portal.formats.clone());
            let (description, query) = self
                .start(text, mem::take(&mut portal.parameters), Some(encoding))
                .await?;
            description.notices.iter().for_each(|notice| self.out.notice(notice));
            portal.rows = Some(PortalRows {
                columns: description.columns,
                query,
                pending: Bytes::new(),
            });
        }
        Ok(portal.rows.as_ref().map(|rows| rows.columns.clone()))
    }

    /// The portal must be open.
    pub(super) async fn execute(&mut self, portal: &mut Portal, rows_max: u64) -> Result<()> {
        let Some(rows) = &mut portal.rows else {
            match self.execute_command(portal).await? {
                Some(tag) => self.out.complete(&tag),
                None => self.out.empty(EMPTY_QUERY),
            }
            return Ok(());
        };
        if !portal.statement.matches_description(&rows.columns) {
            return Err(PostgresError::result_type_changed());
        }
        match rows.send(self.out, rows_max).await? {
            sent if sent == rows_max => self.out.empty(PORTAL_SUSPENDED),
            sent => self.out.complete(&format!("SELECT {sent}")),
        }
        Ok(())
    }

    /// Returns the command tag.
    async fn execute_command(&mut self, portal: &mut Portal) -> Result<Option<String>> {
        let tag = match &portal.statement.command {
            SessionCommand::Empty | SessionCommand::Query(_) => return Ok(None),
            SessionCommand::Ignored(tag) => *tag,
            SessionCommand::Begin => self.enter(TransactionStatus::Open, "BEGIN"),
            SessionCommand::Commit if self.transaction != TransactionStatus::Failed => {
                self.enter(TransactionStatus::Idle, "COMMIT")
            }
            SessionCommand::Commit | SessionCommand::Rollback => self.enter(TransactionStatus::Idle, "ROLLBACK"),
            SessionCommand::RollbackToSavepoint => self.enter(TransactionStatus::Open, "ROLLBACK"),
            SessionCommand::Set { name, value } => {
                self.variables.set(name, value.as_deref())?;
                "SET"
            }
            SessionCommand::ResetAll => {
                self.variables = self.initial_variables.clone();
                "RESET"
            }
            SessionCommand::DiscardAll => {
                self.variables = self.initial_variables.clone();
                self.statements.clear();
                self.enter(TransactionStatus::Idle, "DISCARD ALL")
            }
            SessionCommand::Show(name) => {
                self.out.text_row(self.variables.get(name)?);
                "SHOW"
            }
            SessionCommand::Deallocate(name) => {
                self.statements
                    .retain(|key, _| name.as_ref().is_some_and(|name| name != key));
                name.as_ref().map_or("DEALLOCATE ALL", |_| "DEALLOCATE")
            }
            SessionCommand::Declare { cursor, query } => {
                let mut declared = Portal::new(query, mem::take(&mut portal.parameters));
                self.open(&mut declared).await?;
                self.put_portal(cursor.clone(), declared)?;
                "DECLARE CURSOR"
            }
            SessionCommand::Fetch { .. } if portal.formats.contains(&1) => {
                return Err(PostgresError::new(
                    FEATURE_NOT_SUPPORTED,
                    "FETCH supports only the text format",
                ));
            }
            SessionCommand::Fetch { cursor, rows_max } => {
                let rows = self.portals.get_mut(cursor).and_then(|portal| portal.rows.as_mut());
                let sent = rows
                    .ok_or_else(|| unknown_cursor(cursor))?
                    .send(self.out, *rows_max)
                    .await?;
                return Ok(Some(format!("FETCH {sent}")));
            }
            SessionCommand::Close(name) => {
                self.portals
                    .retain(|key, _| name.as_ref().is_some_and(|name| name != key));
                "CLOSE CURSOR"
            }
        };
        Ok(Some(tag.to_string()))
    }

    fn enter(&mut self, status: TransactionStatus, tag: &'static str) -> &'static str {
        self.transaction = status;
        if status == TransactionStatus::Idle {
            self.portals.clear();
        }
        tag
    }

    fn command_columns(&self, command: &SessionCommand) -> Result<Option<Vec<ResultColumn>>> {
        Ok(match command {
            SessionCommand::Show(name) => Some(vec![ResultColumn {
                name: name.clone(),
                type_oid: oid::TEXT,
                type_name: "text".into(),
            }]),
            SessionCommand::Fetch { cursor, .. } => {
                let rows = self.portals.get(cursor).and_then(|portal| portal.rows.as_ref());
                Some(rows.ok_or_else(|| unknown_cursor(cursor))?.columns.clone())
            }
            _ => None,
        })
    }

    async fn start(
        &self,
        text: &str,
        parameters: Vec<SqlParameter>,
        encoding: Option<RowEncoding>,
    ) -> Result<(ResultDescription, RunningQuery)> {
        let query = SqlQuery {
            text: text.to_owned(),
            parameters,
            encoding,
            settings: self.variables.to_vec(),
        };
        // A dashboard sends all its queries at once and does not retry them, so they wait for a worker.
        let total = self.variables.timeout(self.context.settings.timeout);
        Ok(RunningQuery::start(self.context, self.tenant, query, QueryTimeouts { queue: total, total }).await?)
    }
}
