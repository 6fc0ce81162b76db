//! Cluster API for backups.

use super::BackupSource;
use crate::handle::Cluster;

impl Cluster {
    /// This node's data source for backups.
    pub fn backup_source(&self) -> BackupSource {
        BackupSource::new(self.running.clone())
    }
}
