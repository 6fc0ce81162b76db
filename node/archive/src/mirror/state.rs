//! What a manifest records about the other stamp's archive, and how that follows the tenant's role.

use std::collections::BTreeMap;

use cluster::catalog::stamps::{ReplicationPhase, TenantReplication};
use serde::{Deserialize, Serialize};

use super::rollups::{DaySpan, UnsharedRollups};
use crate::deletions::PolicyChange;

/// A part of the manifest's header. The other stamp reads it too.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MirrorState {
    /// Random. An adoption clears it, because the other stamp knows nothing about the adopted files.
    pub id: String,
    /// The tenant's epoch, to which `synced_since_ms`, `contained_in` and `merged` apply.
    pub epoch: u64,
    /// On a standby with a complete history: the start of the phase in which it became complete.
    pub synced_since_ms: Option<u64>,
    /// On a standby: the id of the archive that has all of this one's rows, so that its files may be replaced.
    pub contained_in: Option<String>,
    /// On the active stamp: the id of the archive whose rows it has taken over.
    pub merged: Option<String>,
    /// The id of the archive that was last copied, and the creation time of its newest file then.
    pub source: Option<(String, u64)>,
    /// Messages may be missing that the other stamp has archived.
    pub is_partial: bool,
    pub has_been_complete: bool,
    /// Files that were written from this time on may have recovered copies of archived messages.
    pub unchecked_from_ms: Option<u64>,
    /// Whether that is because of a failover, and not only a precaution.
    pub was_fenced: bool,
    /// When this stamp took over or adopted its files, until it has merged the other one's files.
    pub took_over_ms: Option<u64>,
    /// The policy changes since then, by policy. The other stamp's files still have the rows that they deleted.
    pub policy_changes: BTreeMap<String, PolicyChange>,
    pub unshared: UnsharedRollups,
    /// The days whose rollups may lack values, or have some twice.
    pub inexact_days: Option<DaySpan>,
    /// Counts the changes of the list of deletions. A transfer that began before one cannot commit.
    pub deletion_changes: u64,
    /// The size of the files that the current transfer needs, including the staged ones.
    pub transfer_bytes: u64,
    /// Why the last attempt failed, if an operator may have to act.
    pub obstacle: Option<String>,
}

/// What the archive's files and the feeds show.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ArchiveFacts {
    pub has_positions: bool,
    /// A feed starts after the archived position.
    pub has_hole: bool,
    pub now_ms: u64,
}

impl MirrorState {
    /// The state for the tenant's current role. The caller fills in an empty `id`.
    pub(super) fn observe(known: Option<&Self>, record: &TenantReplication, facts: ArchiveFacts) -> Self {
        let (phase, is_follower) = (record.phase, record.phase.is_follower());
        let promoted_ms = record.current_failover().map_or(record.since, |it| it.at).0;
        let mut state = known.cloned().unwrap_or_else(|| {
            let has_taken_over = record.epoch > 0 && phase != ReplicationPhase::Unreplicated;
            let is_partial = is_follower || (has_taken_over && !facts.has_positions);
            // Before an upgrade or a first `archive.url`, the stamps have archived everything that they served.
            let has_served = is_follower && record.confirmed_revision > 0;
            // Earlier versions archived recovered messages twice.
            let may_have_copies = record.epoch > 0 && facts.has_positions;
            Self {
                epoch: record.epoch,
                is_partial,
                has_been_complete: !is_partial || has_served,
                took_over_ms: (is_partial && !is_follower).then_some(promoted_ms),
                unchecked_from_ms: may_have_copies.then_some(0),
                unshared: UnsharedRollups {
                    is_unknown: may_have_copies,
                    ..UnsharedRollups::default()
                },
                ..Self::default()
            }
        });
        if state.epoch != record.epoch {
            let is_promoted = phase.accepts_writes() || phase.is_transient();
            let was_synced = state.synced_since_ms.is_some() && state.epoch + 1 == record.epoch;
            let is_continued = is_promoted && was_synced;
            let has_everything = is_continued && !state.is_partial && record.current_failover().is_none();
            state.merged = state.source.clone().map(|(id, _)| id).filter(|_| has_everything);
            state.took_over_ms = (is_promoted && state.merged.is_none()).then_some(promoted_ms);
            // A new copy of the feeds may have skipped what this archive lacked.
            state.is_partial |= is_promoted && facts.has_hole;
            (state.epoch, state.synced_since_ms, state.contained_in) = (record.epoch, None, None);
            (state.transfer_bytes, state.obstacle) = (0, None);
            if !is_continued {
                state.unchecked_from_ms.get_or_insert(facts.now_ms);
            }
        }
        if phase == ReplicationPhase::Fenced {
            state.unchecked_from_ms.get_or_insert(facts.now_ms);
            state.was_fenced = true;
        }
        if is_follower && (facts.has_hole || !state.is_synced(record)) {
            state.synced_since_ms = None;
            state.is_partial |= facts.has_hole;
        }
        state
    }

    /// Whether this standby's history is complete, and has been since the start of its current phase.
    pub(super) fn is_synced(&self, record: &TenantReplication) -> bool {
        record.phase == ReplicationPhase::Standby
            && (self.epoch, self.synced_since_ms) == (record.epoch, Some(record.since.0))
    }

    /// Records that a standby has everything that `active` has.
    pub(super) fn set_synced(&mut self, record: &TenantReplication, active: Option<&Self>) {
        self.synced_since_ms = Some(record.since.0);
        self.is_partial = active.is_some_and(|active| active.is_partial);
        if let Some(active) = active {
            (self.unshared, self.inexact_days) = (UnsharedRollups::default(), active.inexact_days);
        }
        self.has_been_complete |= !self.is_partial;
        (self.unchecked_from_ms, self.was_fenced) = (None, false);
        (self.transfer_bytes, self.obstacle) = (0, None);
    }

    /// Records that the active stamp reports no archive, so a standby archives by itself.
    pub(super) fn set_alone(&mut self, record: &TenantReplication) {
        // The active stamp will lack what is archived from now on, and must merge again.
        if self.contained_in.take().is_some() {
            self.id.clear();
        }
        self.source = None;
        // An unfinished transfer shows that there is more history.
        if self.transfer_bytes == 0 {
            self.set_synced(record, None);
        }
    }

    /// Whether a standby counts as complete without having copied `active`: that archive was adopted since, or a node
    /// without an archive has answered for it ([`Self::set_alone`]).
    pub(super) fn is_synced_with_other(&self, active: Option<&Self>) -> bool {
        let copied = self.source.as_ref().zip(active);
        self.synced_since_ms.is_some() && copied.is_none_or(|((id, _), active)| *id != active.id)
    }

    /// Whether a merge may follow in the tenant's current `epoch`. The state shows a takeover only some time after it.
    pub(super) fn awaits_merge(&self, epoch: u64) -> bool {
        self.took_over_ms.is_some() || self.epoch < epoch
    }

    /// Records that the active stamp has everything that `other` has.
    pub(super) fn set_merged(&mut self, other: &Self) {
        (self.merged, self.took_over_ms) = (Some(other.id.clone()), None);
        self.policy_changes.clear();
        self.inexact_days = DaySpan::union(self.inexact_days, other.inexact_days);
        self.is_partial &= !other.has_been_complete;
        self.has_been_complete |= !self.is_partial;
        self.obstacle = None;
    }

    /// The state of an adopted archive that continues at the other stamp's positions, and lacks rows until the merge.
    pub(super) fn awaiting_merge(stored: Option<&Self>, record: &TenantReplication, now_ms: u64) -> Self {
        Self {
            epoch: record.epoch,
            is_partial: true,
            has_been_complete: stored.is_none_or(|state| state.has_been_complete),
            took_over_ms: record.phase.accepts_writes().then_some(now_ms),
            ..stored.map(Self::adopted).unwrap_or_default()
        }
    }

    /// The state of an archive with these files after `archive adopt`.
    pub(crate) fn adopted(&self) -> Self {
        Self {
            epoch: self.epoch,
            is_partial: self.is_partial,
            has_been_complete: self.has_been_complete,
            unchecked_from_ms: self.unchecked_from_ms,
            unshared: self.unshared.clone(),
            inexact_days: self.inexact_days,
            ..Self::default()
        }
    }
}
