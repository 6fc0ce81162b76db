//! Remembers that erasures have lost their records. Those can no longer be repeated in an older copy of the archive.

use actors::time::Timestamp;
use serde::{Deserialize, Serialize};

use super::selector::AHEAD_MS_MAX;
use crate::error::Result;
use crate::manifest::Manifest;
use crate::tenant::TenantArchive;

/// A part of the manifest's header. It names no device.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpiredErasures {
    /// The highest of their ids, which are the same on both stamps.
    pub last_id: u64,
    /// When the last of them finished.
    pub finished_at: Timestamp,
}

impl ExpiredErasures {
    pub fn union(a: Option<Self>, b: Option<Self>) -> Option<Self> {
        let both = a.zip(b).map(|(a, b)| Self {
            last_id: a.last_id.max(b.last_id),
            finished_at: a.finished_at.max(b.finished_at),
        });
        both.or(a).or(b)
    }

    /// Whether `adopted`, which may lack the erasures that finished from `missing_from` on, can have rows of these.
    pub(crate) fn may_return_in(&self, adopted: &Manifest, missing_from: Option<Timestamp>) -> bool {
        let theirs = adopted.header.as_ref().and_then(|header| header.expired_erasures);
        let newest_ms = self.finished_at.0 as i64 + AHEAD_MS_MAX;
        missing_from.is_some_and(|from| from <= self.finished_at)
            && theirs.is_none_or(|it| it.last_id != self.last_id)
            && adopted.files.values().any(|file| file.stats.time_min <= newest_ms)
    }
}

impl TenantArchive {
    pub(crate) async fn note_expired_erasures(&self, expired: ExpiredErasures) -> Result<()> {
        if !self.stores_deletions() || self.manifest().await?.header.is_none() {
            return Ok(());
        }
        let noted = self.update_header(|header| {
            let all = ExpiredErasures::union(header.expired_erasures, Some(expired));
            // A new version makes the checkpoint follow.
            header.data_version += u64::from(header.expired_erasures != all);
            header.expired_erasures = all;
        });
        noted.await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use worker_protocol::file::DataFile;

    use super::*;
    use crate::manifest::ManifestHeader;
    use crate::planner::DAY_MS;

    #[test]
    fn only_a_location_from_before_an_expired_erasure_can_return_its_rows() {
        let on_day = |day: u64| Timestamp(day * DAY_MS);
        let erasure = |last_id| ExpiredErasures {
            last_id,
            finished_at: on_day(10),
        };
        // The day of its oldest row, the day from which it lacks erasures, and the last id that had expired in it.
        for (location, oldest, missing_from, last_id, expected) in [
            ("the current one", 1, None, None, false),
            ("a copy from before the erasure", 1, Some(9), None, true),
            ("a copy from after it", 1, Some(11), None, false),
            ("of unknown age", 1, Some(0), None, true),
            ("written after the record expired", 1, Some(0), Some(7), false),
            ("of a clone with other erasures", 1, Some(0), Some(8), true),
            ("with only later rows", 11, Some(0), None, false),
        ] {
            let (mut adopted, mut file) = (Manifest::default(), DataFile::default());
            file.stats.time_min = on_day(oldest).0 as i64;
            adopted.files.extend([std::sync::Arc::new(file)]);
            adopted.header = Some(ManifestHeader {
                expired_erasures: last_id.map(erasure),
                ..ManifestHeader::default()
            });
            let may_return = erasure(7).may_return_in(&adopted, missing_from.map(on_day));
            assert_eq!(may_return, expected, "{location}");
        }
    }
}
