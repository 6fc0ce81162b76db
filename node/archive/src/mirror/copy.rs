//! The standby's side: stages the active stamp's files in its own store, and then replaces its files with them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use actors::id::ShardId;
use cluster::api::ManifestRecords;
use cluster::catalog::stamps::TenantReplication;
use futures::{stream, StreamExt as _};
use worker_protocol::file::DataFile;

use super::peer::PeerRequest;
use super::plan::{column_edits, file_key, Continuation, CopyPlan};
use super::{awaits_deletions, has_pending_deletions, MirrorState, DOWNLOADS_MAX};
use crate::deletions::ExpiredErasures;
use crate::error::{ArchiveError, Result};
use crate::folder::name_number;
use crate::manifest::{record, Manifest, ManifestHeader, ShardPosition, FILE, HEADER, REMOVED, SCHEMA, SHARD, STAGED};
use crate::tenant::{random_hex, TenantArchive};

/// The approximate size of the records in one commit.
const COMMIT_BYTES_MAX: usize = 1 << 20;
/// How long a round waits for replication to reach the positions of the active stamp's files.
const FEED_WAIT: Duration = Duration::from_secs(30);
const FEED_POLL_INTERVAL: Duration = Duration::from_millis(100);
pub(super) const CATALOG_TIMEOUT: Duration = Duration::from_secs(3);

/// One revision of the active stamp's manifest, and what the standby needs in order to install it.
pub(super) struct Installation<'a> {
    pub record: &'a TenantReplication,
    pub active: &'a Manifest,
    pub positions: BTreeMap<ShardId, ShardPosition>,
    /// The standby's, from before `active` was read.
    pub deletion_changes: u64,
}

impl Installation<'_> {
    /// The next commit; empty once the manifests are equal. A change that exceeds one commit first removes files and
    /// then adds others, so that rows are missing meanwhile, which queries announce, but never appear twice.
    pub fn next_records(&self, current: &Manifest, now_ms: u64) -> Result<ManifestRecords> {
        let (plan, known) = (
            CopyPlan::new(current, self.active),
            unchanged_state(current, self.deletion_changes)?,
        );
        let (Some(mut header), Some(theirs)) = (current.header.clone(), &self.active.header) else {
            return Err(ArchiveError::Conflict);
        };
        let source = self.active.mirror().filter(|_| plan.missing.is_empty());
        let source = source.ok_or(ArchiveError::Conflict)?;
        let (mut records, mut state) = (ManifestRecords::new(), known.clone());
        let mut room = COMMIT_BYTES_MAX;
        let mut fits = |changes: [(String, Option<String>); 2]| {
            let bytes = |(name, text): &(String, Option<String>)| name.len() + text.as_ref().map_or(0, String::len);
            let has_room = room > 0;
            room = room.saturating_sub(changes.iter().map(bytes).sum());
            records.extend(changes.into_iter().filter(|_| has_room));
            has_room
        };
        let removal = |path: &String| [(format!("{FILE}{path}"), None), record(REMOVED, path, &now_ms)];
        let addition = |file: &DataFile| [(format!("{STAGED}{}", file.path), None), record(FILE, &file.path, file)];
        let has_removed_all = plan.remove.iter().all(|path| fits(removal(path)));
        if has_removed_all && plan.add.iter().all(|file| fits(addition(file))) {
            let newest_ms = self.active.files.values().map(|file| file.created_ms).max();
            state.source = Some((source.id.clone(), newest_ms.unwrap_or(0)));
            state.set_synced(self.record, Some(source));
        } else {
            (state.is_partial, state.source, state.synced_since_ms) = (true, None, None);
        }
        header.replace_holds(&theirs.held_policies().map(str::to_owned).collect());
        header.mirror = Some(state);
        header.expired_erasures = ExpiredErasures::union(header.expired_erasures, theirs.expired_erasures);
        let is_equal = records.is_empty()
            && current.header.as_ref() == Some(&header)
            && current.positions == self.positions
            && column_edits(&current.schema) == column_edits(&self.active.schema);
        if is_equal {
            return Ok(records);
        }
        if has_removed_all {
            records.extend([record(SCHEMA, "", &self.active.schema)]);
            records.extend(self.positions.iter().map(|(shard, it)| record(SHARD, shard.0, it)));
            // The feeds are retained from the checkpoint's positions, which must not be later than the new ones.
            for (shard, retained) in header.confirmed.iter_mut().flat_map(|it| &mut it.positions) {
                if let Some(earlier) = self.positions.get(shard).filter(|it| it.offset < retained.offset) {
                    retained.clone_from(earlier);
                }
            }
        }
        (header.epoch, header.data_version) = (header.epoch + 1, header.data_version + 1);
        records.extend([record(HEADER, "", &header)]);
        Ok(records)
    }
}

/// Fails if a deletion was listed since the transfer began, because the transferred files may have its rows.
pub(super) fn unchanged_state(manifest: &Manifest, deletion_changes: u64) -> Result<&MirrorState> {
    let is_loading = manifest.header.as_ref().is_some_and(|header| header.is_loading);
    let state = manifest.mirror().filter(|it| it.deletion_changes == deletion_changes);
    let state = state.filter(|_| !is_loading && !has_pending_deletions(manifest));
    state.ok_or(ArchiveError::Conflict)
}

impl TenantArchive {
    /// One round. `own` was read before `active`. Returns whether the archives are equal.
    pub(super) async fn copy_from(
        &self,
        record: &TenantReplication,
        own: &Manifest,
        active: &Manifest,
    ) -> Result<bool> {
        let (Some(state), Some(source)) = (own.mirror(), active.mirror().filter(|it| it.epoch == record.epoch)) else {
            return Ok(false);
        };
        let is_contained = state.contained_in.as_ref() == Some(&source.id);
        if !is_contained && (own.files.is_empty() || source.merged.as_ref() == Some(&state.id)) {
            self.change_mirror(|state| state.contained_in = Some(source.id.clone()))
                .await?;
        }
        if awaits_deletions([own, active], self.now_ms())? {
            return Ok(false);
        }
        self.stage(own, active, state).await?;
        let is_contained = |it: &MirrorState| it.contained_in.as_ref() == Some(&source.id);
        if !self.cached_manifest().mirror().is_some_and(is_contained) || source.unchecked_from_ms.is_some() {
            return Ok(false);
        }
        let Some(positions) = self.continuation(record, own, active).await? else {
            self.call_peer::<()>(PeerRequest::Flush).await?;
            return Ok(false);
        };
        // A promotion moves the ends of the feeds, so the positions are valid only if none has begun.
        if !self.cluster().freshness().sync(CATALOG_TIMEOUT).await || self.replication().as_ref() != Some(record) {
            return Ok(false);
        }
        let installation = Installation {
            record,
            active,
            positions,
            deletion_changes: state.deletion_changes,
        };
        let mut is_equal = false;
        while !is_equal {
            self.update(|current| {
                let records = installation.next_records(current, self.now_ms())?;
                is_equal = records.is_empty();
                Ok(records)
            })
            .await?;
        }
        if !state.is_synced(record) {
            let files = active.files.len();
            tracing::info!(tenant = self.name, files, "the standby has the archived history");
            self.publish().await?;
        }
        Ok(true)
    }

    /// `None` if the active stamp must flush first.
    pub(super) async fn continuation(
        &self,
        record: &TenantReplication,
        own: &Manifest,
        active: &Manifest,
    ) -> Result<Option<BTreeMap<ShardId, ShardPosition>>> {
        let ends: BTreeMap<ShardId, u64> = self.call_peer(PeerRequest::FeedEnds).await?;
        if self.peer_shards(record).map(usize::from) != Some(ends.len()) {
            return Err(ArchiveError::Conflict);
        }
        let (started, is_synced) = (Instant::now(), own.mirror().is_some_and(|it| it.is_synced(record)));
        // Otherwise a flush on the standby would be undone.
        let is_ahead = |(shard, new): (&ShardId, &ShardPosition)| {
            is_synced && own.positions.get(shard).is_some_and(|it| it.offset > new.offset)
        };
        while started.elapsed() < FEED_WAIT {
            let extents = self.extents(self.cluster().shard_map().shards().collect()).await?;
            match Continuation::new(active, &ends, &extents) {
                Continuation::From(positions) if !positions.iter().any(is_ahead) => return Ok(Some(positions)),
                Continuation::From(_) | Continuation::NeedsFlush => return Ok(None),
                Continuation::FeedIsBehind => tokio::time::sleep(FEED_POLL_INTERVAL).await,
            }
        }
        Err(ArchiveError::Conflict)
    }

    /// Commits each file by itself, so that an interrupted transfer continues with the next one. A file that fails does
    /// not stop the others.
    async fn stage(&self, own: &Manifest, active: &Manifest, state: &MirrorState) -> Result<()> {
        let CopyPlan { missing, unstage, .. } = CopyPlan::new(own, active);
        let unused = BTreeSet::from_iter(unstage);
        self.unstage(|file| unused.contains(&file.path)).await?;
        if !missing.is_empty() && state.synced_since_ms.is_none() {
            let staged = self.cached_manifest();
            let bytes = staged.staged.values().chain(&missing).map(|file| file.bytes).sum();
            self.change_mirror(|state| state.transfer_bytes = bytes).await?;
        }
        let copies = stream::iter(missing).map(|file| self.stage_file(file, state.deletion_changes));
        let (mut copies, mut failure) = (copies.buffer_unordered(DOWNLOADS_MAX), None);
        while let Some(result) = copies.next().await {
            match result {
                Ok(()) => self.note_obstacle(None).await,
                Err(error @ ArchiveError::Invalid(_)) => failure = Some(error),
                Err(ArchiveError::Conflict) => {
                    unchanged_state(&self.cached_manifest(), state.deletion_changes)?;
                    failure.get_or_insert(ArchiveError::Conflict);
                }
                Err(error) => return Err(error),
            }
        }
        failure.map_or(Ok(()), Err)
    }

    async fn stage_file(&self, file: Arc<DataFile>, deletion_changes: u64) -> Result<()> {
        let (copy, mut is_refused) = (self.download(&file).await?, false);
        let staged = self.update(|current| {
            if current.knows(&copy.path) {
                return Ok(ManifestRecords::new());
            }
            let is_recent = |header: &ManifestHeader| name_number(&copy.path) >= Some(header.uploads_from_ms);
            is_refused = unchanged_state(current, deletion_changes).is_err() || !current.header.iter().all(is_recent);
            let records = ManifestRecords::from([record(STAGED, &copy.path, &copy)]);
            (!is_refused).then_some(records).ok_or(ArchiveError::Conflict)
        });
        let staged = staged.await.map(drop);
        if is_refused {
            self.folder().await?.delete([&copy.path].into_iter()).await?;
        }
        staged
    }

    /// Turns the selected staged files into replaced ones, which clean-up and erasures delete.
    pub(crate) async fn unstage(&self, selects: impl Fn(&DataFile) -> bool) -> Result<()> {
        let selected = |manifest: &Manifest| {
            let files = manifest.staged.values().filter(|file| selects(file)).take(1_000);
            Vec::from_iter(files.map(|file| file.path.clone()))
        };
        while !selected(&self.cached_manifest()).is_empty() {
            self.update(|current| {
                let removal = |path: String| [(format!("{STAGED}{path}"), None), record(REMOVED, path, &self.now_ms())];
                Ok(selected(current).into_iter().flat_map(removal).collect())
            })
            .await?;
        }
        Ok(())
    }

    /// Continues in the folder of this cluster's earlier standby, whose manifest was deleted with it. Does nothing
    /// unless the active stamp has all rows of that folder. It stages only the files that the active stamp still has,
    /// because the others can have erased rows.
    pub(super) async fn reuse_folder(&self, active: &Manifest) -> Result<()> {
        let (Some(name), Some(source)) = (self.checkpoints().await?.pop(), active.mirror()) else {
            return Ok(());
        };
        let (left, restored_ms) = (self.folder().await?.read_checkpoint(&name).await?, self.restored_ms()?);
        let is_own = |header: &ManifestHeader| header.restored_ms == restored_ms && self.has_written(header);
        let is_contained = |state: &MirrorState| state.contained_in.as_ref() == Some(&source.id);
        if !left.header.as_ref().is_some_and(is_own) || !left.mirror().is_some_and(is_contained) {
            return Ok(());
        }
        let stored = self.folder().await?.list_sizes("").await?;
        let current = BTreeSet::from_iter(active.files.keys().filter_map(|path| file_key(path)));
        let present = left.files.values().filter(|file| {
            stored.get(&file.path) == Some(&file.bytes) && file_key(&file.path).is_some_and(|it| current.contains(it))
        });
        let without_header = |current: &Manifest, records| match current.header {
            None => Ok(records),
            Some(_) => Err(ArchiveError::Conflict),
        };
        // The header comes last, because it allows clean-up.
        for files in Vec::from_iter(present).chunks(40) {
            let records = || files.iter().map(|file| record(STAGED, &file.path, file)).collect();
            self.update(|current| without_header(current, records())).await?;
        }
        let id = random_hex(16)?;
        let header = ManifestHeader {
            lineage: id.clone(),
            id,
            restored_ms,
            checkpoints: vec![name],
            data_version: left.header.map_or(0, |header| header.data_version) + 1,
            ..ManifestHeader::default()
        };
        self.update(|current| without_header(current, [record(HEADER, "", &header)].into()))
            .await?;
        tracing::info!(tenant = self.name, "reusing the archive folder of an earlier standby");
        Ok(())
    }
}
