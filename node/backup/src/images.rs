//! The firmware images of a backup: the names of their objects, and the index that decides when they expire
//! (`docs/internals/adr/0138`).

use std::collections::{BTreeMap, BTreeSet};

use actors::device::RootId;
use actors::id::ImageId;
use actors::time::Timestamp;
use node_objectstore::{BlobStore, BlobStoreError};
use serde::{Deserialize, Serialize};

use crate::layout::{BackupHistory, FullBackupName};

pub(crate) const IMAGE_SUFFIX: &str = ".image";

/// An image of the cluster's catalog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CatalogImage {
    pub id: ImageId,
    pub bytes: u64,
    /// `false` if no connected node has the file, so that it cannot be backed up.
    pub is_available: bool,
}

/// An image has one object for each root key with which it was written.
pub(crate) fn object_name(history: &BackupHistory, id: ImageId, root: Option<RootId>) -> String {
    let key = root.map_or_else(|| "plain".to_owned(), |root| root.to_string());
    format!("{}/{}-{key}{IMAGE_SUFFIX}", history.images(), id.digits())
}

pub(crate) fn image_of(object: &str) -> Option<ImageId> {
    let file = object.rsplit('/').next()?.strip_suffix(IMAGE_SUFFIX)?;
    ImageId::parse(file.split_once('-')?.0)
}

/// The image objects that were written, so that the loss of one is detected.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ImageIndex {
    /// For each object, the time from which restore points no longer need it.
    pub objects: BTreeMap<String, Option<Timestamp>>,
}

impl ImageIndex {
    /// Empty if it is missing or corrupt; the writer then rebuilds it, which only delays deletions.
    pub async fn read(store: &BlobStore, history: &BackupHistory) -> Result<Self, BlobStoreError> {
        let index = store.get_json_if_valid(&history.image_index()).await?;
        Ok(index.unwrap_or_default())
    }

    /// `stored` are the intact objects, and `wanted` has the current object name of each image in the catalog. An
    /// object with an earlier root key is needed until the current one is stored.
    pub fn update(&mut self, stored: &BTreeSet<String>, wanted: &BTreeMap<ImageId, String>, now: Timestamp) {
        for object in stored {
            self.objects.entry(object.clone()).or_default();
        }
        for (object, unused_since) in &mut self.objects {
            let current = image_of(object).and_then(|id| wanted.get(&id));
            let is_needed = current.is_some_and(|current| current == object || !stored.contains(current));
            *unused_since = if is_needed { None } else { unused_since.or(Some(now)) };
        }
    }

    /// The objects that no retained restore point needs.
    pub async fn expired(
        &self,
        store: &BlobStore,
        history: &BackupHistory,
    ) -> Result<BTreeSet<String>, BlobStoreError> {
        if self.objects.values().all(Option::is_none) {
            return Ok(BTreeSet::new());
        }
        let bases = store.list(&format!("{}/catalog", history.bases())).await?;
        let times = bases
            .iter()
            .filter_map(|base| Some(FullBackupName::parse(&base.name)?.at));
        let oldest = times.min().unwrap_or_default();
        let expired = self
            .objects
            .iter()
            .filter(|(_, since)| since.is_some_and(|since| since < oldest));
        Ok(expired.map(|(object, _)| object.clone()).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_is_needed_until_its_image_is_deleted_or_stored_with_the_new_key() {
        let (history, id) = (BackupHistory::named("c"), ImageId([1; 32]));
        let [old, new] = [None, Some(RootId([2; 8]))].map(|root| object_name(&history, id, root));
        let mut index = ImageIndex::default();
        for (now, stored, wanted, old_unused_since) in [
            (1, vec![&old], Some(&old), None),
            (2, vec![&old], None, Some(2)),
            (3, vec![&old], None, Some(2)),
            (4, vec![&old], Some(&old), None),
            (5, vec![], Some(&old), None),
            (6, vec![&old], Some(&new), None),
            (7, vec![&old, &new], Some(&new), Some(7)),
        ] {
            let wanted = BTreeMap::from_iter(wanted.map(|object| (id, object.clone())));
            index.update(&stored.into_iter().cloned().collect(), &wanted, Timestamp(now));
            assert_eq!(index.objects[&old], old_unused_since.map(Timestamp), "at {now}");
        }
        assert_eq!(index.objects[&new], None);
    }
}
