//! The manifest of a backup: the cluster that writes it, its retention period, lineage and root keys.
//!
//! A backup restores without its manifest. Backups of earlier versions have none.

use std::collections::BTreeMap;

use actors::time::Timestamp;
use node_objectstore::{BlobStore, BlobStoreError};
use serde::{Deserialize, Serialize};

use crate::layout::BackupHistory;
use crate::lineage::Lineage;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    pub cluster_id: String,
    /// Without the catalog.
    pub shards: u16,
    /// The cluster's `backup.retention`.
    pub keep_seconds: u64,
    pub lineage: Lineage,
    /// The check values of the root keys that the backup needs, each with the time at which it was replaced.
    #[serde(default)]
    pub root_keys: BTreeMap<String, Option<Timestamp>>,
    /// The last time that all full backups disappeared from the store.
    #[serde(default)]
    pub history_loss: Option<HistoryLoss>,
    /// The cluster's last `uploads.url`, from which a restore copies the uploaded files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upload_store: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryLoss {
    pub detected: Timestamp,
    /// The time of the newest full backup that disappeared.
    pub newest_lost: Timestamp,
}

/// How long a [`HistoryLoss`] is reported.
const HISTORY_LOSS_REPORTED_MS: u64 = 24 * 3600 * 1000;

impl Manifest {
    /// `None` if it is missing or corrupt.
    pub async fn read(store: &BlobStore, history: &BackupHistory) -> Result<Option<Self>, BlobStoreError> {
        store.get_json_if_valid(&history.manifest()).await
    }

    /// Records a loss if every full backup up to `newest_before`, the newest of the previous check, is gone. Drops the
    /// record when they are back, and after a day. `oldest` is the time of the oldest full backup in the store.
    pub fn update_history_loss(&mut self, newest_before: Option<Timestamp>, oldest: Option<Timestamp>, now: Timestamp) {
        let is_lost = |at: Timestamp| oldest.is_none_or(|oldest| oldest > at);
        if let Some(newest_lost) = newest_before.filter(|at| is_lost(*at)) {
            self.history_loss = Some(HistoryLoss {
                detected: now,
                newest_lost,
            });
        }
        self.history_loss = self
            .history_loss
            .filter(|loss| is_lost(loss.newest_lost) && now < loss.detected.plus_millis(HISTORY_LOSS_REPORTED_MS));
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
    fn lost_full_backups_are_reported_until_they_return_or_for_a_day() {
        let at = |millis| Some(Timestamp(millis));
        let mut manifest = Manifest::default();
        manifest.update_history_loss(None, None, Timestamp(0));
        manifest.update_history_loss(at(20), at(20), Timestamp(30));
        assert_eq!(
            manifest.history_loss, None,
            "neither a new backup nor retention counts as a loss"
        );
        manifest.update_history_loss(at(20), None, Timestamp(40));
        manifest.update_history_loss(at(50), at(50), Timestamp(60));
        assert_eq!(manifest.history_loss.map(|loss| loss.detected), at(40));

        let mut returned = manifest.clone();
        returned.update_history_loss(at(50), at(10), Timestamp(70));
        assert_eq!(returned.history_loss, None);
        manifest.update_history_loss(at(50), at(50), Timestamp(40 + HISTORY_LOSS_REPORTED_MS));
        assert_eq!(manifest.history_loss, None);
    }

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
