//! The active stamp's side: takes over the rows that only the other stamp has, before that one replaces its files.
//!
//! Those are history from before a takeover by an incomplete standby, and messages that recovery could not reapply.

use std::collections::{BTreeSet, HashMap};

use cluster::api::ErasureQuery;
use cluster::catalog::stamps::TenantReplication;
use cluster::catalog::DefinitionKind;
use worker_protocol::deletion::DeviceRange;
use worker_protocol::file::DataFile;
use worker_protocol::rollup_sources::overlapping_days;
use worker_protocol::row::MessageRow;
use worker_protocol::task::FileTask;

use super::copy::unchanged_state;
use super::identity::{first_arrival_ms, first_stored, row_identity};
use super::plan::{merge_groups, MergeGroup};
use super::{awaits_deletions, MirrorSession, MirrorState, CLOCK_SKEW_MS_MAX};
use crate::deletions::{Fate, PolicyChange, Selector};
use crate::error::{describe_call_error, ArchiveError, Result};
use crate::manifest::{FileCommit, Manifest};
use crate::planner::INPUTS_MAX;
use crate::redecode::RowSink;
use crate::task::TaskInput;
use crate::tenant::TenantArchive;

/// The rows that are compared at a time. A batch extends to twice this size, so that equal rows stay together.
const BATCH_BYTES: usize = 32 << 20;

/// Where the files of a merge are.
#[derive(Clone, Copy)]
pub(super) enum MergeSource<'a> {
    /// On the other stamp, which has this state.
    Peer {
        state: &'a MirrorState,
        /// Whether its files are known to have all messages from before the takeover.
        is_complete: bool,
    },
    /// In this stamp's store.
    Staged,
}

/// One attempt. Repeating any part of it has no further effect.
pub(super) struct HistoryMerge<'a> {
    archive: &'a TenantArchive,
    record: &'a TenantReplication,
    source: MergeSource<'a>,
    state: MirrorState,
    /// All erasures of the tenant, because the other stamp may have missed some.
    erasures: Vec<Selector>,
    /// The policy changes since the takeover.
    changes: Vec<Selector>,
    /// Uploads that no commit refers to.
    temporary: Vec<String>,
}

/// Whether a bucket whose raw rows have expired can have different values on each stamp, or one value twice.
pub(super) fn is_ambiguous(own: &MirrorState, source: MergeSource<'_>, group: &MergeGroup<'_>) -> bool {
    // The notice about the incomplete history covers staged files.
    let MergeSource::Peer { state, is_complete } = source else {
        return false;
    };
    let mut files = group.own.iter().chain(&group.theirs);
    let is_unshared = files.any(|file| own.unshared.includes(file) || state.unshared.includes(file));
    // An adopted folder can have messages that were never replicated, and no time separates them from later ones.
    let is_adopted = own.took_over_ms.is_none() && state.has_been_complete;
    let may_have_tail = is_adopted && !group.theirs.iter().all(|file| is_rolled_up(file));
    own.epoch > 0 && (is_unshared || may_have_tail || (own.is_partial && !is_complete))
}

fn is_rolled_up(file: &DataFile) -> bool {
    file.every_ms.is_some() || !file.rolled_up_ms.is_empty()
}

impl TenantArchive {
    /// Does nothing while it has to wait.
    pub(super) async fn merge_from(&self, record: &TenantReplication, session: &mut MirrorSession) -> Result<()> {
        let (other, done) = (&*session.peer, &mut session.handled);
        let (own, theirs) = (self.claim().await?, other.mirror());
        let (Some(state), Some(theirs)) = (own.mirror(), theirs.filter(|it| it.epoch == record.epoch)) else {
            return Ok(());
        };
        if theirs.contained_in.as_ref() != Some(&state.id) && !other.files.is_empty() {
            if awaits_deletions([&own, other], self.now_ms())? {
                return Ok(());
            }
            let source = MergeSource::Peer {
                state: theirs,
                // After a failover, the new copy of its feeds replaces the messages that it has not archived yet.
                is_complete: session.is_peer_flushed == Some(true) && record.current_failover().is_none(),
            };
            let mut merge = HistoryMerge::begin(self, record, &own, source).await?;
            let known = state.source.as_ref().filter(|(id, _)| *id == theirs.id);
            let known_until_ms = known.map_or(0, |(_, newest_ms)| newest_ms.saturating_sub(CLOCK_SKEW_MS_MAX));
            let flushed = self.manifest().await?;
            for group in merge_groups(&flushed, other, known_until_ms) {
                if group.theirs.iter().all(|file| done.contains(&file.path)) {
                    continue;
                }
                merge.merge_group(&flushed, &group).await?;
                self.note_obstacle(None).await;
                done.extend(group.theirs.iter().map(|file| file.path.clone()));
            }
            // The other stamp may delete its files only once a checkpoint has their rows.
            self.publish().await?;
        }
        self.change_mirror(|state| state.set_merged(theirs)).await
    }

    /// Keeps a later merge from adding the rows again that the change deletes.
    pub(crate) async fn note_policy_change(&self, change: &PolicyChange) -> Result<()> {
        let epoch = self.replication().map_or(0, |record| record.epoch);
        self.change_mirror(|state| {
            if state.awaits_merge(epoch) {
                state.policy_changes.insert(change.policy.clone(), change.clone());
            }
        })
        .await
    }

    async fn all_erasures(&self) -> Result<Vec<Selector>> {
        let (policies, mut selectors) = (self.policies()?, Vec::new());
        let mut id_max = Some(u64::MAX);
        while let Some(id) = id_max {
            let query = ErasureQuery {
                tenant: self.id,
                id_max: id,
                only_unfinished: false,
                limit: u32::MAX,
            };
            let page = self.cluster().read_erasures(query).await;
            let page = page.map_err(|error| ArchiveError::Unavailable(describe_call_error(&error)))?;
            for record in &page {
                selectors.push(Selector::of_erasure(&record.targets(), &policies)?);
            }
            id_max = page.last().and_then(|last| last.id.checked_sub(1));
        }
        Ok(selectors)
    }
}

impl<'a> HistoryMerge<'a> {
    /// `own` is the manifest that has no pending deletions.
    pub async fn begin(
        archive: &'a TenantArchive,
        record: &'a TenantReplication,
        own: &Manifest,
        source: MergeSource<'a>,
    ) -> Result<Self> {
        let erasures = archive.all_erasures().await?;
        let (state, policies) = (
            own.mirror().cloned().ok_or(ArchiveError::Conflict)?,
            archive.policies()?,
        );
        let mut changes = Vec::new();
        for change in state.policy_changes.values().filter(|it| policies.confirms(it)) {
            changes.push(Selector::of_change(change, own, &policies, archive.now_ms())?);
        }
        // Otherwise messages that are still in the feeds would count as missing.
        archive.flush_all().await?;
        Ok(Self {
            archive,
            record,
            source,
            state,
            erasures,
            changes,
            temporary: Vec::new(),
        })
    }

    pub async fn merge_group(&mut self, own: &Manifest, group: &MergeGroup<'_>) -> Result<()> {
        let merged = self.merge_files(own, group).await;
        self.archive.folder().await?.delete(self.temporary.iter()).await?;
        self.temporary.clear();
        merged
    }

    async fn merge_files(&mut self, own: &Manifest, group: &MergeGroup<'_>) -> Result<()> {
        let mut widths = Vec::new();
        if group.has_expired_rows {
            let all = group.own.iter().chain(&group.theirs);
            widths.extend(BTreeSet::from_iter(all.filter_map(|file| file.every_ms)));
            self.merge_rollups(own, group, &widths).await?;
        }
        for file in &group.unknown {
            let copy = self.download(file).await?;
            self.merge_rows(&copy, &widths).await?;
        }
        Ok(())
    }

    async fn download(&mut self, file: &DataFile) -> Result<DataFile> {
        if matches!(self.source, MergeSource::Staged) {
            return Ok(file.clone());
        }
        let copy = self.archive.download(file).await?;
        self.temporary.push(copy.path.clone());
        Ok(copy)
    }

    /// Rows that arrived from this time on are not in the other stamp's rollups.
    fn took_over_ms(&self) -> i64 {
        self.state.took_over_ms.map_or(i64::MAX, |time| time as i64)
    }

    /// Whether a row of the source is left to recovery, which has stored it here or will do so.
    fn is_recovered(&self, row: &MessageRow) -> bool {
        match (self.source, self.record.current_failover()) {
            (MergeSource::Staged, Some(it)) => row.enqueued_at >= it.at.minus_millis(it.lag_ms).0 as i64,
            _ => row.enqueued_at >= self.took_over_ms() && first_stored(row).is_some(),
        }
    }

    /// Whether a policy change since the takeover has deleted the row here, or has left only its rollups.
    fn has_expired(&self, policy: &str, row: &MessageRow) -> bool {
        self.changes.iter().any(|change| match change.fate(policy, row) {
            Some(Fate::Deleted) => true,
            Some(Fate::Moved { has_expired, .. }) => has_expired && !self.state.is_partial,
            None => false,
        })
    }

    /// A raw file with only the selected rows. It is `file` itself if that has no others.
    async fn select(&self, file: &DataFile, selects: impl Fn(&MessageRow) -> bool) -> Result<Vec<DataFile>> {
        let (archive, all) = (self.archive, DeviceRange::all_devices(i64::MIN..i64::MAX));
        let mut is_other = |row: &MessageRow| !selects(row);
        match archive.count_rows(file, &all, &mut is_other).await? {
            0 => Ok(vec![file.clone()]),
            others => {
                let remaining = file.stats.rows.saturating_sub(others);
                archive.copy_without(file, &all, &mut is_other, remaining).await
            }
        }
    }

    fn note_copies(&mut self, original: &DataFile, files: &[DataFile]) {
        let copies = files.iter().filter(|file| file.path != original.path);
        self.temporary.extend(copies.map(|file| file.path.clone()));
    }

    /// Adds the rows of a raw file that this archive lacks. The rollups of `rolled_up_ms` already include those from
    /// before the takeover.
    async fn merge_rows(&self, file: &DataFile, rolled_up_ms: &[u64]) -> Result<()> {
        let (archive, mut done) = (self.archive, 0);
        while done < file.stats.rows {
            let (mut batch, mut bytes) = (Vec::<MessageRow>::new(), 0);
            let mut is_full = false;
            let mut collect = |row: &MessageRow| {
                let continues = |last: &MessageRow| (&last.device, last.time) == (&row.device, row.time);
                is_full |= bytes >= BATCH_BYTES * (1 + usize::from(batch.last().is_some_and(continues)));
                if !is_full {
                    bytes += row.bytes() + size_of::<MessageRow>();
                    batch.push(row.clone());
                }
                !is_full
            };
            done += archive.scan_some_rows(file, done, &mut collect).await?;
            batch.retain(|row| self.erasures.iter().all(|it| it.fate(&file.policy, row).is_none()));
            batch.retain(|row| !self.is_recovered(row) && !self.has_expired(&file.policy, row));
            let manifest = archive.claim().await?;
            let mut sinks = [rolled_up_ms.to_vec(), Vec::new()].map(|rolled_up_ms| {
                RowSink::new(DataFile {
                    rolled_up_ms,
                    ..file.clone()
                })
            });
            let missing = self.missing_rows(&manifest, batch).await?;
            let rows = missing.len() as u64;
            for row in missing {
                let is_left_out = file.rolled_up_ms.is_empty() && row.enqueued_at >= self.took_over_ms();
                sinks[usize::from(is_left_out)].push(row);
            }
            for sink in &mut sinks {
                sink.write(archive).await?;
            }
            if rows == 0 {
                continue;
            }
            // A recovered copy can have another event time than its original, and was then not compared with it.
            let took_over_ms = self.state.took_over_ms.filter(|_| self.record.epoch > 0);
            if let Some(since_ms) = self.record.failover.map(|it| it.at.0).or(took_over_ms) {
                let from_ms = |known: Option<u64>| known.unwrap_or(u64::MAX).min(since_ms);
                archive
                    .change_mirror(|state| state.unchecked_from_ms = Some(from_ms(state.unchecked_from_ms)))
                    .await?;
            }
            let files = sinks.into_iter().flat_map(|sink| sink.files).collect();
            self.commit(FileCommit::replace(&manifest, Vec::new(), files)).await?;
            tracing::info!(
                tenant = archive.name,
                rows,
                "took over archived rows of the other stamp"
            );
        }
        Ok(())
    }

    /// Each row of the manifest's files accounts for one row of the batch.
    async fn missing_rows(&self, manifest: &Manifest, mut batch: Vec<MessageRow>) -> Result<Vec<MessageRow>> {
        let (mut unmatched, mut range) = (HashMap::<u128, u32>::new(), DeviceRange::default());
        for rows in batch.chunk_by(|a, b| a.device == b.device) {
            range.insert(&rows[0].device, rows[0].time..rows[rows.len() - 1].time + 1);
            rows.iter()
                .for_each(|row| *unmatched.entry(row_identity(row)).or_default() += 1);
        }
        let mut take = |row: &MessageRow| {
            let count = unmatched.get_mut(&row_identity(row)).filter(|count| **count > 0);
            count.map(|count| *count -= 1).is_some()
        };
        let times = batch.iter().map(|row| row.time);
        let times = times.clone().min().unwrap_or(0)..=times.max().unwrap_or(0);
        for file in manifest.files.overlapping(times).filter(|it| it.every_ms.is_none()) {
            self.archive.count_rows(file, &range, &mut take).await?;
        }
        batch.retain(take);
        Ok(batch)
    }

    /// Whether the policies have changed since the takeover, so that the recovered copy of one of the other stamp's values
    /// can be under another policy, or deleted.
    fn has_other_policies(&self, group: &MergeGroup<'_>) -> Result<bool> {
        let (archive, policies) = (self.archive, self.archive.policies()?);
        let definitions = archive.cluster().definitions().borrow().clone();
        let mut stored = definitions.for_tenant(archive.id, DefinitionKind::RetentionPolicy);
        let is_changed = stored.any(|(_, policy)| self.state.took_over_ms.is_some_and(|at| policy.changed.0 >= at));
        let is_deleted = group.unknown.iter().any(|file| policies.named(&file.policy).is_none());
        Ok(is_changed || is_deleted || !self.changes.is_empty())
    }

    /// Takes each bucket from the stamp that has more values from before the takeover in it. Later rows are rolled up
    /// afterwards.
    async fn merge_rollups(&mut self, own: &Manifest, group: &MergeGroup<'_>, widths: &[u64]) -> Result<()> {
        let archive = self.archive;
        let is_input =
            |file: &&&DataFile| file.every_ms.is_some() || !widths.iter().all(|it| file.rolled_up_ms.contains(it));
        let (mut theirs, took_over_ms) = (Vec::new(), self.took_over_ms());
        for file in group.theirs.iter().filter(is_input) {
            let copy = self.download(file).await?;
            if is_rolled_up(file) {
                theirs.push(copy);
                continue;
            }
            let is_early = |row: &MessageRow| row.enqueued_at < took_over_ms && !self.is_recovered(row);
            let early = self.select(&copy, is_early).await?;
            self.note_copies(&copy, &early);
            theirs.extend(early);
        }
        let (mut ours, mut commit) = (Vec::new(), FileCommit::replace(own, Vec::new(), Vec::new()));
        for file in group.own.iter().filter(is_input).copied() {
            commit.remove.push(file.clone());
            if is_rolled_up(file) {
                ours.push(file.clone());
                continue;
            }
            let early = self.select(file, |row| first_arrival_ms(row) < took_over_ms).await?;
            self.note_copies(file, &early);
            let late = self.select(file, |row| first_arrival_ms(row) >= took_over_ms).await?;
            self.note_copies(file, &late);
            ours.extend(early);
            commit.add.extend(late);
        }
        let is_inexact = self.has_other_policies(group)? || is_ambiguous(&self.state, self.source, group);
        if !ours.is_empty() && !theirs.is_empty() && is_inexact {
            archive.note_inexact(group.days()).await?;
        }
        for &width in widths {
            let (mut inputs, mut erased) = (Vec::new(), DeviceRange::default());
            self.erasures
                .iter()
                .for_each(|erasure| erased.extend(&erasure.buckets.aligned(width)));
            for file in self.rollups_of(own, &theirs, width).await? {
                let kept = match archive.count_rows(&file, &erased, &mut |_| true).await? {
                    0 => vec![file.clone()],
                    rows => {
                        let remaining = file.stats.rows.saturating_sub(rows);
                        archive.copy_without(&file, &erased, &mut |_| true, remaining).await?
                    }
                };
                self.note_copies(&file, &kept);
                inputs.extend(kept);
            }
            let stored = inputs.len();
            inputs.extend(self.rollups_of(own, &ours, width).await?);
            let Some(schema_version) = inputs.iter().map(|file| file.schema_version).min() else {
                continue;
            };
            let task = FileTask::ReplaceRollups {
                inputs,
                stored,
                schema_version,
            };
            commit.add.extend(archive.run_task(task, TaskInput::Files).await?.files);
        }
        for mut raw in ours.into_iter().filter(|file| file.every_ms.is_none()) {
            raw.rolled_up_ms = Vec::from_iter(BTreeSet::from_iter(raw.rolled_up_ms.iter().chain(widths).copied()));
            commit.add.push(raw);
        }
        self.temporary
            .retain(|path| commit.add.iter().all(|file| file.path != *path));
        self.commit(commit).await
    }

    /// Rollup files that have each value of `files` once.
    async fn rollups_of(&mut self, own: &Manifest, files: &[DataFile], width: u64) -> Result<Vec<DataFile>> {
        let mut rollups = Vec::from_iter(files.iter().filter(|file| file.every_ms == Some(width)).cloned());
        let is_left_out = |file: &&DataFile| file.every_ms.is_none() && !file.rolled_up_ms.contains(&width);
        for day in overlapping_days(files.iter().filter(is_left_out)) {
            for inputs in day.chunks(INPUTS_MAX) {
                let inputs = Vec::from_iter(inputs.iter().copied().cloned());
                let computed = self.archive.roll_up(own, &inputs, width, None).await?;
                self.temporary.extend(computed.iter().map(|file| file.path.clone()));
                rollups.extend(computed);
            }
        }
        Ok(rollups)
    }

    /// An erasure that begins after the check finds the new files in the manifest.
    async fn commit(&self, commit: FileCommit) -> Result<()> {
        if let Err(error) = unchanged_state(&*self.archive.manifest().await?, self.state.deletion_changes) {
            let uploads = commit.uploads().map(|file| &file.path);
            return self.archive.folder().await?.delete(uploads).await.and(Err(error));
        }
        self.archive.commit_work(commit, &mut Default::default()).await
    }
}
