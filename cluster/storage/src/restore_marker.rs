//! Interprets the `.restoring` marker in a data directory.
//!
//! The marker alone does not prove that a restore was interrupted: the restore drill of release 85a7ab0b created it in
//! the directories of running nodes. A restore never counts a start, so the identity file tells the two cases apart.

use std::path::Path;
use std::{fs, io};

use super::identity::{DirIdentity, RESTORE_IN_PROGRESS};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestoreMarker {
    Absent,
    /// A restore is running or was interrupted. No node has started on this data.
    Unfinished,
    /// A node has run here: the data is complete and must be kept.
    Stale,
}

impl RestoreMarker {
    pub fn read(dir: &Path) -> Self {
        if !dir.join(RESTORE_IN_PROGRESS).exists() {
            return Self::Absent;
        }
        match DirIdentity::read(dir) {
            Ok(None) => Self::Unfinished,
            Ok(Some(identity)) if identity.starts == 0 => Self::Unfinished,
            // A restore writes the identity atomically, so a corrupt one does not come from a restore.
            Ok(Some(_)) | Err(_) => Self::Stale,
        }
    }

    /// Removes a stale marker. The caller holds the directory's lock.
    ///
    /// # Errors
    /// The marker is not empty, or the disk failed. A stale marker is harmless where it stays.
    pub fn remove_stale(dir: &Path) -> io::Result<()> {
        fs::remove_dir(dir.join(RESTORE_IN_PROGRESS))
    }
}

#[cfg(test)]
mod tests {
    use actor_types::time::Timestamp;

    use super::super::identity::ExpectedIdentity;
    use super::*;

    #[test]
    fn a_marker_is_stale_once_a_node_has_started() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        assert_eq!(RestoreMarker::read(dir), RestoreMarker::Absent);
        fs::create_dir(dir.join(RESTORE_IN_PROGRESS)).unwrap();
        assert_eq!(RestoreMarker::read(dir), RestoreMarker::Unfinished);
        let expected = ExpectedIdentity {
            cluster_id: "plant".into(),
            node_id: 1,
            shards: 4,
            fresh_uuid: 7,
            now: Timestamp(1),
        };
        let (mut identity, _) = DirIdentity::open_or_create(dir, &expected).unwrap();
        identity.mark_initialised(dir).unwrap();
        assert_eq!(RestoreMarker::read(dir), RestoreMarker::Unfinished);
        identity.count_start(dir).unwrap();
        assert_eq!(RestoreMarker::read(dir), RestoreMarker::Stale);
        fs::write(dir.join("identity"), "damaged").unwrap();
        assert_eq!(RestoreMarker::read(dir), RestoreMarker::Stale);
    }
}
