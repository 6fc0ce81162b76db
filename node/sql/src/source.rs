//! Serves the data requests of one query. No request names a tenant, so a worker cannot ask for another one's data.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Mutex;

use actors::id::{DeviceId, DeviceKey, ShardId, TenantId};
use node_archive::{describe_call_error, FileListing, TableSnapshot, UnarchivedRows};
use node_base::observe::metrics::names;
use tokio::sync::OnceCell;
use worker_protocol::admission::FieldReport;
use worker_protocol::schema::TableSchema;
use worker_protocol::sql::{
    DataReply, DataRequest, FileScan, MessageScan, ScanBounds, SnapshotListing, SqlError, SqlErrorKind,
    READ_SPAN_BYTES_MAX,
};

use crate::records::RecordCursor;
use crate::service::SqlContext;
use crate::standby::CopyLag;

/// How far each tenant's feeds have been searched for new fields.
pub(crate) type InspectionLog = Mutex<BTreeMap<(TenantId, ShardId), FieldInspection>>;

/// The messages before `offset` need only the columns of the schema with this version.
pub(crate) struct FieldInspection {
    offset: u64,
    /// The column for components does not raise [`TableSchema::version`].
    columns: (i32, bool),
    schema_epoch: u64,
    decoders: Vec<u64>,
}

pub(crate) struct QuerySource<'a> {
    context: &'a SqlContext,
    tenant: TenantId,
    /// Of the session.
    time_zone: Option<String>,
    /// The revisions of the tenant's decoders and the feature level, which determine the fields of a message.
    decoders: Vec<u64>,
    snapshot: OnceCell<TableSnapshot>,
    /// The shards that this query has searched to their end.
    inspected: RefCell<Vec<ShardId>>,
    message_cursors: RefCell<BTreeMap<u64, UnarchivedRows>>,
    file_cursors: RefCell<BTreeMap<u64, FileListing>>,
    record_cursors: RefCell<BTreeMap<u64, RecordCursor>>,
    rollup_notice: RefCell<Option<String>>,
    copy_lag: Option<CopyLag>,
}

impl<'a> QuerySource<'a> {
    pub fn new(context: &'a SqlContext, tenant: TenantId, time_zone: Option<String>) -> Result<Self, SqlError> {
        Ok(Self {
            copy_lag: CopyLag::of(context, tenant)?,
            context,
            time_zone,
            tenant,
            decoders: context
                .backend
                .definitions()
                .for_tenant(tenant, cluster::catalog::DefinitionKind::Decoder)
                .map(|(_, it)| it.revision)
                .chain([u64::from(context.backend.level().0)])
                .collect(),
            snapshot: OnceCell::new(),
            inspected: RefCell::default(),
            message_cursors: RefCell::default(),
            file_cursors: RefCell::default(),
            record_cursors: RefCell::default(),
            rollup_notice: RefCell::default(),
        })
    }

    pub async fn serve(&self, request: DataRequest) -> Result<DataReply, SqlError> {
        match request {
            DataRequest::Snapshot { cached } => Ok(DataReply::Snapshot(listing(self.snapshot().await?, cached))),
            DataRequest::Files { cursor, scan } => self.files(cursor, scan).await,
            DataRequest::IncompletePolicies(every_ms) => {
                // Every query of a rollup asks this. Its notices are sent before its time range is known.
                let snapshot = self.snapshot().await?;
                self.rollup_notice.replace(snapshot.rollup_notice());
                Ok(DataReply::Policies(snapshot.incomplete_policies(every_ms)))
            }
            DataRequest::Read { path, ranges } => self.read(&path, &ranges).await,
            DataRequest::Messages { cursor, shard, scan } => self.messages(cursor, ShardId(shard), &scan).await,
            DataRequest::Comments(paths) => {
                let rules = self.context.backend.rules();
                Ok(DataReply::Comments(crate::comments::column_comments(
                    &rules.schemas(self.tenant).models,
                    &crate::comments::models_in_use(&*self.context.backend, self.tenant).await,
                    &paths,
                )))
            }
            DataRequest::Deleted {
                policy,
                is_for_rollup,
                rows,
            } => {
                let snapshot = self.snapshot().await?;
                let deleted = rows.iter().map(|row| snapshot.is_deleted(&policy, is_for_rollup, row));
                Ok(DataReply::Deleted(deleted.collect()))
            }
            DataRequest::AddFields(fields) => self.add_fields(&fields).await,
            DataRequest::Records { cursor, table } => {
                let backend = &*self.context.backend;
                let open = self.record_cursors.borrow_mut().remove(&cursor);
                let usage_period = crate::usage::period_of(table).filter(|_| open.is_none());
                let mut reader = open.unwrap_or_else(|| RecordCursor::new(backend, self.tenant, table));
                if let Some(length) = usage_period {
                    self.record_cursors.borrow_mut().insert(cursor, reader);
                    let tenant = (self.tenant, self.copy_lag.as_ref().map(|it| it.lag));
                    return crate::usage::rows(&self.context.cluster, tenant, length, self.time_zone.as_deref())
                        .await
                        .map(DataReply::Records);
                }
                let failed = |error| {
                    let reason = describe_call_error(&error);
                    unavailable(format!("failed to read {} from a shard: {reason}", table.name()))
                };
                let Some(page) = reader.next_page(backend).await.map_err(failed)? else {
                    return Ok(DataReply::End);
                };
                self.record_cursors.borrow_mut().insert(cursor, reader);
                Ok(DataReply::Records(page))
            }
        }
    }

    /// What the node knows about the completeness of the data that the query has read.
    pub fn notices(&self) -> impl Iterator<Item = String> {
        let history = self.snapshot.get().and_then(TableSnapshot::history_notice);
        let stale = self.copy_lag.as_ref().and_then(CopyLag::notice);
        [stale, history, self.rollup_notice.borrow().clone()]
            .into_iter()
            .flatten()
    }

    async fn snapshot(&self) -> Result<&TableSnapshot, SqlError> {
        let take = || self.context.archive.snapshot(self.tenant);
        self.snapshot.get_or_try_init(take).await.map_err(unavailable)
    }

    async fn files(&self, cursor: u64, scan: FileScan) -> Result<DataReply, SqlError> {
        // A scan for the newest rows rarely needs a second page.
        let page_files = if matches!(scan, FileScan::Newest(_)) { 32 } else { 4_096 };
        let open = self.file_cursors.borrow_mut().remove(&cursor);
        let mut listing = match open {
            Some(listing) => listing,
            None => self.snapshot().await?.list_files(scan).await.map_err(unavailable)?,
        };
        let page = listing.by_ref().take(page_files);
        let page: Vec<_> = page.map(|(file, bound)| (file.without_checksums(), bound)).collect();
        if page.is_empty() {
            return Ok(DataReply::End);
        }
        self.file_cursors.borrow_mut().insert(cursor, listing);
        Ok(DataReply::Files(page))
    }

    async fn read(&self, path: &str, ranges: &[Range<u64>]) -> Result<DataReply, SqlError> {
        let offsets = || ranges.iter().flat_map(|range| [range.start, range.end]);
        let (start, end) = (offsets().min().unwrap_or(0), offsets().max().unwrap_or(0));
        if !offsets().is_sorted() || end - start > READ_SPAN_BYTES_MAX {
            return Err(SqlErrorKind::Internal.error("holdfast-worker requested an invalid byte range"));
        }
        let span = self.snapshot().await?.read(path, start..end).await;
        let span = span.map_err(|error| unavailable(format!("failed to read the archive: {error}")))?;
        metrics::counter!(names::SQL_READ_BYTES).increment(end - start);
        let parts = ranges
            .iter()
            .map(|range| &span[(range.start - start) as usize..(range.end - start) as usize]);
        Ok(DataReply::Bytes(parts.collect::<Vec<_>>().concat()))
    }

    async fn messages(&self, cursor: u64, shard: ShardId, scan: &MessageScan) -> Result<DataReply, SqlError> {
        let snapshot = self.snapshot().await?;
        let open = self.message_cursors.borrow_mut().remove(&cursor);
        let mut reader = match (open, scan) {
            (Some(reader), _) => reader,
            (None, MessageScan::Uninspected) => snapshot.reader_from(shard, self.inspected_offset(snapshot, shard)),
            (None, MessageScan::Within(bounds)) if self.may_match(shard, bounds) => snapshot.reader(shard),
            (None, MessageScan::Within(_)) => return Ok(DataReply::End),
        };
        let bounds = match scan {
            MessageScan::Within(bounds) => Some(bounds),
            MessageScan::Uninspected => None,
        };
        let Some(rows) = reader.next_chunk(bounds).await.map_err(unavailable)? else {
            if matches!(scan, MessageScan::Uninspected) {
                self.inspected.borrow_mut().push(shard);
            }
            return Ok(DataReply::End);
        };
        self.message_cursors.borrow_mut().insert(cursor, reader);
        Ok(DataReply::Messages(rows))
    }

    fn may_match(&self, shard: ShardId, bounds: &ScanBounds) -> bool {
        bounds.devices.as_ref().is_none_or(|devices| {
            let mut ids = devices.iter().filter_map(|id| DeviceId::parse_with_module(id).ok());
            ids.any(|id| self.context.backend.shard_of(&DeviceKey::new(self.tenant, id)) == shard)
        })
    }

    fn inspected_offset(&self, snapshot: &TableSnapshot, shard: ShardId) -> u64 {
        let inspections = self.context.inspections.lock().expect("lock is not poisoned");
        // A concurrent query may have added columns after this snapshot was taken.
        let usable = inspections
            .get(&(self.tenant, shard))
            .filter(|done| done.schema_epoch == snapshot.schema_epoch())
            .filter(|done| done.decoders == self.decoders && done.columns <= schema_version(snapshot.schema()));
        usable.map_or(0, |done| done.offset)
    }

    async fn add_fields(&self, fields: &FieldReport) -> Result<DataReply, SqlError> {
        let snapshot = self.snapshot().await?;
        let schema = if fields.is_empty() {
            snapshot.schema().clone()
        } else {
            snapshot.add_fields(fields).await.map_err(unavailable)?
        };
        let (feed_ends, columns) = (snapshot.feed_ends(), schema_version(&schema));
        let tenants = self.context.backend.tenants().borrow().clone();
        let mut inspections = self.context.inspections.lock().expect("lock is not poisoned");
        inspections.retain(|(tenant, _), _| tenants.get(*tenant).is_some());
        for shard in self.inspected.take() {
            let offset = feed_ends.get(&shard).copied().unwrap_or(0);
            inspections.insert(
                (self.tenant, shard),
                FieldInspection {
                    offset,
                    columns,
                    schema_epoch: snapshot.schema_epoch(),
                    decoders: self.decoders.clone(),
                },
            );
        }
        Ok(DataReply::Schema(snapshot.query_schema(schema)))
    }
}

fn schema_version(schema: &TableSchema) -> (i32, bool) {
    (schema.version(), schema.component_column().is_some())
}

pub(crate) fn unavailable(error: impl ToString) -> SqlError {
    SqlErrorKind::Unavailable.error(error)
}

fn listing(snapshot: &TableSnapshot, cached: Vec<String>) -> SnapshotListing {
    SnapshotListing {
        has_archive: snapshot.has_archive(),
        schema: snapshot.query_schema(snapshot.schema().clone()),
        removed: cached.into_iter().filter(|path| !snapshot.has_file(path)).collect(),
        rollups: snapshot.rollups(),
        undecoded_rows: snapshot.undecoded_rows(),
        has_mixed_rollups: snapshot.has_mixed_rollups(),
        deletions: snapshot.deletion_masks(),
        shards: snapshot.shards().into_iter().map(|shard| shard.0).collect(),
    }
}
