//! A consistent view of a tenant's telemetry for queries: the files of one manifest revision, and the messages after its
//! positions. The two neither overlap nor leave a gap.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use actors::id::ShardId;
use bytes::Bytes;
use cluster::api::FeedExtent;
use node_objectstore::BlobStoreError;
use worker_protocol::admission::FieldReport;
use worker_protocol::deletion::DeletionMasks;
use worker_protocol::pack::RowChunk;
use worker_protocol::row::MessageRow;
use worker_protocol::schema::TableSchema;
use worker_protocol::sql::ScanBounds;

use crate::deletions::{PendingDeletions, ReaderLease};
use crate::error::{ArchiveError, Result};
use crate::manifest::{Manifest, ShardPosition};
use crate::page::{MessagePage, RowRouter};
use crate::policy::{MessagePlacement, PolicySet};
use crate::reader::ShardReader;
use crate::tenant::TenantArchive;

#[derive(Clone)]
pub struct TableSnapshot {
    pub(crate) archive: Arc<TenantArchive>,
    pub(crate) manifest: Arc<Manifest>,
    pub(crate) policies: Arc<PolicySet>,
    extents: BTreeMap<ShardId, FeedExtent>,
    pub(crate) deletions: Arc<PendingDeletions>,
    _lease: Arc<ReaderLease>,
}

impl TableSnapshot {
    pub(crate) async fn take(archive: Arc<TenantArchive>) -> Result<Self> {
        // In this order, the manifest has the files of everything that was trimmed from the extents.
        archive.require_level()?;
        let extents = archive
            .extents(archive.cluster().shard_map().shards().collect())
            .await?;
        let (manifest, lease) = archive.leased_manifest().await?;
        let policies = Arc::new(archive.policies()?);
        Ok(Self {
            deletions: Arc::new(PendingDeletions::load(&archive, &manifest, &policies)?),
            _lease: Arc::new(lease),
            archive,
            manifest,
            policies,
            extents,
        })
    }

    /// Without an archive, the snapshot contains only the telemetry that the shards retain.
    pub fn has_archive(&self) -> bool {
        self.archive.context.settings.store.is_some()
    }

    pub fn schema(&self) -> &TableSchema {
        &self.manifest.schema
    }

    /// Adds the column `component`, which the manifest gets only with the first row that has one.
    pub fn query_schema(&self, mut schema: TableSchema) -> TableSchema {
        if self.policies.alias_columns.is_some() {
            schema.extend(&[worker_protocol::schema::FieldKey::component()]);
        }
        schema
    }

    /// The rows of the files that wait to be decoded with the current decoders.
    pub fn undecoded_rows(&self) -> u64 {
        let backlog = self.archive.decoding_backlog(&self.manifest, &self.policies);
        backlog.map_or(0, |backlog| backlog.rows)
    }

    /// Set if this stamp's archive may differ from that of the tenant's other stamp.
    pub fn history_notice(&self) -> Option<String> {
        self.archive.history_notice(&self.manifest)
    }

    /// Set if some rollups may be inexact after a takeover.
    pub fn rollup_notice(&self) -> Option<String> {
        crate::mirror::rollup_notice(&self.manifest)
    }

    /// Columns are only added while this stays the same. A standby replaces its columns with those of the active stamp.
    pub fn schema_epoch(&self) -> u64 {
        self.manifest.header.as_ref().map_or(0, |header| header.epoch)
    }

    /// Whether a rollup file has the format that lacks streams.
    pub fn has_mixed_rollups(&self) -> bool {
        let mut rollups = self.manifest.files.series().filter(|(_, file)| file.every_ms.is_some());
        rollups.any(|(series, _)| series.values().any(|file| file.schema_version == 0))
    }

    /// What a query must leave out of the files.
    pub fn deletion_masks(&self) -> DeletionMasks {
        self.deletions.masks(self.manifest.files.series().map(|(_, file)| file))
    }

    /// Whether a pending deletion selects a row in the files of `policy`.
    pub fn is_deleted(&self, policy: &str, is_for_rollup: bool, row: &MessageRow) -> bool {
        self.deletions.hides_row(policy, is_for_rollup, row)
    }

    /// The bucket widths of the policies and of existing rollup files, in milliseconds.
    pub fn rollups(&self) -> Vec<u64> {
        let stored = self.manifest.files.series().filter_map(|(series, file)| {
            let is_visible = || series.values().any(|file| !self.deletions.hides_file(file));
            file.every_ms.filter(|_| is_visible())
        });
        let widths: BTreeSet<u64> = stored.chain(self.policies.rollup_widths()).collect();
        widths.into_iter().collect()
    }

    /// The shards that may have unarchived rows.
    pub fn shards(&self) -> Vec<ShardId> {
        let pending = self
            .extents
            .iter()
            .filter(|(shard, extent)| self.manifest.is_behind(**shard, extent.end));
        pending.map(|(shard, _)| *shard).collect()
    }

    /// Can be called repeatedly. A shard that does not exist has no rows.
    pub fn reader(&self, shard: ShardId) -> UnarchivedRows {
        self.reader_from(shard, 0)
    }

    pub fn feed_ends(&self) -> BTreeMap<ShardId, u64> {
        self.extents
            .iter()
            .map(|(shard, extent)| (*shard, extent.end))
            .collect()
    }

    /// Like [`Self::reader`], but may skip the rows of an earlier snapshot whose feed ended at `offset`.
    pub fn reader_from(&self, shard: ShardId, offset: u64) -> UnarchivedRows {
        let reader = self.extents.get(&shard).map(|extent| {
            let mut reader = self.archive.reader(&self.manifest, shard, *extent);
            reader.is_strict = self.has_archive();
            let archived = reader.position.as_ref().map_or(0, |position| position.offset);
            if offset > 0 && offset >= archived.max(extent.oldest) {
                reader.position = Some(ShardPosition {
                    offset,
                    ..ShardPosition::default()
                });
            }
            reader
        });
        let policies = self.policies.clone();
        UnarchivedRows {
            reader,
            policies,
            deletions: self.deletions.clone(),
            page: MessagePage::default(),
        }
    }

    /// Reads part of a file of this snapshot, and verifies its checksums.
    pub async fn read(&self, path: &str, range: Range<u64>) -> Result<Bytes> {
        let file = self.manifest.file(path)?;
        let result = self.archive.folder().await?.read(file, range).await;
        if let Err(error) = &result {
            self.archive.report_damage(error).await;
        }
        match result {
            // The file list of a paused archive can be outdated, so the pause is the more useful error.
            Err(missing @ ArchiveError::Store(BlobStoreError::Missing(_))) => {
                self.archive.check_ownership().await.and(Err(missing))
            }
            result => result,
        }
    }

    /// Commits columns for new fields, so that their names are final. Returns the current schema.
    pub async fn add_fields(&self, fields: &FieldReport) -> Result<TableSchema> {
        self.archive.add_fields(fields).await
    }
}

/// The rows of one shard that are in no file of the snapshot.
pub struct UnarchivedRows {
    reader: Option<ShardReader>,
    page: MessagePage,
    policies: Arc<PolicySet>,
    deletions: Arc<PendingDeletions>,
}

/// Selects the rows of a query. They all have partition 0.
struct QueryRouter<'a> {
    bounds: Option<&'a ScanBounds>,
    deletions: &'a PendingDeletions,
}

impl UnarchivedRows {
    /// The next rows within `bounds`, without those that are being erased. A chunk may be empty. `None` at the end.
    pub async fn next_chunk(&mut self, bounds: Option<&ScanBounds>) -> Result<Option<RowChunk>> {
        let Some(reader) = &mut self.reader else {
            return Ok(None);
        };
        while self.page.is_empty() {
            let Some(page) = reader.next_query_page().await? else {
                return Ok(None);
            };
            self.page = page;
        }
        let deletions = &*self.deletions;
        let mut router = QueryRouter { bounds, deletions };
        Ok(Some(self.page.next_chunk(&self.policies, &mut router)?.chunk))
    }
}

impl RowRouter for QueryRouter<'_> {
    fn route(&mut self, row: MessagePlacement) -> Option<u32> {
        let is_within = self.bounds.is_none_or(|bounds| bounds.time_ms.contains(&row.time));
        is_within.then_some(0)
    }

    fn wants_device(&self, device: &str) -> bool {
        let devices = self.bounds.and_then(|bounds| bounds.devices.as_ref());
        devices.is_none_or(|devices| devices.contains(device))
    }

    fn inspects(&self, device: &str) -> bool {
        self.deletions.may_hide(device)
    }

    fn keeps(&self, rows: &[MessageRow]) -> bool {
        !self.deletions.hides_message(rows)
    }
}
