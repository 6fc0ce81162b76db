//! The query behind every telemetry chart (`docs/internals/adr/0150`).
//!
//! A query *scans* the readings twice: by device, to rank lines and find extremes, and then by line and bucket. The
//! scans run as SQL over shards, archive and rollups. If SQL is unavailable, named devices are read from their shards,
//! and also if those retain more than the archive.

mod buckets;
mod chart;
mod fields;
mod lines;
mod members;
mod plan;
mod query;
mod scan;
mod shards;
mod sql;
mod summary;
#[cfg(test)]
mod tests;
mod unread;

use futures::future::LocalBoxFuture;
use node_api::charts::{ChartList, ChartOmission, ChartOmissionKind};
use node_archive::{Archive, ArchiveError};
use node_backend::{TenantCallError, TenantClient};
use node_sql::{SqlError, SqlErrorKind, SqlService};

use crate::chart::BuiltCharts;
use crate::members::ChartMembers;
pub use crate::query::{ChartQuery, ChartRange, DeviceSelection};
use crate::scan::ChartSource;
use crate::shards::ShardReadings;
use crate::sql::SqlSource;

#[derive(Debug, thiserror::Error)]
pub enum ChartError {
    #[error("{parameter}: {reason}")]
    Invalid { parameter: &'static str, reason: String },
    #[error("the charts need too many values; select fewer devices or fields, a shorter range or a wider step")]
    TooLarge,
    #[error(transparent)]
    Call(#[from] TenantCallError),
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error("{}", .0.message)]
    Sql(SqlError),
}

/// Runs the queries of one tenant.
#[derive(Clone, Copy)]
pub struct ChartService<'a> {
    pub client: TenantClient<'a>,
    pub archive: &'a Archive,
    pub sql: &'a SqlService,
}

impl<'a> ChartService<'a> {
    /// Dropping the future cancels the query.
    pub fn query(self, query: &'a ChartQuery) -> LocalBoxFuture<'a, Result<ChartList, ChartError>> {
        Box::pin(async move {
            let members = ChartMembers::load(self.client, query).await?;
            let mut reason = "this node has no archive".to_owned();
            if self.archive.is_enabled() || !query.names_devices() {
                match self.query_sql(query, &members).await {
                    Err(error) if query.names_devices() && error.is_unavailable() => reason = error.to_string(),
                    result => return result,
                }
            }
            Ok(self.query_shards(query, &members, &reason).await?.list)
        })
    }

    async fn query_shards(
        self,
        query: &ChartQuery,
        members: &ChartMembers,
        reason: &str,
    ) -> Result<BuiltCharts, ChartError> {
        let source = ChartSource::Shards(ShardReadings::load(self, query, members, reason).await?);
        chart::build(&source, query, members).await
    }

    async fn query_sql(self, query: &ChartQuery, members: &ChartMembers) -> Result<ChartList, ChartError> {
        let source = ChartSource::Sql(Box::new(SqlSource::open(self, query, members).await?));
        let built = chart::build(&source, query, members).await?;
        let may_have_expired = source.coverage().is_some_and(|it| it.has_expiring_messages);
        if may_have_expired && shards::outlive_archive(self, query, members).await? {
            match self.query_shards(query, members, "they have expired").await {
                Ok(retained) if retained.covers(&built) => return Ok(retained.list),
                Ok(_) | Err(ChartError::TooLarge) => {}
                Err(error) => return Err(error),
            }
        }
        let (mut list, others) = (built.list, built.others);
        if let modules @ 1.. = others.iter().flatten().filter(|id| members.has_module(id)).count() {
            let modules = counted(modules as u64, "module");
            let message =
                format!("The readings of {modules} of these devices are omitted, because each has its own twin.");
            list.omissions.push(omission(ChartOmissionKind::Lines, None, message));
        }
        let deleted = match others {
            Some(others) if others.is_empty() => Some(0),
            Some(others) => members::count_deleted(self.client, others).await?,
            None => None,
        };
        if deleted != Some(0) {
            let devices = deleted.map_or("deleted devices".to_owned(), |it| counted(it as u64, "deleted device"));
            let message =
                format!("The readings of {devices} are omitted, because a deleted device has no model or tags.");
            list.omissions
                .push(omission(ChartOmissionKind::DeletedDevices, None, message));
        }
        Ok(list)
    }
}

impl ChartError {
    fn invalid(parameter: &'static str, reason: impl ToString) -> Self {
        let reason = reason.to_string();
        Self::Invalid { parameter, reason }
    }

    fn is_unavailable(&self) -> bool {
        match self {
            Self::Archive(_) => true,
            Self::Sql(error) => matches!(error.kind, SqlErrorKind::Unavailable | SqlErrorKind::Busy),
            _ => false,
        }
    }
}

fn omission(kind: ChartOmissionKind, field: Option<&str>, message: String) -> ChartOmission {
    let field = field.map(str::to_owned);
    ChartOmission { kind, field, message }
}

/// Such as `1 device` or `2 devices`.
fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Milliseconds since 1970 as RFC 3339.
fn time_text(ms: i64) -> String {
    node_base::rfc3339::text(actors::time::Timestamp(ms.max(0) as u64))
}

fn duration_text(ms: i64) -> String {
    actors::wire::duration::show(std::time::Duration::from_millis(ms.max(0) as u64))
}
