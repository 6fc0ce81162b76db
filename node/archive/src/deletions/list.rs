//! Reads and changes the list. Below feature level 3, it is only in the memory of the node that runs the erasures, which
//! adds them again after a failover.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use actors::level::Level;
use cluster::api::{ErasureTargets, ManifestRecords};

use super::DeletionStage::{Announced, Done, Ready};
use super::{Deletion, DeletionState, PolicyChange, Selection};
use crate::error::{ArchiveError, Result};
use crate::manifest::{record, Manifest, DELETION, HEADER};
use crate::tenant::TenantArchive;

const DELETIONS_MAX: usize = 1_000;
/// In all listed erasures. Every query receives their ids.
const DEVICES_MAX: usize = 100_000;
/// After this time, no erasure is assumed to ask for a record any more.
const ABANDONED_MS: u64 = 3_600_000;
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// By id.
pub type DeletionList = BTreeMap<String, Deletion>;

impl TenantArchive {
    pub(super) fn stores_deletions(&self) -> bool {
        self.cluster().level() >= Level::ARCHIVE_DELETIONS
    }

    pub(crate) fn deletions(&self, manifest: &Manifest) -> DeletionList {
        if self.stores_deletions() {
            manifest.deletions.clone()
        } else {
            let mut list = self.deletion_work.unstored.borrow().clone();
            list.retain(|_, deletion| !is_abandoned(deletion, self.now_ms()));
            list
        }
    }

    pub(crate) fn pending_deletions(&self, manifest: &Manifest) -> u64 {
        let list = self.deletions(manifest);
        list.values().filter(|deletion| deletion.stage != Done).count() as u64
    }

    /// Returns the new list. `change` runs again after a concurrent commit.
    pub(super) async fn change_deletions(
        &self,
        mut change: impl FnMut(&Manifest, &mut DeletionList) -> Result<()>,
    ) -> Result<DeletionList> {
        if !self.stores_deletions() {
            let (manifest, mut result) = (self.manifest().await?, Ok(()));
            self.deletion_work.unstored.send_modify(|list| {
                list.retain(|_, deletion| !is_abandoned(deletion, self.now_ms()));
                result = change(&manifest, list);
            });
            return result.map(|()| self.deletions(&manifest));
        }
        let updated = self.update(|current| {
            let mut list = current.deletions.clone();
            change(current, &mut list)?;
            Ok(records(current, &list))
        });
        Ok(updated.await?.deletions.clone())
    }

    pub(crate) async fn announce_erasure(&self, id: &str, targets: &ErasureTargets) -> Result<()> {
        if self.is_unused().await? {
            return Ok(());
        }
        let new = Deletion::new(Selection::Erasure(targets.clone()), Announced, self.now_ms());
        self.change_deletions(|_, list| insert(list, id, &new)).await?;
        self.start_deletions().await;
        Ok(())
    }

    /// Reports `Done` once, and then forgets the erasure.
    pub(crate) async fn advance_erasure(&self, id: &str, targets: &ErasureTargets) -> Result<DeletionState> {
        if self.is_unused().await? {
            return Ok(DeletionState::Done(Default::default()));
        }
        self.url().ok_or(ArchiveError::Disabled)?;
        let (new, mut done) = (
            Deletion::new(Selection::Erasure(targets.clone()), Ready, self.now_ms()),
            None,
        );
        let list = self.change_deletions(|_, list| {
            match list.get(id).map(|deletion| deletion.stage) {
                Some(Done) => done = list.remove(id),
                Some(Announced) => drop(list.insert(id.to_owned(), new.clone())),
                None if done.is_none() => insert(list, id, &new)?,
                _ => {}
            }
            Ok(())
        });
        let state = list.await?.get(id).or(done.as_ref()).unwrap_or(&new).state();
        if !matches!(state, DeletionState::Done(_)) {
            self.start_deletions().await;
        }
        Ok(state)
    }

    /// Replaces an earlier change to the same policy.
    pub(crate) async fn add_policy_change(&self, change: PolicyChange) -> Result<()> {
        self.note_policy_change(&change).await?;
        let prefix = format!("policy/{}/", change.policy);
        let id = format!("{prefix}{}", self.now_ms());
        let new = Deletion::new(Selection::PolicyChange(change), Ready, self.now_ms());
        self.change_deletions(|_, list| {
            list.retain(|other, _| !other.starts_with(&prefix));
            insert(list, &id, &new)
        })
        .await?;
        self.start_deletions().await;
        Ok(())
    }

    /// Lists the active stamp's pending policy changes on its standby, so that they also apply after a takeover.
    /// `copied` has the ids of those that were listed before.
    pub(crate) async fn copy_policy_changes(&self, active: &Manifest, copied: &mut BTreeSet<String>) -> Result<()> {
        copied.retain(|id| active.deletions.contains_key(id));
        for (id, deletion) in &active.deletions {
            if let Some(Selection::PolicyChange(change)) = deletion.selection.as_deref() {
                // The change would be dropped as outdated until the policy is replicated.
                if !copied.contains(id) && self.policies()?.confirms(change) {
                    self.add_policy_change(change.clone()).await?;
                    copied.insert(id.clone());
                }
            }
        }
        Ok(())
    }

    /// Keeps the list moving if its erasures no longer ask. `is_forced` also waits until the files are rewritten, and
    /// returns a failure.
    pub(crate) async fn tend_deletions(&self, is_forced: bool) -> Result<Option<ArchiveError>> {
        let mut list = self.deletions(&*self.claim().await?);
        if list.is_empty() {
            return Ok(None);
        }
        if self.stores_deletions() {
            let now_ms = self.now_ms();
            let change = |_: &Manifest, list: &mut DeletionList| {
                take_over_abandoned(list, now_ms);
                Ok(())
            };
            list = self.change_deletions(change).await?;
        }
        self.start_deletions().await;
        let policies = self.policies()?;
        list.retain(|_, deletion| deletion.stage == Ready && !deletion.is_suspended(&policies));
        if !is_forced {
            // An erasure reports its own failure.
            let is_change = |it: &&Deletion| matches!(it.selection.as_deref(), Some(Selection::PolicyChange(_)));
            let failure = list
                .values()
                .filter(is_change)
                .find_map(|change| change.failure.as_deref());
            return Ok(failure.map(failed_deletion));
        }
        while !list.is_empty() {
            tokio::time::sleep(POLL_INTERVAL).await;
            let (current, policies) = (self.deletions(&*self.manifest().await?), self.policies()?);
            let is_running = |now: &Deletion| now.stage == Ready && !now.is_suspended(&policies);
            list.retain(|id, _| current.get(id).is_some_and(is_running));
            let failures = list.keys().map(|id| current.get(id)?.failure.clone());
            if let Some(failure) = failures.collect::<Option<Vec<_>>>().and_then(|mut all| all.pop()) {
                return Ok(Some(failed_deletion(&failure)));
            }
            self.start_deletions().await;
        }
        Ok(None)
    }

    /// The list to store after an adoption.
    pub(crate) fn adopt_deletions(&self, own: &Manifest, stored: DeletionList) -> DeletionList {
        self.deletion_work
            .unstored
            .send_modify(|list| *list = adopted(list, DeletionList::new()));
        let list = self.stores_deletions().then(|| adopted(&own.deletions, stored));
        list.unwrap_or_default()
    }

    /// Whether decoding files again could keep the condition of a pending erasure from finding its rows.
    pub(crate) fn has_conditional_erasure(&self, manifest: &Manifest) -> bool {
        self.deletions(manifest).values().any(|deletion| {
            let Some(Selection::Erasure(targets)) = deletion.selection.as_deref() else {
                return false;
            };
            targets.messages.is_some() && deletion.failure.is_none()
        })
    }

    /// A lost request only delays the work, because erasures and the maintenance repeat it.
    async fn start_deletions(&self) {
        let cluster = self.cluster();
        match cluster.leader(self.manifest_shard()) {
            Some(leader) if self.stores_deletions() => drop(cluster.start_archive_deletions(leader, self.id).await),
            _ => cluster.archive_activity().request_deletions(self.id),
        }
    }

    pub(crate) async fn is_unused(&self) -> Result<bool> {
        Ok(self.context.settings.store.is_none() && self.manifest().await?.header.is_none())
    }
}

fn is_abandoned(deletion: &Deletion, now_ms: u64) -> bool {
    matches!(deletion.stage, Announced | Done) && deletion.since_ms + ABANDONED_MS <= now_ms
}

/// An announced deletion continues under another id, so that its erasure can still start from the beginning.
pub(super) fn take_over_abandoned(list: &mut DeletionList, now_ms: u64) {
    for (id, mut deletion) in std::mem::take(list) {
        match (deletion.stage, is_abandoned(&deletion, now_ms)) {
            (_, false) => drop(list.insert(id, deletion)),
            (Announced, true) => {
                (deletion.stage, deletion.since_ms) = (Ready, now_ms);
                list.insert(unowned(&id), deletion);
            }
            (_, true) => {}
        }
    }
}

/// The id of a deletion for which no erasure waits.
fn unowned(id: &str) -> String {
    if id.contains('/') {
        id.to_owned()
    } else {
        format!("erasure/{id}")
    }
}

pub(super) fn has_owner(id: &str) -> bool {
    !id.contains('/')
}

/// The list after an adoption. The adopted files can have rows that this cluster's files no longer had, so its finished
/// deletions no longer count as finished. The checkpoint's erasures may be unknown to this cluster.
pub(super) fn adopted(own: &DeletionList, stored: DeletionList) -> DeletionList {
    let mut list = DeletionList::new();
    for (id, mut deletion) in stored.into_iter().filter(|(_, deletion)| deletion.stage != Done) {
        if deletion.stage == Announced {
            deletion.stage = Ready;
        }
        list.insert(unowned(&id), deletion);
    }
    list.extend(
        own.clone()
            .into_iter()
            .filter(|(_, deletion)| deletion.selection.is_some()),
    );
    list.values_mut().for_each(|deletion| deletion.failure = None);
    list
}

fn failed_deletion(failure: &str) -> ArchiveError {
    ArchiveError::Unavailable(format!("failed to apply a deletion: {failure}"))
}

pub(super) fn insert(list: &mut DeletionList, id: &str, new: &Deletion) -> Result<()> {
    let devices = |deletion: &Deletion| match deletion.selection.as_deref() {
        Some(Selection::Erasure(targets)) => targets.devices.len(),
        _ => 0,
    };
    if list.contains_key(id) {
        return Ok(());
    }
    if list.len() >= DELETIONS_MAX || list.values().chain([new]).map(devices).sum::<usize>() > DEVICES_MAX {
        let reason = "the archive has too many pending deletions; more are accepted when some have finished";
        return Err(ArchiveError::Unavailable(reason.to_owned()));
    }
    list.insert(id.to_owned(), new.clone());
    Ok(())
}

/// The records that turn the manifest's list into `list`.
pub(super) fn records(current: &Manifest, list: &DeletionList) -> ManifestRecords {
    let (old, mut records) = (&current.deletions, ManifestRecords::new());
    let removed = old.keys().filter(|id| !list.contains_key(*id));
    records.extend(removed.map(|id| (format!("{DELETION}{id}"), None)));
    let changed = list.iter().filter(|(id, new)| old.get(*id) != Some(*new));
    records.extend(changed.map(|(id, new)| record(DELETION, id, new)));
    let selections = |list: &DeletionList| -> Vec<Arc<Selection>> {
        list.values()
            .filter_map(|deletion| deletion.selection.clone())
            .collect()
    };
    // A new version makes the checkpoint follow.
    if let Some(mut header) = current.header.clone().filter(|_| selections(old) != selections(list)) {
        header.data_version += 1;
        header.mirror.iter_mut().for_each(|state| state.deletion_changes += 1);
        records.extend([record(HEADER, "", &header)]);
    }
    records
}
