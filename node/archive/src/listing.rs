//! Selects the files of a snapshot that one scan needs, without visiting the others.

use std::ops::RangeInclusive;
use std::sync::Arc;

use worker_protocol::file::DataFile;
use worker_protocol::rollup_sources::RollupSources;
use worker_protocol::sql::FileScan;

use crate::device_index::NewestFiles;
use crate::error::Result;
use crate::manifest::FileMap;
use crate::planner::{day, DAY_MS};
use crate::snapshot::TableSnapshot;

/// Files, each with an upper bound of the selected times in it.
pub type FileListing = Box<dyn Iterator<Item = (Arc<DataFile>, i64)>>;

impl TableSnapshot {
    pub async fn list_files(&self, scan: FileScan) -> Result<FileListing> {
        let (all, deletions) = (&self.manifest.files, self.deletions.clone());
        let files: Vec<_> = match scan {
            _ if all.is_empty() => Vec::new(),
            FileScan::Newest(bounds) => {
                let folder = self.archive.folder().await?;
                let files = NewestFiles::new(&folder, &self.manifest, bounds).await?;
                return Ok(Box::new(files.filter(move |(file, _)| !deletions.has_expired(file))));
            }
            FileScan::Raw(bounds) => {
                let raw = all.series().filter(|(_, file)| file.every_ms.is_none());
                let files = raw.flat_map(|(series, _)| series.overlapping(bounds.time_ms.clone()));
                files
                    .filter(|file| bounds.overlaps(file) && !deletions.has_expired(file))
                    .cloned()
                    .collect()
            }
            FileScan::Days(time_ms) => {
                let files = all.overlapping(whole_files(all, time_ms));
                files.filter(|file| !deletions.hides_file(file)).cloned().collect()
            }
        };
        Ok(Box::new(files.into_iter().map(|file| {
            let bound = file.stats.time_max;
            (file, bound)
        })))
    }

    pub fn has_file(&self, path: &str) -> bool {
        self.manifest.files.contains_key(path)
    }

    /// The policies that have values only in rollups that cannot serve the table with this bucket width.
    pub fn incomplete_policies(&self, every_ms: u64) -> Vec<String> {
        let (months, mut policies) = (self.manifest.files.months(), Vec::new());
        let mut upkeep = self.archive.upkeep();
        let known = &mut upkeep.incomplete_months;
        known.retain(|(name, _), _| months.contains_key(&**name));
        for (name, tables) in months {
            let files = || tables.iter().flat_map(|table| table.values()).map(|file| &**file);
            let fingerprint = tables.iter().fold(0, |all, table| all ^ table.summary().fingerprint);
            let (checked, is_incomplete) = known.entry((name.to_owned(), every_ms)).or_default();
            if std::mem::replace(checked, fingerprint) != fingerprint {
                *is_incomplete =
                    !RollupSources::choose(files().filter(|file| !self.deletions.hides_file(file)), every_ms)
                        .incomplete_policies
                        .is_empty();
            }
            policies.extend(
                files()
                    .next()
                    .filter(|_| *is_incomplete)
                    .map(|file| file.policy.clone()),
            );
        }
        policies.dedup();
        policies
    }
}

/// Extends a range to whole days, until no file lies partly within it.
pub(crate) fn whole_files(files: &FileMap, mut time_ms: RangeInclusive<i64>) -> RangeInclusive<i64> {
    let start_of = |time: i64| day(time).saturating_mul(DAY_MS as i64);
    let whole_days = |first: i64, last: i64| start_of(first)..=start_of(last).saturating_add_unsigned(DAY_MS - 1);
    loop {
        let days = whole_days(*time_ms.start(), *time_ms.end());
        let (first, last) = (*days.start(), *days.end());
        let crossing = files.overlapping(first..=first).chain(files.overlapping(last..=last));
        time_ms = crossing.fold(days.clone(), |all, file| {
            file.stats.time_min.min(*all.start())..=file.stats.time_max.max(*all.end())
        });
        if time_ms == days {
            return days;
        }
    }
}
