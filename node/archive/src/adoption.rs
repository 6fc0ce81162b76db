//! `archive adopt`: makes this cluster the writer of a folder, with the files that the folder's checkpoint lists.

use std::collections::{BTreeMap, BTreeSet};

use actors::id::{ShardId, ShardMap, TenantId};
use actors::level::Level;
use actors::time::Timestamp;
use cluster::api::ManifestRecords;
use node_objectstore::{BlobStoreError, StoreDirectory};

use crate::deletions::{missing_erasures_from, ExpiredErasures};
use crate::error::{ArchiveError, Result};
use crate::manifest::{ConfirmedCheckpoint, Manifest, ManifestHeader, ShardPosition};
use crate::mirror::MirrorState;
use crate::ownership::confirmed;
use crate::tenant::{random_hex, TenantArchive};

const RECORDS_PER_COMMIT: usize = 40;

impl TenantArchive {
    /// The header changes last, so an interrupted adoption can be repeated. Giving up the archived files for an empty
    /// location must be confirmed, because a mistyped URL or a missing mount looks the same.
    /// Nothing expires afterwards until `confirms_expiry`, which also applies to an archive that is already adopted.
    pub(crate) async fn adopt(
        &self,
        is_confirmed: bool,
        confirms_expiry: bool,
        repeat_erasures: impl AsyncFnOnce(Timestamp) -> Result<()>,
    ) -> Result<()> {
        let maintenance = self.maintenance_lock.lock().await;
        match self.check_ownership().await {
            Err(ArchiveError::Paused(_)) => {}
            Err(error) => return Err(error),
            Ok(_) => {
                if is_confirmed {
                    self.give_up_history().await?;
                }
                if confirms_expiry {
                    self.release_hold(None).await?;
                }
                return Ok(());
            }
        }
        let checkpoint = self.checkpoints().await?.pop();
        if checkpoint.is_some() {
            self.check_feeds_are_copied()?;
        }
        let (found, is_exact) = self.manifest_to_adopt(checkpoint.as_ref()).await?;
        self.check_not_of_renamed_tenant(&found).await?;
        let (is_empty, mut held) = (found.files.is_empty(), BTreeSet::new());
        if !confirms_expiry {
            self.check_hold_is_effective(&found)?;
            held = self.expiring_policies();
        }
        let files = self.manifest().await?.files.len();
        if checkpoint.is_none() && is_empty && files > 0 && !is_confirmed {
            return Err(ArchiveError::Unconfirmed(format!(
                "{} is empty, so the cluster would give up its {files} archived files; check archive.url and its mount, \
                 or add --yes (confirm=true) to start a new archive",
                self.url().unwrap_or_default()
            )));
        }
        let mut continuation = self.continuation_of_adopted((&found, is_exact), is_confirmed).await?;
        if !is_confirmed {
            self.check_expired_erasures(&found, checkpoint.as_ref()).await?;
        }
        self.mark_directory().await?;
        // From here on, no node of this cluster starts a checkpoint or commits a file.
        let own = self
            .update_header(|header| (header.is_loading, header.epoch) = (true, header.epoch + 1))
            .await?;
        let newest = self.checkpoints().await?.pop();
        let (mut adopted, is_exact) = self.manifest_to_adopt(newest.as_ref()).await?;
        if newest != checkpoint {
            continuation = self.continuation_of_adopted((&adopted, is_exact), is_confirmed).await?;
        }
        let mut mirror = adopted.mirror().map(MirrorState::adopted);
        if let Some(continuation) = &continuation {
            (adopted.positions, mirror) = (continuation.positions.clone(), Some(continuation.state.clone()));
        }
        adopted.deletions = self.adopt_deletions(&own, std::mem::take(&mut adopted.deletions));
        let (old, mut changes) = (own.content(), adopted.content());
        for name in old.keys() {
            changes.entry(name.clone()).or_insert(None);
        }
        changes.retain(|name, value| old.get(name) != Some(value));
        for chunk in Vec::from_iter(changes).chunks(RECORDS_PER_COMMIT) {
            self.update(|_| Ok(ManifestRecords::from_iter(chunk.to_vec()))).await?;
        }
        if let Some(from) = missing_erasures_from(&adopted, newest.as_ref(), &own, self.restored_ms()?) {
            repeat_erasures(from).await?;
        }
        let (source, new_id, restored_ms) = (adopted.header.unwrap_or_default(), random_hex(16)?, self.restored_ms()?);
        let mut predecessor_versions = source.predecessor_versions.clone();
        let is_related = own.header.as_ref().is_some_and(|own| own.lineage == source.lineage);
        if is_related && self.cluster().level() >= Level::ARCHIVE_DELETIONS {
            predecessor_versions.insert(source.restored_ms.unwrap_or(0), source.data_version);
        }
        let or_new = |id: &String| if id.is_empty() { &new_id } else { id }.clone();
        self.update_header(|header| {
            *header = ManifestHeader {
                id: or_new(&source.id),
                lineage: or_new(&header.lineage),
                predecessors: source.predecessors.clone(),
                predecessor_versions: predecessor_versions.clone(),
                restored_ms,
                epoch: header.epoch + 1,
                checkpoints: Vec::from_iter(BTreeSet::from_iter(header.checkpoints.iter().chain(&newest).cloned())),
                confirmed: newest.clone().map(|name| ConfirmedCheckpoint {
                    name,
                    data_version: source.data_version,
                    positions: adopted.positions.clone(),
                }),
                data_version: header.data_version.max(source.data_version) + 1,
                expired_erasures: ExpiredErasures::union(header.expired_erasures, source.expired_erasures),
                mirror: mirror.clone(),
                ..ManifestHeader::default()
            };
            header.hold(&held);
        })
        .await?;
        tracing::info!(tenant = self.name, files = adopted.files.len(), "adopted the archive");
        self.publish().await?;
        drop(maintenance);
        if continuation.is_some() {
            self.await_merge().await?;
        }
        Ok(())
    }

    /// The tenant whose folder had this one's name before a rename.
    pub(crate) fn renamed_tenant(&self) -> Option<(TenantId, String)> {
        let tenants = self.cluster().tenants().borrow().clone();
        let renamed = tenants
            .get(tenants.implicit())
            .filter(|it| it.id.is_renamed() && self.id == TenantId::DEFAULT)?;
        Some((renamed.id, renamed.name.clone()))
    }

    /// A folder that was copied instead of moved would add one fleet's history to the other's.
    async fn check_not_of_renamed_tenant(&self, found: &Manifest) -> Result<()> {
        let Some(((id, name), found)) = self.renamed_tenant().zip(found.header.as_ref()) else {
            return Ok(());
        };
        let renamed = Self::new(self.context.clone(), id, name.clone()).manifest().await?;
        if renamed
            .header
            .as_ref()
            .is_some_and(|it| it.id == found.id || it.lineage == found.lineage)
        {
            return Err(ArchiveError::Invalid(format!(
                "{} has the history of tenant {name} from before its rename; move that folder to {name}, or delete it \
                 if you have copied it",
                self.url().unwrap_or_default()
            )));
        }
        Ok(())
    }

    /// The files of a standby are added to the active stamp's archive, so the erasures of both stamps count.
    async fn check_expired_erasures(&self, found: &Manifest, checkpoint: Option<&String>) -> Result<()> {
        let own = self.manifest().await?;
        let missing_from = missing_erasures_from(found, checkpoint, &own, self.restored_ms()?);
        if missing_from.is_none() || found.files.is_empty() {
            return Ok(());
        }
        let here = own.header.as_ref().and_then(|header| header.expired_erasures);
        let expired = ExpiredErasures::union(here, self.expired_erasures_of_peer().await?);
        let Some(expired) = expired.filter(|it| it.may_return_in(found, missing_from)) else {
            return Ok(());
        };
        Err(ArchiveError::Unconfirmed(format!(
            "{} may contain rows that were erased up to {}, and the records of those erasures have expired; use a \
             newer copy or an empty location, or add --yes (confirm=true) and create the erasures again",
            self.url().unwrap_or_default(),
            node_base::rfc3339::text(expired.finished_at)
        )))
    }

    /// The adopted directory is the store from now on, also if it is new or was copied without its marker.
    async fn mark_directory(&self) -> Result<()> {
        let Some(directory) = self.context.settings.store.as_ref().and_then(StoreDirectory::of) else {
            return Ok(());
        };
        let marker = self.cluster().definitions().borrow().store_marker(&directory.name());
        if let Some(id) = marker {
            let created = directory.create_marker(&id).await;
            created.map_err(|error| BlobStoreError::Unreachable(error.to_string()))?;
        }
        Ok(())
    }

    /// Also returns whether the files are known to end at the positions.
    async fn manifest_to_adopt(&self, checkpoint: Option<&String>) -> Result<(Manifest, bool)> {
        let own = Manifest::clone(&*self.manifest().await?);
        let Some(name) = checkpoint else {
            let stored = self.folder().await?.list("").await?;
            let has_own_files =
                !own.files.is_empty() && own.files.keys().all(|path| stored.binary_search(path).is_ok());
            let is_restored = own.header.as_ref().and_then(|header| header.restored_ms) != self.restored_ms()?;
            return match self.has_data_files().await? {
                false => Ok((Manifest { schema: own.schema, ..Manifest::default() }, true)),
                true if has_own_files && !is_restored => Ok((own, true)),
                true => Err(ArchiveError::Invalid("the location has Parquet files but no checkpoint; restore its manifest folder, or use an empty location".into())),
            };
        };
        let stored = self.folder().await?.read_checkpoint(name).await?;
        let (mut adopted, is_exact) = with_valid_positions(stored, name, &own, self.restored_ms()?);
        self.split_positions(&own, &mut adopted.positions)?;
        Ok((adopted, is_exact))
    }

    /// After a restore with more shards, each new shard continues at its ancestor's position, until `own` is adopted.
    pub(crate) fn split_positions(
        &self,
        own: &Manifest,
        positions: &mut BTreeMap<ShardId, ShardPosition>,
    ) -> Result<()> {
        let is_adopted = own.header.as_ref().and_then(|header| header.restored_ms) == self.restored_ms()?;
        let split_from = self.cluster().definitions().borrow().restore().split_from;
        if let Some(sources) = split_from.filter(|_| !is_adopted).map(ShardMap::new) {
            for shard in self.cluster().shard_map().shards() {
                positions.extend(
                    positions
                        .get(&sources.ancestor_of(shard))
                        .cloned()
                        .map(|position| (shard, position)),
                );
            }
        }
        Ok(())
    }
}

/// Chooses the positions up to which the checkpoint's files contain this cluster's messages. In doubt it chooses earlier
/// ones, which can repeat messages but loses none, and returns `false`.
fn with_valid_positions(
    mut stored: Manifest,
    name: &String,
    own: &Manifest,
    restored_ms: Option<u64>,
) -> (Manifest, bool) {
    let (theirs, ours) = (
        stored.header.get_or_insert_default(),
        own.header.clone().unwrap_or_default(),
    );
    theirs
        .predecessors
        .insert(theirs.restored_ms.unwrap_or(0), std::mem::take(&mut stored.positions));
    if theirs.lineage != ours.lineage {
        theirs.predecessors.clear();
        theirs.predecessor_versions.clear();
        return (stored, false);
    }
    // A standby's positions refer to the replicated feed, so they are valid also after a rollback of its disks.
    let is_replicated = theirs.mirror.as_ref().is_some_and(|it| it.synced_since_ms.is_some());
    let is_from_copy = (&theirs.id, theirs.restored_ms, restored_ms) == (&ours.id, ours.restored_ms, ours.restored_ms)
        && !is_replicated
        && !ours.checkpoints.contains(name)
        && confirmed(own).is_none_or(|own| *name > own.name);
    let exact = theirs.predecessors.get(&ours.restored_ms.unwrap_or(0));
    let positions = if is_from_copy {
        confirmed(own).map(|own| &own.positions)
    } else {
        exact
    };
    let is_exact = exact.is_some() && positions == exact;
    stored.positions = positions.cloned().unwrap_or_default();
    (stored, is_exact)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn manifest((lineage, id): (&str, &str), restored_ms: Option<u64>, offset: u64) -> Manifest {
        let at = |offset| {
            [(
                ShardId(0),
                ShardPosition {
                    offset,
                    ..ShardPosition::default()
                },
            )]
            .into()
        };
        let header = ManifestHeader {
            id: id.into(),
            lineage: lineage.into(),
            predecessors: [(0, at(20))].into(),
            restored_ms,
            confirmed: Some(ConfirmedCheckpoint {
                name: "5".into(),
                data_version: 0,
                positions: at(offset),
            }),
            ..ManifestHeader::default()
        };
        Manifest {
            header: Some(header),
            positions: at(offset),
            ..Manifest::default()
        }
    }

    #[test]
    fn positions_in_the_feed_of_another_cluster_are_never_adopted() {
        let (own, mut of_standby) = (manifest(("l", "a"), None, 10), manifest(("l", "a"), None, 30));
        of_standby.header.as_mut().unwrap().mirror = Some(MirrorState {
            synced_since_ms: Some(1),
            ..MirrorState::default()
        });
        for (writer, stored, name, restored_ms, expected) in [
            (
                "the source of the backup",
                manifest(("l", "a"), None, 30),
                "9",
                Some(2),
                Some(30),
            ),
            (
                "an earlier restore",
                manifest(("l", "a"), Some(1), 30),
                "9",
                Some(2),
                Some(20),
            ),
            ("this standby, before a rollback", of_standby, "9", None, Some(30)),
            ("a copy", manifest(("l", "a"), None, 30), "9", None, Some(10)),
            (
                "this cluster, earlier",
                manifest(("l", "a"), None, 3),
                "1",
                None,
                Some(3),
            ),
            (
                "this cluster, in another location",
                manifest(("l", "b"), None, 3),
                "9",
                None,
                Some(3),
            ),
            ("an unrelated cluster", manifest(("m", "c"), None, 30), "9", None, None),
        ] {
            let (adopted, is_exact) = with_valid_positions(stored, &name.to_owned(), &own, restored_ms);
            assert_eq!(
                is_exact,
                !["a copy", "an unrelated cluster"].contains(&writer),
                "{writer}"
            );
            assert_eq!(
                adopted.positions.get(&ShardId(0)).map(|position| position.offset),
                expected,
                "{writer}"
            );
        }
    }
}
