//! The manifest of a backup: the cluster that writes it, its retention period, lineage and root keys.
//!
//! A backup restores without its manifest. Backups of earlier versions have none.

use std::collections::BTreeMap;

use actors::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::depot::{Depot, DepotError};
use crate::layout::History;
use crate::lineage::Lineage;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    pub cluster_id: String,
    /// Without the catalog.
    pub shards: u16,
    /// `backup.keep` of the cluster.
    pub keep_seconds: u64,
    pub lineage: Lineage,
    /// The check values of the root keys that the backup needs, each with the time at which it was replaced.
    #[serde(default)]
    pub root_keys: BTreeMap<String, Option<Timestamp>>,
}

impl Manifest {
    /// `None`: it is missing or damaged.
    ///
    /// # Errors
    /// See [`DepotError`].
    pub async fn read(depot: &Depot, history: &History) -> Result<Option<Self>, DepotError> {
        depot.get_json_if_valid(&history.manifest()).await
    }

    /// Records that `active` is the cluster's root key, and drops keys that were replaced before the `oldest` restore
    /// point.
    pub fn update_root_keys(&mut self, active: &str, now: Timestamp, oldest: Timestamp) {
        for replaced in self.root_keys.values_mut() {
            replaced.get_or_insert(now);
        }
        self.root_keys.insert(active.to_owned(), None);
        self.root_keys
            .retain(|_, replaced| replaced.is_none_or(|at| at >= oldest));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replaced_root_key_is_listed_until_its_restore_points_expire() {
        let mut manifest = Manifest::default();
        manifest.update_root_keys("old", Timestamp(10), Timestamp(0));
        manifest.update_root_keys("new", Timestamp(20), Timestamp(0));
        manifest.update_root_keys("new", Timestamp(30), Timestamp(20));
        let expected = [("new".to_owned(), None), ("old".to_owned(), Some(Timestamp(20)))];
        assert_eq!(manifest.root_keys, expected.into());
        manifest.update_root_keys("new", Timestamp(40), Timestamp(21));
        assert_eq!(manifest.root_keys, [("new".to_owned(), None)].into());
    }
}
