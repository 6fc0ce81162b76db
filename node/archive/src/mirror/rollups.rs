//! Keeps the rollups of a replicated tenant exact through a failover (`docs/internals/adr/0141`).
//!
//! Two archives can be compared row by row only while they have raw rows. So a stamp rolls up rows that are about to
//! expire only once both stamps have them. Where that was not possible, queries of the rollups carry a notice.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use actors::id::ShardId;
use actors::time::Timestamp;
use cluster::catalog::stamps::{ReplicationPhase, TenantReplication};
use serde::{Deserialize, Serialize};
use worker_protocol::file::DataFile;
use worker_protocol::rollup_sources::overlapping_days;

use super::peer::{PeerError, PeerRequest};
use super::MirrorState;
use crate::completeness::expired_values;
use crate::error::Result;
use crate::manifest::Manifest;
use crate::planner::{day, MaintenanceAction, MaintenanceStep, DAY_MS};
use crate::policy::PolicySet;
use crate::tenant::TenantArchive;

/// How long a file waits for the other stamp before it is rolled up.
const HOLD_MS_MAX: u64 = 7 * DAY_MS;
/// How long a requested compaction waits for a standby that is catching up.
const LAG_WAIT: Duration = Duration::from_secs(3);
const LAG_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The first and the last of some UTC days, counted from 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DaySpan(pub(super) i64, pub(super) i64);

impl DaySpan {
    pub(super) fn of<'a>(files: impl IntoIterator<Item = &'a DataFile>) -> Option<Self> {
        let days = |file: &DataFile| Some(Self(day(file.stats.time_min), day(file.stats.time_max)));
        files.into_iter().map(days).fold(None, Self::union)
    }

    /// Includes the days in between.
    pub(super) fn union(a: Option<Self>, b: Option<Self>) -> Option<Self> {
        let both = a.zip(b).map(|(a, b)| Self(a.0.min(b.0), a.1.max(b.1)));
        both.or(a).or(b)
    }

    pub(super) fn overlap(a: Option<Self>, b: Option<Self>) -> bool {
        a.zip(b).is_some_and(|(a, b)| a.0 <= b.1 && b.0 <= a.1)
    }
}

/// For each policy, the days with rollups of messages that the other stamp may lack.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UnsharedRollups {
    /// An earlier version has written them, so this applies to all.
    pub(super) is_unknown: bool,
    pub(super) days: BTreeMap<String, DaySpan>,
}

impl UnsharedRollups {
    pub(super) fn add(&mut self, file: &DataFile) {
        let days = DaySpan::union(self.days.get(&file.policy).copied(), DaySpan::of([file]));
        self.days.extend(days.map(|days| (file.policy.clone(), days)));
    }

    pub(super) fn includes(&self, file: &DataFile) -> bool {
        self.is_unknown || DaySpan::overlap(self.days.get(&file.policy).copied(), DaySpan::of([file]))
    }
}

/// Whether the other stamp has the messages of this one's files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sharing {
    Confirmed,
    Unconfirmed,
    /// The other stamp has no archive, or an earlier version.
    Impossible,
}

/// Whether raw rows of the file's days have expired at `time_ms`.
pub(super) fn loses_raw_rows(policies: &PolicySet, file: &DataFile, time_ms: u64) -> bool {
    let start_ms = day(file.stats.time_min).max(0) as u64 * DAY_MS;
    let policy = policies.named(&file.policy);
    policy.is_some_and(|policy| start_ms.saturating_add(policy.keep_ms(None)) <= time_ms)
}

/// The files of the days on which the rollups cannot be computed again.
pub(super) fn files_with_expired_rows(manifest: &Manifest) -> Vec<&DataFile> {
    let groups = overlapping_days(manifest.files.values().map(|file| &**file)).into_iter();
    let expired = groups.filter(|group| expired_values(group).values().any(|count| *count > 0));
    expired.flatten().collect()
}

/// The notice for a query that reads a rollup.
pub(crate) fn rollup_notice(manifest: &Manifest) -> Option<String> {
    let DaySpan(first, last) = manifest.mirror()?.inexact_days?;
    let [from, to] = [first, last + 1].map(|day| node_base::rfc3339::text(Timestamp(day.max(0) as u64 * DAY_MS)));
    Some(format!(
        "the rollups from {from} to {to} may lack values or count them twice, because raw rows had expired before the \
         archives of two stamps were reconciled; `holdfast archive adopt --yes` on the active stamp ends this notice"
    ))
}

/// Whether this stamp's files may still be merged with those of the other one.
fn may_be_merged(record: &TenantReplication, state: &MirrorState, has_grown: bool) -> bool {
    match record.phase {
        ReplicationPhase::Unreplicated => state.took_over_ms.is_some() && (state.is_partial || has_grown),
        ReplicationPhase::Moved => state.was_fenced,
        _ => true,
    }
}

impl TenantArchive {
    /// Removes the files that have to wait for the other stamp from the steps that roll them up.
    pub(crate) async fn hold_rollups(
        &self,
        manifest: &Manifest,
        steps: &mut Vec<MaintenanceStep>,
        is_forced: bool,
    ) -> Result<()> {
        let rolls_up = |action: &MaintenanceAction| matches!(action, MaintenanceAction::RollUp(_));
        let Some((record, state)) = self.replication().zip(manifest.mirror()) else {
            return Ok(());
        };
        let has_grown = self
            .peer_shards(&record)
            .is_some_and(|it| it < self.cluster().shard_count());
        if !may_be_merged(&record, state, has_grown) || !steps.iter().any(|(action, _)| rolls_up(action)) {
            return Ok(());
        }
        let sharing = self.sharing(manifest, &record, is_forced).await?;
        if sharing == Sharing::Confirmed {
            let clear = |state: &mut MirrorState| {
                // A merge that is still to come needs them.
                if state.merged.is_some() {
                    state.unshared = UnsharedRollups::default();
                }
            };
            return self.change_mirror(clear).await;
        }
        let (policies, now_ms) = (self.policies()?, self.now_ms());
        let waits = |file: &DataFile| {
            let until_ms = file.created_ms + HOLD_MS_MAX;
            sharing == Sharing::Unconfirmed && now_ms < until_ms && loses_raw_rows(&policies, file, until_ms)
        };
        for (_, files) in steps.iter_mut().filter(|(action, _)| rolls_up(action)) {
            files.retain(|file| !waits(file));
        }
        steps.retain(|(_, files)| !files.is_empty());
        let note = |state: &mut MirrorState| {
            let inputs = steps.iter().filter(|(action, _)| rolls_up(action));
            inputs
                .flat_map(|(_, files)| files)
                .for_each(|file| state.unshared.add(file));
        };
        self.change_mirror(note).await
    }

    async fn sharing(&self, manifest: &Manifest, record: &TenantReplication, is_forced: bool) -> Result<Sharing> {
        let is_reconciled = |state: &MirrorState| {
            state.epoch == record.epoch && state.took_over_ms.is_none() && state.unchecked_from_ms.is_none()
        };
        let may_be_confirmed = record.phase.is_source() && manifest.mirror().is_some_and(is_reconciled);
        let (own_ends, started) = (self.feed_ends().await?, Instant::now());
        // The positions of an adopted archive can be beyond the ends of the feeds.
        let is_covered = |(shard, end): (&ShardId, &u64)| {
            let source = self.cluster().shard_map().ancestor_of(*shard);
            let archived = manifest.positions.get(&source).map_or(0, |position| position.offset);
            *end >= archived || own_ends.get(&source).is_some_and(|own| end >= own)
        };
        loop {
            let request = PeerRequest::ReplicatedEnds { epoch: record.epoch };
            match self.call_peer::<Option<BTreeMap<ShardId, u64>>>(request).await {
                Err(PeerError::Disabled | PeerError::Unsupported) => return Ok(Sharing::Impossible),
                Ok(Some(ends)) if may_be_confirmed && ends.iter().all(is_covered) => return Ok(Sharing::Confirmed),
                Ok(Some(_)) if may_be_confirmed && is_forced && started.elapsed() < LAG_WAIT => {
                    tokio::time::sleep(LAG_POLL_INTERVAL).await;
                }
                _ => return Ok(Sharing::Unconfirmed),
            }
        }
    }

    /// Makes queries of rollups carry a notice with these days.
    pub(super) async fn note_inexact(&self, days: Option<DaySpan>) -> Result<()> {
        if days.is_none() {
            return Ok(());
        }
        tracing::warn!(
            tenant = self.name,
            "rollups may be inexact, because their raw rows have expired"
        );
        self.change_mirror(|state| state.inexact_days = DaySpan::union(state.inexact_days, days))
            .await
    }
}
