//! Keeps the archives of a replicated tenant equal on both stamps (`docs/internals/adr/0135`).
//!
//! The standby copies the active stamp's files, columns and feed positions. Before it gives up files of its own, the
//! active stamp takes over the rows that it lacks. Both run on the leader of the manifest's shard, and keep their
//! progress in the manifest.

mod adoption;
mod copy;
mod gap;
mod identity;
mod merge;
mod peer;
mod plan;
mod rollups;
mod staged;
mod state;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::catalog::stamps::{ReplicationPhase, TenantReplication};
use futures::stream::{FuturesUnordered, StreamExt as _};

use crate::deletions::ExpiredErasures;
use crate::error::{ArchiveError, Result};
use crate::manifest::Manifest;
use crate::tenant::{random_hex, TenantArchive};
use crate::Archive;
pub use peer::{ArchiveLink, PeerError, PeerResult};
pub(crate) use rollups::rollup_notice;
use state::ArchiveFacts;
pub(crate) use state::MirrorState;

/// The files that one node downloads at a time.
pub(crate) const DOWNLOADS_MAX: usize = 4;
/// Between the times of files that are written concurrently, on any node of both stamps.
const CLOCK_SKEW_MS_MAX: u64 = 3_600_000;
/// A deletion that holds up a transfer for longer is reported.
const DELETION_WAIT_MS_MAX: u64 = 3_600_000;
/// A transfer that makes no progress for this long is reported as blocked.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);
const TICK: Duration = Duration::from_millis(250);
/// The rounds that follow each other at that interval while a stamp waits for the other.
const QUICK_ROUNDS_MAX: u32 = 20;
/// The pause between rounds while the archives are equal, and after a failure.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The same for a tenant that is no longer replicated.
const IDLE_INTERVAL: Duration = Duration::from_secs(30);
/// A standby archives by itself if the active stamp's files are this much later than its own would be.
const FLUSH_GRACE: Duration = Duration::from_secs(300);
/// It compacts and expires by itself if it has not been equal to the active stamp for this long.
const MAINTENANCE_GRACE: Duration = Duration::from_secs(3_600);

/// What a node remembers between the rounds of one phase.
#[derive(Default)]
struct MirrorSession {
    /// The id of this stamp's archive, to which the rest applies.
    archive_id: String,
    peer: Arc<Manifest>,
    /// The revisions of this stamp's manifest and of the other's that were last found to be equal.
    equal_at: Option<(u64, u64)>,
    /// The other stamp's files that were merged, and its policy changes that were copied.
    handled: BTreeSet<String>,
    /// Whether the other stamp has archived its feeds, once it was asked to.
    is_peer_flushed: Option<bool>,
    /// Since when a standby has waited with this number of staged files.
    waiting: Option<(Instant, usize)>,
}

impl MirrorSession {
    fn check_progress(&mut self, staged_files: usize) -> Result<()> {
        self.waiting.take_if(|(_, files)| *files != staged_files);
        let (since, _) = self.waiting.get_or_insert((Instant::now(), staged_files));
        if since.elapsed() < STALL_TIMEOUT {
            return Ok(());
        }
        let reason =
            "the transfer waits for a flush, a merge or a deletion; see `holdfast archive status` on both stamps";
        Err(ArchiveError::Invalid(reason.to_owned()))
    }
}

/// Runs one task for each replicated tenant whose manifest this node maintains.
pub(crate) async fn run(archive: Archive) {
    let cluster = &archive.context.cluster;
    let (mut running, mut tasks) = (BTreeSet::new(), FuturesUnordered::new());
    // A cluster without replicated tenants does no periodic work.
    let mut tenants = cluster.tenants();
    drop(tenants.wait_for(|it| !it.stamps().tenants.is_empty()).await);
    loop {
        let stamps = cluster.tenants().borrow().stamps().clone();
        for tenant in stamps.tenants.keys().filter_map(|id| archive.tenant(*id).ok()) {
            if let Some(record) = tenant.mirrored_record().filter(|_| running.insert(tenant.id)) {
                tasks.push(async move {
                    tenant.mirror_during(&record).await;
                    tenant.id
                });
            }
        }
        tokio::select! {
            Some(id) = tasks.next() => drop(running.remove(&id)),
            () = tokio::time::sleep(TICK) => {}
        }
    }
}

/// Whether the files may have rows that a deletion selects.
fn has_pending_deletions(manifest: &Manifest) -> bool {
    manifest.deletions.values().any(|it| it.selection.is_some())
}

/// Whether a transfer must wait for deletions on either stamp. Fails if one of them makes no progress.
fn awaits_deletions(manifests: [&Manifest; 2], now_ms: u64) -> Result<bool> {
    let all = manifests.into_iter().flat_map(|manifest| manifest.deletions.values());
    let mut pending = all.filter(|it| it.selection.is_some());
    if pending.any(|it| it.failure.is_some() || it.since_ms + DELETION_WAIT_MS_MAX < now_ms) {
        let reason = "an erasure or a policy change has not finished; see `holdfast archive status` on both stamps";
        return Err(ArchiveError::Invalid(reason.to_owned()));
    }
    Ok(manifests.into_iter().any(has_pending_deletions))
}

impl TenantArchive {
    fn can_mirror(&self) -> bool {
        self.has_large_archives()
    }

    fn replication(&self) -> Option<TenantReplication> {
        let tenants = self.cluster().tenants().borrow().clone();
        tenants.stamps().tenants.get(&self.id).cloned()
    }

    fn is_standby(&self) -> bool {
        self.replication()
            .is_some_and(|it| it.phase == ReplicationPhase::Standby)
    }

    fn peer_shards(&self, record: &TenantReplication) -> Option<u16> {
        let tenants = self.cluster().tenants().borrow().clone();
        Some(tenants.stamps().peers.get(&record.peer)?.profile.shards)
    }

    /// `None` unless this node does the work.
    fn mirrored_record(&self) -> Option<TenantReplication> {
        let is_responsible = self.can_mirror() && self.cluster().caught_up() && self.is_coordinator();
        let record = self.replication().filter(|_| is_responsible);
        record.filter(|record| record.phase != ReplicationPhase::Removing)
    }

    /// Whether a background flush should leave the unarchived messages to the active stamp.
    pub(crate) fn awaits_copied_files(&self, manifest: &Manifest) -> bool {
        let is_copying = |state: &MirrorState| state.synced_since_ms.is_some() && state.source.is_some();
        let lag = Duration::from_secs(self.health.borrow().lag_seconds);
        manifest.mirror().is_some_and(is_copying)
            && lag < self.context.settings.flush_interval + FLUSH_GRACE
            && self.is_standby()
    }

    /// Whether background maintenance should leave the files to the active stamp.
    pub(crate) fn follows_active_stamp(&self) -> bool {
        let copied_at = self.upkeep().copied_at;
        copied_at.is_some_and(|at| at.elapsed() < MAINTENANCE_GRACE) && self.is_standby()
    }

    /// Whether the alert for an incomplete history applies.
    pub(crate) fn lacks_history(&self, manifest: &Manifest) -> bool {
        let record = self.replication().filter(|_| self.can_mirror());
        record.is_some_and(|record| match record.phase {
            ReplicationPhase::Standby => gap::standby_gap(manifest, &record).is_some(),
            phase => phase.accepts_writes() && manifest.mirror().is_some_and(|state| state.is_partial),
        })
    }

    /// Accepts that the history is incomplete or its rollups are inexact, on a stamp that serves the tenant.
    pub(crate) async fn give_up_history(&self) -> Result<()> {
        if self.replication().is_some_and(|it| !it.phase.accepts_writes()) {
            return Ok(());
        }
        let manifest = self.manifest().await?;
        let is_merging = self.replication().is_some() && manifest.mirror().is_some_and(|state| state.is_partial);
        if is_merging && !manifest.staged.is_empty() {
            return Err(ArchiveError::Unavailable(format!(
                "{} files that were copied before the takeover are still being added to the archive; try again later",
                manifest.staged.len()
            )));
        }
        self.change_mirror(|state| {
            (state.is_partial, state.has_been_complete, state.inexact_days) = (false, true, None);
        })
        .await
    }

    /// The erasures whose records have expired on the active stamp, if this is its standby.
    pub(crate) async fn expired_erasures_of_peer(&self) -> Result<Option<ExpiredErasures>> {
        if !self.can_mirror() || !self.replication().is_some_and(|it| it.phase.is_follower()) {
            return Ok(None);
        }
        match self.refresh_peer_manifest(Arc::default()).await {
            Err(PeerError::Disabled | PeerError::Unsupported) => Ok(None),
            active => Ok(active?.header.as_ref().and_then(|header| header.expired_erasures)),
        }
    }

    /// Does nothing without a state. The new data version makes the checkpoint follow.
    async fn change_mirror(&self, change: impl Fn(&mut MirrorState)) -> Result<()> {
        if self.cached_manifest().mirror().is_none() && self.manifest().await?.mirror().is_none() {
            return Ok(());
        }
        let changed = self.update_header(|header| {
            let before = header.mirror.clone();
            header.mirror.iter_mut().for_each(&change);
            header.data_version += u64::from(header.mirror != before);
        });
        changed.await.map(drop)
    }

    /// Returns when the record changes, or another node takes over.
    async fn mirror_during(&self, record: &TenantReplication) {
        let rounds = async {
            let (mut session, mut waits) = (MirrorSession::default(), 0);
            loop {
                let result = self.mirror_round(record, &mut session).await;
                let is_waiting = matches!(result, Ok(false) | Err(ArchiveError::Conflict));
                waits = if is_waiting { QUICK_ROUNDS_MAX.min(waits) + 1 } else { 0 };
                let pause = match waits {
                    1..=QUICK_ROUNDS_MAX => TICK,
                    _ if record.phase == ReplicationPhase::Unreplicated => IDLE_INTERVAL,
                    _ => POLL_INTERVAL,
                };
                self.note_obstacle(result.err()).await;
                tokio::time::sleep(pause).await;
            }
        };
        let changed = async {
            while self.mirrored_record().as_ref() == Some(record) {
                tokio::time::sleep(TICK).await;
            }
        };
        tokio::select! {
            () = rounds => {}
            () = changed => {}
        }
    }

    async fn note_obstacle(&self, error: Option<ArchiveError>) {
        let obstacle = match error {
            // The status reports these by itself.
            Some(error @ (ArchiveError::Conflict | ArchiveError::Unavailable(_) | ArchiveError::Paused(_))) => {
                return tracing::debug!(tenant = self.name, %error, "failed to transfer archived history; retrying");
            }
            error => error.map(|error| error.to_string()),
        };
        // The text of an error can differ in each attempt.
        let is_new = |state: &MirrorState| state.obstacle.is_some() != obstacle.is_some();
        if self.cached_manifest().mirror().is_some_and(is_new) {
            if let Some(error) = &obstacle {
                tracing::warn!(
                    tenant = self.name,
                    error,
                    "failed to transfer archived history; will retry"
                );
            }
            let _retried = self.change_mirror(|state| state.obstacle.clone_from(&obstacle)).await;
        }
    }

    /// Returns whether nothing is left to do for now.
    async fn mirror_round(&self, record: &TenantReplication, session: &mut MirrorSession) -> Result<bool> {
        let is_standby = record.phase == ReplicationPhase::Standby;
        if self.manifest().await?.header.is_none() {
            if !is_standby && !record.phase.is_source() {
                return Ok(true);
            }
            if is_standby && matches!(self.check_ownership().await, Err(ArchiveError::Paused(_))) {
                session.peer = self.refresh_peer_manifest(session.peer.clone()).await?;
                self.reuse_folder(&session.peer).await?;
            }
        }
        let own = self.observe_role(record).await?;
        if let Some(state) = own.mirror().filter(|state| state.id != session.archive_id) {
            *session = MirrorSession {
                archive_id: state.id.clone(),
                ..MirrorSession::default()
            };
        }
        if is_standby {
            self.standby_round(record, &own, session).await
        } else if record.phase.accepts_writes() {
            self.active_round(record, &own, session).await
        } else {
            Ok(true)
        }
    }

    async fn observe_role(&self, record: &TenantReplication) -> Result<Arc<Manifest>> {
        let manifest = self.cached_manifest();
        let mut facts = ArchiveFacts {
            has_positions: !manifest.positions.is_empty(),
            has_hole: false,
            now_ms: self.now_ms(),
        };
        let may_have_hole = match record.phase {
            ReplicationPhase::Standby | ReplicationPhase::Resyncing => {
                !manifest.mirror().is_some_and(|it| it.is_synced(record))
            }
            _ => record.current_failover().is_some() && manifest.mirror().is_some_and(|it| it.epoch != record.epoch),
        };
        if may_have_hole {
            let extents = self.extents(self.cluster().shard_map().shards().collect()).await?;
            let archived = |shard| manifest.positions.get(shard).map_or(0, |position| position.offset);
            facts.has_hole = extents.iter().any(|(shard, it)| it.oldest > archived(shard));
        }
        let known = manifest.mirror().filter(|state| !state.id.is_empty());
        if known == Some(&MirrorState::observe(known, record, facts)) {
            return Ok(manifest);
        }
        self.claim().await?;
        let id = random_hex(16)?;
        self.update_header(|header| {
            let mut state = MirrorState::observe(header.mirror.as_ref(), record, facts);
            if state.id.is_empty() {
                state.id.clone_from(&id);
            }
            (header.mirror, header.data_version) = (Some(state), header.data_version + 1);
        })
        .await
    }

    async fn standby_round(
        &self,
        record: &TenantReplication,
        own: &Manifest,
        session: &mut MirrorSession,
    ) -> Result<bool> {
        match self.refresh_peer_manifest(session.peer.clone()).await {
            Ok(active) => session.peer = active,
            Err(error @ (PeerError::Disabled | PeerError::Unsupported)) => {
                // This stamp archives the tenant by itself.
                self.check_for_originals(own).await?;
                if error == PeerError::Unsupported {
                    return Err(error.into());
                }
                return self.change_mirror(|state| state.set_alone(record)).await.map(|()| true);
            }
            Err(error) => return Err(error.into()),
        }
        let active = session.peer.clone();
        if !active.files.is_empty() && own.mirror().is_some_and(|it| it.is_synced_with_other(active.mirror())) {
            let is_incomplete = |state: &mut MirrorState| (state.synced_since_ms, state.is_partial) = (None, true);
            return self.change_mirror(is_incomplete).await.map(|()| false);
        }
        if session.equal_at != Some((own.head.revision, active.head.revision)) {
            self.copy_policy_changes(&active, &mut session.handled).await?;
            self.claim().await?;
            let copied = self.copy_from(record, own, &active).await;
            if matches!(copied, Ok(false) | Err(ArchiveError::Conflict)) {
                session.check_progress(self.cached_manifest().staged.len())?;
            }
            if !copied? {
                // A complete history is in no hurry.
                return Ok(own.mirror().is_some_and(|state| state.is_synced(record)));
            }
            session.waiting = None;
            session.equal_at = Some((own.head.revision, active.head.revision));
        }
        self.upkeep().copied_at = Some(Instant::now());
        Ok(true)
    }

    async fn active_round(
        &self,
        record: &TenantReplication,
        own: &Manifest,
        session: &mut MirrorSession,
    ) -> Result<bool> {
        let Some(state) = own.mirror() else { return Ok(false) };
        if !state.is_partial {
            self.unstage(|_| true).await?;
        }
        self.check_for_originals(own).await?;
        if state.is_partial && !own.staged.is_empty() {
            return self.merge_staged(record).await.map(|()| false);
        }
        // After a resharding, the old stamp keeps its archive until the operator deletes its copy.
        let has_grown = self.peer_shards(record) < Some(self.cluster().shard_count());
        let has_peer = record.phase.is_source() || state.is_partial || (has_grown && state.merged.is_none());
        // Messages that are merged before their recovery would appear twice.
        if !has_peer || record.awaits_recovery() {
            return Ok(true);
        }
        session.peer = match self.refresh_peer_manifest(session.peer.clone()).await {
            Err(PeerError::Disabled | PeerError::Unsupported) if !state.is_partial => return Ok(true),
            other => other?,
        };
        if session
            .peer
            .mirror()
            .is_some_and(|it| Some(&it.id) == state.merged.as_ref())
        {
            return Ok(true);
        }
        // Buckets can be compared only if one stamp has all of their older values.
        if state.is_partial && session.is_peer_flushed.is_none() {
            session.is_peer_flushed = Some(self.flush_peer(&mut session.peer).await?);
        }
        // The next round follows at once, because the standby waits for its check for originals.
        self.merge_from(record, session).await?;
        Ok(false)
    }

    async fn check_for_originals(&self, own: &Manifest) -> Result<()> {
        match own.mirror().and_then(|state| state.unchecked_from_ms) {
            Some(from_ms) => self.remove_originals(from_ms).await,
            None => Ok(()),
        }
    }
}
