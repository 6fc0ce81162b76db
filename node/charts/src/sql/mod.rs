//! Runs scans in the SQL engine, which joins the shards, the archive and its rollups.

mod columns;
mod statement;
mod unread;

use actors::id::TenantId;
use actors::level::Level;
use futures::TryStreamExt as _;
use node_api::charts::{ChartOmission, ChartOmissionKind};
use node_api::sql::SqlRequest;
use node_archive::{MessageSelection, RangeCoverage, TableSnapshot};
use node_sql::{SqlErrorKind, SqlService};
use serde_json::Value;

use self::columns::TelemetryColumns;
use self::statement::{PathAggregates, ScanStatement};
use crate::members::ChartMembers;
use crate::query::ChartQuery;
use crate::scan::{Scan, ScanPiece, ScanRow, CELLS_MAX};
use crate::{counted, duration_text, omission, ChartError, ChartService};

/// The part of a statement's 64 KiB that its paths can use.
const PATHS_BYTES_MAX: usize = 32 << 10;

pub struct SqlSource<'a> {
    sql: &'a SqlService,
    tenant: TenantId,
    query: &'a ChartQuery,
    pub columns: TelemetryColumns,
    pub coverage: RangeCoverage,
    pub omissions: Vec<ChartOmission>,
}

impl<'a> SqlSource<'a> {
    pub async fn open(
        service: ChartService<'a>,
        query: &'a ChartQuery,
        members: &ChartMembers,
    ) -> Result<Self, ChartError> {
        let tenant = service.client.tenant;
        // This gives columns to the fields of messages that are not archived yet.
        let discovery = SqlRequest {
            query: "SELECT * FROM telemetry LIMIT 0".to_owned(),
            ..SqlRequest::default()
        };
        read_rows(service.sql, tenant, discovery, |_| Ok(())).await?;
        let snapshot = service.archive.snapshot(tenant).await?;
        let selection = MessageSelection {
            devices: (!members.includes_all).then(|| members.groups.keys().map(String::as_str).collect()),
            stream: query.stream.as_deref(),
        };
        let coverage = snapshot.coverage(query.times(), &selection);
        let is_old_level = service.client.backend.level() < Level::STABLE_FIELDS;
        Ok(Self {
            sql: service.sql,
            tenant,
            query,
            columns: TelemetryColumns {
                schema: snapshot.query_schema(snapshot.schema().clone()),
                has_old_rows: is_old_level || coverage.has_old_messages || snapshot.undecoded_rows() > 0,
            },
            omissions: history_omissions(&snapshot, &coverage),
            coverage,
        })
    }

    pub async fn scan(&self, scan: Scan<'_>, piece: &ScanPiece) -> Result<Vec<ScanRow>, ChartError> {
        let all =
            (0..scan.paths.len()).filter_map(|position| PathAggregates::new(&self.columns, scan, piece, position));
        let (mut all, mut rows, mut cells) = (all.peekable(), Vec::new(), 0);
        while let Some(first) = all.next() {
            let (mut bytes, mut paths) = (first.text_bytes(), vec![first]);
            while let Some(next) = all.next_if(|next| bytes + next.text_bytes() <= PATHS_BYTES_MAX) {
                bytes += next.text_bytes();
                paths.push(next);
            }
            let statement = ScanStatement {
                query: self.query,
                columns: &self.columns,
                scan,
                piece,
                paths: &paths,
            };
            let add = |row: &[Value]| {
                if let Some(row) = statement.read_row(row) {
                    cells += row.values.len() + 1;
                    rows.push(row);
                }
                if cells > CELLS_MAX {
                    return Err(ChartError::TooLarge);
                }
                Ok(())
            };
            read_rows(self.sql, self.tenant, statement.request(), add).await?;
        }
        Ok(rows)
    }
}

/// The result has one row per line. Its other lines start with a brace, or end the list.
async fn read_rows(
    sql: &SqlService,
    tenant: TenantId,
    request: SqlRequest,
    mut add: impl FnMut(&[Value]) -> Result<(), ChartError>,
) -> Result<(), ChartError> {
    let mut chunks = sql.query(tenant, request).await.map_err(ChartError::Sql)?;
    let mut text = Vec::new();
    while let Some(chunk) = chunks.try_next().await.map_err(ChartError::Sql)? {
        text.extend_from_slice(&chunk);
        let complete = text.iter().rposition(|byte| *byte == b'\n').unwrap_or(0);
        let lines = text[..complete].split(|byte| *byte == b'\n');
        let lines = lines.map(|line| line.strip_prefix(b",").unwrap_or(line));
        for line in lines.filter(|line| line.starts_with(b"[")) {
            let invalid = |error| SqlErrorKind::Internal.error(format!("failed to read a row of a chart: {error}"));
            let row: Vec<Value> = serde_json::from_slice(line).map_err(|error| ChartError::Sql(invalid(error)))?;
            add(&row)?;
        }
        text.drain(..complete);
    }
    Ok(())
}

fn history_omissions(snapshot: &TableSnapshot, coverage: &RangeCoverage) -> Vec<ChartOmission> {
    let mut messages = Vec::new();
    if !snapshot.has_archive() {
        messages.push("This node has no archive, so readings that the shards no longer retain are missing.".to_owned());
    }
    for policy in &coverage.expiring_policies {
        let (name, keep) = (&policy.name, duration_text(policy.keep_ms as i64));
        let readings = policy
            .condition
            .as_ref()
            .map_or("its readings".to_owned(), |it| format!("readings with {it}"));
        messages.push(format!(
            "The retention policy {name} keeps {readings} for {keep}, so older ones have expired."
        ));
    }
    if let rows @ 1.. = snapshot.undecoded_rows() {
        let rows = counted(rows, "archived row");
        messages.push(format!("The current decoders have not been applied to {rows} yet."));
    }
    messages.extend(
        snapshot
            .history_notice()
            .map(|notice| format!("Readings may be missing: {notice}.")),
    );
    if coverage.expired_until_ms.is_some() {
        messages.extend(
            snapshot
                .rollup_notice()
                .map(|notice| format!("Values may be inexact: {notice}.")),
        );
        if coverage.has_mixed_rollups {
            messages.push("Rollups of an earlier release do not distinguish components and streams.".to_owned());
        }
    }
    let messages = messages.into_iter();
    messages
        .map(|message| omission(ChartOmissionKind::History, None, message))
        .collect()
}
