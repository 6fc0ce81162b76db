//! Deletes objects from the backup of a drill's own cluster, as a misconfigured lifecycle rule would.

use std::path::Path;
use std::{fs, io};

use super::{disaster, to_outcome, InjectionOutcome};
use crate::target_cluster::{TargetCluster, TargetClusterError};

/// Deletes every full backup, so that nothing can be restored until the cluster has repaired its backup.
pub fn delete_full_backups(site: &TargetCluster) -> InjectionOutcome {
    let delete = || -> Result<String, TargetClusterError> {
        let store = disaster::store_dir(site)?;
        match delete_below(store).map_err(|error| TargetClusterError::file(store, error))? {
            0 => Err(TargetClusterError::Unknown("the cluster has no full backup yet".into())),
            count => Ok(format!("{count} full backups were deleted from {}", store.display())),
        }
    };
    to_outcome(delete())
}

fn delete_below(dir: &Path) -> io::Result<usize> {
    let mut count = 0;
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            count += delete_below(&path)?;
        } else if path.extension().is_some_and(|extension| extension == "rows") {
            fs::remove_file(&path)?;
            count += 1;
        }
    }
    Ok(count)
}
