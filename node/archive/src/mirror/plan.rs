//! Decides which files a standby copies and replaces, and which files of a standby the active stamp has to read.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use actors::id::{ShardId, ShardMap};
use cluster::api::FeedExtent;
use worker_protocol::file::DataFile;
use worker_protocol::rollup_sources::overlapping_days;
use worker_protocol::schema::TableSchema;

use super::rollups::DaySpan;
use crate::completeness::expired_values;
use crate::error::{ArchiveError, Result};
use crate::folder::{data_path, name_number, RANDOM_NAME_BYTES};
use crate::manifest::{Manifest, ShardPosition};

/// The random part of a file's name. Copies of a file share it, and differ in the time that precedes it.
pub(super) fn file_key(path: &str) -> Option<&str> {
    name_number(path)?;
    let (_time, rest) = path.rsplit('/').next()?.split_once('-')?;
    rest.get(..2 * RANDOM_NAME_BYTES)
}

/// The record of a new copy. Its name has the current time, because clean-up takes that as the age of an upload.
pub(super) fn local_record(file: &DataFile, now_ms: u64) -> Result<DataFile> {
    let invalid = || {
        ArchiveError::Invalid(format!(
            "the other stamp lists a file with the invalid name {}",
            file.path
        ))
    };
    let key = file_key(&file.path).filter(|_| !file.policy.contains('/'));
    let new_path = data_path(file, now_ms)?;
    let (key, (folder, _)) = key.zip(new_path.rsplit_once('/')).ok_or_else(invalid)?;
    Ok(DataFile {
        path: format!("{folder}/{now_ms:013}-{key}.parquet"),
        index_generation: 0,
        ..file.clone()
    })
}

/// What makes a standby's files equal to the active stamp's.
#[derive(Debug, Default, PartialEq)]
pub(super) struct CopyPlan {
    /// The active stamp's files of which the standby has no intact copy.
    pub missing: Vec<Arc<DataFile>>,
    /// The paths of listed files that the active stamp does not have.
    pub remove: Vec<String>,
    /// Staged files, and listed ones whose record has changed.
    pub add: Vec<DataFile>,
    /// The paths of staged files that are no longer needed.
    pub unstage: Vec<String>,
}

impl CopyPlan {
    pub fn new(own: &Manifest, active: &Manifest) -> Self {
        let intact = own.files.values().filter(|it| !own.faults.files.contains_key(&it.path));
        let copies = own.staged.values().chain(intact);
        let copies: HashMap<_, _> = copies.filter_map(|it| Some((file_key(&it.path)?, it))).collect();
        let (mut plan, mut used) = (Self::default(), HashSet::new());
        for file in active.files.values() {
            let Some(copy) = file_key(&file.path).and_then(|key| copies.get(key)) else {
                plan.missing.push(file.clone());
                continue;
            };
            used.insert(&copy.path);
            let is_staged = own.staged.contains_key(&copy.path);
            let current = DataFile {
                path: copy.path.clone(),
                index_generation: if is_staged { 0 } else { copy.index_generation },
                ..DataFile::clone(file)
            };
            if is_staged || current != ***copy {
                plan.add.push(current);
            }
        }
        plan.remove = own.files.keys().filter(|it| !used.contains(it)).cloned().collect();
        plan.unstage = own.staged.keys().filter(|it| !used.contains(it)).cloned().collect();
        plan
    }
}

/// Whether a standby's feeds continue the active stamp's files without a gap or an overlap.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Continuation {
    From(BTreeMap<ShardId, ShardPosition>),
    /// The active stamp has to archive more first.
    NeedsFlush,
    /// The files have messages that are not replicated yet. After a failover, those would be recovered a second time.
    FeedIsBehind,
}

impl Continuation {
    /// Feeds have the same offsets on both stamps. With more shards, each has the offsets of its ancestor.
    /// `active_ends` are the ends of the active stamp's feeds, which precede the positions of an adopted archive.
    pub fn new(
        active: &Manifest,
        active_ends: &BTreeMap<ShardId, u64>,
        extents: &BTreeMap<ShardId, FeedExtent>,
    ) -> Self {
        let active_shards = ShardMap::new(active_ends.len() as u16);
        let mut positions = BTreeMap::new();
        for (shard, extent) in extents {
            let ancestor = active_shards.ancestor_of(*shard);
            let is_behind = active_ends.get(&ancestor).is_none_or(|end| *end > extent.end);
            match active.positions.get(&ancestor) {
                Some(position) if is_behind && position.offset > extent.end => return Self::FeedIsBehind,
                Some(position) if position.backfill.is_none() && position.offset >= extent.oldest.min(extent.end) => {
                    positions.insert(*shard, position.clone());
                }
                _ => return Self::NeedsFlush,
            }
        }
        Self::From(positions)
    }
}

/// Changes with every column that an operator pins, retypes or drops, but not with those that queries add.
pub(super) fn column_edits(schema: &TableSchema) -> u64 {
    let edited = schema.columns.iter().filter(|it| it.is_pinned || it.converts);
    let edits = edited.chain(&schema.dropped);
    let edits = Vec::from_iter(edits.map(|it| (it.id, &it.name, it.is_pinned, it.converts)));
    let text = serde_json::json!([schema.dropped.len(), edits]).to_string();
    xxhash_rust::xxh3::xxh3_64(text.as_bytes())
}

/// The files of one policy and the same days on both stamps, if the standby's may have rows that the others lack.
#[derive(Debug, PartialEq)]
pub(super) struct MergeGroup<'a> {
    pub own: Vec<&'a DataFile>,
    pub theirs: Vec<&'a DataFile>,
    /// The raw files of `theirs` that must be read.
    pub unknown: Vec<&'a DataFile>,
    /// Raw rows have expired on one of the stamps, so they do not show what the rollups lack.
    pub has_expired_rows: bool,
}

impl MergeGroup<'_> {
    pub fn days(&self) -> Option<DaySpan> {
        DaySpan::of(self.own.iter().chain(&self.theirs).copied())
    }
}

/// `own` had everything that the other stamp wrote before `known_until_ms`.
pub(super) fn merge_groups<'a>(own: &'a Manifest, other: &'a Manifest, known_until_ms: u64) -> Vec<MergeGroup<'a>> {
    let keys: HashSet<_> = own.files.keys().filter_map(|path| file_key(path)).collect();
    let is_unknown = |file: &&DataFile| {
        file.created_ms >= known_until_ms && file_key(&file.path).is_none_or(|key| !keys.contains(key))
    };
    let is_own = |file: &&DataFile| own.files.get(&file.path).is_some_and(|it| std::ptr::eq(&**it, *file));
    let groups = overlapping_days(own.files.values().chain(other.files.values()).map(|file| &**file));
    let groups = groups.into_iter().filter_map(|files| {
        let (own, theirs): (Vec<_>, Vec<_>) = files.into_iter().partition(is_own);
        let has_expired = |files: &[&DataFile]| expired_values(files).values().any(|count| *count > 0);
        let raw = theirs.iter().copied().filter(|file| file.every_ms.is_none());
        (theirs.iter().any(is_unknown) && totals(&own) != totals(&theirs)).then(|| MergeGroup {
            unknown: raw.filter(is_unknown).collect(),
            has_expired_rows: has_expired(&own) || has_expired(&theirs),
            own,
            theirs: theirs.clone(),
        })
    });
    groups.collect()
}

/// For the raw files and each rollup: the rows or values, and the first and last time.
fn totals(files: &[&DataFile]) -> BTreeMap<Option<u64>, (u64, i64, i64)> {
    let mut totals = BTreeMap::new();
    for DataFile { every_ms, stats, .. } in files.iter().copied() {
        let (count, first, last) = totals.entry(*every_ms).or_insert((0, i64::MAX, i64::MIN));
        *count += if every_ms.is_some() { stats.values } else { stats.rows };
        (*first, *last) = (stats.time_min.min(*first), stats.time_max.max(*last));
    }
    totals
}
