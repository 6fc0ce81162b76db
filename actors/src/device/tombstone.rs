//! Purging of deleted devices (`docs/internals/adr/0074`).
//!
//! A deleted device leaves a tombstone: a state without a registration, whose counters must never be reused. The purge
//! removes the tombstone and merges its counters into a [`VersionFloor`], at which later devices start. Storing the
//! floor is the caller's responsibility.

use serde::{Deserialize, Serialize};

use super::restored::{after_restore, twin_version_after_restore};
use super::{DeviceState, Policy, TwinSection};
use crate::id::TenantId;
use crate::rules::DeviceRuleState;
use crate::time::Timestamp;

/// How long the dead-lettered notifications of a deleted device stay available for replay.
const DEAD_LETTER_RETENTION_MS: u64 = 7 * 86_400_000;
/// An inherited session generation is a multiple of this, which marks a device that has never connected.
const GENERATION_STEP: u64 = 1 << 20;

/// The highest counters of a set of purged devices.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionFloor {
    version: u64,
    generation: u64,
    twin: u64,
    /// In the order of [`TwinSection::ALL`].
    sections: [u64; 3],
}

impl VersionFloor {
    /// The counters of one device.
    pub fn from_state(state: &DeviceState) -> Self {
        let generation = state.last_generation.checked_next_multiple_of(GENERATION_STEP);
        Self {
            version: state.version,
            generation: generation.unwrap_or(u64::MAX),
            twin: state.twin.version,
            sections: state.twin.section_versions(),
        }
    }

    /// Raises each counter to at least that of `other`.
    pub fn raise(&mut self, other: &Self) {
        self.version = self.version.max(other.version);
        self.generation = self.generation.max(other.generation);
        self.twin = self.twin.max(other.twin);
        for (own, other) in self.sections.iter_mut().zip(other.sections) {
            *own = other.max(*own);
        }
    }

    /// Skips the versions that a restore skips for a tombstone; see [`DeviceState::restored`].
    pub fn restored(&mut self, now: Timestamp, restores: u64) {
        self.version = after_restore(self.version, now);
        for version in self.sections.iter_mut().chain([&mut self.twin]) {
            *version = twin_version_after_restore(*version, now, restores);
        }
    }

    /// An unregistered device with these counters.
    pub fn state(&self) -> DeviceState {
        let mut state = DeviceState {
            version: self.version,
            last_generation: self.generation,
            ..DeviceState::default()
        };
        state.twin.version = self.twin;
        for (section, version) in TwinSection::ALL.into_iter().zip(self.sections) {
            if version > 0 {
                state.twin.section_mut(section).version = version;
            }
        }
        state
    }
}

impl DeviceState {
    /// Whether the device has stored state and no registration.
    pub fn is_tombstone(&self) -> bool {
        self.registration.is_none() && self.version > 0 && !self.quarantined
    }

    pub(super) fn has_never_connected(&self) -> bool {
        self.last_generation.is_multiple_of(GENERATION_STEP)
    }

    /// Whether this is a tombstone that no job, alarm or notification needs any more.
    pub(super) fn is_purgeable(&self, tenant: TenantId, policy: &Policy, now: Timestamp) -> bool {
        // A running job could address the id again, and would count it twice.
        let is_running = |job| policy.active_jobs.is_stale || policy.active_jobs.job_spec(tenant, job).is_some();
        let is_finished = |tracks: &DeviceRuleState| {
            let is_expired = |at: Timestamp| {
                policy
                    .clock_steps
                    .has_elapsed(at, at.plus_millis(DEAD_LETTER_RETENTION_MS), now)
            };
            tracks.all.is_empty()
                && tracks.pending.is_empty()
                && tracks.ended.is_empty()
                && tracks.dead.iter().all(|dead| is_expired(dead.died_at))
        };
        self.is_tombstone()
            && !self.executions().jobs().any(is_running)
            && self.rules.as_deref().is_none_or(is_finished)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_inherited_generation_does_not_count_as_a_connection() {
        let tombstone = DeviceState {
            version: 9,
            last_generation: 3,
            ..DeviceState::default()
        };
        assert!(!tombstone.has_never_connected());
        let successor = VersionFloor::from_state(&tombstone).state();
        assert!(successor.has_never_connected() && successor.last_generation >= 3);
    }

    #[test]
    fn restore_advances_floor_and_tombstone_equally() {
        let mut tombstone = DeviceState {
            version: 9,
            ..DeviceState::default()
        };
        tombstone.twin.section_mut(TwinSection::Tags).version = 4;
        let mut floor = VersionFloor::from_state(&tombstone);
        floor.restored(Timestamp(1_800_000_000_000), 1);
        tombstone.restored(Timestamp(1_800_000_000_000), 1);
        assert_eq!(floor, VersionFloor::from_state(&tombstone));
    }
}
