//! Ensures that only one cluster writes a tenant's folder.
//!
//! The writer stores copies of its manifest, *checkpoints*, in the folder. It commits the random name of each before it
//! writes it, so a cluster that does not know the newest name is a restored, copied or unrelated one.

use std::sync::Arc;

use actors::id::NodeId;

use crate::checkpoint::CheckpointFormat;
use crate::error::{ArchiveError, Result};
use crate::folder::{name_number, RANDOM_NAME_BYTES};
use crate::manifest::{ConfirmedCheckpoint, Manifest, ManifestHeader};
use crate::tenant::{random_hex, TenantArchive};

const CHECKPOINTS: &str = "manifest";
/// Names that are remembered, besides the one last seen in the store.
const NAMES_MAX: usize = 16;
/// The cause of a pause that is a fault, whereas the others follow a restore or a copy.
pub const MISSING_CHECKPOINT: &str =
    "this node does not find the latest checkpoint; check that archive.url is the same shared location on all nodes";

impl TenantArchive {
    /// Returns the manifest if this cluster may write, and creates the archive if the folder is unused.
    pub(crate) async fn claim(&self) -> Result<Arc<Manifest>> {
        let mut manifest = self.check_ownership().await?;
        let (uuid, place) = self.writer()?;
        if manifest
            .header
            .as_ref()
            .is_none_or(|header| header.writers.get(&uuid) != Some(&place))
        {
            let (id, restored_ms) = (random_hex(16)?, self.restored_ms()?);
            manifest = self
                .update_header(|header| {
                    if header.id.is_empty() {
                        (header.id, header.lineage, header.restored_ms) = (id.clone(), id.clone(), restored_ms);
                    }
                    header.writers.insert(uuid.clone(), place.clone());
                })
                .await?;
        }
        if confirmed(&manifest).is_none() {
            self.write_checkpoint(true).await?;
            return self.check_ownership().await;
        }
        Ok(manifest)
    }

    /// Writes nothing. Fails with `Paused` if this cluster must not write.
    pub(crate) async fn check_ownership(&self) -> Result<Arc<Manifest>> {
        self.folder().await?;
        let before = self.complete_manifest().await?;
        let expected = confirmed(&before).map(|checkpoint| &checkpoint.name);
        let mut newest = self.checkpoints().await?.pop();
        if newest.as_ref() < expected {
            // A listing is not atomic: it can miss both a new checkpoint and the one that it replaced.
            newest = self.checkpoints().await?.pop();
        }
        let has_unknown_files = newest.is_none() && before.header.is_none() && self.has_data_files().await?;
        let manifest = self.complete_manifest().await?;
        let (header, restored_ms, (uuid, place)) = (manifest.header.as_ref(), self.restored_ms()?, self.writer()?);
        let recorded = header.and_then(|header| header.writers.get(&uuid));
        let is_restore_paused = self.cluster().definitions().borrow().restore().is_paused();
        let cause = if header.map_or(is_restore_paused, |header| header.restored_ms != restored_ms) {
            "this cluster was restored from a backup"
        } else if recorded.is_some_and(|recorded| recorded.0 != place.0 && recorded.1 == place.1) {
            "this node's data directory was copied or moved"
        } else if newest.as_ref() < expected {
            MISSING_CHECKPOINT
        } else if newest.is_some_and(|name| header.is_none_or(|header| !header.checkpoints.contains(&name)))
            || (has_unknown_files && header.is_none())
        {
            "another cluster has written to this location, or this one did before its disks were rolled back or its \
             copy of the tenant was deleted"
        } else {
            let is_pause = |error: &ArchiveError| matches!(error, ArchiveError::Paused(_));
            self.health
                .send_modify(|health| health.failures.retain(|_, error| !is_pause(error)));
            return Ok(manifest);
        };
        let leftover = self
            .renamed_tenant()
            .map(|(_, name)| format!(". If the folder is left from the rename to {name}, remove it from the store"));
        let pause = ArchiveError::Paused(format!(
            "{cause}{}. If no other cluster uses the archive, run {}",
            leftover.unwrap_or_default(),
            self.adoption_command()
        ));
        // Becomes a health issue at once, even if the background work is idle.
        self.health
            .send_modify(|health| drop(health.failures.insert("ownership", pause.clone())));
        Err(pause)
    }

    /// Names the stamp, because the other one reports the pause too, and the CLI would add that one's `--dir`.
    fn adoption_command(&self) -> String {
        let tenants = self.cluster().tenants().borrow().clone();
        let (stamps, name) = (tenants.stamps(), &self.name);
        match stamps.name().filter(|_| stamps.tenants.contains_key(&self.id)) {
            Some(stamp) => format!("`holdfast archive adopt --tenant {name}` on stamp {stamp}"),
            None => format!("`holdfast archive adopt` with `--tenant {name}`"),
        }
    }

    /// Fails with `Paused` if another cluster may be the folder's writer.
    pub(crate) async fn check_deletable(&self) -> Result<()> {
        match self.check_ownership().await {
            // Nothing was archived, or the writer has deleted the folder. Another writer would have a checkpoint.
            Err(ArchiveError::Paused(_)) if self.checkpoints().await?.is_empty() => Ok(()),
            checked => checked.map(drop),
        }
    }

    /// Brings the checkpoint and the Iceberg metadata up to date. Both are at least as new as the returned manifest.
    pub(crate) async fn publish(&self) -> Result<Arc<Manifest>> {
        let manifest = self.claim().await?;
        let version = manifest.header.as_ref().map(|header| header.data_version);
        if confirmed(&manifest).map(|checkpoint| checkpoint.data_version) != version {
            self.write_checkpoint(true).await?;
        }
        self.publish_iceberg(&manifest).await?;
        self.upkeep().published = published_state(&manifest);
        Ok(manifest)
    }

    /// Whether this node knows that [`Self::publish`] has nothing to do.
    pub(crate) fn is_published(&self, manifest: &Manifest) -> bool {
        let published = self.upkeep().published;
        published.is_some() && published == published_state(manifest)
    }

    /// Unless `shares_segments`, all segments are written again.
    pub(crate) async fn write_checkpoint(&self, shares_segments: bool) -> Result<()> {
        let (folder, stored) = (self.folder().await?, self.checkpoints().await?);
        let (random, mut name) = (random_hex(RANDOM_NAME_BYTES)?, String::new());
        let manifest = self
            .update_header(|header| {
                let previous = header.checkpoints.last().and_then(|name| name_number(name));
                name = format!("{CHECKPOINTS}/{:013}-{random}.json", previous.unwrap_or(0) + 1);
                remember(header, name.clone(), stored.last());
            })
            .await?;
        if manifest.header.as_ref().is_some_and(|header| header.is_loading) {
            return Err(ArchiveError::Conflict);
        }
        let previous = confirmed(&manifest)
            .filter(|_| shares_segments)
            .map(|it| it.name.as_str());
        let format = if self.has_large_archives() {
            CheckpointFormat::Segmented { previous }
        } else {
            CheckpointFormat::Whole
        };
        let replaced = folder.write_checkpoint(&name, &manifest, format).await?;
        let checkpoint = ConfirmedCheckpoint {
            name,
            data_version: manifest.header.as_ref().map_or(0, |header| header.data_version),
            positions: manifest.positions.clone(),
        };
        let confirm = self.update_header(|header| {
            let is_same_epoch = manifest
                .header
                .as_ref()
                .is_some_and(|before| before.epoch == header.epoch);
            if is_same_epoch
                && header
                    .confirmed
                    .as_ref()
                    .is_none_or(|confirmed| confirmed.name < checkpoint.name)
            {
                header.confirmed = Some(checkpoint.clone());
            }
        });
        let current = confirm.await?;
        folder
            .delete(stored.iter().filter(|name| **name < checkpoint.name))
            .await?;
        // Otherwise clean-up deletes them.
        if settled_checkpoint(&current) == Some(&checkpoint.name) {
            folder.delete(replaced.iter()).await?;
        }
        Ok(())
    }

    /// Oldest first.
    pub(crate) async fn checkpoints(&self) -> Result<Vec<String>> {
        let mut names = self.folder().await?.list(CHECKPOINTS).await?;
        names.retain(|name| name.ends_with(".json") && name_number(name).is_some());
        Ok(names)
    }

    pub(crate) async fn has_data_files(&self) -> Result<bool> {
        Ok(self
            .folder()
            .await?
            .list("")
            .await?
            .iter()
            .any(|path| path.ends_with(".parquet")))
    }

    /// See [`ManifestHeader::restored_ms`].
    pub(crate) fn restored_ms(&self) -> Result<Option<u64>> {
        let restore = self.cluster().definitions().borrow().restore();
        if self.cluster().caught_up() && restore.restored_to.is_some() == restore.started_at.is_some() {
            Ok(restore.started_at.map(|at| at.0))
        } else {
            Err(ArchiveError::Unavailable("this node's catalog is not current".into()))
        }
    }

    /// Whether a node of this cluster is among the writers.
    pub(crate) fn has_written(&self, header: &ManifestHeader) -> bool {
        let catalog = self.cluster().catalog();
        let mut nodes = catalog.nodes.iter().filter(|(_, node)| node.uuid != 0);
        nodes.any(|(id, node)| header.writers.contains_key(&writer_name(*id, node.uuid)))
    }

    /// This node's entry in [`ManifestHeader::writers`].
    fn writer(&self) -> Result<(String, (String, String))> {
        let node = self.cluster().gateway().node;
        let uuid = self
            .cluster()
            .catalog()
            .nodes
            .get(&node)
            .map_or(0, |record| record.uuid);
        let data_dir = self.context.settings.data_dir.display().to_string();
        Ok((
            writer_name(node, uuid),
            (data_dir, self.url().ok_or(ArchiveError::Disabled)?),
        ))
    }
}

fn writer_name(node: NodeId, uuid: u128) -> String {
    format!("{node}-{uuid:032x}")
}

pub fn confirmed(manifest: &Manifest) -> Option<&ConfirmedCheckpoint> {
    manifest.header.as_ref()?.confirmed.as_ref()
}

/// The confirmed checkpoint, unless a later one is being written, which may refer to the segments of an earlier one.
pub fn settled_checkpoint(manifest: &Manifest) -> Option<&String> {
    let name = &confirmed(manifest)?.name;
    manifest
        .header
        .as_ref()?
        .checkpoints
        .last()
        .filter(|last| *last == name)
}

/// The data version and the epoch.
fn published_state(manifest: &Manifest) -> Option<(u64, u64)> {
    manifest
        .header
        .as_ref()
        .map(|header| (header.data_version, header.epoch))
}

fn remember(header: &mut ManifestHeader, name: String, in_store: Option<&String>) {
    if header.checkpoints.len() > NAMES_MAX {
        let oldest = usize::from(header.checkpoints.first() == in_store);
        header.checkpoints.remove(oldest);
    }
    header.checkpoints.push(name);
}
