//! Records, in a small file outside the log, the position that each shard's log is known to have reached.
//!
//! [`super::log_watermark`] counts changes and detects a missing tail, but cannot detect the loss of earlier changes.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use actor_types::id::ShardId;
use actor_types::wire::codec;
use serde::{Deserialize, Serialize};

use super::file;

/// Name of the file.
pub const FILE: &str = "reached";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardWatermark {
    /// The term of this replica's latest vote.
    pub term: u64,
    /// Term and index of its last entry, purged or not.
    pub last_term: u64,
    pub last: u64,
    /// The commit index known to this replica.
    pub committed: u64,
}

impl ShardWatermark {
    /// Whether this state has lost data compared with the earlier watermark `known`.
    fn has_regressed_from(&self, known: &Self) -> bool {
        let lost_vote = self.term < known.term;
        // Committed entries are never truncated, only purged.
        let committed = self.last < known.committed;
        // Entries of the current term can only be truncated in a later term. Entries of an earlier leader may have been
        // truncated by the current one.
        let own = self.term == known.term
            && known.last_term == known.term
            && (self.last_term, self.last) < (known.last_term, known.last);
        lost_vote || committed || own
    }
}

pub type ShardWatermarks = BTreeMap<ShardId, ShardWatermark>;

/// # Errors
/// A disk read failed. A corrupt file is treated as missing, because it only provides an extra check.
pub fn read(dir: &Path) -> io::Result<ShardWatermarks> {
    match file::read(&dir.join(FILE)) {
        Ok(Some(body)) => Ok(codec::decode(&body).unwrap_or_default()),
        Ok(None) => Ok(ShardWatermarks::new()),
        Err(error) if error.kind() == io::ErrorKind::InvalidData => Ok(ShardWatermarks::new()),
        Err(error) => Err(error),
    }
}

/// Records durable watermarks, retaining those of other shards.
///
/// # Errors
/// The disk write failed; the previous file remains.
pub fn record(dir: &Path, watermarks: &ShardWatermarks) -> io::Result<()> {
    if watermarks.is_empty() {
        return Ok(());
    }
    let mut all = read(dir)?;
    all.extend(watermarks);
    file::replace(&dir.join(FILE), &codec::encode(&all))
}

/// Describes the first group whose log is behind its recorded watermark.
pub fn detect_loss(dir: &Path, now: impl Fn(ShardId) -> io::Result<ShardWatermark>) -> io::Result<Option<String>> {
    for (shard, known) in read(dir)? {
        let found = now(shard)?;
        if found.has_regressed_from(&known) {
            return Ok(Some(format!(
                "the log of shard {shard} ends at entry {} of term {} with a vote in term {}, but it had reached \
                 entry {} of term {} with a vote in term {}: a part of it was lost, or it was replaced with an older \
                 copy",
                found.last, found.last_term, found.term, known.last, known.last_term, known.term
            )));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(term: u64, last_term: u64, last: u64, committed: u64) -> ShardWatermark {
        ShardWatermark {
            term,
            last_term,
            last,
            committed,
        }
    }

    #[test]
    fn regression_is_detected_but_leader_truncation_is_not() {
        let own = at(4, 4, 90, 80);
        let inherited = at(5, 4, 90, 80);
        for (known, found, is_lost) in [
            (own, at(4, 4, 90, 80), false),
            (own, at(4, 4, 95, 0), false),
            (own, at(4, 4, 89, 80), true),
            (own, at(3, 3, 900, 80), true),
            (own, at(5, 3, 85, 80), false),
            (own, at(5, 5, 85, 80), false),
            (own, at(5, 3, 79, 0), true),
            (own, at(0, 0, 0, 0), true),
            (inherited, at(5, 4, 85, 80), false),
            (inherited, at(5, 5, 86, 80), false),
            (inherited, at(5, 0, 0, 0), true),
        ] {
            assert_eq!(found.has_regressed_from(&known), is_lost, "{found:?} after {known:?}");
        }
    }

    #[test]
    fn watermarks_round_trip_and_corrupt_file_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        assert!(read(dir.path()).unwrap().is_empty());
        let first = ShardWatermarks::from([(ShardId(0), at(1, 1, 2, 2))]);
        record(dir.path(), &first).unwrap();
        assert_eq!(read(dir.path()).unwrap(), first);
        record(dir.path(), &ShardWatermarks::from([(ShardId(1), at(3, 3, 4, 4))])).unwrap();
        assert_eq!(read(dir.path()).unwrap().len(), 2);
        let message = detect_loss(dir.path(), |_| Ok(at(1, 1, 2, 2))).unwrap().unwrap();
        assert!(message.contains("shard 1"), "{message}");
        std::fs::write(dir.path().join(FILE), b"nonsense").unwrap();
        assert!(read(dir.path()).unwrap().is_empty());
    }
}
